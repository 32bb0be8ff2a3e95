//! Tests the Raft node of one member, without the other members.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use matriarch_config::Address;
use raft::eraftpb::{ConfState, Entry, Message, MessageType, Snapshot};
use tokio::sync::mpsc;

use crate::Moment;
use crate::store::raft::access_tests::settings;
use crate::store::raft::log::{LogError, MemberIdentity, RaftLog};
use crate::store::raft::logger;
use crate::store::raft::node::{RaftNode, RaftNodeError};
use crate::store::raft::request::Introduction;
use crate::store::raft::security::Security;
use crate::store::raft::state_machine::StateMachine;
use crate::store::raft::ticks::{Ticks, Timing};
use crate::store::raft::transport::{RaftInput, Transport};

/// Prepares member 7 of a store. Members that are no voters are learners.
fn member(dir: &Path, members: BTreeMap<u64, String>, voters: Vec<u64>) -> RaftNode {
    let learners: Vec<u64> = members.keys().copied().filter(|id| !voters.contains(id)).collect();
    let data = StateMachine::new(members).encode();
    let mut snapshot = Snapshot { data, ..Snapshot::default() };
    let meta = snapshot.mut_metadata();
    (meta.index, meta.term) = (1, 1);
    meta.set_conf_state(ConfState::from((voters, learners)));
    let mut log = RaftLog::open(dir, 7).unwrap();
    log.create_store(MemberIdentity { member: 7, cluster: 9, founders: BTreeMap::new() }, snapshot).unwrap();
    let address = Address { host: "127.0.0.1".to_owned(), port: 1 };
    let security = Security::new(&settings(&address, "unused".into(), None)).unwrap();
    let (founders, list, known) = (BTreeMap::new(), Vec::new(), Vec::new());
    let us = Introduction { member: 7, cluster: 9, founders, list, known };
    let queues = (mpsc::channel(1).0, mpsc::channel(1).0);
    let transport = Transport::new((7, String::new(), address.to_string()), security, queues, us);
    let timing = Timing { tick: Duration::from_millis(75), election: (4, 8), heartbeat: 2 };
    RaftNode::new(Arc::new(transport), log, timing).unwrap()
}

/// A member that lost its disk has the same address as its old ID. A removal by address removes the
/// old ID, and a removal by ID the given one.
#[test]
fn an_address_with_two_members_means_the_old_one() {
    let dir = tempfile::tempdir().unwrap();
    let members = [(7, "a"), (8, "b"), (9, "b")].map(|(id, address)| (id, address.to_owned()));
    let member = member(dir.path(), members.into(), vec![7, 9]);
    assert_eq!(member.find_member("b"), Some(9));
    assert_eq!(member.find_member("8"), Some(8));
    assert_eq!(member.find_member("c"), None);
}

/// The leader has confirmed an entry of this member that is not in its log: its directory is an old
/// copy. The member ends, and does not start again with this directory.
#[tokio::test]
async fn a_member_with_an_old_copy_of_its_log_takes_no_part() {
    let dir = tempfile::tempdir().unwrap();
    let members = [7, 8].map(|id| (id, format!("127.0.0.1:{id}")));
    let member = member(dir.path(), members.into(), vec![7, 8]);
    let kind = MessageType::MsgHeartbeat as i32;
    let heartbeat = Message { msg_type: kind, from: 8, to: 7, term: 2, commit: 5, ..Message::default() };
    let (inputs, mut taken) = mpsc::channel(1);
    inputs.send(RaftInput::Message(Box::new(heartbeat))).await.unwrap();
    let ended = Box::new(member).run(&mut taken).await;
    assert!(matches!(ended, Err(RaftNodeError::Log(LogError::Damaged { .. }))), "{ended:?}");
    let Err(refused) = RaftLog::open(dir.path(), 10) else { panic!("it starts again") };
    assert!(refused.to_string().contains("it is an old copy"), "{refused}");
}

/// A follower sleeps until its own election is due. It must know before then that the leader is silent.
#[test]
fn a_follower_that_slept_answers_the_first_candidate() {
    let dir = tempfile::tempdir().unwrap();
    let members = [7, 8, 9].map(|id| (id, format!("127.0.0.1:{id}")));
    let mut member = member(dir.path(), members.into(), vec![7, 8, 9]);
    member.raw.raft.become_follower(2, 8);
    member.raw.raft.set_randomized_election_timeout(7);
    let heard = Moment::now() - member.timing.tick * 5;
    member.ticks = Ticks::start(heard);
    member.wake_time(heard);
    let msg_type = MessageType::MsgRequestPreVote as i32;
    let request = Message { msg_type, from: 9, to: 7, term: 3, log_term: 1, index: 1, ..Message::default() };
    member.handle_message(request).unwrap();
    let is_vote =
        |sent: &Message| sent.get_msg_type() == MessageType::MsgRequestPreVoteResponse && !sent.reject;
    assert!(member.raw.raft.msgs.iter().any(is_vote), "{:?}", member.raw.raft.msgs);
}

/// The heartbeat of a read replaces the next one, but only if a majority has answered it. Otherwise the repeated
/// reads of a leader that is cut off would stop its clock, and it would never step down.
#[test]
fn only_an_answered_read_postpones_the_next_heartbeat() {
    let dir = tempfile::tempdir().unwrap();
    let members = [7, 8, 9].map(|id| (id, format!("127.0.0.1:{id}")));
    let mut member = member(dir.path(), members.into(), vec![7, 8, 9]);
    member.raw.raft.become_candidate();
    member.raw.raft.become_leader();
    let (start, interval) = (Moment::now(), member.timing.tick * 2);
    let read_at = start + Duration::from_millis(100);
    member.ticks = Ticks::start(start);
    member.ticks.last_heartbeat = read_at;
    let entries = vec![Entry { data: vec![1], ..Entry::default() }];
    member.raw.raft.read_only.add_request(1, Message { entries, ..Message::default() }, 7);
    assert_eq!(member.wake_time(read_at), start + interval);
    member.raw.raft.read_only.advance(&[1], &logger::logger());
    member.raw.raft.lead_transferee = Some(8);
    assert_eq!(member.wake_time(read_at), start + interval);
    member.raw.raft.lead_transferee = None;
    assert_eq!(member.wake_time(read_at), read_at + interval);
}
