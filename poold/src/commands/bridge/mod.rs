//! `poold bridge`: creates a persistent bridge that connects VMs to this host's LAN, with automatic rollback so that it
//! can't cut the host off.
//!
//! ```text
//!  create ─▶ plan ─▶ trial: the bridge takes the place of the uplink ─ confirm ─▶ kept: written to the persistent configuration
//!                      └─ 60 s, no address, or a failure ─▶ undone: the uplink as it was
//! ```
//! - [`uplink`]: inspects the interface and finds the program that configures it. `ifupdown`, `networkd` and
//!   `network_manager` each plan the files and commands for that program, without executing anything. `interfaces` and
//!   `ini` parse their files.
//! - [`trial`]: executes the plan in a detached process, which survives the loss of the terminal or connection and
//!   needs no daemon.
//!
//! Invariant: the persistent configuration is not changed until the operator confirms, so a host that loses power
//! during the trial boots with its old configuration.

#![expect(clippy::print_stdout, reason = "a command that talks to a person")]

mod ifupdown;
mod ini;
mod interfaces;
mod network_manager;
mod networkd;
mod trial;
mod uplink;

use super::Failure;
use clap::{Args, Subcommand};
use pool_state::state::network::is_interface_name;
use std::path::PathBuf;
use std::time::Duration;
use trial::{State, Trial};
use uplink::Uplink;

/// How long a new bridge waits for `poold bridge confirm` before it is rolled back.
const TRIAL_SECONDS: u64 = 60;

/// The default MTU of an Ethernet interface.
const MTU_DEFAULT: u32 = 1500;

/// The subcommands of `poold bridge`.
#[derive(Debug, Subcommand)]
pub enum BridgeCommand {
    /// Create a bridge that takes over the address of a network interface, so that VMs can join its LAN.
    ///
    /// The bridge is written into the configuration of ifupdown, systemd-networkd or NetworkManager, whichever manages the interface. It is
    /// undone after 60 seconds, unless you run `poold bridge confirm`.
    Create(CreateArgs),
    /// Keep the bridge that was just created.
    Confirm,
}

/// Arguments of `poold bridge create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the new bridge.
    #[arg(value_name = "BRIDGE", value_parser = interface)]
    bridge: String,
    /// Network interface that connects the bridge to the LAN.
    #[arg(long, value_name = "INTERFACE", value_parser = interface)]
    uplink: String,
    /// Print what would be changed, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Continue even if VMs run on this host. If its network pauses for more than 10 seconds, they restart elsewhere.
    #[arg(long)]
    with_vms: bool,
    /// Seconds to wait for the confirmation.
    #[arg(long, hide = true, default_value_t = TRIAL_SECONDS)]
    seconds: u64,
    /// Run as the detached process that executes the trial.
    #[arg(long, hide = true)]
    detached: bool,
}

fn interface(text: &str) -> Result<String, String> {
    match is_interface_name(text) {
        true => Ok(text.to_owned()),
        false => {
            Err("not a valid network interface name: 1 to 15 characters of a-z A-Z 0-9 . _ -".to_owned())
        }
    }
}

/// A network configuration file to write for the bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
struct File {
    path: PathBuf,
    content: String,
}

/// One step of the plan for setting up a bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    /// Writes a file atomically.
    Write(File),
    /// Backs up a file that is about to be changed.
    Copy { from: PathBuf, to: PathBuf },
    /// Removes a file, if it exists.
    Remove(PathBuf),
    /// Runs an external command, given as the program and its arguments.
    Run(Vec<String>),
}

impl Step {
    fn write(path: impl Into<PathBuf>, content: impl Into<String>) -> Self {
        Self::Write(File { path: path.into(), content: content.into() })
    }

    fn run(words: &[&str]) -> Self {
        Self::Run(words.iter().map(ToString::to_string).collect())
    }

    fn title(&self) -> String {
        match self {
            Self::Write(File { path, .. }) => format!("write {}", path.display()),
            Self::Copy { from, to } => format!("copy {} to {}", from.display(), to.display()),
            Self::Remove(path) => format!("remove {}", path.display()),
            Self::Run(words) => format!("run {}", words.join(" ")),
        }
    }
}

/// Strips the value from a configuration line that may hold a secret, such as 802.1X credentials.
fn without_secret(line: &str) -> &str {
    match line.split_once('=') {
        Some((key, _)) if ["password", "psk", "key"].iter().any(|word| key.contains(word)) => key,
        _ => line,
    }
}

/// The steps that create a bridge on the uplink, undo that change, and make it persist across reboots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Plan {
    /// The network manager that configures the uplink interface.
    manager: &'static str,
    /// Steps that replace the uplink with the bridge until the next boot.
    switch: Vec<Step>,
    /// Steps that undo the switch to the bridge and restore the uplink.
    rollback: Vec<Step>,
    /// Steps that make the bridge persistent.
    persist: Vec<Step>,
    /// Notes about the bridge setup that the operator should review.
    notes: Vec<String>,
}

