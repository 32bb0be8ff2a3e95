//! Finds the WAL segments that a failover has dropped: they go past the end of their timeline.
//!
//! They must not be archived. As long as the archive lacks the first segment of the next timeline, a
//! standby or a restore would replay them instead. That first segment has all WAL before the switch.
//!
//! All files of a timeline are dropped if the cluster has another timeline with the same ID. That happens if a standby
//! is promoted by hand during a failover. Its history file would replace the leader's in the archive.

use std::io;
use std::path::Path;

use matriarch_dcs::{Lsn, Timeline};
use matriarch_postgres::{controldata, replication, run_blocking, waldump};

use crate::context::Context;
use crate::restores;

/// Where the old timelines of the cluster end.
#[derive(Debug, Default)]
pub struct DroppedWal {
    ends: Vec<(Timeline, Lsn)>,
    /// The timelines of this server that have the ID of one of the cluster, but another history.
    duplicates: Vec<Timeline>,
    /// The size of a segment, in bytes.
    size: u64,
}

impl DroppedWal {
    /// Reads the ends from the store. After an error nothing counts as dropped, because a hole in the
    /// archive is worse.
    pub async fn read(context: &Context) -> Self {
        let (Ok(control), Ok(restores)) =
            tokio::join!(controldata::read(&context.settings.paths), restores::past_restores(&context.dcs))
        else {
            return Self::default();
        };
        // The WAL that a restore of the cluster has replaced can be restored again.
        let is_replaced = |timeline: Timeline, end: Lsn| {
            restores.iter().map(|restore| &restore.before).any(|before| {
                before.timeline == timeline.0
                    || before.switches.iter().any(|(passed, at)| *passed == timeline.0 && *at > end.0)
            })
        };
        let view = &context.view;
        let mut ends: Vec<_> = view.history.iter().flatten().map(|row| (row.timeline, row.lsn)).collect();
        ends.retain(|(timeline, end)| !is_replaced(*timeline, *end));
        let leader = view.leader.as_ref().and_then(|leader| view.members.get(&leader.name));
        let current = leader.and_then(|leader| leader.wal.timeline);
        let (wal, known) = (context.settings.paths.wal(), ends.clone());
        let duplicates = run_blocking(move || duplicates(&wal, &known, current)).await.unwrap_or_default();
        Self { ends, duplicates, size: control.wal_segment_size.max(1) }
    }

    /// Returns true if this file belongs to a duplicate timeline, or is a segment that does not lie wholly before the
    /// end of its timeline.
    pub fn contains(&self, name: &str) -> bool {
        let is_of = |timeline: &Timeline| name.starts_with(&format!("{:08X}", timeline.0));
        let number = waldump::segment_number(name, self.size);
        self.duplicates.iter().any(is_of)
            || self.ends.iter().any(|(timeline, end)| {
                is_of(timeline) && number.is_some_and(|number| number >= end.0 / self.size)
            })
    }
}

/// Returns the timelines of the cluster whose history file in `wal` contradicts the `ends` of the old ones.
fn duplicates(wal: &Path, ends: &[(Timeline, Lsn)], current: Option<Timeline>) -> io::Result<Vec<Timeline>> {
    let mut found = Vec::new();
    for timeline in ends.iter().map(|(timeline, _)| *timeline).chain(current) {
        let Some(switch) = replication::local_history(wal, timeline)?.unwrap_or_default().pop() else {
            continue;
        };
        if ends.iter().any(|(parent, end)| *parent == switch.timeline && *end != switch.at) {
            found.push(timeline);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_dropped_unless_it_ends_before_its_timeline() {
        let is_dropped = |name, end| {
            DroppedWal { ends: vec![(Timeline(1), Lsn(end))], duplicates: Vec::new(), size: 1 << 20 }
                .contains(name)
        };
        assert!(!is_dropped("000000010000000000000003", 0x40_0000));
        assert!(is_dropped("000000010000000000000003", 0x3f_fff8));
        assert!(is_dropped("000000010000000000000004", 0x40_0000));
        assert!(!is_dropped("000000020000000000000004", 0x40_0000));
        assert!(!is_dropped("000000010000000000000004.partial", 0x40_0100));
    }

    #[test]
    fn a_timeline_with_the_id_of_the_leaders_is_dropped_if_it_began_elsewhere() {
        let wal = tempfile::tempdir().unwrap();
        std::fs::write(wal.path().join("00000002.history"), "1\t0/400000\tno recovery target specified\n")
            .unwrap();
        let is_dropped = |name, end, current| {
            let ends = vec![(Timeline(1), Lsn(end))];
            let duplicates = duplicates(wal.path(), &ends, Some(Timeline(current))).unwrap();
            DroppedWal { ends, duplicates, size: 1 << 20 }.contains(name)
        };
        for name in ["00000002.history", "000000020000000000000004"] {
            assert!(is_dropped(name, 0x50_00a0, 2), "{name}");
            assert!(!is_dropped(name, 0x40_0000, 2), "{name} is the leader's own");
            assert!(!is_dropped(name, 0x50_00a0, 3), "{name} replaces nothing in the archive");
        }
    }
}
