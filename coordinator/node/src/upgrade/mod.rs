//! The parts of a major upgrade that run beside the main loop, while Postgres serves clients. Each member writes its
//! result into the record of the operation.

mod check;
pub mod standby;

use std::time::Duration;

use matriarch_api::wall_clock::unix_time;
use matriarch_core::operation::{UPGRADE_WORK_TIMEOUT, UpgradeDuty};
use matriarch_data_dir::reached;
use matriarch_dcs::{Moment, Upgrade, UpgradeAction, UpgradeReport, Work, Writers};
use matriarch_os::program::Program;
use matriarch_postgres::indexes::{
    Rebuild, Staleness, {self},
};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use matriarch_postgres::upgrade::{
    inspection, {self},
};
use matriarch_postgres::{ConnectTarget, Conninfo, Paths, query};

use crate::jobs::{
    JobContext, start_stop, {self},
};

/// Pause before a report is written again. The end of the phase ends the tries.
const REPORT_DELAY: Duration = Duration::from_millis(200);
/// How many failed indexes a report names. It goes into the store.
const MAX_PROBLEMS: usize = 12;
/// Pause before the unique indexes are tried again while writes wait.
const REBUILD_DELAY: Duration = Duration::from_secs(2);

/// Does the duty of this member, and reports its result.
pub async fn run(duty: UpgradeDuty, context: JobContext) {
    let (mut report, server) = (UpgradeReport::default(), context.settings.local());
    let done = match (duty, context.view.open_upgrade()) {
        (UpgradeDuty::CleanUp, _) | (_, None) => return clean_up(&context).await,
        (UpgradeDuty::Checkpoint, _) => return standby::make_restart_points(&context).await,
        (UpgradeDuty::Check, Some(work)) => check(&context, work, &mut report).await,
        (UpgradeDuty::Link, Some(work)) => {
            standby::link(&context, work).await.map(|note| report.notes.push(note))
        }
        (UpgradeDuty::Analyze, Some(work)) => analyze(&context, work, &mut report).await,
        (UpgradeDuty::CheckHold, _) => {
            indexes::why_writes_go_on(&server).await.map(|why| report.problems.extend(why))
        }
        (UpgradeDuty::Reindex, _) => reindex(&context, Staleness::default(), &mut report).await,
        (UpgradeDuty::CountWrites, _) => inspection::writes_since_upgrade(&server, &context.settings.paths)
            .await
            .map(|notes| report.notes = notes),
    };
    report.problems.extend(done.err().map(|error| format!("{error:#}")));
    report.problems.iter().for_each(|problem| tracing::warn!("major upgrade: {problem}"));
    report.at = unix_time();
    reached(&format!("upgrade-{duty:?}").to_lowercase());
    send_report(&context, &report).await;
}

/// Checks this member. The leader then makes the checkpoint that the standbys need for a restart point.
async fn check(context: &JobContext, work: &Upgrade, report: &mut UpgradeReport) -> anyhow::Result<()> {
    check::run(context, work, report).await?;
    if work.action == UpgradeAction::Upgrade && work.leader.as_ref() == Some(&context.settings.node.name) {
        start_stop::checkpoint(context).await?;
    }
    Ok(())
}

async fn send_report(context: &JobContext, report: &UpgradeReport) {
    change_record(context, |work| {
        work.reports.insert(context.settings.node.name.clone(), report.clone());
    })
    .await;
}

/// Changes the record of the operation, unless its phase is over.
async fn change_record(context: &JobContext, change: impl Fn(&mut Upgrade)) {
    loop {
        match try_change(context, &change).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(_) => tokio::time::sleep(REPORT_DELAY).await,
        }
    }
}

/// Returns false if another member wrote at the same time.
async fn try_change(context: &JobContext, change: &impl Fn(&mut Upgrade)) -> anyhow::Result<bool> {
    let view = context.dcs.load().await?;
    let phase =
        |view: &matriarch_dcs::ClusterView| Some((view.open_operation()?.id, view.open_upgrade()?.phase));
    let is_current = phase(&view) == phase(&context.view);
    let Some(mut record) = view.operation.filter(|_| is_current) else { return Ok(true) };
    if let Work::Upgrade(work) = &mut record.value.work {
        change(work);
    }
    Ok(context.dcs.write_operation(&record.value, record.revision, None).await?)
}

async fn clean_up(context: &JobContext) {
    let me = &context.settings.node.name;
    let pending = context
        .view
        .upgrade
        .as_ref()
        .filter(|upgrade| upgrade.undone.is_none() && upgrade.linked.contains(me));
    if let Err(error) =
        jobs::upgrade::discard(&context.settings.paths, pending.map(|upgrade| upgrade.id)).await
    {
        tracing::warn!("{error:#}; it is tried again at the next start of the daemon");
    }
}

