//! Servers that only this daemon and `pg_upgrade` can reach, and in which nothing writes by itself.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, bail, ensure};
use matriarch_os::confinement::{self, Reach, Sandbox};
use matriarch_os::program::{CommandError, Output, Program};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::TIMEOUT;
use crate::process::{self, PidFile};
use crate::start_stop::{self, ShutdownMode};
use crate::{ConnectTarget, FoundProcesses, Paths, PostgresLogin, ServerProof};

/// The port that `pg_upgrade` uses. It is only part of the name of a socket.
const PORT: u16 = 50432;
const PG_CTL: &str = "pg_ctl";
const REAL_PG_CTL: &str = "pg_ctl.real";
/// How long a private server may run.
const LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// A directory for the socket that only this user can enter, with a `pg_hba.conf` that asks for no password.
#[derive(Debug)]
pub struct PrivateAccess {
    directory: TempDir,
    /// The server, with the superuser.
    pub server: ConnectTarget,
    /// The sandbox of scratch servers. `None` for the servers of a real upgrade.
    sandbox: Option<Sandbox>,
}

impl PrivateAccess {
    /// Creates it below the temporary directory, because the path of a socket must be short.
    ///
    /// # Errors
    /// If that directory is not writable.
    pub fn new(superuser: &str) -> anyhow::Result<Self> {
        let made = tempfile::Builder::new()
            .prefix("matriarch-upgrade-")
            .permissions(fs::Permissions::from_mode(0o700))
            .tempdir();
        let directory = made.context("creating a temporary directory")?;
        fs::write(directory.path().join("hba"), "local all all trust\n")?;
        let options = [("require_auth".to_owned(), String::new())].into();
        let login = PostgresLogin { user: superuser.to_owned(), options, ..PostgresLogin::default() };
        let (host, proof) = (directory.path().display().to_string(), ServerProof::Local { owner: None });
        let server = ConnectTarget::new((&host, PORT), "template1", login, proof);
        Ok(Self { directory, server, sandbox: None })
    }

    /// Puts its servers into this sandbox. Loading a schema can run the functions of database users as a superuser.
    #[must_use]
    pub fn in_sandbox(self, mut sandbox: Sandbox) -> Self {
        sandbox.own.push(self.directory.path().to_owned());
        Self { sandbox: Some(sandbox), ..self }
    }

    /// True if its servers are scratch servers.
    pub fn is_confined(&self) -> bool {
        self.sandbox.is_some()
    }

    /// Confines a client of its servers, if they are scratch servers.
    pub fn confine(&self, program: Program) -> Program {
        match &self.sandbox {
            Some(sandbox) => program.env("TMPDIR", self.directory.path()).in_sandbox(sandbox.clone()),
            None => program,
        }
    }

    /// Confines a scratch server. It may run the functions of any user, so it connects to nothing.
    fn confine_server(&self, program: Program, data_dir: &Path) -> Program {
        let Some(mut sandbox) = self.sandbox.clone() else { return program };
        if let Reach::Scratch { has_clients, .. } = &mut sandbox.reach {
            *has_clients = false;
        }
        sandbox.own = vec![data_dir.to_owned(), self.directory.path().to_owned()];
        self.confine(program).in_sandbox(sandbox)
    }

    /// The settings that override those of a server with at least this major version. Without workers, no subscription
    /// and no extension can change a table while the standbys are cut off.
    pub fn settings(&self, major: u32) -> BTreeMap<&'static str, String> {
        let fixed = [
            (0, "listen_addresses", ""),
            (0, "max_worker_processes", "0"),
            (0, "max_logical_replication_workers", "0"),
            (0, "autovacuum", "off"),
            (0, "synchronous_standby_names", ""),
            (0, "archive_command", ""),
            (0, "logging_collector", "off"),
            (0, "log_destination", "stderr"),
            (0, "shared_buffers", "128MB"),
            (0, "huge_pages", "off"),
            (0, "jit", "off"),
            // The default needs files in /dev/shm.
            (0, "dynamic_shared_memory_type", "mmap"),
            (15, "archive_library", ""),
            (17, "event_triggers", "off"),
            (17, "summarize_wal", "off"),
            // The sandbox forbids `io_uring`.
            (18, "io_method", "worker"),
        ];
        let known = fixed.into_iter().filter(|(since, ..)| *since <= major);
        let file = |name| self.directory.path().join(name).display().to_string();
        let own = [("hba_file", file("hba")), ("external_pid_file", file("pid")), ("port", PORT.to_string())];
        let socket = ("unix_socket_directories", self.server.host.clone());
        known.map(|(_, name, value)| (name, value.to_owned())).chain(own).chain([socket]).collect()
    }
}

