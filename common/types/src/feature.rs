//! The features of a pool and their levels. The pool state enforces them, and clients check them before they send a
//! field that an older host would ignore.

/// A capability that is enabled from a certain feature level on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The baseline functionality, available at every supported feature level.
    Base,
    /// The IDs of rejected requests are recorded. Only `apply` checks for this feature, because a Raft log may begin at
    /// a lower feature level than the pool has now.
    Refusals,
    /// Raft log entries are encoded with field names instead of by position.
    NamedEntries,
    /// A replica is valid only in the store and log with which it joined the in-sync set.
    ProvedCopies,
    /// After a pool recovery, volume data that the recovered state doesn't list is kept as lost-found data.
    KeptData,
    /// New objects that would conflict with existing ones are rejected: networks with overlapping subnets, and zones
    /// that differ only in case.
    Collisions,
    /// Hosts can report that they are unable to run VMs, and placement then skips them.
    AbleHosts,
    /// The settings of volumes, networks and groups can be changed while they are in use. A volume gains replicas one
    /// at a time, so that writes continue, and loses the replica on the fullest disk first.
    Changes,
    /// Operators can change the settings of a VM after it has been created.
    VmSettings,
    /// A host can have several disks.
    Disks,
    /// The leader records which hosts have stopped renewing their lease.
    Silences,
    /// The pool counts how often each host's daemon has started, to detect outdated copies of a data directory.
    CountedStarts,
    /// The snapshots of a clone's ancestors no longer count towards the clone's snapshot limit, because every store
    /// merges the ancestors' block maps.
    DeepClones,
    /// Operators can recover a lost volume from a replica of their choice, and manage lost-found data.
    ChosenCopies,
    /// The pool tracks the expiry of user certificates, and audits the user changes that root makes on a host.
    CertificateEnds,
    /// VMs can be created from templates.
    Templates,
    /// A cloned VM has its own machine ID.
    OwnIdentities,
    /// Objects in the pool state record their creation time.
    CreationTimes,
    /// Deleted users leave no tombstone and so don't count towards the user limit.
    ForgottenUsers,
    /// Hosts report an extended set of CPU features, which guests can then use.
    LaterCpus,
    /// The pool tracks guests that are paused for lack of storage space or are in a reboot loop.
    GuestTroubles,
    /// Hosts report their own IP addresses and whether each of the pool's networks is ready on them. The pool doesn't
    /// give a VM an address that another machine uses.
    HostNetworks,
    /// Operators can set a VM's shutdown timeout, and are told when a guest had to be powered off.
    StopTimes,
    /// A host can have dedicated addresses for storage and migration traffic.
    HostAddresses,
    /// A host that never finished joining doesn't block pool operations.
    IdleNewcomers,
    /// Placement failures list the obstacles on each host, and a drain that can't make progress fails.
    NamedObstacles,
    /// The leader stores alerts in the pool state.
    Alerts,
    /// A host can be a witness, which only votes in Raft.
    Witnesses,
    /// After a pool recovery, a replica inventory selects each volume's most recent replicas.
    FurthestCopies,
    /// The pool tracks which guests have read their cloud-init seed disk.
    ReadSeeds,
    /// Users can log in with a password, which opens a session.
    Sessions,
    /// All disks of a VM can be snapshotted at one instant, and guest agents are supported.
    VmSnapshots,
    /// A group can define a start order for its VMs.
    StartOrder,
    /// VMs can be suspended, which saves their memory to a volume.
    Suspend,
    /// VMs have a PCI bus, which supports hot-plug of disks and NICs.
    PciBus,
    /// A VM can be created atomically from several imported disks.
    ImportedVms,
    /// Replica placement prefers disks that are large enough for the whole volume.
    WholeDisks,
    /// Guests boot with machine version 3, whose CPU model has a self-consistent set of CPU features.
    ConsistentCpus,
    /// A VM's NIC can be given another network or MAC address, and the VM's cloud-init settings are updated when the VM
    /// is changed.
    GuestSettings,
    /// NAT networks isolate their guests from the pool's hosts, and hosts report the MTU of each network.
    NatIsolation,
    /// Access tokens can lack the right to create credentials, and the pool records which token created a credential.
    TokenOrigins,
    /// Users can log in by OpenID Connect, confirm a session, and be created with a password.
    Logins,
    /// Administrators can restrict the NBD servers of operators to a directory and a port range.
    NbdPolicy,
    /// Hosts that are drained or down count when choosing a volume's replica count, and an alert lists volumes with
    /// fewer replicas than the default.
    WantedReplicas,
    /// Recovering the pool from a backup keeps the data of operations that were running when the backup was taken, or
    /// started later.
    RecoveredOperations,
    /// An appliance is imported completely or not at all, and a VM can have up to 16 disks.
    CompleteImports,
    /// A resync of a clone keeps the blocks shared with its origin, and copies unreadable blocks as damaged.
    SharingResyncs,
    /// The pool records damaged blocks, and a blocked task reports what it is waiting for.
    DamageReports,
    /// Alerts and plans distinguish a host in maintenance from a failed one, and name the VMs that won't be restarted
    /// automatically.
    AccurateStatus,
    /// Generated names of VM disks skip names that are already taken, and a VM can be deleted together with its disks.
    ReusableNames,
    /// Snapshots taken automatically before a revert don't count towards the VM's snapshot limit.
    AutomaticSnapshots,
    /// Event and error messages stored in the pool state use standard terminology instead of the wording of earlier
    /// releases.
    StandardWording,
    /// VMs can be given new, empty disks, and a VM from a template can be given its first host.
    ProvisioningOptions,
    /// Users can save SSH public keys.
    SavedSshKeys,
    /// A VM can't be given the volume with its own saved memory as a disk.
    MemoryIsNoDisk,
    /// The pool has notification channels, and alerts can be silenced.
    Notifications,
    /// The leader can balance the load on a schedule.
    AutomaticBalance,
    /// VMs can run on QEMU's q35 machine, and can be created with an empty disk to install on.
    Q35,
    /// The pool has backup targets, plans and jobs.
    Backups,
    /// Objects have labels, descriptions and protection, and roles can be limited to labels.
    Labels,
    /// VMs can be containers, and the pool stores their secrets.
    Containers,
    /// The pool records impaired hosts, and hosts whose guests run without a lease.
    HostHealth,
    /// Block stores keep journals of their maps, and record the progress of resyncs.
    StoreJournals,
    /// Replicas move between disks, and placement spreads templates and thin volumes over them.
    ReplicaMoves,
    /// Restored objects keep their identity, and plans cover templates and copy to a second target.
    CompleteRestores,
    /// A migration hands its guest over in memory, and commits afterwards.
    Handover,
    /// The disks of a q35 VM can have the modern profile.
    DiskProfiles,
    /// The time limit for copying a VM's memory grows with its size.
    ScaledCopyTimeout,
    /// Pruned volumes go to a trash, and named sets of files own their objects.
    SafePruning,
    /// A request ID belongs to one user and one content, and a NIC gets the address that a request names.
    BoundRequests,
    /// Tokens leave shared templates alone, secrets follow their containers, and NBD servers record their users.
    TeamHandOver,
    /// The pool records the progress of scrubs.
    ScrubCursors,
    /// After a blackout, a VM boots from its flushed writes although the host of a replica stays down.
    FlushedBoots,
    /// A notification channel records the recipients that refused a message.
    PartialDeliveries,
    /// The time after which a silent host is declared down is a setting.
    RecoveryTime,
    /// A VM process whose daemon is away renews a lease of its own through its replicas.
    GuestLeases,
    /// Hosts have several links, and report those that fail.
    HostLinks,
    /// A group can keep its VMs in different zones.
    ZoneRules,
    /// The pool stops all VMs for a power-off, and starts them at the next power-on.
    PoolShutdown,
    /// NIC options, private networks and firewall rule sets.
    GuestNetworks,
    /// Secrets under another file name, the usage of mounts, restricted registry logins and audited commands.
    ContainerApplications,
    /// Virtio SCSI, the CPU model, serial number and key updates of q35 VMs, and deprecated machine types.
    PcHardware,
    /// Imports in several passes, of streams and of other platforms' descriptors, and descriptions of VM snapshots.
    WarmImports,
}

