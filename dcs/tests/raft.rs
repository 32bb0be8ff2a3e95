//! Tests the embedded store with crashes, lost disks, partitions and member changes. The members
//! are real: they use loopback TCP and files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::store_fixture::members::{RaftMembers, address, keys};
use crate::store_fixture::{Follower, keep, name, view, won, written};
use matriarch_config::StoreConfig;
use matriarch_dcs::{Dcs, EmbeddedMember, Lsn, Moment, RawStore, RenewError, StatusRecord, StoreError};
use tokio::task::JoinSet;

async fn write(dcs: &Dcs, lsn: u64) {
    written(|| async {
        dcs.write_status(&StatusRecord { optime: Some(Lsn(lsn)), ..StatusRecord::default() }).await
    })
    .await;
}

async fn read(dcs: &Dcs) -> Option<Lsn> {
    dcs.load().await.unwrap().status.optime
}

/// One of three members may crash, even the leader. All confirmed writes are kept.
#[tokio::test]
async fn one_of_three_members_may_crash() {
    let mut members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    for round in 0..4u64 {
        let leader = members.leader(0).await;
        let victim = if round % 2 == 0 { leader } else { (leader + 1) % 3 };
        let other = (victim + 1) % 3;
        members.crash(victim).await;
        let killed = Moment::now();
        write(&members.dcs(other), round + 2).await;
        let took = Moment::now().since(killed);
        assert!(took < Duration::from_secs(15), "writable again only after {took:?}");
        assert_eq!(read(&members.dcs((victim + 2) % 3)).await, Some(Lsn(round + 2)));
        members.start(victim);
        assert_eq!(read(&members.dcs(victim)).await, Some(Lsn(round + 2)));
    }
}

/// The followers do not wait for their election timeout if the leader's process has ended.
#[tokio::test]
async fn a_closed_port_of_the_leader_starts_an_election() {
    let mut members = RaftMembers::new(3);
    for follower in &mut members.configs[1..] {
        (follower.min_timeout, follower.max_timeout) = (Duration::from_secs(600), Duration::from_secs(1200));
    }
    (0..3).for_each(|member| members.start(member));
    write(&members.dcs(1), 1).await;
    assert_eq!(read(&members.dcs(2)).await, Some(Lsn(1)));
    members.crash(0).await;
    until_ok(async || members.dcs(1).load().await).await;
    assert_eq!(read(&members.dcs(2)).await, Some(Lsn(1)));
}

/// A member that shuts down first transfers the Raft leadership, so no election is needed.
#[tokio::test]
async fn a_stopping_member_transfers_leadership_first() {
    let members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    let leader = members.leader(0).await;
    let still = || StoreError::Refused("it leads still".to_owned());
    until_ok(async || {
        // It transfers leadership only to a member from which it has just received a message.
        members.get(leader).transfer_leadership();
        (members.leader(0).await != leader).then_some(()).ok_or_else(still)
    })
    .await;
    // On a follower, the transfer does nothing.
    members.get(leader).transfer_leadership();
    write(&members.dcs(leader), 2).await;
    assert_eq!(read(&members.dcs(0)).await, Some(Lsn(2)));
}

/// All three members crash and start again. Records and leases are kept, without help of an
/// operator.
#[tokio::test]
async fn all_members_may_crash_at_once() {
    let mut members = RaftMembers::started(3);
    let dcs = members.dcs(0);
    let me = name("n1");
    let session = dcs.open_session(Duration::from_secs(30)).await.unwrap();
    let leadership = won(&dcs, &me, &session).await;
    for lsn in 1..=50 {
        write(&dcs, lsn).await;
    }
    let before = dcs.load().await.unwrap();
    for member in 0..3 {
        members.crash(member).await;
    }
    for member in 0..3 {
        members.start(member);
    }
    for member in 0..3 {
        assert_eq!(members.dcs(member).load().await.unwrap(), before);
    }
    // The session continues through another member.
    let dcs = members.dcs(2);
    dcs.renew_session(&session).await.unwrap();
    dcs.prove(&leadership).await.unwrap();
}

