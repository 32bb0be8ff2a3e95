//! Clients behind PgBouncer when the primary changes: they wait and get no error.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use matriarch_chaos::cluster::pgbouncer::{PgBouncer, section};
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::workload::applications::{ApplicationKind, Applications};
use matriarch_chaos::{Cluster, ClusterNode, Spec, StandingCluster, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::common::sentences::{POOL_ROUTED, RELOADED};
use crate::{LIKE_PATRONI, ONE};

pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit of one statement. It is longer than any pause here.
pub const STATEMENT: Duration = Duration::from_secs(50);

/// The tests leave files of PgBouncer in its folders.
pub static CLUSTER: StandingCluster = StandingCluster::new(|| Spec::generated(3));

/// The applications of these tests, one of each kind at each address.
struct PooledClients(Applications);

impl PooledClients {
    async fn start(leader: &ClusterNode, servers: &[SocketAddr]) -> Self {
        Self(Applications::start(leader, servers, 1).await.unwrap())
    }

    /// Waits for new confirmed commits.
    async fn work(&self) {
        self.0.work().await.unwrap();
    }

    /// Stops all clients. Returns their errors, after a check that no row is missing.
    async fn end(self, cluster: &Cluster) -> Vec<String> {
        let seen = self.0.end().await;
        let leader = cluster.roles().await.unwrap().0;
        let rows = leader.sql("select id from orders").await.unwrap();
        let rows: BTreeSet<i64> = rows.iter().flatten().map(|id| id.parse().unwrap()).collect();
        println!("{} rows, longest wait {:?}", seen.acked.len(), seen.longest);
        let lost: Vec<_> = seen.acked.difference(&rows).collect();
        assert!(lost.is_empty(), "confirmed rows are missing: {lost:?}");
        seen.failed
    }
}

/// An address of the cluster's network at which nothing listens.
pub fn vacant(cluster: &Cluster) -> Ipv4Addr {
    cluster.net().address(29)
}

/// Writes the section `pgbouncer` into each node's file, and waits until the leader has told these
/// PgBouncers its address.
pub async fn configure(cluster: &Cluster, sections: &[Value], bouncers: &[&PgBouncer]) {
    let (leader, _) = cluster.roles().await.unwrap();
    for (node, section) in cluster.nodes.iter().zip(sections.iter().cycle()) {
        node.edit(&json!({"pgbouncer": null})).unwrap();
        node.edit(&json!({"pgbouncer": section})).unwrap();
        node.signal(Signal::HUP);
    }
    for bouncer in bouncers {
        let told = format!("PgBouncer at {} routes its clients to {}", bouncer.address, leader.postgres);
        cluster.wait_log(leader, &told, TIMEOUT).await.unwrap();
    }
}

/// Replaces a daemon that has started with the section `pgbouncer`. The harness would restart its Postgres too.
async fn restart_without_pgbouncer(cluster: &Cluster, node: &ClusterNode) {
    node.edit(&json!({"pgbouncer": null})).unwrap();
    node.hand_over(TIMEOUT).await.unwrap();
    node.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}

/// Returns the status and the text of the answer.
async fn switch_over(cluster: &Cluster) -> (u16, String) {
    // With 412 no candidate was able to answer in time.
    let answered = until(TIMEOUT, "an answer of a candidate", async || {
        let (leader, _) = cluster.roles().await?;
        let answer = leader.send("POST", "/switchover", &json!({"leader": leader.name})).await?;
        Ok((answer.status != 412).then_some((answer.status, answer.body)))
    });
    cluster.explain(answered.await).unwrap()
}

/// Two PgBouncers, and a third that is not there. Switchovers and a restart of the primary fail no
/// statement. After a crash, the clients go on at once and not after PgBouncer's delay of 15 s.
#[tokio::test]
async fn switchovers_and_restarts_fail_no_statement() {
    let cluster = CLUSTER.lend().await.unwrap();
    let one = PgBouncer::start(&cluster, 0, None, "").await.unwrap();
    let two = PgBouncer::start(&cluster, 1, None, "").await.unwrap();
    let missing = SocketAddr::from((vacant(&cluster), 5432));
    let section = section(&cluster, &[one.address, missing, two.address]);
    configure(&cluster, &[section], &[&one, &two]).await;
    let clients = PooledClients::start(cluster.roles().await.unwrap().0, &[one.address, two.address]).await;
    for _ in 0..2 {
        let (status, text) = switch_over(&cluster).await;
        assert_eq!(status, 200, "{text}");
        assert!(text.contains(&format!("cannot route the clients of PgBouncer at {missing}")), "{text}");
        clients.work().await;
        cluster.wait_healthy(TIMEOUT).await.unwrap();
    }
    let (leader, _) = cluster.roles().await.unwrap();
    assert_eq!(leader.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
    clients.work().await;
    assert_eq!(clients.end(&cluster).await, Vec::<String>::new());

    let clients = PooledClients::start(leader, &[one.address]).await;
    cluster.roles().await.unwrap().0.kill_postmaster();
    clients.work().await;
    // Each client had at most one statement under way. The next one may meet another connection of
    // PgBouncer to the dead server.
    let failed = clients.end(&cluster).await;
    assert!(failed.len() <= 2 * ApplicationKind::ALL.len(), "{failed:#?}");
}

/// A pause would cancel this login, and PgBouncer would disconnect clients after the pause because of that
/// (chaos/findings/pgbouncer-login-in-a-pause.sh). So the old primary must still serve the client that caused the
/// login.
#[tokio::test]
async fn the_pause_waits_for_a_login_to_the_server() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let hold = leader.dir.join("hold");
    let wait = format!("sh -c 'touch {0}; while [ -e {0} ]; do sleep 0.02; done'", hold.display());
    leader.edit(&json!({"postgresql": {"before_stop": wait}})).unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, None, "").await.unwrap();
    configure(&cluster, &[section(&cluster, &[bouncer.address])], &[&bouncer]).await;
    let (client, console) = (SqlSession::open(bouncer.address, STATEMENT).await, bouncer.console().await);
    let (client, console) = (client.unwrap(), console.unwrap());
    let server = SqlSession::open(leader.postgres, STATEMENT).await.unwrap();
    let delay_logins = async |delay: &str| {
        server.rows(&format!("alter system set pre_auth_delay = '{delay}'"), STATEMENT).await.unwrap();
        server.rows("select pg_reload_conf()", STATEMENT).await.unwrap();
        let is_set =
            async || Ok((server.rows("show pre_auth_delay", STATEMENT).await? == [[delay]]).then_some(()));
        until(TIMEOUT, "the new pre_auth_delay", is_set).await.unwrap();
    };
    let pool_has = async |column: &str, count: &str| {
        let has =
            async || Ok((console.column("SHOW POOLS", "postgres", column).await? == count).then_some(()));
        until(TIMEOUT, column, has).await.unwrap();
    };
    let slow_login = async {
        until(TIMEOUT, "before_stop", async || Ok(hold.exists().then_some(()))).await.unwrap();
        console.run("RECONNECT postgres").await.unwrap();
        pool_has("sv_idle", "0").await;
        delay_logins("1s").await;
        let go_on = async {
            pool_has("sv_login", "1").await;
            delay_logins("0").await;
            std::fs::remove_file(&hold).unwrap();
        };
        tokio::join!(client.rows("select host(inet_server_addr())", STATEMENT), go_on).0.unwrap()
    };
    let ((status, text), served_by) = tokio::join!(switch_over(&cluster), slow_login);
    assert_eq!(status, 200, "{text}");
    assert_eq!(served_by, [[leader.postgres.ip().to_string()]]);
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.sql("alter system reset pre_auth_delay").await.unwrap();
    leader.sql("select pg_reload_conf()").await.unwrap();
}

