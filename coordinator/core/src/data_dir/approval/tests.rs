//! Tests every approval level and every reason to reject an approval.

use alloc::string::ToString;

use super::*;

fn person(name: &str, role: UserRight) -> VerifiedUser {
    VerifiedUser { name: Some(name.into()), automation: false, owner: None, role }
}

fn subject() -> ApprovalSubject {
    ApprovalSubject {
        action: ProtectedAction::Purge,
        place: "n1".into(),
        object: "/data/pg.quarantine/a (1:2)".into(),
    }
}

fn at(seconds: u64) -> Clocks {
    Clocks {
        boot: 7,
        moment: Moment(seconds * 1_000_000_000),
        wall: 1_800_000_000 + i64::try_from(seconds).expect("small"),
    }
}

fn two_person() -> (ApprovalRequest, Approval) {
    let request = ApprovalRequest {
        ticket: 42,
        subject: subject(),
        level: ApprovalLevel::TwoPerson,
        requester: person("alice", UserRight::Approve),
        reason: "the disk is full".into(),
        words: "amber river stone".into(),
        asked: at(1000),
        lasts: Duration::from_secs(900),
        spent: false,
    };
    let by = person("bob", UserRight::Approve);
    (request, Approval { ticket: 42, subject: subject(), by, words: String::new() })
}

fn confirm() -> (ApprovalRequest, Approval) {
    let (mut request, mut approval) = two_person();
    request.level = ApprovalLevel::Confirm;
    approval.by = person("alice", UserRight::Operate);
    approval.words.clone_from(&request.words);
    (request, approval)
}

fn told(
    made: (ApprovalRequest, Approval),
    change: impl FnOnce(&mut ApprovalRequest, &mut Approval),
) -> Result<(), ApprovalDenial> {
    let (mut request, mut approval) = made;
    change(&mut request, &mut approval);
    check_approval(&request, Some(&approval), &at(1100))
}

#[test]
fn the_affected_data_decides_the_approval_level() {
    let safe = AffectedData { leader: false, copies: Some(2), min_copies: 2, unique: WalAtRisk::Nothing };
    for action in [ProtectedAction::Retire, ProtectedAction::Restore] {
        for (affected, wanted) in [
            (safe, ApprovalLevel::Auto),
            (AffectedData { copies: Some(1), ..safe }, ApprovalLevel::Confirm),
            (AffectedData { copies: Some(0), ..safe }, ApprovalLevel::TwoPerson),
            (AffectedData { copies: None, ..safe }, ApprovalLevel::TwoPerson),
            (AffectedData { leader: true, ..safe }, ApprovalLevel::TwoPerson),
            (AffectedData { unique: WalAtRisk::Unacknowledged, ..safe }, ApprovalLevel::Confirm),
            (AffectedData { unique: WalAtRisk::PossiblyAcknowledged, ..safe }, ApprovalLevel::TwoPerson),
            (AffectedData { unique: WalAtRisk::Unknown, ..safe }, ApprovalLevel::TwoPerson),
            (
                AffectedData { unique: WalAtRisk::Unacknowledged, leader: true, ..safe },
                ApprovalLevel::TwoPerson,
            ),
            (AffectedData { unique: WalAtRisk::Unknown, copies: Some(1), ..safe }, ApprovalLevel::TwoPerson),
        ] {
            assert_eq!(level(action, &affected), wanted, "{action:?} {affected:?}");
        }
    }
    assert_eq!(level(ProtectedAction::Purge, &safe), ApprovalLevel::Confirm);
    assert_eq!(
        level(ProtectedAction::Purge, &AffectedData { unique: WalAtRisk::Unacknowledged, ..safe }),
        ApprovalLevel::TwoPerson
    );
    for action in [ProtectedAction::Unprotect, ProtectedAction::Forget, ProtectedAction::Lose] {
        assert_eq!(level(action, &safe), ApprovalLevel::TwoPerson, "{action:?}");
    }
}

#[test]
fn a_valid_approval_is_accepted() {
    assert_eq!(told(two_person(), |_, _| {}), Ok(()));
    assert_eq!(told(confirm(), |_, _| {}), Ok(()));
    // A program may ask, and the shared login may ask for actions that one person confirms.
    let shared = VerifiedUser { name: None, automation: false, owner: None, role: UserRight::Operate };
    assert_eq!(told(confirm(), |request, _| request.requester = shared), Ok(()));
    assert_eq!(told(two_person(), |request, _| request.requester.automation = true), Ok(()));
    let (mut request, _) = two_person();
    request.level = ApprovalLevel::Auto;
    assert_eq!(check_approval(&request, None, &at(1100)), Ok(()));
}

