//! Keeps a copy of a cluster from running the jobs that the original has scheduled with pg_cron.
//!
//! It changes the jobs, because no setting stops them in each version: `cron.launch_active_jobs` came with 1.6, and
//! `cron.max_running_jobs` is at least 1. So it does not matter which file loads the library, and new jobs work.

use crate::ConnectTarget;
use crate::upgrade::{connect, in_each_database, rows};

/// Without the extension, `cron.job` is a table of some user.
const HAS_PG_CRON: &str = "SELECT FROM pg_extension WHERE extname = 'pg_cron'";

/// The trigger of the table needs the library, so it is skipped. Before version 1.5, a job for `@reboot` runs even if
/// it is not active, so it gets the 30th of February.
const DEACTIVATE: &str = "SET session_replication_role = replica;
    WITH was AS (SELECT jobid, active, schedule, schedule ~ '@re(boot|start)' AS at_start FROM cron.job)
    UPDATE cron.job AS job SET active = false, schedule = CASE WHEN at_start THEN '0 0 30 2 *' ELSE was.schedule END
    FROM was WHERE job.jobid = was.jobid AND (was.active OR at_start)
    RETURNING format('UPDATE cron.job SET active = %L, schedule = %L WHERE jobid = %s',
        was.active, was.schedule, was.jobid)";

/// Deactivates all jobs. Returns the statement that undoes it for each job, with its database. The server must run
/// without background workers.
///
/// # Errors
/// If a login or a statement fails.
pub async fn disable(server: &ConnectTarget) -> anyhow::Result<Vec<(String, [String; 1])>> {
    let mut undo = Vec::new();
    for (database, []) in in_each_database(server, HAS_PG_CRON).await? {
        let jobs = rows(&connect(server, &database).await?, DEACTIVATE).await?;
        undo.extend(jobs.into_iter().map(|job| (database.clone(), job)));
    }
    Ok(undo)
}
