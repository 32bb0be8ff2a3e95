//! Tests how users log in, with a password or a certificate, and which user a command names.

use std::time::Duration;

use matriarch_api::client::RestClient;
use matriarch_api::command::{ApprovalCommand, CommandReply, RestCommand};
use matriarch_api::identity::CallerIdentity;
use matriarch_api::server::ServerSettings;
use matriarch_api::tls::VerifyServer;
use matriarch_config::{RestUser, UserRight, VerifyClient};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::json;

use crate::access::{RestCa, guarded, sigterm};
use crate::fixture::{RestFixture, later, primary, settings};

/// A user with this password.
fn user(name: &str, password: &str, right: UserRight) -> RestUser {
    let password = Some(matriarch_api::identity::hash(password).unwrap());
    RestUser { name: name.to_owned(), password, certificate: None, right, automation: false, owner: None }
}

fn basic(user: &str, password: &str) -> String {
    use base64::Engine as _;
    let text = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
    format!("Authorization: Basic {text}\r\n")
}

/// Users log in with their own passwords; the shared login still works. A user with the right to
/// read changes nothing.
#[test]
fn users_are_told_apart_by_their_passwords() {
    let users =
        vec![user("alice", "open sesame", UserRight::Operate), user("eve", "peep show", UserRight::Read)];
    let served = RestFixture::new(ServerSettings { users, ..guarded() }, primary(later()));
    assert_eq!(sigterm(&served, &basic("alice", "open sesame")).0, 202);
    assert_eq!(sigterm(&served, &basic("admin", "secret")).0, 202, "the shared login goes on");
    for (name, password) in
        [("alice", "open sesam"), ("alice", "secret"), ("alice", ""), ("mallory", "open sesame")]
    {
        assert_eq!(sigterm(&served, &basic(name, password)).0, 401, "{name} {password}");
    }
    let (code, _, text) = sigterm(&served, &basic("eve", "peep show"));
    assert_eq!((code, text.as_str()), (403, "this user has read-only access: its role is read"));
    assert_eq!(sigterm(&served, &basic("eve", "wrong")).0, 401);
}

/// Even if no login is required, a request that names a user needs the password of that user.
#[test]
fn a_user_needs_its_password() {
    let users = vec![user("alice", "open sesame", UserRight::Approve)];
    let served = RestFixture::new(ServerSettings { users, ..settings() }, primary(later()));
    assert_eq!(sigterm(&served, "").0, 202);
    assert_eq!(sigterm(&served, &basic("alice", "x")).0, 401);
    assert_eq!(sigterm(&served, &basic("alice", "open sesame")).0, 202);
}

/// A client certificate logs a user in only if it is the configured one. The right authority is not
/// enough.
#[tokio::test]
async fn a_user_is_known_by_a_certificate() {
    let ours = RestCa::new();
    let (alices, others) = (ours.sign("alice.pem", "alice"), ours.sign("other.pem", "alice"));
    let certificate = CertificateDer::from_pem_file(&alices).unwrap();
    let certificate = Some(matriarch_api::identity::fingerprint(&certificate));
    let alice = RestUser {
        name: "alice".to_owned(),
        password: None,
        certificate,
        right: UserRight::Approve,
        automation: false,
        owner: None,
    };
    let settings = ServerSettings { users: vec![alice], ..ours.server(VerifyClient::Optional) };
    let mut served = RestFixture::new(settings, primary(later()));
    let url = format!("https://{}/approvals", served.address);
    let body = json!({"act": "unprotect", "reason": "a test"});
    let client = |shown| -> RestClient { ours.client(VerifyServer::Name, Some(shown)) };
    let client_of_alice = client(alices);
    let call = client_of_alice.ask("POST", &url, Some(&body), Duration::from_secs(10));
    let answered = async {
        let asked = served.asked.recv().await.unwrap();
        asked.answer.send(CommandReply::text(202, "")).unwrap();
        asked.command
    };
    let (answer, command) = tokio::join!(call, answered);
    assert_eq!(answer.unwrap().code, 202);
    let RestCommand::Consult(ApprovalCommand::Ask { by, act, reason, .. }) = command else {
        panic!("{command:?}")
    };
    let name = Some("alice".to_owned());
    assert_eq!(by, CallerIdentity { name, automation: false, owner: None, right: UserRight::Approve });
    assert_eq!((act.as_str(), reason.as_str()), ("unprotect", "a test"));
    let refused = client(others).ask("POST", &url, Some(&body), Duration::from_secs(10)).await.unwrap();
    assert_eq!((refused.code, refused.text().contains("not belong to any user")), (403, true));
}

/// A request with missing fields is refused before it reaches the node.
#[test]
fn what_is_missing_of_an_approval_is_named() {
    let served = RestFixture::new(settings(), primary(later()));
    let whole = json!({"ticket": "2a", "act": "unprotect", "place": "n1", "object": "/data (1:2)"});
    for key in ["ticket", "act", "place", "object"] {
        let mut body = whole.clone();
        body.as_object_mut().unwrap().remove(key);
        let (code, text) = served.post("/approvals/agree", &body.to_string());
        let advice = "send ticket, act, place and object as GET /approvals shows them";
        assert_eq!((code, text), (400, format!("missing field `{key}`: {advice}")));
    }
    let (code, text) = served.post("/approvals", "{\"reason\": \"x\"}");
    let advice = r#"say what is to be done and why, such as {"act": "unprotect", "reason": "TEXT"}"#;
    assert_eq!((code, text), (400, format!("missing field `act`: {advice}")));
}

/// A field of the wrong type does not count as missing. Otherwise this request would begin a full backup.
#[test]
fn a_field_of_the_wrong_type_is_refused() {
    let mut served = RestFixture::plain();
    let (code, text) = served.post("/backups", r#"{"work": 5}"#);
    assert_eq!(code, 400);
    assert!(text.starts_with("invalid type: integer `5`") && text.contains("send the work"), "{text}");
    assert!(served.asked.try_recv().is_err());
}
