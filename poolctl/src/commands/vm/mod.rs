//! The `poolctl vm` commands. Live migration is in [`crate::migration`].

pub(crate) mod cloud_init;
pub(crate) mod console;
pub(crate) mod container;
pub(crate) mod create;
pub(crate) mod delete;
pub(crate) mod disks;
mod explain;
mod export;
pub(crate) mod from;
mod import;
pub(crate) mod list;
mod login;
pub(crate) mod nics;
pub(crate) mod pc;
pub mod power;
mod set;
pub(crate) mod settings;
mod snapshots;
mod ssh;
pub(crate) mod ssh_keys;
mod stats;
mod suspend;

use crate::commands::owners::show_owned;
use crate::{
    batch,
    cells::{bytes, printable, timestamp, words},
    client::{call, new_meta},
    commands::{
        labels::{self, LabelArguments, Labeled, VmSelection},
        migration::{self, MigrateArguments},
    },
    failure::Failure,
    output::{Object, warning},
    reference,
    session::Session,
    wait,
};
use clap::Subcommand;
use cloud_init::SeedArguments;
use create::CreateArguments;
use delete::DeleteArguments;
use export::ExportArguments;
use import::ImportArguments;
use login::{PasswordArguments, SshKeyArguments};
use power::{StartOrder, Wait};
use proto::{
    TaskId, VmId,
    v1::{self, CloneVmRequest, Task, VmRef, vm_service_client::VmServiceClient},
};
use set::SetArguments;
use snapshots::SnapshotArguments;
use std::time::Duration;

