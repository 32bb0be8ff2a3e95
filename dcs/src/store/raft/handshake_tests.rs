//! Tests the handshake and the ciphers of the Raft store against a party that reads, changes or
//! repeats what is sent.

use matriarch_config::{Address, RaftConfig, Secret};
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use crate::store::raft::access_tests::settings;
use crate::store::raft::connection::LinkError;
use crate::store::raft::frame::{self, LONGEST};
use crate::store::raft::handshake::{self, Authenticated};
use crate::store::raft::secret::ClusterKey;
use crate::store::raft::security::Security;

const CLIENT: &[u8] = b"the greeting of the client";
const SERVER: &[u8] = b"the greeting of the server";
/// Length of a full Noise message, and of its content.
const MESSAGE: usize = 65_535;
const PAYLOAD: usize = MESSAGE - 16;

/// The end of a handshake on one side, and the bytes that this side has sent.
struct HandshakeSide {
    result: Result<Authenticated, LinkError>,
    sent: Vec<u8>,
}

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

/// Returns the settings with these passwords, the current one first.
fn security(passwords: &[&str]) -> Security {
    let address = Address { host: "127.0.0.1".to_owned(), port: 1 };
    let old_password = passwords.get(1).map(|text| Secret::new((*text).to_owned()));
    let config = settings(&address, "unused".into(), passwords.first().copied());
    Security::new(&RaftConfig { old_password, ..config }).unwrap()
}

/// Copies bytes, and returns them. Changes the byte at the position `change`.
async fn relay(
    mut from: impl AsyncReadExt + Unpin,
    mut to: impl AsyncWriteExt + Unpin,
    change: Option<usize>,
) -> Vec<u8> {
    let mut seen = Vec::new();
    while let Ok(byte) = from.read_u8().await {
        let _ = to.write_u8(byte ^ u8::from(change == Some(seen.len()))).await;
        seen.push(byte);
    }
    let _ = to.shutdown().await;
    seen
}

/// Runs a handshake, and returns the client's and the server's side. `change` has the position of
/// a byte of each side that is changed on its way.
fn handshake(client: &[&str], server: &[&str], change: [Option<usize>; 2]) -> [HandshakeSide; 2] {
    let (client, server) = (security(client), security(server));
    let ((mut at_client, near), (mut at_server, far)) = (duplex(LONGEST), duplex(LONGEST));
    let ((from_client, to_client), (from_server, to_server)) =
        (tokio::io::split(near), tokio::io::split(far));
    let (client, server, by_client, by_server) = run(async {
        tokio::join!(
            async move { handshake::as_client(&mut at_client, &client, CLIENT).await },
            async move { handshake::as_server(&mut at_server, &server, SERVER).await },
            relay(from_client, to_server, change[0]),
            relay(from_server, to_client, change[1]),
        )
    });
    [HandshakeSide { result: client, sent: by_client }, HandshakeSide { result: server, sent: by_server }]
}

fn connection() -> [Authenticated; 2] {
    handshake(&["new"], &["new"], [None; 2]).map(|side| side.result.unwrap())
}

/// Returns a stream that has received `bytes`, and its other end.
async fn receiving(bytes: &[u8]) -> (DuplexStream, DuplexStream) {
    let (stream, mut other) = duplex(LONGEST);
    other.write_all(bytes).await.unwrap();
    other.shutdown().await.unwrap();
    (stream, other)
}

fn frames(mut bytes: &[u8]) -> Vec<Vec<u8>> {
    std::iter::from_fn(|| run(frame::read(&mut bytes, LONGEST)).ok()).collect()
}

fn contains(bytes: &[u8], text: &[u8]) -> bool {
    bytes.windows(8).any(|part| text.windows(8).any(|word| word == part))
}

#[test]
fn the_newest_common_password_is_used() {
    let cases: [(&[&str], &[&str], &str); 6] = [
        (&["new", "old"], &["new", "old"], "new"),
        (&["new", "old"], &["old"], "old"),
        (&["new", "old"], &["new"], "new"),
        (&["old"], &["new", "old"], "old"),
        (&["new"], &["new", "old"], "new"),
        (&["other", "old"], &["new", "old"], "old"),
    ];
    for (client, server, common) in cases {
        let [mut client, mut server] = handshake(client, server, [None; 2]).map(|side| side.result.unwrap());
        let key = ClusterKey::of(&Secret::new(common.to_owned()), "batman");
        assert!(client.key == key && server.key == key, "{common}");
        assert_eq!((&*client.greeting, &*server.greeting), (SERVER, CLIENT));
        assert_eq!(server.read_cipher.decrypt(&client.write_cipher.encrypt(b"a").unwrap()).unwrap(), b"a");
        assert_eq!(client.read_cipher.decrypt(&server.write_cipher.encrypt(b"b").unwrap()).unwrap(), b"b");
    }
}

