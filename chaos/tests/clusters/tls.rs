//! A generated cluster has TLS. Its certificates and passwords change while clients write.

use std::cell::Cell;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join_all;
use matriarch_chaos::cluster::hosts::netns;
use matriarch_chaos::cluster::packages::{self, RequiredProgram};
use matriarch_chaos::cluster::process::{self, Launch};
use matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD;
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::fault::clock;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use rustix::process::Signal;
use serde_json::json;

use crate::backups::{directory, done, has_backup, refused, shell};
use crate::common::sentences::rewind_lines;
use crate::requirements::require;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of standbys that are connected with TLS.
const ENCRYPTED: &str = "select count(*) from pg_stat_replication join pg_stat_ssl using (pid) where ssl";

/// Prepares three nodes, and does not start them.
pub async fn generated() -> Cluster {
    Cluster::in_slot(Spec::generated(3).own("its certificates or passwords change")).await.unwrap()
}

async fn generate(cluster: &Cluster, node: &ClusterNode) {
    let members: Vec<_> =
        cluster.nodes.iter().map(|node| format!("{}={}", node.name, node.postgres.ip())).collect();
    std::fs::remove_file(node.file()).unwrap();
    let mut command = Command::new(cluster.binary("matriarch"));
    command.args(["--generate-config", "--scope", "demo", "--name", &node.name, "--members"]);
    RunAs::choose().unwrap().apply(command.arg(members.join(",")).arg(node.file()));
    process::run(command, TIMEOUT).await.unwrap();
}

/// Starts all nodes, and creates the table `orders` of the role `app`.
pub async fn start(cluster: &Cluster) -> &ClusterNode {
    cluster.nodes.iter().for_each(|node| node.start().unwrap());
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let sql = format!(
        "create role app login password '{SUPERUSER_PASSWORD}'; grant pg_monitor to app; \
         create table orders (note text); alter table orders owner to app"
    );
    let target = format!("host={} user=postgres", leader.postgres.ip());
    psql(cluster, &target, &sql).await.unwrap();
    leader
}

fn read(file: impl AsRef<Path>) -> String {
    std::fs::read_to_string(file).unwrap()
}

fn launch(program: &Path, args: &[&str], dir: &Path) -> std::process::Child {
    let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
    let log = dir.join(program.file_name().unwrap()).with_extension("log");
    process::spawn(&Launch { program, args: &args, env: &[], dir, log: &log, user: &RunAs::Myself }).unwrap()
}

/// Runs SQL as `app` with psql.
pub async fn psql(cluster: &Cluster, target: &str, sql: &str) -> anyhow::Result<String> {
    let mut command = Command::new(cluster.tools.postgres.join("psql"));
    command.args(["-XAtq", "-U", "app", "-d", target, "-c", sql]).env("PGPASSWORD", SUPERUSER_PASSWORD);
    Ok(process::run(command, TIMEOUT).await?.trim().to_owned())
}

/// Returns the printed connection string, with a copy of the present `root.crt`.
async fn connection_string(cluster: &Cluster) -> String {
    let copy = cluster.dir().join("root.crt");
    std::fs::copy(cluster.nodes[0].root_certificate(), &copy).unwrap();
    let printed = cluster.matriarchctl(&["connection-string", "--ca-file", copy.to_str().unwrap()]).await;
    let printed = printed.unwrap().out.trim().to_owned();
    assert!(printed.contains("sslmode=verify-ca"), "{printed}");
    printed
}

/// Starts HAProxy with the printed file, and fails if one statement through it fails during `change`. One session stays
/// open, and others connect with `options`.
async fn without_a_failed_statement(cluster: &Cluster, options: &str, change: impl Future<Output = ()>) {
    let host = cluster.net().address(5);
    let printed = cluster.matriarchctl(&["haproxy", "--listen", &host.to_string()]).await.unwrap();
    assert!(!printed.out.contains("check-ssl"), "a busy host would fail these checks: {}", printed.out);
    std::fs::write(cluster.dir().join("haproxy.cfg"), printed.out).unwrap();
    let mut haproxy = launch(&cluster.tools.haproxy, &["-db", "-f", "haproxy.cfg"], cluster.dir());
    let (target, insert) =
        (format!("host={host} port=5000 dbname=postgres {options}"), "insert into orders values ('')");
    let routes = until(TIMEOUT, "HAProxy's first checks", async || {
        for _ in 0..6 {
            psql(cluster, &target, insert).await?;
        }
        Ok(Some(SqlSession::open_as("app", (host, 5000).into(), TIMEOUT).await?))
    });
    let (session, is_done) = (cluster.explain(routes.await).unwrap(), Cell::new(false));
    let write = async {
        while !is_done.get() {
            let written = session.rows(insert, TIMEOUT).await.and(psql(cluster, &target, insert).await);
            cluster.explain(written.with_context(|| read(cluster.dir().join("haproxy.log")))).unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::join!(write, async {
        change.await;
        is_done.set(true);
    });
    haproxy.kill().unwrap();
    haproxy.wait().unwrap();
}

/// Waits until the leader has this number of standbys with TLS. It needs no password of matriarch.
async fn wait_encrypted<'a>(cluster: &'a Cluster, count: &str) -> &'a ClusterNode {
    let found = until(TIMEOUT, "the standbys", async || {
        let Some(leader) = cluster.leader().await else { return Ok(None) };
        let target = format!("host={} dbname=postgres", leader.postgres.ip());
        Ok((psql(cluster, &target, ENCRYPTED).await? == count).then_some(leader))
    });
    cluster.explain(found.await).unwrap()
}

