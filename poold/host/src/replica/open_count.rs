//! Rollback detection for block stores. The number of times a store was opened is recorded both inside and outside its
//! directory, so that an older copy is recognized.
//!
//! ```text
//!  store/opened 7 ─ fewer than ─ stores.opened: LOG 9 ──▶ an older copy: it gets a new log id, so its replicas don't count
//!                 └ as many or more ──▶ increment inside, then outside ──▶ opened
//! ```
//! An operator may restore last week's copy of a store. It has the same id as the lost store, so the pool would serve
//! stale data as acknowledged. With a new id, its replicas are instead resynced from others, or wait for the newer
//! disk.
//!
//! Invariant: the count inside the store is durable before the one outside is written, so a power failure never makes a
//! store look like a copy. Limitation: a copy that was made while the store was open, and is restored before the next
//! opening, can't be detected.

use poold_core::identity::write_private;
use std::{collections::BTreeMap, fmt::Write as _, io, path::Path};
use storage::log::disk::write_beside_store;

/// Name of the file in a store's directory that counts how often the store was opened.
const INSIDE: &str = "opened";

/// Name of the file in the host's data directory that counts how often each store was opened. Its entries are keyed by
/// log ID, since a disk can be swapped out and come back.
const OUTSIDE: &str = "stores.opened";

/// Increments the open count of a store that is about to be opened. If the count shows that the store was restored from
/// an older copy, resets its log id instead.
///
/// # Errors
/// Fails if a file can't be read or written.
pub fn count(data_dir: &Path, store: &Path) -> io::Result<()> {
    // Skip a store that has never been opened: it has no log id to key its count by. Counting starts with the second
    // open.
    let Some(log) = storage::server::log_id(store)? else { return Ok(()) };
    let (inside, outside) = (store.join(INSIDE), data_dir.join(OUTSIDE));
    let here = read(&inside)?.trim().parse().unwrap_or(0_u64);
    let mut known = parse(&read(&outside)?);
    let seen = known.get(&log).copied().unwrap_or(0);
    if here < seen {
        let (former, present) = storage::server::reset_log_id(store)?;
        tracing::error!(
            store = %store.display(),
            "this block store is an older copy of the one that was here: later writes are missing, so its replicas are not \
             used. Restore the newer store. If it is permanently lost and you want the old data: stop poold, rename {} to \
             {}, delete {}, and start poold",
            former.display(),
            present.display(),
            outside.display(),
        );
        return Ok(());
    }
    write_beside_store(store, || write_private(&inside, format!("{}\n", here + 1).as_bytes()))?;
    known.insert(log, here + 1);
    let mut text = String::new();
    for (log, openings) in &known {
        // Ignore the result, since writing to a `String` can't fail.
        let _ = writeln!(text, "{log} {openings}");
    }
    write_beside_store(store, || write_private(&outside, text.as_bytes()))
}

/// Reads a file that records how often a store has been opened. A missing or non-UTF-8 file is treated as empty.
fn read(path: &Path) -> io::Result<String> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8(bytes).unwrap_or_default()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(error),
    }
}

fn parse(text: &str) -> BTreeMap<String, u64> {
    let entry = |line: &str| {
        let (log, openings) = line.split_once(' ')?;
        Some((log.to_owned(), openings.parse().ok()?))
    };
    text.lines().filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// Creates a data directory with a store that has the given log id.
    fn host(log: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("store")).unwrap();
        fs::write(dir.path().join("store/superblock"), format!("poolstore 1 {log}\n")).unwrap();
        dir
    }

    fn open(data: &Path) -> Option<String> {
        count(data, &data.join("store")).unwrap();
        storage::server::log_id(&data.join("store")).unwrap()
    }

    #[test]
    fn an_older_copy_of_a_store_is_another_one_and_the_newest_is_taken_back() {
        let host = host("a");
        let (data, store) = (host.path(), host.path().join("store"));
        assert_eq!(open(data).as_deref(), Some("a"));
        let old = fs::read(store.join(INSIDE)).unwrap();
        assert_eq!(open(data).as_deref(), Some("a"));
        let newest = fs::read(store.join(INSIDE)).unwrap();
        fs::write(store.join(INSIDE), old).unwrap();
        assert_eq!(open(data), None, "it gets a new id when it is opened");
        fs::rename(store.join("superblock.before"), store.join("superblock")).unwrap();
        fs::write(store.join(INSIDE), newest).unwrap();
        assert_eq!(open(data).as_deref(), Some("a"));
    }

    #[test]
    fn a_store_that_was_never_counted_and_another_disk_are_opened() {
        let host = host("a");
        let (data, store) = (host.path(), host.path().join("store"));
        for _ in 0..3 {
            assert_eq!(open(data).as_deref(), Some("a"));
        }
        fs::remove_dir_all(&store).unwrap();
        fs::create_dir(&store).unwrap();
        assert_eq!(open(data), None, "a new disk");
        fs::write(store.join("superblock"), "poolstore 1 b\n").unwrap();
        assert_eq!(open(data).as_deref(), Some("b"));
    }

    #[test]
    fn an_opening_that_is_cut_short_after_the_folder_was_written_is_no_older_copy() {
        let host = host("a");
        let (data, store) = (host.path(), host.path().join("store"));
        open(data);
        fs::write(store.join(INSIDE), "2\n").unwrap();
        assert_eq!(open(data).as_deref(), Some("a"));
    }
}
