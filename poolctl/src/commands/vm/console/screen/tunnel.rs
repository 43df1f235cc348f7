//! Carries a viewer's byte stream over the calls `Screen` and `ScreenInput`.

use crate::{
    client::{Client, call},
    failure::{Exit, Failure},
};
use proto::pc::DisplayProtocol;
use proto::v1::{
    ScreenInputRequest, ScreenOutput, ScreenRequest, Vm, VmRef, console_service_client::ConsoleServiceClient,
    vm_service_client::VmServiceClient,
};
use std::{io, time::Duration};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tonic::Streaming;

/// Size of the buffer in each direction, and the pool's limit for one input request.
const BUFFER_BYTES: usize = 64 << 10;

/// Timeout for opening the screen on one host, which itself waits for a VM that is starting or migrating.
const OPEN_LIMIT: Duration = Duration::from_secs(15);

/// Interval at which the state of a VM is polled until it has a screen again.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Returns the VM with this name, prefix or ID.
pub async fn show(client: &Client, vm: &str) -> Result<Vm, Failure> {
    call!(client, VmServiceClient, show, VmRef { r#ref: vm.to_owned() }).await
}

/// One viewer's access to a VM's screen. All of its connections share one audit record.
pub struct Screen<'a> {
    client: &'a Client,
    request: ScreenRequest,
}

impl<'a> Screen<'a> {
    pub fn new(client: &'a Client, vm: &str, protocol: DisplayProtocol) -> Self {
        let (protocol, viewer) = (protocol.to_string(), uuid::Uuid::new_v4().to_string());
        Self {
            client,
            request: ScreenRequest { r#ref: vm.to_owned(), protocol, viewer, password: String::new() },
        }
    }

    /// Sets the password that the SPICE server demands of each channel.
    pub fn require_password(&mut self, password: &str) {
        password.clone_into(&mut self.request.password);
    }

    /// Waits until the VM runs, and returns `false` if it has stopped instead.
    pub async fn wait_until_running(&self) -> Result<bool, Failure> {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let vm = show(self.client, &self.request.r#ref).await?;
            match vm.state.as_str() {
                "running" | "paused" | "migrating" => return Ok(true),
                "stopped" | "suspended" | "failed" => return Ok(false),
                _ => {}
            }
        }
    }

    /// Opens a connection and closes it again, to learn why the pool refuses the screen.
    pub async fn probe(&self) -> Result<(), Failure> {
        self.open().await.map(drop)
    }

    async fn open(&self) -> Result<Streaming<ScreenOutput>, Failure> {
        call!(self.client, ConsoleServiceClient, screen, self.request.clone(), within OPEN_LIMIT).await
    }

    /// Opens a connection and runs `talk` on it. The stream reaches its end when the pool closes the connection.
    ///
    /// # Errors
    /// Fails if the pool refuses the connection or revokes the user's access, or if `talk` fails.
    pub async fn converse<T>(
        &self,
        talk: impl AsyncFnOnce(DuplexStream) -> io::Result<T>,
    ) -> Result<T, Failure> {
        let output = self.open().await?;
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        let talked = tokio::select! {
            biased;
            Err(failure @ Failure { exit: Exit::Denied, .. }) = self.relay(output, far) => return Err(failure),
            talked = talk(near) => talked,
        };
        talked.map_err(|error| {
            let cause = format!("the connection to its screen failed: {error}");
            Failure::new(Exit::Failed, "SCREEN_CLOSED", format!("vm {}", self.request.r#ref), cause)
                .with_remedy("the VM may have migrated, rebooted or stopped; check its screen and try again")
        })
    }

    async fn relay(&self, mut output: Streaming<ScreenOutput>, stream: DuplexStream) -> Result<(), Failure> {
        let Some(first) = output.message().await? else { return Ok(()) };
        let (reader, mut writer) = tokio::io::split(stream);
        let receive = async {
            while let Some(piece) = output.message().await?
                && writer.write_all(&piece.data).await.is_ok()
            {}
            Ok(())
        };
        tokio::select! {
            received = receive => received,
            sent = self.send(first.session, reader) => sent,
        }
    }

    async fn send(&self, session: String, mut reader: impl AsyncRead + Unpin) -> Result<(), Failure> {
        let mut request =
            ScreenInputRequest { r#ref: self.request.r#ref.clone(), session, offset: 0, data: Vec::new() };
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(count @ 1..) = reader.read(&mut buffer).await {
            request.data = buffer[..count].to_vec();
            let end = request.offset + count as u64;
            // The pool skips the bytes that it already has, and waits for capacity before it answers.
            while call!(self.client, ConsoleServiceClient, screen_input, request.clone()).await?.next_offset
                < end
            {}
            request.offset = end;
        }
        Ok(())
    }
}
