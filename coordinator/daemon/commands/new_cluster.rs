//! `--generate-config` for a new cluster: writes a configuration that can be used at once, and its
//! password files.

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write as _;
use std::net::{TcpListener, ToSocketAddrs as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use config::{NewNode, PASSWORD_FILES};

use super::generate_config::{bin_dir, own_host, own_user};
use crate::postgres::files;

/// The name of the cluster if `--scope` is not given.
const DEFAULT_SCOPE: &str = "main";
/// The directory of the password files, next to the configuration.
const PASSWORDS: &str = "passwords";
/// The home directories of the user `postgres` on Debian and Red Hat.
const HOMES: [&str; 2] = ["/var/lib/postgresql", "/var/lib/pgsql"];

/// The command line options for a new cluster.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct NewClusterArgs {
    /// With --generate-config: all members of a new cluster, also this one, such as
    /// n1=10.0.0.1,n2=10.0.0.2,n3=10.0.0.3
    #[arg(long, requires = "generate_config", conflicts_with = "dsn", value_delimiter = ',', value_name = "NAME=ADDRESS", value_parser = member)]
    members: Vec<NewMember>,
    /// With --members: the name of this node [default: the member that has an address of this host]
    #[arg(long, requires = "members")]
    name: Option<String>,
    /// With --members: the name of the cluster [default: main]
    #[arg(long, requires = "members")]
    scope: Option<String>,
}

