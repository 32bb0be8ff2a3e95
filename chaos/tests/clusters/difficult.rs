//! A cluster with all that makes real ones difficult. Each operation runs on it, and must change nothing else.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use matriarch_chaos::cluster::hosts::netns;
use matriarch_chaos::cluster::process;
use matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use rustix::process::Signal;
use serde_json::json;

use crate::backups::{
    TIMEOUT, directory, done, has_backup, in_copy, in_directory, moment, refused, shell, start_with,
};
use crate::common::sentences::rewind_lines;
use crate::quarantine::{BOB, reinitialize, users};
use crate::requirements::require;

/// The objects from before the backup. `VOLUMES` stands for the directory of the volumes.
const OBJECTS: [&str; 7] = [
    "create tablespace early location 'VOLUMES/early'",
    "create database latin encoding 'LATIN1' template template0 tablespace early",
    "create extension if not exists pg_stat_statements",
    "create unlogged table cache (id int); create role app login password 'old'",
    "create table orders (id int primary key) tablespace early; create publication orders for table orders",
    "create table prices (id int primary key); select lo_from_bytea(4711, 'a large object')",
    "insert into orders values (1)",
];

/// What no operation may change, except the rows of `orders`.
const STATE: &str = "select pg_xact_commit_timestamp(xmin)::text from orders where id = 1 \
    union all select string_agg(id::text, ' ' order by id) from late \
    union all select string_agg(id::text, ' ' order by id) from prices \
    union all select lo_get(4711)::text || 'cache'::regclass || (select count(*) >= 0 from pg_stat_statements) \
    union all select string_agg(datname || encoding, ' ' order by oid) from pg_database \
    union all select string_agg(pg_tablespace_location(oid), ' ' order by oid) from pg_tablespace \
    union all select string_agg(concat(type, user_name, auth_method), ' ' order by line_number) from pg_hba_file_rules \
    union all select string_agg(rolpassword, ' ' order by oid) from pg_authid where rolname <> 'app' \
    union all select string_agg(setting, ' ' order by name) from pg_settings where name in \
      ('ssl', 'work_mem', 'temp_buffers', 'max_connections', 'shared_preload_libraries')";

/// The cluster, and a server outside of it that is its publisher and its subscriber.
pub struct DifficultCluster {
    pub cluster: Cluster,
    pub outside: Cluster,
    /// The same path on all hosts. Each node sees its own directory there.
    volumes: PathBuf,
    /// What [`Self::state`] has returned at the beginning.
    expected: String,
}

fn conninfo(nodes: &[ClusterNode]) -> String {
    let hosts: Vec<String> = nodes.iter().map(|node| node.postgres.ip().to_string()).collect();
    let (hosts, port) = (hosts.join(","), nodes[0].postgres.port());
    format!(
        "host={hosts} port={port} user=postgres password={SUPERUSER_PASSWORD} target_session_attrs=read-write"
    )
}

/// Lets the node run in a mount namespace in which `volumes` is a directory of its own.
fn give_own_volumes(cluster: &Cluster, node: &ClusterNode, volumes: &Path, programs: Option<&Path>) {
    let own = directory(cluster, &format!("{}/volumes", node.name));
    for name in ["early", "late"] {
        directory(cluster, &format!("{}/volumes/{name}", node.name));
    }
    let (script, daemon) = (node.dir.join("in-namespace"), cluster.binary("matriarch"));
    let path = programs.map(|dir| format!("PATH={}:$PATH ", dir.display())).unwrap_or_default();
    let text = format!(
        "#!/bin/sh\n{path}exec unshare -Urm sh -c 'mount --bind {} {} && exec \"$@\"' - \
         unshare --map-user=$(id -u) --map-group=$(id -g) {} \"$@\"\n",
        own.display(),
        volumes.display(),
        daemon.display()
    );
    // A child of this process writes it. Otherwise a fork in another test could keep it open for writing.
    Command::new("sh").args(["-c", "printf %s \"$1\" > \"$0\""]).arg(&script).arg(text).status().unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    node.upgrade(script);
}

impl DifficultCluster {
    /// Starts it, makes a backup, and then adds a tablespace and changes limits, rules and passwords.
    pub async fn start(spec: Spec) -> Self {
        Self::start_as(spec.local(&users()), None).await
    }

