//! The calls that the server answers itself: health checks, documents and metrics.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use axum::response::IntoResponse as _;
use futures::FutureExt as _;
use http::Method;
use matriarch_config::public_settings;
use matriarch_dcs::{ClusterView, Moment, Work};
use serde_json::{Map, Value};

use crate::admission::PublicBody;
use crate::backups::BackupCatalog;
use crate::call::{AnyCall, CallContext, NoBody, PlainTextBody, RestCall, SentenceBody, TypedResponse};
use crate::command::CommandReply;
use crate::command::operation::OperationStatus;
use crate::documents::{
    ClusterDocument, LoginDocument, MembersDocument, NodeDocument, RoleDocument, SettingsDocument,
    WhyDocument,
};
use crate::json_format::spaced;
use crate::lenient::NumberOrText;
use crate::overview::{self, MemberReport, OverviewDocument};
use crate::routes::{AllowedCallers, ErrorBody};
use crate::state::Caller;
use crate::status::NodeStatus;
use crate::{documents, health, metrics, response, routes, signature, status_page, wall_clock};

const CHECK: &[u16] = &[200, 503];

/// The calls of this file, in the order of the reference page.
pub(crate) static CALLS: &[&dyn AnyCall] = &[
    &ROOT,
    &health_check("/primary", "This node is the leader and takes writes. Also /master, /read-write."),
    &health_check("/leader", "This node holds the leader lease, even in a standby cluster."),
    &health_check("/standby-leader", "This node leads a standby cluster. Also /standby_leader."),
    &health_check(
        "/replica",
        "A running standby without the tag noloadbalance. ?lag=1MB limits how far it may lag, \
         ?replication_state=streaming and ?tag_name=value narrow further.",
    )
    .query(&[
        ("lag", "string", "How far it may be behind, such as 1MB."),
        ("replication_state", "string", "The state that it must have, such as streaming."),
    ]),
    &health_check("/read-only", "The leader or a standby."),
    &health_check("/sync", "A synchronous standby. Also /synchronous."),
    &health_check("/async", "A standby that is neither synchronous nor in the quorum. Also /asynchronous."),
    &health_check("/quorum", "A quorum standby."),
    &health_check("/read-only-sync", "The leader or a synchronous standby. Also /read-only-synchronous."),
    &health_check("/read-only-quorum", "The leader or a quorum standby."),
    &health_check("/health", "Postgres is running, in any role."),
    &RestCall::get("/liveness", CHECK, "The main loop of the daemon is running.", |context, NoBody| {
        liveness(context).boxed()
    }),
    &RestCall::get(
        "/readiness",
        CHECK,
        "The leader, or a streaming standby within ?lag= (mode=apply or mode=write).",
        |context, NoBody| readiness(context).boxed(),
    )
    .query(&[
        ("lag", "string", "How far a standby may be behind, such as 1MB."),
        ("mode", "string", "What counts as its position: apply or write."),
    ]),
    &RestCall::get(
        "/patroni",
        &[200],
        "What this node knows of itself. Under `patroni` matriarch adds its version and `known_timeline`, the \
         highest timeline that it has read from the store, `replicates_from_epoch`, the epoch of the only leader \
         that it replicates from (the leader key's create revision; 0 while there may be another), \
         `silent_leader_epoch`, the epoch of the leader whose host does not respond to this node (0 if it does), \
         `no_room` if a disk that Postgres writes to is full, `disk_hangs` if that disk did not answer during a \
         failover, `low_settings` if Postgres would shut down on promotion because its settings are lower than the \
         primary's, `restored_backup` if its data directory was restored by a backup tool and has not recovered \
         yet, `withheld` why this node may only follow, `untested` why clients must not use this new primary yet, \
         and while a copy is made `copying`: its progress, or what it is waiting for; `copy_failed` says why the \
         last new copy was not made, and `has_copied` if this daemon has completed it; \
         `logical_slots` are the logical replication slots whose consumers could \
         continue if this member became the leader; `retrying` lists what this node has tried for more than a \
         minute without success: `what`, `since` (epoch seconds), `tries`, `cause`, `way_out`.",
        |context, NoBody| patroni(context).boxed(),
    ),
    &RestCall::get(
        "/cluster",
        CHECK,
        "Members, roles, lag, pause and planned switchovers.",
        |context, NoBody| cluster(context).boxed(),
    )
    .errors(ErrorBody::Answer),
    &RestCall::get("/members", CHECK, "The members of /cluster alone.", |context, NoBody| {
        members(context).boxed()
    }),
    &RestCall::get("/history", CHECK, "Past promotions, oldest first.", |context, NoBody| {
        history(context).boxed()
    }),
    &RestCall::get(
        "/config",
        &[200, 502],
        "The configuration that the cluster shares. Without a login, only harmless values are shown.",
        |context, NoBody| config(context).boxed(),
    ),
    &RestCall::get("/metrics", &[200], "Metrics in Prometheus's text format.", |context, NoBody| {
        metrics(context).boxed()
    }),
    &RestCall::get(
        "/failsafe",
        &[200, 502],
        "Members that the leader asks when the store is gone.",
        |context, NoBody| failsafe(context).boxed(),
    ),
    &RestCall::get(
        "/api/role",
        &[200],
        "primary, replica or unknown, with host name and time.",
        |context, NoBody| role(context).boxed(),
    ),
    &WHY,
    &RestCall::get(
        "/report",
        &[200],
        "What the person on call needs to know about this member: problems, disks, connections, slots, \
         certificates and backups.",
        |context, NoBody| report(context).boxed(),
    ),
    &OVERVIEW,
    &RestCall::get(
        "/openapi.json",
        &[200],
        "This interface as an OpenAPI 3.1 document.",
        |context, NoBody| openapi(context).boxed(),
    ),
    &BACKUPS,
    &CHALLENGE,
    &JOIN,
    &KEYRING,
    &REMOVAL,
    &RestCall::get(
        "/troubleshooting",
        &[200],
        "The page Troubleshooting of the manual, for the links on the status page.",
        |_, NoBody| async { TypedResponse::<SentenceBody>::raw(status_page::troubleshooting()) }.boxed(),
    ),
    &RestCall::get(
        "/login",
        &[200],
        "The name of the calling user (null for the shared login), and the role.",
        |context, NoBody| login(context).boxed(),
    )
    .callers(AllowedCallers::Users),
];

