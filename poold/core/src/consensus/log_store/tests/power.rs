//! Power cut tests: all writes before some point reach the disk, plus a random subset of the next write's blocks.

use super::*;
use openraft::storage::RaftLogStorageExt as _;
use rand::RngExt as _;
use sim_core::random::Random;

const BLOCK_BYTES: usize = 4096;

/// Number of power cuts simulated in one test run.
const CUTS: u64 = 15;

/// Copies a file as it was at one instant. sled truncates its file in the background, always between two segments. A copy
/// that the truncation interrupts ends within a segment, which no power cut causes.
fn copy_file(from: &Path, to: &Path) {
    while fs::metadata(from).unwrap().len() != fs::copy(from, to).unwrap() {}
}

fn copy_all(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        match file.file_type().unwrap().is_dir() {
            true => copy_all(&file.path(), &to.join(file.file_name())),
            false => copy_file(&file.path(), &to.join(file.file_name())),
        }
    }
}

/// Simulates a power loss during writeback: applies a random subset of the blocks of `later`, the file's newer content,
/// to the file at `path`.
fn write_some_of(later: &[u8], path: &Path, rng: &mut Random) {
    let mut bytes = fs::read(path).unwrap();
    bytes.resize(bytes.len().max(later.len()), 0);
    let percent = rng.random_range(0..=100);
    for (block, new) in bytes.chunks_mut(BLOCK_BYTES).zip(later.chunks(BLOCK_BYTES)) {
        if rng.random_ratio(percent, 100) {
            block[..new.len()].copy_from_slice(new);
        }
    }
    fs::write(path, bytes).unwrap();
}

/// Generates random appends and purges on a log.
struct Writer {
    store: LogStore,
    rng: Random,
    next: u64,
    purged: u64,
}

impl Writer {
    fn some(&mut self) -> Vec<Entry<TypeConfig>> {
        let count = self.rng.random_range(1..20);
        let bytes = if self.rng.random_ratio(1, 6) { 200_000 } else { 900 };
        let bytes = self.rng.random_range(0..bytes);
        self.next += count;
        (self.next - count..self.next).map(|index| entry(index, bytes, EntryForm::Names)).collect()
    }

    /// Performs a random number of appends and purges, then syncs them all.
    async fn write(&mut self) {
        for _ in 0..self.rng.random_range(1..60) {
            let some = self.some();
            self.store.blocking_append(some).await.unwrap();
            if self.rng.random_ratio(1, 10) && self.next > self.purged + 50 {
                self.purged = self.next - 30;
                self.store.purge(log_id(self.purged)).await.unwrap();
            }
        }
        self.store.sync().await.unwrap();
    }

    /// Writes entries to the file without waiting for them to become durable.
    fn write_on(&mut self, entries: Vec<Entry<TypeConfig>>) {
        let mut batch = sled::Batch::default();
        for entry in entries {
            let sealed = seal(&entry).unwrap();
            pieces::insert(&mut batch, &entry, sealed);
        }
        self.store.shared.log.apply_batch(batch).unwrap();
        self.store.shared.log.flush().unwrap();
    }
}

#[tokio::test]
async fn what_was_durable_outlasts_a_power_cut() {
    for seed in 0..CUTS {
        let root = tempfile::tempdir().unwrap();
        let (running, cut) = (root.path().join("running"), root.path().join("cut"));
        let (store, rng) = (log(&running, 1..=1, None).await, Random::new(seed));
        let mut writer = Writer { store, rng, next: 2, purged: 0 };
        writer.write().await;
        writer.store.save_vote(&Vote::new(seed + 1, 1)).await.unwrap();
        writer.write().await;
        let last = writer.next - 1;
        for _ in 0..writer.rng.random_range(0..20) {
            let some = writer.some();
            writer.write_on(some);
        }
        copy_all(&running, &cut);
        writer.write_on(vec![entry(writer.next, 3_000, EntryForm::Names)]);
        write_some_of(&fs::read(running.join(DB_FILE)).unwrap(), &cut.join(DB_FILE), &mut writer.rng);
        let first = writer.purged + 1;
        drop(writer);

        let owner = LogOwner { pool_id: "p".to_owned(), host: HostId(1) };
        let opened = LogStore::open(&cut, &owner).await;
        let mut store = opened.unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
        assert_eq!(store.read_vote().await.unwrap(), Some(Vote::new(seed + 1, 1)), "seed {seed}");
        let entries = store.try_get_log_entries(..).await;
        let entries = entries.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let found =
            entries.first().zip(entries.last()).map(|(first, last)| (first.log_id.index, last.log_id.index));
        assert!(
            found.is_some_and(|found| found.0 == first && found.1 >= last),
            "seed {seed}: {first} to {last} were durable, and {found:?} are there"
        );
    }
}
