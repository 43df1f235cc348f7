//! Volume labels: the name, size and last write time of each volume in a store.
//!
//! The labels identify data that the pool state doesn't know, e.g. after a recovery from an older backup, or on a disk
//! from another pool. The label file is stored beside the data, so both move together. It is saved when a name or size
//! changes, and otherwise once a minute while volumes are written. No decision of the pool depends on it.

use pool_state::{PoolState, state::Volume};
use poold_core::clock::{milliseconds, unix_ms};
use poold_core::identity::write_private;
use poold_core::record::lines;
use proto::{ByteCount, Epoch, Sequence, VolumeId};
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    path::{Path, PathBuf},
    time::{Duration, Instant, UNIX_EPOCH},
};
use storage::{ReplicaServer, Tail};

/// Name of the file, in a store's directory, that records each volume's name, size and last write.
const FILE: &str = "labels";

/// First line of the label file, with the format version.
const VERSION: &str = "labels 1";

/// Minimum interval between saves that only update write times, since each save syncs a small file.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// A volume's name, size and last write, as recorded beside its data in a store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Label {
    /// The volume's name, or empty if this host never saw it in the pool state.
    pub name: String,
    /// The volume's size, or 0 if this host never saw it in the pool state.
    pub size: ByteCount,
    /// Unix time at which this host last noticed a write to the volume, or 0 if unknown.
    pub written_ms: u64,
    /// Position of the volume's last write.
    last: Tail,
}

/// The volume labels of one store.
#[derive(Debug, Clone)]
pub struct Labels {
    path: PathBuf,
    labels: BTreeMap<VolumeId, Label>,
    /// Time at which the label file was last saved; `None` if not since the daemon started.
    saved_at: Option<Instant>,
    /// Unix time of the store's last write before the daemon started. It stands in for the time of any write that the
    /// label file did not record.
    stopped_ms: u64,
}

impl Labels {
    /// Loads the volume labels from a store's directory. An unreadable label file is treated as empty and later
    /// rewritten.
    #[must_use]
    pub fn open(store: &Path) -> Self {
        let path = store.join(FILE);
        let labels = std::fs::read_to_string(&path).ok().and_then(|text| parse(&text)).unwrap_or_default();
        Self { path, labels, saved_at: None, stopped_ms: last_change_ms(&store.join("segments")) }
    }

    /// Returns the descriptive data, such as the name, that this store has recorded for a volume.
    #[must_use]
    pub fn get(&self, volume: VolumeId) -> Option<&Label> {
        self.labels.get(&volume)
    }

    /// Returns whether the volume's present name and size are recorded.
    #[must_use]
    pub fn describes(&self, volume: &Volume) -> bool {
        self.get(volume.id).is_some_and(|label| label.name == volume.name && label.size == volume.size)
    }

    /// Updates the volume labels from the store and the pool state, and saves them if due.
    pub fn note(&mut self, state: &PoolState, server: &ReplicaServer) {
        let stored = server.volumes().into_iter().map(|volume| (volume, server.last_write(volume)));
        let (labels, change) =
            updated_labels(&self.labels, state, stored, self.saved_at.map_or(self.stopped_ms, |_| unix_ms()));
        let is_due = match change {
            Change::None => self.saved_at.is_none(),
            Change::Written => self.saved_at.is_none_or(|at| at.elapsed() >= SAVE_INTERVAL),
            Change::Named => true,
        };
        self.labels = labels;
        if !is_due {
            return;
        }
        self.saved_at = Some(Instant::now());
        if let Err(error) = write_private(&self.path, text(&self.labels).as_bytes()) {
            let path = self.path.canonicalize().unwrap_or_else(|_| self.path.clone());
            tracing::warn!(path = %path.display(), %error, "the names of stored volumes can't be saved");
        }
    }
}

/// How a store's volume labels have changed, ordered by how urgently they must be saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    None,
    /// Only the last-write times in the volume labels have changed.
    Written,
    Named,
}

/// Returns the latest modification time of the files in a directory as Unix time, or 0 if there are none.
fn last_change_ms(folder: &Path) -> u64 {
    let files = std::fs::read_dir(folder).into_iter().flatten().filter_map(Result::ok);
    let changed = files.filter_map(|file| file.metadata().ok()?.modified().ok());
    let since = changed.max().and_then(|changed| changed.duration_since(UNIX_EPOCH).ok());
    since.map_or(0, milliseconds)
}

