//! `bench --fleet`: many clusters on one etcd of three members, whose leader is restarted in the middle. Each member
//! has the two connections, the watch and the lease of a daemon, and no Postgres.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_config::{ClusterConfig, Endpoints, NodeName, StoreConfig};
use matriarch_dcs::{
    AcquireResult, ClusterKeys, Dcs, ETCD_CLOCK, Lsn, Member, Moment, RenewError, StatusRecord, StoreError,
    StoreSession, TimelineClaim, authority,
};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::process;
use crate::cluster::store::ClusterStore;
use crate::{Cluster, Spec};

/// The members of each cluster.
const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];
const START_ATTEMPTS: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long the leader of etcd has to stop.
const RESTART_TIME: Duration = Duration::from_secs(5);

/// What all members have seen.
#[derive(Debug, Default)]
struct FleetCounts {
    started: AtomicU64,
    failed_renewals: AtomicU64,
    /// The longest time between two renewals of a leader, in milliseconds.
    longest_gap: AtomicU64,
}

/// Repeats a request of the start, as a daemon does.
async fn started<T, F: Future<Output = Result<T, StoreError>>>(
    request: impl Fn() -> F,
) -> Result<T, StoreError> {
    for _ in 1..START_ATTEMPTS {
        if let Ok(answer) = request().await {
            return Ok(answer);
        }
    }
    request().await
}

/// Runs one member. Returns only if it has lost its lease, or could not start.
async fn member(
    store: StoreConfig,
    (scope, name): (u32, &str),
    is_busy: bool,
    counts: Arc<FleetCounts>,
) -> anyhow::Result<()> {
    let (settings, me) = (ClusterConfig::default(), NodeName::new(name)?);
    let connect =
        || Dcs::connect(&store, ClusterKeys::new("service", &format!("c{scope}")), settings.retry_timeout);
    let (records, lease) = (connect().await?, connect().await?);
    let session = started(|| lease.open_session(settings.ttl)).await?;
    let mut record = Member { state: "running".into(), role: "replica".into(), ..Member::default() };
    started(|| records.write_member(&me, &record, &session)).await?;
    let claim =
        TimelineClaim { after: matriarch_dcs::Revision::default(), timeline: matriarch_dcs::Timeline(1) };
    let leadership = match MEMBERS.first() == Some(&name) {
        true => match started(|| lease.acquire(&me, &session, claim)).await? {
            AcquireResult::Won(leadership, _) => Some(leadership),
            other => bail!("the leader key is not free: {other:?}"),
        },
        false => None,
    };
    counts.started.fetch_add(1, Relaxed);
    let publish = async {
        for position in (1..).take_while(|_| is_busy) {
            sleep(settings.loop_wait).await;
            record.wal.xlog_location = Some(Lsn(position));
            // A daemon too writes a position again at the next interval.
            let _ = records.write_member(&me, &record, &session).await;
            if leadership.is_some() {
                let _ = records
                    .write_status(&StatusRecord { optime: Some(Lsn(position)), ..StatusRecord::default() })
                    .await;
            }
        }
    };
    let renew = async {
        let interval =
            if leadership.is_some() { session.renewal_interval() } else { session.replica_interval() };
        let (mut renewed, mut due) = (session.renewed(), session.renewed() + interval);
        loop {
            sleep(Moment::now().until(due)).await;
            due = Moment::now() + StoreSession::RETRY_DELAY;
            let result = match &leadership {
                Some(leadership) => lease.renew(&session, leadership).await,
                None => lease.renew_session(&session).await.map_err(RenewError::from),
            };
            if leadership.is_some() {
                let now = Moment::now();
                ensure!(
                    now < authority(session.ttl(), renewed, ETCD_CLOCK).soft,
                    "it was not renewed in time"
                );
                counts.longest_gap.fetch_max(now.since(renewed).as_millis().try_into()?, Relaxed);
            }
            match result {
                Ok(sent) => (renewed, due) = (sent, sent + interval),
                Err(RenewError::Store(_)) => drop(counts.failed_renewals.fetch_add(1, Relaxed)),
                Err(lost) => return Err(lost.into()),
            }
        }
    };
    tokio::select! {
        result = renew => result,
        _ = async { tokio::join!(records.follow().0, publish) } => Ok(()),
    }
}

