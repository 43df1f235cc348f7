//! Tests of pools with several hosts in one process, over real TLS.

use crate::join::JoinError;
use crate::test_pool::{TestPool, by_admin, eventually, free_address, has_change};
use pool_state::{Command, Rejection, Timing, command::PoolCommand};
use poold_core::consensus::{ProposeError, ProposeMeta, ReadError};
use proto::HostId;
use proto::v1::host_service_client::HostServiceClient;
use proto::v1::raft_service_client::RaftServiceClient;
use proto::v1::{CreateJoinTokenRequest, LeaveRequest, ListHostsRequest, RaftMessage, RequestMeta};
use std::time::{Duration, Instant};
use tonic::Code;
use tonic::transport::Identity;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_acknowledged_survives_the_leader() {
    let mut pool = TestPool::new(3).await;
    pool.change(0, 1).await.unwrap();
    let dead = pool.leader().await;
    pool.hosts[dead].kill().await;
    let alive = (dead + 1) % 3;
    eventually("the others accept a change", async || pool.change(alive, 2).await.is_ok()).await;
    let state = pool.hosts[(dead + 2) % 3].consensus().read_linearizable().await.unwrap();
    assert!(has_change(&state, 1) && has_change(&state, 2), "{:?}", state.tokens);

    // Restart the killed leader. Once it has caught up and votes again, the pool must survive another host's failure.
    pool.hosts[dead].start().await;
    let state = pool.hosts[dead].consensus().read_linearizable().await;
    assert!(state.is_ok_and(|state| has_change(&state, 2)));
    pool.hosts[alive].kill().await;
    eventually("the returned host helps to decide", async || pool.change(dead, 3).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_comes_back_at_another_address_is_found() {
    let mut pool = TestPool::new(3).await;
    let moved = pool.leader().await;
    pool.hosts[moved].kill().await;
    let other = (moved + 1) % 3;
    eventually("the others accept a change", async || pool.change(other, 1).await.is_ok()).await;
    // The host restarts believing that it is still the leader, while the others know only its old address.
    pool.hosts[moved].address = free_address();
    pool.hosts[moved].start().await;
    let (id, address) = (pool.hosts[moved].id, pool.hosts[moved].address.to_string());
    eventually("the pool has its new address", async || {
        pool.hosts[other].consensus().local().hosts.get(&id).is_some_and(|host| host.address == address)
    })
    .await;
    let state = pool.hosts[moved].consensus().read_linearizable().await;
    assert!(state.is_ok_and(|state| has_change(&state, 1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_host_takes_a_change_and_every_host_reads_it() {
    let pool = TestPool::new(3).await;
    for (at, secret) in [(0, 1), (1, 2), (2, 3)] {
        let index = pool.change(at, secret).await.unwrap();
        for host in &pool.hosts {
            let state = host.consensus().read_linearizable().await.unwrap();
            assert!(state.revision >= index, "{}: {} < {index}", host.id, state.revision);
            assert!(has_change(&state, secret));
        }
    }
    // A rejection reaches the caller as `Rejected`, even when the proposal was forwarded to the leader.
    for host in &pool.hosts {
        let command = Command::Pool(PoolCommand::RevokeToken { token: proto::TokenId(1) });
        let error = host.consensus().propose(command, by_admin()).await.err();
        assert!(matches!(error, Some(ProposeError::Rejected(Rejection::NotFound { .. }))), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_leader_decided_is_proposed_by_it_in_its_term_or_not_at_all() {
    let pool = TestPool::new(3).await;
    let leader = pool.leader().await;
    let term = pool.hosts[leader].consensus().term();
    let token =
        |secret: u8| Command::Pool(PoolCommand::CreateToken { secret_hash: [secret; 32], ttl_ms: 3_600_000 });
    pool.hosts[leader].consensus().propose_as_leader(term, token(1), by_admin()).await.unwrap();
    let earlier = pool.hosts[leader].consensus().propose_as_leader(term - 1, token(2), by_admin()).await;
    assert!(matches!(earlier, Err(ProposeError::NoQuorum)), "{earlier:?}");
    let follower = (leader + 1) % 3;
    let elsewhere = pool.hosts[follower].consensus().propose_as_leader(term, token(3), by_admin()).await;
    assert!(
        matches!(elsewhere, Err(ProposeError::NoQuorum)),
        "handed on to a leader that did not decide it: {elsewhere:?}"
    );
    let state = pool.hosts[leader].consensus().read_linearizable().await.unwrap();
    let changes = [1, 2, 3].map(|secret| has_change(&state, secret));
    assert_eq!(changes, [true, false, false], "{:?}", state.tokens);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_request_is_applied_once() {
    let pool = TestPool::new(3).await;
    let meta = || ProposeMeta { request_id: Some("one".to_owned()), ..by_admin() };
    let command = || Command::Pool(PoolCommand::CreateToken { secret_hash: [9; 32], ttl_ms: 3_600_000 });
    let mut outcomes = Vec::new();
    for host in &pool.hosts {
        outcomes.push(host.consensus().propose(command(), meta()).await.unwrap().1);
    }
    assert!(outcomes.windows(2).all(|pair| pair[0] == pair[1]), "{outcomes:?}");
    let state = pool.hosts[0].consensus().read_linearizable().await.unwrap();
    assert_eq!(state.tokens.values().filter(|token| token.secret_hash == [9; 32]).count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_majority_promises_nothing() {
    let mut pool = TestPool::new(3).await;
    let leader = pool.leader().await;
    for other in (0..3).filter(|index| *index != leader) {
        pool.hosts[other].kill().await;
    }
    let alone = pool.hosts[leader].consensus().clone();
    // The age of the last quorum acknowledgement must keep growing in real time, even if openraft's metrics are no
    // longer updated.
    let silent_since = Instant::now();
    eventually("two seconds without a majority", async || silent_since.elapsed() > Duration::from_secs(2))
        .await;
    let age = alone.quorum_ack_age();
    assert!(age.is_none_or(|age| age > Duration::from_millis(1_800)), "{age:?}");

    let start = Instant::now();
    let changed = pool.change(leader, 1).await;
    assert!(matches!(changed, Err(ProposeError::NoQuorum)), "{changed:?}");
    let read = alone.read_linearizable().await.err();
    assert!(matches!(read, Some(ReadError::NoQuorum)), "{read:?}");
    assert!(start.elapsed() < Duration::from_secs(12), "{:?}", start.elapsed());

    for other in (0..3).filter(|index| *index != leader) {
        pool.hosts[other].start().await;
    }
    eventually("the pool decides again", async || pool.change(leader, 2).await.is_ok()).await;
    let state = alone.read_linearizable().await.unwrap();
    assert!(!has_change(&state, 1), "a refused change was made");
    eventually("the proof is young again", async || {
        let leader = pool.leader().await;
        pool.hosts[leader].consensus().quorum_ack_age().is_some_and(|age| age < Duration::from_secs(1))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_lost_its_majority_refuses_changes_and_writes_nothing_down() {
    let mut pool = TestPool::new(3).await;
    let leader = pool.leader().await;
    let alone = pool.hosts[leader].consensus().clone();
    for other in (0..3).filter(|index| *index != leader) {
        pool.hosts[other].kill().await;
    }
    let renewed = Duration::from_millis(Timing::fast().lease_renew_ms);
    eventually("nobody follows it", async || alone.quorum_ack_age().is_none_or(|age| age > renewed)).await;
    let before = alone.local().tokens.len();
    // The change must fail with `NoQuorum`, although the leader can't know yet whether the other two hosts are down or
    // only slow.
    let changed = pool.change(leader, 1).await;
    assert!(matches!(changed, Err(ProposeError::NoQuorum)), "its fate is unknown: {changed:?}");

    eventually("it knows", async || alone.check_quorum().await.is_err()).await;
    let mut admin = HostServiceClient::new(pool.admin_channel(leader).await);
    let start = Instant::now();
    let meta = Some(RequestMeta { request_id: "one".to_owned() });
    let refused =
        admin.create_join_token(CreateJoinTokenRequest { meta, ttl_seconds: 60 }).await.unwrap_err();
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    assert_eq!(refused.code(), Code::Unavailable);
    let state = alone.local();
    for other in (0..3).filter(|index| *index != leader) {
        let name = state.host_name(pool.hosts[other].id);
        assert!(refused.message().contains(&name), "{name}: {refused:?}");
    }
    assert!(refused.metadata().contains_key(proto::AGE_HEADER));

    for other in (0..3).filter(|index| *index != leader) {
        pool.hosts[other].start().await;
    }
    eventually("the pool decides again", async || pool.change(leader, 2).await.is_ok()).await;
    let state = alone.read_linearizable().await.unwrap();
    let others = state.tokens.values().filter(|token| token.secret_hash != [2; 32]);
    assert_eq!(others.count(), before, "a refused change was made");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_voters_that_its_leader_did_not_finish_is_finished() {
    let pool = TestPool::new(3).await;
    let leader = pool.leader().await;
    let consensus = pool.hosts[leader].consensus().clone();
    let configs = |consensus: &poold_core::consensus::Consensus| {
        consensus.metrics().borrow().membership_config.membership().get_joint_config().clone()
    };
    let before = consensus.metrics().borrow().membership_config.log_id().map(|id| id.index);
    let fewer: std::collections::BTreeSet<u64> = pool
        .hosts
        .iter()
        .map(|host| host.id.0)
        .filter(|id| *id != pool.hosts[(leader + 1) % 3].id.0)
        .collect();
    let mut metrics = consensus.metrics();
    // Start a voter change and abandon it in joint consensus, as if the leader had died between the two membership
    // entries.
    tokio::select! {
        biased;
        seen = metrics.wait_for(|now| now.membership_config.membership().get_joint_config().len() == 2) => {
            drop(seen.unwrap());
        }
        changed = consensus.raft().change_membership(fewer, true) => panic!("not cut short: {changed:?}"),
    }
    for host in &pool.hosts {
        eventually("every host has the voters that are due, and no half-way change", async || {
            let configs = configs(host.consensus());
            let log_id = host.consensus().metrics().borrow().membership_config.log_id().map(|id| id.index);
            log_id > before && configs.len() == 1 && configs[0].len() == 3
        })
        .await;
    }
}

/// Removes a host through another host's API, as an operator does.
async fn remove(pool: &TestPool, at: usize, host: HostId) {
    let mut client = HostServiceClient::new(pool.admin_channel(at).await);
    let request = LeaveRequest {
        meta: Some(RequestMeta { request_id: format!("remove {host}") }),
        host: pool.hosts[at].consensus().local().host_name(host),
        force: false,
    };
    let removed = client.leave(request.clone()).await.unwrap().into_inner();
    assert_eq!((removed.id, removed.state.as_str()), (host.0, "removed"));
    // A retry of the request must succeed, although no member has the removed host's name any more.
    assert_eq!(client.leave(request).await.unwrap().into_inner().id, host.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_host_is_refused_and_comes_back_as_another_one() {
    let mut pool = TestPool::new(3).await;
    let removed = pool.hosts.remove((pool.leader().await + 1) % 3);
    let identity = removed.identity();
    remove(&pool, 0, removed.id).await;
    for host in &pool.hosts {
        eventually("every host has put it out", async || host.consensus().is_fully_removed(removed.id)).await;
    }
    // Check that the removed host's calls are refused, although its certificate is still signed by the pool's CA.
    let channel = pool.channel(0, Some(Identity::from_pem(&identity.cert_pem, &identity.key_pem))).await;
    let message = RaftMessage { target: pool.hosts[0].id.0, payload: Vec::new() };
    let refused = RaftServiceClient::new(channel.clone()).vote(message).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    let refused = HostServiceClient::new(channel).list(ListHostsRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    // A join with the removed host's old data directory fails with an error that says the host was removed.
    let token = pool.token(3600).await.encode();
    let name = removed.data_dir.file_name().unwrap().to_string_lossy();
    let joined = pool.join(&name, &token).await.map(|host| host.id);
    assert!(matches!(joined, Err(JoinError::WasRemoved { .. })), "{joined:?}");
    let voters = || pool.hosts[0].consensus().voters().len();
    eventually("two hosts have one voter", async || voters() == 1).await;
    let term = pool.hosts[0].consensus().term();
    pool.change(0, 1).await.unwrap();

    pool.grow().await;
    let again = pool.hosts.last().unwrap();
    assert_ne!(again.id, removed.id);
    assert_eq!(pool.hosts[0].consensus().term(), term, "the removed host forced an election");
    drop(removed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_can_be_removed() {
    let mut pool = TestPool::new(4).await;
    let leader = pool.leader().await;
    let removed = pool.hosts.remove(leader);
    remove(&pool, 0, removed.id).await;
    eventually("the others go on", async || pool.change(0, 1).await.is_ok()).await;
    for host in &pool.hosts {
        eventually("every host has put it out", async || host.consensus().is_fully_removed(removed.id)).await;
    }
    eventually("three hosts vote", async || pool.hosts[0].consensus().voters().len() == 3).await;
    assert!(!pool.hosts[0].consensus().voters().contains(&removed.id));
    // Check that the removed host, which is still running, refuses to serve its stale pool state to clients.
    pool.hosts.push(removed);
    let mut client = HostServiceClient::new(pool.admin_channel(3).await);
    let refused = client.list(ListHostsRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_host_gets_the_state_by_snapshot_when_the_log_is_gone() {
    let mut pool = TestPool::new(1).await;
    for secret in 0..50 {
        pool.change(0, secret).await.unwrap();
    }
    pool.hosts[0].compact_log().await;

    pool.grow().await;
    let state = pool.hosts[1].consensus().read_linearizable().await.unwrap();
    assert!(state.tokens.len() >= 50, "{}", state.tokens.len());
    let files = std::fs::read_dir(pool.hosts[1].data_dir.join("snapshots")).unwrap().count();
    assert_eq!(files, 1, "the state did not come as a snapshot");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_for_another_host_or_from_no_host_are_not_obeyed() {
    let pool = TestPool::new(2).await;
    let host = pool.hosts[1].identity();
    let as_host = pool.channel(0, Some(Identity::from_pem(&host.cert_pem, &host.key_pem))).await;
    let mut raft = RaftServiceClient::new(as_host);
    let message = |target| RaftMessage { target, payload: vec![0xff; 64] };
    assert_eq!(raft.append(message(2)).await.unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(raft.append(message(1)).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(raft.propose(message(1)).await.unwrap_err().code(), Code::InvalidArgument);
    let mut as_user = RaftServiceClient::new(pool.admin_channel(0).await);
    assert_eq!(as_user.append(message(1)).await.unwrap_err().code(), Code::PermissionDenied);
    let mut as_nobody = RaftServiceClient::new(pool.channel(0, None).await);
    assert_eq!(as_nobody.append(message(1)).await.unwrap_err().code(), Code::Unauthenticated);
    pool.change(0, 1).await.unwrap();
}
