//! A cluster and its standby cluster change places, and a lost one comes back.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use matriarch_chaos::cluster::process::run;
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::workload::clients::{self, RunningClients};
use matriarch_chaos::workload::history::{AttemptOutcome, HistoryWriter};
use matriarch_chaos::{Cluster, Spec, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket};
use tokio::process::Command;
use tokio::task::JoinSet;

use crate::backups::{done, size_of_run};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until all members of `standby` have a new row of `primary`.
async fn follows(standby: &Cluster, primary: &Cluster, mark: &str) {
    let (leader, _) = primary.roles().await.unwrap();
    leader.sql(&format!("insert into marks values ('{mark}')")).await.unwrap();
    for node in &standby.nodes {
        let sql = format!("select pg_is_in_recovery() from marks where mark = '{mark}'");
        standby.wait_answer(node, &sql, "t", TIMEOUT).await.unwrap();
    }
}

/// Waits until `new` has a primary, and `old` follows it.
async fn follows_after_promotion(old: &Cluster, new: &Cluster) {
    let is_promoted = until(TIMEOUT, "the promotion", async || {
        for node in &new.nodes {
            if node.get("/primary").await?.status == 200 {
                return Ok(Some(()));
            }
        }
        Ok(None)
    });
    is_promoted.await.unwrap_or_else(|error| panic!("{error:#}\n{}{}", old.report(), new.report()));
    follows(old, new, "promoted").await;
}

/// Ends the command while the switchover waits for a standby of the west, which could lead there without the last WAL.
/// The leaders finish it.
async fn interrupt_switchover(east: &Cluster, west: &Cluster, file: &str) {
    let streams = until(TIMEOUT, "a standby of the west that streams", async || {
        let members = west.nodes[0].get("/cluster").await?.json()["members"].as_array().cloned();
        let is_standby = |member: &Value| member["role"] == "replica" && member["state"] == "streaming";
        let name = members.into_iter().flatten().find(is_standby).map(|member| member["name"].clone());
        Ok(west.nodes.iter().find(|node| name.as_ref().is_some_and(|name| *name == node.name)))
    });
    let standby = west.explain(streams.await).unwrap();
    let args = ["switchover", "--force", "--to-cluster", file];
    let command = east.controlling(&east.binary("matriarchctl"), &args).unwrap();
    standby.signal(Signal::STOP);
    let mut command = Command::from(command).stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let (mut lines, mut said) = (BufReader::new(command.stderr.take().unwrap()).lines(), String::new());
    while !said.contains("waiting until the other cluster is promoted") {
        said += &lines.next_line().await.unwrap().unwrap_or_else(|| panic!("it has ended: {said}"));
    }
    let next = tokio::time::timeout(Duration::from_secs(2), lines.next_line()).await;
    assert!(next.is_err(), "it did not wait: {next:?}");
    // A shell starts its background jobs with SIGINT ignored, and this command would inherit that.
    command.kill().await.unwrap();
    standby.signal(Signal::CONT);
    follows_after_promotion(east, west).await;
}

