//! Finds out from the records in the store why the last leader is no longer the leader, and since
//! when.

use std::time::Duration;

use matriarch_api::wall_clock;
use matriarch_config::NodeName;
use matriarch_dcs::{ClusterView, Epoch, Failover, Moment, PostgresRole, PostgresState, Reported, Timeline};

/// A time without a leader, and its cause.
#[derive(Debug, Clone, PartialEq)]
pub struct Outage {
    /// The old leader.
    pub from: NodeName,
    /// An operator asked for another leader, or the leader itself did.
    pub planned: bool,
    /// Why the leader itself asked for it.
    request_reason: Option<String>,
    /// When it was seen.
    at: Moment,
    /// How long before that the leader may have ended.
    unnoticed: Duration,
    /// Its last state.
    state: Reported<PostgresState>,
    /// Why it was unfit to lead.
    unfit: Option<String>,
    /// The lease ran out.
    expired: bool,
    /// Its daemon has answered since. Otherwise a standby has deleted the key of a silent leader.
    has_answered: bool,
}

impl Outage {
    /// How long there was no leader, until `now`. If the lease ran out, this begins with its last
    /// renewal.
    pub fn duration(&self, now: Moment) -> Duration {
        now.since(self.at) + self.unnoticed
    }

    /// The reason, as a sentence without a full stop.
    pub fn reason(&self) -> String {
        let from = &self.from;
        match self.state.known() {
            _ if self.request_reason.is_some() => self.request_reason.clone().unwrap_or_default(),
            _ if self.planned => "an operator asked for it".to_owned(),
            Some(PostgresState::Running) if self.expired => {
                format!(
                    "the leader lease of {from} ran out, because its host, its network or its daemon failed"
                )
            }
            Some(PostgresState::Running) if self.has_answered => format!("{from} released the leader lease"),
            Some(PostgresState::Running) => {
                format!("{from} stopped answering, because its host, its network or its daemon failed")
            }
            Some(PostgresState::Stopping | PostgresState::Stopped) => match &self.unfit {
                Some(why) => format!("{from} was unfit: {why}"),
                None => format!("Postgres on {from} was stopped"),
            },
            Some(PostgresState::Crashed | PostgresState::Starting | PostgresState::StartFailed) => {
                format!("Postgres on {from} crashed")
            }
            _ => format!("Postgres on {from} was in the state: {}", self.state),
        }
    }
}

/// A leader, as its records show it.
#[derive(Debug, Clone)]
struct RecordedLeader {
    name: NodeName,
    epoch: Epoch,
    state: Reported<PostgresState>,
    /// Since when its server does not run.
    down_since: Option<Moment>,
    /// Since when no member has answered as the primary. Without a quorum of the store, no lease ends.
    no_primary_since: Option<Moment>,
    /// Its server did the work of a leader.
    served: bool,
    /// The history has the row of its promotion, or it leads without a promotion.
    in_history: bool,
    request: Option<Failover>,
    /// Its daemon was told to stop.
    shutdown: bool,
    unfit: Option<String>,
}

impl RecordedLeader {
    fn update(&mut self, view: &ClusterView, now: Moment) {
        self.request = view.failover.as_ref().map(|request| request.value.clone());
        let Some(member) = view.members.get(&self.name) else { return };
        self.state.clone_from(&member.state);
        self.shutdown = member.shutdown;
        self.unfit = member.unfit.as_ref().map(ToString::to_string);
        let runs = member.is_running();
        self.served |= runs && member.role.is_any_of(&[PostgresRole::Primary, PostgresRole::StandbyLeader]);
        let last_row = view.history.as_ref().and_then(|rows| rows.last());
        let next_timeline = last_row.map_or(1, |row| row.timeline.0.saturating_add(1));
        let has_row = last_row.is_none_or(|row| row.leader.as_deref() == Some(self.name.as_str()))
            && member.wal.timeline == Some(Timeline(next_timeline));
        self.in_history |= runs
            && (member.role == PostgresRole::StandbyLeader
                || (member.role == PostgresRole::Primary && has_row));
        self.down_since = if runs { None } else { self.down_since.or(Some(now)) };
    }

