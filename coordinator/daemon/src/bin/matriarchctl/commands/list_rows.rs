//! Creates the tables of `list` and `topology`, with the same columns and cells as Patroni.

use std::collections::{BTreeMap, BTreeSet};

use matriarch_api::verdict::{Health, Verdict};
use matriarch_dcs::{ListedState, ReplicationState};
use serde_json::Value;

use crate::cluster::ClusterAccess;
use crate::cluster::members::{ListedMember, LsnAndLag, MemberList};
use crate::output::{Cell, OutputFormat, OutputTable};
use crate::output::{report, width};

/// Checks if a member has a value for a column.
type HasColumnValue = fn(&ListedMember) -> bool;

/// Maximum length of a changed parameter in a table.
const LONGEST_REASON: usize = 50;
/// A smaller working set is read within a second, so the table does not say how warm the members are. In bytes.
const MIN_WORKING_SET: u64 = 64 << 20;

/// The output format of the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListLayout {
    /// A list in this format.
    Rows(OutputFormat),
    /// A table in which each member is below its replication source.
    Tree,
}

impl ListLayout {
    /// True if the output is a table for people, not for programs.
    #[must_use]
    pub fn is_table(self) -> bool {
        matches!(self, Self::Tree | Self::Rows(OutputFormat::Pretty))
    }
}

/// Returns the output of `list` for one cluster, without a line break at the end.
#[must_use]
pub fn write(member_list: &MemberList, cluster: &str, extended: bool, layout: ListLayout) -> String {
    let is_table = layout.is_table();
    let mut output_table = member_table(member_list, cluster, extended, layout, is_table);
    let moved = if is_table { narrow(&mut output_table, width::columns()) } else { String::new() };
    let text = match layout {
        ListLayout::Tree => output_table.table(false),
        ListLayout::Rows(format) => output_table.write_fitted(format),
    };
    if is_table { format!("{text}{}", width::fit(&(moved + &notes(member_list)))) } else { text }
}

/// Takes columns out of a table until it fits, the least important first. Returns lines for those that must not be
/// lost.
fn narrow(table: &mut OutputTable, columns: usize) -> String {
    let (is_wide, mut lines) =
        (|table: &OutputTable| !width::fits(&table.table(true), columns), String::new());
    if is_wide(table) {
        ["Receive LSN", "Lag"].iter().for_each(|name| drop(table.take_column(name)));
    }
    let members = table.clone().take_column("Member");
    for name in [
        "Pending restart reason",
        "Copying",
        "Scheduled restart",
        "Tags",
        "Pending restart",
        "Replay LSN",
        "Warm",
    ] {
        let cells = if is_wide(table) { table.take_column(name) } else { Vec::new() };
        for (member, cell) in
            members.iter().zip(cells).filter(|(_, cell)| !cell.is_empty() && name != "Replay LSN")
        {
            lines += &format!("\n {member}: {name}: {}", cell.replace('\n', ", "));
        }
    }
    lines
}

/// Prints the members as the result of a command that changes something.
///
/// # Errors
/// If standard output is closed.
pub fn show(member_list: &MemberList, cluster: &str, format: OutputFormat) -> anyhow::Result<()> {
    report::result(
        || rows(member_list, cluster),
        write(member_list, cluster, false, ListLayout::Rows(format)),
    )
}

/// Makes the members as they are now the result of a command with `-f json`.
pub async fn note_result(access: &ClusterAccess) {
    if report::is_on()
        && let Ok(seen) = access.read_state().await
    {
        report::note_result(|| rows(&seen.member_list, access.cluster()));
    }
}

/// Returns the members as in `list -f json`.
#[must_use]
pub fn rows(member_list: &MemberList, cluster: &str) -> Value {
    serde_json::from_str(&write(member_list, cluster, false, ListLayout::Rows(OutputFormat::Json)))
        .unwrap_or_default()
}

