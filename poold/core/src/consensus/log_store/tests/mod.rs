//! Tests of the Raft log with interrupted purges, corruption and a failing disk.

mod power;
mod space;

use super::*;
use openraft::{CommittedLeaderId, EntryPayload};
use pool_state::EntryForm;
use pool_state::command::HostCommand;

fn log_id(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(1, 1), index)
}

/// Builds an entry whose command has a payload of `bytes` bytes.
fn entry(index: u64, bytes: usize, form: EntryForm) -> Entry<TypeConfig> {
    let update = pool_state::command::UpdateHost {
        host: HostId(1),
        incarnation: proto::Incarnation("i".repeat(bytes)),
        replica_fingerprint: proto::CertificateFingerprint([0; 32]),
        boot_id: String::new(),
        address: String::new(),
        vm_memory: proto::ByteCount(0),
    };
    let payload = EntryPayload::Normal(pool_state::Entry {
        form,
        request_id: None,
        principal: String::new(),
        time_ms: 0,
        seed: pool_state::Seed([0; 32]),
        command: pool_state::Command::Host(HostCommand::UpdateHost(update)),
    });
    Entry { log_id: log_id(index), payload }
}

/// Creates a log with these entries, marked as purged up to `purged`.
async fn log(dir: &Path, indices: impl Iterator<Item = u64>, purged: Option<u64>) -> LogStore {
    let owner = LogOwner { pool_id: "p".to_owned(), host: HostId(1) };
    LogStore::create(dir, &owner).await.unwrap();
    let store = LogStore::open(dir, &owner).await.unwrap();
    for index in indices {
        let entry = Entry::<TypeConfig> { log_id: log_id(index), payload: EntryPayload::Blank };
        store.shared.log.insert(key(index), seal(&entry).unwrap()).unwrap();
    }
    if let Some(purged) = purged {
        store.put(PURGED, &log_id(purged)).unwrap();
    }
    store.sync().await.unwrap();
    drop(store);
    LogStore::open(dir, &owner).await.unwrap()
}

#[tokio::test]
async fn a_disk_that_can_not_sync_ends_raft() {
    use crate::consensus::clients::HostClients;
    use crate::consensus::flusher::failing_file;
    use crate::consensus::network::Network;
    use crate::consensus::quorum::QuorumProof;
    use crate::consensus::{PoolRaft, state_store::StateStore};
    use crate::identity::{HostIdentity, SharedIdentity};
    let dir = tempfile::tempdir().unwrap();
    let db = sled::Config::new().path(dir.path().join("raft")).flush_every_ms(None).open().unwrap();
    let (log, meta) = (db.open_tree("log").unwrap(), db.open_tree("meta").unwrap());
    let flusher = Flusher::spawn(db, Some(failing_file()), dir.path()).unwrap();
    let reached = Arc::new(HighWaterFile::open(dir.path()).unwrap());
    let durability = Durability::default();
    let log = LogStore { shared: Arc::new(Shared { log, meta, flusher, reached, durability }) };
    let (store, state) =
        StateStore::open(&dir.path().join("snapshots"), pool_state::features::NEWEST).unwrap();
    let [ca_pem, cert_pem, key_pem] = [const { String::new() }; 3];
    let identity = SharedIdentity::new(HostIdentity { ca_pem, cert_pem, key_pem });
    let health = crate::consensus::step_down::LeaderHealth::new(
        pool_state::Timing::default(),
        log.durability(),
        QuorumProof::default(),
        Default::default(),
    );
    let network = Network::new(HostClients::new(HostId(1), identity, state), health);
    let config = Arc::new(openraft::Config::default());
    let raft = PoolRaft::new(1, config, network, log, store).await.unwrap();
    let node = std::collections::BTreeMap::from([(1, openraft::BasicNode::new("here"))]);
    assert!(raft.initialize(node).await.is_err());
    let mut metrics = raft.metrics();
    let ended = metrics.wait_for(|now| now.running_state.is_err());
    tokio::time::timeout(std::time::Duration::from_secs(10), ended).await.unwrap().unwrap();
}

