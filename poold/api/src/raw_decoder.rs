//! Reads gRPC messages whose type is known only at run time.

use bytes::{Buf as _, Bytes};
use tonic::{
    Status,
    codec::{DecodeBuf, Decoder},
};

/// Yields the messages of a gRPC body without decoding them.
pub(crate) struct RawDecoder;

impl Decoder for RawDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