/// `GET /`. It also answers each GET that matches no other call.
pub(crate) static ROOT: RestCall<NoBody, NodeDocument> =
    health_check("/", "Like /primary. A browser gets the status page of the cluster.");

/// `GET /why`.
pub static WHY: RestCall<NoBody, WhyDocument> = RestCall::get(
    "/why",
    &[200, 400],
    "The last decision, its reason, and what keeps each member from becoming leader, and what \
         this node has tried for more than a minute without success (`retrying`). ?last=20 and \
         ?since=2026-11-20T09:04:00Z add the decisions before it.",
    |context, NoBody| why(context).boxed(),
)
.query(&[
    ("last", "integer", "Also return this number of earlier decisions."),
    ("since", "string", "Also return the decisions since this time, in ISO 8601 with a time zone."),
])
.errors(ErrorBody::PlainText);

/// `GET /overview`.
pub static OVERVIEW: RestCall<NoBody, OverviewDocument> = RestCall::get(
    "/overview",
    &[200],
    "All that the status page shows: the cluster, its last promotions, and the reports of all \
         members. This member asks the others at most every 5 s.",
    |context, NoBody| overview(context).boxed(),
);

/// `GET /backups`.
pub static BACKUPS: RestCall<NoBody, BackupCatalog> = RestCall::get(
    "/backups",
    &[200],
    "The backups known to the leader, the running job, the last archived WAL, the last \
         verification and the last drill.",
    |context, NoBody| backups(context).boxed(),
);

/// `GET /matriarch/challenge`.
pub(crate) static CHALLENGE: RestCall<NoBody, NoBody> = RestCall::get(
    "/matriarch/challenge",
    &[200],
    "The header matriarch-challenge, with which a member signs its next call.",
    |context, NoBody| challenge(context).boxed(),
);

/// `GET /matriarch/join`.
pub static JOIN: RestCall<NoBody, SentenceBody> = RestCall::get(
    "/matriarch/join",
    &[200, 404],
    "A new host fetches its invitation, once. The answer is encrypted with the token.",
    |context, NoBody| join(context).boxed(),
)
.query(&[("id", "string", "SHA-256 of the token.")]);

async fn join(context: CallContext) -> TypedResponse<SentenceBody> {
    let asked = health::first(context.query(), "id").zip(context.node.view());
    let reply = match asked.and_then(|(id, view)| context.node.invitations.take(&id, &view, Moment::now())) {
        Some((name, sealed)) => {
            let address = context.address();
            tracing::warn!("{address} has used the token for {name}, and got the passwords of the cluster");
            CommandReply::text(200, sealed)
        }
        None => {
            CommandReply::text(404, "the token was used or has expired: run matriarchctl member add again")
        }
    };
    TypedResponse::raw(reply.into_response())
}

/// `GET /matriarch/keyring`. It needs no login, because the caller may have missed a change of the passwords.
pub static KEYRING: RestCall<NoBody, SentenceBody> = RestCall::get(
    "/matriarch/keyring",
    &[200, 403, 503],
    "A member fetches a newer certificate authority and newer passwords. The answer is sealed to its key.",
    |context, NoBody| keyring(context).boxed(),
)
.query(&[("request", "string", "The first message of a Noise handshake with the key of the member.")]);

