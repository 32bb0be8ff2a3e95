//! The table of all REST endpoints. The server, the OpenAPI document and the book's reference page
//! are created from it.

use http::Method;

pub use crate::openapi::{openapi, reference};

/// The function of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoint {
    /// A health check. The status code is the result; the body is the same as for `/patroni`.
    Health,
    /// Checks that the node's main loop is running.
    Liveness,
    /// Checks that the node can serve queries or become leader.
    Readiness,
    /// Returns the node's status.
    Patroni,
    /// Returns the cluster's members and scheduled actions.
    Cluster,
    /// Returns only the members.
    Members,
    /// Returns the timeline history.
    History,
    /// Returns the dynamic configuration.
    Config,
    /// Returns the metrics for Prometheus.
    Metrics,
    /// Returns the members that the leader must reach while the store is down.
    Failsafe,
    /// Returns the role of PostgreSQL on this node.
    Role,
    /// Returns the last decision and its reason.
    Why,
    /// Returns what a person on call needs to know of this member.
    Report,
    /// Returns the cluster, with the reports of all members.
    Overview,
    /// Returns the OpenAPI document.
    OpenApi,
    /// Returns the name and the role of the client.
    Login,
    /// Returns the backups.
    Backups,
    /// Makes or verifies a backup.
    Backup,
    /// Merges settings into the dynamic configuration.
    PatchConfig,
    /// Replaces the dynamic configuration.
    PutConfig,
    /// A leader that cannot reach the store asks if it may continue.
    PostFailsafe,
    /// Requests a switchover.
    Switchover,
    /// Cancels a scheduled switchover.
    CancelSwitchover,
    /// Requests a failover, also if there is no leader.
    Failover,
    /// Restarts PostgreSQL.
    Restart,
    /// Cancels a scheduled restart.
    CancelRestart,
    /// Reads the configuration file again.
    Reload,
    /// Creates this replica again.
    Reinitialize,
    /// Accepted and ignored.
    Sigterm,
    /// Accepted and ignored, because sharded clusters are not supported.
    Sharding,
    /// Stops the daemon and leaves PostgreSQL running.
    LeaveRunning,
    /// A new leader asks this standby to stop replicating from the old leader.
    DetachRequest,
    /// Returns the quarantine, or one of its entries.
    Quarantine,
    /// Returns the audit log.
    Audit,
    /// Returns the actions that need an approval.
    Approvals,
    /// Requests an action that needs an approval.
    Ask,
    /// Approves an action.
    Agree,
}

impl Endpoint {
    /// True for calls that only members make to each other.
    pub(crate) fn is_among_members(self) -> bool {
        matches!(self, Self::PostFailsafe | Self::DetachRequest)
    }
}

/// A route of the table.
#[derive(Debug, Clone)]
pub struct Route {
    /// The HTTP method. HEAD and OPTIONS are answered like GET, without a body.
    pub method: Method,
    /// The path. Health checks match a part of the path, all others its first segment.
    pub path: &'static str,
    /// The function.
    pub endpoint: Endpoint,
    /// True if clients are checked (allowlist, client certificate, password).
    pub protected: bool,
    /// One sentence for the reference page.
    pub summary: &'static str,
    /// The possible status codes.
    pub codes: &'static [u16],
}

const fn open(path: &'static str, endpoint: Endpoint, codes: &'static [u16], summary: &'static str) -> Route {
    Route { method: Method::GET, path, endpoint, protected: false, summary, codes }
}

const fn guarded(
    method: Method,
    path: &'static str,
    endpoint: Endpoint,
    codes: &'static [u16],
    summary: &'static str,
) -> Route {
    Route { method, path, endpoint, protected: true, summary, codes }
}

const CHECK: &[u16] = &[200, 503];

