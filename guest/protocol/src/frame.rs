//! Frames on the agent's port, which loses the bytes in transit during a migration.
//!
//! ```text
//!  START │ channel: u8 │ id: u64 │ JSON length: u32 │ JSON │ data │ checksum: u64 │ END
//!        └──────────────────────── escaped; little-endian ────────────────────────┘
//! ```
//! As in PPP (RFC 1662), the delimiters are escaped inside a frame. Data that contains frames is therefore never taken for
//! frames, and a truncated frame does not delay the next one. The checksum detects a gap inside a frame.

use crate::message::{Request, Response};
use serde::Serialize;

/// Maximum size of a frame's data, and of its JSON. A reader may drop larger frames.
pub const DATA_BYTES_MAX: usize = 256 << 10;

/// Maximum size of a frame before escaping, which can double it.
const BODY_BYTES_MAX: usize = 2 * DATA_BYTES_MAX + 32;

/// These bytes don't occur in UTF-8, so text needs no escapes.
const START: u8 = 0xf5;
const END: u8 = 0xf6;
const ESCAPE: u8 = 0xf7;

/// The bit that is inverted in the byte after [`ESCAPE`].
const ESCAPED_BIT: u8 = 0x20;

const CHANNEL_AGENT: u8 = 0;
const CHANNEL_REQUEST: u8 = 1;
const CHANNEL_RESPONSE: u8 = 2;

/// A message that arrives intact or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// Bytes of QEMU's guest agent protocol, in either direction.
    Agent(Vec<u8>),
    /// A VM process starts its IDs at a random number, because it may receive responses to its predecessor's requests.
    Request {
        id: u64,
        request: Request,
        data: Vec<u8>,
    },
    Response {
        id: u64,
        response: Response,
        data: Vec<u8>,
    },
}

impl Frame {
    /// Returns the bytes to write to the port.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Agent(data) => encode(CHANNEL_AGENT, 0, &(), data),
            Self::Request { id, request, data } => encode(CHANNEL_REQUEST, *id, request, data),
            Self::Response { id, response, data } => encode(CHANNEL_RESPONSE, *id, response, data),
        }
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let (body, _) = body.split_last_chunk().filter(|(body, sum)| checksum(body) == **sum)?;
        let (channel, body) = body.split_first()?;
        let (id, body) = body.split_first_chunk()?;
        let (json_bytes, body) = body.split_first_chunk()?;
        let (json, data) = body.split_at_checked(u32::from_le_bytes(*json_bytes) as usize)?;
        let (id, data) = (u64::from_le_bytes(*id), data.to_vec());
        Some(match *channel {
            CHANNEL_AGENT => Self::Agent(data),
            CHANNEL_REQUEST => {
                Self::Request { id, request: serde_json::from_slice(json).unwrap_or(Request::Unknown), data }
            }
            CHANNEL_RESPONSE => Self::Response {
                id,
                response: serde_json::from_slice(json).unwrap_or(Response::Unknown),
                data,
            },
            _ => return None,
        })
    }
}

fn encode(channel: u8, id: u64, message: &impl Serialize, data: &[u8]) -> Vec<u8> {
    let json = serde_json::to_vec(message).expect("all keys are strings");
    let body = [&[channel][..], &id.to_le_bytes(), &(json.len() as u32).to_le_bytes(), &json, data].concat();
    let mut frame = Vec::with_capacity(body.len() + body.len() / 32 + 32);
    frame.push(START);
    for mut rest in [&body[..], &checksum(&body)] {
        while let Some(at) = find_special(rest) {
            frame.extend_from_slice(&rest[..at]);
            frame.extend_from_slice(&[ESCAPE, rest[at] ^ ESCAPED_BIT]);
            rest = &rest[at + 1..];
        }
        frame.extend_from_slice(rest);
    }
    frame.push(END);
    frame
}

fn find_special(bytes: &[u8]) -> Option<usize> {
    memchr::memchr3(START, END, ESCAPE, bytes)
}

