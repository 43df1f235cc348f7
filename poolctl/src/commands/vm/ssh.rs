//! The `poolctl vm ssh` command: runs the local OpenSSH client with a VM's address and login user.
//!
//! A guest can claim any address. Only a parsed unicast address reaches the command line of `ssh`, and the host key is
//! looked up by the VM's identity, so another machine that the user trusts can't pass for the VM.

use super::cloud_init::seed_of;
use crate::{
    client::call,
    failure::{Exit, Failure},
    reference,
    session::Session,
};
use clap::{Args, ValueHint};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use proto::{
    VmId,
    v1::{Vm, VmRef, vm_service_client::VmServiceClient},
};
use std::{ffi::OsString, io, net::IpAddr, os::unix::process::ExitStatusExt as _};
use tokio::process::{Child, Command};

/// Arguments of `poolctl vm ssh`.
#[derive(Debug, Args)]
pub struct SshArguments {
    /// Full name or ID of the VM, after an optional user [default: the user that the VM was created with]
    #[arg(value_name = "[USER@]VM", value_parser = reference::name)]
    target: String,
    /// Private key to log in with
    #[arg(short, long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    identity: Option<OsString>,
    /// Connect through this SSH server, such as the VM's host for a NAT network
    #[arg(short = 'J', long, value_name = "SERVER")]
    jump: Option<OsString>,
    /// Allocate a terminal for the command
    #[arg(short, long)]
    tty: bool,
    /// Option of ssh_config, such as Port=2222; may be repeated
    #[arg(long = "ssh-option", value_name = "OPTION")]
    options: Vec<OsString>,
    /// Command for the guest's shell [default: an interactive login]
    #[arg(last = true)]
    command: Vec<OsString>,
}

/// Runs `ssh`, and exits with its exit code.
///
/// # Errors
/// Fails if the VM does not run or has no address, or if `ssh` can't be started.
pub async fn run(arguments: SshArguments, session: &mut Session) -> Result<(), Failure> {
    let (user, name) = arguments.target.rsplit_once('@').unwrap_or(("", &arguments.target));
    let vm = call!(session.client, VmServiceClient, show, VmRef { r#ref: name.to_owned() }).await?;
    if name != vm.name && name != VmId(vm.id).to_string() {
        return Err(Failure::new(
            Exit::NotFound,
            "VM_NOT_FOUND",
            format!("vm {name}"),
            format!("there is no vm `{name}`"),
        )
        .with_remedy(format!("did you mean `{}`? Use the full name", vm.name)));
    }
    let mut ssh = Command::new("ssh");
    let user = if user.is_empty() { seed_of(&vm).map_or("", |seed| &seed.user) } else { user };
    let user = (!user.is_empty()).then(|| user.into());
    // The first value of an option wins, so the user's options precede the alias.
    let alias = format!("HostKeyAlias=poold-{}-{}", VmId(vm.id), vm.created_ms).into();
    let options = arguments.options.into_iter().chain([alias]).map(|option| ("-o", Some(option)));
    for (flag, value) in options.chain([("-l", user), ("-i", arguments.identity), ("-J", arguments.jump)]) {
        if let Some(value) = value {
            ssh.arg(flag).arg(value);
        }
    }
    ssh.args(arguments.tty.then_some("-t")).arg("--").arg(address(&vm)?.to_string()).args(arguments.command);
    session.client.finish().await;
    let local = |error| Failure::local("ssh", error).with_remedy("install the OpenSSH client");
    let status = Process::spawn(&mut ssh).map_err(local)?.0.wait().await.map_err(local)?;
    std::process::exit(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default()))
}

/// Chooses the address to connect to, preferring those that the pool has assigned.
fn address(vm: &Vm) -> Result<IpAddr, Failure> {
    let name = &vm.name;
    let blocked = |reason, cause: &str| Failure::new(Exit::Blocked, reason, format!("vm {name}"), cause);
    if !matches!(vm.state.as_str(), "running" | "migrating") {
        let verb = match vm.state.as_str() {
            "paused" | "suspended" => "resume",
            "stopped" => "start",
            _ => "explain",
        };
        return Err(blocked("VM_NOT_RUNNING", &format!("it is {}", vm.state))
            .with_remedy(format!("poolctl vm {verb} {name}")));
    }
    let known = vm.nics.iter().map(|nic| &nic.ip).chain(vm.nics.iter().flat_map(|nic| &nic.guest_addresses));
    let mut addresses =
        known.filter_map(|text| text.parse().ok()).map(|address: IpAddr| address.to_canonical());
    addresses.find(is_remote_unicast).ok_or_else(|| {
        blocked("NO_ADDRESS", "it has no known IP address")
            .with_remedy(format!("log in with `poolctl vm console {name}`"))
    })
}

fn is_remote_unicast(address: &IpAddr) -> bool {
    let is_link_only = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_link_only || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

/// A running `ssh`, which ends when `poolctl` is interrupted or times out.
struct Process(Child);

impl Process {
    fn spawn(command: &mut Command) -> io::Result<Self> {
        crate::interrupt::spawn_unmasked(|| command.spawn()).map(Self)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Unlike SIGKILL, this lets `ssh` restore the terminal.
        if let Some(id) = self.0.id() {
            let _ = kill(Pid::from_raw(id.cast_signed()), Signal::SIGTERM);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::v1::Nic;

    #[test]
    fn a_guest_supplies_only_a_remote_address_and_only_if_the_pool_has_none() {
        let chosen = |claimed: &str, assigned: &str| {
            let first = Nic { guest_addresses: vec![claimed.into()], ..Nic::default() };
            let nics = vec![first, Nic { ip: assigned.into(), ..Nic::default() }];
            address(&Vm { state: "running".into(), nics, ..Vm::default() }).map(|it| it.to_string())
        };
        assert_eq!(chosen("2001:db8::7", "").unwrap(), "2001:db8::7");
        assert_eq!(chosen("192.0.2.7", "10.7.0.2").unwrap(), "10.7.0.2");
        for claimed in
            ["-v", "db.example", "127.0.0.1", "::ffff:127.0.0.1", "0.0.0.0", "fe80::1", "224.0.0.1"]
        {
            assert_eq!(chosen(claimed, "").unwrap_err().reason, "NO_ADDRESS", "{claimed}");
        }
    }
}
