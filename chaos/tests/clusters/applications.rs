//! What an application gets from a generated cluster: the members' pools, declared databases, and warm standbys.
//! `pages/application.py` has real applications.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::time::Duration;

use futures::TryStreamExt as _;
use matriarch_chaos::cluster::disk::{self, FileSystem};
use matriarch_chaos::cluster::packages::{self, RequiredProgram};
use matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD;
use matriarch_chaos::cluster::sql::SqlSession;
use matriarch_chaos::cluster::{pgbouncer, process};
use matriarch_chaos::workload::applications::Applications;
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use rustix::process::Signal;
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(90);

fn pool(node: &ClusterNode) -> SocketAddr {
    SocketAddr::new(node.postgres.ip(), 6432)
}

fn pool_process(node: &ClusterNode) -> Option<i32> {
    process::working_within(&node.data().with_extension("pgbouncer")).pop()
}

/// Installs a PgBouncer for [`start`]. As in an update of its package, it is a new file.
fn install(cluster: &Cluster, program: &Path) {
    let installed = cluster.binary("pgbouncer");
    let _ = std::fs::remove_file(&installed);
    std::fs::copy(program, installed).unwrap();
}

fn start(cluster: &Cluster, node: &ClusterNode) {
    let path = format!("{}:{}", cluster.binary("").display(), std::env::var("PATH").unwrap());
    node.start_with(&[node.file().display().to_string()], &[("PATH".to_owned(), path)]).unwrap();
}

async fn wait_until_closed(cluster: &Cluster, node: &ClusterNode) {
    let seen = until(TIMEOUT, "the end of the pool", async || Ok(pool_process(node).is_none().then_some(())));
    cluster.explain(seen.await).unwrap();
}

async fn open_session(node: &ClusterNode) -> SqlSession {
    let open = async || SqlSession::open(pool(node), TIMEOUT).await.map(Some);
    until(TIMEOUT, "a session through the pool", open).await.unwrap()
}

/// Runs a query through the pool of `node`. `login` has keywords of libpq.
async fn ask(cluster: &Cluster, node: &ClusterNode, login: &str, sql: &str) -> anyhow::Result<String> {
    let mut psql = std::process::Command::new(cluster.tools.postgres.join("psql"));
    psql.args(["-XAtw", "-c", sql, &format!("host={} port=6432 {login}", node.postgres.ip())]);
    Ok(process::run(psql, TIMEOUT).await?.trim().to_owned())
}

/// Waits until that query gives this answer, or fails with these words.
async fn wait_for(cluster: &Cluster, node: &ClusterNode, login: &str, sql: &str, wanted: &str) {
    let seen = until(TIMEOUT, wanted, async || match ask(cluster, node, login, sql).await {
        Ok(answer) => Ok((answer == wanted).then_some(())),
        Err(error) if wanted.contains(' ') && format!("{error:#}").contains(wanted) => Ok(Some(())),
        Err(error) => Err(error),
    });
    cluster.explain(seen.await).unwrap();
}

async fn wait_until_listed(cluster: &Cluster, words: &str, is_listed: bool) {
    let seen = until(TIMEOUT, words, async || {
        let list = cluster.matriarchctl(&["list"]).await?;
        anyhow::ensure!((list.out + &list.err).contains(words) == is_listed, "list says something else");
        Ok(Some(()))
    });
    cluster.explain(seen.await).unwrap();
}

/// `shop` is a declared database.
async fn assert_that_only_declared_roles_are_admitted(cluster: &Cluster, leader: &ClusterNode) {
    let admits = async |database: &str, wanted: &str| {
        let sql = format!(
            "select coalesce(string_agg(rolname, ' ' order by rolname), '') from pg_roles, pg_database \
             where datname = '{database}' and datallowconn and rolname in ('shop', 'by_hand', 'listed') \
             and has_database_privilege(rolname, datname, 'connect')"
        );
        let seen = until(TIMEOUT, wanted, async || Ok((leader.cell(&sql).await? == wanted).then_some(())));
        cluster.explain(seen.await).unwrap();
    };
    for sql in [
        "create role by_hand; create role listed; grant connect on database shop to by_hand",
        "create database older",
        // What a leader leaves behind that dies right after this statement.
        "create database interrupted owner shop allow_connections false connection limit 2147483646",
    ] {
        leader.sql(sql).await.unwrap();
    }
    admits("shop", "by_hand shop").await;
    let declare = async |databases| cluster.patch_config(&json!({"databases": databases})).await.unwrap();
    declare(json!({"shop": {"roles": ["listed"]}, "older": {"owner": "shop"}, "interrupted": {}})).await;
    admits("shop", "by_hand listed shop").await;
    admits("interrupted", "shop").await;
    admits("older", "by_hand listed shop").await;
    declare(json!({"shop": {"roles": null}, "older": {"roles": []}})).await;
    admits("shop", "by_hand shop").await;
    admits("older", "shop").await;
    declare(json!({"older": null, "interrupted": null})).await;
}

