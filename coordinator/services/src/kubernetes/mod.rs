//! Points the Services of a StatefulSet at the right pods, and removes the members that were scaled down. No election
//! depends on the Kubernetes API (docs/src/design.md#kubernetes).

pub mod helm;
pub mod secrets;

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use matriarch_api::health;
use matriarch_api::problem::{Kind, Topic};
use matriarch_api::status::NodeStatus;
use matriarch_config::{NodeConfig, NodeName};
use matriarch_dcs::{ClusterView, Dcs, Moment, WatchedView};
use matriarch_member::problems::Problems;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::background::Background;

/// The first pods are the members of the embedded store. The others are its clients.
pub const VOTERS: u64 = 3;
/// Kubernetes gives each pod of a StatefulSet this label.
const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
/// The label with `primary` or `replica`, as in Patroni.
const ROLE: &str = "role";
const PRIMARY: &str = "primary";
/// Time limit for the requests of one update.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How often an update is repeated. A person or a tool may have reset the objects.
const INTERVAL: Duration = Duration::from_secs(3);
/// Pause after a failure, and before each change that writers do not wait for. kube-proxy applies one change a second,
/// and that should be the new primary.
const DELAY: Duration = Duration::from_secs(2);

/// Returns the number at the end of a pod's name.
pub fn ordinal(set: &str, pod: &str) -> Option<u64> {
    pod.strip_prefix(set)?.strip_prefix('-')?.parse().ok()
}

/// Returns the name of the headless Service. It has the addresses of all pods, and their names end with it.
pub fn domain(set: &str) -> anyhow::Result<String> {
    Ok(format!("{set}.{}.svc", namespace()?))
}

/// Returns the namespace of this pod.
pub fn namespace() -> anyhow::Result<String> {
    Ok(in_cluster()?.default_namespace)
}

fn in_cluster() -> anyhow::Result<kube::Config> {
    kube::Config::incluster()
        .context("this is not a pod with a service account token: set automountServiceAccountToken")
}

/// The objects of one StatefulSet.
struct Objects {
    set: String,
    pods: Api<DynamicObject>,
    services: Api<DynamicObject>,
    sets: Api<DynamicObject>,
    secrets: Api<DynamicObject>,
    config_maps: Api<DynamicObject>,
}

impl Objects {
    fn new(set: &str) -> anyhow::Result<Self> {
        let client = kube::Client::try_from(in_cluster()?)?;
        let api = |group, kind| {
            let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
            Api::default_namespaced_with(client.clone(), &resource)
        };
        Ok(Self {
            set: set.into(),
            pods: api("", "Pod"),
            services: api("", "Service"),
            sets: api("apps", "StatefulSet"),
            secrets: api("", "Secret"),
            config_maps: api("", "ConfigMap"),
        })
    }

    /// Returns `replicas`, and reports if they are too few.
    async fn replicas(&self, problems: &Problems) -> anyhow::Result<u64> {
        let scale = self.sets.get_subresource("scale", &self.set).await?;
        let replicas = scale.data.pointer("/spec/replicas").and_then(Value::as_u64).unwrap_or_default();
        let cause = format!(
            "the StatefulSet has replicas: {replicas}, and the first start and a failover need {VOTERS}"
        );
        let way_out = format!("scale it to {VOTERS} pods (members in the values of the chart)");
        problems.note(Kind::TooFewPods, (1..VOTERS).contains(&replicas).then(|| cause.clone()), &way_out);
        Ok(replicas)
    }

    /// Sets or removes the role of a pod, if its present one `is_wrong`.
    async fn set_role(
        &self,
        pod: &str,
        role: Option<&str>,
        is_wrong: impl Fn(Option<&str>) -> bool,
    ) -> kube::Result<()> {
        let Some(found) = self.pods.get_opt(pod).await? else { return Ok(()) };
        if is_wrong(found.metadata.labels.unwrap_or_default().get(ROLE).map(String::as_str)) {
            let patch = Patch::Merge(json!({"metadata": {"labels": {ROLE: role}}}));
            self.pods.patch(pod, &PatchParams::default(), &patch).await?;
        }
        Ok(())
    }
}

