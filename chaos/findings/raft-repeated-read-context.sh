#!/bin/bash
# The Raft library of TiKV confirms a linearizable read that no follower has heard of, if an earlier read is
# sent again with the same context. A retry after a timeout usually does just that.
#
# Seen with the crate raft 0.7.0 and ReadOnlyOption::Safe. Read "a" is confirmed by one follower. The heartbeats
# for read "b" are lost. "a" is sent again, and the late answer of the other follower to the first "a" arrives.
# The leader then confirms ["a", "b", "a"]. With a new context for the retry, it confirms only ["a"].
#
# For you: give each attempt its own context. matriarch does so (dcs/src/store/raft/pending.rs).
set -u
dir=$(mktemp -d) || exit 2
trap 'rm -rf "$dir"' EXIT
cd "$dir" && mkdir src || exit 2
cat > Cargo.toml <<'END'
[package]
name = "reads"
edition = "2021"
[dependencies]
raft = { version = "=0.7.0", default-features = false, features = ["protobuf-codec"] }
slog = "2"
[profile.dev]
debug = false
END
cat > src/main.rs <<'END'
use raft::{prelude::*, storage::MemStorage};

fn main() {
    for retry in ["a", "a2"] {
        let store = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut leader = RawNode::new(&Config::new(1), store, &logger).unwrap();
        leader.raft.become_candidate();
        leader.raft.become_leader();
        let answer = |msg_type, from, context: &'static str| {
            Message { msg_type, from, to: 1, term: 1, index: 1, context: context.into(), ..Default::default() }
        };
        for follower in [2, 3] {
            leader.step(answer(MessageType::MsgAppendResponse, follower, "")).unwrap();
        }
        leader.read_index("a".into());
        leader.step(answer(MessageType::MsgHeartbeatResponse, 2, "a")).unwrap();
        leader.read_index("b".into());
        leader.read_index(retry.into());
        leader.step(answer(MessageType::MsgHeartbeatResponse, 3, "a")).unwrap();
        let reads = leader.raft.read_states.iter().map(|read| String::from_utf8_lossy(&read.request_ctx));
        println!("retry as {retry}: {:?}", reads.collect::<Vec<_>>());
    }
}
END
said=$(cargo run -q) || exit 2
echo "$said"
[ "$said" = 'retry as a: ["a", "b", "a"]
retry as a2: ["a"]' ]
