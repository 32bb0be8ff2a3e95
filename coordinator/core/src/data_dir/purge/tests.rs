//! Tests each proof for the deletion of a quarantine entry, and the result if it is missing.

use alloc::string::ToString;
use alloc::vec;

use matriarch_config::NodeName;
use matriarch_dcs::Epoch;

use super::*;
use crate::data_dir::{CommitGuarantee, LeaderAnswer, LeaderTimelines};

fn name(text: &str) -> NodeName {
    NodeName::new(text).expect("a good name")
}

fn seconds(count: u64) -> Moment {
    Moment(count * 1_000_000_000)
}

fn member(text: &str) -> MemberCopy {
    MemberCopy {
        name: name(text),
        at: seconds(99),
        system_id: SystemId(7),
        is_current: true,
        timeline: Timeline(3),
        flushed: Lsn(900),
    }
}

/// The old directory of a standby: it ended at 800 on timeline 3, which is current.
fn covered() -> PurgeEvidence {
    PurgeEvidence {
        now: seconds(100),
        entry: PurgeEntry {
            at: seconds(100),
            is_whole: true,
            identity_when_decided: Some((1, 2)),
            identity: Some((1, 2)),
            system_id: Some(SystemId(7)),
            is_idle: true,
            is_on_one_device: true,
        },
        leadership: Some(LeaderEvidence {
            me: name("n1"),
            leader: name("n2"),
            at: seconds(98),
            first: Epoch(5),
            second: Some(Epoch(5)),
            cluster: Some(SystemId(7)),
            answer: Some(LeaderAnswer { at: seconds(99), system_id: SystemId(7), leads: true }),
        }),
        content: Some(WalEvidence {
            at: seconds(98),
            is_being_rewound: false,
            timeline: Timeline(3),
            end: Some(Lsn(800)),
            was_primary: false,
            began_as_leader: false,
            switches: vec![(Timeline(1), Lsn(500))],
            leaders: Some(LeaderTimelines {
                member: name("n2"),
                at: seconds(99),
                timeline: Timeline(3),
                switches: vec![(Timeline(1), Lsn(500))],
                written: Lsn(900),
            }),
            promise: CommitGuarantee::Asynchronous,
        }),
        members: vec![member("n1"), member("n2")],
        backup: None,
        min_copies: 2,
        max_backup_age: Duration::from_secs(3600),
        cluster_lock: Some(ClusterLockState {
            holder: "n1: a purge".into(),
            is_ours: true,
            until: seconds(110),
        }),
        protected: false,
        paused: false,
        authorization: PurgeAuthorization::OnePerson,
    }
}

fn with(change: impl FnOnce(&mut PurgeEvidence)) -> PurgeEvidence {
    let mut purge = covered();
    change(&mut purge);
    purge
}

fn held(change: impl FnOnce(&mut WalEvidence)) -> PurgeEvidence {
    with(|purge| change(purge.content.as_mut().expect("there")))
}

fn lead(change: impl FnOnce(&mut LeaderEvidence)) -> PurgeEvidence {
    with(|purge| change(purge.leadership.as_mut().expect("there")))
}

/// A former primary of timeline 1: the leader left it at 500, and this server at 600.
fn uncovered() -> PurgeEvidence {
    held(|content| {
        (content.timeline, content.end, content.was_primary) = (Timeline(1), Some(Lsn(600)), true);
        content.switches = vec![];
    })
}

#[test]
fn replicated_data_needs_one_person_and_unreplicated_data_two() {
    assert_eq!(
        (check_purge(&covered()), required_approval(&covered())),
        (Ok(()), Ok(ApprovalLevel::Confirm))
    );
    assert_eq!(required_approval(&uncovered()), Ok(ApprovalLevel::TwoPerson));
    let unique = Err(PurgeObstacle::Unique { fork: Some(Lsn(500)) });
    assert_eq!(check_purge(&uncovered()), unique);
    let old = PurgeAuthorization::Age { kept: Some(Duration::MAX), retention: Duration::ZERO };
    assert_eq!(check_purge(&PurgeEvidence { authorization: old, ..uncovered() }), unique, "no age is enough");
    assert_eq!(
        check_purge(&PurgeEvidence { authorization: PurgeAuthorization::TwoPeople, ..uncovered() }),
        Ok(())
    );
    // The end of its WAL is unknown, so other copies may lack some of it.
    let endless = held(|content| content.end = None);
    assert_eq!(required_approval(&endless), Ok(ApprovalLevel::TwoPerson));
    assert_eq!(check_purge(&endless), Err(PurgeObstacle::Unique { fork: None }));
    // One byte that the leader has not written.
    assert_eq!(
        required_approval(&held(|content| content.end = Some(Lsn(901)))),
        Ok(ApprovalLevel::TwoPerson)
    );
    // This node may be the leader.
    assert_eq!(check_purge(&lead(|found| found.me = name("n2"))), Ok(()));
}

#[test]
fn a_known_age_allows_the_purge_of_replicated_data() {
    let day = Duration::from_secs(86400);
    let aged = |kept| {
        check_purge(&with(|purge| purge.authorization = PurgeAuthorization::Age { kept, retention: day }))
    };
    assert_eq!(aged(Some(day)), Ok(()));
    assert_eq!(aged(Some(day - Duration::from_secs(1))), Err(PurgeObstacle::Young));
    assert_eq!(aged(None), Err(PurgeObstacle::Young));
    let paused = |leave| check_purge(&with(|purge| (purge.paused, purge.authorization) = (true, leave)));
    assert_eq!(
        paused(PurgeAuthorization::Age { kept: Some(day), retention: day }),
        Err(RemovalRefusal::Paused.into())
    );
    assert_eq!(paused(PurgeAuthorization::OnePerson), Ok(()));
}

