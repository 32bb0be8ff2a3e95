//! REST commands for the quarantine and for actions that need an approval: request an action,
//! approve it, execute it. Every approval is written to the audit log.

use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use matriarch_api::audit;
use matriarch_api::audit::AuditEvent;
use matriarch_api::command::approvals::{
    AGREE, ASK, ApprovalListing, ApprovalOutcome, ApprovalRow, LIST_APPROVALS, StandingApproval, WAITS,
};
use matriarch_api::command::quarantine::{AUDIT, AuditDocument, LIST_ENTRIES, QuarantineListing, SHOW_ENTRY};
use matriarch_api::command::{ApprovalCommand, CommandReply};
use matriarch_api::identity::CallerIdentity;
use matriarch_core::data_dir::approval::{
    Approval, ApprovalDenial, ApprovalLevel, ApprovalRequest, ApprovalSubject, ProtectedAction, VerifiedUser,
};
use matriarch_core::data_dir::{PurgeAuthorization, approval};
use matriarch_data_dir as data_dir;
use matriarch_data_dir::approvals::{ApprovalError, StoredApproval, UNPROTECTED_TIME};
use matriarch_data_dir::{DataDirError, approvals, audit as audit_log, list, purge};
use matriarch_member::evidence;
use matriarch_postgres::{Paths, run_blocking};
use matriarch_services::quarantine::{PurgeOrder, QuarantineTask};
use serde_json::json;
use tokio::sync::oneshot;

use crate::rest::CommandRunner;

/// How long the approval of a purge waits for its end.
const TIMEOUT: Duration = Duration::from_secs(20);

impl CommandRunner {
    /// Handles `/approvals` and its sub-paths.
    pub(super) async fn handle_approvals(&self, command: ApprovalCommand) -> CommandReply {
        match command {
            ApprovalCommand::List => self.list().await,
            ApprovalCommand::Ask { by, act, object, reason } => {
                self.add_request(by, &act, object, reason).await
            }
            ApprovalCommand::Agree { by, ticket, saw, words } => self.approve(by, ticket, saw, words).await,
        }
    }

    async fn list(&self) -> CommandReply {
        let paths = self.records.paths.clone();
        let (stored, object) =
            match run_or_500(move || Ok((approvals::read(&paths)?, approvals::data_directory(&paths)))).await
            {
                Ok(read) => read,
                Err(reply) => return reply,
            };
        let now = approvals::clocks();
        let active_approval = |action: ProtectedAction| {
            let (request, by, at) = approvals::valid_approval(&stored, action, &object, now.as_ref()?)?;
            let until = time(at.wall.saturating_add(UNPROTECTED_TIME.as_secs().cast_signed()));
            Some(StandingApproval { by: vec![name(&request.requester), name(&by)], until })
        };
        let requests = stored.iter().map(row).collect();
        let (unprotected, lose) =
            (active_approval(ProtectedAction::Unprotect), active_approval(ProtectedAction::Lose));
        LIST_APPROVALS.reply(200, &ApprovalListing { requests, unprotected, lose })
    }

    async fn add_request(
        &self,
        by: CallerIdentity,
        act: &str,
        object: Option<String>,
        reason: String,
    ) -> CommandReply {
        let by = identity(by);
        let (subject, level) = match self.subject(act, object).await {
            Ok(subject) => subject,
            Err(reply) => return reply,
        };
        let (paths, who) = (self.records.paths.clone(), by.clone());
        let (owned, why) = (subject.clone(), reason.clone());
        let done = run_or_500(move || Ok(approvals::add_request(&paths, owned, level, who, why))).await;
        let done = match done {
            Ok(done) => done,
            Err(reply) => return reply,
        };
        let (outcome, reply) = match done {
            Ok(request) => {
                if level == ApprovalLevel::Confirm {
                    tracing::warn!(
                        "{} asks to {act} {}: to confirm it, type the words: {}",
                        name(&by),
                        subject.object,
                        request.words
                    );
                } else {
                    tracing::warn!("{} asks to {act} {}: {reason}", name(&by), subject.object);
                }
                (format!("waits, ticket {:032x}", request.ticket), ASK.reply(202, &row(&unapproved(request))))
            }
            Err(error) => (format!("denied: {error}"), denied(&error)),
        };
        self.audit_request("ask", act, &by, &subject, reason, outcome).await;
        reply
    }

