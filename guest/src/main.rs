//! The agent, which is process 1 of a container's VM. `docs/internals/containers.md` gives the reasons for its design.
//!
//! - [`machine`]: the VM's modules, disks, devices and network.
//! - [`supervisor`]: starts, checks, restarts and stops the container's process.
//! - [`inside`]: the code that child processes run in the container's namespaces.
//! - [`streams`]: the port, the log and `exec` sessions.
//! - [`calls`] and [`qemu_agent`]: the requests of the host, and the commands of QEMU's guest agent.
//! - [`agent`]: the event loop.
//!
//! The agent has one thread, so it can fork. Its working directory holds `root`, `volumes`, `tools` and `dev`.

mod agent;
mod calls;
mod child;
mod folder;
mod health;
mod inside;
mod machine;
mod qemu_agent;
mod standby;
mod streams;
mod supervisor;
mod sys;
mod volume;
mod wait;

use agent::Agent;
use anyhow::{Result, ensure};
use machine::Machine;
use nix::sys::reboot::{RebootMode, reboot};

fn main() -> Result<()> {
    ensure!(std::process::id() == 1, "poold-guest runs only as process 1 of a container's VM");
    sys::retain_buffers();
    let machine = match std::env::args_os().nth(1) {
        Some(flag) if flag == "--prepared" => Machine::prepared(),
        _ => Machine::boot(),
    };
    let mode =
        machine.and_then(|(machine, settings, port)| Agent::new(machine, &settings, port).map(Agent::run));
    match reboot(mode.unwrap_or_else(|error| {
        sys::warn(&error);
        RebootMode::RB_POWER_OFF
    }))? {}
}
