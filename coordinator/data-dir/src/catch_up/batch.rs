//! Compares a few megabytes of files with the source, and replaces what differs.

use std::fs::File;
use std::io::{
    Read as _, {self},
};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use matriarch_page::{Fork, HEADER_SIZE, PAGE_SIZE, PageState, RelationFile, Version, check};
use matriarch_postgres::PostgresSession;
use matriarch_postgres::data_files::{
    Piece, {self},
};
use matriarch_postgres::page_scan::PageId;
use ring::digest::{Digest, SHA256, digest};

use super::second_source::{SecondOpinion, SecondSource};
use super::{Target, layout};
use crate::kept_pages::{
    KeptPages, {self},
};

const PAGE: u64 = PAGE_SIZE as u64;
/// How much of a file each side reads at once, in bytes.
const SPAN_SIZE: u64 = 64 * PAGE;
/// The size at which a batch is full, in bytes. It limits the memory.
const BATCH_SIZE: u64 = 1024 * PAGE;
/// A file without pages is read whole up to this size, in bytes, because Postgres may replace it by a longer one.
pub(super) const MAX_WHOLE_FILE: u64 = 2 << 20;
/// How often an invalid page of the source is read again. A read can meet a write.
const REREADS: usize = 5;
const REREAD_DELAY: Duration = Duration::from_millis(50);

/// A part of a file, or a whole one.
#[derive(Debug)]
pub(super) struct Span {
    piece: Piece,
    /// Its size on the source, in bytes.
    size: u64,
    kind: SpanKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SpanKind {
    /// Pages of a main fork, in a file that begins with the page of this number.
    Rows {
        first_page: u32,
    },
    /// Other pages. Their LSN proves nothing.
    Pages,
    WholeFile,
}

pub(super) fn is_compared_by_pages(path: &str, size: u64) -> bool {
    RelationFile::parse(path).is_some() || size > MAX_WHOLE_FILE / 2
}

/// Divides a file of this size.
pub(super) fn spans(path: &str, size: u64) -> Vec<Span> {
    let piece = |offset, length| Piece { path: path.to_owned(), offset, length };
    if !is_compared_by_pages(path, size) {
        return vec![Span { piece: piece(0, MAX_WHOLE_FILE), size, kind: SpanKind::WholeFile }];
    }
    let kind = match RelationFile::parse(path) {
        Some(RelationFile { fork: Fork::Main, first_page, .. }) => SpanKind::Rows { first_page },
        _ => SpanKind::Pages,
    };
    let span = |offset: u64| {
        let size = SPAN_SIZE.min(size - offset);
        Span { piece: piece(offset, size), size, kind }
    };
    (0..size).step_by(SPAN_SIZE as usize).map(span).collect()
}

/// What is known about a local page or file.
#[derive(Debug)]
enum Local {
    /// It stays if the source has the same version.
    Trusted(Version),
    /// It stays if the source has the same content.
    Content(Digest),
    /// Like `Content`, for a damaged page.
    Invalid(Digest),
    Missing,
}

/// A page or a file that may differ.
struct Candidate {
    piece: Piece,
    kind: SpanKind,
    local: Local,
}

impl Candidate {
    fn page(&self) -> PageId {
        PageId { file: self.piece.path.clone(), block: (self.piece.offset / PAGE) as u32 }
    }

    /// Checks this content, if it is a whole page of a main fork.
    fn check(&self, bytes: &[u8], target: &Target) -> Option<PageState> {
        let SpanKind::Rows { first_page } = self.kind else { return None };
        let number = first_page + (self.piece.offset / PAGE) as u32;
        (bytes.len() == PAGE_SIZE).then(|| check(bytes, number, target.has_checksums))
    }
}

/// The spans that are compared together.
#[derive(Debug, Default)]
pub(super) struct Batch {
    spans: Vec<Span>,
    /// Each span counts as at least one page.
    weight: u64,
}

impl Batch {
    /// Adds a span. Returns true if the batch is full.
    pub(super) fn add(&mut self, span: Span) -> bool {
        self.weight += span.size.max(PAGE);
        self.spans.push(span);
        self.weight >= BATCH_SIZE
    }

