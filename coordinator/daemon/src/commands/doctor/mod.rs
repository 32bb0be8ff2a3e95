//! `matriarch doctor`: checks if a daemon with this configuration can work on this host. It prints
//! one line for each check, with advice. It changes nothing.

mod backups;
mod cluster;
mod memory;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use matriarch_config::{
    ClusterConfig, LeaseFirewall, LoadedConfig, NodeConfig, Problem, RewindPolicy, Severity, StoreConfig,
    WatchdogMode,
};
use matriarch_core::data_dir::RemovalRefusal;
use matriarch_data_dir as data_dir;
use matriarch_data_dir::snapshot::SnapshotSource;
use matriarch_data_dir::{list, snapshot};
use matriarch_dcs::ClusterView;
use matriarch_member::settings;
use matriarch_member::settings::source::ConfigSource;
use matriarch_member::settings::{Settings, source};
use matriarch_node::lease::fencer::{FencerLaunch, firewall, watchdog};
use matriarch_node::node::takeover;
use matriarch_os::program::Program;
use matriarch_postgres::parameters::version_mismatch;
use matriarch_postgres::process::FoundProcesses;
use matriarch_postgres::start_stop::RunError;
use matriarch_postgres::{Paths, parameters, process, run_blocking, tablespaces};
use rustix::fs::{Access, access};
use rustix::process::{Pid, Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};

use crate::startup::{data_dir_lock, patroni};

const RESTRICTED_POD: &str = "a pod without capabilities (Pod Security level \"restricted\") has no lease firewall, and \
    its fencer has no real-time priority. So a frozen or throttled leader can be stopped late, and clients of a leader \
    that is cut off wait until their own timeout: keep synchronous_mode on, so that it confirms no commit, set no CPU \
    limit, and give clients a tcp_user_timeout";

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DoctorFinding {
    severity: FindingSeverity,
    text: String,
}

/// Severity of a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FindingSeverity {
    /// No problem.
    Fine,
    /// The node works, but not as well as it could.
    Warning,
    /// The node does not work.
    Problem,
}

fn fine(text: impl Into<String>) -> DoctorFinding {
    DoctorFinding { severity: FindingSeverity::Fine, text: text.into() }
}

fn warning(text: impl Into<String>) -> DoctorFinding {
    DoctorFinding { severity: FindingSeverity::Warning, text: text.into() }
}

fn problem(text: impl Into<String>) -> DoctorFinding {
    DoctorFinding { severity: FindingSeverity::Problem, text: text.into() }
}

impl fmt::Display for DoctorFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = match self.severity {
            FindingSeverity::Fine => "ok",
            FindingSeverity::Warning => "warning",
            FindingSeverity::Problem => "problem",
        };
        write!(f, "{word:<8} {}", self.text)
    }
}

/// Checks this host and prints the results. The exit status is 1 if there is a problem.
///
/// # Errors
/// Only if the checks cannot run. Problems of the host are printed.
pub async fn run(path: Option<&Path>) -> anyhow::Result<i32> {
    let findings = match ConfigSource::new(path).load() {
        Ok(loaded) => examine(path, loaded).await,
        Err(problems) => vec![problem(format!("the configuration cannot be used:\n{problems}"))],
    };
    for finding in &findings {
        println!("{finding}");
    }
    Ok(i32::from(findings.iter().any(|finding| finding.severity == FindingSeverity::Problem)))
}

async fn examine(path: Option<&Path>, loaded: LoadedConfig) -> Vec<DoctorFinding> {
    let mut findings = check_configuration(path);
    let node = Arc::new(loaded.node);
    let daemon = data_dir_lock::holder(&settings::paths(&node));
    let (view, voters, store) = cluster::check_store(&node).await;
    let document = view.as_ref().and_then(|view| view.config.as_ref().map(|config| config.value.clone()));
    let settings = read_settings(node, document).await;
    findings.extend(examine_host(path, &settings, daemon).await);
    findings.extend(check_space(&settings).await);
    findings.extend(memory::examine(&settings, view.as_ref()));
    findings.extend(check_pool(&settings));
    findings.push(store);
    findings.extend(check_move(&settings, view.as_ref()).await);
    findings.extend(cluster::check_health(&settings.node, view.as_ref()).await);
    findings.extend(cluster::check_members(&settings.node, view.as_ref(), voters.as_deref()).await);
    findings.extend(cluster::check_sites(view.as_ref(), voters.as_deref()));
    findings.extend(view.as_ref().and_then(|view| cluster::check_earlier_members(&settings, view)));
    findings.extend(check_logins(&settings).await);
    findings.extend(cluster::check_archiving(&settings).await);
    findings.extend(backups::examine(&settings, view.as_ref()).await);
    findings.extend(check_ports(&settings, daemon));
    if daemon.is_none() {
        findings.extend(cluster::check_unmanaged_server(&settings, view.as_ref()).await);
    }
    findings.push(check_clock());
    findings
}

