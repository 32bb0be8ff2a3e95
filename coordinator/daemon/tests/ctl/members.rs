//! Tests commands that call members. They use the real REST server, and the test answers for the
//! node.

use std::sync::Arc;

use matriarch_api::command::config::Edit;
use matriarch_api::command::operation::{OperationRequest, RollingRestartRequest};
use matriarch_api::command::switchover::{CHECK_SWITCHOVER, SwitchoverCheck};
use matriarch_api::command::{CommandReply, PendingCommand, RestCommand};
use matriarch_api::recording::DecisionSummary;
use matriarch_api::server::ServerSettings;
use matriarch_config::Secret;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::ctl_fixture::{CtlFixture, CtlRun, NODE1, NODE2};
use crate::fixture::{RestFixture, later, primary, settings};

/// The test cluster with a REST API for every member.
struct RestCluster {
    stage: CtlFixture,
    served: RestFixture,
}

impl RestCluster {
    fn new() -> Self {
        Self::with(settings())
    }

    fn with(settings: ServerSettings) -> Self {
        let mut stage = CtlFixture::new();
        let mut status = primary(later());
        status.why.because = "I hold the lease".to_owned();
        status.why.steps = vec!["publish".to_owned()];
        status.why.obstacles.insert(matriarch_config::NodeName::new("node2").unwrap(), None);
        let served = RestFixture::new(settings, status);
        let at = served.address.to_string();
        stage.put("members/node1", &NODE1.replace("127.0.0.1:9", &at));
        stage.put("members/node2", &NODE2.replace("127.0.0.1:9", &at));
        Self { stage, served }
    }

    /// Runs the program and answers each of its requests with `reply`.
    fn run(
        &mut self,
        args: &[&str],
        reply: impl Fn(&RestCommand) -> CommandReply,
    ) -> (CtlRun, Vec<RestCommand>) {
        self.play(args, "", reply, |_| {})
    }

    /// Like `run`, with typed input. `then` changes the store after each request.
    fn play(
        &mut self,
        args: &[&str],
        typed: &str,
        reply: impl Fn(&RestCommand) -> CommandReply,
        then: impl Fn(&mut CtlFixture),
    ) -> (CtlRun, Vec<RestCommand>) {
        let command = self.stage.command(args);
        let mut heard = Vec::new();
        let done = std::thread::scope(|scope| {
            let program = scope.spawn(move || crate::ctl_fixture::finish(command, typed));
            while !program.is_finished() {
                let before = heard.len();
                answer(&mut self.served.asked, &reply, &mut heard);
                if heard.len() > before {
                    then(&mut self.stage);
                }
            }
            program.join().unwrap()
        });
        (done, heard)
    }
}

fn answer(
    asked: &mut mpsc::Receiver<PendingCommand>,
    reply: &impl Fn(&RestCommand) -> CommandReply,
    heard: &mut Vec<RestCommand>,
) {
    match asked.try_recv() {
        Ok(request) if matches!(request.command, RestCommand::CheckSwitchover) => {
            let _ = request.answer.send(CHECK_SWITCHOVER.reply(200, &SwitchoverCheck::default()));
        }
        Ok(request) => {
            let _ = request.answer.send(reply(&request.command));
            heard.push(request.command);
        }
        Err(_) => std::thread::yield_now(),
    }
}

/// P177: the command prints the success text and the new list. It does not use the fallback of
/// P180.
#[test]
fn switchover_goes_to_the_leader() {
    let mut cluster = RestCluster::new();
    let (done, heard) = cluster.run(&["switchover", "--candidate", "node2", "--force"], |_| {
        CommandReply::text(200, "Successfully switched over to \"node2\"")
    });
    assert_eq!(done.code, 0, "{done:?}");
    assert!(done.out.starts_with("Current cluster topology\n+ Cluster: batman"), "{done:?}");
    assert!(done.out.contains(" Successfully switched over to \"node2\"\n+ Cluster: batman"), "{done:?}");
    let [RestCommand::WarmUp, RestCommand::Switchover(wanted)] = heard.as_slice() else {
        panic!("{heard:?}")
    };
    assert_eq!((wanted.leader.as_deref(), wanted.candidate.as_deref()), (Some("node1"), Some("node2")));
    assert_eq!(cluster.stage.get("failover"), None);
}