/// The server sends nothing that depends on its password before the client has proved it.
#[test]
fn a_client_with_a_wrong_password_gets_only_the_preamble_and_a_public_key() {
    let [client, server] = handshake(&["other", "old"], &["new"], [None; 2]);
    assert!(matches!((client.result, server.result), (Err(LinkError::Password), Err(LinkError::Password))));
    let [preamble, _public_key, refusal] = frames(&server.sent).try_into().unwrap();
    assert_eq!(preamble, br#"{"matriarch":3,"passwords":1,"scope":"batman"}"#);
    assert!(refusal.is_empty());
}

#[test]
fn greetings_and_frames_are_encrypted() {
    let [client, server] = handshake(&["new"], &["new"], [None; 2]);
    assert!(!contains(&client.sent, CLIENT) && !contains(&server.sent, SERVER));
    let text = b"the password of the replication role";
    assert!(!contains(&client.result.unwrap().write_cipher.encrypt(text).unwrap(), text));
}

#[test]
fn a_side_with_a_password_never_uses_the_key_of_an_open_store() {
    let [client, server] = handshake(&[], &["new"], [None; 2]);
    assert!(matches!((client.result, server.result), (Err(LinkError::Open), Err(LinkError::Sealed))));
    assert!(!security(&["new", "old"]).accepts_key(&ClusterKey::OPEN));
    assert!(handshake(&[], &[], [None; 2]).iter().all(|side| side.result.is_ok()));
}

#[test]
fn a_recorded_handshake_is_refused() {
    let [client, server] = handshake(&["new"], &["new"], [None; 2]);
    let security = security(&["new"]);
    run(async {
        let (mut stream, _other) = receiving(&client.sent).await;
        assert!(matches!(
            handshake::as_server(&mut stream, &security, SERVER).await,
            Err(LinkError::Password)
        ));
        let (mut stream, _other) = receiving(&server.sent).await;
        assert!(matches!(
            handshake::as_client(&mut stream, &security, CLIENT).await,
            Err(LinkError::Password)
        ));
    });
}

#[test]
fn a_changed_handshake_is_refused() {
    for (side, recorded) in handshake(&["new"], &["new"], [None; 2]).into_iter().enumerate() {
        let mut start = 0;
        for frame in frames(&recorded.sent) {
            // The frame's length is left alone: a longer one only makes the other side wait.
            for at in (start + 4..).take(frame.len()).step_by(5) {
                let mut change = [None; 2];
                change[side] = Some(at);
                let [client, _] = handshake(&["new"], &["new"], change);
                assert!(client.result.is_err(), "byte {at} of side {side}");
            }
            start += 4 + frame.len();
        }
    }
}

#[test]
fn repeated_reordered_and_foreign_frames_are_refused() {
    let [mut client, mut server] = connection();
    let [first, second, third] = [0, 1, 2].map(|byte| client.write_cipher.encrypt(&[byte]).unwrap());
    assert_eq!(connection()[1].read_cipher.decrypt(&first), None, "another connection");
    assert_eq!(client.read_cipher.decrypt(&second), None, "the other direction");
    assert_eq!(server.read_cipher.decrypt(&[]), None);
    assert_eq!(server.read_cipher.decrypt(&first), Some(vec![0]));
    assert_eq!(server.read_cipher.decrypt(&first), None);
    assert_eq!(server.read_cipher.decrypt(&third), None);
    assert_eq!(server.read_cipher.decrypt(&second), Some(vec![1]));
}

#[test]
fn a_frame_can_be_longer_than_a_noise_message() {
    let [mut client, mut server] = connection();
    let content: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(20_000);
    for length in [0, 1, PAYLOAD - 1, PAYLOAD, PAYLOAD + 1, MESSAGE, 2 * PAYLOAD, content.len()] {
        let frame = client.write_cipher.encrypt(&content[..length]).unwrap();
        assert!(server.read_cipher.decrypt(&frame).unwrap() == content[..length], "{length}");
    }
}

/// The length before a frame is not encrypted, so others can move the end of a frame.
#[test]
fn a_frame_cannot_be_cut_or_joined() {
    type Change = fn(&[u8], &[u8]) -> Vec<u8>;
    let changes: [Change; 4] = [
        |frame, _| frame[..MESSAGE].to_vec(),
        |frame, _| frame[..2 * MESSAGE].to_vec(),
        |frame, _| [&frame[MESSAGE..2 * MESSAGE], &frame[..MESSAGE], &frame[2 * MESSAGE..]].concat(),
        |frame, next| [frame, next].concat(),
    ];
    for change in changes {
        let [mut client, mut server] = connection();
        let [frame, next] =
            [2 * PAYLOAD, 1].map(|length| client.write_cipher.encrypt(&vec![7; length]).unwrap());
        assert_eq!(server.read_cipher.decrypt(&change(&frame, &next)), None);
    }
}

proptest! {
    #[test]
    fn random_messages_are_refused(messages in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..100), 0..3)) {
        let security = security(&["new", "old"]);
        run(async {
            let mut bytes = Vec::new();
            frame::write(&mut bytes, br#"{"matriarch":3,"passwords":2,"scope":"batman"}"#).await.unwrap();
            for message in &messages {
                frame::write(&mut bytes, message).await.unwrap();
            }
            let (mut stream, _other) = receiving(&bytes).await;
            assert!(handshake::as_server(&mut stream, &security, SERVER).await.is_err());
            let (mut stream, _other) = receiving(&bytes).await;
            assert!(handshake::as_client(&mut stream, &security, CLIENT).await.is_err());
        });
    }
}