    /// The subject of an action, and who must approve it.
    async fn subject(
        &self,
        act: &str,
        object: Option<String>,
    ) -> Result<(ApprovalSubject, ApprovalLevel), CommandReply> {
        let status = self.status.borrow().clone();
        let node = || status.name.to_string();
        let action = ProtectedAction::ALL.into_iter().find(|action| action.command_name() == act);
        let subject = match (action, object) {
            (Some(action @ ProtectedAction::Purge), Some(entry)) => {
                let level = self.required_approval(&entry).await?;
                let object = approvals::describe_path(&purge::content(&self.records.quarantine.join(entry)));
                return Ok((ApprovalSubject { action, place: node(), object }, level));
            }
            (Some(ProtectedAction::Purge), None) => {
                return Err(CommandReply::text(400, "object is missing: name the entry of the quarantine"));
            }
            (Some(action @ (ProtectedAction::Unprotect | ProtectedAction::Lose)), None) => ApprovalSubject {
                action,
                place: node(),
                object: approvals::data_directory(&self.records.paths),
            },
            (Some(action @ ProtectedAction::Forget), None) => {
                let records = format!("the records of the cluster {}", status.scope);
                ApprovalSubject { action, place: node(), object: records }
            }
            (Some(_), Some(_)) => {
                return Err(CommandReply::text(
                    400,
                    format!("{act} applies to this node itself: omit object"),
                ));
            }
            _ => {
                return Err(CommandReply::text(
                    400,
                    format!("act should be unprotect, lose, forget or purge, not {act:?}"),
                ));
            }
        };
        // Assume the worst case, because nothing is known about the data.
        let affected = approval::AffectedData {
            leader: false,
            copies: None,
            min_copies: 0,
            unique: approval::WalAtRisk::Unknown,
        };
        let level = approval::level(subject.action, &affected);
        Ok((subject, level))
    }

    /// Who must approve the deletion of a quarantine entry.
    async fn required_approval(&self, entry: &str) -> Result<ApprovalLevel, CommandReply> {
        let (answer, reply) = oneshot::channel();
        let quarantine_task = QuarantineTask::RequiredApproval { entry: entry.to_owned(), answer };
        self.quarantine_tasks.post(quarantine_task);
        match tokio::time::timeout(TIMEOUT, reply).await {
            Ok(Ok(reply)) => reply.map_err(|why| CommandReply::text(409, why)),
            _ => Err(CommandReply::text(503, "the quarantine does not answer: see matriarchctl list")),
        }
    }

    /// Returns true if the subject has not changed since the person saw it.
    async fn is_unchanged(&self, seen: &ApprovalSubject) -> bool {
        match seen.action {
            ProtectedAction::Purge => {
                let here = seen.place == self.status.borrow().name.as_str();
                here && self.records.entry(&seen.object).await.is_some()
            }
            action => {
                self.subject(action.command_name(), None).await.is_ok_and(|(present, _)| present == *seen)
            }
        }
    }

    /// Deletes a quarantine entry. If this takes longer than [`TIMEOUT`], the answer says that it
    /// continues.
    async fn purge(&self, request: &ApprovalRequest, by: &VerifiedUser) -> Result<String, String> {
        let object = &request.subject.object;
        let found = self.records.entry(object).await;
        let (entry, identity) = found.ok_or_else(|| format!("{object} no longer exists"))?;
        let (who, authorization) = match request.level {
            ApprovalLevel::TwoPerson => {
                (format!("{} and {}", name(&request.requester), name(by)), PurgeAuthorization::TwoPeople)
            }
            ApprovalLevel::Confirm | ApprovalLevel::Auto => (name(by), PurgeAuthorization::OnePerson),
        };
        let (answer, done) = oneshot::channel();
        let order = PurgeOrder {
            entry: entry.clone(),
            identity: Some(identity),
            authorization,
            who,
            why: request.reason.clone(),
        };
        let stopping = |_| "the node is stopping; ask again".to_owned();
        self.quarantine_tasks.post(QuarantineTask::Purge { order, answer });
        match tokio::time::timeout(TIMEOUT, done).await {
            Ok(done) => {
                done.map_err(stopping)?.map(|bytes| format!("{entry} is gone, {bytes} bytes are free"))
            }
            Err(_) => Ok(format!("{entry} is being freed; the audit says when it is gone")),
        }
    }