/// Returns the settings that the daemon would start with. `stored` are those in the store.
async fn read_settings(node: Arc<NodeConfig>, stored: Option<serde_json::Value>) -> Settings {
    let paths = settings::paths(&node);
    let document =
        stored.or_else(|| source::cached_document(&paths)).unwrap_or_else(|| node.first_document());
    // `examine_host` reports a missing program.
    let version = parameters::installed_version(&paths).await.unwrap_or_default();
    Settings::new(node, Arc::new(ClusterConfig::from_document(&document).0), version)
}

/// Checks what the daemon needs on this host to start and to lead.
async fn examine_host(path: Option<&Path>, settings: &Settings, daemon: Option<u32>) -> Vec<DoctorFinding> {
    let (node, paths) = (&settings.node, &settings.paths);
    let mut findings = match parameters::installed_version(paths).await {
        Ok(version) => check_postgres(paths, version).await,
        Err(error) => vec![problem(format!("{error:#}"))],
    };
    findings.extend(super::check::check_files(settings).into_iter().map(problem));
    findings.extend(matriarch_config::leader_obstacles(&settings.cluster).into_iter().map(problem));
    let service = ServiceLimits::read(path).await;
    let mut fencing = vec![check_fencer(paths, &service)];
    fencing.extend(check_watchdog(&node.watchdog));
    fencing.extend(check_lease_firewall(node.matriarch.lease_firewall, paths, daemon, &service).await);
    // The advice of these findings is for systemd and the kernel of a host.
    if node.matriarch.statefulset.is_some()
        && fencing.iter().any(|it| it.severity == FindingSeverity::Warning)
    {
        fencing.retain(|finding| finding.severity == FindingSeverity::Problem);
        fencing.push(warning(RESTRICTED_POD));
    }
    findings.extend(fencing);
    findings
}

/// Returns what keeps the daemon from starting or leading on this host, for `matriarch check`. On a host that has the
/// data, that includes its addresses. Before a move from Patroni, it includes the store and the logins.
pub(super) async fn start_problems(path: Option<&Path>, node: NodeConfig) -> Vec<String> {
    let settings = read_settings(Arc::new(node), None).await;
    let mut findings = examine_host(path, &settings, data_dir_lock::holder(&settings.paths)).await;
    if settings.paths.data_dir.join("PG_VERSION").exists() {
        findings.extend(check_addresses(&settings));
    }
    let is_move = patroni::has_managed(&settings.paths);
    let is_etcd = matches!(settings.node.store, Some(StoreConfig::Etcd(_)));
    if is_etcd && (is_move || patroni::has_members_in_old_api(&settings.node).await) {
        let (view, _, store) = cluster::check_store(&settings.node).await;
        findings.push(store);
        findings.extend(check_move(&settings, view.as_ref()).await);
    }
    if is_move {
        findings.extend(check_logins(&settings).await);
        // Patroni has the other ports until the move.
        let taken =
            settings::ports_in_use(&settings.node).into_iter().filter(|(key, _)| key.starts_with("raft."));
        findings.extend(taken.map(|(key, address)| {
            problem(format!("{key}: {address} is in use: see Moving from Patroni in the manual"))
        }));
    }
    findings.retain(|finding| finding.severity == FindingSeverity::Problem);
    findings.into_iter().map(|finding| finding.text).collect()
}

/// Checks that Patroni's members are in the etcd of this configuration. The embedded store never has them.
async fn check_move(settings: &Settings, view: Option<&ClusterView>) -> Option<DoctorFinding> {
    if settings.node.store.as_ref()?.is_embedded() {
        return None;
    }
    patroni::refusal(&settings.node, &settings.paths, view?).await.map(problem)
}

