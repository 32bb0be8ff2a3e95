//! Compares the sites of members (docs/src/protocol.md#who-may-confirm-a-commit).

use matriarch_config::{CrossSite, NodeName};
use matriarch_dcs::ClusterView;

use crate::election::other_primary::immediate_request;
use crate::observation::Observation;

/// Returns the site of a member.
pub fn of<'a>(seen: &'a Observation, view: &'a ClusterView, name: &str) -> Option<&'a str> {
    if name == seen.me.name.as_str() {
        seen.me.site.as_deref()
    } else {
        view.members.get(name)?.site.as_deref()
    }
}

/// True if a member is known to be in another site than this node.
pub fn is_remote(seen: &Observation, view: &ClusterView, name: &str) -> bool {
    of(seen, view, name).is_some_and(|site| Some(site) != seen.me.site.as_deref())
}

/// Returns `synchronous_cross_site`. It has no effect on a leader without a site (as in Patroni).
pub fn policy(seen: &Observation) -> CrossSite {
    if seen.me.site.is_some() { seen.settings.synchronous.cross_site } else { CrossSite::Any }
}

/// True if this member is among the first choice for the synchronous standbys of this node.
pub fn is_preferred_standby(seen: &Observation, view: &ClusterView, name: &str) -> bool {
    policy(seen).prefers(is_remote(seen, view, name))
}

/// Returns the site that should have the next leader: that of a switchover, or else that of the last leader.
pub fn wanted<'a>(seen: &'a Observation, view: &'a ClusterView) -> Option<&'a str> {
    let requested = immediate_request(seen, view).and_then(|request| match &request.candidate {
        Some(candidate) => of(seen, view, candidate),
        None => request.site.as_deref(),
    });
    requested.or(view.status.current_site.as_deref())
}

/// True if this member is in the site of [`wanted`].
pub fn is_wanted(seen: &Observation, view: &ClusterView, name: &NodeName) -> bool {
    of(seen, view, name.as_str()).is_some_and(|site| Some(site) == wanted(seen, view))
}
