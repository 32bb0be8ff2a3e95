//! Checks that this member can be upgraded, with scratch servers of the new version. The leader also rehearses
//! `pg_upgrade` on a copy of the schema, because `pg_upgrade --check` misses objects that cannot be restored.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use matriarch_config::private_text;
use matriarch_core::operation::UPGRADE_WORK_TIMEOUT;
use matriarch_data_dir as data_dir;
use matriarch_data_dir::upgrade as workspace;
use matriarch_dcs::{Defect, Moment, Upgrade, UpgradeReport};
use matriarch_member::settings::sandbox::scratch_reach;
use matriarch_member::settings::{Settings, programs};
use matriarch_os::confinement::{Reach, Sandbox};
use matriarch_os::program::Program;
use matriarch_postgres::indexes::Staleness;
use matriarch_postgres::parameters::{
    ParameterCatalog, {self},
};
use matriarch_postgres::process::PidFile;
use matriarch_postgres::upgrade::bundle::{self, LastCheckpoint, RelationFiles};
use matriarch_postgres::upgrade::private_server::{PrivateAccess, PrivateServer};
use matriarch_postgres::upgrade::{
    ClusterTemplate, inspection, stored_words, {self},
};
use matriarch_postgres::{
    ConnectTarget, Paths, PostgresSession, conf, controldata, operator_files, query, run_blocking,
};

use super::client;
use super::standby::is_delayed;
use crate::jobs::upgrade::paths_of;
use crate::jobs::{
    JobContext, {self},
};

/// From this version on, `pg_upgrade` keeps the numbers of files, databases and tablespaces.
const OLDEST_TARGET: u32 = 15;
const PROGRAMS: &str = "initdb pg_upgrade pg_ctl pg_controldata pg_resetwal pg_dump pg_dumpall pg_restore psql vacuumdb \
    pg_basebackup pg_rewind pg_waldump";
/// The dump of the schema, in the data directory of its copy.
const SCHEMA: &str = "schema.sql";
/// What clients wait besides `pg_upgrade`, in multiples of the time of `initdb`: the stop, the standbys and the start.
/// Like `initdb`, these steps start servers and write catalogs, so they are slower by the same factor on a busy host.
const OVERHEAD: u32 = 2;
/// The leader packs the catalogs. A standby writes and syncs them, which takes about three times as long.
const CATALOG_PASSES: u32 = 4;
/// What the kernel needs to release one MB of shared buffers, first on the primary and then on a standby.
const BUFFER_TIME: Duration = Duration::from_micros(600);

