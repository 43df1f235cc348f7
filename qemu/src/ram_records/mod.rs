//! Reads and writes the RAM records in QEMU's migration stream (`migration/savevm.c` and `ram.c`, 7.2 to 10).
//!
//! ```text
//!  stream    head │ part … part │ end │ device state
//!  head      magic, configuration and early device state │ u8 1 │ u32 section │ "ram" │ the blocks │ u64 END │ footer
//!  part, end u8 2 or 3 │ u32 section │ record … record │ u64 END │ footer              footer = u8 0x7e │ u32 section
//!  record    u64 offset and flags │ u8 length and the block's name, unless it is that of the last record │ page, or u8 0
//! ```
//! Numbers are big-endian. QEMU is untrusted, and anything that is not described here is an error. Each reading function
//! takes what has arrived, and consumes only whole items.

#[cfg(test)]
mod tests;

use bytes::{Buf as _, BufMut as _, TryGetError};
use types::limits::BLOCK_BYTES;

/// Maximum size of the head. Its largest part is the bitmap of hot-plugged memory, with 64 KiB for each TiB.
pub const HEAD_BYTES_MAX: usize = 160 << 10;

const PAGE: u64 = BLOCK_BYTES as u64;

const SECTION_START: u8 = 1;
const SECTION_PART: u8 = 2;
const SECTION_END: u8 = 3;
const FOOTER: u8 = 0x7e;
/// The name, instance and version of the RAM section.
const RAM_SECTION: &[u8] = b"\x03ram\0\0\0\0\0\0\0\x04";

/// Precedes the last section from machine type 10.0 on. It is a command without data, which only VFIO devices need.
const COMMAND: u8 = 8;
const SWITCHOVER_START: u32 = 11 << 16;

const ZERO: u64 = 0x02;
const BLOCK_LIST: u64 = 0x04;
const DATA: u64 = 0x08;
const END: u64 = 0x10;
const SAME_BLOCK: u64 = 0x20;

/// A part of the stream that this release does not understand.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnknownRecord {
    #[error("QEMU's stream does not begin with a list of RAM blocks")]
    Head,
    #[error("QEMU's stream has an unknown section of kind {0}")]
    Section(u8),
    #[error("QEMU's stream has an unknown RAM record {0:#x}")]
    Record(u64),
}

enum Stop {
    Incomplete,
    Unknown(UnknownRecord),
}

impl From<TryGetError> for Stop {
    fn from(_: TryGetError) -> Self {
        Self::Incomplete
    }
}

/// Consumes the item that `read` returns. Returns `None` and consumes nothing if it has not arrived completely.
fn whole<'a, T>(
    input: &mut &'a [u8],
    read: impl FnOnce(&mut &'a [u8]) -> Result<T, Stop>,
) -> Result<Option<T>, UnknownRecord> {
    let mut rest = *input;
    match read(&mut rest) {
        Ok(item) => {
            *input = rest;
            Ok(Some(item))
        }
        Err(Stop::Incomplete) => Ok(None),
        Err(Stop::Unknown(error)) => Err(error),
    }
}

fn require(condition: bool, error: UnknownRecord) -> Result<(), Stop> {
    if condition { Ok(()) } else { Err(Stop::Unknown(error)) }
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8], Stop> {
    input.split_off(..length).ok_or(Stop::Incomplete)
}

fn take_name<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Stop> {
    let length = input.try_get_u8()?;
    take(input, length.into())
}

fn take_footer(input: &mut &[u8], section: u32) -> Result<(), Stop> {
    let footer = (input.try_get_u8()?, input.try_get_u32()?);
    require(footer == (FOOTER, section), UnknownRecord::Section(footer.0))
}

/// One of QEMU's RAM blocks: guest memory, video memory, a ROM or a flash device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    pub name: Vec<u8>,
    pub pages: u64,
}

/// The header of a QEMU migration stream, with the RAM section and the blocks that its records refer to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Head {
    section: u32,
    /// In the order in which QEMU sends them, which is by descending size.
    pub blocks: Vec<Block>,
}

/// A page of one of the [`Head::blocks`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Page<'a> {
    pub block: usize,
    pub index: u64,
    /// `None` for a page of zeros.
    pub content: Option<&'a [u8]>,
}

/// Whether more RAM records follow a section.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Section {
    Part,
    End,
}

