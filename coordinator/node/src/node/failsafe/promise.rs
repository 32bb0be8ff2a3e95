//! Reads the questions of leaders and candidates, and keeps the promise and the vote of this node.
//! Both are written to disk before the answer, so that they survive a restart of the daemon.
//! `matriarch_core::voter` has the rules.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use matriarch_api::status::NodeStatus;
use matriarch_config::NodeName;
use matriarch_core::OwnPromise;
use matriarch_core::voter::{
    LastServerState, LocalState, MAX_PROMISE, PromiseRefusal, PromiseRequest, PromiseTerms, StoredPromise,
    Validity, Vote, Voter,
};
use matriarch_dcs::{ClusterView, Epoch, Lsn, Moment, Revision, Timeline};
use matriarch_postgres::{Paths, files, run_blocking};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::node::failsafe::promise_text;

/// The current promise and vote, in memory and on disk.
#[derive(Debug)]
pub struct Promises {
    file: PathBuf,
    boot: String,
    voter: Mutex<Voter>,
    /// Slot positions of the leader that got the last promise.
    slots: Mutex<BTreeMap<String, Lsn>>,
    /// Only one task writes at a time, and it writes the newest promise.
    writing: tokio::sync::Mutex<()>,
}

/// The promise and the vote in the format of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PromiseFile {
    /// Empty if there is no promise.
    leader: String,
    epoch: Option<i64>,
    #[serde(default)]
    revision: i64,
    nonce: u64,
    span_ms: u64,
    /// End of the promise, in the clock of this boot.
    until_ns: u64,
    boot_id: String,
    /// The last epoch of the vote, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    vote_over: Option<i64>,
    #[serde(default)]
    vote_span_ms: u64,
    /// End of the vote, in the clock of this boot.
    #[serde(default)]
    vote_until_ns: u64,
    /// Until when this member gives no promise and no vote, in the clock of this boot.
    #[serde(default)]
    silent_until_ns: u64,
    #[serde(default)]
    silent_span_ms: u64,
}

/// Parses the body of a question.
///
/// # Errors
///
/// Describes what is wrong with the body.
pub fn read_request(body: &Value) -> Result<PromiseRequest, &'static str> {
    let name = body.get("name").and_then(Value::as_str).ok_or("name is missing")?;
    let from = NodeName::new(name).map_err(|_| "name is not a member's name")?;
    let timeline = body.get("timeline").and_then(Value::as_u64).and_then(|n| u32::try_from(n).ok());
    let timeline = timeline.map(Timeline);
    let Some(ours) = body.get("matriarch") else {
        return Ok(PromiseRequest { from, terms: None, timeline });
    };
    let number = |key: &str| ours.get(key).and_then(Value::as_u64);
    let epoch = ours.get("epoch").and_then(Value::as_i64);
    // A request for a vote has none.
    let revision = ours.get("revision").and_then(Value::as_i64).unwrap_or_default();
    let (Some(epoch), Some(nonce), Some(millis)) = (epoch, number("nonce"), number("millis")) else {
        return Err("matriarch must have the numbers epoch, nonce and millis");
    };
    let span = Duration::from_millis(millis);
    if span > MAX_PROMISE {
        return Err("millis is longer than anything that is promised");
    }
    let is_vote = ours.get("vote").and_then(Value::as_bool).unwrap_or_default();
    let terms =
        PromiseTerms { epoch: Epoch(epoch), number: (Revision(revision), Moment(nonce)), span, is_vote };
    Ok(PromiseRequest { from, terms: Some(terms), timeline })
}

/// Returns what the published status says about the local server.
pub fn last_server_state(status: &NodeStatus) -> LastServerState {
    LastServerState {
        state: status.postgres.state,
        role: status.postgres.role,
        timeline: status.postgres.server.as_ref().and_then(|server| server.timeline),
        is_fencer_armed: status.failover.fencer.armed,
    }
}

