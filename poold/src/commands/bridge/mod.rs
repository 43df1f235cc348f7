//! `poold bridge`: a bridge for VMs on the LAN of this host, which lasts, and which can't cut the host off.
//!
//! ```text
//!  create ─▶ plan ─▶ trial: the bridge takes the place of the uplink ─ confirm ─▶ kept: in the files that count at the next boot
//!                      └─ 60 s, no address, or a failure ─▶ undone: the uplink as it was
//! ```
//! - [`uplink`]: what is known of the interface, and which program configures it. `ifupdown`, `networkd` and `network_manager` say in its
//!   own words what is to be written and run; they do nothing themselves. `interfaces` and `ini` read their files.
//! - [`trial`]: carries it out, in a process of its own: it goes on when the terminal or the connection is gone, and needs no daemon.
//!
//! Invariant: until somebody confirms, nothing is changed that a boot reads. So a host that loses power during the trial comes back with
//! the configuration that it had.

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

/// How long a trial waits for its confirmation.
const TRIAL_SECONDS: u64 = 60;

/// The MTU of an Ethernet interface that has no other.
const MTU_DEFAULT: u32 = 1500;

/// What to do about bridges of this host.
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

/// A bridge to be.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name of the new bridge.
    #[arg(value_name = "BRIDGE", value_parser = interface)]
    bridge: String,
    /// Network interface that connects it to the LAN.
    #[arg(long, value_name = "INTERFACE", value_parser = interface)]
    uplink: String,
    /// Print what would be changed, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Go on although VMs run on this host: if its network pauses for more than 10 seconds, they start again elsewhere.
    #[arg(long)]
    with_vms: bool,
    /// Time for the confirmation.
    #[arg(long, hide = true, default_value_t = TRIAL_SECONDS)]
    seconds: u64,
    /// This is the process that carries it out.
    #[arg(long, hide = true)]
    detached: bool,
}

fn interface(text: &str) -> Result<String, String> {
    match is_interface_name(text) {
        true => Ok(text.to_owned()),
        false => {
            Err("no valid name of a network interface: 1 to 15 characters of a-z A-Z 0-9 . _ -".to_owned())
        }
    }
}

/// A file to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
struct File {
    path: PathBuf,
    content: String,
}

/// One thing that is done.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    /// Writes a file, whole or not at all.
    Write(File),
    /// Keeps a copy of a file that is about to be changed.
    Copy { from: PathBuf, to: PathBuf },
    /// Removes a file, if it is there.
    Remove(PathBuf),
    /// Runs a program.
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

/// A line of a configuration as it may be shown: keys for the LAN are in the same files.
fn without_secret(line: &str) -> &str {
    match line.split_once('=') {
        Some((key, _)) if ["password", "psk", "key"].iter().any(|word| key.contains(word)) => key,
        _ => line,
    }
}

/// What is done for a bridge.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Plan {
    /// The program that manages the uplink.
    manager: &'static str,
    /// Puts the bridge in the place of the uplink until the next boot.
    switch: Vec<Step>,
    /// Puts the uplink back.
    back: Vec<Step>,
    /// Makes the bridge last.
    keep: Vec<Step>,
    /// What an operator should look at.
    notes: Vec<String>,
}

impl Plan {
    fn describe(&self, bridge: &str, uplink: &str) -> String {
        let mut text = format!("{bridge} takes over from {uplink}, which {} manages.\n", self.manager);
        for (title, steps) in [("Now:", &self.switch), ("When you confirm it:", &self.keep)] {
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

/// Runs a command.
///
/// # Errors
/// What stands in the way, with its remedy.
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
    // Before the plan, which asks other programs and may take seconds.
    let _lock = args.detached.then(trial::lock).transpose()?;
    let uplink = Uplink::look(name).map_err(Failure::blocked)?;
    if uplink.master.as_ref() == Some(bridge) {
        println!("{name} is on {bridge} already.");
        return Ok(());
    }
    let plan = uplink.plan(bridge).map_err(Failure::blocked)?;
    if args.detached {
        return trial::carry_out(&plan, &uplink, bridge, Duration::from_secs(*seconds));
    }
    print!("{}", plan.describe(bridge, name));
    if args.dry_run {
        return Ok(());
    }
    if !args.with_vms && a_vm_runs() {
        return Err(Failure::blocked(
            "VMs run on this host; if its network pauses for more than 10 seconds, they start again elsewhere: \
             move them away with `poolctl host drain HOST`, or add --with-vms"
                .to_owned(),
        ));
    }
    let trial = Trial::begin(bridge, name, *seconds)?;
    eprintln!("The connection to this host may pause for some seconds.");
    match trial.wait(|state| !matches!(state, State::Switching))? {
        State::Trying { addresses } => {
            let addresses =
                if addresses.is_empty() { "is up".to_owned() } else { format!("has {addresses}") };
            println!(
                "{bridge} {addresses}. Keep it within {seconds} seconds, or {name} gets back what it had:"
            );
            println!("  poold bridge confirm");
            Ok(())
        }
        State::Kept => Ok(()),
        State::Undone { reason } => Err(Failure::failed(format!("{bridge} was undone: {reason}"))),
        State::Switching => Err(Failure::failed(format!("{bridge} is still being created"))),
    }
}

/// Whether the process of a VM runs on this machine.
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
        State::Undone { reason } => {
            Err(Failure::blocked(format!("{} was undone before: {reason}; create it again", trial.bridge())))
        }
        State::Switching | State::Trying { .. } => Err(Failure::failed(
            "the bridge is not kept yet: look again with `poold bridge confirm`".to_owned(),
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
