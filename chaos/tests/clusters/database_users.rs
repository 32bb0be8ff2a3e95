//! An ordinary user of the database gets no rights of a superuser, and causes no failover.

use std::time::Duration;

use futures::future::join_all;
use matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD;
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use serde_json::json;

use crate::backup_drills::change_settings;
use crate::backups::{TIMEOUT, done, has_backup, refused, with_backups_on};

#[tokio::test]
async fn a_user_gets_no_rights_and_causes_no_failover() {
    let dcs = json!({"postgresql": {"parameters": {"wal_level": "logical", "max_connections": 40}}});
    let (cluster, _) = with_backups_on(Spec::generated(2).dcs(&dcs)).await;
    let sql =
        format!("create role app login password '{SUPERUSER_PASSWORD}'; grant all on schema public to app");
    cluster.roles().await.unwrap().0.sql(&sql).await.unwrap();
    drills_and_smoke_tests_run_no_function_as_a_superuser(&cluster).await;
    odd_names_and_a_crowd_of_clients_leave_the_primary_alone(&cluster).await;
}

async fn app(leader: &ClusterNode) -> anyhow::Result<SqlSession> {
    SqlSession::open_as("app", leader.postgres, TIMEOUT).await
}

/// A function that fails if it runs as a superuser, or can become one.
const TRAP: &str = "create function public.trap(n int) returns int immutable language plpgsql as $$ begin \
    begin perform set_config('role', 'none', true); exception when others then null; end; \
    if (select rolsuper from pg_roles where rolname = current_user) then raise 'it ran as a superuser'; end if; \
    return n; end $$";

async fn drills_and_smoke_tests_run_no_function_as_a_superuser(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    has_backup(cluster, leader).await;
    let objects = "create table items (n int); insert into items values (1); \
        create index on items (n) where n > public.trap(0); create view shown as select public.trap(n) from items";
    let twin = "create function public.quote_ident(name) returns text language sql \
        as 'select public.trap(0); select pg_catalog.quote_ident($1::text)'";
    app(leader).await.unwrap().rows(&format!("{TRAP}; {objects}; {twin}"), TIMEOUT).await.unwrap();
    done(cluster, &["restore", "--to", "latest", "--table", "items"]).await;
    let queries = json!({"select * from shown": "1"});
    let drill = json!({"amcheck": false, "checksums": ["items"], "queries": queries});
    change_settings(cluster, leader, json!({"drill": drill})).await;
    done(cluster, &["backup", "drill"]).await;
    change_settings(cluster, leader, json!({"drill": {"row_counts": ["shown"]}})).await;
    refused(cluster, &["backup", "drill"], "it is a view").await;
    let public = matriarch_chaos::cluster::http::raw(leader.rest, b"GET /backups HTTP/1.0\r\n\r\n").await;
    let public = String::from_utf8(public.unwrap()).unwrap();
    assert!(public.contains("shown cannot be read") && !public.contains("it is a view"), "{public}");

    change_settings(
        cluster,
        leader,
        json!({"matriarch": {"smoke_test": {"sql": "select trap = 1 from shown"}}}),
    )
    .await;
    refused(cluster, &["switchover", "--force"], "grant this right to matriarch_check").await;
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.sql("grant select on shown to matriarch_check").await.unwrap();
    done(cluster, &["switchover", "--force"]).await;
}

/// Fails unless each health check of the primary passes during `disturbance`.
async fn stays_primary(cluster: &Cluster, leader: &ClusterNode, disturbance: impl Future<Output = ()>) {
    let checks = async {
        loop {
            assert_eq!(leader.code("/primary").await, 200, "{}", cluster.report());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! { () = checks => {}, () = disturbance => {} }
}

async fn odd_names_and_a_crowd_of_clients_leave_the_primary_alone(cluster: &Cluster) {
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    stays_primary(cluster, leader, async {
        for _ in 0..3 {
            let sessions = join_all((0..55).map(|_| app(leader))).await;
            assert!(sessions.iter().any(Result::is_err) && sessions.iter().any(Result::is_ok));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    })
    .await;

    let created = async || {
        leader.sql("create database latin encoding 'LATIN1' locale 'C' template template0").await.map(Some)
    };
    until(TIMEOUT, "a free connection", created).await.unwrap();
    let psql = |sql: &str| {
        let mut psql = std::process::Command::new(cluster.tools.postgres.join("psql"));
        psql.args(["-Upostgres", "-dlatin", "-c", sql, "-h"])
            .arg(leader.postgres.ip().to_string())
            .env("PGPASSWORD", SUPERUSER_PASSWORD)
            .env("PGCLIENTENCODING", "UTF8");
        assert!(psql.output().unwrap().status.success(), "{sql}");
    };
    leader.sql("create database shop").await.unwrap();
    cluster
        .patch_config(&json!({"slots": {"feed": {"database": "shop", "plugin": "pgoutput"}}}))
        .await
        .unwrap();
    let slots = "select count(*) from pg_replication_slots where slot_name = 'feed'";
    cluster.wait_answer(leader, slots, "1", TIMEOUT).await.unwrap();
    psql("alter database shop rename to \"bücher\"");
    stays_primary(cluster, leader, tokio::time::sleep(cluster.ttl() * 3 / 2)).await;
}
