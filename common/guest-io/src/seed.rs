//! The seed disk, which holds the settings for cloud-init or a container's agent. It is read-only and has no volume.
//!
//! Its content migrates with the machine, because the guest may have it mounted, and a target with another release or
//! newer settings would generate different bytes.

use crate::{BlockBackend, BlockCompletion, BlockError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The seed that gives a guest its initial settings.
#[derive(Debug, Clone)]
pub struct Seed {
    pub disk: SeedState,
    /// An immutable image that is the start of the disk. Every host has it, so it is not part of the saved state.
    pub base: Option<Arc<File>>,
    /// Machine UUID, which the guest reads from SMBIOS.
    pub uuid: [u8; 16],
}

/// Content and saved state of a seed disk. Field names and types are part of both engines' state formats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedState {
    /// Size of the disk in bytes.
    pub capacity_bytes: u64,
    /// The non-zero extents of the disk.
    pub extents: Vec<SeedExtent>,
    /// Byte offset of the cloud-init settings on the seed disk. An access at this offset shows that the guest is
    /// reading its settings.
    pub settings_offset: u64,
    /// Number of times that the guest has read the cloud-init settings since boot.
    pub reads: u64,
}

/// A non-zero extent of the seed disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedExtent {
    /// Byte offset of the extent on the disk.
    pub offset: u64,
    pub data: Bytes,
}

impl SeedState {
    /// Creates the state of an unread seed disk from (offset, data) pairs.
    pub fn new(
        capacity_bytes: u64,
        settings_offset: u64,
        parts: impl IntoIterator<Item = (u64, Vec<u8>)>,
    ) -> Self {
        let extent = |(offset, data): (u64, Vec<u8>)| SeedExtent { offset, data: data.into() };
        Self { capacity_bytes, extents: parts.into_iter().map(extent).collect(), settings_offset, reads: 0 }
    }
}

impl SeedExtent {
    /// Copies the overlapping part of this extent into `out`, which represents the disk from offset `start`.
    fn put(&self, start: u64, out: &mut [u8]) {
        let within = |length: usize| self.offset.saturating_add(length as u64);
        let common =
            self.offset.max(start)..within(self.data.len()).min(start.saturating_add(out.len() as u64));
        if common.is_empty() {
            return;
        }
        let shifted = |base: u64| -> Range<usize> {
            let at = |place: u64| usize::try_from(place - base).expect("within a slice");
            at(common.start)..at(common.end)
        };
        out[shifted(start)].copy_from_slice(&self.data[shifted(self.offset)]);
    }
}

/// A read-only block backend for the seed disk.
pub struct SeedDisk {
    state: Mutex<SeedState>,
    base: Option<Arc<File>>,
}

impl SeedDisk {
    /// Creates a seed disk with this content.
    pub fn new(state: SeedState) -> Self {
        Self { state: Mutex::new(state), base: None }
    }

    /// Sets the image with which the disk starts; see [`Seed::base`].
    #[must_use]
    pub fn with_base(self, base: Option<Arc<File>>) -> Self {
        Self { base, ..self }
    }

    fn state(&self) -> MutexGuard<'_, SeedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads `len` bytes at `offset`.
    ///
    /// # Errors
    /// The base image can't be read.
    pub fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut data = vec![0; len];
        if let Some(base) = &self.base {
            let present = len.min(base.metadata()?.len().saturating_sub(offset) as usize);
            base.read_exact_at(&mut data[..present], offset)?;
        }
        let mut state = self.state();
        state.extents.iter().for_each(|extent| extent.put(offset, &mut data));
        if (offset..offset.saturating_add(len as u64)).contains(&state.settings_offset) {
            state.reads = state.reads.saturating_add(1);
        }
        Ok(data.into())
    }

    /// Returns how many times the guest has read its settings from the cloud-init seed disk.
    pub fn reads(&self) -> u64 {
        self.state().reads
    }

    /// Returns the disk's complete content and state, for migration.
    pub fn save(&self) -> SeedState {
        self.state().clone()
    }

    /// Replaces the cloud-init seed disk's content, which was generated on this host, with the content saved on the
    /// migration source.
    pub fn restore(&self, state: &SeedState) {
        self.state().clone_from(state);
    }
}

impl BlockBackend for SeedDisk {
    fn capacity_bytes(&self) -> u64 {
        self.state().capacity_bytes
    }

