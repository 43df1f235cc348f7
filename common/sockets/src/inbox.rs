//! Holds the messages of one receive call, and hands them to quinn as whole packets.

use crate::fragment::{Reassembler, is_fragment, join_in_place};
use quinn::udp::RecvMeta;
use std::io::{self, IoSliceMut};

/// Maximum total bytes of the datagrams that the kernel coalesces into one message.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Number of messages per receive call. Each one is copied again, so the buffers should stay in the CPU cache.
const MESSAGES_MAX: usize = 4;

#[derive(Debug)]
pub struct Inbox {
    buffer: Vec<u8>,
    messages: [RecvMeta; MESSAGES_MAX],
    /// Indexes of the messages that have not been handed over completely.
    unread: std::ops::Range<usize>,
    /// Offset of the next datagram in the first unread message.
    offset: usize,
    reassembler: Reassembler,
}

impl Inbox {
    pub fn new() -> Self {
        Self {
            buffer: vec![0; MESSAGES_MAX * MESSAGE_BYTES_MAX],
            messages: [RecvMeta::default(); MESSAGES_MAX],
            unread: 0..0,
            offset: 0,
            reassembler: Reassembler::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.unread.is_empty()
    }

    /// Fills the empty inbox with `receive`, and returns whether the socket may hold more messages.
    pub fn fill(
        &mut self,
        receive: impl FnOnce(&mut [IoSliceMut<'_>], &mut [RecvMeta]) -> io::Result<usize>,
    ) -> io::Result<bool> {
        let mut parts = self.buffer.chunks_mut(MESSAGE_BYTES_MAX);
        let mut buffers = [(); MESSAGES_MAX].map(|()| IoSliceMut::new(parts.next().unwrap_or_default()));
        self.unread = 0..receive(&mut buffers, &mut self.messages)?;
        Ok(self.unread.len() == MESSAGES_MAX)
    }

    /// Moves the next packets to `buffer`, and drops those that don't fit. Returns `None` once the inbox is empty.
    pub fn take(&mut self, buffer: &mut [u8]) -> Option<RecvMeta> {
        while !self.is_empty() {
            let message = self.messages[self.unread.start];
            let rest = &self.buffer[self.unread.start * MESSAGE_BYTES_MAX..][self.offset..message.len];
            let stride = message.stride.max(1);
            let (read, taken) = if let Some((read, len)) = join_in_place(rest, stride, buffer) {
                (read, Some((len, len)))
            } else if is_fragment(rest) {
                let fragment = &rest[..rest.len().min(stride)];
                let packet = self.reassembler.add(message.addr, fragment);
                (fragment.len(), packet.and_then(|packet| copy(packet, buffer)).map(|len| (len, len)))
            } else {
                // Consecutive whole packets share the buffer, because quinn allocates memory for each one that it gets.
                let whole = rest.chunks(stride).take(buffer.len() / stride).take_while(|it| !is_fragment(it));
                let packets = &rest[..rest.len().min(stride * whole.count().max(1))];
                (packets.len(), copy(packets, buffer).map(|len| (len, stride)))
            };
            self.offset += read;
            if self.offset == message.len {
                (self.offset, self.unread.start) = (0, self.unread.start + 1);
            }
            if let Some((len, stride)) = taken {
                return Some(RecvMeta { len, stride, ..message });
            }
        }
        None
    }
}

/// Copies `bytes` to the start of `buffer` and returns their number, or `None` if they don't fit.
fn copy(bytes: &[u8], buffer: &mut [u8]) -> Option<usize> {
    buffer.get_mut(..bytes.len())?.copy_from_slice(bytes);
    Some(bytes.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fragment::Splitter;

    /// Returns the packets in `messages`, each of which is a run of datagrams and their size.
    fn packets(messages: &[(&[u8], usize)]) -> Vec<Vec<u8>> {
        let mut inbox = Inbox::new();
        let filled = inbox.fill(|buffers, meta| {
            for (index, &(message, stride)) in messages.iter().enumerate() {
                buffers[index][..message.len()].copy_from_slice(message);
                meta[index] = RecvMeta { len: message.len(), stride, ..RecvMeta::default() };
            }
            Ok(messages.len())
        });
        assert_eq!(filled.unwrap(), messages.len() == MESSAGES_MAX);
        let (mut buffer, mut packets) = ([0; 50], Vec::new());
        while let Some(meta) = inbox.take(&mut buffer) {
            packets.extend(buffer[..meta.len].chunks(meta.stride).map(<[u8]>::to_vec));
        }
        packets
    }

    #[test]
    fn a_message_may_end_after_any_fragment() {
        let (sent, mut splitter): (Vec<u8>, _) = ((0..100).collect(), Splitter::default());
        let (fragments, stride) = splitter.split(&sent, 35, 20);
        for end in (0..fragments.len()).step_by(stride) {
            let (first, second) = fragments.split_at(end);
            assert!(packets(&[(first, stride), (second, stride)]).iter().eq(sent.chunks(35)), "{end}");
        }
    }

    #[test]
    fn one_message_may_mix_whole_packets_and_fragments() {
        let fragments = Splitter::default().split(&[0x42; 24], 24, 20).0.to_vec();
        let mixed = [&[0x41; 60][..], &fragments, &[0x43; 25]].concat();
        let messages = [(&mixed[..], 20), (&[], 0), (&[0x44; 51], 51), (&[0x45], 1)];
        assert_eq!(
            packets(&messages).iter().map(|it| (it[0], it.len())).collect::<Vec<_>>(),
            [(0x41, 20), (0x41, 20), (0x41, 20), (0x42, 24), (0x43, 20), (0x43, 5), (0x45, 1)]
        );
    }
}