/// Adds what is refused and what will be lost to the report. After a recent rehearsal, only the quick checks are made.
pub(super) async fn run(
    context: &JobContext,
    work: &Upgrade,
    report: &mut UpgradeReport,
) -> anyhow::Result<()> {
    let (settings, server, to) = (&*context.settings, context.settings.local(), work.plan.to);
    let session = upgrade::connect(&server, &server.database).await;
    let session = session.context(
        "Postgres does not answer: repair this member, or stop its daemon to get a new copy later",
    )?;
    let (from, leads) = (session.version() / 10_000, work.leader.as_ref() == Some(&settings.node.name));
    if to <= from || to < OLDEST_TARGET {
        ensure!(
            !leads,
            "PostgreSQL {from} is running: name version {} or later with --to",
            OLDEST_TARGET.max(from + 1)
        );
        return Ok(());
    }
    match leads {
        true => {
            report.problems.extend(inspection::refusals(&server).await?);
            // `pg_upgrade` would forget the versions that built the indexes.
            let unfit = context.view.leader_member().and_then(|leader| leader.unfit.as_ref());
            let unfit = unfit.filter(|unfit| unfit.defect == Defect::Collation);
            report.problems.extend(unfit.map(|unfit| format!("{unfit}: run matriarchctl reindex first")));
        }
        false => check_standby(context, &session, report).await?,
    }
    let bin_dir = programs::find(settings, to, work.plan.bin_dir.as_deref(), true).await?;
    let new = Paths { bin_dir: Some(bin_dir.clone()), ..settings.paths.clone() };
    let missing: Vec<&str> = PROGRAMS.split(' ').filter(|name| !new.program(name).is_file()).collect();
    ensure!(
        missing.is_empty(),
        "{} lacks {}: install all programs of that version",
        bin_dir.display(),
        missing.join(", ")
    );
    jobs::upgrade::begin(&settings.paths, &work.plan).await?;
    check_space(settings, &session).await?;
    if work.pause_millis.is_some() {
        report.notes.clear();
        return Ok(());
    }
    let template = jobs::upgrade::read_template(settings, &session, to).await?;
    let own = workspace::SCRATCH.map(|part| workspace::path(&settings.paths, part)).to_vec();
    let (known, access) = (context.settings.clone(), PrivateAccess::new(&template.superuser)?);
    let reach = run_blocking(move || scratch_reach(&known, true)).await?;
    let access = access.in_sandbox(Sandbox { own: own.clone(), reach });
    let scratch = Scratch { settings, access, template, bin_dir: &bin_dir, from, to };
    let initdb = scratch.check_settings(own.clone(), session.hba_file(), report).await?;
    let data_dir = settings.paths.data_dir.clone();
    if run_blocking(move || Ok(belongs_to_package(&data_dir, from))).await? {
        report.notes.push(format!(
            "The data stay in {}. Never purge the package postgresql-{from}, because that deletes them: only remove it",
            settings.paths.data_dir.display()
        ));
    }
    if leads && work.reports.values().chain([&*report]).all(|report| report.problems.is_empty()) {
        let members: Vec<&str> = context.view.members.keys().map(|name| name.as_str()).collect();
        report.notes.extend(inspection::losses(&server, &members).await?);
        note_stale_indexes(&server, (from, to), report).await?;
        let pause = scratch.rehearse(own, report).await?
            + initdb * OVERHEAD
            + BUFFER_TIME * used_buffers(&session).await?;
        report.pause_millis = u64::try_from(pause.as_millis()).ok();
        // A pool of sessions ends them in any case.
        let pool = settings.postgres.pool.as_ref();
        let may_wait =
            settings.postgres.pgbouncer.is_some() || pool.is_some_and(|pool| pool.modes.has_transactions());
        match context.pgbouncers.longest_pause().await.filter(|_| may_wait) {
            Some((limit, setting)) => ensure!(
                pause * 3 / 2 <= limit,
                "writes would wait about {} s, and {setting} is {} s: set it to {} or more",
                pause.as_secs(),
                limit.as_secs(),
                pause.as_secs() * 2 + 2
            ),
            None => report
                .notes
                .push("Without transaction pooling, clients get errors during the upgrade".to_owned()),
        }
    }
    jobs::upgrade::discard(&settings.paths, None).await
}

/// Names the indexes and the stored words that the new programs read differently.
async fn note_stale_indexes(
    server: &ConnectTarget,
    upgrade: (u32, u32),
    report: &mut UpgradeReport,
) -> anyhow::Result<()> {
    report.notes.extend(stored_words::note(server, upgrade).await?);
    let stale = Staleness { upgrade, has_new_icu: report.has_new_icu }.list(server).await?;
    let names = |wanted| stale.iter().filter(|(_, it)| *it == wanted).map(|(name, _)| name.clone()).collect();
    report.has_stale_keys = stale.iter().any(|(_, is_constraint)| *is_constraint);
    if report.has_stale_keys {
        report.problems.extend(matriarch_postgres::indexes::why_writes_go_on(server).await?);
    }
    let constraints =
        "The new version reads unique indexes differently ({}). Writes also wait until they are rebuilt";
    let others = "The new version reads indexes differently ({}). They can miss rows until they are rebuilt after the start";
    report.notes.extend(inspection::sentence(constraints, names(true)));
    report.notes.extend(inspection::sentence(others, names(false)));
    Ok(())
}

/// True if the purge of Debian's package for this version would delete the data directory. It drops each cluster that
/// has a configuration in `/etc/postgresql`. Blocking.
fn belongs_to_package(data_dir: &Path, major: u32) -> bool {
    let names_data = |conf: String| {
        let values =
            conf.lines().filter_map(|line| line.trim().strip_prefix("data_directory")?.split('\'').nth(1));
        values
            .map(Path::new)
            .any(|named| named == data_dir || named.canonicalize().ok() == data_dir.canonicalize().ok())
    };
    let clusters = std::fs::read_dir(format!("/etc/postgresql/{major}")).into_iter().flatten().flatten();
    let mut files = clusters.flat_map(|cluster| {
        ["postgresql.conf", "postgresql.base.conf"].map(|name| cluster.path().join(name))
    });
    data_dir.starts_with(format!("/var/lib/postgresql/{major}"))
        || files.any(|file| std::fs::read_to_string(file).is_ok_and(names_data))
}

