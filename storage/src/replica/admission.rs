//! State and write classes for admission control on a nearly full disk. The rules are in `headroom`.

use crate::log::{Record, RecordKind, WriteClass};

/// State of the admission control that limits writes on a nearly full disk.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// The headroom is so small that the disk counts as full.
    pub(super) is_tight: bool,
    /// Whether the disk has had headroom for garbage collection at any time since startup. If not, the remaining space
    /// is better used for discards.
    pub(super) had_headroom: bool,
    /// The last checkpoint failed for lack of space, and the failure has been logged.
    pub(super) lacks_checkpoint: bool,
}

/// Classifies a batch of records for admission control: data, discards or unrestricted.
pub(super) fn write_class(records: &[Record]) -> WriteClass {
    if records.iter().any(|record| !record.kind.checksums().is_empty()) {
        WriteClass::Data
    } else if records.iter().any(|record| matches!(record.kind, RecordKind::Zero | RecordKind::CopyZero)) {
        WriteClass::Discard
    } else {
        WriteClass::Unrestricted
    }
}
