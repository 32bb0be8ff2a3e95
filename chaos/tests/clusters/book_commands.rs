//! Plays the commands of the pages for operators and of the tutorial on a real cluster. A command
//! that this cluster cannot play is looked up in its program's help. A new command that is in no
//! list here fails the test.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use chaos::cluster::process::{ProgramOutput, end_after, end_of};
use chaos::cluster::user::RunAs;
use chaos::{Cluster, HaProgram, Spec, until};

const PATIENCE: Duration = Duration::from_secs(60);

/// Commands that are played: how they begin, the options that a script needs besides, and the
/// commands before and after them.
const PLAYED: &[(&str, &str, &str, &str)] = &[
    ("matriarch check", "", "", ""),
    ("matriarch doctor", "n1.yml", "", ""),
    ("matriarch schema", "", "", ""),
    ("matriarchctl audit verify", "", "", ""),
    ("matriarchctl connection-string", "", "", ""),
    ("matriarchctl edit-config --pg", "--force", "", ""),
    ("matriarchctl edit-config -s", "--force", "", ""),
    ("matriarchctl failover --candidate", "--force", "", ""),
    ("matriarchctl handover demo", "--force", "", ""),
    ("matriarchctl haproxy", "", "", ""),
    ("matriarchctl hash-password", "", "", ""),
    ("matriarchctl history", "", "", ""),
    ("matriarchctl list", "", "", ""),
    ("matriarchctl pause", "--wait", "", "matriarchctl resume --wait"),
    ("matriarchctl quarantine list", "", "", ""),
    ("matriarchctl reinit demo", "--wait --force", "", ""),
    ("matriarchctl reload", "--force", "", ""),
    ("matriarchctl restart", "--force", "", ""),
    ("matriarchctl resume", "--wait", "matriarchctl pause --wait", ""),
    ("matriarchctl show-config", "", "", ""),
    ("matriarchctl store dump records.json", "", "", ""),
    ("matriarchctl store new-secret", "", "", ""),
    ("matriarchctl switchover --candidate", "--force", "", ""),
    ("matriarchctl switchover --scheduled", "--force", "", "matriarchctl flush demo switchover --force"),
    ("matriarchctl why", "", "", ""),
];

/// How commands begin that are only looked up.
const LOOKED_UP: &[&str] = &[
    // They write a new file, or are the daemon itself, which runs already.
    "matriarch --generate-config",
    "matriarch --generate-sample-config",
    "matriarch n1.yml",
    "matriarch witness",
    // They change the shells of the host.
    "matriarch guard",
    "matriarch shell",
    // They start clusters of their own.
    "matriarch-chaos",
    // They need a second cluster or store, or a cluster that is stopped.
    "matriarchctl demote-cluster",
    "matriarchctl promote-cluster",
    "matriarchctl remove",
    "matriarchctl store dump --close",
    "matriarchctl store load",
    // It needs a terminal.
    "matriarchctl top",
    // It needs a scheduled switchover.
    "matriarchctl flush",
    // They need a repository of backups.
    "matriarchctl backup",
    "matriarchctl restore",
    // They need an entry of the quarantine.
    "matriarchctl quarantine purge",
    // A sentence names them without their options. Then they ask, or open an editor.
    "matriarchctl edit-config",
    "matriarchctl failover",
    "matriarchctl reinit",
    "matriarchctl switchover",
];

/// Other programs, which are not tested here.
const OTHERS: &[&str] = &[
    // packaging/build
    "build",
    "cargo",
    "cat",
    "cd",
    "cp",
    "df",
    "do",
    "done",
    "echo",
    "etcd",
    "etcdctl",
    "export",
    "for",
    "grep",
    "haproxy",
    "install",
    "journalctl",
    "kill",
    "mkdir",
    "patronictl",
    "pg_ctl",
    "pg_dropcluster",
    "pg_waldump",
    "pgbackrest",
    "printf",
    "psql",
    "rm",
    "sleep",
    "socat",
    "ssh",
    "systemctl",
    "tail",
    "tar",
    "umask",
];

