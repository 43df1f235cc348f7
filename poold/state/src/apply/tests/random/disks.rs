//! Generates random commands for host disks.

use super::{KINDS, Roll, pick};
use crate::{
    Command,
    command::{DiskCommand, DiskServes},
    fixture::Pool,
    state::{CertificateFingerprint, Copies, StoreSpace},
};
use types::{ByteCount, HostId, Incarnation, StoreId};

/// Picks a random store, occasionally one that doesn't exist.
pub(super) fn store(pool: &Pool, choice: u8) -> StoreId {
    pick(&pool.state.stores().map(|store| store.id()).collect::<Vec<_>>(), choice, StoreId(9_999))
}

pub(super) fn command(pool: &Pool, (kind, a, b, c): Roll) -> Command {
    let further = pick(&pool.state.disks.keys().copied().collect::<Vec<_>>(), a, StoreId(9_999));
    let disk = store(pool, b);
    let copies = if a.is_multiple_of(2) { Copies::AsMany } else { Copies::MayBeFewer };
    let command = match kind % KINDS {
        53 if a < 100 => {
            let host = pick(&pool.hosts(), b, HostId(9_999));
            DiskCommand::AddDisk { host, path: format!("/mnt/{}", c % 8) }
        }
        53 if a < 160 => DiskCommand::RemoveDisk { disk, copies },
        53 => DiskCommand::UseDisk { disk },
        54 => DiskCommand::DiskServes(DiskServes {
            disk: further,
            incarnation: Incarnation(format!("boot-{}:log-{}", c % 2, further.0)),
            replica_fingerprint: CertificateFingerprint([b; 32]),
        }),
        _ if b < 128 => DiskCommand::DiskFailed { disk: further, problem: "it broke".into() },
        _ => {
            let space = StoreSpace { used: ByteCount(u64::from(c) << 30), capacity: ByteCount(255 << 30) };
            DiskCommand::SetDiskSpace { disk: further, space }
        }
    };
    command.into()
}

pub(super) fn move_replica(pool: &Pool, volume: types::VolumeId, pick: u8) -> Command {
    let replicas = pool.state.volumes.get(&volume).into_iter().flat_map(|volume| &volume.replicas);
    let from = replicas.copied().cycle().nth(pick.into()).unwrap_or_else(|| store(pool, pick));
    crate::command::VolumeCommand::MoveReplica { volume, from, to: crate::command::MoveTarget::Any }.into()
}
