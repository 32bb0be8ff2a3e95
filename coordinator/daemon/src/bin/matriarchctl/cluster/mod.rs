//! Connects to a cluster: to its store, and to the REST API of its members.

pub(crate) mod change_settings;
pub(crate) mod from_members;
pub(crate) mod input_file;
pub(crate) mod members;
pub(crate) mod patch_config;
pub(crate) mod pgpass;
pub mod progress;
pub(crate) mod rest;
pub(crate) mod select;
pub(crate) mod settings;

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, bail};
use http::Method;
use matriarch_api::call::{RequestType, RestCall};
use matriarch_api::change::log::{self, Author};
use matriarch_config::ClusterModes;
use matriarch_dcs::{
    ClusterKeys, ClusterView, Dcs, Failover, HistoryRow, Initialize, Moment, Revision, StoreMember,
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cluster::members::MemberList;
use crate::cluster::rest::MemberClient;
use crate::cluster::settings::{CtlSettings, CtlSource};
use crate::output::prompt::note;
use crate::output::time;

/// Timeout of the store.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the store if a member can be asked instead.
const SHORT_STORE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Timeout of a member if the store is unreachable.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);
/// If the member list is older than this number of seconds, the title shows its age.
const STALE_SECONDS: i64 = 5;
/// If the store did not answer, members are asked for this time, and then the store again.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Pause between two checks while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The default of `loop_wait`, as in Patroni.
const LOOP_WAIT: Duration = Duration::from_secs(10);

/// The connections to one cluster.
pub struct ClusterAccess {
    cluster: String,
    store: Dcs,
    store_address: String,
    section: &'static str,
    /// When the store did not answer. For a while, members are then asked at once.
    store_failed_at: Cell<Option<Moment>>,
    /// True if a message already said that the store does not know the cluster.
    warned_unknown: Cell<bool>,
    rest: MemberClient,
    urls: Vec<String>,
    source: CtlSource,
}

/// The state of a cluster at one time.
#[derive(Debug)]
pub struct ClusterSnapshot {
    /// The members.
    pub member_list: MemberList,
    /// The modes that change the behaviour of commands.
    pub modes: ClusterModes,
    /// The maximum time until members read the store again.
    pub loop_wait: Duration,
    view: Option<ClusterView>,
}

impl ClusterSnapshot {
    fn of(view: ClusterView) -> Self {
        let settings = view.config.as_ref().map(|config| &config.value);
        Self {
            member_list: MemberList::from_view(&view),
            modes: ClusterModes::read(settings),
            loop_wait: loop_wait(settings),
            view: Some(view),
        }
    }

    /// The mode of the members' pools for this database. Sessions if the store could not be read.
    #[must_use]
    pub fn pool_mode(&self, database: &str) -> matriarch_config::PoolMode {
        let config = self.view.as_ref().and_then(|view| view.config.as_ref());
        config
            .map(|it| matriarch_config::PoolModes::from_document(&it.value).of(database))
            .unwrap_or_default()
    }

    /// The past promotions, oldest first. `None` if the store could not be read.
    #[must_use]
    pub fn history(&self) -> Option<&[HistoryRow]> {
        Some(self.view.as_ref()?.history.as_deref().unwrap_or_default())
    }

    /// Returns the last restore, if this member still has the data that it has replaced.
    #[must_use]
    pub fn restore_lacking_on(&self, name: &str) -> Option<&matriarch_dcs::LastRestore> {
        let timeline = matriarch_dcs::Timeline(self.member_list.member(name)?.timeline?);
        self.view.as_ref()?.restore_lacking_on(name, timeline)
    }

    /// The operation that has no result yet. `None` also if the store could not be read.
    #[must_use]
    pub fn open_operation(&self) -> Option<&matriarch_dcs::Operation> {
        self.view.as_ref()?.open_operation()
    }

    /// True if the open operation is a rolling restart that waits for its time.
    #[must_use]
    pub fn has_scheduled_restart(&self) -> bool {
        self.open_operation().is_some_and(|open| {
            matches!(open.work, matriarch_dcs::Work::RollingRestart(_)) && open.waits_until().is_some()
        })
    }

