//! Relays between QEMU and swtpm, so that the guest gets a response only when the TPM's new state is durable.
//!
//! ```text
//!  QEMU ⇄ control relay ⇄ swtpm     QEMU passes a socket for TPM commands, which the relay replaces with its own
//!  QEMU ⇄ command relay ⇄ swtpm ─▶ state file ─▶ firmware volume
//! ```

use super::QemuEngine;
use super::error::{QemuError, failed};
use super::keeper::{InheritedFds, Program, Request, TPM_STATE_FILE};
use super::nvram::NvramStore;
use super::os::{socket_pair, spawn, spawn_relay};
use qemu::fds;
use qemu::nvram::TPM_BYTES_MAX;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Size of the header of a TPM command or response: tag, total size and code.
const HEADER_BYTES: usize = 10;
/// Maximum size of a relayed message. The TPM's buffer has 4 KiB.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// Time after which a guest is paused until its TPM's state is stored. Firmware that has waited too long for an answer
/// disables the TPM until the next boot.
const PAUSE_AFTER: Duration = Duration::from_millis(300);

struct CommandRelay {
    state_file: File,
    nvram: Arc<NvramStore>,
    engine: Arc<QemuEngine>,
}

/// Starts swtpm with the stored state, and returns QEMU's end of the control socket. The VM crashes if a
/// command can't be run or a new state can't be stored; the guest then gets no response.
pub(super) fn start(engine: Arc<QemuEngine>, nvram: Arc<NvramStore>) -> Result<OwnedFd, QemuError> {
    let keeper = &engine.keeper;
    let [state_file] = keeper.open(&Request::CreateTpmState)?;
    state_file.write_all_at(&nvram.tpm(), 0).map_err(failed("write the TPM's state file"))?;
    let ((swtpm, for_swtpm), (qemu, for_qemu)) = (socket_pair()?, socket_pair()?);
    let mut inherited = InheritedFds::default();
    let control = format!("type=unixio,clientfd={}", inherited.add(for_swtpm));
    let state = format!("backend-uri=file://{TPM_STATE_FILE}");
    let arguments = ["socket", "--tpm2", "--ctrl", &control, "--tpmstate", &state];
    keeper.spawn(Program::Swtpm, arguments.map(String::from).to_vec(), None, None, inherited)?;
    let (qemu, swtpm) = (Arc::new(qemu), Arc::new(swtpm));
    let commands = CommandRelay { state_file, nvram, engine: engine.clone() };
    let (from, to) = (qemu.clone(), swtpm.clone());
    spawn_relay("tpm-control", move || {
        let Err(error) = relay_control(&from, &to, Some(commands));
        to.shutdown(Shutdown::Both).and(Err(error))
    })?;
    spawn_relay("tpm-control", move || {
        let Err(error) = relay_control(&swtpm, &qemu, None);
        end_vm(&engine, &failed("relay a TPM control message")(error));
        qemu.shutdown(Shutdown::Both)
    })?;
    Ok(for_qemu)
}

/// Kills QEMU before a relay closes its socket, or QEMU would tell the guest that its TPM has failed. While QEMU starts,
/// no guest runs, and the closed socket makes the start fail.
fn end_vm(engine: &QemuEngine, error: &QemuError) {
    if engine.is_supervised.load(Ordering::SeqCst) {
        engine.crash(error);
        // `crash` kills nothing during an incoming migration, or if another thread has begun to report the exit. QEMU
        // dies with its keeper, so a failure needs no handling.
        let _ = engine.keeper.call(&Request::Kill);
    }
}

fn relay_control(
    from: &UnixStream,
    to: &UnixStream,
    mut commands: Option<CommandRelay>,
) -> io::Result<Infallible> {
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    loop {
        let (length, mut passed) = fds::receive(from, &mut buffer)?;
        let replacement = passed.pop().and_then(|qemu| Some(commands.take()?.start(qemu.into())));
        let replacement = replacement.transpose().map_err(io::Error::other)?;
        fds::send(to, &buffer[..length], replacement.as_ref().map(AsFd::as_fd).as_slice())?;
    }
}

impl CommandRelay {
    /// Starts relaying, and returns swtpm's end of the command socket.
    fn start(self, qemu: UnixStream) -> Result<OwnedFd, QemuError> {
        let (swtpm, theirs) = socket_pair()?;
        spawn("tpm-commands", move || {
            loop {
                let response = execute(&qemu, &swtpm).map_err(failed("run a TPM command"));
                let response = match response.and_then(|response| self.store().map(|()| response)) {
                    Ok(response) => response,
                    Err(error) => return end_vm(&self.engine, &error),
                };
                if (&qemu).write_all(&response).is_err() {
                    return;
                }
            }
        })?;
        Ok(theirs)
    }

    fn store(&self) -> Result<(), QemuError> {
        let read = || {
            let length = self.state_file.metadata()?.len() as usize;
            if length > TPM_BYTES_MAX {
                return Err(io::Error::from(io::ErrorKind::FileTooLarge));
            }
            let mut state = vec![0; length];
            self.state_file.read_exact_at(&mut state, 0).map(|()| state)
        };
        let state = read().map_err(failed("read the TPM's state file"))?;
        let (runtime, mut storing) = (&self.engine.runtime, pin!(self.nvram.store_tpm(state.into())));
        match runtime.block_on(async { tokio::time::timeout(PAUSE_AFTER, &mut storing).await }) {
            Ok(stored) => Ok(stored?),
            Err(_) => Ok(self.engine.with_clock_stopped(|| runtime.block_on(storing))??),
        }
    }
}

/// Passes the next command to swtpm, and returns the response.
fn execute(qemu: &UnixStream, mut swtpm: &UnixStream) -> io::Result<Vec<u8>> {
    // QEMU writes a command at once. Its size field comes from the guest and may be wrong.
    let mut message = vec![0; MESSAGE_BYTES_MAX];
    let (length, _) = fds::receive(qemu, &mut message)?;
    swtpm.write_all(&message[..length])?;
    swtpm.read_exact(&mut message[..HEADER_BYTES])?;
    let length = u32::from_be_bytes([message[2], message[3], message[4], message[5]]) as usize;
    swtpm.read_exact(message.get_mut(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?)?;
    message.truncate(length);
    Ok(message)
}