/// Opens a transaction through PgBouncer, which keeps a switchover waiting.
async fn hold_open(bouncer: &PgBouncer) -> SqlSession {
    let session = SqlSession::open(bouncer.address, STATEMENT).await.unwrap();
    session.rows("begin; select txid_current()", STATEMENT).await.unwrap();
    session
}

/// The daemon of the leader dies after it has paused PgBouncer. The next leader ends the pause, with
/// its own address. The clients have waited, and nothing has failed.
#[tokio::test]
async fn another_member_ends_the_pause_of_a_dead_daemon() {
    // Without remote fencing, Postgres outlives its daemon.
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, None, "").await.unwrap();
    configure(&cluster, &[section(&cluster, &[bouncer.address])], &[&bouncer]).await;
    let (leader, _) = cluster.roles().await.unwrap();
    let clients = PooledClients::start(leader, &[bouncer.address]).await;
    let open = hold_open(&bouncer).await;
    let (body, mut asked) = (json!({"leader": leader.name}), JoinSet::new());
    let (rest, began) = (leader.rest, Moment::now());
    let client = leader.client();
    asked.spawn(async move {
        // The daemon dies before it can answer.
        let _ = client.request(rest, "POST", "/switchover", Some(&body.to_string()), TIMEOUT).await;
    });
    let paused = until(TIMEOUT, "the pause", async || Ok(bouncer.is_paused().await?.then_some(())));
    cluster.explain(paused.await).unwrap();
    let delay = Moment::now().since(began);
    assert!(delay >= Duration::from_secs(1), "clients were paused behind a long transaction after {delay:?}");
    leader.kill_coordinator();
    open.rows("commit", STATEMENT).await.unwrap();
    clients.work().await;
    assert_ne!(cluster.roles().await.unwrap().0.name, leader.name);
    assert!(!bouncer.is_paused().await.unwrap());
    assert_eq!(clients.end(&cluster).await, Vec::<String>::new());
}