/// P177: if the leader refuses, the command fails and prints the reason. It does not write the
/// request into the store.
#[test]
fn a_refusal_is_a_failure() {
    let mut cluster = RestCluster::new();
    let text = "switchover is not possible: no good candidates have been found";
    let (done, _) = cluster.run(&["switchover", "--force"], |_| CommandReply::text(412, text));
    assert_eq!(done.code, 1, "{done:?}");
    assert!(
        done.err.contains(&format!("Switchover failed, details: 412, {text}; matriarchctl why")),
        "{done:?}"
    );
    assert_eq!(cluster.stage.get("failover"), None);
}

/// P179: without a leader, the command asks the candidate.
#[test]
fn failover_works_without_a_leader() {
    let mut cluster = RestCluster::new();
    cluster.stage.delete("leader");
    let (done, heard) = cluster.run(&["failover", "--candidate", "node2", "--force"], |_| {
        CommandReply::text(200, "Successfully failed over to \"node2\"")
    });
    assert_eq!(done.code, 0, "{done:?}");
    let [RestCommand::Switchover(wanted)] = heard.as_slice() else { panic!("{heard:?}") };
    assert_eq!((wanted.leader.as_deref(), wanted.candidate.as_deref()), (None, Some("node2")));
}

/// P176: with `--wait`, every member must have noticed the pause; P181 filters; P183; P185.
#[test]
fn pause_waits_for_every_member() {
    let mut cluster = RestCluster::new();
    let paused = |text: &str, at: &str| {
        text.replace("127.0.0.1:9", at).replace("\"timeline\"", "\"pause\":true,\"timeline\"")
    };
    let ok = |_: &RestCommand| CommandReply::json(200, json!({"pause": true}));
    let (done, heard) = cluster.run(&["pause"], ok);
    assert_eq!((done.code, done.out.as_str()), (0, "Success: cluster management is paused\n"), "{done:?}");
    assert_eq!(edits(&heard), [Edit::Patch(json!({"pause": true}))]);

    let at = cluster.served.address.to_string();
    cluster.stage.put("members/node1", &paused(NODE1, &at));
    let (done, _) = cluster.run(&["pause", "--wait"], ok);
    assert_eq!(done.code, 1, "{done:?}");
    assert!(done.err.contains("node2 members didn't recognized pause state"), "{done:?}");
    cluster.stage.put("members/node2", &paused(NODE2, &at));
    let (done, _) = cluster.run(&["pause", "--wait"], ok);
    assert_eq!(done.code, 0, "{done:?}");
    assert!(done.out.ends_with("Success: cluster management is paused\n"), "{done:?}");

    cluster.stage.put("config", r#"{"pause":true}"#);
    let (done, heard) = cluster.run(&["resume"], ok);
    assert_eq!((done.code, done.out.as_str()), (0, "Success: cluster management is resumed\n"), "{done:?}");
    assert_eq!(edits(&heard), [Edit::Patch(json!({"pause": null}))]);
}

/// P187: the command asks the leader and waits until the cluster has changed.
#[test]
fn a_cluster_begins_and_ends_to_follow_another_one() {
    let mut cluster = RestCluster::new();
    let at = cluster.served.address.to_string();
    let follows = NODE1.replace("127.0.0.1:9", &at).replace("\"primary\"", "\"standby_leader\"");
    let ok = |_: &RestCommand| CommandReply::json(200, json!({}));
    let said = cluster.stage.run(&["promote-cluster", "--force"]);
    assert!(said.code == 1 && said.err.contains("already in the required state"), "{said:?}");
    assert_eq!(cluster.stage.run(&["demote-cluster", "--force"]).code, 2, "it names no server to follow");
    let said = cluster.stage.typed(&["demote-cluster", "--host", "db9"], "n\n");
    assert!(said.code == 1 && said.err.contains("Aborted cluster demotion: nothing was done"), "{said:?}");

    // If no member acts, the command fails and says how to undo the request.
    cluster.stage.put("config", r#"{"loop_wait":0.02}"#);
    let demote = ["demote-cluster", "--host", "db9", "--port", "5433", "--primary-slot-name", "s", "--force"];
    let (done, heard) = cluster.run(&demote, ok);
    assert_eq!(done.code, 1, "{done:?}");
    assert!(
        done.err.contains("is not demoted") && done.err.contains("promote-cluster reverts this"),
        "{done:?}"
    );
    let source = json!({"host": "db9", "port": 5433, "primary_slot_name": "s"});
    assert_eq!(edits(&heard), [Edit::Patch(json!({"standby_cluster": source}))]);

    cluster.stage.put("config", r#"{"loop_wait":1}"#);
    let (done, _) = cluster.play(&demote, "", ok, |stage| stage.put("members/node1", &follows));
    assert_eq!(done.code, 0, "{done:?}");
    assert!(done.out.contains(" cluster is successfully demoted\n+ Cluster: batman"), "{done:?}");

    cluster.stage.put("config", r#"{"pause":true,"standby_cluster":{"host":"db9"}}"#);
    assert!(cluster.stage.run(&["promote-cluster", "--force"]).err.contains("matriarchctl resume first"));
    cluster.stage.put("config", r#"{"standby_cluster":{"host":"db9"}}"#);
    let leads = NODE1.replace("127.0.0.1:9", &at);
    let (done, heard) =
        cluster.play(&["promote-cluster", "--force"], "", ok, |stage| stage.put("members/node1", &leads));
    assert!(done.code == 0 && done.out.contains(" cluster is successfully promoted\n"), "{done:?}");
    assert_eq!(edits(&heard), [Edit::Patch(json!({"standby_cluster": null}))]);
}

/// P181, P182: filters are sent to the members. Roles, `--pending` and `--any` choose the members.
#[test]
fn restart_chooses_members() {
    let mut cluster = RestCluster::new();
    let ok = |_: &RestCommand| CommandReply::text(200, "restarted successfully");
    let (done, heard) = cluster.run(&["restart", "batman", "node2", "--force"], ok);
    assert!(done.code == 0 && done.out.ends_with("\nSuccess: restart on member node2\n"), "{done:?}");
    assert_eq!(heard.len(), 1);

    let (done, heard) = cluster.run(&["restart", "batman", "-r", "replica", "--force"], ok);
    assert!(done.out.ends_with("|\n+--------+-----------------+---------+-----------+----+-------------+-----+------------+-----+-----------------+\nSuccess: restart on member node2\n"), "{done:?}");
    assert_eq!(heard.len(), 1);
    let (done, heard) = cluster.run(&["restart", "batman", "node1", "node2", "-r", "replica", "--force"], ok);
    assert!(done.code == 0 && done.out.ends_with("\nSuccess: restart on member node2\n"), "{done:?}");
    assert!(done.err.contains("node1 does not have the requested role, it is leader: left out"), "{done:?}");
    assert_eq!(heard.len(), 1);
    let (_, heard) = cluster.run(&["restart", "batman", "--any", "--force"], ok);
    assert_eq!(heard.len(), 1);
    let (done, heard) = cluster.run(&["restart", "batman", "--pending", "--force"], ok);
    assert_eq!((done.code, heard.len()), (0, 0), "{done:?}");

    let later = [
        "restart",
        "batman",
        "node2",
        "--scheduled",
        "2099-01-01T00:00:00+00:00",
        "--pg-version",
        "16.1",
        "--force",
    ];
    let (done, heard) = cluster.run(&later, |_| CommandReply::text(202, "Restart scheduled"));
    assert!(done.out.ends_with("Success: restart scheduled on member node2\n"), "{done:?}");
    let [RestCommand::Restart(restart)] = heard.as_slice() else { panic!("{heard:?}") };
    assert_eq!(restart.schedule.as_ref().unwrap().1, "2099-01-01T00:00:00+00:00");
    assert_eq!(restart.postgres_version, Some((160_001, "16.1".to_owned())));

    let (done, _) = cluster
        .run(&["restart", "batman", "node2", "--force"], |_| CommandReply::text(503, "restart failed"));
    assert_eq!(done.code, 1, "{done:?}");
    assert!(
        done.out.ends_with("Failed: restart for member node2, status code=503, (restart failed)\n"),
        "{done:?}"
    );
    assert!(done.err.ends_with("Error: restart failed on 1 of 1 members, see above\n"), "{done:?}");
}

/// The record of a rolling restart, with these further fields.
fn operation_record(phase: &str, more: &Value) -> String {
    let finished = json!([{"member": "node2", "result": "restarted"}]);
    let filter = json!({"replicas_only": false, "pending": false});
    let work = json!({"kind": "rolling_restart", "filter": filter, "phase": phase, "waiting": [], "finished": finished});
    let mut record = json!({"id": 7, "asked_by": "", "timeline": 1, "work": work});
    record.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    record.to_string()
}

/// Lets the members know operations, and returns their answer to a request for one.
fn with_operations(cluster: &mut RestCluster) -> impl Fn(&RestCommand) -> CommandReply + Copy + use<> {
    for name in ["members/node1", "members/node2"] {
        let record = cluster.stage.get(name).unwrap();
        cluster.stage.put(name, &record.replacen('{', r#"{"matriarch_operations":["rolling_restart"],"#, 1));
    }
    |command| {
        let at = match command {
            RestCommand::BeginOperation { request: OperationRequest::RollingRestart(asked), .. } => {
                asked.schedule.clone()
            }
            _ => None,
        };
        let status = json!({"id": 7, "kind": "", "asked_by": "", "scheduled_at": at, "state": "running", "text": "TEXT"});
        CommandReply::json(202, status)
    }
}

/// A restart of the cluster is one request with all conditions. Its result comes from the store.
/// With a member that runs Patroni, the members are asked one after the other, the leader last.
#[test]
fn a_restart_of_all_is_a_rolling_restart() {
    let mut cluster = RestCluster::new();
    let (done, _) = cluster.run(&["restart", "batman", "--force"], |_| CommandReply::text(200, "restarted"));
    assert!(done.out.ends_with("restart on member node2\nSuccess: restart on member node1\n"), "{done:?}");

    let accepted = with_operations(&mut cluster);
    let args = ["restart", "batman", "-r", "replica", "--pg-version", "16.1", "--timeout", "1min", "--force"];
    cluster.stage.put("matriarch/operation", &operation_record("finished", &json!({"result": "done"})));
    let (done, heard) = cluster.run(&args, accepted);
    assert!(done.code == 0 && done.out.ends_with("+\nSuccess: restart on member node2\n"), "{done:?}");
    let [RestCommand::BeginOperation { request, .. }] = heard.as_slice() else { panic!("{heard:?}") };
    let wanted = RollingRestartRequest {
        replicas_only: true,
        postgres_version: Some("16.1".to_owned()),
        timeout: Some("1min".to_owned()),
        ..RollingRestartRequest::default()
    };
    assert_eq!(*request, OperationRequest::RollingRestart(wanted));

    cluster
        .stage
        .put("matriarch/operation", &operation_record("finished", &json!({"result": {"failed": "WHY"}})));
    for done in [cluster.run(&args, accepted).0, cluster.stage.run(&["operation"])] {
        assert!(done.code == 1 && done.err.ends_with("Error: rolling restart failed: WHY\n"), "{done:?}");
    }
}

/// A scheduled rolling restart is shown, replaced by `--force`, and removed by `flush`.
#[test]
fn a_rolling_restart_is_scheduled_and_flushed() {
    let mut cluster = RestCluster::new();
    let accepted = with_operations(&mut cluster);
    let at = "2099-01-01T00:00:00+00:00";
    cluster.stage.put("matriarch/operation", &operation_record("requested", &json!({"scheduled_at": at})));
    for command in ["list", "why", "operation"] {
        let shown = cluster.stage.shown(&[command]);
        assert!(shown.ends_with(&format!("Operation: rolling restart scheduled at {at}\n")), "{shown}");
    }
    let (done, heard) =
        cluster.run(&["restart", "batman", "--scheduled", "2001-01-01T00:00Z", "--force"], accepted);
    assert!(done.err.contains("in the past; the restart is still scheduled") && heard.is_empty(), "{done:?}");
    let (done, heard) = cluster.run(&["restart", "batman", "--scheduled", at, "--force"], accepted);
    assert!(done.code == 0 && done.out.ends_with("Success: TEXT\n"), "{done:?}");
    assert!(
        matches!(heard[..], [RestCommand::CancelOperation { .. }, RestCommand::BeginOperation { .. }]),
        "{heard:?}"
    );
    let (done, heard) = cluster.run(&["flush", "batman", "restart", "--force"], accepted);
    assert!(done.out.ends_with("Success: flush scheduled rolling restart\n"), "{done:?}");
    assert!(matches!(heard[..], [RestCommand::CancelOperation { .. }]), "{heard:?}");
}

/// If the restart of one member fails, the other members are not restarted.
#[test]
fn a_restart_stops_at_the_first_failure() {
    let mut cluster = RestCluster::new();
    let (done, heard) =
        cluster.run(&["restart", "batman", "--force"], |_| CommandReply::text(503, "restart failed"));
    assert_eq!((done.code, heard.len()), (1, 1), "{done:?}");
    assert!(done.err.contains("stopped at node2, which was not restarted; not tried: node1."), "{done:?}");
}

/// P182: a member that does not meet the conditions is skipped. This is not a failure.
#[test]
fn a_restart_passes_over_members_that_need_none() {
    let mut cluster = RestCluster::new();
    let unmet = |_: &RestCommand| CommandReply::text(503, "restart conditions are not satisfied");
    let (done, heard) = cluster.run(&["restart", "batman", "--pg-version", "15.1", "--force"], unmet);
    assert_eq!((done.code, heard.len()), (0, 2), "{done:?}");
    assert!(done.out.ends_with("Skipped: member node1, restart conditions are not satisfied\n"), "{done:?}");
}

/// P183: the text says how long a reload can take (`loop_wait`).
#[test]
fn reload_tells_when_it_happens() {
    let mut cluster = RestCluster::new();
    let (done, heard) =
        cluster.run(&["reload", "batman", "--force"], |_| CommandReply::text(202, "reload scheduled"));
    assert_eq!(done.code, 0, "{done:?}");
    let text = "Reload request received for member node2 and will be processed within 1 seconds\n";
    assert!(done.out.ends_with(text), "{done:?}");
    assert_eq!(heard, [RestCommand::Reload, RestCommand::Reload]);
}

/// P184: the options are sent to the member. A busy member is interrupted only with consent.
#[test]
fn reinit_names_its_source() {
    let mut cluster = RestCluster::new();
    let args = ["reinit", "batman", "node2", "--force", "--from-leader", "--wait"];
    let (done, heard) = cluster.run(&args, |_| CommandReply::text(200, "reinitialize started"));
    assert_eq!(done.code, 0, "{done:?}");
    assert!(done.out.ends_with("Reinitialize is completed on: node2\n"), "{done:?}");
    assert_eq!(heard, [RestCommand::Reinitialize { force: true, from_leader: true, entry: None }]);
    let busy = |_: &RestCommand| CommandReply::text(503, "restart already in progress");
    let (done, _) = cluster.run(&args, busy);
    assert_eq!(done.code, 1, "{done:?}");
    // Only one of two questions is answered, so the command fails. It must not claim that nothing
    // was done.
    let (done, heard) = cluster.play(&["reinit", "batman", "node2"], "y\n", busy, |_| {});
    assert_eq!((done.code, heard.len()), (1, 1), "{done:?}");
    assert!(done.err.contains("reinitialize anyway?") && !done.err.contains("nothing was done"), "{done:?}");
}

#[test]
fn reinit_fails_if_the_member_runs_again_without_a_new_copy() {
    let mut cluster = RestCluster::new();
    cluster
        .served
        .status
        .send_modify(|status| std::sync::Arc::make_mut(status).replication.has_copied = Some(false));
    let args = ["reinit", "batman", "node2", "--force", "--wait"];
    let (done, _) = cluster.run(&args, |_| CommandReply::text(200, "reinitialize started"));
    assert!(done.code == 1 && done.out.contains("was interrupted on: node2"), "{done:?}");
}

/// P185: only members with a scheduled restart are called. P178: a scheduled switchover.
#[test]
fn flush_takes_schedules_back() {
    let mut cluster = RestCluster::new();
    let at = cluster.served.address.to_string();
    let scheduled = NODE2.replace("127.0.0.1:9", &at).replace(
        "\"timeline\"",
        "\"scheduled_restart\":{\"schedule\":\"2099-01-01T00:00:00+00:00\"},\"timeline\"",
    );
    cluster.stage.put("members/node2", &scheduled);
    let (done, heard) = cluster.run(&["flush", "batman", "restart", "--force"], |_| {
        CommandReply::text(200, "scheduled restart deleted")
    });
    let text = "No scheduled restart for member node1\nSuccess: flush scheduled restart for member node2\n";
    assert!(done.code == 0 && done.out.ends_with(text), "{done:?}");
    assert_eq!(heard, [RestCommand::CancelRestart]);

    cluster.stage.put("failover", r#"{"leader":"node1","scheduled_at":"2099-11-20T09:04:00+00:00"}"#);
    let (done, heard) = cluster
        .run(&["flush", "batman", "switchover"], |_| CommandReply::text(200, "scheduled switchover deleted"));
    assert_eq!((done.code, done.out.as_str()), (0, "Success: scheduled switchover deleted\n"), "{done:?}");
    assert_eq!(heard, [RestCommand::CancelSwitchover]);
}

/// P162: the daemon stops and Postgres keeps running.
#[test]
fn handover_asks_the_named_member() {
    let mut cluster = RestCluster::new();
    let (done, heard) =
        cluster.run(&["handover", "batman", "node2", "--force"], |_| CommandReply::text(202, "leaving"));
    assert!(done.code == 0 && done.out.ends_with("Success: handover for member node2\n"), "{done:?}");
    assert_eq!(heard, [RestCommand::LeaveRunning]);
}

/// P171: prints the versions of the member and of Postgres.
#[test]
fn version_asks_members() {
    let cluster = RestCluster::new();
    let own = format!("matriarchctl version {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(cluster.stage.shown(&["version"]), own);
    let shown = cluster.stage.shown(&["version", "batman", "node2"]);
    assert!(shown.starts_with(&format!("{own}\nnode2: ")), "{shown}");
    assert!(shown.ends_with("Patroni 4.1.5 PostgreSQL 15.20\n"), "{shown}");
}

/// `why` shows the last reason of each member, and what prevents it from becoming leader.
#[test]
fn why_shows_reasons() {
    let cluster = RestCluster::new();
    let shown = cluster.stage.shown(&["why", "-f", "json"]);
    let rows: Value = serde_json::from_str(&shown).unwrap();
    assert_eq!(rows[0]["Member"], "node1");
    assert_eq!(rows[0]["Because"], "I hold the lease");
    assert_eq!(rows[0]["Last steps"], "publish");
    assert_eq!(rows[1]["Keeps it from leading"], "nothing");
    assert!(cluster.stage.shown(&["why", "-m", "node2"]).contains("node2"));
}

/// For a member that does not answer, `why` says so and what to do. It is unknown if that member
/// could lead.
#[test]
fn why_says_who_does_not_answer() {
    let mut cluster = RestCluster::new();
    cluster.stage.put("members/node2", NODE2);
    let rows: Value = serde_json::from_str(&cluster.stage.shown(&["why", "-f", "json"])).unwrap();
    assert_eq!(rows[0]["Because"], "I hold the lease");
    let told = |column: &str| rows[1][column].as_str().unwrap().to_owned();
    assert!(told("Because").starts_with("no answer: "), "{rows}");
    let keeps = told("Keeps it from leading");
    assert!(keeps.contains("does not answer: start matriarch on its host"), "{rows}");
    cluster.stage.put("members/node1", NODE1);
    let done = cluster.stage.run(&["why", "-f", "json"]);
    let rows: Value = serde_json::from_str(&done.out).unwrap();
    assert_eq!((done.code, &rows[0]["Keeps it from leading"]), (1, &json!(keeps)), "{done:?}");
}

/// `why` shows the decisions of all members by time. For a dead node it reads the files, without a
/// store or a configuration.
#[test]
fn why_shows_what_happened() {
    let cluster = RestCluster::new();
    let entry = |second: u32, because: &str| DecisionSummary {
        at: format!("2026-11-20T02:00:0{second}+00:00"),
        quiet: 4,
        lost: u64::from(second == 2),
        because: because.to_owned(),
        steps: vec!["acquire lease".to_owned(), "begin promote".to_owned()],
    };
    cluster.served.recent_decisions.add(entry(1, "a"));
    cluster.served.recent_decisions.add(entry(2, "b"));
    let done = cluster.stage.run(&["why", "--last", "2", "-f", "json"]);
    let rows: Value = serde_json::from_str(&done.out).unwrap();
    // The same test node answers for both members.
    let row = |member: &str| {
        json!({"Time": "2026-11-20T02:00:02+00:00", "Member": member, "Because": "b",
               "Steps": "acquire lease\nbegin promote", "Quiet cycles before": 4})
    };
    assert_eq!(rows, json!([row("node1"), row("node2")]), "{done:?}");
    assert!(done.err.contains("2 decisions in this period were not recorded"), "{done:?}");
    let shown = cluster.stage.shown(&["why", "--since", "2026-11-20T02:00:02Z", "-m", "node1"]);
    assert!(shown.contains("2026-11-20 02:00:02.000") && !shown.contains("02:00:01"), "{shown}");

    let header = r#"{"matriarch_decisions":3,"version":"0.1.0","scope":"batman","name":"node7"}"#;
    let line = |entry: &DecisionSummary| serde_json::to_string(entry).unwrap();
    let text = format!("{header}\n{}\n{}\n{{\"at\"", line(&entry(1, "a")), line(&entry(3, "c")));
    let file = cluster.stage.write("decisions.jsonl", &text);
    let nowhere = cluster.stage.home().join("missing.yml").display().to_string();
    let done = cluster.stage.run(&["-c", &nowhere, "why", "--file", file.to_str().unwrap(), "-f", "tsv"]);
    let expected = "Time\tMember\tBecause\tSteps\tQuiet cycles before\n\
        2026-11-20T02:00:01+00:00\tnode7\ta\tacquire lease\nbegin promote\t4\n\
        2026-11-20T02:00:03+00:00\tnode7\tc\tacquire lease\nbegin promote\t4\n";
    assert_eq!((done.code, done.out.as_str()), (0, expected), "{done:?}");
    assert!(done.err.contains("1 decisions are incomplete"), "{done:?}");
    let gone = cluster.stage.refused(&["why", "--file", "/nowhere/decisions"]);
    assert!(gone.contains("/nowhere/decisions cannot be read"), "{gone}");
    assert!(cluster.stage.refused(&["why", "--since", "whenever"]).contains("is not a time"));
}

/// A cluster with running members is not removed, because they would write their keys again.
#[test]
fn a_living_cluster_is_not_removed() {
    let mut cluster = RestCluster::new();
    let before = cluster.stage.keys();
    let done = cluster.stage.typed(&["remove", "batman"], "batman\nYes I am aware\nnode1\n");
    assert_eq!(done.code, 1, "{done:?}");
    assert!(done.err.contains("node1, node2 of batman") && done.err.contains("stop the daemon"), "{done:?}");
    assert_eq!(cluster.stage.keys(), before);
}

/// If the store is down, the command shows what a member knows, and members still accept changes.
#[test]
fn a_member_answers_when_the_store_is_gone() {
    let mut cluster = RestCluster::new();
    let url = format!("http://{}", cluster.served.address);
    let at = cluster.served.address.port();
    let mut view = crate::fixture::view();
    for member in view.members.values_mut() {
        member.api_url = Some(format!("http://127.0.0.1:{at}/patroni"));
    }
    let _ = cluster.served.seen.send(matriarch_dcs::WatchedView {
        view: Some(Arc::new(view)),
        ..matriarch_dcs::WatchedView::default()
    });
    cluster.stage.server.kill();
    let done = cluster.stage.run(&["--url", &url, "list"]);
    assert_eq!(done.code, 0, "{done:?}");
    assert!(done.out.starts_with("+ Cluster: batman (store unreachable for "), "{done:?}");
    // The address of node2 leads to node1, so the state of node2 is unknown.
    let row = |name: &str| done.out.lines().find(|line| line.contains(name)).unwrap().to_owned();
    assert!(row("| node1 ").contains("| Leader  | running "), "{done:?}");
    assert!(row("| node2 ").contains("| Replica | no answer (was streaming) |"), "{done:?}");
    assert!(done.err.contains("cannot be read") && done.err.contains(&url), "{done:?}");
    assert_eq!(cluster.stage.shown(&["--url", &url, "dsn", "-r", "replica"]), "host=127.0.0.1 port=30542\n");
    assert!(cluster.stage.shown(&["--url", &url, "show-config"]).contains("ttl: 30"));
    assert_eq!(cluster.stage.shown(&["--url", &url, "history", "-f", "tsv"]).lines().count(), 1);
    let (done, heard) = cluster
        .run(&["--url", &url, "switchover", "--candidate", "node2", "--force"], |_| {
            CommandReply::text(200, "Successfully switched over to \"node2\"")
        });
    assert_eq!((done.code, heard.len()), (0, 1), "{done:?}");
    // After a long outage the data of the member is old. It is still shown, with a note.
    cluster.served.status.send_modify(|status| {
        Arc::make_mut(status).store.last_answer = Some((matriarch_dcs::Moment::default(), 1_795_158_110));
    });
    let told = cluster.stage.run(&["--url", &url, "list"]);
    assert_eq!(told.code, 0, "{told:?}");
    assert!(told.out.contains("| node1 ") && told.out.contains("store unreachable for "), "{told:?}");
    let why = cluster.stage.run(&["--url", &url, "why"]);
    assert!(why.code == 0 && why.out.contains("I hold the lease"), "{why:?}");
    assert!(cluster.stage.shown(&["--url", &url, "topology"]).contains("node2 "));
    assert_eq!(
        cluster.stage.shown(&["--url", &url, "dsn", "--member", "node2"]),
        "host=127.0.0.1 port=30542\n"
    );
    assert_eq!(cluster.stage.run(&["list"]).code, 1);
    assert_eq!(cluster.stage.run(&["--url", &url, "edit-config", "-s", "ttl=31", "--force"]).code, 1);
}

/// The login is read from `ctl`, or else from `restapi`. A wrong login is explained.
#[test]
fn the_login_is_sent() {
    let login = Some(("adm".to_owned(), Secret::new("se cret".to_owned())));
    let mut cluster = RestCluster::with(ServerSettings { authentication: login, ..settings() });
    let ok = |_: &RestCommand| CommandReply::text(200, "Successfully switched over to \"node2\"");
    let (done, heard) = cluster.run(&["switchover", "--force"], ok);
    assert_eq!((done.code, heard.len()), (1, 0), "{done:?}");
    assert!(done.err.contains("details: 401") && done.err.contains("ctl.authentication"), "{done:?}");
    for args in [&["restart", "batman", "--force"][..], &["pause"], &["audit"], &["quarantine", "list"]] {
        let (done, heard) = cluster.run(args, ok);
        assert_eq!((done.code, heard.len()), (1, 0), "{args:?}: {done:?}");
        assert!(done.err.contains("ctl.authentication") && done.err.contains("--user NAME"), "{done:?}");
        assert!(!done.err.contains("Look at"), "{done:?}");
    }
    let base = std::fs::read_to_string(cluster.stage.home().join("ctl.yml")).unwrap();
    for section in ["ctl", "restapi"] {
        let login = "authentication: {username: adm, password: 'se cret'}";
        cluster.stage.write("ctl.yml", &format!("{base}{section}: {{{login}}}\n"));
        let (done, heard) = cluster.run(&["switchover", "--force"], ok);
        assert!(
            done.code == 0 && matches!(heard.last(), Some(RestCommand::Switchover(_))),
            "{section}: {done:?}"
        );
    }
}

/// Settings are changed through a member, which logs the user. Its refusal is final. Without an
/// answer, they are written into the store.
#[test]
fn settings_go_through_a_member() {
    let mut cluster = RestCluster::new();
    let change = ["edit-config", "-s", "ttl=21", "--force"];
    let before = cluster.stage.get("config");
    for code in [400, 401, 403, 429] {
        let (done, heard) =
            cluster.run(&change, |_| CommandReply::text(code, "ask a user with the role approve"));
        assert_eq!((done.code, heard.len()), (1, 1), "{code}: {done:?}");
        assert!(done.err.contains("ask a user with the role approve"), "{done:?}");
        assert_eq!(cluster.stage.get("config"), before, "{code}");
    }
    let (done, heard) =
        cluster.run(&change, |_| CommandReply::json(200, json!({"state": "applied", "text": "Applied."})));
    assert_eq!(done.code, 0, "{done:?}");
    assert!(matches!(edits(&heard)[..], [Edit::Exact(..)]), "{heard:?}");
    let detailed = [&change[..], &["--detailed-exit-code"]].concat();
    for (state, codes) in [("needs_restart", [0, 4]), ("unconfirmed", [3, 3])] {
        for (args, code) in [&change[..], &detailed].into_iter().zip(codes) {
            let (done, _) =
                cluster.run(args, |_| CommandReply::json(200, json!({"state": state, "text": "On n2."})));
            assert!(done.code == code && done.err.contains("On n2."), "{state}: {done:?}");
        }
    }
    assert_eq!(cluster.stage.get("config"), before, "the member has written it");
    let (done, _) = cluster.run(&change, |_| CommandReply::text(503, "it cannot reach the store"));
    assert_eq!(done.code, 0, "{done:?}");
    assert!(cluster.stage.get("config").unwrap().contains("\"ttl\":21"));
}

fn edits(heard: &[RestCommand]) -> Vec<Edit> {
    let edit = |command: &RestCommand| match command {
        RestCommand::ChangeSettings { edit, .. } => Some(edit.clone()),
        _ => None,
    };
    assert!(heard.iter().all(|command| edit(command).is_some()), "{heard:?}");
    heard.iter().filter_map(edit).collect()
}
