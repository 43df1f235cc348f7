//! Reader for qcow2 files as QEMU writes them: versions 2 and 3, subclusters, compressed clusters, and dirty images
//! left by a killed writer.
//!
//! ```text
//!  disk offset ─▶ L1 table (in memory) ─▶ L2 table (one cached) ─▶ cluster │ compressed │ zeros │ backing file
//! ```
//! Existing qcow2 crates reject some of these variants, hence this implementation. Invariants: an offset outside the
//! file is an error, so truncation is detected on open; memory use is bounded for any header; reference counts are
//! never read.

mod cluster;
mod extensions;
mod header;
mod mark;

pub use header::Header;
pub use mark::{Identity, Mark, identity};

use crate::{
    ImageError,
    bytes::{big, index},
    disk::{Content, Disk, Run},
    patched::damaged,
};
use std::{fs::File, io, os::unix::fs::FileExt as _};

/// Mask for the file offset in an L1 or L2 entry.
const OFFSET_MASK: u64 = 0x00ff_ffff_ffff_fe00;

/// L2 entry flags: the cluster is compressed; the cluster reads as zeros.
const COMPRESSED: u64 = 1 << 62;
const ZEROS: u64 = 1;

/// Maximum number of L1 entries: a 32 MiB table, as in QEMU.
const L1_ENTRIES_MAX: u64 = 4 << 20;

/// An open qcow2 image.
pub struct Qcow2 {
    file: File,
    file_bytes: u64,
    header: Header,
    l1: Vec<u64>,
    /// Index and content of the most recently used L2 table.
    l2: Option<(usize, Vec<u8>)>,
    /// Disk offset and content of the most recently decompressed cluster.
    unpacked: Option<(u64, Vec<u8>)>,
    backing: Option<Disk>,
}

/// Location of the data for a range of the virtual disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClusterMapping {
    File(u64),
    Compressed { at: u64, len: usize },
    Zeros,
    Backing,
}

impl Qcow2 {
    /// Opens a qcow2 image and checks that all allocated clusters lie within the file.
    ///
    /// # Errors
    /// Fails if the image is damaged or truncated.
    pub fn open(file: File, header: Header, below: Option<Disk>) -> Result<Self, ImageError> {
        let cluster = 1_u64 << header.cluster_bits;
        let file_bytes = file.metadata()?.len();
        let covered = cluster * (cluster / entry_bytes(&header));
        let needed = header.size.div_ceil(covered);
        if needed > L1_ENTRIES_MAX || needed > header.l1_entries {
            let problem = format!("its L1 table has {} entries for {} bytes", header.l1_entries, header.size);
            return Err(ImageError::Damaged { problem });
        }
        let mut l1 = vec![0; index(needed) * 8];
        read_all(&file, &mut l1, header.l1_offset)?;
        let l1 = l1.chunks_exact(8).map(|entry| big(entry, 0, 8) & OFFSET_MASK).collect();
        let mut image = Self { file, file_bytes, header, l1, l2: None, unpacked: None, backing: below };
        let mut at = 0;
        while at < image.header.size {
            at = at.saturating_add(image.map_offset(at)?.1);
        }
        Ok(image)
    }

    /// Returns the virtual disk size in bytes.
    pub fn size(&self) -> u64 {
        self.header.size
    }

    /// Maps a disk offset to the location of its data, and returns how many bytes that mapping covers.
    fn map_offset(&mut self, offset: u64) -> Result<(ClusterMapping, u64), ImageError> {
        let bits = self.header.cluster_bits;
        let cluster = 1_u64 << bits;
        let entry_bytes = entry_bytes(&self.header);
        let entries = cluster / entry_bytes;
        let number = offset >> bits;
        let table = index(number / entries);
        if self.l1.get(table).is_none_or(|place| *place == 0) {
            let covered = entries << bits;
            return Ok((ClusterMapping::Backing, covered - offset % covered));
        }
        self.load(table)?;
        let l2 = self.l2.as_ref().map(|(_, l2)| &l2[..]).unwrap_or_default();
        let at = index(number % entries * entry_bytes);
        let (entry, within) = (big(l2, at, 8), offset % cluster);
        if entry & COMPRESSED != 0 {
            // In a compressed entry, the low bits hold the file offset and the high bits the number of additional
            // sectors.
            let place_bits = 70 - bits;
            let place = entry & ((1 << place_bits) - 1);
            let sectors = (entry & (COMPRESSED - 1)) >> place_bits;
            let len = (sectors + 1) * 512 - place % 512;
            // The file may end within the compressed cluster's last sector, but not before it.
            if place + len - 512 >= self.file_bytes {
                return Err(cut_off());
            }
            return Ok((ClusterMapping::Compressed { at: place, len: index(len) }, cluster - within));
        }
        let place = entry & OFFSET_MASK;
        if !place.is_multiple_of(cluster) {
            return Err(damaged("a cluster is misaligned"));
        }
        let (is_there, is_zeros, len) = if self.header.has_subclusters {
            let (parts, part_bits) = (big(l2, at + 8, 8), bits - 5);
            let part = within >> part_bits;
            let part_bytes = 1 << part_bits;
            (parts >> part & 1 == 1, parts >> (32 + part) & 1 == 1, part_bytes - within % part_bytes)
        } else {
            (place != 0, entry & ZEROS != 0 && self.header.version > 2, cluster - within)
        };
        if is_zeros {
            return Ok((ClusterMapping::Zeros, len));
        }
        if !is_there {
            return Ok((ClusterMapping::Backing, len));
        }
        if place == 0 {
            return Err(damaged("an allocated cluster has no offset"));
        }
        // Check only that the cluster starts within the file, because the file's last cluster may be only partly
        // written.
        if place >= self.file_bytes {
            return Err(cut_off());
        }
        Ok((ClusterMapping::File(place + within), len))
    }