impl Head {
    /// Consumes the head of a stream, if it is complete.
    ///
    /// # Errors
    /// The stream has no such head.
    pub fn read(input: &mut &[u8]) -> Result<Option<Self>, UnknownRecord> {
        let is_long = input.len() >= HEAD_BYTES_MAX;
        let head = whole(input, |input| {
            // The sections before this one have no lengths, and only QEMU's devices can parse them.
            let is_start = |bytes: &[u8]| bytes[0] == SECTION_START && bytes.ends_with(RAM_SECTION);
            let start = input.windows(5 + RAM_SECTION.len()).position(is_start).ok_or(Stop::Incomplete)?;
            input.advance(start + 1);
            let section = input.get_u32();
            input.advance(RAM_SECTION.len());
            let list = input.try_get_u64()?;
            require(list % PAGE == BLOCK_LIST, UnknownRecord::Head)?;
            let (mut left, mut blocks) = (list / PAGE, Vec::new());
            while left > 0 {
                let (name, bytes) = (take_name(input)?.to_vec(), input.try_get_u64()?);
                require(bytes % PAGE == 0 && bytes / PAGE <= left, UnknownRecord::Head)?;
                left -= bytes / PAGE;
                blocks.push(Block { name, pages: bytes / PAGE });
            }
            require(input.try_get_u64()? == END, UnknownRecord::Head)?;
            take_footer(input, section)?;
            Ok(Self { section, blocks })
        })?;
        if head.is_none() && is_long { Err(UnknownRecord::Head) } else { Ok(head) }
    }

    /// Appends the start of a section to `out`.
    pub fn begin_section(&self, out: &mut Vec<u8>, section: Section) {
        out.put_u8(if section == Section::Part { SECTION_PART } else { SECTION_END });
        out.put_u32(self.section);
    }

    /// Appends a record to `out`.
    pub fn write_page(&self, out: &mut Vec<u8>, page: Page<'_>) {
        let name = &self.blocks[page.block].name;
        out.put_u64((page.index * PAGE) | if page.content.is_some() { DATA } else { ZERO });
        out.put_u8(u8::try_from(name.len()).expect("it was read with this length"));
        out.put_slice(name);
        out.put_slice(page.content.unwrap_or(&[0]));
    }

    /// Appends the end of a section to `out`.
    pub fn end_section(&self, out: &mut Vec<u8>) {
        out.put_u64(END);
        out.put_u8(FOOTER);
        out.put_u32(self.section);
    }
}

/// Reads the RAM records that follow a head.
#[derive(Debug)]
pub struct RecordReader {
    head: Head,
    position: Position,
    /// The block of the last record, which may be in an earlier section.
    block: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    BetweenSections,
    Within(Section),
    DeviceState,
}

impl RecordReader {
    #[must_use]
    pub fn new(head: Head) -> Self {
        Self { head, position: Position::BetweenSections, block: None }
    }

    /// Returns whether the last RAM record has been read. The rest of the stream is the device state.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.position == Position::DeviceState
    }

    /// Consumes the next record. Returns `None` if it is incomplete, or if the records have ended.
    ///
    /// # Errors
    /// The stream has something else, or a page that does not exist.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Page<'a>>, UnknownRecord> {
        loop {
            let item = match self.position {
                Position::BetweenSections => whole(input, |input| self.section(input).map(|()| None))?,
                Position::Within(section) => whole(input, |input| self.record(input, section))?,
                Position::DeviceState => None,
            };
            match item {
                Some(None) => {}
                item => return Ok(item.flatten()),
            }
        }
    }

    fn section(&mut self, input: &mut &[u8]) -> Result<(), Stop> {
        self.position = match (input.try_get_u8()?, input.try_get_u32()?) {
            (SECTION_PART, section) if section == self.head.section => Position::Within(Section::Part),
            (SECTION_END, section) if section == self.head.section => Position::Within(Section::End),
            (COMMAND, SWITCHOVER_START) => Position::BetweenSections,
            (kind, _) => return Err(Stop::Unknown(UnknownRecord::Section(kind))),
        };
        Ok(())
    }

    /// Returns `None` at the end of the section.
    fn record<'a>(&mut self, input: &mut &'a [u8], section: Section) -> Result<Option<Page<'a>>, Stop> {
        let header = input.try_get_u64()?;
        if header == END {
            take_footer(input, self.head.section)?;
            self.position =
                if section == Section::End { Position::DeviceState } else { Position::BetweenSections };
            return Ok(None);
        }
        let unknown = || Stop::Unknown(UnknownRecord::Record(header));
        let (index, flags) = (header / PAGE, header % PAGE);
        let length = match flags & !SAME_BLOCK {
            DATA => BLOCK_BYTES,
            ZERO => 1,
            _ => return Err(unknown()),
        };
        let block = if flags & SAME_BLOCK == 0 {
            let name = take_name(input)?;
            self.head.blocks.iter().position(|block| block.name == name)
        } else {
            self.block
        };
        let block = block.filter(|block| index < self.head.blocks[*block].pages).ok_or_else(unknown)?;
        let content = match take(input, length)? {
            [0] => None,
            [_] => return Err(unknown()),
            content => Some(content),
        };
        self.block = Some(block);
        Ok(Some(Page { block, index, content }))
    }
}
