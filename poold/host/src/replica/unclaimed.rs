//! Persistent record of unclaimed data: volumes that a store keeps although the pool state does not list them.
//! [`Claims`] decides which volumes these are.
//!
//! The record is stored beside the data, so both move together. `poold recover` sets a flag in it on each host where it
//! runs.
//!
//! Invariant: no data is freed until the record of the data to keep is on disk.

use pool_state::{PoolState, stored::Claims};
use poold_core::identity::write_private;
use poold_core::record::lines;
use proto::{StoreId, VolumeId};
use std::{
    collections::BTreeSet,
    fmt::Write as _,
    io,
    path::{Path, PathBuf},
};

/// Name of the file in a store's directory that records its unclaimed volumes.
const FILE: &str = "unclaimed";

/// First line of the unclaimed-data file, with the format version.
const VERSION: &str = "unclaimed 1";

/// The unclaimed volumes of a store, which must not be freed.
#[derive(Debug)]
pub struct Unclaimed {
    path: PathBuf,
    record: Claims,
}

impl Unclaimed {
    /// Loads the record of unclaimed data from a store's directory. An unreadable record is reset, so that every volume
    /// missing from the next pool state is kept.
    pub fn open(store: &Path) -> Self {
        let path = store.join(FILE);
        // Canonicalize the path for log messages, since the original path may resolve only within this process.
        let shown = || path.canonicalize().unwrap_or_else(|_| path.clone());
        let record = match std::fs::read_to_string(&path) {
            Ok(text) => parse(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Claims::default()),
            Err(error) => {
                tracing::warn!(path = %shown().display(), %error, "the record of unclaimed data can't be read");
                None
            }
        };
        let record = record.unwrap_or_else(|| {
            tracing::warn!(path = %shown().display(), "the record of unclaimed data was reset; data that the pool does not know is kept");
            Claims::unknown()
        });
        Self { path, record }
    }

    /// Returns the volumes whose data this store keeps as lost-found data.
    pub fn volumes(&self) -> &BTreeSet<VolumeId> {
        &self.record.volumes
    }

    /// Updates this store's record of unclaimed volumes from the pool state. Returns the volumes whose data can be
    /// freed: those that the pool has since deleted or moved to other stores.
    ///
    /// # Errors
    /// Fails if the record can't be written; nothing may be freed then.
    pub fn settle(
        &mut self,
        state: &PoolState,
        store: StoreId,
        stored: &[VolumeId],
    ) -> io::Result<Vec<VolumeId>> {
        let (next, freed) = self.record.settle(state, store, stored);
        if next != self.record {
            write_private(&self.path, text(&next).as_bytes())?;
            for volume in next.volumes.difference(&self.record.volumes) {
                tracing::warn!(%volume, "this host holds volume data that is unknown to the pool; keeping it");
            }
            self.record = next;
        }
        Ok(freed)
    }
}

/// Records in a host's first store that the next pool state is the first one after a recovery.
///
/// # Errors
/// Fails if the record can't be written.
pub fn note_recovery(data_dir: &Path) -> io::Result<()> {
    let store = super::store_dir(data_dir);
    if !store.exists() {
        // There is nothing to record on a new machine, which has no block store yet.
        return Ok(());
    }
    let mut unclaimed = Unclaimed::open(&store);
    unclaimed.record.is_recovered = true;
    write_private(&unclaimed.path, text(&unclaimed.record).as_bytes())
}

fn text(claims: &Claims) -> String {
    let mut text = format!("{VERSION}\nrevision {}\n", claims.revision);
    if claims.is_recovered {
        text.push_str("recovered\n");
    }
    // The `writeln!` results below are ignored, because writing to a `String` can't fail.
    if let Some(store) = claims.store {
        // The store's id is written under the key `host` for compatibility; a host's first store has the host's id.
        let _ = writeln!(text, "host {}", store.0);
    }
    for volume in &claims.volumes {
        let _ = writeln!(text, "volume {}", volume.0);
    }
    text.push_str("end\n");
    text
}