    fn read(&self, offset: u64, len: usize, done: BlockCompletion<Bytes>) {
        done(self.read_at(offset, len).map_err(|error| BlockError::Io { cause: error.to_string() }));
    }

    fn write(&self, _: u64, _: Bytes, done: BlockCompletion<()>) {
        done(Err(BlockError::ReadOnly));
    }

    fn flush(&self, done: BlockCompletion<()>) {
        done(Ok(()));
    }

    fn discard(&self, _: u64, _: u64, done: BlockCompletion<()>) {
        done(Err(BlockError::ReadOnly));
    }

    fn write_zeroes(&self, _: u64, _: u64, done: BlockCompletion<()>) {
        done(Err(BlockError::ReadOnly));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk() -> SeedDisk {
        SeedDisk::new(SeedState::new(2048, 1024, [(2, b"head".to_vec()), (1024, b"settings".to_vec())]))
    }

    fn read(disk: &SeedDisk, offset: u64, len: usize) -> Vec<u8> {
        let read = Arc::new(Mutex::new(Bytes::new()));
        let out = read.clone();
        disk.read(offset, len, Box::new(move |data| *out.lock().unwrap() = data.unwrap()));
        let data = read.lock().unwrap();
        data.to_vec()
    }

    #[test]
    fn what_is_not_written_is_zero() {
        let disk = disk();
        assert_eq!(read(&disk, 0, 8), b"\0\0head\0\0");
        assert_eq!(read(&disk, 4, 2), b"ad");
        assert_eq!(read(&disk, 6, 2), [0; 2]);
        let whole = read(&disk, 0, 2048);
        assert_eq!((&whole[1024..1032], &whole[1032..]), (b"settings".as_slice(), [0; 1016].as_slice()));
    }

    #[test]
    fn the_base_image_is_read_but_not_saved() {
        let base = vmm_sys_util::tempfile::TempFile::new().unwrap().into_file();
        base.write_all_at(b"tools", 1017).unwrap();
        let based = disk().with_base(Some(Arc::new(base)));
        assert_eq!(based.save(), disk().save());
        assert_eq!(read(&based, 1017, 10), b"tools\0\0set");
        assert_eq!(read(&based, u64::MAX - 1, 2), [0; 2]);
    }

    #[test]
    fn only_reading_the_settings_counts() {
        let disk = disk();
        for (offset, len, reads) in [(0, 1024, 0), (1025, 100, 0), (1024, 1, 1), (512, 1024, 2)] {
            read(&disk, offset, len);
            assert_eq!(disk.reads(), reads, "{offset}+{len}");
        }
    }

    #[test]
    fn nobody_writes() {
        let disk = disk();
        for write in [<SeedDisk as BlockBackend>::discard, SeedDisk::write_zeroes] {
            write(&disk, 0, 512, Box::new(|done| assert_eq!(done, Err(BlockError::ReadOnly))));
        }
        disk.write(
            0,
            Bytes::from_static(&[1; 512]),
            Box::new(|done| assert_eq!(done, Err(BlockError::ReadOnly))),
        );
        assert_eq!(read(&disk, 0, 2), [0; 2]);
    }

    /// The seed disk's serialized field names must not change, because other releases depend on them.
    #[test]
    fn it_moves_under_the_promised_names() {
        let state = SeedState::new(4096, 2048, [(2048, b"web".to_vec())]);
        let named = rmp_serde::to_vec_named(&state).unwrap();
        let text = rmpv::decode::read_value(&mut named.as_slice()).unwrap().to_string();
        let extents = r#"[{"offset": 2048, "data": [119, 101, 98]}]"#;
        let promised = format!(
            r#"{{"capacity_bytes": 4096, "extents": {extents}, "settings_offset": 2048, "reads": 0}}"#
        );
        assert_eq!(text, promised);
    }

    /// A seed disk's saved state comes from another host and is untrusted, so no value may cause a panic.
    #[test]
    fn no_state_makes_it_panic() {
        let extent = |offset| SeedExtent { offset, data: Bytes::from_static(b"data") };
        let extents = [0, 511, u64::MAX - 1, u64::MAX].map(extent).to_vec();
        let state =
            SeedState { capacity_bytes: u64::MAX, extents, settings_offset: u64::MAX, reads: u64::MAX };
        let disk = disk();
        disk.restore(&state);
        assert_eq!(disk.save(), state);
        assert_eq!(&read(&disk, 0, 512)[508..], b"\0\0\0d");
        assert_eq!(read(&disk, u64::MAX - 511, 512).len(), 512);
    }
}