/// Postgres admits the address of each pool, so the pool must refuse the clients that Postgres would refuse.
async fn assert_that_pools_check_logins(cluster: &Cluster, leader: &ClusterNode) {
    let [n1, n2, _] = &cluster.nodes[..] else { unreachable!() };
    let wait_for_refusal = async |login: &str| {
        let seen = until(TIMEOUT, "a refusal by the pool", async || {
            let Err(error) = ask(cluster, n2, login, "select 1").await else { return Ok(None) };
            // The second text is that of PgBouncer 1.26 if no rule matches.
            let is_refusal = ["login rejected", "no authentication method"]
                .iter()
                .any(|words| format!("{error:#}").contains(words));
            if is_refusal { Ok(Some(())) } else { Err(error) }
        });
        cluster.explain(seen.await).unwrap();
    };
    let rules = [
        "local all all trust",
        "hostnossl all shop all reject",
        "host all,replication all all scram-sha-256",
    ];
    for node in &cluster.nodes {
        node.edit(&json!({"postgresql": {"pg_hba": rules}})).unwrap();
        node.signal(Signal::HUP);
    }
    wait_for_refusal("user=shop password=second dbname=shop sslmode=disable").await;

    // A name has the encoding of the database in which it was created.
    leader.sql("create database latin template template0 encoding 'LATIN1' locale 'C'").await.unwrap();
    let in_latin = format!("user=postgres password={SUPERUSER_PASSWORD} dbname=latin");
    ask(cluster, n2, &in_latin, r#"create role U&"j\00FCrgen" login password 'x'"#).await.unwrap();
    leader.sql("alter role shop nologin").await.unwrap();
    wait_for_refusal("user=shop password=second dbname=shop").await;
    leader.sql("alter role shop login").await.unwrap();

    // Postgres decides, although the pool remembers the last login.
    let shop = "user=shop password=second dbname=shop";
    for (refuse, words, admit) in [
        (
            "revoke connect on database shop from shop",
            "permission denied",
            "grant connect on database shop to shop",
        ),
        ("alter role shop connection limit 0", "too many connections", "alter role shop connection limit -1"),
    ] {
        wait_for(cluster, n2, shop, "select 1", "1").await;
        leader.sql(refuse).await.unwrap();
        wait_for(cluster, n2, shop, "select 1", words).await;
        leader.sql(admit).await.unwrap();
    }
    let old_tls = format!("{shop} sslmode=require ssl_max_protocol_version=TLSv1.2");
    wait_for(cluster, n2, &old_tls, "select 1", "1").await;
    let minimum = json!({"postgresql": {"parameters": {"ssl_min_protocol_version": "TLSv1.3"}}});
    cluster.patch_config(&minimum).await.unwrap();
    wait_for(cluster, n2, &old_tls, "select 1", "protocol version").await;

    // The console shows each name that a client has tried, here one in Latin-1.
    let login = "postgresql://shop:second@/caf%E9?port=6432&host=".to_owned() + &n1.postgres.ip().to_string();
    let mut psql = std::process::Command::new(cluster.tools.postgres.join("psql"));
    psql.args(["-Xwc", "select", &login]);
    assert!(process::run(psql, TIMEOUT).await.is_err());
}

/// Switches over with an idle session, and then updates PgBouncer to `new`, for transaction pooling.
async fn move_from_sessions_to_transactions<'a>(
    cluster: &'a Cluster,
    leader: &ClusterNode,
    new: &Path,
) -> &'a ClusterNode {
    let node = cluster.others(leader)[0];
    let idle = open_session(node).await;
    idle.rows("select", TIMEOUT).await.unwrap();
    // PgBouncer does not tell a client that Postgres has refused its session. Only this limit ends that wait.
    let file = node.data().with_extension("pgbouncer").join(format!("to-{}.ini", leader.name));
    assert!(std::fs::read_to_string(file).unwrap().contains("query_wait_timeout = 15\n"));
    // A switchover that waited for this session would be given up.
    cluster.patch_config(&json!({"pgbouncer": {"on_transaction_timeout": "give_up"}})).await.unwrap();
    cluster.switch_over(leader, &json!({"leader": leader.name})).await.unwrap();
    assert!(idle.rows("select", TIMEOUT).await.is_err(), "a session never moves to another server");
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();

    let add = ["database", "add", "orders", "--pool", "transaction"];
    if !pgbouncer::keeps_prepared_statements().await.unwrap() {
        let refused = cluster.matriarchctl(&add).await.unwrap().err;
        assert!(refused.contains("needs PgBouncer 1.21"), "{refused}");
        assert_eq!(
            leader.cell("select count(*) from pg_database where datname = 'orders'").await.unwrap(),
            "0"
        );
    }
    let (client, before) = (open_session(node).await, pool_process(node));
    install(cluster, new);
    wait_until_listed(cluster, "updated PgBouncer", true).await;
    assert_eq!(pool_process(node), before, "a pool with clients is not replaced");
    drop(client);
    wait_until_listed(cluster, "updated PgBouncer", false).await;
    let added = until(TIMEOUT, "a URI for the pools", async || {
        let printed = cluster.matriarchctl(&add).await?;
        anyhow::ensure!(printed.out.matches(":6432").count() == 3, "{}{}", printed.out, printed.err);
        Ok(Some(()))
    });
    cluster.explain(added.await).unwrap();
    let change = json!({"pgbouncer": {"pool_mode": "transaction", "on_transaction_timeout": null}});
    cluster.patch_config(&change).await.unwrap();
    for node in &cluster.nodes {
        // A client of transaction pooling gets the idle connection of the one before it.
        let shares = async || {
            let backend =
                async || ask(cluster, node, "user=shop password=second", "select pg_backend_pid()").await;
            Ok((backend().await? == backend().await?).then_some(()))
        };
        cluster.explain(until(TIMEOUT, "transaction pooling", shares).await).unwrap();
    }
    // PgBouncer 1.26 would carry `off` over to the primary, when the name leads there.
    let reads = "user=shop password=second dbname=shop-replica";
    let sql = "select pg_is_in_recovery(), current_setting('default_transaction_read_only')";
    wait_for(cluster, node, reads, sql, "t|on").await;
    leader
}

