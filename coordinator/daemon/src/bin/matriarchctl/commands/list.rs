//! Commands that only read: `list`, `topology`, `history`, `version` and `dsn`.

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{Context, bail};
use http::Method;
use serde_json::{Value, json};

use crate::cli::{ListArgs, MemberChoice, RoleArg, WatchArgs};
use crate::cluster::ClusterAccess;
use crate::cluster::from_members;
use crate::cluster::select;
use crate::cluster::settings::CtlSettings;
use crate::commands::list_rows::{self, ListLayout};
use crate::commands::store;
use crate::output::prompt::{note, say};
use crate::output::{Cell, OutputFormat, OutputTable};
use crate::output::{report, time};

/// Timeout of a member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(10);

impl WatchArgs {
    /// Returns the interval for repeating the output; `None` if it is shown once.
    ///
    /// # Errors
    /// If the interval is invalid.
    pub fn interval(self) -> anyhow::Result<Option<Duration>> {
        match (self.every, self.every_two) {
            (Some(seconds), _) if seconds > 0.0 => {
                let every = Duration::try_from_secs_f64(seconds);
                every.map(Some).with_context(|| format!("{seconds} seconds is not a valid interval"))
            }
            (Some(seconds), _) => bail!("--watch requires a number of seconds above 0, not {seconds}"),
            (None, true) => Ok(Some(Duration::from_secs(2))),
            (None, false) => Ok(None),
        }
    }
}

/// `list` and `topology`.
///
/// # Errors
/// If the state of a cluster cannot be read.
pub async fn list(settings: &CtlSettings, args: &ListArgs, tree: bool) -> anyhow::Result<()> {
    let layout = if tree { ListLayout::Tree } else { ListLayout::Rows(args.format) };
    let interval = args.watch.interval()?;
    let mut connections = Vec::new();
    for cluster in &args.clusters {
        connections.push(ClusterAccess::open(settings, Some(cluster)).await?);
    }
    if connections.is_empty() {
        connections.push(ClusterAccess::open(settings, None).await?);
    }
    loop {
        if interval.is_some() && std::io::stdout().is_terminal() {
            crate::output::prompt::say_with_escapes("\u{1b}[2J\u{1b}[1;1H")?;
        }
        if args.timestamp {
            say(time::stamp(false))?;
        }
        for access in &connections {
            match access.read_state().await {
                Ok(mut seen) => {
                    let mut verdict = None;
                    if layout.is_table() && !seen.member_list.members.is_empty() {
                        from_members::complete(access.rest(), &mut seen.member_list).await;
                        verdict = list_rows::verdict(&seen.member_list);
                    }
                    if let Some(site) = &args.site {
                        let list = &mut seen.member_list;
                        list.require_site(access.cluster(), site)?;
                        list.members.retain(|member| member.site == args.site);
                    }
                    let (member_list, cluster) = (&seen.member_list, access.cluster());
                    let text = list_rows::write(member_list, cluster, args.extended, layout);
                    if tree {
                        report::result(|| list_rows::rows(member_list, cluster), text)?;
                    } else {
                        say(text)?;
                    }
                    verdict.into_iter().for_each(note);
                    store::warn_about_silent_voters(&access.store_members().await);
                }
                // With `--watch`, continue after an error, because the store may come back.
                Err(error) if interval.is_some() => note(format!("{error:#}")),
                Err(error) => return Err(error),
            }
        }
        let Some(interval) = interval else { return Ok(()) };
        tokio::time::sleep(interval).await;
    }
}

/// `history`.
///
/// # Errors
/// If the history cannot be read.
pub async fn history(access: &ClusterAccess, format: OutputFormat) -> anyhow::Result<()> {
    let mut rows = Vec::new();
    match access.view().await {
        Ok(view) => {
            for row in view.history.unwrap_or_default() {
                rows.push(vec![
                    Cell::Number(i64::from(row.timeline.0)),
                    Cell::Number(i64::try_from(row.lsn.0).unwrap_or(i64::MAX)),
                    Cell::Text(row.reason),
                    Cell::Text(row.timestamp.unwrap_or_default()),
                    Cell::Text(row.leader.unwrap_or_default()),
                ]);
            }
        }
        Err(store_error) => {
            let body = access.of_any_member("history").await;
            let Some(Value::Array(lines)) = body else { return Err(store_error) };
            for line in lines {
                let line = line.as_array().cloned().unwrap_or_default();
                let cells = line.into_iter().map(|value| match value {
                    Value::String(text) => Cell::Text(text),
                    other => Cell::Tree(other),
                });
                rows.push(cells.chain(std::iter::repeat(Cell::Text(String::new()))).take(5).collect());
            }
        }
    }
    for row in rows.iter_mut().filter(|_| format == OutputFormat::Pretty) {
        let [_, position, Cell::Text(reason), ..] = row.as_mut_slice() else { continue };
        // Postgres writes these words for each ordinary promotion.
        *reason = reason.replace("; no recovery target specified", "");
        if let Some(lsn) = position.value().as_u64() {
            *position = Cell::Text(matriarch_dcs::Lsn(lsn).to_string());
        }
    }
    let columns = ["TL", "LSN", "Reason", "Timestamp", "New Leader"].map(str::to_owned).to_vec();
    let output_table = OutputTable { title: String::new(), columns, rows, sparse: false };
    say(output_table.write_fitted(format))
}

