//! The places and the files of a new node, for `--generate-config` and `join`.

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write as _;
use std::net::{TcpListener, ToSocketAddrs as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use matriarch_config::{AUTHORITY_FILE, NewNode, PASSWORD_FILES, Secret, WITNESS_PASSWORD_FILE};
use matriarch_node::keyring::authority::Authority;
use matriarch_node::keyring::files::write_authority;
use matriarch_postgres::files;
use rustix::process::{Gid, Uid};

/// The directory of the password files, next to the configuration.
pub(super) const PASSWORDS: &str = "passwords";
/// The home directories of the user `postgres` on Debian and Red Hat.
const HOMES: [&str; 2] = ["/var/lib/postgresql", "/var/lib/pgsql"];

/// Returns the data directory of the node with this configuration file, and its own directory. Only a file outside
/// `/etc` has one: it is for a test cluster, whose nodes share a host.
pub(super) fn directories(file: Option<&Path>, name: &str) -> (PathBuf, Option<PathBuf>) {
    let own_dir =
        file.and_then(Path::parent).filter(|dir| !dir.starts_with("/etc")).map(|dir| dir.join(name));
    // Each cluster of a host has its own file, such as /etc/matriarch/orders.yml.
    let cluster = file.and_then(Path::file_stem).unwrap_or("matriarch".as_ref());
    let home = HOMES.into_iter().find(|home| Path::new(home).is_dir()).unwrap_or(HOMES[0]);
    (own_dir.as_ref().map_or_else(|| Path::new(home).join(cluster), |dir| dir.join("data")), own_dir)
}

/// Returns a random password.
pub(super) fn new_password() -> anyhow::Result<Secret> {
    let random =
        matriarch_api::identity::random().context("the system provides no random numbers for passwords")?;
    Ok(Secret::new(format!("{random:032x}")))
}

/// Returns true if a program on this host can listen on the address.
pub(super) fn is_local(host: &str) -> bool {
    let addresses = (host.trim_matches(['[', ']']), 0).to_socket_addrs();
    addresses.is_ok_and(|mut addresses| addresses.any(|address| TcpListener::bind(address).is_ok()))
}

/// Creates private files. As root they get the owner of the directory, because the daemon does not
/// run as root.
#[derive(Default)]
pub(super) struct FileOwner {
    ids: Option<(u32, u32)>,
}

impl FileOwner {
    pub(super) fn of(dir: &Path) -> anyhow::Result<Self> {
        let found = dir.metadata().with_context(|| format!("{} cannot be used", dir.display()))?;
        let is_root = rustix::process::geteuid().is_root();
        Ok(Self { ids: is_root.then(|| (found.uid(), found.gid())) })
    }

    /// Runs `work` in a thread that has only the rights of the owner. Its programs then see what the daemon's will see.
    /// Those of root run as `nobody`.
    pub(super) fn run<T: Send>(
        &self,
        work: impl AsyncFnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        let in_thread = || {
            if let Some((user, group)) = self.ids.filter(|(user, _)| *user != 0) {
                let (user, group) = (Uid::from_raw(user), Gid::from_raw(group));
                rustix::thread::set_thread_groups(&[group])?;
                rustix::thread::set_thread_res_gid(group, group, group)?;
                rustix::thread::set_thread_res_uid(user, user, user)?;
            }
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work())
        };
        std::thread::scope(|scope| scope.spawn(in_thread).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    fn change_owner(&self, path: &Path) -> std::io::Result<()> {
        self.ids.map_or(Ok(()), |(user, group)| chown(path, Some(user), Some(group)))
    }

    pub(super) fn make_dir(&self, dir: &Path) -> anyhow::Result<()> {
        let made = match DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => return Ok(()),
            made => made.and_then(|()| self.change_owner(dir)),
        };
        made.with_context(|| format!("{} cannot be created", dir.display()))
    }

    pub(super) fn make(&self, file: &Path, text: &str) -> std::io::Result<()> {
        let mut new = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
        new.write_all(text.as_bytes())?;
        new.sync_all()?;
        self.change_owner(file)
    }

    /// Creates the missing password files and the certificate authority. Existing ones stay, because all members need
    /// the same.
    pub(super) fn make_passwords(&self, dir: &Path, node: &NewNode) -> anyhow::Result<()> {
        self.make_dir(dir)?;
        for (_, name) in PASSWORD_FILES {
            let file: PathBuf = dir.join(name);
            if file.try_exists()? {
                continue;
            }
            self.replace(&file, new_password()?.reveal())?;
        }
        self.make_witness_password(dir)?;
        let file = dir.join(AUTHORITY_FILE);
        if !file.try_exists()? {
            self.replace_authority(&file, &Authority::new(None, node.hosts())?)?;
        }
        Ok(())
    }

    /// Creates the password of the witnesses if it is missing. It is a hash of the store's password, so hosts that were
    /// given the other passwords agree on it.
    pub(super) fn make_witness_password(&self, dir: &Path) -> anyhow::Result<()> {
        let file = dir.join(WITNESS_PASSWORD_FILE);
        if file.try_exists()? {
            return Ok(());
        }
        let of_store = std::fs::read_to_string(dir.join("raft"))
            .with_context(|| format!("{} is missing: copy it from a database host first", file.display()))?;
        let of_store = Secret::new(of_store.trim_end_matches(['\r', '\n']).to_owned());
        self.replace(&file, matriarch_dcs::witness_password(&of_store).reveal())
    }

    /// Writes a private file, with a line break at its end.
    pub(super) fn replace(&self, file: &Path, text: &str) -> anyhow::Result<()> {
        let written =
            files::write(file, format!("{text}\n").as_bytes(), 0o600).and_then(|()| self.change_owner(file));
        written.with_context(|| format!("{} was not written", file.display()))
    }

    pub(super) fn replace_authority(&self, file: &Path, authority: &Authority) -> anyhow::Result<()> {
        Ok(write_authority(file, authority)?.iter().try_for_each(|file| self.change_owner(file))?)
    }
}