/// Prints what the loss of each site means, for `matriarch check`. Only the store knows the sites of the others.
pub(super) async fn print_sites(node: &matriarch_config::NodeConfig) {
    let (view, voters, _) = cluster::check_store(node).await;
    let findings = cluster::check_sites(view.as_ref(), voters.as_deref());
    findings.iter().for_each(|finding| println!("{finding}"));
    if findings.is_empty() {
        println!("when the cluster runs, this command says what the loss of each site means");
    }
}

fn check_configuration(path: Option<&Path>) -> Vec<DoctorFinding> {
    let found = matriarch_config::examine(path, matriarch_config::process_environment()).0.0;
    let exposed = matriarch_config::unprotected_settings(path, matriarch_config::process_environment()).0;
    let finding = |found: &Problem| match found.severity {
        Severity::Error => problem(found.to_string()),
        Severity::Warning => warning(found.to_string()),
    };
    let mut findings: Vec<DoctorFinding> = found.iter().map(finding).collect();
    if findings.is_empty() {
        findings.push(fine("the configuration has no errors"));
    }
    findings.extend(exposed.iter().map(finding));
    if rustix::process::geteuid().is_root() {
        findings.push(warning(
            "running as root, unlike the daemon: for results that apply to its user, run this as that user \
             (sudo -u postgres matriarch doctor FILE)",
        ));
    }
    findings
}

/// Checks that each address is one of this host, and that its port is free or used by this node.
fn check_ports(settings: &Settings, daemon: Option<u32>) -> Vec<DoctorFinding> {
    let taken = matriarch_member::settings::ports_in_use(&settings.node);
    let server_runs = matches!(process::find(&settings.paths), Ok(FoundProcesses::Running(_)));
    let is_ours = |key: &str| if key == "postgresql.listen" { server_runs } else { daemon.is_some() };
    let foreign = taken.iter().filter(|(key, _)| !is_ours(key));
    let mut findings: Vec<DoctorFinding> = foreign
        .map(|(key, address)| {
            problem(format!(
                "{key}: {address} is used by another program: stop the process listening there, or choose another port"
            ))
        })
        .collect();
    findings.extend(check_addresses(settings));
    if findings.is_empty() {
        findings.push(match daemon {
            Some(pid) => fine(format!("this node is running (process {pid}) and owns its ports")),
            None if server_runs => fine("the ports are free, except that of the running server"),
            None => fine("the ports are free"),
        });
    }
    findings
}

fn check_addresses(settings: &Settings) -> Vec<DoctorFinding> {
    let foreign = settings::ports_that_fail(&settings.node, io::ErrorKind::AddrNotAvailable).into_iter();
    let finding = |(key, address)| {
        problem(format!(
            "{key}: {address} is not an address of this host: write one that \"ip address\" shows"
        ))
    };
    foreign.map(finding).collect()
}

/// Checks that the pool can run. Postgres does not need it.
fn check_pool(settings: &Settings) -> Option<DoctorFinding> {
    let port = settings.postgres.pool.as_ref()?.port;
    Some(match matriarch_services::pgbouncer::pool_obstacle(settings, port) {
        Some(obstacle) => warning(format!("the pool cannot run: {}: {}", obstacle.cause, obstacle.way_out)),
        None => fine(format!("PgBouncer is installed, and can use port {port}")),
    })
}

/// Checks the configured logins on the running server.
async fn check_logins(settings: &Settings) -> Vec<DoctorFinding> {
    if !matches!(process::find(&settings.paths), Ok(FoundProcesses::Running(_))) {
        return Vec::new();
    }
    let found = takeover::check_logins(settings).await;
    let mut findings: Vec<DoctorFinding> = found.obstacles.into_iter().map(problem).collect();
    findings.extend(found.advice.into_iter().map(warning));
    let is_managed = matriarch_member::settings::source::is_managed(&settings.paths);
    findings.extend(found.missing_roles.into_iter().map(if is_managed { warning } else { fine }));
    if findings.is_empty() {
        findings.push(fine("the server that runs here accepts the logins of the configuration"));
    }
    findings
}

