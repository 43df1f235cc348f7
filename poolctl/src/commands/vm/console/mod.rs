//! The `poolctl console` commands: show a VM's serial log, and attach to its serial console or its screen.

mod escape;
mod keyboard;
pub(crate) mod screen;

use crate::{
    client::{Client, call},
    failure::{Exit, Failure},
    output::{Format, Object, Output},
    reference,
    session::Session,
};
use clap::Subcommand;
use escape::Escape;
use futures::future::Either;
use keyboard::Keyboard;
use proto::v1::{
    self, ConsoleLogResponse, VmRef, console_service_client::ConsoleServiceClient,
    vm_service_client::VmServiceClient,
};
use serde::Serialize;
use std::{io, ops::ControlFlow, pin::pin};

/// `poolctl console …`
#[derive(Debug, Subcommand)]
pub enum ConsoleCommand {
    /// Show the last MiB of a VM's serial output
    Log {
        /// Name or ID of the VM
        #[arg(value_parser = reference::name)]
        vm: String,
        /// Continue with live output until interrupted
        #[arg(long, short)]
        follow: bool,
        /// Show the output from before the guest last stopped, crashed or rebooted
        #[arg(long, conflicts_with = "follow")]
        previous: bool,
    },
    /// Connect to a VM's serial console; press Ctrl-] to disconnect
    Serial {
        /// Name or ID of the VM
        #[arg(value_parser = reference::name)]
        vm: String,
        /// Disconnect with Ctrl and this letter instead of Ctrl-]
        #[arg(long, value_name = "LETTER")]
        escape: Option<Escape>,
    },
    #[command(flatten)]
    Screen(screen::ScreenCommand),
}

/// Runs a `poolctl console` subcommand.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: ConsoleCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        ConsoleCommand::Log { vm, follow: false, previous } => show_log(vm, previous, session).await,
        ConsoleCommand::Log { vm, follow: true, .. } => follow_log(vm, session, Cursor::default()).await,
        ConsoleCommand::Screen(command) => screen::run(command, session).await,
        ConsoleCommand::Serial { vm, escape } => {
            // Refuse an unknown VM before the terminal is switched to raw mode.
            let vm = call!(session.client, VmServiceClient, show, VmRef { r#ref: vm }).await?.name;
            serial(vm, escape.unwrap_or_default(), session).await
        }
    }
}

