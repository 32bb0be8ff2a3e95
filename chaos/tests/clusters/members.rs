//! `member add`, `join` and `member remove` refuse bad input. `pages/planned_work.py` lets a new member lead.

use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::process::{end_after, run};
use serde_json::Value;

use crate::backups::{done, refused};
use crate::tls::{generated, start};

const TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test]
async fn a_token_works_once_and_only_a_spare_member_is_removed() {
    let cluster = generated().await;
    let leader = start(&cluster).await;
    let (lost, needed) = (cluster.others(leader)[0], cluster.others(leader)[1]);
    let (free, taken) = (cluster.net().address(9).to_string(), lost.postgres.ip().to_string());
    refused(&cluster, &["member", "add", &lost.name, &free], "is already a member").await;
    refused(&cluster, &["member", "add", "n4", &taken], "is already the address").await;
    refused(&cluster, &["member", "add", "n4", &lost.name], "is already the address").await;
    refused(&cluster, &["member", "add", "n4", "127.0.0.999"], "is not an IP address").await;
    refused(&cluster, &["member", "add", "n 4", &free], "contains a space").await;
    refused(&cluster, &["member", "add", "witness", &free], "store add").await;
    let added = cluster.matriarchctl(&["member", "add", "n4", &free, "-f", "json"]).await.unwrap();
    let added: Value = serde_json::from_str(&added.out).unwrap();
    for (name, works) in [("n4.yml", true), ("again.yml", false)] {
        let (mut join, file) = (Command::new(cluster.binary("matriarch")), cluster.dir().join(name));
        join.arg("join").args(["url", "token"].map(|key| added["result"][key].as_str().unwrap())).arg(&file);
        let ended = end_after(join, TIMEOUT, async { Ok(String::new()) }).await.unwrap();
        assert_eq!(file.exists(), works, "{}", ended.err);
    }

    let is_logged = async || {
        let logs: String = cluster.nodes.iter().map(|node| node.whole_log()).collect();
        let address =
            logs.split_once(" has used the token for n4").and_then(|(start, _)| start.rsplit(' ').next());
        Ok(address.and_then(|address| address.parse::<std::net::IpAddr>().ok()))
    };
    cluster.explain(matriarch_chaos::until(TIMEOUT, "the address in the log", is_logged).await).unwrap();

    refused(&cluster, &["member", "remove", &leader.name, "--force"], "is the leader").await;
    lost.kill();
    let slots = "select string_agg(slot_name, ',') from pg_replication_slots";
    let is_gone =
        async || Ok((!leader.get("/cluster").await?.json().to_string().contains(&taken)).then_some(()));
    matriarch_chaos::until(TIMEOUT, "the end of its record", is_gone).await.unwrap();
    refused(&cluster, &["member", "remove", &needed.name, "--force"], "not a majority").await;
    done(&cluster, &["member", "remove", &lost.name, "--force"]).await;
    for name in ["superuser", "replication", "restapi", "raft"] {
        let [known, of_leader, of_other] = [lost, leader, needed]
            .map(|node| matriarch_chaos::cluster::passwords::read(&node.dir, name).unwrap());
        assert!(known != of_leader && of_leader == of_other, "{name}");
    }
    for node in [leader, needed] {
        let keys: Value =
            serde_json::from_slice(&std::fs::read(node.data().with_extension("key")).unwrap()).unwrap();
        let is_listed = |member: &matriarch_chaos::ClusterNode| keys["members"].get(&member.name).is_some();
        assert_eq!([leader, lost].map(is_listed), [true, false], "{}", node.name);
    }
    let target = format!("host={} dbname=postgres", leader.postgres.ip());
    let is_dropped =
        async || Ok((crate::tls::psql(&cluster, &target, slots).await? == needed.name).then_some(()));
    cluster.explain(matriarch_chaos::until(TIMEOUT, "the end of its slot", is_dropped).await).unwrap();
    let mut voters = Command::new(cluster.binary("matriarchctl"));
    voters.arg("-c").arg(leader.file()).args(["store", "members"]);
    assert!(!run(voters, TIMEOUT).await.unwrap().contains(&taken));
}
