//! Top-level clap definition of the command line: one noun per kind of object, with its subcommands in that noun's
//! module. All validation that needs no pool happens during parsing.

pub mod conventions;
#[cfg(test)]
mod page;
#[cfg(test)]
mod tests;

use crate::{
    commands::{
        admin::{
            oidc::OidcCommand, pool::PoolCommand, support::SupportCommand, upgrade::UpgradeCommand,
            user::UserCommand, web::WebArguments,
        },
        apply::{ApplyArguments, edit::EditArguments},
        backup::BackupCommand,
        container::{ContainerCommand, registry::RegistryCommand, secret::SecretCommand},
        host::{HostCommand, disk::DiskCommand},
        inventory::InventoryArguments,
        migration::MigrationCommand,
        monitoring::{
            alert::AlertCommand, event::EventCommand, notification::NotificationCommand, task::TaskCommand,
            top::TopArguments,
        },
        network::{self, NetCommand},
        placement::{
            balance::BalanceCommand,
            cluster::ClusterCommand,
            group::{self, GroupCommand},
            ha::HaCommand,
        },
        template::{TemplateCommand, firmware::FirmwareCommand, image::ImageCommand},
        vm::{VmCommand, console::ConsoleCommand, disks::has_size, ssh_keys::SshKeyCommand},
        volume::{self, VolumeCommand, snapshot::SnapshotCommand},
    },
    names::{Kind, NewObject},
    output::Format,
    reference,
};
use clap::{Args, Parser, Subcommand, ValueHint};
use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

/// Strips the carriage return that a script with Windows line endings leaves on the last argument, where it would end
/// up in a file name. An argument that is only a carriage return is kept, so that the broken line continuation is
/// rejected. So is the name of an existing file.
pub fn without_line_end(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words: Vec<OsString> = words.into_iter().collect();
    if let Some(last) = words.last_mut()
        && let Some(rest @ [_, ..]) = last.as_bytes().strip_suffix(b"\r")
        && !Path::new(last).exists()
    {
        *last = OsStr::from_bytes(rest).to_owned();
    }
    words
}

/// Manage a pool of virtual machine hosts.
///
/// Refer to an object by its full name or its ID, and to a snapshot by VOLUME@NAME. Sizes have a unit: G, Gi and GiB are
/// 2^30 bytes, GB is 10^9.
#[derive(Debug, Parser)]
#[command(name = "poolctl", version, propagate_version = true, arg_required_else_help = true)]
#[command(
    after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 3 not found, 4 not possible in the current state, \
5 no quorum, 6 timeout (the task continues), 7 permission denied, 128+N ended by signal N."
)]
#[command(mut_subcommands = conventions::apply)]
pub struct Cli {
    /// Options that apply to every command.
    #[command(flatten)]
    pub global: Global,
    /// The command to run.
    #[command(subcommand)]
    pub noun: Noun,
}

/// Options that apply to every command.
#[derive(Debug, Clone, Args)]
pub struct Global {
    /// Configuration file [env: POOLCTL_CONFIG] [default: ~/.config/poolctl/config.toml]
    // `POOLCTL_CONFIG` is read by `config::path`, not by clap: clap would reject an empty value, and would show the
    // flag as required when the variable is set.
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t, value_name = "FORMAT")]
    pub output: Format,
    /// Maximum time for the whole command, such as 30s; tasks that have started continue
    #[arg(long, global = true, value_name = "DURATION", value_parser = reference::duration_ms)]
    pub timeout: Option<Duration>,
    /// Show times in this machine's time zone instead of UTC
    #[arg(long, global = true)]
    pub local_time: bool,
}

