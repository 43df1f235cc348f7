//! Admission control for a nearly full disk: its state, and the classification of writes. The admission rules are in
//! the `headroom` module.

use crate::log::{Record, RecordKind, WriteClass};

/// State of the admission control that limits writes on a nearly full disk.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// Whether the disk has so little free space left that it counts as full.
    pub(super) is_tight: bool,
    /// Whether the disk has had enough free space for garbage collection at any time since startup. If not, the space
    /// that is left goes to discards instead of being kept for garbage collection.
    pub(super) had_headroom: bool,
    /// The last checkpoint failed for lack of space, and the failure has been logged.
    pub(super) lacks_checkpoint: bool,
}

/// Returns the `WriteClass` of a batch of log records, which determines how much of a nearly full disk it may use.
pub(super) fn write_class(records: &[Record]) -> WriteClass {
    if records.iter().any(|record| !record.kind.checksums().is_empty()) {
        WriteClass::Data
    } else if records.iter().any(|record| matches!(record.kind, RecordKind::Zero | RecordKind::CopyZero)) {
        WriteClass::Discard
    } else {
        WriteClass::Unrestricted
    }
}