#[tokio::test]
async fn two_clusters_change_places_and_a_lost_one_follows() {
    let spec = || Spec::like_patroni(2).dcs(&json!({"synchronous_mode": "quorum"}));
    let east = Cluster::healthy(spec().own("it gets a partner or a follower")).await.unwrap();
    let (primary, _) = east.roles().await.unwrap();
    primary.sql("create table marks (mark text)").await.unwrap();
    clients::tables(primary).await.unwrap();
    let hosts: Vec<String> = east.servers().iter().map(|server| server.ip().to_string()).collect();
    let source = json!({"standby_cluster": {"host": hosts.join(","), "port": primary.postgres.port()}});
    // The record of a frozen member must outlast the switchover.
    let west = Cluster::start(spec().dcs(&source).dcs(&json!({"ttl": 60}))).await.unwrap();
    follows(&west, &east, "created").await;

    let file = west.nodes[0].file().display().to_string();
    let (history, all) = (HistoryWriter::new(Moment::now()), [east.servers(), west.servers()].concat());
    let writers = RunningClients::inserting(None, &all, 4, &history);
    interrupt_switchover(&east, &west, &file).await;
    let is_listed = until(TIMEOUT, "a standby that streams", async || {
        let listed = east.matriarchctl(&["list", "-f", "tsv"]).await?.out;
        Ok(listed.contains("Replica\tstreaming").then_some(()))
    });
    east.explain(is_listed.await).unwrap();
    let said = west.matriarchctl(&["switchover", "--force", "--to-cluster"]).await.unwrap();
    assert_eq!(said.code, Some(0), "{said:?}\n{}{}", west.report(), east.report());
    follows(&west, &east, "switched back").await;
    let inserts = writers.stop().await.inserts;
    let confirmed =
        inserts.iter().filter(|row| row.outcome == AttemptOutcome::Ok).map(|row| row.id.to_string());
    let (primary, _) = east.roles().await.unwrap();
    let rows: BTreeSet<String> =
        primary.sql("select id from writes").await.unwrap().concat().into_iter().collect();
    assert_eq!(confirmed.filter(|id| !rows.contains(id)).count(), 0, "of {}", rows.len());

    // The east is lost with a row that the west lacks.
    let cut = json!({"standby_cluster": {"port": 1}});
    west.patch_config_on(&west.nodes[0], &cut).await.unwrap();
    east.wait_answer(primary, "select count(*) from pg_stat_replication", "1", TIMEOUT).await.unwrap();
    primary.sql("insert into marks values ('only in the east')").await.unwrap();
    east.nodes.iter().for_each(matriarch_chaos::ClusterNode::kill);
    promote_in_store(&west).await;
    west.wait_leader(&[], TIMEOUT).await.unwrap();

    let writers = RunningClients::inserting(None, &east.servers(), 4, &HistoryWriter::new(Moment::now()));
    west.roles().await.unwrap().0.sql("truncate writes").await.unwrap();
    for node in &east.nodes {
        node.start().unwrap();
    }
    follows(&east, &west, "back").await;
    assert!(writers.stop().await.inserts.iter().all(|row| row.outcome != AttemptOutcome::Ok));
    assert_eq!(primary.cell("select count(*) from marks where mark like 'only%'").await.unwrap(), "0");
    let has_kept = until(TIMEOUT, "the last WAL of the east in the quarantine", async || {
        let mut search = std::process::Command::new("grep");
        search.args(["-rqa", "--exclude-dir=data", "--exclude=*log*", "only in the east"]).arg(&primary.dir);
        Ok(search.status()?.success().then_some(()))
    });
    east.explain(has_kept.await).unwrap();
}

/// Waits until the settings of `source` have these states of followers.
async fn has_followers(source: &Cluster, wanted: &[&str]) {
    let what = format!("the followers {wanted:?}");
    let has_them = until(TIMEOUT, &what, async || {
        let printed: Value =
            serde_json::from_str(&source.matriarchctl(&["show-config", "-f", "json"]).await?.out)?;
        let followers = printed["result"]["followers"].as_object().into_iter().flatten();
        Ok(followers.map(|(_, it)| it["state"].as_str()).eq(wanted.iter().copied().map(Some)).then_some(()))
    });
    source.explain(has_them.await).unwrap();
}

/// Removes `standby_cluster` as `patronictl edit-config` does.
async fn promote_in_store(cluster: &Cluster) {
    let key = cluster.key("config");
    let mut config: Value =
        serde_json::from_str(&cluster.store.get(&key).await.unwrap().unwrap().value).unwrap();
    config.as_object_mut().unwrap().remove("standby_cluster");
    cluster.store.put(&key, &config.to_string()).await.unwrap();
}

/// Waits until `why` has these words.
async fn says(cluster: &Cluster, words: &str) {
    let has_words = until(TIMEOUT, words, async || {
        Ok(cluster.matriarchctl(&["why", "-f", "json"]).await?.out.contains(words).then_some(()))
    });
    cluster.explain(has_words.await).unwrap();
}

