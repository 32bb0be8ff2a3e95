//! `list --all`: one line for each cluster of a store or of a list of addresses, the worst first.

use std::convert::Infallible;
use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use http::Method;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use matriarch_config::StoreConfig;
use matriarch_dcs::{ClusterKeys, ClusterView, Dcs, MemberRole};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cli::{CtlArgs, FleetArgs, ListArgs};
use crate::cluster::STORE_TIMEOUT;
use crate::cluster::members::{ListedMember, MemberList};
use crate::cluster::rest::MemberClient;
use crate::cluster::settings::{CtlSettings, client_without_store};
use crate::output::prompt::{note, say};
use crate::output::{Cell, OutputTable, time};

/// Time between two reads for `top --all` and the web page.
pub const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of a member. It asks the other members first.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of members that are asked at the same time.
const PARALLEL_REQUESTS: usize = 64;
/// A replica lags if it lacks more bytes than this, as in the alerts.
const MAX_LAG: u64 = 100_000_000;
const STYLE: &str = include_str!("../../../status_page/page.css");

/// How well a cluster is, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterHealth {
    /// It has no leader that runs.
    Down,
    /// Its member does not answer.
    Unknown,
    /// It has a problem.
    Warning,
    /// It has none.
    Ok,
}

/// One cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct FleetRow {
    pub health: ClusterHealth,
    name: String,
    leader: Option<ListedMember>,
    /// The replicas that get WAL, and all of them.
    replicas: (usize, usize),
    /// The highest lag, in bytes.
    lag: u64,
    problems: Vec<String>,
}

impl FleetRow {
    /// `missing` are the members without a record, and `more` are problems that the members do not show.
    fn new(
        name: &str,
        list: &MemberList,
        is_synchronous: bool,
        missing: &[String],
        more: Vec<String>,
    ) -> Self {
        let leader = list.leader();
        let replicas = || list.members.iter().filter(|member| !member.is_leader());
        let lag_of = |member: &ListedMember| {
            member.wal.replay.as_ref().and_then(|it| Some(it.0.as_ref()?.1)).unwrap_or(0)
        };
        let mut problems = Vec::from_iter(match leader {
            None => Some("no leader".to_owned()),
            Some(it) if !it.is_running() => Some(format!("the leader is {}", it.state)),
            Some(_) => None,
        });
        let is_down = !problems.is_empty();
        problems.extend(
            leader
                .filter(|it| it.role == MemberRole::StandbyLeader && it.is_running() && !it.gets_wal())
                .map(|_| "no WAL arrives".to_owned()),
        );
        problems.extend(missing.iter().map(|name| format!("{name} is gone")));
        for member in replicas() {
            if !member.gets_wal() {
                problems.push(format!("{} does not stream ({})", member.name, member.state));
            } else if lag_of(member) > MAX_LAG {
                problems.push(format!("{} lags", member.name));
            }
        }
        let is_alone = is_synchronous
            && replicas().count() > 0
            && replicas().all(|member| member.role == MemberRole::Replica);
        problems.extend((is_alone && !is_down).then(|| "no synchronous standby".to_owned()));
        problems.extend(list.pause.then(|| "paused".to_owned()));
        problems.extend(
            list.members.iter().any(|member| member.restart.pending).then(|| "pending restart".to_owned()),
        );
        problems.extend(more);
        Self {
            health: match problems.is_empty() {
                _ if is_down => ClusterHealth::Down,
                true => ClusterHealth::Ok,
                false => ClusterHealth::Warning,
            },
            name: name.to_owned(),
            leader: leader.cloned(),
            replicas: (
                replicas().filter(|member| member.gets_wal()).count(),
                replicas().count() + missing.len(),
            ),
            lag: replicas().map(lag_of).max().unwrap_or_default(),
            problems,
        }
    }

