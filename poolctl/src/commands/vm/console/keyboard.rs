//! Keyboard input for an interactive serial console session.
//!
//! A terminal is put into raw mode, so that every key, including Ctrl-C, goes to the guest; the escape key ends the
//! session. Non-terminal input is sent until end of file. Bytes that don't fit into the guest's input buffer are resent
//! later and never dropped.

use super::escape::Escape;
use crate::{
    client::{Client, call},
    failure::Failure,
    output::{raw_terminal::RawTerminal, warning},
};
use proto::limits::api::TYPED_BYTES_MAX;
use proto::v1::{ConsoleTypeRequest, console_service_client::ConsoleServiceClient};
use std::{
    io::{self, IsTerminal as _, Read as _},
    time::Duration,
};
use tokio::sync::mpsc;

/// Number of reads from standard input that are buffered. A larger paste gets backpressure from the guest.
const PIECES_AHEAD: usize = 4;

/// Pause before resending bytes that did not fit into the guest's input buffer.
const FULL_LINE_PAUSE: Duration = Duration::from_millis(50);

/// Time to wait for the guest's response after input from a file or pipe has ended.
const LAST_ANSWER: Duration = Duration::from_secs(1);

/// Reads standard input in pieces and sends them to a VM's serial console.
pub struct Keyboard {
    pieces: mpsc::Receiver<io::Result<Vec<u8>>>,
    terminal: Option<RawTerminal>,
    escape: Escape,
}

impl Keyboard {
    /// Starts reading standard input. On a terminal, `escape` ends the input.
    ///
    /// # Errors
    /// The terminal can't be put into raw mode.
    pub fn open(vm: &str, escape: Escape) -> Result<Self, Failure> {
        let enter = || {
            warning(&format!("Connected to the serial console of {vm}. Press {escape} to disconnect."));
            RawTerminal::enter()
        };
        let terminal = io::stdin().is_terminal().then(enter).transpose()?;
        let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
        // Use a detached thread: a terminal read can't be cancelled and must not block the program's exit.
        std::thread::spawn(move || {
            let mut buffer = vec![0; TYPED_BYTES_MAX];
            loop {
                let piece = io::stdin().read(&mut buffer).map(|count| buffer[..count].to_vec());
                let is_last = !matches!(&piece, Ok(piece) if !piece.is_empty());
                if sender.blocking_send(piece).is_err() || is_last {
                    return;
                }
            }
        });
        Ok(Self { pieces, terminal, escape })
    }

    /// Sends input to the VM until end of file or the escape key.
    ///
    /// # Errors
    /// Fails if the pool rejects the input or standard input can't be read.
    pub async fn type_into(mut self, vm: &str, client: &Client) -> Result<(), Failure> {
        let session = uuid::Uuid::new_v4().to_string();
        let mut offset = 0;
        while let Some(piece) = self.pieces.recv().await {
            let piece = piece.map_err(|error| Failure::local("standard input", error))?;
            if piece.is_empty() {
                tokio::time::sleep(LAST_ANSWER).await;
                break;
            }
            let escape = self.escape.byte();
            let end = piece.iter().position(|&byte| byte == escape).filter(|_| self.terminal.is_some());
            let mut rest = &piece[..end.unwrap_or(piece.len())];
            while !rest.is_empty() {
                let request = ConsoleTypeRequest {
                    r#ref: vm.to_owned(),
                    session: session.clone(),
                    offset,
                    data: rest.to_vec(),
                };
                let typed = call!(client, ConsoleServiceClient, r#type, request).await?;
                let taken = typed.next_offset.saturating_sub(offset);
                let taken = usize::try_from(taken).unwrap_or(usize::MAX).min(rest.len());
                offset += taken as u64;
                rest = &rest[taken..];
                if !rest.is_empty() {
                    tokio::time::sleep(FULL_LINE_PAUSE).await;
                }
            }
            if end.is_some() {
                break;
            }
        }
        Ok(())
    }
}