    fn end(self, view: &ClusterView, ttl: Duration, now: Moment) -> Outage {
        let expired = !view.members.contains_key(&self.name);
        let shutdown =
            self.shutdown.then(|| format!("matriarch on {} was stopped, as for a reboot", self.name));
        let at = self.down_since.unwrap_or(now);
        let estimate = if expired && self.down_since.is_none() { ttl } else { Duration::ZERO };
        Outage {
            planned: self.shutdown || self.request.as_ref().is_some_and(is_due),
            request_reason: self.request.and_then(|request| request.reason).or(shutdown),
            has_answered: false,
            at,
            unnoticed: estimate.max(at.since(self.no_primary_since.unwrap_or(at))),
            from: self.name,
            state: self.state,
            unfit: self.unfit,
            expired,
        }
    }
}

/// Returns false for a switchover that is planned for later.
fn is_due(request: &Failover) -> bool {
    let at = request.scheduled_at.as_deref().map(wall_clock::schedule);
    at.is_none_or(|at| at.is_ok_and(|(at, _)| at <= wall_clock::now()))
}

/// The leader, and the end of the one before it.
#[derive(Debug, Default)]
pub struct LastLeader {
    leading: Option<RecordedLeader>,
    outage: Option<Outage>,
    /// The local server has not streamed or taken writes since this daemon started. After a power loss, the store
    /// still shows a leader that ended long ago.
    pub is_starting: bool,
}

impl LastLeader {
    /// Compares new records with the ones before.
    pub fn update(&mut self, view: &ClusterView, ttl: Duration, now: Moment) {
        let epoch = view.leader.as_ref().map(|leader| leader.epoch);
        if let Some(ended) = self.leading.take_if(|leading| Some(leading.epoch) != epoch) {
            // A leader that was never ready does not end the outage before it.
            if ended.served || self.outage.is_none() {
                self.outage = Some(ended.end(view, ttl, now)).filter(|end| end.planned || !self.is_starting);
            }
        }
        if let Some(outage) = &mut self.outage
            && outage.state == PostgresState::Running
            && let Some(member) = view.members.get(&outage.from)
        {
            // After a crash the lease is released first, and the record is written after that.
            outage.state.clone_from(&member.state);
        }
        if let Some(leader) = &view.leader {
            let new = || RecordedLeader {
                name: leader.name.clone(),
                epoch: leader.epoch,
                state: PostgresState::Running.into(),
                down_since: None,
                no_primary_since: None,
                served: false,
                in_history: false,
                request: None,
                shutdown: false,
                unfit: None,
            };
            self.leading.get_or_insert_with(new).update(view, now);
        }
    }

    /// Notes since when no member has answered as the primary. `None` if one does.
    pub fn note_no_primary(&mut self, since: Option<Moment>) {
        self.leading.iter_mut().for_each(|leading| leading.no_primary_since = since);
    }

    /// Notes when the old leader last answered. An answer after the promotion of its successor says nothing of the
    /// cause.
    pub fn note_answer(&mut self, answered_at: impl Fn(&NodeName) -> Option<Moment>) {
        if let Some(outage) =
            self.outage.as_mut().filter(|_| self.leading.as_ref().is_none_or(|new| !new.served))
        {
            outage.has_answered |= answered_at(&outage.from) >= Some(outage.at);
        }
    }

    /// The end of the last leader, if this daemon has seen it.
    pub fn outage(&self) -> Option<&Outage> {
        self.outage.as_ref()
    }

    /// Why the leader has changed, until the history has it. A later promotion of the same leader,
    /// such as after a restore, has another cause.
    pub fn cause(&self) -> Option<String> {
        let is_recorded = self.leading.as_ref().is_some_and(|leading| leading.in_history);
        let outage = self.outage.as_ref().filter(|_| !is_recorded)?;
        let kind = if outage.planned { "switchover" } else { "failover" };
        Some(format!("{kind} from {}: {}", outage.from, outage.reason()))
    }
}