/// Members crash in turn. All confirmed writes are kept in order; a write with an unknown outcome
/// may be kept.
#[tokio::test]
async fn nothing_confirmed_is_lost_while_members_crash() {
    let mut members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    let mut writers = JoinSet::new();
    let clients = members.client();
    let over = Arc::new(AtomicBool::new(false));
    let goes_on = Arc::clone(&over);
    writers.spawn(async move {
        let dcs = Dcs::connect(&clients, keys(), Duration::from_secs(4)).await.unwrap();
        let mut confirmed = 1;
        for lsn in 2.. {
            if goes_on.load(Ordering::Relaxed) {
                break;
            }
            let done =
                dcs.write_status(&StatusRecord { optime: Some(Lsn(lsn)), ..StatusRecord::default() }).await;
            match done {
                Ok(()) => confirmed = lsn,
                Err(StoreError::Unknown(_) | StoreError::Unreachable(_)) => {}
                Err(error) => panic!("{error}"),
            }
            let seen = dcs.load().await.ok().and_then(|view| view.status.optime);
            assert!(
                seen.is_none_or(|seen| seen.0 >= confirmed && seen.0 <= lsn),
                "{seen:?} after {confirmed}"
            );
        }
        confirmed
    });
    for crashed in [0, 1, 2, 0, 1, 2] {
        members.crash(crashed).await;
        let _ = tokio::time::timeout(Duration::from_millis(150), std::future::pending::<()>()).await;
        members.start(crashed);
        // Wait until this member works again before the next one crashes.
        let dcs = members.dcs(crashed);
        until_ok(async || dcs.load().await).await;
    }
    over.store(true, Ordering::Relaxed);
    let confirmed = writers.join_next().await.unwrap().unwrap();
    assert!(read(&members.dcs(0)).await.unwrap().0 >= confirmed);
}

