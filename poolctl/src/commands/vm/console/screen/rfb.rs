//! The VNC protocol RFB (RFC 6143): authentication of a local viewer, and a minimal client for keys and screenshots.

use super::{keys::Combination, picture::Picture};
use des::cipher::{BlockCipherEncrypt as _, KeyInit as _};
use std::{io, time::Duration};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::time::{sleep, timeout};

const VERSION: &[u8; 12] = b"RFB 003.008\n";
const SECURITY_NONE: u8 = 1;
const SECURITY_PASSWORD: u8 = 2;
const ENCODING_RAW: i32 = 0;
const ENCODING_DESKTOP_SIZE: i32 = -223;
const SERVER_UPDATE: u8 = 0;
const SERVER_BELL: u8 = 2;

/// `SetPixelFormat` for the bytes red, green, blue and padding.
const SET_RGBX: [u8; 20] = [0, 0, 0, 0, 32, 24, 0, 1, 0, 255, 0, 255, 0, 255, 0, 8, 16, 0, 0, 0];

/// Time for each press or release of a key. QEMU delivers one in 10 ms, and drops them if its queue overflows.
const KEY_EVENT_TIME: Duration = Duration::from_millis(15);

/// Timeout for the server's handshake, or for one uncompressed screen over a slow link.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// Delay before a wrong password is reported, which slows down guessing.
const REFUSAL_DELAY: Duration = Duration::from_millis(500);

