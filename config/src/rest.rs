//! The sections `restapi` and `ctl`: addresses and access rules of the REST API.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::Secret;
use crate::address::Address;
use crate::keyring;
use crate::read;
use crate::tree::YamlNode;
use crate::users::{self, RestUser};

/// A user and a password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// The user.
    pub username: String,
    /// The password.
    pub password: Secret,
}

/// Which requests need a client certificate (`restapi.verify_client`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum VerifyClient {
    /// None.
    #[default]
    None,
    /// Requests that change something.
    Optional,
    /// All.
    Required,
}

/// The content of the `Server` header (`restapi.server_tokens`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ServerTokens {
    /// As little as possible.
    Minimal,
    /// The product name.
    ProductOnly,
    /// Everything.
    #[default]
    Original,
}

/// A certificate of the cluster's own authority. The port then takes both HTTP and HTTPS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterCertificate {
    /// The file with the certificate and its key.
    pub file: PathBuf,
    /// True if members use HTTPS, and logins from other hosts need it.
    pub is_required: bool,
}

/// The REST API of this node (`restapi`).
#[derive(Debug, Clone, PartialEq)]
pub struct RestApiConfig {
    /// The listen address. The host may mean all addresses.
    pub listen: Address,
    /// The address for other members.
    pub connect_address: Address,
    /// The login for requests that change something, if one is configured.
    pub authentication: Option<Login>,
    /// The certificate (PEM). With it, the API uses HTTPS.
    pub certfile: Option<PathBuf>,
    /// The certificate from the keyring, if there is no `certfile`.
    pub cluster_certificate: Option<ClusterCertificate>,
    /// The certificate's key (PEM), if it is not in `certfile`.
    pub keyfile: Option<PathBuf>,
    /// The key's password.
    pub keyfile_password: Option<Secret>,
    /// The CA certificate for client certificates.
    pub cafile: Option<PathBuf>,
    /// Which requests need a client certificate.
    pub verify_client: VerifyClient,
    /// Addresses and networks that may send requests that change something. Empty: all.
    pub allowlist: Vec<String>,
    /// The members of the cluster may send such requests.
    pub allowlist_include_members: bool,
    /// Without a configured login, such requests need none (`matriarch.rest_without_login`).
    pub without_login: bool,
    /// Headers added to every answer.
    pub http_extra_headers: BTreeMap<String, String>,
    /// Headers added to every answer over HTTPS.
    pub https_extra_headers: BTreeMap<String, String>,
    /// The content of the `Server` header.
    pub server_tokens: ServerTokens,
    /// Users with their own login (`matriarch.users`).
    pub users: Vec<RestUser>,
}

impl RestApiConfig {
    /// `https` with a certificate, otherwise `http`.
    #[must_use]
    pub fn scheme(&self) -> &'static str {
        let is_required =
            self.cluster_certificate.as_ref().is_some_and(|certificate| certificate.is_required);
        if self.certfile.is_some() || is_required { "https" } else { "http" }
    }

    /// Returns true if requests that change something need a password or a certificate.
    #[must_use]
    pub fn has_login(&self) -> bool {
        self.authentication.is_some() || (self.certfile.is_some() && self.verify_client != VerifyClient::None)
    }

    /// The value that members publish as `api_url`.
    #[must_use]
    pub fn api_url(&self) -> String {
        format!("{}://{}/patroni", self.scheme(), self.connect_address)
    }

    pub(crate) fn from_tree(tree: &YamlNode, listen: Address, connect_address: Address) -> Self {
        let verify_client = match read::word(tree, "restapi.verify_client").as_deref() {
            Some("optional") => VerifyClient::Optional,
            Some("required") => VerifyClient::Required,
            _ => VerifyClient::None,
        };
        let server_tokens = match read::word(tree, "restapi.server_tokens").as_deref() {
            Some("minimal") => ServerTokens::Minimal,
            Some("productonly") => ServerTokens::ProductOnly,
            _ => ServerTokens::Original,
        };
        Self {
            listen,
            connect_address,
            authentication: login(tree, "restapi.authentication"),
            certfile: read::path(tree, "restapi.certfile"),
            cluster_certificate: None,
            keyfile: read::path(tree, "restapi.keyfile"),
            keyfile_password: read::secret(tree, "restapi.keyfile_password"),
            cafile: read::path(tree, "restapi.cafile"),
            verify_client,
            allowlist: read::names(tree, "restapi.allowlist"),
            allowlist_include_members: read::boolean(tree, "restapi.allowlist_include_members", false),
            without_login: read::boolean(tree, "matriarch.rest_without_login", false),
            http_extra_headers: read::texts(tree, "restapi.http_extra_headers"),
            https_extra_headers: read::texts(tree, "restapi.https_extra_headers"),
            server_tokens,
            users: users::users(tree),
        }
    }
}

/// Settings for REST requests of this node's programs (`ctl`).
#[derive(Debug, Clone, PartialEq, Default)]
pub struct CtlSection {
    /// Accept any certificate.
    pub insecure: bool,
    /// The CA certificate of the servers.
    pub cacert: Option<PathBuf>,
    /// True if that is the authority of this cluster, which signs only its members.
    pub has_own_authority: bool,
    /// Members verify each other's certificates: `ctl` has its own CA or client certificate.
    pub checks_members: bool,
    /// The client certificate.
    pub certfile: Option<PathBuf>,
    /// The key of the client certificate.
    pub keyfile: Option<PathBuf>,
    /// The password of that key.
    pub keyfile_password: Option<Secret>,
    /// The login for requests that change something. The default is `restapi.authentication`.
    pub authentication: Option<Login>,
    /// True if that is the login of `restapi.authentication`.
    pub has_shared_login: bool,
}

impl CtlSection {
    /// Reads `ctl`. A missing CA and login are taken from `restapi`, as in Patroni. A client
    /// certificate is not.
    pub(crate) fn from_tree(tree: &YamlNode) -> Self {
        let named = read::path(tree, "ctl.cacert").or_else(|| keyring::root_file(tree));
        let (own, shared) = (login(tree, "ctl.authentication"), login(tree, "restapi.authentication"));
        Self {
            insecure: read::boolean(tree, "ctl.insecure", false),
            // `restapi.cafile` may be the CA of the clients only.
            checks_members: read::path(tree, "ctl.certfile").is_some()
                || (named.is_some() && !read::boolean(tree, "ctl.insecure", false)),
            has_own_authority: named.is_some() && named == keyring::root_file(tree),
            cacert: named.or_else(|| read::path(tree, "restapi.cafile")),
            certfile: read::path(tree, "ctl.certfile"),
            keyfile: read::path(tree, "ctl.keyfile"),
            keyfile_password: read::secret(tree, "ctl.keyfile_password"),
            has_shared_login: own.is_none() || own == shared,
            authentication: own.or(shared),
        }
    }
}

fn login(tree: &YamlNode, path: &str) -> Option<Login> {
    Some(Login {
        username: read::text(tree, &format!("{path}.username"))?,
        password: read::secret(tree, &format!("{path}.password"))?,
    })
}
