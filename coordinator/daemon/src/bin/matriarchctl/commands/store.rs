//! `store`: shows and changes the members of the Raft store.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Subcommand;
use matriarch_config::{Address, NodeName};
use matriarch_dcs::{ClusterKeys, Dcs, StoreError, StoreMember};

use crate::cli::ForceArg;
use crate::cluster::settings::CtlSettings;
use crate::cluster::{ClusterAccess, STORE_TIMEOUT};
use crate::commands::store_backup;
use crate::output::prompt::{confirm, note, say};
use crate::output::{Cell, OutputFormat, OutputTable};

/// Maximum number of attempts to remove a member if the answers are lost.
const TRIES: usize = 3;

/// `store`.
#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Show the members of the embedded store
    Members {
        /// Output format
        #[arg(short, long, value_enum, default_value = "pretty")]
        format: OutputFormat,
    },
    /// Add a new member to the store; then start it with an empty raft.data_dir
    Add {
        /// Its raft.self_addr, HOST:PORT
        address: String,
    },
    /// Remove a member permanently
    Remove {
        /// Its address or id, as shown by store members
        member: String,
        /// Remove it even if the remaining reachable members do not form a quorum: the store may
        /// then refuse writes
        #[arg(long)]
        below_quorum: bool,
        #[command(flatten)]
        force: ForceArg,
    },
    /// Write the cluster's records to a file
    Dump {
        /// The file [default: standard output]
        file: Option<PathBuf>,
        /// Also close this store, because the paused cluster moves to another one: no node can lead
        /// here any more
        #[arg(long)]
        close: bool,
    },
    /// Replace the cluster's records in the store with those in a file from store dump; the cluster
    /// must have no leader
    Load {
        /// The file; - is standard input
        file: PathBuf,
        #[command(flatten)]
        force: ForceArg,
    },
    /// Replace the secret of the members: a removed host still knows the old one
    NewSecret,
}

/// Runs `store`.
///
/// # Errors
/// If another store is used, does not answer, or refuses.
pub async fn store(settings: &CtlSettings, verb: &StoreCommand) -> anyhow::Result<()> {
    match verb {
        StoreCommand::Dump { file, close } => {
            return store_backup::dump(settings, file.as_deref(), *close).await;
        }
        StoreCommand::Load { file, force } => return store_backup::load(settings, file, force.force).await,
        StoreCommand::NewSecret => return new_secret(settings).await,
        StoreCommand::Members { .. } | StoreCommand::Add { .. } | StoreCommand::Remove { .. } => {}
    }
    let store_config = &settings.store;
    if !store_config.is_embedded() {
        bail!(
            "the configuration names etcd at {}, whose members are changed with etcdctl: these commands are for the embedded \
             store (section raft)",
            store_config.place()
        );
    }
    // The store's members do not belong to a cluster, so any cluster name works.
    let keys = ClusterKeys::new(&settings.namespace, settings.scope.as_deref().unwrap_or_default());
    let dcs = Dcs::connect(store_config, keys, STORE_TIMEOUT).await?;
    let read_failed = || format!("the embedded store cannot be read at {}", store_config.place());
    let members = dcs.store_members().await.with_context(read_failed)?;
    match verb {
        StoreCommand::Members { format } => say(table(&members).write(*format, "\t")),
        StoreCommand::Add { address } => add(&dcs, &members, address).await,
        StoreCommand::Remove { member, below_quorum, force } => {
            let named = |known: &&StoreMember| &known.address == member || identity(known) == *member;
            // After the loss of a disk, two members have one address. The silent voter is the old one.
            let order = |known: &&StoreMember| (!known.votes, known.reachable);
            let Some(found) = members.iter().filter(named).min_by_key(order) else {
                bail!("{member} is not a member: matriarchctl store members shows all of them");
            };
            let question = format!(
                "Are you sure you want to remove {} from the embedded store permanently?",
                found.address
            );
            if !force.force && !confirm(&question)? {
                bail!("nothing was removed");
            }
            remove(&dcs, found, *below_quorum).await?;
            let is_replaced = members.iter().any(|other| {
                other.id != found.id && (other.name == found.name || other.address == found.address)
            });
            if let Some(name) =
                NodeName::new(&found.name).ok().filter(|_| !is_replaced && settings.scope.is_some())
                && let Err(error) = dcs.set_removed(&name, Some(&found.address)).await
            {
                note(format!(
                    "the cluster still expects {name} ({error}): run matriarchctl member remove {name}"
                ));
            }
            if members.iter().any(|other| other.id != found.id && other.address == found.address) {
                return say(format!(
                    "The old member at {} is removed. The new one at the same address stays",
                    found.address
                ));
            }
            say(format!(
                "{} is no longer a member. Stop it, and take it out of raft.partner_addrs everywhere. Its host still knows the \
                 password of the store and the secret of the members: if others may use that host, change raft.password (see The store in the manual), and then run matriarchctl store new-secret",
                found.address
            ))
        }
        StoreCommand::NewSecret | StoreCommand::Dump { .. } | StoreCommand::Load { .. } => Ok(()),
    }
}

