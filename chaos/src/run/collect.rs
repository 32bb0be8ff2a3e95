//! Reads the state after a run: the rows on the leader, each node's timelines and WAL, and the
//! quarantines.
//! What cannot be read is left out, and the invariants report that.

use std::collections::BTreeMap;
use std::fs::DirEntry;
use std::hash::Hasher as _;
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::Path;
use std::time::Duration;

use matriarch_api::audit;
use serde_json::Value;

use crate::check::history::{FinalState, ObservedTicket, TimelinesOnDisk};
use crate::cluster::node::ClusterNode;
use crate::cluster::sql::SqlSession;
use crate::cluster::wait::until;
use crate::fault::FaultedCluster;
use crate::fault::operator::MOVED_ASIDE;
use crate::workload::append;
use crate::workload::history::lsn;

/// How long a standby may take to replay the leader's WAL.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of one query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Fills in the end of a run with everything that can be read.
pub async fn end(faulted: &FaultedCluster, mut end: FinalState) -> FinalState {
    let nodes = || (0u8..).zip(&faulted.cluster.nodes).filter(|(index, _)| faulted.serving().contains(index));
    // Without a leader the rows are not read.
    let leader = match end.leader {
        Some(index) => faulted.node(index).ok(),
        None => None,
    };
    if let Some(leader) = leader {
        if let Err(error) = rows(leader, &mut end).await {
            end.complaint = Some(format!("the rows of {} cannot be read: {error:#}", leader.name));
        }
        for (_, replica) in nodes().filter(|(_, node)| node.name != leader.name) {
            if let Err(error) = same_rows(leader, replica).await {
                end.differing.push(format!("{}: {error:#}", replica.name));
            }
        }
    }
    for (index, node) in nodes() {
        end.timelines.push(timelines(index, node).await);
    }
    for file in end.timelines.iter().flat_map(|timelines| &timelines.files) {
        if let Some((_, switch)) = file.1.last() {
            end.forks.entry(*file.0).or_insert(*switch);
        }
    }
    end
}

/// Reads the logs of the daemons and of Postgres, without the writes that standbys have refused.
pub fn logs(faulted: &FaultedCluster) -> BTreeMap<String, String> {
    let mut logs = BTreeMap::new();
    for node in faulted.cluster.nodes.iter().chain(&faulted.cluster.witness) {
        logs.insert(format!("{}.log", node.name), node.whole_log());
        let Ok(server) = std::fs::read(node.postgres_log()) else { continue };
        let is_news = |line: &&str| !line.contains("STATEMENT:") && !line.contains("read-only transaction");
        let server = String::from_utf8_lossy(&server).split_inclusive('\n').filter(is_news).collect();
        logs.insert(format!("{}-postgres.log", node.name), server);
    }
    logs
}

/// Reads the tables of the leader into `end`.
pub async fn rows(leader: &ClusterNode, end: &mut FinalState) -> anyhow::Result<()> {
    let session = SqlSession::open(leader.postgres, QUERY_TIMEOUT).await?;
    let ids = session.rows("select id from writes", QUERY_TIMEOUT).await?;
    end.present = ids.iter().flatten().map(|id| id.parse()).collect::<Result<_, _>>()?;
    for row in session.rows("select id, v from registers", QUERY_TIMEOUT).await? {
        if let [id, value] = row.as_slice() {
            end.registers.insert(id.parse()?, value.parse()?);
        }
    }
    let money = session.rows("select sum(balance) from accounts", QUERY_TIMEOUT).await?;
    end.money = money.into_iter().flatten().next().and_then(|sum| sum.parse().ok());
    Ok(())
}

