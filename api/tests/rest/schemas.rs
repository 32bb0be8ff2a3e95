//! Compares the schemas of the OpenAPI document with the documents that a node returns. Each field
//! of a document must have a schema, and each schema of a field must occur in a document.

use std::collections::BTreeSet;

use matriarch_api::backups::{
    BackupCatalog, BackupEntry, BackupSource, BackupVerification, DrillResult, RestoredCopy,
    RunningBackupWork,
};
use matriarch_api::documents::to_text;
use matriarch_api::status::{FencerKill, FencerStatus, NodeStatus, Retrying, WalPosition};
use matriarch_api::{documents, overview, recording, routes};
use matriarch_dcs::{Defect, Failover, Fitness, Moment, PeerReplay, Revision, Unfit, Versioned};
use serde_json::{Value, json};

use crate::fixture::{changed, name, primary, replica, view};

const NOW: Moment = Moment(1_000_000_000_000);

/// The named schemas, and the fields that were seen.
struct SchemaChecker {
    schemas: Value,
    seen: BTreeSet<(String, String)>,
}

impl SchemaChecker {
    fn new() -> Self {
        let mut document: Value = serde_json::from_str(&routes::openapi()).unwrap();
        Self { schemas: document["components"]["schemas"].take(), seen: BTreeSet::new() }
    }

    fn check(&mut self, schema: &Value, value: &Value, place: &str) -> Result<(), String> {
        if let Some(reference) = schema["$ref"].as_str() {
            let name = reference.rsplit('/').next().unwrap();
            return self.check_named(name, value);
        }
        if let Some(choices) = schema["anyOf"].as_array() {
            let fits = choices.iter().any(|choice| self.check(choice, value, place).is_ok());
            return if fits { Ok(()) } else { Err(format!("{place}: {value} is not one of {schema}")) };
        }
        if let Some(types) = schema["type"].as_array() {
            let with_type = |kind: &Value| {
                let mut choice = schema.clone();
                choice["type"] = kind.clone();
                choice
            };
            return self.check(
                &json!({"anyOf": types.iter().map(with_type).collect::<Vec<_>>()}),
                value,
                place,
            );
        }
        let fits = match schema["type"].as_str() {
            None => true,
            Some("null") => value.is_null(),
            Some("string") => value.is_string(),
            Some("boolean") => value.is_boolean(),
            Some("integer") => value.is_u64() || value.is_i64(),
            Some("number") => value.is_number(),
            Some("array") => {
                let items = value.as_array().ok_or(format!("{place} is not an array"))?;
                return items.iter().try_for_each(|item| self.check(&schema["items"], item, place));
            }
            Some("object") => {
                let fields = value.as_object().ok_or(format!("{place} is not an object"))?;
                let inner = &schema["additionalProperties"];
                return fields.values().try_for_each(|field| self.check(inner, field, place));
            }
            Some(other) => panic!("no type {other}"),
        };
        if fits { Ok(()) } else { Err(format!("{place}: {value} is no {schema}")) }
    }

    fn check_named(&mut self, name: &str, value: &Value) -> Result<(), String> {
        let schema = self.schemas[name].clone();
        let fields = value.as_object().ok_or(format!("{value} is no {name}"))?;
        let Some(properties) = schema["properties"].as_object() else { return Ok(()) };
        for key in schema["required"].as_array().into_iter().flatten() {
            let _ = fields.get(key.as_str().unwrap()).ok_or(format!("{name} has no {key}: {value}"))?;
        }
        for (key, field) in fields {
            let schema = properties.get(key).ok_or(format!("the schema {name} has no {key}"))?;
            self.seen.insert((name.to_owned(), key.clone()));
            self.check(schema, field, &format!("{name}.{key}"))?;
        }
        Ok(())
    }

    fn accept(&mut self, name: &str, text: &str) {
        let value = serde_json::from_str(text).unwrap();
        self.check_named(name, &value).unwrap_or_else(|error| panic!("{error}"));
    }

    /// The fields of these types that no document had.
    fn missing(&self, names: &[&str]) -> Vec<String> {
        let fields = names.iter().flat_map(|name| {
            let properties = self.schemas[name]["properties"].as_object().unwrap();
            properties.keys().map(move |key| ((*name).to_owned(), key.clone()))
        });
        fields.filter(|field| !self.seen.contains(field)).map(|(name, key)| format!("{name}.{key}")).collect()
    }
}

/// A status with all fields that can be there.
fn full(mut status: NodeStatus) -> NodeStatus {
    let retrying = Retrying { what: "x".to_owned(), ..Retrying::default() };
    let text = || "x".to_owned();
    status.failover.fencer = FencerStatus { last: Some(FencerKill::default()), ..FencerStatus::default() };
    if let Some(WalPosition::Standby { replayed_at, .. }) =
        status.postgres.server.as_mut().map(|server| &mut server.position)
    {
        *replayed_at = Some((text(), 1.0));
    }
    status.why.obstacles = [(name("node1"), None), (name("node2"), Some(text()))].into();
    status.why.refusal = Some(matriarch_api::status::Refusal { revision: 1, cause: text() });
    changed(status, |s| {
        (s.settings.pause, s.settings.site) = (true, Some(text()));
        s.replication.sync_standby = true;
        s.replication.replay = PeerReplay { delayed: true, wal_damaged: true };
        s.replication.has_more_wal = true;
        s.replication.quorum_standby = true;
        s.replication.copying = text();
        s.replication.copy_failed = text();
        s.replication.has_copied = Some(true);
        s.replication.partner = Some("standby");
        s.replication.logical_slots = Some(vec![text()]);
        s.store.leader_known = false;
        s.store.never_answered = true;
        s.failover.failsafe_until = Some(Moment(NOW.0 + 1));
        s.failover.watchdog_failed = true;
        s.failover.low_settings = true;
        s.failover.restored_backup = true;
        s.failover.withheld = text();
        s.failover.abstains_for = Some(5);
        s.postgres.fitness = Fitness::Unfit(Unfit { defect: Defect::Library, cause: text() });
        s.restart.pending = true;
        s.restart.parameters = [("max_connections".to_owned(), (text(), text()))].into();
        s.restart.scheduled = Some(json!({"postgres_version": "16.1", "schedule": "x", "role": "replica",
            "restart_pending": true, "timeout": 5, "postmaster_start_time": "x"}));
        (s.postgres.disk_full, s.postgres.disk_hangs) = (true, true);
        s.postgres.untested = text();
        s.postgres.warmth = Some(matriarch_api::status::Warmth { working_set: 2, fitting: 2, cached: 1 });
        s.retrying = vec![retrying];
    })
}

