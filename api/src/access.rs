//! Decides who may make protected REST calls. Checks the allowlist, then the client certificate,
//! then the password or the members' signature. Reading the same data as in Patroni needs no login.

use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use matriarch_config::{RestUser, UserRight, VerifyClient};
use matriarch_dcs::{ClusterView, Moment};

use crate::identity::{self, CallerIdentity, is_equal};
use crate::password_queue::PasswordQueue;
use crate::routes::AllowedCallers;
use crate::server::{PlainHttp, ServerSettings};
use crate::state::Caller;

/// Timeout for resolving host names.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a call was refused, with Patroni's status codes and texts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenied {
    /// 403: the client's address is not in the allowlist.
    #[error("Access is denied")]
    Address,
    /// 403: the client sent no certificate.
    #[error("client certificate required")]
    Certificate,
    /// 401: the client sent no password.
    #[error("no auth header received")]
    NoPassword,
    /// 401: the password is wrong.
    #[error("not authenticated")]
    WrongPassword,
    /// 403: no login is configured, and the client did not sign with the members' secret.
    #[error(
        "this call needs a login, and none is configured: set restapi.authentication on every member, or run \
         matriarchctl on the host of a member"
    )]
    NoLogin,
    /// 403: users are configured, and the certificate belongs to none of them.
    #[error("this certificate does not belong to any user in matriarch.users")]
    UnknownCertificate,
    /// 403: the browser sent the call for a page of another site.
    #[error("cross-site requests are not allowed")]
    OtherSite,
    /// 429: too many passwords wait to be checked.
    #[error("too many logins are being checked; try again")]
    Busy,
    /// 429: the client sent too many wrong passwords.
    #[error("too many wrong passwords came from this address; try again in a minute")]
    Guessing,
    /// 403: the user may only read.
    #[error("this user has read-only access: its role is read")]
    MayOnlyLook,
    /// 403: the call is not signed by a member.
    #[error("only members of the cluster can make this call")]
    OnlyMembers,
    /// 403: another host sent a password without TLS, although the cluster uses TLS.
    #[error("this cluster uses TLS, and this password was sent in clear text: use https://")]
    ClearText,
}

/// A range of addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct IpNetwork {
    address: IpAddr,
    bits: u32,
}

impl IpNetwork {
    fn read(text: &str) -> Option<Self> {
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => {
                let address = address.parse::<IpAddr>().ok()?;
                (address, bits.parse().ok().or_else(|| netmask_bits(bits).filter(|_| address.is_ipv4()))?)
            }
            None => return text.parse::<IpAddr>().ok().map(Self::host),
        };
        let widest = if address.is_ipv4() { 32 } else { 128 };
        (bits <= widest).then_some(Self { address, bits })
    }

    fn host(address: IpAddr) -> Self {
        Self { address, bits: if address.is_ipv4() { 32 } else { 128 } }
    }

    fn contains(self, other: IpAddr) -> bool {
        match (self.address, other) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                let mask = u32::MAX.checked_shl(32 - self.bits).unwrap_or(0);
                own.to_bits() & mask == other.to_bits() & mask
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => {
                let mask = u128::MAX.checked_shl(128 - self.bits).unwrap_or(0);
                own.to_bits() & mask == other.to_bits() & mask
            }
            _ => false,
        }
    }
}

/// Reads a netmask such as `255.255.255.0`, or its inverse as in router configurations:
/// `0.0.0.255`. Returns its number of bits.
fn netmask_bits(mask: &str) -> Option<u32> {
    let mask = mask.parse::<Ipv4Addr>().ok()?.to_bits();
    let is_contiguous = |mask: &u32| mask.leading_ones() + mask.trailing_zeros() == u32::BITS;
    [mask, !mask].iter().find(|mask| is_contiguous(mask)).map(|mask| mask.leading_ones())
}

/// The credentials of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallCredentials<'a> {
    /// The `Authorization` header.
    pub(crate) authorization: Option<&'a [u8]>,
    /// True if it is signed with the secret of the members.
    pub(crate) is_signed: bool,
}

/// A client that may make the call.
pub(crate) struct AllowedCaller {
    /// The client's identity.
    pub(crate) identity: CallerIdentity,
    /// How the client authenticated, for the log.
    pub(crate) how: &'static str,
}