/// Computes the updated labels of a store's replicas, and classifies the change. `written_ms` is the time to record for
/// new writes.
fn updated_labels(
    before: &BTreeMap<VolumeId, Label>,
    state: &PoolState,
    stored: impl Iterator<Item = (VolumeId, Tail)>,
    written_ms: u64,
) -> (BTreeMap<VolumeId, Label>, Change) {
    let (mut labels, mut change) = (BTreeMap::new(), Change::None);
    for (id, last) in stored {
        let known = before.get(&id);
        let mut label = known.cloned().unwrap_or_default();
        // Don't update the volume label's name and size while the volume awaits its replica inventory. The recovered
        // pool state may be outdated, and the pool may still need the label's values.
        if let Some(volume) = state.volumes.get(&id).filter(|_| !state.awaits_inventory(id))
            && (label.name != volume.name || label.size != volume.size)
        {
            (label.name, label.size) = (volume.name.clone(), volume.size);
            change = Change::Named;
        }
        if label.last != last {
            label.last = last;
            label.written_ms = written_ms;
            change = change.max(Change::Written);
        }
        labels.insert(id, label);
    }
    if before.keys().any(|id| !labels.contains_key(id)) {
        change = Change::Named;
    }
    (labels, change)
}

fn text(labels: &BTreeMap<VolumeId, Label>) -> String {
    let mut text = format!("{VERSION}\n");
    for (id, Label { name, size, written_ms, last }) in labels {
        // Ignore the result: writing to a `String` can't fail.
        let _ =
            writeln!(text, "{} {} {written_ms} {} {} {name}", id.0, size.0, last.epoch.0, last.sequence.0);
    }
    text.push_str("end\n");
    text
}

/// Parses the file in which a store records its volumes' names, sizes and last writes. Returns `None` if the file is
/// corrupt or of a newer version.
fn parse(text: &str) -> Option<BTreeMap<VolumeId, Label>> {
    let label = |line: &str| {
        let mut words = line.splitn(6, ' ');
        let mut number = || words.next()?.parse::<u64>().ok();
        let (id, size, written_ms) = (VolumeId(number()?), ByteCount(number()?), number()?);
        let last = Tail { epoch: Epoch(number()?), sequence: Sequence(number()?) };
        Some((id, Label { name: words.next()?.to_owned(), size, written_ms, last }))
    };
    lines(text, VERSION)?.map(label).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: VolumeId = VolumeId(5);

    fn tail(sequence: u64) -> Tail {
        Tail { epoch: Epoch(2), sequence: Sequence(sequence) }
    }

    #[test]
    fn a_name_outlives_the_volume_and_a_write_has_its_time() {
        let mut state = PoolState::default();
        let size = ByteCount(1 << 30);
        state.volumes.insert(ID, Volume::unused(ID, "data", size, Vec::new(), 1, Vec::new()));
        let (first, change) = updated_labels(&BTreeMap::new(), &state, [(ID, tail(7))].into_iter(), 50);
        assert_eq!((change, first[&ID].written_ms), (Change::Named, 50));
        let later = |sequence, now_ms| {
            updated_labels(&first, &PoolState::default(), [(ID, tail(sequence))].into_iter(), now_ms)
        };
        assert_eq!(later(7, 90), (first.clone(), Change::None));
        let (second, change) = later(8, 90);
        assert_eq!(
            (change, second[&ID].written_ms, second[&ID].name.as_str()),
            (Change::Written, 90, "data")
        );
        assert_eq!(parse(&text(&second)), Some(second.clone()));
        let (gone, change) = updated_labels(&second, &state, std::iter::empty(), 91);
        assert!(gone.is_empty() && change == Change::Named);
    }

    #[test]
    fn a_size_is_remembered_until_a_recovered_pool_knows_which_copy_is_the_newest() {
        let label = Label { name: "data".into(), size: ByteCount(2 << 30), written_ms: 9, last: tail(3) };
        let (before, mut state) = ([(ID, label)].into(), PoolState::default());
        let older = Volume::unused(ID, "data", ByteCount(1 << 30), Vec::new(), 1, Vec::new());
        state.volumes.insert(ID, older);
        let size =
            |state: &PoolState| updated_labels(&before, state, [(ID, tail(3))].into_iter(), 9).0[&ID].size;
        assert_eq!(size(&state), ByteCount(1 << 30));
        state.inventory.volumes.insert(ID, Vec::new());
        assert_eq!(size(&state), ByteCount(2 << 30));
    }

    #[test]
    fn a_record_that_was_cut_off_is_none() {
        let label = Label { name: "data".into(), size: ByteCount(1 << 20), written_ms: 9, last: tail(3) };
        let whole = text(&[(ID, label)].into());
        assert!((0..whole.len()).all(|cut| parse(&whole[..cut]).is_none()), "{whole}");
    }
}
