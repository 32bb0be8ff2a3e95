//! Finds the blocks that a server has in memory, and reads such blocks into the kernel's cache of another one. Postgres
//! takes no part in the second half, so replay never waits for it (docs/src/concepts/failover.md#warm-standbys).

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use matriarch_api::command::warm::CachedFile;
use matriarch_api::status::Warmth;
use matriarch_os::page_cache::cached_blocks;
use matriarch_page::{Fork, PAGE_SIZE, PAGES_PER_FILE, RelationFile};
use rustix::fs::{Advice, fadvise, sendfile};

use crate::page_scan::{directories, relation_files};
use crate::query::{PostgresSession, QueryError};
use crate::upgrade::rows;

/// The most blocks in one piece of advice. The kernel reads only the beginning of a range that is larger than the
/// device's readahead.
const MAX_RUN: usize = 16;
/// The most runs that one survey returns, which limits its memory.
const MAX_RUNS: usize = 1 << 16;
const BLOCK: u64 = PAGE_SIZE as u64;

/// Some blocks of one file, as one bit each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Blocks(Vec<u8>);

impl Blocks {
    fn insert(&mut self, block: usize) {
        self.0.resize(self.0.len().max(block / 8 + 1), 0);
        if let Some(byte) = self.0.get_mut(block / 8) {
            *byte |= 1 << (block % 8);
        }
    }

    fn contains(&self, block: usize) -> bool {
        self.0.get(block / 8).is_some_and(|byte| byte >> (block % 8) & 1 == 1)
    }

    fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().zip(other.0.iter().chain(std::iter::repeat(&0))).all(|(own, other)| own & !other == 0)
    }

    fn decode(text: &str) -> Self {
        Self(STANDARD.decode(text).unwrap_or_default())
    }
}

/// The blocks of the main forks in shared buffers, by tablespace, database (0 if shared), file node and first page.
pub type BufferedBlocks = BTreeMap<(u32, u32, u32, u32), Blocks>;

/// Returns a number that grows by about one for each block that comes into shared buffers.
///
/// # Errors
/// If the query fails.
pub async fn buffer_turnover(session: &PostgresSession) -> Result<u64, QueryError> {
    let sql = "SELECT sum(blks_read + (tup_inserted + tup_updated) / 32)::int8 FROM pg_stat_database";
    rows(session, sql).await?.first().and_then(|[sum]| sum.parse().ok()).ok_or(QueryError::Answer("number"))
}

/// Lists the shared buffers of a primary. It declares the function of `pg_buffercache` in a transaction that is rolled
/// back, so no database needs the extension. That writes about 50 kB of WAL.
///
/// # Errors
/// If the library is missing, or the query fails. The session must then be closed.
pub async fn buffered_blocks(session: &PostgresSession) -> Result<BufferedBlocks, QueryError> {
    // The replication role keeps event triggers from firing.
    const DECLARE: &str = "BEGIN; SET LOCAL session_replication_role = replica; SET LOCAL jit = off; \
         CREATE FUNCTION pg_temp.buffers() RETURNS SETOF record AS 'pg_buffercache', 'pg_buffercache_pages' LANGUAGE c";
    // One row for each file, with the number and the bits of each word of 64 blocks.
    let list = format!(
        "SELECT tablespace, database, node, first_page, string_agg(int2send(word) || int8send(bits), '') FROM (
            SELECT tablespace, database, node, block / {PAGES_PER_FILE} * {PAGES_PER_FILE} AS first_page,
                (block % {PAGES_PER_FILE} / 64)::int2 AS word, bit_or(1::int8 << (block % 64)::int) AS bits
            FROM pg_temp.buffers() AS b (id int, node oid, tablespace oid, database oid, fork int2, block int8,
                is_dirty bool, usage int2, pins int)
            WHERE fork = 0 GROUP BY 1, 2, 3, 4, 5) AS words
        GROUP BY 1, 2, 3, 4"
    );
    session.simple(DECLARE).await?;
    let found = session.query(&list, &[]).await?;
    session.simple("ROLLBACK").await?;
    let mut all = BufferedBlocks::new();
    for row in found {
        let (mut blocks, words) = (Blocks::default(), row.get::<_, &[u8]>(4));
        for [high, low, bits @ ..] in words.as_chunks::<10>().0 {
            let (word, bits) = (usize::from(u16::from_be_bytes([*high, *low])), u64::from_be_bytes(*bits));
            (0..64).filter(|bit| bits >> bit & 1 == 1).for_each(|bit| blocks.insert(word * 64 + bit));
        }
        let first_page = u32::try_from(row.get::<_, i64>(3)).unwrap_or_default();
        all.insert((row.get(0), row.get(1), row.get(2), first_page), blocks);
    }
    Ok(all)
}

/// Returns the files that have blocks in `buffered` or in the kernel's cache, sorted by path. Blocking.
///
/// Both are needed: a table that is scanned leaves few blocks in shared buffers, and the kernel drops the blocks that
/// never leave them.
///
/// # Errors
/// If a directory cannot be read.
pub fn read(data_dir: &Path, buffered: &BufferedBlocks) -> io::Result<Vec<CachedFile>> {
    let mut all = Vec::new();
    for directory in directories(data_dir)? {
        for file in relation_files(data_dir, &directory)? {
            let mut cached = Blocks::default();
            let opened = (file.size != Some(0)).then(|| open_cached(data_dir, &file.path)).flatten();
            let blocks = opened.into_iter().flat_map(|(_, blocks)| blocks);
            for (block, _) in blocks.enumerate().filter(|(_, is_cached)| *is_cached) {
                cached.insert(block);
            }
            let main = RelationFile::parse(&file.path).filter(|it| it.fork == Fork::Main);
            let key = main.map(|it| (it.tablespace, it.database.unwrap_or(0), it.node, it.first_page));
            let buffered = key.and_then(|key| buffered.get(&key)).map_or(&[][..], |blocks| &blocks.0);
            if !(buffered.is_empty() && cached.0.is_empty()) {
                let (buffered, cached) = (STANDARD.encode(buffered), STANDARD.encode(cached.0));
                all.push(CachedFile { path: file.path, buffered, cached });
            }
        }
    }
    all.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(all)
}

