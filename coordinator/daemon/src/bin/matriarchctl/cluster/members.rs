//! The members of a cluster, as commands use them.

pub use matriarch_api::member_list::{ListedMember, LsnAndLag, MemberList};

use crate::cluster::ClusterSnapshot;

/// Returns the members with a REST URL, the leader first.
pub fn leader_first(seen: &ClusterSnapshot) -> impl Iterator<Item = &ListedMember> {
    let members = &seen.member_list.members;
    let leads = |leads: bool| {
        members.iter().filter(move |member| member.is_leader() == leads && member.api_url.is_some())
    };
    leads(true).chain(leads(false))
}
