//! Carries a QUIC packet that exceeds the link's MTU in several UDP datagrams. Does no I/O.
//!
//! quinn's work for a packet hardly depends on its size, and with 1,500-byte packets it exceeds that for encryption.
//! Unlike IP fragments, these datagrams use the segmentation and receive offloads of the kernel and the network card.
//!
//! ```text
//!  fragment:  index (1) · packet number (3) · offset (2) · packet length (2) · part of the packet · padding
//! ```
//! Numbers are little-endian. The index is below 64, so the two highest bits of the first byte are zero; in a QUIC
//! packet, one of them is set. Headers are not authenticated: a wrong one yields a packet that QUIC can't decrypt.

use std::net::SocketAddr;

const HEADER_BYTES: usize = 8;

/// Size of the largest QUIC packet: ten Ethernet frames, so that four packets fill a send call. One lost frame loses
/// the whole packet, and larger packets save little more CPU time.
pub const PACKET_BYTES_MAX: u16 = 10 * (1500 - 28 - HEADER_BYTES as u16);

/// Maximum number of incomplete packets, in total and for one peer. A sender transmits the fragments of a packet
/// consecutively, so a peer has several only after loss or reordering.
const INCOMPLETE_MAX: usize = 256;
const INCOMPLETE_PER_PEER_MAX: usize = 4;

/// Returns whether `datagram` is a fragment, as opposed to a whole QUIC packet.
pub fn is_fragment(datagram: &[u8]) -> bool {
    datagram.first().is_some_and(|first| u32::from(*first) < u64::BITS)
}

#[derive(Debug, Clone, Copy)]
struct Header {
    index: u8,
    /// Only the low 24 bits are sent.
    packet: u32,
    offset: u16,
    length: u16,
}

impl Header {
    fn to_bytes(self) -> [u8; HEADER_BYTES] {
        let Self { index, packet, offset, length } = self;
        let word =
            u64::from(index) | u64::from(packet << 8) | u64::from(offset) << 32 | u64::from(length) << 48;
        word.to_le_bytes()
    }

    fn from_bytes(bytes: [u8; HEADER_BYTES]) -> Self {
        let word = u64::from_le_bytes(bytes);
        Self {
            index: word as u8,
            packet: word as u32 >> 8,
            offset: (word >> 32) as u16,
            length: (word >> 48) as u16,
        }
    }
}

/// Splits packets into fragments.
#[derive(Debug, Default)]
pub struct Splitter {
    next_packet: u32,
    datagrams: Vec<u8>,
}

impl Splitter {
    /// Splits `packets`, which have `packet_bytes` each, into datagrams of at most `datagram_bytes`. Returns the
    /// datagrams and their common size. In both sequences, the last element may be shorter.
    pub fn split(&mut self, packets: &[u8], packet_bytes: usize, datagram_bytes: usize) -> (&[u8], usize) {
        let room = datagram_bytes - HEADER_BYTES;
        // Segmentation offload needs datagrams of one size, and even parts need the least padding. A single packet may
        // be an MTU probe, which must prove that the path carries datagrams of the full size.
        let is_single = packets.len() <= packet_bytes;
        let part_bytes = if is_single { room } else { packet_bytes.div_ceil(packet_bytes.div_ceil(room)) };
        let stride = HEADER_BYTES + part_bytes;
        self.datagrams.clear();
        for packet in packets.chunks(packet_bytes) {
            self.datagrams.resize(self.datagrams.len().next_multiple_of(stride), 0);
            let mut header =
                Header { index: 0, packet: self.next_packet, offset: 0, length: packet.len() as u16 };
            self.next_packet = self.next_packet.wrapping_add(1);
            for part in packet.chunks(part_bytes) {
                self.datagrams.extend_from_slice(&header.to_bytes());
                self.datagrams.extend_from_slice(part);
                header.index += 1;
                header.offset += part.len() as u16;
            }
        }
        (&self.datagrams, stride)
    }
}

