//! Finds the last commit that a restored server has replayed. A recovery up to a time ends only at the next commit, and
//! a `DROP DATABASE` has removed its files by then.

use anyhow::Context as _;
use matriarch_dcs::Lsn;

use crate::waldump::{READ_TIMEOUT, waldump};
use crate::{Paths, PostgresSession, controldata, replication, run_blocking};

/// How much WAL is searched, in bytes. The server must have kept it.
pub const RANGE: u64 = 64 << 20;
/// By how much the search goes back each time, in bytes. It limits the output of `pg_waldump`.
const STEP: u64 = 1 << 20;

/// Returns the position at which the recovery should have ended, if it has replayed a part of a `DROP DATABASE`.
///
/// # Errors
/// If the server does not answer, or its WAL cannot be read.
pub async fn before_dropped_database(
    session: &PostgresSession,
    paths: &Paths,
) -> anyhow::Result<Option<Lsn>> {
    if session.simple("SELECT FROM pg_catalog.pg_database WHERE datconnlimit = -2").await?.is_empty() {
        return Ok(None);
    }
    find(paths).await.map(Some).context("a database was dropped just after that time, so name an earlier one")
}

/// Returns the position of that commit. If the WAL that is left has none, returns its start, which is after the commit.
async fn find(paths: &Paths) -> anyhow::Result<Lsn> {
    let control = controldata::read(paths).await?;
    let (wal, timeline) = (paths.wal(), control.timeline);
    let history = run_blocking(move || replication::local_history(&wal, timeline)).await?;
    let switch = history.unwrap_or_default().pop().context("it has no history")?;
    let mut earliest = None;
    for step in (switch.at.0.saturating_sub(RANGE) / STEP..switch.at.0.div_ceil(STEP)).rev() {
        let range = (Lsn(step * STEP), Some(switch.at));
        let program = waldump(paths, "--rmgr=Transaction", switch.timeline, control.wal_segment_size, range);
        let output = program.run(READ_TIMEOUT).await?;
        // It cannot begin in a missing segment, nor in the empty rest of one.
        if output.code == Some(0) {
            if let Some(commit) = output.text().lines().rev().find_map(position_of_commit) {
                return Ok(commit);
            }
            earliest = Some(range.0);
        }
    }
    earliest.context("its last WAL cannot be read")
}

fn position_of_commit(record: &str) -> Option<Lsn> {
    let (header, description) = record.split_once(", desc: ")?;
    let position = header.split_once("lsn: ")?.1.split(',').next()?;
    position.parse().ok().filter(|_| description.starts_with("COMMIT"))
}
