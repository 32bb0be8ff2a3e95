//! `matriarch container`: checks the volume, writes the configuration from the environment, and runs the daemon. The
//! file is written at each start, so `matriarchctl` and `doctor` find it as on a host.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_config::{AUTHORITY_FILE, NODE_FILE, NewNode, PASSWORD_FILES, PORTS, Secret, read_password};
use matriarch_member::settings::programs::usual_directories;
use matriarch_node::keyring::authority::Authority;
use matriarch_postgres::{Paths, files};
use matriarch_services::backup::RestoreFromArgs;
use matriarch_services::kubernetes::{
    VOTERS, {self},
};
use serde_json::{Value, json};

use super::generate_config::{
    DEFAULT_SCOPE, NewMember, database_members, member, own_host, own_user, prepare_restore,
};
use super::new_files::{FileOwner, directories};

/// Where the password files are mounted.
const SECRETS: &str = "/run/secrets/matriarch";
/// Where the settings of the cluster may be mounted.
const SETTINGS_FILE: &str = "/etc/matriarch-settings/settings.yml";
/// The users that the image has besides those of `/etc/passwd` (`libnss-extrausers`).
const MORE_USERS: &str = "/etc/matriarch/passwd";

/// How long a pod outlives its daemon. After a switchover, its pool passes clients on to the new leader until the
/// Service has followed.
const SERVICE_DELAY: Duration = Duration::from_secs(3);

/// Timeout for the health check of another member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The options of `container`.
#[derive(Debug, clap::Args)]
pub struct ContainerArgs {
    /// All members, such as n1=host1,n2=host2,n3=host3
    #[arg(long, env = "MATRIARCH_MEMBERS", value_delimiter = ',', value_name = "NAME=ADDRESS", value_parser = member)]
    members: Vec<NewMember>,
    /// In place of --members: the StatefulSet of this pod
    #[arg(long, env = "MATRIARCH_STATEFULSET", value_name = "NAME", conflicts_with = "members")]
    statefulset: Option<String>,
    #[command(flatten)]
    restore: RestoreFromArgs,
}

/// Returns the exit status of the daemon.
///
/// # Errors
/// In one sentence with advice, before any data are changed.
pub async fn run(args: &ContainerArgs) -> anyhow::Result<i32> {
    ensure!(
        !rustix::process::geteuid().is_root(),
        "Postgres does not run as root: start the container as the user of the image"
    );
    let (file, mut node) = (Path::new(NODE_FILE), new_node(args)?);
    let paths = Paths::new(node.data_dir.clone());
    claim_volume(&paths, &format!("{} of the cluster {} at {}", node.name, node.scope, node.host))?;
    files::remove_group_access(&paths)
        .context("the permissions in the volume cannot be corrected: let this user own it")?;

    let version = std::fs::read_to_string(paths.data_dir.join("PG_VERSION")).ok();
    let (user, passwords) = (user_name()?, paths.beside(".passwords"));
    copy_passwords(args, &passwords, version.is_none()).await?;
    node.passwords = Some(passwords);
    // An image has two versions for a major upgrade. Until then, a new member needs the older one.
    let majors =
        version.iter().map(|text| text.trim().to_owned()).chain((13..100).map(|major| major.to_string()));
    node.bin_dir =
        majors.flat_map(|major| usual_directories(&major)).find(|dir| dir.join("postgres").is_file());
    let owner = FileOwner::of(&file.with_file_name(""))?;
    if version.is_none() && args.restore.restore_from.is_some() && !cluster_runs(&node).await {
        prepare_restore(file, &owner, &args.restore, &mut node).await?;
    }
    node.size = Some(super::host_size::measure(&node.data_dir, node.bin_dir.clone(), None, 1)?);
    // The first leader's authority becomes that of the cluster.
    owner.replace_authority(&file.with_file_name(AUTHORITY_FILE), &Authority::new(None, node.hosts())?)?;
    let text = node.write_for_container(&user, matriarch_config::process_environment());
    owner.replace(file, &text.map_err(|problem| anyhow::anyhow!("{problem}"))?)?;

    // The daemon reads the causes of failures from Postgres's log, so that stays a file.
    let mut tail = tokio::process::Command::new("tail");
    tail.args(["-n0", "-F"]).arg(&paths.log).stderr(std::process::Stdio::null());
    let _tail = tail.kill_on_drop(true).spawn().context("starting tail for the log of Postgres")?;
    let code = crate::startup::run(Some(file)).await?;
    if code == 0 && args.statefulset.is_some() && node.has_pool {
        tokio::time::sleep(SERVICE_DELAY).await;
    }
    Ok(code)
}

