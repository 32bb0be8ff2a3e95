//! Proof 4 for deletions: enough other verified copies remain. A move to the quarantine does not
//! need this, because it keeps the old directory.

use alloc::vec::Vec;
use core::time::Duration;

use matriarch_config::NodeName;
use matriarch_dcs::{Lsn, Moment, SystemId, Timeline};

use crate::data_dir::evidence::MAX_EVIDENCE_AGE;
use crate::data_dir::refusal::RemovalRefusal;

/// The copies of a directory's WAL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copies {
    /// Time of this check.
    pub now: Moment,
    /// Value of `matriarch.min_copies`, including the leader.
    pub wanted: u32,
    /// Value of `matriarch.max_backup_age`.
    pub max_backup_age: Duration,
    /// System identifier of the cluster.
    pub cluster: SystemId,
    /// Timeline and last position that a copy must contain.
    pub needs: (Timeline, Lsn),
    /// The leader's timelines and the positions where it left them, ascending. The last one has no
    /// end.
    pub leaders: Vec<(Timeline, Lsn)>,
    /// Running servers, each asked directly, without the owner of the directory.
    pub members: Vec<MemberCopy>,
    /// The last backup that was verified by a restore.
    pub backup: Option<BackupCopy>,
}

/// One running server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberCopy {
    /// Name of the member.
    pub name: NodeName,
    /// Time when it was asked.
    pub at: Moment,
    /// System identifier of the server.
    pub system_id: SystemId,
    /// True if it streams, or if it is the leader and takes writes.
    pub is_current: bool,
    /// Timeline of the server.
    pub timeline: Timeline,
    /// Position up to which it has flushed WAL.
    pub flushed: Lsn,
}

/// A backup that was verified by a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupCopy {
    /// Time since the verification.
    pub age: Duration,
    /// System identifier of the backup.
    pub system_id: SystemId,
    /// Timeline and position that the restored server reached.
    pub reaches: (Timeline, Lsn),
}

/// Checks that enough verified copies remain.
pub fn check_remaining(copies: &Copies) -> Result<(), RemovalRefusal> {
    let members = copies.members.iter().filter(|member| is_usable_copy(copies, member)).count();
    let backup = copies.backup.is_some_and(|backup| is_verified(copies, &backup));
    let left = u32::try_from(members + usize::from(backup)).unwrap_or(u32::MAX);
    if left < copies.wanted.max(1) {
        return Err(RemovalRefusal::TooFewCopies { left, wanted: copies.wanted.max(1) });
    }
    Ok(())
}

fn is_usable_copy(copies: &Copies, member: &MemberCopy) -> bool {
    let recent = member.at <= copies.now && copies.now.since(member.at) <= MAX_EVIDENCE_AGE;
    recent
        && member.is_current
        && member.system_id == copies.cluster
        && covers(copies, (member.timeline, member.flushed))
}

fn is_verified(copies: &Copies, backup: &BackupCopy) -> bool {
    backup.age <= copies.max_backup_age
        && backup.system_id == copies.cluster
        && covers(copies, backup.reaches)
}

/// True if the copy's history contains the last position of the directory on its timeline.
fn covers(copies: &Copies, (timeline, reached): (Timeline, Lsn)) -> bool {
    let (needed, at) = copies.needs;
    let passed = |wanted: Timeline| copies.leaders.iter().find(|(passed, _)| *passed == wanted);
    let (Some((_, switch_point)), Some(_)) = (passed(needed), passed(timeline)) else { return false };
    at <= *switch_point && (timeline > needed || (timeline == needed && reached >= at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> NodeName {
        NodeName::new(text).expect("a good name")
    }

    fn member(text: &str) -> MemberCopy {
        MemberCopy {
            name: name(text),
            at: Moment(90_000_000_000),
            system_id: SystemId(7),
            is_current: true,
            timeline: Timeline(3),
            flushed: Lsn(900),
        }
    }

    /// The leader and one replica on timeline 3, which is current. Timeline 1 ended at 500.
    fn enough() -> Copies {
        Copies {
            now: Moment(100_000_000_000),
            wanted: 2,
            max_backup_age: Duration::from_secs(3600),
            cluster: SystemId(7),
            needs: (Timeline(1), Lsn(500)),
            leaders: alloc::vec![(Timeline(1), Lsn(500)), (Timeline(3), Lsn(u64::MAX))],
            members: alloc::vec![member("n1"), member("n2")],
            backup: None,
        }
    }

    fn second(change: impl FnOnce(&mut MemberCopy)) -> Copies {
        let mut copies = enough();
        change(copies.members.last_mut().expect("there"));
        copies
    }

    #[test]
    fn each_copy_must_count_by_itself() {
        assert_eq!(check_remaining(&enough()), Ok(()));
        let short = Err(RemovalRefusal::TooFewCopies { left: 1, wanted: 2 });
        assert_eq!(check_remaining(&second(|m| m.is_current = false)), short);
        assert_eq!(check_remaining(&second(|m| m.system_id = SystemId(8))), short);
        assert_eq!(check_remaining(&second(|m| m.at = Moment(60_000_000_000))), short);
        assert_eq!(check_remaining(&second(|m| m.at = Moment(200_000_000_000))), short);
        assert_eq!(check_remaining(&second(|m| m.timeline = Timeline(2))), short);
        assert_eq!(check_remaining(&second(|m| (m.timeline, m.flushed) = (Timeline(1), Lsn(499)))), short);
        assert_eq!(check_remaining(&second(|m| (m.timeline, m.flushed) = (Timeline(1), Lsn(500)))), Ok(()));
        let needs = |needs| Copies { needs, ..enough() };
        let none = Err(RemovalRefusal::TooFewCopies { left: 0, wanted: 2 });
        // One byte past the position where the leader left, and a timeline that it never had: no
        // copy has these.
        assert_eq!(check_remaining(&needs((Timeline(1), Lsn(501)))), none);
        assert_eq!(check_remaining(&needs((Timeline(2), Lsn(1)))), none);
        assert_eq!(check_remaining(&needs((Timeline(3), Lsn(900)))), Ok(()));
        assert_eq!(check_remaining(&needs((Timeline(3), Lsn(901)))), none);
        assert_eq!(
            check_remaining(&Copies { wanted: 3, ..enough() }),
            Err(RemovalRefusal::TooFewCopies { left: 2, wanted: 3 })
        );
        // The setting 0 still requires one copy.
        let no_copies = Copies { wanted: 0, members: alloc::vec![], ..enough() };
        assert_eq!(check_remaining(&no_copies), Err(RemovalRefusal::TooFewCopies { left: 0, wanted: 1 }));
    }

    #[test]
    fn a_backup_counts_while_its_trial_is_recent() {
        let trial = BackupCopy {
            age: Duration::from_secs(3600),
            system_id: SystemId(7),
            reaches: (Timeline(3), Lsn(600)),
        };
        let with = |backup| Copies { members: alloc::vec![member("n1")], backup: Some(backup), ..enough() };
        assert_eq!(check_remaining(&with(trial)), Ok(()));
        let short = Err(RemovalRefusal::TooFewCopies { left: 1, wanted: 2 });
        assert_eq!(check_remaining(&with(BackupCopy { age: Duration::from_secs(3601), ..trial })), short);
        assert_eq!(check_remaining(&with(BackupCopy { system_id: SystemId(8), ..trial })), short);
        assert_eq!(check_remaining(&with(BackupCopy { reaches: (Timeline(1), Lsn(499)), ..trial })), short);
    }
}
