//! `haproxy`: prints a complete HAProxy configuration for one or more clusters.

use std::fmt::Write as _;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use http::Method;
use matriarch_api::{health, routes};

use crate::cli::HaproxyArgs;
use crate::cluster::ClusterAccess;
use crate::cluster::members::{ListedMember, MemberList};
use crate::cluster::rest::MemberClient;
use crate::cluster::settings::CtlSettings;
use crate::commands::list;
use crate::output::prompt::note;
use crate::output::report;

/// These times were measured as best for a switchover and a failover (docs/src/operate/proxies.md).
const DEFAULTS: &str = "\
defaults
    mode tcp
    retries 0
    timeout connect 2s
    timeout client 1h
    timeout server 1h
    timeout check 2s
    default-server check inter 100ms fall 1 rise 1 on-marked-down shutdown-sessions";
/// HAProxy gives a TLS handshake only the time `inter` (chaos/findings/haproxy-tls-check-handshake.sh). With twenty
/// checks in a row, a daemon may be slow for as long as `timeout check`, and an answer 503 still counts within
/// milliseconds.
const TLS_FALL: &str = "fall 20 fastinter 1ms";
/// Timeout of the test whether a member answers health checks over HTTP.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A port of HAProxy, and the health check that selects its servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HaproxyListener {
    port: u16,
    check: String,
}

impl HaproxyListener {
    /// The default port for reads, which leads to replicas that are not stale.
    pub fn for_reads() -> Self {
        Self { port: 5001, check: format!("/replica?lag={}", matriarch_config::MAX_READ_LAG) }
    }
}

impl std::fmt::Display for HaproxyListener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}={}", self.port, self.check)
    }
}

impl FromStr for HaproxyListener {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let format_error = || format!("{text:?} is not PORT=CHECK, such as 5002=/replica?lag=10MB");
        let (port, check) = text.split_once('=').ok_or_else(format_error)?;
        let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(format_error)?;
        let path = check.split('?').next().unwrap_or_default();
        let mut checks = routes::all()
            .filter(|route| route.is_health_check || route.path == "/readiness")
            .map(|route| route.path);
        if !checks.clone().any(|known| known == path) {
            let checks: Vec<&str> = checks.by_ref().collect();
            return Err(format!("{path:?} is not a health check: use one of {}", checks.join(", ")));
        }
        if check.contains(|c: char| c.is_whitespace() || "\"'\\#".contains(c)) {
            return Err(format!("{check:?} must have no spaces and no quotes: write them as %20 and so on"));
        }
        check.split_once('?').iter().flat_map(|(_, query)| query.split('&')).try_for_each(check_parameter)?;
        Ok(Self { port, check: check.to_owned() })
    }
}

/// Refuses a parameter that a health check would ignore, because the group would then have all replicas.
fn check_parameter(parameter: &str) -> Result<(), String> {
    match parameter.split_once('=').unwrap_or((parameter, "")) {
        ("lag", size) if matriarch_config::quantity::in_unit(&size.replace("%20", " "), "B").is_none() => {
            Err(format!("{size:?} is not a size: write it as in lag=10MB"))
        }
        ("lag" | "mode" | "replication_state", _) => Ok(()),
        (name, _) if name.starts_with("tag_") => Ok(()),
        (name, _) => {
            Err(format!("a health check ignores {name:?}: use lag, tag_NAME, replication_state or mode"))
        }
    }
}

/// A member, as HAProxy needs it.
struct HaproxyServer {
    name: String,
    postgres: String,
    /// Host of the REST API, if it differs from that of Postgres.
    rest_host: Option<String>,
    rest_port: u16,
    tls: bool,
    site: Option<String>,
}

impl HaproxyServer {
    fn new(member: &ListedMember) -> anyhow::Result<Self> {
        let rest =
            member.api_url.as_deref().and_then(|url| Some((url, matriarch_dcs::url::rest_address(url)?)));
        let (Some(host), Some((url, (rest_host, rest_port)))) = (&member.host, rest) else {
            bail!(
                "{} has not published its addresses yet: start it, or remove it from the cluster, and try again",
                member.name
            );
        };
        if let Some(text) = [host, &rest_host].into_iter().find(|host| sanitized(host) != **host) {
            bail!(
                "{} has published {text:?}, which is not a host name: correct its connect_address",
                member.name
            );
        }
        let tls = url.starts_with("https:");
        Ok(Self {
            name: sanitized(&member.name),
            site: member.site.clone(),
            postgres: format!("{}:{}", bracketed(host), member.port.unwrap_or(5432)),
            rest_host: (rest_host != *host).then_some(rest_host),
            rest_port,
            tls,
        })
    }

