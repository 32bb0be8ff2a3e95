//! Prints messages and asks questions. Results go to standard output, questions and progress to
//! standard error, so that the output can be used in a pipe.

use std::io::{self, BufRead, IsTerminal, Write};
use std::sync::{Mutex, PoisonError};

use anyhow::Context;

use crate::output::report;

/// Advice for a command without a terminal, if `--force` answers the question.
pub const FORCE: &str = "add --force to skip the questions";
/// Advice for a command without a terminal, if `--force` does not answer the question.
pub const TYPE: &str = "run it in a terminal, or write the answers to its standard input, one per line";

/// Lines about the progress, while a full-screen view is open. They would destroy it.
static NOTES: Mutex<Option<Vec<String>>> = Mutex::new(None);

/// Keeps the lines of [`note`] from now on, or prints them again. Returns the lines that were kept
/// since the last call.
pub fn keep_notes(keep: bool) -> Vec<String> {
    let mut notes = NOTES.lock().unwrap_or_else(PoisonError::into_inner);
    std::mem::replace(&mut *notes, keep.then(Vec::new)).unwrap_or_default()
}

/// Prints a line of the result.
///
/// # Errors
/// If standard output is closed.
pub fn say(text: impl AsRef<str>) -> anyhow::Result<()> {
    say_with_escapes(printable(text.as_ref()))
}

/// Like [`say`], for a line with escape sequences. Text from a member must have passed [`printable`].
///
/// # Errors
/// If standard output is closed.
pub fn say_with_escapes(text: impl AsRef<str>) -> anyhow::Result<()> {
    if report::keep_line(text.as_ref()) {
        return Ok(());
    }
    writeln!(io::stdout().lock(), "{}", text.as_ref()).context("standard output cannot be written")
}

/// Replaces the control characters in a text, except line feeds and tabs. A database user or another cluster may have
/// written it, and a terminal would obey them.
pub fn printable(text: &str) -> String {
    text.replace(|letter: char| letter.is_control() && !"\n\t".contains(letter), "\u{fffd}")
}

/// Prints a line about the progress.
pub fn note(text: impl AsRef<str>) {
    let text = printable(text.as_ref());
    if let Some(notes) = NOTES.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
        notes.push(text);
        return;
    }
    // Ignore errors, because there is no other way to report them.
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// Asks until there is an answer. An empty answer means `default`, if there is one. `advice` tells
/// users without a terminal how to give the answer in advance.
///
/// # Errors
/// If standard input ends.
pub fn prompt(question: &str, default: Option<&str>, advice: &str) -> anyhow::Result<String> {
    loop {
        let shown = default.filter(|text| !text.is_empty()).map(|text| format!(" [{text}]"));
        let answer = answer(&format!("{question}{}: ", shown.unwrap_or_default()), advice)?;
        match (answer.is_empty(), default) {
            (false, _) => return Ok(answer),
            (true, Some(default)) => return Ok(default.to_owned()),
            (true, None) => {}
        }
    }
}

/// Asks a question that cannot be answered in advance.
///
/// # Errors
/// If standard input ends.
pub fn ask_always(question: &str) -> anyhow::Result<String> {
    answer(&format!("{question}: "), TYPE)
}

/// Asks for yes or no before an action. The default is no; `--force` means yes.
///
/// # Errors
/// If standard input ends.
pub fn confirm(question: &str) -> anyhow::Result<bool> {
    ask_yes_no(question)?.with_context(|| no_answer(FORCE))
}

/// Asks for yes or no after the requested action. If there is no answer, this means no.
///
/// # Errors
/// If the question cannot be shown or the answer cannot be read.
pub fn confirm_further(question: &str) -> anyhow::Result<bool> {
    Ok(ask_yes_no(question)?.unwrap_or(false))
}

fn ask_yes_no(question: &str) -> anyhow::Result<Option<bool>> {
    loop {
        let Some(answer) = line(&format!("{question} [y/N]: "))? else { return Ok(None) };
        match answer.to_lowercase().as_str() {
            "y" | "yes" => return Ok(Some(true)),
            "" | "n" | "no" => return Ok(Some(false)),
            _ => note("Error: invalid input"),
        }
    }
}

/// Asks for a password without showing it. `advice` as for [`prompt`].
///
/// # Errors
/// If standard input ends.
pub fn password(advice: &str) -> anyhow::Result<String> {
    let input = io::stdin();
    let before = input.is_terminal().then(|| rustix::termios::tcgetattr(&input).ok()).flatten();
    if let Some(mut no_echo) = before.clone() {
        no_echo.local_modes.remove(rustix::termios::LocalModes::ECHO);
        let _ = rustix::termios::tcsetattr(&input, rustix::termios::OptionalActions::Now, &no_echo);
    }
    let answer = answer("Password: ", advice);
    if let Some(before) = before {
        let _ = rustix::termios::tcsetattr(&input, rustix::termios::OptionalActions::Now, &before);
        note("");
    }
    answer
}

fn answer(question: &str, advice: &str) -> anyhow::Result<String> {
    line(question)?.with_context(|| no_answer(advice))
}

fn no_answer(advice: &str) -> String {
    format!("no answer was given, so nothing was changed; {advice}")
}

/// Reads a line; `None` at the end of standard input.
fn line(question: &str) -> anyhow::Result<Option<String>> {
    let mut stderr = io::stderr().lock();
    write!(stderr, "{question}").and_then(|()| stderr.flush()).context("the question cannot be shown")?;
    let mut answer = String::new();
    let read = io::stdin().lock().read_line(&mut answer).context("the answer cannot be read")?;
    if read == 0 {
        let _ = writeln!(stderr);
        return Ok(None);
    }
    Ok(Some(answer.trim_end_matches(['\n', '\r']).to_owned()))
}
