//! Copies logical replication slots of the leader to this standby. All checks run before the server
//! is stopped, and it is started again in any case.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use matriarch_config::{NodeName, PermanentSlot};
use matriarch_core::{StopMode, Upstream};
use matriarch_dcs::Lsn;
use matriarch_member::removal;
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::slots::LeaderSlot;
use matriarch_postgres::{run_blocking, slots};

use crate::jobs::{JobContext, JobEffect, start_stop};

/// Time limit for a query to the leader. It also sends WAL segments.
const QUERY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// Copies these slots from the leader into the data directory of this standby.
pub async fn copy(
    context: &JobContext,
    from: &NodeName,
    names: &BTreeSet<String>,
    upstream: Option<&Upstream>,
) -> anyhow::Result<JobEffect> {
    let (leader, originals, segments, replayed) = leader_slots(context, from, names).await?;
    let stopped = start_stop::shut_down(context, StopMode::Fast).await?;
    let paths = context.settings.paths.clone();
    let (stopped, installed) = run_blocking(move || {
        let installed = slots::install(&paths, &stopped, &segments);
        Ok((stopped, installed))
    })
    .await?;
    // Check again: the last restart point may have removed WAL.
    let more = match installed {
        Ok(()) => fetch(context, &leader, &originals, replayed).await,
        Err(error) => Err(error.into()),
    };
    let more = more.unwrap_or_else(|error| {
        tracing::warn!("the WAL of the slots {names:?} is not complete here: {error:#}");
        Vec::new()
    });
    let paths = context.settings.paths.clone();
    let (stopped, copied) = run_blocking(move || {
        let installed = slots::install(&paths, &stopped, &more);
        let copied = installed.and_then(|()| {
            originals.iter().try_for_each(|original| match slots::has_wal(&paths, original, replayed)? {
                true => slots::copy_slot(&paths, &stopped, original),
                false => Err(std::io::Error::other(lacks_wal(original))),
            })
        });
        Ok((stopped, copied))
    })
    .await?;
    let effect = start_stop::start_standby_again(context, stopped, upstream, None).await?;
    copied.context("Postgres runs again without all of the slots")?;
    tracing::info!("took over the logical slots {names:?} of {from}");
    Ok(effect)
}

/// Fetches the WAL segments that these slots need and that are missing here.
async fn fetch(
    context: &JobContext,
    leader: &PostgresSession,
    originals: &[LeaderSlot],
    replayed: Lsn,
) -> anyhow::Result<Vec<String>> {
    let paths = &context.settings.paths;
    let mut fetched = BTreeSet::new();
    for original in originals {
        if !slots::has_wal(paths, original, replayed)? {
            fetched.extend(slots::fetch(paths, leader, original, replayed).await?);
        }
    }
    Ok(fetched.into_iter().collect())
}

/// Reads the slots from the leader and checks that this server can have them. Also returns the
/// fetched WAL segments and the replay position of this server.
async fn leader_slots(
    context: &JobContext,
    from: &NodeName,
    names: &BTreeSet<String>,
) -> anyhow::Result<(PostgresSession, Vec<LeaderSlot>, Vec<String>, Lsn)> {
    let settings = &context.settings;
    let local = context.session.as_ref().context("Postgres does not answer")?;
    let (host, port) = removal::address(context, from)?;
    let leader = PostgresSession::open(
        &settings.remote(&host, port),
        SessionTimeouts { deadline: QUERY_TIMEOUT, statement_timeout: QUERY_TIMEOUT },
    )
    .await?;
    ensure!(!leader.is_in_recovery().await?, "{from} does not take writes");
    ensure!(leader.system_id() == local.system_id(), "{from} belongs to another cluster");
    let major = |version: u32| version / 10_000;
    ensure!(
        major(leader.version()) == major(local.version()),
        "the servers are of different versions, and so are the files of their slots"
    );
    let names: Vec<String> = names.iter().cloned().collect();
    let found = slots::read(&leader, &names).await?;
    let is_wanted = |original: &LeaderSlot| match settings.cluster.slots.permanent.get(&original.name) {
        Some(PermanentSlot::Logical { database, plugin }) => {
            *database == original.database && *plugin == original.plugin
        }
        Some(PermanentSlot::Physical { .. }) => false,
        None => context.view.status.consumer_slots.contains_key(&original.name),
    };
    let mut originals: Vec<LeaderSlot> = found.into_iter().filter(is_wanted).collect();
    ensure!(
        !originals.is_empty(),
        "{from} has no such slots with the database and plugin of the cluster's settings"
    );
    let (present, replayed, syncs) = slots::slot_capacity(local).await?;
    if syncs {
        originals.iter_mut().try_for_each(LeaderSlot::give_to_postgres)?;
    }
    // Check the configured values, because the server is restarted with them.
    let parameter = |name: &str| settings.postgres.parameters.get(name).map(String::as_str);
    ensure!(
        parameter("wal_level").is_some_and(|level| matriarch_config::VersionFeature::has_logical_slots(
            settings.version / 10_000,
            level
        )),
        "wal_level is not logical: Postgres would not start with such a slot"
    );
    let max_slots =
        parameter("max_replication_slots").and_then(|text| text.trim().parse::<usize>().ok()).unwrap_or(0);
    ensure!(
        present.saturating_add(originals.len()) <= max_slots,
        "max_replication_slots is {max_slots} and too small for {} more than the {present} here: Postgres would not start",
        originals.len()
    );
    let paths = settings.paths.clone();
    run_blocking(move || slots::forget_fetched(&paths)).await?;
    for original in &originals {
        ensure!(original.confirmed <= replayed, "{} is ahead of what is replayed here", original.name);
    }
    let fetched = fetch(context, &leader, &originals, replayed).await?;
    Ok((leader, originals, fetched, replayed))
}

fn lacks_wal(original: &LeaderSlot) -> String {
    format!("this server lacks WAL that {} needs (from …{} on)", original.name, original.segment)
}
