//! Says which settings of the cluster this member uses. The author of a change waits for that.

use matriarch_api::problem::Kind;
use matriarch_dcs::AppliedSettings;

use crate::node::Node;

impl Node {
    /// Notes the settings of the store as applied, once Postgres has read them and their restarts are known.
    pub(super) fn note_applied_settings(&mut self) {
        let kinds = [Kind::WriteConfiguration, Kind::CheckParameters];
        let takeover =
            self.postgres.takeover.is_pending().then(|| "its server is not taken over yet".to_owned());
        let failure = self.problems.of_kinds(&kinds).pop().map(|problem| problem.cause).or(takeover);
        let (declared, undeclared) = self.shared.declared.borrow().clone();
        let is_working = self.config.unchecked
            || self.config.must_apply
            || self.reload_ends().is_some()
            || declared != self.config.settings.postgres.declared;
        if failure.is_some() || !is_working {
            self.config.applied = AppliedSettings { revision: self.config.revision, failure, undeclared };
        }
    }
}
