//! Stores requests for dangerous actions on the data directory, and their approvals, in a file
//! beside it. `matriarch_core::data_dir::approval` checks an approval. It is saved as used before
//! the caller learns that it is valid. A damaged file is renamed: its requests no longer count.
//! To confirm an action, the operator types three words, which prevents an action on the wrong
//! host.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use matriarch_core::data_dir::approval;
use matriarch_core::data_dir::approval::{
    Approval, ApprovalDenial, ApprovalLevel, ApprovalRequest, ApprovalSubject, Clocks, ProtectedAction,
    VerifiedUser,
};
use matriarch_dcs::Moment;
use matriarch_postgres::Paths;
use matriarch_postgres::files::{rename, write};
use serde::{Deserialize, Serialize};

use crate::{DataDirError, files};

/// Time limit for approving a request.
const REQUEST_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// How long deletion protection stays off after a second person approved that.
pub const UNPROTECTED_TIME: Duration = Duration::from_secs(60 * 60);
/// Number of requests that the file keeps. If there are more, the oldest are removed and can no
/// longer be approved.
const MAX_STORED: usize = 100;

/// A request and its approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredApproval {
    /// The requested action.
    pub request: ApprovalRequest,
    /// The person who approved it, and the time.
    #[serde(default)]
    pub agreed: Option<(VerifiedUser, Clocks)>,
}

/// Why a request or an approval was refused.
#[derive(Debug, thiserror::Error)]
pub enum ApprovalError {
    /// The request or the approval is not valid.
    #[error("{0}")]
    Denied(ApprovalDenial),
    /// A file could not be read or written.
    #[error(transparent)]
    Files(#[from] DataDirError),
    /// The system gives no boot ID or no random numbers.
    #[error("the boot ID or random numbers cannot be read: nothing was changed")]
    NoClock,
}

/// Returns the current clocks, or `None` if the boot ID cannot be read.
pub fn clocks() -> Option<Clocks> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let boot = u128::from_str_radix(&boot.trim().replace('-', ""), 16).ok()?;
    Some(Clocks { boot, moment: Moment::now(), wall: jiff::Timestamp::now().as_second() })
}

/// Locks the file, because several tasks may read and write it.
fn lock_file() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

fn path(paths: &Paths) -> PathBuf {
    paths.beside(".approvals")
}

/// Returns all stored requests, oldest first.
pub fn read(paths: &Paths) -> Result<Vec<StoredApproval>, DataDirError> {
    let _locked = lock_file();
    load(paths)
}

/// Returns the requests that wait for a second person. Empty if they cannot be read.
pub fn waiting(paths: &Paths) -> Vec<ApprovalRequest> {
    let (Ok(stored), Some(now)) = (read(paths), clocks()) else { return Vec::new() };
    let waits = |request: &ApprovalRequest| {
        request.level == ApprovalLevel::TwoPerson
            && approval::check_approval(request, None, &now) == Err(ApprovalDenial::Missing)
    };
    stored.into_iter().map(|stored| stored.request).filter(waits).collect()
}

fn load(paths: &Paths) -> Result<Vec<StoredApproval>, DataDirError> {
    let path = path(paths);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(files("reading", path)(error)),
    };
    match matriarch_postgres::migration::from_json(&bytes) {
        Ok(stored) => Ok(stored),
        Err(error) => {
            let aside = paths.beside(&format!(".approvals.damaged-{}", jiff::Timestamp::now().as_second()));
            rename(&path, &aside).map_err(files("putting aside", &path))?;
            tracing::error!(
                "{} cannot be read ({error}) and was put aside as {}: anything asked for or approved on this \
                 node must be requested again",
                path.display(),
                aside.display()
            );
            Ok(Vec::new())
        }
    }
}

fn store(paths: &Paths, mut stored: Vec<StoredApproval>) -> Result<(), DataDirError> {
    stored.drain(..stored.len().saturating_sub(MAX_STORED));
    let path = path(paths);
    let text = serde_json::to_vec_pretty(&stored).map_err(|error| files("writing", &path)(error.into()))?;
    super::reserved_space::release_if_full(paths);
    write(&path, &text, 0o600).map_err(files("writing", &path))
}

