//! Events reach the operator's command and webhook: a failover with its reason, also if the daemon
//! is killed before the event was sent, and what waits for a person.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::approvals::{ALICE, BOB, call, users, waiting};
use crate::common::sentences::RELOADED;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Writes a command that appends each event to a file. While the file `refuse` exists, it fails.
pub fn listen(node: &ClusterNode) {
    let (script, dir) = (node.dir.join("event.sh"), node.dir.display());
    let body = format!(
        "#!/bin/sh\nif [ -e {dir}/refuse ]; then echo the mail server is down >&2; exit 1; fi\ncat >> {dir}/events\n"
    );
    std::fs::write(&script, body).unwrap();
    let command = format!("sh {}", script.display());
    node.edit(&json!({"matriarch": {"event_command": command}})).unwrap();
}

/// Returns the line of the book that sets `event_command` with this program.
fn example(program: &str) -> String {
    let page = include_str!("../../../docs/src/operate/monitoring.md");
    let lines = page.lines().filter_map(|line| line.trim().strip_prefix("event_command: "));
    lines.filter(|line| line.contains(program)).collect()
}

fn events(node: &ClusterNode) -> Vec<Value> {
    let text = std::fs::read_to_string(node.dir.join("events")).unwrap_or_default();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Waits for the first event of this kind from a node.
pub async fn event(cluster: &Cluster, node: &ClusterNode, kind: &str) -> Value {
    let found =
        until(TIMEOUT, kind, async || Ok(events(node).into_iter().find(|event| event["event"] == kind)));
    cluster.explain(found.await).unwrap()
}

#[tokio::test]
async fn events_reach_the_webhook_and_the_command() {
    let spec = Spec::like_patroni(3).local(&users()).own("its members send events from their start");
    let cluster = Cluster::in_slot(spec).await.unwrap();
    a_webhook_gets_what_waits_for_a_person_and_a_switchover(&cluster).await;
    a_failover_is_told_although_the_daemon_is_killed_before_it_could(&cluster).await;
}

async fn a_failover_is_told_although_the_daemon_is_killed_before_it_could(cluster: &Cluster) {
    let first = cluster.wait_healthy(TIMEOUT).await.unwrap();
    for node in cluster.others(first) {
        let reloads = || node.log().matches(RELOADED).count();
        let before = reloads();
        listen(node);
        node.edit(&json!({"matriarch": {"event_webhook": null}})).unwrap();
        node.signal(Signal::HUP);
        let has_reloaded = async || Ok((reloads() > before).then_some(()));
        cluster.explain(until(TIMEOUT, "the new command", has_reloaded).await).unwrap();
    }
    cluster.nodes.iter().for_each(|node| std::fs::write(node.dir.join("refuse"), "").unwrap());
    first.kill();
    let second = cluster.wait_leader(&[&first.name], TIMEOUT).await.unwrap();
    cluster.wait_log(second, "the mail server is down", TIMEOUT).await.unwrap();
    // After a slow failover, the event that has failed first is `no_writes`.
    let queue = second.data().with_extension("events");
    let is_saved = async || Ok(std::fs::read_to_string(&queue)?.contains(r#""failover""#).then_some(()));
    cluster.explain(until(TIMEOUT, "the saved event", is_saved).await).unwrap();
    second.kill_coordinator();
    std::fs::remove_file(second.dir.join("refuse")).unwrap();
    second.start().unwrap();

    let told = event(cluster, second, "failover").await;
    assert_eq!((&told["from"], &told["to"]), (&json!(first.name), &json!(second.name)), "{told}");
    let reason = told["reason"].as_str().unwrap();
    assert!(reason.contains("lease of") && reason.contains("ran out"), "{told}");
    // The lease of the dead leader had to run out first.
    let seconds = told["seconds"].as_f64().unwrap();
    assert!(seconds >= cluster.ttl().as_secs_f64() && seconds < TIMEOUT.as_secs_f64(), "{told}");
    assert!(told["text"].as_str().unwrap().contains(reason), "{told}");
    // The third node leads if the second one was away for too long.
    let lost = until(TIMEOUT, "the lost member", async || {
        std::fs::remove_file(cluster.others(first)[0].dir.join("refuse")).ok();
        std::fs::remove_file(cluster.others(first)[1].dir.join("refuse")).ok();
        let all = cluster.others(first).into_iter().flat_map(events);
        Ok(all
            .into_iter()
            .find(|event| event["event"] == "member_lost" && event["about"] == json!(first.name)))
    });
    cluster.explain(lost.await).unwrap();
}

/// Answers with an error to the first request, and passes on the bodies of all.
async fn receive(listener: TcpListener, bodies: mpsc::UnboundedSender<Value>) {
    let mut code = "503 Service Unavailable";
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut text = String::new();
        let body = loop {
            let mut piece = [0; 4096];
            let count = stream.read(&mut piece).await.unwrap();
            text.push_str(std::str::from_utf8(&piece[..count]).unwrap());
            let body = text.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str(body).ok());
            if body.is_some() || count == 0 {
                break body;
            }
        };
        assert!(!text.to_lowercase().contains("authorization"), "{text}");
        let answer = format!("HTTP/1.1 {code}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        stream.write_all(answer.as_bytes()).await.unwrap();
        code = "200 OK";
        bodies.send(body.unwrap()).unwrap();
    }
}

/// Starts the nodes.
async fn a_webhook_gets_what_waits_for_a_person_and_a_switchover(cluster: &Cluster) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (bodies, mut received) = mpsc::unbounded_channel();
    let mut receiver = JoinSet::new();
    receiver.spawn(receive(listener, bodies));
    let url = format!("http://{address}/hooks/secret");
    // The first node sends mails, and the second one uses the chat of the book.
    let mail = cluster.nodes[0].dir.join("mail");
    std::fs::write(&mail, format!("#!/bin/sh\n(echo \"$*\"; cat) >> {}.txt\n", mail.display())).unwrap();
    std::fs::set_permissions(&mail, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mails = example("mail -s").replace("mail -s", &format!("{} -s", mail.display()));
    let chats = example("curl").replace("https://chat.example.com/hooks/KEY", &url);
    for (node, command) in cluster.nodes.iter().zip([mails, chats]) {
        node.edit(&json!({"matriarch": {"event_command": command, "event_webhook": url}})).unwrap();
    }
    listen(&cluster.nodes[2]);
    cluster.nodes[0].start().unwrap();
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    cluster.nodes[1..].iter().for_each(|node| node.start().unwrap());
    let first = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let mut find = async |is: &dyn Fn(&Value) -> bool| {
        let wait = async {
            loop {
                let event = received.recv().await.unwrap();
                if is(&event) {
                    return event;
                }
            }
        };
        cluster.explain(tokio::time::timeout(TIMEOUT, wait).await.map_err(Into::into)).unwrap()
    };
    let is = |kind: &'static str| move |event: &Value| event["event"] == kind;
    let joined = find(&is("member_joined")).await;
    assert_eq!(find(&is("member_joined")).await, joined, "the first try was refused");

    let request = waiting(first, ALICE, "unprotect").await;
    let told = find(&is("approval_waits")).await;
    assert_eq!((&told["ticket"], &told["by"]), (&request["ticket"], &json!("alice")), "{told}");
    let mailed = until(TIMEOUT, "a mail", async || {
        let text = std::fs::read_to_string(mail.with_extension("txt"))?;
        let subject = format!("-s {} approval_waits dba@example.com\n", told["cluster"].as_str().unwrap());
        Ok((text.contains(&subject) && text.contains(told["text"].as_str().unwrap())).then_some(()))
    });
    cluster.explain(mailed.await).unwrap();

    let repository = json!({"backup": {"repository": "/no/such/place"}});
    let (code, text) = call(first, BOB, "PATCH", "/config", &repository).await;
    assert_eq!(code, 200, "{text}");
    let failed = until(TIMEOUT, "a refused backup", async || {
        let answer = first.send("POST", "/backups", &json!({"work": "check"})).await?;
        Ok((answer.status == 202).then_some(()))
    });
    cluster.explain(failed.await).unwrap();
    let told = find(&is("backup_failed")).await;
    assert!(!told["reason"].as_str().unwrap().is_empty(), "{told}");

    let second = cluster.others(first)[0];
    let asked = json!({"leader": first.name, "candidate": second.name});
    let answer = first.send("POST", "/switchover", &asked).await.unwrap();
    assert_eq!(answer.status, 200, "{}", answer.body);
    let told = find(&is("switchover")).await;
    assert_eq!((&told["from"], &told["to"]), (&json!(first.name), &json!(second.name)), "{told}");
    assert_eq!(told["reason"], "an operator asked for it", "{told}");
    let short = json!({"text": told["text"]});
    find(&|body| *body == short).await;
}
