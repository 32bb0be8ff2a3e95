//! The checks of `matriarch doctor` beyond this host: the store, the other members and the archive.

use std::io::ErrorKind;
use std::time::Duration;

use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_api::sites::{SiteLayout, SiteReport};
use matriarch_api::verdict::{Health, Verdict};
use matriarch_config::{Address, NodeConfig, StoreConfig};
use matriarch_dcs::url::{call_url, rest_address};
use matriarch_dcs::{ClusterKeys, ClusterView, Dcs, PeerAnswer, StoreError, StoreMember};
use matriarch_member::settings::Settings;
use matriarch_node::lease::error_chain;
use matriarch_node::node::decisions::SavedMemory;
use matriarch_node::node::takeover;
use matriarch_node::store::StoreConnection;
use matriarch_postgres::process::{
    FoundProcesses, {self},
};
use matriarch_postgres::query::{PostgresSession, SessionTimeouts};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::{DoctorFinding, fine, problem, warning};

/// Timeout for the store.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to the store as a client, even if this node is one of its members. Returns its
/// records, and the members of an embedded store.
pub(super) async fn check_store(
    node: &NodeConfig,
) -> (Option<ClusterView>, Option<Vec<StoreMember>>, DoctorFinding) {
    let Some(store) = &node.store else {
        let message = "the configuration names no store: write raft: or etcd3:, or matriarch: {single: true} for a standalone node";
        return (None, None, problem(message));
    };
    let connection = StoreConnection::Network(Box::new(store.clone()));
    let (name, place) = (connection.names().0, connection.address());
    let loading = async {
        let dcs = Dcs::connect(store, ClusterKeys::new(&node.namespace, &node.scope), TIMEOUT).await?;
        Ok::<_, StoreError>((dcs.load().await?, dcs.store_members().await.ok()))
    };
    match tokio::time::timeout(TIMEOUT * 2, loading).await {
        Ok(Ok((view, voters))) => {
            let leader = view.leader.as_ref().map_or_else(
                || format!("the cluster {} has no leader now", node.scope),
                |leader| format!("{} leads the cluster {}", leader.name, node.scope),
            );
            (Some(view), voters, fine(format!("{name}{place} answers; {leader}")))
        }
        Ok(Err(error @ StoreError::Auth(_))) if matches!(store, StoreConfig::Raft(_)) => {
            let advice = "all members need the same raft.password, and the same scope";
            (None, None, problem(format!("{name} refuses this node ({}): {advice}", error_chain(&error))))
        }
        Ok(Err(_)) if is_before_first_start(node) => {
            (None, None, fine(format!("{name} will run in the daemons")))
        }
        Ok(Err(error)) if matches!(store, StoreConfig::Raft(_)) => {
            let text = format!(
                "{name} does not answer ({}): start matriarch on most of the hosts that raft: names",
                error_chain(&error)
            );
            (None, None, warning(text))
        }
        Ok(Err(error)) => {
            let text =
                format!("{name}{place} cannot be used: {}{}", error_chain(&error), connection.advice());
            (None, None, problem(text))
        }
        Err(_) => (
            None,
            None,
            problem(format!("{name}{place} has not answered for {:?}{}", TIMEOUT * 2, connection.advice())),
        ),
    }
}

/// Returns the verdict of the first member that has one, beginning with this one. Empty if none answers.
pub(super) async fn check_health(node: &NodeConfig, view: Option<&ClusterView>) -> Vec<DoctorFinding> {
    let Ok(client) = RestClient::new(&ClientSettings::for_peers(&node.ctl)) else { return Vec::new() };
    let others =
        view.iter().flat_map(|view| view.members.values()).filter_map(|member| member.api_url.clone());
    for url in [node.restapi.api_url()].into_iter().chain(others) {
        let answer = client.ask("GET", &call_url(&url, "overview"), None, TIMEOUT).await.ok();
        let overview: Value = answer.and_then(|answer| answer.json()).unwrap_or_default();
        let verdict =
            overview.get("verdict").and_then(|verdict| serde_json::from_value(verdict.clone()).ok());
        let is_ours = overview.get("scope").is_some_and(|scope| *scope == node.scope);
        if let (Some(Verdict { health, summary, problems, .. }), true) = (verdict, is_ours) {
            let text = format!("health of the cluster: {health}. {summary}");
            let first = match health {
                Health::Ok => fine(text),
                Health::Warning | Health::Unknown => warning(text),
                Health::Down => problem(text),
            };
            return [first].into_iter().chain(problems.into_iter().map(warning)).collect();
        }
    }
    Vec::new()
}