/// The pages, each with its name.
fn pages() -> Vec<(String, String)> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/src");
    let entries = source.join("operate").read_dir().unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> =
        entries.filter(|path| path.extension().is_some_and(|end| end == "md")).collect();
    files.sort();
    files.push(source.join("tutorial.md"));
    let named = |path: &PathBuf| (path.display().to_string(), std::fs::read_to_string(path).unwrap());
    files.iter().map(named).collect()
}

fn is_ours(line: &str) -> bool {
    ["matriarch ", "matriarch-chaos ", "matriarchctl "].iter().any(|program| line.starts_with(*program))
}

/// The command lines of a page: those in code blocks, and our programs' in sentences and tables.
fn lines(page: &str) -> Vec<String> {
    let page = page.replace("\\\n", " ");
    let (mut lines, mut prose) = (Vec::new(), String::new());
    let mut language: Option<&str> = None;
    // The line that ends a file which a command line contains.
    let mut end: Option<&str> = None;
    for line in page.lines().map(str::trim) {
        if let Some(after) = line.strip_prefix("```") {
            language = if language.is_some() { None } else { Some(after) };
        } else if end.is_some() {
            end = end.filter(|end| *end != line);
        } else if language.is_none() {
            prose.push_str(line);
            prose.push(' ');
        } else if language == Some("sh") || is_ours(line) {
            end = line.split_once("<<").map(|(_, end)| end);
            lines.push(line.to_owned());
        }
    }
    let quoted = prose.split('`').skip(1).step_by(2);
    lines.extend(quoted.filter(|text| is_ours(text)).map(str::to_owned));
    lines
}

/// The example's name for a word of a page that stands for something.
fn example(word: &str) -> &str {
    match word {
        "CLUSTER" => "demo",
        "NAME" | "NODE" | "[NODE]" => "n2",
        "SETTING=VALUE" => "maximum_lag_on_failover=2097152",
        "TIME" => "2099-01-01T10:00:00+00:00",
        "…" => "5432",
        "FILE" => "n1.yml",
        file if file.ends_with(".yml") => "n1.yml",
        other => other,
    }
}

/// The commands of a line, without `sudo`, redirections and quotes: no page has a separator in
/// quotes.
fn commands(line: &str) -> Vec<String> {
    let line = format!(" {line}")
        .replace("2>&1", "")
        .replace("cargo run --bin matriarch-chaos --", "matriarch-chaos");
    let line = line.split(" #").next().unwrap_or_default();
    let plain = |command: &str| {
        let command = command.split(['<', '>']).next().unwrap_or_default().trim();
        let command = command.trim_start_matches("do ").trim_start_matches("sudo ");
        let words = command.trim_start_matches("-u postgres ").split_whitespace();
        let words = words.map(|word| example(word.trim_matches('\'')));
        words.collect::<Vec<_>>().join(" ")
    };
    line.split([';', '|', '&']).map(plain).filter(|command| !command.is_empty()).collect()
}