/// Deadlines do not depend on the wall clock. Logs, schedules and certificates do.
fn check_clock() -> DoctorFinding {
    match matriarch_os::adjtimex::is_synchronised() {
        Some(true) => fine("the clock is synchronised"),
        Some(false) => warning(format!(
            "nothing synchronises the clock: logs, history and schedules of the members will not match, and certificates may \
             count as expired; {}",
            matriarch_config::advice(
                "start chrony or systemd-timesyncd",
                "set up time synchronization on the Kubernetes nodes"
            )
        )),
        None => warning("the kernel does not say whether the clock is synchronised"),
    }
}

/// The PostgreSQL programs that the daemon runs, besides the server.
const PROGRAMS: [&str; 6] =
    ["initdb", "pg_controldata", "pg_basebackup", "pg_verifybackup", "pg_rewind", "pg_waldump"];
/// The memory that the fencer must lock, in bytes.
const LOCKED_MEMORY: u64 = 64 << 20;

/// Checks the PostgreSQL programs, and if they match the data directory.
async fn check_postgres(paths: &Paths, version: u32) -> Vec<DoctorFinding> {
    let mut findings = Vec::new();
    for name in PROGRAMS {
        let program = Program::new(paths.program(name)).arg("--version");
        if let Err(error) = program.succeed(Duration::from_secs(5)).await {
            findings.push(problem(format!("{error}; install all of PostgreSQL's server programs")));
        }
    }
    match version_mismatch(paths, version) {
        Some(why) => findings.push(problem(why)),
        None if findings.is_empty() => findings.push(fine(format!(
            "PostgreSQL {}.{} has all its programs",
            version / 10_000,
            version % 10_000
        ))),
        None => {}
    }
    findings
}

/// What the systemd unit of this configuration gives to the daemon. A shell has lower limits.
#[derive(Default)]
struct ServiceLimits(String);

impl ServiceLimits {
    /// Asks systemd. The result is empty if the package has no unit for this file.
    async fn read(file: Option<&Path>) -> Self {
        let Some(unit) = file.and_then(super::service_of) else { return Self::default() };
        let show =
            Program::systemctl().args(["show", "-p", "LimitMEMLOCK,LimitRTPRIO,AmbientCapabilities", &unit]);
        Self(show.succeed(Duration::from_secs(5)).await.map(|shown| shown.text()).unwrap_or_default())
    }

    fn allows(&self, limit: &str, wanted: u64) -> bool {
        let value = self.0.lines().find_map(|line| line.strip_prefix(limit)?.strip_prefix('='));
        value
            .is_some_and(|value| value == "infinity" || value.parse().is_ok_and(|value: u64| value >= wanted))
    }

    fn has_net_admin(&self) -> bool {
        self.0.contains("cap_net_admin")
    }
}

/// Checks the fencer program and its permissions.
fn check_fencer(paths: &Paths, service: &ServiceLimits) -> DoctorFinding {
    let program = match FencerLaunch::new(paths) {
        Ok(launch) => launch.program,
        Err(error) => return problem(format!("the directory of this program is not known: {error}")),
    };
    if !program.is_file() {
        return problem(format!(
            "there is no {}: install matriarch-fencer in the same directory as matriarch",
            program.display()
        ));
    }
    let effective = capabilities(None).map_or(CapabilitySet::empty(), |sets| sets.effective);
    let within = |resource, name, wanted| {
        service.allows(name, wanted) || getrlimit(resource).current.is_none_or(|limit| limit >= wanted)
    };
    let mut missing = Vec::new();
    if !effective.contains(CapabilitySet::IPC_LOCK)
        && !within(Resource::Memlock, "LimitMEMLOCK", LOCKED_MEMORY)
    {
        missing.push("lock its memory (LimitMEMLOCK=64M)");
    }
    if !effective.contains(CapabilitySet::SYS_NICE) && !within(Resource::Rtprio, "LimitRTPRIO", 1) {
        missing.push("take real-time priority (LimitRTPRIO=40)");
    }
    if missing.is_empty() {
        return fine(
            "matriarch-fencer is installed, and its limits are set; the log says if the kernel refuses them",
        );
    }
    warning(format!(
        "matriarch-fencer started from here may not {}, so a busy host can delay it: allow this in the service's unit",
        missing.join(" nor ")
    ))
}