impl Feature {
    /// Returns the feature level that introduced this feature.
    #[must_use]
    pub fn level(self) -> u32 {
        match self {
            Self::Base | Self::Refusals => 4,
            Self::NamedEntries
            | Self::ProvedCopies
            | Self::KeptData
            | Self::Collisions
            | Self::AbleHosts
            | Self::Changes
            | Self::VmSettings
            | Self::Disks
            | Self::Silences
            | Self::CountedStarts
            | Self::DeepClones
            | Self::ChosenCopies
            | Self::CertificateEnds
            | Self::Templates
            | Self::OwnIdentities
            | Self::CreationTimes
            | Self::ForgottenUsers
            | Self::LaterCpus
            | Self::GuestTroubles
            | Self::HostNetworks
            | Self::StopTimes
            | Self::HostAddresses
            | Self::IdleNewcomers
            | Self::NamedObstacles
            | Self::Alerts
            | Self::Witnesses
            | Self::FurthestCopies
            | Self::ReadSeeds
            | Self::Sessions
            | Self::VmSnapshots
            | Self::StartOrder
            | Self::Suspend
            | Self::PciBus
            | Self::ImportedVms
            | Self::WholeDisks => 5,
            Self::ConsistentCpus
            | Self::GuestSettings
            | Self::NatIsolation
            | Self::TokenOrigins
            | Self::Logins
            | Self::NbdPolicy
            | Self::WantedReplicas
            | Self::RecoveredOperations
            | Self::CompleteImports
            | Self::SharingResyncs
            | Self::DamageReports
            | Self::AccurateStatus
            | Self::ReusableNames
            | Self::AutomaticSnapshots
            | Self::StandardWording
            | Self::ProvisioningOptions
            | Self::SavedSshKeys
            | Self::MemoryIsNoDisk
            | Self::Notifications
            | Self::AutomaticBalance
            | Self::Q35
            | Self::Labels
            | Self::Containers
            | Self::Backups => 6,
            Self::HostHealth
            | Self::StoreJournals
            | Self::ReplicaMoves
            | Self::CompleteRestores
            | Self::Handover
            | Self::DiskProfiles
            | Self::ScaledCopyTimeout
            | Self::SafePruning
            | Self::BoundRequests
            | Self::TeamHandOver
            | Self::ScrubCursors
            | Self::FlushedBoots
            | Self::PartialDeliveries
            | Self::RecoveryTime
            | Self::GuestLeases
            | Self::HostLinks
            | Self::ZoneRules
            | Self::PoolShutdown
            | Self::GuestNetworks
            | Self::ContainerApplications
            | Self::PcHardware
            | Self::WarmImports => 7,
        }
    }
}