async fn keyring(context: CallContext) -> TypedResponse<SentenceBody> {
    let request = health::first(context.query(), "request").unwrap_or_default().into_owned();
    let from = context.address();
    let command = crate::command::RestCommand::Keyring { request, from: from.clone() };
    let reply = context.node.send_command(Ok(command)).await;
    if reply.code == 403 {
        let mut refusals = context.node.refusals.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let why = "a request for the keyring was refused: it has no key of a member";
        if let Some(line) = refusals.line_to_log(why, Moment::now()) {
            tracing::warn!("{line}. It came from {from}");
        }
    }
    TypedResponse::raw(reply.into_response())
}

/// `GET /matriarch/removal`. It needs no login, because a removal ends by changing the password of its caller.
pub static REMOVAL: RestCall<NoBody, OperationStatus> = RestCall::get(
    "/matriarch/removal",
    &[200, 503],
    "Like /operation, but without the user, and with a text only for a removal or a change of the passwords.",
    |context, NoBody| removal(context).boxed(),
);

async fn removal(context: CallContext) -> TypedResponse<OperationStatus> {
    let StatusAndView { status, view, now } = context.current().await;
    let view = view.filter(|_| health::store_is_fresh(&status, now));
    let shown = view.as_ref().and_then(|view| view.operation.as_ref()).map(|record| {
        let mut shown = OperationStatus { asked_by: String::new(), ..(&record.value).into() };
        if !matches!(record.value.work, Work::MemberRemoval(_) | Work::Credentials(_)) {
            shown.text.clear();
        }
        shown
    });
    TypedResponse::or_error(shown.as_ref(), 503)
}

const fn health_check(path: &'static str, summary: &'static str) -> RestCall<NoBody, NodeDocument> {
    RestCall::get(path, CHECK, summary, |context, NoBody| health(context).boxed())
        .health_check()
        .errors(ErrorBody::Answer)
}

/// The status and the cluster view at the time of the request.
struct StatusAndView {
    status: Arc<NodeStatus>,
    view: Option<Arc<ClusterView>>,
    now: Moment,
}

impl CallContext {
    async fn current(&self) -> StatusAndView {
        self.node.refresh_if_primary().await;
        StatusAndView {
            status: self.node.status.borrow().clone(),
            view: self.node.view(),
            now: Moment::now(),
        }
    }
}

async fn health(context: CallContext) -> TypedResponse<NodeDocument> {
    let (node, path, headers) = (&context.node, context.head.uri.path(), &context.head.headers);
    if status_page::is_wanted(path, headers) {
        return TypedResponse::raw(status_page::page());
    }
    if let Some(caller) = context.head.extensions.get::<Caller>() {
        node.proxies.note_check(caller.address, &context.head, Moment::now());
    }
    let check = |status: &NodeStatus| health::check(path, context.query(), status, Moment::now());
    node.wait_for_start(|status| check(status) == health::OK).await;
    node.wait_for_promotion(path, context.query()).await;
    node.refresh_if_primary().await;
    let (status, now) = (node.status.borrow().clone(), Moment::now());
    let code = check(&status);
    let path_hint = (code != health::OK).then(|| status_page::wrong_path(path, headers)).flatten();
    TypedResponse::raw(path_hint.unwrap_or_else(|| response::json(code, node.document(status, now))))
}

async fn liveness(context: CallContext) -> TypedResponse<NoBody> {
    let current = context.current().await;
    TypedResponse::raw(response::bare(health::liveness(&current.status, current.now)))
}

async fn readiness(context: CallContext) -> TypedResponse<NoBody> {
    let current = context.current().await;
    TypedResponse::raw(response::bare(health::readiness(context.query(), &current.status, current.now)))
}

async fn patroni(context: CallContext) -> TypedResponse<NodeDocument> {
    let node = &context.node;
    // Without a leader, Patroni's members ask for these positions too, and do not write `?fresh`.
    let is_election = context.query() == "fresh"
        || node.view().is_none_or(|view| view.leader.is_none() && view.patroni_members().next().is_some());
    match context.head.method {
        Method::GET if is_election => node.refresh_now().await,
        Method::GET => node.refresh().await,
        _ => {}
    }
    let status = node.status.borrow().clone();
    TypedResponse::raw(response::json(200, node.document(status, Moment::now())))
}

