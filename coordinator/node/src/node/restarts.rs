//! Restarts requested by operators, at once or scheduled. `matriarch_core::decide` decides if a
//! restart is allowed.

use std::sync::Arc;
use std::time::Duration;

use matriarch_api::command::{CommandReply, ReplyBody, RestartRequest};
use matriarch_api::documents::ScheduledRestartDocument;
use matriarch_api::status::NodeStatus;
use matriarch_api::wall_clock;
use matriarch_core::{RequestedAction, Task};
use matriarch_dcs::Moment;
use matriarch_postgres::Postmaster;
use serde_json::Value;
use tokio::sync::{oneshot, watch};

use crate::jobs::{FinishedJob, JobEffect};
use crate::node::Node;
use crate::node::publish::documents::format_time;

/// The minimum delay after which a missed restart is cancelled. Cycles may be some seconds apart.
const MIN_SCHEDULE_TOLERANCE: Duration = Duration::from_secs(5);

impl Node {
    /// Returns an immediate restart for the next decision, or stores a scheduled one.
    pub(crate) fn restart(&mut self, request: RestartRequest) -> Result<RequestedAction, CommandReply> {
        if request.schedule.is_none() {
            return Ok(self.restart_action(&request));
        }
        if self.config.settings.cluster.pause {
            return Err(CommandReply::text(500, "Can't schedule restart in the paused state"));
        }
        if self.requests.scheduled_restart.is_some() {
            return Err(CommandReply::text(409, "Another restart is already scheduled"));
        }
        self.requests.scheduled_restart = Some(ScheduledRestart::new(request, self.postmaster_start()));
        Err(CommandReply::text(202, "Restart scheduled"))
    }

    fn postmaster_start(&self) -> Option<f64> {
        self.postgres.instance.last_status().map(|(_, server_status)| server_status.postmaster_start)
    }

    fn restart_action(&self, request: &RestartRequest) -> RequestedAction {
        RequestedAction::Restart {
            role: request.role.clone(),
            below_version: request.postgres_version.as_ref().map(|(version, _)| *version),
            if_pending: request.restart_pending,
            pending: self.publisher.status.borrow().restart.pending,
            timeout: request.timeout,
        }
    }

    /// Starts a scheduled restart when its time has come. If Postgres was restarted since, it is
    /// cancelled. It waits for running jobs and the end of a pause, but only for a short time.
    pub(crate) fn begin_due_restart(&mut self) {
        let Some(scheduled) = &self.requests.scheduled_restart else { return };
        // A checkpoint can be interrupted. A starting server cannot.
        let busy = self.jobs.running().is_some_and(|job| job.task != Task::Checkpoint);
        if busy || (self.postgres.instance.postmaster().is_some() && !self.postgres.instance.has_answered()) {
            return;
        }
        if scheduled.is_done(self.postmaster_start()) {
            tracing::info!("the scheduled restart is dropped: Postgres was restarted meanwhile");
            self.requests.scheduled_restart = None;
            return;
        }
        let Some((at, text)) =
            scheduled.request.schedule.as_ref().filter(|_| !self.config.settings.cluster.pause)
        else {
            return;
        };
        let Ok(late) = u64::try_from(wall_clock::now().as_second() - at).map(Duration::from_secs) else {
            return;
        };
        if late > (self.config.settings.cluster.loop_wait * 3 / 2).max(MIN_SCHEDULE_TOLERANCE) {
            tracing::warn!(
                "the restart scheduled for {text} is dropped: its time passed {} s ago, while the cluster was paused or this \
                 node was busy; schedule it again if it is still wanted",
                late.as_secs()
            );
            self.requests.scheduled_restart = None;
            return;
        }
        let action = self.restart_action(&scheduled.request);
        self.requests.scheduled_restart = None;
        let (answer, reply) = oneshot::channel();
        self.requests.add(action, answer);
        self.requests.waiting_clients.spawn(async move {
            if let Ok(CommandReply { body: ReplyBody::Text(text), .. }) = reply.await {
                tracing::info!("the scheduled restart: {text}");
            }
        });
    }