    /// Loads an L2 table into the cache.
    fn load(&mut self, table: usize) -> Result<(), ImageError> {
        if self.l2.as_ref().is_some_and(|(loaded, _)| *loaded == table) {
            return Ok(());
        }
        let (_, mut l2) = self.l2.take().unwrap_or_default();
        l2.resize(1 << self.header.cluster_bits, 0);
        read_all(&self.file, &mut l2, self.l1[table])?;
        self.l2 = Some((table, l2));
        Ok(())
    }

    fn unpack(&mut self, offset: u64, (at, len): (u64, usize), part: &mut [u8]) -> Result<(), ImageError> {
        let cluster = 1_u64 << self.header.cluster_bits;
        let begin = offset - offset % cluster;
        if self.unpacked.as_ref().is_none_or(|(unpacked, _)| *unpacked != begin) {
            let (_, mut data) = self.unpacked.take().unwrap_or_default();
            data.resize(index(cluster), 0);
            let mut packed = vec![0; len];
            read_padded(&self.file, &mut packed, at)?;
            let unpacked = if self.header.is_zstd {
                cluster::zstd(&packed, &mut data)
            } else {
                cluster::zlib(&packed, &mut data)
            };
            unpacked.map_err(|_| damaged("a compressed cluster can't be unpacked"))?;
            self.unpacked = Some((begin, data));
        }
        let data = self.unpacked.as_ref().map(|(_, data)| &data[..]).unwrap_or_default();
        let within = index(offset - begin);
        part.copy_from_slice(&data[within..within + part.len()]);
        Ok(())
    }
}

impl Content for Qcow2 {
    fn run(&mut self, offset: u64) -> Result<(Run, u64), ImageError> {
        let (place, len) = self.map_offset(offset)?;
        match (place, &mut self.backing) {
            (ClusterMapping::File(_) | ClusterMapping::Compressed { .. }, _) => Ok((Run::Data, len)),
            (ClusterMapping::Backing, Some(below)) => {
                below.run(offset).map(|(run, below_len)| (run, below_len.min(len)))
            }
            (ClusterMapping::Zeros | ClusterMapping::Backing, _) => Ok((Run::Zeros, len)),
        }
    }

    fn read(&mut self, mut offset: u64, mut buffer: &mut [u8]) -> Result<(), ImageError> {
        while !buffer.is_empty() {
            let (place, len) = self.map_offset(offset)?;
            let (part, rest) = buffer.split_at_mut(index(len).min(buffer.len()));
            match place {
                ClusterMapping::File(at) => read_padded(&self.file, part, at)?,
                ClusterMapping::Compressed { at, len } => self.unpack(offset, (at, len), part)?,
                ClusterMapping::Zeros => part.fill(0),
                ClusterMapping::Backing => match &mut self.backing {
                    Some(below) => below.read(offset, part)?,
                    None => part.fill(0),
                },
            }
            offset += part.len() as u64;
            buffer = rest;
        }
        Ok(())
    }
}

fn entry_bytes(header: &Header) -> u64 {
    if header.has_subclusters { 16 } else { 8 }
}

fn cut_off() -> ImageError {
    ImageError::CutOff { problem: "its file ends before its data".to_owned() }
}

/// Fills `buffer` completely, and reports an early end of file as a truncated image.
fn read_all(file: &File, buffer: &mut [u8], at: u64) -> Result<(), ImageError> {
    file.read_exact_at(buffer, at).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => cut_off(),
        _ => error.into(),
    })
}

/// Fills `buffer`, with zeros past the end of the file. The last cluster is only partly written if the disk ends within
/// it.
fn read_padded(file: &File, mut buffer: &mut [u8], mut at: u64) -> io::Result<()> {
    while !buffer.is_empty() {
        match file.read_at(buffer, at) {
            Ok(0) => {
                buffer.fill(0);
                return Ok(());
            }
            Ok(read) => {
                buffer = &mut buffer[read..];
                at += read as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
