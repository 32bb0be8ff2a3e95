//! The JSON output of commands that print no table (`-f json`): one object with the result, the
//! messages and the error.

use std::sync::{Mutex, MutexGuard, PoisonError};

use clap::{Arg, ArgMatches, Command};
use serde_json::{Value, json};

use crate::output::prompt::say;

/// The result so far. `None` if the command prints text.
static REPORT: Mutex<Option<JsonReport>> = Mutex::new(None);

#[derive(Debug, Default)]
struct JsonReport {
    result: Value,
    messages: Vec<String>,
}

/// Adds the option `-f json` to each command that has no output format yet.
pub fn with_option(command: Command) -> Command {
    if command.has_subcommands() {
        let names: Vec<String> = command.get_subcommands().map(|inner| inner.get_name().to_owned()).collect();
        return names.into_iter().fold(command, |command, name| command.mut_subcommand(name, with_option));
    }
    if command.get_arguments().any(|arg| arg.get_id() == "format") {
        return command;
    }
    let option = Arg::new("report").short('f').long("format").value_name("FORMAT").help("Output format");
    command.arg(option.value_parser(["text", "json"]).default_value("text"))
}

/// Returns true if the command line asks for such an object.
pub fn is_wanted(matches: &ArgMatches) -> bool {
    let mut leaf = matches;
    while let Some((_, inner)) = leaf.subcommand() {
        leaf = inner;
    }
    let format = leaf.try_get_one::<String>("report").ok().flatten();
    format.is_some_and(|format| format == "json")
}

/// Collects the output from now on.
pub fn begin() {
    *report() = Some(JsonReport::default());
}

/// Returns true if the output is collected.
pub fn is_on() -> bool {
    report().is_some()
}

/// Keeps a line of text. Returns false if the command prints text.
pub fn keep_line(text: &str) -> bool {
    let mut report = report();
    let Some(report) = report.as_mut() else { return false };
    report.messages.extend(text.lines().filter(|line| !line.is_empty()).map(str::to_owned));
    true
}

/// Notes the result of the command, or prints it as text.
///
/// # Errors
/// If standard output is closed.
pub fn result(result: impl FnOnce() -> Value, text: impl AsRef<str>) -> anyhow::Result<()> {
    if let Some(report) = report().as_mut() {
        report.result = result();
        return Ok(());
    }
    say(text)
}

/// Notes the result of a command that prints its own text.
pub fn note_result(result: impl FnOnce() -> Value) {
    if let Some(report) = report().as_mut() {
        report.result = result();
    }
}

/// Prints the object, if there is one.
///
/// # Errors
/// If standard output is closed.
pub fn end(done: &anyhow::Result<()>) -> anyhow::Result<()> {
    let Some(JsonReport { result, messages }) = report().take() else { return Ok(()) };
    let error = done.as_ref().err().map(|error| format!("{error:#}"));
    let object = json!({"ok": error.is_none(), "result": result, "messages": messages, "error": error});
    say(object.to_string())
}

fn report() -> MutexGuard<'static, Option<JsonReport>> {
    REPORT.lock().unwrap_or_else(PoisonError::into_inner)
}
