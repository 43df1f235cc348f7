//! Interleaved standard output and standard error, addressed by offset.

use guest_protocol::{Chunk, Output};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read as _};

/// Limits of one response, which keep it within a frame and let other streams take turns.
const RESPONSE_BYTES_MAX: u64 = guest_protocol::DATA_BYTES_MAX as u64;
const RESPONSE_CHUNKS_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

/// The state of a pipe after a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pipe {
    Empty,
    /// It may hold more data.
    Readable,
    Closed,
}

#[derive(Default)]
pub struct Buffer {
    start: u64,
    bytes: VecDeque<u8>,
    /// The end offset of each run of bytes from one stream.
    runs: VecDeque<(u64, Stream)>,
}

impl Buffer {
    pub fn start(&self) -> u64 {
        self.start
    }

    pub fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    /// Returns how many bytes can be added until the buffer holds `limit`.
    pub fn capacity(&self, limit: usize) -> usize {
        limit.saturating_sub(self.bytes.len())
    }

    pub fn push(&mut self, stream: Stream, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.bytes.extend(bytes);
            self.runs.pop_back_if(|(_, last)| *last == stream);
            self.runs.push_back((self.end(), stream));
        }
    }

    /// Appends up to `limit` bytes from a non-blocking pipe or terminal.
    pub fn fill(&mut self, stream: Stream, pipe: &File, limit: usize) -> Pipe {
        let mut bytes = Vec::with_capacity(limit.min(64 << 10));
        let result = pipe.take(limit as u64).read_to_end(&mut bytes);
        self.push(stream, &bytes);
        match result {
            Ok(count) if count == limit => Pipe::Readable,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Pipe::Empty,
            _ => Pipe::Closed,
        }
    }

    pub fn discard_before(&mut self, offset: u64) {
        let offset = offset.clamp(self.start, self.end());
        self.bytes.drain(..(offset - self.start) as usize);
        self.runs.drain(..self.runs.partition_point(|(end, _)| *end <= offset));
        self.start = offset;
    }

    /// Returns the output from `offset`, or from the oldest byte that is kept. `exit_code` is set if no more will be added.
    pub fn read(&self, offset: u64, exit_code: Option<u32>) -> (Output, Vec<u8>) {
        let from = offset.clamp(self.start, self.end());
        let mut output =
            Output { next_offset: from, skipped_bytes: from.saturating_sub(offset), ..Output::default() };
        let runs = self.runs.range(self.runs.partition_point(|(end, _)| *end <= from)..);
        for (end, stream) in runs.take(RESPONSE_CHUNKS_MAX) {
            let bytes = (*end).min(from + RESPONSE_BYTES_MAX) - output.next_offset;
            if bytes > 0 {
                output.chunks.push(Chunk { bytes: bytes as usize, stderr: *stream == Stream::Stderr });
                output.next_offset += bytes;
            }
        }
        output.exit_code = exit_code.filter(|_| output.next_offset == self.end());
        output.ended = output.exit_code.is_some();
        let (from, to) = ((from - self.start) as usize, (output.next_offset - self.start) as usize);
        let (front, back) = self.bytes.as_slices();
        let seam = front.len();
        (
            output,
            [&front[from.min(seam)..to.min(seam)], &back[from.max(seam) - seam..to.max(seam) - seam]]
                .concat(),
        )
    }
}