/// Acts as the server in a viewer's handshake, up to and including its `ClientInit`.
///
/// # Errors
/// Fails with `PermissionDenied` unless the viewer proves that it knows the password.
pub async fn authenticate(
    viewer: &mut (impl AsyncRead + AsyncWrite + Unpin),
    password: &str,
) -> io::Result<()> {
    viewer.write_all(VERSION).await?;
    let version: [u8; 12] = read(viewer).await?;
    if [VERSION, b"RFB 003.007\n"].contains(&&version) {
        viewer.write_all(&[1, SECURITY_PASSWORD]).await?;
        if viewer.read_u8().await? != SECURITY_PASSWORD {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
    } else {
        // All other versions count as 3.3, in which the server chooses the security type.
        viewer.write_u32(SECURITY_PASSWORD.into()).await?;
    }
    let challenge = uuid::Uuid::new_v4().into_bytes();
    viewer.write_all(&challenge).await?;
    if read(viewer).await? != response(challenge, password) {
        sleep(REFUSAL_DELAY).await;
        viewer.write_u32(1).await?;
        if version == *VERSION {
            viewer.write_all(b"\0\0\0\x0ewrong password").await?;
        }
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    viewer.write_u32(0).await?;
    // Ignore a request for exclusive access, which would disconnect other users.
    viewer.read_u8().await.map(drop)
}

/// Encrypts a challenge with DES. The key is the password with the bits of each byte reversed.
fn response(mut challenge: [u8; 16], password: &str) -> [u8; 16] {
    let key: [u8; 8] =
        std::array::from_fn(|at| password.as_bytes().get(at).map_or(0, |byte| byte.reverse_bits()));
    let cipher = des::Des::new(&key.into());
    for block in challenge.as_chunks_mut::<8>().0 {
        cipher.encrypt_block(block.into());
    }
    challenge
}

/// Acts as the client in QEMU's handshake, up to and including a `ClientInit` that shares the screen.
pub async fn handshake(server: &mut DuplexStream) -> io::Result<()> {
    let exchange = async {
        let version = read(server).await?;
        server.write_all(&[&VERSION[..], &[SECURITY_NONE, 1]].concat()).await?;
        // Expect a list of one security type, and the result "OK".
        if version != *VERSION || read(server).await? != [1, SECURITY_NONE, 0, 0, 0, 0] {
            return Err(io::Error::other("unexpected VNC handshake"));
        }
        Ok(())
    };
    timeout(ANSWER_LIMIT, exchange).await?
}

async fn read<const N: usize>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await.map(|_| bytes)
}

/// A client of QEMU's VNC server.
pub struct Client {
    server: DuplexStream,
    picture: Picture,
}

impl Client {
    pub async fn connect(mut server: DuplexStream) -> io::Result<Self> {
        handshake(&mut server).await?;
        let initialise = async {
            let picture = Picture::new(server.read_u16().await?, server.read_u16().await?)?;
            let _pixel_format: [u8; 16] = read(&mut server).await?;
            let name_bytes = server.read_u32().await?;
            tokio::io::copy(&mut (&mut server).take(name_bytes.into()), &mut tokio::io::sink()).await?;
            let set_encodings =
                [[2, 0, 0, 2], ENCODING_RAW.to_be_bytes(), ENCODING_DESKTOP_SIZE.to_be_bytes()];
            server.write_all(&[&SET_RGBX, set_encodings.as_flattened()].concat()).await?;
            Ok(Self { server, picture })
        };
        timeout(ANSWER_LIMIT, initialise).await?
    }

    /// Presses and releases each combination, and returns when the server has received all of them.
    pub async fn press(mut self, combinations: &[Combination]) -> io::Result<()> {
        let Some((last, others)) = combinations.split_last() else { return Ok(()) };
        for keys in others {
            self.send_keys(keys).await?;
        }
        self.synchronise().await?;
        self.send_keys(last).await?;
        match self.synchronise().await {
            // The last combination may reboot the guest or switch it off, which closes the connection.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe) =>
            {
                Ok(())
            }
            result => result,
        }
    }

    /// Sends a combination in one piece, so that a delay in the network can't make a key repeat.
    async fn send_keys(&mut self, keys: &Combination) -> io::Result<()> {
        // QEMU's extended key event has a scan code, and needs no key symbol.
        let event = |down: u8, code: &u8| [255, 0, 0, down, 0, 0, 0, 0, 0, 0, 0, *code];
        let (presses, releases) =
            (keys.iter().map(|code| event(1, code)), keys.iter().rev().map(|code| event(0, code)));
        let events: Vec<_> = presses.chain(releases).collect();
        timeout(ANSWER_LIMIT, self.server.write_all(events.as_flattened())).await??;
        sleep(events.iter().map(|_| KEY_EVENT_TIME).sum()).await;
        Ok(())
    }

    /// Waits until the server has handled all messages so far.
    async fn synchronise(&mut self) -> io::Result<()> {
        let answered = async {
            while self.update(1, 1).await? == 0 {}
            Ok(())
        };
        timeout(ANSWER_LIMIT, answered).await?
    }

    /// Returns the whole screen.
    pub async fn capture(mut self) -> io::Result<Picture> {
        let complete = async {
            while self.update(self.picture.width, self.picture.height).await? < self.picture.area() {}
            Ok(self.picture)
        };
        timeout(ANSWER_LIMIT, complete).await?
    }

    /// Requests the top left area of this size, applies the next update, and returns how many pixels it has drawn.
    async fn update(&mut self, width: u16, height: u16) -> io::Result<usize> {
        let server = &mut self.server;
        server
            .write_all([[3, 0], [0; 2], [0; 2], width.to_be_bytes(), height.to_be_bytes()].as_flattened())
            .await?;
        match server.read_u8().await? {
            SERVER_UPDATE => {}
            SERVER_BELL => return Ok(0),
            other => return Err(io::Error::other(format!("unexpected VNC message {other}"))),
        }
        let _padding = server.read_u8().await?;
        let mut drawn = 0;
        for _ in 0..server.read_u16().await? {
            let (x, y) = (usize::from(server.read_u16().await?), usize::from(server.read_u16().await?));
            let (width, height) = (server.read_u16().await?, server.read_u16().await?);
            match server.read_i32().await? {
                ENCODING_DESKTOP_SIZE => (self.picture, drawn) = (Picture::new(width, height)?, 0),
                ENCODING_RAW => {
                    let mut row = vec![[0; 4]; width.into()];
                    for y in y..y + usize::from(height) {
                        server.read_exact(row.as_flattened_mut()).await?;
                        drawn += self.picture.draw(x, y, &row);
                    }
                }
                other => return Err(io::Error::other(format!("unexpected VNC encoding {other}"))),
            }
        }
        Ok(drawn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_is_that_of_openssl() {
        // printf 0123456789abcdef | openssl enc -des-ecb -provider legacy -nopad -K 0e86ceceeef64e26
        assert_eq!(
            u128::from_be_bytes(response(*b"0123456789abcdef", "password")),
            0x5645abeb5f1e6475e8feb11beb66ea19
        );
    }

    #[tokio::test]
    async fn only_a_viewer_with_the_password_is_admitted() {
        for (security, password, is_admitted) in [
            (SECURITY_PASSWORD, "right", true),
            (SECURITY_PASSWORD, "wrong", false),
            (SECURITY_NONE, "right", false),
        ] {
            let (mut viewer, mut port) = tokio::io::duplex(256);
            let log_in = async {
                viewer.write_all(&[&VERSION[..], &[security]].concat()).await?;
                read::<14>(&mut viewer).await?;
                let challenge = read(&mut viewer).await?;
                viewer.write_all(&[&response(challenge, password)[..], &[0]].concat()).await?;
                viewer.read_u32().await
            };
            let (result, admitted) =
                tokio::join!(log_in, async move { authenticate(&mut port, "right").await });
            assert_eq!([result.ok() == Some(0), admitted.is_ok()], [is_admitted; 2]);
        }
    }
}
