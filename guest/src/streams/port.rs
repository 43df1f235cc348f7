//! Non-blocking frames on the virtio port.

use crate::wait::Wait;
use guest_protocol::{Frame, FrameReader};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead as _, Cursor, Read as _, Write as _};
use std::time::{Duration, Instant};

/// With this many unsent bytes, the agent neither reads nor answers requests.
const UNSENT_BYTES_MAX: usize = 1 << 20;

/// Maximum number of reads in one turn of the event loop. The driver returns one page for each.
const READS_MAX: usize = 64;

/// A port whose host end is closed always polls as ready, so it is retried at this interval instead.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub struct Port {
    file: File,
    reader: FrameReader,
    unsent: VecDeque<Cursor<Vec<u8>>>,
    retry: Option<Instant>,
}

impl Port {
    pub fn new(file: File) -> Self {
        Self { file, reader: FrameReader::default(), unsent: VecDeque::new(), retry: None }
    }

    pub fn is_congested(&self) -> bool {
        self.unsent.iter().map(|frame| frame.get_ref().len()).sum::<usize>() >= UNSENT_BYTES_MAX
    }

    pub fn is_flushed(&self) -> bool {
        self.unsent.is_empty()
    }

    pub fn watch<'a>(&'a self, wait: &mut Wait<'a>) {
        wait.until(self.retry);
        if self.retry.is_none() && !self.is_congested() {
            wait.readable(&self.file);
        }
        if self.retry.is_none() && !self.is_flushed() {
            wait.writable(&self.file);
        }
    }

    /// Continues to send, and returns the frames that have arrived.
    pub fn advance(&mut self) -> Vec<Frame> {
        self.retry = None;
        self.flush();
        let (mut frames, mut page) = (Vec::new(), [0; 4096]);
        for _ in 0..if self.is_congested() { 0 } else { READS_MAX } {
            let Some(count) = progress(self.file.read(&mut page), &mut self.retry) else { break };
            frames.extend(self.reader.push(&page[..count]));
        }
        frames
    }

    pub fn send(&mut self, frame: &Frame) {
        self.unsent.push_back(Cursor::new(frame.encode()));
        self.flush();
    }

    fn flush(&mut self) {
        while let Some(frame) = self.unsent.front_mut() {
            let written = frame.fill_buf().and_then(|rest| self.file.write(rest));
            let Some(count) = progress(written, &mut self.retry) else { break };
            frame.consume(count);
            self.unsent.pop_front_if(|frame| frame.position() == frame.get_ref().len() as u64);
        }
    }
}

/// Returns the number of bytes that were transferred, if any, and schedules a retry after a failure.
fn progress(result: io::Result<usize>, retry: &mut Option<Instant>) -> Option<usize> {
    match result {
        Ok(count @ 1..) => return Some(count),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
        _ => *retry = Some(Instant::now() + RETRY_INTERVAL),
    }
    None
}
