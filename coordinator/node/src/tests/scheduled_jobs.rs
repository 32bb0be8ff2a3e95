//! A copy of a cluster runs none of its jobs of pg_cron.

use matriarch_postgres::start_stop::{self, ShutdownMode, StartRole};
use matriarch_postgres::upgrade::private_server::{PrivateAccess, PrivateServer};
use matriarch_postgres::upgrade::{connect, rows};
use matriarch_postgres::{PostgresSession, Postmaster, conf, scheduled_jobs};

use super::packages::{self, RequiredProgram};
use super::{LONG, TestInstance, real, until};

async fn stop(node: &TestInstance, postmaster: &Postmaster) {
    start_stop::stop(&node.paths, postmaster, ShutdownMode::Fast, LONG).await.unwrap();
}

async fn lines(session: &PostgresSession, sql: &str) -> Vec<String> {
    rows::<1>(session, sql).await.unwrap().concat()
}

/// Jobs for `@reboot` begin at once, and in the same pass of the scheduler. The copy's own job shows that pass.
#[test]
fn a_copy_runs_only_its_own_jobs() {
    real(async |dir| {
        let (mut node, postmaster, session) = dir.primary("copy").await;
        let installed =
            lines(&session, "SELECT name FROM pg_available_extensions WHERE name = 'pg_cron'").await;
        if installed.is_empty() {
            packages::install(&[RequiredProgram::PgCron]).unwrap();
        }
        session.simple("CREATE DATABASE shop").await.unwrap();
        session.simple("CREATE SCHEMA cron; CREATE VIEW cron.job AS SELECT 'of a user'").await.unwrap();
        stop(&node, &postmaster).await;
        let cron = [
            ("shared_preload_libraries", "pg_cron"),
            ("cron.database_name", "shop"),
            ("cron.use_background_workers", "on"),
        ];
        node.parameters.extend(cron.map(|(name, value)| (name.to_owned(), value.to_owned())));
        conf::write(&node.paths, &node.conf(None)).unwrap();

        // The server of an upgrade and of its rehearsal has no scheduler.
        let access = PrivateAccess::new("admin").unwrap();
        let private = PrivateServer::start(&node.paths, &access, &access.settings(13)).await.unwrap();
        let shop = connect(&access.server, "shop").await.unwrap();
        let job = |name: &str, schedule: &str| {
            format!(
                "INSERT INTO cron.job (schedule, command, nodeport) VALUES ('{schedule}', 'INSERT INTO public.sent VALUES (''{name}'')', 5432);"
            )
        };
        let jobs = [
            job("start", "@reboot"),
            job("start", " @restart"),
            job("minute", "* * * * *"),
            job("off", "@reboot"),
        ]
        .concat();
        let schema = "CREATE EXTENSION pg_cron; CREATE TABLE public.sent (name text);";
        shop.simple(&format!("{schema} {jobs} UPDATE cron.job SET active = false WHERE jobid = 4"))
            .await
            .unwrap();
        let all = "SELECT job::text FROM cron.job ORDER BY jobid";
        let before = lines(&shop, all).await;

        let undo = scheduled_jobs::disable(&access.server).await.unwrap();
        assert_eq!(scheduled_jobs::disable(&access.server).await.unwrap(), []);
        assert!(lines(&shop, "SELECT jobid FROM cron.job WHERE active").await.is_empty());
        assert!(
            lines(&shop, "SELECT pid FROM pg_stat_activity WHERE backend_type ~ 'cron'").await.is_empty()
        );
        shop.simple(&job("own", "@reboot")).await.unwrap();
        private.stop().await.unwrap();

        node.start(StartRole::Primary).await;
        let shop = connect(&node.target(), "shop").await.unwrap();
        let runs = "SELECT jobid || ' ' || status FROM cron.job_run_details";
        until("its own job", async || lines(&shop, runs).await.contains(&"5 succeeded".to_owned())).await;
        assert_eq!(lines(&shop, runs).await, ["5 succeeded"]);
        assert_eq!(lines(&shop, "TABLE public.sent").await, ["own"]);
        for (_, [statement]) in undo {
            shop.simple(&statement).await.unwrap();
        }
        assert_eq!(lines(&shop, all).await[..4], before);
    });
}
