//! Rejections concerning clusters and the host properties that affect placement: labels and the ability to run VMs.

use super::RejectionClass;
use serde::{Deserialize, Serialize};
use types::CpuProfile;

/// The reason why a host or VM can't be in a cluster, or a cluster can't be changed. String fields hold object names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ClusterRejection {
    /// The cluster still contains hosts or VMs.
    #[error("cluster {cluster} is not empty (hosts: {hosts}, VMs: {vms})")]
    NotEmpty {
        cluster: String,
        /// Number of hosts in the cluster.
        hosts: u64,
        /// Number of VMs in the cluster.
        vms: u64,
    },
    /// The default cluster can't be created or deleted.
    #[error("cluster default always exists; it can't be created or deleted")]
    IsDefault,
    /// The host has not reported its CPU yet, so its features are unknown.
    #[error("the CPU of host {host} is not known yet")]
    CpuUnknown { host: String },
    /// The host's CPU lacks features of the cluster's CPU profile.
    #[error(
        "host {host} does not support {profile}, the CPU profile of cluster {cluster}: it lacks {missing}"
    )]
    CpuLacks {
        host: String,
        cluster: String,
        /// The cluster's CPU profile.
        profile: CpuProfile,
        /// Names of the missing CPU features.
        missing: String,
    },
    /// The host's CPU differs so much from another in the cluster that VMs could not migrate between them.
    #[error("host {host} and host {other} of cluster {cluster} have different CPUs: {difference}")]
    CpuDiffers {
        host: String,
        /// Name of the host already in the cluster whose CPU differs from that of `host`.
        other: String,
        cluster: String,
        /// Description of how the two hosts' CPUs differ.
        difference: String,
    },
    /// The VM and the host are in different clusters.
    #[error("vm {vm} is in cluster {cluster}, but host {host} is in cluster {other}")]
    Outside {
        vm: String,
        /// Name of the cluster that the VM belongs to.
        cluster: String,
        host: String,
        /// The host's cluster.
        other: String,
    },
    /// The host has reported that it can't run VMs.
    #[error("host {host} can't run VMs: {problem}")]
    HostUnable {
        host: String,
        /// The host's reported reason why it can't run VMs.
        problem: String,
    },
    /// The zone name is nearly identical to an existing one, so the pool would mistake one failure domain for two.
    #[error("zone `{zone}` differs from zone `{other}` of host {host} only in case or white space")]
    ZoneAlike {
        /// The zone name that the operator tried to assign to the host.
        zone: String,
        /// Name of the existing zone that the requested name resembles.
        other: String,
        /// Name of a host that is in the existing, similarly named zone.
        host: String,
    },
    /// The label's name looks like a misspelling of `zone`, and so would not set the host's zone.
    #[error("label `{label}` does not set the zone of the host; the label `zone` does")]
    NotTheZone { label: String },
    /// A label has no value.
    #[error("label `{label}` has no value")]
    EmptyLabel { label: String },
    /// The operator appears to have joined several labels in one argument, which would set only the first.
    #[error("`{label}={value}` would set one label to the value `{value}`")]
    JoinedLabels {
        /// Name of the first of the labels that were joined into one argument.
        label: String,
        /// The text after the first `=`, which would become the first label's value.
        value: String,
    },
    /// The daemon of a host is silent, but a VM there holds a guest lease.
    #[error("vm {vm} still runs on host {host}, whose daemon does not respond")]
    HostUnmanaged { host: String, vm: String },
    /// A link can't be changed as requested.
    #[error("link {link}: {cause}")]
    BadLink { link: String, cause: String },
    /// No VM starts between `pool shutdown` and the next power-on.
    #[error("the pool is shut down")]
    PoolShutDown,
    /// A host can't be confirmed dead, because a VM there holds a guest lease.
    #[error(
        "host {host} is not off: vm {vm} still renews its lease there, and VMs without one would run twice"
    )]
    HostAlive { host: String, vm: String },
}

