//! Tests which requests reach the node, and the texts of those that are refused before (P086–P091,
//! P095–P101, P105, P112).

use std::thread;
use std::time::Duration;

use matriarch_api::change::log::Author;
use matriarch_api::command::config::Edit;
use matriarch_api::command::{CommandReply, PendingCommand, RestCommand, RestartRequest, SwitchoverRequest};
use matriarch_api::server::ServerSettings;
use matriarch_dcs::WatchedView;
use serde_json::{Value, json};

use crate::fixture::{RestFixture, later, primary, settings, with_config};

/// Sends one request and answers it with `reply` in place of the node.
fn exchange(
    served: &mut RestFixture,
    method: &str,
    path: &str,
    body: &str,
    reply: CommandReply,
) -> (RestCommand, u16, String) {
    let mut inbox = std::mem::replace(&mut served.asked, tokio::sync::mpsc::channel(1).1);
    let (command, code, text) = thread::scope(|scope| {
        let node = scope.spawn(|| {
            let PendingCommand { command, answer } = inbox.blocking_recv().unwrap();
            answer.send(reply).unwrap();
            command
        });
        let (code, _, text) = served.call(method, path, "", body);
        (node.join().unwrap(), code, text)
    });
    served.asked = inbox;
    (command, code, text)
}

fn passes(served: &mut RestFixture, method: &str, path: &str, body: &str) -> RestCommand {
    let (command, code, text) = exchange(served, method, path, body, CommandReply::text(202, "noted"));
    assert_eq!((code, text.as_str()), (202, "noted"), "{method} {path} {body}");
    command
}

fn handover(leader: Option<&str>, candidate: Option<&str>, at: Option<(i64, &str)>) -> RestCommand {
    RestCommand::Switchover(SwitchoverRequest {
        site: None,
        leader: leader.map(str::to_owned),
        candidate: candidate.map(str::to_owned),
        scheduled_at: at.map(|(time, text)| (time, text.to_owned())),
    })
}

/// P086, P089, P090, P091, P093.
#[test]
fn switchovers_and_failovers_reach_the_node() {
    let mut served = RestFixture::plain();
    let served = &mut served;
    for (path, body, expected) in [
        ("/switchover", json!({"leader": "a", "candidate": "b"}), handover(Some("a"), Some("b"), None)),
        ("/switchover", json!({"leader": "a", "member": "b"}), handover(Some("a"), Some("b"), None)),
        ("/switchover", json!({"leader": "a", "candidate": null}), handover(Some("a"), None, None)),
        (
            "/switchover",
            json!({"leader": "a", "scheduled_at": "2099-01-01T00:00:00Z"}),
            handover(Some("a"), None, Some((4_070_908_800, "2099-01-01T00:00:00+00:00"))),
        ),
        ("/failover", json!({"member": "b", "other": 1}), handover(None, Some("b"), None)),
        ("/failover", json!({"candidate": "b"}), handover(None, Some("b"), None)),
        ("/failover", json!({"leader": "a", "candidate": "b"}), handover(Some("a"), Some("b"), None)),
    ] {
        assert_eq!(passes(served, "POST", path, &body.to_string()), expected, "{path} {body}");
    }
    assert_eq!(passes(served, "DELETE", "/switchover", ""), RestCommand::CancelSwitchover);
}

