//! Rejections concerning an operator's choice of replica in a volume recovery, and lost-found data.

use super::RejectionClass;
use serde::{Deserialize, Serialize};
use types::ByteCount;

/// The reason why a replica can't be chosen for recovery, or lost-found data can't be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum CopyRejection {
    /// The volume is available and needs no recovery.
    #[error("volume {volume} is available; there is nothing to recover")]
    NotLost { volume: String },
    /// The volume can't be recovered from the chosen replica yet, because a host that is down may hold a newer one.
    #[error("host {host} is down and may have a newer replica of volume {volume}")]
    MayReturn { volume: String, host: String },
    /// The block store is unreachable or has not reported yet.
    #[error("{host} can't be reached, or its block store has not reported yet")]
    StoreAway { host: String },
    /// The host has no usable replica of the volume.
    #[error("host {host} has no replica of volume {volume}")]
    #[serde(rename = "NoCopy")]
    NoReplica { volume: String, host: String },
    /// The replica chosen for the volume's recovery is missing some of its data.
    #[error("a part of the replica of {volume} on host {host} is missing")]
    #[serde(rename = "HalfMade")]
    IncompleteReplica {
        /// The volume's name, or its id if only lost-found data remains.
        volume: String,
        host: String,
    },
    /// The store has no lost-found data of the requested volume, or has not reported any.
    #[error("host {host} stores no unclaimed data of {volume}")]
    NotUnclaimed {
        /// The id of the volume whose lost-found data was requested.
        volume: String,
        host: String,
    },
    /// The lost-found data is already being deleted.
    #[error("the unclaimed data of {volume} on host {host} is already being deleted")]
    Leaves {
        /// The id of the volume that the data belonged to.
        volume: String,
        host: String,
    },
    /// The lost-found data belongs to a volume that still exists with other replicas.
    #[error("{id} is volume {volume}, which exists; host {host} stores other data of it")]
    VolumeExists {
        id: String,
        /// Name of the existing volume whose ID the lost-found data has.
        volume: String,
        host: String,
    },
    /// The retention period of the lost-found data has not expired.
    #[error("the unclaimed data of {volume} on host {host} stays for now")]
    NotDue {
        /// Id of the volume that the lost-found data belongs to.
        volume: String,
        host: String,
    },
    /// Too few disks have free space for the requested replicas, but deleting lost-found data would free enough.
    #[error(
        "{wanted} replicas need {wanted} hosts with free space, but only {with_space} have it; on the full disks, data that no \
         volume claims takes {unclaimed}"
    )]
    UnclaimedFillsDisks {
        /// Number of replicas requested, each of which needs its own host.
        wanted: u64,
        /// Number of hosts that have free space for a replica.
        with_space: u64,
        /// Total size of the lost-found data on the disks that are too full for a replica.
        unclaimed: ByteCount,
    },
}

impl CopyRejection {
    /// Returns the rejection's stable, machine-readable code, such as `NO_COPY`.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::NotLost { .. } => "VOLUME_NOT_LOST",
            Self::MayReturn { .. } => "COPY_MAY_RETURN",
            Self::StoreAway { .. } => "STORE_AWAY",
            Self::NoReplica { .. } => "NO_COPY",
            Self::IncompleteReplica { .. } => "COPY_IS_PARTIAL",
            Self::NotUnclaimed { .. } => "NOT_UNCLAIMED",
            Self::Leaves { .. } => "UNCLAIMED_DATA_LEAVES",
            Self::VolumeExists { .. } => "VOLUME_EXISTS",
            Self::NotDue { .. } => "NOT_DUE",
            // Report the ordinary out-of-space code, whether or not lost-found data is what fills the disks.
            Self::UnclaimedFillsDisks { .. } => "NO_HOST_HAS_SPACE",
        }
    }

    /// Returns the class of the rejection.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::NotUnclaimed { .. } => RejectionClass::NotFound,
            _ => RejectionClass::Precondition,
        }
    }

    /// Returns the object that the rejection is about, as shown to the operator, such as `volume data`.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::NotLost { volume }
            | Self::MayReturn { volume, .. }
            | Self::NoReplica { volume, .. }
            | Self::VolumeExists { volume, .. } => format!("volume {volume}"),
            Self::StoreAway { host } => format!("host {host}"),
            Self::NotUnclaimed { volume, .. }
            | Self::Leaves { volume, .. }
            | Self::NotDue { volume, .. }
            | Self::IncompleteReplica { volume, .. } => volume.clone(),
            Self::UnclaimedFillsDisks { .. } => "the pool".to_owned(),
        }
    }

    /// Returns advice on how to resolve the rejection, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::NotLost { volume } => format!("see `poolctl volume show {volume}`"),
            Self::MayReturn { volume, host } => format!(
                "{}; if its replica is lost for good, give it up: `poolctl volume recover {volume} --from HOST \
                 --give-up {host}`",
                bring_back(host)
            ),
            Self::StoreAway { host } => format!("{}, or choose another replica", bring_back(host)),
            Self::NoReplica { volume, .. } => format!("`poolctl volume recover {volume}` lists the replicas"),
            Self::IncompleteReplica { host, .. } => format!(
                "choose a complete replica if there is one; `poolctl volume recover` says what is missing; to \
                 continue without it, add --give-up {host}"
            ),
            Self::NotUnclaimed { .. } | Self::Leaves { .. } | Self::NotDue { .. } => {
                "`poolctl volume lost-found list` lists the unclaimed data".into()
            }
            Self::VolumeExists { volume, .. } => format!(
                "if no other replica is left, choose it with `poolctl volume recover {volume}`; otherwise delete \
                 it if it is not needed"
            ),
            Self::UnclaimedFillsDisks { .. } => {
                "delete what is not needed: `poolctl volume lost-found list`, or add a host".into()
            }
        }
    }
}

/// Returns advice on bringing a store back. `store` is a host name, or `HOST:PATH` for an additional disk.
fn bring_back(store: &str) -> String {
    match store.split_once(':') {
        Some((host, _)) => format!("make sure that host {host} is up and disk {store} is mounted"),
        None => format!("start poold on host {store}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_away_is_not_called_a_host() {
        let remedy = |host: &str| CopyRejection::StoreAway { host: host.to_owned() }.remedy();
        assert_eq!(remedy("h1"), "start poold on host h1, or choose another replica");
        assert!(remedy("h1:/mnt/ssd2").contains("host h1 is up and disk h1:/mnt/ssd2 is mounted"));
    }
}
