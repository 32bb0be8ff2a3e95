//! The bodies and answers of the REST API as a table, for the OpenAPI document. The tests compare
//! the table with real answers.

use serde_json::{Map, Value, json};

use crate::overview;
use crate::routes::Endpoint;

/// A field: its name, its type and one sentence. A name with `?` may be missing.
type SchemaField = (&'static str, &'static str, &'static str);

/// What an endpoint reads and returns. `""` is an empty body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EndpointBodies {
    /// The type of the request.
    pub(crate) request: &'static str,
    /// The type of the answer, or `text`.
    pub(crate) answer: &'static str,
    /// True if an answer with an error code has the same type.
    pub(crate) also_errors: bool,
    /// Parameters after the `?` in the URL.
    pub(crate) query: &'static [SchemaField],
}

/// Returns the types of an endpoint.
pub(crate) fn bodies(endpoint: Endpoint, path: &str) -> EndpointBodies {
    let (request, answer) = match endpoint {
        Endpoint::Health => ("", "Node"),
        Endpoint::Patroni => ("", "Node"),
        Endpoint::Liveness | Endpoint::Readiness => ("", ""),
        Endpoint::Cluster => ("", "Cluster"),
        Endpoint::Members => ("", "Members"),
        Endpoint::History => ("", "[[integer|string]]"),
        Endpoint::Config => ("", "Settings"),
        Endpoint::PatchConfig | Endpoint::PutConfig => ("Settings", "Settings"),
        Endpoint::Failsafe => ("", "{string}"),
        Endpoint::Role => ("", "Role"),
        Endpoint::Why => ("", "Why"),
        Endpoint::Report => ("", "Report"),
        Endpoint::Overview => ("", "Overview"),
        Endpoint::OpenApi => ("", "{any}"),
        Endpoint::Login => ("", "Login"),
        Endpoint::Backups => ("", "Backups"),
        Endpoint::Backup => ("BackupWork", "text"),
        Endpoint::PostFailsafe => ("FailsafeQuestion", "text"),
        Endpoint::Switchover => ("Switchover", "text"),
        Endpoint::Failover => ("Failover", "text"),
        Endpoint::Restart => ("Restart", "text"),
        Endpoint::Reinitialize => ("Reinitialize", "text"),
        Endpoint::DetachRequest => ("NewLeader", "text"),
        Endpoint::Sharding => ("{any}", "text"),
        Endpoint::Quarantine if path.contains('{') => ("", "QuarantineDetails"),
        Endpoint::Quarantine => ("", "Quarantine"),
        Endpoint::Audit => ("", "Audit"),
        Endpoint::Approvals => ("", "Approvals"),
        Endpoint::Ask => ("Ask", "ApprovalRequest"),
        Endpoint::Agree => ("Agree", "Outcome"),
        Endpoint::Metrics
        | Endpoint::CancelSwitchover
        | Endpoint::CancelRestart
        | Endpoint::Reload
        | Endpoint::Sigterm
        | Endpoint::LeaveRunning => ("", "text"),
    };
    let query: &[SchemaField] = match (endpoint, path) {
        (Endpoint::Why, _) => &[
            ("last", "integer", "Also return this number of earlier decisions."),
            ("since", "string", "Also return the decisions since this time, in ISO 8601 with a time zone."),
        ],
        (Endpoint::Readiness, _) => &[
            ("lag", "string", "How far a replica may be behind, such as 1MB."),
            ("mode", "string", "What counts as its position: apply or write."),
        ],
        (_, "/replica") => &[
            ("lag", "string", "How far it may be behind, such as 1MB."),
            ("replication_state", "string", "The state that it must have, such as streaming."),
        ],
        _ => &[],
    };
    let also_errors = matches!(endpoint, Endpoint::Health | Endpoint::Cluster);
    EndpointBodies { request, answer, also_errors, query }
}