    fn line(&self) -> String {
        let Self { name, postgres, rest_port, .. } = self;
        let check_addr =
            self.rest_host.as_ref().map(|host| format!(" addr {}", bracketed(host))).unwrap_or_default();
        format!("    server {name} {postgres}{check_addr} port {rest_port}")
    }
}

/// Replaces the characters that HAProxy does not allow in names.
fn sanitized(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric() && !"-_.:".contains(c), "_")
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// Returns a path as one word of HAProxy's configuration.
fn word(path: &Path) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte);
    let part =
        |byte: &u8| if is_plain(*byte) { char::from(*byte).to_string() } else { format!("\\x{byte:02x}") };
    path.as_os_str().as_encoded_bytes().iter().map(part).collect()
}

/// The options with which HAProxy reads health checks over TLS.
fn tls(ca_file: Option<&Path>, certificate: Option<&Path>) -> String {
    let verify = match ca_file {
        Some(file) => format!("verify required ca-file {}", word(file)),
        None => "verify none".to_owned(),
    };
    let crt = certificate.map(|file| format!(" crt {}", word(file))).unwrap_or_default();
    format!(" check-ssl {verify}{crt}")
}

/// True if each member answers health checks over HTTP, as all do with the certificates of matriarch. A check holds no
/// secret. Without a handshake it is cheaper, and a busy or distant host passes it.
async fn all_answer_http(rest: &MemberClient, members: &[ListedMember]) -> bool {
    for address in members.iter().filter_map(|member| member.api_url.as_deref()?.strip_prefix("https:")) {
        let url = format!("http:{address}");
        let answer = rest.ask(&url, Method::GET, "liveness", None, PROBE_TIMEOUT).await;
        if !answer.is_ok_and(|answer| matches!(answer.code, health::OK | health::UNAVAILABLE)) {
            return false;
        }
    }
    true
}

/// `haproxy`.
///
/// # Errors
/// If the members cannot be read, one has no address yet, or a port is given twice.
pub async fn haproxy(settings: &CtlSettings, args: &HaproxyArgs) -> anyhow::Result<()> {
    let has_port = args.listen.contains(':') && args.listen.parse::<std::net::Ipv6Addr>().is_err();
    ensure!(!has_port, "--listen takes an address without a port: give the ports with --write and --read");
    let mut named: Vec<Option<&str>> = args.clusters.iter().map(|name| Some(name.as_str())).collect();
    if named.is_empty() {
        named.push(None);
    }
    let (rest, mut parts, mut ports) =
        (MemberClient::new(&settings.client.without_login())?, Vec::new(), Vec::new());
    for (index, name) in (0..).zip(&named) {
        let (cluster, list) = read(settings, &rest, *name).await?;
        ensure!(!list.members.is_empty(), "cluster {cluster} has no members");
        args.site.iter().try_for_each(|site| list.require_site(&cluster, site))?;
        let servers: Vec<HaproxyServer> =
            list.members.iter().map(HaproxyServer::new).collect::<Result<_, _>>()?;
        let has_tls = servers.iter().any(|server| server.tls)
            && (args.ca_file.is_some() || !all_answer_http(&rest, &list.members).await);
        let prefix =
            if named.len() > 1 { format!("{}-{}-", index + 1, sanitized(&cluster)) } else { String::new() };
        parts.push(format!(
            "# The cluster {cluster}, by matriarchctl haproxy. Print it again when a member is added or moved.\n{}{}",
            defaults(settings, args, &servers, has_tls),
            listeners(args, &servers, (&prefix, args.port_step.saturating_mul(index)), &mut ports)?
        ));
    }
    let text = parts.join("\n\n");
    report::result(|| text.clone().into(), &text)
}

/// Returns the name and the members of a cluster that is given by its name or by the URL of a member.
async fn read(
    settings: &CtlSettings,
    rest: &MemberClient,
    name: Option<&str>,
) -> anyhow::Result<(String, MemberList)> {
    if let Some(url) = name.filter(|name| name.contains("://")) {
        let answer = rest.ask(url, Method::GET, "cluster", None, PROBE_TIMEOUT).await?;
        let body: serde_json::Value = answer.document().with_context(|| url.to_owned())?;
        let scope = body.get("scope").and_then(|scope| scope.as_str()).unwrap_or(url);
        return Ok((scope.replace(char::is_control, ""), MemberList::from_json(&body)));
    }
    let access = ClusterAccess::open(settings, name).await?;
    let members = access.read_state().await?.member_list;
    list::warn_about_missing_members(&access, &members).await;
    Ok((access.cluster().to_owned(), members))
}