/// If one condition is missing, the approval is rejected.
#[test]
fn each_missing_condition_denies_the_action() {
    type Change = fn(&mut ApprovalRequest, &mut Approval);
    let both: [(Change, ApprovalDenial); 9] = [
        (|request, _| request.requester.role = UserRight::Read, ApprovalDenial::MayNotAsk),
        (|request, _| request.spent = true, ApprovalDenial::Spent),
        (|_, approval| approval.ticket = 43, ApprovalDenial::Forged),
        (
            |_, approval| approval.subject.object = "/data/pg.quarantine/b (1:3)".into(),
            ApprovalDenial::OtherSubject,
        ),
        (|_, approval| approval.subject.place = "n2".into(), ApprovalDenial::OtherSubject),
        (|_, approval| approval.subject.action = ProtectedAction::Retire, ApprovalDenial::OtherSubject),
        (|_, approval| approval.by.name = None, ApprovalDenial::Nameless),
        (|_, approval| approval.by.automation = true, ApprovalDenial::Automation),
        (|_, approval| approval.by.role = UserRight::Read, ApprovalDenial::MayNotApprove),
    ];
    for (change, denial) in both {
        assert_eq!(told(two_person(), change), Err(denial), "two-person: {denial}");
        assert_eq!(told(confirm(), change), Err(denial), "confirm: {denial}");
    }
    let second: [(Change, ApprovalDenial); 6] = [
        // Without a name, the requester could approve the request under another login.
        (|request, _| request.requester.name = None, ApprovalDenial::UnnamedRequester),
        (|request, _| request.reason = "  ".into(), ApprovalDenial::NoReason),
        (|_, approval| approval.by.role = UserRight::Operate, ApprovalDenial::MayNotApprove),
        (|_, approval| approval.by = person("alice", UserRight::Approve), ApprovalDenial::Own),
        (|request, _| request.requester = person("bob", UserRight::Operate), ApprovalDenial::Own),
        // The program belongs to the user who approves.
        (|request, approval| request.requester.owner.clone_from(&approval.by.name), ApprovalDenial::Own),
    ];
    for (change, denial) in second {
        assert_eq!(told(two_person(), change), Err(denial), "{denial}");
    }
    let words: [(Change, ApprovalDenial); 3] = [
        (|_, approval| approval.words = "amber river stones".into(), ApprovalDenial::WrongWords),
        (|_, approval| approval.words.clear(), ApprovalDenial::WrongWords),
        (
            |request, approval| {
                request.words.clear();
                approval.words.clear();
            },
            ApprovalDenial::WrongWords,
        ),
    ];
    for (change, denial) in words {
        assert_eq!(told(confirm(), change), Err(denial), "{denial}");
    }
    for (request, _) in [two_person(), confirm()] {
        assert_eq!(check_approval(&request, None, &at(1100)), Err(ApprovalDenial::Missing));
    }
}

/// Each clock can end a request. A clock that went back always ends it.
#[test]
fn an_expired_approval_stays_expired() {
    let cases = [
        (at(1000), Ok(())),
        (at(1900), Ok(())),
        (at(1901), Err(ApprovalDenial::Expired)),
        (Clocks { moment: at(1901).moment, ..at(1100) }, Err(ApprovalDenial::Expired)),
        (Clocks { wall: at(1901).wall, ..at(1100) }, Err(ApprovalDenial::Expired)),
        // The request had expired, and the clock was set back.
        (Clocks { wall: at(900).wall, ..at(1950) }, Err(ApprovalDenial::ClockSetBack)),
        (Clocks { wall: at(990).wall, ..at(1100) }, Err(ApprovalDenial::ClockSetBack)),
        (Clocks { moment: at(999).moment, ..at(1100) }, Err(ApprovalDenial::ClockSetBack)),
        (Clocks { wall: at(999).wall, ..at(1001) }, Ok(())),
        (Clocks { boot: 8, ..at(1100) }, Err(ApprovalDenial::Restarted)),
    ];
    for (now, wanted) in cases {
        for (request, approval) in [two_person(), confirm()] {
            assert_eq!(check_approval(&request, Some(&approval), &now), wanted, "{now:?}");
        }
    }
}

#[test]
fn each_denial_says_what_to_do() {
    for denial in [
        ApprovalDenial::Spent,
        ApprovalDenial::Expired,
        ApprovalDenial::Own,
        ApprovalDenial::Forged,
        ApprovalDenial::ClockSetBack,
    ] {
        assert!(denial.to_string().contains(": "), "{denial}");
    }
}
