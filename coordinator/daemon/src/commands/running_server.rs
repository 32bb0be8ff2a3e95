//! `--generate-config --members` on a host with a running server: the new cluster begins with that server.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use matriarch_config::{AUTHORITY_FILE, NewNode, RunningServer, Secret};
use matriarch_member::settings::source;
use matriarch_postgres::roles::{
    StoredPassword, {self},
};
use matriarch_postgres::{Paths, PostgresSession};
use serde_json::Value;

use super::new_files::FileOwner;

/// The settings that the other hosts take from this server. The file is beside the passwords, so it is copied with
/// them.
const SHARED_SETTINGS: &str = "takeover.json";

/// A running server, with a superuser's session.
pub(super) struct FoundServer {
    pub session: PostgresSession,
    pub server: RunningServer,
    pub data_dir: PathBuf,
    pub bin_dir: PathBuf,
}

/// Returns the settings of a takeover on another host, if the folder of passwords has any.
pub(super) fn shared_settings(passwords: &Path) -> anyhow::Result<Option<Value>> {
    let file = passwords.join(SHARED_SETTINGS);
    let settings = read(&file)?.map(|text| serde_json::from_str(&text)).transpose();
    settings.with_context(|| format!("{} is damaged: copy it again", file.display()))
}

fn read(file: &Path) -> anyhow::Result<Option<String>> {
    match std::fs::read_to_string(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => Ok(Some(
            text.with_context(|| file.display().to_string())?.trim_end_matches(['\r', '\n']).to_owned(),
        )),
    }
}

impl FoundServer {
    /// Gives `node` the settings of the server, and writes the passwords. `is_named` is true with `--dsn`.
    ///
    /// # Errors
    /// If another host has begun the cluster, or the password of a role is not known. Nothing is changed then.
    pub(super) async fn take_over(
        self,
        node: &mut NewNode,
        owner: &FileOwner,
        passwords: &Path,
        is_named: bool,
    ) -> anyhow::Result<()> {
        let place = self.data_dir.display();
        if source::is_managed(&Paths::new(self.data_dir.clone())) {
            // Without --dsn, this is a second cluster on the host.
            ensure!(
                !is_named,
                "the server in {place} already belongs to a cluster: see Moving from Patroni in the manual"
            );
            return Ok(());
        }
        let is_primary = !self.session.is_in_recovery().await?;
        ensure!(
            is_named || !is_primary || !passwords.join(AUTHORITY_FILE).try_exists()?,
            "a primary runs in {place}, but {} is from an earlier run or another host: remove that server if it is empty \
             (pg_dropcluster), or add --dsn port=5432 if it has your data",
            passwords.display()
        );
        let superuser = self.server.login.get("username").map_or("postgres", String::as_str);
        let logins =
            [(superuser, "superuser", self.server.password.as_ref()), ("replicator", "replication", None)];
        let mut known = Vec::new();
        for (role, name, given) in logins {
            let file = passwords.join(name);
            let Some(stored) = StoredPassword::read(&self.session, role).await? else { continue };
            let mut candidates = given.map(|given| given.reveal().to_owned()).into_iter().chain(read(&file)?);
            let password = candidates.find(|password| stored.is(password));
            let advice = || {
                format!(
                    "the role {role} has a password: write it into {}, and run this again",
                    file.display()
                )
            };
            known.push((password.with_context(advice)?, file));
        }
        owner.make_passwords(passwords, node)?;
        known.iter().try_for_each(|(password, file)| owner.replace(file, password))?;
        for (role, name, _) in logins.into_iter().filter(|_| is_primary) {
            let file = passwords.join(name);
            let password = Secret::new(read(&file)?.context("its password file is gone")?);
            if roles::set_first_password(&self.session, role, &password).await? {
                eprintln!("the role {role} had no password, and now has the one in {}", file.display());
            }
        }
        let slots = self
            .session
            .simple("SELECT slot_name FROM pg_catalog.pg_replication_slots WHERE NOT temporary")
            .await?;
        let slots: Vec<String> = slots.into_iter().flatten().flatten().collect();
        for slot in &slots {
            eprintln!(
                "the replication slot {slot} is kept (ignore_slots): move it to slots if it must survive a failover"
            );
        }
        let (shared, left_out) = node.take_over(self.server, &slots);
        left_out.iter().for_each(|why| eprintln!("left out: {why}"));
        owner.replace(&passwords.join(SHARED_SETTINGS), &format!("{shared:#}"))?;
        eprintln!("matriarch will take over the server in {place}");
        eprintln!(
            "after that, apply its new settings with: matriarchctl restart {} {}",
            node.scope, node.name
        );
        (node.data_dir, node.bin_dir) = (self.data_dir, Some(self.bin_dir));
        Ok(())
    }
}
