//! How a broken or incomplete WAL archive affects failovers and switchovers.

use std::path::PathBuf;
use std::time::Duration;

use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::common::sentences::wait_rewind;
use crate::custom_methods::{as_operator, shared};

const TIMEOUT: Duration = Duration::from_secs(60);

/// If a host dies while it archives a file, an incomplete file remains, and the usual commands
/// never replace it. PostgreSQL reads its last file from the archive again during a promotion, and
/// would fail on every standby.
#[tokio::test]
async fn a_torn_file_in_the_archive_does_not_prevent_a_promotion() {
    let cluster = Cluster::in_slot(
        Spec::like_patroni(2).own("archive_mode needs a restart, and the archive a known history"),
    )
    .await
    .unwrap();
    let archive = shared(&cluster, "archive");
    let place = archive.display();
    let parameters = json!({
        "archive_mode": "on",
        "archive_command": format!("test ! -f {place}/%f && cp %p {place}/%f"),
        "restore_command": format!("cp {place}/%f %p"),
    });
    for node in &cluster.nodes {
        node.edit(&json!({"postgresql": {"parameters": parameters}})).unwrap();
    }
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    n1.start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    n2.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    n1.sql("create table kept (id int); insert into kept values (1)").await.unwrap();
    let last = n1.cell("select pg_walfile_name(pg_switch_wal())").await.unwrap();
    let file = archive.join(&last);
    let archived = until(TIMEOUT, "the archive", async || Ok(file.exists().then_some(())));
    cluster.explain(archived.await).unwrap();
    cluster.wait_answer(n2, "select count(*) from kept", "1", TIMEOUT).await.unwrap();
    n1.kill();
    std::fs::OpenOptions::new().write(true).open(&file).unwrap().set_len(3 << 20).unwrap();

    let leads =
        until(TIMEOUT, "n2 as the primary", async || Ok((n2.code("/primary").await == 200).then_some(())));
    cluster.explain(leads.await).unwrap();
    assert_eq!(n2.cell("select count(*) from kept").await.unwrap(), "1");
}

/// A new copy has the last WAL segment of its base backup, which the old primary has archived. Postgres
/// would send it again after a promotion, and the command from its manual would refuse it for ever.
#[tokio::test]
async fn a_promoted_copy_does_not_stop_at_a_segment_that_is_archived_already() {
    let cluster = Cluster::in_slot(
        Spec::like_patroni(2).own("archive_mode needs a restart, and the archive a known history"),
    )
    .await
    .unwrap();
    let archive = shared(&cluster, "archive");
    let place = archive.display();
    let parameters =
        json!({"archive_mode": "on", "archive_command": format!("test ! -f {place}/%f && cp %p {place}/%f")});
    for node in &cluster.nodes {
        node.edit(&json!({"postgresql": {"parameters": parameters}})).unwrap();
    }
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    let archives_the_next_segment = async |leader: &ClusterNode| {
        let segment = leader.cell("select pg_walfile_name(pg_create_restore_point('a'))").await.unwrap();
        leader.sql("select pg_switch_wal()").await.unwrap();
        let archived =
            until(TIMEOUT, "the archive", async || Ok(archive.join(&segment).exists().then_some(())));
        cluster.explain(archived.await).unwrap();
    };
    n1.start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    cluster.patch_config(&json!({"postgresql": {"parameters": {"wal_keep_size": "16MB"}}})).await.unwrap();
    n2.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    archives_the_next_segment(n1).await;
    cluster.switch_over(n1, &json!({"leader": "n1", "candidate": "n2"})).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    // A checkpoint looks for such a segment when it removes old WAL.
    for _ in 0..3 {
        n2.checkpoint().await.unwrap();
        archives_the_next_segment(n2).await;
    }
    assert_eq!(n2.cell("select failed_count from pg_stat_archiver").await.unwrap(), "0");
}

