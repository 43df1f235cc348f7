//! Reader for single-file sparse VMware disks (vmdk), including the compressed stream-optimized variant that
//! hypervisors export.
//!
//! ```text
//!  header ─▶ directory ─▶ tables ─▶ grains (64 KiB of the disk each)      a stream has the directory offset in its footer
//! ```
//! Integers are little-endian and offsets are in sectors. All grain tables are scanned on open, so truncation is
//! detected before any data is read.

use crate::{
    ImageError,
    bytes::{index, little},
    disk::{Content, Disk, Run},
    patched::{cut_off, damaged},
};
use flate2::{Decompress, FlushDecompress, Status};
use std::{fs::File, os::unix::fs::FileExt as _};

const SECTOR: u64 = 512;
const HEADER_BYTES: usize = 512;
pub const MAGIC: &[u8] = b"KDMV";

/// Header flags: a table entry of 1 denotes a zeroed grain; grains are compressed.
const ZERO_ENTRIES: u64 = 1 << 2;
const COMPRESSED: u64 = 1 << 16;

/// Value of the header's grain directory offset which means that the real offset is in the footer.
const AT_END: u64 = u64::MAX;

/// Distance of the footer from the end of a stream: the footer sector plus the end-of-stream marker.
const FOOTER_BYTES: u64 = 1024;

/// Size of a compressed grain's header, which holds the grain's disk offset and compressed length.
const GRAIN_HEADER_BYTES: usize = 12;

/// Maximum disk size, equal to the maximum volume size.
const DISK_BYTES_MAX: u64 = 1 << 46;

/// Maximum grain size. All known writers use 64 KiB.
const GRAIN_BYTES_MAX: u64 = 1 << 20;

/// Maximum number of entries in a grain table. All known writers use 512.
const TABLE_ENTRIES_MAX: u64 = 4096;

/// Maximum number of grain tables: enough for the largest disk with 64 KiB grains.
const TABLES_MAX: u64 = 1 << 21;

/// An open vmdk image in a file or file range.
struct Vmdk {
    file: File,
    start: u64,
    len: u64,
    grain_bytes: u64,
    /// Sector offsets of the grain tables; 0 means that the table is unallocated.
    directory: Vec<u64>,
    table_entries: u64,
    has_zero_entries: bool,
    is_compressed: bool,
    /// Index and entries of the most recently read grain table.
    table: (usize, Vec<u64>),
    /// Sector offset and content of the most recently decompressed grain.
    grain: (u64, Vec<u8>),
    /// Parent of a delta disk, which supplies the unallocated grains.
    parent: Option<Disk>,
}

/// Opens a vmdk image in a file range, on top of `parent` if it is a delta disk.
///
/// # Errors
/// Fails if the image is damaged or truncated, or has an unsupported geometry.
pub fn open(file: File, start: u64, len: u64, parent: Option<Disk>) -> Result<Disk, ImageError> {
    let header_at = |at: u64| {
        let mut header = [0; HEADER_BYTES];
        let is_there = at.checked_add(SECTOR).is_some_and(|end| end <= len);
        if !is_there || file.read_exact_at(&mut header, start + at).is_err() || !header.starts_with(MAGIC) {
            return Err(cut_off());
        }
        Ok(header)
    };
    let mut header = header_at(0)?;
    if little(&header, 56, 8) == AT_END {
        header = header_at(len.saturating_sub(FOOTER_BYTES))?;
    }
    let field = |at, len| little(&header, at, len);
    let (flags, sectors, grain_sectors, table_entries) =
        (field(8, 4), field(12, 8), field(20, 8), field(44, 4));
    let size = sectors.checked_mul(SECTOR).filter(|size| (1..=DISK_BYTES_MAX).contains(size));
    let size = size.ok_or_else(|| damaged("its header has an invalid size"))?;
    let grain_bytes = grain_sectors.saturating_mul(SECTOR);
    let is_usual = grain_sectors.is_power_of_two()
        && grain_bytes <= GRAIN_BYTES_MAX
        && (1..=TABLE_ENTRIES_MAX).contains(&table_entries);
    let tables = if is_usual { size.div_ceil(grain_bytes * table_entries) } else { u64::MAX };
    if tables > TABLES_MAX {
        return Err(damaged("its header describes unsupported grain tables"));
    }
    let is_compressed = flags & COMPRESSED != 0;
    if is_compressed && field(77, 2) != 1 {
        return Err(damaged("its compression method is unknown"));
    }
    let mut disk = Vmdk {
        file,
        start,
        len,
        grain_bytes,
        directory: Vec::new(),
        table_entries,
        has_zero_entries: flags & ZERO_ENTRIES != 0,
        is_compressed,
        table: (usize::MAX, Vec::new()),
        grain: (0, Vec::new()),
        parent,
    };
    disk.directory = disk.read_entries(field(56, 8), tables)?;
    for number in 0..disk.directory.len() {
        disk.load(number)?;
        if disk.end_of_table(number, size)? > len {
            return Err(cut_off());
        }
    }
    Ok(Disk::new(size, disk))
}

impl Vmdk {
    /// Reads from the file at an offset relative to the start of the image.
    fn read_file(&self, buffer: &mut [u8], at: u64) -> Result<(), ImageError> {
        let is_there = at.checked_add(buffer.len() as u64).is_some_and(|end| end <= self.len);
        if !is_there {
            return Err(cut_off());
        }
        self.file.read_exact_at(buffer, self.start + at).map_err(ImageError::Io)
    }

