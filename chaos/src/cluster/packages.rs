//! Installs missing programs with the system's package manager, or shows the command that does.
//! It prints each command before running it. `cargo demo` and the tests of other crates include this
//! file, so it must not use libraries or the rest of this crate.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

/// Timeout of one call of a package manager, in seconds.
const TIMEOUT: &str = "900";
/// The oldest Postgres version that Patroni 4.1 and matriarch fully support.
pub const OLDEST_POSTGRES: u32 = 13;
/// Only one thread installs at a time, because several tests may need the same program.
static INSTALLING: Mutex<()> = Mutex::new(());

/// A program that the harness needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequiredProgram {
    /// The Postgres server, 13 or newer.
    Postgres,
    /// The etcd server.
    Etcd,
    /// HAProxy.
    Haproxy,
    /// Python 3 with venv, for Patroni.
    Python,
    /// `ip`, for network namespaces.
    Iproute,
    /// `nft`, for partitions between network namespaces.
    Nftables,
    /// libfaketime, to change the wall clock.
    Faketime,
    /// pgBackRest, for backups and replicas that are created from them.
    Pgbackrest,
    /// `mkfs.xfs`.
    Xfs,
    /// `mkfs.btrfs` and `btrfs`.
    Btrfs,
    /// The browser Chromium, for the status page.
    Chromium,
    /// PgBouncer.
    Pgbouncer,
    /// The programs of Barman for S3.
    Barman,
    /// jq.
    Jq,
    /// Prometheus with `promtool`, for the alerts.
    Prometheus,
    /// tcpdump, to see what crosses the network.
    Tcpdump,
    /// The extension pg_cron, for the Postgres of the tests.
    PgCron,
}

/// A package manager: its commands, and its package names in the order of [`RequiredProgram`]. `MAJOR`
/// stands for the version of Postgres.
struct PackageManager {
    program: &'static str,
    refresh: &'static [&'static str],
    install: &'static [&'static str],
    names: &'static str,
}

const PACKAGERS: [PackageManager; 5] = [
    PackageManager {
        program: "apt-get",
        refresh: &["update", "-q"],
        install: &["install", "-q", "-y", "--no-install-recommends"],
        names: "postgresql etcd-server haproxy python3-venv iproute2 nftables libfaketime pgbackrest \
                xfsprogs btrfs-progs chromium pgbouncer barman-cli-cloud jq prometheus tcpdump \
                postgresql-MAJOR-cron",
    },
    PackageManager {
        program: "dnf",
        refresh: &["makecache", "-q"],
        install: &["install", "-q", "-y"],
        names: "postgresql-server etcd haproxy python3 iproute nftables libfaketime pgbackrest \
                xfsprogs btrfs-progs chromium pgbouncer barman jq golang-github-prometheus tcpdump \
                pg_cron_MAJOR",
    },
    PackageManager {
        program: "zypper",
        refresh: &["--non-interactive", "refresh"],
        install: &["--non-interactive", "install"],
        names: "postgresql-server etcd haproxy python3 iproute nftables libfaketime pgbackrest \
                xfsprogs btrfsprogs chromium pgbouncer barman jq golang-github-prometheus-prometheus tcpdump \
                postgresqlMAJOR-pg_cron",
    },
    PackageManager {
        program: "apk",
        refresh: &["update"],
        install: &["add"],
        names: "postgresql etcd haproxy python3 iproute2 nftables libfaketime pgbackrest \
                xfsprogs btrfs-progs chromium pgbouncer barman jq prometheus tcpdump \
                postgresql-pg_cron",
    },
    PackageManager {
        program: "pacman",
        refresh: &["-Sy", "--noconfirm"],
        install: &["-S", "--noconfirm", "--needed"],
        names: "postgresql etcd haproxy python iproute2 nftables libfaketime pgbackrest \
                xfsprogs btrfs-progs chromium pgbouncer barman jq prometheus tcpdump \
                pg_cron",
    },
];

impl RequiredProgram {
    fn all() -> [Self; 17] {
        [
            Self::Postgres,
            Self::Etcd,
            Self::Haproxy,
            Self::Python,
            Self::Iproute,
            Self::Nftables,
            Self::Faketime,
            Self::Pgbackrest,
            Self::Xfs,
            Self::Btrfs,
            Self::Chromium,
            Self::Pgbouncer,
            Self::Barman,
            Self::Jq,
            Self::Prometheus,
            Self::Tcpdump,
            Self::PgCron,
        ]
    }

