//! Tests the Raft store's decoders and commands with random data.

use std::collections::BTreeMap;

use proptest::prelude::*;
use raft::eraftpb::{Entry, Message, MessageType};

use crate::Revision;
use crate::store::raft::command::{CommandId, CommandOutcome, RaftAction, RaftCommand};
use crate::store::raft::frame::{ControlMessage, Frame};
use crate::store::raft::state_machine::{StateMachine, WINDOW};
use crate::store::raft::{checksum, frame};
use crate::store::{Condition, Txn, Write};

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

#[test]
fn what_no_member_sends_is_refused() {
    let encode = |message: Message| Frame::Raft(Box::new(message)).encode();
    let of = |kind: MessageType| Message { msg_type: kind as i32, from: 1, to: 2, ..Message::default() };
    assert!(Frame::decode(&encode(of(MessageType::MsgHeartbeat))).is_ok());
    for kind in [
        MessageType::MsgHup,
        MessageType::MsgPropose,
        MessageType::MsgTransferLeader,
        MessageType::MsgSnapshot,
    ] {
        assert!(Frame::decode(&encode(of(kind))).is_err(), "{kind:?}");
    }
    assert!(Frame::decode(&encode(Message { msg_type: 99, ..Message::default() })).is_err());
    let entry = |index, kind| Entry { index, entry_type: kind, ..Entry::default() };
    let append = |entries| Message { index: 4, entries, ..of(MessageType::MsgAppend) };
    assert!(Frame::decode(&encode(append(vec![entry(5, 0), entry(6, 2)]))).is_ok());
    assert!(Frame::decode(&encode(append(vec![entry(5, 0), entry(7, 0)]))).is_err());
    assert!(Frame::decode(&encode(append(vec![entry(5, 7)]))).is_err());
    let far = Message { index: u64::MAX, entries: vec![entry(0, 0)], ..of(MessageType::MsgAppend) };
    assert!(Frame::decode(&encode(far)).is_err());
}

fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        prop::collection::vec(any::<u8>(), 0..200),
        // A valid frame with one changed byte.
        (any::<prop::sample::Index>(), any::<u8>()).prop_map(|(at, byte)| {
            let word = ControlMessage::Join { member: 7, address: "127.0.0.1:1".to_owned() };
            let mut bytes = Frame::Control(word).encode();
            let at = at.index(bytes.len());
            bytes[at] = byte;
            bytes
        }),
        (any::<prop::sample::Index>(), any::<u8>()).prop_map(|(at, byte)| {
            let entries = vec![Entry { index: 5, data: vec![1, 2, 3], ..Entry::default() }];
            let message = Message { msg_type: 3, index: 4, entries, from: 1, to: 2, ..Message::default() };
            let mut bytes = Frame::Raft(Box::new(message)).encode();
            let at = at.index(bytes.len());
            bytes[at] = byte;
            bytes
        }),
    ]
}

fn any_write() -> impl Strategy<Value = Write> {
    let key = prop::sample::select(vec!["/a", "/a/b", "/c"]).prop_map(str::to_owned);
    prop_oneof![
        (key.clone(), "[a-z\"]{0,4}", 0..3i64).prop_map(|(key, value, lease)| Write::Put {
            key,
            value,
            lease
        }),
        key.clone().prop_map(Write::Delete),
        key.prop_map(Write::DeleteAll),
    ]
}

fn any_what() -> impl Strategy<Value = RaftAction> {
    let when = prop_oneof![
        Just(vec![]),
        Just(vec![Condition::Absent("/a".to_owned())]),
        (0..5i64).prop_map(|at| vec![Condition::Modified("/c".to_owned(), at)])
    ];
    let txn = (when, prop::collection::vec(any_write(), 0..4));
    prop_oneof![
        4 => txn.prop_map(|(when, then)| RaftAction::Commit(Txn { when, then, read: Some("/a".to_owned()) })),
        1 => (1..3i64).prop_map(|lease| RaftAction::Grant { lease, ttl: 1000 }),
        1 => (1..3i64).prop_map(|lease| RaftAction::Touch { lease }),
        1 => Just(RaftAction::RenewInMemory),
        1 => (1..3i64, prop::option::of(0..2u64)).prop_map(|(lease, generation)| RaftAction::Revoke { lease, generation }),
    ]
}

