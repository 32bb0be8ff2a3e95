//! The quarantine keeps old data directories, and the audit log records every action on them. A
//! changed audit log is detected.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::process::ProgramOutput;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::data_dir_copies::{like_patroni_cached, shrink};

const TIMEOUT: Duration = Duration::from_secs(60);
pub const SCOPE: &str = "demo";

pub type OperatorLogin = (&'static str, &'static str);
pub const ALICE: OperatorLogin = ("alice", "alice's password");
pub const BOB: OperatorLogin = ("bob", "bob's password");

/// Settings for two users: alice may ask, and bob may approve.
pub fn users() -> Value {
    let user = |login: OperatorLogin, role: &str| {
        let hash = matriarch_api::identity::hash(login.1).unwrap().to_string();
        json!({"password": hash, "role": role})
    };
    json!({"matriarch": {"users": {"alice": user(ALICE, "operate"), "bob": user(BOB, "approve")}}})
}

/// Reinitializes the node, and waits until its old directory is in the quarantine.
pub async fn reinitialize(cluster: &Cluster, node: &ClusterNode, leader: &ClusterNode) {
    let newest = async || anyhow::Ok(entries(node, "retired").await?.pop());
    let before = newest().await.unwrap();
    cluster.explain(node.reinitialize(&json!({})).await).unwrap();
    let aside = until(TIMEOUT, "a new entry", async || Ok((newest().await? > before).then_some(())));
    cluster.explain(aside.await).unwrap();
    cluster.wait_streaming(node, leader, TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

async fn rows(cluster: &Cluster, args: &[&str]) -> Vec<Value> {
    let ended = cluster.matriarchctl(args).await.unwrap();
    assert_eq!(ended.code, Some(0), "{}", ended.err);
    serde_json::from_str(&ended.out).unwrap()
}

/// Waits until the store has the last line of the node's audit log.
async fn wait_remembered(cluster: &Cluster, node: &ClusterNode) {
    let words = format!("{}: intact, ", node.name);
    let told = until(TIMEOUT, "a whole audit that the store remembers", async || {
        let ended = cluster.matriarchctl(&["audit", "verify", SCOPE, &node.name]).await?;
        let good = ended.code == Some(0)
            && ended.out.contains(&words)
            && ended.out.contains("and the store remembers it");
        Ok(good.then_some(()))
    });
    cluster.explain(told.await).unwrap();
}

#[tokio::test]
async fn the_quarantine_and_the_audit_follow_each_reinitialization() {
    let spec = Spec::generated(2).local(&users()).own("it counts the entries of the quarantine");
    let cluster = Cluster::healthy(spec).await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    shrink(leader).await;
    reinitialize(&cluster, node, leader).await;
    a_quarantined_directory_is_listed_shown_and_audited(&cluster, node).await;
    an_audit_that_was_changed_or_cut_is_found(&cluster, node).await;
    a_refusal_is_in_the_audit(&cluster, node).await;
    repeated_reinitializations_keep_one_old_directory(&cluster, node, leader).await;
    let entry = last(node).await.unwrap();
    cluster.explain(one_person_frees_it(&cluster, node, &entry).await).unwrap();
}

async fn a_quarantined_directory_is_listed_shown_and_audited(cluster: &Cluster, node: &ClusterNode) {
    let list = rows(cluster, &["quarantine", "list", SCOPE, &node.name, "-f", "json"]).await;
    let entry = list.iter().rfind(|row| row["Kind"] == "retired").unwrap();
    assert_eq!((&entry["Member"], &entry["Problem"]), (&json!(node.name), &json!("")));
    let name = entry["Entry"].as_str().unwrap();
    let shown = cluster.matriarchctl(&["quarantine", "show", SCOPE, &node.name, name]).await.unwrap();
    assert_eq!(shown.code, Some(0), "{}", shown.err);
    for words in [&*format!("member: {}", node.name), "has_data: true", "ticket:"] {
        assert!(shown.out.contains(words), "{words:?} in {}", shown.out);
    }
    let strange =
        cluster.matriarchctl(&["quarantine", "show", SCOPE, &node.name, "../../etc"]).await.unwrap();
    assert_eq!(strange.code, Some(1), "{}", strange.out);
    assert!(strange.err.contains("has no entry"), "{}", strange.err);

    let acts = rows(cluster, &["audit", SCOPE, &node.name, "-f", "json"]).await;
    let ends: Vec<&str> = acts.iter().filter_map(|act| act["Outcome"].as_str()).collect();
    let [.., begun, done] = ends[..] else { panic!("two lines at least: {ends:?}") };
    assert_eq!(begun, "begun");
    assert!(done.starts_with("done: it is in ") && done.ends_with(name), "{done}");
    wait_remembered(cluster, node).await;
}

/// A refused request is recorded once, with the reason.
async fn a_refusal_is_in_the_audit(cluster: &Cluster, node: &ClusterNode) {
    let strange = node.data().join("letter.txt");
    std::fs::write(&strange, "not Postgres's").unwrap();
    for _ in 0..2 {
        assert_eq!(node.send("POST", "/reinitialize", &json!({})).await.unwrap().status, 503);
    }
    std::fs::remove_file(&strange).unwrap();
    let acts = rows(cluster, &["audit", SCOPE, &node.name, "-f", "json"]).await;
    let refused = acts.iter().filter(|act| act["Outcome"].as_str().unwrap().contains("letter.txt"));
    assert_eq!(refused.count(), 1);
    wait_remembered(cluster, node).await;
}

/// A changed line and missing lines at the end are detected. Only the store can reveal the latter.
/// The file is not repaired. The node has only one entry, so it frees none, which would add a line.
async fn an_audit_that_was_changed_or_cut_is_found(cluster: &Cluster, node: &ClusterNode) {
    let file = node
        .data()
        .with_file_name(format!("{}.audit", node.data().file_name().and_then(|name| name.to_str()).unwrap()));
    wait_remembered(cluster, node).await;
    let whole = std::fs::read_to_string(&file).unwrap();
    let count = whole.lines().count();
    let verify = async || cluster.matriarchctl(&["audit", "verify", SCOPE, &node.name]).await.unwrap();
    let forged = whole.replacen("an operator", "nobody", 1);
    assert_ne!(forged, whole);
    std::fs::write(&file, &forged).unwrap();
    let told = verify().await;
    assert_eq!(told.code, Some(1), "{}", told.out);
    assert!(told.out.contains("line 1: it was changed after it was written"), "{}", told.out);
    let cut: String = whole.split_inclusive('\n').take(count - 1).collect();
    std::fs::write(&file, &cut).unwrap();
    let told = verify().await;
    assert_eq!(told.code, Some(1), "{}", told.out);
    assert!(told.out.contains("lines are missing at the end"), "{}", told.out);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), cut, "the file is not repaired");
    std::fs::write(&file, &whole).unwrap();
    let told = verify().await;
    assert_eq!(told.code, Some(0), "{}", told.out);
}

