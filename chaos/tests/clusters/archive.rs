//! How a broken or incomplete WAL archive affects failovers and switchovers.

use std::path::PathBuf;
use std::time::Duration;

use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::{Cluster, ClusterNode, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::common::sentences::{RELOADED, wait_rewind};
use crate::custom_methods::{as_operator, shared};
use crate::data_dir_copies::{like_patroni_cached, shrink};

const TIMEOUT: Duration = Duration::from_secs(60);
const WHY_OWN: &str = "archive_mode needs a restart, and the archive a known history";

#[tokio::test]
async fn the_archive_gets_all_wal_whichever_member_leads() {
    let spec = like_patroni_cached(2).dcs(&json!({"postgresql": {"parameters": {"wal_keep_size": "16MB"}}}));
    let cluster = Cluster::in_slot(spec.own(WHY_OWN)).await.unwrap();
    let archive = Archive::of(&cluster);
    let (place, incoming) = (archive.dir.display(), shared(&cluster, "incoming"));
    // It replaces no file, as the manual of Postgres advises. Like pgBackRest and WAL-G, it takes the name from `%p`.
    let command = format!(
        "test ! -e {place}/away && test ! -f {place}/%f && cp %p {0}/ && mv {0}/$(basename %p) {place}/",
        incoming.display()
    );
    // At first the mode is in a file of the operator, not in the settings.
    let base = shared(&cluster, "settings").join("base.conf");
    std::fs::write(&base, "archive_mode = on\n").unwrap();
    archive.start(&json!({"custom_conf": base, "parameters": {"archive_command": command}})).await;
    a_promoted_copy_does_not_stop_at_a_segment_that_is_archived_already(&archive).await;
    a_standby_keeps_the_wal_that_the_archive_lacks(&archive).await;
    archive.reload(&json!({"archive_mode": "on", "min_wal_size": null, "max_wal_size": null})).await;
    unarchived_wal_of_an_old_leader_reaches_the_archive(&archive).await;
    unarchived_wal_of_a_lost_leader_reaches_the_archive(&archive).await;
    a_torn_file_in_the_archive_does_not_prevent_a_promotion(&archive).await;
}

#[tokio::test]
async fn no_member_follows_a_wrong_history_beside_an_archive() {
    let spec = like_patroni_cached(3).dcs(&json!({"maximum_lag_on_failover": 1 << 30}));
    let cluster = Cluster::in_slot(spec.own(WHY_OWN)).await.unwrap();
    let archive = Archive::of(&cluster);
    let place = archive.dir.display();
    let parameters = json!({
        "archive_mode": "on",
        "archive_command": format!("test ! -e {place}/away && cp %p {place}/$$ && mv {place}/$$ {place}/%f"),
        "restore_command": archive.restore_command(),
        // A standby that writes a page also notes its position in the control file.
        "bgwriter_lru_maxpages": "0",
    });
    archive.start(&json!({"parameters": parameters})).await;
    // This needs logs without an earlier rewind.
    wal_that_a_failover_dropped_does_not_stay_on_a_standby(&archive).await;
    a_standby_that_was_promoted_by_hand_does_not_replace_the_history_of_the_leader(&archive).await;
    // The next leader cannot archive its history file.
    let members = archive.begin_step().await;
    archive.go_away();
    a_rewound_standby_shows_no_row_of_a_lost_commit(&cluster, members).await;
    a_rewound_server_does_not_archive_the_files_of_its_source(&cluster).await;
    archive.come_back();
    a_crashed_standby_with_wal_past_the_switch_is_rewound(&archive).await;
}

/// The archive of a cluster. Its command fails while it has the file `away`.
struct Archive<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
}

impl<'a> Archive<'a> {
    fn of(cluster: &'a Cluster) -> Self {
        Self { cluster, dir: shared(cluster, "archive") }
    }

    fn restore_command(&self) -> String {
        format!("cp {}/%f %p", self.dir.display())
    }

