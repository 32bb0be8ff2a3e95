//! Invariant (S5): all nodes have one history. Each timeline has one start, and each WAL segment the same
//! bytes on every node.
//! Two primaries would leave two starts of one timeline or two contents of one segment. Only
//! complete segments before the end of their timeline are compared, because later bytes may differ.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::history::RunHistory;
use crate::check::{CheckVerdict, name};

const INVARIANT: &str = "all servers have one history";

/// The nodes that have each version.
type Versions<'a, T> = BTreeMap<&'a T, Vec<String>>;

/// Judges a run by this invariant.
#[must_use]
pub fn judge(history: &RunHistory) -> CheckVerdict {
    let nodes = &history.end.timelines;
    if nodes.is_empty() {
        return CheckVerdict::not_checked(INVARIANT, "no disk was looked at");
    }
    let mut complaints = Vec::new();
    let mut files: BTreeMap<u32, Versions<'_, Vec<(u32, u64)>>> = BTreeMap::new();
    let mut segments: BTreeMap<&String, Versions<'_, String>> = BTreeMap::new();
    for node in nodes {
        // A file without entries begins no timeline. It only reserves the number.
        for (timeline, file) in node.files.iter().filter(|(_, file)| !file.is_empty()) {
            files.entry(*timeline).or_default().entry(file).or_default().push(name(node.node));
        }
        for (segment, digest) in &node.segments {
            segments.entry(segment).or_default().entry(digest).or_default().push(name(node.node));
        }
    }
    for (timeline, versions) in files.iter().filter(|(_, versions)| versions.len() > 1) {
        let told: Vec<String> = versions
            .iter()
            .map(|(file, who)| format!("{} from {:X?}", who.join(" and "), file.last().map(|end| end.1)))
            .collect();
        complaints.push(format!(
            "timeline {timeline} has {} beginnings: {}",
            versions.len(),
            told.join("; ")
        ));
    }
    let differing = segments.iter().filter(|(_, versions)| versions.len() > 1);
    complaints.extend(differing.map(|(segment, versions)| {
        let who: Vec<String> = versions.values().map(|who| who.join(" and ")).collect();
        format!("segment {segment} has {} contents: {}", versions.len(), who.join(" against "))
    }));
    let systems: BTreeSet<&String> =
        nodes.iter().map(|node| &node.system).filter(|id| !id.is_empty()).collect();
    if systems.len() > 1 {
        complaints.push(format!("there are {} database clusters: {systems:?}", systems.len()));
    }
    complaints.extend(history.end.differing.iter().cloned());
    let compared =
        segments.values().filter(|versions| versions.values().map(Vec::len).sum::<usize>() > 1).count();
    let words =
        format!("{} timelines begin in one place each, {compared} segments were compared", files.len());
    CheckVerdict::of(INVARIANT, complaints, words)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{CheckOutcome, bad_history};

    #[test]
    fn conflicting_timelines_segments_and_system_ids_are_found() {
        let honest = bad_history::valid_history();
        assert_eq!(judge(&honest).finding, CheckOutcome::Kept, "{:?}", judge(&honest));
        let mut forked = bad_history::valid_history();
        forked.end.timelines[1].files.insert(2, vec![(1, 0x300_0099)]);
        assert_eq!(judge(&forked).finding, CheckOutcome::Broken);
        forked.end.timelines[1].files.insert(2, Vec::new());
        assert_eq!(judge(&forked).finding, CheckOutcome::Kept, "the number was skipped");
        let mut torn = bad_history::valid_history();
        torn.end.timelines[1].segments.insert("000000010000000000000002".into(), "other".into());
        assert_eq!(judge(&torn).finding, CheckOutcome::Broken);
        let mut strange = bad_history::valid_history();
        strange.end.timelines[1].system = "42".into();
        assert_eq!(judge(&strange).finding, CheckOutcome::Broken);
    }
}