#[tokio::test]
async fn a_lost_site_takes_no_writes_although_it_was_never_paired() {
    let east = Cluster::healthy(Spec::generated(2).own("it gets a partner or a follower")).await.unwrap();
    let (primary, _) = east.roles().await.unwrap();
    primary.sql("create table marks (mark text)").await.unwrap();
    clients::tables(primary).await.unwrap();
    let hosts: Vec<String> = east.servers().iter().map(|server| server.ip().to_string()).collect();
    let source = json!({"standby_cluster": {"host": hosts.join(","), "port": primary.postgres.port()}});
    let standby_cluster = async |mark| {
        let cluster = Cluster::start(Spec::generated(1).dcs(&source)).await.unwrap();
        settled([&east, &cluster], mark).await;
        has_followers(&east, &["following"]).await;
        cluster
    };

    // The east always reaches its follower, as after a short outage that it missed. Its own crash is not an outage.
    for (in_store, is_cut_off) in [(false, false), (true, false), (false, true), (true, true)] {
        let (west, started) = (standby_cluster("test").await, "select pg_postmaster_start_time()");
        let (primary, _) = east.roles().await.unwrap();
        let before = primary.cell(started).await.unwrap();
        let has_crashed = !in_store && !is_cut_off;
        if has_crashed {
            for node in &east.nodes {
                east.wait_answer(node, "show matriarch.has_followers", "on", TIMEOUT).await.unwrap();
            }
            primary.kill_postmaster();
        } else if is_cut_off {
            west.patch_config_on(&west.nodes[0], &json!({"standby_cluster": {"port": 1}})).await.unwrap();
        }
        let effect = if is_cut_off { "this is a takeover" } else { "goes on taking writes" };
        if in_store {
            promote_in_store(&west).await;
            west.wait_log(&west.nodes[0], effect, TIMEOUT).await.unwrap();
        } else {
            let said = west.matriarchctl(&["promote-cluster", "--force"]).await.unwrap();
            assert!(said.code == Some(0) && said.err.contains(effect), "{said:?}");
        }
        if is_cut_off {
            has_followers(&east, &["took_over"]).await;
            says(&east, "run matriarchctl pair-cluster").await;
            drop(west);
            done(&east, &["edit-config", "--force", "-s", "followers="]).await;
        }
        has_followers(&east, &[]).await;
        east.wait_healthy(TIMEOUT).await.unwrap();
        let is_same = primary.cell(started).await.unwrap() == before;
        assert_eq!(is_same, !is_cut_off && !has_crashed, "{}", east.report());
    }

    let west = standby_cluster("west").await;
    east.nodes.iter().for_each(matriarch_chaos::ClusterNode::kill);
    done(&west, &["promote-cluster", "--force"]).await;
    west.nodes[0].kill();
    let writers = RunningClients::inserting(None, &east.servers(), 4, &HistoryWriter::new(Moment::now()));
    east.nodes.iter().for_each(|node| node.start().unwrap());
    says(&east, "may have taken over").await;
    west.nodes[0].start().unwrap();
    has_followers(&east, &["took_over"]).await;
    says(&east, "run matriarchctl pair-cluster").await;
    west.wait_answer(&west.nodes[0], "select pg_is_in_recovery()", "f", TIMEOUT).await.unwrap();
    // While the leader asks its standby again, that is its reason.
    let is_listed = until(TIMEOUT, "the way out in list", async || {
        Ok(east.matriarchctl(&["list"]).await?.err.contains("pair-cluster").then_some(()))
    });
    east.explain(is_listed.await).unwrap();
    done(&east, &["pair-cluster", "--force", "--with", &file(&west)]).await;
    follows(&east, &west, "back").await;
    has_followers(&east, &[]).await;
    assert!(writers.stop().await.inserts.iter().all(|row| row.outcome != AttemptOutcome::Ok));
}

