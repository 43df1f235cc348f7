//! Limits the number of fields in a request message before it is decoded.
//!
//! The limit on bytes doesn't bound memory: an empty list entry takes two bytes on the wire, and hundreds once decoded.
//! The fields are counted while the body passes, so the data of an import is neither buffered nor copied.

use crate::descriptors::method_at;
use futures::StreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use poold_core::status::detailed;
use prost_reflect::{Kind, MessageDescriptor};
use tonic::{Code, Status, body::Body, codegen::http::Request};

/// Maximum number of fields in a message, including list entries and nested fields.
const FIELDS_MAX: u64 = 1 << 17;

fn too_many_fields() -> Status {
    let cause = format!("a message has more than {FIELDS_MAX} fields and list entries");
    detailed(Code::OutOfRange, "REQUEST_TOO_LARGE", "the request", "send shorter lists", &cause)
}

/// Makes the body of a gRPC request fail at the first message with too many fields.
pub(crate) fn apply(request: Request<Body>) -> Request<Body> {
    let Some(method) = method_at(request.uri().path()) else { return request };
    let mut counter = FieldCounter::new(method.input());
    request.map(|body| {
        let frames = BodyStream::new(body).map(move |frame| {
            let frame = frame?;
            frame.data_ref().map_or(Ok(()), |data| counter.feed(data))?;
            Ok::<_, Status>(frame)
        });
        Body::new(StreamBody::new(frames))
    })
}

/// Refuses a JSON message with too many fields, which is counted by the commas between them.
pub(crate) fn check_json(text: &[u8]) -> Result<(), Status> {
    // Spare the data of imports the slower count below.
    if (text.iter().filter(|byte| **byte == b',').count() as u64) < FIELDS_MAX {
        return Ok(());
    }
    let (mut bytes, mut is_quoted, mut commas) = (text.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_quoted = !is_quoted,
            b',' if !is_quoted => commas += 1,
            _ => {}
        }
    }
    if commas < FIELDS_MAX { Ok(()) } else { Err(too_many_fields()) }
}

/// The part of the gRPC stream that the next byte belongs to.
#[derive(Clone, Copy)]
enum Part {
    /// The compression flag and the length of a message.
    Prefix,
    Key,
    Integer,
    Length {
        field: u32,
    },
    /// Bytes that hold no fields, up to this offset.
    Opaque {
        end: u64,
    },
}

/// Follows the structure of a stream of gRPC messages. It leaves the refusal of malformed ones to the decoder.
struct FieldCounter {
    input: MessageDescriptor,
    /// The messages that contain the next byte, outermost first, with the offsets at which they end.
    open: Vec<(MessageDescriptor, u64)>,
    part: Part,
    offset: u64,
    /// The number that is being read, and how many of its bytes have arrived.
    number: (u64, u32),
    fields: u64,
}

impl FieldCounter {
    fn new(input: MessageDescriptor) -> Self {
        Self { input, open: Vec::new(), part: Part::Prefix, offset: 0, number: (0, 0), fields: 0 }
    }

    fn feed(&mut self, mut data: &[u8]) -> Result<(), Status> {
        while let Some(&byte) = data.first() {
            let taken = match self.part {
                Part::Opaque { end } => (end - self.offset).min(data.len() as u64),
                _ => 1,
            };
            data = &data[taken as usize..];
            self.offset += taken;
            self.advance(byte);
            while self.open.pop_if(|(_, end)| *end == self.offset).is_some() {
                (self.part, self.number) =
                    (if self.open.is_empty() { Part::Prefix } else { Part::Key }, (0, 0));
            }
            if self.fields > FIELDS_MAX {
                return Err(too_many_fields());
            }
        }
        Ok(())
    }

    fn advance(&mut self, byte: u8) {
        let (value, bytes) = self.number;
        let (value, is_whole) = match self.part {
            Part::Prefix => (value << 8 | u64::from(byte), bytes == 4),
            Part::Opaque { end } => (0, self.offset == end),
            _ => (value | u64::from(byte & 0x7f).unbounded_shl(bytes.saturating_mul(7)), byte < 0x80),
        };
        self.number = if is_whole { (0, 0) } else { (value, bytes.saturating_add(1)) };
        if is_whole {
            self.part = self.part_after(value);
        }
    }

