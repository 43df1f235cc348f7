//! Relays the connections of VNC and SPICE viewers between gRPC calls and the engine's sockets.
//!
//! Nothing is buffered here. A socket is read only when its stream is polled, and input is accepted only as far as the
//! socket takes it, so a slow viewer or a hung engine causes backpressure.

use futures::stream::{self, BoxStream, StreamExt as _};
use proto::v1::{ScreenInputRequest, ScreenOutput};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixStream, unix::OwnedWriteHalf};
use tokio::sync::Semaphore;
use tonic::Status;

/// Maximum number of connections to one screen. A VNC viewer needs one, and a SPICE viewer about ten.
const CONNECTIONS_MAX: usize = 32;

/// Maximum size of an output message.
const CHUNK_BYTES: usize = 64 << 10;

/// How long input waits for capacity in the socket. It is shorter than the callers' timeouts.
const INPUT_WAIT: Duration = Duration::from_millis(500);

/// The output of one connection. Dropping it closes the connection.
pub type ScreenStream = BoxStream<'static, Result<ScreenOutput, Status>>;

/// The input side of one connection.
struct Input {
    socket: OwnedWriteHalf,
    next_offset: u64,
}

/// The inputs by session. Each is owned by its output stream.
type Sessions = HashMap<String, Weak<tokio::sync::Mutex<Input>>>;

/// The open connections to a VM's screen.
pub struct Screens {
    sessions: Mutex<Sessions>,
    capacity: Arc<Semaphore>,
}

impl Default for Screens {
    fn default() -> Self {
        Self { sessions: Mutex::default(), capacity: Arc::new(Semaphore::new(CONNECTIONS_MAX)) }
    }
}

impl Screens {
    /// Opens a session on the socket that `connect` yields.
    ///
    /// # Errors
    /// The screen has too many connections, or `connect` fails.
    pub async fn open(
        &self,
        session: String,
        connect: impl Future<Output = Result<std::os::unix::net::UnixStream, Status>>,
    ) -> Result<ScreenStream, Status> {
        let permit = self.capacity.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!(
                "the VM's screen already has {CONNECTIONS_MAX} connections: close another viewer"
            ))
        })?;
        let socket = connect.await?;
        socket.set_nonblocking(true)?;
        let (reader, socket) = UnixStream::from_std(socket)?.into_split();
        let input = Arc::new(tokio::sync::Mutex::new(Input { socket, next_offset: 0 }));
        let mut sessions = self.sessions();
        sessions.retain(|_, input| input.strong_count() > 0);
        sessions.insert(session, Arc::downgrade(&input));
        let output = stream::unfold((reader, (input, permit)), |(mut reader, held)| async move {
            let mut data = Vec::with_capacity(CHUNK_BYTES);
            reader.read_buf(&mut data).await.ok().filter(|count| *count > 0)?;
            Some((Ok(ScreenOutput { data, ..ScreenOutput::default() }), (reader, held)))
        });
        Ok(output.boxed())
    }

    /// Passes on the input that the session has not delivered yet, and returns the session's next offset.
    ///
    /// # Errors
    /// The session is not open.
    pub async fn input(&self, request: &ScreenInputRequest) -> Result<u64, Status> {
        let closed = || Status::not_found("the screen session is not open: connect again");
        let input = self.sessions().get(&request.session).and_then(Weak::upgrade).ok_or_else(closed)?;
        let mut input = input.lock().await;
        let seen = input.next_offset.checked_sub(request.offset).and_then(|seen| usize::try_from(seen).ok());
        if let Some(fresh @ [_, ..]) = seen.and_then(|seen| request.data.get(seen..))
            && let Ok(written) = tokio::time::timeout(INPUT_WAIT, input.socket.write(fresh)).await
        {
            input.next_offset += written.map_err(|_| closed())? as u64;
        }
        Ok(input.next_offset)
    }

    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::UnixStream;
    use tonic::Code;

    async fn open(screens: &Screens, session: &str) -> Result<(ScreenStream, UnixStream), Status> {
        let (ours, engine) = UnixStream::pair()?;
        Ok((screens.open(session.to_owned(), async { Ok(ours) }).await?, engine))
    }

    async fn send(screens: &Screens, offset: u64, data: &[u8]) -> Result<u64, Code> {
        let request =
            ScreenInputRequest { session: "a".into(), offset, data: data.into(), ..Default::default() };
        screens.input(&request).await.map_err(|status| status.code())
    }

    #[tokio::test]
    async fn input_arrives_once_and_only_while_its_stream_is_open() {
        let screens = Screens::default();
        let (mut output, mut engine) = open(&screens, "a").await.unwrap();
        engine.write_all(b"RFB").unwrap();
        assert_eq!(output.next().await.unwrap().unwrap().data, b"RFB");
        assert_eq!(send(&screens, 0, b"abc").await, Ok(3));
        assert_eq!(send(&screens, 1, b"bcd").await, Ok(4));
        assert_eq!(send(&screens, 9, b"after a gap").await, Ok(4));
        drop(output);
        assert_eq!(send(&screens, 4, b"e").await, Err(Code::NotFound));
        let mut received = String::new();
        engine.read_to_string(&mut received).unwrap();
        assert_eq!(received, "abcd");
    }

    #[tokio::test]
    async fn an_engine_that_does_not_read_causes_backpressure() {
        let screens = Screens::default();
        let _open = open(&screens, "a").await.unwrap();
        let data = vec![0; 32 << 20];
        let accepted = send(&screens, 0, &data).await.unwrap();
        assert!(accepted < data.len() as u64);
        assert_eq!(send(&screens, 0, &data).await, Ok(accepted));
    }

    #[tokio::test]
    async fn connections_are_limited_until_one_closes() {
        let screens = Screens::default();
        let mut all = Vec::new();
        for index in 0..CONNECTIONS_MAX {
            all.push(open(&screens, &index.to_string()).await.unwrap());
        }
        assert_eq!(open(&screens, "a").await.err().unwrap().code(), Code::ResourceExhausted);
        all.pop();
        assert!(open(&screens, "a").await.is_ok());
    }
}
