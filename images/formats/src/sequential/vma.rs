//! Sequential reader for the backup archives of Proxmox VE (vma).
//!
//! ```text
//!  header: configuration files, devices │ extent header: 59 clusters, each with a mask │ their non-zero blocks │ …
//! ```
//! The clusters of all devices come in any order. There is no end marker: an archive is complete if it has each cluster once.

use crate::{
    Extent, ImageError, Pipe,
    bytes::{big, index, little},
    patched::{cut_off, damaged},
    sequential::pipe::read_up_to,
};
use md5::{Digest as _, Md5};
use std::collections::BTreeMap;
use types::limits::{CHUNK_BYTES, pool::VOLUME_BYTES_MAX};

/// Size of the header without its texts, and the limit with them.
const TABLES_BYTES: usize = 12 << 10;
const HEADER_BYTES_MAX: usize = 16 << 20;

/// Offsets of the header's tables, which have 256 entries each.
const FILE_NAMES_AT: usize = 2044;
const FILE_CONTENTS_AT: usize = 3068;
const DEVICES_AT: usize = 4096;

const EXTENT_HEADER_BYTES: usize = 512;
const BLOCK_BYTES: u64 = 4 << 10;
const CLUSTER_BYTES: u64 = 64 << 10;

struct Device {
    name: String,
    size: u64,
    /// One bit for each cluster that has been read.
    seen: Vec<u8>,
}

/// An archive whose header has been read.
pub struct Vma {
    input: Pipe,
    uuid: Vec<u8>,
    /// The configuration files, by name.
    pub files: BTreeMap<String, Vec<u8>>,
    devices: BTreeMap<u8, Device>,
    clusters: u64,
    clusters_read: u64,
}

fn read_exactly(input: &mut Pipe, len: usize) -> Result<Vec<u8>, ImageError> {
    Some(read_up_to(input, len)?).filter(|data| data.len() == len).ok_or_else(cut_off)
}

/// Verifies a header whose MD5 checksum is stored at `at`.
fn verify(header: &[u8], at: usize) -> Result<(), ImageError> {
    let sum = Md5::new().chain_update(&header[..at]).chain_update([0; 16]).chain_update(&header[at + 16..]);
    if sum.finalize()[..] == header[at..at + 16] {
        Ok(())
    } else {
        Err(damaged("a header does not match its checksum"))
    }
}

impl Vma {
    /// The first bytes of an archive.
    pub const MAGIC: &[u8] = b"VMA\0";

    /// Reads the header.
    ///
    /// # Errors
    /// Fails if it is truncated or damaged.
    pub fn open(mut input: Pipe) -> Result<Self, ImageError> {
        let invalid = || damaged("its header is invalid");
        let len = index(big(input.head(), 56, 4));
        if big(input.head(), 4, 4) != 1 || !(TABLES_BYTES..=HEADER_BYTES_MAX).contains(&len) {
            return Err(invalid());
        }
        let header = read_exactly(&mut input, len)?;
        verify(&header, 32)?;
        let blob = |pointer_at| {
            let at = index(big(&header, 48, 4) + big(&header, pointer_at, 4));
            header.get(at + 2..at + 2 + index(little(&header, at, 2))).ok_or_else(invalid)
        };
        let text = |at| blob(at).map(|it| String::from_utf8_lossy(it).trim_end_matches('\0').to_owned());
        let (mut files, mut devices, mut clusters) = (BTreeMap::new(), BTreeMap::new(), 0);
        for id in 0..=u8::MAX {
            let (file, device) = (usize::from(id) * 4, DEVICES_AT + usize::from(id) * 32);
            if big(&header, FILE_NAMES_AT + file, 4) != 0 {
                files.insert(text(FILE_NAMES_AT + file)?, blob(FILE_CONTENTS_AT + file)?.to_vec());
            }
            let size = big(&header, device + 8, 8);
            if id != 0 && size != 0 {
                clusters += size.div_ceil(CLUSTER_BYTES);
                if clusters > VOLUME_BYTES_MAX / CLUSTER_BYTES {
                    return Err(damaged("its disks exceed 64 TiB"));
                }
                let seen = vec![0; index(size.div_ceil(8 * CLUSTER_BYTES))];
                devices.insert(id, Device { name: text(device)?, size, seen });
            }
        }
        Ok(Self { input, uuid: header[8..24].to_vec(), files, devices, clusters, clusters_read: 0 })
    }

    /// Returns the ID and size of the device with this name, such as `drive-scsi0`.
    #[must_use]
    pub fn device(&self, name: &str) -> Option<(u8, u64)> {
        self.devices.iter().find(|(_, it)| it.name == name).map(|(id, it)| (*id, it.size))
    }

    /// Returns the bytes of the devices that have been read, and their total.
    #[must_use]
    pub fn progress(&self) -> (u64, u64) {
        (self.clusters_read * CLUSTER_BYTES, self.clusters * CLUSTER_BYTES)
    }

    /// Returns some more non-zero data with the ID of its device, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the archive is truncated or damaged.
    pub fn read(&mut self) -> Result<Option<Vec<(u8, Extent)>>, ImageError> {
        let header = read_up_to(&mut self.input, EXTENT_HEADER_BYTES)?;
        if header.len() < EXTENT_HEADER_BYTES {
            return if header.is_empty() && self.clusters_read == self.clusters {
                Ok(None)
            } else {
                Err(cut_off())
            };
        }
        verify(&header, 24)?;
        let entries = || header[40..].chunks_exact(8).filter(|entry| entry[3] != 0);
        let count = entries().map(|entry| u64::from(big(entry, 0, 2).count_ones())).sum::<u64>();
        if !header.starts_with(b"VMAE") || header[8..24] != self.uuid || big(&header, 6, 2) != count {
            return Err(damaged("the header of an extent is invalid"));
        }
        let data = read_exactly(&mut self.input, index(count * BLOCK_BYTES))?;
        let (mut blocks, mut runs) = (data.chunks(index(BLOCK_BYTES)), Vec::<(u8, u64, Vec<u8>)>::new());
        for entry in entries() {
            let (mask, id, cluster) = (big(entry, 0, 2), entry[3], big(entry, 4, 4));
            let size =
                self.mark(id, cluster).ok_or_else(|| damaged("a cluster is repeated or outside its disk"))?;
            let offsets = (0..16)
                .filter(|bit| mask >> bit & 1 == 1)
                .map(|bit| cluster * CLUSTER_BYTES + bit * BLOCK_BYTES);
            for (offset, block) in offsets.zip(&mut blocks).filter(|(offset, _)| *offset < size) {
                let block = &block[..index(BLOCK_BYTES.min(size - offset))];
                match runs.last_mut() {
                    Some((of, start, run))
                        if (*of, *start + run.len() as u64) == (id, offset) && run.len() < CHUNK_BYTES =>
                    {
                        run.extend_from_slice(block)
                    }
                    _ => runs.push((id, offset, block.to_vec())),
                }
            }
        }
        Ok(Some(runs.into_iter().map(|(id, offset, run)| (id, Extent::with_data(offset, run))).collect()))
    }

    /// Counts a cluster, and returns the size of its device. Returns `None` if the cluster is not expected.
    fn mark(&mut self, id: u8, cluster: u64) -> Option<u64> {
        let device = self.devices.get_mut(&id).filter(|it| cluster * CLUSTER_BYTES < it.size)?;
        let bit = 1 << (cluster % 8);
        *device.seen.get_mut(index(cluster / 8)).filter(|bits| **bits & bit == 0)? |= bit;
        self.clusters_read += 1;
        Some(device.size)
    }
}
