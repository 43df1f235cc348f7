//! Writer for stream-optimized vmdk, the disk format of VMware appliances: compressed, written sequentially, with each
//! table after its data.
//!
//! ```text
//!  header │ descriptor │ grains, table │ grains, table │ … │ directory │ footer: directory offset │ end
//! ```
//! All-zero grains are omitted. The matching reader is [`vmdk`](crate::vmdk).

use flate2::{Compression, write::ZlibEncoder};
use std::io::{self, Write};

const SECTOR_BYTES: usize = 512;
const GRAIN_BYTES: usize = 64 << 10;
const GRAIN_SECTORS: u64 = 128;
const TABLE_ENTRIES: usize = 512;

/// Number of sectors at the start of a vmdk stream, before its first grain (data block).
const HEAD_SECTORS: u64 = 128;

/// Number of sectors reserved for the text descriptor after the header.
const TEXT_SECTORS: u64 = 20;

/// Marker types: grain table, grain directory, footer and end of stream.
const TABLE: u32 = 1;
const DIRECTORY: u32 = 2;
const FOOTER: u32 = 3;
const END: u32 = 0;

/// Sequential writer of a stream-optimized vmdk image.
pub struct VmdkStream<W: Write> {
    out: W,
    /// Number of sectors written so far.
    at: u64,
    size: u64,
    /// Content (`grain`) and index (`number`) of the VMDK grain that is being filled.
    grain: Vec<u8>,
    number: u64,
    /// Sector offsets of the grains in the current grain table (`table`), and of the finished grain tables
    /// (`directory`).
    table: Vec<u32>,
    directory: Vec<u32>,
}

/// Converts a sector offset to the 32 bits of a vmdk table entry.
fn table_entry(sector: u64) -> io::Result<u32> {
    u32::try_from(sector)
        .map_err(|_| io::Error::other("the disk has more data than a file of this format holds"))
}

fn header(size: u64, directory: u64) -> [u8; SECTOR_BYTES] {
    let mut header = [0; SECTOR_BYTES];
    let mut put = |at: usize, bytes: &[u8]| header[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, b"KDMV");
    put(4, &3_u32.to_le_bytes());
    // Flags: valid newline detection test, compressed grains, and markers.
    put(8, &0x3_0001_u32.to_le_bytes());
    put(12, &size.div_ceil(SECTOR_BYTES as u64).to_le_bytes());
    put(20, &GRAIN_SECTORS.to_le_bytes());
    put(28, &1_u64.to_le_bytes());
    put(36, &TEXT_SECTORS.to_le_bytes());
    put(44, &(TABLE_ENTRIES as u32).to_le_bytes());
    put(56, &directory.to_le_bytes());
    put(64, &HEAD_SECTORS.to_le_bytes());
    put(73, b"\n \r\n");
    put(77, &1_u16.to_le_bytes());
    header
}

impl<W: Write> VmdkStream<W> {
    /// Writes the header and descriptor for a disk of `size` bytes.
    ///
    /// # Errors
    /// Fails on a write error.
    pub fn begin(mut out: W, size: u64) -> io::Result<Self> {
        let sectors = size.div_ceil(SECTOR_BYTES as u64);
        let cylinders = (sectors / (255 * 63)).clamp(1, 65_535);
        let text = format!(
            "# Disk DescriptorFile\nversion=1\nCID=7f3a9c21\nparentCID=ffffffff\ncreateType=\"streamOptimized\"\n\n\
             # Extent description\nRDONLY {sectors} SPARSE \"disk.vmdk\"\n\n# The Disk Data Base\n#DDB\n\n\
             ddb.adapterType = \"lsilogic\"\nddb.encoding = \"UTF-8\"\nddb.geometry.cylinders = \"{cylinders}\"\n\
             ddb.geometry.heads = \"255\"\nddb.geometry.sectors = \"63\"\nddb.virtualHWVersion = \"10\"\n"
        );
        let mut head = header(size, u64::MAX).to_vec();
        head.extend_from_slice(text.as_bytes());
        head.resize(SECTOR_BYTES * HEAD_SECTORS as usize, 0);
        out.write_all(&head)?;
        let (grain, table) = (vec![0; GRAIN_BYTES], vec![0; TABLE_ENTRIES]);
        Ok(Self { out, at: HEAD_SECTORS, size, grain, number: 0, table, directory: Vec::new() })
    }