/// Runs requests with a deadline, and logs each new cause of a failure. Returns true for success.
async fn attempt<T>(
    problems: &Problems,
    what: Kind,
    requests: impl Future<Output = anyhow::Result<T>>,
) -> bool {
    let done = tokio::time::timeout(TIMEOUT, requests)
        .await
        .unwrap_or_else(|_| Err(anyhow!("no answer in {TIMEOUT:?}")));
    let Err(error) = done else {
        problems.clear(what);
        return true;
    };
    let (cause, way_out) = match error.downcast_ref() {
        Some(kube::Error::Api(status)) if matches!(status.code, 401 | 403 | 404) => {
            (status.message.clone(), "run helm upgrade, or apply the manifests again")
        }
        _ => (error.root_cause().to_string(), "check the API server if this persists"),
    };
    if problems.note(what, Some(&cause), way_out) {
        tracing::warn!("cannot {} ({cause}): {way_out}", Topic::from(what).work());
    }
    false
}

/// Reports too few pods and missing rights while the daemon waits for the store.
pub async fn watch_replicas(node: &NodeConfig, problems: &Problems) -> ! {
    let Some(set) = &node.matriarch.statefulset else { std::future::pending::<!>().await };
    loop {
        attempt(problems, Kind::UpdateServices, async { Objects::new(set)?.replicas(problems).await }).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Makes a pod a member again that was scaled down before.
pub async fn rejoin(node: &NodeConfig, dcs: &Dcs, view: &ClusterView) -> anyhow::Result<()> {
    if node.matriarch.statefulset.is_some() && view.removed.contains_key(&node.name) {
        dcs.set_removed(&node.name, None).await?;
    }
    Ok(())
}

/// Returns the role under which clients may reach this pod, by the health checks that HAProxy would use. A new
/// leader counts during its promotion already, because a route takes longer than that.
fn role(status: &NodeStatus) -> Option<&'static str> {
    let roles = [("/primary", PRIMARY), ("/standby-leader", PRIMARY), ("/replica", "replica")];
    let passes = |path| {
        health::check(path, "", status, Moment::now()) == health::OK
            || health::succeeds_soon(path, "", status, Moment::now())
    };
    roles.into_iter().find(|(path, _)| passes(path)).map(|(_, role)| role)
}

/// Keeps the objects of Kubernetes in line with the status of this member.
pub(crate) struct Router {
    set: String,
    me: NodeName,
    status: watch::Receiver<Arc<NodeStatus>>,
    watched: watch::Receiver<WatchedView>,
    dcs: Dcs,
    problems: Problems,
}

impl Router {
    pub fn new(set: String, background: &Background) -> Self {
        Self {
            set,
            me: background.settings().node.name.clone(),
            status: background.status.subscribe(),
            watched: background.watched.clone(),
            dcs: background.dcs.clone(),
            problems: background.problems.clone(),
        }
    }

    /// Runs as long as the daemon.
    pub async fn run(mut self) {
        let mut connection = None;
        loop {
            let present = role(&self.status.borrow());
            let update = async {
                // After a failure, the next try has a new connection. The old one may lead to a lost API server.
                let objects = connection.take().map_or_else(|| Objects::new(&self.set), Ok)?;
                if let Err(error) = self.select_primary(&objects).await {
                    return self.stop_if_deleted(&error).await.and(Err(error));
                }
                self.update_pods(&objects, present).await?;
                connection = Some(objects);
                Ok(())
            };
            if attempt(&self.problems, Kind::UpdateServices, update).await {
                self.wait(INTERVAL, |role| role != present).await;
            }
            self.wait(DELAY, |role| role != present && role == Some(PRIMARY)).await;
        }
    }

    async fn wait(&mut self, limit: Duration, is_due: impl Fn(Option<&str>) -> bool) {
        tokio::select! {
            Ok(_) = self.status.wait_for(|status| is_due(role(status))) => {}
            () = tokio::time::sleep(limit) => {}
        }
    }

    /// Sends the SIGTERM that a hung kubelet owes after `kubectl delete --force`. The name of this pod then leads
    /// to its replacement, so no client would reach this leader.
    ///
    /// A deleted pod cannot look itself up, because its token ends with it. A token can be refused for other reasons
    /// too, so DNS must confirm that the set no longer has this address.
    async fn stop_if_deleted(&self, error: &anyhow::Error) -> anyhow::Result<()> {
        if !matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 401) {
            return Ok(());
        }
        let pods = tokio::net::lookup_host((domain(&self.set)?, 0)).await;
        if pods.is_ok_and(|mut pods| {
            pods.all(|address| {
                UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
            })
        }) {
            tracing::warn!("this pod was deleted, so the daemon stops");
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM)?;
        }
        Ok(())
    }

    async fn update_pods(&self, objects: &Objects, role: Option<&str>) -> anyhow::Result<()> {
        let replicas = objects.replicas(&self.problems).await?;
        if role == Some(PRIMARY) {
            // The daemon of the old leader may be dead, or cut off.
            let pods = (0..replicas).map(|number| format!("{}-{number}", self.set));
            for pod in pods.filter(|pod| pod != self.me.as_str()) {
                objects.set_role(&pod, None, |other| other == role).await?;
            }
            self.remove_scaled_down(replicas).await?;
        }
        self.report_needed_pod(replicas);
        Ok(objects.set_role(self.me.as_str(), role, |own| own != role).await?)
    }

    /// Reports if there is no leader, and a pod that may have the last commits was scaled down. The election can only
    /// advise to start that member or to accept a loss.
    fn report_needed_pod(&self, replicas: u64) {
        let view = self.watched.borrow().view.clone().filter(|view| view.leader.is_none() && replicas > 0);
        let last = view.and_then(|view| {
            let sync = &view.sync.as_ref()?.value;
            let is_gone = |name: &&String| view.members.keys().all(|member| member.as_str() != *name);
            let gone = sync.leader.iter().chain(&sync.standbys).filter(is_gone);
            gone.filter_map(|name| ordinal(&self.set, name)).max().filter(|last| *last >= replicas)
        });
        let (set, needed) = (&self.set, last.unwrap_or_default() + 1);
        let cause = last.map(|last| format!("{set}-{last} was scaled down, and may have the last commits"));
        let way_out =
            format!("scale to {needed} pods (members in the values of the chart) until there is a leader");
        self.problems.note(Kind::ScaledDownPod, cause, &way_out);
    }

    /// Writes this pod into the selector of the primary's Service, or takes it out. The selector has room for one name.
    /// The lease is checked between the read and the guarded write, so a former leader cannot overwrite its successor.
    async fn select_primary(&self, objects: &Objects) -> anyhow::Result<()> {
        let name = format!("{}-primary", self.set);
        let service = objects.services.get(&name).await?;
        let selector = service.data.pointer("/spec/selector").and_then(Value::as_object);
        let (selector, status) = (selector.cloned().unwrap_or_default(), self.status.borrow().clone());
        let write = async |selector: Value| {
            let guard = json!({"resourceVersion": service.metadata.resource_version});
            let patch = Patch::Merge(json!({"metadata": guard, "spec": {"selector": selector}}));
            objects.services.patch(&name, &PatchParams::default(), &patch).await
        };
        let pod = match selector.get(POD_NAME).and_then(Value::as_str) == Some(self.me.as_str()) {
            false if role(&status) == Some(PRIMARY) => {
                if !health::failsafe_is_active(&status, Moment::now()) {
                    let leader = self.dcs.load().await?.leader;
                    ensure!(leader.is_some_and(|leader| leader.name == self.me), "this pod no longer leads");
                }
                self.me.as_str()
            }
            true if status.lease.is_none() && role(&status) != Some(PRIMARY) => "none",
            // A person or a tool has added labels. The Service leads nowhere if this pod lacks one.
            true if selector.len() > 1 => {
                let own = objects.pods.get(self.me.as_str()).await?.metadata.labels.unwrap_or_default();
                let is_lacking = |label: &String, value: &Value| {
                    label != POD_NAME && own.get(label).map(String::as_str) != value.as_str()
                };
                if let Some((label, value)) = selector.iter().find(|(label, value)| is_lacking(label, value))
                {
                    write(json!({label: null})).await?;
                    tracing::warn!(
                        "removed {label}: {value} from the selector of {name}: this pod lacks that label"
                    );
                }
                return Ok(());
            }
            _ => return Ok(()),
        };
        write(json!({POD_NAME: pod})).await?;
        tracing::info!("the Service {name} now points to {pod}");
        Ok(())
    }

    /// Drops the slots of the pods that were scaled down and have ended, and ends their alerts.
    async fn remove_scaled_down(&self, replicas: u64) -> anyhow::Result<()> {
        // With 0, the whole cluster is being stopped.
        let Some(view) = self.watched.borrow().view.clone().filter(|_| replicas > 0) else { return Ok(()) };
        let numbers =
            view.status.retain_slots.iter().filter_map(|slot| slot.rsplit('_').next()?.parse().ok());
        for number in numbers.filter(|number: &u64| *number >= replicas.max(VOTERS)) {
            let name = NodeName::new(&format!("{}-{number}", self.set))?;
            if view.is_missing(&name) {
                self.dcs.set_removed(&name, Some("")).await?;
                tracing::info!("{name} was scaled down, so it is no longer a member; its volume stays");
            }
        }
        Ok(())
    }
}