    pub(super) fn size(&self) -> u64 {
        self.spans.iter().map(|span| span.size).sum()
    }

    /// Replaces what differs. Returns the fetched bytes. What the source changes meanwhile is in the WAL of the backup.
    /// The pages that the source has lost are added to `damaged`.
    pub(super) async fn fetch(
        self,
        second: &mut SecondSource<'_>,
        target: &Arc<Target>,
        damaged: &mut Vec<PageId>,
    ) -> anyhow::Result<u64> {
        let source = second.source;
        let candidates = find_candidates(Arc::new(self.spans), source, target).await?;
        let pieces: Vec<&Piece> = candidates.iter().map(|it| &it.piece).collect();
        let hashes: Vec<Option<&[u8]>> = candidates
            .iter()
            .map(|it| match &it.local {
                Local::Content(hash) | Local::Invalid(hash) => Some(hash.as_ref()),
                Local::Trusted(_) | Local::Missing => None,
            })
            .collect();
        let contents = data_files::read_changed(source, &pieces, &hashes).await?;
        let mut changed = Vec::new();
        for (candidate, content) in candidates.into_iter().zip(contents) {
            if let Some(bytes) = content {
                let bytes = read_again_if_invalid(source, target, &candidate, bytes).await?;
                changed.push((candidate, bytes));
            }
        }
        let kept = replace_lost_pages(&mut changed, second, target, damaged).await;
        let fetched = changed.iter().map(|(_, bytes)| bytes.len() as u64).sum();
        if !changed.is_empty() {
            target.run(move |target| write(target, &changed, &kept)).await?;
        }
        Ok(fetched)
    }
}

/// Reads the spans on both sides at the same time. Returns all but the pages that have the same trusted version.
async fn find_candidates(
    spans: Arc<Vec<Span>>,
    source: &PostgresSession,
    target: &Arc<Target>,
) -> anyhow::Result<Vec<Candidate>> {
    let has_versions =
        |span: &Span| matches!(span.kind, SpanKind::Rows { .. }) && target.options.trusted_before.0 > 0;
    let pieces: Vec<&Piece> =
        spans.iter().filter(|span| has_versions(span)).map(|span| &span.piece).collect();
    let shared = Arc::clone(&spans);
    let local = target.run(move |target| {
        let mut buffer = Vec::new();
        shared.iter().map(|span| read_local(target, span, &mut buffer)).collect::<io::Result<Vec<_>>>()
    });
    let (local, headers) = tokio::join!(local, data_files::read_headers(source, &pieces));
    let (mut headers, mut candidates) = (headers?.into_iter(), Vec::new());
    for (span, pages) in spans.iter().zip(local?) {
        let headers =
            if has_versions(span) { headers.next().flatten().unwrap_or_default() } else { Vec::new() };
        let mut versions = headers.chunks(HEADER_SIZE).map(Version::of);
        for (index, local) in (0..).zip(pages) {
            let version = versions.next();
            if matches!(local, Local::Trusted(own) if Some(own) == version) {
                continue;
            }
            let mut piece = span.piece.clone();
            if span.kind != SpanKind::WholeFile {
                (piece.offset, piece.length) = (piece.offset + index * PAGE, PAGE);
            }
            candidates.push(Candidate { piece, kind: span.kind, local });
        }
    }
    Ok(candidates)
}

/// Describes each local page of the span, or the whole file.
fn read_local(target: &Target, span: &Span, buffer: &mut Vec<u8>) -> io::Result<Vec<Local>> {
    let Piece { path, offset, length } = &span.piece;
    let file = match File::open(target.paths.data_dir.join(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && span.kind == SpanKind::WholeFile => {
            return Ok(vec![Local::Missing]);
        }
        file => file?,
    };
    if span.kind == SpanKind::WholeFile {
        buffer.clear();

        file.take(*length).read_to_end(buffer)?;
        return Ok(vec![Local::Content(digest(&SHA256, buffer))]);
    }
    buffer.resize(*length as usize, 0);
    file.read_exact_at(buffer, *offset)?;
    let describe = |(block, page): (u32, &[u8])| {
        let SpanKind::Rows { first_page } = span.kind else { return Local::Content(digest(&SHA256, page)) };
        match check(page, first_page + block, target.has_checksums) {
            PageState::Valid(own) if (1..target.options.trusted_before.0).contains(&own.lsn) => {
                Local::Trusted(own)
            }
            PageState::Valid(_) => Local::Content(digest(&SHA256, page)),
            PageState::Invalid => Local::Invalid(digest(&SHA256, page)),
            PageState::Empty => Local::Missing,
        }
    };
    Ok(((offset / PAGE) as u32..).zip(buffer.chunks(PAGE_SIZE)).map(describe).collect())
}

/// Returns the page of the source, after reading it again if it is invalid.
async fn read_again_if_invalid(
    source: &PostgresSession,
    target: &Target,
    candidate: &Candidate,
    mut bytes: Vec<u8>,
) -> anyhow::Result<Vec<u8>> {
    for _ in 0..REREADS {
        if candidate.check(&bytes, target) != Some(PageState::Invalid) {
            return Ok(bytes);
        }
        tokio::time::sleep(REREAD_DELAY).await;
        bytes = data_files::read(source, &[&candidate.piece]).await?.pop().flatten().unwrap_or_default();
    }
    Ok(bytes)
}

/// Takes the pages that the source has lost from the second member. Returns the good local pages that are about to be
/// replaced by empty or invalid ones. An invalid one is written as it is, so that the next verification reports it.
async fn replace_lost_pages(
    changed: &mut [(Candidate, Vec<u8>)],
    second: &mut SecondSource<'_>,
    target: &Target,
    damaged: &mut Vec<PageId>,
) -> Vec<PageId> {
    let has_rows = |candidate: &Candidate| matches!(candidate.local, Local::Trusted(_) | Local::Content(_));
    let is_suspect = |(candidate, bytes): &&mut (Candidate, Vec<u8>)| match candidate.check(bytes, target) {
        Some(PageState::Invalid) => true,
        // `VACUUM` may have cut it off, before the table grew again.
        Some(PageState::Empty) => has_rows(candidate),
        Some(PageState::Valid(_)) | None => false,
    };
    let suspects: Vec<_> = changed.iter_mut().filter(is_suspect).collect();
    let pages: Vec<PageId> = suspects.iter().map(|(candidate, _)| candidate.page()).collect();
    let mut kept = Vec::new();
    for ((candidate, bytes), opinion) in suspects.into_iter().zip(second.ask(&pages).await) {
        let is_empty = candidate.check(bytes, target) == Some(PageState::Empty);
        if !is_empty || matches!(opinion, SecondOpinion::Rows(_)) {
            damaged.push(candidate.page());
        }
        if let SecondOpinion::Rows(good) = opinion {
            *bytes = good;
        } else if has_rows(candidate) {
            kept.push(candidate.page());
        }
    }
    kept
}

/// Writes what was fetched, after it has copied the pages to keep into the quarantine.
fn write(target: &Target, changed: &[(Candidate, Vec<u8>)], kept: &[PageId]) -> io::Result<()> {
    if !kept.is_empty() {
        let entry = kept_pages::keep(&target.paths, &target.options.quarantine, kept, KeptPages::LastCopy);
        let entry = entry.map_err(io::Error::other)?;
        tracing::warn!(
            "{} pages are good here, but empty or damaged on the source, and no other member has them: they are kept \
             in {}",
            kept.len(),
            entry.display()
        );
    }
    for same_file in changed.chunk_by(|one, next| one.0.piece.path == next.0.piece.path) {
        let Some((first, _)) = same_file.first() else { continue };
        let file = layout::open_for_writing(target, &first.piece.path)?;
        for (candidate, bytes) in same_file {
            file.write_all_at(bytes, candidate.piece.offset)?;
            if candidate.kind == SpanKind::WholeFile {
                file.set_len(bytes.len() as u64)?;
            }
        }
    }
    Ok(())
}