    /// Writes `data` at a disk offset. Offsets must ascend; gaps read as zeros.
    ///
    /// # Errors
    /// Fails on a write error, or if the offset is out of order or out of range.
    pub fn write(&mut self, mut offset: u64, mut data: &[u8]) -> io::Result<()> {
        while !data.is_empty() {
            let number = offset / GRAIN_BYTES as u64;
            if number < self.number
                || offset.saturating_add(data.len() as u64) > self.size.next_multiple_of(4096)
            {
                return Err(io::Error::other("disk data is out of order or out of range"));
            }
            self.go_to(number)?;
            let within = (offset % GRAIN_BYTES as u64) as usize;
            let (part, rest) = data.split_at(data.len().min(GRAIN_BYTES - within));
            self.grain[within..within + part.len()].copy_from_slice(part);
            data = rest;
            offset += part.len() as u64;
        }
        Ok(())
    }

    /// Advances to grain `number`, flushing the current grain and any completed tables.
    fn go_to(&mut self, number: u64) -> io::Result<()> {
        if number == self.number {
            return Ok(());
        }
        self.end_grain()?;
        while self.directory.len() < (number / TABLE_ENTRIES as u64) as usize {
            self.end_table()?;
        }
        self.number = number;
        Ok(())
    }

    fn end_grain(&mut self) -> io::Result<()> {
        if self.grain.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        self.table[(self.number % TABLE_ENTRIES as u64) as usize] = table_entry(self.at)?;
        let mut packer = ZlibEncoder::new(Vec::with_capacity(GRAIN_BYTES), Compression::default());
        packer.write_all(&self.grain)?;
        let packed = packer.finish()?;
        let mut bytes = (self.number * GRAIN_SECTORS).to_le_bytes().to_vec();
        bytes.extend_from_slice(&table_entry(packed.len() as u64)?.to_le_bytes());
        bytes.extend_from_slice(&packed);
        self.grain.fill(0);
        self.put(bytes)
    }

    fn end_table(&mut self) -> io::Result<()> {
        if self.table.iter().all(|place| *place == 0) {
            self.directory.push(0);
            return Ok(());
        }
        let bytes = self.table.iter().flat_map(|place| place.to_le_bytes()).collect();
        self.table.fill(0);
        let sector = self.put_marked(TABLE, bytes)?;
        self.directory.push(table_entry(sector)?);
        Ok(())
    }

    /// Writes `bytes`, padded to whole sectors.
    fn put(&mut self, mut bytes: Vec<u8>) -> io::Result<()> {
        bytes.resize(bytes.len().next_multiple_of(SECTOR_BYTES), 0);
        self.out.write_all(&bytes)?;
        self.at += (bytes.len() / SECTOR_BYTES) as u64;
        Ok(())
    }

    /// Writes a vmdk metadata marker of type `kind`, followed by `bytes`. Returns the file offset of `bytes`, in
    /// sectors.
    fn put_marked(&mut self, kind: u32, bytes: Vec<u8>) -> io::Result<u64> {
        let mut marker = (bytes.len().div_ceil(SECTOR_BYTES) as u64).to_le_bytes().to_vec();
        marker.extend_from_slice(&[0; 4]);
        marker.extend_from_slice(&kind.to_le_bytes());
        self.put(marker)?;
        let sector = self.at;
        self.put(bytes)?;
        Ok(sector)
    }

    /// Writes the remaining tables, the directory and the footer, and returns the underlying writer.
    ///
    /// # Errors
    /// Fails on a write error.
    pub fn finish(mut self) -> io::Result<W> {
        self.end_grain()?;
        let tables = self.size.div_ceil((GRAIN_BYTES * TABLE_ENTRIES) as u64);
        while (self.directory.len() as u64) < tables {
            self.end_table()?;
        }
        let bytes = self.directory.iter().flat_map(|place| place.to_le_bytes()).collect();
        let directory = self.put_marked(DIRECTORY, bytes)?;
        self.put_marked(FOOTER, header(self.size, directory).to_vec())?;
        self.put_marked(END, Vec::new())?;
        Ok(self.out)
    }
}