    fn go_away(&self) {
        std::fs::write(self.dir.join("away"), "").unwrap();
    }

    fn come_back(&self) {
        std::fs::remove_file(self.dir.join("away")).unwrap();
    }

    /// Starts the members with this section `postgresql`.
    async fn start(&self, postgresql: &Value) {
        for node in &self.cluster.nodes {
            node.edit(&json!({"postgresql": postgresql})).unwrap();
        }
        self.cluster.nodes[0].start().unwrap();
        shrink(self.cluster.wait_leader(&[], TIMEOUT).await.unwrap()).await;
        self.cluster.nodes[1..].iter().for_each(|node| node.start().unwrap());
    }

    /// Changes these parameters in the file of each member.
    async fn reload(&self, parameters: &Value) {
        for node in &self.cluster.nodes {
            let reloads = || node.log().matches(RELOADED).count();
            let before = reloads();
            node.edit(&json!({"postgresql": {"parameters": parameters}})).unwrap();
            node.signal(Signal::HUP);
            let reloaded = until(TIMEOUT, "a reload", async || Ok((reloads() > before).then_some(())));
            self.cluster.explain(reloaded.await).unwrap();
        }
    }

    /// Gives the members a `restore_command` or takes it away, and waits for the server of the standby.
    async fn set_readable(&self, standby: &ClusterNode, is_readable: bool) {
        self.reload(&json!({"restore_command": is_readable.then(|| self.restore_command())})).await;
        let sql = "select (current_setting('restore_command') <> '')::text";
        self.cluster.wait_answer(standby, sql, &is_readable.to_string(), TIMEOUT).await.unwrap();
    }

    async fn wait_for(&self, names: &[String]) {
        let has_all = async || Ok(names.iter().all(|name| self.dir.join(name).exists()).then_some(()));
        self.cluster.explain(until(TIMEOUT, &format!("{names:?} in the archive"), has_all).await).unwrap();
    }

    /// Lets the leader end its segment, and waits until the archive has it.
    async fn take_segment(&self, leader: &ClusterNode) -> String {
        let segment = leader.cell("select pg_walfile_name(pg_create_restore_point('a'))").await.unwrap();
        leader.sql("select pg_switch_wal()").await.unwrap();
        self.wait_for(std::slice::from_ref(&segment)).await;
        segment
    }

    /// Returns the `N` members, the leader first. They are healthy, no file waits for the leader's archiver, and all
    /// have only the row 1 in `kept`.
    async fn begin_step<const N: usize>(&self) -> [&'a ClusterNode; N] {
        let leader = self.cluster.wait_healthy(TIMEOUT).await.unwrap();
        let waiting = "select count(*) from pg_ls_archive_statusdir() where name like '%.ready'";
        // After three failures, the archiver of Postgres waits for a minute or for the next segment.
        if leader.cell(waiting).await.unwrap() != "0" {
            self.take_segment(leader).await;
        }
        leader.sql("drop table if exists kept; create table kept as select 1 as id").await.unwrap();
        let standbys = self.cluster.others(leader);
        for standby in &standbys {
            wait_replayed(self.cluster, standby, leader).await;
        }
        [vec![leader], standbys].concat().try_into().unwrap()
    }
}

/// Waits until the standby has replayed what the leader has flushed so far.
async fn wait_replayed(cluster: &Cluster, standby: &ClusterNode, leader: &ClusterNode) {
    let written = leader.cell("select pg_current_wal_flush_lsn()").await.unwrap();
    let replayed = format!("select pg_last_wal_replay_lsn() >= '{written}'");
    cluster.wait_answer(standby, &replayed, "t", TIMEOUT).await.unwrap();
}

/// Writes a row into each of some segments, and returns their names.
async fn write_segments(leader: &ClusterNode, count: usize) -> Vec<String> {
    let mut names = Vec::new();
    for _ in 0..count {
        leader.sql("insert into kept values (1)").await.unwrap();
        names.push(leader.cell("select pg_walfile_name(pg_switch_wal())").await.unwrap());
    }
    names
}

