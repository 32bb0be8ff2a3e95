//! `POST /databases`: creates and declares the database of an application.

use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CommandReply, RestCommand};
use crate::call::RestCall;
use crate::change::verdict::ChangeVerdict;

/// `POST /databases`.
pub static ADD_DATABASE: RestCall<NewDatabase, AddedDatabase> = RestCall::command(
    Method::POST,
    "/databases",
    &[200, 400, 409, 411, 503],
    "The leader creates a database and its owner, and declares both in the cluster's settings.",
    |context, request: NewDatabase| {
        context.require_approver("a new database")?;
        if request.secret.as_ref().is_some_and(|secret| !secret.starts_with("SCRAM-SHA-256$")) {
            return Err(CommandReply::text(
                400,
                "secret is not a SCRAM secret: never send the password itself",
            ));
        }
        let option = if request.replaces_password { " --new-password" } else { "" };
        Ok(RestCommand::AddDatabase(
            context.author(&format!("database add {}{option}", request.name)),
            request,
        ))
    },
)
.hint(r#"send {"name": "shop", "owner": "shop"}"#);

/// The database of an application.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewDatabase {
    /// Its name.
    pub name: String,
    /// The role that owns it.
    pub owner: String,
    /// Its extensions.
    #[serde(default)]
    pub extensions: Vec<String>,
    /// The mode of the members' pools for it: `session` or `transaction`. Without it, the mode stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub pool: Option<matriarch_config::PoolMode>,
    /// The SCRAM secret of a password, as in `pg_authid`. The owner gets it if it has no password yet.
    #[serde(default)]
    pub secret: Option<String>,
    /// The owner gets that password even if it has one.
    #[serde(default)]
    pub replaces_password: bool,
}

impl std::fmt::Debug for NewDatabase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "NewDatabase({})", self.name)
    }
}

/// The database and its owner exist.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddedDatabase {
    /// True if the owner has got the password of the request.
    pub has_new_password: bool,
    /// What has become of the declaration.
    pub verdict: ChangeVerdict,
}
