//! Runs `archive_command` and `restore_command` as Postgres does.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, ensure};
use matriarch_os::program::Program;
use matriarch_postgres::unfinished::UnfinishedWork;
use matriarch_postgres::{Paths, files, run_blocking};

use crate::context::Context;

/// The parameter with which a standby reads the archive.
pub const RESTORE: &str = "restore_command";

/// Returns `archive_command` if archiving is on.
pub async fn command(context: &Context) -> Option<String> {
    let mode = setting(context, "archive_mode").await?;
    if mode == "off" { None } else { setting(context, "archive_command").await }
}

/// Returns a parameter from the files of the stopped server, or else from the configuration.
pub async fn setting(context: &Context, name: &str) -> Option<String> {
    let own = &context.settings.postgres;
    let configured = own.parameters.get(name).or_else(|| own.recovery.standby.get(name));
    read_parameter(&context.settings.paths, name).await.or_else(|| configured.cloned())
}

/// Time limit for one archive or restore command.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// Time limit for `postgres -C`.
const READ_PARAMETER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a parameter from the files of a stopped server, including `postgresql.base.conf` and
/// `ALTER SYSTEM`. Returns `None` if it is empty or cannot be read.
pub async fn read_parameter(paths: &Paths, name: &str) -> Option<String> {
    let program = Program::new(paths.program("postgres"))
        .args(["-C", name])
        .args(paths.server_arguments(&paths.conf()))
        .in_c_locale();
    let output = program.succeed(READ_PARAMETER_TIMEOUT).await.ok()?.text();
    Some(output.trim_end().to_owned()).filter(|value| !value.is_empty())
}

/// Time limit for one of several files. It is short, because a hanging archive must not delay a repair.
const TIMEOUT_PER_FILE: Duration = Duration::from_secs(60);

/// Number of failures in a row after which the archive counts as unavailable.
const MAX_FAILURES: u32 = 3;

/// Returns WAL files of this server that are not archived yet (`*.ready`). Timeline history files
/// come first, because backup tools need them.
pub fn unarchived(paths: &Paths) -> io::Result<Vec<String>> {
    let wal = paths.wal();
    let mut names = Vec::new();
    let entries = match fs::read_dir(wal.join("archive_status")) {
        // Postgres creates the directory at its next start.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(names),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        let name = name.to_str().and_then(|name| name.strip_suffix(".ready"));
        names.extend(name.filter(|name| wal.join(name).is_file()).map(str::to_owned));
    }
    // An unfinished `pg_rewind` leaves files of its source, and perhaps only a part of a file.
    if let Some(mark) = UnfinishedWork::Rewind.read(paths)?.filter(|mark| !mark.done && mark.log.is_some()) {
        let size = |name: &String| fs::metadata(wal.join(name)).ok().map(|file| file.len());
        names.retain(|name| mark.unarchived.get(name).is_some_and(|before| size(name) == Some(*before)));
    }
    names.sort_by_key(|name| (!name.ends_with(".history"), name.clone()));
    Ok(names)
}

/// Archives these files of [`unarchived`]. A standby would not archive them, and a rewind would
/// delete them (P237, B49). Stops if `may_continue` returns false or the archive fails. Returns the
/// remaining files.
pub async fn archive_files(
    paths: &Paths,
    names: Vec<String>,
    archive_command: &str,
    restore_command: Option<&str>,
    may_continue: impl Fn() -> bool,
) -> io::Result<Vec<String>> {
    let status = paths.wal().join("archive_status");
    let (mut left, mut failures) = (Vec::new(), 0);
    for name in names {
        if failures >= MAX_FAILURES || !may_continue() {
            left.push(name);
            continue;
        }
        let done =
            shell(paths, archive_command, &name, &format!("pg_wal/{name}")).run(TIMEOUT_PER_FILE).await;
        let done = done.is_ok_and(|output| output.code == Some(0));
        if !done && !is_archived(paths, restore_command, &name).await {
            failures += 1;
            left.push(name);
            continue;
        }
        failures = 0;
        let (from, to) = (status.join(format!("{name}.ready")), status.join(format!("{name}.done")));
        let marked = run_blocking(move || match files::rename(&from, &to) {
            // Postgres was promoted meanwhile and has archived the file itself.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            marked => marked,
        });
        marked.await?;
    }
    Ok(left)
}

/// Returns true if the archive already contains the same file. Many archive commands refuse to
/// overwrite a file.
async fn is_archived(paths: &Paths, restore_command: Option<&str>, name: &str) -> bool {
    const COPY: &str = "matriarch.archived";
    let Some(command) = restore_command.filter(|command| !command.is_empty()) else { return false };
    let restored = shell(paths, command, name, &format!("pg_wal/{COPY}")).run(TIMEOUT_PER_FILE).await;
    let (ours, theirs) = (paths.wal().join(name), paths.wal().join(COPY));
    let same = run_blocking(move || {
        let same = fs::read(&ours).and_then(|ours| Ok(ours == fs::read(&theirs)?));
        files::remove(&theirs)?;
        same
    });
    restored.is_ok_and(|output| output.code == Some(0)) && same.await.unwrap_or(false)
}

