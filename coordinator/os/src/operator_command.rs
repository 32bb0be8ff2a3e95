//! Runs the operator's commands, such as `pre_promote`, `before_stop` and callbacks. The line is
//! split into words like in a shell, but no shell runs it (as in Patroni).

use std::time::Duration;

use anyhow::{Context as _, bail};

use crate::program::Program;

/// Time limit for a command that fills a database. The job can be cancelled earlier; this only ends
/// a command that hangs.
pub const POST_BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// Creates the program for the setting `key`. It gets the environment of the daemon, except
/// variables that only the daemon may see.
///
/// # Errors
/// Fails if the line is empty or has an open quote.
pub fn program(key: &str, line: &str) -> anyhow::Result<Program> {
    let words = shlex::split(line).with_context(|| format!("{key} has an unterminated quote"))?;
    let Some((program, arguments)) = words.split_first() else { bail!("{key} is empty") };
    let program = Program::new(program.as_str()).args(arguments.iter().map(String::as_str));
    Ok(program.keeping_environment().printing_messages())
}

/// Returns why the command of the setting `key` can never run here, or `None`.
pub fn refusal(key: &str, line: &str) -> Option<String> {
    if let Err(error) = program(key, line) {
        return Some(format!("{error:#}"));
    }
    let path = shlex::split(line)?.into_iter().next()?;
    let missing = path.starts_with('/') && !std::path::Path::new(&path).exists();
    missing.then(|| format!("{key}: there is no {path}: correct the path"))
}

/// Runs the command `postgresql.pre_promote`, if it is set.
///
/// # Errors
/// Fails if the command does not return 0 within `deadline`. Then the server must not be promoted.
pub async fn pre_promote(line: Option<&str>, deadline: Duration) -> anyhow::Result<()> {
    let Some(line) = line else { return Ok(()) };
    program("postgresql.pre_promote", line)?
        .succeed(deadline)
        .await
        .context("not promoted: postgresql.pre_promote did not succeed")?;
    Ok(())
}

/// Runs the command `postgresql.before_stop`, if it is set, for at most `deadline`. The server is
/// stopped even if the command fails.
pub async fn before_stop(line: Option<&str>, deadline: Duration) {
    let Some(line) = line else { return };
    let result = match program("postgresql.before_stop", line) {
        Ok(program) => program.succeed(deadline).await.map(drop).map_err(Into::into),
        Err(error) => Err(error),
    };
    if let Err(error) = result {
        tracing::warn!("Postgres is stopped anyway: {error:#}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn only_a_command_that_succeeds_lets_a_promotion_go_on() {
        pre_promote(None, LONG).await.unwrap();
        pre_promote(Some("sh -c 'exit 0'"), LONG).await.unwrap();
        let error = pre_promote(Some("sh -c 'echo not today >&2; exit 3'"), LONG).await.unwrap_err();
        let text = format!("{error:#}");
        assert!(text.contains("not promoted") && text.contains("not today"), "{text}");
        for broken in ["", "sh -c 'open", "/no/such/program"] {
            pre_promote(Some(broken), LONG).await.unwrap_err();
        }
        let error = pre_promote(Some("sleep 60"), Duration::from_millis(50)).await.unwrap_err();
        assert!(format!("{error:#}").contains("had not finished"), "{error:#}");
    }

    /// P165, P118: the command does not see the daemon's secrets, and no shell expands variables.
    #[tokio::test]
    async fn words_are_split_and_nothing_is_expanded() {
        let said = program("test", "printf '%s|' '$HOME' \"a b\" c").unwrap().succeed(LONG).await.unwrap();
        assert_eq!(said.text(), "$HOME|a b|c|");
    }
}
