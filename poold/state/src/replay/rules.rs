//! The rules under which older releases applied their entries.

/// A rule that applies only to entries that were written below the oldest running feature level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(test, derive(serde::Deserialize))]
pub(crate) enum OldRule {
    /// The ID of a rejected request is not recorded.
    ForgottenRefusals,
    /// A replica counts as in sync whichever store and log it is found in.
    UnprovedReplicas,
    /// A store can't report unclaimed data of a volume.
    IgnoredUnclaimedData,
    /// Subnets may overlap, and zones may differ only in case.
    UncheckedCollisions,
    /// A host can't report that it is unable to run VMs.
    NoHostProblems,
    /// Replicas are added even if writes then stall, and removed regardless of free space.
    SimpleReplicaChanges,
    /// A new owner is not recorded as able to reach additional disks.
    OneDiskPerHost,
    /// The snapshots of a clone's ancestors count towards its limit.
    ShallowClones,
    /// The user changes that root makes on a host are not audited.
    UnauditedRoot,
    /// A cloned VM has the machine ID of its origin.
    SharedIdentities,
    /// Objects don't record their creation time.
    NoCreationTimes,
    /// A deleted user leaves a tombstone.
    UserTombstones,
    /// A guest's reboots are not counted.
    UncountedReboots,
    /// A NIC may get the address of another machine, and its MAC address derives from the VM's ID.
    UncheckedAddresses,
    /// A host that never finished joining blocks the rotation of the CA.
    BlockingNewcomers,
    /// Several disks are copied together although one is served over NBD.
    UncheckedNbdClients,
    /// A VM doesn't record its last revert.
    UnmarkedReverts,
    /// VMs have only virtio-mmio, so a pool that began under this rule keeps that default.
    NoPciBus,
    /// Placement ignores whether a disk is large enough for the whole volume.
    UncheckedDiskSizes,
    /// A guest's CPU features are not checked for dependencies.
    InconsistentCpus,
    /// A changed VM keeps its cloud-init settings, and a changed NIC loses its addresses.
    FixedGuestSettings,
    /// The guests of a new NAT network can reach the pool's hosts.
    OpenNatNetworks,
    /// The pool doesn't record which token created a credential.
    UntrackedGrants,
    /// Hosts that are drained or down don't count for a volume's replica count.
    OnlyPresentHostsCount,
    /// One of a host's two replicas is dropped before the inventory of a recovery.
    EarlyReplicaDrop,
    /// A VM on PCI has no more disks than one on virtio-mmio.
    FewDisks,
    /// A clone doesn't record its ancestors.
    UnrelatedClones,
    /// The steps of a task are attributed to the host that proposed them.
    HostsAsPrincipals,
    /// Generated disk names may be taken, and a VM doesn't record its own disks.
    FixedDiskNames,
    /// Automatic snapshots count towards a VM's limit.
    CountedAutomaticSnapshots,
    /// A VM can be given the volume with its saved memory as a disk.
    MemoryAsDisk,
    /// A suspended VM resumes while a snapshot of its disks changes.
    ResumeDuringSnapshots,
    /// The pool doesn't track which volumes are empty.
    UntrackedEmptyVolumes,
    /// A template can't have a CPU level, and the pool creates none by itself.
    PlainTemplates,
    /// Placement spreads templates and thin volumes over hosts, not over disks.
    PlacementByHost,
    /// Backup jobs, restores and reverts keep fewer details, and volumes don't track clean stops.
    PartialRestores,
    /// The time limit for copying memory is the same for all sizes.
    FixedCopyTimeout,
    /// A NIC doesn't get the address that a request names.
    IgnoredAddressRequests,
    /// Secrets don't follow their containers, and token labels and NBD users are not recorded.
    NoTeamHandOver,
    /// After a blackout, a VM waits for the host of every in-sync replica.
    WaitForDownReplicas,
    /// A q35 VM's first disk keeps a model that its firmware can't boot from.
    UnbootableFirstDisks,
}

impl OldRule {
    /// Returns the first feature level without this rule.
    pub(crate) fn ended_at(self) -> u32 {
        match self {
            Self::ForgottenRefusals => 4,
            Self::UnprovedReplicas
            | Self::IgnoredUnclaimedData
            | Self::UncheckedCollisions
            | Self::NoHostProblems
            | Self::SimpleReplicaChanges
            | Self::OneDiskPerHost
            | Self::ShallowClones
            | Self::UnauditedRoot
            | Self::SharedIdentities
            | Self::NoCreationTimes
            | Self::UserTombstones
            | Self::UncountedReboots
            | Self::UncheckedAddresses
            | Self::BlockingNewcomers
            | Self::UncheckedNbdClients
            | Self::UnmarkedReverts
            | Self::NoPciBus
            | Self::UncheckedDiskSizes => 5,
            Self::InconsistentCpus
            | Self::FixedGuestSettings
            | Self::OpenNatNetworks
            | Self::UntrackedGrants
            | Self::OnlyPresentHostsCount
            | Self::EarlyReplicaDrop
            | Self::FewDisks
            | Self::UnrelatedClones
            | Self::HostsAsPrincipals
            | Self::FixedDiskNames
            | Self::CountedAutomaticSnapshots
            | Self::MemoryAsDisk
            | Self::ResumeDuringSnapshots
            | Self::UntrackedEmptyVolumes
            | Self::PlainTemplates => 6,
            Self::PlacementByHost
            | Self::PartialRestores
            | Self::FixedCopyTimeout
            | Self::IgnoredAddressRequests
            | Self::NoTeamHandOver
            | Self::WaitForDownReplicas
            | Self::UnbootableFirstDisks => 7,
        }
    }
}
