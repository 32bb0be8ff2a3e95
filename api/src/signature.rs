//! Signs calls and their answers with the secret of the members, so that the secret never crosses the network.
//!
//! ```text
//! GET /matriarch/challenge   the receiver answers with a text that only it accepts, and only for a short time
//! the call                   matriarch-signature: CHALLENGE NONCE SHA256(body) HMAC(those, receiver, method, path)
//! its answer                 matriarch-signature: HMAC(header of the call, status, headers for failsafe mode, body)
//! ```
//!
//! The receiver accepts each signature once. Only its own monotonic clock counts, so a wrong wall clock does no harm.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::HOST;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use matriarch_config::Secret;
use matriarch_dcs::Moment;
use ring::{digest, hmac};

use crate::identity::{self, is_equal};

/// The header with the signature of a call or of an answer.
pub(crate) const SIGNATURE: &str = "matriarch-signature";
/// The header of the answer to `GET /matriarch/challenge`.
pub(crate) const CHALLENGE: &str = "matriarch-challenge";
/// How long a challenge is valid.
const VALID_TIME: Duration = Duration::from_secs(30);

/// Returns the header of a call. `None` if the challenge is malformed, or the system provides no random numbers.
pub(crate) fn sign_call(secret: &Secret, challenge: &str, head: &Parts, body: &[u8]) -> Option<HeaderValue> {
    let start = format!("{challenge} {:032x} {}", identity::random()?, body_digest(body));
    HeaderValue::try_from(format!("{start} {}", call_mac(secret, &start, head))).ok()
}

/// Returns the header of the answer to the call with the header `call`.
pub(crate) fn sign_answer(
    secret: &Secret,
    call: &HeaderValue,
    code: u16,
    headers: &HeaderMap,
    body: &[u8],
) -> String {
    let [promise, lsn] = [crate::PROMISE, "lsn"].map(|name| header(headers, name));
    mac(secret, &[b"answer", call.as_bytes(), &code.to_be_bytes(), promise, lsn, body])
}

/// Returns true if the header of a call was made for this body.
pub(crate) fn is_of_body(call: &HeaderValue, body: &[u8]) -> bool {
    call.to_str().is_ok_and(|text| text.split(' ').nth(2) == Some(&body_digest(body)))
}

fn call_mac(secret: &Secret, start: &str, head: &Parts) -> String {
    let path = head.uri.path_and_query().map_or("", |path| path.as_str());
    let (receiver, method) = (header(&head.headers, HOST.as_str()), head.method.as_str());
    mac(secret, &[b"call", start.as_bytes(), receiver, method.as_bytes(), path.as_bytes()])
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a [u8] {
    headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default()
}

fn body_digest(body: &[u8]) -> String {
    STANDARD.encode(digest::digest(&digest::SHA256, body))
}

fn mac(secret: &Secret, parts: &[&[u8]]) -> String {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret.reveal().as_bytes()));
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    STANDARD.encode(context.sign())
}

/// The receiver's side: it gives challenges and checks signatures. A challenge needs no memory, so strangers can ask
/// for any number.
pub(crate) struct SignatureChecker {
    /// Differs for each start of a server. `None` if the system provides no random numbers: no signature is then valid.
    server: Option<u128>,
    /// The signatures that were accepted, with the time of their challenge.
    used: Mutex<BTreeMap<String, Moment>>,
}

impl SignatureChecker {
    pub(crate) fn new() -> Self {
        Self { server: identity::random(), used: Mutex::default() }
    }

    pub(crate) fn challenge(&self, now: Moment) -> String {
        format!("{:x}-{}", self.server.unwrap_or_default(), now.0)
    }

    /// Returns true if the call is signed with `secret` for this server, and is neither old nor a repetition. The
    /// caller must also check the body, with [`is_of_body`].
    pub(crate) fn accepts(&self, secret: &Secret, head: &Parts, now: Moment) -> bool {
        let signed = || {
            let (start, given) = head.headers.get(SIGNATURE)?.to_str().ok()?.rsplit_once(' ')?;
            let (server, time) = start.split(' ').next()?.split_once('-')?;
            let issued = Moment(time.parse().ok()?);
            let is_fresh = u128::from_str_radix(server, 16).ok()? == self.server?
                && issued <= now
                && now.since(issued) < VALID_TIME;
            (is_fresh && is_equal(given.as_bytes(), call_mac(secret, start, head).as_bytes()))
                .then_some((given, issued))
        };
        let Some((given, issued)) = signed() else { return false };
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.retain(|_, issued| now.since(*issued) < VALID_TIME);
        used.insert(given.to_owned(), issued).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_fits_one_call_to_one_server_once() {
        let (secret, checker, now) = (Secret::new("s".to_owned()), SignatureChecker::new(), Moment::now());
        let call = |method: &str, path: &str, host: &str| {
            http::Request::builder()
                .method(method)
                .uri(path)
                .header(HOST, host)
                .body(())
                .unwrap()
                .into_parts()
                .0
        };
        let mut signed = call("POST", "/failsafe", "a:1");
        let signature = sign_call(&secret, &checker.challenge(now), &signed, b"{}").unwrap();
        for mut other in [
            call("PATCH", "/failsafe", "a:1"),
            call("POST", "/config", "a:1"),
            call("POST", "/failsafe", "b:1"),
        ] {
            other.headers.insert(SIGNATURE, signature.clone());
            assert!(!checker.accepts(&secret, &other, now));
        }
        signed.headers.insert(SIGNATURE, signature.clone());
        assert!(is_of_body(&signature, b"{}") && !is_of_body(&signature, b"{ }"));
        assert!(!checker.accepts(&Secret::new("t".to_owned()), &signed, now));
        assert!(!SignatureChecker::new().accepts(&secret, &signed, now));
        assert!(!checker.accepts(&secret, &signed, now + VALID_TIME));
        assert!(checker.accepts(&secret, &signed, now));
        assert!(!checker.accepts(&secret, &signed, now));
    }
}
