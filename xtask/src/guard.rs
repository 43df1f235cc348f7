//! A guard process that cleans up when xtask is killed. VMs, daemons and qemu processes run in their own sessions and
//! would otherwise survive.
//!
//! The guard holds the read end of a pipe. The kernel closes the write end when xtask exits, whatever the cause.

use crate::build;
use ::tests::leftovers::{self, runs_dir};
use ::tests::{ProcessId, Running};
use anyhow::{Context, Result};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

/// Name of the hidden subcommand that the guard process runs.
pub const COMMAND: &str = "collect-leftovers";

/// Handle of the guard process, which cleans up if xtask dies. Dropping the handle kills that process.
#[derive(Debug)]
pub struct Guard(#[expect(dead_code, reason = "nothing is left to clean up when it is dropped")] Running);

impl Guard {
    /// Starts the guard process, which cleans up leftover VMs and daemons if xtask is killed.
    pub fn start() -> Result<Self> {
        let mut command = Command::new("/proc/self/exe");
        // Use a separate process group, so that terminal signals such as Ctrl-C do not reach the guard.
        command.arg(COMMAND).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null());
        let child = build::prebuilt(&mut command).spawn().context("start the cleanup process")?;
        Ok(Self(Running(child)))
    }
}

/// Entry point of the guard process: waits for the parent to exit, then removes its leftovers.
pub fn run() {
    // If the parent process still exists, wait for it to exit and then remove its leftovers.
    let parent = nix::unistd::getppid().as_raw();
    if let Some(parent) = ProcessId::of(parent) {
        leftovers::collect_after(std::io::stdin(), parent, &runs_dir());
    }
}