/// Time limit for checking whether the archive has a file.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns true if the archive has this file. It is fetched to `to`, and removed again.
///
/// # Errors
/// Fails if the command neither delivers the file nor reports it as missing. For a missing file,
/// pgBackRest and Barman exit with status 1, and WAL-G with 74.
pub async fn has(paths: &Paths, fetch: &str, name: &str, to: PathBuf) -> anyhow::Result<bool> {
    let output = shell(paths, fetch, name, &to.display().to_string()).run(LOOKUP_TIMEOUT).await?;
    run_blocking(move || files::remove(&to)).await?;
    ensure!(matches!(output.code, Some(0 | 1 | 74)), "the archive cannot be read: {}", output.tail());
    Ok(output.code == Some(0))
}

/// Looks for the segments that the archive lacks. `newest_first` ends at one that the archive has, or at
/// one that this server does not have either. Returns the missing ones, and that lost one.
///
/// The oldest comes first. If the newest were archived first, a search after an interruption would end there.
///
/// # Errors
/// If the archive or `pg_wal` cannot be read.
pub async fn missing_segments(
    paths: &Paths,
    fetch: &str,
    newest_first: impl Iterator<Item = String>,
    folder: &Path,
) -> anyhow::Result<(Vec<String>, Option<String>)> {
    let mut missing = Vec::new();
    for name in newest_first {
        if has(paths, fetch, &name, folder.join(&name)).await? {
            break;
        }
        let segment = paths.wal().join(&name);
        if !run_blocking(move || segment.try_exists()).await? {
            return Ok((missing, Some(name)));
        }
        missing.insert(0, name);
    }
    Ok((missing, None))
}

/// Copies a segment of `pg_wal`, so that no checkpoint recycles it while it is archived. Returns false if
/// this server does not have it any more.
///
/// # Errors
/// If the copy fails. No part of it stays then.
pub async fn copy_segment(paths: &Paths, name: &str, to: PathBuf) -> anyhow::Result<bool> {
    let segment = paths.wal().join(name);
    let copied = run_blocking(move || {
        // A checkpoint renames a segment before it recycles it.
        let is_whole = match fs::copy(&segment, &to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !segment.try_exists()? => Ok(false),
            copied => copied.and_then(|_| segment.try_exists()),
        };
        if !matches!(is_whole, Ok(true)) {
            files::remove(&to)?;
        }
        is_whole
    });
    copied.await.with_context(|| format!("copying {name}"))
}

/// Creates an archive or restore command as Postgres runs it: with a shell, in the data directory.
/// This is the operator's own text. No other commands use a shell.
pub fn shell(paths: &Paths, command: &str, segment: &str, path: &str) -> Program {
    let mut text = String::new();
    let mut chars = command.chars();
    while let Some(char) = chars.next() {
        match (char, char == '%') {
            (_, true) => match chars.next() {
                Some('p') => text.push_str(path),
                Some('f') => text.push_str(segment),
                Some('r') => text.push_str("000000010000000000000001"),
                Some('%') | None => text.push('%'),
                Some(other) => text.extend(['%', other]),
            },
            (other_char, false) => text.push(other_char),
        }
    }
    // In its asynchronous mode, pgBackRest handles only the files that Postgres has asked for.
    let program = Program::new("/bin/sh").env("PGBACKREST_ARCHIVE_ASYNC", "n");
    program.shell_text(&text).in_dir(&paths.data_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_command_is_not_an_argument_of_its_shell() {
        let command = "KEY=Key-7; cat /proc/$$/cmdline; env; echo \"%f's ${#KEY}\"; exit 3";
        let ended = shell(&Paths::new("/"), command, "segment", "").run(COMMAND_TIMEOUT).await.unwrap();
        let text = ended.text();
        assert!(
            text.starts_with("/bin/sh") && text.ends_with("segment's 5\n") && !text.contains("Key-7"),
            "{text}"
        );
        assert_eq!(ended.code, Some(3));
    }

    #[tokio::test]
    async fn the_oldest_missing_segment_comes_first() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path());
        fs::create_dir(paths.wal()).unwrap();
        ["2", "3", "4"].iter().for_each(|name| fs::write(paths.wal().join(name), "").unwrap());
        let search = async |fetch| {
            let names = ["4", "3", "2", "1", "0"].map(str::to_owned).into_iter();
            let (missing, lost) = missing_segments(&paths, fetch, names, dir.path()).await.unwrap();
            (missing.concat(), lost)
        };
        assert_eq!(search("test %f = 2").await, ("34".to_owned(), None));
        assert_eq!(search("false").await, ("234".to_owned(), Some("1".to_owned())));
    }
}