async fn assert_that_a_pool_without_files_is_replaced(cluster: &Cluster, node: &ClusterNode) {
    let pid = pool_process(node).unwrap();
    // In a container, even root may change only the limits of its own user.
    let owner = std::fs::metadata(format!("/proc/{pid}")).unwrap();
    let mut limit = std::process::Command::new("prlimit");
    limit.arg(format!("--pid={pid}")).arg("--nofile=4").uid(owner.uid()).gid(owner.gid());
    process::run(limit, TIMEOUT).await.unwrap();
    cluster.wait_log(node, "PgBouncer is replaced: it is out of files", TIMEOUT).await.unwrap();
    wait_for(cluster, node, "user=shop password=second dbname=shop", "select 1", "1").await;
}

/// Takes away its daemon, its primary, its port and the other members from a pool.
async fn assert_that_pools_give_way(cluster: &Cluster, leader: &ClusterNode) {
    let (standby, shop) = (cluster.others(leader)[0], "user=shop password=second dbname=shop");
    standby.stop(TIMEOUT).await.unwrap();
    wait_for(cluster, standby, shop, "select 1", "1").await;
    leader.sql("create role late login password 'late'").await.unwrap();
    wait_until_closed(cluster, standby).await;
    start(cluster, standby);
    wait_for(cluster, standby, "user=late password=late dbname=postgres", "select 1", "1").await;
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();

    // The kernel of a frozen host keeps its connections open, so only a daemon can end this one.
    let standby = cluster.others(leader)[0];
    let stuck = open_session(standby).await;
    stuck.rows("begin", TIMEOUT).await.unwrap();
    process::within(&leader.dir).into_iter().for_each(|pid| process::signal(pid, Signal::STOP));
    let error = stuck.rows("select", TIMEOUT).await.unwrap_err();
    assert!(error.downcast_ref::<tokio_postgres::Error>().is_some(), "{error:#}");
    leader.kill();
    wait_for(cluster, standby, shop, "select pg_is_in_recovery()", "f").await;

    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
    let last = cluster.others(leader).into_iter().find(|node| node.name != next.name).unwrap();
    cluster.patch_config(&json!({"pgbouncer": {"port": 0}})).await.unwrap();
    wait_until_closed(cluster, last).await;
    cluster.patch_config(&json!({"pgbouncer": {"port": 6432}})).await.unwrap();
    wait_for(cluster, last, shop, "select 1", "1").await;
    next.kill();
    cluster.wait_log(last, "reaches neither the primary nor the store", TIMEOUT).await.unwrap();
    wait_until_closed(cluster, last).await;
}