/// A transaction never ends. With `give_up` the switchover does not take place, otherwise only this
/// transaction fails. In both cases the other clients wait for `transaction_timeout`.
#[tokio::test]
async fn an_endless_transaction_holds_up_clients_for_the_configured_time() {
    let cluster = CLUSTER.lend().await.unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, None, "").await.unwrap();
    let mut section = section(&cluster, &[bouncer.address]);
    section["transaction_timeout"] = json!(1);
    section["on_transaction_timeout"] = json!("give_up");
    configure(&cluster, &[section.clone()], &[&bouncer]).await;
    let (leader, _) = cluster.roles().await.unwrap();
    let clients = PooledClients::start(leader, &[bouncer.address]).await;
    let open = hold_open(&bouncer).await;

    assert_eq!(switch_over(&cluster).await.0, 503);
    clients.work().await;
    let refused = cluster.matriarchctl(&["switchover", "--force"]).await.unwrap();
    assert!(refused.err.contains("were still open") || refused.err.contains("412"), "{refused:?}");
    cluster
        .wait_log(leader, "transactions of PgBouncer's clients were still open after 1s", TIMEOUT)
        .await
        .unwrap();
    clients.work().await;
    assert_eq!(cluster.roles().await.unwrap().0.name, leader.name);
    assert_eq!(leader.send("POST", "/restart", &json!({})).await.unwrap().status, 503);
    clients.work().await;
    open.rows("select 1", STATEMENT).await.unwrap();

    section["on_transaction_timeout"] = json!("continue");
    configure(&cluster, &[section], &[]).await;
    let reloaded = async || Ok((leader.log().matches(RELOADED).count() >= 2).then_some(()));
    until(TIMEOUT, "the new settings", reloaded).await.unwrap();
    assert_eq!(switch_over(&cluster).await.0, 200);
    clients.work().await;
    open.rows("commit", STATEMENT).await.unwrap_err();
    assert_eq!(clients.end(&cluster).await, Vec::<String>::new());
}

/// Without `databases`, all databases are paused. The new leader cannot log in, so another member ends the
/// pause. PgBouncer 1.18 does not show a pause of all databases.
#[tokio::test]
async fn another_member_ends_a_pause_of_all_databases() {
    let cluster = CLUSTER.lend().await.unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, None, "").await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let candidate = replicas[0];
    let of_node = |node: &ClusterNode| {
        let mut section = section(&cluster, &[bouncer.address]);
        (section["databases"], section["pause_timeout"]) = (Value::Null, json!(8));
        if node.name == candidate.name {
            section["password"] = json!("wrong");
        }
        section
    };
    configure(&cluster, &cluster.nodes.iter().map(of_node).collect::<Vec<_>>(), &[&bouncer]).await;
    cluster.wait_log(candidate, "no connection to its console", TIMEOUT).await.unwrap();
    cluster.switch_over(leader, &json!({"leader": leader.name, "candidate": candidate.name})).await.unwrap();
    wait_for_server(&cluster, &bouncer, candidate).await;
}

