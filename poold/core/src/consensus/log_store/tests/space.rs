//! Tests of the Raft log's disk and memory usage.

use super::*;
use openraft::storage::RaftLogStorageExt as _;

/// Counts the blob files in which sled stores values that are too large for its own log.
fn files_apart(dir: &Path) -> usize {
    fs::read_dir(dir.join("blobs")).map_or(0, Iterator::count)
}

#[tokio::test]
async fn large_entries_are_stored_in_pieces_and_read_back_whole() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = log(dir.path(), 1..=1, None).await;
    // Include medium-sized log entries. Adjacent entries share a sled page, so several can need a blob file just as one
    // large entry does.
    let sizes = [10, 4_000, 4_096, 4_097, 9_000, 60_000, 127_000, 250_000];
    let entries = (2..).zip(sizes.into_iter().cycle().take(80));
    let entries: Vec<_> = entries.map(|(index, bytes)| entry(index, bytes, EntryForm::Names)).collect();
    for some in entries.chunks(7) {
        store.blocking_append(some.to_vec()).await.unwrap();
    }
    store.sync().await.unwrap();
    assert_eq!(files_apart(dir.path()), 0);
    let read = |from: usize, to: usize| entries[from - 2..to - 1].to_vec();
    assert_eq!(store.try_get_log_entries(2..=81).await.unwrap(), read(2, 81));
    assert_eq!(store.try_get_log_entries(9..12).await.unwrap(), read(9, 11));
    assert_eq!(store.last().unwrap(), Some(log_id(81)));
    store.truncate(log_id(74)).await.unwrap();
    assert_eq!(store.last().unwrap(), Some(log_id(73)));
    store.purge(log_id(65)).await.unwrap();
    assert_eq!(store.try_get_log_entries(..).await.unwrap(), read(66, 73));
    drop(store);
    let owner = LogOwner { pool_id: "p".to_owned(), host: HostId(1) };
    let mut store = LogStore::open(dir.path(), &owner).await.unwrap();
    assert_eq!(store.try_get_log_entries(..).await.unwrap(), read(66, 73));
    // Delete one piece of a large log entry; reading the entry must then fail.
    store.shared.log.remove([&key(73)[..], &[0, 5]].concat()).unwrap();
    assert!(store.try_get_log_entries(73..).await.is_err());
}

#[tokio::test]
async fn what_a_host_of_level_4_may_read_again_stays_whole() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = log(dir.path(), 1..=1, None).await;
    let old = entry(2, 60_000, EntryForm::Positions);
    store.blocking_append([old.clone()]).await.unwrap();
    let stored = store.shared.log.get(key(2)).unwrap().unwrap();
    assert_eq!(open::<Entry<TypeConfig>>(&stored).unwrap(), old);
    assert_eq!(store.try_get_log_entries(2..).await.unwrap(), [old]);
}

/// Returns the log's disk usage and this process's resident memory, in bytes.
fn taken(dir: &Path) -> (u64, u64) {
    use std::os::unix::fs::MetadataExt as _;
    let files = fs::read_dir(dir).unwrap().chain(fs::read_dir(dir.join("blobs")).unwrap());
    let disk = files.map(|file| file.unwrap().metadata().unwrap().blocks() * 512).sum();
    let statm = fs::read_to_string("/proc/self/statm").unwrap();
    let pages: u64 = statm.split(' ').nth(1).unwrap().parse().unwrap();
    (disk, pages * 4096)
}

#[tokio::test]
#[ignore = "takes minutes: `cargo xtask test --long`"]
async fn disk_and_memory_stay_flat_over_a_million_entries() {
    const ENTRIES: u64 = 1_000_000;
    const TOGETHER: u64 = 50;
    let dir = tempfile::tempdir().unwrap();
    let mut store = log(dir.path(), 1..=1, None).await;
    let mut early = None;
    let mut index = 2;
    while index < ENTRIES + TOGETHER {
        // Occasionally append an entry close to the maximum size.
        let bytes =
            |index: u64| if index.is_multiple_of(5_000) { 200_000 } else { 300 + index as usize % 700 };
        let some = (index..index + TOGETHER).map(|index| entry(index, bytes(index), EntryForm::Names));
        store.blocking_append(some.collect::<Vec<_>>()).await.unwrap();
        index += TOGETHER;
        // Sync every 1,000 entries, which is about one second's worth.
        if index % 1_000 < TOGETHER {
            store.sync().await.unwrap();
        }
        // Purge the log, as Raft does after each snapshot.
        if index % 5_000 < TOGETHER && index > 6_000 {
            store.purge(log_id(index - 1_000)).await.unwrap();
        }
        if index % 100_000 < TOGETHER {
            let (disk, memory) = taken(dir.path());
            eprintln!("{index} entries: {} MiB on disk, {} MiB in memory", disk >> 20, memory >> 20);
            let (first_disk, first_memory) = *early.get_or_insert((disk, memory));
            assert!(disk < 2 * first_disk + (16 << 20), "the disk fills up");
            assert!(memory < 2 * first_memory + (64 << 20), "the memory fills up");
        }
    }
}