impl Promises {
    /// Loads the promise and vote of an earlier run of the daemon. [`Voter`] says what follows if the
    /// file is missing or cannot be read.
    pub fn load(paths: &Paths, me: &NodeName, view: &ClusterView, ttl: Duration) -> Self {
        let (file, now) = (paths.beside(".promise"), Moment::now());
        // Without a boot ID, the promise starts again now, as after a reboot.
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let boot = boot.trim().to_owned();
        let save = |voter: &Voter, before: &[u8]| {
            let text = serde_json::to_vec(&to_file_format(voter, &boot)).unwrap_or_default();
            // Earlier versions wrote a file without padding.
            if (text != before.trim_ascii_end() || text == before)
                && let Err(error) = files::write_in_place(&file, &text, 0o600)
            {
                tracing::warn!("{} cannot be written: {error}", file.display());
            }
        };
        let voter = match std::fs::read(&file) {
            // Saves the times in the clock of this boot. Otherwise an old promise would begin again at each start.
            Ok(text) => read(&text, &boot, now).inspect(|voter| save(voter, &text)).unwrap_or_else(|| {
                tracing::error!(
                    "{} cannot be read: this node does not become leader until a possible earlier promise has ended",
                    file.display()
                );
                Voter::with_unreadable_file(me, ttl, now)
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let voter = Voter::without_file(me, view, ttl, now);
                // A start after the silence then knows that this node has forgotten nothing.
                save(&voter, &[]);
                voter
            }
            Err(error) => {
                tracing::error!("{} cannot be read: {error}", file.display());
                Voter::with_unreadable_file(me, ttl, now)
            }
        };
        let slots = Mutex::default();
        Self { file, boot, voter: Mutex::new(voter), slots, writing: tokio::sync::Mutex::new(()) }
    }

    fn voter(&self) -> MutexGuard<'_, Voter> {
        self.voter.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the slot positions that the leader has sent.
    pub fn store_slots(&self, body: &Value) {
        let slots_field = body.get("slots").and_then(Value::as_object);
        let Some(slots_field) = slots_field else { return };
        let slots = slots_field.iter().filter_map(|(name, at)| Some((name.clone(), Lsn(at.as_u64()?))));
        *self.slots.lock().unwrap_or_else(PoisonError::into_inner) = slots.collect();
    }

    /// Returns the slot positions of that leader.
    pub fn slots(&self) -> BTreeMap<String, Lsn> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the current promise, if it has not expired.
    pub fn valid_promise(&self) -> Option<OwnPromise> {
        self.voter().valid_promise(Moment::now())
    }

    /// For how many seconds this node gives no promise and no vote.
    pub fn abstains_for(&self) -> Option<u64> {
        self.voter().abstains_for(Moment::now())
    }

    /// Gives a promise or a vote, or says why not. `local` must read the lease when it is called.
    /// Returns the text of the promise if the leader runs matriarch.
    pub async fn give<'a>(
        &self,
        request: &PromiseRequest,
        local: impl FnOnce() -> LocalState<'a>,
    ) -> Result<Option<String>, PromiseRefusal> {
        {
            let mut voter = self.voter();
            // Read the lease under the lock: a cycle then sees the lease or the promise (see
            // `Failsafe::observation`).
            let before = voter.clone();
            voter.answer(request, &local(), Moment::now())?;
            // Each leader that steps down releases promises, and mostly there is none.
            if *voter == before && request.terms.is_some_and(|terms| terms.span.is_zero()) {
                return Ok(None);
            }
        }
        self.write().await.map_err(|_| PromiseRefusal::Disk)?;
        let given = request.terms.filter(|terms| !terms.span.is_zero());
        Ok(given.map(|terms| promise_text(terms.epoch, terms.number.1.0, terms.span)))
    }

    /// Marks a promise or a vote that has ended. Returns the work that saves this, if there is any.
    pub fn mark_ended(self: &Arc<Self>) -> Option<impl Future<Output = ()> + use<>> {
        let promises = Arc::clone(self);
        self.voter().mark_ended(Moment::now()).then_some(async move {
            if let Err(error) = promises.write().await {
                tracing::warn!("{} cannot be written: {error}", promises.file.display());
            }
        })
    }

    /// Writes the current promise and vote to disk. This works on a full disk too.
    async fn write(&self) -> io::Result<()> {
        let _guard = self.writing.lock().await;
        let (file, newest) = (self.file.clone(), self.voter().clone());
        let text = serde_json::to_vec(&to_file_format(&newest, &self.boot)).map_err(io::Error::other)?;
        run_blocking(move || files::write_in_place(&file, &text, 0o600)).await
    }
}

