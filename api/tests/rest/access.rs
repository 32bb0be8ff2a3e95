//! Tests who may change something, over HTTP and HTTPS (P106–P111).

use std::path::PathBuf;
use std::time::Duration;

use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_api::server::ServerSettings;
use matriarch_api::tls::{ClientFiles, ServerFiles, VerifyServer, refused_handshake};
use matriarch_config::{Secret, VerifyClient};
use matriarch_dcs::WatchedView;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use serde_json::json;
use tempfile::TempDir;

use crate::fixture::{RestFixture, later, name, primary, settings, view};

const DEADLINE: Duration = Duration::from_secs(10);

pub fn guarded() -> ServerSettings {
    ServerSettings {
        authentication: Some(("admin".to_owned(), Secret::new("secret".to_owned()))),
        ..settings()
    }
}

pub fn sigterm(served: &RestFixture, headers: &str) -> (u16, String, String) {
    served.call("POST", "/sigterm", headers, "{}")
}

/// P106.
#[test]
fn passwords_are_asked_for_in_patronis_words() {
    let served = RestFixture::new(guarded(), primary(later()));
    for (headers, expected) in [
        ("", "no auth header received"),
        ("Authorization: Basic YWRtaW46d3Jvbmc=\r\n", "not authenticated"),
        ("Authorization: Bearer YWRtaW46c2VjcmV0\r\n", "not authenticated"),
        ("Authorization: Basic \r\n", "not authenticated"),
    ] {
        let (code, head, text) = sigterm(&served, headers);
        assert_eq!((code, text.as_str()), (401, expected), "{headers}");
        assert!(head.to_lowercase().contains("www-authenticate: basic realm=\"patroni\""), "{head}");
    }
    assert_eq!(sigterm(&served, "Authorization: Basic YWRtaW46c2VjcmV0\r\n").0, 202);
    assert_eq!(served.call("POST", "/mpp", "", "{\"a\": 1}").0, 401, "unlike Patroni, /mpp is protected");
    for method in ["GET", "HEAD", "OPTIONS"] {
        for path in ["/quarantine", "/quarantine/entry", "//quarantine/entry", "/audit", "/audit/"] {
            assert_eq!(served.call(method, path, "", "").0, 401, "{method} {path} names paths and people");
        }
    }
}

/// P111.
#[test]
fn reading_needs_no_password() {
    let allowlist = vec!["10.255.255.1".to_owned()];
    let served = RestFixture::new(ServerSettings { allowlist, ..guarded() }, primary(later()));
    for path in
        ["/primary", "/patroni", "/cluster", "/config", "/history", "/metrics", "/why", "/openapi.json"]
    {
        assert_eq!(served.get(path).0, 200, "{path}");
    }
}

#[test]
fn a_key_in_the_settings_is_shown_only_with_a_login() {
    let status = crate::fixture::changed(primary(later()), |status| {
        status.restart.parameters.insert("app.jwt".to_owned(), ("KEY1".to_owned(), "KEY2".to_owned()));
    });
    let served = RestFixture::new(guarded(), status);
    let settings = serde_json::json!({"ttl": 30, "matriarch": {"event_command": "curl https://a/KEY"}});
    served.seen.send_modify(|seen| seen.view = Some(crate::fixture::with_config(settings).into()));
    for path in ["/config", "/patroni", "/primary"] {
        assert!(!served.get(path).2.contains("KEY"), "{path}");
        let (.., text) = served.call("GET", path, "Authorization: Basic YWRtaW46c2VjcmV0\r\n", "");
        assert!(text.contains("KEY"), "{path}: {text}");
    }
}

fn from_loopback(allowlist: &[&str], allowlist_include_members: bool) -> (u16, String) {
    let allowlist = allowlist.iter().map(|entry| (*entry).to_owned()).collect();
    let served = RestFixture::new(
        ServerSettings { allowlist, allowlist_include_members, ..guarded() },
        primary(later()),
    );
    let (code, _, text) = sigterm(&served, "Authorization: Basic YWRtaW46c2VjcmV0\r\n");
    (code, text)
}

