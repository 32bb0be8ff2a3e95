//! `matriarch join`: fetches the invitation of this host, writes its configuration, and starts the service.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_api::tls::VerifyServer;
use matriarch_api::{get, invitations};
use matriarch_config::{AUTHORITY_FILE, Invitation, NODE_FILE, Secret};
use matriarch_member::settings;
use matriarch_node::keyring::authority::Authority;
use matriarch_os::program::Program;
use matriarch_postgres::parameters;
use rustix::fs::{Access, access};

use super::new_files::{FileOwner, PASSWORDS, directories, is_local};

/// Time limit for the answer of the member, and for systemd.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The arguments of `join`.
#[derive(clap::Args)]
pub struct JoinArgs {
    /// REST address of the member that made the token
    url: String,
    /// The token
    token: String,
    /// The configuration file to write
    #[arg(default_value = NODE_FILE)]
    configfile: PathBuf,
}

/// Joins the cluster. Only root starts the service.
///
/// # Errors
/// Why this host has not joined, and what to do.
pub async fn run(args: &JoinArgs) -> anyhow::Result<i32> {
    let file = std::path::absolute(&args.configfile)?;
    let dir = file.parent().context("name a file")?;
    // Check what can be checked before the token is used up.
    let owner = FileOwner::of(dir)?;
    access(dir, Access::WRITE_OK)
        .with_context(|| format!("{} cannot be written: use sudo", dir.display()))?;
    ensure!(
        !file.try_exists()?,
        "{} exists: start matriarch if an earlier join has written it, or move it away if this host was a member before",
        file.display()
    );
    let invitation = fetch(args).await?;
    let Invitation { name, host, .. } = &invitation;
    ensure!(
        is_local(host),
        "the token was for {name} at {host}, which is not an address of this host: run matriarchctl member add again"
    );
    owner.run(async || write_files(&invitation, (dir, &file), &owner))?;
    eprintln!("{} was written for {name}", file.display());

    let unit = super::service_of(&file);
    let start = unit.as_ref().map_or_else(
        || format!("matriarch {}", file.display()),
        |unit| format!("sudo systemctl enable --now {unit}"),
    );
    owner.run(async || check_host(&file).await).map_err(|error| anyhow!("{error:#}; then run: {start}"))?;
    match unit.filter(|_| rustix::process::geteuid().is_root()) {
        Some(unit) => {
            Program::systemctl().args(["enable", "--now", "--no-block", &unit]).succeed(TIMEOUT).await?;
            eprintln!("{name} is starting, and will copy the data: matriarchctl list shows the progress");
        }
        None => eprintln!("next: {start}"),
    }
    Ok(0)
}

/// Writes the configuration `file`, and the passwords beside it in `dir`.
fn write_files(
    invitation: &Invitation,
    (dir, file): (&Path, &Path),
    owner: &FileOwner,
) -> anyhow::Result<()> {
    // Another cluster of this host may use the usual folder.
    let passwords = Some(dir.join(PASSWORDS))
        .filter(|dir| !dir.exists())
        .unwrap_or_else(|| file.with_extension(PASSWORDS));
    let (data_dir, own_dir) = directories(Some(file), &invitation.name);
    let size = super::host_size::measure(&data_dir, invitation.bin_dir(), None, 1)?;
    let (text, secrets) = invitation.files(&passwords, &data_dir, own_dir.as_deref(), &size);
    own_dir.iter().chain([&passwords]).try_for_each(|dir| owner.make_dir(dir))?;
    secrets.iter().try_for_each(|(file, password)| owner.replace(file, password.reveal()))?;
    if let Some(authority) = &invitation.authority {
        owner.replace_authority(&passwords.join(AUTHORITY_FILE), &Authority::read(authority)?)?;
    }
    owner.make(file, &text).with_context(|| format!("{} was not written", file.display()))
}

async fn fetch(args: &JoinArgs) -> anyhow::Result<Invitation> {
    // This host does not know the authority yet. Only the member that made the token can encrypt with it.
    let mut settings = ClientSettings::default();
    settings.tls.verify = VerifyServer::Nothing;
    let token = Secret::new(args.token.clone());
    let url =
        format!("{}{}?id={}", args.url.trim_end_matches('/'), get::JOIN.route.path, invitations::id(&token));
    let answer = RestClient::new(&settings)?.ask("GET", &url, None, TIMEOUT).await?;
    ensure!(answer.code != 404, "{}", answer.text().escape_debug());
    invitations::open(&token, &answer.text())
        .with_context(|| format!("{} did not make this token: check the address", args.url))
}

/// Checks for what the leader's host has and this one lacks, and for remains of an earlier membership.
async fn check_host(file: &Path) -> anyhow::Result<()> {
    let (problems, node) = matriarch_config::examine(Some(file), matriarch_config::process_environment());
    let node = node.filter(|_| !problems.any_error()).with_context(|| problems.to_string())?;
    parameters::installed_version(&settings::paths(&node)).await?;
    if let Some((_, address)) = settings::ports_in_use(&node).first() {
        anyhow::bail!(
            "{address} is in use: stop that program, or remove Debian's empty cluster with pg_dropcluster --stop"
        );
    }
    if let Some(matriarch_config::StoreConfig::Raft(raft)) = &node.store {
        let is_used = raft.data_dir.read_dir().is_ok_and(|mut files| files.next().is_some());
        ensure!(!is_used, "{} is left from an earlier membership: move it away", raft.data_dir.display());
    }
    Ok(())
}
