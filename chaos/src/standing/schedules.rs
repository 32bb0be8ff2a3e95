//! Plays the named schedules of faults on standing clusters, with all clients and all invariants of a run.

use std::path::Path;

use futures::future::LocalBoxFuture;

use crate::check;
use crate::cluster::Cluster;
use crate::fault::{Fault, FaultRequirement, FaultedCluster};
use crate::run::environment::{self, MachineFeatures};
use crate::run::execute::{self, RunPrinter};
use crate::run::{command, html_report};
use crate::scenarios;
use crate::scenarios::schedule::{Schedule, StoreKind};
use crate::standing::StandingCluster;

/// The file in a cluster's directory with the URI of the application.
const URI: &str = "application-uri";
/// The lease, in seconds. On a busy machine, a leader would lose a shorter one without a fault.
const TTL: u64 = 5;

/// Each kind is the cluster of the schedule that it names.
static USUAL: StandingCluster = StandingCluster::made_by(|| make("host-killed"));
static ON_ETCD: StandingCluster = StandingCluster::made_by(|| make("store-quorum-lost"));
static WITH_POWER: StandingCluster = StandingCluster::made_by(|| make("power-cut"));
static WITH_VOLUMES: StandingCluster = StandingCluster::made_by(|| make("disk-full"));
static WITH_CLOCKS: StandingCluster = StandingCluster::made_by(|| make("clock-back"));

/// Plays the schedule with this name on a borrowed cluster.
///
/// # Errors
/// If it cannot be played, or an invariant was broken. Then its report is in the folder `reports`.
pub async fn play(name: &str, reports: &Path) -> anyhow::Result<()> {
    let schedule = light(name)?;
    let cluster = kind(&schedule).lend_with(&environment::dcs(&schedule)).await?;
    let mut cluster = cluster.without_clients("the schedule has its own");
    // A reset would start the daemons with the real clock.
    if cluster.spec.clocks {
        cluster.discard_after_test();
    }
    let uri = std::fs::read_to_string(cluster.dir().join(URI))?;
    let history = execute::play_on(cluster.faulted(), &uri, &schedule, RunPrinter { loud: true }).await?;
    if html_report::all_invariants_hold(&check::judge(&history)) {
        return Ok(());
    }
    cluster.fail();
    std::fs::create_dir_all(reports)?;
    command::write(&history, reports)?;
    anyhow::bail!("{name} has broken an invariant")
}

fn light(name: &str) -> anyhow::Result<Schedule> {
    let schedule = Schedule::of(&scenarios::named(name)?, 1, StoreKind::Raft);
    let store = if schedule.wants(FaultRequirement::Etcd) { StoreKind::Etcd } else { StoreKind::Raft };
    Ok(Schedule { store, ttl: TTL, is_light: true, ..schedule })
}

fn kind(schedule: &Schedule) -> &'static StandingCluster {
    if schedule.wants(FaultRequirement::Etcd) {
        &ON_ETCD
    } else if schedule.all_faults().any(|scheduled| scheduled.fault == Fault::PowerCut) {
        &WITH_POWER
    } else if schedule.wants(FaultRequirement::Volumes) {
        &WITH_VOLUMES
    } else if schedule.wants(FaultRequirement::Faketime) {
        &WITH_CLOCKS
    } else {
        &USUAL
    }
}

fn make(name: &'static str) -> LocalBoxFuture<'static, anyhow::Result<Cluster>> {
    Box::pin(async move {
        let schedule = light(name)?;
        let spec = environment::spec(&schedule, &MachineFeatures::detect(None).await?).await?;
        let faulted = FaultedCluster::new(Cluster::for_tests(spec).await?);
        let uri = execute::start(&faulted, &schedule).await?;
        std::fs::write(faulted.cluster.dir().join(URI), uri)?;
        Ok(faulted.cluster)
    })
}