fn member_table(
    member_list: &MemberList,
    cluster: &str,
    extended: bool,
    layout: ListLayout,
    is_table: bool,
) -> OutputTable {
    let hosts: Vec<&ListedMember> =
        member_list.members.iter().filter(|member| member.host.is_some()).collect();
    let distinct: BTreeSet<_> = hosts.iter().map(|member| &member.host).collect();
    let show_ports = hosts.iter().any(|member| member.port.is_some_and(|port| port != 5432))
        || distinct.len() < hosts.len();
    let extra: [(&str, HasColumnValue); 4] = [
        ("Pending restart", |member| member.restart.pending),
        ("Pending restart reason", |member| !member.restart.reasons.is_empty()),
        ("Scheduled restart", |member| member.restart.scheduled.is_some()),
        ("Tags", |member| !member.tags.published.is_empty()),
    ];
    let shown: Vec<&str> = extra
        .into_iter()
        .filter(|(_, has)| extended || hosts.iter().any(|member| has(member)))
        .map(|(name, _)| name)
        .collect();

    let mut columns: Vec<&str> = if is_table { Vec::new() } else { vec!["Cluster"] };
    columns.extend(["Member", "Host", "Role", "State", "TL", "Receive LSN"]);
    columns.push(if is_table { "Lag" } else { "Receive Lag" });
    columns.push("Replay LSN");
    columns.push(if is_table { "Lag" } else { "Replay Lag" });
    let show_site = member_list.members.iter().any(|member| member.site.is_some());
    columns.extend(show_site.then_some("Site"));
    columns.extend(&shown);
    // Only in tables for people: Patroni has no such column, and programs may depend on the number
    // of columns.
    let show_copying = is_table && member_list.members.iter().any(|member| member.copying.is_some());
    columns.extend(show_copying.then_some("Copying"));
    let mut warmths = member_list.members.iter().filter_map(|member| member.warmth);
    let show_warmth = is_table && warmths.any(|warmth| warmth.working_set >= MIN_WORKING_SET);
    columns.extend(show_warmth.then_some("Warm"));
    // Only in JSON and YAML, where programs read columns by name. Tables for people have an extra
    // line for it.
    let by_name = matches!(layout, ListLayout::Rows(OutputFormat::Json | OutputFormat::Yaml));
    let show_old_data = by_name && member_list.members.iter().any(|member| member.old_data > 0);
    columns.extend(show_old_data.then_some("Old data in MB"));

    let order =
        if layout == ListLayout::Tree { tree(&member_list.members) } else { flat(&member_list.members) };
    let rows = order.into_iter().map(|(label, member)| {
        let mut row = if is_table { Vec::new() } else { vec![Cell::text(cluster)] };
        row.extend(cells(&label, member, show_ports));
        row.extend(show_site.then(|| member.site.as_deref().map_or(Cell::Empty, Cell::text)));
        row.extend(shown.iter().map(|column| extra_cell(column, member, is_table)));
        row.extend(show_copying.then(|| member.copying.as_deref().map_or(Cell::Empty, Cell::text)));
        row.extend(show_warmth.then(|| member.warmth.map_or(Cell::Empty, |it| Cell::text(it.percent()))));
        let size = Some(member.old_data).filter(|bytes| *bytes > 0).map(megabytes);
        row.extend(show_old_data.then(|| size.map_or(Cell::Empty, Cell::Number)));
        row
    });
    OutputTable {
        title: format!(" Cluster: {cluster} ({}) ", member_list.identity),
        columns: columns.iter().map(|name| (*name).to_owned()).collect(),
        rows: rows.collect(),
        sparse: true,
    }
}

fn cells(label: &str, member: &ListedMember, show_ports: bool) -> Vec<Cell> {
    let host = match (&member.host, member.port) {
        (Some(host), Some(port)) if show_ports => format!("{host}:{port}"),
        (Some(host), _) => host.clone(),
        (None, _) => String::new(),
    };
    let (receive, replay) = positions(member);
    let (receive_lsn, receive_lag) = position_cells(receive);
    let (replay_lsn, replay_lag) = position_cells(replay);
    vec![
        Cell::text(label),
        Cell::text(host),
        Cell::text(titled(member.role.text())),
        Cell::text(member.state.text()),
        member.timeline.map_or(Cell::Empty, |timeline| Cell::Number(i64::from(timeline))),
        receive_lsn,
        receive_lag,
        replay_lsn,
        replay_lag,
    ]
}

/// Members with old versions publish only one position. Show it in the matching column.
fn positions(member: &ListedMember) -> (Option<&LsnAndLag>, Option<&LsnAndLag>) {
    let unknown = Some(&LsnAndLag(None));
    match &member.wal.position {
        Some(position @ LsnAndLag(Some(_)))
            if member.wal.receive.as_ref() == unknown && member.wal.replay.as_ref() == unknown =>
        {
            if member.state == ListedState::Replication(ReplicationState::Streaming) {
                (Some(position), member.wal.replay.as_ref())
            } else {
                (member.wal.receive.as_ref(), Some(position))
            }
        }
        _ => (member.wal.receive.as_ref(), member.wal.replay.as_ref()),
    }
}