/// Switches over when both standbys may lead, and waits until they may again. Returns the new leader.
async fn switch_over<'a>(cluster: &'a Cluster, options: &[&str]) -> &'a ClusterNode {
    let settled = async || {
        let Some(leader) = cluster.leader().await else { return Ok(None) };
        let codes = join_all(cluster.others(leader).into_iter().map(|node| node.code("/quorum"))).await;
        Ok((codes == [200, 200]).then_some(leader))
    };
    cluster.explain(until(TIMEOUT, "the quorum", settled).await).unwrap();
    done(cluster, &[&["switchover", "--force"], options].concat()).await;
    cluster.explain(until(TIMEOUT, "the new quorum", settled).await).unwrap()
}

#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn the_first_authority_guards_the_network_and_reaches_an_odd_host() {
    require("namespaces", netns::works().await);
    if clock::library().is_none() {
        packages::install(&[RequiredProgram::Faketime]).unwrap();
    }
    let spec = Spec { relay: true, clocks: true, ..Spec::generated(3) };
    let cluster = Cluster::in_slot(spec.own("the capture begins before the first start")).await.unwrap();
    no_secret_and_no_row_crosses_the_network_in_clear_text(&cluster).await;
    a_foreign_certificate_and_a_wrong_clock_do_not_stop_the_primary(&cluster).await;
}

#[tokio::test]
async fn a_cluster_gets_tls_then_a_new_name_and_new_passwords() {
    packages::get("pgbackrest", RequiredProgram::Pgbackrest).unwrap();
    let cluster = generated().await;
    let rules =
        ["local all all peer", "host all all all scram-sha-256", "host replication all all scram-sha-256"];
    let backup = json!({"repository": directory(&cluster, "backups"), "nice": 0});
    let without_tls = json!({
        "matriarch": {"tls": null},
        "postgresql": {"pg_hba": rules},
        "bootstrap": {"dcs": {"backup": backup, "drill": {"enabled": false}}},
    });
    cluster.nodes.iter().for_each(|node| node.edit(&without_tls).unwrap());
    let leader = start(&cluster).await;
    has_backup(&cluster, leader).await;
    a_running_cluster_gets_tls_behind_haproxy(&cluster, leader).await;
    a_name_outside_the_authority_waits_until_the_clients_trust_it(&cluster, leader).await;
    a_change_spares_a_backup_a_delayed_replica_and_hostssl(&cluster, leader).await;
}

#[tokio::test]
async fn secrets_change_under_load_and_without_some_hosts() {
    let cluster = generated().await;
    let edit_all = |patch| cluster.nodes.iter().for_each(|node| node.edit(&patch).unwrap());
    // The last step needs this `ttl` and this tag.
    edit_all(json!({"matriarch": {"tls": {"lifetime": 30}}, "bootstrap": {"dcs": {"ttl": 20}}}));
    cluster.nodes[0].edit(&json!({"tags": {"failover_priority": 2}})).unwrap();
    certificates_the_authority_and_the_passwords_change_under_load(&cluster, start(&cluster).await).await;
    edit_all(json!({"matriarch": {"tls": {"lifetime": null}}}));
    cluster.nodes.iter().for_each(|node| node.signal(Signal::HUP));
    a_host_that_was_off_comes_back(&cluster).await;
    a_change_goes_on_without_its_client_and_its_leader(&cluster).await;
}

