//! `pair-cluster` makes a cluster and its standby cluster partners. With `switchover --to-cluster` they change places:
//! this command begins that, and the two leaders finish it (docs/src/design.md#partner-cluster).

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use http::Method;
use matriarch_config::{ClusterConfig, Follower, FollowerState, PermanentSlot};
use matriarch_dcs::{Lsn, Moment, PeerAnswer, PostgresRole};
use serde_json::{Value, json};

use crate::cli::{ClusterArg, ForceArg, SwitchoverArgs};
use crate::cluster::ClusterAccess;
use crate::cluster::members::{self, ListedMember, MemberList};
use crate::cluster::rest::MemberClient;
use crate::cluster::settings::CtlSettings;
use crate::output::prompt::{self, note, say};
use crate::output::time;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a demotion or a promotion. Each includes a checkpoint or the replay of WAL.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);
/// Time limit for the first stream in the new direction, and for the first login at a new partner.
const STREAM_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most WAL that the standby cluster may have to replay at the start, in bytes. Writes wait for it.
const MAX_LAG: u64 = 256 << 20;
const GOES_ON: &str = "the switchover continues without this command: run matriarchctl why in both clusters";

/// `pair-cluster`.
#[derive(Debug, clap::Args)]
pub struct PairClusterArgs {
    #[command(flatten)]
    cluster: ClusterArg,
    /// The other cluster: the URL of a member, a configuration file, or its name in the same etcd [default: the one
    /// that streams from this cluster, or that this one streams from]
    #[arg(long, value_name = "OTHER")]
    with: Option<String>,
    #[command(flatten)]
    force: ForceArg,
}

/// One of the two clusters. It is reached through its members, because it may have another store.
struct ClusterSide {
    rest: MemberClient,
    urls: Vec<String>,
}

/// The state of such a cluster.
struct SideState {
    name: String,
    list: MemberList,
    settings: ClusterConfig,
    /// The answer of its leader to `GET /patroni`.
    leader: Value,
}

impl SideState {
    fn text(&self, pointer: &str) -> &str {
        self.leader.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    fn runs_as(&self, role: PostgresRole) -> bool {
        PeerAnswer::read(&self.leader).is_some_and(|leader| leader.role == role && leader.is_running())
    }

    fn is_streaming(&self) -> bool {
        PeerAnswer::read(&self.leader).is_some_and(|leader| leader.streaming)
    }

    /// The members that could be promoted. A standby cluster has no sync record, so a failover may choose any of them.
    fn possible_leaders(&self) -> impl Iterator<Item = &ListedMember> {
        self.list.members.iter().filter(|member| member.is_leader() || member.tags.may_lead())
    }

    /// True if the other cluster was its follower, and has taken over.
    fn was_replaced_by(&self, other: &Self) -> bool {
        let mut replacing = self.settings.followers.values().filter(|it| it.state == FollowerState::TookOver);
        let hosts = || other.list.members.iter().filter_map(|member| member.host.as_deref());
        replacing.any(|follower| follower.servers().hosts().any(|host| hosts().any(|it| it == host)))
    }

    fn position(&self, key: &str) -> Lsn {
        Lsn(self.leader.pointer(&format!("/xlog/{key}")).and_then(Value::as_u64).unwrap_or_default())
    }

    /// Returns the section `partner_cluster` that leads to this cluster. Hosts of `known` that are down stay in it.
    fn as_partner(
        &self,
        known: Option<&matriarch_config::StandbyCluster>,
        slot: &str,
    ) -> anyhow::Result<Value> {
        let ports: BTreeSet<u16> = self.list.members.iter().filter_map(|member| member.port).collect();
        ensure!(
            ports.len() == 1,
            "the members of {} need the same Postgres port, for standby_cluster",
            self.name
        );
        let known = known.into_iter().flat_map(matriarch_config::StandbyCluster::hosts);
        let hosts: BTreeSet<&str> =
            self.list.members.iter().filter_map(|member| member.host.as_deref()).chain(known).collect();
        Ok(json!({"host": Vec::from_iter(hosts).join(","), "port": ports.first(), "primary_slot_name": slot}))
    }
}

impl ClusterSide {
    async fn get(&self, url: &str, endpoint: &str) -> anyhow::Result<Value> {
        let answer = self.rest.ask(url, Method::GET, endpoint, None, REQUEST_TIMEOUT).await?;
        ensure!(answer.code == 200 || endpoint.starts_with("patroni"), "{url} answered {answer}");
        Ok(serde_json::from_str(&answer.body)?)
    }