/// Waits until exactly one cluster takes writes, and all members of both have its last row. Returns that cluster first.
async fn settled<'a>(clusters: [&'a Cluster; 2], mark: &str) -> [&'a Cluster; 2] {
    let is_settled = until(TIMEOUT * 2, "one cluster that follows the other", async || {
        let mut primaries = Vec::new();
        for (side, cluster) in clusters.into_iter().enumerate() {
            for node in &cluster.nodes {
                if node.get("/primary").await?.status == 200 {
                    primaries.push((side, node));
                }
            }
        }
        let [(side, primary)] = primaries[..] else { anyhow::bail!("{} primaries", primaries.len()) };
        primary.sql(&format!("insert into marks values ('{mark}')")).await?;
        for node in clusters.into_iter().flat_map(|cluster| &cluster.nodes) {
            let has_mark =
                node.cell(&format!("select count(*) > 0 from marks where mark = '{mark}'")).await?;
            anyhow::ensure!(has_mark == "t", "{} lacks the row", node.postgres);
        }
        Ok(Some([clusters[side], clusters[1 - side]]))
    });
    let reports = || format!("{}{}", clusters[0].report(), clusters[1].report());
    is_settled.await.unwrap_or_else(|error| panic!("{mark}: {error:#}\n{}", reports()))
}

/// Runs a command, and kills a random host of either cluster in the middle. In one of three runs, the command dies too.
async fn with_a_fault(clusters: [&Cluster; 2], command: &[&str], random: &mut fastrand::Rng) {
    let hit = clusters[random.usize(..2)];
    let (node, delay) =
        (&hit.nodes[random.usize(..hit.nodes.len())], Duration::from_millis(random.u64(..4000)));
    let (limit, away) =
        (if random.u8(..3) == 0 { delay } else { TIMEOUT }, Duration::from_millis(random.u64(..8000)));
    let fault = async {
        tokio::time::sleep(delay).await;
        node.kill();
        tokio::time::sleep(away).await;
        node.start().unwrap();
    };
    let (said, ()) = tokio::join!(tokio::time::timeout(limit, clusters[0].matriarchctl(command)), fault);
    let code = said.ok().and_then(Result::ok).and_then(|said| said.code);
    println!("{command:?}, {} killed after {delay:?}: exit status {code:?}", node.postgres.ip());
}

/// The standby cluster must get new passwords, because it may be promoted. With `MATRIARCH_TEST_MINUTES`, larger
/// clusters go on with [`random_rounds`], and keep all members.
#[tokio::test]
async fn new_passwords_reach_the_partner() {
    let minutes = size_of_run("MATRIARCH_TEST_MINUTES", 0);
    let [in_east, in_west] = if minutes == 0 { [1, 2] } else { [3, 2] };
    let east =
        Cluster::healthy(Spec::generated(in_east).own("it gets a partner or a follower")).await.unwrap();
    let (primary, _) = east.roles().await.unwrap();
    primary.sql("create table marks (mark text)").await.unwrap();
    clients::tables(primary).await.unwrap();
    let hosts: Vec<String> = east.servers().iter().map(|server| server.ip().to_string()).collect();
    let source = json!({"standby_cluster": {"host": hosts.join(","), "port": primary.postgres.port()}});
    let west = Cluster::start(Spec::generated(in_west).dcs(&source)).await.unwrap();
    settled([&east, &west], "created").await;

    let read = |cluster: &Cluster, name: &str| {
        std::fs::read_to_string(cluster.nodes[0].dir.join("passwords").join(name)).unwrap()
    };
    let before = read(&west, "replication");
    done(&east, &["pair-cluster", "--with", &file(&west)]).await;
    done(&east, &["new-passwords", "--force"]).await;
    let is_shared = |name| read(&west, name) == read(&east, name);
    let has_switched = async || Ok(["superuser", "replication"].into_iter().all(is_shared).then_some(()));
    west.explain(until(TIMEOUT, "the new passwords in the west", has_switched).await).unwrap();
    assert!(read(&west, "replication") != before && !is_shared("raft"));

    // The other members of the west take the passwords a moment later.
    let switches = until(TIMEOUT, "a switchover", async || {
        let said = east.matriarchctl(&["switchover", "--force", "--to-cluster", &file(&west)]).await?;
        anyhow::ensure!(said.code == Some(0), "{said:?}");
        Ok(Some(()))
    });
    east.explain(switches.await).unwrap();
    follows(&east, &west, "with new passwords").await;
    match minutes {
        0 => a_removed_host_loses_its_sessions_in_both_clusters(&west, &east).await,
        _ => random_rounds([&west, &east], minutes.into()).await,
    }
}