async fn check_standby(
    context: &JobContext,
    session: &PostgresSession,
    report: &mut UpgradeReport,
) -> anyhow::Result<()> {
    let (node, status) = (&context.settings.node, session.status().await?);
    let (standby, known) = (status.standby, &context.view.status);
    let is_copy = |name: &String| {
        known.slots.contains_key(name)
            || known.retain_slots.contains(name)
            || context.settings.cluster.slots.permanent.contains_key(name)
    };
    let own =
        status.slots.into_iter().filter(|slot| !slot.temporary && !slot.failover && !is_copy(&slot.name));
    let lost =
        format!("Replication slots that only {} has are lost, with their unread changes ({{}})", node.name);
    report.notes.extend(inspection::sentence(&lost, own.map(|slot| slot.name).collect()));
    if is_delayed(context, session).await? {
        report.notes.push(format!("{} replays with a delay, so it will get a new copy", node.name));
        report.needs_copy = true;
        return Ok(());
    }
    ensure!(
        standby.is_streaming() && !standby.replay_paused,
        "Postgres does not stream or replay: repair this member, or stop its daemon to get a new copy later"
    );
    Ok(())
}

/// The catalogs and the transaction status need room in each scratch server or in the bundle, and in their WAL.
async fn check_space(settings: &Settings, session: &PostgresSession) -> anyhow::Result<()> {
    let catalogs = "SELECT sum(pg_total_relation_size(oid)) FROM pg_class
        WHERE oid < 16384 AND relkind = 'r' AND relname <> 'pg_largeobject'";
    let status = "SELECT count(*) * 262144 + 2 * pg_size_bytes(current_setting('wal_segment_size'))
        FROM unnest('{pg_xact,pg_multixact/members,pg_multixact/offsets}'::text[]) AS folder, pg_ls_dir(folder)";
    let mut sizes = upgrade::rows(session, status).await?;
    sizes.extend(
        upgrade::in_each_database(&settings.local(), catalogs).await?.into_iter().map(|(_, size)| size),
    );
    let needed = 4 * sizes.iter().filter_map(|[size]| size.parse::<u64>().ok()).sum::<u64>();
    let directory = settings.paths.data_dir.clone();
    let free = run_blocking(move || data_dir::free_space(&directory)).await?;
    ensure!(
        free >= needed,
        "the upgrade needs {} MB beside the data directory, and {} MB are free: free up space",
        needed >> 20,
        free >> 20
    );
    Ok(())
}

/// Returns the MB of shared buffers that are in memory. `Shmem` does not count huge pages, which are released at once.
async fn used_buffers(session: &PostgresSession) -> anyhow::Result<u32> {
    let size =
        upgrade::rows(session, "SELECT pg_size_bytes(current_setting('shared_buffers')) >> 20").await?;
    let size: u32 = size.iter().find_map(|[size]| size.parse().ok()).unwrap_or_default();
    let memory = run_blocking(|| std::fs::read_to_string("/proc/meminfo")).await.unwrap_or_default();
    let kilobytes = memory.lines().find_map(|line| line.strip_prefix("Shmem:")?.strip_suffix("kB"));
    Ok(kilobytes.and_then(|text| text.trim().parse::<u32>().ok()).map_or(size, |used| size.min(used >> 10)))
}

/// What the scratch servers have in common.
struct Scratch<'a> {
    settings: &'a Settings,
    template: ClusterTemplate,
    access: PrivateAccess,
    bin_dir: &'a Path,
    from: u32,
    to: u32,
}