/// Stores a new request. Fails if the request could never be approved.
pub fn add_request(
    paths: &Paths,
    subject: ApprovalSubject,
    level: ApprovalLevel,
    requester: VerifiedUser,
    reason: String,
) -> Result<ApprovalRequest, ApprovalError> {
    let (now, random) = (clocks().ok_or(ApprovalError::NoClock)?, matriarch_api::identity::random());
    let ticket = random.ok_or(ApprovalError::NoClock)?;
    let words = three_random_words(matriarch_api::identity::random().ok_or(ApprovalError::NoClock)?);
    let request = ApprovalRequest {
        ticket,
        subject,
        level,
        requester,
        reason,
        words,
        asked: now,
        lasts: REQUEST_LIFETIME,
        spent: false,
    };
    match approval::check_approval(&request, None, &now) {
        Ok(()) | Err(ApprovalDenial::Missing) => {}
        Err(denial) => return Err(ApprovalError::Denied(denial)),
    }
    let _locked = lock_file();
    let mut stored = load(paths)?;
    stored.push(StoredApproval { request: request.clone(), agreed: None });
    store(paths, stored)?;
    Ok(request)
}

/// Approves a request. It is saved as used before this returns, so it cannot be used twice.
pub fn approve(paths: &Paths, answer: Approval, now: &Clocks) -> Result<ApprovalRequest, ApprovalError> {
    let _locked = lock_file();
    let mut stored = load(paths)?;
    let Some(found) = stored.iter_mut().find(|stored| stored.request.ticket == answer.ticket) else {
        return Err(ApprovalError::Denied(ApprovalDenial::Forged));
    };
    approval::check_approval(&found.request, Some(&answer), now).map_err(ApprovalError::Denied)?;
    found.request.spent = true;
    found.agreed = Some((answer.by, *now));
    let request = found.request.clone();
    store(paths, stored)?;
    Ok(request)
}

/// Returns the newest approval of this action on this object that is still valid: the request, the
/// person and the time.
pub fn valid_approval(
    stored: &[StoredApproval],
    action: ProtectedAction,
    object: &str,
    now: &Clocks,
) -> Option<(ApprovalRequest, VerifiedUser, Clocks)> {
    stored.iter().rev().find_map(|stored| {
        let request = &stored.request;
        let (by, at) = stored.agreed.as_ref()?;
        let about = request.subject.action == action && request.subject.object == object;
        (about && request.spent && approval::check_not_expired(at, UNPROTECTED_TIME, now).is_ok())
            .then(|| (request.clone(), by.clone(), *at))
    })
}

/// Returns true if deletion protection is on. If the file or the clocks cannot be read, it counts
/// as on.
pub fn is_protected(paths: &Paths, setting: bool) -> bool {
    if !setting {
        return false;
    }
    let (Ok(stored), Some(now)) = (read(paths), clocks()) else { return true };
    valid_approval(&stored, ProtectedAction::Unprotect, &data_directory(paths), &now).is_none()
}

/// Returns true if two people agreed to move this directory to the quarantine, although it may have
/// committed data that no other member has. If the file or the clocks cannot be read, returns
/// false.
pub fn loss_agreed(paths: &Paths) -> bool {
    let (Ok(stored), Some(now)) = (read(paths), clocks()) else { return false };
    valid_approval(&stored, ProtectedAction::Lose, &data_directory(paths), &now).is_some()
}

/// Names the data directory in a request. The name contains the inode, so a new directory at the
/// same path is another object.
pub fn data_directory(paths: &Paths) -> String {
    describe_path(&paths.data_dir)
}

/// Names a path in a request, with its device and inode.
pub fn describe_path(path: &std::path::Path) -> String {
    let found = super::identity(path).map(|(device, inode)| format!("{device}:{inode}"));
    format!("{} ({})", path.display(), found.unwrap_or_else(|_| "nothing there".to_owned()))
}

/// Short words that look different and are easy to type.
const WORDS: [&str; 64] = [
    "amber", "anchor", "apple", "arrow", "autumn", "badge", "bamboo", "barrel", "beacon", "birch", "bottle",
    "bridge", "bronze", "butter", "candle", "canyon", "carpet", "castle", "cedar", "cherry", "clover",
    "cobalt", "copper", "cotton", "dagger", "desert", "dragon", "eagle", "ember", "falcon", "feather",
    "forest", "garden", "ginger", "granite", "hammer", "harbor", "hazel", "island", "ivory", "jacket",
    "jungle", "kettle", "ladder", "lantern", "lemon", "marble", "meadow", "mirror", "needle", "olive",
    "orchid", "paper", "pepper", "pillow", "quartz", "ribbon", "river", "saddle", "silver", "timber",
    "tunnel", "velvet", "window",
];

/// Returns three random words.
pub fn three_random_words(random: u128) -> String {
    let word = |shift: u32| {
        let index = usize::try_from((random >> shift) % 64).unwrap_or_default();
        WORDS.get(index).copied().unwrap_or_default()
    };
    [word(0), word(6), word(12)].join(" ")
}