    /// Like [`Self::start`], without users. The nodes look for programs in `programs` first.
    pub async fn start_as(spec: Spec, programs: Option<&Path>) -> Self {
        require("namespaces", netns::works().await);
        let parameters = json!({"wal_level": "logical", "wal_retrieve_retry_interval": "200ms"});
        let cluster =
            Cluster::in_slot(spec.with_real_initdb().own("initdb puts its files on volumes")).await.unwrap();
        let outside =
            Cluster::start(Spec::like_patroni(1).dcs(&json!({"postgresql": {"parameters": parameters}})));
        let (outside, volumes) = (outside.await.unwrap(), directory(&cluster, "volumes"));
        for node in &cluster.nodes {
            give_own_volumes(&cluster, node, &volumes, programs);
            let wal = json!({"waldir": volumes.join("wal")});
            let rules = ["host all all all scram-sha-256", "host replication all all scram-sha-256"];
            let initdb = json!([{"locale": "C"}, {"encoding": "UTF8"}, "data-checksums", wal]);
            let bootstrap =
                json!({"initdb": initdb, "pg_hba": rules, "dcs": {"postgresql": {"parameters": parameters}}});
            node.edit(&json!({"bootstrap": bootstrap, "postgresql": {"pg_hba": null, "basebackup": [wal]}}))
                .unwrap();
        }
        let mut backup = in_directory(&directory(&cluster, "backups"));
        for option in ["archive-async", "link-all", "delta", "repo1-bundle"] {
            backup["options"][option] = json!("y");
        }
        let parameters = json!({
            "shared_preload_libraries": "pg_stat_statements", "track_commit_timestamp": "on", "max_prepared_transactions": 2,
        });
        let slots = json!({"orders": {"type": "logical", "database": "postgres", "plugin": "pgoutput"}});
        let drill =
            json!({"queries": {"select count(*) >= 0 from pg_stat_statements": true}, "checksums": ["late"]});
        let settings = json!({"backup": backup, "drill": drill, "postgresql": {"parameters": parameters}});
        start_with(&cluster, &settings).await;
        outside.wait_healthy(TIMEOUT).await.unwrap();
        let mut this = Self { cluster, outside, volumes, expected: String::new() };
        let (cluster, other) = (&this.cluster, &this.outside.nodes[0]);
        let leader = cluster.leader().await.unwrap();
        for sql in OBJECTS {
            leader.sql(&sql.replace("VOLUMES", this.volumes.to_str().unwrap())).await.unwrap();
        }
        other
            .sql("create table orders as select 1 as id; create table prices as select 7 as id")
            .await
            .unwrap();
        other.sql("create publication prices for table prices").await.unwrap();
        let from = |nodes, name| {
            format!("create subscription {name} connection '{}' publication {name}", conninfo(nodes))
        };
        other
            .sql(&(from(&cluster.nodes, "orders") + " with (create_slot = false, copy_data = false)"))
            .await
            .unwrap();
        // Before Postgres 17, each standby restarts to get its copy of the slot.
        cluster.patch_config(&json!({"slots": slots})).await.unwrap();
        for node in &cluster.nodes {
            this.wait_for_slot(node).await;
        }
        cluster.wait_healthy(TIMEOUT).await.unwrap();
        // A logical slot cannot be created while a transaction is prepared.
        leader.sql("begin; create table undecided (); prepare transaction 'undecided'").await.unwrap();
        leader.sql(&from(&this.outside.nodes, "prices")).await.unwrap();
        cluster.wait_answer(leader, "select count(*) from prices", "1", TIMEOUT).await.unwrap();
        done(cluster, &["backup", "run"]).await;
        this.change_after_backup(leader).await;
        this.expected = this.state(leader).await.unwrap();
        this
    }

