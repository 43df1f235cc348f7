//! Ring buffer of the last MiB of serial console output, addressed by absolute offsets.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use types::limits::CONSOLE_RING_BYTES;

/// The guest's recent console output. Clones share the buffer.
#[derive(Clone, Default)]
pub struct ConsoleRing {
    shared: Arc<Mutex<Ring>>,
}

#[derive(Default)]
struct Ring {
    bytes: VecDeque<u8>,
    /// Total number of bytes ever written to the console.
    end: u64,
    /// Offset in a container's log up to which it has been copied here.
    log_end: Option<u64>,
}

impl Ring {
    fn push(&mut self, bytes: &[u8]) {
        self.end += bytes.len() as u64;
        self.bytes.extend(bytes);
        self.bytes.drain(..self.bytes.len().saturating_sub(CONSOLE_RING_BYTES));
    }
}

impl ConsoleRing {
    /// Appends the bytes at `offset` of a container's log, except those that the console got on an earlier host. Lines end
    /// as on a terminal.
    pub fn write_log(&self, offset: u64, bytes: &[u8]) {
        let mut ring = self.ring();
        let Some(new) = bytes.get(ring.log_end.unwrap_or(0).saturating_sub(offset) as usize..) else {
            return;
        };
        ring.log_end = Some(offset.saturating_add(bytes.len() as u64));
        for (index, line) in new.split(|byte| *byte == b'\n').enumerate() {
            if index > 0 {
                let has_return = ring.bytes.back() == Some(&b'\r');
                ring.push(if has_return { b"\n" } else { b"\r\n" });
            }
            ring.push(line);
        }
    }

    /// Returns the total number of bytes ever written to the console.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.ring().end
    }

    /// Returns the output from `offset`, or from the oldest retained byte, together with the offset of its first byte.
    #[must_use]
    pub fn read_from(&self, offset: u64) -> (Vec<u8>, u64) {
        let ring = self.ring();
        let oldest = ring.end - ring.bytes.len() as u64;
        let from = offset.clamp(oldest, ring.end);
        let skip = usize::try_from(from - oldest).expect("the ring is smaller than the address space");
        (ring.bytes.iter().skip(skip).copied().collect(), from)
    }

    /// Returns a copy of the buffered console output, which a live migration sends to the target.
    #[must_use]
    pub fn history(&self) -> ConsoleHistory {
        let ring = self.ring();
        ConsoleHistory { bytes: ring.bytes.iter().copied().collect(), end: ring.end, log_end: ring.log_end }
    }

    /// Replaces the buffer with the history of another console, so that output continues at the same offset.
    ///
    /// # Errors
    /// The history is larger than the ring or than its own end offset.
    pub fn restore(&mut self, history: &ConsoleHistory) -> Result<(), String> {
        let kept = history.bytes.len();
        if kept > CONSOLE_RING_BYTES || kept as u64 > history.end {
            return Err(format!("invalid console state: {} bytes written, but {kept} retained", history.end));
        }
        let mut ring = self.ring();
        ring.bytes.clear();
        ring.bytes.extend(&history.bytes);
        ring.end = history.end;
        ring.log_end = history.log_end;
        Ok(())
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Saved console output, which migrates with the machine.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ConsoleHistory {
    /// The most recent console output.
    pub bytes: Bytes,
    /// Total number of bytes ever written to the console.
    pub end: u64,
    /// Offset in a container's log up to which the console has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_end: Option<u64>,
}

impl io::Write for ConsoleRing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.ring().push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn the_last_mib_is_kept_with_its_position() {
        let mut ring = ConsoleRing::default();
        ring.write_all(b"abc").unwrap();
        assert_eq!(ring.read_from(1), (b"bc".to_vec(), 1));
        ring.write_all(&vec![b'x'; CONSOLE_RING_BYTES]).unwrap();
        let (kept, from) = ring.read_from(0);
        assert_eq!((kept.len(), from), (CONSOLE_RING_BYTES, 3));
        assert_eq!(ring.read_from(u64::MAX), (vec![], ring.end()));
    }

    #[test]
    fn a_console_goes_on_elsewhere_at_the_same_position() {
        let (mut old, mut new) = (ConsoleRing::default(), ConsoleRing::default());
        old.write_all(&vec![b'x'; CONSOLE_RING_BYTES]).unwrap();
        old.write_all(b"abc").unwrap();
        new.restore(&old.history()).unwrap();
        new.write_all(b"def").unwrap();
        assert_eq!(new.read_from(old.end() - 1), (b"cdef".to_vec(), old.end() - 1));
        let forged = ConsoleHistory { bytes: Bytes::from_static(b"abc"), end: 2, log_end: None };
        assert!(new.restore(&forged).is_err());
    }
}