#[cfg(test)]
mod confirm_words_tests {
    use super::*;

    #[test]
    fn no_two_words_are_the_same_and_three_are_given() {
        let mut sorted = WORDS.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        assert_eq!(sorted.len(), 64);
        assert_eq!(three_random_words(1 + (2 << 6) + (63 << 12)), "anchor apple window");
    }
}

#[cfg(test)]
mod tests {
    use matriarch_core::data_dir::approval::UserRight;

    use super::*;

    fn person(name: &str, role: UserRight) -> VerifiedUser {
        VerifiedUser { name: Some(name.to_owned()), automation: false, owner: None, role }
    }

    struct ApprovalFolder {
        _folder: tempfile::TempDir,
        paths: Paths,
    }

    fn place() -> ApprovalFolder {
        let folder = tempfile::tempdir().unwrap();
        let paths = Paths::new(folder.path().join("pg"));
        fs::create_dir(&paths.data_dir).unwrap();
        ApprovalFolder { _folder: folder, paths }
    }

    fn subject(paths: &Paths) -> ApprovalSubject {
        ApprovalSubject {
            action: ProtectedAction::Unprotect,
            place: "n1".into(),
            object: data_directory(paths),
        }
    }

    fn asked(paths: &Paths) -> ApprovalRequest {
        let alice = person("alice", UserRight::Operate);
        add_request(paths, subject(paths), ApprovalLevel::TwoPerson, alice, "a test".into()).unwrap()
    }

    fn word(request: &ApprovalRequest) -> Approval {
        let by = person("bob", UserRight::Approve);
        Approval { ticket: request.ticket, subject: request.subject.clone(), by, words: String::new() }
    }

    fn denial(result: Result<ApprovalRequest, ApprovalError>) -> ApprovalDenial {
        match result {
            Err(ApprovalError::Denied(denial)) => denial,
            other => panic!("{other:?}"),
        }
    }

    fn later(now: Clocks, seconds: u64) -> Clocks {
        let wall = now.wall + i64::try_from(seconds).unwrap();
        Clocks { moment: now.moment + Duration::from_secs(seconds), wall, ..now }
    }

    #[test]
    fn two_people_switch_the_protection_off_for_an_hour() {
        let ApprovalFolder { _folder, paths } = place();
        assert!(!is_protected(&paths, false) && is_protected(&paths, true));
        let request = asked(&paths);
        assert!(is_protected(&paths, true), "asking is not enough");
        let now = clocks().unwrap();
        assert!(approve(&paths, word(&request), &now).unwrap().spent);
        assert!(!is_protected(&paths, true));
        let kept = read(&paths).unwrap();
        let object = data_directory(&paths);
        let off = |now: Clocks| valid_approval(&kept, ProtectedAction::Unprotect, &object, &now).is_some();
        assert!(off(later(now, 3599)) && !off(later(now, 3602)), "it comes back by itself");
        // Setting the clock back does not extend the hour, and a reboot ends it.
        assert!(!off(Clocks { wall: now.wall - 60, ..later(now, 10) }));
        assert!(!off(Clocks { wall: now.wall - 60, ..later(now, 3602) }));
        assert!(!off(Clocks { boot: now.boot ^ 1, ..now }));
        // A new directory at the same path is another object.
        crate::rename::rename(&paths.data_dir, &paths.beside(".moved")).unwrap();
        fs::write(paths.beside(".other"), "").unwrap();
        fs::create_dir(&paths.data_dir).unwrap();
        if data_directory(&paths) != object {
            assert!(is_protected(&paths, true));
        }
    }

    /// An approval counts only for one action on one directory.
    #[test]
    fn an_approved_loss_covers_one_directory_for_an_hour() {
        let ApprovalFolder { _folder, paths } = place();
        let lose = ApprovalSubject { action: ProtectedAction::Lose, ..subject(&paths) };
        let alice = person("alice", UserRight::Operate);
        let request = add_request(&paths, lose, ApprovalLevel::TwoPerson, alice, "we looked".into()).unwrap();
        assert!(!loss_agreed(&paths), "asking is not enough");
        let now = clocks().unwrap();
        approve(&paths, word(&request), &now).unwrap();
        assert!(loss_agreed(&paths) && is_protected(&paths, true));
        let (kept, object) = (read(&paths).unwrap(), data_directory(&paths));
        let is_valid = |now: Clocks| valid_approval(&kept, ProtectedAction::Lose, &object, &now).is_some();
        assert!(is_valid(later(now, 3599)) && !is_valid(later(now, 3602)));
        assert!(!is_valid(Clocks { boot: now.boot ^ 1, ..now }));
        // Create both before removing one, so that they have different inodes.
        let other = paths.beside(".other");
        fs::create_dir(&other).unwrap();
        crate::rename::rename(&paths.data_dir, &paths.beside(".old")).unwrap();
        crate::rename::rename(&other, &paths.data_dir).unwrap();
        assert!(!loss_agreed(&paths), "another directory at the same place is another one");
    }

