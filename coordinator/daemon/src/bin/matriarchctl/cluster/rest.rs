//! Sends requests to the REST API of a member.

use std::time::Duration;

use anyhow::{Context as _, bail};
use http::Method;
use matriarch_api::call::{RequestType, RestCall};
use matriarch_api::client::{CallError, ClientSettings, RestClient};
use matriarch_api::tls::TlsError;
use matriarch_config::Secret;
use matriarch_dcs::{ClusterView, url};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The answer of a member.
#[derive(Debug, Clone)]
pub struct MemberResponse {
    /// HTTP status code.
    pub code: u16,
    /// The body as text.
    pub body: String,
}

impl MemberResponse {
    /// Returns the answer, unless the member has refused the request itself.
    ///
    /// # Errors
    /// The sentence of the member.
    pub fn unless_refused(self) -> anyhow::Result<Self> {
        anyhow::ensure!(!matches!(self.code, 400 | 404 | 409), "{}", self.body.trim());
        Ok(self)
    }

    /// Reads the answer of a call.
    ///
    /// # Errors
    /// If the member refused the call, does not know it, or answered in another format.
    pub fn document<A: DeserializeOwned>(&self) -> anyhow::Result<A> {
        // An unknown GET is answered like a health check, and other unknown calls with 501.
        let is_health_check =
            || serde_json::from_str::<Value>(&self.body).is_ok_and(|body| body.get("patroni").is_some());
        match self.code {
            200..300 => serde_json::from_str(&self.body).context("its response has an unexpected format"),
            code if code == 501 || is_health_check() => {
                bail!("it does not know this call: it runs Patroni, or an older version")
            }
            _ => bail!("it answered {self}"),
        }
    }

    /// Returns what the user can do if the member denied access; otherwise an empty text. It is
    /// added to the error message.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match (self.code, self.body.trim()) {
            (401, _) | (403, "this user has read-only access: its role is read") => {
                "; give ctl.authentication of the members in the configuration file, or --user NAME"
            }
            (403, "client certificate required") => {
                "; give ctl.certfile and ctl.keyfile in the configuration file"
            }
            (403, "Access is denied") => "; run this on a host listed in the members' restapi.allowlist",
            _ => "",
        }
    }
}

/// Formats a refusal with its solution: `401: not authenticated; …`.
impl std::fmt::Display for MemberResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}{}", self.code, self.body.trim(), self.advice())
    }
}

/// Why there was no answer.
#[derive(Debug, thiserror::Error)]
pub enum RestError {
    /// The URL that the member published is invalid.
    #[error("{0:?} is not a URL such as http://10.0.0.1:8008/patroni")]
    Url(String),
    /// The request failed.
    #[error(transparent)]
    Ask(#[from] CallError),
    /// The request cannot be written as JSON.
    #[error(transparent)]
    Body(#[from] serde_json::Error),
}

/// A client for the members, with the login and certificates from the configuration.
#[derive(Clone)]
pub struct MemberClient(RestClient);

impl MemberClient {
    /// Returns the client below it.
    pub const fn client(&self) -> &RestClient {
        &self.0
    }

    /// Creates the client.
    ///
    /// # Errors
    /// [`TlsError`] with the file that cannot be used.
    pub fn new(settings: &ClientSettings) -> Result<Self, TlsError> {
        RestClient::new(settings).map(Self)
    }

    /// Takes the members' secret from the view, and notes which members run Patroni.
    pub fn set_members(&self, view: &ClusterView) {
        self.0.set_members(view);
    }

    /// Signs each protected call with the members' secret. Users who can read it in the store or on
    /// a member's host may control the cluster.
    pub fn set_secret(&self, secret: &Secret) {
        self.0.set_secret(secret);
    }

    /// Makes a call at the member with this `api_url`.
    ///
    /// # Errors
    /// [`RestError`] if there is no answer. A refusal is not an error.
    pub async fn send<Q: RequestType, A>(
        &self,
        api_url: &str,
        call: &RestCall<Q, A>,
        request: &Q,
        timeout: Duration,
    ) -> Result<MemberResponse, RestError> {
        let (method, endpoint) = (call.route.method.clone(), call.route.path.trim_start_matches('/'));
        self.ask(api_url, method, endpoint, request.to_json()?.as_ref(), timeout).await
    }

    /// Sends a request to `endpoint` of the member with this `api_url`.
    ///
    /// # Errors
    /// [`RestError`] if there is no answer. A refusal is not an error.
    pub async fn ask(
        &self,
        api_url: &str,
        method: Method,
        endpoint: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<MemberResponse, RestError> {
        url::authority(api_url).ok_or_else(|| RestError::Url(api_url.to_owned()))?;
        let url = url::call_url(api_url, endpoint);
        let answer = self.0.ask(method.as_str(), &url, body, timeout).await?;
        Ok(MemberResponse { code: answer.code, body: answer.text() })
    }
}