/// Checks the watchdog device without opening it, because opening it would start the timer.
fn check_watchdog(section: &matriarch_config::WatchdogConfig) -> Option<DoctorFinding> {
    let device = section.device.display();
    match (section.mode, watchdog::why_unusable(section)) {
        (WatchdogMode::Off, _) => None,
        (_, None) => Some(fine(format!("the watchdog {device} can be used"))),
        (WatchdogMode::Required, Some(why)) => Some(problem(why)),
        (WatchdogMode::Automatic, Some(_)) => Some(fine(format!(
            "no watchdog is used, because this user cannot write to {device}; it is optional (modprobe softdog)"
        ))),
    }
}

/// Checks if the kernel takes the rules of the lease firewall. A running daemon may have permissions
/// that this command lacks.
async fn check_lease_firewall(
    mode: LeaseFirewall,
    paths: &Paths,
    daemon: Option<u32>,
    service: &ServiceLimits,
) -> Option<DoctorFinding> {
    let launch = FencerLaunch::new(paths)
        .ok()
        .filter(|launch| mode != LeaseFirewall::Off && launch.program.is_file())?;
    let test = Program::new(launch.program).arg("test-firewall").keeping_net_admin(true);
    let error = match test.run(Duration::from_secs(5)).await {
        Ok(tested) => tested.code.unwrap_or(libc::EIO),
        Err(error) => return Some(problem(error.to_string())),
    };
    let pid = daemon.and_then(|pid| Pid::from_raw(pid.cast_signed()));
    let daemon_is_allowed = || {
        let sets = pid.and_then(|pid| capabilities(Some(pid)).ok());
        sets.map_or(service.has_net_admin(), |sets| sets.permitted.contains(CapabilitySet::NET_ADMIN))
    };
    let why = firewall::reason(error);
    Some(match mode {
        _ if error == 0 || error == libc::EPERM && daemon_is_allowed() => fine(
            "the kernel can close the port of Postgres at the end of the lease; sessions over the Unix socket are not \
             closed",
        ),
        LeaseFirewall::Required => problem(format!("{}: {why}", firewall::REFUSED)),
        _ => warning(format!("{}: {why}", firewall::UNPROTECTED)),
    })
}

async fn check_space(settings: &Settings) -> Vec<DoctorFinding> {
    let owned = settings.clone();
    let mut findings = match run_blocking(move || Ok(check_directories(&owned))).await {
        Ok(findings) => findings,
        Err(error) => vec![problem(format!("the data directory could not be checked: {error}"))],
    };
    findings.push(check_snapshots(settings).await);
    findings
}

fn check_directories(settings: &Settings) -> Vec<DoctorFinding> {
    let (data, own) = (&settings.paths.data_dir, &settings.postgres.matriarch);
    let Some(parent) = data.parent().filter(|parent| parent.is_dir()) else {
        return vec![warning(format!(
            "{} does not exist yet, nor does its parent directory",
            data.display()
        ))];
    };
    // `check_files` reports it.
    if access(parent, Access::WRITE_OK | Access::EXEC_OK).is_err() {
        return Vec::new();
    }
    let mut findings = Vec::new();
    let log = &settings.paths.log;
    if let Some(error) =
        access(log, Access::WRITE_OK).err().filter(|error| *error != rustix::io::Errno::NOENT)
    {
        findings.push(problem(RunError::Log { file: log.clone(), cause: error.into() }.to_string()));
    }
    if let Err(data_dir::DataDirError::NotMovable { path, why }) = data_dir::movable_places(data) {
        let refused = "reinit and restore --accept will be refused";
        findings.push(warning(format!("{refused}: {} cannot be moved aside, because {why}", path.display())));
    }
    if !data_dir::same_file_system(&own.quarantine_dir.join("entry"), data) {
        findings.push(warning(format!(
            "the quarantine {} is on a different file system than the data directory, so nothing can be moved into \
             it: {}",
            own.quarantine_dir.display(),
            RemovalRefusal::QuarantineElsewhere.advice()
        )));
    }
    findings.push(match data_dir::can_exchange(&settings.paths) {
        Ok(true) => fine("a new copy can take the data directory's place in one step"),
        Ok(false) => warning(
            "this file system cannot exchange two directories (renameat2): a new copy replaces the old one in two steps",
        ),
        Err(error) => problem(format!("files cannot be renamed in {}: {error}", parent.display())),
    });
    // Only this server's part of a tablespace counts. The rest, such as `lost+found`, may not be readable.
    let mut outside = tablespaces::directories(data).unwrap_or_default();
    outside.extend(data.join("pg_wal").read_link().map(|target| data.join(target)));
    match check_free_space(data, &outside, &own.quarantine_dir, own.min_free_space) {
        Ok(found) => findings.extend(found),
        Err(error) => findings
            .push(problem(format!("the space for a copy beside {} is not known: {error}", data.display()))),
    }
    findings
}