    fn in_words(self) -> &'static str {
        match self {
            Self::Postgres => "Postgres 13 or newer",
            Self::Etcd => "etcd",
            Self::Haproxy => "HAProxy",
            Self::Python => "Python 3 with venv",
            Self::Iproute => "ip",
            Self::Nftables => "nft",
            Self::Faketime => "libfaketime",
            Self::Pgbackrest => "pgBackRest",
            Self::Xfs => "mkfs.xfs",
            Self::Btrfs => "mkfs.btrfs",
            Self::Chromium => "Chromium",
            Self::Pgbouncer => "PgBouncer",
            Self::Barman => "Barman",
            Self::Jq => "jq",
            Self::Prometheus => "promtool",
            Self::Tcpdump => "tcpdump",
            Self::PgCron => "pg_cron",
        }
    }
}

impl PackageManager {
    fn packages(&self, needs: &[RequiredProgram]) -> Vec<String> {
        let major = find_postgres().and_then(|bin| major_of(&bin)).unwrap_or_default().to_string();
        let pairs = RequiredProgram::all().into_iter().zip(self.names.split(' '));
        pairs
            .filter(|(need, _)| needs.contains(need))
            .map(|(_, name)| name.replace("MAJOR", &major))
            .collect()
    }

    fn line(&self, needs: &[RequiredProgram]) -> String {
        let Self { program, refresh, install, .. } = self;
        let packages = self.packages(needs).join(" ");
        format!("{program} {} && {program} {} {packages}", refresh.join(" "), install.join(" "))
    }
}

/// The path of a program. Looks in PATH and in the usual directories for servers.
#[must_use]
pub fn find(name: &str) -> Option<PathBuf> {
    find_all(name).into_iter().next()
}

/// Every file with this name, in the order in which [`find`] looks.
#[must_use]
pub fn find_all(name: &str) -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let usual = ["/usr/sbin", "/usr/local/sbin", "/usr/local/bin", "/usr/bin", "/sbin"].map(PathBuf::from);
    std::env::split_paths(&path)
        .chain(usual)
        .map(|dir| dir.join(name))
        .filter(|file| file.is_file())
        .collect()
}

/// The directory of the Postgres programs: `MATRIARCH_POSTGRES_BIN`, or the newest installed
/// version, or the one in PATH.
#[must_use]
pub fn find_postgres() -> Option<PathBuf> {
    if let Some(dir) = std::env::var_os("MATRIARCH_POSTGRES_BIN") {
        return Some(PathBuf::from(dir));
    }
    let newest = installed().into_iter().max();
    let on_path = || find("initdb").and_then(|file| Some(file.canonicalize().ok()?.parent()?.to_path_buf()));
    newest.map(|(_, dir)| dir).or_else(on_path)
}

/// The directory of the programs of one major version. It also looks in the directories of
/// `MATRIARCH_POSTGRES_DIRS`, which has the format of `PATH`.
#[must_use]
pub fn find_major(major: u32) -> Option<PathBuf> {
    let named = std::env::var_os("MATRIARCH_POSTGRES_DIRS").unwrap_or_default();
    // Skip empty entries: `postgres` would then be searched in PATH.
    let named = std::env::split_paths(&named).filter(|dir| dir.is_absolute() && major_of(dir) == Some(major));
    let installed = installed().into_iter().filter(|(is, _)| *is == major).map(|(_, dir)| dir);
    let usual = find_postgres().filter(|dir| major_of(dir) == Some(major));
    named.chain(installed).chain(usual).next()
}