fn begins(command: &str, words: &str) -> bool {
    command.strip_prefix(words).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

fn program(cluster: &Cluster, name: &str) -> Command {
    let mut command = match name {
        "matriarch-chaos" => Command::new(&cluster.tools.chaos),
        _ => Command::new(cluster.binary(name)),
    };
    command.current_dir(cluster.dir());
    if name == "matriarch" {
        RunAs::choose().unwrap().apply(&mut command);
    } else {
        command.env("MATRIARCHCTL_CONFIG_FILE", cluster.nodes[0].file());
    }
    command
}

/// Runs a command with the cluster's names in place of the example's, in which n1 leads.
async fn run(cluster: &Cluster, command: &str) -> ProgramOutput {
    let leader = cluster.wait_healthy(PATIENCE).await.unwrap();
    let replicas = cluster.others(leader);
    let real = |word: &str| match word {
        "n1" => leader.name.clone(),
        "n2" => replicas[0].name.clone(),
        "n3" => replicas[1].name.clone(),
        "n1.yml" => cluster.nodes[0].file().display().to_string(),
        "DATA_DIR.decisions" => format!("{}.decisions", leader.data().display()),
        other => other.to_owned(),
    };
    let (name, args) = command.split_once(' ').unwrap();
    let mut command = program(cluster, name);
    command.args(args.split_whitespace().map(real));
    // Only hash-password asks for something.
    end_after(command, PATIENCE, async { Ok("a new password\n".to_owned()) }).await.unwrap()
}

async fn play(cluster: &Cluster, page: &str, command: &str) {
    let what = format!("an answer to {command}");
    let accepted = until(PATIENCE, &what, async || {
        let said = run(cluster, command).await;
        // The member still has other work, for example after a switchover.
        let busy = said.code != Some(0) && said.out.contains("already in progress");
        Ok((!busy).then_some(said))
    });
    let said = accepted.await.unwrap();
    assert_eq!(said.code, Some(0), "{page}: {command}:\n{}{}", said.out, said.err);
    if begins(command, "matriarchctl handover") {
        let ended = until(PATIENCE, "the end of the daemon", async || {
            Ok(cluster.nodes.iter().find(|node| node.pid().is_none()))
        });
        let node = ended.await.unwrap();
        node.start().unwrap();
        let answers = until(PATIENCE, "an answer of the new daemon", async || {
            Ok(node.get("/liveness").await.is_ok().then_some(()))
        });
        answers.await.unwrap();
    }
}

/// Checks that the program knows the command and its options.
async fn look_up(cluster: &Cluster, page: &str, command: &str) {
    let (name, args) = command.split_once(' ').unwrap();
    let mut help = program(cluster, name);
    // These two have one help, which lists their commands.
    let of_guard = ["matriarch guard", "matriarch shell"].iter().any(|words| begins(command, words));
    if of_guard {
        help.args(["guard", "--help"]);
    } else {
        help.args(args.split_whitespace()).arg("--help");
    }
    let said = end_of(help, PATIENCE).await.unwrap();
    let text = format!("{}{}", said.out, said.err);
    let is_known = if of_guard { text.contains(command) } else { said.code == Some(0) };
    assert!(is_known, "{page}: there is no {command}:\n{text}");
}

/// The cluster is on etcd, like that of the tutorial.
#[tokio::test]
async fn the_commands_of_the_pages_are_accepted() {
    let cluster = Cluster::healthy(Spec::new(HaProgram::Matriarch, 3)).await.unwrap();
    let mut done = BTreeSet::new();
    for (page, text) in pages() {
        for command in lines(&text).iter().flat_map(|line| commands(line)) {
            let name = command.replace("matriarchctl -c n1.yml ", "matriarchctl ");
            if let Some((_, added, before, after)) = PLAYED.iter().find(|(words, ..)| begins(&name, words)) {
                let missing = added.split(' ').filter(|option| !name.contains(*option));
                let options: String = missing.map(|option| format!(" {option}")).collect();
                if done.insert(format!("{name}{options}")) {
                    let command = format!("{command}{options}");
                    for step in
                        [*before, command.as_str(), *after].into_iter().filter(|step| !step.is_empty())
                    {
                        play(&cluster, &page, step).await;
                    }
                }
            } else if LOOKED_UP.iter().any(|words| begins(&name, words)) {
                if done.insert(name) {
                    look_up(&cluster, &page, &command).await;
                }
            } else {
                let program = command.split(' ').next().and_then(|path| path.rsplit('/').next());
                assert!(
                    program.is_some_and(|program| OTHERS.contains(&program)),
                    "{page} has a new command, {command}: add it to PLAYED, or to LOOKED_UP if this cluster cannot play it"
                );
            }
        }
    }
    assert!(done.len() > 40, "only {} commands were found: {done:?}", done.len());
}

#[test]
fn commands_are_found_in_blocks_and_sentences() {
    let page = "Run `matriarchctl why`, not `ls`.\n```sh\nsudo -u postgres matriarch check a.yml > b # c; d\n\
                cat > x <<END\nrm y\nEND\n```\n";
    let found: Vec<String> = lines(page).iter().flat_map(|line| commands(line)).collect();
    assert_eq!(found, ["matriarch check n1.yml", "cat", "matriarchctl why"]);
}
