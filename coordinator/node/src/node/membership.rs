//! Invites a new member, and ends this daemon when its member is removed.

use anyhow::{Context as _, bail, ensure};
use matriarch_api::command::CommandReply;
use matriarch_api::command::members::{INVITE, InviteCommand, JoinToken, NewMember};
use matriarch_api::sites::{SiteHost, SiteLayout};
use matriarch_config::{Address, NewAddress, NodeName, StoreConfig, WITNESS};
use matriarch_core::{RequestedAction, slot_name};
use matriarch_dcs::url::rest_address;
use matriarch_dcs::{ClusterView, Moment, StoreMember, Work};
use matriarch_member::settings::source::ConfigSource;
use matriarch_postgres::run_blocking;

use crate::jobs::JobContext;
use crate::node::Node;
use crate::store::StoreConnection;

/// The exit status of a removed member (`EX_CONFIG`). systemd does not restart the daemon after it.
pub const REMOVED: i32 = 78;

impl Node {
    /// Returns true if this member was removed, and the store no longer needs its vote.
    pub(crate) fn is_removed(&self) -> bool {
        let view = self.store.watched.borrow().view.clone().unwrap_or_default();
        let me = &self.config.settings.node.name;
        match &self.store.connection {
            // The record of its removal may never reach it.
            StoreConnection::Member(own) if own.is_removed() => true,
            StoreConnection::Member(_) => view.removed.get(me).is_some_and(String::is_empty),
            _ => view.removed.contains_key(me),
        }
    }

    /// Begins an ordinary shutdown if this member was removed.
    pub(crate) fn stop_if_removed(&mut self) {
        if self.requests.shutdown.is_none() && self.is_removed() {
            tracing::warn!(
                "this member was removed from the cluster, so the daemon stops: disable its service, or run matriarchctl member add"
            );
            self.begin_shutdown(RequestedAction::Stop);
        }
    }
}

/// `POST /matriarch/members`.
pub async fn invite(context: JobContext, source: ConfigSource, command: InviteCommand) -> CommandReply {
    match make_token(&context, source, command).await {
        Ok(token) => INVITE.reply(200, &token),
        Err(error) => CommandReply::text(409, format!("{error:#}")),
    }
}

async fn make_token(
    context: &JobContext,
    source: ConfigSource,
    command: InviteCommand,
) -> anyhow::Result<JoinToken> {
    let (member, view, node) = (command.member, context.dcs.load().await?, &context.settings.node);
    ensure!(
        node.matriarch.statefulset.is_none(),
        "the members are the pods of a StatefulSet: change members in the values of the chart"
    );
    let voters = match &node.store {
        Some(StoreConfig::Raft(_)) => context.dcs.store_members().await?,
        _ => Vec::new(),
    };
    ensure!(
        !member.name.starts_with(WITNESS),
        "this would give a witness all data and passwords: run matriarchctl store add instead, as in Add a witness in the manual"
    );
    let (own, new) = (&context.settings.server.address, Address { host: member.address.clone(), port: 0 });
    ensure!(
        own.is_loopback() || !new.is_loopback(),
        "the other members cannot reach {}: give the new host's address on their network",
        new.host
    );
    ensure!(
        !member.name.contains(char::is_whitespace),
        "{:?} contains a space: choose another name",
        member.name
    );
    let is_numeric = new.host.chars().all(|letter| letter.is_ascii_digit() || letter == '.');
    ensure!(
        !is_numeric || new.host.parse::<std::net::Ipv4Addr>().is_ok(),
        "{} is not an IP address: give the new host's address",
        new.host
    );
    check_unused(&member, &view, &voters)?;
    if let Some(StoreConfig::Raft(raft)) = &node.store {
        ensure!(
            new.is_loopback() || !raft.self_addr.as_ref().is_some_and(Address::is_loopback),
            "other hosts cannot reach the store of {}: set raft.self_addr to its address, and restart its daemon",
            node.name
        );
    }
    if let Some(open) = view
        .open_operation()
        .filter(|open| matches!(open.work, Work::Credentials(_) | Work::MemberRemoval(_)))
    {
        bail!("{open}: wait until it has finished");
    }
    if let Some(own) = node.site.as_ref().filter(|_| member.site.is_none()) {
        bail!("this cluster has sites, so name the new member's site, such as --site {own}");
    }
    let mut notes = site_warnings(&member, &view, &voters);
    let (name, voters) =
        (NodeName::new(&member.name)?, voters.into_iter().map(|one| one.address).collect::<Vec<_>>());
    let invitation = run_blocking(move || {
        Ok(source.invitation((&member.name, &member.address, member.site.as_deref()), &voters))
    })
    .await?;
    let invitation = invitation
        .map_err(|problems| anyhow::anyhow!("correct the file of {} first: {problems}", node.name))?;
    if let Some(address) = invitation.store_address.as_deref().and_then(Address::parse) {
        context.dcs.admit_store_member(&address).await?;
    }
    context.dcs.set_removed(&name, None).await?;
    let token = command
        .invitations
        .add(&invitation, &view, Moment::now())
        .context("the system provides no random numbers")?;
    if let Some(NewAddress::ConfigFile(file)) =
        context.settings.postgres.pgbouncer.as_ref().map(|section| &section.address)
    {
        notes.push(format!(
            "PgBouncer needs {} on each of its hosts before {name} leads",
            file.replace("{name}", name.as_str())
        ));
    }
    Ok(JoinToken { token: token.reveal().to_owned(), notes })
}

/// Returns the warnings about sites that the new member adds.
fn site_warnings(member: &NewMember, view: &ClusterView, voters: &[StoreMember]) -> Vec<String> {
    let mut layout = SiteLayout::of(view, voters);
    let before = layout.report().warnings;
    layout.members.push(SiteHost {
        name: member.name.clone(),
        site: member.site.clone(),
        ..SiteHost::default()
    });
    let added = layout.report().warnings.into_iter().filter(|warning| !before.contains(warning));
    added.map(|warning| format!("Warning: {warning}")).collect()
}

/// Fails if a member has this name or address, also one that is down. Names that share a slot count as equal.
fn check_unused(new: &NewMember, view: &ClusterView, voters: &[StoreMember]) -> anyhow::Result<()> {
    let listed = view.members.iter().map(|(name, member)| {
        (name.as_str(), member.api_url.as_deref().and_then(rest_address).map(|(host, _)| host))
    });
    let voting = voters
        .iter()
        .map(|one| (one.name.as_str(), Address::parse(&one.address).map(|address| address.host)));
    let is_removed = |slot: &str| view.removed.keys().any(|name| slot_name(name.as_str()) == slot);
    let missing =
        view.status.retain_slots.iter().filter(|slot| !is_removed(slot)).map(|slot| (slot.as_str(), None));
    for (name, host) in listed.chain(voting).chain(missing) {
        ensure!(
            slot_name(name) != slot_name(&new.name),
            "{name} is already a member: choose another name, or run matriarchctl member remove {name} first"
        );
        let owner = if name.is_empty() { "a witness" } else { name };
        ensure!(
            host.as_ref() != Some(&new.address) && name != new.address,
            "{} is already the address of {owner}: give the new host's address",
            new.address
        );
    }
    Ok(())
}
