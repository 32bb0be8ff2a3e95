//! Stops this standby, replaces its damaged pages with good ones of other members, and starts it again
//! (docs/src/design.md#damage).

use std::time::Duration;

use anyhow::ensure;
use matriarch_config::NodeName;
use matriarch_core::{StopMode, Upstream};
use matriarch_data_dir::{audit, kept_pages};
use matriarch_member::evidence;
use matriarch_member::removal::{wait_for_cluster_lock, with_cluster_lock};
use matriarch_postgres::page_scan::PageId;
use matriarch_postgres::{Stopped, controldata, run_blocking};

use super::PageRecord;
use super::copies::{
    OwnFiles, PageCopy, {self},
};
use super::round::damaged_now;
use crate::jobs::{JobContext, JobEffect, rewind, start_stop};

/// Time to wait while another member is repaired. It is short, because this one takes part in no election meanwhile.
const LOCK_WAIT: Duration = Duration::from_millis(500);

/// Repairs the pages. The server is started again in any case.
pub async fn run(
    context: &JobContext,
    leader: &NodeName,
    upstream: Option<&Upstream>,
) -> anyhow::Result<JobEffect> {
    let cluster_lock = wait_for_cluster_lock(context, "a repair of damaged pages", LOCK_WAIT).await?;
    let work = async {
        rewind::check_permit(context, leader, &cluster_lock).await?;
        let stopped = start_stop::shut_down(context, StopMode::Fast).await?;
        let replaced = replace(context, stopped).await;
        context.pages.send_modify(PageRecord::forget_copies);
        super::save(&context.settings.paths, &context.pages).await;
        let stopped = start_stop::kill(context).await?;
        let effect = start_stop::start_standby_again(context, stopped, upstream, None).await?;
        replaced.map(|()| effect)
    };
    with_cluster_lock(context, Some(&cluster_lock), work).await
}

async fn replace(context: &JobContext, stopped: Stopped) -> anyhow::Result<()> {
    let (paths, known) = (context.settings.paths.clone(), context.pages.borrow().damaged.clone());
    let control = controldata::read(&paths).await?;
    let own = OwnFiles {
        system_id: control.system_id,
        has_checksums: control.checksums,
        redo: control.redo,
        timeline: control.timeline,
    };
    let damaged = damaged_now(&paths, known, control.checksums).await?;
    let damaged: Vec<PageId> = damaged.into_iter().map(|(page, _)| page).collect();
    if damaged.is_empty() {
        return Ok(());
    }
    let mut good = Vec::new();
    for (page, copy) in damaged.iter().zip(copies::find(context, own, &damaged, true).await) {
        if let PageCopy::Good(content) = copy {
            good.push((page.clone(), content));
        }
    }
    ensure!(!good.is_empty(), "no other member has a good copy of the damaged pages now");
    let replaced: Vec<PageId> = good.iter().map(|(page, _)| page.clone()).collect();
    let why = context.pages.borrow().found().to_owned();
    let event = matriarch_api::audit::AuditEvent {
        why,
        ..audit::new_event(context.settings.node.name.as_str(), audit::REPAIR, &paths)
    };
    let quarantine = context.settings.node.matriarch.quarantine_dir.clone();
    let entry = run_blocking(move || {
        audit::repair(&paths, &event, || kept_pages::replace(&paths, &stopped, &quarantine, &good))
            .map_err(std::io::Error::other)
    })
    .await;
    evidence::save_audit_position(context).await;
    let entry = entry?;
    context.pages.send_modify(|record| record.note_repair(&replaced));
    tracing::warn!(
        "{} of {} damaged pages were replaced by those of other members; the old ones are in {}",
        replaced.len(),
        damaged.len(),
        entry.display()
    );
    Ok(())
}
