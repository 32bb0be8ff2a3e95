//! Promises of this node to a leader that lost the store, and its votes for the next leader. Both
//! are written to disk before the answer, so that they survive a restart of the daemon.
//! `matriarch_core::failsafe` has the rules.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use matriarch_config::NodeName;
use matriarch_core::OwnPromise;
use matriarch_dcs::{ClusterView, Epoch, Lsn, Moment, Timeline};
use matriarch_postgres::{Paths, files, run_blocking};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::node::failsafe::promise_text;

/// The longest possible promise. It is longer than any useful `ttl`.
pub const MAX_PROMISE: Duration = Duration::from_secs(600);
/// A vote is valid for this many times `ttl`. The last leader may still hold a lease when it is
/// replaced, and must not get a promise before that lease ends.
pub const VOTE_TTLS: u32 = 4;
/// If the file cannot be read, assume a promise of at least this time.
const ASSUMED_PROMISE: Duration = Duration::from_secs(30);

/// The current promise and vote, in memory and on disk.
#[derive(Debug)]
pub struct Promises {
    file: PathBuf,
    boot: String,
    state: Mutex<PromiseState>,
    /// Slot positions of the leader that got the last promise.
    slots: Mutex<BTreeMap<String, Lsn>>,
    /// Only one task writes at a time, and it writes the newest promise.
    writing: tokio::sync::Mutex<()>,
}

/// The promise and the vote that this node has given.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct PromiseState {
    promise: Option<StoredPromise>,
    vote: Option<Vote>,
    /// Until then this node gives no promise or vote, because it may have lost an earlier one.
    silent_until: Moment,
}

/// A vote for the next leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Vote {
    /// The last epoch. Its leader gets no promise any more.
    over: Epoch,
    span: Duration,
    until: Moment,
}

/// A promise.
#[derive(Debug, Clone, PartialEq, Eq)]
struct StoredPromise {
    leader: NodeName,
    /// `None` for a leader that runs Patroni.
    epoch: Option<Epoch>,
    number: QuestionNumber,
    span: Duration,
    until: Moment,
}

/// Number of a question: the leader key's revision, then the time when it was sent. It grows within
/// an epoch.
type QuestionNumber = (i64, u64);

/// The promise and the vote in the format of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
struct PromiseFile {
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
}

/// The request of a leader, or of a candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PromiseRequest {
    /// Name of the leader.
    leader: NodeName,
    /// Sent only by matriarch: epoch, number of the question, and duration. A duration of zero
    /// releases the promise.
    terms: Option<(Epoch, QuestionNumber, Duration)>,
    /// Timeline of the leader's server, if sent.
    timeline: Option<Timeline>,
    /// True if a candidate asks for a vote against the last leader.
    votes: bool,
}

/// Reasons to refuse a promise or a vote.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PromiseRefusal {
    /// This node is the leader.
    #[error("Running as a leader")]
    Leads,
    /// A later epoch is known.
    #[error("there is a later leader")]
    Old,
    /// The question is not newer than the last one.
    #[error("this was asked before")]
    Replayed,
    /// The store does not list this leader.
    #[error("no such member")]
    Unknown,
    /// The duration is more than twice the `ttl` of the cluster.
    #[error("that is longer than twice the ttl")]
    Long,
    /// This node has voted for the next leader.
    #[error("it has voted for the next leader")]
    Voted,
    /// This node has promised to let the last leader continue.
    #[error("it lets {0} go on without the store")]
    Bound(NodeName),
    /// The file with the promises is lost.
    #[error("it may have lost an earlier promise, and gives none for a moment")]
    Forgot,
    /// The promise could not be written to disk.
    #[error("the promise could not be saved")]
    Disk,
}

