//! Judges the invalid and the empty pages that a scan has read.

use std::time::Duration;

use matriarch_page::PageState;
use matriarch_postgres::page_scan::Findings;

use super::PageId;
use super::copies::{self, PageCopy};
use super::round::{damaged_now, own_files, settle};
use crate::jobs::JobContext;

/// Pause before an invalid page is read again. A read can meet a write.
const REREAD_DELAY: Duration = Duration::from_millis(50);
/// How many empty pages are compared at once.
const PAGES_PER_QUERY: usize = 256;

/// What is known about those pages.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    /// An empty page is damaged if another member has rows there that should be in the local file.
    pub damaged: Vec<PageId>,
    /// True if no member could tell that for an empty page.
    pub is_incomplete: bool,
}

pub(super) async fn run(
    context: &JobContext,
    found: Findings,
    has_checksums: bool,
) -> anyhow::Result<Verdict> {
    let (paths, known) = (&context.settings.paths, context.pages.borrow().damaged.clone());
    let (mut suspects, mut verdict) = (Vec::new(), Verdict::default());
    if !found.invalid.is_empty() {
        tokio::time::sleep(REREAD_DELAY).await;
        suspects.extend(
            damaged_now(paths, found.invalid, has_checksums).await?.into_iter().map(|(page, _)| page),
        );
    }
    for pages in found.empty.chunks(PAGES_PER_QUERY) {
        let copies = copies::find(context, own_files(context, has_checksums).await?, pages, false).await;
        for (page, copy) in pages.iter().zip(copies) {
            verdict.is_incomplete |= copy == PageCopy::Unknown;
            suspects.extend((copy == PageCopy::Unsettled || has_rows(&copy)).then(|| page.clone()));
        }
    }
    suspects.retain(|page| !known.contains(page));
    if suspects.is_empty() {
        return Ok(verdict);
    }
    settle(context).await;
    // The REDO location is read first, so the pages are at least that new.
    let own = own_files(context, has_checksums).await?;
    let left = damaged_now(paths, suspects, has_checksums).await?;
    let (invalid, empty): (Vec<_>, Vec<_>) =
        left.into_iter().partition(|(_, state)| *state == PageState::Invalid);
    verdict.damaged.extend(invalid.into_iter().map(|(page, _)| page));
    let empty: Vec<PageId> = empty.into_iter().map(|(page, _)| page).collect();
    for pages in empty.chunks(PAGES_PER_QUERY) {
        for (page, copy) in pages.iter().zip(copies::find(context, own, pages, true).await) {
            // Another member had rows there a moment ago, and may be the one that is silent now.
            verdict.is_incomplete |=
                matches!(copy, PageCopy::Unknown | PageCopy::Missing | PageCopy::Unsettled);
            verdict.damaged.extend(has_rows(&copy).then(|| page.clone()));
        }
    }
    Ok(verdict)
}

fn has_rows(copy: &PageCopy) -> bool {
    matches!(copy, PageCopy::Good(content) if content.iter().any(|byte| *byte != 0))
}