    async fn change_after_backup(&self, leader: &ClusterNode) {
        let cluster = &self.cluster;
        leader
            .sql(&format!("create tablespace late location '{}/late'", self.volumes.display()))
            .await
            .unwrap();
        leader.sql("create table late tablespace late as select generate_series(1, 9) as id").await.unwrap();
        for node in &cluster.nodes {
            let script = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=db -keyout server.key -out server.crt 2>&1
                sed -i '1i host all former all reject' pg_hba.conf; echo 'temp_buffers = 9MB' >> postgresql.base.conf";
            shell(&node.data(), script);
            for file in ["server.key", "server.crt", "pg_hba.conf"] {
                RunAs::choose().unwrap().own(&node.data().join(file)).unwrap();
            }
            node.sql("alter system set ssl = on").await.unwrap();
            node.sql("alter system set work_mem = '7MB'").await.unwrap();
        }
        cluster.patch_config(&json!({"postgresql": {"parameters": {"max_connections": 120}}})).await.unwrap();
        for node in cluster.others(leader).into_iter().chain([leader]) {
            let is_pending = "select pending_restart from pg_settings where name = 'max_connections'";
            cluster.wait_answer(node, is_pending, "t", TIMEOUT).await.unwrap();
            cluster.wait_healthy(TIMEOUT).await.unwrap();
            until(TIMEOUT, "a restart", async || {
                Ok((node.send("POST", "/restart", &json!({})).await?.status == 200).then_some(()))
            })
            .await
            .unwrap();
        }
        cluster.wait_healthy(TIMEOUT).await.unwrap();
    }

    /// Gives matriarch's roles for replication and rewind, and a role of the application, this password.
    async fn change_passwords(&mut self, password: &str) {
        let leader = self.cluster.leader().await.unwrap();
        let roles = "select rolname from pg_roles where rolname in ('replicator', 'rewinder', 'app')";
        for role in leader.sql(roles).await.unwrap().concat() {
            leader.sql(&format!("alter role {role} password '{password}'")).await.unwrap();
        }
        let login = json!({"password": password});
        for node in &self.cluster.nodes {
            if self.cluster.spec.is_generated {
                std::fs::write(node.dir.join("passwords/replication"), password).unwrap();
            } else {
                node.edit(
                    &json!({"postgresql": {"authentication": {"replication": login, "rewind": login}}}),
                )
                .unwrap();
            }
            node.signal(Signal::HUP);
        }
        self.expected = self.state(leader).await.unwrap();
    }

    async fn wait_for_slot(&self, node: &ClusterNode) {
        let sql = "select count(confirmed_flush_lsn) from pg_replication_slots where slot_name = 'orders'";
        self.cluster.explain(self.cluster.wait_answer(node, sql, "1", TIMEOUT).await).unwrap();
    }

    pub async fn state(&self, node: &ClusterNode) -> anyhow::Result<String> {
        let rows = node.sql(STATE).await?.concat().join("\n");
        Ok(format!("{rows}\n{}", std::fs::read_link(node.data().join("pg_wal"))?.display()))
    }

    /// Checks that each member has these rows of `orders`, and that nothing else has changed. Returns the leader.
    pub async fn check(&self, after: &str, orders: &str) -> &ClusterNode {
        let cluster = &self.cluster;
        let leader = cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
        for node in &cluster.nodes {
            let rows = "select string_agg(id::text, ' ' order by id) from orders";
            cluster.explain(cluster.wait_answer(node, rows, orders, TIMEOUT).await).unwrap();
            // A standby is restarted to get the copy of a slot.
            let state = until(TIMEOUT, "an answer", async || Ok(Some(self.state(node).await?)));
            assert_eq!(state.await.unwrap(), self.expected, "{} after {after}", node.name);
        }
        assert_eq!(
            leader.cell("select gid from pg_prepared_xacts").await.unwrap(),
            "undecided",
            "after {after}"
        );
        println!("nothing else has changed after {after}");
        leader
    }

    /// Adds a row to `orders`, and waits until the subscriber has all of these, and each member has the slot.
    pub async fn write(&self, id: u32, orders: &str) {
        self.cluster.leader().await.unwrap().sql(&format!("insert into orders values ({id})")).await.unwrap();
        let rows = "select string_agg(id::text, ' ' order by id) from orders";
        self.cluster
            .explain(self.outside.wait_answer(&self.outside.nodes[0], rows, orders, TIMEOUT).await)
            .unwrap();
        for node in &self.cluster.nodes {
            self.wait_for_slot(node).await;
        }
        self.cluster.wait_healthy(TIMEOUT).await.unwrap();
    }
}