/// The entries of one kind in a node's quarantine.
pub async fn entries(node: &ClusterNode, kind: &str) -> anyhow::Result<Vec<String>> {
    let told = node.get("/quarantine").await?.json();
    let rows = told["entries"].as_array().cloned().unwrap_or_default();
    let named = rows.iter().filter(|row| row["kind"] == kind).filter_map(|row| row["entry"].as_str());
    Ok(named.map(str::to_owned).collect())
}

/// The last data directory that was moved aside.
pub async fn last(node: &ClusterNode) -> anyhow::Result<String> {
    until(TIMEOUT, "a directory in the quarantine", async || Ok(entries(node, "retired").await?.pop())).await
}

/// The path of a node's quarantine.
pub fn quarantine(node: &ClusterNode) -> PathBuf {
    node.data().with_extension("quarantine")
}

/// The leader writes rows that no other node has, dies, and is started again. Returns it and the
/// new leader.
pub async fn part(cluster: &Cluster) -> anyhow::Result<(&ClusterNode, &ClusterNode)> {
    let (leader, replicas) = cluster.roles().await?;
    leader.sql("create table diverged (id int); insert into diverged values (1)").await?;
    let mut receivers = Vec::new();
    for replica in &replicas {
        let there = until(TIMEOUT, "the first row on the replica", async || {
            let rows = replica.sql("select id from diverged").await.unwrap_or_default();
            Ok((rows.concat() == ["1"]).then_some(()))
        });
        there.await?;
        receivers.push(replica.cell("select pid from pg_stat_wal_receiver").await?.parse::<i32>()?);
    }
    for pid in &receivers {
        matriarch_chaos::cluster::process::signal(*pid, Signal::STOP);
    }
    leader.sql("insert into diverged values (2), (3)").await?;
    leader.kill();
    for pid in receivers {
        // The walreceiver must not read the data that still waits in its socket.
        matriarch_chaos::cluster::process::signal(pid, Signal::TERM);
        matriarch_chaos::cluster::process::signal(pid, Signal::CONT);
    }
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await?;
    leader.start()?;
    Ok((leader, next))
}