/// A multiplicative hash of the length and the content. Unlike a CRC, it is fast on every CPU profile.
fn checksum(bytes: &[u8]) -> [u8; 8] {
    let mix = |sum: u64, word: u64| (sum ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    let (words, rest) = bytes.as_chunks();
    let sum = words.iter().fold(mix(1, bytes.len() as u64), |sum, word| mix(sum, u64::from_le_bytes(*word)));
    rest.iter().fold(sum, |sum, byte| mix(sum, u64::from(*byte))).to_le_bytes()
}

/// Extracts the intact frames from an untrusted byte stream, in linear time and bounded memory.
#[derive(Default)]
pub struct FrameReader {
    /// The unescaped part of the current frame; `None` between frames.
    body: Option<Vec<u8>>,
    is_escaped: bool,
}

impl FrameReader {
    /// Consumes received bytes, and returns the frames that they complete.
    pub fn push(&mut self, mut bytes: &[u8]) -> Vec<Frame> {
        let mut frames = Vec::new();
        while let Some(at) = find_special(bytes) {
            self.append(&bytes[..at]);
            self.is_escaped = bytes[at] == ESCAPE;
            match bytes[at] {
                START => self.body = Some(Vec::new()),
                END => frames.extend(self.body.take().and_then(|body| Frame::decode(&body))),
                _ => {}
            }
            bytes = &bytes[at + 1..];
        }
        self.append(bytes);
        frames
    }

    fn append(&mut self, bytes: &[u8]) {
        self.body.take_if(|body| body.len() + bytes.len() > BODY_BYTES_MAX);
        if let (Some(body), [first, rest @ ..]) = (&mut self.body, bytes) {
            body.push(if std::mem::take(&mut self.is_escaped) { first ^ ESCAPED_BIT } else { *first });
            body.extend_from_slice(rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Chunk, Output, Refusal};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;
    use serde_json::json;

    fn noise() -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![any::<u8>(), START..=ESCAPE], 0..100)
    }

    /// Generates frames, half of which carry encoded frames as their data.
    fn frame() -> impl Strategy<Value = Frame> {
        let data = prop_oneof![noise(), noise().prop_map(|data| Frame::Agent(data).encode().repeat(3))];
        (any::<u64>(), data).prop_map(|(id, data)| Frame::Response { id, response: Response::Done, data })
    }

    fn read(stream: &[u8], step: usize) -> Vec<Frame> {
        let mut reader = FrameReader::default();
        stream.chunks(step).flat_map(|bytes| reader.push(bytes)).collect()
    }

    proptest! {
        #[test]
        fn a_gap_loses_only_the_frames_that_it_touches(
            frames in vec(frame(), 1..8), from: Index, length in 0..400_usize, step in 1..300_usize,
        ) {
            let mut stream: Vec<u8> = frames.iter().flat_map(Frame::encode).collect();
            let from = from.index(stream.len());
            let gap = from..stream.len().min(from + length);
            stream.drain(gap.clone());
            let received = read(&stream, step);
            prop_assert!(received.iter().all(|frame| frames.contains(frame)));
            let mut start = 0;
            for frame in &frames {
                let end = start + frame.encode().len();
                prop_assert!(received.contains(frame) || start.max(gap.start) < end.min(gap.end));
                start = end;
            }
        }

        #[test]
        fn noise_neither_yields_nor_hides_a_frame(before in noise(), frame in frame(), after in noise()) {
            prop_assert_eq!(read(&[before, frame.encode(), after].concat(), 7), [frame]);
        }

        #[test]
        fn any_body_with_a_valid_checksum_is_checked(channel in 0..4_u8, length in 0..120_u32, rest in noise()) {
            let body = [&[channel][..], &[0; 8], &length.to_le_bytes(), &rest].concat();
            let frame = Frame::decode(&[&body[..], &checksum(&body)].concat());
            prop_assert_eq!(frame.is_some(), channel < 3 && length as usize <= rest.len());
        }
    }

    #[test]
    fn an_oversized_frame_is_dropped_before_its_end() {
        let mut reader = FrameReader::default();
        reader.push(&[START]);
        reader.push(&vec![0; BODY_BYTES_MAX + 1]);
        assert!(reader.body.is_none());
        let largest = Frame::Agent(vec![ESCAPE; DATA_BYTES_MAX]);
        assert_eq!(reader.push(&largest.encode()), [largest]);
    }

    #[test]
    fn messages_of_a_later_release_are_tolerated() {
        let stream = [
            encode(9, 1, &(), b""),
            encode(CHANNEL_REQUEST, 2, &json!({ "Signal": { "number": 1 } }), b""),
            encode(
                CHANNEL_RESPONSE,
                3,
                &json!({ "Refused": { "reason": "New", "message": "", "hint": 1 } }),
                b"",
            ),
        ];
        let response = Response::Refused { reason: Refusal::Failed, message: String::new() };
        let expected = [
            Frame::Request { id: 2, request: Request::Unknown, data: Vec::new() },
            Frame::Response { id: 3, response, data: Vec::new() },
        ];
        assert_eq!(read(&stream.concat(), 64), expected);
    }

    #[test]
    fn chunks_must_cover_the_data_exactly() {
        for (bytes, is_valid) in [(1, false), (2, true), (3, false), (usize::MAX, false)] {
            let output = Output { chunks: vec![Chunk { bytes, stderr: false }; 2], ..Output::default() };
            assert_eq!(output.split(b"abcd").is_some(), is_valid);
        }
    }
}