/// Parses a record. Returns `None` if it is corrupt or of a newer version.
fn parse(text: &str) -> Option<Claims> {
    let mut record = Claims::default();
    for line in lines(text, VERSION)? {
        match line.split_once(' ') {
            Some(("revision", revision)) => record.revision = revision.parse().ok()?,
            Some(("host", store)) => record.store = Some(StoreId(store.parse().ok()?)),
            Some(("volume", volume)) => _ = record.volumes.insert(VolumeId(volume.parse().ok()?)),
            None if line == "recovered" => record.is_recovered = true,
            _ => return None,
        }
    }
    Some(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pool_state::{recovery::JUMP, state::Volume};
    use proto::ByteCount;

    const ME: StoreId = StoreId(1);
    const OTHER: StoreId = StoreId(2);

    /// Builds a state at this revision with one replica of each volume in the given store.
    fn state(revision: u64, volumes: &[(u64, StoreId)]) -> PoolState {
        let mut state = PoolState { revision, ..PoolState::default() };
        for (id, store) in volumes {
            let (id, name) = (VolumeId(*id), format!("v{id}"));
            let volume = Volume::unused(id, &name, ByteCount(1 << 20), vec![*store], 1, Vec::new());
            state.volumes.insert(id, volume);
        }
        state
    }

    fn ids(ids: &[u64]) -> Vec<VolumeId> {
        ids.iter().copied().map(VolumeId).collect()
    }

    #[test]
    fn without_a_recovery_whatever_is_not_named_is_freed_after_a_downtime_too() {
        let dir = tempfile::tempdir().unwrap();
        let mut unclaimed = Unclaimed::open(dir.path());
        assert_eq!(unclaimed.settle(&state(50, &[(5, ME)]), ME, &ids(&[5, 6])).unwrap(), ids(&[6]));
        // Simulate a host that was down for millions of Raft entries, during which volume 5 was placed elsewhere.
        let mut unclaimed = Unclaimed::open(dir.path());
        let later = state(9_000_000, &[(5, OTHER)]);
        assert_eq!(unclaimed.settle(&later, ME, &ids(&[5])).unwrap(), ids(&[5]));
        assert!(unclaimed.volumes().is_empty());
    }

    #[test]
    fn what_the_first_state_after_a_recovery_does_not_name_stays_and_what_a_later_one_drops_goes() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        let store = super::super::store_dir(data);
        std::fs::create_dir_all(&store).unwrap();
        let mut unclaimed = Unclaimed::open(&store);
        unclaimed.settle(&state(90, &[(5, ME), (7, ME), (80, ME)]), ME, &ids(&[5, 7, 80])).unwrap();
        note_recovery(data).unwrap();
        let mut unclaimed = Unclaimed::open(&store);
        // The recovered state predates the creation of volume 80 and the placement of volume 7 in this store.
        let first = state(40 + JUMP, &[(5, ME), (7, OTHER)]);
        assert_eq!(unclaimed.settle(&first, ME, &ids(&[5, 7, 80])).unwrap(), []);
        assert_eq!(unclaimed.volumes().iter().copied().collect::<Vec<_>>(), ids(&[7, 80]));
        // Delete volumes 5 and 7 from the pool. This store frees only 5, because the recovered state placed 7 on
        // another store.
        let mut unclaimed = Unclaimed::open(&store);
        let later = state(41 + JUMP, &[]);
        assert_eq!(unclaimed.settle(&later, ME, &ids(&[5, 7, 80])).unwrap(), ids(&[5]));
        // Check that a second pool recovery also marks the volumes that its state does not list as unclaimed.
        note_recovery(data).unwrap();
        let mut unclaimed = Unclaimed::open(&store);
        let second = state(10 + 2 * JUMP, &[]);
        assert_eq!(unclaimed.settle(&second, ME, &ids(&[7, 80, 90 + JUMP])).unwrap(), []);
        assert_eq!(unclaimed.volumes().len(), 3);
    }

    #[test]
    fn a_host_at_which_no_recovery_was_run_sees_it_by_the_revision() {
        let dir = tempfile::tempdir().unwrap();
        let mut unclaimed = Unclaimed::open(dir.path());
        unclaimed.settle(&state(90, &[(80, ME)]), ME, &ids(&[80])).unwrap();
        assert_eq!(unclaimed.settle(&state(40 + JUMP, &[]), ME, &ids(&[80])).unwrap(), []);
        // The pool is recovered again from the same backup, with a smaller revision jump.
        let back = state(40 + JUMP / 2, &[]);
        assert_eq!(unclaimed.settle(&back, ME, &ids(&[80, 50 + JUMP])).unwrap(), []);
    }

    #[test]
    fn a_store_that_came_from_another_host_keeps_what_that_one_had_and_so_it_does_on_its_way_back() {
        let dir = tempfile::tempdir().unwrap();
        let pool = state(90, &[(5, ME), (6, ME)]);
        Unclaimed::open(dir.path()).settle(&pool, ME, &ids(&[5, 6])).unwrap();
        // The disk is mistakenly installed in another host, which creates a replica of its own on it.
        let mut elsewhere = Unclaimed::open(dir.path());
        let pool = state(91, &[(5, ME), (6, ME), (7, OTHER)]);
        assert_eq!(elsewhere.settle(&pool, OTHER, &ids(&[5, 6, 7])).unwrap(), []);
        assert_eq!(elsewhere.volumes().iter().copied().collect::<Vec<_>>(), ids(&[5, 6]));
        let mut back = Unclaimed::open(dir.path());
        assert_eq!(back.settle(&pool, ME, &ids(&[5, 6, 7])).unwrap(), []);
        assert_eq!(back.volumes().iter().copied().collect::<Vec<_>>(), ids(&[7]));
        // Once the disk is back in its original host, its store must again free the data of deleted volumes.
        assert_eq!(back.settle(&state(92, &[(5, ME)]), ME, &ids(&[5, 6, 7])).unwrap(), ids(&[6]));
    }

    #[test]
    fn a_damaged_record_frees_nothing_and_one_that_can_t_be_written_neither() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = ids(&[3, 4]).into_iter().collect();
        let whole = Claims { revision: 7, is_recovered: true, store: Some(ME), volumes };
        assert_eq!(parse(&text(&whole)), Some(whole.clone()));
        for cut in 0..text(&whole).len() {
            std::fs::write(dir.path().join(FILE), &text(&whole)[..cut]).unwrap();
            let mut unclaimed = Unclaimed::open(dir.path());
            assert_eq!(unclaimed.settle(&state(8, &[]), ME, &ids(&[3, 9])).unwrap(), [], "cut at {cut}");
        }
        let mut nowhere = Unclaimed::open(&dir.path().join("no-such-folder"));
        nowhere.record.is_recovered = true;
        assert!(nowhere.settle(&state(8, &[]), ME, &ids(&[3])).is_err());
    }
}
