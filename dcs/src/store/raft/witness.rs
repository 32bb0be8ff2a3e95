//! Lets a witness vote and carry the log, but neither read nor write the records
//! (docs/src/design.md#embedded-store).
//!
//! A witness must be able to lead: after a failure, it may be the only one with the last entries. So the members seal
//! each value that they send to it, and accept from it only values that one of them has sealed.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::Moment;
use crate::store::Write;
use crate::store::raft::command::{RaftAction, RaftCommand};
use crate::store::raft::frame::{ControlMessage, Frame};
use crate::store::raft::node::{RaftNode, RaftNodeError};
use crate::store::raft::secret::ClusterKey;
use crate::store::raft::security::Security;
use crate::store::raft::state_machine::{StateMachine, value_size};

/// A sealed value is `sealed:SIZE:BASE64`, with the nonce before the ciphertext.
const SEALED: &str = "sealed:";
/// The ends of the keys that transactions compare by value. They hold only a member's name or the system identifier.
const UNSEALED: [&str; 3] = ["/leader", "/initialize", "/matriarch/bootstrap"];

/// Replaces the value of a key. `None` if it cannot.
type Convert<'a> = &'a dyn Fn(&str, &str) -> Option<String>;

/// Returns the size of the value that was sealed. `None` if this value is not sealed.
pub(super) fn original_size(value: &str) -> Option<u64> {
    value.strip_prefix(SEALED)?.split_once(':')?.0.parse().ok()
}

/// Seals the values in a frame for a witness. `None` if the system provides no random numbers.
pub(super) fn seal(mut frame: Frame, security: &Security) -> Option<Frame> {
    let cipher = cipher(security.keys_of_members().first()?)?;
    let convert = |key: &str, value: &str| seal_value(&cipher, key, value);
    match &mut frame {
        Frame::Raft(message) => convert_message(message, &convert, None)?,
        Frame::Control(ControlMessage::Propose(command)) => convert_command(command, &convert)?,
        Frame::Control(_) | Frame::Ping => {}
    }
    Some(frame)
}

impl RaftNode {
    /// Opens the values in a message of a witness, and processes it. Drops it if a value was not sealed by a member.
    pub(super) fn handle_message_of_witness(&mut self, mut message: Message) -> Result<(), RaftNodeError> {
        let ciphers: Vec<LessSafeKey> =
            self.transport.security().keys_of_members().iter().filter_map(cipher).collect();
        let convert =
            |key: &str, value: &str| ciphers.iter().find_map(|cipher| open_value(cipher, key, value));
        if convert_message(&mut message, &convert, Some(&self.machine)).is_some() {
            return self.handle_message(message);
        }
        let text = "a witness has sent records that were not sealed with the current raft.password: they are ignored";
        if let Some(line) = self.membership.log_limit.line_to_log(text, Moment::now()) {
            tracing::warn!("{line}");
        }
        Ok(())
    }

    /// Lets a witness pass the leadership to a member that has all entries, if another one lacks some. That member
    /// cannot open values that were sealed before a change of the password.
    pub(super) fn hand_over_if_witness(&mut self, now: Moment) {
        if !self.transport.security().only_votes() {
            return;
        }
        let raft = &self.raw.raft;
        let has = |id: &u64, index| raft.prs().get(*id).is_some_and(|peer| peer.matched >= index);
        let active = || self.machine.members.keys().copied().filter(|id| self.is_active(*id, now));
        if active().all(|id| has(&id, raft.raft_log.committed)) {
            return;
        }
        let members =
            active().filter(|id| self.conf.voters.contains(id) && self.machine.names.contains_key(id));
        let able = members.filter(|id| has(id, raft.raft_log.last_index())).collect();
        self.transfer_leader_to(able);
    }
}

/// Converts all values in a message. A record of a snapshot that `own` has in the same revision gets the value from
/// there.
fn convert_message(message: &mut Message, convert: Convert<'_>, own: Option<&StateMachine>) -> Option<()> {
    match message.get_msg_type() {
        MessageType::MsgAppend => {
            message.entries.iter_mut().try_for_each(|entry| convert_entry(entry, convert))
        }
        MessageType::MsgSnapshot => {
            let snapshot = message.snapshot.as_mut()?;
            let mut machine = StateMachine::decode(&snapshot.data)?;
            for record in machine.records_mut() {
                match own.and_then(|own| own.record(&record.key)) {
                    Some(known) if known.modified == record.modified => record.value.clone_from(&known.value),
                    _ => convert_value(&record.key, &mut record.value, convert)?,
                }
            }
            // The members find a record by the key under which it is filed.
            machine.is_consistent().then(|| snapshot.data = machine.encode())
        }
        _ => Some(()),
    }
}