impl ClusterRejection {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::NotEmpty { .. } => "CLUSTER_NOT_EMPTY",
            Self::IsDefault => "CLUSTER_IS_DEFAULT",
            Self::CpuUnknown { .. } => "HOST_CPU_UNKNOWN",
            Self::CpuLacks { .. } => "CLUSTER_CPU_LACKS_FEATURES",
            Self::CpuDiffers { .. } => "CLUSTER_CPU_DIFFERS",
            Self::Outside { .. } => "OUTSIDE_CLUSTER",
            Self::HostUnable { .. } => "HOST_UNABLE",
            Self::ZoneAlike { .. } => "ZONE_ALIKE",
            Self::NotTheZone { .. } => "NOT_THE_ZONE",
            // For compatibility, an empty label has the same reason code as any other label of invalid length.
            Self::EmptyLabel { .. } => "OUT_OF_RANGE",
            Self::JoinedLabels { .. } => "JOINED_LABELS",
            Self::PoolShutDown => "POOL_SHUT_DOWN",
            Self::BadLink { .. } => "BAD_LINK",
            Self::HostUnmanaged { .. } => "HOST_UNMANAGED",
            Self::HostAlive { .. } => "HOST_ALIVE",
        }
    }

    /// Returns the class of the rejection.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::IsDefault
            | Self::ZoneAlike { .. }
            | Self::NotTheZone { .. }
            | Self::EmptyLabel { .. }
            | Self::JoinedLabels { .. } => RejectionClass::Invalid,
            _ => RejectionClass::Precondition,
        }
    }

    /// Returns the kind and name of the object that the rejection is about, such as `host h1`, or an empty string if
    /// there is none.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::NotEmpty { cluster, .. } => format!("cluster {cluster}"),
            Self::IsDefault => "cluster default".into(),
            Self::PoolShutDown => "pool".into(),
            Self::BadLink { link, .. } => format!("link {link}"),
            Self::HostUnmanaged { host, .. } | Self::HostAlive { host, .. } => format!("host {host}"),
            Self::CpuUnknown { host }
            | Self::CpuLacks { host, .. }
            | Self::CpuDiffers { host, .. }
            | Self::HostUnable { host, .. } => format!("host {host}"),
            Self::Outside { vm, .. } => format!("vm {vm}"),
            Self::ZoneAlike { .. }
            | Self::NotTheZone { .. }
            | Self::EmptyLabel { .. }
            | Self::JoinedLabels { .. } => String::new(),
        }
    }

    /// Returns the operator's remedy for this rejection, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::NotEmpty { cluster, .. } => {
                format!(
                    "reassign them first, for example with `poolctl cluster add default --host HOST --vm VM`; \
                     `poolctl cluster show {cluster}` lists them"
                )
            }
            Self::IsDefault => {
                "choose another name; to change its CPU profile, use `poolctl pool set cpu-profile=PROFILE`"
                    .into()
            }
            Self::CpuUnknown { host } => format!("start poold on host {host}, which reports its CPU"),
            Self::CpuLacks { .. } | Self::CpuDiffers { .. } => {
                "create another cluster for this host: `poolctl cluster create NAME --cpu-profile PROFILE`"
                    .into()
            }
            Self::Outside { vm, other, .. } => format!(
                "choose a host of its cluster, or stop the VM and run `poolctl cluster add {other} --vm {vm}`"
            ),
            Self::HostUnable { host, .. } => {
                format!("solve this problem on host {host}, or choose another host")
            }
            Self::ZoneAlike { other, .. } => {
                format!("write `zone={other}` for the same zone, or choose a clearly different name")
            }
            Self::NotTheZone { .. } => "write `zone=NAME`".into(),
            Self::PoolShutDown => "run `poolctl pool start`".into(),
            Self::BadLink { .. } => "`poolctl host link list` shows the links and their addresses".into(),
            Self::HostUnmanaged { host, .. } => {
                format!("start poold there, or run `poolctl ha recover {host}`")
            }
            Self::HostAlive { .. } => {
                "start poold there, or power the host off and repeat this after the recovery time".into()
            }
            Self::EmptyLabel { label } => format!("to remove the label, write `{label}-`"),
            Self::JoinedLabels { .. } => "separate labels with spaces: `zone=a rack=b`".into(),
        }
    }
}