    /// Returns the part that follows the current one, which has ended with `value`.
    fn part_after(&mut self, value: u64) -> Part {
        let Some((message, limit)) = self.open.last() else {
            self.fields = 0;
            self.open.push((self.input.clone(), self.offset + u64::from(value as u32)));
            return Part::Key;
        };
        // A field that claims to be longer than its message ends with it.
        let end_after = |bytes: u64| self.offset.saturating_add(bytes).min(*limit);
        match self.part {
            Part::Key => {
                self.fields += 1;
                // The low three bits are the wire type. The delimiters of a group have no value.
                match value & 7 {
                    0 => Part::Integer,
                    1 => Part::Opaque { end: end_after(8) },
                    2 => Part::Length { field: (value >> 3) as u32 },
                    5 => Part::Opaque { end: end_after(4) },
                    _ => Part::Key,
                }
            }
            Part::Length { field } if value > 0 => {
                let end = end_after(value);
                match message.get_field(field).map(|field| (field.kind(), field.is_list())) {
                    Some((Kind::Message(inner), _)) => {
                        self.open.push((inner, end));
                        return Part::Key;
                    }
                    Some((Kind::String | Kind::Bytes, _) | (_, false)) | None => {}
                    // Each byte of a packed list may be an entry.
                    Some((_, true)) => self.fields += end - self.offset,
                }
                Part::Opaque { end }
            }
            _ => Part::Key,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use proto::v1::{DryRunCall, DryRunRequest, NicChange, SetVmRequest};

    const SET: &str = "/pool.v1.VmService/Set";

    fn framed(message: &[u8]) -> Vec<u8> {
        [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
    }

    /// Returns whether a body passes, which must not depend on how it is cut into pieces.
    fn passes(path: &str, body: &[u8]) -> bool {
        let results = [1, 7, body.len()].map(|size| {
            let mut counter = FieldCounter::new(method_at(path).unwrap().input());
            body.chunks(size).all(|piece| counter.feed(piece).is_ok())
        });
        assert_eq!(results, [results[0]; 3]);
        results[0]
    }

    fn with_nics(nics: u64, nic: NicChange) -> Vec<u8> {
        SetVmRequest { change_nics: vec![nic; nics as usize], ..Default::default() }.encode_to_vec()
    }

    #[test]
    fn the_limit_applies_to_each_message_of_a_stream() {
        let [full, excess] = [0, 1].map(|more| framed(&with_nics(FIELDS_MAX + more, NicChange::default())));
        assert!(passes(SET, &[&full[..], &framed(&[]), &full].concat()));
        assert!(!passes(SET, &[full, excess].concat()));
    }

    #[test]
    fn nested_and_packed_lists_count() {
        let nic = NicChange { fields: vec![String::new(); 1000], ..Default::default() };
        assert!(passes(SET, &framed(&with_nics(130, nic.clone()))));
        assert!(!passes(SET, &framed(&with_nics(131, nic))));
        let packed = SetVmRequest { new_disk_bytes: vec![1; FIELDS_MAX as usize], ..Default::default() };
        assert!(!passes(SET, &framed(&packed.encode_to_vec())));
    }

    #[test]
    fn data_that_resembles_a_long_list_passes() {
        let request = with_nics(2 * FIELDS_MAX, NicChange::default());
        let calls = vec![DryRunCall { request, ..Default::default() }];
        assert!(passes("/pool.v1.DryRunService/Run", &framed(&DryRunRequest { calls }.encode_to_vec())));
    }

    #[test]
    fn commas_in_json_strings_are_not_fields() {
        let list = vec!["{}"; 2 * FIELDS_MAX as usize].join(",");
        assert!(check_json(format!(r#"{{"text": "\"{list}"}}"#).as_bytes()).is_ok());
        assert!(check_json(format!(r#"{{"text": "\\", "list": [{list}]}}"#).as_bytes()).is_err());
    }

    #[test]
    fn a_malformed_message_hides_no_list_in_the_next() {
        let excess = framed(&with_nics(FIELDS_MAX + 1, NicChange::default()));
        for malformed in
            [&[0xff; 40][..], &[0x0a, 0xff, 0xff, 0x7f, 0x09], &[0x0b, 0x0a], &[0x09], &[0x0a, 5]]
        {
            assert!(passes(SET, &framed(malformed)), "{malformed:?}");
            assert!(!passes(SET, &[&framed(malformed)[..], &excess].concat()), "{malformed:?}");
        }
    }
}
