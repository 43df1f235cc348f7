//! Uses QEMU's migration stream as a log of dirty pages.
//!
//! QEMU clears a page's dirty bit before it writes the page's record, so any later write causes another record. The content of
//! a shared page is thus not needed, and is read from the memory when the page is sent. Private blocks are copied.

use crate::engine::qemu::memory::PageSpace;
use migrate::{PAGE_BYTES, PageBitmap, VmError, wire::STATE_BYTES_MAX};
use nix::poll::{PollFd, PollFlags, ppoll};
use proto::PageIndex;
use qemu::ram_records::{HEAD_BYTES_MAX, Head, Page, RecordReader, UnknownRecord};
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// Maximum size of a read, which bounds how far the log is read beyond what was asked for.
const READ_BYTES: usize = 128 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum LogError {
    #[error(transparent)]
    Unknown(#[from] UnknownRecord),
    #[error("can't read QEMU's stream: {0}")]
    Read(#[from] io::Error),
    #[error(transparent)]
    Memory(#[from] guest_memory::MemoryError),
    #[error(transparent)]
    Blocks(#[from] VmError),
}

/// The socket, and the bytes from it that are not parsed yet.
struct Input {
    socket: UnixStream,
    buffer: Box<[u8]>,
    filled: usize,
}

impl Input {
    fn fill(&mut self) -> io::Result<()> {
        let end = (self.filled + READ_BYTES).min(self.buffer.len());
        match self.socket.read(&mut self.buffer[self.filled..end])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => self.filled += count,
        }
        Ok(())
    }

    fn keep_last(&mut self, count: usize) {
        self.buffer.copy_within(self.filled - count..self.filled, 0);
        self.filled = count;
    }
}

pub(super) struct DirtyLog {
    input: Input,
    reader: RecordReader,
    /// The first page of each of the stream's blocks.
    firsts: Vec<u64>,
    /// The pages that have had a record since their bits were cleared.
    pub(super) dirty: PageBitmap,
    /// The pages whose last record had only zeros.
    pub(super) zero: PageBitmap,
    /// Number of records that have been read.
    pub(super) records: u64,
    /// The page after that of the last record.
    pub(super) position: u64,
}

impl DirtyLog {
    /// Reads the head of the stream, and also returns its bytes.
    pub(super) fn open(socket: UnixStream, space: &PageSpace) -> Result<(Self, Vec<u8>), LogError> {
        let mut input = Input { socket, buffer: vec![0; HEAD_BYTES_MAX].into(), filled: 0 };
        let (head, rest) = loop {
            input.fill()?;
            let mut unparsed = &input.buffer[..input.filled];
            if let Some(head) = Head::read(&mut unparsed)? {
                break (head, unparsed.len());
            }
        };
        let bytes = input.buffer[..input.filled - rest].to_vec();
        input.keep_last(rest);
        let (firsts, dirty) = (space.place_blocks(&head)?, PageBitmap::new(space.page_count()));
        let reader = RecordReader::new(head);
        let mut log = Self { input, reader, firsts, zero: dirty.clone(), dirty, records: 0, position: 0 };
        log.parse(space)?;
        Ok((log, bytes))
    }

    /// Reads more records. Returns `false` if QEMU has written none within `timeout`.
    pub(super) fn read(&mut self, space: &PageSpace, timeout: Duration) -> Result<bool, LogError> {
        let mut socket = [PollFd::new(self.input.socket.as_fd(), PollFlags::POLLIN)];
        if ppoll(&mut socket, Some(timeout.into()), None).map_err(io::Error::from)? == 0 {
            return Ok(false);
        }
        self.input.fill()?;
        self.parse(space).map(|()| true)
    }

    /// Reads all remaining records, and returns the device state that follows them.
    pub(super) fn read_to_end(&mut self, space: &PageSpace) -> Result<Vec<u8>, LogError> {
        while !self.reader.has_ended() {
            self.input.fill()?;
            self.parse(space)?;
        }
        let mut state = self.input.buffer[..self.input.filled].to_vec();
        // A longer state is refused later, for its size.
        (&self.input.socket).take(STATE_BYTES_MAX as u64).read_to_end(&mut state)?;
        Ok(state)
    }

    fn parse(&mut self, space: &PageSpace) -> Result<(), LogError> {
        let (mut unparsed, private) = (&self.input.buffer[..self.input.filled], space.private());
        while let Some(Page { block, index, content }) = self.reader.next(&mut unparsed)? {
            let page = PageIndex(self.firsts[block] + index);
            self.records += 1;
            self.position = page.0 + 1;
            if content.is_none() {
                self.zero.insert(page)
            } else {
                self.zero.remove(page)
            }
            if let Some(local) = page.0.checked_sub(private.first).map(PageIndex) {
                let (content, mut known) = (content.unwrap_or(&[0; PAGE_BYTES]), [0; PAGE_BYTES]);
                private.memory.read_file(local, &mut known)?;
                if known == content {
                    continue;
                }
                private.memory.fill_pages(local, content)?;
            }
            self.dirty.insert(page);
        }
        let rest = unparsed.len();
        self.input.keep_last(rest);
        Ok(())
    }
}