/// Does the same as [`part`]. Then waits until the old leader's directory, or a snapshot of it, is
/// in the quarantine. Returns that entry.
pub async fn diverge<'a>(cluster: &'a Cluster, kind: &str) -> anyhow::Result<(&'a ClusterNode, String)> {
    let (leader, next) = part(cluster).await?;
    let entry = until(TIMEOUT, "the old directory in the quarantine", async || {
        Ok(entries(leader, kind).await.unwrap_or_default().pop())
    });
    let entry = entry.await?;
    cluster.wait_streaming(leader, next, TIMEOUT).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    Ok((leader, entry))
}

/// Runs statements in a copy of the entry, with `matriarch inspect`.
pub async fn inspect(
    cluster: &Cluster,
    node: &ClusterNode,
    entry: &str,
    statements: &[&str],
) -> anyhow::Result<ProgramOutput> {
    let mut command = Command::new(cluster.tools.built.join("matriarch"));
    command.args(["inspect", entry, "--config"]).arg(node.file()).current_dir(&node.dir);
    command.arg("--").arg(cluster.tools.postgres.join("psql")).arg("-AtX");
    command.args(statements.iter().map(|sql| format!("--command={sql}")));
    RunAs::choose()?.apply(&mut command);
    matriarch_chaos::cluster::process::end_of(command, TIMEOUT).await
}

/// Reads the rows that would be lost. The copy takes no writes, cannot read the node's file, and is removed.
pub async fn look_into(cluster: &Cluster, node: &ClusterNode, entry: &str) -> anyhow::Result<()> {
    let statements = [
        "select string_agg(id::text, ' ' order by id) from diverged",
        "insert into diverged values (4)",
        &format!("select pg_read_file('{}')", node.file().display()),
    ];
    let seen = inspect(cluster, node, entry, &statements).await?;
    anyhow::ensure!(seen.out.trim() == "1 2 3", "{seen:?}");
    anyhow::ensure!(seen.err.contains("read-only") && seen.err.contains("Permission denied"), "{seen:?}");
    anyhow::ensure!(!matriarch_config::backup_folder(&node.data()).join("inspect").exists());
    Ok(())
}

/// Deletes an entry with unique data. This needs two different people.
pub async fn two_people_lose_it(cluster: &Cluster, node: &ClusterNode, entry: &str) -> anyhow::Result<()> {
    let folder = quarantine(node).join(entry);
    let purge = ["quarantine", "purge", SCOPE, &node.name, entry, "--reason", "they are not needed"];
    let asked = cluster.matriarchctl_as(ALICE, &purge).await?;
    anyhow::ensure!(asked.code == Some(0) && asked.out.contains("is waiting for approval"), "{asked:?}");
    let ticket = asked.out.split_whitespace().last().unwrap_or_default();
    let agree = ["approvals", "agree", SCOPE, &node.name, ticket, "--force"];
    let own = cluster.matriarchctl_as(ALICE, &agree).await?;
    anyhow::ensure!(own.code == Some(1) && folder.join("ticket.json").exists(), "{own:?}");
    let done = cluster.matriarchctl_as(BOB, &agree).await?;
    anyhow::ensure!(done.code == Some(0) && done.out.contains("bytes are free"), "{done:?}");
    anyhow::ensure!(!folder.exists(), "something of it is left");
    Ok(())
}

/// Deletes an entry whose data others have too. One person confirms it with the words from the
/// node's log.
pub async fn free(cluster: &Cluster, node: &ClusterNode, entry: &str) -> anyhow::Result<ProgramOutput> {
    let shown = |log: &str| log.matches("type the words: ").count();
    let before = shown(&node.log());
    let words = until(TIMEOUT, "the words in the log", async || {
        let log = node.log();
        let last = log.rsplit("type the words: ").next().and_then(|rest| rest.lines().next());
        Ok(last.filter(|_| shown(&log) > before).map(|words| format!("{words}\n")))
    });
    cluster.matriarchctl_answered(ALICE, &["quarantine", "purge", SCOPE, &node.name, entry], words).await
}

/// An entry whose data others have too can be deleted by one person, who must type the right words.
async fn one_person_frees_it(cluster: &Cluster, node: &ClusterNode, entry: &str) -> anyhow::Result<()> {
    let purge = ["quarantine", "purge", SCOPE, &node.name, entry];
    let wrong = async { Ok("amber amber amber\n".to_owned()) };
    let refused = cluster.matriarchctl_answered(ALICE, &purge, wrong).await?;
    anyhow::ensure!(refused.code == Some(1) && refused.err.contains("does not match"), "{refused:?}");
    anyhow::ensure!(entries(node, "retired").await?.iter().any(|found| found == entry));
    let done = free(cluster, node, entry).await?;
    anyhow::ensure!(done.code == Some(0) && done.out.contains("bytes are free"), "{done:?}");
    anyhow::ensure!(!node.dir.join("data.quarantine").join(entry).exists());
    let acts = rows(cluster, &["audit", SCOPE, &node.name, "-f", "json"]).await;
    let told = acts.iter().filter(|act| act["Act"] == "purge" && act["Who"] == "alice");
    let told: Vec<&str> = told.filter_map(|act| act["Outcome"].as_str()).collect();
    anyhow::ensure!(matches!(told[..], ["begun", done] if done.starts_with("done: ")), "{told:?}");
    Ok(())
}