/// Returns a client program of Postgres that logs in to this server. `option` takes the connection string.
fn client(paths: &Paths, name: &str, option: &str, (server, version): (&ConnectTarget, u32)) -> Program {
    let conninfo = Conninfo::to(server, None)
        .with_long_timeouts()
        .with("options", &query::options(0, true))
        .text(version);
    let program = server.unlock_key(Program::new(paths.program(name)));
    server.log_in(program).args(["--no-password", option, &conninfo]).in_c_locale()
}

/// Rebuilds the stale indexes, and names them. Clients may write as soon as the unique ones are done.
async fn reindex(context: &JobContext, stale: Staleness, report: &mut UpgradeReport) -> anyhow::Result<()> {
    let (server, me) = (context.settings.local(), &context.settings.node.name);
    let is_holding = context.view.open_upgrade().is_some_and(|work| work.holds_writes(me));
    let mut rebuilt = Rebuild::new(stale, UPGRADE_WORK_TIMEOUT, is_holding);
    if is_holding {
        // What an earlier leader has rebuilt is about to change.
        change_record(context, |work| work.writers = Writers::NoMember).await;
        let (end, mut last_note) = (Moment::now() + UPGRADE_WORK_TIMEOUT, String::new());
        while let Err(error) = rebuilt.constraints(&server).await {
            anyhow::ensure!(Moment::now() < end, error);
            let text = format!("Warning: the unique indexes are tried again after an error: {error:#}");
            tracing::warn!("{text}");
            change_record(context, |work| {
                work.notes.retain(|note| *note != last_note);
                work.notes.push(text.clone());
            })
            .await;
            last_note = text;
            tokio::time::sleep(REBUILD_DELAY).await;
        }
        reached("upgrade-constraints");
        change_record(context, |work| work.writers = Writers::Only(me.clone())).await;
    } else {
        rebuilt.constraints(&server).await?;
    }
    rebuilt.others(&server).await?;
    report.notes.extend(inspection::sentence("Indexes were rebuilt ({})", rebuilt.indexes));
    report.problems.extend(rebuilt.problems.into_iter().take(MAX_PROBLEMS));
    Ok(())
}

/// Rebuilds the indexes that the new version reads differently, collects the statistics that `pg_upgrade` has not kept,
/// and names the extensions that can be updated.
async fn analyze(context: &JobContext, work: &Upgrade, report: &mut UpgradeReport) -> anyhow::Result<()> {
    let (settings, server) = (&context.settings, context.settings.local());
    let stale = Staleness { upgrade: (work.plan.from, work.plan.to), has_new_icu: work.has_new_icu };
    if let Err(error) = reindex(context, stale, report).await {
        report.problems.push(format!(
            "indexes were not rebuilt: run REINDEX for those that the check has named: {error:#}"
        ));
    }
    report.notes.extend(inspection::outdated_extensions(&server).await?);
    let vacuumdb = || {
        client(&settings.paths, "vacuumdb", "--maintenance-db", (&server, settings.version))
            .args(["--all", "--jobs=2"])
    };
    let done = async {
        if work.plan.to < 18 {
            return vacuumdb().arg("--analyze-in-stages").succeed(UPGRADE_WORK_TIMEOUT).await;
        }
        vacuumdb()
            .args(["--analyze-in-stages", "--missing-stats-only"])
            .succeed(UPGRADE_WORK_TIMEOUT)
            .await?;
        // Autovacuum does not know the dead rows of before until a table is analyzed.
        vacuumdb().arg("--analyze-only").succeed(UPGRADE_WORK_TIMEOUT).await
    };
    // `vacuumdb` leaves out partitioned tables, and stops at its first error.
    let rest = if done.await.is_ok() { "'p'" } else { "'p', 'r', 'm'" };
    let sql =
        format!("SELECT oid::regclass FROM pg_class WHERE relkind IN ({rest}) AND relpersistence <> 't'");
    let (tables, mut failed) = (upgrade::in_each_database(&server, &sql).await?, Vec::new());
    for tables in tables.chunk_by(|(one, _), (other, _)| one == other) {
        let Some((database, _)) = tables.first() else { continue };
        let timeouts =
            SessionTimeouts { deadline: UPGRADE_WORK_TIMEOUT, statement_timeout: UPGRADE_WORK_TIMEOUT };
        let session = PostgresSession::open(&server.in_database(database), timeouts).await?;
        for (_, [table]) in tables {
            if session.simple(&format!("ANALYZE {table}")).await.is_err() {
                failed.push(format!("{table} in {database}"));
            }
        }
    }
    report.problems.extend(inspection::sentence(
        "the statistics are incomplete ({}): run ANALYZE for these tables",
        failed,
    ));
    Ok(())
}