/// P108: the allowlist contains addresses, networks and host names. It is checked before the
/// password.
#[test]
fn the_allowlist_decides_by_address() {
    let denied = (403, "Access is denied".to_owned());
    assert_eq!(from_loopback(&["10.0.0.0/8"], false), denied);
    assert_eq!(from_loopback(&["10.0.0.0/8", "127.0.0.1"], false).0, 202);
    assert_eq!(from_loopback(&["127.0.0.0/8"], false).0, 202);
    assert_eq!(from_loopback(&["127.0.0.0/255.0.0.0"], false).0, 202);
    assert_eq!(from_loopback(&["localhost"], false).0, 202);
    assert_eq!(
        from_loopback(&["no-such-host.invalid"], false),
        denied,
        "an unresolvable list admits no client"
    );
    let served = RestFixture::new(
        ServerSettings { allowlist: vec!["10.0.0.0/8".to_owned()], ..guarded() },
        primary(later()),
    );
    assert_eq!(sigterm(&served, "").2, "Access is denied");
}

/// P109: the addresses of members are allowed as soon as they are in the store.
#[test]
fn members_may_be_allowed() {
    assert_eq!(from_loopback(&[], true).0, 202, "node1 and node2 are on 127.0.0.1");
    let served =
        RestFixture::new(ServerSettings { allowlist_include_members: true, ..settings() }, primary(later()));
    let mut elsewhere = view();
    for member in elsewhere.members.values_mut() {
        member.api_url = Some("http://10.0.0.9:8008/patroni".to_owned());
    }
    served.seen.send_replace(WatchedView { view: Some(elsewhere.clone().into()), ..WatchedView::default() });
    assert_eq!(sigterm(&served, "").0, 403);
    let node2 = elsewhere.members.get_mut(&name("node2")).unwrap();
    node2.api_url = Some("http://localhost:8008/patroni".to_owned());
    served.seen.send_replace(WatchedView { view: Some(elsewhere.into()), ..WatchedView::default() });
    assert_eq!(sigterm(&served, "").0, 202, "a member named by host");
}

/// P109: a member may call from any address. A password or an explicit allowlist keeps other
/// callers out.
#[test]
fn members_call_each_other_from_any_address() {
    let call = |settings: ServerSettings, path: &str| {
        let served = RestFixture::new(
            ServerSettings { allowlist_include_members: true, ..settings },
            primary(later()),
        );
        let mut elsewhere = view();
        for member in elsewhere.members.values_mut() {
            member.api_url = Some("http://10.0.0.9:8008/patroni".to_owned());
        }
        served.seen.send_replace(WatchedView { view: Some(elsewhere.into()), ..WatchedView::default() });
        served.call("POST", path, "", "").0
    };
    // The first is accepted, and fails because failsafe mode is off. The second needs a signature.
    for (path, answer) in [("/failsafe", 502), ("/matriarch/detach", 403)] {
        assert_eq!(call(settings(), path), answer, "{path}");
        assert_eq!(call(guarded(), path), 401, "{path}");
        let allowlist = vec!["10.0.0.0/8".to_owned()];
        assert_eq!(call(ServerSettings { allowlist, ..settings() }, path), 403, "{path}");
    }
    assert_eq!(call(settings(), "/restart"), 403, "this is for people");
}

/// A certificate authority and the files of its certificates.
pub struct RestCa {
    issuer: Issuer<'static, KeyPair>,
    folder: TempDir,
}

impl RestCa {
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let folder = TempDir::new().unwrap();
        std::fs::write(folder.path().join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        Self { issuer: Issuer::new(params, key), folder }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.folder.path().join(file)
    }

    /// Writes the certificate and the key for `host` into one file.
    pub fn sign(&self, file: &str, host: &str) -> PathBuf {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let path = self.path(file);
        std::fs::write(&path, certificate.pem() + &key.serialize_pem()).unwrap();
        path
    }

    pub fn server(&self, verify_client: VerifyClient) -> ServerSettings {
        let certfile = self.sign("server.pem", "127.0.0.1");
        let tls = ServerFiles {
            certfile,
            keyfile: None,
            password: None,
            cafile: Some(self.path("ca.pem")),
            verify_client,
        };
        ServerSettings { tls: Some(tls), ..settings() }
    }

    pub fn client(&self, verify: VerifyServer, certfile: Option<PathBuf>) -> RestClient {
        let certfile = certfile.map(|path| (path, None));
        let tls = ClientFiles { cacert: Some(self.path("ca.pem")), certfile, password: None, verify };
        RestClient::new(&ClientSettings { tls, ..ClientSettings::default() }).unwrap()
    }
}

