//! Holds the messages of one receive call, and hands them to quinn as whole packets.

use crate::fragment::{Reassembler, is_fragment};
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

    /// Moves packets to `buffers` and returns the number of buffers used. Drops packets that don't fit a buffer.
    pub fn take(&mut self, buffers: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> usize {
        let mut used = 0;
        while !self.is_empty() && used < buffers.len().min(meta.len()) {
            let message = self.messages[self.unread.start];
            let rest = &self.buffer[self.unread.start * MESSAGE_BYTES_MAX..][self.offset..message.len];
            let stride = message.stride.max(1);
            // Consecutive whole packets share a buffer, because quinn allocates memory for each buffer.
            let whole =
                rest.chunks(stride).take(buffers[used].len() / stride).take_while(|it| !is_fragment(it));
            let datagrams = &rest[..rest.len().min(stride * whole.count().max(1))];
            let packets = if is_fragment(datagrams) {
                self.reassembler.add(message.addr, datagrams).map(|packet| (packet, packet.len()))
            } else {
                Some((datagrams, stride))
            };
            if let Some((packets, stride)) = packets
                && let Some(buffer) = buffers[used].get_mut(..packets.len())
            {
                buffer.copy_from_slice(packets);
                meta[used] = RecvMeta { len: packets.len(), stride, ..message };
                used += 1;
            }
            self.offset += datagrams.len();
            if self.offset == message.len {
                (self.offset, self.unread.start) = (0, self.unread.start + 1);
            }
        }
        used
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fragment::Splitter;

    #[test]
    fn one_message_may_mix_whole_packets_and_fragments() {
        let fragments = Splitter::default().split(&[0x42; 24], 24, 20).0.to_vec();
        let mixed = [&[0x41; 60][..], &fragments, &[0x43; 25]].concat();
        let messages = [(&mixed[..], 20), (&[], 0), (&[0x44; 51], 51), (&[0x45], 1)];
        let mut inbox = Inbox::new();
        let filled = inbox.fill(|buffers, meta| {
            for (index, (message, stride)) in messages.into_iter().enumerate() {
                buffers[index][..message.len()].copy_from_slice(message);
                meta[index] = RecvMeta { len: message.len(), stride, ..RecvMeta::default() };
            }
            Ok(messages.len())
        });
        assert!(filled.unwrap());
        let (mut buffer, mut meta, mut packets) = ([0; 50], [RecvMeta::default()], Vec::new());
        while inbox.take(&mut [IoSliceMut::new(&mut buffer)], &mut meta) == 1 {
            packets.extend(buffer[..meta[0].len].chunks(meta[0].stride.max(1)).map(|it| (it[0], it.len())));
        }
        assert_eq!(
            packets,
            [(0x41, 20), (0x41, 20), (0x41, 20), (0x42, 24), (0x43, 20), (0x43, 5), (0x45, 1)]
        );
    }
}