fn convert_entry(entry: &mut Entry, convert: Convert<'_>) -> Option<()> {
    let bytes = match EntryType::from_i32(entry.entry_type)? {
        EntryType::EntryNormal => &mut entry.data,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => &mut entry.context,
    };
    if !bytes.is_empty() {
        let mut command = serde_json::from_slice(bytes).ok()?;
        convert_command(&mut command, convert)?;
        *bytes = serde_json::to_vec(&command).ok()?;
    }
    Some(())
}

fn convert_command(command: &mut RaftCommand, convert: Convert<'_>) -> Option<()> {
    let RaftAction::Commit(txn) = &mut command.what else { return Some(()) };
    for write in &mut txn.then {
        if let Write::Put { key, value, .. } = write {
            convert_value(key, value, convert)?;
        }
    }
    Some(())
}

fn convert_value(key: &str, value: &mut String, convert: Convert<'_>) -> Option<()> {
    if !is_unsealed(key) {
        *value = convert(key, value)?;
    }
    Some(())
}

/// True for the keys in [`UNSEALED`], but not for the records of a member that has such a name.
fn is_unsealed(key: &str) -> bool {
    let of_members = ["/members", "/matriarch/keys", "/matriarch/audit", "/matriarch/removed"];
    let mut parents = UNSEALED.iter().filter_map(|end| key.strip_suffix(end));
    parents.any(|parent| !of_members.iter().any(|folder| parent.ends_with(folder)))
}

/// Derives the key for values, which differs from that of the handshake.
fn cipher(key: &ClusterKey) -> Option<LessSafeKey> {
    let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), b"values for a witness");
    UnboundKey::new(&CHACHA20_POLY1305, derived.as_ref()).ok().map(LessSafeKey::new)
}

/// The key is authenticated too, so a value cannot be moved to another one.
fn seal_value(cipher: &LessSafeKey, key: &str, value: &str) -> Option<String> {
    let (mut nonce, mut bytes) = ([0; NONCE_LEN], value.as_bytes().to_vec());
    SystemRandom::new().fill(&mut nonce).ok()?;
    cipher.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(key), &mut bytes).ok()?;
    Some(format!(
        "{SEALED}{}:{}",
        value_size(value),
        STANDARD_NO_PAD.encode([&nonce, bytes.as_slice()].concat())
    ))
}

fn open_value(cipher: &LessSafeKey, key: &str, sealed: &str) -> Option<String> {
    let mut bytes = STANDARD_NO_PAD.decode(sealed.strip_prefix(SEALED)?.split_once(':')?.1).ok()?;
    let (nonce, bytes) = bytes.split_at_mut_checked(NONCE_LEN)?;
    let value =
        cipher.open_in_place(Nonce::try_assume_unique_for_key(nonce).ok()?, Aad::from(key), bytes).ok()?;
    String::from_utf8(value.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use matriarch_config::Secret;

    use super::*;

    #[test]
    fn a_value_opens_only_for_its_key_and_its_password() {
        let of = |password: &str| cipher(&ClusterKey::of(&Secret::new(password.to_owned()), "main")).unwrap();
        let (key, value) = ("/service/main/config", r#"{"ttl": 30}"#);
        let sealed = seal_value(&of("members"), key, value).unwrap();
        assert_eq!(value_size(&sealed), value_size(value));
        assert_eq!(open_value(&of("members"), key, &sealed).as_deref(), Some(value));
        assert_eq!(open_value(&of("members"), "/service/main/status", &sealed), None);
        assert_eq!(open_value(&of("witness"), key, &sealed), None);
        assert_eq!(open_value(&of("members"), key, value), None);
        assert!(is_unsealed("/service/main/leader") && !is_unsealed("/service/main/members/leader"));
    }
}