    /// Answers the client when the job of a restart has ended. If the server is still starting, the
    /// answer waits.
    pub(crate) fn answer_restart(&mut self, done: &FinishedJob) {
        let Task::Restart { request: Some(id), timeout, .. } = &done.task else { return };
        let Some((_, answer)) = self.requests.remove(*id) else { return };
        let reply = match &done.result {
            Ok(JobEffect::Starting(server, _)) => {
                let time_limit = timeout.unwrap_or_else(|| self.start_timeout());
                let until = self.postgres.instance.down_since().unwrap_or_else(Moment::now) + time_limit;
                let outcome = wait_for_start(Arc::clone(server), self.publisher.status.subscribe(), until);
                self.requests.waiting_clients.spawn(send_result(answer, outcome));
                return;
            }
            Ok(JobEffect::NotStopped(why)) => CommandReply::text(503, format!("not restarted: {why}")),
            Ok(_) => CommandReply::text(200, "restarted successfully"),
            Err(_) => CommandReply::text(503, "restart failed"),
        };
        // The client may have closed the connection.
        let _ = answer.send(reply);
    }

    /// How long to wait for a start if the request has no timeout.
    fn start_timeout(&self) -> Duration {
        let limit = self.config.settings.cluster.failover.primary_start_timeout;
        if limit.is_zero() { self.config.settings.postgres.pg_ctl_timeout } else { limit }
    }
}

/// Sends the result of the start, unless the client closes the connection.
async fn send_result(mut answer: oneshot::Sender<CommandReply>, outcome: impl Future<Output = CommandReply>) {
    let reply = tokio::select! {
        reply = outcome => reply,
        () = answer.closed() => return,
    };
    // The client may close the connection now.
    let _ = answer.send(reply);
}

/// Waits until the server answers, ends, or the timeout expires. After a timeout the start
/// continues.
async fn wait_for_start(
    server: Arc<Postmaster>,
    mut statuses: watch::Receiver<Arc<NodeStatus>>,
    until: Moment,
) -> CommandReply {
    let begun = Moment::now();
    let answers = async {
        statuses
            .wait_for(|status| status.postgres.server.is_some() && status.postgres.checked_at > begun)
            .await
            .is_ok()
    };
    tokio::select! {
        biased;
        () = server.exited() => CommandReply::text(503, "restart failed"),
        true = answers => CommandReply::text(200, "restarted successfully"),
        () = tokio::time::sleep(begun.until(until)) => CommandReply::text(503, "postgres is still starting"),
    }
}

/// A scheduled restart.
#[derive(Debug, Clone)]
pub struct ScheduledRestart {
    /// The original request.
    pub request: RestartRequest,
    /// Start time of the postmaster, if known. If Postgres is restarted earlier, the scheduled
    /// restart is cancelled.
    postmaster_start: Option<String>,
}

impl ScheduledRestart {
    /// Schedules a restart of the postmaster that started at `started` (epoch seconds).
    pub fn new(request: RestartRequest, started: Option<f64>) -> Self {
        Self { request, postmaster_start: started.and_then(format_time) }
    }

    /// Returns true if another postmaster runs now. False if one of the start times is unknown.
    pub fn is_done(&self, started: Option<f64>) -> bool {
        let now = started.and_then(format_time);
        self.postmaster_start.is_some() && now.is_some() && self.postmaster_start != now
    }

    /// The format for the member record.
    pub fn document(&self) -> Value {
        let RestartRequest { schedule, role, postgres_version, timeout, restart_pending } =
            self.request.clone();
        serde_json::json!(ScheduledRestartDocument {
            schedule: schedule.map(|(_, text)| text).unwrap_or_default(),
            postmaster_start_time: Some(self.postmaster_start.clone()).into(),
            postgres_version: postgres_version.map(|(_, text)| text),
            role,
            restart_pending: restart_pending.then_some(true.into()),
            timeout: timeout.map(|timeout| timeout.as_secs().into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_known_start_tells_that_the_server_was_restarted() {
        let of = |started| ScheduledRestart::new(RestartRequest::default(), started);
        assert!(of(Some(1.5)).is_done(Some(2.5)));
        assert!(!of(Some(1.5)).is_done(Some(1.5)));
        assert!(!of(Some(1.5)).is_done(None), "it does not answer");
        assert!(!of(None).is_done(Some(2.5)), "it did not answer when this was scheduled");
    }

    #[test]
    fn all_that_was_asked_is_published() {
        let request = RestartRequest {
            schedule: Some((0, "2099-11-20T09:04:00+00:00".to_owned())),
            role: Some("replica".to_owned()),
            postgres_version: Some((160_001, "16.1".to_owned())),
            timeout: Some(Duration::from_secs(90)),
            restart_pending: true,
        };
        let wanted = json!({
            "role": "replica", "postgres_version": "16.1", "restart_pending": true, "timeout": 90,
            "schedule": "2099-11-20T09:04:00+00:00", "postmaster_start_time": null,
        });
        assert_eq!(ScheduledRestart::new(request, None).document(), wanted);
    }
}