/// The access rules.
#[derive(Debug, Clone)]
pub(crate) struct AccessRules {
    allowed: Vec<IpNetwork>,
    include_members: bool,
    needs_certificate: bool,
    /// A password from another host is refused without TLS.
    needs_tls: bool,
    /// The expected text after `Basic ` in the `Authorization` header.
    password: Option<String>,
    /// If neither a password nor a certificate is configured, everyone may make protected calls.
    without_login: bool,
    users: Arc<[RestUser]>,
    passwords: PasswordQueue,
}

impl AccessRules {
    /// Creates the rules. Host names are resolved now and at every reload.
    pub(crate) fn new(settings: &ServerSettings) -> Self {
        let ServerSettings { allowlist, authentication, users, without_login, .. } = settings;
        let tls = settings.tls.as_ref();
        let mut allowed: Vec<IpNetwork> =
            allowlist.iter().filter_map(|entry| IpNetwork::read(entry)).collect();
        let names = allowlist.iter().filter(|entry| IpNetwork::read(entry).is_none());
        let lookups: Vec<_> = names.map(|name| (name, resolving(name.clone()))).collect();
        let end = Moment::now() + RESOLVE_TIMEOUT;
        for (entry, answer) in lookups {
            let found = answer.recv_timeout(Moment::now().until(end));
            match found.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())) {
                Ok(addresses) => allowed.extend(addresses),
                Err(error) => tracing::warn!(
                    "restapi.allowlist: {entry:?} is not an address or a network, and does not resolve ({error}); \
                     calls from it are refused until it does and the configuration is reloaded"
                ),
            }
        }
        // If no host name can be resolved, refuse all calls instead of allowing all.
        if allowed.is_empty() && !allowlist.is_empty() {
            allowed.push(IpNetwork::host(IpAddr::from([255, 255, 255, 255])));
        }
        let password = authentication
            .as_ref()
            .map(|(user, password)| STANDARD.encode(format!("{user}:{}", password.reveal())));
        Self {
            allowed,
            include_members: settings.allowlist_include_members,
            needs_certificate: tls.is_some_and(|tls| tls.verify_client != VerifyClient::None),
            needs_tls: settings.plain_http == PlainHttp::WithoutPasswords
                && (password.is_some() || !users.is_empty()),
            password,
            without_login: *without_login,
            users: users.as_slice().into(),
            passwords: PasswordQueue::default(),
        }
    }

    /// Checks a protected call and returns the client's identity. For calls between members, only a
    /// written allowlist limits the addresses. A member may use another address than in its record,
    /// for example behind NAT.
    pub(crate) async fn check(
        &self,
        callers: AllowedCallers,
        caller: Caller,
        credentials: CallCredentials<'_>,
        view: Option<&ClusterView>,
    ) -> Result<AllowedCaller, AccessDenied> {
        let address = caller.address.to_canonical();
        let restricted = !self.allowed.is_empty() || (self.include_members && !callers.is_for_members());
        let listed = self.allowed.iter().any(|network| network.contains(address));
        if restricted && !listed && !(self.include_members && is_member(address, view).await) {
            return Err(AccessDenied::Address);
        }
        if self.needs_certificate && caller.certificate.is_none() {
            return Err(AccessDenied::Certificate);
        }
        let shared = |how| Ok(AllowedCaller { identity: CallerIdentity::anonymous(), how });
        if credentials.is_signed && callers.is_for_members() {
            return shared("with the secret of the members");
        }
        if self.needs_tls
            && credentials.authorization.is_some()
            && !caller.is_encrypted
            && !address.is_loopback()
        {
            return Err(AccessDenied::ClearText);
        }
        let given =
            credentials.authorization.map(|header| header.strip_prefix(b"Basic ").unwrap_or_default());
        if self.password.as_ref().zip(given).is_some_and(|(known, given)| is_equal(known.as_bytes(), given)) {
            return shared("with the login of restapi.authentication");
        }
        // A known user name is checked only with that user's password, even if other credentials
        // are valid.
        let login = credentials.authorization.and_then(identity::basic);
        let named = login.as_ref().and_then(|(name, _)| self.users.iter().find(|user| user.name == *name));
        let has_certificate =
            |user: &&RestUser| caller.certificate.is_some() && user.certificate == caller.certificate;
        let user = match (&login, named) {
            (Some((_, password)), Some(user)) => {
                if !self.passwords.check_password(password, user.password.as_ref(), address).await? {
                    return Err(AccessDenied::WrongPassword);
                }
                Some(user)
            }
            _ => self.users.iter().find(has_certificate),
        };
        if let Some(user) = user {
            return Ok(AllowedCaller {
                identity: CallerIdentity::of(user),
                how: "as a user of matriarch.users",
            });
        }
        if credentials.is_signed {
            return shared("with the secret of the members");
        }
        let runs_patroni = view.is_some_and(|view| view.patroni_members().next().is_some());
        let is_open = self.password.is_none() && (runs_patroni || self.without_login);
        if let Some((_, password)) = &login
            && !is_open
            && self.users.iter().any(|user| user.password.is_some())
        {
            // Answer an unknown name like a wrong password, and after the same time. Otherwise the
            // answer would reveal valid names.
            self.passwords.check_password(password, None, address).await?;
            return Err(AccessDenied::WrongPassword);
        }
        match (&self.password, given) {
            (Some(_), None) => Err(AccessDenied::NoPassword),
            (Some(_), Some(_)) => Err(AccessDenied::WrongPassword),
            // Without users, each certificate of the authority counts as a login. Members that run
            // Patroni have nothing else.
            (None, _) if self.needs_certificate && (self.users.is_empty() || runs_patroni) => {
                shared("with a client certificate")
            }
            (None, _) if self.needs_certificate => Err(AccessDenied::UnknownCertificate),
            (None, _) if is_open => shared("without a login"),
            (None, _) => Err(AccessDenied::NoLogin),
        }
    }

    /// True if a configured user may approve requests.
    pub(crate) fn has_approvers(&self) -> bool {
        self.users.iter().any(|user| user.right == UserRight::Approve)
    }
}

