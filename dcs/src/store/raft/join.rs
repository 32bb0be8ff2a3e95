//! Finds the Raft store of a new member. If another member already has a store, it joins that one.
//! Otherwise it creates one together with all configured members. If one is missing, it waits,
//! because the missing member may already belong to a store. A member without configured others waits
//! a moment: it may have lost its disk, and then the members of its store connect to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ring::digest::{Context, SHA256};
use tokio::task::JoinSet;

use crate::Moment;
use crate::store::raft::client;
use crate::store::raft::frame::ControlMessage;
use crate::store::raft::request::{Introduction, RaftReply};
use crate::store::raft::transport::{RaftInput, Transport};

/// Pause between the questions to the other members.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// Interval for repeating the same log message.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How long a member without configured others waits for members of its store. They try to connect
/// several times per second.
const SINGLE_MEMBER_WAIT: Duration = Duration::from_secs(1);

/// What to do after the answers of the other members.
#[derive(Debug, PartialEq, Eq)]
enum JoinDecision {
    Formed { cluster: u64, founders: BTreeMap<u64, String> },
    Wait(String),
}

/// Runs until this member belongs to a store. With `not_alone` it never creates one alone: this text
/// says why, and what the operator must do.
pub(crate) async fn find(transport: Arc<Transport>, partners: Vec<String>, not_alone: Option<String>) {
    let partners: BTreeSet<String> = partners.into_iter().collect();
    let mut logged: BTreeMap<String, Moment> = BTreeMap::new();
    if partners.is_empty() && transport.introduction.borrow().cluster == 0 {
        tokio::time::sleep(SINGLE_MEMBER_WAIT).await;
    }
    loop {
        let us = transport.introduction.borrow().clone();
        if us.cluster != 0 && us.known.contains(&transport.address) {
            return;
        }
        let others = if partners.is_empty() { transport.callers() } else { partners.clone() };
        let answers = ask_all(&transport, &others).await;
        let waiting_for = if us.cluster == 0 {
            let decision = match &not_alone {
                Some(why) if answers.is_empty() => JoinDecision::Wait(why.clone()),
                _ => evaluate(&us, &transport.address, &answers),
            };
            match decision {
                JoinDecision::Formed { cluster, founders } => {
                    if partners.is_empty() && !answers.is_empty() {
                        let callers = answers.keys().cloned().collect::<Vec<_>>().join(", ");
                        tracing::warn!(
                            "raft.partner_addrs is empty, but members of an embedded store know this member, so it joins \
                             them; write them into raft.partner_addrs: {callers}"
                        );
                    }
                    let mut formed = transport.introduction.subscribe();
                    if transport.inputs.try_send(RaftInput::Formed { cluster, founders }).is_ok() {
                        let forming = formed.wait_for(|us| us.cluster != 0);
                        let _ = tokio::time::timeout(LOG_INTERVAL, forming).await;
                        continue;
                    }
                    "this member is busy".to_owned()
                }
                JoinDecision::Wait(why) => why,
            }
        } else {
            ask_to_join(&transport, us.cluster, &answers).await
        };
        transport.set_awaited(&waiting_for);
        let now = Moment::now();
        // Keep several messages, because an unreachable member can cause different errors in turn.
        logged.retain(|_, when| now.since(*when) < LOG_INTERVAL);
        logged.entry(waiting_for).or_insert_with_key(|waiting_for| {
            tracing::warn!("the embedded store is not available yet: {waiting_for}");
            now
        });
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

type Introductions = BTreeMap<String, Result<Introduction, String>>;

async fn ask_all(transport: &Arc<Transport>, others: &BTreeSet<String>) -> Introductions {
    let mut asking = JoinSet::new();
    for address in others.iter().cloned() {
        let transport = Arc::clone(transport);
        asking.spawn(async move {
            let answer = if transport.is_cut(&address) {
                Err("cut off by a test".to_owned())
            } else {
                client::ask_identity(&transport.security(), &address, transport.hello()).await
            };
            let answer = answer.and_then(|reply| match reply {
                RaftReply::Introduced(them) => Ok(them),
                _ => Err("it did not say who it is".to_owned()),
            });
            (address, answer)
        });
    }
    let mut answers = BTreeMap::new();
    while let Some(asked) = asking.join_next().await {
        if let Ok((address, answer)) = asked {
            answers.insert(address, answer);
        }
    }
    answers
}

/// All members with the same answers create the same store ID. If two members see different
/// answers, they create different IDs. Only one can get a quorum, because each member joins only
/// one store.
fn evaluate(us: &Introduction, address: &str, answers: &Introductions) -> JoinDecision {
    let mut stores = answers.values().flatten().filter(|them| them.cluster != 0);
    if let Some(store) = stores.next() {
        if let Some(other) = stores.find(|other| other.cluster != store.cluster) {
            let (one, other) = (store.cluster, other.cluster);
            return JoinDecision::Wait(format!(
                "partner_addrs names members of two stores ({one:x} and {other:x}), which cannot be merged"
            ));
        }
        return JoinDecision::Formed { cluster: store.cluster, founders: store.founders.clone() };
    }
    let missing: Vec<String> = answers
        .iter()
        .filter_map(|(address, answer)| Some(format!("{address} ({})", answer.as_ref().err()?)))
        .collect();
    if !missing.is_empty() {
        let missing = missing.join(", ");
        return JoinDecision::Wait(format!(
            "it is bootstrapped only when all its members are reachable; missing: {missing}"
        ));
    }
    for (other, them) in answers {
        if let Ok(them) = them
            && them.list != us.list
        {
            let (ours, theirs) = (us.list.join(", "), them.list.join(", "));
            return JoinDecision::Wait(format!(
                "the configurations name different members: here {ours}, at {other} {theirs}; write the same everywhere"
            ));
        }
    }
    let mut founders: BTreeMap<u64, String> = [(us.member, address.to_owned())].into();
    founders.extend(
        answers.iter().filter_map(|(address, them)| Some((them.as_ref().ok()?.member, address.clone()))),
    );
    let addresses: BTreeSet<&String> = founders.values().collect();
    if founders.len() != answers.len() + 1 || addresses.len() != founders.len() {
        return JoinDecision::Wait(
            "two members have the same identity: one data_dir is a copy of another".to_owned(),
        );
    }
    let mut context = Context::new(&SHA256);
    for (member, address) in &founders {
        context.update(&member.to_be_bytes());
        context.update(address.as_bytes());
        context.update(&[0]);
    }
    let digest = context.finish();
    let cluster = digest.as_ref().iter().take(8).fold(0, |sum: u64, byte| (sum << 8) | u64::from(*byte));
    JoinDecision::Formed { cluster: cluster.max(1), founders }
}

/// Asks all members of the store to let this member join. Returns what it still waits for.
async fn ask_to_join(transport: &Arc<Transport>, cluster: u64, answers: &Introductions) -> String {
    let mut known = false;
    let mut asked = 0;
    for (address, them) in answers {
        let Ok(them) = them else { continue };
        if them.cluster == cluster && them.known.contains(&transport.address) {
            known = true;
        }
        let message = ControlMessage::Join { member: transport.member, address: transport.address.clone() };
        if them.cluster == cluster
            && client::send(&transport.security(), address, transport.hello(), message).await.is_ok()
        {
            asked += 1;
        }
    }
    match (asked, known) {
        _ if answers.is_empty() => "its only member has not read its log yet".to_owned(),
        (0, _) => {
            let why = |(address, answer): (&String, &Result<Introduction, String>)| match answer {
                Ok(_) => format!("{address} belongs to another store"),
                Err(why) => format!("{address} ({why})"),
            };
            format!("none of its members answers: {}", answers.iter().map(why).collect::<Vec<_>>().join(", "))
        }
        (_, true) => "this member was admitted and is catching up".to_owned(),
        (_, false) => {
            format!("it does not know this member: add it with matriarchctl store add {}", transport.address)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intro(member: u64, cluster: u64) -> Introduction {
        let list = ["a", "b", "c"].map(str::to_owned).to_vec();
        Introduction { member, cluster, founders: BTreeMap::new(), list, known: Vec::new() }
    }

    fn answers(given: &[(&str, Result<Introduction, &str>)]) -> Introductions {
        let own = |(address, answer): &(&str, Result<Introduction, &str>)| {
            ((*address).to_owned(), answer.clone().map_err(str::to_owned))
        };
        given.iter().map(own).collect()
    }

    #[test]
    fn all_members_create_the_same_store() {
        let one = evaluate(&intro(1, 0), "a", &answers(&[("b", Ok(intro(2, 0))), ("c", Ok(intro(3, 0)))]));
        let other = evaluate(&intro(3, 0), "c", &answers(&[("a", Ok(intro(1, 0))), ("b", Ok(intro(2, 0)))]));
        assert_eq!(one, other);
        let JoinDecision::Formed { cluster, founders } = one else { panic!("{one:?}") };
        assert!(cluster != 0 && founders.len() == 3);
        // Another member ID results in another store.
        let changed =
            evaluate(&intro(3, 0), "c", &answers(&[("a", Ok(intro(1, 0))), ("b", Ok(intro(4, 0)))]));
        assert!(matches!(changed, JoinDecision::Formed { cluster: new, .. } if new != cluster));
    }

    #[test]
    fn no_store_is_created_while_a_member_is_missing() {
        let missing = evaluate(&intro(1, 0), "a", &answers(&[("b", Ok(intro(2, 0))), ("c", Err("refused"))]));
        assert!(matches!(missing, JoinDecision::Wait(why) if why.contains("c (refused)")));
        let mut other = intro(3, 0);
        other.list.pop();
        let lists = evaluate(&intro(1, 0), "a", &answers(&[("b", Ok(intro(2, 0))), ("c", Ok(other))]));
        assert!(matches!(lists, JoinDecision::Wait(why) if why.contains("different members")));
        let copied = evaluate(&intro(1, 0), "a", &answers(&[("b", Ok(intro(1, 0))), ("c", Ok(intro(3, 0)))]));
        assert!(matches!(copied, JoinDecision::Wait(why) if why.contains("copy")));
    }

    #[test]
    fn a_store_that_exists_is_joined() {
        let found = evaluate(&intro(1, 0), "a", &answers(&[("b", Ok(intro(2, 7))), ("c", Err("refused"))]));
        assert!(matches!(found, JoinDecision::Formed { cluster: 7, .. }));
        // F93
        let two = evaluate(&intro(1, 0), "a", &answers(&[("b", Ok(intro(2, 7))), ("c", Ok(intro(3, 8)))]));
        assert!(matches!(two, JoinDecision::Wait(why) if why.contains("two stores")));
    }
}