/// Each step has a PgBouncer with another address.
#[tokio::test]
async fn pgbouncer_is_led_to_a_primary_that_stays() {
    let cluster = CLUSTER.lend().await.unwrap();
    the_program_on_its_host_ends_a_pause_that_no_member_ends(&cluster).await;
    a_restarted_pgbouncer_gets_the_address_again(&cluster).await;
    a_database_for_reads_may_lead_to_a_replica(&cluster).await;
}

/// A restarted PgBouncer has the address of its first file again, which may be that of no member.
async fn a_restarted_pgbouncer_gets_the_address_again(cluster: &Cluster) {
    let mut bouncer = PgBouncer::start(cluster, 0, None, "").await.unwrap();
    configure(cluster, &[section(cluster, &[bouncer.address])], &[&bouncer]).await;
    let first_file = cluster.dir().join("pgbouncer/first.ini");
    for databases in [String::new(), format!("postgres = host={} port=1", vacant(cluster))] {
        std::fs::write(&first_file, format!("[databases]\n{databases}\n")).unwrap();
        drop(bouncer);
        bouncer = PgBouncer::start(cluster, 0, Some(&first_file), "").await.unwrap();
        wait_for_server(cluster, &bouncer, cluster.roles().await.unwrap().0).await;
    }
}

/// Without a pause, `RECONNECT` can disconnect clients (chaos/findings/pgbouncer-reconnect-during-login.sh). So new
/// settings and a new daemon beside the same primary must leave PgBouncer's connections alone.
#[tokio::test]
async fn pgbouncer_keeps_its_connections_while_the_primary_stays() {
    // With TLS, PgBouncer 1.18 renews them at each `RELOAD` (chaos/findings/pgbouncer-reload-with-tls.sh).
    let cluster = LIKE_PATRONI.lend().await.unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, None, "server_tls_sslmode = disable").await.unwrap();
    let (leader, _) = cluster.roles().await.unwrap();
    let mut section = section(&cluster, &[bouncer.address]);
    configure(&cluster, &[section.clone()], &[&bouncer]).await;
    let client = SqlSession::open(bouncer.address, STATEMENT).await.unwrap();
    let backend = async || client.rows("select pg_backend_pid()", STATEMENT).await.unwrap();
    let wait_until_told = async |times: usize| {
        let told = async || Ok((leader.log().matches(POOL_ROUTED).count() >= times).then_some(()));
        cluster.explain(until(TIMEOUT, "the address in PgBouncer", told).await).unwrap();
    };
    let first = backend().await;

    section["pause_timeout"] = json!(50);
    configure(&cluster, &[section], &[]).await;
    wait_until_told(2).await;
    assert_eq!(backend().await, first, "after a reload");

    leader.hand_over(TIMEOUT).await.unwrap();
    leader.start().unwrap();
    wait_until_told(3).await;
    assert_eq!(backend().await, first, "after a restart of the daemon");
    restart_without_pgbouncer(&cluster, leader).await;
}

/// PgBouncer's address for the primary is a relay, which follows it late, as a Service does.
#[tokio::test]
async fn the_leader_checks_where_a_constant_address_leads() {
    let cluster = CLUSTER.lend().await.unwrap();
    let (old, standbys) = cluster.roles().await.unwrap();
    let service = TcpListener::bind((cluster.net().address(28), 5432)).await.unwrap();
    let file = cluster.dir().join("service.ini");
    std::fs::write(&file, format!("[databases]\npostgres = host={} port=5432\n", cluster.net().address(28)))
        .unwrap();
    let (route, mut relay) = (watch::Sender::new(old.postgres), JoinSet::new());
    let target = route.subscribe();
    relay.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut client, _)) = service.accept().await {
            let target = *target.borrow();
            connections.spawn(async move {
                copy_bidirectional(&mut client, &mut TcpStream::connect(target).await?).await
            });
        }
    });
    let bouncer = PgBouncer::start(&cluster, 0, Some(&file), "").await.unwrap();
    let mut section = section(&cluster, &[bouncer.address]);
    section.as_object_mut().unwrap().remove("config_file");
    configure(&cluster, &[section], &[&bouncer]).await;

    let (clients, new) = (PooledClients::start(old, &[bouncer.address]).await, standbys[0]);
    cluster.wait_log(new, "this member can check the address", TIMEOUT).await.unwrap();
    cluster.switch_over(old, &json!({"leader": old.name, "candidate": new.name})).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    route.send_replace(new.postgres);
    clients.work().await;
    assert_eq!(clients.end(&cluster).await, Vec::<String>::new(), "they wait until the address has moved");

    // Only PgBouncer arrives at a standby.
    route.send_replace(old.postgres);
    bouncer.console().await.unwrap().run("RECONNECT").await.unwrap();
    wait_for_server(&cluster, &bouncer, old).await;
    route.send_replace(new.postgres);
    wait_for_server(&cluster, &bouncer, new).await;
}

