//! The original `patronictl` of Patroni 4.1.5 and `matriarchctl` on the same cluster. Commands that
//! only read must print the same text.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use matriarch_chaos::cluster::process::ProgramOutput;
use matriarch_chaos::cluster::setup;
use matriarch_chaos::{Cluster, ClusterNode, Spec, StandingCluster, until};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

const TIMEOUT: Duration = Duration::from_secs(60);

static CLUSTER: StandingCluster = StandingCluster::new(spec);

fn spec() -> Spec {
    let trust =
        ["local all all trust", "host all all 127.0.0.0/8 trust", "host replication all 127.0.0.0/8 trust"];
    let patch = json!({"tags": {"datacenter": "dc1"}, "postgresql": {"pg_hba": trust}});
    Spec { cached_initdb: true, ..Spec::like_patroni(3) }.local(&patch)
}

#[tokio::test]
async fn both_tools_operate_one_cluster() {
    let cluster = CLUSTER.lend().await.unwrap().without_clients("both tools must see the same WAL positions");
    the_lists_are_the_same_in_every_format(&cluster).await;
    both_tools_print_the_same_members_and_settings(&cluster).await;
    pause_and_resume_wait_for_every_member(&cluster).await;
    settings_are_edited_with_the_same_words(&cluster).await;
    a_scheduled_switchover_is_shown_and_flushed(&cluster).await;
    a_scheduled_restart_is_shown_and_flushed(&cluster).await;
    reload_reads_the_files_again(&cluster).await;
    pending_restarts_are_shown_and_done(&cluster).await;
    a_switchover_by_either_tool(&cluster).await;
    restarts_reach_exactly_those_that_are_meant(&cluster).await;
    a_restart_of_all_ends_with_the_old_leader(&cluster).await;
    // These leave old data on disk. `matriarchctl list` shows them, and Patroni has none.
    reinit_makes_a_new_copy_and_waits_for_it(&cluster).await;
    reinit_says_when_no_copy_was_made(&cluster).await;
    a_failover_with_and_without_a_leader(&cluster).await;
}

/// Runs one of the two tools, which must succeed.
async fn ctl(cluster: &Cluster, tool: &str, args: &[&str]) -> anyhow::Result<String> {
    let ProgramOutput { code, out, err } = match tool {
        "patronictl" => cluster.patronictl(args).await?,
        _ => cluster.matriarchctl(args).await?,
    };
    anyhow::ensure!(
        code == Some(0),
        "{tool} {args:?} ended with {code:?}:\n{out}{err}\n{}",
        cluster.report()
    );
    Ok(out)
}

/// Runs both tools until their output is the same, because WAL positions may change in between.
async fn both(cluster: &Cluster, args: &[&str]) -> anyhow::Result<String> {
    until(TIMEOUT, "the same text of both tools", async || {
        let theirs = ctl(cluster, "patronictl", args).await?;
        let ours = ctl(cluster, "matriarchctl", args).await?;
        anyhow::ensure!(theirs == ours, "{args:?}: patronictl says\n{theirs}\nmatriarchctl says\n{ours}");
        Ok(Some(theirs))
    })
    .await
}

async fn config(cluster: &Cluster) -> anyhow::Result<Value> {
    let key = cluster.store.get(&cluster.key("config")).await?;
    Ok(key.map(|key| serde_json::from_str(&key.value)).transpose()?.unwrap_or_default())
}

async fn started(node: &ClusterNode) -> anyhow::Result<String> {
    node.cell("select pg_postmaster_start_time()").await
}

