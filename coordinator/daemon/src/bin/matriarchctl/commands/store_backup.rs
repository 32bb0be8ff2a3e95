//! `store dump` and `store load`: backs up a cluster's permanent records to a file, and restores
//! them.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use http::Method;
use matriarch_dcs::{ClusterKeys, Dcs, Dump, DumpError, Moment};

use crate::cluster::input_file;
use crate::cluster::rest::MemberClient;
use crate::cluster::settings::CtlSettings;
use crate::cluster::{ClusterAccess, STORE_TIMEOUT};
use crate::output::prompt::{confirm, note, say};
use crate::output::report;

/// Timeout for checking if a daemon is running.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two checks of the leases.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Extra time for the leases: a busy store ends them late, and a new Raft leader may start their time again.
const LEASE_MARGIN: Duration = Duration::from_secs(15);
/// The default ttl in seconds.
const TTL: u64 = 30;

/// Fails if the file exists, or if its directory cannot be written.
fn check_can_create(file: &Path) -> anyhow::Result<()> {
    anyhow::ensure!(file.symlink_metadata().is_err(), "it already exists");
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    Ok(rustix::fs::access(directory.unwrap_or(Path::new(".")), rustix::fs::Access::WRITE_OK)?)
}

/// `store dump`.
///
/// # Errors
/// If the store cannot be read or the file cannot be written. With `close`, if the cluster is not
/// paused.
pub async fn dump(settings: &CtlSettings, file: Option<&Path>, close: bool) -> anyhow::Result<()> {
    let file = file.filter(|file| *file != Path::new("-"));
    // Before the store is closed, because the records would then be in no file.
    if let Some(file) = file.filter(|_| close) {
        check_can_create(file).with_context(|| format!("{} cannot be written", file.display()))?;
    }
    let access = ClusterAccess::open(settings, None).await?;
    let dumped = match close {
        true => access.store().dump_and_close(access.section()).await,
        false => access.store().dump(access.section()).await.map_err(DumpError::Store),
    };
    let dump = dumped.map_err(|error| match error {
        DumpError::Store(error) => {
            let read_failed =
                format!("cluster {} cannot be read at {}", access.cluster(), access.store_address());
            anyhow::Error::new(error).context(read_failed)
        }
        refusal => anyhow::Error::new(refusal),
    })?;
    if dump.records.is_empty() {
        bail!(
            "the store at {} has no records of cluster {}: there is nothing to write",
            access.store_address(),
            access.cluster()
        );
    }
    let Some(file) = file else {
        let text = dump.text();
        return report::result(|| serde_json::from_str(&text).unwrap_or_default(), text.trim_end());
    };
    let write_failed = || format!("{} cannot be written", file.display());
    // Only this user may read the file, because the settings can contain secrets.
    let mut options = std::fs::OpenOptions::new();
    let mut output =
        options.write(true).create_new(true).mode(0o600).open(file).with_context(write_failed)?;
    output.write_all(dump.text().as_bytes()).and_then(|()| output.sync_all()).with_context(write_failed)?;
    note(format!(
        "{} records of cluster {}, timeline {}, are in {}",
        dump.records.len(),
        access.cluster(),
        dump.timeline,
        file.display()
    ));
    if close {
        note(format!(
            "the store at {} is closed for this cluster: no node can lead there. Load the file into the new store now",
            access.store_address()
        ));
    }
    Ok(())
}

/// `store load`.
///
/// # Errors
/// If the file does not match the cluster, there is a leader, or the store does not answer.
pub async fn load(settings: &CtlSettings, file: &Path, force: bool) -> anyhow::Result<()> {
    let dump =
        Dump::read(&input_file::read(file)?).with_context(|| format!("{} was not loaded", file.display()))?;
    let store = &settings.store;
    let Some(scope) = &settings.scope else {
        bail!("which cluster? give a configuration file with scope: NAME (-c FILE)")
    };
    let dcs = Dcs::connect(store, ClusterKeys::new(&settings.namespace, scope), STORE_TIMEOUT).await?;
    let question = format!(
        "Are you sure you want to replace the records of cluster {scope} at {} with those of {}, taken {}?",
        store.place(),
        file.display(),
        dump.taken
    );
    if !force && !confirm(&question)? {
        bail!("nothing was written");
    }
    let written = match dcs.restore(&dump).await {
        Err(DumpError::Led(leader)) => {
            wait_for_leases(settings, &dcs, leader).await?;
            dcs.restore(&dump).await
        }
        done => done,
    };
    let written = written.map_err(|error| match error {
        DumpError::Store(error) => {
            anyhow::Error::new(error).context(format!("the records were not written at {}", store.place()))
        }
        refusal => anyhow::Error::new(refusal),
    })?;
    say(format!(
        "{written} records of cluster {scope} were written. Start its daemons, beginning with the last leader"
    ))
}

/// Waits until the leases of stopped daemons have expired. They still exist if the daemons were
/// stopped together with the store. Fails if a daemon answers, or if a lease does not expire in
/// time.
async fn wait_for_leases(settings: &CtlSettings, dcs: &Dcs, leader: String) -> anyhow::Result<()> {
    let view = dcs.load().await?;
    let rest = MemberClient::new(&settings.client)?;
    for member in view.members.values() {
        let Some(url) = &member.api_url else { continue };
        if rest.ask(url, Method::GET, "liveness", None, DAEMON_TIMEOUT).await.is_ok() {
            return Err(DumpError::Led(leader).into());
        }
    }
    let ttl = view.config.and_then(|config| config.value.get("ttl")?.as_u64()).unwrap_or(TTL);
    let limit = Duration::from_secs(ttl) + LEASE_MARGIN;
    note(format!(
        "{leader} held the leader lease when its daemon was stopped: waiting for it to expire, at most {} s",
        limit.as_secs()
    ));
    let deadline = Moment::now() + limit;
    while Moment::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        let view = dcs.load().await?;
        // A running daemon that we cannot reach would renew its lease.
        if view.leader.is_none() && view.members.is_empty() {
            return Ok(());
        }
    }
    Err(DumpError::Led(leader).into())
}