/// Converts the promise and the vote to the format of the file.
fn to_file_format(voter: &Voter, boot: &str) -> PromiseFile {
    let times = |valid: Validity| (u64::try_from(valid.span.as_millis()).unwrap_or(u64::MAX), valid.until.0);
    let mut written = PromiseFile { boot_id: boot.to_owned(), ..PromiseFile::default() };
    if let Some(promise) = &voter.promise {
        written.leader = promise.leader.to_string();
        written.epoch = promise.epoch.map(|epoch| epoch.0);
        (written.revision, written.nonce) = (promise.number.0.0, promise.number.1.0);
        (written.span_ms, written.until_ns) = times(promise.valid);
    }
    if let Some(vote) = voter.vote {
        written.vote_over = Some(vote.over.0);
        (written.vote_span_ms, written.vote_until_ns) = times(vote.valid);
    }
    (written.silent_span_ms, written.silent_until_ns) = voter.silence.map(times).unwrap_or_default();
    written
}

/// Parses the file. `None` means that it is invalid.
fn read(text: &[u8], boot: &str, now: Moment) -> Option<Voter> {
    let written: PromiseFile = serde_json::from_slice(text).ok()?;
    let valid =
        |span_ms, until_ns| Validity { span: Duration::from_millis(span_ms), until: Moment(until_ns) };
    let promise = match written.leader.as_str() {
        "" => None,
        leader => Some(StoredPromise {
            leader: NodeName::new(leader).ok()?,
            epoch: written.epoch.map(Epoch),
            number: (Revision(written.revision), Moment(written.nonce)),
            valid: valid(written.span_ms, written.until_ns),
        }),
    };
    let vote = written
        .vote_over
        .map(|over| Vote { over: Epoch(over), valid: valid(written.vote_span_ms, written.vote_until_ns) });
    let silence = Some(valid(written.silent_span_ms, written.silent_until_ns));
    Some(Voter { promise, vote, silence }.after_restart(written.boot_id == boot && !boot.is_empty(), now))
}

#[cfg(test)]
mod tests {
    use matriarch_core::HeldLease;
    use matriarch_dcs::{FailsafeRecords, Leader, Member, PostgresRole, PostgresState};
    use serde_json::json;

    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    fn request(leader: &str, epoch: i64, nonce: u64, millis: u64) -> PromiseRequest {
        let terms = json!({"epoch": epoch, "nonce": nonce, "millis": millis});
        read_request(&json!({"name": leader, "matriarch": terms})).unwrap()
    }

    /// n1 leads in epoch 7. The record lists n1 and n2.
    fn view() -> ClusterView {
        let record = ["n1", "n2"].map(|member| (name(member), format!("http://{member}")));
        let leader = Leader { name: name("n1"), epoch: Epoch(7), revision: Revision(7), lease: 1 };
        let ours = Member { matriarch: Some("1".into()), ..Member::default() };
        ClusterView {
            failsafe: FailsafeRecords { members: Some(record.into()), ..FailsafeRecords::default() },
            leader: Some(leader),
            members: [(name("n1"), ours)].into(),
            ..ClusterView::default()
        }
    }

    fn open(dir: &std::path::Path) -> Promises {
        Promises::load(&Paths::new(dir.join("pg")), &name("n2"), &ClusterView::default(), TTL)
    }

    fn standby<'a>(me: &'a NodeName, view: &'a ClusterView) -> LocalState<'a> {
        let (state, role) = (PostgresState::Running, PostgresRole::Replica);
        let server = LastServerState { state, role, timeline: None, is_fencer_armed: false };
        LocalState { me, view, ttl: TTL, failsafe_mode: true, lease: None, server }
    }

    /// Asks the standby n2.
    async fn give(
        promises: &Promises,
        request: &PromiseRequest,
        view: &ClusterView,
    ) -> Result<Option<String>, PromiseRefusal> {
        let me = name("n2");
        promises.give(request, || standby(&me, view)).await
    }