/// True if another member serves clients. A new member then copies that one, and the backups may be gone by now.
async fn cluster_runs(node: &NewNode) -> bool {
    let ([(_, port), ..], Ok(client)) = (PORTS, RestClient::new(&ClientSettings::default())) else {
        return false;
    };
    for host in &node.others {
        let answer =
            client.ask("GET", &format!("http://{host}:{port}/read-only"), None, ANSWER_TIMEOUT).await;
        if answer.is_ok_and(|answer| answer.code == 200) {
            return true;
        }
    }
    false
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn new_node(args: &ContainerArgs) -> anyhow::Result<NewNode> {
    let (file, host_name) =
        (Path::new(NODE_FILE), rustix::system::uname().nodename().to_string_lossy().into_owned());
    let name = variable("PATRONI_NAME").unwrap_or_else(|| host_name.split('.').take(1).collect());
    let (host, voters, names): (_, Vec<_>, Vec<_>) = match &args.statefulset {
        Some(set) => {
            kubernetes::ordinal(set, &name)
                .with_context(|| format!("{name} is not a pod of {set}: correct MATRIARCH_STATEFULSET"))?;
            let (namespace, domain) = (kubernetes::namespace()?, kubernetes::domain(set)?);
            let host = |pod: &str| format!("{pod}.{domain}");
            let domains = ["", ".svc", ".svc.cluster.local"].map(|end| format!(".{namespace}{end}"));
            let services = domains.into_iter().chain([String::new()]);
            let services =
                services.flat_map(|end| ["primary", "replicas"].map(|role| format!("{set}-{role}{end}")));
            (
                host(&name),
                (0..VOTERS).map(|number| host(&format!("{set}-{number}"))).collect(),
                services.chain([host(&name)]).collect(),
            )
        }
        None => {
            let own = args.members.iter().find(|member| member.name == name).with_context(|| {
                format!("MATRIARCH_MEMBERS does not name {name}: set it to NAME=ADDRESS,... and PATRONI_NAME to one of the names")
            })?;
            (own.host.clone(), args.members.iter().map(|member| member.host.clone()).collect(), Vec::new())
        }
    };
    let changes = json!({
        "matriarch": {
            "statefulset": args.statefulset,
            "password_dir": SECRETS,
            "settings_file": Path::new(SETTINGS_FILE).exists().then_some(SETTINGS_FILE),
            "tls": {"authority_file": file.with_file_name(AUTHORITY_FILE), "names": names},
        },
        // Postgres dies of SIGBUS if the host has huge pages that the container may not use.
        "bootstrap": {"dcs": {"postgresql": {"parameters": {"huge_pages": "off"}}}},
    });
    let mut changes: serde_json::Map<String, Value> = serde_json::from_value(changes)?;
    if args.statefulset.is_some() {
        // A failover must not need DNS, because its pods may be lost with the leader's node.
        let ((_, ip), [(_, rest), (_, postgres), _]) = (own_host(), PORTS);
        changes.insert("restapi".into(), json!({"connect_address": format!("{ip}:{rest}")}));
        changes.insert("postgresql".into(), json!({"connect_address": format!("{ip}:{postgres}")}));
    }
    if !voters.contains(&host) {
        // A pod that was scaled down has missed the changes of the passwords, and only a member can fetch them.
        let mounted = read_password(&Path::new(SECRETS).join("raft")).ok();
        let mounted = mounted.as_ref().map(Secret::reveal);
        let client = json!({"self_addr": null, "bind_addr": null, "data_dir": null, "old_password": mounted});
        changes.insert("raft".into(), client);
    } else if args.statefulset.is_some() {
        // A leader that is scaled down must not hand over to a pod that goes too.
        changes.insert("tags".into(), json!({"failover_priority": 2}));
    }
    let data_dir = variable("PATRONI_POSTGRESQL_DATA_DIR").map(PathBuf::from);
    Ok(NewNode {
        scope: variable("PATRONI_SCOPE")
            .or(args.statefulset.clone())
            .unwrap_or_else(|| DEFAULT_SCOPE.to_owned()),
        database_members: match &args.statefulset {
            Some(set) => (0..VOTERS).map(|number| format!("{set}-{number}")).collect(),
            None => database_members(&args.members),
        },
        others: voters.into_iter().filter(|other| *other != host).collect(),
        data_dir: data_dir.unwrap_or_else(|| directories(Some(file), &name).0),
        site: args.members.iter().find(|member| member.name == name).and_then(|member| member.site.clone()),
        name,
        host,
        bin_dir: None,
        own_dir: None,
        passwords: None,
        peer: true,
        restored: None,
        changes: Some(changes.into()),
        is_witness: false,
        size: None,
        has_pool: matriarch_services::pgbouncer::program().is_some(),
    })
}

/// Returns the name of the user that the container runs as. Postgres needs one, so an ID without a name gets one.
fn user_name() -> anyhow::Result<String> {
    let id = rustix::process::geteuid().as_raw();
    if own_user().is_none() {
        // The check below says what to do if this has no effect.
        let _ = std::fs::write(MORE_USERS, format!("postgres:x:{id}:{id}::/var/lib/postgresql:/bin/bash\n"));
    }
    own_user().with_context(|| {
        format!(
            "the user ID {id} has no name, which Postgres needs: use an ID from 500, or add it to /etc/passwd"
        )
    })
}

/// Copies the mounted passwords into the volume of a new member. A member with data keeps those that work, and the
/// leader changes them when the mounted ones change. A password may be one of Patroni's variables instead.
async fn copy_passwords(args: &ContainerArgs, dir: &Path, is_new: bool) -> anyhow::Result<()> {
    let (owner, mut missing) = (FileOwner::default(), Vec::new());
    owner.make_dir(dir)?;
    for (_, name) in PASSWORD_FILES {
        let (file, mounted) = (dir.join(name), Path::new(SECRETS).join(name));
        if variable(&format!("PATRONI_{}_PASSWORD", name.to_uppercase())).is_some() {
            continue;
        }
        if !is_new && file.try_exists()? {
            // Kubernetes may have given the group access to all files of the volume.
            std::fs::set_permissions(&file, Permissions::from_mode(0o600))?;
            continue;
        }
        match read_password(&mounted) {
            Ok(password) => owner.replace(&file, password.reveal())?,
            Err(error) if error.kind() == ErrorKind::NotFound => missing.push(name),
            Err(error) => bail!("{} {error}: put only the password in it", mounted.display()),
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let names = missing.join(", ");
    let Some(set) = &args.statefulset else {
        bail!(
            "passwords are missing ({names}): mount files with these names in {SECRETS}, or set variables such as \
             PATRONI_RAFT_PASSWORD"
        );
    };
    let passwords = kubernetes::secrets::first_passwords(set).await.map_err(|error| {
        anyhow::anyhow!("passwords are missing ({names}): create the Secret {set} ({})", error.root_cause())
    })?;
    for name in missing {
        let password =
            passwords.get(name).with_context(|| format!("{name} in the Secret {set} is not text"))?;
        owner.replace(
            &dir.join(name),
            matriarch_config::parse_password(password)
                .map_err(|why| anyhow::anyhow!("{name} in the Secret {set} {why}"))?
                .reveal(),
        )?;
    }
    Ok(())
}

/// Writes the member into a new volume, and refuses that of another member. The daemon would notice it too, but only
/// with the store, whose log is in the same volume.
fn claim_volume(paths: &Paths, me: &str) -> anyhow::Result<()> {
    let (file, volume) = (paths.beside(".owner"), paths.data_dir.with_file_name(""));
    let writable = std::fs::create_dir_all(&volume)
        .and_then(|()| Ok(rustix::fs::access(&volume, rustix::fs::Access::WRITE_OK)?));
    writable.map_err(|error| {
        anyhow::anyhow!(
            "the volume {} is not writable ({}): mount it read-write, and let the user {} own it",
            volume.display(),
            error.kind(),
            rustix::process::geteuid().as_raw()
        )
    })?;
    match std::fs::read_to_string(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            files::write(&file, me.as_bytes(), 0o600).with_context(|| format!("writing {}", file.display()))
        }
        found => {
            let owner = found.with_context(|| format!("reading {}", file.display()))?;
            let owner = owner.trim();
            ensure!(
                owner == me,
                "the volume belongs to {owner}, and this is {me}: mount its own volume or an empty one"
            );
            Ok(())
        }
    }
}