/// Moves the next server to the front of the list, because a client stays with the first one.
fn rotate(store: &mut StoreConfig) {
    if let StoreConfig::Etcd(etcd) = store
        && let Endpoints::Listed { urls, .. } = &mut etcd.endpoints
    {
        urls.rotate_left(1);
    }
}

/// Runs the fleet for this time, and prints the result.
pub(super) async fn play(clusters: u32, span: Duration, is_busy: bool) -> anyhow::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let needed = u64::from(clusters) * 7;
    ensure!(maximum.is_none_or(|limit| limit > needed), "this needs {needed} open files: raise ulimit -Hn");
    let host = Cluster::prepare(Spec { etcd: 3, ..Spec::like_patroni(1) }).await?;
    let ClusterStore::Etcd(etcd) = &host.store else { bail!("the store is not etcd") };
    let file = host.nodes.first().context("there is no node")?.file();
    let mut store = matriarch_config::load_ctl(Some(&file), std::iter::empty())
        .map_err(|it| anyhow::anyhow!("{it}"))?
        .store;

    let (counts, mut members) = (Arc::new(FleetCounts::default()), JoinSet::new());
    for scope in 0..clusters {
        for name in MEMBERS {
            rotate(&mut store);
            members.spawn(member(store.clone(), (scope, name), is_busy, Arc::clone(&counts)));
        }
        // The next leader uses another server.
        rotate(&mut store);
        // The requests of a start have timeouts, so this ends.
        while counts.started.load(Relaxed) < u64::from(scope + 1) * MEMBERS.len() as u64 {
            if let Some(ended) = members.try_join_next() {
                return ended?.with_context(|| format!("at the start of cluster {scope}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    sleep(RESTART_TIME).await;
    println!("{} members of {clusters} clusters have started", counts.started.load(Relaxed));
    let usage = || {
        let members = (0..etcd.members()).filter_map(|index| process::usage(etcd.pid(index)?));
        members.fold((Duration::ZERO, 0), |(cpu, most), (own, memory)| (cpu + own, memory.max(most)))
    };
    let (before, (cpu, _)) = (etcd.client_requests().await?, usage());
    sleep(span / 2).await;
    let (after, (later, memory)) = (etcd.client_requests().await?, usage());
    let [requests, probes] = [after.0 - before.0, after.1 - before.1]
        .map(|count| count as f64 * 120.0 / span.as_secs_f64() / f64::from(clusters));
    // This process reads the list of etcd's members once for all. Each daemon does it every three minutes.
    println!("each cluster makes {requests:.1} requests a minute, and checks its watches {probes:.1} times");
    let cores = later.saturating_sub(cpu).div_duration_f64(span / 2);
    println!("etcd uses {cores:.2} cores for all its members, and {} MB for the largest", memory >> 20);

    let leader = etcd.leading().await?;
    etcd.signal_member(leader, Signal::TERM);
    sleep(RESTART_TIME).await;
    etcd.signal_member(leader, Signal::KILL);
    etcd.start_member(leader)?;
    sleep(span / 2).await;
    let lost: Vec<_> = std::iter::from_fn(|| members.try_join_next()).collect();
    println!(
        "with a restart of etcd's leader: {} leases lost, {} renewals repeated, at most {} ms between two of a leader",
        lost.len(),
        counts.failed_renewals.load(Relaxed),
        counts.longest_gap.load(Relaxed)
    );
    lost.into_iter().try_for_each(|result| result?.context("a member has no lease"))
}
