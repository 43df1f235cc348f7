//! A cache of open segment files for one kind of access.

use super::SegmentId;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A bounded cache of open segment files. An evicted file stays open until its last user drops it.
#[derive(Debug)]
pub(super) struct OpenFiles {
    max: usize,
    files: Mutex<BTreeMap<SegmentId, Arc<File>>>,
}

impl OpenFiles {
    pub(super) fn new(max: usize) -> Self {
        Self { max, files: Mutex::default() }
    }

    /// Returns the cached file of a segment, calling `open` on a miss.
    pub(super) fn get(
        &self,
        segment: SegmentId,
        open: impl FnOnce() -> io::Result<File>,
    ) -> io::Result<Arc<File>> {
        let mut files = self.lock();
        if let Some(file) = files.get(&segment) {
            return Ok(file.clone());
        }
        let file = Arc::new(open()?);
        if files.len() >= self.max {
            // Close the file of the oldest segment. The choice hardly matters, as long as it isn't the newest segment,
            // which is used most.
            files.pop_first();
        }
        files.insert(segment, file.clone());
        Ok(file)
    }

    pub(super) fn close(&self, segment: SegmentId) {
        self.lock().remove(&segment);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SegmentId, Arc<File>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_opened_again_only_when_it_was_closed_or_had_to_make_room() {
        let (files, mut opened) = (OpenFiles::new(2), Vec::new());
        let mut use_segments = |segments: &[u64]| {
            for &segment in segments {
                let open = || {
                    opened.push(segment);
                    tempfile::tempfile()
                };
                files.get(SegmentId(segment), open).unwrap();
            }
        };
        use_segments(&[1, 2, 1, 2, 3, 2, 3]);
        files.close(SegmentId(3));
        use_segments(&[2, 3, 1]);
        assert_eq!(opened, [1, 2, 3, 3, 1]);
    }
}