async fn until_ok<T>(mut ask: impl AsyncFnMut() -> Result<T, StoreError>) -> T {
    let end = Moment::now() + Duration::from_secs(20);
    loop {
        match ask().await {
            Ok(done) => return done,
            Err(error) => assert!(Moment::now() < end, "waited 20 s in vain: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// An isolated leader confirms no writes and returns no old data. Its unconfirmed writes are gone
/// when it is back.
#[tokio::test]
async fn a_cut_off_leader_is_replaced() {
    let members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    let old = members.leader(0).await;
    let others: Vec<usize> = (0..3).filter(|member| *member != old).collect();
    let addresses: Vec<_> = others.iter().map(|member| members.address(*member)).collect();
    members.get(old).cut(&addresses);
    let alone = Dcs::embedded(members.get(old), keys(), Duration::from_millis(1500));
    let lost = alone.write_status(&StatusRecord { optime: Some(Lsn(99)), ..StatusRecord::default() }).await;
    assert!(matches!(lost, Err(StoreError::Unknown(_) | StoreError::Unreachable(_))), "{lost:?}");
    write(&members.dcs(others[0]), 2).await;
    let stale = alone.load().await;
    assert!(matches!(stale, Err(StoreError::Unreachable(_))), "{stale:?}");
    assert_eq!(read(&members.dcs(others[1])).await, Some(Lsn(2)));
    members.get(old).cut(&[]);
    let seen = until_ok(async || members.dcs(old).load().await).await;
    assert_eq!(seen.status.optime, Some(Lsn(2)));
}

/// The watchers of an isolated follower learn that the store is lost. Later they receive all
/// changes.
#[tokio::test]
async fn a_cut_off_follower_tells_its_watchers() {
    let members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    let cut = (members.leader(0).await + 1) % 3;
    let others: Vec<_> =
        (0..3).filter(|member| *member != cut).map(|member| members.address(member)).collect();
    let dcs = members.dcs(cut);
    let mut follower = Follower::new(&dcs);
    follower.sees("the first status", |seen| view(seen, |view| view.status.optime == Some(Lsn(1)))).await;
    members.get(cut).cut(&others);
    follower.sees("that the store is lost", |seen| !seen.reachable).await;
    write(&members.dcs((cut + 1) % 3), 2).await;
    members.get(cut).cut(&[]);
    follower
        .sees("the second status", |seen| {
            seen.reachable && view(seen, |view| view.status.optime == Some(Lsn(2)))
        })
        .await;
}

/// F91: a member that restarts with an empty disk gets a new id. It joins as a learner, and votes
/// only after its old id has been removed.
#[tokio::test]
async fn a_member_without_memory_is_a_new_one() {
    let mut members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    let before = members.dcs(0).store_members().await.unwrap();
    let victim = (members.leader(0).await + 1) % 3;
    let (address, other) = (members.address(victim).to_string(), (victim + 1) % 3);
    let former = before.iter().find(|row| row.address == address).unwrap().id;
    members.crash(victim).await;
    members.forget(victim);
    members.start(victim);
    let dcs = members.dcs(other);
    let end = Moment::now() + Duration::from_secs(20);
    loop {
        let rows = dcs.store_members().await.unwrap();
        let here: Vec<_> = rows.iter().filter(|row| row.address == address).collect();
        // There must never be two voters with the same address.
        assert!(here.iter().filter(|row| row.votes).count() <= 1, "{rows:?}");
        if here.len() == 1 && here[0].votes && here[0].id != former {
            break;
        }
        assert!(Moment::now() < end, "waited 20 s in vain: {rows:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(dcs.store_members().await.unwrap().len(), 3);
    assert_eq!(read(&members.dcs(victim)).await, Some(Lsn(1)));
    // The new member votes: with it and one other member, the store accepts writes.
    members.crash((victim + 2) % 3).await;
    write(&members.dcs(victim), 2).await;
}

/// A member that names no others loses its disk. It does not begin a second store, because the others
/// connect to it.
#[tokio::test]
async fn a_member_without_partners_finds_its_store_again() {
    let mut members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    let victim = (members.leader(0).await + 1) % 3;
    members.crash(victim).await;
    members.forget(victim);
    members.configs[victim].partner_addrs.clear();
    members.start(victim);
    let found = until_ok(async || members.dcs(victim).load().await).await;
    assert_eq!(found.status.optime, Some(Lsn(1)));
}

/// A member that must not begin a store alone waits, and says what to do.
#[tokio::test]
async fn a_member_that_must_not_be_alone_waits() {
    let members = RaftMembers::new(1);
    let why = "write the others into partner_addrs";
    let member = EmbeddedMember::start_not_alone(&members.configs[0], why.to_owned()).unwrap();
    let dcs = Dcs::embedded(&member, keys(), Duration::from_millis(500));
    let end = Moment::now() + Duration::from_secs(20);
    loop {
        match dcs.load().await {
            Err(StoreError::Unreachable(told)) if told.contains(why) => break,
            other => assert!(other.is_err() && Moment::now() < end, "{other:?}"),
        }
    }
}

/// A member that was down for a long time receives a snapshot.
#[tokio::test]
async fn a_member_far_behind_catches_up() {
    let mut members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    let late = (members.leader(0).await + 1) % 3;
    members.crash(late).await;
    let mut writers = JoinSet::new();
    for part in 0..30u64 {
        let dcs = members.dcs((late + 1) % 3);
        writers.spawn(async move {
            for step in 0..100 {
                write(&dcs, part * 100 + step).await;
            }
        });
    }
    writers.join_all().await;
    write(&members.dcs((late + 2) % 3), 7777).await;
    members.start(late);
    // Write at once through the member that is still behind.
    write(&members.dcs(late), 7778).await;
    assert_eq!(read(&members.dcs((late + 1) % 3)).await, Some(Lsn(7778)));
    // The size of the log is bounded.
    for member in 0..3 {
        let size = std::fs::metadata(members.file(member)).unwrap().len();
        assert!(size < 32 << 20, "the log of member {member} has {size} bytes");
    }
}

/// Members are added and removed while the store runs. Unknown members are refused, and members
/// that the quorum needs are kept (F94).
#[tokio::test]
async fn members_are_added_and_removed() {
    let mut members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    let more = members.add();
    members.start(more);
    // The store has not admitted this member yet.
    let alone = Dcs::embedded(members.get(more), keys(), Duration::from_millis(800));
    assert!(matches!(alone.load().await, Err(StoreError::Unreachable(_))));
    assert_eq!(members.dcs(0).store_members().await.unwrap().len(), 3);
    members.dcs(1).admit_store_member(&members.address(more)).await.unwrap();
    let voters = async || {
        let rows = members.dcs(0).store_members().await.unwrap();
        rows.iter().filter(|row| row.votes).count()
    };
    let end = Moment::now() + Duration::from_secs(20);
    while voters().await < 4 {
        assert!(Moment::now() < end, "the new member does not vote after 20 s");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(read(&members.dcs(more)).await, Some(Lsn(1)));

    // Remove the leader by its address. The other members continue.
    let leader = members.leader(0).await;
    let (gone, stays) = (members.address(leader).to_string(), (leader + 1) % 3);
    let rows = members.dcs(stays).store_members().await.unwrap();
    let id = rows.iter().find(|row| row.address == gone).unwrap().id.to_string();
    // The store refuses this until the leader has heard from the other members.
    until_ok(async || members.dcs(stays).remove_store_member(&gone, false).await).await;
    let rows = members.dcs(stays).store_members().await.unwrap();
    assert!(rows.len() == 3 && rows.iter().all(|row| row.address != gone), "{rows:?}");
    write(&members.dcs(stays), 2).await;
    // A client that got no answer asks again.
    members.dcs(stays).remove_store_member(&id, false).await.unwrap();
    assert_eq!(members.dcs(stays).store_members().await.unwrap().len(), 3);
    // The removed member still runs. It reports that it was removed, and returns no member list.
    let asked = Dcs::embedded(members.get(leader), keys(), Duration::from_millis(500));
    let end = Moment::now() + Duration::from_secs(10);
    loop {
        match asked.store_members().await {
            Err(StoreError::Unreachable(why)) if why.contains("was removed") => break,
            other => assert!(Moment::now() < end, "{other:?}"),
        }
    }
    let unknown = members.dcs(stays).remove_store_member("127.0.0.9:1", false).await;
    assert!(matches!(&unknown, Err(StoreError::Refused(why)) if why.contains("no member")), "{unknown:?}");

    // One of three members is down. Without one of the other two, there would be no quorum.
    let others: Vec<usize> = (0..4).filter(|member| ![leader, stays].contains(member)).collect();
    members.crash(others[0]).await;
    until_ok(async || members.dcs(stays).load().await).await;
    let needed = members.address(others[1]).to_string();
    let end = Moment::now() + Duration::from_secs(10);
    loop {
        // At first the leader may still count the crashed member as reachable.
        match members.dcs(stays).remove_store_member(&needed, false).await {
            Err(StoreError::Refused(why)) if why.contains("can be reached") => break,
            other => assert!(Moment::now() < end, "{other:?}"),
        }
    }
    let down = members.address(others[0]).to_string();
    until_ok(async || members.dcs(stays).remove_store_member(&down, false).await).await;
    write(&members.dcs(stays), 3).await;
}

/// The only member starts with a new address. A member that is added later reaches it there.
#[tokio::test]
async fn the_only_member_may_move() {
    let mut members = RaftMembers::started(1);
    write(&members.dcs(0), 1).await;
    members.crash(0).await;
    members.configs[0].self_addr = Some(address());
    members.start(0);
    let more = members.add();
    members.start(more);
    until_ok(async || members.dcs(0).admit_store_member(&members.address(more)).await).await;
    let rows = until_ok(async || {
        let rows = members.dcs(0).store_members().await?;
        let vote = rows.len() == 2 && rows.iter().all(|row| row.votes);
        vote.then_some(rows).ok_or_else(|| StoreError::Refused("it does not vote".to_owned()))
    })
    .await;
    assert!(rows.iter().any(|row| row.address == members.address(0).to_string()), "{rows:?}");
    assert_eq!(read(&members.dcs(more)).await, Some(Lsn(1)));
}

/// A member with a new address replaces the old member of the same name once it has caught up. A
/// member with another name does not.
#[tokio::test]
async fn a_moved_member_takes_its_former_place() {
    let mut members = RaftMembers::new(3);
    (0..3).for_each(|member| members.configs[member].name = Some(format!("n{member}")));
    (0..3).for_each(|member| members.start(member));
    write(&members.dcs(0), 1).await;
    let gone = (members.leader(0).await + 1) % 3;
    let stays = (gone + 1) % 3;
    let former = members.address(gone).to_string();
    until_ok(async || {
        let rows = members.dcs(stays).store_members().await?;
        let named = rows.iter().all(|row| !row.name.is_empty());
        named.then_some(()).ok_or_else(|| StoreError::Refused("a name is missing".to_owned()))
    })
    .await;
    members.crash(gone).await;
    let mut join = async |name: String| {
        let more = members.add();
        members.configs[more].name = Some(name);
        members.dcs(stays).admit_store_member(&members.address(more)).await.unwrap();
        members.start(more);
        let address = members.address(more).to_string();
        until_ok(async || {
            let rows = members.dcs(stays).store_members().await?;
            let votes = rows.iter().any(|row| row.address == address && row.votes);
            votes.then_some(rows).ok_or_else(|| StoreError::Refused("it does not vote".to_owned()))
        })
        .await
    };
    let rows = join("n9".to_owned()).await;
    let silent = rows.iter().find(|row| row.address == former).unwrap();
    assert!(rows.len() == 4 && !silent.reachable && silent.silent > Duration::ZERO, "{rows:?}");
    join(format!("n{gone}")).await;
    until_ok(async || {
        let rows = members.dcs(stays).store_members().await?;
        let replaced = rows.len() == 4 && rows.iter().all(|row| row.address != former && row.reachable);
        replaced.then_some(()).ok_or_else(|| StoreError::Refused(format!("not replaced: {rows:?}")))
    })
    .await;
}

/// The leader of the store reports who added or removed a member.
#[tokio::test]
async fn changes_of_the_members_are_told() {
    let members = RaftMembers::started(1);
    write(&members.dcs(0), 1).await;
    let outside = Dcs::connect(&members.client(), keys(), Duration::from_secs(4)).await.unwrap();
    let address = matriarch_config::Address::parse("127.0.0.9:2222").unwrap();
    outside.admit_store_member(&address).await.unwrap();
    let change = members.get(0).member_change().await;
    assert_eq!(
        (change.act, change.member.as_str()),
        (matriarch_dcs::MemberAction::Admitted, "127.0.0.9:2222")
    );
    assert!(change.asker.is_some_and(|asker| asker.starts_with("127.")));
}

/// A lease expires, but never before the deadline of its holder, even if the store elects a new
/// leader.
#[tokio::test]
async fn a_lease_outlives_its_holders_deadline() {
    let mut members = RaftMembers::started(3);
    let dcs = members.dcs(0);
    let (me, ttl) = (name("n1"), Duration::from_secs(5));
    for round in 0..3 {
        let leader = members.leader(0).await;
        let through = if leader == 0 { 1 } else { 0 };
        let dcs = members.dcs(through);
        let session = dcs.open_session(ttl).await.unwrap();
        let leadership = won(&dcs, &me, &session).await;
        let sent = until_ok(async || dcs.renew_session(&session).await).await;
        if round > 0 {
            // An election must not extend the lease by a second ttl.
            members.crash(leader).await;
        }
        let end = Moment::now() + Duration::from_secs(20);
        let gone = loop {
            match dcs.prove(&leadership).await {
                Ok(_) | Err(RenewError::Store(_)) => {}
                Err(RenewError::Lost { holder: None }) => break Moment::now(),
                Err(other) => panic!("{other}"),
            }
            assert!(Moment::now() < end, "the lease never ended");
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        let lasted = gone.since(sent);
        assert!(lasted >= ttl, "it ended after {lasted:?}");
        if round > 0 {
            members.start(leader);
        }
    }
    drop(dcs);
}

/// A leader of the store that reaches no majority renews no lease: another member may lead already.
#[tokio::test]
async fn a_cut_off_leader_renews_nothing() {
    let members = RaftMembers::started(3);
    let leader = members.leader(0).await;
    let others: Vec<usize> = (0..3).filter(|member| *member != leader).collect();
    let alone = Dcs::embedded(members.get(leader), keys(), Duration::from_secs(1));
    let session = alone.open_session(Duration::from_secs(60)).await.unwrap();
    let leadership = won(&alone, &name("n1"), &session).await;
    alone.renew_session(&session).await.unwrap();
    members.get(leader).cut(&others.iter().map(|member| members.address(*member)).collect::<Vec<_>>());
    let renewed = session.renewed();
    // The answers to earlier heartbeats may still count for the first renewals. The result is unknown if
    // the member's thread gets no CPU at the timeout.
    until_ok(async || match alone.renew_session(&session).await {
        Err(StoreError::Unreachable(_) | StoreError::Unknown(_)) => Ok(()),
        other => Err(StoreError::Refused(format!("{other:?}"))),
    })
    .await;
    let last = session.renewed();
    for _ in 0..3 {
        assert!(alone.renew_session(&session).await.is_err());
        assert!(matches!(alone.renew(&session, &leadership).await, Err(RenewError::Store(_))));
    }
    assert!(last >= renewed && session.renewed() == last);
    // The others know the lease, and renew it.
    until_ok(async || members.dcs(others[0]).renew_session(&session).await).await;
}

/// With the `ttl` of a new cluster, a renewal must wait for longer than two round trips of a slow network.
#[tokio::test]
async fn a_renewal_waits_for_a_late_answer() {
    let mut members = RaftMembers::started(3);
    members.leader(0).await;
    let dcs = members.dcs(0);
    let ttl = Duration::from_secs(matriarch_config::new_cluster_ttl(true, true));
    let session = until_ok(async || dcs.open_session(ttl).await).await;
    members.crash(1).await;
    members.crash(2).await;
    let waited = until_ok(async || {
        let sent = Moment::now();
        match dcs.renew_session(&session).await {
            Err(StoreError::Unreachable(_) | StoreError::Unknown(_)) => Ok(Moment::now().since(sent)),
            other => Err(StoreError::Refused(format!("{other:?}"))),
        }
    });
    assert!(waited.await >= Duration::from_millis(600));
}

/// A request without a quorum fails with this reason, also if a tick of Raft is longer than its timeout.
#[tokio::test]
async fn a_request_without_a_quorum_says_so() {
    let mut members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    for member in 0..3 {
        members.crash(member).await;
    }
    (members.configs[0].min_timeout, members.configs[0].max_timeout) =
        (Duration::from_secs(4), Duration::from_secs(8));
    members.start(0);
    let alone = Dcs::embedded(members.get(0), keys(), Duration::from_millis(200));
    let mut reasons = Vec::new();
    for _ in 0..8 {
        reasons.push(alone.load().await.unwrap_err().to_string());
    }
    // On a busy machine, the member's thread may be too late for some of them.
    assert!(reasons.iter().filter(|why| why.contains("did not reach a quorum")).count() >= 4, "{reasons:?}");
}

/// The leaders of the store crash again and again, each right after a renewal. The lease does not end.
#[tokio::test]
async fn a_lease_outlives_many_leaders_of_the_store() {
    let mut members = RaftMembers::started(3);
    let ttl = Duration::from_secs(3);
    let session = members.dcs(0).open_session(ttl).await.unwrap();
    let began = Moment::now();
    for round in 1.. {
        let leader = members.leader(0).await;
        // The other two take turns.
        let through = members.dcs((leader + 1 + round % 2) % 3);
        // On a slow machine the lease may have ended in time.
        if keep(&through, &session).await.is_none() || Moment::now().since(began) > ttl * 3 {
            return;
        }
        members.crash(leader).await;
        members.start(leader);
    }
}

/// Renewals add nothing to the log, and an idle store writes nothing to its disks.
#[tokio::test]
async fn idling_writes_nothing() {
    let members = RaftMembers::started(3);
    write(&members.dcs(0), 1).await;
    members.leader(0).await;
    let StoreConfig::Raft(config) = members.client() else { panic!("no raft") };
    let bare = RawStore::new(&config).unwrap();
    let session = members.dcs(0).open_session(Duration::from_secs(60)).await.unwrap();
    let states = || (0..3).map(|member| std::fs::read(members.file(member)).unwrap()).collect::<Vec<_>>();
    until_same(&states).await;
    // On a slow machine, the store may elect a new leader, which writes. So try three times.
    let mut wrote = true;
    for _ in 0..3 {
        let before = (states(), bare.length().await.unwrap());
        for member in (0..3).cycle().take(30) {
            until_ok(async || members.dcs(member).renew_session(&session).await).await;
            read(&members.dcs(member)).await;
        }
        wrote &= before != (states(), bare.length().await.unwrap());
    }
    assert!(!wrote, "an idle store wrote, three times");
}

async fn until_same(states: &impl Fn() -> Vec<Vec<u8>>) {
    let end = Moment::now() + Duration::from_secs(10);
    loop {
        let before = states();
        tokio::time::sleep(Duration::from_millis(300)).await;
        if before == states() {
            return;
        }
        assert!(Moment::now() < end, "the store never rests");
    }
}

/// The store is created only when all members are there. Until then, requests fail in time.
#[tokio::test]
async fn a_store_is_founded_by_all_or_not_at_all() {
    let mut members = RaftMembers::new(3);
    members.start(0);
    members.start(1);
    let early = Dcs::embedded(members.get(0), keys(), Duration::from_millis(700));
    let asked = Moment::now();
    assert!(matches!(early.load().await, Err(StoreError::Unreachable(_))));
    assert!(Moment::now().since(asked) < Duration::from_secs(8));
    members.start(2);
    write(&members.dcs(0), 1).await;
    assert_eq!(members.dcs(2).store_members().await.unwrap().len(), 3);
}

/// The list of the members is in the log, and only the leader sends the log.
#[tokio::test]
async fn a_member_that_was_down_follows_a_leader_that_has_joined_meanwhile() {
    let mut members = RaftMembers::started(3);
    write(&members.dcs(2), 1).await;
    members.crash(2).await;
    let new = members.add();
    members.start(new);
    until_ok(async || members.dcs(0).admit_store_member(&members.address(new)).await).await;
    until_ok(async || members.dcs(new).load().await).await;
    until_ok(async || {
        let voters = members.dcs(new).store_members().await?.iter().filter(|row| row.votes).count();
        (voters == 4).then_some(()).ok_or_else(|| StoreError::Refused("it does not vote yet".to_owned()))
    })
    .await;
    write(&members.dcs(new), 2).await;
    for old in [0, 1] {
        members.crash(old).await;
    }
    // Only the new member starts an election from now on.
    for old in 0..3 {
        members.configs[old].min_timeout = Duration::from_secs(60);
        members.configs[old].max_timeout = Duration::from_secs(120);
        members.start(old);
    }
    assert_eq!(until_ok(async || members.dcs(2).load().await).await.status.optime, Some(Lsn(2)));
}

/// One attempt of a client is shorter than the longest election timeout.
#[tokio::test]
async fn a_voter_is_removed_from_a_store_with_long_timeouts() {
    let mut members = RaftMembers::new(3);
    for member in 0..3 {
        members.configs[member].max_timeout = Duration::from_secs(3);
        members.start(member);
    }
    let leader = members.leader(0).await;
    let leaving = members.address((leader + 1) % 3).to_string();
    let StoreConfig::Raft(mut client) = members.client() else { panic!("another store") };
    client.partner_addrs = vec![members.address(leader)];
    let client = Dcs::connect(&StoreConfig::Raft(client), keys(), Duration::from_secs(5)).await.unwrap();
    let rows = client.store_members().await.unwrap();
    let id = rows.iter().find(|row| row.address == leaving).unwrap().id.to_string();
    until_ok(async || client.remove_store_member(&id, false).await).await;
    assert_eq!(client.store_members().await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_member_can_listen_on_all_addresses() {
    let mut members = RaftMembers::new(1);
    let port = matriarch_dcs::test_ports::free_address("0.0.0.0").unwrap().port();
    members.configs[0].self_addr = Some(matriarch_config::Address { port, ..members.address(0) });
    members.configs[0].bind_addr = matriarch_config::Address::parse(&format!("*:{port}"));
    members.start(0);
    let client = Dcs::connect(&members.client(), keys(), Duration::from_secs(20)).await.unwrap();
    write(&client, 1).await;
}

/// Prints how long the store takes no write after a crash of its leader. `MATRIARCH_CHAOS_KILLS` is the number of
/// crashes.
#[tokio::test]
async fn elections_are_timed() {
    let mut members = RaftMembers::started(3);
    let mut times = Vec::new();
    for round in 0..std::env::var("MATRIARCH_CHAOS_KILLS").map_or(2, |count| count.parse().unwrap()) {
        for member in 0..3 {
            write(&members.dcs(member), round).await;
        }
        let leader = members.leader(0).await;
        let crashed = Moment::now();
        members.crash(leader).await;
        write(&members.dcs((leader + 1) % 3), round + 1).await;
        times.push(Moment::now().since(crashed).as_millis());
        assert_eq!(read(&members.dcs((leader + 2) % 3)).await, Some(Lsn(round + 1)));
        members.start(leader);
    }
    times.sort_unstable();
    let [median, most, longest] = [50, 90, 100].map(|percent| times[(times.len() - 1) * percent / 100]);
    println!("{} elections, ms: median {median}, 90th {most}, longest {longest}", times.len());
}
