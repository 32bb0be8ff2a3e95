//! Puts the optional checks in the order in which they get the time of the budget.

use crate::areas::Area;
use crate::catalogue::Check;

/// The checks of the last change come first, then those of the change before, and all others at the end. The areas of
/// one change take turns, so that a large one does not crowd out a small one. The seed decides the rest.
pub fn by_priority(mut checks: Vec<Check>, changed: &[Vec<Area>], seed: u64) -> Vec<Check> {
    fastrand::Rng::with_seed(seed).shuffle(&mut checks);
    let mut ordered: Vec<Check> = Vec::new();
    for areas in changed {
        while checks.iter().any(|check| areas.iter().any(|area| area.has(&check.name))) {
            for area in areas {
                let next = checks.iter().position(|check| area.has(&check.name));
                ordered.extend(next.map(|at| checks.remove(at)));
            }
        }
    }
    [ordered, checks].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_areas_take_turns_before_the_seeded_rest() {
        let checks: Vec<Check> = "a1 a2 b1 b2 b3 c1 x1 x2 x3 x4 x5".split(' ').map(Check::test).collect();
        let changes = [vec!["src/b.rs".to_owned()], vec!["src/a.rs".to_owned()]];
        let changed = crate::areas::tests::sample().changed(&changes).unwrap();
        let order = |seed| by_priority(checks.clone(), &changed, seed);
        assert_eq!(order(1).iter().map(|check| &check.name[..1]).collect::<String>(), "bcbbaaxxxxx");
        assert_eq!(order(1), order(1));
        assert_ne!(order(1), order(2));
    }
}