async fn a_removed_host_loses_its_sessions_in_both_clusters(leading: &Cluster, following: &Cluster) {
    let (primary, standbys) = leading.roles().await.unwrap();
    let done_by_leader = async |command: &[&str]| {
        let mut program = std::process::Command::new(leading.binary("matriarchctl"));
        program.arg("-c").arg(primary.file()).args(command);
        leading.explain(run(program, TIMEOUT).await).unwrap();
    };
    let (removed, mut relays, mut open) = (standbys[0], JoinSet::new(), Vec::new());
    for server in [primary.postgres, following.nodes[0].postgres] {
        // The relay gives the session the address of the removed host.
        let (listener, socket) =
            (TcpListener::bind((server.ip(), 0)).await.unwrap(), TcpSocket::new_v4().unwrap());
        socket.bind((removed.postgres.ip(), 0).into()).unwrap();
        let relay = listener.local_addr().unwrap();
        relays.spawn(async move {
            let (mut client, _) = listener.accept().await?;
            tokio::io::copy_bidirectional(&mut client, &mut socket.connect(server).await?).await
        });
        open.push((server, SqlSession::open(relay, TIMEOUT).await.unwrap()));
    }
    for (server, session) in &open {
        session.rows("select", TIMEOUT).await.unwrap_or_else(|error| panic!("{server}: {error:#}"));
    }
    done_by_leader(&["member", "remove", &removed.name, "--force"]).await;
    for (server, session) in open {
        let has_ended = async || Ok(session.client.is_closed().then_some(()));
        following
            .explain(until(TIMEOUT, &format!("the end of the session on {server}"), has_ended).await)
            .unwrap();
    }
}

fn file(cluster: &Cluster) -> String {
    cluster.nodes[0].file().display().to_string()
}

/// Random switchovers, changes of the passwords and lost sites. No commit may be lost that the leading cluster has
/// confirmed. That one comes first in `sides`. `MATRIARCH_TEST_SEED` sets the seed.
async fn random_rounds(mut sides: [&Cluster; 2], minutes: u64) {
    let mut random = fastrand::Rng::with_seed(size_of_run("MATRIARCH_TEST_SEED", 1).into());
    let (end, all) =
        (Moment::now() + Duration::from_secs(minutes * 60), sides.map(Cluster::servers).concat());
    for round in (1..).take_while(|_| Moment::now() < end) {
        let ([leading, standby], kind) = (sides, random.u8(..6));
        if kind == 0 {
            println!("the leading site is lost");
            leading.nodes.iter().for_each(matriarch_chaos::ClusterNode::kill);
            done(standby, &["promote-cluster", "--force"]).await;
        }
        let writers = RunningClients::inserting(None, &all, 4, &HistoryWriter::new(Moment::now()));
        match kind {
            0 => leading.nodes.iter().for_each(|node| node.start().unwrap()),
            1 => with_a_fault(sides, &["new-passwords", "--force"], &mut random).await,
            2 => with_a_fault(sides, &["switchover", "--force"], &mut random).await,
            _ => {
                with_a_fault(sides, &["switchover", "--force", "--to-cluster", &file(standby)], &mut random)
                    .await;
            }
        }
        settled(sides, &format!("round {round}")).await;
        let inserts = writers.stop().await.inserts;
        sides = settled(sides, &format!("end of round {round}")).await;
        let (primary, _) = sides[0].roles().await.unwrap();
        let rows: BTreeSet<String> =
            primary.sql("select id from writes").await.unwrap().concat().into_iter().collect();
        let confirmed =
            inserts.iter().filter(|row| row.outcome == AttemptOutcome::Ok).map(|row| row.id.to_string());
        let lost: Vec<String> = confirmed.filter(|id| !rows.contains(id)).collect();
        assert!(lost.is_empty(), "round {round} has lost {lost:?}\n{}{}", leading.report(), standby.report());
        println!("round {round}: {} rows, none lost", rows.len());
        primary.sql("truncate writes").await.unwrap();
        sides = settled(sides, &format!("after round {round}")).await;
    }
}
