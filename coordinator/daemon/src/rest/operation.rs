//! Handles `/operation`. It only reads and writes the record: the main loops of the members do the work.

use matriarch_api::command::CommandReply;
use matriarch_api::command::operation::{
    BEGIN_OPERATION, CANCEL_OPERATION, OperationRequest, SHOW_OPERATION,
};
use matriarch_api::identity::CallerIdentity;
use matriarch_api::wall_clock;
use matriarch_config::ClusterConfig;
use matriarch_core::operation;
use matriarch_dcs::{ClusterView, Operation, Restore, Revision, Work};
use matriarch_node::keyring::steps;
use matriarch_postgres::run_blocking;

use crate::rest::{CommandRunner, unreachable_store};

/// How often a write is tried. A member may write the next phase at the same time.
const TRIES: usize = 5;

/// `GET /operation`.
pub(super) fn show(view: &ClusterView) -> CommandReply {
    match &view.operation {
        Some(record) => SHOW_OPERATION.reply(200, &(&record.value).into()),
        None => CommandReply::text(404, "no operation has been requested"),
    }
}

/// Returns the first phase of the requested operation, and its scheduled time.
fn work_of(
    request: OperationRequest,
    view: &ClusterView,
    now: u64,
    passwords_stay: Option<String>,
) -> Result<(Work, Option<String>), CommandReply> {
    match request {
        OperationRequest::RollingRestart(request) => {
            request.check().map(|(restart, at)| (Work::RollingRestart(restart), at))
        }
        OperationRequest::Credentials { change } => Ok((operation::first_step(view, change), None)),
        OperationRequest::MajorUpgrade(request) => operation::first_upgrade_phase(view, request.into(), now)
            .map(|work| (work, None))
            .map_err(|why| CommandReply::text(409, why)),
        // Kubernetes would start the pod again, and the store would refuse it for good.
        OperationRequest::MemberRemoval { .. } if matriarch_config::is_pod() => Err(CommandReply::text(
            409,
            "the members are the pods of a StatefulSet: change members in the values of the chart",
        )),
        OperationRequest::MemberRemoval { member } => {
            let settings = view.config.as_ref().map(|config| ClusterConfig::from_document(&config.value).0);
            operation::first_removal_phase(view, &settings.unwrap_or_default(), member, passwords_stay)
                .map(|work| (work, None))
                .map_err(|why| CommandReply::text(409, why))
        }
        OperationRequest::Restore { source } => {
            let leader = view.leader.as_ref().ok_or_else(|| CommandReply::text(409, operation::NO_LEADER))?;
            Ok((Work::Restore(Restore::new(leader.name.clone(), source)), None))
        }
    }
}

impl CommandRunner {
    /// Returns why the passwords of this node cannot be changed. If that is unknown, the change finds out.
    async fn why_passwords_stay(&self) -> Option<String> {
        let source = self.local.as_ref()?.source.clone();
        let read = move || Ok(source.load().ok().and_then(|loaded| steps::why_passwords_stay(&loaded.node)));
        run_blocking(read).await.ok()?
    }

    /// `POST /operation`.
    pub(super) async fn begin_operation(
        &self,
        view: ClusterView,
        by: CallerIdentity,
        request: OperationRequest,
    ) -> CommandReply {
        let now = u64::try_from(wall_clock::now().as_millisecond()).unwrap_or_default();
        let passwords_stay = self.why_passwords_stay().await;
        let begun = self.write_operation(view, |view| {
            let (work, at) = work_of(request.clone(), view, now, passwords_stay.clone())?;
            operation::begin(view, view.modes().pause, by.name.clone().unwrap_or_default(), work, at, now)
                .map_err(|why| CommandReply::text(409, why))
        });
        begun.await.map_or_else(|refusal| refusal, |begun| BEGIN_OPERATION.reply(202, &(&begun).into()))
    }

    /// `DELETE /operation`.
    pub(super) async fn cancel_operation(&self, view: ClusterView, by: CallerIdentity) -> CommandReply {
        let cancelled = self.write_operation(view, |view| {
            if let Some(why) = operation::why_too_late(view) {
                return Err(CommandReply::text(409, why));
            }
            operation::cancel(view, by.name.clone().unwrap_or_default())
                .ok_or_else(|| CommandReply::text(404, "no operation is open"))
        });
        cancelled.await.map_or_else(|refusal| refusal, |ended| CANCEL_OPERATION.reply(200, &(&ended).into()))
    }

    /// Writes the record that `change` makes from the view. Reads the store again if the record has
    /// changed since the view.
    async fn write_operation(
        &self,
        mut view: ClusterView,
        change: impl Fn(&ClusterView) -> Result<Operation, CommandReply>,
    ) -> Result<Operation, CommandReply> {
        let store_failed = |error| unreachable_store(&error);
        for _ in 0..TRIES {
            let (record, guard) = (change(&view)?, view.operation.map_or(Revision(0), |last| last.revision));
            if self.dcs.write_operation(&record, guard, None).await.map_err(store_failed)? {
                return Ok(record);
            }
            view = self.dcs.load().await.map_err(store_failed)?;
        }
        Err(CommandReply::text(
            409,
            "the operation was changed at the same time, so nothing was written: ask again",
        ))
    }
}