/// Starts the nodes. The capture has the row of a session without TLS, so it would have shown a secret too.
async fn no_secret_and_no_row_crosses_the_network_in_clear_text(cluster: &Cluster) {
    let tcpdump = packages::get("tcpdump", RequiredProgram::Tcpdump).unwrap();
    let filter = format!("net {}/24", cluster.net().address(0));
    let args = ["-ilo", "-Zroot", "-B65536", "-U", "-w", "packets", &filter];
    let mut capture = launch(&tcpdump, &args, cluster.dir());
    let listens = async || Ok(read(cluster.dir().join("tcpdump.log")).contains("listening").then_some(()));
    until(TIMEOUT, "tcpdump", listens).await.unwrap();
    let first = start(cluster).await;
    let target = connection_string(cluster).await;
    let insert = "insert into orders values ('a private row')";
    psql(cluster, &target, insert).await.unwrap();

    done(cluster, &["reinit", "demo", &cluster.others(first)[0].name, "--force", "--wait"]).await;
    let second = switch_over(cluster, &[]).await;
    // The leader writes WAL that no standby gets, and so needs a rewind.
    let senders = second.sql("select pid from pg_stat_replication").await.unwrap().concat();
    senders.iter().for_each(|pid| process::signal(pid.parse().unwrap(), Signal::STOP));
    second.sql("set synchronous_commit = local; insert into orders select * from orders").await.unwrap();
    second.kill();
    cluster.wait_leader(&[&second.name], TIMEOUT).await.unwrap();
    second.start().unwrap();
    let third = cluster.wait_healthy(TIMEOUT).await.unwrap();
    assert!(rewind_lines(&second.log()) > 0, "{}", cluster.report());
    cluster.store.freeze().unwrap();
    cluster.wait_log(third, "failsafe", TIMEOUT).await.unwrap();
    tokio::time::sleep(cluster.ttl()).await;
    psql(cluster, &target, insert).await.unwrap();
    cluster.store.thaw();
    let in_clear_text =
        format!("host={} sslmode=disable", cluster.wait_healthy(TIMEOUT).await.unwrap().postgres.ip());
    psql(cluster, &format!("{in_clear_text} user=postgres"), "select 1").await.unwrap_err();
    psql(cluster, &format!("{in_clear_text} dbname=postgres"), "select 'a public ' || 'row'").await.unwrap();
    let has = |text: &str| {
        let mut grep = Command::new("grep");
        grep.args(["-qaF", "-e", text]).arg(cluster.dir().join("packets")).status().unwrap().success()
    };
    until(TIMEOUT, "the row in the capture", async || Ok(has("a public row").then_some(()))).await.unwrap();
    capture.kill().unwrap();
    capture.wait().unwrap();
    let files = [
        "passwords/superuser",
        "passwords/replication",
        "passwords/raft",
        "passwords/restapi",
        "data.secret",
    ];
    let mut secrets = files.map(|file| read(first.dir.join(file)).trim().to_owned()).to_vec();
    secrets.push(shell(&first.dir, "printf %s matriarch:$(cat passwords/restapi) | base64 -w0"));
    secrets.extend(["PRIVATE KEY".to_owned(), "a private row".to_owned()]);
    for secret in secrets {
        assert!(!has(secret.trim()), "{secret}");
    }
}

async fn a_running_cluster_gets_tls_behind_haproxy(cluster: &Cluster, leader: &ClusterNode) {
    assert_eq!(leader.cell(ENCRYPTED).await.unwrap(), "0");
    refused(cluster, &["tls", "new-authority", "--force"], "run matriarchctl tls on").await;
    let servers: Vec<_> = cluster.nodes.iter().map(ClusterNode::postmaster).collect();
    without_a_failed_statement(cluster, "", async {
        done(cluster, &["tls", "on", "--force"]).await;
        wait_encrypted(cluster, "2").await;
    })
    .await;
    assert_eq!(cluster.nodes.iter().map(ClusterNode::postmaster).collect::<Vec<_>>(), servers);
    assert_eq!(psql(cluster, &connection_string(cluster).await, "select 1").await.unwrap(), "1");
}

