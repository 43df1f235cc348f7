//! The keeper's settings and messages. Each request gets one reply; both are JSON in one packet.

use clap::Args;
use proto::pc::Accelerator;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd};
use std::path::PathBuf;

/// Number of the first descriptor that a program inherits. It is above all descriptors of the keeper.
pub const FIRST_FD: RawFd = 100;
/// Name of swtpm's state file in its working directory.
pub const TPM_STATE_FILE: &str = "tpm";
/// Maximum size of a message, several times that of the longest command line.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Settings of the QEMU engine.
#[derive(Debug, Clone, Args)]
pub struct QemuArguments {
    /// Path of QEMU; required for a q35 VM.
    #[arg(long, value_name = "PATH")]
    pub qemu: Option<PathBuf>,
    /// Path of swtpm; required for a VM with a TPM.
    #[arg(long, value_name = "PATH")]
    pub swtpm: Option<PathBuf>,
    /// How QEMU executes guest code: kvm, or tcg for tests.
    #[arg(long, default_value_t)]
    pub accelerator: Accelerator,
    /// User and group id of QEMU and swtpm; requires root.
    #[arg(long, value_name = "UID")]
    pub qemu_uid: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Program {
    Qemu,
    Swtpm,
}

impl Program {
    pub fn name(self) -> &'static str {
        match self {
            Self::Qemu => "QEMU",
            Self::Swtpm => "swtpm",
        }
    }
}

/// Asks for userfaultfds of a new program, which the reply has.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Userfaultfds {
    /// The inherited descriptor of `/dev/userfaultfd`.
    pub device: RawFd,
    pub count: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Starts a program, once. It writes its output to the last attached descriptor, and inherits the others from
    /// [`FIRST_FD`] on.
    Spawn {
        program: Program,
        arguments: Vec<String>,
        timezone: Option<String>,
        userfaultfds: Option<Userfaultfds>,
    },
    /// Lets QEMU run until this CLOCK_BOOTTIME, and stops it with SIGSTOP from then on. Fails if a program has exited.
    RunUntil { deadline_ns: u64 },
    /// Also stops QEMU until this CLOCK_BOOTTIME. For `u64::MAX`, the reply comes once all its threads have stopped.
    Rest { until_ns: u64 },
    /// Returns a descriptor of the list of QEMU's mappings.
    OpenMaps,
    /// Creates swtpm's state file, and returns its descriptor.
    CreateTpmState,
    /// Returns a descriptor of the `stat` file of one of QEMU's threads.
    OpenThreadStat { thread: u32 },
    /// Returns the packet socket and the private tap for a NIC.
    OpenLink { position: u8 },
    /// Kills the programs.
    Kill,
}

pub type Reply = Result<(), String>;

pub fn send(socket: impl AsFd, message: &impl Serialize, fds: &[BorrowedFd<'_>]) -> io::Result<()> {
    qemu::fds::send(socket, &serde_json::to_vec(message)?, fds)
}

pub fn receive<T: DeserializeOwned>(socket: impl AsFd) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    let (length, fds) = qemu::fds::receive(socket, &mut buffer)?;
    Ok((serde_json::from_slice(&buffer[..length])?, fds))
}