    /// Reads the state, and asks its members first from now on, beginning with the leader.
    async fn read(&mut self) -> anyhow::Result<SideState> {
        let mut cluster = Err(anyhow::anyhow!("it has no members"));
        for url in &self.urls {
            cluster = self.get(url, "cluster").await;
            if cluster.is_ok() {
                break;
            }
        }
        let cluster = cluster?;
        let (name, list) = (
            cluster.get("scope").and_then(Value::as_str).unwrap_or_default(),
            MemberList::from_json(&cluster),
        );
        let url = list
            .leader()
            .and_then(|leader| leader.api_url.clone())
            .with_context(|| format!("{name} has no leader"))?;
        let others =
            list.members.iter().filter_map(|member| member.api_url.clone()).filter(|other| *other != url);
        self.urls = [url.clone()].into_iter().chain(others).collect();
        let settings = ClusterConfig::from_document(&self.get(&url, "config").await?).0;
        Ok(SideState {
            name: name.to_owned(),
            list,
            settings,
            leader: self.get(&url, "patroni?fresh").await?,
        })
    }

    async fn wait(
        &mut self,
        limit: Duration,
        is_done: impl Fn(&SideState) -> bool,
    ) -> anyhow::Result<SideState> {
        let deadline = Moment::now() + limit;
        loop {
            match self.read().await {
                Ok(state) if is_done(&state) => return Ok(state),
                late if Moment::now() >= deadline => {
                    bail!("{} was not ready within {} s", late?.name, limit.as_secs())
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn patch(&self, change: &Value) -> anyhow::Result<()> {
        let url = self.urls.first().context("it has no members")?;
        let answer = self.rest.ask(url, Method::PATCH, "config", Some(change), REQUEST_TIMEOUT * 6).await?;
        ensure!(answer.code == 200, "{url} answered {answer}");
        Ok(())
    }
}

async fn urls_of(access: &ClusterAccess) -> anyhow::Result<Vec<String>> {
    Ok(members::leader_first(&access.read_state().await?)
        .filter_map(|member| member.api_url.clone())
        .collect())
}

/// Returns the likely URLs of the other cluster: its hosts, with the REST port of this one.
fn guessed_urls(own: &SideState, own_url: &str) -> anyhow::Result<Vec<String>> {
    let followers: Vec<_> = own.settings.followers.values().map(Follower::servers).collect();
    let named = own.settings.partner_cluster.iter().chain(&own.settings.standby_cluster);
    let mut hosts: Vec<&str> = named.flat_map(matriarch_config::StandbyCluster::hosts).collect();
    if let ([], [only]) = (hosts.as_slice(), followers.as_slice()) {
        hosts.extend(only.hosts());
    } else if hosts.is_empty() {
        // The leader of a standby cluster calls itself SCOPE/NAME.
        let senders = own.leader.get("replication").and_then(Value::as_array).into_iter().flatten();
        let is_cluster = |row: &&Value| {
            row.get("application_name").and_then(Value::as_str).is_some_and(|it| it.contains('/'))
        };
        hosts.extend(senders.filter(is_cluster).filter_map(|row| row.get("client_addr")?.as_str()));
        ensure!(
            hosts.len() == 1,
            "which standby cluster? name a member by its URL, such as https://HOST:8008"
        );
    }
    let scheme = own_url.split(':').next().unwrap_or("http");
    let port = matriarch_dcs::url::rest_address(own_url).map_or(8008, |(_, port)| port);
    let url = |host: &str| matriarch_config::Address { host: host.trim().to_owned(), port };
    Ok(hosts.into_iter().map(|host| format!("{scheme}://{}", url(host))).collect())
}

/// Reads this cluster and the other one, which is `named` by a URL, a file or its name, or else guessed.
async fn open(
    settings: &CtlSettings,
    cluster: &ClusterArg,
    named: &str,
) -> anyhow::Result<[(ClusterSide, SideState); 2]> {
    let access = ClusterAccess::open(settings, cluster.cluster.as_deref()).await?;
    let mut own = ClusterSide { rest: access.rest().clone(), urls: urls_of(&access).await? };
    let here = own.read().await?;
    let mut other = if named.is_empty() || named.contains("://") {
        let own_url = own.urls.first().map_or("", String::as_str);
        let urls = if named.is_empty() { guessed_urls(&here, own_url)? } else { vec![named.to_owned()] };
        // The secret of these members is not valid there.
        ClusterSide { rest: MemberClient::new(&settings.client)?, urls }
    } else {
        let access = match Path::new(named).is_file() {
            true => ClusterAccess::open(&settings.of_file(named.into())?, None).await?,
            false => ClusterAccess::open(settings, Some(named)).await?,
        };
        ClusterSide { rest: access.rest().clone(), urls: urls_of(&access).await? }
    };
    let there = other.read().await.context(
        "nothing was changed, because the other cluster cannot be read (if it has its own passwords or certificate \
         authority, name a configuration file for it)",
    )?;
    check_pair(&here, &there).context("nothing was changed")?;
    Ok([(own, here), (other, there)])
}

/// `pair-cluster`.
///
/// # Errors
/// If the two are not a cluster and its standby cluster, or one cannot log in to the other.
pub async fn pair(settings: &CtlSettings, args: &PairClusterArgs) -> anyhow::Result<()> {
    let [(mut own, here), (mut other, there)] =
        open(settings, &args.cluster, args.with.as_deref().unwrap_or_default()).await?;
    for (old, new) in
        [(&here, &there), (&there, &here)].into_iter().filter(|(old, new)| old.was_replaced_by(new))
    {
        let question = format!(
            "{} has taken over. Let {} follow it, and give up the commits that it lacks?",
            new.name, old.name
        );
        ensure!(args.force.force || prompt::confirm(&question)?, "nothing was changed");
    }
    make_partners((&own, &here), (&other, &there)).await?;
    wait_for_logins([&mut own, &mut other]).await?;
    say(format!(
        "Success: {} and {} are partners, and each has logged in to the other",
        here.name, there.name
    ))
}

/// Waits until the leader of each cluster has verified its partner.
async fn wait_for_logins(sides: [&mut ClusterSide; 2]) -> anyhow::Result<()> {
    for side in sides {
        side.wait(STREAM_TIMEOUT, |state| !state.text("/patroni/partner").is_empty()).await.context(
            "partner_cluster is set, but one leader cannot log in to the other cluster: allow its superuser and rewind \
             user to connect, with scram-sha-256",
        )?;
    }
    Ok(())
}

/// `switchover --to-cluster`.
///
/// # Errors
/// Why nothing was changed, or how far it has come and what to do.
pub async fn run(settings: &CtlSettings, args: &SwitchoverArgs) -> anyhow::Result<()> {
    let [(mut own, here), (mut other, there)] =
        open(settings, &args.cluster, args.to_cluster.as_deref().unwrap_or_default()).await?;
    check(&here, &there).context("nothing was changed")?;
    for (name, _) in
        here.settings.slots.permanent.iter().filter(|(_, it)| matches!(it, PermanentSlot::Logical { .. }))
    {
        note(format!("Warning: the logical slot {name} does not move to the other cluster"));
    }
    let leader = there.list.leader().and_then(|leader| leader.host.as_deref()).unwrap_or_default();
    let question =
        format!("Are you sure you want to demote {}, and promote {} at {leader}?", here.name, there.name);
    ensure!(args.force.force || prompt::confirm(&question)?, "Aborting switchover: nothing was done");
    let source =
        make_partners((&own, &here), (&other, &there)).await.context("this cluster was not demoted")?;
    wait_for_logins([&mut own, &mut other]).await.context("this cluster was not demoted")?;
    change_places(&mut own, &mut other, source).await
}

/// Refuses two clusters that do not have the same data, or that both take writes.
fn check_pair(here: &SideState, there: &SideState) -> anyhow::Result<()> {
    let [ours, theirs] = [here, there].map(|side| side.text("/database_system_identifier"));
    let url = |side: &SideState| side.list.leader().and_then(|leader| leader.api_url.clone());
    ensure!(url(here) != url(there), "that is this cluster: name its standby cluster");
    ensure!(
        !ours.is_empty() && ours == theirs,
        "{} is not a copy of {}: their system identifiers differ",
        there.name,
        here.name
    );
    ensure!(
        [(here, there), (there, here)]
            .iter()
            .any(|(one, other)| one.settings.standby_cluster.is_some() || one.was_replaced_by(other)),
        "{} is not a standby cluster, so both take writes: demote one of them",
        there.name
    );
    Ok(())
}

/// Refuses two clusters that cannot change places without a loss or a long outage.
fn check(here: &SideState, there: &SideState) -> anyhow::Result<()> {
    for side in [here, there] {
        ensure!(!side.settings.pause, "{} is paused: run matriarchctl resume there", side.name);
    }
    let [ours, theirs] = [here, there].map(|side| side.text("/patroni/unfit/cause"));
    ensure!(theirs.is_empty() || theirs == ours, "the leader of {} is unfit: {theirs}", there.name);
    match (&here.settings.standby_cluster, &there.settings.standby_cluster) {
        (Some(_), None) => {
            bail!("this is the standby cluster: to swap roles, run this command on the other one")
        }
        // An earlier run has demoted this one.
        (Some(_), Some(_)) => ensure!(here.settings.partner_cluster.is_some(), "both are standby clusters"),
        (None, None) => bail!("one of the two has taken over: run matriarchctl pair-cluster first"),
        (None, Some(_)) => {
            ensure!(
                here.runs_as(PostgresRole::Primary),
                "{} has no running primary: see matriarchctl why",
                here.name
            );
            let streams = there.is_streaming();
            ensure!(streams, "{} does not stream, so it would not get the last WAL", there.name);
            if let Some(member) = there.possible_leaders().find(|it| !it.is_leader() && !it.is_streaming()) {
                bail!(
                    "{} of {} does not stream, and could lead without the last WAL: repair it, or tag it nofailover",
                    member.name,
                    there.name
                );
            }
            let lag = here.position("location").ahead_of(there.position("replayed_location"));
            ensure!(
                lag <= MAX_LAG,
                "{} has {} MB of WAL to replay: wait until it has caught up",
                there.name,
                lag >> 20
            );
            let is_delayed = there.leader.pointer("/patroni/delayed").is_some();
            ensure!(
                !is_delayed,
                "the replay of {} is paused or delayed (recovery_min_apply_delay)",
                there.name
            );
        }
    }
    Ok(())
}

/// Gives each cluster the other one as its partner, and a slot for it while it is the primary. Returns the section with
/// which this cluster follows the other one.
async fn make_partners(
    (own, here): (&ClusterSide, &SideState),
    (other, there): (&ClusterSide, &SideState),
) -> anyhow::Result<Value> {
    let slot_of = |side: &SideState| {
        let mut sections = side.settings.standby_cluster.iter().chain(&side.settings.partner_cluster);
        sections.find_map(|it| it.primary_slot_name.clone()).unwrap_or_else(|| "partner_cluster".to_owned())
    };
    let (ours, theirs) = (slot_of(here), slot_of(there));
    let source = there.as_partner(here.settings.partner_cluster.as_ref(), &ours)?;
    let back = here.as_partner(there.settings.partner_cluster.as_ref(), &theirs)?;
    // On a standby cluster, such a slot would have no reader and keep all WAL.
    let slot = json!({"type": "physical", "cluster_type": "primary"});
    other.patch(&json!({"partner_cluster": back, "slots": {ours: slot}})).await?;
    own.patch(&json!({"partner_cluster": source, "slots": {theirs: slot}})).await?;
    Ok(source)
}

async fn change_places(own: &mut ClusterSide, other: &mut ClusterSide, source: Value) -> anyhow::Result<()> {
    let step = |text: &str| note(format!("{} {text}", time::stamp(true)));
    step("demoting this cluster");
    let unknown = "this cluster may be demoted: if matriarchctl show-config has cluster_switchover, the switchover continues";
    own.patch(&json!({"standby_cluster": source, "cluster_switchover": {}})).await.context(unknown)?;
    step("waiting until the other cluster has all WAL");
    let is_decided = |state: &SideState| state.settings.switchover().is_none_or(|it| it.wal_end.is_some());
    let here = own.wait(CHANGE_TIMEOUT, is_decided).await.context(GOES_ON)?;
    if here.settings.standby_cluster.is_none() {
        own.wait(CHANGE_TIMEOUT, |state| state.runs_as(PostgresRole::Primary)).await.context(GOES_ON)?;
        bail!("the other cluster did not get the last WAL, so this one takes writes again");
    }
    step("waiting until the other cluster is promoted");
    let there =
        other.wait(CHANGE_TIMEOUT, |state| state.runs_as(PostgresRole::Primary)).await.context(GOES_ON)?;
    let leader = there.text("/patroni/name");
    say(format!(
        "{} Successfully switched over to \"{leader}\" of the cluster {}",
        time::stamp(true),
        there.name
    ))?;
    let follows = |state: &SideState| state.is_streaming() && state.settings.switchover().is_none();
    own.wait(STREAM_TIMEOUT, follows)
        .await
        .context("this cluster does not stream from it yet: see matriarchctl why")?;
    say(format!("{} {} is now its standby cluster", time::stamp(true), here.name))
}
