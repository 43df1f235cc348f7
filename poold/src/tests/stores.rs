//! Tests of a host whose Raft log or snapshots are lost.

use crate::test_pool::TestPool;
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
