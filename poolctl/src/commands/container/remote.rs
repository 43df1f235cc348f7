//! Runs a command or a copy in a container. Every call carries its offset and is repeated until a host serves it, so
//! neither a migration nor the loss of the connected host loses a byte.

use crate::{
    client::{Client, call, note_change},
    failure::{Exit, Failure},
    session::Session,
};
use proto::v1::{self, exec_service_client::ExecServiceClient, vm_service_client::VmServiceClient};
use std::{convert::Infallible, io, thread, time::Duration};
use tokio::signal::unix::{SignalKind, signal};
use tokio::{sync::mpsc, time::Instant};

/// Timeout for one attempt. A host first waits for a container that migrates, and then for its output.
pub const ATTEMPT_LIMIT: Duration = Duration::from_secs(20);

/// How long a call is repeated while no host can serve it. It covers the restart of the container's daemon.
const OUTAGE_LIMIT: Duration = Duration::from_secs(120);

/// Timeout for ending the session of an interrupted command.
const CLOSE_LIMIT: Duration = Duration::from_millis(800);

/// Interval of the calls that keep a session open while its output is not read, as under a pager.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// Size of a piece of input, and the number of pieces that fit into one request.
pub const PIECE_BYTES: usize = 64 << 10;
const PIECES_MAX: usize = 4;

/// Repeats a call until a host serves it.
pub async fn retry<T>(call: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let deadline = Instant::now() + OUTAGE_LIMIT;
    let is_outage = |failure: &Failure| failure.exit == Exit::NoQuorum || failure.reason == "NO_ANSWER";
    loop {
        match call().await {
            Err(failure) if is_outage(&failure) && Instant::now() < deadline => {}
            answer => return answer,
        }
    }
}

/// The input of a session, which ends when its channel closes.
pub struct Input(mpsc::Receiver<Result<Vec<u8>, Failure>>);

/// The writing end of an [`Input`].
pub struct InputWriter(mpsc::Sender<Result<Vec<u8>, Failure>>);

impl Input {
    pub fn empty() -> Self {
        Self(mpsc::channel(1).1)
    }

    /// Runs `produce` on a detached thread, because a read from a terminal can't be cancelled.
    pub fn spawn(produce: impl FnOnce(&mut InputWriter) -> Result<(), Failure> + Send + 'static) -> Self {
        let (sender, pieces) = mpsc::channel(PIECES_MAX);
        thread::spawn(move || {
            let mut writer = InputWriter(sender);
            if let Err(failure) = produce(&mut writer) {
                // The session may have ended already.
                let _ = writer.0.blocking_send(Err(failure));
            }
        });
        Self(pieces)
    }

    /// Reads standard input.
    pub fn standard() -> Self {
        Self::spawn(|writer| {
            let copied = io::copy(&mut io::BufReader::with_capacity(PIECE_BYTES, io::stdin()), writer);
            copied.map(drop).map_err(|error| Failure::local("standard input", error))
        })
    }

