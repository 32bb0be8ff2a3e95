//! `member add` and `member remove`.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Subcommand;
use matriarch_api::command::members::{INVITE, JoinToken, NewMember};
use matriarch_api::command::operation::{OperationRequest, OperationState};
use matriarch_api::invitations;
use matriarch_config::{NodeName, WITNESS};
use matriarch_dcs::StoreMember;
use serde_json::json;

use crate::cli::ForceArg;
use crate::cluster::settings::CtlSettings;
use crate::cluster::{ClusterAccess, select};
use crate::commands::{credentials, list, operation};
use crate::output::prompt::{confirm, note, say};
use crate::output::report;

/// Timeout of the leader.
const TIMEOUT: Duration = Duration::from_secs(20);
const NO_LEADER: &str = "the cluster has no leader, so nothing was changed: see matriarchctl why";

/// The commands below `member`.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// Print the command that a new host runs to join the cluster
    Add {
        /// The name of the new member
        name: String,
        /// Its host name or address, without a port
        address: String,
        /// Its site, if the cluster has sites
        #[arg(long)]
        site: Option<String>,
    },
    /// Stop a member, remove it from the cluster, and change the shared passwords; its data directory stays
    Remove {
        /// The member
        name: String,
        #[command(flatten)]
        force: ForceArg,
    },
}

/// Runs `member`.
///
/// # Errors
/// Why it was refused, or how far it has come.
pub async fn member(settings: &CtlSettings, command: &MemberCommand) -> anyhow::Result<()> {
    let access = ClusterAccess::open(settings, None).await?;
    match command {
        MemberCommand::Add { name, address, site } => {
            add(&access, NewMember { name: name.clone(), address: address.clone(), site: site.clone() }).await
        }
        MemberCommand::Remove { name, force } => remove(&access, &NodeName::new(name)?, force.force).await,
    }
}

async fn add(access: &ClusterAccess, new: NewMember) -> anyhow::Result<()> {
    let seen = access.read_state().await?;
    let leader = seen.member_list.leader().context(NO_LEADER)?;
    let JoinToken { token, notes } =
        access.send(leader, &INVITE, &new, TIMEOUT).await?.unless_refused()?.document()?;
    let url = matriarch_dcs::url::origin(select::api_url(leader)?);
    // Both words come from the leader, and go into a shell of another host.
    let words = [&url, &token].map(|word| matriarch_config::quoting::shell_word(word)).join(" ");
    let (command, minutes) = (format!("sudo matriarch join {words}"), invitations::LIFETIME.as_secs() / 60);
    note(format!(
        "Install Postgres and matriarch on {}, and run this there. It works once, within {minutes} minutes:",
        new.address
    ));
    report::result(|| json!({"command": command, "url": url, "token": token}), &command)?;
    note(format!(
        "Connection strings that list the hosts need {} too before {} leads",
        new.address, new.name
    ));
    notes.iter().for_each(note);
    Ok(())
}

/// The members finish the removal, even if this command ends.
async fn remove(access: &ClusterAccess, name: &NodeName, force: bool) -> anyhow::Result<()> {
    let read = async || {
        let view = access.view().await?;
        let voters =
            if access.section() == "raft" { access.store().store_members().await? } else { Vec::new() };
        check_majority(name, &voters)?;
        anyhow::Ok((view, voters))
    };
    let (view, voters) = read().await?;
    let (is_own, listed) =
        (|voter: &&StoreMember| voter.name == name.as_str(), access.read_state().await?.member_list);
    let is_known = view.members.contains_key(name)
        || voters.iter().any(|voter| is_own(&voter))
        || list::absent_members(access, &listed, &["missing", "former"]).await.contains(&name.to_string());
    ensure!(
        is_known || !name.as_str().starts_with(WITNESS),
        "a witness is only a member of the store: run matriarchctl store remove with its address"
    );
    ensure!(is_known, "{}", select::unknown(&listed, access.cluster(), name.as_str()));
    if voters.iter().filter(|voter| voter.votes && !is_own(voter)).count() == 2 {
        note(
            "Two voters will be left, so there will be no failover if a host dies: add a member or a witness",
        );
    }
    let question = format!(
        "Stop {name}, remove it from the cluster {}, and change the members' passwords?",
        access.cluster()
    );
    if !force && !confirm(&question)? {
        bail!("nothing was changed");
    }
    // The question may have been open for long.
    read().await?;
    let seen = access.read_state().await?;
    let begun =
        operation::begin(access, &seen, &OperationRequest::MemberRemoval { member: name.clone() }).await?;
    let ended = operation::watch_removal(access, &seen, begun).await?;
    let gone = format!("{name} is no longer a member. On its host, run systemctl disable --now matriarch");
    let text = &ended.text;
    match (ended.state == OperationState::Done, ended.kind == "member_removal") {
        (false, true) => bail!("{text}"),
        (false, false) => bail!(
            "{gone}. That host may still know the passwords, so run matriarchctl new-passwords on a member: {text}"
        ),
        (true, true) => say(format!("Success: {text}. {gone}")),
        (true, false) => {
            credentials::note_kept_store_password(voters.iter().filter(|voter| !is_own(voter)));
            if seen.modes.standby_cluster {
                note(
                    "The roles of Postgres keep their passwords: change those in the cluster that takes writes",
                );
            }
            say(format!(
                "Success: {gone}. The members have new passwords: copy them to other programs that use them. That \
                 host keeps its data and the certificate authority: see Remove a node in the manual"
            ))
        }
    }
}

/// Fails if the embedded store would lose its majority.
fn check_majority(name: &NodeName, members: &[StoreMember]) -> anyhow::Result<()> {
    let others = || members.iter().filter(|member| member.votes && member.name != name.as_str());
    let (all, running) = (others().count(), others().filter(|voter| voter.reachable).count());
    ensure!(
        members.is_empty() || running > all / 2,
        "without {name}, only {running} of {all} voters of the store would be running, which is not a majority: start \
         or add a member first"
    );
    Ok(())
}