    async fn approve(
        &self,
        by: CallerIdentity,
        ticket: u128,
        saw: [String; 3],
        words: String,
    ) -> CommandReply {
        let by = identity(by);
        let [act, place, object] = saw;
        let action = ProtectedAction::ALL.into_iter().find(|action| action.command_name() == act);
        let subject = match action.map(|action| ApprovalSubject { action, place, object }) {
            Some(seen) if self.is_unchanged(&seen).await => Some(seen),
            _ => None,
        };
        // If the subject is gone or has changed, the approval is not valid.
        let Some(subject) = subject else {
            return denied(&ApprovalError::Denied(ApprovalDenial::OtherSubject));
        };
        let answer = Approval { ticket, subject: subject.clone(), by: by.clone(), words };
        let paths = self.records.paths.clone();
        let approved = run_or_500(move || {
            Ok(match approvals::clocks() {
                Some(now) => approvals::approve(&paths, answer, &now),
                None => Err(ApprovalError::NoClock),
            })
        });
        let (reason, outcome, reply) = match approved.await {
            Err(reply) => return reply,
            Ok(Err(error)) => {
                let why = format!("denied: {error}");
                tracing::warn!("{} agreed to {act} {}: {error}", name(&by), subject.object);
                (String::new(), why, denied(&error))
            }
            Ok(Ok(request)) => {
                let done = self.execute(&request, &by).await;
                let outcome = done.clone().unwrap_or_else(|problem| format!("failed: {problem}"));
                tracing::warn!(
                    "{act}, asked for by {}, agreed to by {}: {outcome}",
                    name(&request.requester),
                    name(&by)
                );
                let reply = match done {
                    Ok(outcome) => AGREE.reply(200, &ApprovalOutcome { outcome }),
                    Err(problem) => CommandReply::text(503, problem),
                };
                (request.reason, outcome, reply)
            }
        };
        self.audit_request("agree", &act, &by, &subject, reason, outcome).await;
        reply
    }

    /// Executes an approved action and returns its result.
    async fn execute(&self, request: &ApprovalRequest, by: &VerifiedUser) -> Result<String, String> {
        let minutes = UNPROTECTED_TIME.as_secs() / 60;
        match request.subject.action {
            // The approval is stored on disk and is checked when it is needed.
            ProtectedAction::Unprotect => {
                Ok(format!("deletion protection is off here for {minutes} minutes"))
            }
            ProtectedAction::Lose => Ok(format!(
                "this data directory may be quarantined with data that exists nowhere else: within {minutes} minutes, by matriarchctl reinit"
            )),
            ProtectedAction::Forget => {
                let who = json!({"by": [name(&request.requester), name(by)], "why": request.reason});
                let done = self.dcs.unprotect(&who.to_string(), UNPROTECTED_TIME).await;
                done.map(|()| format!("the cluster's records are not protected for {minutes} minutes"))
                    .map_err(|error| format!("{error}: ask again when the store answers"))
            }
            ProtectedAction::Purge => self.purge(request, by).await,
            ProtectedAction::Retire | ProtectedAction::Restore => {
                Err("this action cannot be requested here".to_owned())
            }
        }
    }

    async fn audit_request(
        &self,
        what: &str,
        act: &str,
        by: &VerifiedUser,
        subject: &ApprovalSubject,
        why: String,
        outcome: String,
    ) {
        let (me, paths) = (self.status.borrow().name.clone(), self.records.paths.clone());
        let event = AuditEvent {
            act: format!("{what} {act}"),
            who: name(by),
            what: subject.object.clone(),
            why,
            evidence: format!("role {:?}", by.role).to_lowercase(),
            outcome,
            ..audit_log::new_event(me.as_str(), what, &paths)
        };
        let log_paths = paths.clone();
        let written =
            run_blocking(move || audit_log::append(&log_paths, &event).map_err(std::io::Error::other)).await;
        if let Err(error) = written {
            tracing::error!("the audit log lacks a request or an approval: {error}");
        }
        let known =
            self.seen.borrow().view.as_ref().and_then(|view| view.protection.audits.get(&me).cloned());
        evidence::record_in_store(&me, &paths, &self.dcs, known.as_deref()).await;
    }
}

fn identity(caller: CallerIdentity) -> VerifiedUser {
    VerifiedUser { name: caller.name, automation: caller.automation, owner: caller.owner, role: caller.right }
}

fn name(user: &VerifiedUser) -> String {
    user.name.clone().unwrap_or_else(|| "a user of the shared login".to_owned())
}

fn unapproved(request: ApprovalRequest) -> StoredApproval {
    StoredApproval { request, agreed: None }
}

fn time(wall: i64) -> String {
    Timestamp::from_second(wall).map(|at| at.to_string()).unwrap_or_default()
}

