//! Sends every protected request as every kind of caller to a real server. The result is a table in
//! the book.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_api::command::{CommandReply, PendingCommand};
use matriarch_api::routes::{self, AllowedCallers, Route};
use matriarch_api::server::ServerSettings;
use matriarch_api::tls::VerifyServer;
use matriarch_config::{RestUser, Secret, UserRight, VerifyClient};
use matriarch_dcs::{ClusterView, Member, ProtectionRecords, WatchedView};
use serde_json::{Value, json};

use crate::access::{RestCa, guarded};
use crate::fixture::{RestFixture, later, name, primary, settings, view};

const DEADLINE: Duration = Duration::from_secs(20);

/// A kind of caller, with its server and its client.
struct TestCaller {
    says: &'static str,
    served: RestFixture,
    client: RestClient,
}

fn user(name: &str, right: UserRight) -> RestUser {
    let password = Some(matriarch_api::identity::hash("pw").unwrap());
    RestUser { name: name.to_owned(), password, certificate: None, right, automation: false, owner: None }
}

pub fn closed() -> ServerSettings {
    ServerSettings { without_login: false, ..settings() }
}

/// Starts a server with these settings. The members of its cluster share a secret.
pub fn served(settings: ServerSettings, change: impl Fn(&mut ClusterView)) -> RestFixture {
    let mut served = RestFixture::new(settings, primary(later()));
    let mut view = ClusterView {
        protection: ProtectionRecords {
            secret: Some(Secret::new("of the members".to_owned())),
            ..view().protection
        },
        ..view()
    };
    // A text where a section belongs must not hide the commands that replace it.
    let config = view.config.as_mut().unwrap();
    config.value["postgresql"]["parameters_primary"] = json!("");
    change(&mut view);
    served.seen.send_replace(WatchedView { view: Some(Arc::new(view)), ..WatchedView::default() });
    // The node accepts every request.
    let (_, closed) = tokio::sync::mpsc::channel(1);
    let mut asked = std::mem::replace(&mut served.asked, closed);
    std::thread::spawn(move || {
        while let Some(PendingCommand { answer, .. }) = asked.blocking_recv() {
            let _ = answer.send(CommandReply::text(200, "done"));
        }
    });
    served
}

fn client(login: Option<(&str, &str)>, secret: Option<&str>) -> RestClient {
    let authentication = login.map(|(user, password)| (user.to_owned(), Secret::new(password.to_owned())));
    let client = RestClient::new(&ClientSettings { authentication, ..ClientSettings::default() }).unwrap();
    if let Some(secret) = secret {
        client.set_secret(&Secret::new(secret.to_owned()));
    }
    client
}

fn callers() -> Vec<TestCaller> {
    let as_it_is = |_: &mut ClusterView| {};
    let patroni = |view: &mut ClusterView| {
        let member = Member { version: Some("4.1.5".to_owned()), ..Member::default() };
        view.members.insert(name("old"), member);
    };
    let users = vec![
        user("eve", UserRight::Read),
        user("alice", UserRight::Operate),
        user("bob", UserRight::Approve),
    ];
    let with_users = || ServerSettings { users: users.clone(), without_login: false, ..guarded() };
    let authority = RestCa::new();
    let webshop = authority.sign("webshop.pem", "webshop");
    let tls = |mode| ServerSettings { without_login: false, ..authority.server(mode) };
    let (by, none) = (client, || client(None, None));
    let caller = |says, served, client| TestCaller { says, served, client };
    vec![
        caller("anonymous, no login is configured", served(closed(), as_it_is), none()),
        caller("anonymous, while a member runs Patroni", served(closed(), patroni), none()),
        caller("anonymous, `rest_without_login: on`", served(settings(), as_it_is), none()),
        caller("anonymous, a login is configured", served(with_users(), patroni), none()),
        caller("another user of the host", served(closed(), as_it_is), by(None, Some("a guess"))),
        caller(
            "a removed member, after `store new-secret`",
            served(closed(), as_it_is),
            by(None, Some("the old secret of the members")),
        ),
        caller(
            "a member; `matriarchctl` that reads the store or the host's file",
            served(closed(), as_it_is),
            by(None, Some("of the members")),
        ),
        caller(
            "the login of `restapi.authentication`",
            served(guarded(), as_it_is),
            by(Some(("admin", "secret")), None),
        ),
        caller(
            "the same, where a user has the role `approve`",
            served(with_users(), as_it_is),
            by(Some(("admin", "secret")), None),
        ),
        caller("a user with the role `read`", served(with_users(), as_it_is), by(Some(("eve", "pw")), None)),
        caller(
            "a user with the role `operate`",
            served(with_users(), as_it_is),
            by(Some(("alice", "pw")), None),
        ),
        caller(
            "a user with the role `approve`",
            served(with_users(), as_it_is),
            by(Some(("bob", "pw")), None),
        ),
        caller(
            "no certificate, `verify_client: optional`",
            served(tls(VerifyClient::Optional), as_it_is),
            authority.client(VerifyServer::Name, None),
        ),
        caller(
            "any certificate of `restapi.cafile`, no password is configured",
            served(tls(VerifyClient::Optional), as_it_is),
            authority.client(VerifyServer::Name, Some(webshop.clone())),
        ),
        caller(
            "the same certificate, where `matriarch.users` has users",
            served(ServerSettings { users: users.clone(), ..tls(VerifyClient::Optional) }, as_it_is),
            authority.client(VerifyServer::Name, Some(webshop)),
        ),
    ]
}

