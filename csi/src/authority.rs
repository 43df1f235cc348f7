//! Accepts the calls of gRPC clients in Go that send a socket's path as the HTTP/2 header `:authority`.
//!
//! Kubelet does so when it registers a driver, and the HTTP/2 library resets such a stream before any of our code sees
//! it. A relay therefore renames the header to `user-agent`. That changes one byte, and since both names have the same
//! length, both ends keep compression tables of the same size (RFC 7541, 4.1).

use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::net::UnixStream;

/// Sizes and codes of RFC 9113. The server does not raise the default limit of a frame.
const PREFACE_BYTES: u64 = 24;
const FRAME_BYTES_MAX: usize = 1 << 14;
const HEADERS: u8 = 1;
const PADDED_OR_PRIORITY: u8 = 0x28;

/// First bytes of literal header fields with these names (RFC 7541, 6.2.1 and appendix A).
const AUTHORITY: u8 = 0x40 | 1;
const USER_AGENT: u8 = 0x40 | 58;

/// Returns the stream on which the server gets a client's connection.
pub fn relay(client: UnixStream) -> DuplexStream {
    let (server, inner) = tokio::io::duplex(FRAME_BYTES_MAX);
    let ((from_client, mut to_client), (mut from_server, to_server)) =
        (client.into_split(), tokio::io::split(inner));
    tokio::spawn(async move {
        tokio::select! {
            _ = forward(from_client, to_server) => {}
            _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
        }
    });
    server
}

async fn forward(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    tokio::io::copy(&mut (&mut from).take(PREFACE_BYTES), &mut to).await?;
    let (mut header, mut buffer) = ([0; 9], vec![0; FRAME_BYTES_MAX]);
    loop {
        from.read_exact(&mut header).await?;
        let [high, middle, low, kind, flags, ..] = header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        let payload = buffer.get_mut(..length).ok_or(io::ErrorKind::InvalidData)?;
        from.read_exact(payload).await?;
        if kind == HEADERS
            && flags & PADDED_OR_PRIORITY == 0
            && let Some(offset) = find_authority(payload)
        {
            payload[offset] = USER_AGENT;
        }
        to.write_all(&header).await?;
        to.write_all(payload).await?;
    }
}

/// Finds `:authority` where Go puts it: after the three other pseudo-headers, where an ordinary header may stand.
fn find_authority(block: &[u8]) -> Option<usize> {
    let mut offset = 0;
    for _ in [":method", ":scheme", ":path"] {
        offset += match *block.get(offset..)? {
            // An index, or a short literal value with an indexed name.
            [0x80..=0xfe, ..] => 1,
            [0x42..=0x7e, length, ..] if length & 0x7f != 0x7f => 2 + usize::from(length & 0x7f),
            _ => return None,
        };
    }
    (block.get(offset) == Some(&AUTHORITY)).then_some(offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_authority_is_found_only_as_the_last_pseudo_header() {
        let last = b"\x83\x86\x45\x04/A/A\x41\x04%2Fa";
        assert_eq!(find_authority(last), Some(8));
        assert!((0..=8).all(|length| find_authority(&last[..length]).is_none()));
        assert_eq!(find_authority(b"\x83\x86\x41\x01a\x45\x04/A/A"), None);
    }
}