    fn of_view(name: &str, view: &ClusterView) -> Self {
        // The leader keeps the slot of a member that is gone. Its name has only these characters.
        let is_slot_of = |slot: &str, member: &str| member.to_lowercase().replace(['-', '.'], "_") == slot;
        let has_plain_names = view
            .members
            .keys()
            .all(|name| name.as_str().chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)));
        let kept = view.status.retain_slots.iter().filter(|_| has_plain_names);
        let missing: Vec<String> = kept
            .filter(|slot| view.members.keys().all(|name| !is_slot_of(slot, name.as_str())))
            .cloned()
            .collect();
        let unfit = view.members.iter().filter(|(_, member)| member.unfit.is_some());
        let unfit = unfit.map(|(name, _)| format!("{name} is unfit")).collect();
        Self::new(name, &MemberList::from_view(view), view.modes().is_synchronous(), &missing, unfit)
    }

    /// Reads the answer to `GET /overview`, or that of Patroni to `GET /cluster`.
    fn of_answer(answer: &Value) -> Option<Self> {
        let cluster = answer.get("cluster").unwrap_or(answer);
        cluster.get("members")?;
        let texts = |list: Option<&Value>| -> Vec<String> {
            list.and_then(Value::as_array)
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect()
        };
        let mut more = Vec::from_iter(
            (answer.get("store_answers") == Some(&false.into())).then(|| "no store".to_owned()),
        );
        more.extend(texts(answer.get("silent")).iter().map(|name| format!("{name} does not answer")));
        let reports = answer.get("reports").and_then(Value::as_array).into_iter().flatten();
        let warnings = reports.flat_map(|report| texts(report.get("warnings")));
        more.extend(warnings.filter_map(|text| Some(text.split(". ").next()?.to_owned())));
        let list = MemberList::from_json(cluster);
        let is_synchronous = answer.get("synchronous_mode").is_some_and(|mode| mode != "off")
            && list.leader().is_none_or(|leader| leader.role == MemberRole::Leader);
        Some(Self::new(
            cluster.get("scope")?.as_str()?,
            &list,
            is_synchronous,
            &texts(answer.get("missing")),
            more,
        ))
    }

    fn cells(&self) -> Vec<Cell> {
        let of_leader = |text: fn(&ListedMember) -> Option<&String>| {
            self.leader.as_ref().and_then(text).map_or(Cell::Empty, Cell::text)
        };
        vec![
            Cell::text(&self.name),
            Cell::text(format!("{:?}", self.health).to_lowercase()),
            of_leader(|leader| Some(&leader.name)),
            of_leader(|leader| leader.site.as_ref()),
            Cell::text(format!("{}/{}", self.replicas.0, self.replicas.1)),
            Cell::Number(i64::try_from(self.lag >> 20).unwrap_or(i64::MAX)),
            Cell::text(self.problems.join("; ")),
        ]
    }
}

/// Where the clusters are found.
pub enum Fleet {
    /// A namespace of a store.
    Store(Dcs),
    /// The REST URLs of members.
    Addresses(MemberClient, Vec<String>),
}

impl Fleet {
    /// Prepares the connections.
    ///
    /// # Errors
    /// If the configuration cannot be used.
    pub async fn open(arguments: &CtlArgs, args: &FleetArgs) -> anyhow::Result<Self> {
        if !args.addresses.is_empty() {
            let url = |text: &String| match (text.contains("://"), text.contains(':')) {
                (true, _) => text.clone(),
                (false, true) => format!("http://{text}"),
                (false, false) => format!("http://{text}:8008"),
            };
            let rest = MemberClient::new(&client_without_store(arguments))?;
            return Ok(Self::Addresses(rest, args.addresses.iter().map(url).collect()));
        }
        let settings = CtlSettings::read(arguments)?;
        if matches!(settings.store, StoreConfig::Raft(_)) {
            note("the embedded store has only one cluster: name a member of each with --addresses");
        }
        Ok(Self::Store(
            Dcs::connect(&settings.store, ClusterKeys::new(&settings.namespace, ""), STORE_TIMEOUT).await?,
        ))
    }