/// The status code of the answer; `None` without an answer.
async fn code(client: &RestClient, served: &RestFixture, method: &str, path: &str) -> Option<u16> {
    let body = json!({});
    let body = (method != "GET").then_some(&body);
    let url = format!("https://{}{path}", served.address);
    client.ask(method, &url, body, DEADLINE).await.ok().map(|answer| answer.code)
}

/// P107.
#[tokio::test]
async fn client_certificates_are_asked_for_as_configured() {
    let (ours, theirs) = (RestCa::new(), RestCa::new());
    let without = ours.client(VerifyServer::Name, None);
    let with = ours.client(VerifyServer::Name, Some(ours.sign("client.pem", "client")));
    let foreign = ours.client(VerifyServer::Name, Some(theirs.sign("client.pem", "client")));
    let served = RestFixture::new(ours.server(VerifyClient::None), primary(later()));
    assert_eq!(code(&without, &served, "POST", "/sigterm").await, Some(202));
    let served = RestFixture::new(ours.server(VerifyClient::Optional), primary(later()));
    assert_eq!(code(&without, &served, "GET", "/primary").await, Some(200));
    assert_eq!(code(&without, &served, "POST", "/sigterm").await, Some(403));
    assert_eq!(code(&with, &served, "POST", "/sigterm").await, Some(202));
    assert_eq!(code(&foreign, &served, "GET", "/primary").await, None, "a foreign certificate is refused");
    let served = RestFixture::new(ours.server(VerifyClient::Required), primary(later()));
    assert_eq!(code(&without, &served, "GET", "/primary").await, None);
    assert_eq!(code(&with, &served, "GET", "/primary").await, Some(200));
    assert_eq!(code(&with, &served, "POST", "/sigterm").await, Some(202));
}

/// Members check who signed a certificate. The command line also checks the host name. Both refuse
/// certificates of another authority.
#[tokio::test]
async fn clients_verify_as_much_as_they_are_told() {
    let (ours, theirs) = (RestCa::new(), RestCa::new());
    let mut renamed = ours.server(VerifyClient::None);
    renamed.tls.as_mut().unwrap().certfile = ours.sign("other.pem", "other.example");
    let served = RestFixture::new(renamed, primary(later()));
    for (authority, verify, expected) in [
        (&ours, VerifyServer::Name, None),
        (&ours, VerifyServer::Chain, Some(200)),
        (&ours, VerifyServer::Nothing, Some(200)),
        (&theirs, VerifyServer::Name, None),
        (&theirs, VerifyServer::Chain, None),
        (&theirs, VerifyServer::Nothing, Some(200)),
    ] {
        let client = authority.client(verify, None);
        assert_eq!(code(&client, &served, "GET", "/primary").await, expected, "{verify:?}");
    }
}

/// A self-signed certificate (`openssl req -x509`) works as authority, server and client
/// certificate. It is valid only for its host name, until it expires.
#[tokio::test]
async fn a_self_signed_certificate_serves_for_everything() {
    let ours = RestCa::new();
    let own = |file: &str, host: &str, until: i32| {
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let key = KeyPair::generate().unwrap();
        let path = ours.path(file);
        std::fs::write(&path, params.self_signed(&key).unwrap().pem() + &key.serialize_pem()).unwrap();
        path
    };
    let served = |own: &PathBuf| {
        let verify_client = VerifyClient::Required;
        let tls = ServerFiles {
            certfile: own.clone(),
            keyfile: None,
            password: None,
            cafile: Some(own.clone()),
            verify_client,
        };
        RestFixture::new(ServerSettings { tls: Some(tls), ..settings() }, primary(later()))
    };
    let client = |trusted: &PathBuf, shown: &PathBuf, verify| {
        let certfile = Some((shown.clone(), None));
        let tls = ClientFiles { cacert: Some(trusted.clone()), certfile, password: None, verify };
        RestClient::new(&ClientSettings { tls, ..ClientSettings::default() }).unwrap()
    };
    let (good, other) = (own("good.pem", "127.0.0.1", 2090), own("other.pem", "127.0.0.1", 2090));
    let (renamed, expired) = (own("renamed.pem", "db.example", 2090), own("expired.pem", "127.0.0.1", 2020));
    for (server, trusted, shown, verify, expected) in [
        (&good, &good, &good, VerifyServer::Name, Some(200)),
        (&good, &good, &good, VerifyServer::Chain, Some(200)),
        (&good, &other, &good, VerifyServer::Name, None),
        (&good, &other, &good, VerifyServer::Chain, None),
        (&good, &good, &other, VerifyServer::Name, None),
        (&renamed, &renamed, &renamed, VerifyServer::Name, None),
        (&renamed, &renamed, &renamed, VerifyServer::Chain, Some(200)),
        (&expired, &expired, &expired, VerifyServer::Chain, None),
        (&expired, &expired, &expired, VerifyServer::Nothing, None),
    ] {
        let (client, served) = (client(trusted, shown, verify), served(server));
        let found = code(&client, &served, "GET", "/primary").await;
        assert_eq!(found, expected, "{server:?} trusting {trusted:?}, showing {shown:?}, {verify:?}");
    }
}

