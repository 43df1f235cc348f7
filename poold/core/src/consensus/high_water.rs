//! High-water marks of the entries and votes that this host has acknowledged. They are stored beside the Raft log, to
//! detect a log that has lost data.
//!
//! ```text
//!  entries durable in sled ─▶ mark written ─▶ acknowledged            the next start requires: end of the log ≥ mark
//! ```
//! sled truncates its file at the first record with a bad checksum, as it must after a torn write. After bit rot it
//! silently drops acknowledged entries or a vote in the same way, and a quorum could then forget committed entries. The
//! mark distinguishes the two cases. It is written after the log is durable and is not synced itself, so after a power
//! loss it may be behind the log but never ahead.
//!
//! Invariant: the mark is durably lowered before the log is deliberately truncated. The mark is not synced on appends,
//! which would add a sync to each group commit only to detect bit rot that coincides with a power loss. openraft's
//! `loosen-follower-log-revert` is not used, since it would let such a host stay a voter.

use super::codec::checksum;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// Name of the high-water mark file in the Raft log's directory.
const FILE: &str = "reached";
/// Size of the high-water marks file: log index, term and checksum, written atomically within one sector.
const BYTES: usize = 24;

/// High-water marks: the last Raft log entry that a host has acknowledged, and the term of its last vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Marks {
    /// Index of the last acknowledged log entry.
    pub index: u64,
    /// Raft term in which the host last voted.
    pub term: u64,
}

/// The file that stores the high-water marks of the Raft log index and term.
#[derive(Debug)]
pub struct HighWaterFile {
    file: File,
    marks: Mutex<Marks>,
}

fn parse(bytes: &[u8; BYTES]) -> Option<Marks> {
    let (numbers, sum) = bytes.split_at(BYTES - 8);
    let number = |at: usize| numbers[at..].first_chunk::<8>().copied().map(u64::from_le_bytes);
    (checksum(numbers) == *sum).then_some(Marks { index: number(0)?, term: number(8)? })
}

impl HighWaterFile {
    /// Opens the high-water mark file in a Raft log's directory. Missing or damaged marks are treated as zero.
    ///
    /// # Errors
    /// The file can't be opened or read.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(dir.join(FILE))?;
        let mut bytes = [0; BYTES];
        let marks = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => parse(&bytes),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Some(Marks::default()),
            Err(error) => return Err(error),
        };
        if marks.is_none() {
            tracing::warn!(dir = %dir.display(), "the high-water mark of the Raft log is damaged");
        }
        Ok(Self { file, marks: Mutex::new(marks.unwrap_or_default()) })
    }

    /// Returns the current high-water marks of the Raft log and vote.
    #[must_use]
    pub fn marks(&self) -> Marks {
        *self.marks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the Raft log entries up to `index` are durable and about to be acknowledged.
    ///
    /// # Errors
    /// The high-water mark can't be written; the entries must then not be acknowledged.
    pub fn appended(&self, index: u64) -> io::Result<()> {
        self.set(|marks| marks.index = index)
    }

    /// Records the term of a Raft vote that is durable and about to be cast, as a high-water mark.
    ///
    /// # Errors
    /// Fails if the high-water mark can't be written; the vote must then not be cast.
    pub fn voted(&self, term: u64) -> io::Result<()> {
        self.set(|marks| marks.term = term)
    }

    /// Writes the unchanged marks again and syncs them, to test the disk.
    ///
    /// # Errors
    /// The marks can't be written or synced.
    pub fn rewrite(&self) -> io::Result<()> {
        self.set(|_| ())?;
        self.file.sync_data()
    }

    /// Durably lowers the high-water mark before the Raft log is truncated from `index` on.
    ///
    /// # Errors
    /// The mark can't be written or synced; the log must then not be truncated.
    pub fn before_truncate(&self, index: u64) -> io::Result<()> {
        self.set(|marks| marks.index = marks.index.min(index.saturating_sub(1)))?;
        self.file.sync_data()
    }

    fn set(&self, change: impl FnOnce(&mut Marks)) -> io::Result<()> {
        let mut marks = self.marks.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut marks);
        let mut bytes = [0; BYTES];
        bytes[..8].copy_from_slice(&marks.index.to_le_bytes());
        bytes[8..16].copy_from_slice(&marks.term.to_le_bytes());
        let sum = checksum(&bytes[..16]);
        bytes[16..].copy_from_slice(&sum);
        self.file.write_all_at(&bytes, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_kept_and_damaged_ones_say_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let reached = HighWaterFile::open(dir.path()).unwrap();
        assert_eq!(reached.marks(), Marks::default());
        reached.appended(70).unwrap();
        reached.voted(3).unwrap();
        reached.before_truncate(61).unwrap();
        reached.before_truncate(99).unwrap();
        assert_eq!(HighWaterFile::open(dir.path()).unwrap().marks(), Marks { index: 60, term: 3 });
        let file = OpenOptions::new().write(true).open(dir.path().join(FILE)).unwrap();
        file.write_all_at(&[9], 0).unwrap();
        assert_eq!(HighWaterFile::open(dir.path()).unwrap().marks(), Marks::default());
    }
}