/// Makes a directory of programs with which `pg_upgrade` starts scratch servers. They would inherit its right to
/// connect. So the directory has links to the programs in `bin_dir`, but `pg_ctl` leads to [`run_as_pg_ctl`]. Links
/// work on a file system that is mounted with `noexec`. Blocking.
pub(super) fn programs_for_scratch_servers(bin_dir: &Path) -> io::Result<TempDir> {
    let links = tempfile::Builder::new().prefix("matriarch-programs-").tempdir()?;
    for entry in fs::read_dir(bin_dir)? {
        let name = entry?.file_name();
        let link = if name == PG_CTL { OsStr::new(REAL_PG_CTL) } else { &name };
        symlink(bin_dir.join(&name), links.path().join(link))?;
    }
    // After an upgrade of the package, the name of this program ends with " (deleted)".
    symlink(std::env::current_exe()?.with_file_name("matriarch"), links.path().join(PG_CTL))?;
    Ok(links)
}

/// If this program was started under the name `pg_ctl`, replaces it with the real one, whose server then connects to
/// nothing. Returns `None` under any other name, and otherwise only with an error.
pub fn run_as_pg_ctl() -> Option<io::Error> {
    let mut arguments = std::env::args_os();
    let link = PathBuf::from(arguments.next()?);
    if link.file_name()? != PG_CTL {
        return None;
    }
    let real =
        confinement::forbid_connections().and_then(|()| fs::read_link(link.with_file_name(REAL_PG_CTL)));
    Some(match real {
        Ok(real) => matriarch_os::root::command(real).args(arguments).exec(),
        Err(error) => error,
    })
}

/// A running private server. It is killed when this is dropped.
#[derive(Debug)]
pub struct PrivateServer {
    paths: Paths,
    running: JoinSet<Result<Output, CommandError>>,
}

impl PrivateServer {
    /// Starts it with these settings, and waits until it accepts connections.
    ///
    /// # Errors
    /// With the end of its log.
    pub async fn start(
        paths: &Paths,
        access: &PrivateAccess,
        settings: &BTreeMap<&str, String>,
    ) -> anyhow::Result<Self> {
        Self::run(Program::new(paths.program("postgres")), paths, access, settings).await
    }

    /// Starts it in binary upgrade mode, in which it can load the output of `pg_dumpall --binary-upgrade`.
    ///
    /// # Errors
    /// With the end of its log.
    pub async fn start_for_binary_upgrade(
        paths: &Paths,
        access: &PrivateAccess,
        settings: &BTreeMap<&str, String>,
    ) -> anyhow::Result<Self> {
        Self::run(Program::new(paths.program("postgres")).arg("-b"), paths, access, settings).await
    }

    async fn run(
        postgres: Program,
        paths: &Paths,
        access: &PrivateAccess,
        settings: &BTreeMap<&str, String>,
    ) -> anyhow::Result<Self> {
        let program = access
            .confine_server(postgres, &paths.data_dir)
            .args(paths.server_arguments(&paths.conf()))
            .in_dir(&paths.data_dir);
        let mut running = JoinSet::new();
        running.spawn(
            program.args(settings.iter().map(|(name, value)| format!("--{name}={value}"))).run(LIFETIME),
        );
        let ready = async {
            while PidFile::read(&paths.pid_file()).is_none_or(|file| file.status != "ready") {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            ready = tokio::time::timeout(TIMEOUT, ready) => ready.context("Postgres did not start in time")?,
            Some(ended) = running.join_next() => bail!("{}", ended??.tail()),
        }
        Ok(Self { paths: paths.clone(), running })
    }

    /// Stops it cleanly.
    ///
    /// # Errors
    /// If it had to be killed, or had ended.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        stop(&self.paths).await?;
        let output = self.running.join_next().await.context("Postgres has not run")???;
        ensure!(output.code == Some(0), "Postgres did not stop cleanly: {}", output.tail());
        Ok(())
    }
}

/// Stops the server of this data directory if it is a private one. Those of `pg_upgrade` outlive it.
///
/// # Errors
/// If processes are left.
pub async fn stop(paths: &Paths) -> anyhow::Result<()> {
    if PidFile::read(&paths.pid_file()).is_some_and(|file| file.port == Some(PORT) && file.listen.is_none())
        && let FoundProcesses::Running(postmaster) = process::find(paths)?
    {
        start_stop::stop(paths, &postmaster, ShutdownMode::Fast, Duration::from_secs(30)).await?;
    }
    Ok(())
}