/// `list`, `topology` (P168) and `list -e` (P169) print the same text in every format, with the
/// right values.
async fn the_lists_are_the_same_in_every_format(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let id = cluster.store.get(&cluster.key("initialize")).await.unwrap().unwrap().value;
    let pretty = both(cluster, &["list"]).await.unwrap();
    assert!(pretty.starts_with(&format!("+ Cluster: demo ({id}) -")), "{pretty}");
    let cells = |line: &str| -> Vec<String> { line.split('|').map(|cell| cell.trim().to_owned()).collect() };
    let rows: Vec<Vec<String>> = pretty.lines().filter(|line| line.starts_with('|')).map(cells).collect();
    assert_eq!(
        rows[0][1..],
        ["Member", "Host", "Role", "State", "TL", "Receive LSN", "Lag", "Replay LSN", "Lag", "Tags", ""]
    );
    for (row, node) in rows[1..].iter().zip(&cluster.nodes) {
        let (role, state) =
            if node.name == leader.name { ("Leader", "running") } else { ("Replica", "streaming") };
        assert_eq!(row[1..5], [&node.name, &node.postgres.ip().to_string(), role, state], "{pretty}");
    }
    both(cluster, &["list", "demo", "-f", "tsv"]).await.unwrap();
    both(cluster, &["list", "-e", "-f", "yaml"]).await.unwrap();
    // Positions are published once per `loop_wait`, so a replica may show a lag for a moment.
    let caught_up = until(TIMEOUT, "a list without a lag", async || {
        let list = both(cluster, &["list", "-f", "json"]).await?;
        let list: Vec<Value> = serde_json::from_str(&list)?;
        let near = list.iter().all(|it| it["Member"] == leader.name.as_str() || it["Replay Lag"] == 0);
        Ok(near.then_some(list))
    });
    for member in cluster.explain(caught_up.await).unwrap() {
        let is_leader = member["Member"] == leader.name.as_str();
        assert_eq!(member.get("Receive Lag").is_none(), is_leader, "{member}");
        assert_eq!(member["Tags"], json!({"datacenter": "dc1"}));
    }
    let tree = both(cluster, &["topology"]).await.unwrap();
    for replica in replicas {
        assert!(tree.contains(&format!("| + {} ", replica.name)), "{tree}");
    }
}

/// The commands `version` (P171), `dsn` (P172), `query` (P173) and `show-config` (P174).
async fn both_tools_print_the_same_members_and_settings(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let number: u32 = leader.cell("show server_version_num").await.unwrap().parse().unwrap();
    let postgres = format!("{}.{}", number / 10000, number % 10000);
    let patronictl = ctl(cluster, "patronictl", &["version", "demo"]).await.unwrap();
    let matriarchctl = ctl(cluster, "matriarchctl", &["version", "demo"]).await.unwrap();
    for node in &cluster.nodes {
        let line = format!("{}: Patroni 4.1.5 PostgreSQL {postgres}", node.name);
        assert!(patronictl.lines().any(|it| it == line), "{patronictl}");
        let own = matriarchctl.lines().find(|it| it.starts_with(&format!("{}: ", node.name)));
        assert!(
            own.is_some_and(|it| it.ends_with(&format!("Patroni 4.1.5 PostgreSQL {postgres}"))),
            "{matriarchctl}"
        );
    }
    let place = |node: &ClusterNode| format!("host={} port={}\n", node.postgres.ip(), node.postgres.port());
    assert_eq!(both(cluster, &["dsn"]).await.unwrap(), place(leader));
    assert_eq!(both(cluster, &["dsn", "demo", "-r", "primary"]).await.unwrap(), place(leader));
    assert_eq!(both(cluster, &["dsn", "-m", &replicas[1].name]).await.unwrap(), place(replicas[1]));
    let any = ctl(cluster, "patronictl", &["dsn", "-r", "replica"]).await.unwrap();
    assert!(replicas.iter().any(|replica| place(replica) == any), "{any}");

    let sql = "select pg_is_in_recovery() as r, inet_server_addr()::text as a";
    let asked = |role: &'static str, format: &'static str| {
        ["query", "-U", "postgres", "-d", "postgres", "-c", sql, "-r", role, "--format", format]
    };
    let replica = ctl(cluster, "patronictl", &asked("replica", "tsv")).await.unwrap();
    assert!(replica.starts_with("r\ta\nTrue\t"), "{replica}");
    let primary = both(cluster, &asked("primary", "json")).await.unwrap();
    let rows: Value = serde_json::from_str(&primary).unwrap();
    assert_eq!(rows, json!([{"r": false, "a": format!("{}/32", leader.postgres.ip())}]), "{primary}");
    both(cluster, &asked("leader", "tsv")).await.unwrap();

    let shown = both(cluster, &["show-config"]).await.unwrap();
    let shown: Value = serde_saphyr::from_str(&shown).unwrap();
    assert_eq!(shown, config(cluster).await.unwrap());
}