async fn switch_over(cluster: &Cluster, old: &ClusterNode, new: &ClusterNode) {
    cluster.switch_over(old, &json!({"leader": old.name, "candidate": new.name})).await.unwrap();
}

/// The name of the history file of the leader's timeline.
async fn history_file(leader: &ClusterNode) -> String {
    format!("{:08X}.history", leader.timeline().await.unwrap())
}

/// A new copy has the last WAL segment of its base backup, which the old primary has archived. Postgres
/// would send it again after a promotion, and the command from its manual would refuse it for ever.
async fn a_promoted_copy_does_not_stop_at_a_segment_that_is_archived_already(archive: &Archive<'_>) {
    let (cluster, [old, new]) = (archive.cluster, archive.begin_step().await);
    archive.take_segment(old).await;
    switch_over(cluster, old, new).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    // A checkpoint looks for such a segment when it removes old WAL.
    for _ in 0..3 {
        new.checkpoint().await.unwrap();
        archive.take_segment(new).await;
    }
    assert_eq!(new.cell("select failed_count from pg_stat_archiver").await.unwrap(), "0");
}

/// The archive is away until the old leader, now a standby, would have removed the WAL that the
/// archive lacks. It keeps this WAL, archives it later, and then keeps only what is configured.
async fn a_standby_keeps_the_wal_that_the_archive_lacks(archive: &Archive<'_>) {
    let (cluster, [old, new]) = (archive.cluster, archive.begin_step().await);
    archive.reload(&json!({"min_wal_size": "32MB", "max_wal_size": "32MB"})).await;
    cluster.wait_answer(old, "show max_wal_size", "32MB", TIMEOUT).await.unwrap();
    archive.go_away();
    let missing = write_segments(old, 2).await;
    switch_over(cluster, old, new).await;
    cluster.wait_healthy(TIMEOUT).await.unwrap();

    // Each checkpoint of the primary allows a restart point, which removes old WAL of the standby.
    write_segments(new, 8).await;
    new.checkpoint().await.unwrap();
    wait_replayed(cluster, old, new).await;
    old.checkpoint().await.unwrap();
    let wal = old.data().join("pg_wal");
    assert!(missing.iter().all(|name| wal.join(name).exists()), "{missing:?}\n{}", cluster.report());

    archive.come_back();
    archive.wait_for(&missing).await;
    cluster.wait_answer(old, "show wal_keep_size", "16MB", TIMEOUT).await.unwrap();
    old.checkpoint().await.unwrap();
}

/// WAL that the old leader had not archived before a switchover is archived later. This works even
/// if the command refuses to replace an existing file. A query that blocks replay does not block
/// the promotion.
async fn unarchived_wal_of_an_old_leader_reaches_the_archive(archive: &Archive<'_>) {
    let (cluster, [old, new]) = (archive.cluster, archive.begin_step().await);
    archive.set_readable(new, true).await;
    archive.reload(&json!({"max_standby_streaming_delay": "-1"})).await;
    cluster.wait_answer(new, "show max_standby_streaming_delay", "-1", TIMEOUT).await.unwrap();
    archive.go_away();
    let missing = write_segments(old, 2).await;
    cluster.wait_answer(new, "select count(*) from kept", "3", TIMEOUT).await.unwrap();

    let switchover = async {
        let reads = "select count(*) from pg_stat_activity \
                     where query = 'select pg_sleep(600) from kept' and wait_event = 'PgSleep'";
        cluster.wait_answer(new, reads, "1", TIMEOUT).await.unwrap();
        old.sql("truncate kept").await.unwrap();
        switch_over(cluster, old, new).await;
    };
    let (read, ()) = tokio::join!(new.sql("select pg_sleep(600) from kept"), switchover);
    assert!(read.is_err(), "the query was ended");
    cluster.wait_healthy(TIMEOUT).await.unwrap();

    let wal = old.data().join("pg_wal");
    let (first, status) = (wal.join(&missing[0]), wal.join("archive_status"));
    as_operator(&format!("cp {} {}", first.display(), archive.dir.display())).await;
    archive.come_back();
    archive.wait_for(&missing).await;
    let none_waits =
        async || Ok(missing.iter().all(|name| !status.join(format!("{name}.ready")).exists()).then_some(()));
    cluster.explain(until(TIMEOUT, "the marks of the archived files", none_waits).await).unwrap();
}

