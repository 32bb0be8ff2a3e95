//! The daemon's side of the read lease. The preloaded library lets statements wait for it, and
//! `matriarch_core::read_lease` has the rules.

#[path = "../../../../preload/src/lease_page.rs"]
mod lease_page;
mod mmap;
pub mod renew;

use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use matriarch_core::read_lease::{DURATION, SUCCESSOR_WAIT};
use matriarch_dcs::{Dcs, Moment};
use matriarch_fencing::test_faults::{
    Safety, {self},
};
use matriarch_postgres::Paths;
use rustix::thread::futex;

use crate::lease::reads::lease_page::LeasePage;
use crate::lease::reads::renew::QuorumContact;

/// The read lease of the local server. No call blocks.
#[derive(Default)]
pub struct ReadLease {
    /// The connection of the lease thread.
    store: OnceLock<Dcs>,
    state: Mutex<State>,
}

/// What the main loop has found.
#[derive(Default, Clone)]
pub struct Terms {
    /// True if a primary needs the lease.
    pub is_needed: bool,
    /// True if no statement may run in any role, because the files may be damaged.
    pub is_held: bool,
    /// True if the sessions of these statements are ended at once, because that will last.
    pub is_distrusted: bool,
    /// True in a synchronous mode.
    pub is_synchronous: bool,
    /// The standbys that can renew the lease in place of the store.
    pub quorum: Option<QuorumContact>,
}

/// Errors that damage can cause.
#[derive(Debug, Clone, Copy, Default)]
pub struct MetErrors {
    /// A page was invalid, or could not be read.
    pub bad_page: bool,
    /// A file was missing, or had unexpected content.
    pub odd_file: bool,
}

/// Until the role and the terms are known, the page stays as the daemon before has left it.
#[derive(Default)]
struct State {
    page: Option<&'static LeasePage>,
    is_primary: Option<bool>,
    terms: Option<Terms>,
    /// True if this daemon has held statements back.
    has_held: bool,
}

impl std::fmt::Debug for ReadLease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadLease").finish_non_exhaustive()
    }
}

impl ReadLease {
    /// Maps the file that the processes of Postgres read. Makes it again if it was deleted, as systemd's `RemoveIPC`
    /// does.
    ///
    /// # Errors
    /// If it cannot be made or mapped.
    pub fn keep_file(&self, paths: &Paths) -> io::Result<()> {
        let (file, mut state) = (paths.read_lease_file(), self.state());
        if state.page.is_some() && file.exists() {
            return Ok(());
        }
        let new = mmap::map(&file, state.page)?;
        new.is_cut_off.store(0, SeqCst);
        if let Some(old) = state.page.replace(new) {
            // Each process that still has the old page waits for a moment, and then maps the new one.
            old.is_needed.store(1, SeqCst);
            old.is_cut_off.store(0, SeqCst);
            old.is_wanted.store(1, SeqCst);
            let _ = futex::wake(&old.is_wanted, futex::Flags::empty(), 1);
        }
        state.apply();
        Ok(())
    }

    /// Sets the store that is asked.
    pub(super) fn set_store(&self, dcs: Dcs) {
        self.store.get_or_init(|| dcs);
    }

    /// Notes whether the server may be a primary.
    pub fn set_primary(&self, is_primary: bool) {
        let mut state = self.state();
        state.is_primary = Some(is_primary);
        state.apply();
    }

    /// Sets the terms for a primary.
    pub fn set_terms(&self, mut terms: Terms) {
        terms.is_needed &= !test_faults::lacks(Safety::ReadLease);
        let mut state = self.state();
        state.has_held |= terms.is_held;
        state.terms = Some(terms);
        state.apply();
    }

    /// Sets whether sessions are ended when they would have to wait.
    pub fn set_cut_off(&self, is_cut_off: bool) {
        if let Some(page) = self.state().page
            && page.is_cut_off.swap(is_cut_off.into(), SeqCst) != u32::from(is_cut_off)
        {
            wake_statements(page);
        }
    }

    /// Grants nothing until the lease of the leader before has ended. Call it before the server becomes a primary.
    pub fn wait_for_predecessor(&self) {
        let state = self.state();
        if let Some(page) = state.page {
            page.begins.store((Moment::now() + SUCCESSOR_WAIT).0, SeqCst);
            page.until.store(0, SeqCst);
        }
    }

    /// Extends the lease after a proof whose question was sent at this time.
    pub fn grant(&self, sent: Moment) {
        let state = self.state();
        if let Some(page) = state.page
            && Moment::now() >= Moment(page.begins.load(SeqCst))
            && !state.terms.as_ref().is_some_and(|terms| terms.is_held)
        {
            page.until.fetch_max((sent + DURATION).0, SeqCst);
            wake_statements(page);
        }
    }

    /// Returns the errors that the processes of Postgres have met since the last call.
    pub fn take_errors(&self) -> MetErrors {
        self.state().page.map_or_else(MetErrors::default, |page| MetErrors {
            bad_page: page.has_met_bad_page.swap(0, SeqCst) != 0,
            odd_file: page.has_met_odd_file.swap(0, SeqCst) != 0,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn apply(&self) {
        // Statements are held back before a server starts, so there is no primary of the daemon before.
        let is_primary = self.is_primary.or(self.has_held.then_some(false));
        let (Some(page), Some(is_primary), Some(terms)) = (self.page, is_primary, &self.terms) else {
            return;
        };
        page.is_distrusted.store(u32::from(terms.is_distrusted), SeqCst);
        if terms.is_held {
            page.until.store(0, SeqCst);
        }
        page.is_synchronous_primary.store(u32::from(is_primary && terms.is_synchronous), SeqCst);
        let wanted = u32::from(terms.is_held || (is_primary && terms.is_needed));
        if page.is_needed.swap(wanted, SeqCst) != wanted {
            wake_statements(page);
        }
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