/// The named types, each with one sentence and its fields.
static TYPES: &[(&str, &str, &[SchemaField])] = &[
    (
        "Node",
        "The state of one node. Fields that say yes or no are missing if the answer is no.",
        &[
            ("state", "string", "The state of PostgreSQL, such as running."),
            ("role", "string", "The role of PostgreSQL, such as primary or replica."),
            ("postmaster_start_time?", "string", "When PostgreSQL was started."),
            ("server_version?", "integer", "The version of PostgreSQL, such as 180001."),
            ("xlog?", "Positions", "The positions in the WAL."),
            ("sync_standby?", "boolean", "It is a synchronous standby."),
            ("quorum_standby?", "boolean", "It is a quorum standby."),
            ("timeline?", "integer|null", "The timeline."),
            ("replication_state?", "string", "How a replica gets its WAL, such as streaming."),
            ("replication?", "[Sender]", "The servers and programs that replicate from it."),
            ("pause?", "boolean", "The cluster is paused: there is no automatic failover."),
            ("cluster_unlocked?", "boolean", "There is no leader, as far as this node knows."),
            ("failsafe_mode_is_active?", "boolean", "The leader goes on without the store."),
            ("dcs_last_seen", "integer", "When the store last answered, in seconds since 1970."),
            ("tags?", "{any}", "The tags of the node."),
            ("database_system_identifier?", "string", "The system identifier of its data."),
            ("pending_restart?", "boolean", "PostgreSQL must be restarted to use its settings."),
            ("pending_restart_reason?", "{Change}", "The settings that need the restart."),
            ("patroni", "Daemon", "The daemon of the node."),
            ("scheduled_restart?", "ScheduledRestart", "The next planned restart."),
            ("watchdog_failed?", "boolean", "The watchdog does not work, so the node may not lead."),
            ("fenced?", "Fenced", "The last time that PostgreSQL was killed at the end of the lease."),
        ],
    ),
    (
        "Positions",
        "Positions in the WAL, in bytes. A primary has only location.",
        &[
            ("location?", "integer", "The end of the WAL of a primary."),
            ("received_location?", "integer", "The end of the WAL that a replica has received."),
            ("replayed_location?", "integer", "The end of the WAL that a replica has replayed."),
            ("replayed_timestamp?", "string|null", "The time of the last replayed commit."),
            ("paused?", "boolean", "The replay is paused."),
        ],
    ),
    (
        "Sender",
        "A connection that replicates from this node (pg_stat_replication).",
        &[
            ("usename", "string", "The user."),
            ("application_name", "string", "The name of the member."),
            ("client_addr", "string|null", "The address; null for a local socket."),
            ("state", "string", "The state, such as streaming."),
            ("sync_state", "string", "async, sync, quorum or potential."),
            ("sync_priority", "integer", "The priority in synchronous_standby_names."),
        ],
    ),
    (
        "Change",
        "A setting that was changed.",
        &[
            ("old_value", "string", "The value in use."),
            ("new_value", "string", "The value after a restart."),
        ],
    ),
    (
        "ScheduledRestart",
        "A planned restart of PostgreSQL.",
        &[
            ("schedule", "string", "The time, in ISO 8601."),
            ("postmaster_start_time?", "string", "It is only restarted if it still runs since this time."),
            ("postgres_version?", "string", "It is only restarted if it is older than this version."),
            ("role?", "string", "It is only restarted if it has this role."),
            ("restart_pending?", "any", "It is only restarted if a restart is pending."),
            ("timeout?", "any", "The timeout for the start, in seconds."),
        ],
    ),
    (
        "Daemon",
        "The daemon of a node. Fields that say yes or no are missing if the answer is no.",
        &[
            ("version", "string", "The version of Patroni whose interface this is."),
            ("scope", "string", "The cluster."),
            ("name", "string", "The member."),
            ("matriarch", "string", "The version of matriarch."),
            ("known_timeline", "integer", "The highest timeline in the store."),
            ("replicates_from_epoch", "integer", "The epoch of the only leader that it replicates from."),
            (
                "silent_leader_epoch",
                "integer",
                "The epoch of the leader whose host does not answer; 0 if it does.",
            ),
            ("waits_for_store?", "boolean", "The store has not answered since the start."),
            ("no_room?", "boolean", "The disk of PostgreSQL is full."),
            ("low_settings?", "boolean", "Its settings are lower than those of the primary."),
            ("restored_backup?", "boolean", "Its data were restored, and have not recovered yet."),
            ("withheld?", "string", "Why this node may not lead."),
            ("untested?", "string", "Why clients must not use this new primary yet."),
            ("copying?", "string", "The progress while it copies its data from another server."),
            ("copy_failed?", "string", "Why the last copy failed."),
            ("logical_slots?", "[string]", "Logical slots whose readers could go on if it led."),
            ("retrying?", "[Retrying]", "What it has tried for more than a minute without success."),
        ],
    ),
    (
        "Retrying",
        "An action that fails again and again.",
        &[
            ("what", "string", "The action."),
            ("since", "integer", "Since when it fails, in seconds since 1970."),
            ("tries", "integer", "The number of failures; 0 for a lasting state."),
            ("cause", "string", "The last cause."),
            ("way_out", "string", "What to do."),
        ],
    ),
    (
        "Fenced",
        "How PostgreSQL was killed at the end of a lease.",
        &[
            ("at", "integer", "The time, in seconds since 1970."),
            ("processes", "integer", "The number of processes."),
            ("gone_ms", "integer", "The time until all had ended, in milliseconds."),
        ],
    ),
    (
        "Cluster",
        "The cluster, as the store shows it.",
        &[
            ("members", "[Member]", "The members, sorted by name."),
            ("pause?", "boolean", "The cluster is paused."),
            ("scheduled_switchover?", "ScheduledSwitchover", "The next planned switchover."),
            ("scope", "string", "The name of the cluster."),
        ],
    ),
    ("Members", "The members of the cluster.", &[("members", "[Member]", "The members, sorted by name.")]),
    (
        "Member",
        "A member. Only a member that does not lead has positions and lags.",
        &[
            ("name", "string", "The name."),
            ("role", "string", "leader, standby_leader, sync_standby, quorum_standby or replica."),
            ("state", "string", "The state, such as running or streaming."),
            ("api_url", "string|null", "The URL of its REST interface."),
            ("host?", "string", "The host of its PostgreSQL."),
            ("port?", "integer", "The port of its PostgreSQL."),
            ("timeline?", "integer", "The timeline."),
            ("pending_restart?", "boolean", "PostgreSQL must be restarted to use its settings."),
            ("pending_restart_reason?", "{Change}", "The settings that need the restart."),
            ("scheduled_restart?", "ScheduledRestart", "The next planned restart."),
            ("tags?", "{any}", "The tags."),
            ("receive_lag?", "integer|string", "How far it has not received, in bytes, or unknown."),
            ("receive_lsn?", "string", "The end of the WAL that it has received, or unknown."),
            ("replay_lag?", "integer|string", "How far it has not replayed, in bytes, or unknown."),
            ("replay_lsn?", "string", "The end of the WAL that it has replayed, or unknown."),
            ("lag?", "integer|string", "The smaller lag, in bytes, or unknown."),
            ("lsn?", "string", "The higher position, or unknown."),
        ],
    ),
    (
        "ScheduledSwitchover",
        "A planned switchover.",
        &[
            ("at", "string", "The time, in ISO 8601."),
            ("from?", "string", "The leader that hands over."),
            ("to?", "string", "The next leader; the best replica if it is missing."),
        ],
    ),
    ("Settings", "The settings of the whole cluster: bootstrap.dcs in the configuration file.", &[]),
    (
        "Role",
        "The role of PostgreSQL on this node.",
        &[
            ("role", "string", "primary, replica or unknown."),
            ("hostname", "string", "The name of the host."),
            ("timestamp", "number", "The time of the answer, in seconds since 1970."),
            ("name", "string", "The member."),
            ("scope", "string", "The cluster."),
            ("state", "string", "The state of PostgreSQL."),
            ("leader", "boolean", "It holds the leader lease."),
        ],
    ),
    (
        "Why",
        "The last decision of this node.",
        &[
            ("name", "string", "The member."),
            ("scope", "string", "The cluster."),
            ("because", "string", "The reason."),
            ("since", "integer", "Since when, in seconds since 1970."),
            ("steps", "[string]", "The last actions."),
            ("obstacles", "{string|null}", "What keeps each member from leading; null if there is nothing."),
            ("retrying", "[Retrying]", "What this node has tried for more than a minute without success."),
            ("history?", "[Decision]", "Earlier decisions, oldest first, if they were asked for."),
        ],
    ),
    ("Report", "What a person on call needs to know of one member.", overview::REPORT_FIELDS),
    ("Overview", "All that the status page shows.", overview::OVERVIEW_FIELDS),
    (
        "Decision",
        "An earlier decision.",
        &[
            ("at", "string", "The time, in ISO 8601."),
            ("because", "string", "The reason."),
            ("steps", "[string]", "The actions."),
            ("quiet", "integer", "How many equal decisions without an action were before it."),
            ("lost", "integer", "How many decisions before it could not be written."),
        ],
    ),
    (
        "Login",
        "The user who asks.",
        &[
            ("name", "string|null", "The name; null for the shared login."),
            ("role", "string", "read, operate or approve."),
        ],
    ),
    (
        "Backups",
        "The backups. Only the leader knows them. All times are in seconds since 1970.",
        &[
            ("backups", "[Backup]", "The complete backups, oldest first."),
            ("running", "RunningBackup|null", "What runs now."),
            ("read_at", "integer|null", "When the repository was last read."),
            ("archived_at", "integer|null", "When the last WAL segment was archived."),
            ("verified", "Verified|null", "The last verification of the repository."),
            ("drill", "DrillResult|null", "The last restore drill."),
            ("good_drill_at", "integer|null", "When the last drill without a problem ended."),
            ("next_drill_at", "integer|null", "When the next drill is due."),
            ("copy", "RestoredCopy|null", "A copy of an earlier state, for people to read."),
            ("source", "BackupSource|null", "With backup.from_replica: the source of the last backup."),
            ("replica_files", "object|null", "On a replica: where the leader finds its files."),
            ("why_unread", "string|null", "Why the settings keep the leader from reading the repository."),
            ("error", "string", "The last error; empty if there was none."),
        ],
    ),
    (
        "BackupSource",
        "The member from which the files of a backup were read.",
        &[("member", "string", "Its name."), ("why_leader", "string|null", "Why no replica was used.")],
    ),
    (
        "Backup",
        "A backup.",
        &[
            ("label", "string", "Its name in the repository."),
            ("kind", "string", "full, diff or incr."),
            ("start", "integer", "When it began."),
            ("stop", "integer", "When it ended. One can restore to later times."),
            ("timeline", "integer", "The timeline on which it ended."),
            ("start_lsn", "integer", "The LSN at which it began; 0 if it is not known."),
            ("lsn", "integer", "The LSN at which it ended."),
            ("size", "integer", "The size of the database, in bytes."),
            ("stored", "integer", "The size in the repository, in bytes."),
            ("has_errors", "boolean", "A page of the database had a wrong checksum."),
        ],
    ),
    (
        "RunningBackup",
        "Work on the backups that is not finished.",
        &[
            ("what", "string", "full, incr, verify, check or drill."),
            ("since", "integer", "Since when."),
            ("percent", "number|null", "How much is done."),
        ],
    ),
    (
        "Verified",
        "A verification of all files in the repository.",
        &[
            ("at", "integer", "When it ended."),
            ("problems", "[string]", "Damaged files and missing segments."),
            ("gaps", "[object]", "Missing or damaged WAL (segment, is_damaged), and its backup (after)."),
        ],
    ),
    (
        "DrillResult",
        "The result of a restore drill.",
        &[
            ("member", "string", "The member on which it ran."),
            ("backup", "string", "The backup that was restored."),
            ("began", "integer", "When it began."),
            ("ended", "integer", "When it ended."),
            ("restore_seconds", "number|null", "The time until the copy could be read."),
            ("missing_seconds", "number|null", "The time that a write needed to reach the archive."),
            ("passed", "[string]", "The checks that have passed."),
            ("problems", "[string]", "What is wrong; empty if the drill has passed."),
        ],
    ),
    (
        "RestoredCopy",
        "A copy of the cluster as it was at an earlier time.",
        &[
            ("target", "string", "The time or LSN that was asked for."),
            ("backup", "string", "The backup from which it is restored."),
            ("into", "string|null", "The directory that was chosen for it."),
            ("percent", "number|null", "How much of the backup is restored."),
            ("since", "integer", "When the work began, and later since when it can be read."),
            ("socket", "string|null", "The directory of its socket, when it can be read."),
            ("user", "string", "The user of PostgreSQL who can connect."),
            ("reached", "string|null", "The time of the last commit in it."),
            ("problem", "string", "Why it cannot be read; empty if all is well."),
            ("is_left", "boolean", "It lies on the disk, although it cannot be read."),
        ],
    ),
    (
        "BackupWork",
        "Work on the backups.",
        &[
            (
                "work?",
                "string",
                "full, incr, verify, check, drill, restore, discard, accept or undo. Default: full.",
            ),
            ("to?", "string", "For restore: a time with its zone, an LSN, point:NAME or latest."),
            (
                "backup?",
                "string",
                "For restore: the backup to begin with. Without to, its end is the target.",
            ),
            ("into?", "string", "For restore: the directory for the copy, on the leader's host."),
            ("reuse?", "boolean", "For restore: the present copy gets this target."),
        ],
    ),
    (
        "Switchover",
        "A request to hand over.",
        &[
            ("leader", "string", "The current leader."),
            ("candidate?", "string|null", "The next leader. Default: the best replica."),
            ("scheduled_at?", "string|null", "The time, in ISO 8601 with a time zone. Default: now."),
        ],
    ),
    ("Failover", "A request for a new leader.", &[("candidate", "string", "The next leader.")]),
    (
        "Restart",
        "A restart of PostgreSQL, and its conditions. All of them can be left out.",
        &[
            ("schedule?", "string", "The time, in ISO 8601 with a time zone. Default: now."),
            ("role?", "string", "Only if the node is primary, standby_leader or replica."),
            ("postgres_version?", "string", "Only if PostgreSQL is older than this version."),
            ("timeout?", "integer|string", "The timeout for the start, in seconds."),
            ("restart_pending?", "boolean", "Only if a restart is pending."),
        ],
    ),
    (
        "Reinitialize",
        "How the data of this replica are replaced.",
        &[
            ("force?", "boolean", "End a copy that runs now."),
            ("from_leader?", "boolean", "Copy from the leader."),
            ("entry?", "string", "Put this entry of the quarantine in place, instead of a copy."),
        ],
    ),
    (
        "FailsafeQuestion",
        "The question of a leader that has lost the store. Only members send it.",
        &[
            ("name", "string", "The leader."),
            ("timeline?", "integer", "Its timeline."),
            ("matriarch?", "{any}", "The epoch of the leader, and the time that it asks for."),
        ],
    ),
    (
        "NewLeader",
        "A new leader that a standby has not seen yet. Only members send it.",
        &[("name", "string", "The new leader."), ("epoch", "integer", "Its epoch.")],
    ),
    (
        "Quarantine",
        "The old data directories on this node.",
        &[
            ("quarantine", "string", "The directory in which they are."),
            ("entries", "[QuarantineEntry]", "The entries, oldest first."),
        ],
    ),
    ("QuarantineEntry", "An old data directory.", QUARANTINE_ENTRY),
    ("QuarantineDetails", "All that is known about an old data directory.", QUARANTINE_DETAILS),
    (
        "Audit",
        "The audit log of this node.",
        &[
            ("file", "string", "Its file."),
            ("journal", "string", "Its content."),
            ("breaks", "[string]", "Lines that are missing or were changed."),
        ],
    ),
    (
        "Approvals",
        "Actions that need an approval.",
        &[
            ("requests", "[ApprovalRequest]", "The requests."),
            ("unprotected", "Standing|null", "The deletion protection is off."),
            ("lose", "Standing|null", "A new copy may replace data that are nowhere else."),
        ],
    ),
    (
        "Standing",
        "An approval that is valid now.",
        &[("by", "[string]", "The users who agreed."), ("until", "string", "When it ends.")],
    ),
    (
        "ApprovalRequest",
        "An action that needs an approval.",
        &[
            ("ticket", "string", "Its number."),
            ("act", "string", "The action."),
            ("place", "string", "The member on which it is done."),
            ("object", "string", "What it is done to."),
            ("takes", "string", "Who must approve it: auto, confirm or two-person."),
            ("by", "string", "The user who asks."),
            ("automation", "boolean", "This user is a program."),
            ("reason", "string", "The reason."),
            ("asked", "string", "When it was asked for."),
            ("until", "string", "When the request ends."),
            ("state", "string", "waits, or what was decided."),
        ],
    ),
    (
        "Ask",
        "A request for an action that needs an approval.",
        &[
            ("act", "string", "unprotect, lose, forget or purge."),
            ("reason?", "string", "The reason."),
            ("object?", "string", "For purge: the entry of the quarantine."),
        ],
    ),
    (
        "Agree",
        "An approval. It repeats what the user saw, so that a changed request is not approved.",
        &[
            ("ticket", "string", "The number of the request."),
            ("act", "string", "The action."),
            ("place", "string", "The member on which it is done."),
            ("object", "string", "What it is done to."),
            ("words?", "string", "The three words from the log of the member, if it asks for them."),
        ],
    ),
    ("Outcome", "The result of an approved action.", &[("outcome", "string", "What was done.")]),
];