/// `poolctl vm …`
#[derive(Debug, Subcommand)]
pub enum VmCommand {
    /// Create a VM, from a template, from volumes or for an installation from a CD
    ///
    /// With --from, the VM gets its own copy of the template's disks and starts immediately, and the command prints how
    /// to log in. Otherwise, start the VM with `vm start`.
    Create(Box<CreateArguments>),
    /// Start a VM and wait until it is running
    Start {
        #[command(flatten)]
        vms: VmSelection,
        /// Host to start the VM on [default: chosen by the pool]
        #[arg(long, value_parser = reference::name)]
        host: Option<String>,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
        /// Then open the VM's screen, for which its boot waits, or the serial console of a VM without a screen
        #[arg(long, conflicts_with = "detach")]
        console: bool,
    },
    /// Shut down a VM and wait until it is off
    ///
    /// The command presses the virtual power button. The guest then has its shutdown timeout: 75 seconds, or the value
    /// of `vm set --stop-timeout`. A longer `--timeout` extends this to almost that duration. After the timeout, the VM
    /// is powered off and the command prints a warning.
    #[command(visible_alias = "shutdown")]
    Stop {
        #[command(flatten)]
        vms: VmSelection,
        /// Power off immediately, without shutting down the guest
        #[arg(long)]
        force: bool,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Shut down a VM and start it again on the same host
    #[command(visible_alias = "restart")]
    Reboot {
        #[command(flatten)]
        vms: VmSelection,
        /// Power off immediately, without shutting down the guest
        #[arg(long)]
        force: bool,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Pause a running VM
    Pause {
        #[command(flatten)]
        vms: VmSelection,
    },
    /// Resume a paused or suspended VM
    Resume {
        #[command(flatten)]
        vms: VmSelection,
        /// Host to resume a suspended VM on [default: chosen by the pool]
        #[arg(long, value_name = "HOST", value_parser = reference::name)]
        to: Option<String>,
        /// Boot a suspended VM instead of resuming it; its saved memory is lost
        #[arg(long)]
        discard_memory: bool,
        /// For a suspended VM, print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Save the memory of a running VM to a replicated volume and free its host
    ///
    /// The guest keeps running while its memory is written. `vm resume` continues the VM from that point, on any host
    /// with the same kind of CPU.
    Suspend {
        #[command(flatten)]
        vms: VmSelection,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Live-migrate a running VM to another host
    #[command(visible_alias = "move")]
    Migrate(MigrateArguments),
    /// List VMs
    List(list::Filter),
    /// Show VMs
    Show {
        /// Name or ID of each VM
        #[arg(required = true, value_name = "VM", value_parser = reference::name)]
        vms: Vec<String>,
    },
    /// Show which host a VM runs on
    Where {
        /// Name or ID of each VM
        #[arg(required = true, value_name = "VM", value_parser = reference::name)]
        vms: Vec<String>,
    },
    /// Explain why a VM runs on its host, or why it does not run
    Explain {
        /// Name or ID of each VM
        #[arg(required = true, value_name = "VM", value_parser = reference::name)]
        vms: Vec<String>,
    },
    /// Show CPU, memory, disk and migration statistics of a VM
    Stats {
        /// Name or ID of the VM
        #[arg(value_parser = reference::name)]
        vm: String,
        /// Interval over which to measure rates, such as 5s
        #[arg(long, value_parser = reference::duration_ms, value_name = "DURATION", default_value = "1s")]
        interval: Duration,
        /// Show the history of this period instead, such as 2h; the pool keeps metrics for a week
        #[arg(long, value_parser = reference::duration_s, value_name = "DURATION", conflicts_with = "interval")]
        since: Option<Duration>,
    },
    /// Change settings of a VM
    ///
    /// Name, priority, CDs and `--ha none` take effect immediately. Virtio disks, NICs and memory are hot-plugged if
    /// the VM has a PCI bus. Other settings take effect at the next boot; `vm show` lists them.
    Set(Box<SetArguments>),
    /// Set or remove labels of a VM
    Label {
        /// Name or ID of the VM
        #[arg(value_parser = reference::name)]
        vm: String,
        #[command(flatten)]
        changes: LabelArguments,
    },
    /// Take a snapshot of all disks of a VM at one instant; the VM may keep running
    ///
    /// If the guest runs qemu-guest-agent, its file systems are frozen briefly, which makes the snapshot file-system
    /// consistent.
    Snapshot(SnapshotArguments),
    /// List snapshots of whole VMs; `snapshot list` lists those of single volumes
    Snapshots {
        /// Name or ID of the VM [default: all VMs]
        #[arg(value_parser = reference::name)]
        vm: Option<String>,
    },
    /// Revert all disks of a stopped VM to a snapshot
    ///
    /// The current state is kept as another snapshot for a week, or until a disk has more than 100 snapshots.
    Revert {
        /// Snapshot, as VM@NAME
        #[arg(value_name = "VM@SNAPSHOT", value_parser = reference::name)]
        snapshot: String,
        /// Revert only the disks that are both in the snapshot and attached now; leave the others unchanged
        #[arg(long)]
        disks: bool,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Delete a snapshot of a VM; its clones are not affected
    DeleteSnapshot {
        /// Snapshot, as VM@NAME
        #[arg(required = true, value_name = "VM@SNAPSHOT", value_parser = reference::name)]
        snapshots: Vec<String>,
    },
    /// Open the screen of a VM, or its serial console if it has no screen
    Console {
        /// Name or ID of the VM
        #[arg(value_parser = reference::name)]
        vm: String,
    },
    /// Log in to a VM or run a command in it, with this machine's `ssh`
    ///
    /// The VM's address must be reachable from here. Once `ssh` has started, its exit code is the command's.
    #[command(visible_alias = "exec")]
    Ssh(ssh::SshArguments),
    /// Set the password of a user in a running guest
    ///
    /// The guest must run qemu-guest-agent. The password is read from the terminal or from standard input.
    Password(PasswordArguments),
    /// Authorize an SSH key in a running guest
    ///
    /// The guest must run qemu-guest-agent.
    SshKey(SshKeyArguments),
    /// Import VMs from Proxmox, VMware, libvirt or an appliance
    ///
    /// With --warm, the disks are copied while the source runs. Repeat that at will, try the copy with --test, and finish
    /// with --cutover. The disks of the source are never changed.
    Import(ImportArguments),
    /// Export a VM with its disks as an appliance (.ova) for other hypervisors
    Export(ExportArguments),
    /// Clone a VM and its disks, from their current state or from a snapshot
    ///
    /// The disks share unchanged blocks with the originals unless `--full` is given. A running VM with several disks needs a snapshot first.
    Clone {
        /// VM, or snapshot as VM@NAME
        #[arg(value_parser = reference::name)]
        vm: String,
        /// Name of the new VM
        #[arg(value_parser = reference::name)]
        name: String,
        /// Copy the disks instead of sharing unchanged blocks
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        seed: SeedArguments,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Delete a stopped VM; its disks are kept unless --disks is given
    ///
    /// The TPM of a q35 VM is deleted with it, so a kept disk with BitLocker then needs its recovery key.
    Delete(DeleteArguments),
}

/// Runs a `poolctl vm` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request or an awaited task fails.
pub async fn run(command: VmCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        VmCommand::Create(arguments) => create::run(*arguments, session).await,
        VmCommand::Set(arguments) => set::run(*arguments, session).await,
        VmCommand::Start { vms, host, console: true, .. } => {
            power::start_attached(vms.names(session).await?, host, session).await
        }
        VmCommand::Start { vms, host, detach, .. } => {
            power::start(vms.names(session).await?, host, (StartOrder::Ignore, Wait::unless(detach)), session)
                .await
        }
        VmCommand::Stop { vms, force, detach } => {
            power::stop(vms.names(session).await?, force, (StartOrder::Ignore, Wait::unless(detach)), session)
                .await
        }
        VmCommand::Reboot { vms, force, detach } => {
            power::reboot(vms.names(session).await?, force, Wait::unless(detach), session).await
        }
        VmCommand::Pause { vms } => power::pause(vms.names(session).await?, session).await,
        VmCommand::Resume { vms, to, discard_memory, detach } => {
            let how = suspend::ResumeOptions { to, discard_memory, wait: Wait::unless(detach) };
            suspend::resume(vms.names(session).await?, how, session).await
        }
        VmCommand::Suspend { vms, detach } => {
            suspend::suspend(vms.names(session).await?, Wait::unless(detach), session).await
        }
        VmCommand::Migrate(arguments) => migration::migrate(arguments, session).await,
        VmCommand::Snapshot(arguments) => snapshots::run(arguments, session).await,
        VmCommand::Snapshots { vm } => snapshots::list(session, vm).await,
        VmCommand::Revert { snapshot, disks, detach } => {
            snapshots::revert(session, snapshot, disks, Wait::unless(detach)).await
        }
        VmCommand::DeleteSnapshot { snapshots } => snapshots::delete(session, snapshots).await,
        VmCommand::Import(arguments) => import::run(arguments, session).await,
        VmCommand::Export(arguments) => export::run(arguments, session).await,
        VmCommand::Console { vm } => console::attach(vm, session).await,
        VmCommand::Ssh(arguments) => ssh::run(arguments, session).await,
        VmCommand::Password(arguments) => login::password(arguments, session).await,
        VmCommand::SshKey(arguments) => login::ssh_key(arguments, session).await,
        VmCommand::List(filter) => list::run(filter, session).await,
        VmCommand::Label { vm, changes } => labels::label(Labeled::Vm, vm, changes, session).await,
        VmCommand::Show { vms } => {
            let show = async |session: &mut Session, vm: String| {
                let vm = call!(session.client, VmServiceClient, show, VmRef { r#ref: vm }).await?;
                show_owned(session, "vm", &vm).await
            };
            batch::each(session, vms, show).await
        }
        VmCommand::Explain { vms } => {
            let explain = async |session: &mut Session, vm: String| {
                let answer = call!(session.client, VmServiceClient, explain, VmRef { r#ref: vm }).await?;
                session.output.explain(&answer, &explain::text(&answer))
            };
            batch::each(session, vms, explain).await
        }
        VmCommand::Stats { vm, since: Some(since), .. } => stats::history(&vm, since, session).await,
        VmCommand::Stats { vm, interval, since: None } => stats::run(&vm, interval, session).await,
        VmCommand::Where { vms } => {
            let find = async |session: &mut Session, vm: String| {
                let vm = call!(session.client, VmServiceClient, r#where, VmRef { r#ref: vm }).await?;
                tell(session, vm)
            };
            batch::each(session, vms, find).await
        }
        VmCommand::Clone { vm, name, full, seed, detach } => {
            let seed = seed.read()?;
            let of_vm = vm.split('@').next().unwrap_or_default().to_owned();
            let origin = call!(session.client, VmServiceClient, show, VmRef { r#ref: of_vm }).await?;
            let warnings = cloud_init::clone_warnings(&origin, &name, &seed.clone().unwrap_or_default());
            let request = CloneVmRequest { meta: new_meta(), vm: vm.clone(), name: name.clone(), full, seed };
            let task = call!(session.client, VmServiceClient, clone_vm, request).await?;
            // Print the cloud-init warnings only now that the pool has accepted the clone request.
            for text in warnings {
                warning(&text);
            }
            end_of_task(session, task, &name, &format!("cloning {vm}"), detach).await
        }
        VmCommand::Delete(arguments) => delete::run(arguments, session).await,
    }
}

/// Formats a VM's state and host, such as `running on h2`, or only the state if it has no host.
pub fn state_and_host(vm: &v1::Vm) -> String {
    match vm.host.as_str() {
        "" => vm.state.clone(),
        host => format!("{} on {host}", vm.state),
    }
}

fn tell(session: &mut Session, vm: v1::Vm) -> Result<(), Failure> {
    let sentence = format!("{} is {}", vm.name, state_and_host(&vm));
    session.output.changed(&vm, &sentence)
}

/// Waits for a task and prints the VM. With `detach`, only prints the task.
async fn end_of_task(
    session: &mut Session,
    task: Task,
    vm: &str,
    what: &str,
    detach: bool,
) -> Result<(), Failure> {
    let id = TaskId(task.id);
    if detach {
        return session.output.changed(&task, &task.name());
    }
    wait::task(&session.client, id, &format!("vm {vm}"), what).await?;
    let vm = call!(session.client, VmServiceClient, show, VmRef { r#ref: vm.to_owned() }).await?;
    if vm.power_was_cut {
        let name = &vm.name;
        warning(&format!(
            "warning: the power of {name} was cut, since its guest did not shut down in time; to give it longer, run `poolctl vm set \
             {name} --stop-timeout 10m`"
        ));
    }
    tell(session, vm)
}

impl Object for v1::Vm {
    const KIND: &'static str = "Vm";
    const COLUMNS: &'static [&'static str] =
        &["NAME", "STATE", "HOST", "ADDRESS", "VCPUS", "MEMORY", "PROBLEM"];
    const WIDE: &'static [&'static str] = &[
        "ID",
        "EPOCH",
        "HA",
        "PRIORITY",
        "DISKS",
        "KERNEL",
        "INITRD",
        "CMDLINE",
        "HOME",
        "NICS",
        "CPU",
        "CLUSTER",
        "HUGE PAGES",
        "SEED",
        "BOOT",
        "GUEST",
        "CREATED",
        "MACHINE",
        "CDROMS",
        "AT NEXT BOOT",
        "LAST BACKUP",
        "LABELS",
        "PROTECTED",
        "DESCRIPTION",
    ];
    const WHEN_SET: &'static [&'static str] = &["LABELS"];
    const TECHNICAL: &'static [&'static str] = &["EPOCH", "HOME", "SEED"];
    const LONG: &'static [&'static str] = &["CMDLINE", "NICS", "BOOT", "GUEST", "MACHINE", "DESCRIPTION"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let row = vec![
            self.name.clone(),
            self.state.clone(),
            self.host.clone(),
            self.nics.iter().find_map(address).unwrap_or_default().to_owned(),
            self.vcpus.to_string(),
            bytes(self.memory_bytes),
            container::problem(self),
            VmId(self.id).to_string(),
            self.epoch.to_string(),
            self.ha.clone(),
            self.ha_priority.to_string(),
            words(&self.disks),
            self.kernel.clone(),
            self.initrd.clone(),
            self.cmdline.clone(),
            self.home.clone(),
            words(&self.nics.iter().map(nic).collect::<Vec<_>>()),
            self.cpu_profile.clone(),
            self.cluster.clone(),
            if self.huge_pages { "yes" } else { "no" }.to_owned(),
            self.seed.clone(),
            self.boot_notes.join("; "),
            self.guest.as_ref().map(guest).unwrap_or_default(),
            timestamp(self.created_ms),
            pc::describe(self),
            self.pc.as_ref().map(pc::cdroms).unwrap_or_default(),
            set::pending(self),
            self.backup.as_ref().map(last_backup).unwrap_or_default(),
        ];
        labels::with_cells(row, (&self.labels, self.protected, &self.description))
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        [container::rows(self), nics::rows(self), import::rows(self)].concat()
    }
}

/// Formats the time and target of a VM's newest backup, and the problem of its backups if there is one.
fn last_backup(v1::VmBackup { last_ms, target, problem }: &v1::VmBackup) -> String {
    let last = if *last_ms == 0 { "none".to_owned() } else { format!("{} on {target}", timestamp(*last_ms)) };
    if problem.is_empty() { last } else { format!("{last} ({})", printable(problem)) }
}

/// Warns about each requested MAC address that the VM did not get.
fn warn_of_macs(vm: &v1::Vm, wanted: &[String]) {
    // Compare with the NICs in the VM's spec if there is one, since a NIC added to a running VM appears there before it
    // is hot-plugged.
    let nics = vm.spec.as_ref().map_or(&vm.nics, |spec| &spec.nics);
    let is_kept = |mac: &String| nics.iter().any(|nic| nic.mac.eq_ignore_ascii_case(mac));
    for mac in wanted.iter().filter(|mac| !mac.is_empty() && !is_kept(mac)) {
        warning(&format!("vm {} gets a new MAC address, since the pool can't assign it {mac}", vm.name));
    }
}

/// Returns a NIC's IP address: the one assigned by the pool, or else the first that the guest has reported.
pub fn address(nic: &v1::Nic) -> Option<&str> {
    if nic.ip.is_empty() { nic.guest_addresses.first().map(String::as_str) } else { Some(&nic.ip) }
}

/// Formats the information reported by the guest, such as `Debian GNU/Linux 12, host name web, agent connected`.
fn guest(guest: &v1::VmGuest) -> String {
    let host_name = Some(&guest.host_name).filter(|name| !name.is_empty());
    let parts = [
        Some(guest.system.clone()).filter(|system| !system.is_empty()),
        host_name.map(|name| format!("host name {name}")),
        Some(format!("agent {}", guest.agent)),
        (!guest.clock_problem.is_empty()).then(|| format!("clock behind: {}", guest.clock_problem)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Formats a NIC as `lan 10.7.0.2 0a:…`, omitting the IP address if none is known.
fn nic(nic: &v1::Nic) -> String {
    let addresses = std::iter::once(&nic.ip).chain(&nic.guest_addresses);
    let parts = std::iter::once(&nic.network).chain(addresses).chain(std::iter::once(&nic.mac));
    parts.filter(|part| !part.is_empty()).cloned().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_the_guest_has_named_stands_in_for_the_pools() {
        let named = |ip: &str| v1::Nic {
            options: None,
            filter: None,
            network: "lan".into(),
            mac: "0a:01".into(),
            ip: ip.into(),
            guest_addresses: vec!["192.168.7.20".into(), "2001:db8::7".into()],
        };
        assert_eq!(nic(&named("")), "lan 192.168.7.20 2001:db8::7 0a:01");
        assert_eq!(
            (address(&named("")), address(&named("10.0.0.1"))),
            (Some("192.168.7.20"), Some("10.0.0.1"))
        );
        assert_eq!(address(&v1::Nic::default()), None);
    }
}
