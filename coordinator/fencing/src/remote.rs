//! The messages between a standby and the fencer of the leader. Each is one UDP packet of a fixed
//! size, signed with HMAC-SHA256 (docs/src/protocol.md#what-stops-an-old-primary).

use std::time::Duration;

use matriarch_dcs::{Epoch, Moment, Revision};
use ring::hmac;
use ring::rand::{SystemRandom, generate};

/// Size of each packet, in bytes. An answer is as small as its request, so an attacker cannot use
/// the fencer to multiply traffic.
pub const PACKET: usize = SIGNED + 32;
/// Size of the signed part: the prefix and five numbers.
const SIGNED: usize = 48;
/// The first bytes of a request. They differ from those of an answer, so that two fencers never
/// answer each other.
const REQUEST: &[u8; 8] = b"fencer?1";
/// The first bytes of an answer.
const ANSWER: &[u8; 8] = b"fencer!1";

/// The key that signs the packets to and from the fencer of one member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FencerKey(pub [u8; 32]);

impl std::fmt::Debug for FencerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FencerKey(hidden)")
    }
}

impl FencerKey {
    /// Derives the key of a member from the secret of the members. So the fencer of one member
    /// cannot answer for another one.
    pub fn derive(secret: &str, member: &str) -> Self {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        let tag = hmac::sign(&secret, format!("matriarch-fencer of {member}").as_bytes());
        let mut key = [0; 32];
        key.copy_from_slice(tag.as_ref());
        Self(key)
    }

    fn sign(&self, prefix: &[u8; 8], numbers: [u64; 5]) -> Vec<u8> {
        let mut packet = prefix.to_vec();
        packet.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), &packet);
        packet.extend(tag.as_ref());
        packet
    }

    /// Returns the numbers of a packet, and whether it was signed with this key. `None` if it is no
    /// packet of this kind.
    fn open(&self, prefix: &[u8; 8], packet: &[u8]) -> Option<([u64; 5], bool)> {
        let (signed, tag) = packet.split_at_checked(SIGNED).filter(|_| packet.len() == PACKET)?;
        let (numbers, _) = signed.strip_prefix(prefix)?.as_chunks();
        let numbers: [[u8; 8]; 5] = numbers.try_into().ok()?;
        let is_signed = hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), signed, tag).is_ok();
        Some((numbers.map(u64::from_le_bytes), is_signed))
    }
}

/// The question of a standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FencerRequest {
    /// A number that the answer repeats.
    pub nonce: u64,
    /// The epoch of the leader key that the standby sees.
    pub epoch: Epoch,
    /// Set to have Postgres killed: the time from [`FencerVerdict::DaemonAbsent`]. A recorded request
    /// is so useless when the daemon is absent the next time.
    pub kill: Option<Moment>,
}

/// What the fencer answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FencerVerdict {
    /// The daemon runs, or is being replaced on purpose.
    DaemonPresent,
    /// The daemon is stopped or has ended. It has this time to come back.
    DaemonAwaited(Duration),
    /// The daemon did not come back in time. It has been absent since this time of the fencer's
    /// clock.
    DaemonAbsent(Moment),
    /// No process of Postgres is left. None will take writes while the leader key has this revision.
    Fenced(Revision),
    /// Refused: the fencer guards this other epoch.
    OtherEpoch(Epoch),
    /// Refused: the request was signed with another secret.
    WrongSecret,
}

impl FencerRequest {
    /// Encodes and signs the request.
    pub fn encode(&self, key: &FencerKey) -> Vec<u8> {
        let (kills, since) = (self.kill.is_some().into(), self.kill.unwrap_or_default().0);
        key.sign(REQUEST, [self.nonce, self.epoch.0.cast_unsigned(), kills, since, 0])
    }

    /// Returns the request in a packet, and whether it was signed with this key. `None` if the
    /// packet is not a request.
    pub fn decode(packet: &[u8], key: &FencerKey) -> Option<(Self, bool)> {
        let ([nonce, epoch, kills, since, _], is_signed) = key.open(REQUEST, packet)?;
        let kill = (kills == 1).then_some(Moment(since));
        Some((Self { nonce, epoch: Epoch(epoch.cast_signed()), kill }, is_signed))
    }