impl PromiseRequest {
    /// Parses the body of a question.
    ///
    /// # Errors
    ///
    /// Describes what is wrong with the body.
    pub fn read(body: &Value) -> Result<Self, &'static str> {
        let name = body.get("name").and_then(Value::as_str).ok_or("name is missing")?;
        let leader = NodeName::new(name).map_err(|_| "name is no member's name")?;
        let timeline = body.get("timeline").and_then(Value::as_u64).and_then(|n| u32::try_from(n).ok());
        let timeline = timeline.map(Timeline);
        let Some(ours) = body.get("matriarch") else {
            return Ok(Self { leader, terms: None, timeline, votes: false });
        };
        let number = |key: &str| ours.get(key).and_then(Value::as_u64);
        let epoch = ours.get("epoch").and_then(Value::as_i64);
        // Earlier versions do not send the revision.
        let revision = ours.get("revision").and_then(Value::as_i64).unwrap_or_default();
        let (Some(epoch), Some(nonce), Some(millis)) = (epoch, number("nonce"), number("millis")) else {
            return Err("matriarch must have the numbers epoch, nonce and millis");
        };
        let span = Duration::from_millis(millis);
        if span > MAX_PROMISE {
            return Err("millis is longer than anything that is promised");
        }
        let votes = ours.get("vote").and_then(Value::as_bool).unwrap_or_default();
        Ok(Self { leader, terms: Some((Epoch(epoch), (revision, nonce), span)), timeline, votes })
    }

    /// The request of this node for its own vote.
    pub fn own(me: &NodeName, epoch: Epoch, sent: Moment, span: Duration) -> Self {
        Self { leader: me.clone(), terms: Some((epoch, (0, sent.0), span)), timeline: None, votes: true }
    }

    /// True if a candidate asks for a vote.
    pub const fn is_for_vote(&self) -> bool {
        self.votes
    }

    /// Returns true if this node has a later timeline than the leader that asks. Then another node
    /// was leader after it, even if the store has lost that record.
    pub fn is_older_than(&self, own: Option<Timeline>) -> bool {
        self.timeline.zip(own).is_some_and(|(asking, own)| asking < own)
    }
}

impl Promises {
    /// Loads the promise and vote of an earlier run of the daemon. If the file cannot be read, a
    /// promise of at least `ttl` is assumed. `asked` is true if leaders may have asked this member
    /// before: then a missing file means that the disk was replaced.
    pub fn load(paths: &Paths, me: &NodeName, ttl: Duration, asked: bool) -> Self {
        let file = paths.beside(".promise");
        // Without a boot ID, the promise starts again now, as after a reboot.
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let boot = boot.trim().to_owned();
        let save = |state: &PromiseState, before: &[u8]| {
            let text = serde_json::to_vec(&to_file_format(state, &boot)).unwrap_or_default();
            if text != before
                && let Err(error) = files::write(&file, &text, 0o600)
            {
                tracing::warn!("{} cannot be written: {error}", file.display());
            }
        };
        let state = match std::fs::read(&file) {
            // Saves the times in the clock of this boot. Otherwise an old promise would begin again at each start.
            Ok(text) => read(&text, &boot).inspect(|state| save(state, &text)).unwrap_or_else(|| {
                tracing::error!(
                    "{} cannot be read: this node does not become leader until a possible earlier promise has ended",
                    file.display()
                );
                unreadable(me, ttl)
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let silent_until = if asked { Moment::now() + ttl * 2 } else { Moment::default() };
                let state = PromiseState { silent_until, ..PromiseState::default() };
                // A start after that time then knows that this node has forgotten nothing.
                save(&state, &[]);
                state
            }
            Err(error) => {
                tracing::error!("{} cannot be read: {error}", file.display());
                unreadable(me, ttl)
            }
        };
        let slots = Mutex::default();
        Self { file, boot, state: Mutex::new(state), slots, writing: tokio::sync::Mutex::new(()) }
    }

    fn state(&self) -> MutexGuard<'_, PromiseState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
        let promise = self.state().promise.clone().filter(|promise| Moment::now() < promise.until)?;
        Some(OwnPromise { leader: promise.leader, until: promise.until })
    }