/// Attaches to a running VM: to its screen if it has one, else to its serial console.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn attach(vm: String, session: &mut Session) -> Result<(), Failure> {
    let vm = call!(session.client, VmServiceClient, show, VmRef { r#ref: vm }).await?;
    match vm.pc {
        Some(pc) => screen::view(&vm.name, &pc, session).await,
        None => serial(vm.name, Escape::default(), session).await,
    }
}

/// Runs an interactive console session: sends keystrokes to the guest and prints its output from now on.
async fn serial(vm: String, escape: Escape, session: &mut Session) -> Result<(), Failure> {
    let request = VmRef { r#ref: vm.clone() };
    // Probe the live console first: a stopped VM has a console log but accepts no input, and that must fail before the
    // terminal is switched to raw mode.
    drop(call!(session.client, ConsoleServiceClient, follow, request.clone()).await?);
    let log = call!(session.client, ConsoleServiceClient, log, request).await?;
    let seen = Cursor { end: log.offset + log.data.len() as u64, ..Cursor::default() };
    let keyboard = Keyboard::open(&vm, escape)?;
    // Destructure the session, so that both futures can share the client while `follow` borrows `output` mutably.
    let Session { client, output, .. } = session;
    let typing = pin!(keyboard.type_into(&vm, client));
    let following = pin!(follow(vm.clone(), client, output, seen));
    match futures::future::select(typing, following).await {
        Either::Left((typed, _)) => typed,
        Either::Right((followed, _)) => followed,
    }
}

async fn show_log(vm: String, previous: bool, session: &mut Session) -> Result<(), Failure> {
    let request = VmRef { r#ref: vm.clone() };
    let log = if previous {
        call!(session.client, ConsoleServiceClient, previous, request).await?
    } else {
        call!(session.client, ConsoleServiceClient, log, request).await?
    };
    match session.output.format() {
        Format::Table | Format::Wide | Format::Name => session.output.raw(&log.data),
        Format::Json | Format::Yaml => session.output.show(&ConsoleView::new(&vm, &log)),
    }
}

/// Prints the unseen part of the serial log, then follows the live output.
async fn follow_log(vm: String, session: &mut Session, seen: Cursor) -> Result<(), Failure> {
    let Session { client, output, .. } = session;
    follow(vm, client, output, seen).await
}

/// Follows a VM's serial output. If the stream breaks, the gap is filled from the log.
async fn follow(
    vm: String,
    client: &Client,
    output: &mut Output<io::Stdout>,
    mut cursor: Cursor,
) -> Result<(), Failure> {
    let mut print = |piece: ConsoleLogResponse| match output.format() {
        _ if piece.data.is_empty() => Ok(()),
        Format::Table | Format::Wide | Format::Name => output.raw(&piece.data),
        Format::Json | Format::Yaml => output.stream(&ConsoleView::new(&vm, &piece)),
    };
    let mut seen = false;
    // If the VM stops after following has begun, end the command normally instead of failing.
    let is_end = |failure: &Failure, seen: bool| seen && failure.exit == Exit::Blocked;
    loop {
        let request = VmRef { r#ref: vm.clone() };
        // Subscribe to live console output before reading the stored log, so that no output is missed in between.
        let mut stream = match call!(client, ConsoleServiceClient, follow, request.clone()).await {
            Err(failure) if is_end(&failure, seen) => return Ok(()),
            other => other?,
        };
        seen = true;
        let log = match call!(client, ConsoleServiceClient, log, request).await {
            Err(failure) if is_end(&failure, seen) => return Ok(()),
            other => other?,
        };
        print(cursor.unseen_of_log(log))?;
        let each = |piece| match cursor.unseen_of_stream(piece) {
            Some(piece) => print(piece).map(ControlFlow::Continue),
            None => Ok(ControlFlow::Break(())),
        };
        // If the console stream ends or skips output, the next iteration reopens it.
        let _ended = client.read(&mut stream, each).await?;
    }
}

/// Position up to which a VM's serial output has been printed.
#[derive(Default)]
struct Cursor {
    /// Offset in the console output just past the last byte printed.
    end: u64,
    /// Whether the live console stream may still repeat output that was already printed from the console log.
    overlaps: bool,
    /// Whether the empty message that marks the start of the console stream is still expected.
    begins: bool,
}

impl Cursor {
    /// Returns the part of a console log that has not been printed yet. A log that ends before the cursor comes from a
    /// new VM process, and is returned whole.
    fn unseen_of_log(&mut self, log: ConsoleLogResponse) -> ConsoleLogResponse {
        let log_end = log.offset + log.data.len() as u64;
        if log_end < self.end {
            self.end = 0;
        }
        (self.overlaps, self.begins) = (true, true);
        self.cut(log)
    }

    /// Returns the unprinted part of a chunk of live console output, or `None` if there is a gap that must be filled
    /// from the log. An empty chunk marks where a process's output starts: once when the stream opens, and again after
    /// each migration or restart.
    fn unseen_of_stream(&mut self, piece: ConsoleLogResponse) -> Option<ConsoleLogResponse> {
        let is_mark = piece.data.is_empty();
        if is_mark && std::mem::take(&mut self.begins) {
            return Some(piece);
        }
        self.overlaps &= !is_mark && piece.offset < self.end;
        (self.overlaps || piece.offset == self.end).then(|| self.cut(piece))
    }

    fn cut(&mut self, mut piece: ConsoleLogResponse) -> ConsoleLogResponse {
        let seen = self.end.saturating_sub(piece.offset).min(piece.data.len() as u64);
        piece.offset += seen;
        // The cast is lossless: `seen` is at most the data's length.
        piece.data.drain(..seen as usize);
        self.end = self.end.max(piece.offset + piece.data.len() as u64);
        piece
    }
}

/// A piece of a VM's serial output.
#[derive(Debug, Serialize)]
pub struct ConsoleView {
    /// Name of the VM as the operator gave it.
    vm: String,
    /// Offset of `text` in the VM's serial output, in bytes.
    offset: u64,
    /// The serial output, with invalid UTF-8 replaced.
    text: String,
}

impl ConsoleView {
    /// Creates the view of a piece of `vm`'s serial output.
    #[must_use]
    pub fn new(vm: &str, piece: &v1::ConsoleLogResponse) -> Self {
        let text = String::from_utf8_lossy(&piece.data).into_owned();
        Self { vm: vm.to_owned(), offset: piece.offset, text }
    }
}

impl Object for ConsoleView {
    const KIND: &'static str = "ConsoleLog";
    const COLUMNS: &'static [&'static str] = &["TEXT"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.vm.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.text.clone()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(offset: u64, text: &str) -> ConsoleLogResponse {
        ConsoleLogResponse { data: text.as_bytes().to_vec(), offset }
    }

    #[test]
    fn live_output_that_repeats_the_log_is_cut() {
        let mut cursor = Cursor::default();
        assert_eq!(cursor.unseen_of_log(piece(0, "abcd")), piece(0, "abcd"));
        assert_eq!(cursor.unseen_of_stream(piece(1, "")).unwrap().data, b"");
        assert_eq!(cursor.unseen_of_stream(piece(1, "bc")).unwrap().data, b"");
        assert_eq!(cursor.unseen_of_stream(piece(3, "def")), Some(piece(4, "ef")));
        assert_eq!(cursor.unseen_of_stream(piece(6, "g")), Some(piece(6, "g")));
    }

    #[test]
    fn after_a_break_only_the_gap_is_printed() {
        let mut cursor = Cursor::default();
        cursor.unseen_of_log(piece(0, "abcd"));
        assert_eq!(cursor.unseen_of_log(piece(2, "cdef")), piece(4, "ef"));
    }

    #[test]
    fn what_a_vm_said_while_nobody_followed_its_move_is_missed() {
        let mut cursor = Cursor::default();
        cursor.unseen_of_log(piece(0, "abcd"));
        assert_eq!(cursor.unseen_of_stream(piece(3, "")), Some(piece(3, "")));
        // The VM migrates twice. No output is missed in the first migration, but two bytes are missed in the second.
        assert_eq!(cursor.unseen_of_stream(piece(4, "")), Some(piece(4, "")));
        assert_eq!(cursor.unseen_of_stream(piece(6, "")), None, "nothing else may ever come");
        assert_eq!(cursor.unseen_of_log(piece(0, "abcdef")), piece(4, "ef"));
        assert_eq!(cursor.unseen_of_stream(piece(6, "g")), Some(piece(6, "g")));
        assert_eq!(cursor.unseen_of_stream(piece(8, "i")), None);
    }

    #[test]
    fn a_new_process_is_printed_from_its_beginning() {
        let mut cursor = Cursor::default();
        cursor.unseen_of_log(piece(0, "abcd"));
        // A console log that is shorter than what was already printed must come from a new VM process, so it is printed
        // from its start.
        assert_eq!(cursor.unseen_of_log(piece(0, "x")), piece(0, "x"));
        assert_eq!(cursor.unseen_of_stream(piece(1, "y")), Some(piece(1, "y")));
        // If the console stream restarts at offset 0, the cursor must report a gap, so that the console log is read
        // again.
        assert_eq!(cursor.unseen_of_stream(piece(1, "")), Some(piece(1, "")));
        assert_eq!(cursor.unseen_of_stream(piece(0, "")), None);
    }
}
