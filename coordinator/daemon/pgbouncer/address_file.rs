//! Writes the address of the leader into a file that the PgBouncer on this host includes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dcs::WatchedView;
use tokio::sync::watch;

use crate::log::retries::Retries;
use crate::postgres::{files, run_blocking};

/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The lines can contain passwords. PgBouncer runs as the same user or in its group.
const MODE: u32 = 0o640;

/// Writes the file whenever another member leads, until the settings change.
pub async fn keep_updated(
    file: PathBuf,
    databases: BTreeMap<String, String>,
    mut seen: watch::Receiver<WatchedView>,
    retries: Retries,
) {
    let what = format!("write {} for PgBouncer", file.display());
    loop {
        let leader = leader(&seen.borrow_and_update());
        let written = match leader {
            Some((host, port)) => {
                let (path, text) = (file.clone(), text(&file, &databases, &host, port));
                run_blocking(move || files::write_if_changed(&path, text.as_bytes(), MODE)).await.map(drop)
            }
            None => Ok(()),
        };
        match &written {
            Ok(()) => retries.succeeded(&what),
            Err(error) => retries.failed(&what, error, "let the daemon's user write there"),
        }
        tokio::select! {
            changed = seen.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY_DELAY), if written.is_err() => {}
        }
    }
}

/// Host and port of the leader's server.
fn leader(seen: &WatchedView) -> Option<(String, u16)> {
    let view = seen.view.as_ref()?;
    let member = view.members.get(&view.leader.as_ref()?.name)?;
    coordinator::address(member.conn_url.as_deref()?)
}

fn text(file: &Path, databases: &BTreeMap<String, String>, host: &str, port: u16) -> String {
    let mut text = format!(
        "; Written by matriarch when another member leads. The last line of PgBouncer's configuration must be\n\
         ; %include {}\n[databases]\n",
        file.display()
    );
    for (name, settings) in databases {
        text.push_str(format!("{name} = host={host} port={port} {settings}").trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_a_line_for_each_database() {
        let databases = [("app", ""), ("report", "pool_size=5")].map(|(k, v)| (k.to_owned(), v.to_owned()));
        let text = text(Path::new("/x.ini"), &BTreeMap::from(databases), "10.0.0.2", 5432);
        assert!(text.ends_with(
            "; %include /x.ini\n[databases]\napp = host=10.0.0.2 port=5432\nreport = host=10.0.0.2 port=5432 pool_size=5\n"
        ));
    }
}
