//! Says which promise a server without the preloaded library cannot keep.

use matriarch_config::SynchronousMode;
use matriarch_dcs::Moment;
use matriarch_postgres::preload::LibraryState;

use crate::node::Node;

impl Node {
    /// Returns the remedy for `list` and `doctor`, and logs it. Without a synchronous mode there is no such promise.
    pub(super) fn library_warning(&mut self, library: &LibraryState) -> Option<String> {
        let settings = &self.config.settings;
        let (scope, name) = (&settings.node.scope, &settings.node.name);
        let cause = match library {
            LibraryState::Loaded => return None,
            _ if settings.cluster.synchronous.mode == SynchronousMode::Off => return None,
            LibraryState::NotTried => "was started without matriarch's library, so".to_owned(),
            LibraryState::Failed(why) => {
                format!(
                    "cannot load matriarch's library ({}), so correct that and",
                    why.trim_end_matches('.')
                )
            }
        };
        let text = format!("Postgres {cause} run matriarchctl restart {scope} {name}");
        let is_new = self.publisher.status.borrow().postgres.library_warning.as_ref() != Some(&text);
        if is_new && self.decisions.log_limit.allows("library", &text, Moment::now()) {
            tracing::warn!("a failover can lose a cancelled commit here: {text}");
        }
        Some(text)
    }
}
