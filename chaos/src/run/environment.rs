//! Builds the cluster specification for a schedule, with the kind of hosts that this machine
//! allows.
//! If something that a fault needs is missing, it returns an error instead of skipping the fault.

use std::path::PathBuf;

use serde_json::{Value, json};

use crate::cluster::haproxy::HaproxyTimes;
use crate::cluster::hosts::HostKind;
use crate::cluster::spec::Spec;
use crate::cluster::{canary, disk, packages};
use crate::commands::{self, OperatorCommand};
use crate::fault::{Fault, FaultRequirement, NodeProcess, cgroup, clock};
use crate::scenarios::schedule::{CommitMode, Schedule, Shape, StoreKind};

/// What this machine can do.
#[derive(Debug, Clone)]
pub struct MachineFeatures {
    /// How hosts are made.
    pub hosts: HostKind,
    /// Why a better kind of host is not available, if one exists.
    pub because: Option<String>,
    /// The directory of the programs of another build, if the user gave one.
    pub older: Option<PathBuf>,
    volumes: Result<(), String>,
}

impl MachineFeatures {
    /// Finds out what this machine can do. `hosts` is the kind that the user asked for.
    ///
    /// # Errors
    /// If the user asked for namespaces and this machine does not allow them.
    pub async fn detect(hosts: Option<HostKind>) -> anyhow::Result<Self> {
        let (hosts, because) = match hosts {
            Some(HostKind::Namespaces) => {
                crate::cluster::hosts::netns::works().await?;
                (HostKind::Namespaces, None)
            }
            Some(kind) => (kind, None),
            None => HostKind::best().await,
        };
        Ok(Self { hosts, because, older: None, volumes: disk::works().map_err(|why| format!("{why:#}")) })
    }

    /// True if this machine has what a fault needs.
    #[must_use]
    pub fn has(&self, need: FaultRequirement, store: StoreKind) -> bool {
        match need {
            FaultRequirement::Namespaces => self.hosts == HostKind::Namespaces,
            FaultRequirement::Volumes => self.volumes.is_ok(),
            FaultRequirement::Faketime => clock::library().is_some(),
            FaultRequirement::Memory => cgroup::has("memory"),
            FaultRequirement::Etcd => store == StoreKind::Etcd,
            FaultRequirement::Older => self.older.is_some(),
            FaultRequirement::Backups => packages::find("pgbackrest").is_some(),
            FaultRequirement::TwoVersions => commands::first_version().is_some(),
        }
    }
}

/// The cluster specification for a schedule.
///
/// # Errors
/// If the machine lacks something that a fault needs. The message names it.
pub async fn spec(schedule: &Schedule, machine: &MachineFeatures) -> anyhow::Result<Spec> {
    if schedule.wants(FaultRequirement::Faketime) && clock::library().is_none() {
        packages::install(&[packages::RequiredProgram::Faketime])?;
    }
    for need in schedule.needs() {
        anyhow::ensure!(
            machine.has(need, schedule.store),
            "{} needs {need}, which is not here",
            schedule.name
        );
    }
    let (members, sites): (usize, &[&str]) = match schedule.shape {
        Shape::Three => (3, &[]),
        Shape::Two => (2, &[]),
        Shape::Sites => (4, &["east", "east", "west", "west", "west"]),
    };
    let vacant_host = schedule.rounds.iter().any(|round| round.command == Some(OperatorCommand::MemberAdd));
    let spec = Spec::generated(members + usize::from(vacant_host)).with_haproxy().with_hosts(machine.hosts);
    let mut spec = Spec { sites, vacant_host, witness: schedule.shape.has_witness(schedule.store), ..spec };
    spec.scope = "chaos".to_owned();
    if schedule.is_light {
        spec.haproxy = Some(HaproxyTimes::Light);
    }
    spec.etcd = if schedule.store == StoreKind::Etcd { 3 } else { 0 };
    let has = |fault| schedule.all_faults().any(|scheduled| scheduled.fault == fault);
    let cuts_power = has(Fault::PowerCut) && machine.volumes.is_ok();
    spec.volumes =
        (cuts_power || schedule.wants(FaultRequirement::Volumes)).then_some(disk::FileSystem::Ext4);
    // In other runs a volume can fail for good. The member of the store would then need a new directory.
    spec.store_on_volume = spec.volumes.is_some() && (cuts_power || schedule.name == crate::scenarios::SLOW);
    if !schedule.rounds.is_empty() {
        // Each restore and each new copy leaves a directory in the quarantine. The file of a volume is sparse.
        spec.volume_size = 8 * disk::SIZE;
    }
    spec.postgres = schedule.wants(FaultRequirement::TwoVersions).then(commands::first_version).flatten();
    if let Some(lacking) = schedule.canary {
        spec = spec.local(&json!({"postgresql": {"parameters": {canary::PARAMETER: lacking.name()}}}));
        if !lacking.keeps_fencing() {
            spec = spec.local(&json!({"matriarch": {"remote_fencing": false}}));
        }
    }
    spec.clocks = schedule.wants(FaultRequirement::Faketime);
    spec.canary = schedule.canary;
    spec.older = machine.older.clone().filter(|_| schedule.wants(FaultRequirement::Older));
    Ok(spec.dcs(&dcs(schedule)))
}

/// A random run keeps the times of a new cluster. The faults of a scenario are timed for a short lease.
pub(crate) fn dcs(schedule: &Schedule) -> Value {
    let ttl = schedule.ttl;
    let retry = if ttl < 5 { 1 } else { 2 };
    let (mode, strict) = modes(schedule.commits);
    if !schedule.rounds.is_empty() {
        return json!({"synchronous_mode": mode, "synchronous_mode_strict": strict});
    }
    // A member with much WAL would catch up by pages instead.
    let needs_rewind = schedule.faults.iter().any(|it| it.fault == Fault::Kill(NodeProcess::Rewind));
    json!({
        "matriarch": {"catch_up": !needs_rewind},
        "ttl": ttl, "loop_wait": 1, "retry_timeout": retry,
        "synchronous_mode": mode, "synchronous_mode_strict": strict,
        "failsafe_mode": schedule.failsafe,
        "postgresql": {"parameters": {"max_connections": "100", "wal_keep_size": "128MB"}},
    })
}

/// `synchronous_mode` and `synchronous_mode_strict` for this level of commit safety. Null keeps what a file has.
#[must_use]
pub fn modes(commits: CommitMode) -> (Value, Option<bool>) {
    match commits {
        CommitMode::Async => (json!(false), Some(false)),
        CommitMode::Sync => (json!(true), Some(false)),
        CommitMode::Strict => (json!(true), Some(true)),
        CommitMode::Quorum => (json!("quorum"), Some(false)),
        CommitMode::Generated => (Value::Null, None),
    }
}

/// Number of cores, CPU, memory and kernel of this machine.
#[must_use]
pub fn machine() -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cpuinfo = read("/proc/cpuinfo");
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("unknown CPU", |(_, model)| model);
    let cores = cpuinfo.lines().filter(|line| line.starts_with("processor")).count();
    let memory = read("/proc/meminfo");
    let kib = memory.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB"));
    let gib = kib.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or_default() / 1_048_576;
    let kernel = read("/proc/sys/kernel/osrelease");
    format!("{cores} cores of {model}, {gib} GiB, Linux {}", kernel.trim())
}
