//! Raises the alarm for a server that is too busy to answer.

use matriarch_api::problem::Kind;

use crate::node::Node;

impl Node {
    pub(super) fn note_overload(&mut self) {
        // A recovery is busy too.
        let was_primary = self.postgres.instance.known_status().is_some_and(|status| !status.in_recovery);
        let cause = (was_primary && self.postgres.instance.is_overloaded()).then_some("it is overloaded");
        let remedy = "let fewer clients work at once; a failover follows only after primary_start_timeout";
        self.problems.note(Kind::Overload, cause, remedy);
    }
}
