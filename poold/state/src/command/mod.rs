//! The commands that change the pool state. Each command is one Raft log entry.
//!
//! Commands carry IDs, not names; the proposer resolves references first. Reports (`VmRunning`, `VmStopped`, migration
//! steps) name the epoch or migration that they refer to, so that a stale report is rejected.
//!
//! Each command family has its own file. The names of families, commands and fields are stored in the log, so once
//! released they never change; only new ones are added. A new field has a default value and is omitted when it has that
//! value (see [`entry`](crate::entry)).

mod alerts;
mod backups;
mod clusters;
mod containers;
mod disks;
mod firewall;
mod govern;
mod groups;
mod hosts;
mod images;
mod inventory;
mod metadata;
mod migrations;
mod networks;
mod notifications;
mod pool;
mod private_networks;
mod templates;
mod unclaimed;
mod users;
mod vm_options;
mod vms;
mod volumes;

pub use alerts::AlertCommand;
pub use backups::{
    BackupCommand, FoundRepository, NewTarget, PlanSettings, RestoreDetails, RestoredVm, SavedTemplate,
};
pub use clusters::ClusterCommand;
pub use containers::{ContainerCommand, UpdateContainer};
pub use disks::{DiskCommand, DiskServes};
pub use firewall::{FirewallCommand, RuleSetChange};
pub use govern::{Govern, NewCa, PoolChange};
pub use groups::{ChangeGroup, CreateGroup, GroupCommand, SetGroup};
pub use hosts::{HostCommand, HostFacts, JoinHost, RemoveMode, UpdateHost};
pub use images::ImageCommand;
pub use inventory::{ReportInventory, ReportedReplica};
pub use metadata::{Creation, MetadataChange, MetadataCommand};
pub use migrations::{LastSequence, MigrationCommand};
pub use networks::{CreateNetwork, NetworkCommand, NewGateway, NewRange, NewSubnet, SetNetwork};
pub use notifications::NotificationCommand;
pub use pool::{InitPool, PoolCommand};
pub use private_networks::{AutomaticSubnet, NewExit, NewPrefix, PrivateChange, PrivateCommand};
pub use templates::{TemplateCommand, UpdateStep, Updates};
pub use unclaimed::{ChosenCopy, ChosenSnapshot, RecoverVolume, RestoreVolume, UnclaimedCommand};
pub use users::{OidcLogin, Secret, UserCommand};
pub use vms::{
    CloneSource, CreateVm, ImportedDisk, MemoryStep, RestartCause, SetVm, StopReason, TakenDisk, VmCommand,
    VmMemoryMoved, VmSnapshotTaken,
};
pub use volumes::{
    IsrChange, MoveTarget, RecordDamage, ScrubEnd, ServiceEnd, SetVolume, TransferEnd, VolumeCommand,
    VolumeStart,
};

use serde::{Deserialize, Serialize};

/// Defines `Command` from the command families, with a `From` conversion for each family.
macro_rules! families {
    ($($(#[$doc:meta])* $family:ident($command:ident),)*) => {
        /// A change to the pool state, as stored in a Raft log entry.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        pub enum Command {
            $($(#[$doc])* $family($command),)*
        }

        $(impl From<$command> for Command {
            fn from(command: $command) -> Self {
                Self::$family(command)
            }
        })*
    };
}

families! {
    /// Commands for the pool as a whole, its join tokens and its tasks.
    Pool(PoolCommand),
    /// Commands for hosts.
    Host(HostCommand),
    /// Commands for boot images.
    Image(ImageCommand),
    /// Commands for volumes.
    Volume(VolumeCommand),
    /// Commands for VMs.
    Vm(VmCommand),
    /// Commands for live migrations.
    Migration(MigrationCommand),
    /// Commands for VM groups.
    Group(GroupCommand),
    /// Commands for networks.
    Network(NetworkCommand),
    /// Commands for users.
    User(UserCommand),
    /// Commands for pool administration: settings, feature level, CA and access tokens.
    Govern(Govern),
    /// Commands for clusters.
    Cluster(ClusterCommand),
    /// Commands for host disks.
    Disk(DiskCommand),
    /// Commands for lost-found data.
    Unclaimed(UnclaimedCommand),
    /// Commands for templates.
    Template(TemplateCommand),
    /// Commands for alerts.
    Alert(AlertCommand),
    /// Commands for backups.
    Backup(BackupCommand),
    /// Labels, descriptions and protection.
    Metadata(MetadataCommand),
    /// Commands for containers and secrets.
    Container(ContainerCommand),
    /// Commands for notification channels and silences.
    Notification(NotificationCommand),
}

impl Command {
    /// Gives metadata to the object that this command creates. Empty metadata leaves the command as older hosts know it.
    #[must_use]
    pub fn with_metadata(self, metadata: crate::state::Metadata) -> Self {
        let creation = match self {
            _ if crate::form::is_default(&metadata) => return self,
            Self::Vm(command) => Creation::Vm(command),
            Self::Volume(command) => Creation::Volume(command),
            Self::Template(command) => Creation::Template(command),
            Self::Backup(command) => Creation::Backup(command),
            other => return other,
        };
        MetadataCommand::CreateWith { metadata, creation: Box::new(creation) }.into()
    }
}

impl From<&Creation> for Command {
    fn from(creation: &Creation) -> Self {
        match creation.clone() {
            Creation::Vm(command) => command.into(),
            Creation::Volume(command) => command.into(),
            Creation::Template(command) => command.into(),
            Creation::Backup(command) => command.into(),
        }
    }
}

crate::declare_thread_safe!(Command);

impl From<PrivateCommand> for Command {
    fn from(command: PrivateCommand) -> Self {
        NetworkCommand::Private(Box::new(command)).into()
    }
}

impl From<FirewallCommand> for Command {
    fn from(command: FirewallCommand) -> Self {
        NetworkCommand::Firewall(Box::new(command)).into()
    }
}