/// The host of the leader is lost while the archive is away. The new leader archives what it has streamed, and needs
/// no `restore_command` for that.
async fn unarchived_wal_of_a_lost_leader_reaches_the_archive(archive: &Archive<'_>) {
    let (cluster, [old, new]) = (archive.cluster, archive.begin_step().await);
    archive.set_readable(new, false).await;
    cluster.patch_config(&json!({"postgresql": {"parameters": {"wal_keep_size": "256MB"}}})).await.unwrap();
    cluster.wait_answer(new, "show wal_keep_size", "256MB", TIMEOUT).await.unwrap();
    archive.go_away();
    let missing = write_segments(old, 2).await;
    old.sql("insert into kept values (1)").await.unwrap();
    cluster.wait_answer(new, "select count(*) from kept", "4", TIMEOUT).await.unwrap();
    old.kill();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    archive.come_back();
    // This wakes the archiver.
    archive.take_segment(new).await;
    archive.wait_for(&missing).await;
    old.start().unwrap();
}

/// If a host dies while it archives a file, an incomplete file remains, and the usual commands
/// never replace it. PostgreSQL reads its last file from the archive again during a promotion, and
/// would fail on every standby.
async fn a_torn_file_in_the_archive_does_not_prevent_a_promotion(archive: &Archive<'_>) {
    let (cluster, [old, new]) = (archive.cluster, archive.begin_step().await);
    archive.set_readable(new, true).await;
    let last = archive.take_segment(old).await;
    wait_replayed(cluster, new, old).await;
    old.kill();
    std::fs::OpenOptions::new().write(true).open(archive.dir.join(last)).unwrap().set_len(3 << 20).unwrap();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    assert_eq!(new.cell("select count(*) from kept").await.unwrap(), "1");
}

/// A person promotes a standby, and a switchover then begins another timeline with the same ID.
async fn a_standby_that_was_promoted_by_hand_does_not_replace_the_history_of_the_leader(
    archive: &Archive<'_>,
) {
    let (cluster, [old, new, promoted]) = (archive.cluster, archive.begin_step().await);
    archive.go_away();
    promoted.kill_coordinator();
    promoted.sql("select pg_promote()").await.unwrap();
    promoted.kill();
    switch_over(cluster, old, new).await;
    cluster.wait_streaming(old, new, TIMEOUT).await.unwrap();
    archive.come_back();
    archive.take_segment(new).await;
    let history = history_file(new).await;
    let archived = || std::fs::read_to_string(archive.dir.join(&history)).unwrap();
    archive.wait_for(std::slice::from_ref(&history)).await;
    let of_leader = archived();
    assert_ne!(std::fs::read_to_string(promoted.data().join("pg_wal").join(&history)).unwrap(), of_leader);

    promoted.start().unwrap();
    cluster.wait_log(promoted, "a timeline with the same ID", TIMEOUT).await.unwrap();
    promoted.reinitialize(&json!({})).await.unwrap();
    cluster.wait_streaming(promoted, new, TIMEOUT).await.unwrap();
    assert_eq!(archived(), of_leader);
}