    /// Gives a promise or a vote, or says why not. `leads` reads the lease at that moment. Returns the
    /// text of the promise if the leader runs matriarch.
    pub async fn give(
        &self,
        request: &PromiseRequest,
        view: &ClusterView,
        ttl: Duration,
        leads: impl Fn() -> bool,
    ) -> Result<Option<String>, PromiseRefusal> {
        let reply = {
            let mut state = self.state();
            // Check under the lock: a cycle then sees the lease or the promise (see
            // `Failsafe::observation`).
            if leads() {
                return Err(PromiseRefusal::Leads);
            }
            let now = Moment::now();
            if now < state.silent_until {
                return Err(PromiseRefusal::Forgot);
            }
            if request.votes {
                let (vote, reply) = answer_candidate(&state, request, view, ttl, now)?;
                state.vote = Some(vote);
                reply
            } else {
                let (promise, reply) = answer_leader(&state, request, view, ttl, now)?;
                state.promise = promise;
                reply
            }
        };
        if self.write().await.is_err() {
            return Err(PromiseRefusal::Disk);
        }
        Ok(reply)
    }

    /// Writes the current promise and vote to disk.
    async fn write(&self) -> io::Result<()> {
        let _guard = self.writing.lock().await;
        let (file, newest) = (self.file.clone(), self.state().clone());
        let text = serde_json::to_vec(&to_file_format(&newest, &self.boot)).map_err(io::Error::other)?;
        run_blocking(move || files::write(&file, &text, 0o600)).await
    }
}

/// Converts the promise and the vote to the format of the file.
fn to_file_format(state: &PromiseState, boot: &str) -> PromiseFile {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let mut written = PromiseFile {
        boot_id: boot.to_owned(),
        silent_until_ns: state.silent_until.0,
        ..PromiseFile::default()
    };
    if let Some(promise) = &state.promise {
        written.leader = promise.leader.to_string();
        written.epoch = promise.epoch.map(|epoch| epoch.0);
        (written.revision, written.nonce) = promise.number;
        (written.span_ms, written.until_ns) = (millis(promise.span), promise.until.0);
    }
    if let Some(vote) = &state.vote {
        written.vote_over = Some(vote.over.0);
        (written.vote_span_ms, written.vote_until_ns) = (millis(vote.span), vote.until.0);
    }
    written
}

fn unreadable(me: &NodeName, ttl: Duration) -> PromiseState {
    let span = ttl.max(ASSUMED_PROMISE);
    let until = Moment::now() + span;
    // The leader is unknown, so only time can end this promise.
    let leader = NodeName::new("unknown-leader").unwrap_or_else(|_| me.clone());
    let promise = StoredPromise { leader, epoch: None, number: (0, 0), span, until };
    PromiseState { promise: Some(promise), vote: None, silent_until: until }
}

/// Parses the file. `None` means that it is invalid.
fn read(text: &[u8], boot: &str) -> Option<PromiseState> {
    let written: PromiseFile = serde_json::from_slice(text).ok()?;
    let is_same_boot = written.boot_id == boot && !boot.is_empty();
    let end = |span_ms: u64, until_ns: u64| {
        let span = Duration::from_millis(span_ms).min(MAX_PROMISE);
        match is_same_boot {
            true => (span, Moment(until_ns)),
            // After a reboot the clock starts again, and the downtime is unknown.
            false => (span, Moment::now() + span),
        }
    };
    let silent_until = Moment(if is_same_boot { written.silent_until_ns } else { 0 });
    let mut state = PromiseState { silent_until, ..PromiseState::default() };
    if !written.leader.is_empty() {
        let leader = NodeName::new(&written.leader).ok()?;
        let (span, until) = end(written.span_ms, written.until_ns);
        let (epoch, number) = (written.epoch.map(Epoch), (written.revision, written.nonce));
        state.promise = Some(StoredPromise { leader, epoch, number, span, until });
    }
    state.vote = written.vote_over.map(|over| {
        let (span, until) = end(written.vote_span_ms, written.vote_until_ns);
        Vote { over: Epoch(over), span, until }
    });
    Some(state)
}

