//! The backups as a service: it takes orders, begins what is due, and publishes the catalogue.

use std::sync::Arc;

use matriarch_api::backups::{BackupRequest, NOT_SET_UP};
use matriarch_api::command::CommandReply;
use matriarch_member::shared::BackupOrder;

use super::restored_copy::StopRequest;
use super::{BackupWorker, NO_COPY};
use crate::background::Background;

/// Runs as long as the daemon.
pub async fn keep_running(background: Background) {
    let (mut worker, mut snapshots) = (BackupWorker::default(), background.snapshot.subscribe());
    worker.note_settings(&background.settings().cluster);
    loop {
        tokio::select! {
            order = background.backups.take() => obey(&mut worker, &background, order).await,
            is_due = worker.due() => if is_due {
                worker.begin(background.context().await, &background.problems);
            },
            Ok(()) = snapshots.changed() => worker.note_settings(&background.settings().cluster),
        }
        publish(&worker, &background);
    }
}

fn publish(worker: &BackupWorker, background: &Background) {
    let state = worker.state();
    if background.status().backups != state {
        background.status.send_modify(|status| Arc::make_mut(status).backups = state);
        background.refresh.notify_one();
    }
}

async fn obey(worker: &mut BackupWorker, background: &Background, order: BackupOrder) {
    match order {
        BackupOrder::Request(_, answer) if answer.is_closed() => {}
        BackupOrder::Request(request, answer) => {
            let reply = answer_request(worker, background, request).await;
            // The client asks for the state next, and must not get that from before its request.
            publish(worker, background);
            drop(answer.send(reply));
        }
        BackupOrder::Interrupt => worker.interrupt(),
        BackupOrder::CheckForCopy => worker.check_for_copy(),
        // The job has given up.
        BackupOrder::ReleaseCopy(reply) if reply.is_closed() => {}
        BackupOrder::ReleaseCopy(reply) => {
            worker.take_over_copy(&background.settings());
            if let Err(request) = worker.stop_copy(StopRequest { is_accepted: true, reply }) {
                request.reply.send_replace(Some(Err(NO_COPY.to_owned())));
            }
        }
    }
}

async fn answer_request(
    worker: &mut BackupWorker,
    background: &Background,
    request: BackupRequest,
) -> CommandReply {
    let (settings, leads) = (background.settings(), background.leadership.borrow().leading().is_some());
    let begun = match (request, settings.postgres.backup.clone()) {
        (BackupRequest::Discard, _) => {
            worker.discard_copy(settings);
            return CommandReply::text(202, "the copy is removed");
        }
        (_, None) => return CommandReply::text(409, NOT_SET_UP),
        _ if !leads => return CommandReply::text(409, "only the leader makes backups: ask it"),
        (BackupRequest::Restore(restore), Some(backup)) => {
            let timeline = background.snapshot.borrow().timeline;
            worker.restore_copy((&background.context().await, timeline), backup, restore)
        }
        (BackupRequest::Run(work), Some(_)) => {
            worker.request(work).map_err(|why| CommandReply::text(409, why))
        }
    };
    begun.err().unwrap_or_else(|| CommandReply::text(202, "started: GET /backups shows the progress"))
}