#[tokio::test]
#[cfg_attr(skip = "new-pgbouncer", ignore = "MATRIARCH_SKIP")]
async fn each_member_leads_to_the_primary_and_its_pool_heals_itself() {
    let new = crate::requirements::require("new-pgbouncer", pgbouncer::for_transactions().await);
    let cluster =
        Cluster::in_slot(Spec::generated(3).with_pool().own("its members run their pools")).await.unwrap();
    install(&cluster, &packages::get("pgbouncer", RequiredProgram::Pgbouncer).unwrap());
    let [n1, n2, n3] = &cluster.nodes[..] else { unreachable!() };
    let stranger = TcpListener::bind(pool(n3)).unwrap();
    cluster.nodes.iter().for_each(|node| start(&cluster, node));
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    wait_until_listed(&cluster, &format!("another program uses {}", pool(n3)), true).await;
    matriarch_dcs::test_ports::close(stranger).unwrap();
    wait_until_listed(&cluster, "PgBouncer", false).await;

    // This client reads nothing during the next steps.
    let slow = open_session(n1).await;
    let export = "copy (select repeat('x', 999) from generate_series(1, 30000)) to stdout";
    let export = slow.client.copy_out(export).await.unwrap();

    let too_much = json!({"postgresql": {"parameters": {"work_mem": "1TB"}}});
    let refused = leader.send("PATCH", "/config", &too_much).await.unwrap();
    assert!(refused.status == 400 && refused.body.contains("of memory, but needs"), "{refused:?}");

    // The password of a declared role comes from its file.
    let file = cluster.dir().join("shop.password");
    std::fs::write(&file, "first\n").unwrap();
    let shop = json!({"owner": "shop", "extensions": ["no_such", "citext"]});
    cluster
        .patch_config(&json!({"roles": {"shop": {"password_file": file}}, "databases": {"shop": shop}}))
        .await
        .unwrap();
    wait_for(&cluster, n3, "user=shop password=first dbname=shop", "select 'A'::citext = 'a'", "t").await;
    wait_until_listed(&cluster, "the extension no_such is not installed", true).await;
    assert_that_only_declared_roles_are_admitted(&cluster, leader).await;
    std::fs::write(&file, "second\n").unwrap();
    wait_for(&cluster, n3, "user=shop password=first dbname=shop", "select 1", "authentication failed").await;
    cluster.patch_config(&json!({"roles": null, "databases": {"shop": null}})).await.unwrap();
    wait_until_listed(&cluster, "no_such", false).await;

    // The second name leaves out a replica that is stale.
    let (reads, servers) =
        ("user=shop password=second dbname=shop-replica", "select host(inet_server_addr())");
    let [stale, fresh] = cluster.others(leader)[..] else { unreachable!() };
    cluster.patch_config(&json!({"pgbouncer": {"max_lag": "1MB"}})).await.unwrap();
    stale.sql("select pg_wal_replay_pause()").await.unwrap();
    leader.sql("create table filler as select generate_series(1, 100000)").await.unwrap();
    let files = n3.data().with_extension("pgbouncer").join(format!("to-{}.ini", leader.name));
    let only_fresh = format!("shop-replica = host={} ", fresh.postgres.ip());
    until(TIMEOUT, &only_fresh, async || {
        Ok(std::fs::read_to_string(&files)?.contains(&only_fresh).then_some(()))
    })
    .await
    .unwrap();
    wait_for(&cluster, n3, reads, servers, &fresh.postgres.ip().to_string()).await;
    stale.sql("select pg_wal_replay_resume()").await.unwrap();

    assert_that_pools_check_logins(&cluster, leader).await;
    let exported = export.try_fold(0, async |bytes, row| Ok(bytes + row.len()));
    assert_eq!(tokio::time::timeout(TIMEOUT, exported).await.unwrap().unwrap(), 30_000_000);
    drop(slow);
    let leader = move_from_sessions_to_transactions(&cluster, leader, &new).await;

    assert_that_a_pool_without_files_is_replaced(&cluster, n1).await;
    let killed = pool_process(n2).unwrap();
    process::signal(killed, Signal::KILL);
    wait_for(
        &cluster,
        n2,
        "user=shop password=second dbname=shop",
        servers,
        &leader.postgres.ip().to_string(),
    )
    .await;
    let pools = [n1, n2, n3].map(|node| pool_process(node).unwrap());
    let clients = Applications::start(leader, &[n1, n2, n3].map(pool), 1).await.unwrap();
    cluster.switch_over(leader, &json!({"leader": leader.name})).await.unwrap();
    clients.work().await.unwrap();
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    leader.stop(TIMEOUT).await.unwrap();
    clients.work().await.unwrap();
    start(&cluster, leader);
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    clients.work().await.unwrap();
    let (failed, logs) = (clients.end().await.failed, [n1, n2, n3].map(ClusterNode::whole_log).concat());
    let about_pools: Vec<&str> = logs.lines().filter(|line| line.contains("PgBouncer at")).collect();
    assert_eq!(failed, Vec::<String>::new(), "{}", about_pools.join("\n"));
    assert_eq!(
        [n1, n2, n3].map(|node| pool_process(node).unwrap()),
        pools,
        "the pools outlive their daemons"
    );

    assert_that_pools_give_way(&cluster, leader).await;
}