impl Scratch<'_> {
    /// Starts the new version with this member's settings and access rules, and loads the extensions. That server
    /// reads the real configuration and certificates. It has no schema, so no function of a user runs there. Returns
    /// the time of its `initdb`.
    async fn check_settings(
        &self,
        own: Vec<PathBuf>,
        hba_file: Option<&str>,
        report: &mut UpgradeReport,
    ) -> anyhow::Result<Duration> {
        let access = PrivateAccess::new(&self.template.superuser)?
            .in_sandbox(Sandbox { own, reach: Reach::Everything });
        let (Self { settings, to, .. }, [part, ..]) = (self, workspace::SCRATCH);
        let paths = paths_of(&settings.paths, part, Some(self.bin_dir));
        let began = Moment::now();
        self.template.initdb(&paths, *to).await?;
        let initdb = Moment::now().since(began);
        ensure!(
            controldata::head(&paths.data_dir).is_some(),
            "matriarch does not know PostgreSQL {to}: upgrade matriarch first"
        );
        report.problems.extend(self.check_pgbackrest(&paths).await.err().map(|error| format!("{error:#}")));
        let version = parameters::installed_version(&paths).await?;
        let mut wanted =
            Settings::new(settings.node.clone(), settings.cluster.clone(), version).primary_conf();
        let changes =
            ParameterCatalog::read(&paths).await?.make_valid(&paths, &mut wanted.parameters).await?;
        report.notes.extend(changes.iter().map(|change| format!("With PostgreSQL {to}: {change}")));
        let (real, scratch) = (settings.paths.clone(), paths.clone());
        run_blocking(move || {
            operator_files::copy(&real.data_dir, &scratch.data_dir, &wanted.parameters)?;
            // The copy may be a link to the real file.
            matriarch_postgres::files::remove(&scratch.conf())?;
            std::fs::write(scratch.conf(), conf::lines(&real, &wanted, &wanted.parameters))
        })
        .await?;
        let mut overrides = access.settings(*to);
        overrides.extend(["archive_mode", "fsync"].map(|name| (name, "off".to_owned())));
        let refused = |error| {
            anyhow!(
                "PostgreSQL {to} does not start with these settings and access rules: correct them. {error:#}"
            )
        };
        let server = PrivateServer::start(&paths, &access, &overrides).await.map_err(refused)?;
        report.problems.extend(inspection::missing_extensions(&settings.local(), &access.server).await?);
        report.has_new_icu = inspection::icu_version(&settings.local()).await?
            != inspection::icu_version(&access.server).await?;
        server.stop().await?;
        overrides.extend(hba_file.map(|file| ("hba_file", file.to_owned())));
        PrivateServer::start(&paths, &access, &overrides).await.map_err(refused)?.stop().await?;
        Ok(initdb)
    }

    /// Runs `pg_upgrade --check` on the running server, because the copy has no tablespaces, slots or subscriptions.
    async fn check_real_cluster(
        &self,
        new: &Paths,
        own: Vec<PathBuf>,
        report: &mut UpgradeReport,
    ) -> anyhow::Result<()> {
        let Self { settings, to, .. } = self;
        // It connects to the first socket directory.
        let socket = PidFile::read(&settings.paths.pid_file()).and_then(|file| file.socket_dir);
        let live = socket.filter(|dir| dir.starts_with('/')).map(|dir| settings.local_at(&dir));
        let is_superuser = settings.node.postgresql.roles.superuser.username == self.template.superuser;
        let live = match live {
            Some(live) if is_superuser && upgrade::connect(&live, "template1").await.is_ok() => live,
            _ => {
                report.notes.push(format!(
                    "pg_upgrade --check has seen only a copy of the schema, because {} cannot log in at a Unix socket",
                    self.template.superuser
                ));
                return Ok(());
            }
        };
        let access = PrivateAccess::new(&self.template.superuser)?
            .in_sandbox(Sandbox { own, reach: Reach::Everything });
        upgrade::check_running((&settings.paths, &live), (new, *to), &access, UPGRADE_WORK_TIMEOUT).await
    }

    /// Lets pgBackRest create a stanza for the scratch server, if it archives the WAL.
    async fn check_pgbackrest(&self, paths: &Paths) -> anyhow::Result<()> {
        if self.settings.postgres.backup.as_ref().is_none_or(|backup| backup.commands.is_some()) {
            return Ok(());
        }
        let folder = self.access.server.host();
        let program = Program::new("pgbackrest")
            .args(["--no-config", "--no-online", "--stanza=check", "--log-level-file=off"])
            .args([format!("--repo1-path={folder}"), format!("--lock-path={folder}")])
            .args([&format!("--pg1-path={}", paths.data_dir.display()), "stanza-create"]);
        let done = program.succeed(Duration::from_secs(60)).await;
        done.map(drop)
            .with_context(|| format!("pgBackRest does not know PostgreSQL {}: upgrade it first", self.to))
    }

    /// Makes an empty scratch cluster of the old version, and dumps the real schema into its directory. The dump is the
    /// kind that `pg_upgrade` uses. A plain one would change columns that are inherited, and leave out what was changed
    /// in an extension.
    async fn dump_schema(&self, copy: &Paths) -> anyhow::Result<()> {
        let Self { settings, from, .. } = self;
        self.template.initdb(copy, *from).await?;
        let dump = client(&settings.paths, "pg_dumpall", "--dbname", (&settings.local(), settings.version))
            .args(["--schema-only", "--binary-upgrade", "--no-sync", "--lock-wait-timeout=60s"])
            .args(["--no-tablespaces", "--no-subscriptions", "--no-role-passwords", "--file"]);
        Ok(dump.arg(copy.data_dir.join(SCHEMA)).succeed(UPGRADE_WORK_TIMEOUT).await.map(drop)?)
    }

    /// Loads that dump. It can run the functions of users, so no server with more rights may run meanwhile.
    async fn load_schema(&self, copy: &Paths) -> anyhow::Result<()> {
        let (Self { settings, access, from, .. }, schema) = (self, copy.data_dir.join(SCHEMA));
        let mut overrides = access.settings(*from);
        overrides.extend(["synchronous_commit", "full_page_writes"].map(|name| (name, "off".to_owned())));
        let scratch = PrivateServer::start_for_binary_upgrade(copy, access, &overrides).await?;
        let load = access
            .confine(client(&settings.paths, "psql", "--dbname", (&access.server, settings.version)))
            // The script connects to each database, and that keeps no option of the first connection.
            .env("PGOPTIONS", query::options(0, true))
            .args(["--no-psqlrc", "--quiet", "--output=/dev/null", "--file"]);
        let mut errors = Vec::new();
        let collect = |bytes: &[u8]| errors.extend_from_slice(bytes);
        load.arg(&schema).watch(UPGRADE_WORK_TIMEOUT, collect).await?.into_success("psql")?;
        let errors = String::from_utf8_lossy(&errors);
        scratch.stop().await?;
        // The script creates the initial superuser too, unless that one has run the dump.
        let expected = format!("role \"{}\" already exists", self.template.superuser);
        let mut errors = errors.lines().filter_map(|line| Some(line.split_once("ERROR:")?.1.trim()));
        match errors.find(|error| *error != expected) {
            Some(error) => bail!("the schema cannot be restored: {}", private_text::mark(error)),
            None => Ok(()),
        }
    }

    /// Returns how long writes will wait for `pg_upgrade` and for the catalogs.
    async fn rehearse(&self, own: Vec<PathBuf>, report: &mut UpgradeReport) -> anyhow::Result<Duration> {
        let (Self { settings, access, from, to, .. }, [_, old, new]) = (self, workspace::SCRATCH);
        let real = &settings.paths;
        let (old, new) =
            (paths_of(real, old, real.bin_dir.as_deref()), paths_of(real, new, Some(self.bin_dir)));
        let failed = |error| {
            anyhow!(
                "the rehearsal failed: change or drop the object, or install the newest minor release of PostgreSQL {to}. {error:#}"
            )
        };
        let check = async {
            self.template.initdb(&new, *to).await?;
            self.check_real_cluster(&new, own, report).await.map_err(failed)
        };
        let (checked, dumped) = tokio::join!(check, self.dump_schema(&old));
        checked.and(dumped.map_err(failed))?;
        self.load_schema(&old).await.map_err(failed)?;
        let data_dir = old.data_dir.clone();
        let before = run_blocking(move || RelationFiles::list(&data_dir)).await?;
        let began = Moment::now();
        upgrade::pg_upgrade((&old, *from), &new, access, UPGRADE_WORK_TIMEOUT).await.map_err(failed)?;
        let upgraded = Moment::now();
        let packed = run_blocking(move || {
            bundle::pack(
                &new.data_dir,
                &before,
                LastCheckpoint::default(),
                &old.data_dir.join(workspace::BUNDLE),
            )
        });
        packed.await?;
        Ok(upgraded.since(began) + Moment::now().since(upgraded) * CATALOG_PASSES)
    }
}
