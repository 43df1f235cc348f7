//! How often a block store was opened, in its folder and outside of it, so that an older copy of it is not taken for it.
//!
//! ```text
//!  store/opened 7 ─ fewer than ─ stores.opened: LOG 9 ──▶ an older copy: it gets another log id, and its copies of volumes don't count
//!                 └ as many or more ──▶ 8 in the folder, then 8 outside ──▶ opened
//! ```
//! Somebody may put back a copy of the store that was made last week. It has the same id as the store that was lost, so the pool would
//! serve last week's data as what was acknowledged. With another id its copies are made anew from others, or wait for the newer disk.
//!
//! Invariant: what stands outside stood in the folder before, durably. So no loss of power makes a store look like a copy.
//! Absent on purpose: a copy that was made while the store was open and is put back before it is opened again; nobody can notice that.

use poold_core::identity::write_private;
use std::{collections::BTreeMap, fmt::Write as _, io, path::Path};
use storage::log::disk::write_beside_store;

/// The file in the folder of a store.
const INSIDE: &str = "opened";

/// The file in the host's data folder: openings by the id of the log, since disks are exchanged and come back.
const OUTSIDE: &str = "stores.opened";

/// Counts an opening of a store that is still closed. An older copy of it begins another log.
///
/// # Errors
/// A file can't be read or written.
pub fn count(data_dir: &Path, store: &Path) -> io::Result<()> {
    // A new store gets its id when it is opened, and is counted from the next time on.
    let Some(log) = storage::server::log_id(store)? else { return Ok(()) };
    let (inside, outside) = (store.join(INSIDE), data_dir.join(OUTSIDE));
    let here = read(&inside)?.trim().parse().unwrap_or(0_u64);
    let mut known = parse(&read(&outside)?);
    let seen = known.get(&log).copied().unwrap_or(0);
    if here < seen {
        let (former, present) = storage::server::begin_another_log(store)?;
        tracing::error!(
            store = %store.display(),
            "this block store is an older copy of the one that was here: what was written since is missing, so its copies of volumes don't \
             count. Put the newer one back. If that is gone for good and you want the old data: stop poold, rename {} to {}, delete {}, and \
             start poold",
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
        // Writing to a string does not fail.
        let _ = writeln!(text, "{log} {openings}");
    }
    write_beside_store(store, || write_private(&outside, text.as_bytes()))
}

/// What a file says; one that is missing or no text says nothing, and lets more pass.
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

    /// A host's data folder with a store of this log.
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