/// Top-level commands, one for each kind of object.
#[derive(Debug, Subcommand)]
pub enum Noun {
    /// Show the pool and its hosts, like `pool status`
    Status,
    /// Show the load of hosts and VMs
    ///
    /// On a terminal, the display is updated until you press q. Otherwise, one sample is printed. A VM's CPU is the share
    /// of all its vCPUs, and its memory is the part that is resident on the host.
    Top(TopArguments),
    /// Show and configure the pool
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Show and silence the pool's alerts
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Manage the channels that receive alerts: webhooks, Slack, Teams, ntfy and mail
    #[command(subcommand)]
    Notification(NotificationCommand),
    /// Control high availability: the restart of VMs after a host failure
    #[command(subcommand)]
    Ha(HaCommand),
    /// Manage hosts and join tokens
    #[command(subcommand)]
    Host(HostCommand),
    /// Manage the host disks that store replicas
    #[command(subcommand)]
    Disk(DiskCommand),
    /// Manage replicated volumes
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Manage snapshots of single volumes; for whole VMs, see `vm snapshot` and `vm snapshots`
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Back up and restore VMs, volumes and single files
    ///
    /// A SOURCE is the name of a VM or volume, which may have been deleted; `vm/NAME` or `volume/NAME` if both exist;
    /// `pool/` for the pool state; or a repository's path. A BACKUP is SOURCE@latest, SOURCE@ID with at least 8 digits,
    /// or SOURCE@2026-12-24 or SOURCE@2026-12-24T02:00 for the newest backup of that day or minute in UTC.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Manage images: CDs, kernels and initrds
    #[command(subcommand)]
    Image(ImageCommand),
    /// Manage the firmware of q35 VMs
    #[command(subcommand)]
    Firmware(FirmwareCommand),
    /// Manage templates, from which VMs are created
    #[command(subcommand)]
    Template(TemplateCommand),
    /// Manage container registries and their passwords
    #[command(subcommand)]
    Registry(RegistryCommand),
    /// Manage virtual machines
    #[command(subcommand)]
    Vm(VmCommand),
    /// Manage containers, which are small VMs that run a Docker image or a root archive
    #[command(subcommand)]
    Container(ContainerCommand),
    /// Manage secrets for containers
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Manage your saved SSH public keys, for new VMs
    #[command(subcommand)]
    SshKey(SshKeyCommand),
    /// Show, plan and cancel live migrations
    #[command(subcommand)]
    Migration(MigrationCommand),
    /// Access the serial consoles and screens of VMs
    #[command(subcommand)]
    Console(ConsoleCommand),
    /// Open the web console in a browser on this machine, without a password
    ///
    /// Prints a single-use URL and serves the console until interrupted.
    Web(WebArguments),
    /// Show, follow and cancel long-running operations
    #[command(subcommand)]
    Task(TaskCommand),
    /// Show events and the audit log
    #[command(subcommand)]
    Event(EventCommand),
    /// Manage affinity, anti-affinity and start-order groups of VMs
    #[command(subcommand)]
    Group(GroupCommand),
    /// Manage clusters of hosts with a common CPU profile
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Manage networks for VMs
    #[command(subcommand, alias = "network")]
    Net(NetCommand),
    /// Manage firewall rule sets for VMs and containers
    #[command(subcommand)]
    Firewall(network::firewall::FirewallCommand),
    /// Rebalance VMs across hosts
    #[command(subcommand)]
    Balance(BalanceCommand),
    /// Make VMs, volumes, networks, groups and backup plans match YAML or JSON files
    ///
    /// The files have the form that `-o yaml` prints. Absent settings stay unchanged, or get their defaults in a new
    /// object. All files are checked before the first change. No VM is rebooted, but a running container restarts if
    /// its container settings change.
    Apply(ApplyArguments),
    /// Change the settings of an object in $VISUAL or $EDITOR
    Edit(EditArguments),
    /// Print the VMs as a dynamic inventory for Ansible, grouped by label
    Inventory(InventoryArguments),
    /// Manage users and access tokens
    #[command(subcommand)]
    User(UserCommand),
    /// Manage single sign-on to the web console with OpenID Connect
    #[command(subcommand)]
    Oidc(OidcCommand),
    /// Show the progress of an upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Collect diagnostics
    #[command(subcommand)]
    Support(SupportCommand),
    /// Show the versions of poolctl and of the hosts
    Version {
        /// Show only the version of poolctl, without connecting to the pool
        #[arg(long)]
        client: bool,
    },
    /// Print a shell completion script, for example for `source <(poolctl completion bash)`
    ///
    /// The script completes commands and the names of the pool's objects.
    Completion {
        /// Shell to complete for
        shell: clap_complete::Shell,
    },
    /// Print the manual page of poolctl or of a command
    Man {
        /// Command, such as `vm create` [default: poolctl itself]
        command: Vec<String>,
        /// Write the manual pages of all commands to this directory instead
        #[arg(long, value_name = "DIR", conflicts_with = "command", value_hint = ValueHint::DirPath)]
        dir: Option<PathBuf>,
    },
}