/// If one proof is missing, the entry stays, even if two people agree.
#[test]
fn the_directory_stays_if_one_check_fails() {
    let few = |left| RemovalRefusal::TooFewCopies { left, wanted: 2 }.into();
    let stale = |what| RemovalRefusal::Stale(what).into();
    let cases: Vec<(PurgeEvidence, PurgeObstacle)> = vec![
        (with(|p| p.entry.at = seconds(69)), stale("the check of the entry")),
        (with(|p| p.entry.is_whole = false), PurgeObstacle::NotWhole),
        (with(|p| p.entry.identity = Some((1, 3))), PurgeObstacle::Exchanged),
        (
            with(|p| (p.entry.identity, p.entry.identity_when_decided) = (None, None)),
            PurgeObstacle::Exchanged,
        ),
        (with(|p| p.entry.is_idle = false), PurgeObstacle::InUse),
        (with(|p| p.entry.is_on_one_device = false), PurgeObstacle::Mounted),
        (with(|p| p.entry.system_id = None), RemovalRefusal::UnreadableControl.into()),
        (with(|p| p.entry.system_id = Some(SystemId(8))), RemovalRefusal::OtherCluster(name("n2")).into()),
        (with(|p| p.protected = true), RemovalRefusal::Protected.into()),
        (with(|p| p.leadership = None), RemovalRefusal::LeaderUnknown.into()),
        (lead(|found| found.at = seconds(1)), stale("the check of the leader")),
        (lead(|found| found.answer = None), RemovalRefusal::LeaderSilent(name("n2")).into()),
        (lead(|found| found.second = None), RemovalRefusal::LeaderChanged.into()),
        (lead(|found| found.leader = name("n3")), RemovalRefusal::HistoryUnknown.into()),
        (with(|p| p.content = None), RemovalRefusal::HistoryUnknown.into()),
        (held(|content| content.leaders = None), RemovalRefusal::HistoryUnknown.into()),
        (held(|content| content.at = seconds(1)), stale("the check of its content")),
        (
            held(|content| content.leaders.as_mut().expect("there").at = seconds(1)),
            stale("the leader's history"),
        ),
        (with(|p| drop(p.members.pop())), few(1)),
        (with(|p| p.members.clear()), few(0)),
        (with(|p| p.members.iter_mut().for_each(|member| member.flushed = Lsn(799))), few(0)),
        (with(|p| p.cluster_lock = None), RemovalRefusal::NoLock.into()),
        (with(|p| p.cluster_lock.as_mut().expect("there").is_ours = false), turn_of("n1: a purge")),
        (
            with(|p| p.cluster_lock.as_mut().expect("there").until = seconds(100)),
            RemovalRefusal::LockExpired.into(),
        ),
    ];
    for (purge, obstacle) in cases {
        let agreed = PurgeEvidence { authorization: PurgeAuthorization::TwoPeople, ..purge };
        assert_eq!(check_purge(&agreed), Err(obstacle.clone()));
        let told = obstacle.to_string();
        assert!(told.starts_with("the entry stays in the quarantine: ") && told.contains("; "), "{told}");
    }
}

fn turn_of(holder: &str) -> PurgeObstacle {
    RemovalRefusal::LockOfAnother(holder.into()).into()
}

/// Two people may agree to lose WAL that only the entry has, but not the last copies of the rest.
#[test]
fn copies_must_contain_the_common_history() {
    let behind = |flushed| {
        let mut purge = PurgeEvidence { authorization: PurgeAuthorization::TwoPeople, ..uncovered() };
        for member in &mut purge.members {
            (member.timeline, member.flushed) = (Timeline(1), Lsn(flushed));
        }
        check_purge(&purge)
    };
    assert_eq!(behind(500), Ok(()));
    assert_eq!(behind(499), Err(RemovalRefusal::TooFewCopies { left: 0, wanted: 2 }.into()));
}

#[test]
fn an_entry_goes_back_only_whole_unused_and_to_its_own_cluster() {
    let entry = || covered().entry;
    let judge = |entry: &PurgeEntry, apart, cluster| check_restore(entry, apart, cluster, seconds(100));
    let own = Some(SystemId(7));
    assert_eq!(judge(&entry(), false, own), Ok(()));
    assert_eq!(judge(&PurgeEntry { is_whole: false, ..entry() }, false, own), Err(PurgeObstacle::NotWhole));
    assert_eq!(judge(&PurgeEntry { identity: None, ..entry() }, false, own), Err(PurgeObstacle::Exchanged));
    assert_eq!(judge(&PurgeEntry { is_idle: false, ..entry() }, false, own), Err(PurgeObstacle::InUse));
    assert_eq!(judge(&entry(), true, own), Err(PurgeObstacle::Apart));
    assert_eq!(judge(&entry(), false, Some(SystemId(8))), Err(RemovalRefusal::ForeignCopy.into()));
    assert_eq!(judge(&entry(), false, None), Err(RemovalRefusal::LeaderUnknown.into()));
}