/// Says what the loss of each site means. Empty for a cluster without sites.
pub(super) fn check_sites(view: Option<&ClusterView>, voters: Option<&[StoreMember]>) -> Vec<DoctorFinding> {
    let report: SiteReport =
        view.map(|view| SiteLayout::of(view, voters.unwrap_or_default()).report()).unwrap_or_default();
    let is_safe = report.losses.iter().all(|loss| loss.is_automatic);
    let table = format!("{report}").replace('\n', "\n         ");
    let table = (!report.losses.is_empty()).then(|| if is_safe { fine(table) } else { warning(table) });
    table.into_iter().chain(report.warnings.into_iter().map(warning)).collect()
}

/// Returns true if this node will be a member of the embedded store, and its daemon has never run.
fn is_before_first_start(node: &NodeConfig) -> bool {
    let Some(StoreConfig::Raft(raft)) = &node.store else { return false };
    raft.self_addr.is_some() && matches!(raft.data_dir.try_exists(), Ok(false))
}

/// Checks a server that runs without a daemon.
pub(super) async fn check_unmanaged_server(
    settings: &Settings,
    view: Option<&ClusterView>,
) -> Option<DoctorFinding> {
    let Ok(FoundProcesses::Running(_)) = process::find(&settings.paths) else { return None };
    let is_primary = match PostgresSession::open(&settings.local(), SessionTimeouts::default()).await {
        Ok(session) => session.is_in_recovery().await.is_ok_and(|is_standby| !is_standby),
        Err(_) => !settings.paths.standby_signal().exists(),
    };
    let leader =
        view.and_then(|view| view.leader.as_ref()).filter(|leader| leader.name != settings.node.name);
    Some(match leader {
        Some(leader) if is_primary => problem(format!(
            "Postgres takes writes here without a daemon, and {} is the leader: these writes will be lost; stop it, or start matriarch",
            leader.name
        )),
        _ if takeover::is_new(&settings.paths, &settings.node.scope) => {
            fine("matriarch will take over the running server")
        }
        _ if is_primary && view.is_none() => warning(
            "Postgres takes writes here without a daemon, and another member may be the leader: stop it, or start matriarch",
        ),
        _ => warning(
            "the server runs without a daemon: start matriarch, which takes it over, or stop the server",
        ),
    })
}

/// Asks every member that has a record. Also tries the other members of the embedded store, because the record
/// of a dead member ends with its lease.
pub(super) async fn check_members(
    node: &NodeConfig,
    view: Option<&ClusterView>,
    voters: Option<&[StoreMember]>,
) -> Vec<DoctorFinding> {
    let voters: Option<Vec<Address>> =
        voters.map(|all| all.iter().filter_map(|one| Address::parse(&one.address)).collect());
    let mut requests = JoinSet::new();
    if let Some(view) = view {
        let client = match RestClient::new(&ClientSettings::for_peers(&node.ctl)) {
            Ok(client) => client,
            Err(error) => return vec![problem(format!("the other members cannot be asked: {error}"))],
        };
        for (name, member) in view.members.iter().filter(|(name, _)| **name != node.name) {
            let (name, url) = (name.clone(), member.api_url.clone());
            let (client, scope) = (client.clone(), node.scope.clone());
            requests.spawn(async move {
                let Some(url) = url else { return Err(format!("{name} has no REST address in the store")) };
                let advice = "start matriarch there, or open its REST port in the firewalls";
                let answer = client.ask("GET", &url, None, TIMEOUT).await;
                let answer = answer.map_err(|error| format!("{name} does not answer ({}): {advice}", error_chain(&error)))?;
                let document: Option<Value> = answer.json();
                if document.is_some_and(|document| PeerAnswer::is_from(&document, &scope, &name)) {
                    return Ok(Some(name.to_string()));
                }
                Err(format!("another program answers at {url}, the address of {name}: correct restapi.connect_address there"))
            });
        }
    }
    if let Some(StoreConfig::Raft(raft)) = &node.store {
        let has_names = view.is_some();
        let urls =
            view.iter().flat_map(|view| view.members.values()).filter_map(|member| member.api_url.as_deref());
        let asked: Vec<String> = urls.filter_map(rest_address).map(|(host, _)| host).collect();
        let is_new_cluster = view.is_none() && is_before_first_start(node);
        let is_other =
            |address: &Address| !asked.contains(&address.host) && Some(address) != raft.self_addr.as_ref();
        for address in voters.unwrap_or_else(|| raft.partner_addrs.clone()).into_iter().filter(is_other) {
            requests.spawn(async move {
                let opened = TcpStream::connect((address.host.as_str(), address.port));
                match tokio::time::timeout(TIMEOUT, opened).await {
                    Ok(Ok(_)) => Ok((!has_names).then(|| address.to_string())),
                    Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused && is_new_cluster => {
                        Ok(None)
                    }
                    Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Err(format!(
                        "the host of {address} answers, but matriarch is not running there: start it"
                    )),
                    Ok(Err(error)) => {
                        Err(format!("{address} cannot be reached ({error}): check raft.partner_addrs"))
                    }
                    Err(_) => Err(format!(
                        "{address} does not answer: start this host, or open the port in its firewall"
                    )),
                }
            });
        }
    }
    let (mut reachable, mut failures) = (Vec::new(), Vec::new());
    for result in requests.join_all().await {
        match result {
            Ok(name) => reachable.extend(name),
            Err(why) => failures.push(why),
        }
    }
    reachable.sort();
    failures.sort();
    let others =
        (!reachable.is_empty()).then(|| fine(format!("other members that answer: {}", reachable.join(", "))));
    others.into_iter().chain(failures.into_iter().map(warning)).collect()
}

