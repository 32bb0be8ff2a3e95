//! A backup with pgBackRest, and a restore to a point in time.

use matriarch_chaos::{Spec, until};
use serde_json::json;

use crate::common::backups::{TIMEOUT, ctl, has_backup, moment, restored, with_backups_on};

/// The first backup is made without a request, and a copy from it has the rows of the archive too. Wrong settings are
/// refused or named.
#[tokio::test]
async fn a_backup_is_restored_and_wrong_settings_are_named() {
    let (cluster, _) = with_backups_on(Spec::generated(2)).await;
    let leader = cluster.leader().await.unwrap();
    let wrong = json!({"backup": {"repository": "somewhere", "schedule": "at night"}});
    let answer = leader.send("PATCH", "/config", &wrong).await.unwrap();
    assert!(answer.status == 400 && answer.body.contains("0 2 * * *"), "{answer:?}");
    let wrong = json!({"postgresql": {"parameters": {"archive_mode": "off"}}});
    let answer = leader.send("PATCH", "/config", &wrong).await.unwrap();
    assert!(answer.status == 400 && answer.body.contains("archive_mode"), "{answer:?}");

    has_backup(&cluster, leader).await;
    leader.sql("create table orders as select generate_series(1, 7)").await.unwrap();
    let before = moment(leader).await;
    leader.sql("drop table orders").await.unwrap();
    assert_eq!(restored(&cluster, &["--to", &before], "select count(*) from orders").await, "7");

    cluster.patch_config(&json!({"backup": {"options": {"compres-level": "1"}}})).await.unwrap();
    let named = until(TIMEOUT, "the wrong option", async || {
        let (code, text) = ctl(&cluster, &["backup", "check"]).await;
        Ok((code == Some(1) && text.contains("invalid option 'compres-level'")).then_some(()))
    });
    cluster.explain(named.await).unwrap();
}