    #[test]
    fn a_replayed_approval_is_refused_by_a_daemon_that_was_restarted_too() {
        let ApprovalFolder { _folder, paths } = place();
        let request = asked(&paths);
        let now = clocks().unwrap();
        approve(&paths, word(&request), &now).unwrap();
        // Only the file is kept after a restart.
        assert_eq!(denial(approve(&paths, word(&request), &now)), ApprovalDenial::Spent);
        assert_eq!(denial(approve(&paths, word(&request), &later(now, 5))), ApprovalDenial::Spent);
    }

    #[test]
    fn a_forged_approval_is_refused_and_changes_nothing() {
        let ApprovalFolder { _folder, paths } = place();
        let request = asked(&paths);
        let now = clocks().unwrap();
        let before = fs::read(path(&paths)).unwrap();
        let forged = Approval { ticket: request.ticket ^ 1, ..word(&request) };
        assert_eq!(denial(approve(&paths, forged, &now)), ApprovalDenial::Forged);
        let mut other = word(&request);
        other.subject.place = "n2".into();
        assert_eq!(denial(approve(&paths, other, &now)), ApprovalDenial::OtherSubject);
        let own = Approval { by: person("alice", UserRight::Approve), ..word(&request) };
        assert_eq!(denial(approve(&paths, own, &now)), ApprovalDenial::Own);
        let program = VerifiedUser { automation: true, ..person("robot", UserRight::Approve) };
        assert_eq!(
            denial(approve(&paths, Approval { by: program, ..word(&request) }, &now)),
            ApprovalDenial::Automation
        );
        assert_eq!(fs::read(path(&paths)).unwrap(), before);
        assert!(approve(&paths, word(&request), &now).is_ok());
    }

    #[test]
    fn an_expired_approval_is_refused_although_a_clock_goes_back() {
        let ApprovalFolder { _folder, paths } = place();
        let request = asked(&paths);
        let now = clocks().unwrap();
        let after = later(now, REQUEST_LIFETIME.as_secs() + 1);
        assert_eq!(denial(approve(&paths, word(&request), &after)), ApprovalDenial::Expired);
        let back = Clocks { wall: now.wall, ..after };
        assert_eq!(denial(approve(&paths, word(&request), &back)), ApprovalDenial::Expired);
        let further = Clocks { wall: now.wall - 600, ..after };
        assert_eq!(denial(approve(&paths, word(&request), &further)), ApprovalDenial::ClockSetBack);
        assert!(is_protected(&paths, true));
    }

    #[test]
    fn a_damaged_file_is_put_aside_and_nothing_in_it_counts() {
        let ApprovalFolder { _folder, paths } = place();
        let request = asked(&paths);
        let now = clocks().unwrap();
        let whole = fs::read(path(&paths)).unwrap();
        fs::write(path(&paths), &whole[..whole.len() / 2]).unwrap();
        assert_eq!(denial(approve(&paths, word(&request), &now)), ApprovalDenial::Forged);
        let aside = fs::read_dir(paths.data_dir.parent().unwrap()).unwrap().flatten();
        let aside: Vec<_> =
            aside.filter(|entry| entry.file_name().to_string_lossy().contains("damaged")).collect();
        assert_eq!(aside.len(), 1, "kept for people to look at, told once");
        assert_eq!(read(&paths).unwrap(), vec![]);
        let request = asked(&paths);
        assert!(approve(&paths, word(&request), &clocks().unwrap()).is_ok(), "and it goes on");
    }

    #[test]
    fn a_request_that_cannot_be_approved_is_not_stored() {
        let ApprovalFolder { _folder, paths } = place();
        let ask = |by: VerifiedUser, reason: &str| {
            denial(add_request(&paths, subject(&paths), ApprovalLevel::TwoPerson, by, reason.into()))
        };
        let unnamed = VerifiedUser { name: None, ..person("", UserRight::Operate) };
        assert_eq!(ask(unnamed, "why"), ApprovalDenial::UnnamedRequester);
        assert_eq!(ask(person("carol", UserRight::Read), "why"), ApprovalDenial::MayNotAsk);
        assert_eq!(ask(person("alice", UserRight::Operate), " "), ApprovalDenial::NoReason);
        assert!(!path(&paths).exists());
    }
}
