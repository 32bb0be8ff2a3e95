//! Opens the status page in a real browser while the cluster fails over, also behind a proxy.

use std::process::Stdio;
use std::time::Duration;
use tokio::task::JoinSet;

use matriarch_chaos::cluster::packages::{self, RequiredProgram};
use matriarch_chaos::cluster::process::{self, Launch};
use matriarch_chaos::cluster::setup::python_with;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use rustix::process::Signal;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use crate::approvals::{ALICE, BOB, EVE, call, users, waiting};
use crate::backups::{self, has_backup, with_backups_on};
use matriarch_chaos::cluster::sql::SqlSession;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a script of this folder with Playwright. Its first argument is the browser.
pub async fn browser(script: &str, args: &[&str]) -> Child {
    let chromium = packages::get("chromium", RequiredProgram::Chromium).unwrap();
    let python = python_with("playwright", "1.66.1").await.unwrap();
    let mut command = Command::new(python);
    command.arg(format!("{}/tests/clusters/{script}", env!("CARGO_MANIFEST_DIR"))).arg(chromium).args(args);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true).spawn().unwrap()
}

/// Starts HAProxy with one correct path to the page, and three that are not. Returns its address.
async fn proxy(cluster: &Cluster, node: &ClusterNode) -> String {
    let (at, dir) = (std::net::SocketAddr::from((cluster.net().address(5), 8080)), cluster.dir());
    let settings = format!(
        "defaults\n mode http\n timeout connect 10s\n timeout client 1m\n timeout server 1m\n\
         listen page\n bind {at}\n\
         \x20http-request return status 404 if {{ path /only-page/overview }}\n\
         \x20http-request redirect location /sign-in if {{ path /session/overview }}\n\
         \x20http-request replace-path ^/(removed|only-page|session)/?(.*) /\\2\n\
         \x20server member {}\n",
        node.rest
    );
    let file = dir.join("proxy.cfg");
    std::fs::write(&file, settings).unwrap();
    let args = ["-db".to_owned(), "-f".to_owned(), file.display().to_string()];
    let (program, log, user) = (&cluster.tools.haproxy, dir.join("proxy.log"), RunAs::choose().unwrap());
    // The reaper of the cluster ends it.
    drop(process::spawn(&Launch { program, args: &args, env: &[], dir, log: &log, user: &user }).unwrap());
    let answers = until(TIMEOUT, "the proxy", async || {
        matriarch_chaos::cluster::http::get(at, "/liveness").await.map(Some)
    });
    answers.await.unwrap();
    format!("http://{at}/")
}

/// Does what the script asks for. `here` serves the page.
async fn obey(
    cluster: &Cluster,
    first: &ClusterNode,
    here: &ClusterNode,
    wanted: &str,
    held: &mut JoinSet<()>,
) {
    let repository = cluster.dir().join("backups");
    match wanted {
        "block twelve updates" => {
            first.sql("create table t (id int)").await.unwrap();
            let older = std::iter::repeat_n("begin; select txid_current()", 5);
            let blocked = std::iter::repeat_n("update t set id = 1", 12);
            for sql in older.chain(["begin; alter table t add later int"]).chain(blocked) {
                let session = SqlSession::open(first.postgres, TIMEOUT).await.unwrap();
                let is_blocked = sql.starts_with("update");
                if !is_blocked {
                    session.rows(sql, TIMEOUT).await.unwrap();
                }
                held.spawn(async move {
                    if is_blocked {
                        drop(session.rows(sql, TIMEOUT).await);
                    }
                    std::future::pending::<()>().await;
                });
            }
        }
        "end those sessions" => held.shutdown().await,
        "let this standby lag" => {
            here.sql("select pg_wal_replay_pause()").await.unwrap();
            first.sql("select pg_logical_emit_message(true, '', repeat('x', 3000000))").await.unwrap();
        }
        "resume its replay" => drop(here.sql("select pg_wal_replay_resume()").await.unwrap()),
        "damage the backup" => {
            let label = has_backup(cluster, first).await["backups"][0]["label"].as_str().unwrap().to_owned();
            std::fs::remove_file(repository.join("backup/demo").join(label).join("bundle/1")).unwrap();
            backups::refused(cluster, &["backup", "verify"], "repair or expire").await;
        }
        "make the repository unreadable" => {
            for file in ["backup.info", "backup.info.copy"] {
                std::fs::write(repository.join("backup/demo").join(file), "garbage").unwrap();
            }
        }
        "kill the leader" => first.kill(),
        "start the old leader" => {
            first.start().unwrap();
            let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
            leader.sql("create unlogged table cache as select 1").await.unwrap();
        }
        "wait until all are healthy" => drop(cluster.wait_healthy(TIMEOUT).await.unwrap()),
        "request an approval" => drop(waiting(here, ALICE, "unprotect").await),
        "write HTML into the store" => {
            // Two members, because the page does not show the state of one whose address does not answer.
            let link = json!({"role": "replica", "api_url": "javascript://x/%0Aalert(1)"});
            let state = json!({"role": "replica", "state": "<img src=x onerror=alert(1)>"});
            for (key, record) in [("members/link", link), ("members/state", state)] {
                cluster.store.put(&cluster.key(key), &record.to_string()).await.unwrap();
            }
        }
        "change the password" => {
            let password = matriarch_api::identity::hash("another password").unwrap().to_string();
            here.edit(&json!({"matriarch": {"users": {"bob": {"password": password}}}})).unwrap();
            here.signal(Signal::HUP);
            let refused = until(TIMEOUT, "the new password", async || {
                Ok((call(here, BOB, "GET", "/login", &json!({})).await.0 == 401).then_some(()))
            });
            refused.await.unwrap();
        }
        "kill this member" => here.kill(),
        other => panic!("the script asks for: {other}"),
    }
}

#[tokio::test]
async fn the_page_follows_a_failover_operates_and_tells_what_is_wrong() {
    let spec = Spec::generated(3).local(&users()).dcs(&json!({"matriarch": {"deletion_protection": true}}));
    let (cluster, _) = with_backups_on(spec).await;
    let (leader, replicas) = cluster.roles().await.unwrap();
    let here = replicas[0];
    let (url, proxy) = (format!("http://{}/", here.rest), proxy(&cluster, here).await);
    let mut person =
        browser("status_page.py", &[&url, &proxy, &leader.name, BOB.0, BOB.1, EVE.0, EVE.1]).await;
    let mut lines = BufReader::new(person.stdout.take().unwrap()).lines();
    let (mut done, mut errors) = (person.stdin.take().unwrap(), person.stderr.take().unwrap());
    let played = async {
        let mut held = JoinSet::new();
        while let Some(wanted) = lines.next_line().await.unwrap() {
            obey(&cluster, leader, here, &wanted, &mut held).await;
            done.write_all(b"\n").await.unwrap();
        }
        let mut text = String::new();
        errors.read_to_string(&mut text).await.unwrap();
        (person.wait().await.unwrap(), text)
    };
    let (status, text) = tokio::time::timeout(TIMEOUT * 4, played).await.unwrap();
    assert!(status.success(), "{text}");
}
