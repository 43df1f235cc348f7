//! Frames: two little-endian `u32` lengths, a message in JSON, and binary data.

use crate::manifest::PIECE_BYTES;
use serde::{Serialize, de::DeserializeOwned};
use std::io::{self, Read, Write};

/// Size of the two lengths that begin a frame.
pub const LENGTHS_BYTES: usize = 8;
/// Maximum size of a message: room for millions of separate ranges of pieces.
const MESSAGE_BYTES_MAX: usize = 128 << 20;

/// Encodes all of a frame but its data.
///
/// # Errors
/// The message or the data is too large.
pub fn head(message: &impl Serialize, data_bytes: usize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(message)?;
    check(json.len(), data_bytes)?;
    Ok([&(json.len() as u32).to_le_bytes()[..], &(data_bytes as u32).to_le_bytes(), &json].concat())
}

/// Returns buffers for the message and the data of a frame that begins with `lengths`.
///
/// # Errors
/// A length exceeds its limit.
pub fn buffers(lengths: [u8; LENGTHS_BYTES]) -> io::Result<(Vec<u8>, Vec<u8>)> {
    let both = u64::from_le_bytes(lengths);
    let (message_bytes, data_bytes) = (both as u32 as usize, (both >> 32) as usize);
    check(message_bytes, data_bytes)?;
    Ok((vec![0; message_bytes], vec![0; data_bytes]))
}

fn check(message_bytes: usize, data_bytes: usize) -> io::Result<()> {
    if message_bytes > MESSAGE_BYTES_MAX || data_bytes as u64 > PIECE_BYTES {
        return Err(io::Error::other(format!(
            "a frame of {message_bytes} + {data_bytes} bytes is too large"
        )));
    }
    Ok(())
}

/// Writes a frame.
///
/// # Errors
/// The frame is too large, or the peer has gone.
pub fn write(mut to: impl Write, message: &impl Serialize, data: &[u8]) -> io::Result<()> {
    to.write_all(&head(message, data.len())?)?;
    to.write_all(data)
}

/// Reads a frame.
///
/// # Errors
/// The frame is malformed, or the peer has gone.
pub fn read<T: DeserializeOwned>(mut from: impl Read) -> io::Result<(T, Vec<u8>)> {
    let mut lengths = [0; LENGTHS_BYTES];
    from.read_exact(&mut lengths)?;
    let (mut json, mut data) = buffers(lengths)?;
    from.read_exact(&mut json)?;
    from.read_exact(&mut data)?;
    Ok((serde_json::from_slice(&json)?, data))
}
