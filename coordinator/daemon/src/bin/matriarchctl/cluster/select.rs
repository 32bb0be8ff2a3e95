//! Selects the members for a command by name or role, and asks for confirmation.

use anyhow::bail;
use matriarch_dcs::MemberRole;

use crate::cli::RoleArg;
use crate::cluster::members::{ListedMember, MemberList};
use crate::output::prompt::{self, note};

/// Returns all members with `role`, sorted by name.
#[must_use]
pub fn with_role(member_list: &MemberList, role: RoleArg) -> Vec<&ListedMember> {
    let leader = member_list.leader();
    match role {
        RoleArg::Any => member_list.members.iter().collect(),
        RoleArg::Replica | RoleArg::Standby => {
            member_list.members.iter().filter(|member| !member.is_leader()).collect()
        }
        RoleArg::Leader => leader.into_iter().collect(),
        RoleArg::Primary => {
            leader.into_iter().filter(|leader| leader.role != MemberRole::StandbyLeader).collect()
        }
        RoleArg::StandbyLeader => {
            leader.into_iter().filter(|leader| leader.role == MemberRole::StandbyLeader).collect()
        }
    }
}

/// Returns one member: by name, or the first with the role. The default is the leader.
///
/// # Errors
/// If there is no such member.
pub fn one<'a>(
    member_list: &'a MemberList,
    cluster: &str,
    role: Option<RoleArg>,
    name: Option<&str>,
) -> anyhow::Result<&'a ListedMember> {
    let found = match name {
        Some(name) => member_list.member(name),
        None => with_role(member_list, role.unwrap_or(RoleArg::Leader)).into_iter().next(),
    };
    match (found, name) {
        (Some(found), _) => Ok(found),
        (None, Some(name)) => {
            bail!("Can not find a suitable member: {}", unknown(member_list, cluster, name))
        }
        (None, None) if role.is_none() => {
            bail!(
                "Can not find a suitable member: cluster {cluster} has no leader now; choose one with --member"
            )
        }
        (None, None) => bail!(
            "Can not find a suitable member: no member of cluster {cluster} has this role; see matriarchctl list"
        ),
    }
}

/// Returns the members in `names` that have `role`, or all with this role if `names` is empty.
/// Prints a message for each member that is left out.
///
/// # Errors
/// If no member is left, or a name is unknown.
pub fn named<'a>(
    member_list: &'a MemberList,
    cluster: &str,
    names: &[String],
    role: RoleArg,
) -> anyhow::Result<Vec<&'a ListedMember>> {
    if member_list.members.is_empty() {
        bail!("cluster {cluster} has no members in this store: check its name, and the store's address");
    }
    let matching = with_role(member_list, role);
    if let Some(unknown_name) = names.iter().find(|name| member_list.member(name).is_none()) {
        bail!("{}", unknown(member_list, cluster, unknown_name));
    }
    if names.is_empty() && matching.is_empty() {
        bail!("{cluster} cluster doesn't have any members with this role; see matriarchctl list");
    }
    if names.is_empty() {
        return Ok(matching);
    }
    let named = member_list.members.iter().filter(|member| names.contains(&member.name));
    let (selected, others): (Vec<&ListedMember>, Vec<&ListedMember>) =
        named.partition(|member| matching.contains(member));
    for ListedMember { name, role, .. } in others {
        note(format!("{name} does not have the requested role, it is {role}: left out"));
    }
    if selected.is_empty() && role == RoleArg::Replica {
        bail!("none of the named members is a standby, so nothing was changed; see matriarchctl list");
    }
    if selected.is_empty() {
        bail!("none of the named members has this role, so nothing was changed; see matriarchctl list");
    }
    Ok(selected)
}

/// Asks the user to confirm `action` for `members`. With `force`, does not ask.
///
/// # Errors
/// If the user does not confirm.
pub fn confirm(members: &[&ListedMember], force: bool, action: &str) -> anyhow::Result<()> {
    let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    let question = format!("Are you sure you want to {action} members {}?", names.join(", "));
    if force || prompt::confirm(&question)? {
        return Ok(());
    }
    bail!("Aborted {action}: nothing was done");
}

/// Returns the REST URL of a member.
///
/// # Errors
/// If the member has not published one.
pub fn api_url(member: &ListedMember) -> anyhow::Result<&str> {
    match &member.api_url {
        Some(url) => Ok(url),
        None => bail!("{} publishes no api_url: look at its log, it has not finished starting", member.name),
    }
}

/// Returns the error message for an unknown member name.
#[must_use]
pub fn unknown(member_list: &MemberList, cluster: &str, name: &str) -> String {
    let names: Vec<&str> = member_list.members.iter().map(|member| member.name.as_str()).collect();
    if names.is_empty() {
        return format!(
            "{name} is not a member of cluster {cluster}, which has no members: check the name of the cluster"
        );
    }
    format!("{name} is not a member of cluster {cluster}; its members are {}", names.join(", "))
}