proptest! {
    #[test]
    fn no_bytes_make_the_frame_decoder_panic(bytes in any_bytes()) {
        let _ = Frame::decode(&bytes);
        let _ = run(frame::read(&mut bytes.as_slice(), frame::LONGEST));
    }

    #[test]
    fn a_record_is_what_was_written_or_damaged(content in prop::collection::vec(any::<u8>(), 0..200), at in any::<prop::sample::Index>(), bit in 0..8u8) {
        let sealed = checksum::seal("entry 7", &content);
        prop_assert_eq!(checksum::open("entry 7", &sealed).unwrap(), &content[..]);
        prop_assert!(checksum::open("entry 8", &sealed).is_err());
        let mut flipped = sealed.clone();
        flipped[at.index(sealed.len())] ^= 1 << bit;
        prop_assert!(checksum::open("entry 7", &flipped).is_err());
        prop_assert!(checksum::open("entry 7", &sealed[..at.index(sealed.len())]).is_err());
    }

    /// If a command is applied again, it changes nothing and has the same result. A restored
    /// snapshot is equal to the original.
    #[test]
    fn commands_are_applied_once(whats in prop::collection::vec(any_what(), 1..40), again in any::<prop::sample::Index>()) {
        let mut machine = StateMachine::new(BTreeMap::new());
        let commands: Vec<RaftCommand> = whats.into_iter().zip(1..).map(|(what, seq)| RaftCommand { id: CommandId { client: 1, seq }, after: 0, what, asker: None }).collect();
        let mut outcomes = Vec::new();
        for (command, index) in commands.iter().zip(1..) {
            let before = machine.revision;
            let applied = machine.apply(index, command);
            prop_assert_eq!(applied.events.is_empty(), machine.revision == before);
            prop_assert!(machine.revision <= before + 1);
            outcomes.push(applied.outcome);
        }
        let again = again.index(commands.len());
        let before = machine.clone();
        let repeated = machine.apply(1000, &commands[again]);
        prop_assert!(repeated.events.is_empty());
        let bare = |outcome: &CommandOutcome| match outcome {
            CommandOutcome::Committed(done) => (done.held, done.revision, None),
            other => (false, Revision(0), Some(other.clone())),
        };
        prop_assert_eq!(bare(&repeated.outcome), bare(&outcomes[again]));
        prop_assert_eq!(&machine, &before);
        prop_assert_eq!(StateMachine::decode(&machine.encode()), Some(machine));
    }
}

#[test]
fn renewals_in_an_older_log_and_its_snapshots_are_still_read() {
    let mut machine = StateMachine::new(BTreeMap::new());
    let entries = [
        r#"{"Grant":{"lease":7,"ttl":1000}}"#,
        r#"{"Touch":{"lease":7}}"#,
        r#"{"Revoke":{"lease":7,"generation":0}}"#,
        r#""RenewInMemory""#,
    ];
    for (what, seq) in entries.into_iter().zip(1..) {
        let entry = format!(r#"{{"id":{{"client":1,"seq":{seq}}},"after":0,"what":{what}}}"#);
        assert_eq!(machine.apply(seq, &serde_json::from_str(&entry).unwrap()).outcome, CommandOutcome::Done);
    }
    assert_eq!(machine.lease(7), Some((1000, 1)), "the renewal came before the end");
    let mut bare = serde_json::to_value(&machine).unwrap();
    bare["renews_in_memory"] = true.into();
    for snapshot in [serde_json::json!({"newer": bare}), bare] {
        assert_eq!(StateMachine::decode(snapshot.to_string().as_bytes()).as_ref(), Some(&machine));
    }
}

#[test]
fn a_command_that_comes_too_late_changes_nothing() {
    let mut machine = StateMachine::new(BTreeMap::new());
    let put = Write::Put { key: "/a".to_owned(), value: "1".to_owned(), lease: 0 };
    let what = RaftAction::Commit(Txn { then: vec![put], ..Txn::default() });
    let command = RaftCommand { id: CommandId { client: 1, seq: 1 }, after: 5, what, asker: None };
    assert_eq!(machine.apply(5 + WINDOW + 1, &command).outcome, CommandOutcome::Late);
    assert_eq!(machine.load("").records, []);
    assert!(matches!(machine.apply(6, &command).outcome, CommandOutcome::Committed(_)));
    // Its result is kept for as long as the command may be repeated.
    for index in 7..5 + WINDOW {
        let other = RaftCommand {
            id: CommandId { client: 2, seq: index },
            after: index - 1,
            what: RaftAction::Touch { lease: 9 },
            asker: None,
        };
        machine.apply(index, &other);
    }
    assert!(machine.apply(5 + WINDOW, &command).events.is_empty());
}

#[test]
fn a_full_store_still_renews_and_deletes() {
    let mut machine = StateMachine::new(BTreeMap::new());
    let mut index = 0;
    let mut apply = |what: RaftAction| {
        index += 1;
        machine
            .apply(
                index,
                &RaftCommand { id: CommandId { client: 1, seq: index }, after: index - 1, what, asker: None },
            )
            .outcome
    };
    let put = |number: i32| {
        RaftAction::Commit(Txn {
            then: vec![Write::Put { key: format!("/k{number}"), value: "\u{1}".repeat(60_000), lease: 0 }],
            ..Txn::default()
        })
    };
    assert_eq!(apply(RaftAction::Grant { lease: 1, ttl: 1000 }), CommandOutcome::Done);
    let stored =
        (0..100).take_while(|number| matches!(apply(put(*number)), CommandOutcome::Committed(_))).count();
    assert!((5..50).contains(&stored), "{stored} of 360 kB each");
    assert_eq!(apply(put(99)), CommandOutcome::Full);
    assert_eq!(apply(RaftAction::Touch { lease: 1 }), CommandOutcome::Done);
    assert!(matches!(
        apply(RaftAction::Commit(Txn { then: vec![Write::Delete("/k0".to_owned())], ..Txn::default() })),
        CommandOutcome::Committed(_)
    ));
    assert!(matches!(apply(put(99)), CommandOutcome::Committed(_)));
    assert!(machine.encode().len() < frame::LONGEST);
}
