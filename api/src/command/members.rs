//! `/matriarch/members`: invites a new host.

use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CommandReply, RestCommand};
use crate::call::RestCall;
use crate::invitations::Invitations;

/// `POST /matriarch/members`.
pub static INVITE: RestCall<NewMember, JoinToken> = RestCall::command(
    Method::POST,
    "/matriarch/members",
    &[200, 400, 409, 411, 503],
    "Returns a token with which a new host can fetch the configuration and the passwords of this member, once.",
    |context, NewMember { name, address, site }| {
        context.require_approver("adding a member")?;
        let Some((name, host)) = matriarch_config::named_address(&format!("{name}={address}")) else {
            return Err(CommandReply::text(400, "give a name, and an address without a port, such as n4 and 10.0.0.4"));
        };
        if !site.as_deref().is_none_or(matriarch_config::is_site_name) {
            return Err(CommandReply::text(400, "the site has no name: give one, such as east"));
        }
        let member = NewMember { name, address: host.trim_matches(['[', ']']).to_owned(), site };
        Ok(RestCommand::Invite(InviteCommand { member, invitations: context.node.invitations.clone() }))
    },
)
.hint(r#"send {"name": "n4", "address": "10.0.0.4"}"#);

/// A host that is to become a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewMember {
    /// Its name in the cluster.
    pub name: String,
    /// Its host name or address, without a port.
    pub address: String,
    /// Its site. It is required if the leader has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

/// The answer to an invitation.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct JoinToken {
    /// For `matriarch join`. It is as secret as the passwords of the cluster.
    pub token: String,
    /// What else the operator must do.
    pub notes: Vec<String>,
}

/// A checked request, with the list from which the server hands the invitation out.
#[derive(Debug, Clone)]
pub struct InviteCommand {
    /// The new member.
    pub member: NewMember,
    /// That list.
    pub invitations: Invitations,
}

impl PartialEq for InviteCommand {
    fn eq(&self, other: &Self) -> bool {
        self.member == other.member
    }
}
