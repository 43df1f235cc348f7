//! A copy of the container's last output, which also feeds the VM's console.

use guest_io::ConsoleRing;
use guest_protocol::Request;
use proto::limits::CONSOLE_RING_BYTES;
use proto::v1::{ContainerOutput, OutputChunk};
use std::collections::VecDeque;

/// Maximum number of chunks, which bounds the overhead for output that alternates between the two streams.
const CHUNKS_MAX: usize = 32 << 10;

/// Consecutive chunks of one stream are merged up to this size.
const MERGED_BYTES_MAX: usize = 4 << 10;

/// Contiguous output of one boot.
#[derive(Default)]
pub struct Log {
    console: ConsoleRing,
    boot: String,
    chunks: VecDeque<OutputChunk>,
    bytes: usize,
    end: u64,
}

impl Log {
    pub fn new(console: ConsoleRing) -> Self {
        Self { console, ..Self::default() }
    }

    /// Returns the offset after the last byte.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Returns the request for the output that follows.
    pub fn next_request(&self) -> Request {
        Request::Logs { boot: self.boot.clone(), offset: self.end, wait_ms: 0 }
    }

    /// Appends the part of `output` that is new. After a gap, the earlier output is dropped.
    pub fn append(&mut self, output: ContainerOutput) {
        let bytes: usize = output.chunks.iter().map(|chunk| chunk.data.len()).sum();
        let Some(mut offset) = output.next_offset.checked_sub(bytes as u64) else { return };
        self.boot = output.boot;
        if offset > self.end {
            (self.chunks, self.bytes, self.end) = (VecDeque::new(), 0, offset);
        }
        for OutputChunk { data, stderr } in output.chunks {
            if let Some(new @ [_, ..]) = data.get((self.end - offset) as usize..) {
                self.push(new, stderr);
            }
            offset += data.len() as u64;
        }
    }

    fn push(&mut self, data: &[u8], stderr: bool) {
        self.console.write_log(self.end, data);
        self.end += data.len() as u64;
        self.bytes += data.len();
        match self.chunks.back_mut() {
            Some(last) if last.stderr == stderr && last.data.len() < MERGED_BYTES_MAX => {
                last.data.extend(data)
            }
            _ => self.chunks.push_back(OutputChunk { data: data.to_vec(), stderr }),
        }
        while self.bytes - self.chunks[0].data.len() >= CONSOLE_RING_BYTES || self.chunks.len() > CHUNKS_MAX {
            self.bytes -= self.chunks.pop_front().map_or(0, |chunk| chunk.data.len());
        }
    }

    /// Returns the last MiB.
    pub fn output(&self) -> ContainerOutput {
        let mut chunks = Vec::from(self.chunks.clone());
        if let Some(first) = chunks.first_mut() {
            first.data.drain(..self.bytes.saturating_sub(CONSOLE_RING_BYTES));
        }
        ContainerOutput { chunks, next_offset: self.end, boot: self.boot.clone(), ..Default::default() }
    }
}