#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn a_difficult_cluster_is_drilled_restored_and_brought_back() {
    let mut difficult = DifficultCluster::start(Spec::generated(2)).await;
    let before = moment(difficult.check("the start", "1").await).await;
    difficult.change_passwords("new").await;
    difficult.write(2, "1 2").await;
    let cluster = &difficult.cluster;
    done(cluster, &["backup", "drill"]).await;
    assert_eq!(
        in_copy(&done(cluster, &["restore", "--to", &before]).await, "select count(*) from late"),
        "9"
    );
    difficult.check("a drill and a copy", "1 2").await;

    let question = refused(cluster, &["restore", "--accept"], "did not exist then: app.").await;
    assert!(
        question.contains("later rows: prices.") && question.contains("a new copy: orders."),
        "{question}"
    );
    refused(cluster, &["restore", "--accept", "--force"], "with the role approve").await;
    let approver =
        async |action| cluster.matriarchctl_as(BOB, &["restore", action, "--force"]).await.unwrap();
    let said = approver("--accept").await;
    assert_eq!(said.code, Some(0), "{said:?}\n{}", cluster.report());
    let leader = difficult.check("restore --accept", "1").await;
    let goes_on = "select (select count(*) from pg_subscription where subenabled) + count(database) from pg_replication_slots";
    assert!(done(cluster, &["list"]).await.contains("replication slot orders"));
    assert_eq!(leader.cell(goes_on).await.unwrap(), "0");

    let verifier =
        leader.cell("select rolpassword from pg_authid where rolname = 'replicator'").await.unwrap();
    leader.sql("alter role replicator password 'new'").await.unwrap();
    let said = approver("--undo").await;
    assert!(said.code != Some(0) && said.err.contains("have changed since the last restore"), "{said:?}");
    leader.sql(&format!("alter role replicator password '{verifier}'")).await.unwrap();
    let said = approver("--undo").await;
    assert_eq!(said.code, Some(0), "{said:?}\n{}", cluster.report());
    difficult.check("restore --undo", "1 2").await;
    difficult.write(3, "1 2 3").await;
}

#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn a_difficult_cluster_changes_its_leader_and_is_repaired() {
    let mut difficult = DifficultCluster::start(Spec::like_patroni(2)).await;
    difficult.change_passwords("new").await;
    difficult.write(2, "1 2").await;
    let (cluster, first) = (&difficult.cluster, difficult.check("the start", "1 2").await);
    cluster.switch_over(first, &json!({"leader": first.name})).await.unwrap();
    let second = difficult.check("a switchover", "1 2").await;
    difficult.write(3, "1 2 3").await;

    // The replica gets no more WAL, so the old leader must be rewound. A backup or a check of the archive can end the
    // WAL segment meanwhile, and the replica then lacks 16 MB.
    cluster.patch_config(&json!({"maximum_lag_on_failover": 1 << 30})).await.unwrap();
    difficult.check("a write", "1 2 3").await;
    let sender = format!("select pid from pg_stat_replication where application_name = '{}'", first.name);
    process::signal(second.cell(&sender).await.unwrap().parse().unwrap(), Signal::STOP);
    second.sql("alter system set archive_command = 'false'").await.unwrap();
    second.sql("select pg_reload_conf(), pg_sleep(0.2); create table unsent ()").await.unwrap();
    second.kill();
    shell(&second.data(), "sed -i /archive_command/d postgresql.auto.conf");
    RunAs::choose().unwrap().own(&second.data().join("postgresql.auto.conf")).unwrap();
    cluster.wait_leader(&[&second.name], TIMEOUT).await.unwrap();
    second.start().unwrap();
    difficult.check("a failover and a rewind", "1 2 3").await;
    assert!(rewind_lines(&second.whole_log()) > 0, "{}", second.log());
    difficult.write(4, "1 2 3 4").await;

    reinitialize(cluster, second, first).await;
    difficult.write(5, "1 2 3 4 5").await;
    has_backup(cluster, first).await;

    // The archive would deliver any WAL, so the standby finds the mark of a catch-up that has just begun.
    second.stop(TIMEOUT).await.unwrap();
    first.sql("insert into orders values (6)").await.unwrap();
    shell(
        &second.dir,
        &format!(r#"echo '{{"what": "", "trusted_before": 0}}' > {}.rewind"#, second.data().display()),
    );
    second.start().unwrap();
    cluster.wait_log(second, "MB were fetched", TIMEOUT).await.unwrap();
    difficult.write(7, "1 2 3 4 5 6 7").await;
    cluster.switch_over(first, &json!({"leader": first.name})).await.unwrap();
    difficult.check("a reinit, a catch-up and a switchover", "1 2 3 4 5 6 7").await;
}