/// Checks that both nodes have the same rows in every table of the workload.
async fn same_rows(leader: &ClusterNode, replica: &ClusterNode) -> anyhow::Result<()> {
    let position = leader.cell("select pg_current_wal_lsn()").await?;
    let sql = format!("select pg_last_wal_replay_lsn() >= '{position}'");
    until(REPLAY_TIMEOUT, "a replica to replay everything", async || {
        Ok((replica.cell(&sql).await? == "t").then_some(()))
    })
    .await?;
    let tables = ["writes", "accounts", "registers"].map(|table| ("postgres", table));
    for (database, table) in tables.into_iter().chain([(append::DATABASE, "lists")]) {
        let sql =
            format!("select md5(coalesce(string_agg(t::text, ',' order by t::text), '')) from {table} t");
        let digest = async |node: &ClusterNode| {
            let session = SqlSession::open_in(database, "postgres", node.postgres, QUERY_TIMEOUT).await?;
            session.rows(&sql, QUERY_TIMEOUT).await
        };
        let (one, other) = (digest(leader).await?, digest(replica).await?);
        anyhow::ensure!(one == other, "the table {table} differs from that of {}", leader.name);
    }
    Ok(())
}

async fn timelines(index: u8, node: &ClusterNode) -> TimelinesOnDisk {
    let wal = node.data().join("pg_wal");
    let names: Vec<String> = std::fs::read_dir(&wal)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    let files = names.iter().filter_map(|name| {
        let timeline = u32::from_str_radix(name.strip_suffix(".history")?, 16).ok()?;
        Some((timeline, history_file(&std::fs::read_to_string(wal.join(name)).ok()?)))
    });
    let system = node.cell("select system_identifier from pg_control_system()").await.unwrap_or_default();
    // Skip the segment that is being written and those prepared for later: they are incomplete.
    let flushed = "select timeline_id, case when pg_is_in_recovery() then coalesce(pg_last_wal_replay_lsn(), '0/0') \
                   else pg_current_wal_flush_lsn() end from pg_control_checkpoint()";
    let row = node.sql(flushed).await.ok().and_then(|rows| rows.into_iter().next()).unwrap_or_default();
    let position = row.get(1).map(|text| lsn(text)).unwrap_or_default();
    let files: BTreeMap<u32, Vec<(u32, u64)>> = files.collect();
    let segments = names
        .iter()
        .filter(|name| is_whole(name, position, &files))
        .filter_map(|name| Some((name.clone(), digest(&wal.join(name))?)));
    let segments = segments.collect();
    TimelinesOnDisk { node: index, files, segments, system }
}

/// Bytes in a WAL segment. The clusters of the harness use the default.
const SEGMENT: u64 = 16 * 1024 * 1024;

/// True if the file is a WAL segment that ends before the node's position and before the end of its
/// timeline.
fn is_whole(name: &str, position: u64, files: &BTreeMap<u32, Vec<(u32, u64)>>) -> bool {
    let number =
        |range: std::ops::Range<usize>| name.get(range).and_then(|hex| u64::from_str_radix(hex, 16).ok());
    let (Some(timeline), Some(high), Some(low)) = (number(0..8), number(8..16), number(16..24)) else {
        return false;
    };
    let end = (high << 32) + (low + 1) * SEGMENT;
    // The timeline ends where another timeline branches off.
    let left = files
        .values()
        .flatten()
        .filter(|(parent, _)| u64::from(*parent) == timeline)
        .map(|(_, at)| *at)
        .min();
    name.len() == 24 && end <= position && left.is_none_or(|left| end <= left)
}

/// Reads a timeline history file: parent timeline and switch position of each line.
fn history_file(text: &str) -> Vec<(u32, u64)> {
    let rows = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    rows.filter_map(|line| {
        let mut words = line.split_whitespace();
        Some((words.next()?.parse().ok()?, lsn(words.next()?)))
    })
    .collect()
}

#[allow(deprecated, reason = "a digest to compare files of one run with, the same on every host")]
fn digest(file: &Path) -> Option<String> {
    let mut hasher = std::hash::SipHasher::new();
    written_pages(&std::fs::read(file).ok()?).for_each(|page| hasher.write(page));
    Some(format!("{:016x}", hasher.finish()))
}

