//! The record `matriarch/changes`: who has changed what. It is written in one transaction with the settings.

use matriarch_config::change::{SET_BY_COMMANDS, SIZE_LIMIT, difference};
use matriarch_config::patch;
use matriarch_dcs::{ClusterView, Dcs, GuardedWrite, RecordKey, Revision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ChangeError;
use super::check::settings_of;
use crate::wall_clock;

/// The sections that declare who has access to Postgres.
const DECLARATIONS: [&str; 2] = ["roles", "databases"];
/// The list keeps at most this many entries, and this many bytes of them.
const MAX_ENTRIES: usize = 200;
const MAX_BYTES: usize = 128 << 10;
/// How often a write is tried while others add entries.
const TRIES: usize = 8;

/// Who has asked for what.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Author {
    /// The user, and from where.
    pub user: String,
    /// The command.
    pub command: String,
}

/// A change of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// Its number. The first one is 1.
    pub number: u64,
    /// Its time, as ISO 8601.
    pub at: String,
    /// Who has asked for it.
    #[serde(flatten)]
    pub by: Author,
    /// The settings that it has changed, without secrets.
    pub difference: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    change: Change,
    /// The patch that undoes it. `None` if that is too large, or not known.
    way_back: Option<Value>,
}

/// The last changes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ChangeLog {
    entries: Vec<Entry>,
    /// The settings after the last entry. They show what other programs have changed since.
    settings: Value,
}

impl ChangeLog {
    /// Reads the record.
    ///
    /// # Errors
    /// If the store does not answer, or the record is damaged.
    pub async fn read(dcs: &Dcs) -> anyhow::Result<Self> {
        let Some(text) = dcs.read_record(&RecordKey::Changes).await? else { return Ok(Self::default()) };
        // The error could quote a secret.
        serde_json::from_str(&text).map_err(|_| {
            anyhow::anyhow!("the record matriarch/changes cannot be read: the next change moves it aside")
        })
    }

    /// Returns the changes, oldest first.
    #[must_use]
    pub fn changes(&self) -> Vec<Change> {
        self.entries.iter().map(|entry| entry.change.clone()).collect()
    }

    /// Returns the settings before the change with this number. Those that only commands change stay as in `present`.
    /// So do later declarations: an earlier one would give back access that was taken away since.
    ///
    /// # Errors
    /// If the list does not lead there.
    pub fn settings_before(mut self, number: u64, present: &Value) -> anyhow::Result<Value> {
        self.catch_up(present);
        anyhow::ensure!(
            self.entries.iter().any(|entry| entry.change.number == number),
            "there is no change {number} on record: see matriarchctl changes"
        );
        let mut settings = present.clone();
        for Entry { change, way_back } in
            self.entries.iter().rev().take_while(|it| it.change.number >= number)
        {
            let Some(way_back) = way_back else {
                anyhow::bail!("the settings before change {} are not on record", change.number)
            };
            let mut way_back = way_back.clone();
            if let Some(sections) = way_back.as_object_mut().filter(|_| change.number > number) {
                sections.retain(|key, _| !DECLARATIONS.contains(&key.as_str()));
            }
            patch::merge(&mut settings, &way_back);
        }
        for (key, _) in SET_BY_COMMANDS {
            patch::merge(&mut settings, &serde_json::json!({key: null}));
            patch::merge(&mut settings, &serde_json::json!({key: present.get(key)}));
        }
        Ok(settings)
    }

    /// Returns all settings that the cluster has had, newest first. `None` if the list does not lead to the first ones.
    pub(super) fn history(mut self, present: &Value) -> Option<Vec<Value>> {
        self.catch_up(present);
        let mut history = vec![present.clone()];
        for entry in self.entries.iter().rev() {
            let mut before = history.last()?.clone();
            patch::merge(&mut before, entry.way_back.as_ref()?);
            history.push(before);
        }
        self.entries.first().is_none_or(|first| first.change.number == 1).then_some(history)
    }

    /// Adds an entry if the settings were changed without one. Returns true if the record must be written.
    fn catch_up(&mut self, present: &Value) -> bool {
        if self.settings == *present || !present.is_object() || present.to_string().len() > SIZE_LIMIT {
            return false;
        }
        let known = std::mem::replace(&mut self.settings, present.clone());
        if known.is_object() {
            let by =
                Author { user: "unknown".to_owned(), command: "a direct write into the store".to_owned() };
            self.add(by, &known, present);
        }
        true
    }