/// P084: some headers are sent over TLS only.
#[tokio::test]
async fn https_headers_are_sent_over_tls() {
    let authority = RestCa::new();
    let https_extra_headers = [("Strict-Transport-Security".to_owned(), "max-age=1".to_owned())].into();
    let settings = ServerSettings { https_extra_headers, ..authority.server(VerifyClient::None) };
    let served = RestFixture::new(settings, primary(later()));
    let client = authority.client(VerifyServer::Name, None);
    let url = format!("https://{}/primary", served.address);
    let answer = client.ask("GET", &url, None, DEADLINE).await.unwrap();
    assert_eq!(answer.headers["strict-transport-security"], "max-age=1");
}

/// P110: new connections use the new certificates. A broken file changes nothing.
#[tokio::test]
async fn certificates_reload_without_a_restart() {
    let (old, new) = (RestCa::new(), RestCa::new());
    let settings = old.server(VerifyClient::None);
    let served = RestFixture::new(settings.clone(), primary(later()));
    let (knows_old, knows_new) = (old.client(VerifyServer::Name, None), new.client(VerifyServer::Name, None));
    assert_eq!(code(&knows_old, &served, "GET", "/primary").await, Some(200));
    assert_eq!(code(&knows_new, &served, "GET", "/primary").await, None);
    let certfile = settings.tls.clone().unwrap().certfile;
    std::fs::copy(new.sign("server.pem", "127.0.0.1"), &certfile).unwrap();
    served.reload.reload(&settings).unwrap();
    assert_eq!(code(&knows_new, &served, "GET", "/primary").await, Some(200));
    assert_eq!(code(&knows_old, &served, "GET", "/primary").await, Some(200), "an open connection goes on");
    let fresh = old.client(VerifyServer::Name, None);
    assert_eq!(code(&fresh, &served, "GET", "/primary").await, None);
    std::fs::write(&certfile, "nonsense").unwrap();
    let error = served.reload.reload(&settings).unwrap_err().to_string();
    assert!(error.contains(certfile.to_str().unwrap()), "{error}");
    let fresh = new.client(VerifyServer::Name, None);
    assert_eq!(code(&fresh, &served, "GET", "/primary").await, Some(200));
}

/// P084, P110: HTTPS headers, passwords and addresses are reloaded too.
#[tokio::test]
async fn passwords_and_addresses_reload_too() {
    let served = RestFixture::new(settings(), primary(later()));
    assert_eq!(sigterm(&served, "").0, 202);
    let moved = matriarch_dcs::test_ports::free_address("127.0.0.1").unwrap();
    let settings = ServerSettings { listen: moved.to_string(), ..guarded() };
    served.reload.reload(&settings).unwrap();
    let client = RestClient::new(&ClientSettings::default()).unwrap();
    let url = format!("http://{moved}/sigterm");
    let answer = client.ask("POST", &url, Some(&json!({})), DEADLINE).await.unwrap();
    assert_eq!((answer.code, answer.text()), (401, "no auth header received".to_owned()));
    let authentication = settings.authentication.clone();
    let client = RestClient::new(&ClientSettings { authentication, ..ClientSettings::default() }).unwrap();
    assert_eq!(client.ask("POST", &url, Some(&json!({})), DEADLINE).await.unwrap().code, 202);
}

