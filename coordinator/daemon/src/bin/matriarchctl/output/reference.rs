//! Creates the page docs/src/reference/cli.md from the definition of the command line.

use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, Command, CommandFactory};

use crate::cli::CtlArgs;
use crate::output::report;

const HEAD: &str = "\
# matriarchctl

<!-- Generated from coordinator/daemon/src/bin/matriarchctl: MATRIARCH_BLESS=1 cargo test --bin matriarchctl -->

`matriarchctl` shows and controls a cluster. It has the commands, options and output of `patronictl`. The members can
run matriarch, Patroni, or both. It needs the configuration file of a node, or a file with only the section of the
store.

It reads the store. If the store cannot be reached, it asks a member. The address of this member is `--url`, or
`restapi.connect_address` in the file. Changes are sent to the members over REST. If that is not possible, a switchover
is written into the store.

Results are on standard output; questions and progress on standard error.

| exit status | meaning |
|---|---|
| 0 | What was asked for has happened. |
| 1 | It has not happened, or it is not known if it has. The last line on standard error says why, and what to do. |
| 2 | A command or an option is unknown, or an argument is missing. Nothing was done. A wrong value ends with 1. |

## Output for programs

Every command takes `-f json` (`query` only `--format json`). A command that shows a table prints an array with one
object for each row. Its keys are the columns of the table. If it fails, it prints nothing. All other commands print
one object:

| key | value |
|---|---|
| `ok` | `true` if the exit status is 0 |
| `result` | what the command returns, such as the settings or the members; `null` if there is nothing |
| `messages` | the lines that it prints otherwise |
| `error` | why it failed, and what to do; otherwise `null` |

Some output is that of `patronictl`. `list` prints one array for each cluster and each round of `--watch`, and the
line of `--timestamp` before it. A cluster that is not in the store has no rows. `query` with several statements prints
the last result, with all values as text.

Questions are still asked, on standard error. Add `--force` where a command has it.
Without a `CLUSTER`, a command uses the scope of the configuration file.
";

/// The rows that `HEAD` explains for all commands.
const COMMON: [&str; 2] = [
    "| `-f, --format FORMAT` | Output format (one of `text`, `json`; default `text`) |",
    "| `CLUSTER` | The cluster [default: scope of the configuration file] |",
];

fn page() -> String {
    let command = report::with_option(CtlArgs::command());
    let mut page = format!("{HEAD}\n## Options before the command\n");
    options(&command, &mut page);
    for inner in command.get_subcommands().filter(|inner| inner.get_name() != "help") {
        // `audit` also runs without a subcommand, `store` does not.
        if !inner.is_subcommand_required_set() {
            section(inner, inner.get_name(), &mut page);
        }
        for verb in inner.get_subcommands().filter(|verb| verb.get_name() != "help") {
            section(verb, &format!("{} {}", inner.get_name(), verb.get_name()), &mut page);
        }
    }
    page
}

fn section(command: &Command, name: &str, page: &mut String) {
    let mut usage = command.clone().bin_name(format!("matriarchctl {name}"));
    // The second line of a usage is indented to the width of its title.
    let usage = usage.render_usage().to_string().replace("Usage: ", "").replace("\n       ", "\n");
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let _ = write!(page, "\n## {name}\n\n{about}.\n\n```text\n{usage}\n```\n");
    options(command, page);
}

fn options(command: &Command, page: &mut String) {
    let mut rows = Vec::new();
    let shown = |arg: &&Arg| !arg.is_hide_set() && !matches!(arg.get_id().as_str(), "help" | "version");
    for arg in command.get_arguments().filter(shown) {
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default().replace('\n', " ");
        let mut notes = Vec::new();
        let values = arg.get_possible_values();
        if arg.get_action().takes_values() && !values.is_empty() {
            let names: Vec<String> = values.iter().map(|value| format!("`{}`", value.get_name())).collect();
            notes.push(format!("one of {}", names.join(", ")));
        }
        if let Some(default) = arg.get_default_values().first().filter(|_| arg.get_action().takes_values()) {
            let default = default.to_string_lossy().replace('\t', "tab");
            notes.push(format!("default `{default}`"));
        }
        if let Some(variable) = arg.get_env() {
            notes.push(format!("or variable `{}`", variable.to_string_lossy()));
        }
        let notes = if notes.is_empty() { String::new() } else { format!(" ({})", notes.join("; ")) };
        rows.push(format!("| {} | {}{} |", label(arg), cell(&help), cell(&notes)));
    }
    rows.retain(|row| !COMMON.contains(&row.as_str()));
    if !rows.is_empty() {
        let _ = writeln!(page, "\n| option | meaning |\n|---|---|\n{}", rows.join("\n"));
    }
}

fn label(arg: &Arg) -> String {
    let value = arg.get_value_names().and_then(|names| names.first()).map(ToString::to_string);
    let value = value.unwrap_or_else(|| arg.get_id().to_string().to_uppercase());
    if arg.is_positional() {
        return format!("`{}`", cell(&value));
    }
    let mut names: Vec<String> = arg.get_short().iter().map(|short| format!("-{short}")).collect();
    names.extend(arg.get_long().map(|long| format!("--{long}")));
    names.extend(arg.get_visible_aliases().unwrap_or_default().iter().map(|long| format!("--{long}")));
    let value = if arg.get_action().takes_values() { format!(" {}", cell(&value)) } else { String::new() };
    format!("`{}{value}`", names.join(", "))
}

fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

#[test]
fn the_reference_page_is_up_to_date() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/src/reference/cli.md");
    if std::env::var_os("MATRIARCH_BLESS").is_some() {
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(&file, page()).unwrap();
    }
    let written = std::fs::read_to_string(&file).unwrap_or_default();
    assert_eq!(written, page(), "run MATRIARCH_BLESS=1 cargo test --bin matriarchctl");
}

#[test]
fn a_command_that_runs_without_its_subcommands_has_a_section() {
    let page = page();
    assert!(page.contains("\n## audit\n") && page.contains("\n## audit verify\n"));
    assert!(!page.contains("\n## store\n") && page.contains("\n## store members\n"));
}

#[test]
fn the_command_line_is_consistent() {
    report::with_option(CtlArgs::command()).debug_assert();
}

#[test]
fn the_manual_and_the_completions_are_up_to_date() {
    let old = crate::manual::outdated(&report::with_option(CtlArgs::command())).unwrap();
    assert_eq!(old, Vec::<String>::new(), "run MATRIARCH_BLESS=1 cargo test --bin matriarchctl");
}