/// `edit-config` with --set, --pg, --apply and --replace prints the same text. A concurrent change
/// is not overwritten (P175).
async fn settings_are_edited_with_the_same_words(cluster: &Cluster) {
    let before = config(cluster).await.unwrap();
    let file = cluster.dir().join("settings.yml");
    let path = file.display().to_string();
    let mut said = Vec::new();
    for tool in ["patronictl", "matriarchctl"] {
        let mut words = Vec::new();
        let set = ["edit-config", "--force", "-s", "maximum_lag_on_failover=2048", "-p", "work_mem=9MB"];
        words.push(ctl(cluster, tool, &set).await.unwrap());
        let now = config(cluster).await.unwrap();
        assert_eq!(now["maximum_lag_on_failover"], 2048);
        assert_eq!(now["postgresql"]["parameters"]["work_mem"], "9MB");
        words.push(ctl(cluster, tool, &set).await.unwrap());

        std::fs::write(
            &file,
            "postgresql:\n  parameters:\n    work_mem: null\nmaximum_lag_on_failover: 4096\n",
        )
        .unwrap();
        words.push(ctl(cluster, tool, &["edit-config", "--force", "--apply", &path]).await.unwrap());
        let now = config(cluster).await.unwrap();
        assert_eq!(now["maximum_lag_on_failover"], 4096);
        assert_eq!(now.pointer("/postgresql/parameters/work_mem"), None);

        std::fs::write(&file, before.to_string()).unwrap();
        words.push(ctl(cluster, tool, &["edit-config", "--force", "--replace", &path]).await.unwrap());
        assert_eq!(config(cluster).await.unwrap(), before);
        said.push(words);
    }
    assert_eq!(said[0], said[1]);
    assert!(said[0][1].contains("Not changed"), "{:?}", said[0]);

    let patronictl = setup::patroni().await.unwrap().with_file_name("patronictl");
    for tool in [patronictl, cluster.binary("matriarchctl")] {
        let mut other = before.clone();
        other["retry_timeout"] = json!(4);
        let meanwhile = async || cluster.store.put(&cluster.key("config"), &other.to_string()).await;
        let (code, said) = edit_meanwhile(cluster, &tool, meanwhile).await.unwrap();
        assert_eq!(code, Some(1), "{said}");
        assert!(said.contains("Config modification aborted due to concurrent changes"), "{said}");
        assert_eq!(config(cluster).await.unwrap(), other);
        cluster.store.put(&cluster.key("config"), &before.to_string()).await.unwrap();
    }
}