/// Waits until a new client of PgBouncer reaches the server of this node.
pub async fn wait_for_server(cluster: &Cluster, bouncer: &PgBouncer, node: &ClusterNode) {
    const ONE_TRY: Duration = Duration::from_secs(3);
    let reached = until(TIMEOUT, "the server behind PgBouncer", async || {
        let rows = SqlSession::open(bouncer.address, ONE_TRY)
            .await?
            .rows("select inet_server_addr()", ONE_TRY)
            .await?;
        Ok((rows.concat() == [node.postgres.ip().to_string()]).then_some(()))
    });
    cluster.explain(reached.await).unwrap();
}

/// The daemons write the new address into a file on PgBouncer's host, or a command does it.
#[tokio::test]
async fn the_address_gets_in_by_a_file_or_a_command() {
    let cluster = CLUSTER.lend().await.unwrap();
    let bouncer_address = SocketAddr::from((cluster.net().address(20), 5432));
    let with = |key: &str, value: Value| {
        let mut section = section(&cluster, &[bouncer_address]);
        section["config_file"] = Value::Null;
        section[key] = value;
        section
    };
    let files: Vec<_> = cluster.nodes.iter().map(|node| node.dir.join("primary.ini")).collect();
    let sections: Vec<Value> = files.iter().map(|file| with("address_file", json!(file))).collect();
    configure(&cluster, &sections, &[]).await;
    let written = async || Ok(files.iter().all(|file| file.exists()).then_some(()));
    until(TIMEOUT, "the files for PgBouncer", written).await.unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, Some(&files[0]), "").await.unwrap();
    configure(&cluster, &sections, &[&bouncer]).await;
    let clients = PooledClients::start(cluster.roles().await.unwrap().0, &[bouncer.address]).await;
    assert_eq!(switch_over(&cluster).await.0, 200);
    clients.work().await;

    let script = cluster.dir().join("pgbouncer/address.sh");
    let line = "[databases]\\npostgres = host=%s port=%s\\n";
    let text = format!("#!/bin/sh\nprintf '{line}' \"$2\" \"$3\" > {}\n", files[0].display());
    std::fs::write(&script, text).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    configure(&cluster, &[with("command", json!(format!("sh {}", script.display())))], &[&bouncer]).await;
    assert_eq!(switch_over(&cluster).await.0, 200);
    clients.work().await;
    assert_eq!(clients.end(&cluster).await, Vec::<String>::new());
}

