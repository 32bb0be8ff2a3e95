//! Answers the REST commands that no decision about the primary depends on.

use matriarch_api::command::{CommandReply, PendingCommand, RestCommand};
use matriarch_member::service::ServiceName;
use matriarch_member::shared::Mailbox;
use tokio::task::JoinSet;

use crate::background::Background;
use crate::declared;
use crate::monitor::activity;
use crate::quarantine::QuarantineTask;
use crate::warm::Warmer;

/// Gives each command a task. A client that has gone does not end it.
pub async fn serve(background: Background, warmer: Warmer, quarantine: Mailbox<QuarantineTask>) {
    let mut running = JoinSet::new();
    loop {
        let (own, warmer) = (background.clone(), warmer.clone());
        let problems = background.problems.clone();
        tokio::select! {
            PendingCommand { command, answer } = background.commands.take() => if !answer.is_closed() {
                let work = async move { drop(answer.send(perform(own, warmer, command).await)) };
                running.spawn(ServiceName::Commands.pass(problems, work));
            },
            task = quarantine.take() => {
                let work = async move { task.perform(&own.context().await).await };
                running.spawn(ServiceName::Commands.pass(problems, work));
            }
            Some(_) = running.join_next() => {}
        }
    }
}

async fn perform(background: Background, warmer: Warmer, command: RestCommand) -> CommandReply {
    match command {
        RestCommand::ShowActivity { only_sessions } => {
            activity::show(background.context().await, only_sessions).await
        }
        RestCommand::EndSession { by, request } => {
            activity::end_session(background.context().await, by, request).await
        }
        RestCommand::AddDatabase(by, request) => declared::add(background, by, request).await,
        RestCommand::WarmUp => warmer.warm_up().await,
        RestCommand::WorkingSet(request) => warmer.working_set(request).await,
        other => CommandReply::text(501, format!("{other:?} is not for a service")),
    }
}