    /// True if the store could be read, and the daemons of all members know this kind of operation.
    #[must_use]
    pub fn all_know(&self, work: &matriarch_dcs::Work) -> bool {
        self.view.as_ref().is_some_and(|view| view.members.values().all(|member| member.knows(work)))
    }

    /// True if the store could be read, and the Postgres of each member has a certificate of the cluster's authority.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.members.values().all(|member| member.keyring.tls))
    }

    /// True if `name` is the leader or a synchronous standby, according to the store.
    #[must_use]
    pub fn is_synchronous(&self, name: &str) -> bool {
        let Some(sync) = self.view.as_ref().and_then(|view| view.sync.as_ref()) else { return false };
        let same = |other: &String| other.eq_ignore_ascii_case(name);
        sync.value.leader.as_ref().is_none_or(same) || sync.value.standbys.iter().any(same)
    }

    /// The revision of a request for a switchover or failover that has not been executed yet.
    ///
    /// # Errors
    /// If the store could not be read.
    pub fn failover_revision(&self) -> anyhow::Result<Option<Revision>> {
        let view = self
            .view
            .as_ref()
            .context("the store cannot be read, so it is not known if there is a request")?;
        Ok(view.failover.as_ref().map(|failover| failover.revision))
    }
}

/// Returns the author of a command that writes into the store itself.
pub fn author(command: &str) -> Author {
    Author { user: format!("{} (directly in the store)", settings::user()), command: command.to_owned() }
}

fn is_recent(store_failed_at: Moment) -> bool {
    Moment::now().since(store_failed_at) < STORE_RETRY_DELAY
}

fn loop_wait(settings: Option<&Value>) -> Duration {
    let seconds = settings.and_then(|settings| settings.get("loop_wait")).and_then(Value::as_f64);
    seconds.and_then(|s| Duration::try_from_secs_f64(s).ok()).unwrap_or(LOOP_WAIT)
}

impl ClusterAccess {
    /// The cluster's records in the store.
    #[must_use]
    pub fn store(&self) -> &Dcs {
        &self.store
    }

    /// Returns the members of the Raft store. Empty if another store is used or it does not answer.
    pub async fn store_members(&self) -> Vec<StoreMember> {
        if self.section != "raft" || self.store_failed_at.get().is_some() {
            return Vec::new();
        }
        self.store.store_members().await.unwrap_or_default()
    }