/// While the store is down, returns the last known state with status 503.
async fn cluster(context: CallContext) -> TypedResponse<ClusterDocument> {
    let current = context.current().await;
    let code = if health::store_is_fresh(&current.status, current.now) { 200 } else { 503 };
    match current.view {
        Some(view) => TypedResponse::json(code, &documents::cluster(&view, &current.status.scope)),
        None => TypedResponse::or_error(None, 503),
    }
}

async fn members(context: CallContext) -> TypedResponse<MembersDocument> {
    TypedResponse::or_error(context.current().await.view.as_deref().map(documents::members).as_ref(), 503)
}

async fn history(context: CallContext) -> TypedResponse<Vec<Vec<NumberOrText>>> {
    TypedResponse::json(
        200,
        &context.current().await.view.as_deref().map(documents::history).unwrap_or_default(),
    )
}

async fn config(context: CallContext) -> TypedResponse<SettingsDocument> {
    let Some(settings) = context.current().await.view.as_deref().and_then(documents::config) else {
        return TypedResponse::or_error(None, 502);
    };
    let mut answer = response::json(200, spaced(&settings));
    let all = Value::Object(settings.0);
    let public = public_settings::public(&all);
    if public != all {
        answer.extensions_mut().insert(PublicBody(spaced(&public)));
    }
    TypedResponse::raw(answer)
}

async fn challenge(context: CallContext) -> TypedResponse<NoBody> {
    let (mut answer, challenge) = (response::bare(200), context.node.signatures.challenge(Moment::now()));
    if let Ok(challenge) = challenge.try_into() {
        answer.headers_mut().insert(signature::CHALLENGE, challenge);
    }
    TypedResponse::raw(answer)
}

async fn failsafe(context: CallContext) -> TypedResponse<BTreeMap<String, String>> {
    TypedResponse::or_error(
        context.current().await.view.as_deref().and_then(documents::failsafe).as_ref(),
        502,
    )
}

async fn metrics(context: CallContext) -> TypedResponse<PlainTextBody> {
    let StatusAndView { status, view, now } = context.current().await;
    let requests = context.node.requests.load(Ordering::Relaxed);
    TypedResponse::raw(response::metrics(metrics::page(&status, view.as_deref(), requests, now)))
}

async fn role(context: CallContext) -> TypedResponse<RoleDocument> {
    let StatusAndView { status, now, .. } = context.current().await;
    let time = wall_clock::epoch(wall_clock::now());
    TypedResponse::json(200, &documents::role_document(&status, &context.node.hostname, time, now))
}

/// With `?last=` or `?since=`, also returns earlier decisions.
async fn why(context: CallContext) -> TypedResponse<WhyDocument> {
    let current = context.current().await;
    let parameter = |key: &str| health::first(context.query(), key);
    let last = parameter("last").map(|text| text.parse::<usize>().ok().filter(|last| *last > 0));
    let since = parameter("since").map(|text| wall_clock::schedule(&text).ok().map(|(since, _)| since));
    let refuse = |text| TypedResponse::raw(response::text(400, text));
    let history = match (last, since) {
        (None, None) => None,
        (Some(None), _) => return refuse("last must be a positive integer, such as ?last=20"),
        (_, Some(None)) => {
            return refuse("since must be a timestamp with a time zone, such as ?since=2026-11-20T09:04:00Z");
        }
        (last, since) => Some(context.node.recent_decisions.latest(last.flatten(), since.flatten())),
    };
    TypedResponse::json(200, &documents::why(&current.status, history))
}

/// Returns the last known status, so that an open page causes no query in PostgreSQL.
async fn report(context: CallContext) -> TypedResponse<MemberReport> {
    let status = context.node.status.borrow().clone();
    let haproxies = context.node.proxies.names(Moment::now());
    TypedResponse::json(200, &MemberReport::of(&status, haproxies, Moment::now()))
}

async fn overview(CallContext { node, .. }: CallContext) -> TypedResponse<OverviewDocument> {
    let (view, others) = (node.view(), node.other_members().await);
    let status = node.status.borrow().clone();
    let (now, view) = (Moment::now(), view.as_deref());
    let document = overview::document(&status, view, others, node.proxies.names(now), now);
    TypedResponse::json(200, &document)
}

async fn backups(context: CallContext) -> TypedResponse<BackupCatalog> {
    TypedResponse::json(200, &*context.current().await.status.backups)
}

/// Returns the user who is logged in, for the status page.
async fn login(context: CallContext) -> TypedResponse<LoginDocument> {
    let caller = context.caller();
    TypedResponse::json(200, &LoginDocument { name: caller.name, role: caller.right })
}

async fn openapi(_: CallContext) -> TypedResponse<Map<String, Value>> {
    static DOCUMENT: LazyLock<String> = LazyLock::new(routes::openapi);
    TypedResponse::raw(response::json(200, DOCUMENT.as_str()))
}
