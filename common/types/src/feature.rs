//! The features of a pool and their levels. The pool state enforces them, and clients check them before they send a
//! field that an older host would ignore.

/// The newest feature level that this version supports. It can still gain features until this version is released.
pub const NEWEST: u32 = 8;

/// The oldest feature level at which this version runs a pool: that of the previous release.
pub const OLDEST: u32 = 7;

/// A capability that is enabled from a feature level above [`OLDEST`] on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// One command each starts, stops and snapshots a VM, with all options.
    CombinedVmOptions,
    /// The start of a VM whose host is down is rejected with that cause.
    ExplainedStarts,
    /// Events that alerts and the recovery hold look up in the event log have a typed cause.
    EventCauses,
    /// A container's volume can be the copy of a client's folder.
    FolderVolumes,
    /// A disk that is removed from a VM can stay in its guest until the next boot.
    DeferredUnplug,
    /// The pool reports firewall policies that are not in force, and volumes that write to a single copy.
    ProtectionReports,
    /// Events name their user and the changed values, and routine events don't displace the others.
    AttributedEvents,
    /// A backup has its VM's whole firewall and its private networks, and a clone keeps its present password.
    FaithfulCopies,
    /// A private network can't have the subnet of a host.
    CheckedPrivateSubnets,
    /// The replacement of a user's key also revokes the credentials that the old key may have created.
    RevokingRotation,
    /// A template that is made from a VM is hidden from other teams until it is shared.
    PrivateTemplates,
    /// The pool tells a silent daemon from a dead host: in placement, post-copy, `host confirm-dead` and alerts.
    SilentHosts,
    /// Hosts report the VM processes that hang, and the steps that keep failing.
    StuckProcesses,
    /// Private networks with the same transport and MTU share their probes.
    SharedProbes,
    /// A q35 VM migrates by post-copy.
    Q35PostCopy,
}

impl Feature {
    /// Returns the feature level that introduced this feature.
    #[must_use]
    pub fn level(self) -> u32 {
        match self {
            Self::CombinedVmOptions
            | Self::ExplainedStarts
            | Self::EventCauses
            | Self::FolderVolumes
            | Self::DeferredUnplug
            | Self::ProtectionReports
            | Self::AttributedEvents
            | Self::FaithfulCopies
            | Self::CheckedPrivateSubnets
            | Self::RevokingRotation
            | Self::PrivateTemplates
            | Self::SilentHosts
            | Self::StuckProcesses
            | Self::SharedProbes
            | Self::Q35PostCopy => 8,
        }
    }
}
