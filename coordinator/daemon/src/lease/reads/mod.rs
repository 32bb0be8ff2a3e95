//! The daemon's side of the read lease. The preloaded library lets statements wait for it, and
//! `matriarch_core::read_lease` has the rules.

#[path = "../../../../preload/src/lease_page.rs"]
mod lease_page;
mod mmap;
pub mod renew;

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use matriarch_core::read_lease::{DURATION, SUCCESSOR_WAIT};
use matriarch_dcs::{Dcs, Moment};
use matriarch_fencing::test_faults::{self, Safety};
use matriarch_postgres::Paths;
use rustix::thread::futex;

use crate::lease::reads::lease_page::LeasePage;
use crate::lease::reads::renew::QuorumContact;

/// The read lease of the local server. No call blocks.
#[derive(Default)]
pub struct ReadLease {
    page: OnceLock<&'static LeasePage>,
    /// The connection of the lease thread.
    store: OnceLock<Dcs>,
    terms: Mutex<Terms>,
}

/// What the main loop has found. Until it knows both flags, the page stays as the daemon before has left it.
#[derive(Default)]
struct Terms {
    is_primary: Option<bool>,
    is_needed: Option<bool>,
    quorum: Option<QuorumContact>,
}

impl std::fmt::Debug for ReadLease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadLease").finish_non_exhaustive()
    }
}

impl ReadLease {
    /// Maps the file that the processes of Postgres read.
    pub fn open(&self, paths: &Paths) {
        let file = paths.read_lease_file();
        match mmap::map(&file) {
            Ok(page) => self.page.get_or_init(|| page).is_cut_off.store(0, SeqCst),
            Err(error) => tracing::warn!(
                "{} cannot be used ({error}), so this server may answer with old rows while it is replaced as the leader: \
                 make that file writable, and restart the daemon",
                file.display()
            ),
        }
    }

    /// Sets the store that is asked.
    pub(super) fn set_store(&self, dcs: Dcs) {
        self.store.get_or_init(|| dcs);
    }

    /// Notes whether the server may be a primary.
    pub fn set_primary(&self, is_primary: bool) {
        let mut terms = self.terms();
        terms.is_primary = Some(is_primary);
        self.apply(&terms);
    }

    /// Sets whether a primary needs the lease, and which standbys can renew it in place of the store.
    pub fn set_terms(&self, is_needed: bool, quorum: Option<QuorumContact>) {
        let mut terms = self.terms();
        (terms.is_needed, terms.quorum) = (Some(is_needed && !test_faults::lacks(Safety::ReadLease)), quorum);
        self.apply(&terms);
    }

    /// Sets whether sessions are ended when they would have to wait.
    pub fn set_cut_off(&self, is_cut_off: bool) {
        if let Some(page) = self.page.get()
            && page.is_cut_off.swap(is_cut_off.into(), SeqCst) != u32::from(is_cut_off)
        {
            wake_statements(page);
        }
    }

    /// Grants nothing until the lease of the leader before has ended. Call it before the server becomes a primary.
    pub fn wait_for_predecessor(&self) {
        let _terms = self.terms();
        if let Some(page) = self.page.get() {
            page.begins.store((Moment::now() + SUCCESSOR_WAIT).0, SeqCst);
            page.until.store(0, SeqCst);
        }
    }

    /// Extends the lease after a proof whose question was sent at this time.
    pub fn grant(&self, sent: Moment) {
        let _terms = self.terms();
        if let Some(page) = self.page.get()
            && Moment::now() >= Moment(page.begins.load(SeqCst))
        {
            page.until.fetch_max((sent + DURATION).0, SeqCst);
            wake_statements(page);
        }
    }

    fn apply(&self, terms: &Terms) {
        let (Some(page), Some(is_primary), Some(is_needed)) =
            (self.page.get(), terms.is_primary, terms.is_needed)
        else {
            return;
        };
        let wanted = u32::from(is_primary && is_needed);
        if page.is_needed.swap(wanted, SeqCst) != wanted {
            wake_statements(page);
        }
    }

    fn terms(&self) -> MutexGuard<'_, Terms> {
        self.terms.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn wake_statements(page: &LeasePage) {
    page.changes.fetch_add(1, SeqCst);
    // A statement that is not woken looks again after 0.1 s.
    let _ = futex::wake(&page.changes, futex::Flags::empty(), i32::MAX.cast_unsigned());
}

/// Blocks until a statement wants the lease, at most for `time_limit`.
fn wait_for_statement(page: &LeasePage, time_limit: Duration) {
    // The caller reads the flag, whatever has ended the wait.
    let _ = futex::wait(&page.is_wanted, futex::Flags::empty(), 0, time_limit.try_into().ok().as_ref());
}