    #[tokio::test]
    async fn a_promise_is_kept_over_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let promises = open(dir.path());
        assert_eq!(promises.valid_promise(), None);
        let before = Moment::now();
        let said = give(&promises, &request("n1", 7, 5, 10_000), &view()).await;
        assert_eq!(said, Ok(Some("7 5 10000".to_owned())));
        let given = promises.valid_promise().unwrap();
        assert!(given.leader == name("n1") && given.until >= before + TTL, "{given:?}");
        assert_eq!(open(dir.path()).valid_promise(), Some(given.clone()), "the same, by the same clock");
        // After a reboot the clock starts again.
        let file = dir.path().join("pg.promise");
        let text = std::fs::read_to_string(&file).unwrap();
        let mut written: Value = serde_json::from_str(&text).unwrap();
        (written["boot_id"], written["until_ns"]) = ("another".into(), 1.into());
        std::fs::write(&file, written.to_string()).unwrap();
        let after_reboot = open(dir.path()).valid_promise().unwrap();
        assert!(after_reboot.until >= Moment::now() + TTL / 2, "it begins again");
        assert_eq!(open(dir.path()).valid_promise(), Some(after_reboot), "but only once");
        // If the file is damaged, a promise is assumed.
        std::fs::write(&file, "{").unwrap();
        assert!(open(dir.path()).valid_promise().is_some());
        // A released promise stays released after a restart.
        std::fs::write(&file, text).unwrap();
        let promises = open(dir.path());
        assert_eq!(give(&promises, &request("n1", 7, 6, 0), &view()).await, Ok(None));
        assert_eq!((promises.valid_promise(), open(dir.path()).valid_promise()), (None, None));
        // Once its end is saved, it does not begin again after a reboot.
        Arc::new(promises).mark_ended().unwrap().await;
        let rebooted = read(&std::fs::read(&file).unwrap(), "another", Moment(1)).unwrap();
        assert_eq!(rebooted.valid_promise(Moment(1)), None);
    }

    /// F171: repeated questions and questions of an earlier epoch do not extend a promise.
    #[tokio::test]
    async fn what_is_replayed_or_outdated_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let promises = open(dir.path());
        let ask = async |request: PromiseRequest| give(&promises, &request, &view()).await;
        assert!(ask(request("n1", 7, 5, 1000)).await.is_ok());
        let given = promises.valid_promise();
        assert_eq!(ask(request("n1", 7, 5, 10_000)).await, Err(PromiseRefusal::Replayed));
        assert_eq!(ask(request("n1", 7, 4, 10_000)).await, Err(PromiseRefusal::Replayed));
        assert_eq!(ask(request("n1", 6, 9, 10_000)).await, Err(PromiseRefusal::Old));
        assert_eq!(
            ask(request("n2", 7, 9, 10_000)).await,
            Err(PromiseRefusal::Old),
            "another one leads in that epoch"
        );
        assert_eq!(ask(request("n9", 8, 9, 10_000)).await, Err(PromiseRefusal::Unknown));
        assert_eq!(ask(request("n1", 7, 9, 20_001)).await, Err(PromiseRefusal::Long));
        // A request in Patroni's format in the name of a leader that runs matriarch.
        let plain = read_request(&json!({"name": "n1"})).unwrap();
        assert_eq!(ask(plain).await, Ok(None));
        assert_eq!(promises.valid_promise(), given, "nothing has changed it");
        assert!(ask(request("n1", 7, 6, 1000)).await.is_ok());
        assert!(promises.valid_promise().unwrap().until > given.unwrap().until);
    }

    /// After a reboot the clock starts again, but the leader has written its key again, so the revision
    /// is higher.
    #[tokio::test]
    async fn a_leader_whose_host_was_started_again_is_no_replay() {
        let dir = tempfile::tempdir().unwrap();
        let promises = open(dir.path());
        let ask = async |revision: i64, nonce: u64| {
            let terms = json!({"epoch": 7, "revision": revision, "nonce": nonce, "millis": 1000});
            let request = read_request(&json!({"name": "n1", "matriarch": terms})).unwrap();
            give(&promises, &request, &view()).await.map(drop)
        };
        assert_eq!(ask(7, 5_000_000).await, Ok(()));
        assert_eq!(ask(9, 4000).await, Ok(()));
        assert_eq!(ask(7, 6_000_000).await, Err(PromiseRefusal::Replayed));
    }

    fn ballot(candidate: &str, epoch: i64) -> PromiseRequest {
        let terms = json!({"epoch": epoch, "nonce": 5, "millis": 40_000, "vote": true});
        read_request(&json!({"name": candidate, "matriarch": terms})).unwrap()
    }

    /// Two majorities share a member, so a leader without the store and the next leader never both
    /// have one.
    #[tokio::test]
    async fn a_member_does_not_promise_and_vote_at_the_same_time() {
        let dir = tempfile::tempdir().unwrap();
        let mut view = view();
        view.failsafe.voters = ["n1", "n2", "n3"].map(name).into();
        let ask =
            async |dir: &std::path::Path, request: PromiseRequest| give(&open(dir), &request, &view).await;
        // Each call starts the daemon again.
        assert_eq!(ask(dir.path(), ballot("n9", 7)).await, Err(PromiseRefusal::Unknown));
        assert_eq!(ask(dir.path(), ballot("n3", 6)).await, Err(PromiseRefusal::Old));
        assert_eq!(ask(dir.path(), ballot("n3", 7)).await, Ok(Some("7 5 40000".to_owned())));
        assert_eq!(ask(dir.path(), request("n1", 7, 5, 1000)).await, Err(PromiseRefusal::Voted));
        assert!(ask(dir.path(), ballot("n2", 7)).await.is_ok(), "the store gives the lease to one of them");
        assert!(ask(dir.path(), request("n3", 8, 6, 1000)).await.is_err(), "the record does not name it");
        assert!(ask(dir.path(), request("n1", 8, 6, 1000)).await.is_ok(), "a later leader");

        let dir = tempfile::tempdir().unwrap();
        assert!(ask(dir.path(), request("n1", 7, 5, 10_000)).await.is_ok());
        assert_eq!(ask(dir.path(), ballot("n3", 7)).await, Err(PromiseRefusal::Bound(name("n1"))));
        assert!(ask(dir.path(), ballot("n1", 7)).await.is_ok(), "it was promised to that one");
    }

    /// A node whose disk was replaced may have forgotten a promise or a vote.
    #[tokio::test]
    async fn a_member_without_its_file_gives_no_promise_at_first() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("pg"));
        let ask =
            async |promises: Promises| give(&promises, &request("n1", 7, 5, 1000), &view()).await.map(drop);
        assert_eq!(ask(Promises::load(&paths, &name("n2"), &view(), TTL)).await, Err(PromiseRefusal::Forgot));
        assert_eq!(
            ask(Promises::load(&paths, &name("n2"), &view(), TTL)).await,
            Err(PromiseRefusal::Forgot),
            "restarted"
        );
        let file = dir.path().join("pg.promise");
        let mut written: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        (written["boot_id"], written["silent_until_ns"]) = ("another".into(), 1.into());
        std::fs::write(&file, written.to_string()).unwrap();
        assert_eq!(ask(open(dir.path())).await, Err(PromiseRefusal::Forgot), "after a reboot");
        let paths = Paths::new(dir.path().join("other"));
        Promises::load(&paths, &name("n2"), &view(), Duration::ZERO);
        assert_eq!(
            ask(Promises::load(&paths, &name("n2"), &view(), TTL)).await,
            Ok(()),
            "the time has passed"
        );
    }

    #[tokio::test]
    async fn patroni_is_promised_what_it_expects() {
        let dir = tempfile::tempdir().unwrap();
        let promises = open(dir.path());
        let mut view = view();
        view.members.insert(name("n1"), Member::default());
        let now = Moment::now();
        let asked = give(&promises, &read_request(&json!({"name": "n1"})).unwrap(), &view).await;
        assert_eq!(asked, Ok(None));
        assert!(promises.valid_promise().unwrap().until >= now + TTL);
    }

    #[tokio::test]
    async fn a_leader_promises_nothing() {
        let (me, view, end) = (name("n2"), view(), Moment(u64::MAX));
        let lease = Some(HeldLease { epoch: Epoch(9), revision: Revision(9), soft: Moment(0), hard: end });
        let dir = tempfile::tempdir().unwrap();
        let promises = open(dir.path());
        assert_eq!(
            promises.give(&request("n1", 7, 5, 1000), || LocalState { lease, ..standby(&me, &view) }).await,
            Err(PromiseRefusal::Leads)
        );
        assert_eq!(promises.valid_promise(), None);
    }

    #[tokio::test]
    async fn a_promise_that_cannot_be_saved_is_not_given() {
        let dir = tempfile::tempdir().unwrap();
        let promises = open(&dir.path().join("no/such/folder"));
        assert_eq!(give(&promises, &request("n1", 7, 5, 1000), &view()).await, Err(PromiseRefusal::Disk));
        assert!(promises.valid_promise().is_some(), "it is kept all the same");
    }

    #[test]
    fn bad_questions_are_refused_with_a_reason() {
        for body in [
            json!({}),
            json!({"name": 5}),
            json!({"name": ""}),
            json!({"name": "n1", "matriarch": 5}),
            json!({"name": "n1", "matriarch": {"epoch": 1, "nonce": -1, "millis": 5}}),
            json!({"name": "n1", "matriarch": {"epoch": 1, "nonce": 1, "millis": 600_001}}),
        ] {
            assert!(read_request(&body).is_err(), "{body}");
        }
    }
}