/// Joins the packet whose fragments begin `datagrams`, if they are complete and in order, as they usually are. This saves
/// the [`Reassembler`]'s copy. Returns the bytes read, and the length of the packet in `buffer`.
pub fn join_in_place(datagrams: &[u8], stride: usize, buffer: &mut [u8]) -> Option<(usize, usize)> {
    let first = Header::from_bytes(*datagrams.first_chunk()?);
    let packet =
        buffer.get_mut(..first.length.into()).filter(|_| (1..=PACKET_BYTES_MAX).contains(&first.length))?;
    let (mut read, mut filled) = (0, 0);
    for (index, datagram) in (0..u64::BITS as u8).zip(datagrams.chunks(stride)) {
        let expected = Header { index, offset: filled as u16, ..first };
        let rest = datagram.strip_prefix(&expected.to_bytes())?;
        let bytes = rest.len().min(packet.len() - filled);
        packet[filled..][..bytes].copy_from_slice(&rest[..bytes]);
        (read, filled) = (read + datagram.len(), filled + bytes);
        if filled == packet.len() {
            return Some((read, filled));
        }
    }
    None
}

/// A packet of which some fragments have arrived.
#[derive(Debug)]
struct Incomplete {
    peer: SocketAddr,
    packet: u32,
    /// Bit mask of the indexes that have arrived.
    arrived: u64,
    missing_bytes: usize,
    contents: Vec<u8>,
}

/// Joins fragments into packets, in bounded memory.
#[derive(Debug, Default)]
pub struct Reassembler {
    /// Oldest first.
    incomplete: Vec<Incomplete>,
    /// The buffer of the last complete packet, which the next packet reuses.
    spare: Vec<u8>,
}

impl Reassembler {
    /// Adds a fragment from `peer`, and returns the packet that it completes. Ignores duplicate and malformed ones.
    pub fn add(&mut self, peer: SocketAddr, fragment: &[u8]) -> Option<&[u8]> {
        let (header, rest) = fragment.split_first_chunk()?;
        let Header { index, packet, offset, length } = Header::from_bytes(*header);
        let bit =
            1_u64.checked_shl(index.into()).filter(|_| offset < length && length <= PACKET_BYTES_MAX)?;
        let (offset, length) = (usize::from(offset), usize::from(length));
        let is_same = |known: &Incomplete| {
            known.packet == packet && known.peer == peer && known.contents.len() == length
        };
        let position =
            self.incomplete.iter().rposition(is_same).unwrap_or_else(|| self.begin(peer, packet, length));
        let known = &mut self.incomplete[position];
        if known.arrived & bit != 0 {
            return None;
        }
        let part = &rest[..rest.len().min(length - offset)];
        known.contents[offset..offset + part.len()].copy_from_slice(part);
        known.arrived |= bit;
        known.missing_bytes = known.missing_bytes.saturating_sub(part.len());
        if known.missing_bytes > 0 {
            return None;
        }
        self.spare = self.incomplete.remove(position).contents;
        Some(&self.spare)
    }

    /// Starts a packet, in place of the oldest one if a limit is reached, and returns its position.
    fn begin(&mut self, peer: SocketAddr, packet: u32, length: usize) -> usize {
        let mut of_peer = self.incomplete.iter().enumerate().rev().filter(|(_, known)| known.peer == peer);
        let oldest = of_peer.nth(INCOMPLETE_PER_PEER_MAX - 1).map(|(position, _)| position);
        let mut contents = match oldest.or((self.incomplete.len() == INCOMPLETE_MAX).then_some(0)) {
            Some(position) => self.incomplete.remove(position).contents,
            None => std::mem::take(&mut self.spare),
        };
        contents.resize(length, 0);
        self.incomplete.push(Incomplete { peer, packet, arrived: 0, missing_bytes: length, contents });
        self.incomplete.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const PACKET: usize = PACKET_BYTES_MAX as usize;

    fn peer(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    fn pattern(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|at| (at % 251) as u8).collect()
    }

    fn split(packets: &[u8], packet_bytes: usize, datagram_bytes: usize) -> Vec<Vec<u8>> {
        let mut splitter = Splitter { next_packet: u32::MAX - 1, ..Splitter::default() };
        let (datagrams, stride) = splitter.split(packets, packet_bytes, datagram_bytes);
        datagrams.chunks(stride).map(<[u8]>::to_vec).collect()
    }

    fn join<'a>(
        reassembler: &mut Reassembler,
        fragments: impl IntoIterator<Item = &'a Vec<u8>>,
    ) -> Vec<Vec<u8>> {
        fragments.into_iter().filter_map(|it| reassembler.add(peer(1), it).map(<[u8]>::to_vec)).collect()
    }