    /// Returns the data for one request; empty at the end.
    async fn next(&mut self) -> Result<Vec<u8>, Failure> {
        let mut pieces = Vec::new();
        self.0.recv_many(&mut pieces, PIECES_MAX).await;
        Ok(pieces.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }
}

impl io::Write for InputWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        if !piece.is_empty() {
            self.0.blocking_send(Ok(piece.to_vec())).map_err(|_| io::ErrorKind::BrokenPipe)?;
        }
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the size of the local terminal, or the traditional one without a terminal.
pub fn terminal_size() -> v1::TerminalSize {
    let size = crossterm::terminal::window_size().ok().filter(|size| size.rows > 0 && size.columns > 0);
    let (rows, columns) = size.map_or((24, 80), |size| (size.rows, size.columns));
    v1::TerminalSize { rows: rows.into(), columns: columns.into() }
}

/// Returns a reference to a container that survives its renaming.
pub async fn resolve(client: &Client, name: &str) -> Result<String, Failure> {
    let vm = call!(client, VmServiceClient, show, v1::VmRef { r#ref: name.to_owned() }).await?;
    Ok(proto::VmId(vm.id).to_string())
}

/// A session in a container. Dropping it ends the command.
pub struct Remote<'a> {
    session: &'a Session,
    request: v1::StartExecRequest,
    is_open: bool,
}

impl<'a> Remote<'a> {
    /// Starts a session with a new ID.
    pub async fn start(session: &'a Session, mut request: v1::StartExecRequest) -> Result<Self, Failure> {
        let client = &session.client;
        request.session = uuid::Uuid::new_v4().to_string();
        let vm = resolve(client, &request.vm).await?;
        note_change();
        let remote = Self { session, request: v1::StartExecRequest { vm, ..request.clone() }, is_open: true };
        retry(async || call!(client, ExecServiceClient, start, request.clone(), within ATTEMPT_LIMIT).await)
            .await?;
        Ok(remote)
    }

    /// Relays input and output until the command ends, and returns its exit code. Without `input`, the command's input
    /// stays open.
    pub async fn run(
        mut self,
        input: Option<Input>,
        output: impl AsyncFnMut(v1::OutputChunk) -> Result<(), Failure>,
    ) -> Result<u32, Failure> {
        let code = tokio::select! {
            code = self.receive(output) => code?,
            Err(failure) = self.send(input) => return Err(failure),
            Err(failure) = self.keep_alive() => return Err(failure),
        };
        close(&self.session.client, &self.request).await;
        self.is_open = false;
        Ok(code)
    }

    async fn receive(
        &self,
        mut output: impl AsyncFnMut(v1::OutputChunk) -> Result<(), Failure>,
    ) -> Result<u32, Failure> {
        let (client, v1::StartExecRequest { vm, session, .. }) = (&self.session.client, self.request.clone());
        let mut request = v1::ReadExecRequest { vm, session, offset: 0 };
        loop {
            let read =
                async || call!(client, ExecServiceClient, read, request.clone(), within ATTEMPT_LIMIT).await;
            let read = retry(read).await?;
            for chunk in read.chunks {
                output(chunk).await?;
            }
            if read.ended {
                return Ok(read.exit_code.unwrap_or(Exit::Failed as u32));
            }
            request.offset = read.next_offset;
        }
    }

    async fn send(&self, input: Option<Input>) -> Result<(), Failure> {
        let Some(mut input) = input else { return Ok(()) };
        let (mut offset, mut data) = (0, Vec::new());
        loop {
            if data.is_empty() {
                data = input.next().await?;
            }
            let end = data.is_empty();
            let request = v1::WriteExecRequest { offset, data: data.clone(), end, ..Default::default() };
            let reverted = || {
                Failure::new(Exit::Blocked, "EXEC_ENDED", "container", "it was reverted during the command")
            };
            let accepted =
                self.write(request).await?.checked_sub(offset).ok_or_else(reverted)?.min(data.len() as u64);
            if end {
                return Ok(());
            }
            data.drain(..accepted as usize);
            offset += accepted;
        }
    }

    /// Sends a request without data at intervals, and whenever the terminal's size changes.
    async fn keep_alive(&self) -> Result<Infallible, Failure> {
        let mut resized =
            signal(SignalKind::window_change()).map_err(|error| Failure::local("terminal", error))?;
        let mut sent = self.request.terminal;
        loop {
            if sent.is_none_or(|size| size == terminal_size()) {
                let _ = tokio::time::timeout(KEEP_ALIVE_INTERVAL, resized.recv()).await;
            }
            sent = sent.map(|_| terminal_size());
            self.write(v1::WriteExecRequest { resize: sent, ..Default::default() }).await?;
        }
    }

    async fn write(&self, request: v1::WriteExecRequest) -> Result<u64, Failure> {
        let (vm, session) = (self.request.vm.clone(), self.request.session.clone());
        let (client, request) = (&self.session.client, v1::WriteExecRequest { vm, session, ..request });
        let write =
            async || call!(client, ExecServiceClient, write, request.clone(), within ATTEMPT_LIMIT).await;
        Ok(retry(write).await?.next_offset)
    }
}

/// Ends a session. If that fails, the agent ends it after five minutes.
async fn close(client: &Client, start: &v1::StartExecRequest) {
    let request = v1::CloseExecRequest { vm: start.vm.clone(), session: start.session.clone() };
    let _ = tokio::time::timeout(CLOSE_LIMIT, call!(client, ExecServiceClient, close, request)).await;
}

impl Drop for Remote<'_> {
    fn drop(&mut self) {
        if !self.is_open {
            return;
        }
        // After a signal or a timeout the command's runtime does not run again, so the call needs its own.
        let (config, request) = (self.session.config_path.clone(), self.request.clone());
        let closing = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            if let (Ok(runtime), Ok(client)) = (runtime, Client::new(&config, None)) {
                runtime.block_on(close(&client, &request));
            }
        });
        let _ = closing.join();
    }
}

/// Writes a chunk to standard output or standard error. A slow reader does not block the session's other calls.
pub async fn print(chunk: v1::OutputChunk) -> Result<(), Failure> {
    let written = tokio::task::spawn_blocking(move || {
        let stream: &mut dyn io::Write = if chunk.stderr { &mut io::stderr() } else { &mut io::stdout() };
        stream.write_all(&chunk.data).and_then(|()| stream.flush())
    });
    written
        .await
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| crate::broken_pipe::write_failure(&error))
}
