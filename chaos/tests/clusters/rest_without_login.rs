//! A cluster without a login for REST. Only its members and `matriarchctl` on their hosts can
//! change it.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_chaos::{Cluster, Spec, until};
use matriarch_config::Secret;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn rest_without_a_login_is_closed_unless_the_file_opens_it() {
    let spec = Spec { cached_initdb: true, ..Spec::like_patroni(2) };
    let spec = spec.local(&json!({"restapi": {"authentication": Value::Null}}));
    let cluster = Cluster::healthy(spec.own("its files have no login for REST")).await.unwrap();
    other_hosts_change_nothing_where_no_login_is_configured(&cluster).await;
    the_log_says_whether_rest_is_open(&cluster).await;
}

/// The log says that REST is open, and that a reload of the file has closed it.
async fn the_log_says_whether_rest_is_open(cluster: &Cluster) {
    let node = cluster.roles().await.unwrap().1[0];
    node.stop(TIMEOUT).await.unwrap();
    let from = node.log().len();
    let said = async |text: &str| {
        let found = until(TIMEOUT, text, async || Ok(node.log()[from..].contains(text).then_some(()))).await;
        cluster.explain(found).unwrap();
    };
    node.edit(&json!({"matriarch": {"rest_without_login": true}})).unwrap();
    node.start().unwrap();
    said("every client that reaches the REST port may change this cluster").await;
    let login = json!({"restapi": {"authentication": {"username": "admin", "password": "a long password"}}});
    node.edit(&login).unwrap();
    assert_eq!(node.send("POST", "/reload", &json!({})).await.unwrap().status, 202);
    said("the REST API now requires a login for changes").await;
}

async fn other_hosts_change_nothing_where_no_login_is_configured(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();

    let command = json!({"postgresql": {"parameters": {"archive_command": "true"}}});
    for (method, path, body) in [
        ("PATCH", "/config", &command),
        ("POST", "/restart", &json!({})),
        ("POST", "/reload", &json!({})),
        ("POST", "/reinitialize", &json!({})),
        ("POST", "/switchover", &json!({"leader": leader.name})),
        ("POST", "/matriarch/detach", &json!({"name": leader.name, "epoch": 99_999})),
    ] {
        let refused = leader.send(method, path, body).await.unwrap();
        assert_eq!(refused.status, 403, "{method} {path}: {}", refused.body);
        assert!(refused.body.contains("restapi.authentication"), "{}", refused.body);
    }

    let file = format!("{}.secret", leader.data().display());
    let secret = until(TIMEOUT, "the secret of the members", async || {
        Ok(std::fs::read_to_string(&file).ok().filter(|secret| secret.len() == 64))
    });
    let secret = cluster.explain(secret.await).unwrap();
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let shown = leader.get("/patroni").await.unwrap().body + &leader.get("/cluster").await.unwrap().body;
    assert!(!shown.contains(&secret) && !leader.log().contains(&secret));

    let next = replicas[0].name.as_str();
    let done = cluster.matriarchctl(&["switchover", "demo", "--candidate", next, "--force"]).await.unwrap();
    assert_eq!(done.code, Some(0), "{}{}", done.out, done.err);
    cluster.wait_log(leader, "with the secret of the members: answered 200", TIMEOUT).await.unwrap();

    // A host that is given away still has the file.
    let done = cluster.matriarchctl(&["store", "new-secret"]).await.unwrap();
    assert_eq!(done.code, Some(0), "{}{}", done.out, done.err);
    let changed = until(TIMEOUT, "the new secret of the members", async || {
        Ok(std::fs::read_to_string(&file).ok().filter(|new| new.len() == 64 && *new != secret))
    });
    let new = cluster.explain(changed.await).unwrap();
    let url = format!("http://{}/reload", leader.rest);
    let client = RestClient::new(&ClientSettings::default()).unwrap();
    for (shown, is_refused) in [(&secret, true), (&new, false)] {
        client.set_secret(&Secret::new(shown.clone()));
        let answer = client.ask("POST", &url, Some(&json!({})), TIMEOUT).await.unwrap();
        assert_eq!(answer.code == 403, is_refused, "{}", answer.text());
    }
}