    #[test]
    fn the_format_is_stable() {
        let mut splitter = Splitter { next_packet: 0x0403_0201, ..Splitter::default() };
        let expected = [0, 1, 2, 3, 0, 0, 3, 0, b'a', b'b', 1, 1, 2, 3, 2, 0, 3, 0, b'c'];
        assert_eq!(splitter.split(b"abc", 3, 10), (&expected[..], 10));
    }

    #[test]
    fn an_mtu_probe_of_any_size_has_a_datagram_of_the_full_size() {
        for bytes in (1473..=PACKET).step_by(97) {
            assert_eq!(split(&pattern(bytes), bytes, 1472)[0].len(), 1472);
        }
    }

    #[test]
    fn a_lost_fragment_loses_only_its_packet_and_a_duplicate_does_not_replace_it() {
        let packets = pattern(3 * PACKET);
        let mut fragments = split(&packets, PACKET, 1472);
        fragments[15] = fragments[14].clone();
        assert!(
            join(&mut Reassembler::default(), &fragments) == [&packets[..PACKET], &packets[2 * PACKET..]]
        );
    }

    #[test]
    fn incomplete_packets_are_bounded_and_one_peer_does_not_displace_another() {
        let (packet, mut reassembler) = (pattern(PACKET), Reassembler::default());
        let fragments = split(&packet, PACKET, 1472);
        let first = |packet| Header { index: 0, packet, offset: 0, length: PACKET_BYTES_MAX }.to_bytes();
        assert_eq!(join(&mut reassembler, &fragments[..5]).len(), 0);
        (0..1000).for_each(|number| assert_eq!(reassembler.add(peer(2), &first(number)), None));
        assert!(join(&mut reassembler, &fragments[5..]) == [packet]);
        (0..1000).for_each(|port| assert_eq!(reassembler.add(peer(port), &first(0)), None));
        assert_eq!(reassembler.incomplete.len(), INCOMPLETE_MAX);
    }

    proptest! {
        #[test]
        fn packets_are_restored_from_fragments_in_any_order(
            (packets, packet_bytes, datagram_bytes, fragments) in (1200..9000_usize, 9000..=PACKET, 1..=36_000_usize)
                .prop_flat_map(|(datagram_bytes, packet_bytes, bytes)| {
                    let packets = pattern(bytes);
                    let fragments = Just(split(&packets, packet_bytes, datagram_bytes)).prop_shuffle();
                    (Just(packets), Just(packet_bytes), Just(datagram_bytes), fragments)
                }),
        ) {
            prop_assert!(fragments.iter().all(|it| is_fragment(it) && it.len() <= datagram_bytes));
            let mut expected: Vec<_> = packets.chunks(packet_bytes).collect();
            let mut joined = join(&mut Reassembler::default(), &fragments);
            expected.sort_unstable();
            joined.sort_unstable();
            prop_assert!(joined == expected);
        }

        #[test]
        fn no_fragment_causes_a_panic_or_an_oversized_packet(
            fragments in prop::collection::vec((0..70_u8, 0..2_u32, 0..3000_u16, 0..40_u16, 0..9000_usize), 0..50),
        ) {
            let mut reassembler = Reassembler::default();
            for (index, packet, offset, length, bytes) in fragments {
                let header = Header { index, packet, offset, length: length * 500 };
                let fragment = [&header.to_bytes()[..], &pattern(bytes)].concat();
                prop_assert!(reassembler.add(peer(1), &fragment[..bytes]).is_none_or(|it| it.len() <= PACKET));
            }
        }
    }

    #[test]
    fn only_complete_and_ordered_fragments_are_joined_in_place() {
        let packets: Vec<u8> = (0..9000_u32).map(|at| (at % 251) as u8).collect();
        let (mut splitter, mut buffer) = (Splitter::default(), [0; 5001]);
        let (datagrams, stride) = splitter.split(&packets, 5001, 1472);
        assert_eq!(join_in_place(datagrams, stride, &mut buffer), Some((4 * stride, 5001)));
        assert_eq!(buffer, packets[..5001]);
        assert_eq!(join_in_place(datagrams, stride, &mut buffer[1..]), None);
        let fragments: Vec<_> = datagrams.chunks(stride).collect();
        for order in [&[0, 1, 2][..], &[1, 2, 3, 0], &[0, 2, 1, 3], &[0, 1, 1, 3], &[0, 5, 2, 3]] {
            let received: Vec<u8> = order.iter().flat_map(|at| fragments[*at]).copied().collect();
            assert_eq!(join_in_place(&received, stride, &mut buffer), None, "{order:?}");
        }
    }
}