/// `dsn`.
///
/// # Errors
/// If there is no such member, or it has not published an address.
pub async fn dsn(access: &ClusterAccess, member_choice: &MemberChoice) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let member = select::one(
        &seen.member_list,
        access.cluster(),
        member_choice.role,
        member_choice.member.as_deref(),
    )?;
    let Some(host) = &member.host else {
        bail!("{} has not published its Postgres address yet: check its log", member.name);
    };
    let port = member.port.unwrap_or(5432);
    report::result(|| json!({"host": host, "port": port}), format!("host={host} port={port}"))
}

/// `version`.
///
/// # Errors
/// If the cluster cannot be read, or a member does not answer.
pub async fn version(settings: &CtlSettings, cluster: Option<&str>, names: &[String]) -> anyhow::Result<()> {
    let ctl_version = env!("CARGO_PKG_VERSION");
    report::result(|| json!({"matriarchctl": ctl_version}), format!("matriarchctl version {ctl_version}"))?;
    let Some(cluster) = cluster else { return Ok(()) };
    say("")?;
    let access = ClusterAccess::open(settings, Some(cluster)).await?;
    let seen = access.read_state().await?;
    let (mut failures, mut found) = (0, serde_json::Map::new());
    for member in select::named(&seen.member_list, cluster, names, RoleArg::Any)? {
        match ask(&access, member, "patroni").await {
            Ok(body) => {
                let keys = [
                    ("matriarch", "/patroni/matriarch"),
                    ("patroni", "/patroni/version"),
                    ("postgres", "/server_version"),
                ];
                found.insert(
                    member.name.clone(),
                    keys.iter().map(|(key, path)| (*key, body.pointer(path).cloned())).collect(),
                );
                let text = format!("{}: {}", member.name, versions(&body));
                report::result(|| json!({"matriarchctl": ctl_version, "members": found}), text)?;
            }
            Err(error) => {
                failures += 1;
                say(format!("{}: failed to get version: {error:#}", member.name))?;
            }
        }
    }
    if failures > 0 {
        bail!("{failures} members did not answer, see above");
    }
    Ok(())
}

/// Reads an endpoint of a member.
///
/// # Errors
/// If the member does not answer, returns no JSON, or denies access.
pub async fn ask(
    access: &ClusterAccess,
    member: &crate::cluster::members::ListedMember,
    endpoint: &str,
) -> anyhow::Result<Value> {
    let answer =
        access.rest().ask(select::api_url(member)?, Method::GET, endpoint, None, MEMBER_TIMEOUT).await?;
    if !answer.advice().is_empty() {
        bail!("it answered {answer}");
    }
    serde_json::from_str(&answer.body).context("its response is not JSON")
}

/// Warns about members that are down. The store does not have their addresses, so a configuration for
/// clients lacks them. Prints nothing if the leader does not answer.
pub async fn warn_about_missing_members(
    access: &ClusterAccess,
    members: &crate::cluster::members::MemberList,
) {
    for name in absent_members(access, members, &["missing"]).await {
        note(format!("{name} is down, so it is left out: start it, and run this command again"));
    }
}

/// Returns the names in these lists of the leader's `/overview`. Empty if it does not answer.
pub async fn absent_members(
    access: &ClusterAccess,
    members: &crate::cluster::members::MemberList,
    lists: &[&str],
) -> Vec<String> {
    let Some(leader) = members.leader() else { return Vec::new() };
    let overview = ask(access, leader, "overview").await.unwrap_or_default();
    let names = lists.iter().filter_map(|list| overview.get(list)?.as_array()).flatten();
    names.filter_map(Value::as_str).map(str::to_owned).collect()
}

fn versions(body: &Value) -> String {
    let patroni = body.pointer("/patroni/version").and_then(Value::as_str).unwrap_or("unknown");
    let postgres = body.get("server_version").and_then(Value::as_u64).map(|version| {
        let (major, minor, patch) = (version / 10_000, version / 100 % 100, version % 100);
        if version < 100_000 {
            format!(" PostgreSQL {major}.{minor}.{patch}")
        } else {
            format!(" PostgreSQL {major}.{}", version % 10_000)
        }
    });
    let matriarch = body.pointer("/patroni/matriarch").and_then(Value::as_str);
    let matriarch = matriarch.map(|version| format!("matriarch {version}, as ")).unwrap_or_default();
    format!("{matriarch}Patroni {patroni}{}", postgres.unwrap_or_default())
}