/// Opens a file, and returns for each block whether it is cached. `None` if it was dropped, or is not replayed yet.
fn open_cached(data_dir: &Path, path: &str) -> Option<(File, Vec<bool>)> {
    let file = File::open(data_dir.join(path)).ok()?;
    let blocks = cached_blocks(&file, PAGE_SIZE).ok()?;
    Some((file, blocks))
}

/// Neighbouring blocks of one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    path: Arc<str>,
    first: usize,
    count: usize,
}

impl Run {
    /// Its size in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.count as u64 * BLOCK
    }
}

/// Compares the leader's working set with the local cache. Returns how warm that is, and the first blocks that it
/// lacks. Only `room` bytes are wanted, those in the leader's shared buffers first. Those that are cached are marked as
/// used. Blocking.
#[must_use]
pub fn survey(data_dir: &Path, files: &[CachedFile], room: u64) -> (Warmth, Vec<Run>) {
    let (mut warmth, mut missing) = (Warmth::default(), Vec::<Run>::new());
    let null = File::options().write(true).open("/dev/null");
    for is_first_pass in [true, false] {
        for file in files.iter().filter(|file| RelationFile::parse(&file.path).is_some()) {
            let (buffered, cached) = (Blocks::decode(&file.buffered), Blocks::decode(&file.cached));
            let is_needless = if is_first_pass { buffered.0.is_empty() } else { cached.is_subset(&buffered) };
            if is_needless {
                continue;
            }
            let Some((opened, blocks)) = open_cached(data_dir, &file.path) else { continue };
            let (path, mut present) = (Arc::<str>::from(file.path.as_str()), Vec::new());
            for (block, is_here) in blocks.into_iter().enumerate() {
                let is_wanted = match buffered.contains(block) {
                    true => is_first_pass,
                    false => !is_first_pass && cached.contains(block),
                };
                if !is_wanted {
                    continue;
                }
                warmth.working_set += BLOCK;
                if is_here {
                    warmth.cached += BLOCK;
                }
                if warmth.working_set <= room {
                    add_block(if is_here { &mut present } else { &mut missing }, &path, block);
                }
            }
            // After a failure, the kernel drops them sooner, and they are read again.
            let _ = null.as_ref().map(|null| mark_as_used(&opened, &present, null));
        }
    }
    (Warmth { fitting: warmth.working_set.min(room).max(warmth.cached), ..warmth }, missing)
}

/// Reads cached blocks of one file without copying them. The kernel drops unread blocks first, and with
/// proactive reclaim, as on some virtual machines, it does so even if there is free memory.
fn mark_as_used(file: &File, runs: &[Run], null: &File) -> io::Result<()> {
    if runs.is_empty() {
        return Ok(());
    }
    fadvise(file, 0, None, Advice::Random)?;
    for run in runs {
        sendfile(null, file, Some(&mut (run.first as u64 * BLOCK)), run.count * PAGE_SIZE)?;
    }
    Ok(())
}

fn add_block(runs: &mut Vec<Run>, path: &Arc<str>, block: usize) {
    if let Some(last) = runs.last_mut()
        && last.first + last.count == block
        && last.count < MAX_RUN
        && Arc::ptr_eq(&last.path, path)
    {
        last.count += 1;
    } else if runs.len() < MAX_RUNS {
        runs.push(Run { path: Arc::clone(path), first: block, count: 1 });
    }
}

/// Lets the kernel read these blocks, and waits for the last ones, so that the disk never has a long queue. Files that
/// are gone or shorter are skipped. Blocking.
pub fn load(data_dir: &Path, runs: &[Run]) {
    let mut last = None;
    for of_one_file in runs.chunk_by(|one, other| one.path == other.path) {
        let Some(Ok(file)) = of_one_file.first().map(|run| File::open(data_dir.join(&*run.path))) else {
            continue;
        };
        let mut offset = 0;
        for run in of_one_file {
            offset = run.first as u64 * BLOCK;
            // The next survey finds what the kernel has not read.
            let _ = fadvise(&file, offset, run.bytes().try_into().ok(), Advice::WillNeed);
        }
        last = Some((file, offset));
    }
    if let Some((file, offset)) = last {
        let _ = fadvise(&file, 0, None, Advice::Random);
        let _ = file.read_at(&mut [0], offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_blocks_in_shared_buffers_get_the_room_first() {
        // The temporary directory may be in memory, where a hole is never cached.
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("base/5")).unwrap();
        File::create(dir.path().join("base/5/100")).unwrap().set_len(64 * BLOCK).unwrap();
        let file = |path: &str| CachedFile {
            path: path.to_owned(),
            buffered: STANDARD.encode([0, 0, 0, 0, 0, 3]),
            cached: STANDARD.encode([255; 20]),
        };
        let files = [file("base/5/100"), file("base/5/101"), file("base/5/../5/100")];
        let (warmth, missing) = survey(dir.path(), &files, 22 * BLOCK);
        assert_eq!(warmth, Warmth { working_set: 64 * BLOCK, fitting: 22 * BLOCK, cached: 0 });
        let runs: Vec<_> = missing.iter().map(|run| (run.first, run.count)).collect();
        assert_eq!(runs, [(40, 2), (0, 16), (16, 4)]);
    }
}