/// Checks that a new copy fits beside the old one, on each file system that has data, WAL or a tablespace. On
/// that of the data directory, `reserve` bytes must stay free too.
fn check_free_space(
    data: &Path,
    outside: &[PathBuf],
    quarantine: &Path,
    reserve: u64,
) -> io::Result<Vec<DoctorFinding>> {
    let size = |dir: &Path| if dir.exists() { list::size(dir).map(|(bytes, _)| bytes) } else { Ok(0) };
    let mut volumes =
        vec![(quarantine.to_owned(), "the data directory".to_owned(), size(data)?.saturating_add(reserve))];
    for dir in outside {
        match volumes.iter_mut().find(|(place, ..)| data_dir::same_file_system(place, dir)) {
            Some((.., needed)) => *needed += size(dir)?,
            None => volumes.push((dir.clone(), dir.display().to_string(), size(dir)?)),
        }
    }
    let check = |(place, name, needed): (PathBuf, String, u64)| {
        let (free, needed) = (data_dir::free_space(&place)? >> 20, needed >> 20);
        let found = format!("{free} MB are free, and a copy beside {name} needs {needed}");
        Ok(match free >= needed {
            true => fine(found),
            false => warning(format!("{found}: this node could not be cloned again; free up space")),
        })
    };
    volumes.into_iter().map(check).collect()
}

async fn check_snapshots(settings: &Settings) -> DoctorFinding {
    let own = &settings.postgres.matriarch;
    let source = SnapshotSource {
        paths: settings.paths.clone(),
        quarantine: own.quarantine_dir.clone(),
        command: own.snapshot_command.clone(),
    };
    let mut errors = Vec::new();
    for (driver, result) in snapshot::probe(&source).await {
        match result {
            Ok(()) => {
                return fine(format!("before a rewind a snapshot of the data directory is taken ({driver})"));
            }
            Err(error) => errors.push(format!("{driver}: {error:#}")),
        }
    }
    let errors = errors.join("; ");
    match own.rewind {
        RewindPolicy::Snapshot => problem(format!(
            "matriarch.rewind asks for snapshots, and no driver works here ({errors}): a former leader would stay out of service; \
             write matriarch.snapshot_command, or matriarch.rewind: saved_wal"
        )),
        RewindPolicy::WalBackup if own.snapshot_command.is_some() => {
            warning(format!("no snapshot is taken before a rewind ({errors}): only the WAL is copied"))
        }
        RewindPolicy::WalBackup => fine("before a rewind the WAL is copied; snapshots cannot be taken here"),
        RewindPolicy::Never => fine("no server is ever rewound (matriarch.rewind: never)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_free_space_of_each_file_system_is_checked() {
        let (here, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let (data, wal, space) =
            (here.path().join("data"), here.path().join("wal"), other.path().join("space"));
        for (dir, megabytes) in [(&data, 1), (&wal, 2), (&space, 3)] {
            std::fs::create_dir(dir).unwrap();
            std::fs::write(dir.join("file"), vec![1; megabytes << 20]).unwrap();
        }
        let found =
            check_free_space(&data, &[wal, space.clone()], &here.path().join("quarantine"), 1 << 60).unwrap();
        let [own, other] = &found.iter().map(ToString::to_string).collect::<Vec<_>>()[..] else { panic!() };
        assert!(
            own.contains(&format!("directory needs {}: this node could not", (1_u64 << 40) + 3)),
            "{own}"
        );
        assert!(other.ends_with(&format!("beside {} needs 3", space.display())), "{other}");
    }
}