    /// Reads all clusters, the worst first.
    ///
    /// # Errors
    /// If the store does not answer, or has no cluster.
    pub async fn read(&self) -> anyhow::Result<Vec<FleetRow>> {
        let mut rows: Vec<FleetRow> = match self {
            Self::Store(dcs) => {
                let views = dcs.load_namespace().await.context("the store cannot be read")?;
                ensure!(
                    !views.is_empty(),
                    "there is no cluster below {}: check the namespace",
                    dcs.keys().base()
                );
                views.iter().map(|(name, view)| FleetRow::of_view(name, view)).collect()
            }
            Self::Addresses(rest, urls) => {
                futures::stream::iter(urls)
                    .map(|url| ask(rest, url))
                    .buffer_unordered(PARALLEL_REQUESTS)
                    .collect()
                    .await
            }
        };
        rows.sort_by_cached_key(|row| (row.health, std::cmp::Reverse(row.problems.len()), row.name.clone()));
        // Several addresses may be of one cluster. Two clusters may have the same name, but not the same leader.
        let mut seen = std::collections::BTreeSet::new();
        rows.retain(|row| {
            seen.insert((row.name.clone(), row.leader.as_ref().map(|leader| leader.api_url.clone())))
        });
        Ok(rows)
    }
}

async fn ask(rest: &MemberClient, url: &str) -> FleetRow {
    let mut why = "it does not know its cluster".to_owned();
    for endpoint in ["overview", "cluster"] {
        match rest.ask(url, Method::GET, endpoint, None, MEMBER_TIMEOUT).await {
            Ok(answer) => {
                match serde_json::from_str(&answer.body).ok().as_ref().and_then(FleetRow::of_answer) {
                    Some(row) => return row,
                    None => continue,
                }
            }
            Err(error) => why = error.to_string(),
        }
        break;
    }
    FleetRow {
        health: ClusterHealth::Unknown,
        name: url.to_owned(),
        leader: None,
        replicas: (0, 0),
        lag: 0,
        problems: vec![why],
    }
}

/// Returns the table. Its title counts the clusters.
#[must_use]
pub fn table(rows: &[FleetRow]) -> OutputTable {
    let count = |health| rows.iter().filter(|row| row.health == health).count();
    let [down, unknown, warning, ok] =
        [ClusterHealth::Down, ClusterHealth::Unknown, ClusterHealth::Warning, ClusterHealth::Ok].map(count);
    OutputTable {
        title: format!(" {down} down, {unknown} unknown, {warning} warning, {ok} ok "),
        columns: ["Cluster", "Health", "Leader", "Site", "Replicas", "Lag in MB", "Problems"]
            .map(str::to_owned)
            .to_vec(),
        rows: rows.iter().map(FleetRow::cells).collect(),
        sparse: true,
    }
}