/// WAL that the old leader had not archived before a switchover is archived later. This works even
/// if the command refuses to replace an existing file. A query that blocks replay does not block
/// the promotion.
#[tokio::test]
async fn unarchived_wal_of_an_old_leader_reaches_the_archive() {
    let cluster = Cluster::in_slot(
        Spec::like_patroni(2).own("archive_mode needs a restart, and the archive a known history"),
    )
    .await
    .unwrap();
    let archive = shared(&cluster, "archive");
    let (place, away) = (archive.display(), archive.join("away"));
    let parameters = json!({
        "archive_mode": "on",
        "archive_command": format!("test ! -e {place}/away && test ! -f {place}/%f && cp %p {place}/%f"),
        "restore_command": format!("cp {place}/%f %p"),
        "max_standby_streaming_delay": "-1",
    });
    for node in &cluster.nodes {
        node.edit(&json!({"postgresql": {"parameters": parameters}})).unwrap();
    }
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    n1.start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    n2.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    std::fs::write(&away, "").unwrap();
    n1.sql("create table kept (id int)").await.unwrap();
    let mut missing = Vec::new();
    for _ in 0..2 {
        n1.sql("insert into kept values (1)").await.unwrap();
        missing.push(n1.cell("select pg_walfile_name(pg_switch_wal())").await.unwrap());
    }
    cluster.wait_answer(n2, "select count(*) from kept", "2", TIMEOUT).await.unwrap();

    let switchover = async {
        let reads = "select count(*) from pg_stat_activity where query = 'select pg_sleep(600) from kept'";
        cluster.wait_answer(n2, reads, "1", TIMEOUT).await.unwrap();
        n1.sql("truncate kept").await.unwrap();
        cluster.switch_over(n1, &json!({"leader": "n1", "candidate": "n2"})).await
    };
    let (read, switched) = tokio::join!(n2.sql("select pg_sleep(600) from kept"), switchover);
    switched.unwrap();
    assert!(read.is_err(), "the query was ended");
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();

    let wal = n1.data().join("pg_wal");
    let (first, status) = (wal.join(&missing[0]), wal.join("archive_status"));
    as_operator(&format!("cp {} {place}", first.display())).await;
    std::fs::remove_file(&away).unwrap();
    let archived = until(TIMEOUT, "the archive", async || {
        let done =
            |name: &String| archive.join(name).exists() && !status.join(format!("{name}.ready")).exists();
        Ok(missing.iter().all(done).then_some(()))
    });
    cluster.explain(archived.await).unwrap();
}

