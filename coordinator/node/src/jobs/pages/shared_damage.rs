//! Reports lost rows that no other member has either. Only a backup helps, so nothing is overwritten.

use anyhow::ensure;
use matriarch_member::relation::relation_of;
use matriarch_postgres::contradictions::{Contradiction, CrossCheck};
use matriarch_postgres::run_blocking;

use super::peers::OwnServer;
use super::{copies, update};
use crate::jobs::JobContext;

/// How many contradictions wait for a checkpoint, each of another file.
const MAX_DOUBTS: usize = 100;
/// How many the sentence names.
const NAMED_FILES: usize = 3;

/// What the operator can do.
pub(super) const WAY_OUT: &str = "no running member is known to have better files, so nothing is overwritten: \
    restore from a backup, and run matriarchctl verify";

/// Notes what a scan has found.
pub(super) fn note(context: &JobContext, found: Vec<Contradiction>) {
    update(context, |record| {
        record.doubts.extend(found);
        record.doubts.dedup_by(|next, one| next.page.file == one.page.file);
        record.doubts.truncate(MAX_DOUBTS);
    });
}

/// Judges the noted contradictions, once a leader can make a checkpoint. Damage that is known already explains them.
pub(super) async fn judge(context: &JobContext) {
    let record = context.pages.borrow().clone();
    if record.doubts.is_empty() || context.view.leader.is_none() {
        return;
    }
    let mut lasting = Vec::new();
    if !record.has_lost_data() && record.damaged.is_empty() {
        match after_checkpoint(context, record.doubts).await {
            Ok(left) => lasting = left,
            Err(error) => tracing::info!("some pages were not checked against the other files: {error:#}"),
        }
    }
    let sentence = describe(context, &lasting).await;
    update(context, |record| {
        record.doubts.clear();
        record.shared_damage = sentence.or(record.shared_damage.take());
    });
}

async fn after_checkpoint(
    context: &JobContext,
    doubts: Vec<Contradiction>,
) -> anyhow::Result<Vec<Contradiction>> {
    let mut own = OwnServer::open(context).await?;
    let position = own.position;
    copies::settle(context).await?;
    own.refresh(context).await?;
    ensure!(own.control.redo >= position, "this standby has made no restart point");
    let (data_dir, mut check) = (context.settings.paths.data_dir.clone(), CrossCheck::new(&own.control));
    let lasts = move |doubt: &Contradiction| {
        check.examine(&data_dir, doubt.page.clone()).is_ok_and(|now| now.as_ref() == Some(doubt))
    };
    Ok(run_blocking(move || Ok(doubts.into_iter().filter(lasts).collect())).await?)
}

async fn describe(context: &JobContext, lasting: &[Contradiction]) -> Option<String> {
    let mut places = Vec::new();
    for one in lasting.iter().take(NAMED_FILES) {
        let relation = relation_of(&context.settings.local(), &one.page.file).await;
        places.push(relation.map_or_else(|_| one.to_string(), |relation| format!("{one}, for {relation}")));
    }
    places.extend((lasting.len() > NAMED_FILES).then(|| format!("{} more", lasting.len() - NAMED_FILES)));
    (!places.is_empty()).then(|| format!("it has lost rows ({})", places.join("; ")))
}