/// The kinds of requests that the rules distinguish.
const KINDS: [&str; 5] =
    ["reads the quarantine", "changes", "sets a command", "failsafe", "calls of members"];

fn kind(route: &Route, body: &Value) -> usize {
    let sets = body.to_string().contains("archive_command");
    match route.callers {
        AllowedCallers::Members => 4,
        AllowedCallers::MembersAndPatroni => 3,
        _ if route.method == http::Method::GET => 0,
        _ => 1 + usize::from(sets),
    }
}

async fn is_let_in(caller: &TestCaller, route: &Route, body: &Value) -> bool {
    let scheme = if caller.says.contains("certificate") { "https" } else { "http" };
    let url = format!("{scheme}://{}{}", caller.served.address, route.path);
    let body = (route.method != http::Method::GET).then_some(body);
    let answer = caller.client.ask(route.method.as_str(), &url, body, DEADLINE).await.unwrap();
    !matches!(answer.code, 401 | 403)
}

/// All requests of one kind must give the same result for a caller.
#[tokio::test]
async fn the_table_of_callers_is_up_to_date() {
    let mut page = "# REST permissions\n\n\
        <!-- generated by api/tests/rest/callers.rs; run the tests with MATRIARCH_BLESS=1 to rewrite -->\n\n\
        Every client may read the state and the settings of the cluster. This table is about the protected calls of the\n\
        [REST API](rest.md). Its columns are:\n\n\
        - *reads the quarantine*: `/quarantine`, `/audit` and `/approvals`.\n\
        - *changes*: all calls that change something.\n\
        - *sets a command*: `PATCH` or `PUT /config` with a setting that is not\n  \
        [known to be harmless](../operate/security.md#what-the-role-operate-may-change).\n\
        - *failsafe*: `POST /failsafe`, which Patroni calls too.\n\
        - *calls of members*: `/matriarch/detach`, `/matriarch/wal` and `/matriarch/upgrade`.\n\n"
        .to_owned();
    page += &format!("| who calls | {} |\n|---|---|---|---|---|---|\n", KINDS.join(" | "));
    for caller in callers() {
        let mut may: [Option<bool>; 5] = [None; 5];
        for route in routes::all().filter(|route| route.is_protected()) {
            let mut bodies = vec![json!({"ttl": 20})];
            if route.path == "/config" {
                if route.method == http::Method::PUT {
                    // It would remove the other settings.
                    let known = caller.served.seen.borrow().view.clone().unwrap();
                    bodies[0] = known.config.as_ref().unwrap().value.clone();
                    bodies[0]["ttl"] = json!(20);
                }
                let command = json!({"archive_command": "true"});
                bodies.push(json!({"postgresql": {"parameters": command}}));
                bodies.push(json!({"postgresql": {"parameters_primary": command}}));
            }
            for body in bodies {
                let (kind, found) = (kind(route, &body), is_let_in(&caller, route, &body).await);
                let first = *may[kind].get_or_insert(found);
                assert_eq!(found, first, "{}: {} {} {body}", caller.says, route.method, route.path);
            }
        }
        let words = may.map(|may| if may == Some(true) { "yes" } else { "no" });
        page += &format!("| {} | {} |\n", caller.says, words.join(" | "));
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/src/reference/callers.md");
    if std::env::var_os("MATRIARCH_BLESS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(written == page, "{} is old: run the tests with MATRIARCH_BLESS=1\n{page}", path.display());
}

/// A browser also sends the login if a page of another site makes the request. Such requests are
/// refused.
#[test]
fn pages_of_other_sites_change_nothing() {
    let served = served(guarded(), |_| {});
    let login = "Authorization: Basic YWRtaW46c2VjcmV0\r\n";
    for (headers, code) in [
        ("Sec-Fetch-Site: cross-site\r\n", 403),
        ("Sec-Fetch-Site: same-site\r\n", 403),
        ("Origin: http://evil.example\r\n", 403),
        ("Origin: null\r\n", 403),
        ("Origin: http://x\r\nSec-Fetch-Site: same-origin\r\n", 202),
        ("Sec-Fetch-Site: none\r\n", 202),
    ] {
        let found = served.call("POST", "/sigterm", &format!("{login}{headers}"), "{}");
        assert_eq!(found.0, code, "{headers}: {}", found.2);
    }
    assert_eq!(served.call("GET", "/primary", "Sec-Fetch-Site: cross-site\r\n", "").0, 200);
}

/// A user who also sends the secret of the members keeps the rights of that user.
#[tokio::test]
async fn a_user_with_the_secret_is_still_the_user() {
    let users = vec![user("eve", UserRight::Read)];
    let served = served(ServerSettings { users, ..guarded() }, |_| {});
    let url = format!("http://{}/sigterm", served.address);
    for (login, code) in [(("eve", "pw"), 403), (("eve", "wrong"), 401), (("old", "password"), 202)] {
        let client = client(Some(login), Some("of the members"));
        let answer = client.ask("POST", &url, Some(&json!({})), DEADLINE).await.unwrap();
        assert_eq!(answer.code, code, "{login:?}: {}", answer.text());
    }
}

/// A hash is computed for an unknown name too, as for a wrong password. Many attempts from one address do not fill
/// the queue.
#[test]
fn names_cannot_be_guessed_by_time() {
    let served =
        served(ServerSettings { users: vec![user("alice", UserRight::Operate)], ..guarded() }, |_| {});
    let time = |login: &str| {
        let begun = matriarch_dcs::Moment::now();
        assert_eq!(
            served.call("POST", "/sigterm", &format!("Authorization: Basic {login}\r\n"), "{}").0,
            401
        );
        matriarch_dcs::Moment::now().since(begun)
    };
    // mallory:x. Only a lower limit holds on a busy machine: a hash goes through megabytes of memory.
    let unknown = (0..5).map(|_| time("bWFsbG9yeTp4")).min().unwrap();
    assert!(unknown > std::time::Duration::from_millis(2), "no hash was computed in {unknown:?}");
    let codes = std::thread::scope(|scope| {
        let call = || served.call("POST", "/sigterm", "Authorization: Basic YWxpY2U6eA==\r\n", "{}").0;
        let calls: Vec<_> = (0..40).map(|_| scope.spawn(call)).collect();
        calls.into_iter().map(|call| call.join().unwrap()).collect::<Vec<_>>()
    });
    assert!(codes.iter().all(|code| matches!(code, 401 | 429)) && codes.contains(&429), "{codes:?}");
}

/// Without a shared login, an unknown name is answered like a wrong password.
#[test]
fn names_cannot_be_guessed_by_the_answer() {
    let users = vec![user("alice", UserRight::Operate)];
    let served = served(ServerSettings { users, ..closed() }, |_| {});
    // alice:x and mallory:x
    for login in ["YWxpY2U6eA==", "bWFsbG9yeTp4"] {
        let found = served.call("POST", "/sigterm", &format!("Authorization: Basic {login}\r\n"), "{}");
        assert_eq!((found.0, found.2.as_str()), (401, "not authenticated"), "{login}");
    }
}