fn position_cells(position: Option<&LsnAndLag>) -> (Cell, Cell) {
    match position {
        None => (Cell::Empty, Cell::Empty),
        Some(LsnAndLag(None)) => (Cell::text("unknown"), Cell::Empty),
        Some(LsnAndLag(Some((lsn, lag)))) => (Cell::text(&**lsn), Cell::Number(megabytes(*lag))),
    }
}

/// Converts bytes to MiB. Rounds halves to the even number, like Python.
fn megabytes(bytes: u64) -> i64 {
    const MIB: u64 = 1024 * 1024;
    let (whole, rest) = (bytes / MIB, bytes % MIB);
    let up = rest * 2 > MIB || rest * 2 == MIB && whole % 2 == 1;
    i64::try_from(whole + u64::from(up)).unwrap_or(i64::MAX)
}

fn titled(role: &str) -> String {
    let word = |word: &str| {
        let mut letters = word.chars();
        letters.next().map_or(String::new(), |first| first.to_uppercase().chain(letters).collect())
    };
    role.split('_').map(word).collect::<Vec<String>>().join(" ")
}

fn extra_cell(column: &str, member: &ListedMember, is_table: bool) -> Cell {
    match column {
        "Pending restart" => Cell::text(if member.restart.pending { "*" } else { "" }),
        "Pending restart reason" => {
            let reasons = member.restart.reasons.iter().map(|(parameter, old, new)| {
                let change = format!("{parameter}: {old}->{new}");
                if is_table && change.chars().count() > LONGEST_REASON {
                    format!("{parameter}: [hidden - too long]")
                } else {
                    change
                }
            });
            Cell::text(reasons.collect::<Vec<_>>().join("\n"))
        }
        "Scheduled restart" => member.restart.scheduled.as_ref().map_or(Cell::Empty, |(at, version)| {
            let below = version.as_ref().map(|version| format!(" if version < {version}"));
            Cell::text(format!("{at}{}", below.unwrap_or_default()))
        }),
        _ if member.tags.published.is_empty() => Cell::Empty,
        _ => Cell::Tree(member.tags.published.clone().into_iter().collect()),
    }
}

fn flat(members: &[ListedMember]) -> Vec<(String, &ListedMember)> {
    members.iter().map(|member| (member.name.clone(), member)).collect()
}

/// Sorts the members as a tree: the leader first, and each member below its replication source.
fn tree(members: &[ListedMember]) -> Vec<(String, &ListedMember)> {
    let leader = members.iter().find(|member| member.is_leader());
    let replicas: BTreeSet<&str> =
        members.iter().filter(|member| !member.is_leader()).map(|member| member.name.as_str()).collect();
    let mut children: BTreeMap<Option<&str>, Vec<&ListedMember>> = BTreeMap::new();
    for member in members.iter().filter(|member| !member.is_leader()) {
        let source = member.tags.replicates_from();
        let source = source.filter(|source| *source != member.name && replicas.contains(source));
        children.entry(source.or(leader.map(|leader| leader.name.as_str()))).or_default().push(member);
    }
    let mut rows = Vec::new();
    if let Some(leader) = leader {
        rows.push((leader.name.clone(), leader));
    }
    let top = children.get(&leader.map(|leader| leader.name.as_str()));
    let mut stack: Vec<(usize, &ListedMember)> =
        top.into_iter().flatten().rev().map(|member| (1, *member)).collect();
    while let Some((level, member)) = stack.pop() {
        rows.push((format!("{}+ {}", "  ".repeat(level - 1), member.name), member));
        let downstream = children.get(&Some(member.name.as_str()));
        stack.extend(downstream.into_iter().flatten().rev().map(|member| (level + 1, *member)));
    }
    // Replicas that name each other as their source are below no other member.
    for member in members {
        if !rows.iter().any(|(_, shown)| shown.name == member.name) {
            rows.push((format!("+ {}", member.name), member));
        }
    }
    rows
}

/// Returns what is wrong with the cluster. `None` if it is healthy. It goes to standard error, because scripts search
/// the table of Patroni for words such as "leader".
#[must_use]
pub fn verdict(member_list: &MemberList) -> Option<String> {
    let Verdict { health, summary, problems, .. } = Verdict::of(member_list);
    if health == Health::Ok {
        return None;
    }
    let mut lines = vec![format!("Health: {health}. {summary}")];
    lines.extend(problems.iter().map(|problem| format!("- {problem}")));
    Some(width::fit(&lines.join("\n")))
}

