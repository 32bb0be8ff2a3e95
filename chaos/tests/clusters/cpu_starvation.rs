//! A server that is only busy with logins stays the primary. The schedule `daemons-starved` starves a whole host.

use std::time::Duration;

use matriarch_chaos::cluster::hosts::netns;
use matriarch_chaos::cluster::packages;
use matriarch_chaos::until;
use matriarch_dcs::Moment;

use crate::IN_NAMESPACES;
use crate::requirements::require;
use crate::ttl_change::change_ttl;

const LONG: Duration = Duration::from_secs(90);

/// Thousands of clients that connect at once fill the queue of the port, and the kernel drops new connections.
/// A filter does the same here, for the daemon's own connections. The leader stays, also without its session, and
/// while each login takes a second.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn a_full_queue_of_connections_is_no_failure() {
    require("namespaces", netns::works().await);
    let cluster = IN_NAMESPACES.lend().await.unwrap().without_clients("only the daemon's connections matter");
    change_ttl(&cluster, cluster.ttl().as_secs()).await.unwrap();
    let leader = cluster.roles().await.unwrap().0;
    let epoch = async || cluster.store.get(&cluster.key("leader")).await.unwrap().map(|key| key.created);
    let before = epoch().await;
    let nft = |rules: &str| {
        let mut nft = std::process::Command::new(packages::find("nft").unwrap());
        assert!(netns::spawn_on(&leader.dir, nft.arg(rules)).unwrap().wait().unwrap().success(), "{rules}");
    };
    let filter = "table inet full { chain input { type filter hook input priority 0; \
        iif lo tcp dport 5432 tcp flags syn drop; }; }";
    let end_session =
        "select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'matriarch'";
    leader.sql("alter system set pre_auth_delay = 1").await.unwrap();
    for sql in ["select pg_reload_conf()", "alter system reset pre_auth_delay", end_session] {
        leader.sql(sql).await.unwrap();
        if sql.contains("reset") {
            leader.sql("select pg_reload_conf()").await.unwrap();
            nft(filter);
        }
        let began = Moment::now();
        let stays = until(LONG, "the leader to stay for longer than its lease", async || {
            let is_over = Moment::now().since(began) > cluster.ttl() + Duration::from_secs(3);
            Ok((is_over && leader.code("/primary").await == 200).then_some(()))
        });
        cluster.explain(stays.await).unwrap();
        assert_eq!(epoch().await, before, "{}", cluster.report());
    }
    assert!(leader.log().contains("too many clients are connecting at once"), "{}", cluster.report());
    nft("delete table inet full");
}
