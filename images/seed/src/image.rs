//! Sparse in-memory representation of a seed disk.

/// A small, mostly empty disk image, stored as its non-zero extents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// Size of the disk in bytes.
    pub bytes: u64,
    /// The non-zero extents, in ascending order and without overlaps.
    pub extents: Vec<Extent>,
    /// Offset of the cloud-init settings in the seed disk. Only cloud-init reads this area; the guest's partition scans
    /// and file system probes do not.
    pub settings_offset: u64,
}

/// A contiguous range of a disk's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extent {
    /// Start offset of the extent in bytes.
    pub offset: u64,
    pub data: Vec<u8>,
}

impl Image {
    /// Returns the full content of the disk, including its zeros.
    ///
    /// # Panics
    /// Panics if the disk does not fit into the address space.
    #[must_use]
    pub fn to_vec(&self) -> Vec<u8> {
        let at = |offset: u64| usize::try_from(offset).expect("the disk fits into memory");
        let mut disk = vec![0; at(self.bytes)];
        for Extent { offset, data } in &self.extents {
            disk[at(*offset)..][..data.len()].copy_from_slice(data);
        }
        disk
    }
}