impl NewClusterArgs {
    /// Returns true if the options ask for a new cluster.
    pub fn is_new(&self) -> bool {
        !self.members.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct NewMember {
    name: String,
    host: String,
}

fn member(text: &str) -> Result<NewMember, String> {
    let found = config::named_address(text).map(|(name, host)| NewMember { name, host });
    found.ok_or_else(|| "write the name and the address without a port, such as n1=10.0.0.1".to_owned())
}

/// Writes the configuration of this node. Without a file it is printed, without passwords.
pub fn write(file: Option<&Path>, options: &NewClusterArgs) -> anyhow::Result<i32> {
    for (index, member) in options.members.iter().enumerate() {
        let is_duplicate = |other: &NewMember| other.name == member.name || other.host == member.host;
        anyhow::ensure!(
            !options.members.iter().take(index).any(is_duplicate),
            "--members has the name or the address of {}={} twice: each member needs its own",
            member.name,
            member.host
        );
    }
    let own = own_member(options)?;
    let others: Vec<&NewMember> = options.members.iter().filter(|member| **member != own).collect();
    let file = file.map(std::path::absolute).transpose()?;
    let dir = file.as_deref().and_then(Path::parent);
    // A file outside /etc is for a test cluster. Then everything is in one directory.
    let own_dir = dir.filter(|dir| !dir.starts_with("/etc")).map(|dir| dir.join(&own.name));
    // Each cluster of a host has its own file, such as /etc/matriarch/orders.yml.
    let cluster = file.as_deref().and_then(Path::file_stem).unwrap_or("matriarch".as_ref());
    let home = HOMES.into_iter().find(|home| Path::new(home).is_dir()).unwrap_or(HOMES[0]);
    let node = NewNode {
        scope: options.scope.clone().unwrap_or_else(|| DEFAULT_SCOPE.to_owned()),
        name: own.name.clone(),
        host: own.host,
        others: others.iter().map(|member| member.host.clone()).collect(),
        bin_dir: bin_dir(),
        data_dir: own_dir.as_ref().map_or_else(|| Path::new(home).join(cluster), |dir| dir.join("data")),
        own_dir: own_dir.clone(),
        passwords: dir.map(|dir| dir.join(PASSWORDS)),
        peer: own_dir.is_none() || own_user().as_deref() == Some("postgres"),
    };
    let text = node.write(config::process_environment()).map_err(|problem| anyhow::anyhow!("{problem}"))?;
    let (Some(file), Some(dir)) = (&file, dir) else {
        std::io::stdout().write_all(text.as_bytes())?;
        return Ok(0);
    };
    let owner = FileOwner::of(dir)?;
    if let Some(own_dir) = &own_dir {
        owner.make_dir(own_dir)?;
    }
    owner.make_passwords(&dir.join(PASSWORDS))?;
    owner.make(file, &text).with_context(|| format!("{} is not written, name a new file", file.display()))?;
    eprintln!("{} is written, for {} of the cluster {}", file.display(), node.name, node.scope);
    if others.iter().any(|member| !is_local(&member.host)) {
        let names: Vec<&str> = others.iter().map(|member| member.name.as_str()).collect();
        eprintln!(
            "on {}: copy {} there first, then run the same command",
            names.join(" and "),
            dir.join(PASSWORDS).display()
        );
    }
    if others.len() == 1 {
        eprintln!(
            "with two members there is no failover if a host dies: add a witness (the page Which store)"
        );
    }
    eprintln!("next: matriarch doctor {}", file.display());
    Ok(0)
}

/// The member that is this host.
fn own_member(options: &NewClusterArgs) -> anyhow::Result<NewMember> {
    let members = &options.members;
    let names = || members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
    if let Some(name) = &options.name {
        let named = members.iter().find(|member| member.name == *name);
        return named.cloned().with_context(|| format!("--name {name} is none of --members: {}", names()));
    }
    if members.is_empty() {
        let (name, host) = own_host();
        return Ok(NewMember { name, host });
    }
    let here: Vec<&NewMember> = members.iter().filter(|member| is_local(&member.host)).collect();
    match here.as_slice() {
        [one] => Ok((*one).clone()),
        [] => bail!(
            "this host has none of the addresses of --members: check them, or add --name with one of {}",
            names()
        ),
        _ => bail!("this host has several of the addresses of --members: add --name with one of {}", names()),
    }
}

/// Returns true if a program on this host can listen on the address.
fn is_local(host: &str) -> bool {
    let addresses = format!("{host}:0").to_socket_addrs();
    addresses.is_ok_and(|mut addresses| addresses.any(|address| TcpListener::bind(address).is_ok()))
}

/// Creates private files. As root they get the owner of the directory, because the daemon does not
/// run as root.
struct FileOwner {
    ids: Option<(u32, u32)>,
}

impl FileOwner {
    fn of(dir: &Path) -> anyhow::Result<Self> {
        let found = dir.metadata().with_context(|| format!("{} cannot be used", dir.display()))?;
        let is_root = rustix::process::geteuid().is_root();
        Ok(Self { ids: is_root.then(|| (found.uid(), found.gid())) })
    }

    fn change_owner(&self, path: &Path) -> std::io::Result<()> {
        self.ids.map_or(Ok(()), |(user, group)| chown(path, Some(user), Some(group)))
    }

    fn make_dir(&self, dir: &Path) -> anyhow::Result<()> {
        let made = match DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => return Ok(()),
            made => made.and_then(|()| self.change_owner(dir)),
        };
        made.with_context(|| format!("{} cannot be created", dir.display()))
    }

    fn make(&self, file: &Path, text: &str) -> std::io::Result<()> {
        let mut new = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
        new.write_all(text.as_bytes())?;
        new.sync_all()?;
        self.change_owner(file)
    }

    /// Creates the missing password files. Existing ones stay, because all members need the same
    /// passwords.
    fn make_passwords(&self, dir: &Path) -> anyhow::Result<()> {
        self.make_dir(dir)?;
        for (_, name) in PASSWORD_FILES {
            let file: PathBuf = dir.join(name);
            if file.try_exists()? {
                continue;
            }
            let random =
                api::identity::random().context("the system gives no random numbers for passwords")?;
            let written = files::write(&file, format!("{random:032x}\n").as_bytes(), 0o600);
            written
                .and_then(|()| self.change_owner(&file))
                .with_context(|| format!("{} is not written", file.display()))?;
        }
        Ok(())
    }
}
