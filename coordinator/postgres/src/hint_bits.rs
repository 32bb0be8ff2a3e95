//! Remembers until when a server ran without `wal_log_hints` and checksums, as one that is taken over does. `pg_rewind`
//! checks only the present setting. It would keep hint bits of lost commits, which hide or show the wrong rows
//! (`chaos/findings/pg_rewind-late-wal-log-hints.sh`).

use std::time::Duration;
use std::{fs, io};

use matriarch_dcs::Lsn;

use crate::controldata::{self, ControlFile};
use crate::{Paths, files, run_blocking};

/// The file is empty while hint bits are not logged. Later it has the first checkpoint that was seen after that.
const SUFFIX: &str = ".hint-bits";
const INTERVAL: Duration = Duration::from_secs(10);

/// Updates the file, and returns the position up to which hint bits may not have been logged. It blocks.
///
/// # Errors
/// If the file cannot be read or written.
pub fn unlogged_until(paths: &Paths, control: &ControlFile) -> io::Result<Option<Lsn>> {
    if control.checksums {
        return Ok(None);
    }
    update(paths, control.wal_log_hints.then_some(control.checkpoint))
}

/// Keeps the file up to date, until hint bits are logged. A new member has no `pg_control` yet, and may get the copy of
/// such a server later.
pub async fn watch(paths: Paths) {
    loop {
        if let Ok(control) = controldata::read(&paths).await {
            let (paths, is_logged) = (paths.clone(), control.allows_rewind());
            match run_blocking(move || unlogged_until(&paths, &control)).await {
                Ok(_) if is_logged => return,
                Ok(_) => {}
                Err(error) => tracing::warn!("the file <data_dir>{SUFFIX} was not updated: {error}"),
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// `checkpoint` is `None` while hint bits are not logged.
fn update(paths: &Paths, checkpoint: Option<Lsn>) -> io::Result<Option<Lsn>> {
    let file = paths.beside(SUFFIX);
    let Some(checkpoint) = checkpoint else {
        return files::write_if_changed(&file, b"", 0o600).map(|_| Some(Lsn(u64::MAX)));
    };
    let end = match fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?.parse().unwrap_or(checkpoint),
    };
    files::write_if_changed(&file, end.to_string().as_bytes(), 0o600).map(|_| Some(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_checkpoint_with_logged_hint_bits_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"));
        let ends =
            [Some(1), None, Some(5), Some(9)].map(|at| update(&paths, at.map(Lsn)).unwrap().map(|end| end.0));
        assert_eq!(ends, [None, Some(u64::MAX), Some(5), Some(5)]);
    }
}