/// The old leader does not archive WAL that the failover has dropped. If another program does, a standby
/// replays it. The daemon notices this and rewinds that standby.
async fn wal_that_a_failover_dropped_does_not_stay_on_a_standby(archive: &Archive<'_>) {
    let (cluster, [old, new, third]) = (archive.cluster, archive.begin_step().await);
    third.kill();
    new.kill();
    archive.go_away();
    old.sql("update kept set id = 2").await.unwrap();
    let name = old.cell("select pg_walfile_name(pg_switch_wal())").await.unwrap();
    old.kill();
    let dropped = std::fs::read(old.data().join("pg_wal").join(&name)).unwrap();
    new.start().unwrap();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    archive.come_back();
    old.start().unwrap();
    cluster.wait_streaming(old, new, TIMEOUT).await.unwrap();
    let file = archive.dir.join(&name);
    assert!(!file.exists());

    std::fs::write(&file, dropped).unwrap();
    third.start().unwrap();
    wait_rewind(cluster, third, TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    cluster.wait_answer(third, "select id from kept", "1", TIMEOUT).await.unwrap();
    std::fs::remove_file(file).unwrap();
}

async fn a_rewound_standby_shows_no_row_of_a_lost_commit(
    cluster: &Cluster,
    [old, new, ahead]: [&ClusterNode; 3],
) {
    let has = async |node: &ClusterNode, id: &str| {
        cluster.wait_answer(node, "select id from kept", id, TIMEOUT).await.unwrap();
    };
    let clearings = || ahead.log().matches("cleared the hint bits").count();
    let before = clearings();
    old.sql("create table credit (id int); create table scratch ()").await.unwrap();
    let open = SqlSession::open(old.postgres, TIMEOUT).await.unwrap();
    open.rows("begin; insert into credit values (1)", TIMEOUT).await.unwrap();
    old.checkpoint().await.unwrap();
    old.sql("update kept set id = 2").await.unwrap();
    has(new, "2").await;
    new.kill();
    open.rows("commit", TIMEOUT).await.unwrap();
    // The DROP moves the minimum recovery point past the commit, so the standby may set the hint.
    old.sql("drop table scratch; update kept set id = 3").await.unwrap();
    has(ahead, "3").await;
    assert_eq!(ahead.cell("select count(*) from credit").await.unwrap(), "1");
    ahead.checkpoint().await.unwrap();
    ahead.kill();
    old.kill();
    new.start().unwrap();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    new.sql("update kept set id = 4").await.unwrap();
    // The last copy beside the leader's would get a new one in place of a rewind.
    old.start().unwrap();
    has(old, "4").await;
    ahead.start().unwrap();
    has(ahead, "4").await;
    assert_eq!(ahead.cell("select count(*) from credit").await.unwrap(), "0");
    let cleared = until(TIMEOUT, "the cleared hint bits", async || Ok((clearings() > before).then_some(())));
    cluster.explain(cleared.await).unwrap();
}

/// `pg_rewind` also copies the marks of the files that the new leader has not archived yet. Both standbys have just
/// come back from another history, while the archive was away.
async fn a_rewound_server_does_not_archive_the_files_of_its_source(cluster: &Cluster) {
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let mark = format!("pg_wal/archive_status/{}.ready", history_file(leader).await);
    for node in &cluster.nodes {
        assert_eq!(node.data().join(&mark).exists(), node.name == leader.name, "{}", node.name);
    }
}

/// A standby that was ahead of the new leader comes back after a crash. Its control file does not show that,
/// and the archive has the new timeline.
async fn a_crashed_standby_with_wal_past_the_switch_is_rewound(archive: &Archive<'_>) {
    let (cluster, [old, new, ahead]) = (archive.cluster, archive.begin_step().await);
    new.kill();
    old.sql("update kept set id = 2").await.unwrap();
    cluster.wait_answer(ahead, "select id from kept", "2", TIMEOUT).await.unwrap();
    ahead.kill();
    old.kill();
    new.start().unwrap();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    archive.wait_for(&[history_file(new).await]).await;
    new.sql("insert into kept select generate_series(3, 1000)").await.unwrap();
    ahead.start().unwrap();
    cluster.wait_answer(ahead, "select min(id), max(id) from kept", "1,1000", TIMEOUT).await.unwrap();
}
