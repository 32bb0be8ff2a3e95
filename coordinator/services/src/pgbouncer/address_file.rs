//! Writes the address of the leader into a file that the PgBouncer on this host includes.
//!
//! If this daemon is down, the file keeps the old address. For that case there is a configuration file for each member
//! beside it, which the next primary lets PgBouncer read once.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use matriarch_api::problem::Kind;
use matriarch_config::{Address, NodeName};
use matriarch_dcs::{ClusterView, WatchedView};
use matriarch_member::pgbouncer::console::{Console, ConsoleError};
use matriarch_member::problems::Problems;
use matriarch_postgres::{files, paths, run_blocking};
use tokio::sync::watch;

/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The lines can contain passwords. PgBouncer runs as the same user or in its group.
const MODE: u32 = 0o640;

/// Writes the file whenever another member leads, until the settings change.
pub async fn keep_updated(
    file: PathBuf,
    databases: BTreeMap<String, String>,
    mut seen: watch::Receiver<WatchedView>,
    problems: Problems,
) {
    let what = Kind::WritePgBouncerFile.of(file.display());
    loop {
        let leader = leader(&seen.borrow_and_update());
        let written = match leader {
            Some((host, port)) => {
                let (path, text) = (file.clone(), text(&file, &databases, &host, port));
                run_blocking(move || files::write_if_changed(&path, text.as_bytes(), MODE)).await.map(drop)
            }
            None => Ok(()),
        };
        problems.note(what.clone(), written.as_ref().err(), "let the daemon's user write there");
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
    member.postgres_address()
}

fn text(file: &Path, databases: &BTreeMap<String, String>, host: &str, port: u16) -> String {
    let head = format!(
        "; Written by matriarch when another member leads. The last line of PgBouncer's configuration must be\n\
         ; %include {}\n",
        file.display()
    );
    head + &databases_section(databases, host, port)
}

fn databases_section(databases: &BTreeMap<String, String>, host: &str, port: u16) -> String {
    let mut text = "[databases]\n".to_owned();
    for (name, settings) in databases {
        text.push_str(format!("{name} = host={host} port={port} {settings}").trim_end());
        text.push('\n');
    }
    text
}

/// The configuration files that lead one PgBouncer to each member. Each daemon writes them for all PgBouncers, because
/// it does not know which one runs on its host.
pub struct MemberFiles {
    folder: PathBuf,
    console: Address,
    /// PgBouncer's own configuration file, which these files include.
    conffile: Option<String>,
    written: BTreeMap<PathBuf, String>,
}

impl MemberFiles {
    pub fn new(address_file: &Path, console: Address) -> Self {
        Self { folder: paths::beside(address_file, ".d"), console, conffile: None, written: BTreeMap::new() }
    }

    fn path(&self, member: &NodeName) -> PathBuf {
        self.folder.join(format!("{}-{member}.ini", self.console).replace('/', "_"))
    }

    /// Asks PgBouncer for its configuration file, once for each connection. If another member has set one of these
    /// files, the local copy of that file has the name.
    pub async fn read_conffile(&mut self, console: &Console, is_new: bool) -> Result<(), ConsoleError> {
        if !is_new && self.conffile.is_some() {
            return Ok(());
        }
        let conffile = console.setting("conffile").await?;
        if !Path::new(&conffile).starts_with(&self.folder) {
            self.conffile = Some(conffile);
        } else if let Ok(text) = run_blocking(move || fs::read_to_string(conffile)).await {
            let included = text.lines().next().and_then(|line| line.strip_prefix("%include "));
            self.conffile = self.conffile.take().or(included.map(str::to_owned));
        }
        Ok(())
    }

    /// Writes the files of new members and of new addresses.
    pub async fn write(
        &mut self,
        view: &ClusterView,
        databases: &BTreeMap<String, String>,
    ) -> io::Result<()> {
        let Some(conffile) = &self.conffile else { return Ok(()) };
        for (name, member) in &view.members {
            let Some((host, port)) = member.postgres_address() else {
                continue;
            };
            let (path, text) = (
                self.path(name),
                format!("%include {conffile}\n{}", databases_section(databases, &host, port)),
            );
            if self.written.get(&path) != Some(&text) {
                let folder = self.folder.clone();
                let written = run_blocking(move || {
                    fs::create_dir_all(&folder)?;
                    // Keep the bit that gives the files the group of the folder.
                    let mode = fs::metadata(&folder)?.permissions().mode();
                    if mode & 0o050 != 0o050 {
                        fs::set_permissions(&folder, fs::Permissions::from_mode(mode | 0o050))?;
                    }
                    files::write_if_changed(&path, text.as_bytes(), MODE).map(|_| (path, text))
                });
                self.written.extend([written.await?]);
            }
        }
        Ok(())
    }

    /// Lets PgBouncer read the file of this member, and gives it the name of its own file back. The caller checks the
    /// address, so a missing file is not an error here.
    pub async fn reload(&self, console: &Console, member: &NodeName) -> Result<(), ConsoleError> {
        let found = console.setting("conffile").await?;
        console.set_conffile(&self.path(member).to_string_lossy()).await?;
        console.run_each(vec!["RELOAD".to_owned()]).await?;
        console.set_conffile(self.conffile.as_ref().unwrap_or(&found)).await
    }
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