fn notes(member_list: &MemberList) -> String {
    let mut text = String::new();
    if member_list.pause {
        text.push_str("\n Maintenance mode: on");
    }
    if let Some(switchover) = &member_list.switchover {
        text.push_str(&format!("\n Switchover scheduled at: {}", switchover.at));
        for (name, who) in [("from", &switchover.from), ("to", &switchover.to)] {
            if let Some(who) = who {
                text.push_str(&format!("\n{name:>24}: {who}"));
            }
        }
    }
    if let Some(operation) = &member_list.operation {
        text.push_str(&format!("\n Operation: {operation}"));
    }
    for member in &member_list.members {
        if let Some(warmth) = member.warmth.filter(|warmth| warmth.fitting < warmth.working_set) {
            let [fitting, all] = [warmth.fitting, warmth.working_set].map(megabytes);
            text.push_str(&format!(
                "\n {} has room for {fitting} of the {all} MB that the leader has in memory",
                member.name
            ));
        }
    }
    let old = member_list.members.iter().filter(|member| member.old_data > 0);
    let old: Vec<_> =
        old.map(|member| format!("{} {} MB", member.name, megabytes(member.old_data))).collect();
    if !old.is_empty() {
        text.push_str(&format!("\n Old data on disk: {} (see quarantine list)", old.join(", ")));
    }
    text
}

#[cfg(test)]
mod tests {
    use matriarch_api::status::Retrying;

    use super::*;

    #[test]
    fn failing_retries_are_shown_below_the_table() {
        let retrying = Retrying {
            what: "reach the store".to_owned(),
            since: 1_795_158_110,
            tries: 7,
            cause: "connection refused".to_owned(),
            way_out: "start etcd".to_owned(),
            ..Retrying::default()
        };
        let member =
            ListedMember { name: "node2".to_owned(), retrying: vec![retrying], ..ListedMember::default() };
        let member_list = MemberList { members: vec![member], ..MemberList::default() };
        let text = verdict(&member_list).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(text.contains("- node2 has tried since 2026-1"), "{text}");
        let rest = "(7 times) to reach the store, without success: connection refused. Solution: start etcd";
        assert!(text.contains(rest), "{text}");
        assert!(
            !write(&member_list, "batman", false, ListLayout::Rows(OutputFormat::Tsv)).contains("success")
        );
    }

    /// P168: programs get the same columns as from Patroni.
    #[test]
    fn clone_progress_is_shown_only_in_the_table_format() {
        let copying = Some("10 MB/s, 5 s left".to_owned());
        let copy = ListedMember {
            name: "node2".to_owned(),
            role: "replica".into(),
            copying,
            ..ListedMember::default()
        };
        let member_list = MemberList { members: vec![copy], ..MemberList::default() };
        for layout in [ListLayout::Tree, ListLayout::Rows(OutputFormat::Pretty)] {
            assert!(
                write(&member_list, "batman", false, layout).contains("| 10 MB/s, 5 s left |"),
                "{layout:?}"
            );
        }
        for format in [OutputFormat::Tsv, OutputFormat::Json, OutputFormat::Yaml] {
            assert!(
                !write(&member_list, "batman", false, ListLayout::Rows(format)).contains("MB/s"),
                "{format:?}"
            );
        }
    }

    /// Patroni's columns stay the same even if a member has old data.
    #[test]
    fn the_space_of_old_data_is_shown_where_there_is_some() {
        let member = |name: &str, old_data| ListedMember {
            name: name.to_owned(),
            old_data,
            ..ListedMember::default()
        };
        let shown = |old_data, format| {
            let members = vec![member("n1", 0), member("n2", old_data)];
            write(&MemberList { members, ..MemberList::default() }, "batman", false, ListLayout::Rows(format))
        };
        let table = shown(48 << 20, OutputFormat::Pretty);
        assert!(table.ends_with("\n Old data on disk: n2 48 MB (see quarantine list)"), "{table}");
        assert!(!shown(0, OutputFormat::Pretty).contains("Old data"));
        let rows: serde_json::Value = serde_json::from_str(&shown(48 << 20, OutputFormat::Json)).unwrap();
        assert_eq!((rows[0].get("Old data in MB"), &rows[1]["Old data in MB"]), (None, &48.into()));
        assert_eq!(shown(48 << 20, OutputFormat::Tsv), shown(0, OutputFormat::Tsv));
    }
}
