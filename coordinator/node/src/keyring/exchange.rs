//! Passes the keyring from one member to another. Each side proves its own key, so this needs neither a password nor a
//! certificate: the caller may have missed a change of both (docs/src/design.md#secrets).
//!
//! ```text
//! GET /matriarch/keyring?request=…   Noise IK: e, es, s, ss, the lowest revision that the caller wants
//! its answer                         e, ee, se, the keyring and the passwords
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_api::command::CommandReply;
use matriarch_api::get::KEYRING;
use matriarch_api::tls::VerifyServer;
use matriarch_config::{Keyring, NodeConfig, NodeName};
use matriarch_dcs::PublishedKey;
use matriarch_member::settings::source::ConfigSource;
use matriarch_member::settings::{self};
use matriarch_postgres::{Paths, run_blocking};
use serde::{Deserialize, Serialize};
use snow::resolvers::{DefaultResolver, FallbackResolver, RingResolver};
use snow::{Builder, HandshakeState};

use super::files;
use super::member_keys::{KeyPair, MemberKeys};

/// Time limit for the answer of a member.
pub const TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two questions of a member that does not reach the store.
pub const CATCH_UP_INTERVAL: Duration = Duration::from_secs(3);
const NOISE_PROTOCOL: &str = "Noise_IK_25519_ChaChaPoly_SHA256";
/// Maximum length of a Noise message, in bytes.
const MESSAGE_LEN: usize = 65_535;
/// The length of a request: two keys and a revision, the last two with a tag of 16 bytes.
const REQUEST_LEN: usize = 32 + 48 + 24;

/// What a member sends.
#[derive(Serialize, Deserialize)]
pub struct SentKeyring {
    /// Its keyring.
    pub keyring: Keyring,
    /// The passwords that the sender uses, by their section. The keyring has only those of the last change.
    passwords: BTreeMap<String, String>,
    /// The keys that the sender accepts.
    members: BTreeMap<NodeName, PublishedKey>,
}

impl SentKeyring {
    /// Saves the keyring. A node that has missed the beginning of its change may have missed others before, so it takes
    /// the passwords of the sender. Blocking.
    pub fn save(&self, node: &NodeConfig) -> anyhow::Result<()> {
        let keyring = &self.keyring;
        if keyring.change != node.keyring.saved.change && keyring.revision > keyring.change {
            let mut changed = self.passwords.clone();
            changed.retain(|section, _| keyring.changed_sections.contains(section));
            files::write_passwords(node, &changed)?;
        }
        files::save(node, keyring)
    }
}

/// Uses ring for everything except X25519, which snow has only from curve25519-dalek.
pub(super) fn builder<'a>() -> Result<Builder<'a>, snow::Error> {
    let resolver = FallbackResolver::new(Box::new(RingResolver), Box::new(DefaultResolver));
    Ok(Builder::with_resolver(NOISE_PROTOCOL.parse()?, Box::new(resolver)))
}

fn write(noise: &mut HandshakeState, payload: &[u8]) -> anyhow::Result<String> {
    let mut message = vec![0; MESSAGE_LEN];
    let length = noise.write_message(payload, &mut message)?;
    message.truncate(length);
    Ok(BASE64.encode(message))
}

fn read(noise: &mut HandshakeState, message: &[u8]) -> Option<Vec<u8>> {
    let mut payload = vec![0; message.len()];
    let length = noise.read_message(message, &mut payload).ok()?;
    payload.truncate(length);
    Some(payload)
}

/// Begins the handshake with the owner of `peer`. Returns the request.
fn begin(own: &KeyPair, peer: &str, scope: &str, revision: u64) -> anyhow::Result<(HandshakeState, String)> {
    let (own, peer) = (BASE64.decode(&own.private)?, BASE64.decode(peer)?);
    ensure!(own.len() == 32 && peer.len() == 32, "a key is damaged");
    let builder = builder()?.prologue(scope.as_bytes())?.local_private_key(&own)?.remote_public_key(&peer)?;
    let mut noise = builder.build_initiator()?;
    let request = write(&mut noise, &revision.to_be_bytes())?;
    Ok((noise, request))
}

/// Returns the member that has made this request, and the revision that it wants. `None` for anyone else.
fn accept<'a>(
    keys: &'a MemberKeys,
    scope: &str,
    request: &str,
) -> Option<(HandshakeState, &'a NodeName, u64)> {
    let request = BASE64.decode(request).ok().filter(|bytes| bytes.len() == REQUEST_LEN)?;
    let (noise, payload) = keys.own.iter().find_map(|own| {
        let own = BASE64.decode(&own.private).ok().filter(|key| key.len() == 32)?;
        let builder = builder().ok()?.prologue(scope.as_bytes()).ok()?.local_private_key(&own).ok()?;
        let mut noise = builder.build_responder().ok()?;
        read(&mut noise, &request).map(|payload| (noise, payload))
    })?;
    let caller = BASE64.encode(noise.get_remote_static()?);
    let (name, _) = keys.members.iter().find(|(_, member)| member.key == caller)?;
    Some((noise, name, u64::from_be_bytes(payload.try_into().ok()?)))
}

