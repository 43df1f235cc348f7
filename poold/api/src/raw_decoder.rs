//! Reads gRPC messages whose type is known only at run time.

use bytes::{Buf as _, Bytes};
use tonic::{
    Code, Status, Streaming,
    body::Body,
    codec::{DecodeBuf, Decoder},
    codegen::http::response::Parts,
};

/// Returns the messages of a response from this process, or the status with which the call was refused.
pub(crate) fn messages(head: &Parts, body: Body) -> Result<Streaming<Bytes>, Status> {
    match Status::from_header_map(&head.headers).filter(|status| status.code() != Code::Ok) {
        Some(refusal) => Err(refusal),
        // The sender is trusted, so the size needs no limit.
        None => Ok(Streaming::new_response(RawDecoder, body, head.status, None, Some(usize::MAX))),
    }
}

/// Yields the messages of a gRPC body without decoding them.
struct RawDecoder;

impl Decoder for RawDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
