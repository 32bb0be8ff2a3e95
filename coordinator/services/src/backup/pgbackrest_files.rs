//! Keeps small files of our own in a repository of pgBackRest. `archive-push` takes any name, so they are in the
//! archive of the present major version, and are encrypted like it.

use anyhow::Context as _;
use matriarch_postgres::{files, run_blocking};

use super::pgbackrest::{PROBE_TIMEOUT, PgBackRest, require_success};
use super::pgbackrest_info::{ANNOTATION, NO_INFO_FILE, NO_STANZA, Stanza};
use super::tool::{CpuPriority, SHORT_TIMEOUT};

/// The exit code of `repo-get --ignore-missing` without the file.
const MISSING: i32 = 1;
/// The longest annotation, in bytes. Each byte takes two digits, and Linux allows 128 KiB for one variable.
const MAX_ANNOTATION: usize = 60_000;
/// The name of the file with a longer text. The annotation then has only this name.
const LONG_TEXT: &str = "matriarch.settings";

impl PgBackRest {
    /// Reads the stanza. `None` if there is none.
    ///
    /// # Errors
    /// If the repository cannot be read.
    pub(super) async fn existing_stanza(&self) -> anyhow::Result<Option<Stanza>> {
        let found = self.info(PROBE_TIMEOUT, None).await?;
        let found = found.filter(|found| ![NO_STANZA, NO_INFO_FILE].contains(&found.status.code));
        match found.as_ref().and_then(Stanza::why_unreadable) {
            Some(why) => anyhow::bail!("{} cannot be read: {why}", self.repository),
            None => Ok(found),
        }
    }

    /// Saves a text with a backup, as an annotation. One that is too long for that replaces the last such text.
    pub(super) async fn annotate(&self, label: &str, text: Vec<u8>) -> anyhow::Result<()> {
        let text = match text.len() > MAX_ANNOTATION {
            true => self.store_file(LONG_TEXT, text).await.map(|()| LONG_TEXT.into())?,
            false => text,
        };
        // The text may have secrets, so it is not an argument. In a variable, `:` and `=` are separators.
        let digits: String = text.iter().map(|byte| format!("{byte:02x}")).collect();
        let program = self.in_repository("annotate", CpuPriority::NORMAL).arg(format!("--set={label}"));
        let program = program.env("PGBACKREST_ANNOTATION", format!("{ANNOTATION}={digits}"));
        require_success(&program.run(SHORT_TIMEOUT).await?, "pgbackrest annotate (2.41 or later)")
    }

    /// Returns the text that was saved with a backup.
    pub(super) async fn annotation(&self, label: &str) -> anyhow::Result<Option<Vec<u8>>> {
        match self.details(label).await?.annotation() {
            Some(text) if text == LONG_TEXT.as_bytes() => {
                let stanza = self.existing_stanza().await?.context("its stanza is gone")?;
                let text = self.fetch_file(&stanza, LONG_TEXT).await?;
                text.with_context(|| format!("the archive lacks {LONG_TEXT}")).map(Some)
            }
            text => Ok(text),
        }
    }

    /// Writes or replaces a file.
    pub(super) async fn store_file(&self, name: &str, content: Vec<u8>) -> anyhow::Result<()> {
        let file = self.file.with_file_name(name);
        let draft = file.clone();
        run_blocking(move || files::write(&draft, &content, 0o600)).await?;
        let push = self
            .command("archive-push")
            .args(["--no-archive-async", &format!("--io-timeout={PROBE_TIMEOUT}")]);
        require_success(&push.arg(file).run(SHORT_TIMEOUT).await?, &format!("writing {name}"))
    }

    /// Reads a file from the newest archive that has it.
    pub(super) async fn fetch_file(&self, stanza: &Stanza, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        let is_meant = |id: &str| self.archive_id.is_none_or(|meant| id.ends_with(&format!("-{meant}")));
        for archive in stanza.archive.iter().rev().skip_while(|archive| !is_meant(&archive.id)) {
            let get = self.in_repository("repo-get", CpuPriority::NORMAL).args([
                "--ignore-missing",
                "--log-level-console=off",
                &format!("--io-timeout={PROBE_TIMEOUT}"),
                &format!("archive/{}/{}/{name}", self.stanza, archive.id),
            ]);
            let output = get.run(SHORT_TIMEOUT).await.with_context(|| format!("reading {name}"))?;
            if output.code != Some(MISSING) {
                return require_success(&output, &format!("reading {name}")).map(|()| Some(output.stdout));
            }
        }
        Ok(None)
    }
}