/// Decides about the question of a candidate. Returns the vote and the text for the candidate. This
/// node may vote for several candidates, because the store gives the lease to one of them.
fn answer_candidate(
    state: &PromiseState,
    request: &PromiseRequest,
    view: &ClusterView,
    ttl: Duration,
    now: Moment,
) -> Result<(Vote, Option<String>), PromiseRefusal> {
    let (over, number, span) = request.terms.ok_or(PromiseRefusal::Unknown)?;
    if !view.members.contains_key(&request.leader) && !view.failsafe.voters.contains(&request.leader) {
        return Err(PromiseRefusal::Unknown);
    }
    if over < view.epoch() {
        return Err(PromiseRefusal::Old);
    }
    if span > ttl * VOTE_TTLS * 2 {
        return Err(PromiseRefusal::Long);
    }
    let bound = state.promise.as_ref().filter(|given| now < given.until && given.leader != request.leader);
    if let Some(given) = bound {
        return Err(PromiseRefusal::Bound(given.leader.clone()));
    }
    let before = state.vote.filter(|vote| now < vote.until);
    let (last, until) = before.map_or((over, now), |vote| (vote.over, vote.until));
    let vote = Vote { over: over.max(last), span, until: until.max(now + span) };
    Ok((vote, Some(promise_text(over, number.1, span))))
}

/// Decides about the question of a leader. Returns the new promise and the text for the leader.
fn answer_leader(
    state: &PromiseState,
    request: &PromiseRequest,
    view: &ClusterView,
    ttl: Duration,
    now: Moment,
) -> Result<(Option<StoredPromise>, Option<String>), PromiseRefusal> {
    let stored = state.promise.as_ref();
    let listed = view.failsafe.members.as_ref().is_some_and(|record| record.contains_key(&request.leader));
    let led = view.leader.as_ref().filter(|leader| leader.name == request.leader);
    let known = listed || led.is_some();
    // A new promise never shortens an earlier one.
    let earlier_end = stored.map(|stored| stored.until).unwrap_or_default();
    let Some((epoch, number, span)) = request.terms else {
        let ours = view.members.get(&request.leader).is_some_and(|member| member.matriarch.is_some());
        // Patroni answers every request with success. If the named leader runs matriarch, this is
        // not its own request, so it gets no promise (F171).
        if !known || ours {
            return Ok((stored.cloned(), None));
        }
        let leader = request.leader.clone();
        let until = earlier_end.max(now + ttl);
        return Ok((Some(StoredPromise { leader, epoch: None, number: (0, 0), span: ttl, until }), None));
    };
    if !known {
        return Err(PromiseRefusal::Unknown);
    }
    let other =
        view.leader.as_ref().is_some_and(|leader| leader.epoch == epoch && leader.name != request.leader);
    let binding = stored.filter(|stored| now < stored.until);
    let later = binding.and_then(|stored| stored.epoch).is_some_and(|before| before > epoch);
    if epoch < view.epoch() || other || later {
        return Err(PromiseRefusal::Old);
    }
    let same = stored.filter(|stored| stored.leader == request.leader && stored.epoch == Some(epoch));
    // A leader without a revision runs an older version. Then compare only the times.
    let number_of = |last: &StoredPromise| if number.0 == 0 { (0, last.number.1) } else { last.number };
    if same.is_some_and(|stored| number <= number_of(stored)) {
        return Err(PromiseRefusal::Replayed);
    }
    if span > ttl * 2 {
        return Err(PromiseRefusal::Long);
    }
    if span.is_zero() {
        let released = same.map(|stored| StoredPromise { number, until: now, ..stored.clone() });
        return Ok((released.or_else(|| stored.cloned()), None));
    }
    if state.vote.is_some_and(|vote| now < vote.until && epoch <= vote.over) {
        return Err(PromiseRefusal::Voted);
    }
    let until = earlier_end.max(now + span);
    let promised = StoredPromise { leader: request.leader.clone(), epoch: Some(epoch), number, span, until };
    Ok((Some(promised), Some(promise_text(epoch, number.1, span))))
}

#[cfg(test)]
mod tests {
    use matriarch_dcs::FailsafeRecords;
    use matriarch_dcs::{Leader, Member, Revision};
    use serde_json::json;

    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    fn request(leader: &str, epoch: i64, nonce: u64, millis: u64) -> PromiseRequest {
        let terms = json!({"epoch": epoch, "nonce": nonce, "millis": millis});
        PromiseRequest::read(&json!({"name": leader, "matriarch": terms})).unwrap()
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
        Promises::load(&Paths::new(dir.join("pg")), &name("n2"), TTL, false)
    }

