//! `matriarch inspect`: lets a client read an entry of the quarantine. A server changes its files, so it runs on a
//! copy, in the sandbox.

use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use matriarch_config::ClusterConfig;
use matriarch_data_dir::{list, purge};
use matriarch_member::settings::sandbox::scratch_reach;
use matriarch_member::settings::source::{
    ConfigSource, {self},
};
use matriarch_member::settings::{
    Settings, programs, {self},
};
use matriarch_os::confinement::Reach;
use matriarch_os::program::Program;
use matriarch_postgres::{controldata, files, parameters, paths, run_blocking};
use tokio::signal::unix::{SignalKind, signal};

use super::recovery::{
    RunningCopy, {self},
};
use super::scratch::{CopyTablespace, ScratchServer, private_directory};
use super::tool::CpuPriority;

/// The port in the name of the socket. Restored copies and drills have others.
const PORT: u16 = 5434;
/// Time limit for copying one directory.
const COPY_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The arguments of `matriarch inspect`.
#[derive(Debug, clap::Args)]
pub struct InspectArgs {
    /// The name of the entry, from matriarchctl quarantine list
    entry: String,
    /// The configuration: a YAML file, or a directory of them [default: /etc/matriarch/matriarch.yml]
    #[arg(short, long)]
    pub config: Option<PathBuf>,
    /// A new directory for the copy [default: beside the data directory]
    #[arg(long)]
    directory: Option<PathBuf>,
    /// The client to run, such as pg_dump. It finds the copy through PGHOST and PGPORT [default: psql]
    #[arg(last = true)]
    command: Vec<OsString>,
}

/// Copies the entry, starts a server, runs the client, and removes the copy. Returns the exit status of the client.
///
/// # Errors
/// If the entry has no data directory, or its copy cannot be made or started. The entry is never changed.
pub async fn run(config: Option<&Path>, args: &InspectArgs) -> anyhow::Result<i32> {
    let settings = read_settings(config).await?;
    let quarantine = &settings.node.matriarch.quarantine_dir;
    let found = list::list(quarantine)?.into_iter().find(|entry| entry.name == args.entry);
    let found = found.with_context(|| {
        format!("the quarantine of this node has no entry {}: see matriarchctl quarantine list", args.entry)
    })?;
    ensure!(
        matches!(found.kind, "retired" | "snapshot") && found.details(quarantine)?.has_data,
        "the entry {} is of the kind {}, and has no data directory to start",
        args.entry,
        found.kind
    );
    let entry = quarantine.join(&args.entry);

    let folder = matriarch_config::backup_folder(&settings.paths.data_dir);
    private_directory(&folder).with_context(|| format!("creating {}", folder.display()))?;
    let place = std::path::absolute(args.directory.clone().unwrap_or_else(|| folder.join("inspect")))?;
    let mut server = ScratchServer::new(&settings, place, PORT, CpuPriority::NORMAL);
    let major = std::fs::read_to_string(purge::data_directory(&entry).join("PG_VERSION"))?.trim().parse()?;
    if major != settings.version / 10_000 {
        server.paths.bin_dir = Some(programs::find(&settings, major, None, false).await?);
    }
    server.check_space(&settings, found.details(quarantine)?.bytes).await?;

    let mut interrupt = signal(SignalKind::interrupt())?;
    let (mut terminate, mut hangup) = (signal(SignalKind::terminate())?, signal(SignalKind::hangup())?);
    server.create(&settings).await?;
    let work = async {
        eprintln!("Copying the entry to {}", server.paths.data_dir.display());
        let _running = tokio::select! {
            running = start_copy(&settings, &entry, &server) => running?,
            _ = interrupt.recv() => return Err(anyhow!("interrupted")),
        };
        // From here on, Ctrl-C is for the client.
        let status = run_client(&settings, &server, &args.command).await;
        server.stop().await?;
        status
    };
    let status = tokio::select! {
        status = work => status,
        _ = terminate.recv() => Err(anyhow!("terminated")),
        _ = hangup.recv() => Err(anyhow!("the terminal was closed")),
    };
    server.remove().await?;
    status
}

/// Reads the settings without the store, which may be down.
async fn read_settings(config: Option<&Path>) -> anyhow::Result<Settings> {
    let loaded = ConfigSource::new(config).load();
    let node = loaded.map_err(|problems| anyhow!("the configuration cannot be used:\n{problems}"))?.node;
    let paths = settings::paths(&node);
    let document = source::cached_document(&paths).unwrap_or_else(|| node.first_document());
    let version = parameters::installed_version(&paths).await?;
    Ok(Settings::new(Arc::new(node), Arc::new(ClusterConfig::from_document(&document).0), version))
}

async fn start_copy(
    settings: &Settings,
    entry: &Path,
    server: &ScratchServer,
) -> anyhow::Result<RunningCopy> {
    let data_dir = &server.paths.data_dir;
    copy(server, &purge::data_directory(entry), data_dir).await?;
    // The links of an entry name the places that the running server has now.
    let mut tablespaces = Vec::new();
    for (link, place) in paths::links(data_dir)? {
        let kept = purge::outside_part(entry, &place);
        let kept = kept.with_context(|| format!("the entry lacks its part from {}", place.display()))?;
        files::remove(&link)?;
        if link == server.paths.wal() {
            copy(server, &kept, &link).await?;
        } else {
            let directory = server.tablespaces().join(link.file_name().unwrap_or_default());
            copy(server, &kept, &directory).await?;
            symlink(&directory, &link)?;
            tablespaces.push(CopyTablespace { directory, place, is_late: false });
        }
    }
    server.write_list(&tablespaces)?;

    let limits = controldata::read(&server.paths).await?.limits;
    let mut parameters: Vec<_> = limits.into_iter().map(|(name, value)| (name, value.to_string())).collect();
    let libraries = settings.postgres.parameters.get("shared_preload_libraries");
    parameters.extend(libraries.map(|names| ("shared_preload_libraries", names.clone())));
    server.write_settings(&parameters)?;
    let settings = settings.clone();
    let reach = run_blocking(move || scratch_reach(&settings, false)).await?;
    recovery::start(server, reach, |_, _| ()).await.context("the copy does not start")
}

async fn copy(server: &ScratchServer, from: &Path, to: &Path) -> anyhow::Result<()> {
    let program = Program::new("cp").args(["-a", "--reflink=auto"]).arg(from.join(".")).arg(to);
    server.confine(program, Reach::Everything).succeed(COPY_TIMEOUT).await?;
    Ok(())
}

/// Runs the operator's client on this terminal, for as long as it takes.
async fn run_client(
    settings: &Settings,
    server: &ScratchServer,
    command: &[OsString],
) -> anyhow::Result<i32> {
    let psql = server.paths.program("psql").into_os_string();
    let (program, arguments) = command.split_first().unwrap_or((&psql, &[]));
    let mut client = tokio::process::Command::from(matriarch_os::root::command(program));
    client
        .args(arguments)
        .env_remove("PGHOSTADDR")
        .env_remove("PGSERVICE")
        .env("PGHOST", server.address.host())
        .env("PGPORT", PORT.to_string())
        .env("PGUSER", &server.address.login().user)
        .env("PGDATABASE", &settings.node.postgresql.database)
        .kill_on_drop(true);
    let status = client.status().await.with_context(|| format!("{} cannot be started", program.display()))?;
    Ok(status.code().unwrap_or(1))
}