    fn add(&mut self, by: Author, before: &Value, after: &Value) {
        let number = self.entries.last().map_or(1, |last| last.change.number + 1);
        let at = wall_clock::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let change = Change { number, at, by, difference: difference::describe(before, after) };
        let way_back = Some(difference::way_back(before, after));
        let way_back = way_back.filter(|patch| patch.is_object() && patch.to_string().len() < MAX_BYTES / 2);
        self.entries.push(Entry { change, way_back });
        self.settings = if after.to_string().len() > SIZE_LIMIT { Value::Null } else { after.clone() };
        let mut bytes = 0;
        let kept = self.entries.iter().rev().take(MAX_ENTRIES).take_while(|entry| {
            bytes += serde_json::json!(entry).to_string().len();
            bytes <= MAX_BYTES
        });
        let dropped = self.entries.len() - kept.count().max(1);
        self.entries.drain(..dropped);
    }
}

/// Writes the settings with their entry, and the `other` records. Returns their revision.
///
/// # Errors
/// [`ChangeError::Conflict`] if the settings are no longer those of the view.
pub async fn write(
    dcs: &Dcs,
    view: &ClusterView,
    (by, after): (&Author, &Value),
    other: Vec<(RecordKey, String)>,
) -> Result<Revision, ChangeError> {
    let records = [vec![(RecordKey::Config, after.to_string())], other].concat();
    let add = |log: &mut ChangeLog| log.add(by.clone(), settings_of(view), after);
    update(dcs, view, Some(&add), records).await
}