#[cfg(test)]
mod tests {
    use matriarch_dcs::{Leader, Member, Revision, Versioned};

    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(100 + seconds)
    }

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    /// Records in which these members run, and one may lead.
    fn view(leader: Option<(&str, i64)>, members: &[(&str, &str)]) -> ClusterView {
        let leader = leader.map(|(who, epoch)| Leader {
            name: name(who),
            epoch: Epoch(epoch),
            revision: Revision(epoch),
            lease: 1,
        });
        let record = |(who, state): &(&str, &str)| {
            let is_leader = leader.as_ref().is_some_and(|leader| leader.name.as_str() == *who);
            let role = if is_leader { "primary" } else { "replica" };
            let member = Member { state: (*state).into(), role: role.into(), ..Member::default() };
            (name(who), member)
        };
        ClusterView { members: members.iter().map(record).collect(), leader, ..ClusterView::default() }
    }

    #[test]
    fn a_lease_that_ran_out_counts_from_its_last_renewal() {
        let mut last = LastLeader::default();
        last.update(&view(Some(("n1", 1)), &[("n1", "running"), ("n2", "running")]), TTL, at(0));
        assert_eq!(last.outage(), None);
        last.update(&view(None, &[("n2", "running")]), TTL, at(20));
        last.update(&view(Some(("n2", 2)), &[("n2", "running")]), TTL, at(21));
        let outage = last.outage().unwrap();
        assert_eq!(outage.duration(at(22)), Duration::from_secs(12));
        assert!(outage.reason().contains("lease of n1 ran out") && !outage.planned, "{}", outage.reason());
    }

    #[test]
    fn the_time_without_a_quorum_of_the_store_counts() {
        let mut last = LastLeader::default();
        last.update(&view(Some(("n1", 1)), &[("n1", "running"), ("n2", "running")]), TTL, at(0));
        last.note_no_primary(Some(at(5)));
        last.update(&view(None, &[("n2", "running")]), TTL, at(37));
        assert_eq!(last.outage().unwrap().duration(at(38)), Duration::from_secs(33));
    }

    #[test]
    fn no_cause_is_known_for_a_leader_from_before_a_power_loss() {
        let mut last = LastLeader { is_starting: true, ..LastLeader::default() };
        last.update(&view(Some(("n1", 1)), &[("n1", "stopped"), ("n2", "running")]), TTL, at(0));
        last.update(&view(Some(("n2", 2)), &[("n2", "running")]), TTL, at(3));
        assert_eq!(last.cause(), None);
    }

    #[test]
    fn only_a_leader_that_answers_has_released_its_lease() {
        let (mut last, all) = (LastLeader::default(), [("n1", "running"), ("n2", "running")]);
        last.update(&view(Some(("n1", 1)), &all), TTL, at(0));
        last.update(&view(None, &all), TTL, at(5));
        last.note_answer(|_| Some(at(3)));
        assert!(last.cause().unwrap().starts_with("failover from n1: n1 stopped answering"));
        last.note_answer(|_| Some(at(6)));
        assert_eq!(last.cause().unwrap(), "failover from n1: n1 released the leader lease");
    }

    #[test]
    fn a_crash_is_told_although_its_record_comes_late() {
        let mut last = LastLeader::default();
        last.update(&view(Some(("n1", 1)), &[("n1", "running"), ("n2", "running")]), TTL, at(0));
        last.update(&view(None, &[("n1", "running"), ("n2", "running")]), TTL, at(5));
        last.update(&view(Some(("n2", 2)), &[("n1", "crashed"), ("n2", "running")]), TTL, at(6));
        let outage = last.outage().unwrap();
        assert_eq!(outage.reason(), "Postgres on n1 crashed");
        assert_eq!(outage.duration(at(6)), Duration::from_secs(1));
    }

    #[test]
    fn an_unfit_leader_was_not_just_stopped() {
        let (mut last, mut stopping) = (LastLeader::default(), view(Some(("n1", 1)), &[("n1", "stopping")]));
        let unfit =
            matriarch_dcs::Unfit { defect: matriarch_dcs::Defect::DamagedPage, cause: "a bad page".into() };
        stopping.members.get_mut(&name("n1")).unwrap().unfit = Some(unfit);
        last.update(&stopping, TTL, at(0));
        last.update(&view(None, &[("n1", "stopped")]), TTL, at(1));
        assert_eq!(last.cause().unwrap(), "failover from n1: n1 was unfit: a bad page");
    }

    #[test]
    fn a_cause_is_for_one_row_of_the_history() {
        let mut last = LastLeader::default();
        last.update(&view(Some(("n1", 1)), &[("n1", "running"), ("n2", "running")]), TTL, at(0));
        let mut promoted = view(Some(("n2", 2)), &[("n1", "crashed"), ("n2", "running")]);
        let mut look = |view: &mut ClusterView, timeline: u32| {
            view.members.get_mut(&name("n2")).unwrap().wal.timeline = Some(Timeline(timeline));
            last.update(view, TTL, at(6));
            last.cause()
        };
        assert_eq!(look(&mut promoted, 2).as_deref(), Some("failover from n1: Postgres on n1 crashed"));
        let (timeline, lsn, leader) = (Timeline(1), matriarch_dcs::Lsn(1), Some("n2".to_owned()));
        promoted.history = Some(vec![matriarch_dcs::HistoryRow {
            timeline,
            lsn,
            reason: String::new(),
            timestamp: None,
            leader,
        }]);
        assert_eq!(look(&mut promoted, 2), None);
        assert_eq!(look(&mut promoted, 3), None);
    }

    #[test]
    fn a_switchover_counts_from_the_stop_of_the_old_primary() {
        let mut last = LastLeader::default();
        let request = |at: Option<&str>| {
            let leader = Some("n1".to_owned());
            let value = Failover {
                leader,
                candidate: None,
                site: None,
                scheduled_at: at.map(str::to_owned),
                reason: None,
            };
            Some(Versioned { value, revision: Revision(1) })
        };
        let mut asked = view(Some(("n1", 1)), &[("n1", "stopping"), ("n2", "running")]);
        asked.failover = request(None);
        last.update(&asked, TTL, at(1));
        last.update(&view(None, &[("n1", "stopped"), ("n2", "running")]), TTL, at(3));
        assert!(last.outage().unwrap().planned);
        assert_eq!(last.outage().unwrap().duration(at(4)), Duration::from_secs(3));
        // A switchover for later is not the reason.
        asked.failover = request(Some("2999-01-01T00:00:00+00:00"));
        asked.leader.as_mut().unwrap().epoch = Epoch(7);
        asked.members.get_mut(&name("n1")).unwrap().state = "running".into();
        last.update(&asked, TTL, at(10));
        last.update(&view(None, &[("n2", "running")]), TTL, at(12));
        assert!(!last.outage().unwrap().planned);
    }

    #[test]
    fn a_candidate_that_fails_does_not_hide_the_first_outage() {
        let mut last = LastLeader::default();
        let all = [("n1", "running"), ("n2", "running"), ("n3", "running")];
        last.update(&view(Some(("n1", 1)), &all), TTL, at(0));
        last.update(&view(None, &all[1..]), TTL, at(10));
        let mut tries = view(Some(("n2", 2)), &all[1..]);
        tries.members.get_mut(&name("n2")).unwrap().role = "replica".into();
        last.update(&tries, TTL, at(11));
        last.update(&view(None, &all[1..]), TTL, at(15));
        last.update(&view(Some(("n3", 3)), &all[1..]), TTL, at(16));
        let outage = last.outage().unwrap();
        assert_eq!((outage.from.as_str(), outage.duration(at(16))), ("n1", Duration::from_secs(16)));
    }
}