/// The table of routes. A GET that matches no route is a health check that returns 503.
pub static ROUTES: &[Route] = &[
    open("/", Endpoint::Health, CHECK, "Like /primary. A browser gets the status page of the cluster."),
    open(
        "/primary",
        Endpoint::Health,
        CHECK,
        "This node is the leader and takes writes. Also /master, /read-write.",
    ),
    open("/leader", Endpoint::Health, CHECK, "This node holds the leader lease, also in a standby cluster."),
    open(
        "/standby-leader",
        Endpoint::Health,
        CHECK,
        "This node leads a standby cluster. Also /standby_leader.",
    ),
    open(
        "/replica",
        Endpoint::Health,
        CHECK,
        "A running replica without the tag noloadbalance. ?lag=1MB limits how far it may lag, ?replication_state=streaming and ?tag_name=value narrow further.",
    ),
    open("/read-only", Endpoint::Health, CHECK, "The leader or a replica."),
    open("/sync", Endpoint::Health, CHECK, "A synchronous standby. Also /synchronous."),
    open(
        "/async",
        Endpoint::Health,
        CHECK,
        "A replica that is no synchronous or quorum standby. Also /asynchronous.",
    ),
    open("/quorum", Endpoint::Health, CHECK, "A quorum standby."),
    open(
        "/read-only-sync",
        Endpoint::Health,
        CHECK,
        "The leader or a synchronous standby. Also /read-only-synchronous.",
    ),
    open("/read-only-quorum", Endpoint::Health, CHECK, "The leader or a quorum standby."),
    open("/health", Endpoint::Health, CHECK, "Postgres runs, whatever its role."),
    open("/liveness", Endpoint::Liveness, CHECK, "The main loop of the daemon runs."),
    open(
        "/readiness",
        Endpoint::Readiness,
        CHECK,
        "The leader, or a streaming replica within ?lag= (mode=apply or mode=write).",
    ),
    open(
        "/patroni",
        Endpoint::Patroni,
        &[200],
        "What this node knows of itself. Under `patroni` matriarch adds its version and `known_timeline`, the highest timeline that it has read from the store, `replicates_from_epoch`, the epoch of the only leader that it replicates from (the leader key's create revision; 0 while there may be another), `silent_leader_epoch`, the epoch of the leader whose host does not answer to this node (0 if it does), `no_room` if nothing more fits where Postgres writes, `low_settings` if Postgres would end at a promotion because its settings are lower than the primary's, `restored_backup` if its data directory was restored by a backup tool and has not recovered yet, `withheld` why this node may only follow, `untested` why clients must not use this new primary yet, and while a copy is made `copying`: how far it is, or what it waits for; `copy_failed` says why the last new copy was not made; `logical_slots` are the logical replication slots whose readers could go on if this member led; `retrying` lists what this node has tried for more than a minute without success: `what`, `since` (epoch seconds), `tries`, `cause`, `way_out`.",
    ),
    open("/cluster", Endpoint::Cluster, CHECK, "Members, roles, lag, pause and planned switchovers."),
    open("/members", Endpoint::Members, CHECK, "The members of /cluster alone."),
    open("/history", Endpoint::History, CHECK, "Past promotions, oldest first."),
    open("/config", Endpoint::Config, &[200, 502], "The configuration that the cluster shares."),
    open("/metrics", Endpoint::Metrics, &[200], "Metrics in Prometheus's text format."),
    open(
        "/failsafe",
        Endpoint::Failsafe,
        &[200, 502],
        "Members that the leader asks when the store is gone.",
    ),
    open("/api/role", Endpoint::Role, &[200], "primary, replica or unknown, with host name and time."),
    open(
        "/why",
        Endpoint::Why,
        &[200, 400],
        "The last decision, its reason, and what keeps each member from becoming leader, and what this node has tried for more than a minute without success (`retrying`). ?last=20 and ?since=2026-11-20T09:04:00Z add the decisions before it.",
    ),
    open(
        "/report",
        Endpoint::Report,
        &[200],
        "What a person on call needs to know of this member: problems, disks, connections, slots, certificates and backups.",
    ),
    open(
        "/overview",
        Endpoint::Overview,
        &[200],
        "All that the status page shows: the cluster, its last promotions, and the reports of all members. This member asks the others at most every 5 s.",
    ),
    open("/openapi.json", Endpoint::OpenApi, &[200], "This interface as an OpenAPI 3.1 document."),
    open(
        "/backups",
        Endpoint::Backups,
        &[200],
        "The backups that the leader knows, what runs now, the last archived WAL, the last verification and the last drill.",
    ),
    guarded(
        Method::POST,
        "/backups",
        Endpoint::Backup,
        &[200, 202, 400, 409, 411, 503],
        "Begins work on the backups: full, incr, verify, check or drill (work); restore makes a copy of an earlier state beside the data directory, discard removes it, accept replaces the data of the cluster with it, undo brings the replaced data back. Ask the leader.",
    ),
    guarded(
        Method::GET,
        "/login",
        Endpoint::Login,
        &[200],
        "The name of the user who asks (null for the shared login), and the role.",
    ),
    guarded(
        Method::PATCH,
        "/config",
        Endpoint::PatchConfig,
        &[200, 400, 409, 411, 503],
        "Merges the body into the shared configuration; null removes a key.",
    ),
    guarded(
        Method::PUT,
        "/config",
        Endpoint::PutConfig,
        &[200, 400, 411, 502],
        "Replaces the shared configuration.",
    ),
    guarded(
        Method::POST,
        "/switchover",
        Endpoint::Switchover,
        &[200, 202, 400, 412, 422, 503],
        "Hands leadership over, now or at scheduled_at; answers when it is decided.",
    ),
    guarded(
        Method::DELETE,
        "/switchover",
        Endpoint::CancelSwitchover,
        &[200, 404, 409],
        "Takes back a switchover that has not begun.",
    ),
    guarded(
        Method::POST,
        "/failover",
        Endpoint::Failover,
        &[200, 400, 412, 503],
        "Makes the candidate leader although the old one may be gone.",
    ),
    guarded(
        Method::POST,
        "/restart",
        Endpoint::Restart,
        &[200, 202, 400, 409, 422, 500, 503],
        "Restarts Postgres, now or at schedule, if the filters match.",
    ),
    guarded(
        Method::DELETE,
        "/restart",
        Endpoint::CancelRestart,
        &[200, 404],
        "Takes back a scheduled restart.",
    ),
    guarded(Method::POST, "/reload", Endpoint::Reload, &[202], "Reads the configuration file again."),
    guarded(
        Method::POST,
        "/reinitialize",
        Endpoint::Reinitialize,
        &[200, 503],
        "Clones this replica again (force, from_leader), or puts an entry of its quarantine back in place of its data (entry).",
    ),
    guarded(
        Method::POST,
        "/failsafe",
        Endpoint::PostFailsafe,
        &[200, 400, 409, 411, 500, 502],
        "A leader that has lost the store asks for leave to go on, or a candidate for a vote.",
    ),
    guarded(
        Method::POST,
        "/sigterm",
        Endpoint::Sigterm,
        &[202],
        "Accepted and ignored, as by Patroni outside its own tests.",
    ),
    guarded(Method::POST, "/citus", Endpoint::Sharding, &[200, 400, 411], "Accepted and ignored."),
    guarded(Method::POST, "/mpp", Endpoint::Sharding, &[200, 400, 411], "Accepted and ignored."),
    guarded(
        Method::POST,
        "/matriarch/handover",
        Endpoint::LeaveRunning,
        &[200, 202, 503],
        "Ends the daemon for an upgrade and leaves Postgres running.",
    ),
    guarded(
        Method::POST,
        "/matriarch/detach",
        Endpoint::DetachRequest,
        &[200, 400, 411, 503],
        "A candidate that holds the lease asks a standby to stop replicating from the old leader (name, epoch), if the store does not show the new leader yet.",
    ),
    guarded(
        Method::GET,
        "/quarantine",
        Endpoint::Quarantine,
        &[200, 404, 500],
        "What this node's quarantine holds; /quarantine/ENTRY shows one entry with its ticket and its size.",
    ),
    guarded(
        Method::GET,
        "/audit",
        Endpoint::Audit,
        &[200, 500],
        "The audit log of this node's data directory, and the problems found in it.",
    ),
    guarded(
        Method::GET,
        "/approvals",
        Endpoint::Approvals,
        &[200, 500],
        "Requests for actions that need an approval, and their approvals.",
    ),
    guarded(
        Method::POST,
        "/approvals/agree",
        Endpoint::Agree,
        &[200, 400, 404, 409, 411, 500, 503],
        "Agrees to one (ticket; act, place, object as shown; words), as a user of one's own; the act is done at once.",
    ),
    guarded(
        Method::POST,
        "/approvals",
        Endpoint::Ask,
        &[202, 400, 409, 411, 500],
        "Asks for such an act (act, reason, object); it waits for an approval.",
    ),
];

/// Returns the endpoint for a GET, HEAD or OPTIONS of `path`.
#[must_use]
pub fn reading(path: &str) -> Endpoint {
    find(&Method::GET, path).map_or(Endpoint::Health, |route| route.endpoint)
}

/// Returns the route for `method` and `path`. `None` for health checks and unsupported methods.
#[must_use]
pub fn acting(method: &Method, path: &str) -> Option<&'static Route> {
    find(method, path)
}

/// Finds a route like Patroni: the first segment decides (`/config/anything` is `/config`). Our own
/// paths with two segments must match completely.
fn find(method: &Method, path: &str) -> Option<&'static Route> {
    let path = path.trim_start_matches('/');
    let segment = path.split('/').next().unwrap_or_default();
    ROUTES.iter().find(|route| {
        let known = route.path.get(1..).unwrap_or_default();
        route.method == *method
            && route.endpoint != Endpoint::Health
            && if known.contains('/') { known == path } else { known == segment }
    })
}