    /// Encodes and signs the answer to this request.
    pub fn answer(&self, verdict: FencerVerdict, key: &FencerKey) -> Vec<u8> {
        let (kind, value) = match verdict {
            FencerVerdict::DaemonPresent => (0, 0),
            FencerVerdict::DaemonAwaited(left) => (1, u64::try_from(left.as_nanos()).unwrap_or(u64::MAX)),
            FencerVerdict::DaemonAbsent(since) => (2, since.0),
            FencerVerdict::Fenced(revision) => (3, revision.0.cast_unsigned()),
            FencerVerdict::OtherEpoch(epoch) => (4, epoch.0.cast_unsigned()),
            FencerVerdict::WrongSecret => (5, 0),
        };
        key.sign(ANSWER, [self.nonce, self.epoch.0.cast_unsigned(), kind, value, 0])
    }
}

impl FencerVerdict {
    /// Returns the nonce and the verdict of an answer about `epoch`. An answer that was not signed
    /// with this key counts as [`FencerVerdict::WrongSecret`]. `None` if the packet is no such answer.
    pub fn decode(packet: &[u8], epoch: Epoch, key: &FencerKey) -> Option<(u64, Self)> {
        let ([nonce, asked, kind, value, _], is_signed) = key.open(ANSWER, packet)?;
        let verdict = match kind {
            _ if !is_signed => Self::WrongSecret,
            0 => Self::DaemonPresent,
            1 => Self::DaemonAwaited(Duration::from_nanos(value)),
            2 => Self::DaemonAbsent(Moment(value)),
            3 => Self::Fenced(Revision(value.cast_signed())),
            4 => Self::OtherEpoch(Epoch(value.cast_signed())),
            5 => Self::WrongSecret,
            _ => return None,
        };
        (asked.cast_signed() == epoch.0).then_some((nonce, verdict))
    }
}

/// Returns a random first nonce, to which billions can be added. `None` if the system has no random
/// numbers.
pub fn first_nonce() -> Option<u64> {
    generate(&SystemRandom::new()).ok().map(|random| u64::from_le_bytes(random.expose()) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASKED: FencerRequest = FencerRequest { nonce: 9, epoch: Epoch(7), kill: Some(Moment(5)) };

    #[test]
    fn requests_and_answers_are_read_as_they_were_written() {
        let key = FencerKey::derive("secret", "n1");
        for request in [ASKED, FencerRequest { kill: None, ..ASKED }] {
            assert_eq!(FencerRequest::decode(&request.encode(&key), &key), Some((request, true)));
        }
        for verdict in [
            FencerVerdict::DaemonPresent,
            FencerVerdict::DaemonAwaited(Duration::from_millis(300)),
            FencerVerdict::DaemonAbsent(Moment(4)),
            FencerVerdict::Fenced(Revision(8)),
            FencerVerdict::OtherEpoch(Epoch(12)),
        ] {
            let answer = ASKED.answer(verdict, &key);
            assert_eq!(FencerVerdict::decode(&answer, Epoch(7), &key), Some((9, verdict)));
            assert_eq!(FencerVerdict::decode(&answer, Epoch(8), &key), None, "about another epoch");
            assert_eq!(FencerRequest::decode(&answer, &key), None, "an answer is not a request");
        }
    }

    #[test]
    fn a_changed_or_foreign_answer_proves_nothing() {
        let key = FencerKey::derive("secret", "n1");
        let fenced = FencerVerdict::Fenced(Revision(8));
        let proves = |packet: &[u8]| {
            matches!(FencerVerdict::decode(packet, Epoch(7), &key), Some((_, FencerVerdict::Fenced(_))))
        };
        let answer = ASKED.answer(fenced, &key);
        assert!(proves(&answer));
        for at in 0..PACKET {
            let mut changed = answer.clone();
            changed[at] ^= 1;
            assert!(!proves(&changed) && !proves(&answer[..at]), "byte {at}");
        }
        for other in [FencerKey::derive("other", "n1"), FencerKey::derive("secret", "n2")] {
            assert!(!proves(&ASKED.answer(fenced, &other)));
        }
    }
}
