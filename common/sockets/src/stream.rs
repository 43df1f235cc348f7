//! Connected TCP and unix stream sockets without spurious wakeups.

use crate::writable::{WritableWaiter, register};
use std::io::{self, IoSlice, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

/// A connected stream socket that polls for writability only while a send is blocked.
#[derive(Debug)]
pub struct QuietStream<S: AsRawFd> {
    incoming: AsyncFd<S>,
    writable: WritableWaiter,
}

impl<S: AsFd + AsRawFd> QuietStream<S> {
    /// Wraps a non-blocking stream. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if the descriptor can't be registered with the runtime.
    pub fn new(stream: S) -> io::Result<Self> {
        Ok(Self { incoming: register(stream, Interest::READABLE)?, writable: WritableWaiter::default() })
    }
}

impl TryFrom<tokio::net::UnixStream> for QuietStream<UnixStream> {
    type Error = io::Error;

    fn try_from(stream: tokio::net::UnixStream) -> io::Result<Self> {
        Self::new(stream.into_std()?)
    }
}

impl TryFrom<tokio::net::TcpStream> for QuietStream<std::net::TcpStream> {
    type Error = io::Error;

    fn try_from(stream: tokio::net::TcpStream) -> io::Result<Self> {
        Self::new(stream.into_std()?)
    }
}

impl<S: AsRawFd + AsFd + Unpin> QuietStream<S>
where
    for<'a> &'a S: Write,
{
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        send: impl Fn(&mut &S) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            match send(&mut self.incoming.get_ref()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.writable.poll(self.incoming.get_ref(), cx))?;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                sent => return Poll::Ready(sent),
            }
        }
    }
}

impl<S: AsRawFd + Unpin> AsyncRead for QuietStream<S>
where
    for<'a> &'a S: Read,
{
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut ready = ready!(self.incoming.poll_read_ready(cx))?;
            let wanted = out.remaining();
            let read = ready.try_io(|socket| receive(socket.get_ref(), out));
            match read {
                Ok(Ok(count)) => {
                    if 0 < count && count < wanted {
                        // A short read means that the socket is empty, so clear its readiness; new data will set it
                        // again.
                        ready.clear_ready();
                    }
                    return Poll::Ready(Ok(()));
                }
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(Err(error)) => return Poll::Ready(Err(error)),
                Err(_would_block) => {}
            }
        }
    }
}

/// Receives from `socket` into the unfilled part of `out`, without zeroing that part first.
fn receive(socket: &impl AsRawFd, out: &mut ReadBuf<'_>) -> io::Result<usize> {
    // SAFETY: the unfilled part of the buffer is never read, and no uninitialised bytes are written to it.
    let room = unsafe { out.unfilled_mut() };
    // SAFETY: the descriptor is open, and the kernel writes only within the given buffer.
    let received = unsafe { libc::recv(socket.as_raw_fd(), room.as_mut_ptr().cast(), room.len(), 0) };
    let count = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
    // SAFETY: the kernel has initialised `count` bytes.
    unsafe { out.assume_init(count) };
    out.advance(count);
    Ok(count)
}

impl<S: AsRawFd + AsFd + Unpin> AsyncWrite for QuietStream<S>
where
    for<'a> &'a S: Write,
{
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().poll_send(cx, |socket| socket.write(bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll_send(cx, |socket| socket.write_vectored(parts))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let socket = self.incoming.as_raw_fd();
        // SAFETY: the descriptor is open; no memory is touched.
        let result = unsafe { libc::shutdown(socket, libc::SHUT_WR) };
        Poll::Ready(if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_sender_that_finds_no_room_goes_on_when_there_is_some() {
        let (ours, theirs) = tokio::net::UnixStream::pair().unwrap();
        let (mut ours, mut theirs) =
            (QuietStream::try_from(ours).unwrap(), QuietStream::try_from(theirs).unwrap());
        let sent: Vec<u8> = (0..4_000_000_u32).map(|index| (index / 251) as u8).collect();
        let content = sent.clone();
        let sending = tokio::spawn(async move {
            ours.write_all(&content).await.unwrap();
            ours.shutdown().await.unwrap();
            ours
        });
        let mut received = Vec::new();
        theirs.read_to_end(&mut received).await.unwrap();
        assert!(received == sent, "every byte, in order, and the end");
        let mut ours = sending.await.unwrap();
        theirs.write_all(b"answer").await.unwrap();
        let mut answer = [0; 6];
        ours.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"answer", "the other way is open still");
        drop(theirs);
        assert_eq!(ours.read(&mut answer).await.unwrap(), 0);
        assert!(ours.write(b"nobody").await.is_err());
    }
}
