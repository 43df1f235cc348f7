//! Tests of a host whose Raft log, snapshots or commit index are lost.

use crate::test_pool::{TestPool, eventually, has_change};
use pool_state::command::PoolCommand;
use pool_state::entry::{Entry, EntryForm, Seed};
use pool_state::{Timing, features::NEWEST};
use poold_core::{
    consensus::{Consensus, LogOpenError, StartError, StartOptions},
    identity::SharedIdentity,
};

async fn start_again(pool: &TestPool) -> Result<Consensus, StartError> {
    let host = &pool.hosts[0];
    let options = StartOptions {
        data_dir: &host.data_dir,
        pool_id: "pool-of-a-test",
        host: host.id,
        timing: Timing::fast(),
        feature_level: NEWEST,
        is_witness: false,
        identity: SharedIdentity::new(host.identity()),
    };
    Consensus::start(options).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_whose_log_is_gone_does_not_vote_again() {
    let mut pool = TestPool::new(1).await;
    pool.hosts[0].kill().await;
    std::fs::remove_dir_all(pool.hosts[0].data_dir.join("raft")).unwrap();
    let error = start_again(&pool).await.err();
    assert!(matches!(error, Some(StartError::Log { source: LogOpenError::Lost { .. }, .. })), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_whose_snapshot_is_gone_does_not_start_from_nothing() {
    let mut pool = TestPool::new(1).await;
    for secret in 0..20 {
        pool.change(0, secret).await.unwrap();
    }
    pool.hosts[0].compact_log().await;
    pool.hosts[0].kill().await;

    // The host can restart from its Raft snapshot, although the start of its Raft log was purged.
    pool.hosts[0].start().await;
    let state = pool.hosts[0].consensus().read_linearizable().await.unwrap();
    assert_eq!(state.tokens.len(), 20);
    drop(state);
    pool.hosts[0].kill().await;

    std::fs::remove_dir_all(pool.hosts[0].data_dir.join("snapshots")).unwrap();
    let error = start_again(&pool).await.err();
    assert!(matches!(error, Some(StartError::SnapshotLost { .. })), "{error:?}");
}

/// To a restarted leader, an entry whose commit index was lost looks like one that was never committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_leader_serves_nothing_until_it_has_applied_its_whole_log() {
    let mut pool = TestPool::new(3).await;
    let leader = pool.leader().await;
    pool.hosts.swap(0, leader);
    pool.change(0, 1).await.unwrap();
    pool.hosts[1].kill().await;
    pool.hosts[2].kill().await;
    let entry = Entry {
        form: EntryForm::Names,
        request_id: None,
        principal: "admin".to_owned(),
        time_ms: poold_core::clock::pool_ms(),
        seed: Seed([0; 32]),
        command: PoolCommand::CreateToken { secret_hash: [2; 32], ttl_ms: 60_000 }.into(),
    };
    let mut metrics = pool.hosts[0].consensus().metrics();
    let before = metrics.borrow().last_log_index;
    drop(pool.hosts[0].consensus().raft().client_write_ff(entry).await.unwrap());
    metrics.wait_for(|now| now.last_log_index > before).await.unwrap();
    pool.hosts[0].kill().await;

    pool.hosts[0].start().await;
    let restarted = pool.hosts[0].consensus().clone();
    eventually("it resumes its term", || async { restarted.metrics().borrow().state.is_leader() }).await;
    assert!(has_change(&restarted.local(), 1) && !restarted.is_leader());
    pool.hosts[1].start().await;
    assert!(has_change(&restarted.read_linearizable().await.unwrap(), 2));
}
