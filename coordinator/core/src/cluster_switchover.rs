//! The part of the two leaders in `switchover --to-cluster`. Each step starts from the settings and from what the
//! servers answer, so the next leader of either cluster can make it (docs/src/design.md#partner-cluster).
//!
//! ```text
//! matriarchctl      demotes the cluster, and records the switchover in the same write
//! demoted leader    finds the end of its WAL; offers it when the partner has that WAL, or else takes writes again
//! partner's leader  promotes its cluster when each member that may lead has that WAL
//! ```

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::{ClusterConfig, ClusterSwitchover, Generations, NodeName, SwitchoverOffer};
use matriarch_dcs::{ClusterView, Lsn, Moment, PeerAnswer, Timeline};

/// How long the partner may take to receive the last WAL.
const WAL_TIMEOUT: Duration = Duration::from_secs(20);

/// What a leader has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Duty {
    /// Its cluster was demoted for this switchover, and has made no offer yet.
    HandOver(ClusterSwitchover),
    /// The partner hands over to its cluster.
    TakeOver,
}

/// What the servers of both clusters have just answered.
#[derive(Debug, Clone)]
pub struct Answers {
    /// When the last of them did.
    pub now: Moment,
    /// Those of [`Duty::members_to_ask`] that have answered.
    pub members: BTreeMap<String, PeerAnswer>,
    /// True if a server of the partner takes writes.
    pub has_partner_primary: bool,
    /// The end of the WAL of the partner's most advanced standby.
    pub partner_wal_end: Lsn,
    /// The partner's offer, if it is current.
    pub offer: Option<SwitchoverOffer>,
}

/// A write of the settings. It must be guarded by the revision of those that the duty came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SwitchoverStep {
    /// Lets the partner promote itself with the WAL up to here. From then on this cluster must not.
    Offer(Lsn, ClusterSwitchover),
    /// Promotes this cluster again, because the partner did not get the WAL up to here.
    Withdraw(Lsn),
    /// Promotes this cluster, which has the WAL up to here. Its generation must follow all these of the partner.
    TakeOver(Lsn, Generations),
}

impl Duty {
    /// Returns the duty of the leader. `has_offer` is from the last answer of the partner.
    #[must_use]
    pub fn of(settings: &ClusterConfig, has_offer: bool) -> Option<Self> {
        let own = settings.switchover().filter(|own| own.wal_end.is_none());
        own.map(Self::HandOver)
            .or((settings.standby_cluster.is_some() && has_offer).then_some(Self::TakeOver))
    }

    /// Returns the members whose WAL counts.
    #[must_use]
    pub fn members_to_ask(&self, me: &NodeName, view: &ClusterView) -> Vec<String> {
        let others: Vec<String> = match self {
            Self::HandOver(own) if own.primary == me.as_str() => Vec::new(),
            // The primary was lost, so any standby may be the only one with a commit.
            Self::HandOver(own) => own.standbys.clone(),
            // A standby cluster has no sync record, so a failover may choose any member that may lead.
            Self::TakeOver => view
                .members
                .iter()
                .filter(|(_, it)| it.tags.may_lead())
                .map(|(name, _)| name.to_string())
                .collect(),
        };
        [me.to_string()].into_iter().chain(others.into_iter().filter(|name| name != me.as_str())).collect()
    }

    /// Returns the next step. `lacks_since` remembers since when the partner has lacked the last WAL.
    ///
    /// # Errors
    /// What the leader waits for.
    pub fn next_step(
        &self,
        (me, view, settings): (&NodeName, &ClusterView, &ClusterConfig),
        answers: &Answers,
        lacks_since: &mut Option<Moment>,
    ) -> Result<SwitchoverStep, String> {
        if settings.pause {
            return Err("this cluster is paused".into());
        }
        let (asked, since) = (self.members_to_ask(me, view), lacks_since.take());
        let Self::HandOver(switchover) = self else { return take_over(&asked, answers) };
        let own = standby_wal_end(answers, me.as_str())?;
        let end =
            asked.iter().try_fold(own, |end, name| standby_wal_end(answers, name).map(|it| it.max(end)))?;
        if answers.has_partner_primary {
            Err("the partner cluster was promoted by hand".into())
        } else if answers.partner_wal_end >= end {
            let with_end = asked
                .iter()
                .filter_map(|name| answers.members.get(name))
                .filter(|it| it.wal_at_least() == end);
            let timeline = with_end.filter_map(|it| Some(it.timeline?.0)).max();
            Ok(SwitchoverStep::Offer(
                end,
                ClusterSwitchover { wal_end: Some(end.0), timeline, ..switchover.clone() },
            ))
        } else if answers.now.since(*lacks_since.insert(since.unwrap_or(answers.now))) < WAL_TIMEOUT {
            Err(format!("the partner cluster lacks the WAL up to {end}"))
        } else if own >= end {
            Ok(SwitchoverStep::Withdraw(end))
        } else {
            Err(format!("neither the partner cluster nor {me} has the WAL up to {end}"))
        }
    }
}

fn take_over(asked: &[String], answers: &Answers) -> Result<SwitchoverStep, String> {
    let offer = answers.offer.as_ref().ok_or("the partner cluster has withdrawn")?;
    let end = Lsn(offer.wal_end.ok_or("the partner cluster is still looking for the end of its WAL")?);
    let has_it = |answer: &PeerAnswer| {
        answer.wal_at_least() >= end && offer.timeline.is_none_or(|it| answer.timeline == Some(Timeline(it)))
    };
    match asked.iter().find(|name| !answers.members.get(*name).is_some_and(has_it)) {
        Some(name) => Err(format!("{name} lacks the WAL up to {end}")),
        None => Ok(SwitchoverStep::TakeOver(end, offer.generations.clone())),
    }
}

/// Returns the end of a member's WAL, if it runs as a standby and can tell it.
fn standby_wal_end(answers: &Answers, name: &str) -> Result<Lsn, String> {
    let answer = answers.members.get(name).filter(|answer| !answer.primary && answer.replayed > Some(Lsn(0)));
    answer
        .and_then(|answer| answer.wal_end?.known())
        .ok_or_else(|| format!("{name} does not report where its WAL ends"))
}

#[cfg(test)]
mod tests {
    use matriarch_dcs::WalEnd;

    use super::*;
    use crate::sample;

    #[test]
    fn the_partner_needs_what_a_standby_has_flushed_and_not_replayed() {
        let standby = |received, may_have_more| PeerAnswer {
            replayed: Some(Lsn(100)),
            wal_end: Some(WalEnd::of_standby(Lsn(received), Lsn(100), may_have_more)),
            ..PeerAnswer::default()
        };
        let standbys = ["n2", "n3"].map(String::from).to_vec();
        let duty = Duty::HandOver(ClusterSwitchover { primary: "n1".into(), standbys, ..Default::default() });
        let step = |n3, partner_has| {
            let answers = Answers {
                now: sample::NOW,
                members: [("n2".into(), standby(100, false)), ("n3".into(), n3)].into(),
                has_partner_primary: false,
                partner_wal_end: Lsn(partner_has),
                offer: None,
            };
            let own = (&sample::name("n2"), &ClusterView::default(), &ClusterConfig::default());
            duty.next_step(own, &answers, &mut None)
        };
        assert!(step(standby(200, false), 100).is_err());
        assert!(step(standby(0, true), 200).is_err());
        assert!(matches!(step(standby(200, false), 200), Ok(SwitchoverStep::Offer(Lsn(200), _))));
    }
}