    #[tokio::test]
    async fn a_promise_is_kept_over_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let promises = open(dir.path());
        assert_eq!(promises.valid_promise(), None);
        let before = Moment::now();
        let said = promises.give(&request("n1", 7, 5, 10_000), &view(), TTL, || false).await;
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
        assert_eq!(promises.give(&request("n1", 7, 6, 0), &view(), TTL, || false).await, Ok(None));
        assert_eq!((promises.valid_promise(), open(dir.path()).valid_promise()), (None, None));
    }

    /// F171: repeated questions and questions of an earlier epoch do not extend a promise.
    #[tokio::test]
    async fn what_is_replayed_or_outdated_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let promises = open(dir.path());
        let ask = async |request: PromiseRequest| promises.give(&request, &view(), TTL, || false).await;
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
        let plain = PromiseRequest::read(&json!({"name": "n1"})).unwrap();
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
            let request = PromiseRequest::read(&json!({"name": "n1", "matriarch": terms})).unwrap();
            promises.give(&request, &view(), TTL, || false).await.map(drop)
        };
        assert_eq!(ask(7, 5_000_000).await, Ok(()));
        assert_eq!(ask(9, 4000).await, Ok(()));
        assert_eq!(ask(7, 6_000_000).await, Err(PromiseRefusal::Replayed));
        // An older version of the daemon sends no revision.
        assert_eq!(ask(0, 3000).await, Err(PromiseRefusal::Replayed));
        assert_eq!(ask(0, 5000).await, Ok(()));
    }

    fn ballot(candidate: &str, epoch: i64) -> PromiseRequest {
        let terms = json!({"epoch": epoch, "nonce": 5, "millis": 40_000, "vote": true});
        PromiseRequest::read(&json!({"name": candidate, "matriarch": terms})).unwrap()
    }

    /// Two majorities share a member, so a leader without the store and the next leader never both
    /// have one.
    #[tokio::test]
    async fn a_member_does_not_promise_and_vote_at_the_same_time() {
        let dir = tempfile::tempdir().unwrap();
        let mut view = view();
        view.failsafe.voters = ["n1", "n2", "n3"].map(name).into();
        let ask = async |dir: &std::path::Path, request: PromiseRequest| {
            open(dir).give(&request, &view, TTL, || false).await
        };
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
        let ask = async |promises: Promises| {
            promises.give(&request("n1", 7, 5, 1000), &view(), TTL, || false).await.map(drop)
        };
        assert_eq!(ask(Promises::load(&paths, &name("n2"), TTL, true)).await, Err(PromiseRefusal::Forgot));
        assert_eq!(
            ask(Promises::load(&paths, &name("n2"), TTL, true)).await,
            Err(PromiseRefusal::Forgot),
            "restarted"
        );
        let paths = Paths::new(dir.path().join("other"));
        Promises::load(&paths, &name("n2"), Duration::ZERO, true);
        assert_eq!(ask(Promises::load(&paths, &name("n2"), TTL, true)).await, Ok(()), "the time has passed");
    }

    #[tokio::test]
    async fn patroni_is_promised_what_it_expects() {
        let dir = tempfile::tempdir().unwrap();
        let promises = open(dir.path());
        let mut view = view();
        view.members.insert(name("n1"), Member::default());
        let now = Moment::now();
        let asked =
            promises.give(&PromiseRequest::read(&json!({"name": "n1"})).unwrap(), &view, TTL, || false).await;
        assert_eq!(asked, Ok(None));
        assert!(promises.valid_promise().unwrap().until >= now + TTL);
    }

    #[tokio::test]
    async fn a_leader_promises_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let promises = open(dir.path());
        assert_eq!(
            promises.give(&request("n1", 7, 5, 1000), &view(), TTL, || true).await,
            Err(PromiseRefusal::Leads)
        );
        assert_eq!(promises.valid_promise(), None);
    }

    #[tokio::test]
    async fn a_promise_that_cannot_be_saved_is_not_given() {
        let dir = tempfile::tempdir().unwrap();
        let promises = open(&dir.path().join("no/such/folder"));
        assert_eq!(
            promises.give(&request("n1", 7, 5, 1000), &view(), TTL, || false).await,
            Err(PromiseRefusal::Disk)
        );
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
            assert!(PromiseRequest::read(&body).is_err(), "{body}");
        }
    }
}