/// Restores an old data directory in place of the current one, and checks that it streams.
pub async fn put_back(cluster: &Cluster, node: &ClusterNode, entry: &str) -> anyhow::Result<()> {
    use std::os::unix::fs::MetadataExt;
    let inode = |path: &Path| std::fs::symlink_metadata(path).map(|found| found.ino());
    let leader = cluster.roles().await?.0;
    let old = inode(&node.dir.join("data.quarantine").join(entry).join("data"))?;
    let restored =
        cluster.matriarchctl(&["quarantine", "restore", SCOPE, &node.name, entry, "--force"]).await?;
    anyhow::ensure!(restored.code == Some(0), "{restored:?}");
    let there = until(TIMEOUT, "the old directory in its place", async || {
        Ok((inode(&node.data()).ok() == Some(old)).then_some(()))
    });
    there.await?;
    leader.sql("create table since (id int); insert into since values (7)").await?;
    cluster.wait_streaming(node, leader, TIMEOUT).await?;
    let row = until(TIMEOUT, "a new row on it", async || {
        Ok((node.sql("select id from since").await.unwrap_or_default().concat() == ["7"]).then_some(()))
    });
    row.await?;
    cluster.wait_healthy(TIMEOUT).await?;
    anyhow::ensure!(inode(&node.data())? == old, "it was cloned anew");
    Ok(())
}

/// Old data directories on a real cluster are read and restored. Only two people can delete one with unique data.
#[tokio::test]
async fn only_authorised_users_restore_or_purge_an_entry() {
    let spec = like_patroni_cached(2)
        .dcs(&json!({"postgresql": {
            "use_pg_rewind": false,
            "remove_data_directory_on_diverged_timelines": true,
        }}))
        .local(&users());
    let cluster = Cluster::healthy(spec.own("it counts the entries of the quarantine")).await.unwrap();
    let whole = async {
        shrink(cluster.roles().await?.0).await;
        let (node, unique) = diverge(&cluster, "retired").await?;
        look_into(&cluster, node, &unique).await?;
        reinitialize(&cluster, node, cluster.roles().await?.0).await;
        put_back(&cluster, node, &last(node).await?).await?;
        old_entries_are_purged_if_other_members_have_their_data(node, &unique).await?;
        two_people_lose_it(&cluster, node, &unique).await
    };
    cluster.explain(whole.await).unwrap();
}

/// After a further reinitialization only the newest old directory is kept, and `list` shows its
/// space.
async fn repeated_reinitializations_keep_one_old_directory(
    cluster: &Cluster,
    node: &ClusterNode,
    leader: &ClusterNode,
) {
    assert_eq!(entries(node, "retired").await.unwrap().len(), 1);
    reinitialize(cluster, node, leader).await;
    let newest = last(node).await.unwrap();
    let alone = until(3 * TIMEOUT, "one old directory", async || {
        Ok((entries(node, "retired").await? == [newest.clone()]).then_some(()))
    });
    cluster.explain(alone.await).unwrap();
    let shown = until(TIMEOUT, "its space in the list", async || {
        let rows = rows(cluster, &["list", "-f", "json"]).await;
        Ok(rows
            .iter()
            .any(|row| row["Member"] == node.name && !row["Old data in MB"].is_null())
            .then_some(()))
    });
    cluster.explain(shown.await).unwrap();
}

/// Entries are deleted after the retention time if others have the same data. Unique data is kept.
async fn old_entries_are_purged_if_other_members_have_their_data(
    node: &ClusterNode,
    unique: &str,
) -> anyhow::Result<()> {
    let covered = last(node).await?;
    anyhow::ensure!(covered != unique, "nothing else was moved aside");
    node.edit(&json!({"matriarch": {"quarantine_retention": 1}}))?;
    node.signal(Signal::HUP);
    // The node checks this once a minute.
    let gone = until(3 * TIMEOUT, "the end of what others have", async || {
        Ok((!entries(node, "retired").await?.contains(&covered)).then_some(()))
    });
    gone.await?;
    anyhow::ensure!(entries(node, "retired").await? == [unique], "what only it had is gone");
    Ok(())
}