async fn a_name_outside_the_authority_waits_until_the_clients_trust_it(
    cluster: &Cluster,
    leader: &ClusterNode,
) {
    let connect = async |mode: &str, root: &Path| {
        let (ip, root) = (leader.postgres.ip(), root.display());
        let target =
            format!("host=db.example.org hostaddr={ip} user=postgres sslmode={mode} sslrootcert={root}");
        psql(cluster, &target, "select 1").await
    };
    let is_told = async |words: &str| {
        let lists = async || {
            Ok(cluster.matriarchctl(&["why", "-f", "json"]).await?.out.contains(words).then_some(()))
        };
        cluster.explain(until(TIMEOUT, words, lists).await).unwrap();
    };
    let [first, second] = ["first.crt", "second.crt"].map(|name| cluster.dir().join(name));
    std::fs::copy(leader.root_certificate(), &first).unwrap();
    for node in &cluster.nodes {
        node.edit(&json!({"matriarch": {"tls": {"names": ["db.example.org"]}}})).unwrap();
        node.signal(Signal::HUP);
    }
    is_told("run matriarchctl tls new-authority").await;
    refused(cluster, &["tls", "new-names", "--force"], "new-authority first").await;
    done(cluster, &["tls", "new-authority", "--force"]).await;
    is_told("run matriarchctl tls new-names").await;
    connect("verify-ca", &first).await.unwrap();
    std::fs::copy(leader.root_certificate(), &second).unwrap();
    done(cluster, &["tls", "new-names", "--force"]).await;
    let has_name = async || Ok(Some(connect("verify-full", &second).await?));
    cluster.explain(until(TIMEOUT, "a certificate with the name", has_name).await).unwrap();
    done(cluster, &["tls", "new-authority", "--force"]).await;
    connect("verify-full", &second).await.unwrap();
    cluster.wait_answer(leader, ENCRYPTED, "2", TIMEOUT).await.unwrap();
}

/// The application keeps the first `root.crt`.
async fn certificates_the_authority_and_the_passwords_change_under_load(
    cluster: &Cluster,
    leader: &ClusterNode,
) {
    connection_string(cluster).await;
    let files = [
        "data.tls/root.crt",
        "data.secret",
        "passwords/superuser",
        "passwords/replication",
        "passwords/raft",
        "passwords/restapi",
    ];
    let before = files.map(|file| read(leader.dir.join(file)));
    let options = format!("sslmode=verify-ca sslrootcert={}", cluster.dir().join("root.crt").display());
    let streams = "select string_agg(pid::text, ' ' order by pid) from pg_stat_replication";
    let (streams_before, mut old_sessions) = (leader.cell(streams).await.unwrap(), Vec::new());
    for node in &cluster.nodes {
        old_sessions.push(SqlSession::open(node.postgres, TIMEOUT).await.unwrap());
    }
    without_a_failed_statement(cluster, &options, async {
        let lifetime = tokio::time::sleep(Duration::from_secs(31));
        done(cluster, &["new-passwords", "--force"]).await;
        let have_ended = async || Ok(old_sessions.iter().all(|old| old.client.is_closed()).then_some(()));
        cluster.explain(until(TIMEOUT, "the end of the old sessions", have_ended).await).unwrap();
        assert_eq!(leader.cell(streams).await.unwrap(), streams_before);
        done(cluster, &["tls", "new-authority", "--force"]).await;
        // A busy host delays HAProxy's checks.
        leader.signal(Signal::STOP);
        tokio::time::sleep(Duration::from_millis(250)).await;
        leader.signal(Signal::CONT);
        lifetime.await;
    })
    .await;
    for (file, before) in files.iter().zip(before) {
        let now = read(leader.dir.join(file));
        assert!(now != before && cluster.nodes.iter().all(|node| read(node.dir.join(file)) == now), "{file}");
    }
    assert!(leader.log().contains("the last one is renewed"), "{}", cluster.report());
    psql(cluster, &format!("host={} user=postgres", leader.postgres.ip()), "select 1").await.unwrap_err();
    leader.sql("select 1").await.unwrap();
    switch_over(cluster, &["--candidate", &cluster.others(leader)[1].name]).await;
    wait_encrypted(cluster, "2").await;
}

/// A frozen daemon holds the change in its first step, until the client and the leader are gone. It then leads,
/// and asks the dead leader for the keyring (the last by name of those that have it), until that record expires.
async fn a_change_goes_on_without_its_client_and_its_leader(cluster: &Cluster) {
    let [slow, other, leader] = &cluster.nodes[..] else { panic!() };
    let secret = |node: &ClusterNode| read(node.dir.join("data.secret"));
    let agree = until(TIMEOUT, "the last change on all hosts", async || {
        for node in &cluster.nodes {
            SqlSession::open(node.postgres, TIMEOUT).await?;
        }
        Ok([slow, other].iter().all(|node| secret(node) == secret(leader)).then_some(()))
    });
    cluster.explain(agree.await).unwrap();
    if cluster.wait_healthy(TIMEOUT).await.unwrap().name != leader.name {
        switch_over(cluster, &["--candidate", &leader.name]).await;
    }
    let revisions = || other.log().matches("of the keyring").count();
    let before = revisions();
    slow.signal(Signal::STOP);
    let mut client = Command::new(cluster.binary("matriarchctl"));
    let mut client = client.arg("-c").arg(leader.file()).args(["new-passwords", "--force"]).spawn().unwrap();
    let has_begun = async || Ok((revisions() > before).then_some(()));
    cluster.explain(until(TIMEOUT, "the first step of the change", has_begun).await).unwrap();
    client.kill().unwrap();
    client.wait().unwrap();
    leader.kill();
    slow.signal(Signal::CONT);
    cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    let ended = until(TIMEOUT, "the end of the change", async || {
        Ok([slow, other].iter().all(|node| secret(node) != secret(leader)).then_some(()))
    });
    cluster.explain(ended.await).unwrap();
    wait_encrypted(cluster, "1").await;
    assert_eq!(read(slow.dir.join("passwords/raft")), read(other.dir.join("passwords/raft")));
}