/// The error names the file that cannot be used, and says what to do.
#[test]
fn unusable_files_are_named() {
    let authority = RestCa::new();
    let good = authority.server(VerifyClient::None).tls.unwrap();
    let fails = |files: ServerFiles| matriarch_api::tls::server(&files).err().unwrap().to_string();
    let missing = fails(ServerFiles { certfile: "/nonexistent/cert.pem".into(), ..good.clone() });
    assert!(missing.contains("/nonexistent/cert.pem"), "{missing}");
    let encrypted = authority.path("encrypted.pem");
    std::fs::write(
        &encrypted,
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
    )
    .unwrap();
    let text = fails(ServerFiles { keyfile: Some(encrypted.clone()), ..good.clone() });
    assert!(text.contains("write its password as keyfile_password"), "{text}");
    let password = Some(Secret::new("guess".to_owned()));
    let text = fails(ServerFiles { keyfile: Some(encrypted), password, ..good.clone() });
    assert!(text.contains("check keyfile_password"), "{text}");
    let text = fails(ServerFiles { cafile: None, verify_client: VerifyClient::Optional, ..good });
    assert!(text.contains("restapi.cafile"), "{text}");
}

/// `openssl x509 -req` writes a version 1 certificate if it gets no extensions, as in the
/// PostgreSQL documentation.
#[tokio::test]
async fn a_v1_certificate_works_for_clients_that_do_not_verify() {
    let authority = RestCa::new();
    let (key, request, certificate) = (authority.path("key"), authority.path("csr"), authority.path("crt"));
    let openssl = |args: &[&str], files: &[&PathBuf]| {
        let files = files.iter().map(|file| file.as_os_str());
        let args = args.iter().map(|arg| std::ffi::OsStr::new(*arg)).chain(files);
        let done = std::process::Command::new("openssl").args(args).output().unwrap();
        assert!(done.status.success(), "{done:?}");
    };
    openssl(
        &["req", "-new", "-nodes", "-subj", "/CN=127.0.0.1", "-keyout"],
        &[&key, &"-out".into(), &request],
    );
    openssl(
        &["x509", "-req", "-days", "3650", "-in"],
        &[&request, &"-signkey".into(), &key, &"-out".into(), &certificate],
    );
    let mut settings = authority.server(VerifyClient::None);
    let tls = settings.tls.as_mut().unwrap();
    (tls.certfile, tls.keyfile) = (certificate, Some(key));
    let of_server = tls.clone();
    let of_client = ClientFiles {
        cacert: of_server.cafile.clone(),
        verify: VerifyServer::Nothing,
        ..ClientFiles::default()
    };
    assert_eq!(refused_handshake(&of_server, &of_client), None);
    let checking = ServerFiles { verify_client: VerifyClient::Required, ..of_server.clone() };
    let of_client = ClientFiles { certfile: Some((of_server.certfile, of_server.keyfile)), ..of_client };
    assert!(
        refused_handshake(&checking, &of_client).unwrap().starts_with("ctl.certfile is an X.509 version 1")
    );
    let served = RestFixture::new(settings, primary(later()));
    for (verify, expected) in [(VerifyServer::Nothing, Some(200)), (VerifyServer::Chain, None)] {
        let client = authority.client(verify, None);
        assert_eq!(code(&client, &served, "GET", "/primary").await, expected, "{verify:?}");
    }
}

/// P126: a key that openssl has encrypted can be read only with its password.
#[test]
fn an_encrypted_key_is_read_with_its_password() {
    let authority = RestCa::new();
    let good = authority.server(VerifyClient::None).tls.unwrap();
    let encrypted = authority.path("encrypted.pem");
    let openssl = std::process::Command::new("openssl")
        .args(["pkcs8", "-topk8", "-v2", "aes-256-cbc", "-passout", "pass:fog", "-in"])
        .arg(&good.certfile)
        .arg("-out")
        .arg(&encrypted)
        .output()
        .unwrap();
    assert!(openssl.status.success(), "{openssl:?}");
    let with = |password: &str| {
        let (keyfile, password) = (Some(encrypted.clone()), Some(Secret::new(password.to_owned())));
        matriarch_api::tls::server(&ServerFiles { keyfile, password, ..good.clone() })
    };
    with("fog").unwrap();
    assert!(with("frog").err().unwrap().to_string().contains("check keyfile_password"));
}