/// Adds an entry for a command that changes no setting. Without one, only notes what other programs have changed.
///
/// # Errors
/// If the store does not answer, or the settings keep changing.
pub async fn note(dcs: &Dcs, by: Option<&Author>) -> Result<(), ChangeError> {
    for _ in 0..TRIES {
        let view = dcs.load().await?;
        let present = settings_of(&view);
        let add = by.map(|by| move |log: &mut ChangeLog| log.add(by.clone(), present, present));
        match update(dcs, &view, add.as_ref().map(|add| add as &AddEntry<'_>), Vec::new()).await {
            Err(ChangeError::Conflict) => {}
            done => return done.map(drop),
        }
    }
    Err(ChangeError::Conflict)
}

type AddEntry<'a> = dyn Fn(&mut ChangeLog) + Sync + 'a;

async fn update(
    dcs: &Dcs,
    view: &ClusterView,
    add: Option<&AddEntry<'_>>,
    records: Vec<(RecordKey, String)>,
) -> Result<Revision, ChangeError> {
    let revision = view.config.as_ref().map_or(Revision(0), |config| config.revision);
    let mut refused_at = None;
    for _ in 0..TRIES {
        let (stored, mut records) = (dcs.read_versioned(&RecordKey::Changes).await?, records.clone());
        let guard = stored.as_ref().map_or(Revision(0), |stored| stored.revision);
        if refused_at.replace(guard) == Some(guard) {
            break;
        }
        let mut log = ChangeLog::default();
        match stored.map(|stored| serde_json::from_str(&stored.value).map_err(|_| stored.value)) {
            Some(Ok(readable)) => log = readable,
            // A damaged list must not stop a pause, and nothing of it is lost.
            Some(Err(text)) => {
                records.push((RecordKey::UnreadableChanges, text));
                let command = "the earlier list cannot be read, and is now in matriarch/unreadable_changes";
                log.add(
                    Author { user: "matriarch".to_owned(), command: command.to_owned() },
                    &Value::Null,
                    &Value::Null,
                );
            }
            None => {}
        }
        if !log.catch_up(settings_of(view)) && add.is_none() {
            return Ok(revision);
        }
        add.iter().for_each(|add| add(&mut log));
        records.push((RecordKey::Changes, serde_json::json!(log).to_string()));
        let guards = [(RecordKey::Config, revision), (RecordKey::Changes, guard)];
        if let GuardedWrite::Written(revision) = dcs.write_records(&guards, records).await? {
            return Ok(revision);
        }
    }
    Err(ChangeError::Conflict)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use matriarch_dcs::{ClusterKeys, FaultQueue, MemoryStore};
    use serde_json::json;

    use super::*;

    const BASE: &str = "/service/main/";

    fn store(settings: &Value) -> (MemoryStore, Dcs) {
        let (memory, keys) = (MemoryStore::new(), ClusterKeys::new("service", "main"));
        memory.put(&format!("{BASE}config"), &settings.to_string());
        (memory.clone(), Dcs::in_faulty_memory(memory, keys, Duration::from_secs(5), FaultQueue::default()))
    }

    async fn change(dcs: &Dcs, after: &Value) {
        let by = Author { user: "alice".into(), command: "edit-config".into() };
        write(dcs, &dcs.load().await.unwrap(), (&by, after), Vec::new()).await.unwrap();
    }

    #[tokio::test]
    async fn each_earlier_state_comes_back_also_across_a_write_of_another_program() {
        let states = [
            json!({"ttl": 30, "slots": {"shop": {}}}),
            json!({"ttl": 20, "slots": {"shop": {"type": "physical"}}, "pgbouncer": {"password": "hidden"}}),
            json!({"postgresql": {"pg_hba": ["host all all all ldap ldapbindpasswd=hidden", "local all all peer"]}}),
            json!({"postgresql": {"pg_hba": ["local all all peer"], "parameters": {"my.key": "hidden"}}}),
        ];
        let (memory, dcs) = store(&states[0]);
        change(&dcs, &states[1]).await;
        memory.put(&format!("{BASE}config"), &states[2].to_string());
        change(&dcs, &states[3]).await;
        note(&dcs, Some(&Author { user: "bob".into(), command: "restart".into() })).await.unwrap();
        let log = ChangeLog::read(&dcs).await.unwrap();
        let users: Vec<_> = log.changes().into_iter().map(|change| change.by.user).collect();
        assert_eq!(users, ["alice", "unknown", "alice", "bob"]);
        let shown = json!(log.changes()).to_string();
        assert!(shown.contains("ttl: 30 -> 20") && !shown.contains("hidden"), "{shown}");
        for (number, state) in (1..).zip(&states) {
            assert_eq!(log.clone().settings_before(number, &states[3]).unwrap(), *state);
        }
        assert!(log.clone().settings_before(5, &states[3]).is_err());
        assert_eq!(log.settings_before(1, &json!({"pause": true})).unwrap()["pause"], true);
    }

    #[tokio::test]
    async fn a_declaration_comes_back_only_if_its_own_removal_is_undone() {
        let declared =
            |ttl: u32| json!({"ttl": ttl, "roles": {"temp": {}}, "databases": {"shop": {"roles": ["temp"]}}});
        let (_, dcs) = store(&declared(30));
        let present = json!({"ttl": 20, "databases": {"shop": {"roles": []}}});
        change(&dcs, &declared(20)).await;
        change(&dcs, &present).await;
        let log = ChangeLog::read(&dcs).await.unwrap();
        let undone = |number| log.clone().settings_before(number, &present).unwrap();
        assert_eq!(undone(1), json!({"ttl": 30, "databases": {"shop": {"roles": []}}}));
        assert_eq!(undone(2), declared(20));
    }

    #[tokio::test]
    async fn the_list_is_bounded_and_a_lost_race_writes_nothing() {
        let (_, dcs) = store(&json!({}));
        let old = dcs.load().await.unwrap();
        for ttl in 20..230 {
            change(&dcs, &json!({"ttl": ttl})).await;
        }
        let late = write(&dcs, &old, (&Author::default(), &json!({"ttl": 5})), Vec::new()).await;
        assert!(matches!(late, Err(ChangeError::Conflict)), "{late:?}");
        let changes = ChangeLog::read(&dcs).await.unwrap().changes();
        assert_eq!((changes.len(), changes[0].number, changes[199].number), (200, 11, 210));
    }

    #[tokio::test]
    async fn a_damaged_list_is_an_error_and_is_kept() {
        let (memory, dcs) = store(&json!({}));
        memory.put(&format!("{BASE}matriarch/changes"), "{\"entr");
        assert!(ChangeLog::read(&dcs).await.is_err());
        change(&dcs, &json!({"pause": true})).await;
        assert_eq!(dcs.read_record(&RecordKey::UnreadableChanges).await.unwrap().unwrap(), "{\"entr");
        assert!(ChangeLog::read(&dcs).await.unwrap().changes()[0].by.command.contains("cannot be read"));
    }
}