/// The major version that `postgres --version` prints.
fn major_of(bin: &Path) -> Option<u32> {
    let said = Command::new(bin.join("postgres")).arg("--version").output().ok()?.stdout;
    let said = String::from_utf8(said).ok()?;
    let (_, version) = said.split_once("(PostgreSQL) ")?;
    version.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// The versions in the directories that Debian and Red Hat use.
fn installed() -> Vec<(u32, PathBuf)> {
    let debian = versions("/usr/lib/postgresql", |name| name.parse().ok());
    let pgdg = versions("/usr", |name| name.strip_prefix("pgsql-")?.parse().ok());
    debian.into_iter().chain(pgdg).collect()
}

fn versions(root: &str, version: impl Fn(&str) -> Option<u32>) -> Vec<(u32, PathBuf)> {
    let Ok(entries) = std::fs::read_dir(root) else { return Vec::new() };
    let found = entries.flatten().filter_map(|entry| {
        let major = version(entry.file_name().to_str()?)?;
        let bin = entry.path().join("bin");
        (major >= OLDEST_POSTGRES && bin.join("initdb").is_file()).then_some((major, bin))
    });
    found.collect()
}

/// The path of a program. Installs it if it is missing.
///
/// # Errors
/// If it cannot be installed.
pub fn get(name: &str, need: RequiredProgram) -> io::Result<PathBuf> {
    let _one_at_a_time = INSTALLING.lock();
    if find(name).is_none() {
        install(&[need])?;
    }
    find(name).ok_or_else(|| still_missing(need))
}

/// The directory of the Postgres programs. Installs Postgres if it is missing.
///
/// # Errors
/// If it cannot be installed.
pub fn get_postgres() -> io::Result<PathBuf> {
    let _one_at_a_time = INSTALLING.lock();
    if find_postgres().is_none() {
        install(&[RequiredProgram::Postgres])?;
    }
    find_postgres().ok_or_else(|| still_missing(RequiredProgram::Postgres))
}

fn still_missing(need: RequiredProgram) -> io::Error {
    io::Error::other(format!("{} is still missing after its installation", need.in_words()))
}

/// Installs packages, as root or with a sudo that needs no password. Blocks until it is done.
///
/// # Errors
/// If it has no permission or the package manager fails. The message contains the command to run.
pub fn install(needs: &[RequiredProgram]) -> io::Result<()> {
    let wanted: Vec<&str> = needs.iter().map(|need| need.in_words()).collect();
    let wanted = wanted.join(", ");
    let Some((packager, file)) = PACKAGERS.iter().find_map(|known| Some((known, find(known.program)?)))
    else {
        let text =
            format!("{wanted} not found, and no package manager I know: install it and run this again");
        return Err(io::Error::other(text));
    };
    let root = std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0);
    let sudo = if root { None } else { find("sudo") };
    let line = packager.line(needs);
    if !root && sudo.as_ref().is_none_or(|sudo| run(Command::new(sudo).args(["-n", "true"])).is_err()) {
        let text = format!("{wanted} not found. Run this as root, then try again:\n\n    {line}\n");
        return Err(io::Error::other(text));
    }
    eprintln!("{wanted} not found: installing by\n    {line}");
    let packages = packager.packages(needs);
    let packages: Vec<&str> = packages.iter().map(String::as_str).collect();
    for args in [packager.refresh.to_vec(), [packager.install, packages.as_slice()].concat()] {
        let mut command = Command::new("timeout");
        command.arg(TIMEOUT);
        if let Some(sudo) = &sudo {
            command.arg(sudo).arg("-n");
        }
        command.arg(&file).args(&args).env("DEBIAN_FRONTEND", "noninteractive");
        run(&mut command).map_err(|error| {
            let advice = format!("correct this, or run it yourself and try again:\n\n    {line}\n");
            io::Error::other(format!("could not install {wanted} ({error}): {advice}"))
        })?;
    }
    Ok(())
}

fn run(command: &mut Command) -> io::Result<()> {
    let ended = command.stdin(Stdio::null()).output()?;
    let said = String::from_utf8_lossy(&ended.stderr);
    // The last line has the cause.
    let cause = said.trim().lines().last().unwrap_or_default();
    if ended.status.success() { Ok(()) } else { Err(io::Error::other(format!("{}: {cause}", ended.status))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_names_only_what_is_missing() {
        let line = PACKAGERS[0].line(&[RequiredProgram::Etcd, RequiredProgram::Postgres]);
        assert!(line.ends_with("install -q -y --no-install-recommends postgresql etcd-server"), "{line}");
    }

    #[test]
    fn finds_programs_that_exist_and_no_others() {
        assert!(find("sh").is_some());
        assert_eq!(find("no-such-program-of-matriarch"), None);
    }
}