/// PgBouncer runs beside the leader, whose daemon dies. So no daemon writes its `address_file` any more.
#[tokio::test]
async fn the_new_address_gets_in_without_the_daemon_that_writes_the_file() {
    let cluster = CLUSTER.lend().await.unwrap();
    let old = cluster.roles().await.unwrap().0;
    // As on separate hosts, this path is another file for each node. For PgBouncer it is that of the leader.
    let file = std::path::Path::new("/proc/self/cwd/of-host.ini");
    let mut section = section(&cluster, &[SocketAddr::from((cluster.net().address(20), 5432))]);
    (section["config_file"], section["address_file"]) = (Value::Null, json!(file));
    let folder = cluster.dir().join("pgbouncer");
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(old.dir.join("of-host.ini"), "").unwrap();
    std::os::unix::fs::symlink(old.dir.join("of-host.ini"), folder.join("of-host.ini")).unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, Some(file), "").await.unwrap();
    std::os::unix::fs::symlink(old.dir.join("of-host.ini.d"), folder.join("of-host.ini.d")).unwrap();
    configure(&cluster, &[section], &[&bouncer]).await;
    wait_for_server(&cluster, &bouncer, old).await;
    let console = bouncer.console().await.unwrap();
    let conffile = console.column("SHOW CONFIG", "conffile", "value").await.unwrap();

    old.kill_coordinator();
    let next = cluster.wait_leader(&[&old.name], TIMEOUT).await.unwrap();
    wait_for_server(&cluster, &bouncer, next).await;
    assert_eq!(console.column("SHOW CONFIG", "conffile", "value").await.unwrap(), conffile);
    assert_eq!(console.column("SHOW CONFIG", "pool_mode", "value").await.unwrap(), "transaction");

    // New daemons have never seen the old leader, whose address is still in the file.
    let left =
        async || Ok((!next.get("/cluster").await?.body.contains(&format!("\"{}\"", old.name))).then_some(()));
    cluster.explain(until(TIMEOUT, "the end of the old leader's record", left).await).unwrap();
    let other = cluster.others(old).into_iter().find(|node| node.name != next.name).unwrap();
    let restart = async |node: &ClusterNode| {
        assert_eq!(node.send("POST", "/matriarch/handover", &json!({})).await.unwrap().status, 202);
        node.wait_end(TIMEOUT).await.unwrap();
        node.start().unwrap();
    };
    let times_told = || next.whole_log().matches(POOL_ROUTED).count();
    let before = times_told();
    restart(next).await;
    until(TIMEOUT, "the new daemon", async || Ok((times_told() > before).then_some(()))).await.unwrap();
    wait_for_server(&cluster, &bouncer, next).await;

    // A primary was interrupted before it gave PgBouncer the name of its own file back.
    let member_file = format!("{}.d/{}-{}.ini", file.display(), bouncer.address, next.name);
    console.run(&format!("set conffile = '{member_file}'")).await.unwrap();
    restart(other).await;
    cluster.wait_streaming(other, next, TIMEOUT).await.unwrap();
    cluster.switch_over(next, &json!({"leader": next.name, "candidate": other.name})).await.unwrap();
    wait_for_server(&cluster, &bouncer, other).await;
    assert_eq!(console.column("SHOW CONFIG", "conffile", "value").await.unwrap(), conffile);

    old.edit(&json!({"pgbouncer": null})).unwrap();
    old.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    for node in [next, other] {
        restart_without_pgbouncer(&cluster, node).await;
    }
}

/// There is no other member that could end the pause.
#[tokio::test]
async fn a_primary_ends_the_pause_although_its_command_fails() {
    let cluster = ONE.lend().await.unwrap();
    let (leader, bouncer) = (&cluster.nodes[0], PgBouncer::start(&cluster, 0, None, "").await.unwrap());
    let mut section = section(&cluster, &[bouncer.address]);
    (section["config_file"], section["command"], section["pause_timeout"]) =
        (Value::Null, json!("false"), json!(8));
    configure(&cluster, &[section], &[]).await;
    cluster.wait_log(leader, "pgbouncer.command did not succeed", TIMEOUT).await.unwrap();
    assert_eq!(leader.send("POST", "/restart", &json!({})).await.unwrap().status, 200);
    wait_for_server(&cluster, &bouncer, leader).await;
}

/// Without `databases`, it is not known which of PgBouncer's databases must lead to the primary.
async fn a_database_for_reads_may_lead_to_a_replica(cluster: &Cluster) {
    let replica = cluster.roles().await.unwrap().1[0];
    let reads = format!("[databases]\nreads = host={} port=5432", replica.postgres.ip());
    let bouncer = PgBouncer::start(cluster, 2, None, &reads).await.unwrap();
    let mut section = section(cluster, &[bouncer.address]);
    section["databases"] = Value::Null;
    configure(cluster, &[section], &[&bouncer]).await;
}