/// `GET /matriarch/keyring`, from the address `from`.
pub async fn answer(
    source: ConfigSource,
    (paths, scope): (Paths, String),
    request: String,
    from: String,
) -> CommandReply {
    let answer = move || {
        let keys = MemberKeys::read(&paths)?;
        let Some((mut noise, name, revision)) = accept(&keys, &scope, &request) else {
            return Ok(CommandReply::text(403, "the request has no key of a member"));
        };
        // The caller is a member, but this answer is not sealed.
        let node =
            source.load().ok().context("its configuration has an error: run matriarch check there")?.node;
        let (keyring, mut sent) = (node.keyring.saved, None);
        if keyring.revision >= revision {
            tracing::info!("{name} at {from} fetches revision {} of the keyring", keyring.revision);
            let own = node.keyring.passwords.into_iter();
            let passwords = own.map(|(section, own)| (section, own.value.reveal().to_owned())).collect();
            sent = Some(SentKeyring { keyring, passwords, members: keys.members.clone() });
        }
        anyhow::Ok(CommandReply::text(200, write(&mut noise, &serde_json::to_vec(&sent)?)?))
    };
    let reply = run_blocking(move || Ok(answer())).await.unwrap_or_else(|error| Err(error.into()));
    reply.unwrap_or_else(|error| CommandReply::text(503, error.to_string()))
}

/// Fetches the keyring of a member. `None` if its revision is lower than this one.
pub async fn fetch(
    node: &NodeConfig,
    member: &PublishedKey,
    revision: u64,
) -> anyhow::Result<Option<SentKeyring>> {
    let paths = settings::paths(node);
    let keys = run_blocking(move || Ok(MemberKeys::read(&paths))).await??;
    // This node may not know the member's authority yet. The handshake proves who has answered.
    let mut settings = ClientSettings::for_peers(&node.ctl).without_login();
    settings.tls.verify = VerifyServer::Nothing;
    let client = RestClient::new(&settings)?;
    let url = matriarch_dcs::url::call_url(&member.api_url, KEYRING.route.path.trim_start_matches('/'));
    // The newest key may not be published yet.
    for own in keys.own.iter().take(2) {
        let (mut noise, request) = begin(own, &member.key, &node.scope, revision)?;
        let answer = client.ask("GET", &format!("{url}?request={request}"), None, TIMEOUT).await?;
        if answer.code == 403 {
            continue;
        }
        ensure!(answer.code == 200, "it answered {}: {}", answer.code, answer.text().escape_debug());
        let payload = BASE64.decode(&answer.body).ok().and_then(|message| read(&mut noise, &message));
        return Ok(serde_json::from_slice(&payload.context("another program answers at its address")?)?);
    }
    bail!(
        "it does not accept the key of this member: if this member was removed, run matriarchctl member add"
    )
}

/// Takes a newer keyring from any member that has one. For a node that does not reach the store, whose password may
/// have changed. Returns true if the configuration must be loaded again.
///
/// # Errors
/// If a file cannot be read or written. A member that does not answer is no error.
pub async fn catch_up(node: &NodeConfig) -> anyhow::Result<bool> {
    let paths = settings::paths(node);
    let known = paths.clone();
    let mut keys = run_blocking(move || Ok(MemberKeys::read(&known))).await??;
    for (name, member) in keys.members.clone().iter().filter(|(name, _)| **name != node.name) {
        let sent = match fetch(node, member, node.keyring.saved.revision.saturating_add(1)).await {
            Ok(Some(sent)) => sent,
            Ok(None) => continue,
            Err(error) => {
                tracing::debug!("the keyring of {name} cannot be fetched: {error:#}");
                continue;
            }
        };
        tracing::warn!(
            "this node missed a change, and is fetching revision {} of the keyring from {name}",
            sent.keyring.revision
        );
        let node = node.clone();
        let mut save = move || {
            // First the keys, because this node must not pass new passwords on to a member that was removed meanwhile.
            keys.members.clone_from(&sent.members);
            keys.save(&paths)?;
            sent.save(&node)
        };
        return run_blocking(move || Ok(save())).await?.map(|()| true);
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listed_key_opens_the_keyring() {
        let [member, removed, earlier, newest] = [(); 4].map(|()| KeyPair::generate().unwrap());
        let (name, known) = (NodeName::new("n2").unwrap(), earlier.public.clone());
        let mut keys = MemberKeys::default();
        keys.own = vec![newest, earlier];
        keys.members
            .insert(name.clone(), PublishedKey { key: member.public.clone(), api_url: String::new() });

        let (mut asking, request) = begin(&member, &known, "demo", 7).unwrap();
        let (mut answering, caller, revision) = accept(&keys, "demo", &request).unwrap();
        assert_eq!((caller, revision), (&name, 7));
        let answer = BASE64.decode(write(&mut answering, b"passwords").unwrap()).unwrap();
        let (mut later, _) = begin(&member, &known, "demo", 7).unwrap();
        assert_eq!(read(&mut later, &answer), None, "a recorded answer fits no other request");
        assert_eq!(read(&mut asking, &answer).as_deref(), Some(b"passwords".as_slice()));

        assert!(accept(&keys, "another", &request).is_none());
        assert!(accept(&keys, "demo", &begin(&removed, &known, "demo", 0).unwrap().1).is_none());
        assert!(accept(&keys, "demo", &begin(&member, &removed.public, "demo", 0).unwrap().1).is_none());
        assert!(accept(&keys, "demo", "").is_none());
    }
}