/// Names the members that this node has known and that have no record now. The embedded store has a list of its own,
/// which [`check_members`] uses.
pub(super) fn check_earlier_members(settings: &Settings, view: &ClusterView) -> Option<DoctorFinding> {
    if matches!(settings.node.store, Some(StoreConfig::Raft(_))) {
        return None;
    }
    let known = SavedMemory::load(&settings.paths, &settings.node.scope).members();
    let missing = known.keys().filter(|name| **name != settings.node.name && view.is_missing(name));
    let names = missing.map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let advice = "start matriarch there, or run matriarchctl member remove";
    (!names.is_empty()).then(|| warning(format!("earlier members that are missing now: {names}; {advice}")))
}

/// Reads whether the last WAL file was archived, and when. The eighth column is the time since which a file waits, if
/// nothing was archived for a minute. Postgres counts no failure if `archive_command` is empty, hangs or is not found.
const ARCHIVER: &str = "SELECT pg_catalog.current_setting('archive_mode'), pg_catalog.pg_is_in_recovery(), \
     last_archived_wal, last_archived_time::pg_catalog.timestamptz(0), \
     last_failed_wal, last_failed_time::pg_catalog.timestamptz(0), \
     last_failed_time > COALESCE(last_archived_time, '-infinity'), \
     (SELECT pg_catalog.min(modification) FROM pg_catalog.pg_ls_archive_statusdir() WHERE name LIKE '%.ready' \
       AND GREATEST(modification, last_archived_time) < pg_catalog.now() - interval '1 min'), \
     pg_catalog.current_setting('archive_command') \
     FROM pg_catalog.pg_stat_archiver";

/// Checks if the running server archives its WAL.
pub(super) async fn check_archiving(settings: &Settings) -> Option<DoctorFinding> {
    if !matches!(process::find(&settings.paths), Ok(FoundProcesses::Running(_))) {
        return None;
    }
    // The check of the logins reports a server that refuses this session.
    let session = PostgresSession::open(&settings.local(), SessionTimeouts::default()).await.ok()?;
    let rows = match session.simple(ARCHIVER).await {
        Ok(rows) => rows,
        Err(error) => {
            return Some(warning(format!(
                "the state of WAL archiving is not known: {}",
                error_chain(&error)
            )));
        }
    };
    let row = rows.into_iter().next()?;
    let [mode, recovery, last, at, failed, failed_at, fails, waits_since, command] =
        <[Option<String>; 9]>::try_from(row).ok()?;
    let is = |value: &Option<String>, text: &str| value.as_deref() == Some(text);
    let text = |value: Option<String>| value.unwrap_or_default();
    Some(if is(&mode, "off") {
        warning("WAL is not archived (archive_mode is off): backups cannot be restored to a point in time")
    } else if is(&command, matriarch_config::NO_ARCHIVE) {
        warning(
            "WAL is not archived, and there are no backups: set backup.repository with matriarchctl edit-config",
        )
    } else if is(&recovery, "t") && !is(&mode, "always") {
        fine("the primary archives the WAL")
    } else if is(&fails, "t") {
        problem(format!(
            "WAL archiving is failing, most recently at {} for {}: read the Postgres log and correct \
             archive_command, because the WAL stays on this disk until then",
            text(failed_at),
            text(failed)
        ))
    } else if let Some(since) = waits_since {
        problem(format!(
            "a WAL file has been waiting for the archive since {since}: archive_command is empty, hangs or is not found; read the Postgres log"
        ))
    } else if last.is_some() {
        fine(format!("WAL archiving works: {} was archived at {}", text(last), text(at)))
    } else {
        fine("WAL archiving is on, and no file was archived yet")
    })
}
