//! Joins consecutive datagrams for one peer into a single send call with segmentation offload.
//!
//! quinn passes at most ten datagrams at a time, 14 KB on Ethernet, whereas the kernel takes 64 KB. The cost of the
//! network stack, at both ends, depends mostly on the number of calls.

use quinn::udp::{EcnCodepoint, Transmit};
use std::net::{IpAddr, SocketAddr};

/// Maximum total bytes of all datagrams in one send call.
pub const SEND_BYTES_MAX: usize = 65_400;

/// Number of datagrams that quinn passes while it has more to send.
const QUINN_SEGMENTS: usize = 10;

/// Addresses, ECN mark and segment size that all datagrams of one send call must share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Route {
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
    /// Size of each datagram; the last may be shorter.
    segment_bytes: usize,
}

impl Route {
    fn of(transmit: &Transmit<'_>) -> Self {
        let Transmit { destination, ecn, src_ip, .. } = *transmit;
        Self {
            destination,
            ecn,
            src_ip,
            segment_bytes: transmit.segment_size.unwrap_or(transmit.contents.len()),
        }
    }
}

/// Returns whether `transmit` is part of a bulk transfer, as opposed to a request or an acknowledgement.
pub fn is_bulk(transmit: &Transmit<'_>) -> bool {
    let bytes = transmit.contents.len();
    bytes > SEND_BYTES_MAX || transmit.segment_size.is_some_and(|segment| bytes >= QUINN_SEGMENTS * segment)
}

/// Datagrams that have been accepted but not sent yet.
#[derive(Debug, Default)]
pub struct SendBatch {
    route: Option<Route>,
    contents: Vec<u8>,
    /// Size of the last transmit that was appended.
    last_bytes: usize,
}

impl SendBatch {
    pub fn is_empty(&self) -> bool {
        self.contents.is_empty()
    }

    /// Returns whether the batch has room for another transmit like the last, within `limit` bytes.
    pub fn is_open(&self, limit: usize) -> bool {
        self.route.is_some_and(|route| self.contents.len().is_multiple_of(route.segment_bytes))
            && self.contents.len() + self.last_bytes <= limit
    }

    /// Returns whether `transmit` can follow the batch's datagrams in the same call.
    pub fn accepts(&self, transmit: &Transmit<'_>, limit: usize) -> bool {
        self.is_open(limit) && self.route == Some(Route::of(transmit))
    }

    /// Appends `transmit`. The batch must be empty or accept it.
    pub fn push(&mut self, transmit: &Transmit<'_>) {
        self.route = Some(Route::of(transmit));
        self.last_bytes = transmit.contents.len();
        self.contents.extend_from_slice(transmit.contents);
    }

    /// Returns the first datagrams, as many as one call takes, but at most `segments_max`.
    pub fn front(&self, segments_max: usize) -> Option<Transmit<'_>> {
        let Route { destination, ecn, src_ip, segment_bytes } = self.route.filter(|_| !self.is_empty())?;
        let bytes = (SEND_BYTES_MAX / segment_bytes).min(segments_max) * segment_bytes;
        let contents = &self.contents[..bytes.min(self.contents.len())];
        Some(Transmit { destination, ecn, src_ip, contents, segment_size: Some(segment_bytes) })
    }

    /// Removes the first `bytes`, which have been sent.
    pub fn advance(&mut self, bytes: usize) {
        self.contents.drain(..bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transmit(contents: &[u8], segment: usize, port: u16) -> Transmit<'_> {
        let destination = SocketAddr::from(([127, 0, 0, 1], port));
        Transmit { destination, ecn: None, contents, segment_size: Some(segment), src_ip: None }
    }

    #[test]
    fn only_datagrams_of_one_size_for_one_peer_are_joined() {
        let bytes = [7; 14_520];
        let mut batch = SendBatch::default();
        batch.push(&transmit(&bytes, 1452, 1));
        assert!(batch.accepts(&transmit(&bytes, 1452, 1), SEND_BYTES_MAX));
        assert!(!batch.accepts(&transmit(&bytes, 1452, 1), 20_000), "above the burst size");
        assert!(!batch.accepts(&transmit(&bytes, 1452, 2), SEND_BYTES_MAX), "another peer");
        assert!(!batch.accepts(&transmit(&bytes, 1200, 1), SEND_BYTES_MAX), "another size");
        batch.push(&transmit(&bytes[..2000], 1452, 1));
        assert!(
            !batch.accepts(&transmit(&bytes, 1452, 1), SEND_BYTES_MAX),
            "a short datagram must be the last"
        );
    }

    #[test]
    fn a_batch_is_split_between_datagrams() {
        let bytes: Vec<u8> = (0..89_000_u32).map(|index| (index / 257) as u8).collect();
        for (segments_max, calls) in [(64, 2), (1, 10)] {
            let (mut batch, mut sent) = (SendBatch::default(), Vec::new());
            batch.push(&transmit(&bytes, 8952, 1));
            while let Some(front) = batch.front(segments_max) {
                sent.push(front.contents.to_vec());
                batch.advance(front.contents.len());
            }
            assert!(sent.len() == calls && sent[0].len().is_multiple_of(8952) && sent.concat() == bytes);
        }
    }
}
