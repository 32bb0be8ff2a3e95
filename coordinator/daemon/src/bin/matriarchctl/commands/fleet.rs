//! `list --all`: one line for each cluster of a store or of a list of addresses, the worst first.

use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use http::Method;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use matriarch_api::status_page::STYLE;
use matriarch_api::verdict::{Health, Verdict};
use matriarch_config::StoreConfig;
use matriarch_dcs::{ClusterKeys, ClusterView, Dcs};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cli::{CtlArgs, FleetArgs, ListArgs};
use crate::cluster::members::{ListedMember, MemberList};
use crate::cluster::rest::MemberClient;
use crate::cluster::settings::{CtlSettings, client_without_store};
use crate::cluster::{STORE_TIMEOUT, from_members};
use crate::output::prompt::{note, say};
use crate::output::{Cell, OutputTable, time};

/// Time between two reads for `top --all` and the web page.
pub const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of a member. It asks the other members first.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of members that are asked at the same time.
const PARALLEL_REQUESTS: usize = 64;

/// One cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct FleetRow {
    pub verdict: Verdict,
    name: String,
    leader: Option<ListedMember>,
    /// The highest lag, in bytes.
    lag: u64,
}

impl FleetRow {
    fn new(name: &str, list: &MemberList, verdict: Verdict) -> Self {
        let lags = list.members.iter().filter_map(|member| Some(member.wal.replay.as_ref()?.0.as_ref()?.1));
        Self {
            verdict,
            name: name.to_owned(),
            leader: list.leader().cloned(),
            lag: lags.max().unwrap_or_default(),
        }
    }

    /// Reads the answer to `GET /overview`, or that of Patroni to `GET /cluster`.
    fn of_answer(answer: &Value) -> Option<Self> {
        let cluster = answer.get("cluster").unwrap_or(answer);
        cluster.get("members")?;
        let list = MemberList { has_store: true, ..MemberList::from_json(cluster) };
        let verdict = answer.get("verdict").and_then(|verdict| serde_json::from_value(verdict.clone()).ok());
        Some(Self::new(cluster.get("scope")?.as_str()?, &list, verdict.unwrap_or_else(|| Verdict::of(&list))))
    }

    fn cells(&self) -> Vec<Cell> {
        let of_leader = |text: fn(&ListedMember) -> Option<&String>| {
            self.leader.as_ref().and_then(text).map_or(Cell::Empty, Cell::text)
        };
        vec![
            Cell::text(&self.name),
            Cell::text(self.verdict.health.to_string()),
            of_leader(|leader| Some(&leader.name)),
            of_leader(|leader| leader.site.as_ref()),
            Cell::text(format!("{}/{}", self.verdict.replicas.0, self.verdict.replicas.1)),
            Cell::Number(i64::try_from(self.lag >> 20).unwrap_or(i64::MAX)),
            Cell::text(self.verdict.brief().join("; ")),
        ]
    }
}

/// Where the clusters are found.
pub enum Fleet {
    /// A namespace of a store.
    Store(MemberClient, Dcs),
    /// The REST URLs of members.
    Addresses(MemberClient, Vec<String>),
}

impl Fleet {
    /// Prepares the connections.
    ///
    /// # Errors
    /// If the configuration cannot be used.
    pub async fn open(arguments: &CtlArgs, args: &FleetArgs) -> anyhow::Result<Self> {
        let rest = MemberClient::new(&client_without_store(arguments))?;
        if !args.addresses.is_empty() {
            let url = |text: &String| match (text.contains("://"), text.contains(':')) {
                (true, _) => text.clone(),
                (false, true) => format!("http://{text}"),
                (false, false) => format!("http://{text}:8008"),
            };
            return Ok(Self::Addresses(rest, args.addresses.iter().map(url).collect()));
        }
        let settings = CtlSettings::read(arguments)?;
        if matches!(settings.store, StoreConfig::Raft(_)) {
            note("the embedded store has only one cluster: name a member of each with --addresses");
        }
        Ok(Self::Store(
            rest,
            Dcs::connect(&settings.store, ClusterKeys::new(&settings.namespace, ""), STORE_TIMEOUT).await?,
        ))
    }

    /// Reads all clusters, the worst first.
    ///
    /// # Errors
    /// If the store does not answer, or has no cluster.
    pub async fn read(&self) -> anyhow::Result<Vec<FleetRow>> {
        let mut rows: Vec<FleetRow> = match self {
            Self::Store(rest, dcs) => {
                let views = dcs.load_namespace().await.context("the store cannot be read")?;
                ensure!(
                    !views.is_empty(),
                    "there is no cluster below {}: check the namespace",
                    dcs.keys().base()
                );
                futures::stream::iter(&views)
                    .map(|(name, view)| of_view(rest, name, view))
                    .buffer_unordered(PARALLEL_REQUESTS)
                    .collect()
                    .await
            }
            Self::Addresses(rest, urls) => {
                futures::stream::iter(urls)
                    .map(|url| ask(rest, url))
                    .buffer_unordered(PARALLEL_REQUESTS)
                    .collect()
                    .await
            }
        };
        rows.sort_by_cached_key(|row| {
            (row.verdict.health, std::cmp::Reverse(row.verdict.problems.len()), row.name.clone())
        });
        // Several addresses may be of one cluster. Two clusters may have the same name, but not the same leader.
        let mut seen = std::collections::BTreeSet::new();
        rows.retain(|row| {
            seen.insert((row.name.clone(), row.leader.as_ref().map(|leader| leader.api_url.clone())))
        });
        Ok(rows)
    }
}

/// Judges a cluster of the store. The answers of its members count as in `list`, unless none of them can be reached
/// from here.
async fn of_view(rest: &MemberClient, name: &str, view: &ClusterView) -> FleetRow {
    let mut list = MemberList::from_view(view);
    if view.members.values().any(|member| member.matriarch.is_some()) {
        let mut asked = list.clone();
        from_members::complete(rest, &mut asked).await;
        if !asked.reports.is_empty() {
            list = asked;
        }
    }
    FleetRow::new(name, &list, Verdict::of(&list))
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
    FleetRow::new(url, &MemberList::default(), Verdict { summary: why, ..Verdict::default() })
}

/// Returns the table. Its title counts the clusters.
#[must_use]
pub fn table(rows: &[FleetRow]) -> OutputTable {
    let count = |health| rows.iter().filter(|row| row.verdict.health == health).count();
    let [down, unknown, warning, ok] =
        [Health::Down, Health::Unknown, Health::Warning, Health::Ok].map(count);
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
    let (kind, summary) = match (read, rows.first().map(|row| row.verdict.health)) {
        (Err(error), _) => ("bad", format!("{error:#}")),
        (_, Some(Health::Ok)) => ("good", table.title),
        (_, Some(Health::Warning)) => ("warn", table.title),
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
                std::future::ready(Ok::<_, !>(axum::response::IntoResponse::into_response(html)))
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
        assert_eq!(row(&json!([leader, replica("streaming", 0)])).verdict.health, Health::Ok);
        assert_eq!(row(&json!([leader, replica("streaming", 1 << 30)])).verdict.brief(), ["n2 lags"]);
        assert_eq!(row(&json!([leader, replica("stopped", 0)])).verdict.health, Health::Warning);
        assert_eq!(row(&json!([replica("running", 0)])).verdict.health, Health::Down);
        let html = page(&Ok(vec![row(&json!([leader]))]));
        assert!(html.contains("<a>&lt;shop></a>"), "{html}");
    }
}