/// `store new-secret`. The members use the new secret as soon as they see it.
async fn new_secret(settings: &CtlSettings) -> anyhow::Result<()> {
    let access = ClusterAccess::open(settings, None).await?;
    if access.view().await?.protection.secret.is_none() {
        bail!(
            "cluster {} has no secret yet: its members write one when they start, and nothing was changed",
            access.cluster()
        );
    }
    let secret = matriarch_api::identity::new_secret().context("the system provides no random numbers")?;
    access.store().replace_secret(&secret).await?;
    access.record("store new-secret").await;
    say(format!(
        "The members of {} have a new secret. The old one, in the file <data_dir>.secret of a removed host, no longer works",
        access.cluster()
    ))
}

async fn add(dcs: &Dcs, members: &[StoreMember], text: &str) -> anyhow::Result<()> {
    let address = Address::parse(text)
        .with_context(|| format!("{text:?} is not a host and port, such as 10.0.0.4:2222"))?;
    if members.iter().any(|member| member.address == address.to_string()) {
        note(format!(
            "{address} is already a member: one that lost its disk needs no permission to come back"
        ));
    }
    dcs.admit_store_member(&address).await?;
    for (name, _) in dcs.load().await?.removed.iter().filter(|(_, at)| **at == address.to_string()) {
        dcs.set_removed(name, None).await?;
    }
    say(format!(
        "{address} may join. Start it with an empty raft.data_dir and the current members as raft.partner_addrs; \
         it votes when it has caught up (matriarchctl store members)"
    ))?;
    for voter in members.iter().filter(|member| member.votes && !member.reachable) {
        note(format!(
            "{} is a voter that cannot be reached. A node that comes back at another address under the same name \
             replaces it automatically; otherwise, if it is gone for good, remove it: matriarchctl store remove {}",
            describe(voter),
            voter.address
        ));
    }
    Ok(())
}

/// Removes a member. If the answer is lost, for example because the Raft leader was removed, checks
/// if the member still exists.
pub async fn remove(dcs: &Dcs, member: &StoreMember, below_quorum: bool) -> anyhow::Result<()> {
    for _ in 0..TRIES {
        let lost = match dcs.remove_store_member(&member.id.to_string(), below_quorum).await {
            Err(StoreError::Unknown(lost)) => lost,
            reply => return Ok(reply?),
        };
        note(format!("no answer ({lost}): checking whether {} is still a member", member.address));
        if dcs.store_members().await?.iter().all(|one| one.id != member.id) {
            return Ok(());
        }
    }
    bail!(
        "the store has not answered {TRIES} times, and {} is still a member: see matriarchctl store members",
        member.address
    )
}

/// If a voter is unreachable for this time, `list` and `why` print a warning.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// Prints a warning for each voter that has been unreachable for long, because it still counts for
/// the quorum.
pub fn warn_about_silent_voters(members: &[StoreMember]) {
    let voters = members.iter().filter(|member| member.votes).count();
    for voter in members.iter().filter(|member| member.votes && member.silent >= WARN_AFTER) {
        note(crate::output::width::fit(&format!(
            "{} is a voter of the embedded store and has been silent for {}; {} of {voters} voters are needed. Start it, or if it is \
             gone for good: matriarchctl store remove {}",
            describe(voter),
            matriarch_dcs::format_duration(&Duration::from_secs(voter.silent.as_secs())),
            voters / 2 + 1,
            voter.address
        )));
    }
}

/// Returns a member's address, and its name if it has one.
fn describe(member: &StoreMember) -> String {
    match member.name.as_str() {
        "" => member.address.clone(),
        name => format!("{} ({name})", member.address),
    }
}

fn identity(member: &StoreMember) -> String {
    format!("{:x}", member.id)
}

fn table(members: &[StoreMember]) -> OutputTable {
    let row = |member: &StoreMember| {
        let role = match (member.leads, member.votes) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        let state = match (member.reachable, member.silent.as_secs()) {
            (true, _) => "reachable".to_owned(),
            (false, 0) => "not reachable".to_owned(),
            (false, seconds) => {
                format!("not reachable for {}", matriarch_dcs::format_duration(&Duration::from_secs(seconds)))
            }
        };
        [member.address.clone(), member.name.clone(), identity(member), role.to_owned(), state]
            .map(Cell::text)
            .to_vec()
    };
    OutputTable {
        title: "Embedded store".to_owned(),
        columns: ["Member", "Name", "Identity", "Role", "State"].map(str::to_owned).to_vec(),
        rows: members.iter().map(row).collect(),
        sparse: false,
    }
}