#[tokio::test]
async fn an_interrupted_purge_is_finished_at_the_next_start() {
    let dir = tempfile::tempdir().unwrap();
    // Simulate a power loss after a Raft snapshot up to index 100 was installed, but before the old log entries 1 to 50
    // were deleted.
    let mut store = log(dir.path(), 1..=50, Some(100)).await;
    let state = store.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(log_id(100)));
    assert!(store.try_get_log_entries(0..200).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_start_that_the_power_or_the_space_ended_does_not_damage_the_log() {
    let dir = tempfile::tempdir().unwrap();
    drop(log(dir.path(), 1..=50, None).await);
    let unfinished = dir.path().join("snap.00000000000FFFFF.generating");
    fs::write(&unfinished, b"").unwrap();
    let owner = LogOwner { pool_id: "p".to_owned(), host: HostId(1) };
    let mut store = LogStore::open(dir.path(), &owner).await.unwrap();
    assert_eq!(store.try_get_log_entries(0..200).await.unwrap().len(), 50);
    assert!(!unfinished.exists());
}

#[tokio::test]
async fn a_peer_gets_no_more_than_one_message_holds() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = log(dir.path(), 1..=10, None).await;
    assert_eq!(store.limited_get_log_entries(1, 11).await.unwrap().len(), 10);
    assert_eq!(store.limited_get_log_entries(3, 5).await.unwrap().len(), 2);
    for index in 1..=10 {
        store
            .shared
            .log
            .insert(key(index), seal(&entry(index, 200 << 10, EntryForm::Names)).unwrap())
            .unwrap();
    }
    assert_eq!(store.limited_get_log_entries(1, 11).await.unwrap().len(), 6);
    assert_eq!(store.limited_get_log_entries(10, 11).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_log_with_a_hole_or_a_flipped_bit_is_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = log(dir.path(), (1..=10).filter(|index| *index != 5), None).await;
    assert_eq!(store.try_get_log_entries(1..5).await.unwrap().len(), 4);
    assert!(store.try_get_log_entries(1..11).await.is_err());
    let mut sealed = store.shared.log.get(key(3)).unwrap().unwrap().to_vec();
    sealed[0] ^= 1;
    store.shared.log.insert(key(3), sealed).unwrap();
    assert!(store.try_get_log_entries(1..5).await.is_err());
}

#[tokio::test]
async fn a_damaged_segment_or_index_is_reported_with_its_remedy() {
    const SEGMENT_BYTES: u64 = 512 << 10;
    let owner = LogOwner { pool_id: "p".to_owned(), host: HostId(1) };
    for (prefix, offset) in [(DB_FILE, 8192), ("snap.", 0)] {
        let dir = tempfile::tempdir().unwrap();
        let store = log(dir.path(), 1..=1, None).await;
        // With a third segment, sled no longer takes damage in the first for a torn write.
        let is_short = |_: &u64| fs::metadata(dir.path().join(DB_FILE)).unwrap().len() <= 2 * SEGMENT_BYTES;
        for index in (2..).take_while(is_short) {
            let sealed = seal(&entry(index, 2_000, EntryForm::Names)).unwrap();
            store.shared.log.insert(key(index), sealed).unwrap();
            store.sync().await.unwrap();
        }
        drop(store);
        let mut files = fs::read_dir(dir.path()).unwrap().map(Result::unwrap);
        let path = files.find(|file| file.file_name().to_string_lossy().starts_with(prefix)).unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        bytes[offset] ^= 1;
        fs::write(path, bytes).unwrap();
        let refused = LogStore::open(dir.path(), &owner).await.err().unwrap().to_string();
        assert!(
            refused.contains("is damaged") && refused.contains("poolctl host forget"),
            "{prefix}: {refused}"
        );
    }
}

#[tokio::test]
async fn a_log_that_is_just_being_closed_is_waited_for() {
    let dir = tempfile::tempdir().unwrap();
    drop(log(dir.path(), 1..=3, None).await);
    let file = File::open(dir.path().join(DB_FILE)).unwrap();
    let held = Flock::lock(file, FlockArg::LockExclusive).unwrap();
    let owner = LogOwner { pool_id: "p".to_owned(), host: HostId(1) };
    // Release the file lock while `open` waits for it. `join!` polls `open` first, so `open` initially finds the lock
    // held.
    let (opened, ()) = tokio::join!(LogStore::open(dir.path(), &owner), async { drop(held) });
    assert_eq!(opened.unwrap().try_get_log_entries(..).await.unwrap().len(), 3);
}

#[tokio::test]
async fn a_log_that_ends_before_what_was_acknowledged_is_not_opened() {
    let dir = tempfile::tempdir().unwrap();
    let owner = LogOwner { pool_id: "p".to_owned(), host: HostId(1) };
    let mut store = log(dir.path(), 1..=10, None).await;
    store.shared.reached.appended(10).unwrap();
    store.save_vote(&Vote::new(3, 1)).await.unwrap();
    // Truncate the Raft log deliberately, as a new leader may request. Reopening it must not report lost entries.
    store.truncate(log_id(8)).await.unwrap();
    drop(store);
    let store = LogStore::open(dir.path(), &owner).await.unwrap();
    // Simulate sled's reaction to bit rot: it drops the damaged record and everything after it.
    store.remove(key(7)..).unwrap();
    store.sync().await.unwrap();
    drop(store);
    let refused = LogStore::open(dir.path(), &owner).await.err().unwrap();
    assert!(
        matches!(refused, LogOpenError::Reverted { last: 6, acknowledged: 7, voted: 3, .. }),
        "{refused}"
    );
    assert!(refused.to_string().contains("poolctl host forget"), "{refused}");
    // Opening the log must succeed again once a Raft snapshot covers the lost entries.
    let store = LogStore::open_files(dir.path()).await.unwrap();
    store.put(PURGED, &log_id(100)).unwrap();
    store.sync().await.unwrap();
    drop(store);
    let store = LogStore::open(dir.path(), &owner).await.unwrap();
    store.put(VOTE, &Vote::<u64>::new(2, 1)).unwrap();
    store.sync().await.unwrap();
    drop(store);
    let refused = LogStore::open(dir.path(), &owner).await.err().unwrap();
    assert!(
        matches!(refused, LogOpenError::Reverted { term: 2, voted: 3, .. }),
        "a vote was lost: {refused}"
    );
}
