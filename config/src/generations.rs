//! The setting `generations`: the promotions of a cluster and its partner. It says which of the two leads
//! (docs/src/design.md#partner-cluster).

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ClusterConfig;

/// The key in the settings of the cluster.
const KEY: &str = "generations";
/// How many generations are kept.
const MAX_GENERATIONS: usize = 16;
/// The first timeline of a generation is at least this much later than the last known one. The partner may use the
/// numbers in between for failovers, and nothing can tell two timelines apart that have the same number and beginning.
const MIN_TIMELINE_STEP: u32 = 4;

/// The time from one promotion of a cluster to the next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Generation {
    /// The time of the promotion. It only identifies the generation, so a wrong clock does no harm.
    since: String,
    /// The lowest number of its timelines.
    timeline: u32,
    /// True if the primary of an unpaired source answered just before the promotion: a test or a migration.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    beside_source: bool,
}

/// The last generations, oldest first. Empty if neither cluster was ever promoted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Generations(Vec<Generation>);

impl Generations {
    /// Reads them from the settings of a cluster. An unreadable value is a generation that no other one follows.
    #[must_use]
    pub fn read(document: &Value) -> Self {
        let Some(value) = document.get(KEY).filter(|value| !value.is_null()) else { return Self::default() };
        Self::deserialize(value).unwrap_or_else(|_| {
            Self(vec![Generation { since: value.to_string(), timeline: 0, beside_source: false }])
        })
    }

    /// Puts them into the settings of a cluster.
    pub fn write(&self, document: &mut Value) {
        let Some(document) = document.as_object_mut() else { return };
        if self.is_empty() {
            document.remove(KEY);
        } else {
            document.insert(KEY.to_owned(), serde_json::json!(self));
        }
    }

    /// True if neither cluster was ever promoted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if a promotion has replaced the last generation of `other`. Neither of two lists is after the other if both
    /// clusters were promoted without knowing of each other.
    #[must_use]
    pub fn is_after(&self, other: &Self) -> bool {
        let Some((_, earlier)) = self.0.split_last() else { return false };
        other.0.last().is_none_or(|last| earlier.contains(last))
    }

    /// True if this list has a promotion that `other` lacks.
    #[must_use]
    pub fn is_news_to(&self, other: &Self) -> bool {
        !self.is_empty() && self != other && !other.is_after(self)
    }

    /// True if the last promotion was made beside a source that took writes, and so does not replace it.
    #[must_use]
    pub fn is_beside_source(&self) -> bool {
        self.0.last().is_some_and(|last| last.beside_source)
    }

    /// Notes that the primary of the source has answered before the last promotion.
    pub fn mark_beside_source(&mut self) {
        if let Some(last) = self.0.last_mut() {
            last.beside_source = true;
        }
    }

    /// The lowest timeline number that a promotion may use.
    #[must_use]
    pub fn first_timeline(&self) -> u32 {
        self.0.last().map_or(0, |last| last.timeline)
    }

    /// Returns the generations after an operator's change of the settings. `timeline` is the highest one that the
    /// cluster knows, and `first_host` that of its members which sorts first.
    ///
    /// A generation begins when a standby cluster is promoted, and when a cluster gives up its partner, because it
    /// then takes writes without asking.
    #[must_use]
    pub fn after_change(
        before: &ClusterConfig,
        after: &ClusterConfig,
        (timeline, first_host): (u32, &str),
        now: Timestamp,
    ) -> Self {
        let mut list = before.generations.0.clone();
        let is_promoted = before.standby_cluster.is_some();
        let had_partner = before.partner_cluster.is_some();
        if after.standby_cluster.is_none()
            && (is_promoted || (had_partner && after.partner_cluster.is_none()))
        {
            let timeline = match before.partner_cluster.as_ref().filter(|_| is_promoted) {
                Some(partner) => {
                    // One cluster takes even numbers and the other odd ones, because both may be promoted at one
                    // position.
                    let is_odd = partner.hosts().any(|host| host < first_host);
                    let earliest = timeline.saturating_add(MIN_TIMELINE_STEP);
                    earliest.saturating_add((earliest ^ u32::from(is_odd)) & 1)
                }
                None => timeline,
            };
            list.push(Generation { since: now.to_string(), timeline, beside_source: false });
        }
        Self(list.split_off(list.len().saturating_sub(MAX_GENERATIONS)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the generations of a cluster with a partner after a change at this second.
    fn changed(generations: &Generations, sections: (&[&str], &[&str]), second: i64) -> Generations {
        let [before, after] = [sections.0, sections.1].map(|sections| {
            let mut document = Value::from_iter(sections.iter().map(|name| (*name, json!({"host": "far"}))));
            generations.write(&mut document);
            ClusterConfig::from_document(&document).0
        });
        Generations::after_change(&before, &after, (7, "east"), Timestamp::from_second(second).unwrap())
    }

    fn promoted(generations: &Generations, second: i64) -> Generations {
        changed(generations, (&["standby_cluster", "partner_cluster"], &["partner_cluster"]), second)
    }

    #[test]
    fn only_a_promotion_that_knew_a_generation_replaces_it() {
        let first = Generations::default();
        let west = promoted(&first, 100);
        // The clock of the east is behind.
        let east = promoted(&west, 50);
        assert!(west.is_after(&first) && east.is_after(&west) && east.is_after(&first));
        assert!(!first.is_after(&first) && !west.is_after(&west) && !west.is_after(&east));
        let unaware = promoted(&promoted(&first, 200), 300);
        assert!(!unaware.is_after(&west) && !west.is_after(&unaware));
        assert!(west.first_timeline() > 8);
    }

    #[test]
    fn two_clusters_never_begin_the_same_timeline() {
        let first = |timeline, own, partner: &str| {
            let sections =
                json!({"standby_cluster": {"host": partner}, "partner_cluster": {"host": partner}});
            let (before, after) = (ClusterConfig::from_document(&sections).0, ClusterConfig::default());
            Generations::after_change(&before, &after, (timeline, own), Timestamp::UNIX_EPOCH)
                .first_timeline()
        };
        for (east, west) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            assert_ne!(first(east, "db1", "db4,db2"), first(west, "db2", "db1,db3"));
        }
    }

    #[test]
    fn a_cluster_that_gives_up_its_partner_does_not_follow_it_later() {
        let first = Generations::default();
        assert!(!promoted(&first, 1).is_after(&changed(&first, (&["partner_cluster"], &[]), 2)));
        let both = &["standby_cluster", "partner_cluster"][..];
        for sections in [(&[][..], both), (both, &["standby_cluster"][..]), (&[], &["partner_cluster"])] {
            assert_eq!(changed(&first, sections, 3), first, "{sections:?}");
        }
    }

    #[test]
    fn unreadable_generations_are_not_the_first() {
        let unreadable = Generations::read(&json!({"generations": 3}));
        assert!(!promoted(&Generations::default(), 1).is_after(&unreadable));
    }
}