async fn a_host_that_was_off_comes_back(cluster: &Cluster) {
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let (away, primary) = (*cluster.others(leader).last().unwrap(), leader.postmaster());
    away.stop(TIMEOUT).await.unwrap();
    done(cluster, &["tls", "new-authority", "--force"]).await;
    away.start().unwrap();
    wait_encrypted(cluster, "2").await;
    let fetched =
        async || Ok((read(away.root_certificate()) == read(leader.root_certificate())).then_some(()));
    cluster.explain(until(TIMEOUT, "the new authority", fetched).await).unwrap();

    away.stop(TIMEOUT).await.unwrap();
    done(cluster, &["new-passwords", "--force"]).await;
    away.start().unwrap();
    wait_encrypted(cluster, "2").await;
    assert_eq!(read(away.dir.join("passwords/raft")), read(leader.dir.join("passwords/raft")));
    assert_eq!(leader.postmaster(), primary);
}

async fn a_foreign_certificate_and_a_wrong_clock_do_not_stop_the_primary(cluster: &Cluster) {
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let (odd, primary) = (*cluster.others(leader).last().unwrap(), leader.postmaster());
    odd.stop(TIMEOUT).await.unwrap();
    let file = read(odd.file());
    shell(&odd.dir, "rm -r data.keyring data.tls passwords/authority.pem");
    generate(cluster, odd).await;
    std::fs::write(odd.file(), file).unwrap();
    assert_ne!(read(odd.dir.join("passwords/root.crt")), read(leader.root_certificate()));
    odd.start().unwrap();
    cluster
        .wait_log(odd, "authority of the cluster, and adopts the one from the leader", TIMEOUT)
        .await
        .unwrap();
    wait_encrypted(cluster, "2").await;

    odd.stop(TIMEOUT).await.unwrap();
    odd.edit(&json!({"matriarch": {"tls": {"lifetime": 60}}})).unwrap();
    clock::set(odd, 2 * 365 * 24 * 3600).unwrap();
    odd.start_with(&[odd.file().display().to_string()], &clock::environment(&cluster.spec, odd)).unwrap();
    cluster.wait_log(odd, "correct the clock", TIMEOUT).await.unwrap();
    clock::set(odd, 0).unwrap();
    wait_encrypted(cluster, "2").await;
    assert_eq!(leader.postmaster(), primary);
}

async fn a_change_spares_a_backup_a_delayed_replica_and_hostssl(cluster: &Cluster, leader: &ClusterNode) {
    let late = cluster.others(leader)[0];
    let rules =
        ["local all all peer", "hostssl all all all scram-sha-256", "host replication all all scram-sha-256"];
    let postgresql = json!({"pg_hba": rules, "recovery_conf": {"recovery_min_apply_delay": "1h"}});
    late.edit(&json!({"postgresql": postgresql})).unwrap();
    late.signal(Signal::HUP);
    let is_delayed = async || {
        let target = format!("host={} dbname=postgres", late.postgres.ip());
        Ok((psql(cluster, &target, "show recovery_min_apply_delay").await? == "1h").then_some(()))
    };
    cluster.explain(until(TIMEOUT, "the delay", is_delayed).await).unwrap();
    refused(cluster, &["tls", "off", "--force"], "requires TLS").await;

    let backup = done(cluster, &["backup", "run"]);
    let change = async {
        let is_backup = |pid: &i32| {
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.contains("pgbackrest") && line.contains("--type=full")
        };
        let runs = async || Ok(process::within(cluster.dir()).into_iter().find(is_backup));
        let pid = until(TIMEOUT, "pgBackRest", runs).await.unwrap();
        process::signal(pid, Signal::STOP);
        done(cluster, &["new-passwords", "--force"]).await;
        process::signal(pid, Signal::CONT);
    };
    tokio::join!(backup, change);
    refused(cluster, &["new-passwords", "--force"], "has not replayed the last change").await;
}
