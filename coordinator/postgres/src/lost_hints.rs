//! Removes the hint bits that a standby has set for commits which the cluster has lost. It sets them without WAL and
//! without a new LSN, so `pg_rewind` would leave these pages as they are, and the lost rows would stay visible.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use matriarch_dcs::Lsn;
use matriarch_page::{Fork, PAGE_SIZE, PageState, RelationFile, check, heap};

use crate::controldata::ControlFile;
use crate::page_scan::{directories, relation_files};
use crate::{Stopped, run_blocking};

/// How many pages one read has.
const PAGES_PER_READ: usize = 128;

/// True if this server may have such hints. A standby writes one only after its minimum recovery point has passed the
/// commit.
pub fn are_possible(control: &ControlFile, fork: Lsn) -> bool {
    control.min_recovery > fork
}

/// Reads all tables of such a server, and clears the hints about each transaction that may have ended after the fork.
///
/// # Errors
/// If a file cannot be read or written.
pub async fn clear(stopped: Stopped, control: &ControlFile, fork: Lsn) -> io::Result<Stopped> {
    if !are_possible(control, fork) {
        return Ok(stopped);
    }
    let control = control.clone();
    let (pages, stopped) = run_blocking(move || Ok((clear_all(&stopped, &control, fork)?, stopped))).await?;
    tracing::info!("cleared the hint bits of recent transactions in {pages} pages");
    Ok(stopped)
}

fn clear_all(stopped: &Stopped, control: &ControlFile, fork: Lsn) -> io::Result<u64> {
    let ended = Some(control.oldest_active_xid).filter(|xid| *xid != 0 && control.checkpoint < fork);
    let (data_dir, first) = (stopped.data_dir(), ended.unwrap_or(control.oldest_xid));
    let mut pages = 0;
    for directory in directories(data_dir)? {
        for file in relation_files(data_dir, &directory)? {
            if let Some(RelationFile { fork: Fork::Main, first_page, .. }) = RelationFile::parse(&file.path) {
                pages += clear_file(&data_dir.join(&file.path), first_page, control.checksums, first)?;
            }
        }
    }
    Ok(pages)
}

fn clear_file(path: &Path, first_page: u32, has_checksums: bool, first: u32) -> io::Result<u64> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let count = (file.metadata()?.len() / PAGE_SIZE as u64) as usize;
    let (mut buffer, mut changed) = (Vec::new(), 0);
    for start in (0..count).step_by(PAGES_PER_READ) {
        buffer.resize(PAGES_PER_READ.min(count - start) * PAGE_SIZE, 0);
        file.read_exact_at(&mut buffer, (start * PAGE_SIZE) as u64)?;
        for (block, page) in (start..).zip(buffer.as_chunks_mut::<PAGE_SIZE>().0) {
            let number = first_page + block as u32;
            if matches!(check(page, number, has_checksums), PageState::Valid(_))
                && heap::clear_hints(page, number, has_checksums, first)
            {
                file.write_all_at(page, (block * PAGE_SIZE) as u64)?;
                changed += 1;
            }
        }
    }
    if changed > 0 {
        file.sync_data()?;
    }
    Ok(changed)
}