/// Resolves a host name in another thread. The main loop waits for the answer at a reload, and a DNS
/// server that does not answer must not stop it.
fn resolving(name: String) -> std::sync::mpsc::Receiver<std::io::Result<Vec<IpNetwork>>> {
    let (answer, answered) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let found = (name.as_str(), 0).to_socket_addrs();
        // After the timeout, there is no receiver.
        let _ = answer.send(found.map(|all| all.map(|address| IpNetwork::host(address.ip())).collect()));
    });
    answered
}

/// Returns true if a member has published this address.
pub(crate) async fn is_member(caller: IpAddr, view: Option<&ClusterView>) -> bool {
    let Some(view) = view else { return false };
    for url in view.members.values().filter_map(|member| member.api_url.as_deref()) {
        let Some((host, port)) = matriarch_dcs::url::rest_address(url) else { continue };
        if let Ok(address) = host.parse::<IpAddr>() {
            if address.to_canonical() == caller {
                return true;
            }
            continue;
        }
        let resolved =
            tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((host.as_str(), port))).await;
        if let Ok(Ok(mut addresses)) = resolved
            && addresses.any(|address| address.ip().to_canonical() == caller)
        {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_contain_their_addresses() {
        let network = |text: &str| IpNetwork::read(text).unwrap();
        assert!(network("10.0.0.0/8").contains("10.9.8.7".parse().unwrap()));
        assert!(!network("10.0.0.0/8").contains("11.0.0.1".parse().unwrap()));
        assert!(network("10.1.2.3/0").contains("192.168.0.1".parse().unwrap()));
        assert!(network("fd00::/8").contains("fd12::1".parse().unwrap()));
        assert!(!network("::1").contains("::2".parse().unwrap()));
        assert!(network("10.0.0.0/255.255.0.0").contains("10.0.8.7".parse().unwrap()));
        for (text, bits) in
            [("255.255.255.0", 24), ("0.0.0.255", 24), ("0.0.0.0", 0), ("255.255.255.255", 32)]
        {
            assert_eq!(network(&format!("10.0.0.0/{text}")).bits, bits, "{text}");
        }
        assert_eq!(IpNetwork::read("10.0.0.0/255.0.255.0"), None);
        assert_eq!(IpNetwork::read("fd00::/255.0.0.0"), None);
        assert_eq!(IpNetwork::read("10.0.0.0/33"), None);
        assert_eq!(IpNetwork::read("a host"), None);
    }
}