/// The host of the leader is lost while the archive is away. The new leader archives what it has streamed.
#[tokio::test]
async fn unarchived_wal_of_a_lost_leader_reaches_the_archive() {
    let cluster = Cluster::in_slot(
        Spec::like_patroni(2).own("archive_mode needs a restart, and the archive a known history"),
    )
    .await
    .unwrap();
    let archive = shared(&cluster, "archive");
    let (place, away) = (archive.display(), archive.join("away"));
    // Like pgBackRest and WAL-G, this command takes the name of the file from `%p`.
    let command = format!("test ! -e {place}/away && test ! -f {place}/%f && cp %p {place}/");
    for node in &cluster.nodes {
        node.edit(&json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": command}}}))
            .unwrap();
        node.start().unwrap();
    }
    let old = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let new = cluster.others(old)[0];
    cluster.patch_config(&json!({"postgresql": {"parameters": {"wal_keep_size": "256MB"}}})).await.unwrap();
    cluster.wait_answer(new, "show wal_keep_size", "256MB", TIMEOUT).await.unwrap();
    std::fs::write(&away, "").unwrap();
    old.sql("create table kept (id int)").await.unwrap();
    let mut missing = Vec::new();
    for _ in 0..2 {
        missing.push(old.cell("select pg_walfile_name(pg_switch_wal())").await.unwrap());
        old.sql("insert into kept values (1)").await.unwrap();
    }
    cluster.wait_answer(new, "select count(*) from kept", "2", TIMEOUT).await.unwrap();
    old.kill();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    std::fs::remove_file(&away).unwrap();
    // After three failures, the archiver of Postgres waits for a minute or for the next segment.
    new.sql("select pg_switch_wal()").await.unwrap();
    let archived = until(TIMEOUT, "the archive", async || {
        Ok(missing.iter().all(|name| archive.join(name).exists()).then_some(()))
    });
    cluster.explain(archived.await).unwrap();
}

/// Starts three nodes with an archive, which fails while its file `away` exists. All have the row 1 in `kept`.
async fn three_nodes_with_archive() -> (Cluster, PathBuf) {
    let spec = Spec::like_patroni(3).dcs(&json!({"maximum_lag_on_failover": 1 << 30}));
    let cluster = Cluster::in_slot(spec.own("archive_mode needs a restart, and the archive a known history"))
        .await
        .unwrap();
    let archive = shared(&cluster, "archive");
    let place = archive.display();
    let parameters = json!({
        "archive_mode": "on",
        "archive_command": format!("test ! -e {place}/away && cp %p {place}/$$ && mv {place}/$$ {place}/%f"),
        "restore_command": format!("cp {place}/%f %p"),
        // A standby that writes a page also notes its position in the control file.
        "bgwriter_lru_maxpages": "0",
    });
    for node in &cluster.nodes {
        node.edit(&json!({"postgresql": {"parameters": parameters}})).unwrap();
        node.start().unwrap();
    }
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.sql("create table kept as select 1 as id").await.unwrap();
    for standby in cluster.others(leader) {
        cluster.wait_answer(standby, "select id from kept", "1", TIMEOUT).await.unwrap();
    }
    (cluster, archive)
}

/// A person promotes a standby, and a switchover then begins another timeline with the same ID.
#[tokio::test]
async fn a_standby_that_was_promoted_by_hand_does_not_replace_the_history_of_the_leader() {
    let (cluster, archive) = three_nodes_with_archive().await;
    let (old, standbys) = cluster.roles().await.unwrap();
    let [new, promoted] = standbys[..] else { panic!("three nodes") };
    let (away, history) = (archive.join("away"), "00000002.history");
    std::fs::write(&away, "").unwrap();
    promoted.kill_coordinator();
    promoted.sql("select pg_promote()").await.unwrap();
    promoted.kill();
    cluster.switch_over(old, &json!({"leader": old.name, "candidate": new.name})).await.unwrap();
    cluster.wait_streaming(old, new, TIMEOUT).await.unwrap();
    std::fs::remove_file(&away).unwrap();
    new.sql("select pg_create_restore_point('a'), pg_switch_wal()").await.unwrap();
    let archived =
        until(TIMEOUT, "the archive", async || Ok(std::fs::read_to_string(archive.join(history)).ok()));
    let of_leader = cluster.explain(archived.await).unwrap();
    assert_ne!(std::fs::read_to_string(promoted.data().join("pg_wal").join(history)).unwrap(), of_leader);

    promoted.start().unwrap();
    cluster.wait_log(promoted, "a timeline with the same ID", TIMEOUT).await.unwrap();
    promoted.reinitialize(&json!({})).await.unwrap();
    cluster.wait_streaming(promoted, new, TIMEOUT).await.unwrap();
    assert_eq!(std::fs::read_to_string(archive.join(history)).unwrap(), of_leader);
}

/// A standby that was ahead of the new leader comes back after a crash. Its control file does not show that,
/// and the archive has the new timeline.
#[tokio::test]
async fn a_crashed_standby_with_wal_past_the_switch_is_rewound() {
    let (cluster, archive) = three_nodes_with_archive().await;
    let (old, standbys) = cluster.roles().await.unwrap();
    let [new, ahead] = standbys[..] else { panic!("three nodes") };
    new.kill();
    old.sql("update kept set id = 2").await.unwrap();
    cluster.wait_answer(ahead, "select id from kept", "2", TIMEOUT).await.unwrap();
    ahead.kill();
    old.kill();
    new.start().unwrap();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    let history = archive.join("00000002.history");
    until(TIMEOUT, "the new timeline in the archive", async || Ok(history.exists().then_some(())))
        .await
        .unwrap();
    new.sql("insert into kept select generate_series(3, 1000)").await.unwrap();
    ahead.start().unwrap();
    cluster.wait_answer(ahead, "select min(id), max(id) from kept", "1,1000", TIMEOUT).await.unwrap();
}

/// The old leader does not archive WAL that the failover has dropped. If another program does, a standby
/// replays it. The daemon notices this and rewinds that standby.
#[tokio::test]
async fn wal_that_a_failover_dropped_does_not_stay_on_a_standby() {
    let (cluster, archive) = three_nodes_with_archive().await;
    let (old, standbys) = cluster.roles().await.unwrap();
    let [new, third] = standbys[..] else { panic!("three nodes") };
    let away = archive.join("away");
    third.kill();
    new.kill();
    std::fs::write(&away, "").unwrap();
    old.sql("update kept set id = 2").await.unwrap();
    let name = old.cell("select pg_walfile_name(pg_switch_wal())").await.unwrap();
    old.kill();
    let dropped = std::fs::read(old.data().join("pg_wal").join(&name)).unwrap();
    new.start().unwrap();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    std::fs::remove_file(&away).unwrap();
    old.start().unwrap();
    cluster.wait_streaming(old, new, TIMEOUT).await.unwrap();
    assert!(!archive.join(&name).exists());

    std::fs::write(archive.join(&name), dropped).unwrap();
    third.start().unwrap();
    wait_rewind(&cluster, third, TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    cluster.wait_answer(third, "select id from kept", "1", TIMEOUT).await.unwrap();
}

/// The archive is away until the old leader, now a standby, would have removed the WAL that the
/// archive lacks. It keeps this WAL, archives it later, and then keeps only what is configured.
#[tokio::test]
async fn a_standby_keeps_the_wal_that_the_archive_lacks() {
    let cluster = Cluster::in_slot(
        Spec::like_patroni(2).own("archive_mode needs a restart, and the archive a known history"),
    )
    .await
    .unwrap();
    let archive = shared(&cluster, "archive");
    let (place, away) = (archive.display(), archive.join("away"));
    let parameters = json!({
        "archive_command": format!("test ! -e {place}/away && test ! -f {place}/%f && cp %p {place}/%f"),
        "wal_keep_size": "16MB", "min_wal_size": "32MB", "max_wal_size": "32MB",
    });
    // The mode is in a file of the operator, not in the settings.
    let base = shared(&cluster, "settings").join("base.conf");
    std::fs::write(&base, "archive_mode = on\n").unwrap();
    for node in &cluster.nodes {
        node.edit(&json!({"postgresql": {"custom_conf": base, "parameters": parameters}})).unwrap();
    }
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    n1.start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    cluster.patch_config(&json!({"postgresql": {"parameters": {"wal_keep_size": "16MB"}}})).await.unwrap();
    n2.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    std::fs::write(&away, "").unwrap();
    n1.sql("create table kept (id int)").await.unwrap();
    let mut missing = Vec::new();
    for _ in 0..2 {
        n1.sql("insert into kept values (1)").await.unwrap();
        missing.push(n1.cell("select pg_walfile_name(pg_switch_wal())").await.unwrap());
    }
    cluster.switch_over(n1, &json!({"leader": "n1", "candidate": "n2"})).await.unwrap();
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();

    // Each checkpoint of the primary allows a restart point, which removes old WAL of the standby.
    for _ in 0..8 {
        n2.sql("insert into kept values (1)").await.unwrap();
        n2.sql("select pg_switch_wal()").await.unwrap();
    }
    n2.checkpoint().await.unwrap();
    let written = n2.cell("select pg_current_wal_flush_lsn()").await.unwrap();
    let replayed = format!("select pg_last_wal_replay_lsn() >= '{written}'");
    cluster.wait_answer(n1, &replayed, "t", TIMEOUT).await.unwrap();
    n1.checkpoint().await.unwrap();
    let wal = n1.data().join("pg_wal");
    assert!(missing.iter().all(|name| wal.join(name).exists()), "{missing:?}\n{}", cluster.report());

    std::fs::remove_file(&away).unwrap();
    let archived = until(TIMEOUT, "the archive", async || {
        Ok(missing.iter().all(|name| archive.join(name).exists()).then_some(()))
    });
    cluster.explain(archived.await).unwrap();
    cluster.wait_answer(n1, "show wal_keep_size", "16MB", TIMEOUT).await.unwrap();
    n1.checkpoint().await.unwrap();
}

/// `pg_rewind` also copies the marks of the files that the new leader has not archived yet.
#[tokio::test]
async fn a_rewound_server_does_not_archive_the_files_of_its_source() {
    let settings = json!({"postgresql": {"parameters": {"archive_mode": "on", "archive_command": "false"}}});
    let cluster = Cluster::healthy(
        Spec::like_patroni(2)
            .dcs(&settings)
            .own("archive_mode needs a restart, and the archive a known history"),
    )
    .await
    .unwrap();
    let (old, standbys) = cluster.roles().await.unwrap();
    let new = standbys[0];
    new.kill();
    old.sql("create table lost ()").await.unwrap();
    old.kill();
    new.start().unwrap();
    cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    old.start().unwrap();
    wait_rewind(&cluster, old, TIMEOUT).await.unwrap();
    cluster.wait_streaming(old, new, TIMEOUT).await.unwrap();
    let waits =
        |node: &ClusterNode| node.data().join("pg_wal/archive_status/00000002.history.ready").exists();
    assert_eq!((waits(new), waits(old)), (true, false));
}

#[tokio::test]
async fn a_rewound_standby_shows_no_row_of_a_lost_commit() {
    let (cluster, _) = three_nodes_with_archive().await;
    let (old, standbys) = cluster.roles().await.unwrap();
    let [new, ahead] = standbys[..] else { panic!("three nodes") };
    let has = async |node: &ClusterNode, id: &str| {
        cluster.wait_answer(node, "select id from kept", id, TIMEOUT).await.unwrap();
    };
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
    cluster.wait_log(ahead, "cleared the hint bits", TIMEOUT).await.unwrap();
}