    /// The configuration section of the store.
    #[must_use]
    pub fn section(&self) -> &'static str {
        self.section
    }

    /// The address of the store, for messages.
    #[must_use]
    pub fn store_address(&self) -> &str {
        &self.store_address
    }

    /// Connects to `cluster`. By default, uses the cluster from the configuration.
    ///
    /// # Errors
    /// If there is no cluster name, or a certificate cannot be used.
    pub async fn open(settings: &CtlSettings, cluster: Option<&str>) -> anyhow::Result<Self> {
        let Some(cluster) = cluster.or(settings.scope.as_deref()) else {
            bail!("which cluster? name it, or give a configuration file with scope: NAME (-c FILE)");
        };
        let time_limit = if settings.urls.is_empty() { STORE_TIMEOUT } else { SHORT_STORE_TIMEOUT };
        let keys = ClusterKeys::new(&settings.namespace, cluster);
        let store = Dcs::connect(&settings.store, keys, time_limit).await?;
        let rest = MemberClient::new(&settings.client)?;
        if let Some(secret) = &settings.secret {
            rest.set_secret(secret);
        }
        Ok(Self {
            cluster: cluster.to_owned(),
            store,
            store_address: settings.store.place(),
            section: settings.store.section(),
            store_failed_at: Cell::new(None),
            warned_unknown: Cell::new(false),
            rest,
            urls: settings.urls.clone(),
            source: settings.source.clone(),
        })
    }

    /// Reads the configuration again, and opens another connection to the store. Its password may have changed.
    ///
    /// # Errors
    /// If the configuration cannot be used.
    pub async fn reconnect(&self) -> anyhow::Result<Dcs> {
        let config = self.source.load()?;
        Ok(Dcs::connect(&config.store, ClusterKeys::new(&config.namespace, &self.cluster), STORE_TIMEOUT)
            .await?)
    }

    /// The cluster's name.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The client for the members' REST API.
    #[must_use]
    pub fn rest(&self) -> &MemberClient {
        &self.rest
    }

    /// Makes a call at a member, and returns its status code and text.
    ///
    /// # Errors
    /// If there is no answer. A refusal is not an error.
    pub async fn send<Q: RequestType, A>(
        &self,
        member: &members::ListedMember,
        call: &RestCall<Q, A>,
        request: &Q,
        timeout: Duration,
    ) -> anyhow::Result<rest::MemberResponse> {
        Ok(self.rest.send(select::api_url(member)?, call, request, timeout).await?)
    }

    /// Makes a call at a member, and returns the document that it answers.
    ///
    /// # Errors
    /// If the member does not answer, refuses, or does not know the call.
    pub async fn call<Q: RequestType, A: DeserializeOwned>(
        &self,
        member: &members::ListedMember,
        call: &RestCall<Q, A>,
        request: &Q,
        timeout: Duration,
    ) -> anyhow::Result<A> {
        self.send(member, call, request, timeout).await?.document()
    }

    /// Reads all records of the cluster from the store.
    ///
    /// # Errors
    /// If the store is unreachable.
    pub async fn view(&self) -> anyhow::Result<ClusterView> {
        let read_failed = || format!("cluster {} cannot be read at {}", self.cluster, self.store_address);
        let view = self.store.load().await.with_context(read_failed)?;
        self.rest.set_members(&view);
        let known =
            !view.members.is_empty() || view.config.is_some() || view.initialize != Initialize::Absent;
        if !known && !self.warned_unknown.replace(true) {
            note(format!(
                "{} has no cluster {}: wait if it is just being created, or else check its name and the namespace",
                self.store_address, self.cluster
            ));
        }
        Ok(view)
    }

    /// Reads the state of the cluster from the store. If the store is unreachable, asks a member.
    ///
    /// # Errors
    /// If neither the store nor a member answers.
    pub async fn read_state(&self) -> anyhow::Result<ClusterSnapshot> {
        let store_error = if self.store_failed_at.get().is_some_and(is_recent) {
            anyhow::anyhow!("cluster {} could not be read at {}", self.cluster, self.store_address)
        } else {
            match self.view().await {
                Ok(view) => {
                    self.store_failed_at.set(None);
                    return Ok(ClusterSnapshot::of(view));
                }
                Err(store_error) => store_error,
            }
        };
        let (mut stale, mut isolated) = (None, Vec::new());
        for url in &self.urls {
            match self.rest.ask(url, Method::GET, "cluster", None, MEMBER_TIMEOUT).await {
                Ok(answer) => match serde_json::from_str::<Value>(&answer.body) {
                    Ok(body) if answer.code == 200 => {
                        return self.snapshot_from_member(url, &body, &store_error).await;
                    }
                    // A member that has not reached the store for longer than the ttl answers with
                    // an error code. Use its data only if no other member answers.
                    Ok(body) if body.get("members").is_some() => stale = stale.or(Some((url, body))),
                    _ => match from_members::single_member(&self.rest, url).await {
                        Some(member) => isolated.push(member),
                        None => note(format!("{url} answered {}", answer.code)),
                    },
                },
                Err(error) => note(error.to_string()),
            }
        }
        match stale {
            Some((url, body)) => self.snapshot_from_member(url, &body, &store_error).await,
            None if isolated.is_empty() => Err(store_error),
            None => Ok(self.snapshot_of_isolated(isolated, &store_error)),
        }
    }

    /// Records that the store did not answer. Returns true for the first failure of an outage.
    fn record_store_failure(&self) -> bool {
        let before = self.store_failed_at.get();
        if !before.is_some_and(is_recent) {
            self.store_failed_at.set(Some(Moment::now()));
        }
        before.is_none()
    }

    /// Returns a snapshot of members that have not reached the store since they started. They do not
    /// know the other members.
    fn snapshot_of_isolated(
        &self,
        members: Vec<members::ListedMember>,
        store_error: &anyhow::Error,
    ) -> ClusterSnapshot {
        if self.record_store_failure() {
            note(format!("{store_error:#}; the members below have not reached it since they started"));
        }
        ClusterSnapshot {
            member_list: MemberList {
                identity: "store unreachable".to_owned(),
                members,
                ..MemberList::default()
            },
            modes: ClusterModes::default(),
            loop_wait: LOOP_WAIT,
            view: None,
        }
    }

    /// Uses the member list of one member with its age, and updates it with the answers of all
    /// members.
    async fn snapshot_from_member(
        &self,
        url: &str,
        body: &Value,
        store_error: &anyhow::Error,
    ) -> anyhow::Result<ClusterSnapshot> {
        let ask = async |endpoint| {
            let response = self.rest.ask(url, Method::GET, endpoint, None, MEMBER_TIMEOUT).await;
            response.ok().and_then(|answer| serde_json::from_str::<Value>(&answer.body).ok())
        };
        let (settings, status) = (ask("config").await, ask("patroni").await);
        let last_seen = status
            .and_then(|status| status.get("dcs_last_seen")?.as_i64())
            .filter(|last_seen| *last_seen > 0);
        let age = last_seen
            .map(|last_seen| matriarch_api::wall_clock::now().as_second().saturating_sub(last_seen).max(0));
        if self.record_store_failure() {
            let when = age.map_or(String::new(), |age| format!(", as the store said {} ago", time::age(age)));
            note(format!(
                "{store_error:#}; {url} listed the members{when}, and this is what each member reports"
            ));
        }
        let mut member_list = MemberList::from_json(body);
        if let Some(age) = age.filter(|age| *age >= STALE_SECONDS) {
            member_list.identity = format!("store unreachable for {}", time::age(age));
        }
        from_members::update_from_members(&self.rest, &mut member_list).await;
        Ok(ClusterSnapshot {
            member_list,
            modes: ClusterModes::read(settings.as_ref()),
            loop_wait: loop_wait(settings.as_ref()),
            view: None,
        })
    }

    /// Reads one endpoint from any configured member.
    pub async fn of_any_member(&self, endpoint: &str) -> Option<Value> {
        for url in &self.urls {
            if let Ok(answer) = self.rest.ask(url, Method::GET, endpoint, None, MEMBER_TIMEOUT).await
                && answer.code == 200
                && let Ok(body) = serde_json::from_str(&answer.body)
            {
                return Some(body);
            }
        }
        None
    }

    /// Waits until `condition` is true in the store. Returns `None` after `limit`.
    ///
    /// # Errors
    /// If the store could not be read.
    pub async fn wait_until(
        &self,
        limit: Duration,
        condition: impl Fn(&ClusterView) -> bool,
    ) -> anyhow::Result<Option<ClusterView>> {
        let deadline = Moment::now() + limit;
        loop {
            let view = self.view().await?;
            if condition(&view) {
                return Ok(Some(view));
            }
            if Moment::now() >= deadline {
                return Ok(None);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the cluster's dynamic configuration.
    ///
    /// # Errors
    /// If neither the store nor a member answers.
    pub async fn settings_document(&self) -> anyhow::Result<Option<Value>> {
        match self.view().await {
            Ok(view) => Ok(view.config.map(|config| config.value)),
            Err(store_error) => match self.of_any_member("config").await {
                Some(document) => Ok(Some(document)),
                None => Err(store_error),
            },
        }
    }

    /// Puts a command that no member has executed on the list of changes.
    pub async fn record(&self, command: &str) {
        if let Err(error) = log::note(&self.store, Some(&author(command))).await {
            note(format!("this command is not on the list of changes: {error}"));
        }
    }

    /// Writes a request for a switchover or failover into the store.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn request_failover(&self, request: &Failover) -> anyhow::Result<()> {
        self.store.write_failover(request, None).await?;
        self.record("switchover or failover").await;
        Ok(())
    }

    /// Deletes a request for a switchover or failover if it still has `revision`.
    ///
    /// # Errors
    /// If the request was changed, or the store does not answer.
    pub async fn clear_failover(&self, revision: Revision) -> anyhow::Result<()> {
        if self.store.clear_failover(Some(revision)).await? {
            return Ok(());
        }
        bail!("the scheduled switchover was changed concurrently: check matriarchctl list and try again")
    }

    /// Deletes all records of the cluster.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn remove(&self) -> anyhow::Result<()> {
        self.store.remove_cluster().await?;
        Ok(())
    }
}