/// Returns the section `defaults` of one cluster.
fn defaults(settings: &CtlSettings, args: &HaproxyArgs, servers: &[HaproxyServer], has_tls: bool) -> String {
    let ca_file = args.ca_file.as_deref().or(settings.client.tls.cacert.as_deref());
    let mut text = if has_tls { DEFAULTS.replace("fall 1", TLS_FALL) } else { DEFAULTS.to_owned() };
    if servers.iter().any(|server| server.postgres.parse::<std::net::SocketAddr>().is_err()) {
        // Without this, HAProxy does not start while the name of one member cannot be resolved.
        text += " init-addr last,libc,none";
    }
    if has_tls {
        text += &tls(ca_file, args.cert.as_deref());
        match ca_file {
            None => {
                note(
                    "HAProxy will not check the members' certificates: specify their CA certificate with --ca-file",
                );
            }
            Some(file) if args.ca_file.is_none() => {
                note(format!(
                    "HAProxy needs {} on its host: copy it there, or specify its path with --ca-file",
                    file.display()
                ));
            }
            Some(_) => {}
        }
        if args.cert.is_none() && settings.client.tls.certfile.is_some() {
            note(
                "if restapi.verify_client is required, HAProxy needs a certificate too: name it with --cert",
            );
        }
    }
    text
}

/// Returns the sections `listen` of one cluster. Their names begin with `prefix`, and their ports are higher by
/// `offset`. `ports` are those in use.
fn listeners(
    args: &HaproxyArgs,
    servers: &[HaproxyServer],
    (prefix, offset): (&str, u16),
    ports: &mut Vec<u16>,
) -> anyhow::Result<String> {
    let (writes, mut text) =
        (HaproxyListener { port: args.write, check: "/primary".to_owned() }, String::new());
    for (index, HaproxyListener { port, check }) in [&writes].into_iter().chain(&args.read).enumerate() {
        let port = port.checked_add(offset).context("the ports go beyond 65535: lower --port-step")?;
        let advice = if prefix.is_empty() { "" } else { ", or change --port-step" };
        ensure!(!ports.contains(&port), "port {port} is given twice: choose another for {check}{advice}");
        let name = match index {
            0 => "write".to_owned(),
            1 => "read".to_owned(),
            _ => format!("read-{port}"),
        };
        ports.push(port);
        let own_site = args.site.as_ref().filter(|_| index > 0);
        let balance = match own_site {
            _ if index == 0 => "",
            None => "    balance roundrobin\n",
            Some(_) => "    balance roundrobin\n    option allbackups\n",
        };
        let address = bracketed(&args.listen);
        // Writing to a text cannot fail.
        let _ = write!(
            text,
            "\n\nlisten {prefix}{name}\n    bind {address}:{port}\n{balance}    option httpchk GET {check}"
        );
        for server in servers {
            let is_far = own_site.is_some() && server.site.as_ref() != own_site;
            text.extend(["\n", &server.line(), if is_far { " backup" } else { "" }]);
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_a_port_and_a_known_check() {
        let group = HaproxyListener::from_str("5002=/replica?lag=10MB&tag_site=east").unwrap();
        assert_eq!((group.port, group.check.as_str()), (5002, "/replica?lag=10MB&tag_site=east"));
        for (wrong, said) in [
            ("/replica", "is not PORT=CHECK"),
            ("0=/replica", "is not PORT=CHECK"),
            ("5002=/replika", "is not a health check: use one of /, /primary"),
            ("5002=/replica?tag_site=new york", "no spaces"),
            ("5002=/replica?lag=banana", "is not a size"),
            ("5002=/replica?tag_a=b&lagg=1MB", "ignores \"lagg\""),
        ] {
            let error = HaproxyListener::from_str(wrong).unwrap_err();
            assert!(error.contains(said), "{wrong}: {error}");
        }
    }

    #[test]
    fn a_server_line_names_the_rest_api_where_it_is() {
        let member = |host: &str, url: &str| ListedMember {
            name: "node 1".to_owned(),
            host: Some(host.to_owned()),
            port: Some(5433),
            api_url: Some(url.to_owned()),
            ..ListedMember::default()
        };
        let line = |host, url| HaproxyServer::new(&member(host, url)).unwrap().line().trim().to_owned();
        assert_eq!(line("10.0.0.1", "http://10.0.0.1:8008/patroni"), "server node_1 10.0.0.1:5433 port 8008");
        assert_eq!(
            line("fd00::1", "https://db1:8008/patroni"),
            "server node_1 [fd00::1]:5433 addr db1 port 8008"
        );
        assert_eq!(line("db1", "http://[fd00::1]:8008/"), "server node_1 db1:5433 addr [fd00::1] port 8008");
        assert!(HaproxyServer::new(&member("db1\ndescription x", "http://a:1/")).is_err());
        assert!(HaproxyServer::new(&ListedMember { host: None, ..member("", "http://a:1/") }).is_err());
    }
}