/// What cannot work is in the log of the leader at once, not at the next switchover.
#[tokio::test]
async fn wrong_settings_are_named() {
    let cluster = CLUSTER.lend().await.unwrap();
    let bouncer = PgBouncer::start(&cluster, 0, None, "").await.unwrap();
    let sessions =
        PgBouncer::start(&cluster, 1, None, "pool_mode = session\nmin_pool_size = 2").await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    // An earlier test may have left its settings, which would lead this PgBouncer to the leader.
    configure(&cluster, &[Value::Null], &[]).await;
    cluster.wait_log(leader, RELOADED, TIMEOUT).await.unwrap();
    let good = section(&cluster, &[bouncer.address]);
    let files = good["config_file"].as_str().unwrap().to_owned();
    let wrong = format!("set conffile = '{}'", files.replace("{name}", &replicas[0].name));
    let console = bouncer.console().await.unwrap();
    console.run(&wrong).await.unwrap();
    console.run("reload").await.unwrap();
    for (key, value, said) in [
        ("config_file", json!("/nowhere/{name}.ini"), "cannot be used: "),
        ("password", json!("wrong"), "no connection to its console: SASL authentication failed"),
        ("databases", json!(["nothere"]), "no such database: nothere"),
        ("consoles", json!([sessions.address.to_string()]), "pool_mode = session for postgres"),
    ] {
        let mut section = good.clone();
        section[key] = value;
        configure(&cluster, &[section], &[]).await;
        cluster.wait_log(leader, said, TIMEOUT).await.unwrap();
    }
    cluster.wait_log(leader, "postgres has a min_pool_size", TIMEOUT).await.unwrap();
    let (_, answer) = switch_over(&cluster).await;
    assert!(answer.contains("a session cannot move to another server"), "{answer}");
}

/// No member can reach PgBouncer. The program on PgBouncer's host ends the pause, and leads the
/// clients to the primary. If no member answers, it ends the pause too.
async fn the_program_on_its_host_ends_a_pause_that_no_member_ends(cluster: &Cluster) {
    let socket = cluster.dir().join("pgbouncer");
    let included = cluster.dir().join("pgbouncer/primary.ini");
    std::fs::create_dir_all(&socket).unwrap();
    std::fs::write(
        &included,
        format!("[databases]\npostgres = host={} port=1 pool_size=5\n", vacant(cluster)),
    )
    .unwrap();
    let bouncer =
        PgBouncer::start(cluster, 3, Some(&included), &format!("unix_socket_dir = {}", socket.display()))
            .await
            .unwrap();
    let leader = cluster.roles().await.unwrap().0;
    let program = socket.join("pgbouncer-resume");
    std::fs::write(&program, include_str!("../../../packaging/pgbouncer-resume")).unwrap();
    let members: Vec<_> = cluster.nodes.iter().map(|node| format!("http://{}", node.rest)).collect();
    let dead = vec![format!("http://{}:1", vacant(cluster))];
    let script = socket.join("set-address");
    std::fs::write(&script, "#!/bin/sh\necho \"$2:$3\" > \"$0.called\"\n").unwrap();
    std::fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    // With the last name of a file, the new address cannot be set.
    let ways = ["primary.ini", "set-address", "{name}.ini"].map(|way| (&members, way));
    for (members, file) in ways.into_iter().chain([(&dead, "{name}.ini"), (&members, "it's missing")]) {
        bouncer.console().await.unwrap().run("pause postgres").await.unwrap();
        let mut command = std::process::Command::new("bash");
        command.arg(&program).arg(&socket).arg("5432").arg(socket.join(file)).args(members);
        command.env("PGBOUNCER_PAUSE_LIMIT", "1").current_dir("/");
        matriarch_chaos::cluster::user::RunAs::choose().unwrap().apply(&mut command);
        let mut running = command.spawn().unwrap();
        let ended =
            until(TIMEOUT, "the end of the pause", async || Ok((!bouncer.is_paused().await?).then_some(())));
        let ended = ended.await;
        running.kill().unwrap();
        running.wait().unwrap();
        ended.unwrap();
        wait_for_server(cluster, &bouncer, leader).await;
    }
    assert_eq!(
        std::fs::read_to_string(socket.join("set-address.called")).unwrap().trim(),
        leader.postgres.to_string()
    );
}