/// Returns the part of the table `hot` that is in the kernel's cache of `node`.
async fn cached(node: &ClusterNode) -> anyhow::Result<f64> {
    let mut fincore = std::process::Command::new("fincore");
    fincore
        .args(["-nb", "-o", "RES,SIZE"])
        .arg(node.data().join(node.cell("select pg_relation_filepath('hot')").await?));
    let printed = process::run(fincore, TIMEOUT).await?;
    let sizes = printed.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
    Ok(sizes[0] / sizes[1])
}

#[tokio::test]
#[cfg_attr(skip = "volumes", ignore = "MATRIARCH_SKIP")]
async fn a_new_leader_has_the_working_set_and_the_due_tables_of_the_old_one() {
    crate::requirements::require("volumes", disk::works());
    let spec = Spec { volumes: Some(FileSystem::Ext4), volume_size: 1 << 30, ..Spec::generated(3) };
    let cluster = Cluster::healthy(
        spec.dcs(&json!({"postgresql": {"parameters": {"autovacuum_naptime": "1d"}}})).own("it has volumes"),
    )
    .await
    .unwrap();
    let (leader, standbys) = cluster.roles().await.unwrap();
    let session = SqlSession::open(leader.postgres, TIMEOUT).await.unwrap();
    for sql in [
        "create table hot with (autovacuum_enabled = off) as select id, repeat('x', 1000) as pad from generate_series(1, 60000) as id",
        "vacuum freeze analyze hot",
        "create table due as select generate_series(1, 5000) as id; delete from due",
        "create table spared with (autovacuum_enabled = off) as select generate_series(1, 5000) as id; delete from spared",
        "checkpoint",
    ] {
        session.rows(sql, TIMEOUT).await.unwrap();
    }
    // Before PostgreSQL 15, an idle session does not report its last counts.
    drop(session);
    let counted = "select sum(n_dead_tup) from pg_stat_user_tables";
    cluster.wait_answer(leader, counted, "10000", TIMEOUT).await.unwrap();
    let make_cold = async |node: &ClusterNode| {
        cluster.wait_answer(node, "select count(*) from spared", "0", TIMEOUT).await.unwrap();
        node.sql("checkpoint").await.unwrap();
        node.empty_cache().unwrap();
    };

    // At this rate, only the switchover can fill the cache.
    cluster.patch_config(&json!({"matriarch": {"warm_rate": "100kB"}})).await.unwrap();
    let [first, second] = standbys[..] else { unreachable!() };
    make_cold(first).await;
    make_cold(second).await;
    assert!(cached(first).await.unwrap() < 0.2);
    cluster.switch_over(leader, &json!({"leader": leader.name, "candidate": first.name})).await.unwrap();
    assert!(cached(first).await.unwrap() > 0.9 && cached(second).await.unwrap() < 0.2);
    let vacuumed =
        "select string_agg(relname, ' ') from pg_stat_user_tables where vacuum_count + analyze_count > 0";
    cluster.wait_answer(first, vacuumed, "due", TIMEOUT).await.unwrap();

    cluster.patch_config(&json!({"matriarch": {"warm_rate": null}})).await.unwrap();
    let is_warm = async || Ok((cached(second).await? > 0.9).then_some(()));
    cluster.explain(until(TIMEOUT, "a warm standby", is_warm).await).unwrap();
    wait_until_listed(&cluster, "100%", true).await;
    assert!(second.get("/metrics").await.unwrap().body.contains("\nmatriarch_cache_warm_ratio{"));
}