const QUARANTINE_ENTRY: &[SchemaField] = &[
    ("entry", "string", "Its name."),
    ("kind", "string", "retired, snapshot, fork, outside, or why it is not complete."),
    ("at", "string|null", "When it was moved there."),
    ("why", "string|null", "The reason."),
    ("system_id", "string|null", "The system identifier of its data."),
    ("problem", "string|null", "What is wrong with it."),
];

const QUARANTINE_DETAILS: &[SchemaField] = &[
    ("entry", "string", "Its name."),
    ("kind", "string", "retired, snapshot, fork, outside, or why it is not complete."),
    ("at", "string|null", "When it was moved there."),
    ("why", "string|null", "The reason."),
    ("system_id", "string|null", "The system identifier of its data."),
    ("problem", "string|null", "What is wrong with it."),
    ("path", "string", "Its directory."),
    ("has_data", "boolean", "It has a data directory."),
    ("bytes", "integer", "Its size on the disk, in bytes."),
    ("files", "integer", "The number of its files."),
    ("summary", "string|null", "Its content, for people."),
    ("ticket", "{any}", "How it came there."),
];

/// Returns the schema of a type: a name of the table, `[type]` for an array, `{type}` for an object
/// with any keys, `a|b` for one of both, `any`, or a type of JSON.
pub(crate) fn schema(kind: &str) -> Value {
    let inner = |open: char, close: char| kind.strip_prefix(open)?.strip_suffix(close);
    if let Some(item) = inner('[', ']') {
        return json!({"type": "array", "items": schema(item)});
    }
    if let Some(value) = inner('{', '}') {
        return json!({"type": "object", "additionalProperties": schema(value)});
    }
    if kind.contains('|') {
        return json!({"anyOf": kind.split('|').map(schema).collect::<Vec<_>>()});
    }
    match kind {
        "any" => json!({}),
        name if name.starts_with(|letter: char| letter.is_ascii_uppercase()) => {
            json!({"$ref": format!("#/components/schemas/{name}")})
        }
        name => json!({"type": name}),
    }
}

/// Returns the schemas of all named types.
pub(crate) fn named() -> Value {
    let all = TYPES.iter().map(|(name, description, fields)| {
        let mut properties = Map::new();
        let mut required = Vec::new();
        for (name, kind, description) in *fields {
            let name = match name.strip_suffix('?') {
                Some(name) => name,
                None => {
                    required.push(*name);
                    name
                }
            };
            properties.insert(name.to_owned(), described(schema(kind), description));
        }
        let mut schema = json!({"type": "object", "description": description});
        if let (Some(schema), false) = (schema.as_object_mut(), properties.is_empty()) {
            schema.insert("properties".to_owned(), Value::Object(properties));
            schema.insert("required".to_owned(), json!(required));
        }
        ((*name).to_owned(), schema)
    });
    Value::Object(all.collect())
}

/// Adds a sentence to a schema.
pub(crate) fn described(mut schema: Value, description: &str) -> Value {
    if let Some(schema) = schema.as_object_mut() {
        schema.insert("description".to_owned(), json!(description));
    }
    schema
}