    /// Reads `count` directory or grain table entries, starting at `sector`.
    fn read_entries(&self, sector: u64, count: u64) -> Result<Vec<u64>, ImageError> {
        let mut bytes = vec![0; index(count) * 4];
        self.read_file(&mut bytes, sector.saturating_mul(SECTOR))?;
        Ok(bytes.chunks_exact(4).map(|place| little(place, 0, 4)).collect())
    }

    fn load(&mut self, number: usize) -> Result<(), ImageError> {
        if self.table.0 != number {
            let entries = match self.directory.get(number).copied().unwrap_or(0) {
                0 => vec![0; index(self.table_entries)],
                sector => self.read_entries(sector, self.table_entries)?,
            };
            self.table = (number, entries);
        }
        Ok(())
    }

    /// Returns the file offset at which the data of the loaded grain table ends.
    fn end_of_table(&self, number: usize, size: u64) -> Result<u64, ImageError> {
        let places = self.table.1.iter().enumerate().filter(|(_, place)| self.is_data(**place));
        let Some((entry, place)) = places.max_by_key(|(_, place)| **place) else { return Ok(0) };
        let at = place.saturating_mul(SECTOR);
        let len = if self.is_compressed {
            let mut header = [0; GRAIN_HEADER_BYTES];
            self.read_file(&mut header, at)?;
            GRAIN_HEADER_BYTES as u64 + little(&header, 8, 4)
        } else {
            // The virtual disk may end within its last grain, in which case that grain is stored short.
            let before = (number as u64 * self.table_entries + entry as u64) * self.grain_bytes;
            size.saturating_sub(before).min(self.grain_bytes)
        };
        Ok(at.saturating_add(len))
    }

    fn is_data(&self, place: u64) -> bool {
        place > 1 || (place == 1 && !self.has_zero_entries)
    }

    /// Returns the table entry of the grain that contains a disk offset, and the position within that grain.
    fn grain_of(&mut self, offset: u64) -> Result<(u64, u64), ImageError> {
        let number = offset / self.grain_bytes;
        self.load(index(number / self.table_entries))?;
        let place = self.table.1.get(index(number % self.table_entries)).copied().unwrap_or(0);
        Ok((place, offset % self.grain_bytes))
    }

    /// Decompresses the grain at `sector` into the cache, unless it is already cached.
    fn unpack(&mut self, sector: u64) -> Result<(), ImageError> {
        if self.grain.0 == sector {
            return Ok(());
        }
        let at = sector.saturating_mul(SECTOR);
        let mut header = [0; GRAIN_HEADER_BYTES];
        self.read_file(&mut header, at)?;
        let packed_len = little(&header, 8, 4);
        // Limit the compressed length to twice the grain size, which is safe because incompressible data grows only
        // slightly.
        if packed_len > self.grain_bytes * 2 {
            return Err(damaged("a compressed grain exceeds the size limit"));
        }
        let mut packed = vec![0; index(packed_len)];
        self.read_file(&mut packed, at + GRAIN_HEADER_BYTES as u64)?;
        // Allow one extra byte, to detect a grain that decompresses to more than the grain size. The disk's last grain
        // may decompress to less.
        let mut grain = vec![0; index(self.grain_bytes) + 1];
        let end = Decompress::new(true).decompress(&packed, &mut grain, FlushDecompress::Finish);
        if !matches!(end, Ok(Status::StreamEnd)) {
            return Err(damaged("a compressed grain can't be decompressed"));
        }
        grain.truncate(index(self.grain_bytes));
        self.grain = (sector, grain);
        Ok(())
    }
}

impl Content for Vmdk {
    fn run(&mut self, offset: u64) -> Result<(Run, u64), ImageError> {
        let (place, within) = self.grain_of(offset)?;
        let first = index(offset / self.grain_bytes % self.table_entries);
        let rest = self.table.1.get(first..).unwrap_or_default();
        let is_data = self.is_data(place);
        let is_alike = |other: &&u64| if is_data { self.is_data(**other) } else { **other == place };
        let len = rest.iter().take_while(is_alike).count().max(1) as u64 * self.grain_bytes - within;
        match &mut self.parent {
            Some(parent) if place == 0 => parent.run(offset).map(|(run, below)| (run, below.min(len))),
            _ => Ok((if is_data { Run::Data } else { Run::Zeros }, len)),
        }
    }

    fn read(&mut self, mut offset: u64, mut buffer: &mut [u8]) -> Result<(), ImageError> {
        while !buffer.is_empty() {
            let (place, within) = self.grain_of(offset)?;
            let len = index(self.grain_bytes - within).min(buffer.len());
            let (part, rest) = buffer.split_at_mut(len);
            match Some(place).filter(|place| self.is_data(*place)) {
                None => match &mut self.parent {
                    Some(parent) if place == 0 => parent.read(offset, part)?,
                    _ => part.fill(0),
                },
                Some(sector) if self.is_compressed => {
                    self.unpack(sector)?;
                    part.copy_from_slice(&self.grain.1[index(within)..][..len]);
                }
                Some(sector) => self.read_file(part, sector.saturating_mul(SECTOR) + within)?,
            }
            buffer = rest;
            offset += len as u64;
        }
        Ok(())
    }
}
