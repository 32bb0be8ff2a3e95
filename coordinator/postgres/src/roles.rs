//! The roles that matriarch keeps: the passwords of its own, and the ordinary role that runs the operator's SQL.

use std::num::NonZeroU32;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use matriarch_config::Secret;
use matriarch_config::quoting::{identifier, literal};
use ring::{digest, hmac, pbkdf2};

use crate::initdb::create_or_alter_role;
use crate::query::{PostgresSession, QueryError, SessionTimeouts};
use crate::{ConnectTarget, PostgresLogin};

/// The role that runs `matriarch.smoke_test.sql` and `drill.queries`. That SQL may reach functions of any user, so it
/// must not run as a superuser. `SET ROLE` is not enough, because a function can undo it.
pub const CHECK_ROLE: &str = "matriarch_check";

/// The password of a role, as `pg_authid` has it.
#[derive(Debug, PartialEq, Eq)]
pub struct StoredPassword {
    role: String,
    verifier: Secret,
}

impl StoredPassword {
    /// Reads it. `None` if the role has none, or does not exist.
    pub async fn read(session: &PostgresSession, role: &str) -> Result<Option<Self>, QueryError> {
        let rows = session
            .simple(&format!("SELECT rolpassword FROM pg_authid WHERE rolname = {}", literal(role)))
            .await?;
        let verifier = rows.into_iter().flatten().flatten().next();
        Ok(verifier.map(|verifier| Self { role: role.to_owned(), verifier: Secret::new(verifier) }))
    }

    /// Returns true if it is this password or hash. The server is not asked, because it may not check passwords of
    /// this host.
    pub fn is(&self, password: &str) -> bool {
        if self.verifier.reveal() == password {
            return true;
        }
        let scram = || {
            // SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey (RFC 5803).
            let mut parts = self.verifier.reveal().strip_prefix("SCRAM-SHA-256$")?.split([':', '$']);
            let (rounds, salt): (NonZeroU32, _) =
                (parts.next()?.parse().ok()?, STANDARD.decode(parts.next()?).ok()?);
            let mut salted = [0; 32];
            // Postgres uses a password as it is if SASLprep refuses it.
            let password = stringprep::saslprep(password).unwrap_or(password.into());
            pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, &salt, password.as_bytes(), &mut salted);
            let client_key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), b"Client Key");
            Some(parts.next()? == STANDARD.encode(digest::digest(&digest::SHA256, client_key.as_ref())))
        };
        scram().unwrap_or_else(|| {
            self.verifier.reveal() == postgres_protocol::password::md5(password.as_bytes(), &self.role)
        })
    }

    /// Replaces it, and keeps its method, because `pg_hba.conf` may depend on that. Only the hash is sent.
    pub async fn replace(&self, session: &PostgresSession, password: &str) -> Result<(), QueryError> {
        let verifier = match self.verifier.reveal().starts_with("md5") {
            true => postgres_protocol::password::md5(password.as_bytes(), &self.role),
            false => postgres_protocol::password::scram_sha_256(password.as_bytes()),
        };
        create_or_alter_role(session, &self.role, Some(&Secret::new(verifier)), &[]).await
    }
}

/// Returns a new SCRAM secret for a password, as `pg_authid` has it.
pub fn scram_secret(password: &Secret) -> Secret {
    Secret::new(postgres_protocol::password::scram_sha_256(password.reveal().as_bytes()))
}

/// Gives a password to a role that may log in and has none. Returns false for any other role. Only the hash is sent.
pub async fn set_first_password(
    session: &PostgresSession,
    role: &str,
    password: &Secret,
) -> Result<bool, QueryError> {
    let sql = format!(
        "SELECT 1 FROM pg_authid WHERE rolname = {} AND rolcanlogin AND rolpassword IS NULL",
        literal(role)
    );
    if session.simple(&sql).await?.is_empty() {
        return Ok(false);
    }
    let verifier = scram_secret(password);
    create_or_alter_role(session, role, Some(&verifier), &[]).await.map(|()| true)
}

/// Logs in as [`CHECK_ROLE`] at the first of `servers` that lets it in. `admin` is a superuser's session there, which
/// creates and admits the role if necessary. The role can log in only for this moment, and with a new password.
pub async fn open_check_session(
    admin: &PostgresSession,
    servers: &[ConnectTarget],
    timeouts: SessionTimeouts,
) -> anyhow::Result<PostgresSession> {
    let password = matriarch_api::identity::new_secret().context("the system provides no random numbers")?;
    let verifier = scram_secret(&password);
    let attributes = ["LOGIN NOSUPERUSER NOCREATEROLE NOCREATEDB NOREPLICATION"];
    create_or_alter_role(admin, CHECK_ROLE, Some(&verifier), &attributes).await?;
    let refusing = format!(
        "SELECT current_database() WHERE NOT has_database_privilege('{CHECK_ROLE}', current_database(), 'CONNECT')"
    );
    if let Some(database) = admin.simple(&refusing).await?.into_iter().flatten().flatten().next() {
        admin.simple(&format!("GRANT CONNECT ON DATABASE {} TO {CHECK_ROLE}", identifier(&database))).await?;
    }
    let mut opened = Err(QueryError::Answer("address"));
    for server in servers {
        let options =
            server.login.options.iter().filter(|(name, _)| !["sslcert", "sslkey"].contains(&name.as_str()));
        let login = PostgresLogin {
            user: CHECK_ROLE.to_owned(),
            password: Some(password.clone()),
            other_password: None,
            password_file: None,
            options: options.map(|(name, value)| (name.clone(), value.clone())).collect(),
            is_ordinary: true,
        };
        opened = PostgresSession::open(&ConnectTarget { login, ..server.clone() }, timeouts).await;
        if opened.is_ok() {
            break;
        }
    }
    admin.simple(&format!("ALTER ROLE {CHECK_ROLE} NOLOGIN")).await?;
    opened.with_context(|| format!("{CHECK_ROLE} cannot log in from this host: give it a line in pg_hba"))
}