/// `list --all`.
///
/// # Errors
/// If the store cannot be read.
pub async fn list(arguments: &CtlArgs, args: &ListArgs) -> anyhow::Result<()> {
    let (fleet, interval) = (Fleet::open(arguments, &args.fleet).await?, args.watch.interval()?);
    if let Some(address) = args.listen {
        return serve(&fleet, address).await;
    }
    loop {
        let read = fleet.read().await;
        if interval.is_some() && std::io::stdout().is_terminal() {
            crate::output::prompt::say_with_escapes("\u{1b}[2J\u{1b}[1;1H")?;
        }
        if args.timestamp {
            say(time::stamp(false))?;
        }
        match read {
            Ok(rows) => say(table(&rows).write_fitted(args.format))?,
            Err(error) if interval.is_some() => note(format!("{error:#}")),
            Err(error) => return Err(error),
        }
        let Some(interval) = interval else { return Ok(()) };
        tokio::time::sleep(interval).await;
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}

/// Returns the web page. The name of a cluster links to the status page of its leader.
fn page(read: &anyhow::Result<Vec<FleetRow>>) -> String {
    let rows = read.as_deref().unwrap_or_default();
    let table = table(rows);
    let (kind, summary) = match (read, rows.first().map(|row| row.health)) {
        (Err(error), _) => ("bad", format!("{error:#}")),
        (_, Some(ClusterHealth::Ok)) => ("good", table.title),
        (_, Some(ClusterHealth::Warning)) => ("warn", table.title),
        _ => ("bad", table.title),
    };
    let mut html = format!(
        "<!DOCTYPE html><html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <meta http-equiv=\"refresh\" content=\"5\"><title>PostgreSQL clusters</title><style>{STYLE}</style>\
         <h1>PostgreSQL clusters</h1><p id=\"summary\" class=\"{kind}\">{}</p><p class=\"note\">Read at {}.</p><table><thead><tr>",
        escaped(&summary),
        time::stamp(false)
    );
    html.extend(table.columns.iter().map(|name| format!("<th scope=\"col\">{name}</th>")));
    html += "</thead>";
    for (row, cells) in rows.iter().zip(&table.rows) {
        let url = row.leader.as_ref().and_then(|leader| leader.api_url.as_deref()?.strip_suffix("patroni"));
        let url = url.filter(|url| url.starts_with("http://") || url.starts_with("https://"));
        let href = url.map(|url| format!(" href=\"{}\"", escaped(url))).unwrap_or_default();
        html.extend([format!("<tr><th scope=\"row\"><a{href}>{}</a></th>", escaped(&row.name))]);
        let text = |cell: &Cell| cell.value().as_str().map_or_else(|| cell.value().to_string(), escaped);
        html.extend(cells.iter().skip(1).map(|cell| format!("<td data-name=\"\">{}</td>", text(cell))));
    }
    html + "</table></html>"
}

/// Serves the page until the program is ended. All visitors share one read of the clusters.
async fn serve(fleet: &Fleet, address: SocketAddr) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    let (publish, current) = watch::channel(page(&fleet.read().await));
    note(format!("the page is at http://{}/", listener.local_addr()?));
    let mut server = JoinSet::new();
    server.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            while connections.try_join_next().is_some() {}
            let Ok((stream, _)) = listener.accept().await else {
                // The process may be out of file descriptors.
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let current = current.clone();
            let service = hyper::service::service_fn(move |_| {
                let html = axum::response::Html(current.borrow().clone());
                std::future::ready(Ok::<_, Infallible>(axum::response::IntoResponse::into_response(html)))
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .keep_alive(false)
                .serve_connection(TokioIo::new(stream), service);
            connections.spawn(tokio::time::timeout(MEMBER_TIMEOUT * 6, connection));
        }
    });
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        publish.send_replace(page(&fleet.read().await));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn row(members: &Value) -> FleetRow {
        FleetRow::of_answer(&json!({"scope": "<shop>", "members": members})).unwrap()
    }

    #[test]
    fn a_cluster_is_judged_by_its_leader_and_its_replicas() {
        let leader =
            json!({"name": "n1", "role": "leader", "state": "running", "api_url": "javascript:patroni"});
        let replica = |state: &str, lag: u64| json!({"name": "n2", "role": "replica", "state": state, "replay_lsn": "0/1", "replay_lag": lag});
        assert_eq!(row(&json!([leader, replica("streaming", 0)])).health, ClusterHealth::Ok);
        assert_eq!(row(&json!([leader, replica("streaming", 1 << 30)])).problems, ["n2 lags"]);
        assert_eq!(row(&json!([leader, replica("stopped", 0)])).health, ClusterHealth::Warning);
        assert_eq!(row(&json!([replica("running", 0)])).health, ClusterHealth::Down);
        let html = page(&Ok(vec![row(&json!([leader]))]));
        assert!(html.contains("<a>&lt;shop></a>"), "{html}");
    }
}