/// The pages of a segment up to a switch of segments. A standby goes on without the padding after that, so its file can
/// end with what it held before it was recycled.
fn written_pages(segment: &[u8]) -> impl Iterator<Item = &[u8]> {
    const PAGE: usize = 8192;
    let address = |page: &[u8]| page.get(8..)?.first_chunk().copied().map(u64::from_ne_bytes);
    let expected = (address(segment).unwrap_or_default()..).step_by(PAGE);
    segment.chunks(PAGE).zip(expected).take_while(move |(page, at)| address(page) == Some(*at)).map(|it| it.0)
}

/// Reads every ticket in every quarantine. Directories that an operator moved aside by hand count too. Of the `known`
/// tickets, those stay whose purge is in the audit log.
pub fn update_tickets(faulted: &FaultedCluster, known: &mut Vec<ObservedTicket>) {
    for (index, node) in (0u8..).zip(&faulted.cluster.nodes) {
        let log = std::fs::read_to_string(node.data().with_extension("audit")).unwrap_or_default();
        let events = audit::verify(&log, None).acts;
        let is_purged = |entry: &Path| {
            events.iter().any(|it| it.act == "purge" && it.outcome == "begun" && Path::new(&it.what) == entry)
        };
        known.retain(|old| old.node != index || is_purged(&old.entry));
        let entries = std::fs::read_dir(node.data().with_extension("quarantine")).into_iter().flatten();
        let ours = entries.flatten().filter_map(|entry| ticket(index, &entry.path()));
        known.extend(ours.filter(|new| !is_purged(&new.entry)));
        let beside = node.data().parent().map(std::fs::read_dir).into_iter().flatten().flatten();
        known.extend(beside.flatten().filter_map(|entry| by_hand(index, &entry)));
    }
}

fn by_hand(node: u8, entry: &DirEntry) -> Option<ObservedTicket> {
    let is_moved = entry.file_name().to_string_lossy().starts_with(MOVED_ASIDE);
    is_moved.then(|| ObservedTicket {
        node,
        inode: entry.ino(),
        why: "moved aside by hand".into(),
        entry: entry.path(),
        is_kept: true,
    })
}

fn ticket(node: u8, entry: &Path) -> Option<ObservedTicket> {
    let ticket: Value = serde_json::from_slice(&std::fs::read(entry.join("ticket.json")).ok()?).ok()?;
    let first = ticket.pointer("/moves/0")?;
    let inode = first.get("inode")?.as_u64()?;
    let why = ticket.get("why").and_then(Value::as_str).unwrap_or_default().to_owned();
    let is_kept = std::fs::metadata(first.get("to")?.as_str()?).is_ok_and(|kept| kept.ino() == inode);
    Some(ObservedTicket { node, inode, why, entry: entry.to_owned(), is_kept })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_ends_before_its_padding_and_before_recycled_pages() {
        let page = |address: u64| [&[1; 8][..], &address.to_ne_bytes(), &[2; 8176]].concat();
        for (third, count) in [(SEGMENT + 16384, 3), (16384, 2), (0, 2)] {
            let segment = [page(SEGMENT), page(SEGMENT + 8192), page(third)].concat();
            assert_eq!(written_pages(&segment).count(), count);
        }
    }

    #[test]
    fn reads_history_files_and_knows_whole_segments() {
        let file = history_file("1\t0/3000148\tno recovery target specified\n\n2\t0/50000A0\tx\n");
        assert_eq!(file, [(1, 0x300_0148), (2, 0x500_00A0)]);
        let files = BTreeMap::from([(3, file)]);
        let position = 0x600_0000;
        assert!(is_whole("000000010000000000000002", position, &files));
        assert!(!is_whole("000000010000000000000003", position, &files), "the timeline ends within");
        assert!(is_whole("000000020000000000000004", position, &files));
        assert!(!is_whole("000000030000000000000006", position, &files), "not yet full");
        assert!(!is_whole("00000003.history", position, &files));
    }
}