impl Plan {
    fn describe(&self, bridge: &str, uplink: &str) -> String {
        let mut text = format!("{bridge} takes over from {uplink}, which {} manages.\n", self.manager);
        for (title, steps) in [("Now:", &self.switch), ("When you confirm it:", &self.persist)] {
            text += &format!("{title}\n");
            for step in steps {
                text += &format!("  {}\n", step.title());
                if let Step::Write(File { content, .. }) = step {
                    text.extend(content.lines().map(|line| format!("      {}\n", without_secret(line))));
                }
            }
        }
        text + &self.notes.iter().map(|note| format!("Note: {note}\n")).collect::<String>()
    }
}

/// Runs a `poold bridge` subcommand.
///
/// # Errors
/// Fails with the cause and its remedy.
pub fn run(command: BridgeCommand) -> Result<(), Failure> {
    match command {
        BridgeCommand::Create(args) => create(&args),
        BridgeCommand::Confirm => confirm(),
    }
}

fn create(args: &CreateArgs) -> Result<(), Failure> {
    let CreateArgs { bridge, uplink: name, seconds, .. } = args;
    if !args.dry_run && !nix::unistd::Uid::effective().is_root() {
        let message = "a bridge can only be created by root: run it with sudo".to_owned();
        return Err(Failure { code: 7, message });
    }
    // Lock out other bridge changes before planning, which runs other programs and may take seconds.
    let _lock = args.detached.then(trial::lock).transpose()?;
    let uplink = Uplink::from_sysfs(name).map_err(Failure::blocked)?;
    if uplink.master.as_ref() == Some(bridge) {
        println!("{name} is already a port of {bridge}.");
        return Ok(());
    }
    let plan = uplink.plan(bridge).map_err(Failure::blocked)?;
    if args.detached {
        return trial::execute(&plan, &uplink, bridge, Duration::from_secs(*seconds));
    }
    print!("{}", plan.describe(bridge, name));
    if args.dry_run {
        return Ok(());
    }
    if !args.with_vms && a_vm_runs() {
        return Err(Failure::blocked(
            "VMs run on this host; if its network pauses for more than 10 seconds, they restart elsewhere: migrate them away \
             with `poolctl host drain HOST`, or add --with-vms"
                .to_owned(),
        ));
    }
    let trial = Trial::begin(bridge, name, *seconds)?;
    eprintln!("The connection to this host may pause for a few seconds.");
    match trial.wait(|state| !matches!(state, State::Switching))? {
        State::Trying { addresses } => {
            let addresses =
                if addresses.is_empty() { "is up".to_owned() } else { format!("has {addresses}") };
            println!(
                "{bridge} {addresses}. Confirm it within {seconds} seconds, or the previous configuration of {name} is restored:"
            );
            println!("  poold bridge confirm");
            Ok(())
        }
        State::Kept => Ok(()),
        State::Undone { reason } => Err(Failure::failed(format!("{bridge} was undone: {reason}"))),
        State::Switching => Err(Failure::failed(format!("{bridge} is still being created"))),
    }
}

/// Returns whether any VM process runs on this machine.
fn a_vm_runs() -> bool {
    let is_vm = |process: PathBuf| {
        let read = |name: &str| std::fs::read_to_string(process.join(name)).unwrap_or_default();
        read("comm").trim() == "poold-vm" && read("cmdline").contains("/vms/vm-")
    };
    std::fs::read_dir("/proc").into_iter().flatten().flatten().any(|entry| is_vm(entry.path()))
}

fn confirm() -> Result<(), Failure> {
    let nothing = || Failure::blocked("there is no new bridge: `poold bridge create` makes one".to_owned());
    let trial = Trial::find().ok_or_else(nothing)?;
    match trial.confirm()? {
        State::Kept => {
            println!(
                "The bridge is kept. Connect VMs to it with `poolctl net create lan --bridge {}`.",
                trial.bridge()
            );
            Ok(())
        }
        State::Undone { reason } => Err(Failure::blocked(format!(
            "{} was already rolled back: {reason}; create it again",
            trial.bridge()
        ))),
        State::Switching | State::Trying { .. } => Err(Failure::failed(
            "the bridge is not persistent yet: check again with `poold bridge confirm`".to_owned(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_shown_without_passwords() {
        let profile = Step::write("/run/a.nmconnection", "[802-1x]\nidentity=h1\npassword=geheim\n");
        let plan = Plan { manager: "NetworkManager", switch: vec![profile], ..Plan::default() };
        let text = plan.describe("br0", "eth0");
        assert!(text.contains("identity=h1\n      password\n") && !text.contains("geheim"), "{text}");
    }

    #[test]
    fn names_of_interfaces_are_checked_before_anything_is_written() {
        for good in ["br0", "vmbr0.5", "lan-1", "a"] {
            assert!(interface(good).is_ok(), "{good}");
        }
        for bad in ["", "../etc", "sixteen-letters-", "br 0", "-br0", "br0\n"] {
            assert!(interface(bad).is_err(), "{bad:?}");
        }
    }
}