/// The public fields of a request. Its confirmation words appear only in the node's log.
fn row(stored: &StoredApproval) -> ApprovalRow {
    let request = &stored.request;
    let until = request.asked.wall.saturating_add(request.lasts.as_secs().cast_signed());
    let check = approvals::clocks().map(|now| approval::check_approval(request, None, &now));
    let state = match (&stored.agreed, check) {
        (Some((by, at)), _) => format!("{} agreed at {}", name(by), time(at.wall)),
        (None, Some(Err(ApprovalDenial::Missing) | Ok(()))) => WAITS.to_owned(),
        (None, Some(Err(denial))) => denial.to_string(),
        (None, None) => "unknown".to_owned(),
    };
    let takes = match request.level {
        ApprovalLevel::Auto => "auto",
        ApprovalLevel::Confirm => "confirm",
        ApprovalLevel::TwoPerson => "two-person",
    };
    ApprovalRow {
        ticket: format!("{:032x}", request.ticket),
        act: request.subject.action.command_name().to_owned(),
        place: request.subject.place.to_string(),
        object: request.subject.object.clone(),
        takes: takes.to_owned(),
        by: name(&request.requester),
        automation: request.requester.automation,
        reason: request.reason.clone(),
        asked: time(request.asked.wall),
        until: time(until),
        state,
    }
}

fn denied(error: &ApprovalError) -> CommandReply {
    let code = match error {
        ApprovalError::Denied(ApprovalDenial::Forged) => 404,
        ApprovalError::Denied(ApprovalDenial::NoReason) => 400,
        ApprovalError::Denied(
            ApprovalDenial::MayNotAsk
            | ApprovalDenial::UnnamedRequester
            | ApprovalDenial::Nameless
            | ApprovalDenial::Automation
            | ApprovalDenial::MayNotApprove
            | ApprovalDenial::Own,
        ) => 403,
        ApprovalError::Denied(_) => 409,
        ApprovalError::Files(_) | ApprovalError::NoClock => 500,
    };
    CommandReply::text(code, error.to_string())
}

async fn run_or_500<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DataDirError> + Send + 'static,
) -> Result<T, CommandReply> {
    run_blocking(move || work().map_err(std::io::Error::other))
        .await
        .map_err(|error| CommandReply::text(500, error.to_string()))
}

/// Where the records are.
#[derive(Debug, Clone)]
pub struct RecordLocations {
    /// Paths of the instance.
    pub paths: Paths,
    /// Directory of the quarantine.
    pub quarantine: PathBuf,
}

impl RecordLocations {
    /// `GET /quarantine` and `GET /quarantine/ENTRY`.
    pub async fn quarantine(&self, entry: Option<String>) -> CommandReply {
        let quarantine = self.quarantine.clone();
        read_records(move || {
            let found = list::list(&quarantine)?;
            let Some(entry) = entry else {
                let entries = found.iter().map(list::QuarantineEntry::row).collect();
                let quarantine = quarantine.display().to_string();
                return Ok(LIST_ENTRIES.reply(200, &QuarantineListing { quarantine, entries }));
            };
            match found.iter().find(|found| found.name == entry) {
                Some(found) => Ok(SHOW_ENTRY.reply(200, &found.details(&quarantine)?)),
                None => Ok(CommandReply::text(
                    404,
                    "the quarantine has no such entry: see matriarchctl quarantine list",
                )),
            }
        })
        .await
    }

    /// Finds a quarantine entry by the name of its data. Returns its name, device and inode. `None`
    /// if it is gone or has been replaced.
    pub async fn entry(&self, object: &str) -> Option<(String, (u64, u64))> {
        let (quarantine, object) = (self.quarantine.clone(), object.to_owned());
        let found = run_blocking(move || {
            let entries = list::list(&quarantine).map_err(std::io::Error::other)?;
            Ok(entries.into_iter().find_map(|found| {
                let data = purge::content(&quarantine.join(&found.name));
                let identity = data_dir::identity(&data).ok()?;
                (approvals::describe_path(&data) == object).then_some((found.name, identity))
            }))
        });
        found.await.ok().flatten()
    }

    /// `GET /audit`.
    pub async fn audit(&self) -> CommandReply {
        let paths = self.paths.clone();
        read_records(move || {
            let text = audit_log::read(&paths)?;
            let breaks = audit::verify(&text, None).breaks;
            let breaks: Vec<String> = breaks.iter().map(ToString::to_string).collect();
            let file = audit_log::path(&paths).display().to_string();
            Ok(AUDIT.reply(200, &AuditDocument { file, journal: text, breaks }))
        })
        .await
    }
}

async fn read_records(
    work: impl FnOnce() -> Result<CommandReply, DataDirError> + Send + 'static,
) -> CommandReply {
    match run_blocking(move || work().map_err(std::io::Error::other)).await {
        Ok(reply) => reply,
        Err(error) => CommandReply::text(500, error.to_string()),
    }
}