/// P095–P101, and the handover of the daemon.
#[test]
fn restarts_and_the_like_reach_the_node() {
    let mut served = RestFixture::plain();
    let served = &mut served;
    let plain = RestartRequest::default();
    assert_eq!(passes(served, "POST", "/restart", ""), RestCommand::Restart(plain.clone()));
    assert_eq!(passes(served, "POST", "/restart", "{}"), RestCommand::Restart(plain.clone()));
    let body =
        json!({"role": "replica", "postgres_version": "16.1", "timeout": "1.5min", "restart_pending": false});
    let filtered = RestartRequest {
        role: Some("replica".to_owned()),
        postgres_version: Some((160_001, "16.1".to_owned())),
        timeout: Some(Duration::from_secs(90)),
        restart_pending: true,
        ..plain.clone()
    };
    assert_eq!(passes(served, "POST", "/restart", &body.to_string()), RestCommand::Restart(filtered));
    let schedule = Some((4_070_908_800, "2099-01-01T01:00:00+01:00".to_owned()));
    let body = r#"{"schedule": "2099-01-01 01:00+01:00"}"#;
    assert_eq!(
        passes(served, "POST", "/restart", body),
        RestCommand::Restart(RestartRequest { schedule, ..plain })
    );
    assert_eq!(passes(served, "DELETE", "/restart", ""), RestCommand::CancelRestart);
    assert_eq!(passes(served, "POST", "/reload", ""), RestCommand::Reload);
    assert_eq!(passes(served, "POST", "/matriarch/handover", ""), RestCommand::LeaveRunning);
    for (body, force, from_leader) in [
        ("", false, false),
        (r#"{"force": "on"}"#, true, false),
        (r#"{"force": 1, "from_leader": "YES"}"#, true, true),
        (r#"{"from-leader": true}"#, false, true),
        (r#"{"force": "nonsense"}"#, false, false),
    ] {
        let expected = RestCommand::Reinitialize { force, from_leader, entry: None };
        assert_eq!(passes(served, "POST", "/reinitialize", body), expected, "{body}");
    }
}

/// Requests name a quarantined data directory by its entry.
#[test]
fn the_quarantine_is_asked_for_by_entry() {
    let served = &mut RestFixture::plain();
    let entry = Some("20261120t1-diverged".to_owned());
    let back = RestCommand::Reinitialize { force: false, from_leader: false, entry: entry.clone() };
    let body = r#"{"entry": "20261120t1-diverged"}"#;
    assert_eq!(passes(served, "POST", "/reinitialize", body), back);
    assert_eq!(
        passes(served, "GET", "/quarantine/20261120t1-diverged", ""),
        RestCommand::Quarantine(entry.clone())
    );
}

/// P079, P081, P102: the node receives the body unchanged, and the caller receives the reply
/// unchanged.
#[test]
fn documents_reach_the_node_and_replies_come_back() {
    let mut served = RestFixture::plain();
    let reply = CommandReply::json(200, json!({"ttl": 20, "loop_wait": 5}));
    let (command, code, text) = exchange(&mut served, "PATCH", "/config", r#"{"ttl": 20}"#, reply);
    let change = |command: &str, edit| {
        let by = Author { user: "the shared login at 127.0.0.1".into(), command: command.into() };
        RestCommand::ChangeSettings { by, edit }
    };
    assert_eq!(command, change("PATCH /config", Edit::Patch(json!({"ttl": 20}))));
    assert_eq!((code, text.as_str()), (200, r#"{"loop_wait": 5, "ttl": 20}"#));
    let (command, code, page) =
        exchange(&mut served, "PUT", "/config", r#"{"ttl": 20}"#, CommandReply::text(409, ""));
    assert_eq!(command, change("PUT /config", Edit::Put(json!({"ttl": 20}))));
    assert_eq!(code, 409);
    assert!(page.contains("Request conflict"), "{page}");
    let view = with_config(json!({"failsafe_mode": true}));
    served.seen.send_replace(WatchedView { view: Some(view.into()), ..WatchedView::default() });
    let reply = CommandReply { lsn: Some(matriarch_dcs::Lsn(17)), ..CommandReply::text(200, "Accepted") };
    let (command, _, text) = exchange(&mut served, "POST", "/failsafe", r#"{"name": "a"}"#, reply);
    assert_eq!((command, text.as_str()), (RestCommand::Failsafe(json!({"name": "a"})), "Accepted"));
}

#[test]
fn a_put_keeps_the_members_that_count_for_strict_mode() {
    let mut served = RestFixture::plain();
    let view = with_config(json!({"database_members": ["a", "b", "c"]}));
    served.seen.send_replace(WatchedView { view: Some(view.into()), ..WatchedView::default() });
    for body in [r#"{"ttl": 20}"#, r#"{"ttl": 20, "database_members": ["a"]}"#] {
        let (command, ..) = exchange(&mut served, "PUT", "/config", body, CommandReply::text(409, ""));
        let RestCommand::ChangeSettings { edit, .. } = command else { panic!("{command:?}") };
        assert_eq!(edit, Edit::Put(json!({"ttl": 20, "database_members": ["a", "b", "c"]})));
    }
}

/// P102: the position is sent in a header, and so is the data that only matriarch uses.
#[test]
fn failsafe_answers_carry_the_position_and_the_promise() {
    let mut served = RestFixture::plain();
    let view = with_config(json!({"failsafe_mode": true}));
    served.seen.send_replace(WatchedView { view: Some(view.into()), ..WatchedView::default() });
    let mut inbox = std::mem::replace(&mut served.asked, tokio::sync::mpsc::channel(1).1);
    let node = thread::spawn(move || {
        let asked = inbox.blocking_recv().unwrap();
        let promise = Some("7 5 10000".to_owned());
        asked
            .answer
            .send(CommandReply {
                lsn: Some(matriarch_dcs::Lsn(17)),
                promise,
                ..CommandReply::text(200, "Accepted")
            })
            .unwrap();
    });
    let (code, head, _) = served.call("POST", "/failsafe", "", r#"{"name": "a"}"#);
    node.join().unwrap();
    assert_eq!(code, 200);
    for header in ["lsn: 17", "matriarch-promise: 7 5 10000"] {
        assert!(head.lines().any(|line| line == header), "{head}");
    }
}

fn refusals(served: &mut RestFixture, path: &str, expected: &[(Value, u16, &str)]) {
    for (body, code, text) in expected {
        let answer = served.post(path, &body.to_string());
        assert_eq!((answer.0, answer.1.as_str()), (*code, *text), "{path} {body}");
    }
    assert!(served.asked.try_recv().is_err(), "no refused request reached the node");
}

/// P087, P089, P091: every argument error of a switchover or failover, in Patroni's order.
#[test]
fn wrong_arguments_of_a_switchover_are_refused_in_patronis_words() {
    let mut served = RestFixture::plain();
    let past = "2001-01-01T00:00:00Z";
    let unparsable =
        "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601";
    refusals(
        &mut served,
        "/switchover",
        &[
            (json!({"candidate": "b"}), 400, "Switchover could be performed only from a specific leader"),
            (
                json!({"leader": "", "candidate": "b"}),
                400,
                "Switchover could be performed only from a specific leader",
            ),
            (json!({"leader": "a", "scheduled_at": "soon"}), 422, unparsable),
            (json!({"leader": "a", "scheduled_at": 7}), 422, unparsable),
            (
                json!({"leader": "a", "scheduled_at": "2099-01-01T00:00:00"}),
                400,
                "Timezone information is mandatory for the scheduled switchover",
            ),
            (json!({"leader": "a", "scheduled_at": past}), 422, "Cannot schedule switchover in the past"),
            (json!({"leader": "a", "candidate": "a"}), 400, "Switchover target and source are the same"),
            (json!({"leader": 7}), 400, "leader should be the name of a member"),
        ],
    );
    refusals(
        &mut served,
        "/failover",
        &[
            (
                json!({"leader": "a", "candidate": null}),
                400,
                "Failover could be performed only to a specific candidate",
            ),
            (json!({"leader": "a"}), 400, "Failover could be performed only to a specific candidate"),
            (json!({"candidate": "b", "scheduled_at": past}), 400, "Failover can't be scheduled"),
            (json!({"leader": "b", "candidate": "b"}), 400, "Switchover target and source are the same"),
        ],
    );
    let paused =
        WatchedView { view: Some(with_config(json!({"pause": true})).into()), ..WatchedView::default() };
    served.seen.send_replace(paused);
    refusals(
        &mut served,
        "/switchover",
        &[
            (
                json!({"leader": "a", "scheduled_at": "2099-01-01T00:00:00Z"}),
                400,
                "Can't schedule switchover in the paused state",
            ),
            (
                json!({"leader": "a"}),
                400,
                "Switchover is possible only to a specific candidate in a paused state",
            ),
        ],
    );
    refusals(
        &mut served,
        "/restart",
        &[(json!({"schedule": "2099-01-01T00:00:00Z"}), 500, "Can't schedule restart in the paused state")],
    );
}

/// P096, P097, P098: every argument error of a restart.
#[test]
fn wrong_arguments_of_a_restart_are_refused_in_patronis_words() {
    let mut served = RestFixture::plain();
    let role = "PostgreSQL role should be either primary, standby_leader, or replica";
    let timeout = "Timeout should be a positive number of seconds";
    refusals(
        &mut served,
        "/restart",
        &[
            (json!({"role": "master"}), 400, role),
            (json!({"role": 1}), 400, role),
            (json!({"postgres_version": "a.b"}), 400, "Invalid PostgreSQL version: a.b"),
            (
                json!({"postgres_version": "10"}),
                400,
                "Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: 10",
            ),
            (
                json!({"postgres_version": "9.6"}),
                400,
                "Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: 9.6",
            ),
            (json!({"timeout": "soon"}), 400, timeout),
            (json!({"timeout": 0}), 400, timeout),
            (json!({"timeout": -5}), 400, timeout),
            (json!({"timeout": 0.4}), 400, timeout),
            (json!({"timeout": "499ms"}), 400, timeout),
            (json!({"colour": "blue"}), 400, "Unknown filter for the scheduled restart: colour"),
            (
                json!({"schedule": "2099-01-01T00:00:00"}),
                400,
                "Timezone information is mandatory for the scheduled restart",
            ),
            (json!({"schedule": "2001-01-01T00:00:00Z"}), 422, "Cannot schedule restart in the past"),
            (
                json!({"schedule": null}),
                422,
                "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601",
            ),
        ],
    );
}

#[test]
fn versions_are_numbered_as_postgres_numbers_them() {
    for (text, number) in [("9.5.3", 90_503), ("9.3.13", 90_313), ("10.1", 100_001), ("17.0", 170_000)] {
        assert_eq!(matriarch_api::command::restart::version_number(text), Ok(number));
    }
}

/// P105: these requests are accepted and have no effect.
#[test]
fn sigterm_and_sharding_events_are_accepted_and_ignored() {
    let mut served = RestFixture::plain();
    assert_eq!(served.post("/sigterm", "{}"), (202, "shutdown scheduled".to_owned()));
    assert_eq!(served.post("/citus", r#"{"type": "x"}"#), (200, "OK".to_owned()));
    assert_eq!(served.post("/mpp", r#"{"type": "x"}"#), (200, "OK".to_owned()));
    assert_eq!(served.post("/citus", "{}").0, 400);
    assert!(served.asked.try_recv().is_err());
}

/// If the node ends without an answer, or accepts no requests, the caller gets an error.
#[test]
fn a_node_that_cannot_answer_is_reported() {
    let mut served = RestFixture::new(ServerSettings { ..settings() }, primary(later()));
    let mut inbox = std::mem::replace(&mut served.asked, tokio::sync::mpsc::channel(1).1);
    let node = thread::spawn(move || drop(inbox.blocking_recv()));
    let (code, text) = served.post("/reload", "{}");
    node.join().unwrap();
    assert_eq!(code, 503);
    assert!(text.contains("no answer"), "{text}");
    let (code, text) = served.post("/reload", "{}");
    assert_eq!(code, 503);
    assert!(text.contains("stopping"), "{text}");
}

/// P113: the connection stays open until the node has decided.
#[test]
fn a_switchover_keeps_its_caller_waiting_and_others_are_served() {
    let mut served = RestFixture::plain();
    let mut inbox = std::mem::replace(&mut served.asked, tokio::sync::mpsc::channel(1).1);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| served.post("/switchover", r#"{"leader": "a", "candidate": "b"}"#));
        let asked = inbox.blocking_recv().unwrap();
        assert_eq!(served.get("/primary").0, 200, "health checks go on");
        assert!(!waiting.is_finished());
        asked.answer.send(CommandReply::text(200, "Successfully switched over to \"b\"")).unwrap();
        assert_eq!(waiting.join().unwrap(), (200, "Successfully switched over to \"b\"".to_owned()));
    });
}
