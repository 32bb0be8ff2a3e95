//! Tells the fencer what it may answer to standbys (`matriarch.remote_fencing`), and logs the
//! requests that it has refused.

use std::net::SocketAddr;

use matriarch_dcs::Revision;
use matriarch_fencing::protocol::{FencerCommand, RemoteReport, RemoteTerms};

use crate::lease::fencer::FencerClient;

/// The terms that fencers were given.
#[derive(Debug, Default)]
pub struct GivenTerms {
    /// The terms in force. The fencer drops them whenever it is armed or disarmed.
    pub current: Option<RemoteTerms>,
    /// The revision of the leader key in the last terms.
    last: Option<Revision>,
    /// The same for the last fencer that was lost. Its answers are not known.
    unknown: Option<Revision>,
}

impl GivenTerms {
    /// Notes that the fencer has ended or does not answer.
    pub fn note_fencer_lost(&mut self) {
        (self.current, self.unknown) = (None, self.last);
    }
}

impl FencerClient {
    /// The address of the REST server. The fencer uses the UDP port with the same number.
    pub fn rest_address(&self) -> Option<SocketAddr> {
        rustix::net::getsockname(self.state().rest_port.as_ref()?).ok()?.try_into().ok()
    }

    /// Lets the fencer answer standbys, or ends this. Give terms only while no job can start a
    /// server.
    pub fn set_remote(&self, terms: Option<RemoteTerms>) {
        let mut state = self.state();
        let failed = self.reports.borrow().is_some_and(|report| report.remote.error != 0);
        if state.link.is_some() && (state.remote.current != terms || failed && terms.is_some()) {
            state.remote.current = terms;
            state.remote.last = terms.map(|terms| terms.revision).or(state.remote.last);
            state.send(&FencerCommand::Remote(terms), false);
        }
    }

    /// Returns true if a standby may have the answer that Postgres has ended under the leader key of
    /// this revision. After [`FencerClient::confirm`] the fencer gives no new answer.
    pub fn may_have_answered(&self, key: Revision) -> bool {
        // Read the report first: a lost fencer is noted before its report is removed.
        let reported = self.reports.borrow().is_some_and(|report| report.remote.fenced == key);
        reported || self.state().remote.unknown == Some(key)
    }
}

/// Logs what is new in the fencer's report. Each kind of refusal is logged once.
pub fn log_changes(before: RemoteReport, now: RemoteReport) {
    if let Some(sender) = now.wrong_secret.filter(|_| before.wrong_secret.is_none()) {
        tracing::warn!(
            "the fencer refused a request from {sender}, because it was not signed with the secret of the members; if this \
             is not a member, close the UDP port of restapi.listen for it"
        );
    }
    if let Some(sender) = now.other_epoch.filter(|_| before.other_epoch.is_none()) {
        tracing::warn!(
            "the fencer refused to kill Postgres for {sender}, because the request names another epoch; check that this \
             member reaches the store"
        );
    }
    if now.error != 0 && now.error != before.error {
        tracing::warn!(
            "the fencer cannot open the UDP port of restapi.listen ({}), so a failover waits for the lease if this daemon \
             freezes; free the port, or set matriarch.remote_fencing to off",
            std::io::Error::from_raw_os_error(now.error)
        );
    }
}
