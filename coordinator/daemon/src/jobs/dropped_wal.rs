//! Finds the WAL segments that a failover has dropped: they go past the end of their timeline.
//!
//! They must not be archived. As long as the archive lacks the first segment of the next timeline, a
//! standby or a restore would replay them instead. That first segment has all WAL before the switch.

use matriarch_dcs::{Lsn, Timeline};
use matriarch_postgres::{controldata, waldump};

use crate::jobs::{JobContext, point_in_time};

/// Where the old timelines of the cluster end.
#[derive(Debug, Default)]
pub struct DroppedWal {
    ends: Vec<(Timeline, Lsn)>,
    /// The size of a segment, in bytes.
    size: u64,
}

impl DroppedWal {
    /// Reads the ends from the store. After an error nothing counts as dropped, because a hole in the
    /// archive is worse.
    pub async fn read(context: &JobContext) -> Self {
        let (Ok(control), Ok(restores)) = tokio::join!(
            controldata::read(&context.settings.paths),
            point_in_time::past_restores(&context.dcs)
        ) else {
            return Self::default();
        };
        // The WAL that a restore of the cluster has replaced can be restored again.
        let is_replaced = |timeline: Timeline, end: Lsn| {
            restores.iter().map(|restore| &restore.before).any(|before| {
                before.timeline == timeline.0
                    || before.switches.iter().any(|(passed, at)| *passed == timeline.0 && *at > end.0)
            })
        };
        let ends = context.view.history.iter().flatten().map(|row| (row.timeline, row.lsn));
        let ends = ends.filter(|(timeline, end)| !is_replaced(*timeline, *end)).collect();
        Self { ends, size: control.wal_segment_size.max(1) }
    }

    /// Returns true if this is the name of a segment that does not lie wholly before the end of its timeline.
    pub fn contains(&self, name: &str) -> bool {
        self.ends.iter().any(|(timeline, end)| {
            name.starts_with(&format!("{:08X}", timeline.0))
                && waldump::segment_number(name, self.size).is_some_and(|number| number >= end.0 / self.size)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_dropped_unless_it_ends_before_its_timeline() {
        let is_dropped =
            |name, end| DroppedWal { ends: vec![(Timeline(1), Lsn(end))], size: 1 << 20 }.contains(name);
        assert!(!is_dropped("000000010000000000000003", 0x40_0000));
        assert!(is_dropped("000000010000000000000003", 0x3f_fff8));
        assert!(is_dropped("000000010000000000000004", 0x40_0000));
        assert!(!is_dropped("000000020000000000000004", 0x40_0000));
        assert!(!is_dropped("000000010000000000000004.partial", 0x40_0100));
    }
}