#[test]
fn the_schemas_are_those_of_the_documents() {
    let mut judge = SchemaChecker::new();
    let measuring = changed(full(replica(NOW)), |s| s.postgres.fitness = Fitness::Measuring);
    for status in [full(primary(NOW)), measuring] {
        judge.accept("Node", &to_text(&documents::patroni(&status, NOW)));
        judge.accept("Role", &to_text(&documents::role_document(&status, "host", 1.5, NOW)));
        let entry = recording::DecisionSummary {
            at: "x".into(),
            quiet: 1,
            lost: 0,
            because: "x".into(),
            steps: vec![],
        };
        judge.accept("Why", &to_text(&documents::why(&status, Some(vec![entry]))));
    }
    let mut cluster = view();
    let request = Failover {
        site: Some("east".to_owned()),
        leader: Some("node1".to_owned()),
        candidate: Some("node2".to_owned()),
        scheduled_at: Some("x".to_owned()),
        reason: None,
    };
    cluster.failover = Some(Versioned { value: request, revision: Revision(1) });
    cluster.config = Some(Versioned { value: json!({"pause": true}), revision: Revision(1) });
    let restart = full(primary(NOW)).restart.scheduled;
    cluster.members.values_mut().for_each(|member| member.restart.scheduled.clone_from(&restart));
    cluster.members.values_mut().for_each(|member| member.site = Some("east".to_owned()));
    judge.accept("Cluster", &to_text(&documents::cluster(&cluster, "batman")));
    judge.accept("Members", &to_text(&documents::members(&cluster)));
    let backup = BackupEntry {
        label: "x".into(),
        kind: "full".into(),
        start: 1,
        stop: 2,
        size: 3,
        stored: 4,
        ..BackupEntry::default()
    };
    let backups = BackupCatalog {
        backups: vec![backup],
        error_output: "x".to_owned(),
        source: Some(BackupSource { member: "n1".to_owned(), why_leader: Some("x".to_owned()) }),
        running: Some(RunningBackupWork { what: "full".to_owned(), since: 1, percent: Some(0.5) }),
        verified: Some(BackupVerification { at: 1, problems: vec!["x".to_owned()], gaps: Vec::new() }),
        drill: Some(DrillResult::default()),
        copy: Some(RestoredCopy::default()),
        ..BackupCatalog::default()
    };
    judge.accept("Backups", &serde_json::to_string(&backups).unwrap());
    let leader =
        NodeStatus { backups: BackupCatalog { read_at: Some(1), ..backups }.into(), ..full(primary(NOW)) };
    judge.accept(
        "Overview",
        &to_text(&overview::document(&leader, Some(&cluster), Default::default(), Vec::new(), NOW)),
    );
    judge.accept(
        "Overview",
        &to_text(&overview::document(&replica(NOW), None, Default::default(), Vec::new(), NOW)),
    );
    let names = [
        "Overview",
        "Report",
        "Node",
        "Positions",
        "Sender",
        "Change",
        "ScheduledRestart",
        "Daemon",
        "Retrying",
        "Fenced",
        "Cluster",
        "Members",
        "Member",
        "ScheduledSwitchover",
        "Role",
        "Why",
        "Decision",
        "Backups",
        "Backup",
        "BackupSource",
        "RunningBackup",
        "Verified",
        "DrillResult",
        "RestoredCopy",
    ];
    assert_eq!(judge.missing(&names), Vec::<String>::new(), "no document has these fields");
}

#[test]
fn a_wrong_document_is_found() {
    let mut judge = SchemaChecker::new();
    assert!(judge.check_named("Why", &json!({})).unwrap_err().contains("Why has no"));
    let why: Value = serde_json::from_str(&to_text(&documents::why(&primary(NOW), None))).unwrap();
    for (key, value, problem) in
        [("new_field", json!(1), "Why has no new_field"), ("since", json!("x"), "Why.since")]
    {
        let mut wrong = why.clone();
        wrong[key] = value;
        assert!(judge.check_named("Why", &wrong).unwrap_err().contains(problem));
    }
}

/// Each type that an operation names exists, and each type is named.
#[test]
fn every_reference_has_a_schema() {
    let document = routes::openapi();
    let judge = SchemaChecker::new();
    let names = document.split("#/components/schemas/").skip(1);
    let used: BTreeSet<&str> = names.map(|rest| rest.split('"').next().unwrap()).collect();
    let known: BTreeSet<&str> = judge.schemas.as_object().unwrap().keys().map(String::as_str).collect();
    assert_eq!(used, known);
}