/// Starts an edit, runs `meanwhile` while the tool waits for confirmation, and confirms. Returns
/// the exit status and output.
async fn edit_meanwhile(
    cluster: &Cluster,
    tool: &Path,
    meanwhile: impl AsyncFnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<(Option<i32>, String)> {
    let mut command = tokio::process::Command::new(tool);
    command.arg("-c").arg(cluster.nodes[0].file()).args(["edit-config", "-s", "max_timelines_history=7"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut editor = command.spawn()?;
    let (mut out, mut err) =
        (editor.stdout.take().context("no output")?, editor.stderr.take().context("no output")?);
    let (mut said, mut complained) = (Vec::new(), Vec::new());
    let asked = |text: &[u8]| String::from_utf8_lossy(text).contains("Apply these changes?");
    // patronictl asks on stdout, matriarchctl on stderr.
    while !asked(&said) && !asked(&complained) {
        let byte = tokio::time::timeout(TIMEOUT, async {
            tokio::select! {
                byte = out.read_u8() => byte.map(|byte| said.push(byte)),
                byte = err.read_u8() => byte.map(|byte| complained.push(byte)),
            }
        });
        byte.await.context("it did not ask")??;
    }
    meanwhile().await?;
    editor.stdin.take().context("no input")?.write_all(b"y\n").await?;
    out.read_to_end(&mut said).await?;
    err.read_to_end(&mut complained).await?;
    said.extend(complained);
    Ok((editor.wait().await?.code(), String::from_utf8_lossy(&said).into_owned()))
}

/// `pause --wait` and `resume --wait` return after every member has confirmed. A second `pause`
/// fails (P176).
async fn pause_and_resume_wait_for_every_member(cluster: &Cluster) {
    for tool in ["patronictl", "matriarchctl"] {
        let paused = ctl(cluster, tool, &["pause", "--wait"]).await.unwrap();
        assert!(paused.contains("Success: cluster management is paused"), "{tool}: {paused}");
        let shown = both(cluster, &["list"]).await.unwrap();
        assert!(shown.ends_with(" Maintenance mode: on\n"), "{shown}");
        let again = match tool {
            "patronictl" => cluster.patronictl(&["pause"]).await.unwrap(),
            _ => cluster.matriarchctl(&["pause"]).await.unwrap(),
        };
        assert_eq!(again.code, Some(1));
        assert!(again.err.contains("Cluster is already paused"), "{tool}: {}", again.err);
        let resumed = ctl(cluster, tool, &["resume", "--wait"]).await.unwrap();
        assert!(resumed.contains("Success: cluster management is resumed"), "{tool}: {resumed}");
    }
}

/// `switchover --candidate --force` works (P177), and `history` shows it (P170).
async fn a_switchover_by_either_tool(cluster: &Cluster) {
    for tool in ["patronictl", "matriarchctl"] {
        let (_, replicas) = cluster.roles().await.unwrap();
        let candidate = replicas[0].name.as_str();
        let said =
            ctl(cluster, tool, &["switchover", "demo", "--candidate", candidate, "--force"]).await.unwrap();
        assert!(said.contains(&format!("Successfully switched over to \"{candidate}\"")), "{tool}: {said}");
        assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, candidate);
    }
    let leader = cluster.roles().await.unwrap().0;
    let rows = until(TIMEOUT, "two rows of history", async || {
        let rows = leader.get("/history").await?.json();
        Ok(rows
            .as_array()
            .filter(|rows| rows.len() >= 2 && rows[rows.len() - 1][4] == leader.name.as_str())
            .cloned())
    });
    let rows = cluster.explain(rows.await).unwrap();
    let told: Vec<Value> =
        serde_json::from_str(&both(cluster, &["history", "-f", "json"]).await.unwrap()).unwrap();
    assert_eq!(told.len(), rows.len());
    for (told, row) in told.iter().zip(&rows) {
        assert_eq!(
            json!([told["TL"], told["LSN"], told["Reason"], told["Timestamp"], told["New Leader"]]),
            *row
        );
    }
    // The table for people differs on purpose: it has LSNs as Postgres writes them.
    both(cluster, &["history", "-f", "tsv"]).await.unwrap();
}

/// A scheduled switchover is listed and can be deleted with `flush` (P178).
async fn a_scheduled_switchover_is_shown_and_flushed(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let candidate = replicas[0].name.as_str();
    let at = "2099-01-01T10:00:00+00:00";
    for tool in ["patronictl", "matriarchctl"] {
        let schedule = ["switchover", "demo", "--candidate", candidate, "--scheduled", at, "--force"];
        let said = ctl(cluster, tool, &schedule).await.unwrap();
        assert!(said.contains("Switchover scheduled"), "{tool}: {said}");
        let shown = both(cluster, &["list"]).await.unwrap();
        let note = format!(
            " Switchover scheduled at: {at}\n                    from: {}\n                      to: {candidate}\n",
            leader.name
        );
        assert!(shown.ends_with(&note), "{shown}");
        let said = ctl(cluster, tool, &["flush", "demo", "switchover", "--force"]).await.unwrap();
        assert_eq!(said, "Success: scheduled switchover deleted\n", "{tool}");
        let said = ctl(cluster, tool, &["flush", "demo", "switchover", "--force"]).await.unwrap();
        assert_eq!(said, "No pending scheduled switchover\n", "{tool}");
    }
    assert!(!both(cluster, &["list"]).await.unwrap().contains("scheduled"));
}

/// `failover --candidate` works with and without a leader (P179). In pause there is no automatic
/// failover (P224).
async fn a_failover_with_and_without_a_leader(cluster: &Cluster) {
    let (_, replicas) = cluster.roles().await.unwrap();
    let candidate = replicas[0].name.as_str();
    let said = ctl(cluster, "patronictl", &["failover", "--candidate", candidate, "--force"]).await.unwrap();
    assert!(said.contains(&format!("Successfully failed over to \"{candidate}\"")), "{said}");
    cluster.wait_healthy(TIMEOUT).await.unwrap();

    let (leader, replicas) = cluster.roles().await.unwrap();
    ctl(cluster, "patronictl", &["pause", "--wait"]).await.unwrap();
    leader.kill();
    let vacant = until(TIMEOUT, "the end of the leader's lease", async || {
        Ok(cluster.store.get(&cluster.key("leader")).await?.is_none().then_some(()))
    });
    cluster.explain(vacant.await).unwrap();
    let candidate = replicas[1].name.as_str();
    let said = ctl(cluster, "patronictl", &["failover", "--candidate", candidate, "--force"]).await.unwrap();
    assert!(
        said.contains(&format!("Successfully failed over to \"{candidate}\"")),
        "{said}\n{}",
        cluster.report()
    );
    cluster.wait_leader(&[], TIMEOUT).await.unwrap();
    leader.start().unwrap();
    ctl(cluster, "patronictl", &["resume", "--wait"]).await.unwrap();
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, candidate);
}

/// `restart` reaches all members, those with a role, a single one, any one, or those with a pending
/// restart (P181). The leader stays leader (P276).
async fn restarts_reach_exactly_those_that_are_meant(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let one = replicas[0].name.as_str();
    let all: Vec<&str> = cluster.nodes.iter().map(|node| node.name.as_str()).collect();
    let two: Vec<&str> = replicas.iter().map(|node| node.name.as_str()).collect();
    let cases: [(&[&str], &[&str]); 6] = [
        (&["restart", "demo", "--force"], &all),
        (&["restart", "demo", one, "--force"], &[one]),
        (&["restart", "demo", "--role", "replica", "--force"], &two),
        (&["restart", "demo", "--pending", "--force"], &[]),
        (&["restart", "demo", one, "--force", "--pg-version", "9.5.2"], &[]),
        (&["restart", "demo", one, "--any", "--force"], &[one]),
    ];
    for (at, (args, meant)) in cases.into_iter().enumerate() {
        let tool = if at % 2 == 0 { "patronictl" } else { "matriarchctl" };
        let mut before = Vec::new();
        for node in &cluster.nodes {
            before.push(started(node).await.unwrap());
        }
        let said = match tool {
            "patronictl" => cluster.patronictl(args).await.unwrap(),
            _ => cluster.matriarchctl(args).await.unwrap(),
        };
        for (node, before) in cluster.nodes.iter().zip(before) {
            let name = node.name.as_str();
            let restarted = started(node).await.unwrap() != before;
            assert_eq!(restarted, meant.contains(&name), "{tool} {args:?} on {name}: {said:?}");
            let success = said.out.contains(&format!("Success: restart on member {name}"));
            assert_eq!(success, meant.contains(&name), "{tool} {args:?}: {said:?}");
        }
    }
    assert_eq!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
}

/// `matriarchctl restart` of all members begins with the replicas. The leader is last: another member
/// takes its place first. It goes on after `kill -9` of matriarchctl and of the leader's daemon, and a
/// second one is refused meanwhile.
async fn a_restart_of_all_ends_with_the_old_leader(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let mut before = Vec::new();
    for node in &cluster.nodes {
        before.push(started(node).await.unwrap());
    }
    let mut command =
        cluster.controlling(&cluster.binary("matriarchctl"), &["restart", "demo", "--force"]).unwrap();
    command.stdout(Stdio::piped());
    let mut restart = tokio::process::Command::from(command).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(restart.stdout.take().unwrap()).lines();
    let first =
        async { while !lines.next_line().await.unwrap().unwrap().starts_with("Success: restart on") {} };
    tokio::time::timeout(TIMEOUT, first).await.unwrap();
    // Without its daemon the leader cannot take its turn, so the operation is still open below.
    leader.kill_coordinator();
    restart.kill().await.unwrap();
    let second = replicas[0].send("POST", "/operation", &json!({"kind": "rolling_restart"})).await;
    leader.start().unwrap();
    let second = second.unwrap();
    assert!(second.status == 409 && second.body.starts_with("another operation is open"), "{}", second.body);
    let said = ctl(cluster, "matriarchctl", &["operation"]).await.unwrap();
    assert!(said.ends_with("Operation: rolling restart done\n"), "{said}");
    let done: Vec<&str> =
        said.lines().filter_map(|line| line.strip_prefix("Success: restart on member ")).collect();
    assert_eq!(done, [&replicas[0].name, &replicas[1].name, &leader.name], "{said}");
    assert_ne!(cluster.wait_healthy(TIMEOUT).await.unwrap().name, leader.name);
    for (node, before) in cluster.nodes.iter().zip(before) {
        assert_ne!(started(node).await.unwrap(), before, "{}: {said}", node.name);
    }
}

/// Waits until three members show this pending change.
async fn three_wait(cluster: &Cluster, change: &str) -> anyhow::Result<()> {
    let shown = until(TIMEOUT, "three members that wait for a restart", async || {
        let shown = ctl(cluster, "patronictl", &["list"]).await?;
        Ok((shown.matches(&format!("| {change} |")).count() == 3).then_some(()))
    });
    cluster.explain(shown.await)
}

/// A changed parameter that needs a restart is listed with both values (P014, P150). `restart
/// --pending` restarts these members (P181), and then no restart is pending (P278).
async fn pending_restarts_are_shown_and_done(cluster: &Cluster) {
    let change = ["edit-config", "--force", "-p", "max_connections=60"];
    ctl(cluster, "patronictl", &change).await.unwrap();
    three_wait(cluster, "max_connections: 50->60").await.unwrap();
    both(cluster, &["list"]).await.unwrap();
    both(cluster, &["list", "-f", "json"]).await.unwrap();
    // Standbys may already have restarted, because the leader now has a higher value.
    let said = ctl(cluster, "patronictl", &["restart", "demo", "--pending", "--force"]).await.unwrap();
    assert!(said.contains("Success: restart on member "), "{said}");
    let done = until(TIMEOUT, "no member with a pending restart", async || {
        let shown = ctl(cluster, "patronictl", &["list"]).await?;
        Ok((!shown.contains("Pending restart")).then_some(()))
    });
    cluster.explain(done.await).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    for node in &cluster.nodes {
        assert_eq!(node.cell("show max_connections").await.unwrap(), "60");
    }
}

/// `restart --scheduled --pg-version` is listed (P182), and `flush restart` deletes it (P185).
async fn a_scheduled_restart_is_shown_and_flushed(cluster: &Cluster) {
    let (_, replicas) = cluster.roles().await.unwrap();
    let name = replicas[0].name.as_str();
    let at = "2099-01-01T10:00:00+00:00";
    for tool in ["patronictl", "matriarchctl"] {
        let schedule = ["restart", "demo", name, "--scheduled", at, "--pg-version", "99.1", "--force"];
        let said = ctl(cluster, tool, &schedule).await.unwrap();
        assert_eq!(
            said.lines().last(),
            Some(format!("Success: restart scheduled on member {name}").as_str()),
            "{said}"
        );
        let shown = until(TIMEOUT, "the schedule in the list", async || {
            let shown = both(cluster, &["list"]).await?;
            Ok(shown.contains(&format!("| {at} if version < 99.1 |")).then_some(()))
        });
        cluster.explain(shown.await).unwrap();
        let said = ctl(cluster, tool, &["flush", "demo", name, "restart", "--force"]).await.unwrap();
        let wanted = format!("Success: flush scheduled restart for member {name}");
        assert_eq!(said.lines().last(), Some(wanted.as_str()), "{tool}: {said}");
        let gone = until(TIMEOUT, "no schedule in the list", async || {
            Ok((!both(cluster, &["list"]).await?.contains("Scheduled restart")).then_some(()))
        });
        cluster.explain(gone.await).unwrap();
    }
}

/// `reload` makes the node read its file again. Its message contains `loop_wait` (P183, P099,
/// P157).
async fn reload_reads_the_files_again(cluster: &Cluster) {
    let (_, replicas) = cluster.roles().await.unwrap();
    let node = replicas[0];
    for (tool, wanted) in [("patronictl", "dc2"), ("matriarchctl", "dc1")] {
        node.edit(&json!({"tags": {"datacenter": wanted}})).unwrap();
        let said = ctl(cluster, tool, &["reload", "demo", &node.name, "--force"]).await.unwrap();
        let words = format!(
            "Reload request received for member {} and will be processed within 1 seconds",
            node.name
        );
        assert_eq!(said.lines().last(), Some(words.as_str()), "{tool}: {said}");
        let seen = until(TIMEOUT, "the new tag in the list", async || {
            let shown = ctl(cluster, tool, &["list", "-f", "json"]).await?;
            let shown: Vec<Value> = serde_json::from_str(&shown)?;
            Ok(shown
                .iter()
                .any(|it| it["Member"] == node.name.as_str() && it["Tags"]["datacenter"] == wanted)
                .then_some(()))
        });
        cluster.explain(seen.await).unwrap();
    }
}

/// `reinit --wait --from-leader` makes a new copy and waits for it. It is refused for the leader
/// (P184).
async fn reinit_makes_a_new_copy_and_waits_for_it(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let name = replicas[0].name.as_str();
    let copy = || std::fs::metadata(replicas[0].data()).unwrap().ino();
    for tool in ["patronictl", "matriarchctl"] {
        let old = copy();
        let said = ctl(cluster, tool, &["reinit", "demo", name, "--force", "--wait", "--from-leader"])
            .await
            .unwrap();
        assert!(said.contains(&format!("Success: reinitialize for member {name}")), "{tool}: {said}");
        assert!(said.contains(&format!("Reinitialize is completed on: {name}")), "{tool}: {said}");
        assert_ne!(copy(), old, "{tool} came back too early: {said}\n{}", cluster.report());
        cluster.wait_healthy(TIMEOUT).await.unwrap();
    }
    let refused = cluster.patronictl(&["reinit", "demo", &leader.name, "--force"]).await.unwrap();
    assert_eq!(refused.code, Some(1), "{refused:?}");
}

/// If the copy fails, `reinit` reports it, and the old data directory stays in use.
async fn reinit_says_when_no_copy_was_made(cluster: &Cluster) {
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (node, name) = (replicas[0], replicas[0].name.as_str());
    let old = std::fs::metadata(node.data()).unwrap().ino();
    node.edit(&json!({"postgresql": {"basebackup": [{"max-rate": "fast"}]}})).unwrap();
    node.send("POST", "/reload", &json!({})).await.unwrap();
    let said = cluster.matriarchctl(&["reinit", "demo", name, "--force", "--wait"]).await.unwrap();
    assert_eq!(said.code, Some(1), "{said:?}");
    assert!(said.out.contains(&format!("Reinitialize failed on: {name} (")), "{said:?}");
    assert_eq!(std::fs::metadata(node.data()).unwrap().ino(), old, "{}", cluster.report());
    node.edit(&json!({"postgresql": {"basebackup": null}})).unwrap();
    node.send("POST", "/reload", &json!({})).await.unwrap();
    cluster.wait_streaming(node, leader, TIMEOUT).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
}
