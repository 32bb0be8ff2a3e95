//! The operator's own commands: callbacks, `pre_promote` and `before_stop`. Also tests messages to
//! systemd.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, until};
use rustix::process::Signal;
use serde_json::json;

use crate::common::sentences::RELOADED;
use crate::data_dir_copies::like_patroni_cached;
use crate::{LIKE_PATRONI, ONE};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Writes a script that records its arguments and how many `PATRONI_` variables it sees.
fn script(node: &ClusterNode, name: &str, end: &str) -> String {
    let path = node.dir.join(format!("{name}.sh"));
    let noted = noted_in(node);
    let body = format!(
        "#!/bin/sh\necho \"{name} $* [$(env | grep -c '^PATRONI_')]\" >> {}\n{end}\n",
        noted.display()
    );
    std::fs::write(&path, body).unwrap();
    format!("sh {}", path.display())
}

fn noted_in(node: &ClusterNode) -> PathBuf {
    node.dir.join("noted.txt")
}

fn noted(node: &ClusterNode) -> Vec<String> {
    let text = std::fs::read_to_string(noted_in(node)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Waits until the scripts have recorded exactly these lines, in this order.
async fn wait_noted(cluster: &Cluster, node: &ClusterNode, lines: &[&str]) {
    let seen = until(TIMEOUT, "the operator's commands", async || Ok((noted(node) == lines).then_some(())));
    if let Err(error) = cluster.explain(seen.await) {
        panic!("{error:#}\n{} noted {:#?} instead of {lines:#?}", node.name, noted(node));
    }
}

/// Callbacks get the right names, arguments and roles (P273, P275). `before_stop` runs before the
/// server stops (P216). They do not see the daemon's variables (P118).
#[tokio::test]
async fn callbacks_hear_of_every_start_stop_and_change_of_role() {
    let cluster = Cluster::in_slot(like_patroni_cached(2).own("its members have hooks from their start"))
        .await
        .unwrap();
    let scope = cluster.key("").split('/').nth(2).unwrap().to_owned();
    for node in &cluster.nodes {
        let callback = script(node, "callback", "");
        let all = ["on_start", "on_stop", "on_restart", "on_reload", "on_role_change"];
        let callbacks: serde_json::Map<_, _> =
            all.iter().map(|event| ((*event).to_owned(), json!(callback))).collect();
        let before_stop = script(node, "before_stop", "");
        node.edit(&json!({"postgresql": {"callbacks": callbacks, "before_stop": before_stop}})).unwrap();
    }
    let [n1, n2] = &cluster.nodes[..] else { panic!("two nodes") };
    let lines = |rest: &[&str]| -> Vec<String> {
        rest.iter()
            .map(|line| match line.strip_prefix("callback ") {
                Some(words) => format!("callback {words} {scope} [0]"),
                None => format!("{line}  [0]"),
            })
            .collect()
    };
    let check = async |node: &ClusterNode, rest: &[&str]| {
        let wanted = lines(rest);
        let wanted: Vec<&str> = wanted.iter().map(String::as_str).collect();
        wait_noted(&cluster, node, &wanted).await;
    };
    n1.start().unwrap();
    check(n1, &["callback on_start primary"]).await;
    n2.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    check(n2, &["callback on_start replica"]).await;

    cluster.switch_over(n1, &json!({"leader": "n1", "candidate": "n2"})).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let mut first = vec![
        "callback on_start primary",
        "before_stop",
        "callback on_stop demoted",
        "callback on_role_change replica",
    ];
    check(n1, &first).await;
    check(n2, &["callback on_start replica", "callback on_role_change primary"]).await;

    let answer = n1.send("POST", "/restart", &json!({})).await.unwrap();
    assert_eq!(answer.status, 200, "{}", answer.body);
    first.extend(["before_stop", "callback on_restart replica"]);
    check(n1, &first).await;

    let patch = json!({"postgresql": {"parameters": {"work_mem": "5MB"}}});
    cluster.patch_config_on(n2, &patch).await.unwrap();
    first.push("callback on_reload replica");
    check(n1, &first).await;

    cluster.wait_healthy(TIMEOUT).await.unwrap();
    n1.stop(TIMEOUT).await.unwrap();
    first.extend(["before_stop", "callback on_stop replica"]);
    check(n1, &first).await;
}

/// If `pre_promote` fails, the node is not promoted. It releases the leader key, and another node
/// takes it (P215).
#[tokio::test]
async fn a_failing_pre_promote_leaves_the_lead_to_another() {
    let cluster = LIKE_PATRONI.lend().await.unwrap().without_clients("both standbys must have the same WAL");
    let (leader, standbys) = cluster.roles().await.unwrap();
    let [preferred, other] = standbys[..] else { panic!("two standbys") };
    let refuses = script(preferred, "pre_promote", "echo the old disk is not fenced >&2\nexit 1");
    preferred
        .edit(&json!({"postgresql": {"pre_promote": refuses}, "tags": {"failover_priority": 2}}))
        .unwrap();
    let pre_promote = script(other, "pre_promote", "");
    other.edit(&json!({"postgresql": {"pre_promote": pre_promote}, "tags": {"nofailover": true}})).unwrap();
    for node in standbys {
        node.signal(Signal::HUP);
        cluster.wait_log(node, RELOADED, TIMEOUT).await.unwrap();
    }
    let tagged = until(TIMEOUT, "the tags in the store", async || {
        let members = leader.get("/cluster").await?.body;
        Ok((members.contains("failover_priority") && members.contains("nofailover")).then_some(()))
    });
    cluster.explain(tagged.await).unwrap();
    leader.kill();
    // A preferred node may be too busy to take the leader key first. So the other one may lead only after it
    // has tried.
    let asked =
        until(TIMEOUT, "the preferred node", async || Ok((!noted(preferred).is_empty()).then_some(())));
    cluster.explain(asked.await).unwrap();
    other.edit(&json!({"tags": {"nofailover": null}})).unwrap();
    other.signal(Signal::HUP);
    let leads = until(TIMEOUT, "the other one as the primary", async || {
        Ok((other.code("/primary").await == 200).then_some(()))
    });
    cluster.explain(leads.await).unwrap();
    assert_eq!(noted(other), ["pre_promote  [0]"]);
    cluster
        .wait_log(preferred, "not promoted: postgresql.pre_promote did not succeed", TIMEOUT)
        .await
        .unwrap();
    cluster.wait_log(preferred, "the old disk is not fenced", TIMEOUT).await.unwrap();
    cluster.wait_streaming(preferred, other, TIMEOUT).await.unwrap();
}

/// A service of `Type=notify` tells systemd when it is ready, reloads its file, and stops (P160).
#[tokio::test]
async fn systemd_is_told_of_the_start_a_reload_and_the_end() {
    let cluster = ONE.lend().await.unwrap();
    let node = &cluster.nodes[0];
    node.stop(TIMEOUT).await.unwrap();
    let path = node.dir.join("hooks.socket");
    let systemd = UnixDatagram::bind(&path).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o777)).unwrap();
    systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
    let hear = || {
        let mut text = [0; 200];
        let length = systemd.recv(&mut text).unwrap();
        String::from_utf8(text[..length].to_vec()).unwrap()
    };
    let file = node.file().display().to_string();
    node.start_with(&[file], &[("NOTIFY_SOCKET".to_owned(), path.display().to_string())]).unwrap();
    assert_eq!(hear(), "READY=1");
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    node.signal(Signal::HUP);
    assert!(hear().starts_with("RELOADING=1\nMONOTONIC_USEC="));
    assert_eq!(hear(), "READY=1");
    node.stop(TIMEOUT).await.unwrap();
    assert!(hear().starts_with("STOPPING=1\nEXTEND_TIMEOUT_USEC="));
    // There is no message of another kind: Postgres must not notify systemd itself (P165). A slow stop
    // repeats the last one.
    systemd.set_nonblocking(true).unwrap();
    let mut text = [0; 200];
    while let Ok(length) = systemd.recv(&mut text) {
        assert!(text[..length].starts_with(b"STOPPING=1\n"), "{}", String::from_utf8_lossy(&text[..length]));
    }
}
