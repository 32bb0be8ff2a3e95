//! Answers `/activity`. The sessions are read on the daemon's own connection, which is there when clients have taken
//! all others.

use std::time::Duration;

use matriarch_api::activity::{Activity, SYNC_REP};
use matriarch_api::audit::AuditEvent;
use matriarch_api::command::CommandReply;
use matriarch_api::command::activity::{EndSession, SHOW_ACTIVITY};
use matriarch_api::identity::CallerIdentity;
use matriarch_data_dir::audit;
use matriarch_member::context::Context;
use matriarch_postgres::query::{QueryError, SessionTimeouts};
use matriarch_postgres::{ConnectTarget, PostgresSession, activity, run_blocking};

/// Time limit for reading all databases, and for the audit log.
const TIMEOUT: Duration = Duration::from_secs(5);

async fn read_sessions(context: &Context) -> Result<(&PostgresSession, Activity), CommandReply> {
    let session = context
        .session
        .as_deref()
        .ok_or_else(|| CommandReply::text(503, "Postgres does not answer: see matriarchctl why"))?;
    let found = activity::sessions(session, true).await;
    Ok((session, found.map_err(|error| CommandReply::text(503, error.to_string()))?))
}

/// `GET /activity`.
pub async fn show(context: Context, only_sessions: bool) -> CommandReply {
    let mut found = match read_sessions(&context).await {
        Ok((_, found)) => found,
        Err(reply) => return reply,
    };
    if !only_sessions {
        let read = tokio::time::timeout(TIMEOUT, add_databases(context.settings.local(), &mut found)).await;
        match read.unwrap_or(Err(QueryError::TimedOut(TIMEOUT))) {
            Err(error) => found.notes.push(format!("Not all databases were read: {error}")),
            Ok(()) if found.statements.is_empty() => found.notes.push(
                "For slow statements, add pg_stat_statements to shared_preload_libraries, and create that extension in the database postgres"
                    .to_owned(),
            ),
            Ok(()) => {}
        }
    }
    SHOW_ACTIVITY.reply(200, &found)
}

async fn add_databases(server: ConnectTarget, found: &mut Activity) -> Result<(), QueryError> {
    let databases =
        activity::add_databases(&PostgresSession::open(&server, SessionTimeouts::default()).await?, found)
            .await?;
    for database in databases {
        let target = server.in_database(&database);
        let read = async {
            activity::add_database(&PostgresSession::open(&target, SessionTimeouts::default()).await?, found)
                .await
        };
        if let Err(error) = read.await {
            found.notes.push(format!("The database {} was not read: {error}", target.database));
        }
    }
    Ok(())
}

/// `POST /activity`.
pub async fn end_session(context: Context, by: CallerIdentity, request: EndSession) -> CommandReply {
    let (session, found) = match read_sessions(&context).await {
        Ok(read) => read,
        Err(reply) => return reply,
    };
    let EndSession { pid, started, terminate } = request;
    let has_ended =
        || CommandReply::text(404, format!("session {pid} has already ended, so nothing was changed"));
    let Some(target) = found.session(pid).filter(|target| target.started == started) else {
        return has_ended();
    };
    let refuse = |why: &str| CommandReply::text(409, format!("session {pid} {why}: terminate it instead"));
    if !terminate && target.waits_for == SYNC_REP {
        return refuse(
            "is waiting for a standby, and a cancel would confirm a commit that a failover can lose",
        );
    }
    if !terminate && target.state.starts_with("idle") {
        return refuse("is not running a statement, so a cancel would release none of its locks");
    }
    let done = activity::end_session(session, request).await;
    let (paths, act) = (context.settings.paths.clone(), if terminate { "terminate" } else { "cancel" });
    let (reply, outcome) = match done {
        Ok(false) => return has_ended(),
        Ok(true) if terminate => {
            (CommandReply::text(200, format!("session {pid} was terminated")), audit::DONE.to_owned())
        }
        Ok(true) => (
            CommandReply::text(200, format!("the statement of session {pid} was cancelled")),
            audit::DONE.to_owned(),
        ),
        Err(error) => (
            CommandReply::text(503, format!("{error}: see if session {pid} is still there")),
            format!("unknown: {error}"),
        ),
    };
    let (who, what) = (by.name.unwrap_or_else(|| "an operator".to_owned()), target.to_string());
    tracing::info!("{who} asked to {act} {what}");
    let event = AuditEvent {
        who,
        what,
        outcome,
        ..audit::new_event(context.settings.node.name.as_str(), act, &paths)
    };
    // The line comes second, because a full disk may be the reason to end the session.
    let written = tokio::time::timeout(
        TIMEOUT,
        run_blocking(move || audit::append(&paths, &event).map_err(std::io::Error::other)),
    );
    if let Err(error) = written.await.map_err(std::io::Error::other).flatten() {
        tracing::error!("the audit log lacks the end of session {pid}: {error}");
    }
    reply
}