impl Noun {
    /// Returns the kind and name of the object that the command creates or renames, if any.
    #[must_use]
    pub fn made(&self) -> Option<NewObject> {
        let (kind, name) = match self {
            Self::Vm(VmCommand::Create(arguments)) => (Kind::Vm, &arguments.name),
            Self::Container(ContainerCommand::Run(arguments)) => (Kind::Vm, &arguments.name),
            Self::Secret(SecretCommand::Create { name, .. }) => (Kind::Secret, name),
            Self::Vm(VmCommand::Clone { name, .. }) => (Kind::Vm, name),
            Self::Volume(
                VolumeCommand::Create { name, .. }
                | VolumeCommand::Clone { name, .. }
                | VolumeCommand::Import { name, .. }
                | VolumeCommand::Set(volume::SetArguments { name: Some(name), .. }),
            ) => (Kind::Volume, name),
            Self::Volume(VolumeCommand::Snapshot { volume, name, .. }) => {
                (Kind::Snapshot { volume: volume.clone() }, name)
            }
            Self::Image(ImageCommand::Import { name, .. }) => (Kind::Image, name),
            Self::Template(TemplateCommand::Import { name, .. } | TemplateCommand::Create { name, .. }) => {
                (Kind::Template, name)
            }
            Self::Group(
                GroupCommand::Create { name, .. }
                | GroupCommand::Set(group::SetArguments { name: Some(name), .. }),
            ) => (Kind::Group, name),
            Self::Notification(NotificationCommand::Create { name, .. }) => (Kind::Channel, name),
            Self::Cluster(ClusterCommand::Create { name, .. }) => (Kind::Cluster, name),
            Self::Net(NetCommand::Create(arguments)) => (Kind::Network, &arguments.name),
            Self::Net(NetCommand::Set(network::SetArguments { name: Some(name), .. })) => {
                (Kind::Network, name)
            }
            Self::User(UserCommand::Create { name, .. }) => (Kind::User, name),
            Self::Backup(command) => return command.made(),
            _ => return None,
        };
        Some(NewObject { kind, name: name.clone() })
    }

    /// Returns whether this `poolctl` command creates volumes as a side effect, without listing them in its output.
    #[must_use]
    pub fn creates_volumes(&self) -> bool {
        match self {
            Self::Vm(VmCommand::Create(arguments)) => {
                arguments.from.from.is_some() || has_size(&arguments.disks)
            }
            Self::Vm(VmCommand::Set(arguments)) => has_size(&arguments.add_disks),
            Self::Vm(VmCommand::Snapshot(arguments)) => arguments.memory,
            Self::Vm(VmCommand::Clone { .. } | VmCommand::Import(_) | VmCommand::Suspend { .. })
            | Self::Volume(VolumeCommand::Clone { detach: true, .. })
            | Self::Container(ContainerCommand::Run(_))
            | Self::Backup(BackupCommand::Restore(_))
            | Self::Template(
                TemplateCommand::Import { .. }
                | TemplateCommand::Create { .. }
                | TemplateCommand::Fetch { .. },
            ) => true,
            _ => false,
        }
    }
}
