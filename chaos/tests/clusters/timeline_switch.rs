//! Standbys that need help to go on to a later timeline.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use matriarch_chaos::cluster::process;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use matriarch_core::Reason;
use matriarch_dcs::{Lsn, Timeline};
use rustix::process::Signal;
use serde_json::json;

use crate::backups::shell;
use crate::common::sentences::has_sentence;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The size of a WAL segment, in bytes.
const SEGMENT: u64 = 16 << 20;

/// An empty first segment of a timeline. Postgres never reads it, because it stops its search for
/// timelines at the first number without a history file.
struct UnusedTimeline {
    segment: PathBuf,
    /// The WAL of the parent timeline in this segment, up to the switch.
    expected: Vec<u8>,
}

impl UnusedTimeline {
    fn create(node: &ClusterNode, (parent, timeline): (u32, u32), switch: Lsn) -> anyhow::Result<Self> {
        let wal = node.data().join("pg_wal");
        let segment_on = |timeline: u32| wal.join(format!("{timeline:08X}{:016X}", switch.0 / SEGMENT));
        let (history, segment) = (wal.join(format!("{timeline:08X}.history")), segment_on(timeline));
        std::fs::write(&history, format!("{parent}\t{switch}\tno recovery target specified\n"))?;
        std::fs::File::create(&segment)?.set_len(SEGMENT)?;
        let owner = std::fs::metadata(&wal)?;
        for file in [&history, &segment] {
            std::os::unix::fs::chown(file, Some(owner.uid()), Some(owner.gid()))?;
        }
        let mut expected = std::fs::read(segment_on(parent))?;
        expected.truncate(usize::try_from(switch.0 % SEGMENT)?);
        Ok(Self { segment, expected })
    }

    fn is_complete(&self) -> bool {
        std::fs::read(&self.segment).is_ok_and(|content| content.starts_with(&self.expected))
    }
}

/// Writes some pages of WAL. Returns their end, when the standby has replayed them.
async fn replicate(leader: &ClusterNode, standby: &ClusterNode, table: &str) -> anyhow::Result<Lsn> {
    leader.sql(&format!("create table {table} as select generate_series(1, 1000)")).await?;
    let end = leader.cell("select pg_current_wal_flush_lsn()").await?;
    let sql = format!("select pg_last_wal_replay_lsn() >= '{end}'");
    until(TIMEOUT, "the rows on the standby", async || Ok((standby.cell(&sql).await? == "t").then_some(())))
        .await?;
    Ok(end.parse()?)
}

#[tokio::test]
async fn standbys_get_past_files_of_unused_timelines() {
    let cluster = Cluster::healthy(Spec::generated(3).own("it needs the first timeline")).await.unwrap();
    let (founder, _) = cluster.roles().await.unwrap();
    a_standby_that_is_aimed_at_an_abandoned_timeline_is_restarted(&cluster).await;
    the_first_segment_of_a_later_timeline_is_completed(&cluster, founder).await;
}

/// A standby has read the history of a leader that died at once. The next leader continues the timeline before it.
async fn a_standby_that_is_aimed_at_an_abandoned_timeline_is_restarted(cluster: &Cluster) {
    let (first, replicas) = cluster.roles().await.unwrap();
    let (next, misled) = (replicas[0], replicas[1]);
    shell(&misled.data(), r"printf '1\t0/F000000\tno recovery target specified\n' > pg_wal/00000002.history");
    // Postgres looks for new timelines when its stream ends.
    let receiver = misled.cell("select pid from pg_stat_wal_receiver").await.unwrap();
    process::signal(receiver.parse().unwrap(), Signal::TERM);
    let log = || std::fs::read_to_string(misled.postgres_log());
    let is_aimed = async || Ok(log()?.contains("new target timeline is 2").then_some(()));
    cluster.explain(until(TIMEOUT, "the new target", is_aimed).await).unwrap();
    cluster.store.put(&cluster.key("matriarch/claim"), "2 n9").await.unwrap();
    cluster.switch_over(first, &json!({"leader": first.name, "candidate": next.name})).await.unwrap();
    cluster.wait_leader(&[&first.name], TIMEOUT).await.unwrap();
    cluster.explain(replicate(next, misled, "later").await).unwrap();
    let stuck = Reason::StuckBeforeTimeline(Timeline(3));
    assert!(has_sentence(&misled.whole_log(), &stuck), "{}", cluster.report());
}

/// The daemon completes an [`UnusedTimeline`] before the promotion of the standby `second`, and before a start.
async fn the_first_segment_of_a_later_timeline_is_completed(cluster: &Cluster, second: &ClusterNode) {
    let first = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let switch = replicate(first, second, "before_promotion").await.unwrap();
    // In the present segment, the daemon would count the standby as being on the unused timeline.
    first.sql("select pg_switch_wal()").await.unwrap();
    replicate(first, second, "next_segment").await.unwrap();
    let unused = UnusedTimeline::create(second, (first.timeline().await.unwrap(), 9), switch).unwrap();
    let body = json!({"leader": first.name, "candidate": second.name});
    assert_eq!(first.send("POST", "/switchover", &body).await.unwrap().status, 200);
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    assert!(unused.is_complete(), "{}", cluster.report());

    replicate(second, first, "before_start").await.unwrap();
    first.stop(TIMEOUT).await.unwrap();
    let program = cluster.tools.postgres.join("pg_controldata");
    let script =
        format!("LC_ALL=C '{}' . | sed -n 's/^Minimum recovery ending location: *//p'", program.display());
    let switch = shell(&first.data(), &script).parse().unwrap();
    let unused = UnusedTimeline::create(first, (second.timeline().await.unwrap(), 9), switch).unwrap();
    first.start().unwrap();
    let started = until(TIMEOUT, "the standby", async || first.cell("select 1").await.map(Some));
    cluster.explain(started.await).unwrap();
    assert!(unused.is_complete(), "{}", cluster.report());
}
