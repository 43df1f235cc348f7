//! Simulated host maintenance, long outages, full disks and single bad blocks.

use crate::parts::End;
use crate::world::World;
use pool_state::{
    command::{DiskCommand, HostCommand, VolumeCommand},
    state::{HostMaintenance, StoreSpace},
};
use std::time::Duration;
use storage::log::Disk as _;
use storage::simulation::contents::block_of;
use storage::simulation::disk::SimDisk;
use types::limits::BLOCK_BYTES;
use types::{ByteCount, HostId, StoreId, VolumeId};

/// Outage long enough for the replicas of a down host to be rebuilt elsewhere.
pub const LONG_OUTAGE: Duration = Duration::from_secs(700);

/// Number of free segments left on a simulated nearly full disk. It is too few for a store to accept data.
const SEGMENTS_LEFT: u64 = 3;

/// Capacity of a simulated disk, in segments; large enough that no simulation run fills it.
const SEGMENTS_AMPLE: u64 = 4_096;

/// Frees a disk that was filled with unrelated data.
pub fn make_space(disk: &SimDisk) {
    disk.set_full(false);
    disk.set_capacity(SEGMENTS_AMPLE);
}

/// Flips a bit in every disk block whose content equals `bytes`.
fn corrupt(disk: &SimDisk, bytes: &[u8]) -> std::io::Result<()> {
    let mut page = vec![0; BLOCK_BYTES];
    for segment in disk.list()? {
        for offset in (0..disk.segment_bytes()).step_by(BLOCK_BYTES) {
            if disk.read(segment, offset, &mut page).is_ok() && page == bytes {
                page[BLOCK_BYTES / 2] ^= 1;
                disk.write_through(segment, offset, &[&page])?;
            }
        }
    }
    Ok(())
}

impl World {
    /// Takes all hosts out of maintenance.
    pub(crate) fn restore_hosts(&mut self) {
        let drained = self.state.members().filter(|host| host.duty != HostMaintenance::Active);
        for host in drained.map(|host| host.id).collect::<Vec<_>>() {
            self.ask_pool(HostCommand::RestoreHost { host });
        }
    }

    /// Serves a volume on the host of its first replica, kills that host's daemon, and restarts it only after the
    /// replica has been replaced. The surviving volume process then attaches to the local store while the daemon's pool
    /// state is still stale.
    pub(crate) fn outlast(&mut self, id: VolumeId) {
        self.close_volume(id);
        let first = self.state.volumes.get(&id).and_then(|volume| volume.replicas.first());
        let (Some(host), Ok(listen)) = (first.map(|store| self.home(*store)), "127.0.0.1:10809".parse())
        else {
            return;
        };
        let is_up = self.hosts.get(&host).is_some_and(|host| host.down_since.is_none());
        let serve = VolumeCommand::ServeVolume { volume: id, host, listen };
        if !is_up || self.ask_pool(serve).is_none() || !self.wait_for_volume(id, |world| world.serves(id)) {
            return;
        }
        let state = self.state.clone();
        self.stop(host, End::Killed);
        self.wait(LONG_OUTAGE);
        self.lagging = Some((host, state));
        self.start(host);
    }

    /// Fills the disk of a store with unrelated data, or frees it if it is already full.
    pub(crate) fn fill_or_free(&mut self, store: StoreId) {
        if let Some(disk) = self.full.remove(&store) {
            return make_space(&disk);
        }
        if let Some(disk) = self.slot(store).map(|slot| slot.drive.disk.clone()) {
            // Choose at random between two kinds of full disk: one that can reuse the segments that the store frees,
            // and one that can't create any segment.
            match disk.list().ok().filter(|_| self.random.percent(50)) {
                Some(segments) => disk.set_capacity(segments.len() as u64 + SEGMENTS_LEFT),
                None => disk.set_full(true),
            }
            self.full.insert(store, disk);
        }
    }

    /// Reports a store's space usage to the pool, but only if the new value changes whether the store accepts new
    /// replicas.
    pub(crate) fn report_space(&mut self, host: HostId, store: StoreId) {
        let usage = self.slot(store).and_then(|slot| slot.drive.disk.usage().ok());
        let (Some(usage), Some(known)) = (usage, self.state.store(store)) else { return };
        let space = StoreSpace { used: ByteCount(usage.used), capacity: ByteCount(usage.capacity) };
        if known.has_space() == space.has_space() {
            return;
        }
        let command = match known.disk {
            Some(_) => DiskCommand::SetDiskSpace { disk: store, space }.into(),
            None => HostCommand::SetHostStore { host, store: space }.into(),
        };
        let _ = self.apply(&host.to_string(), command);
    }

    /// Damages the data of one block in the first `replicas` replicas of a volume, and nothing else.
    pub(crate) fn damage_block(&mut self, id: VolumeId, block: u64, replicas: usize) {
        let content = self.guests.get(&id).and_then(|guest| guest.live.get(block as usize)?.last().copied());
        let Some(content) = content.filter(|content| *content != 0) else { return };
        self.bad_blocks.insert((block, content));
        let stores = self.state.volumes.get(&id).map(|volume| volume.replicas.clone()).unwrap_or_default();
        for store in stores.into_iter().take(replicas) {
            // Checkpoint before corrupting the block: log replay would mistake damage past the last checkpoint for a
            // torn log tail.
            if self.checkpoint(store)
                && let Some(slot) = self.slot(store)
            {
                let damaged = corrupt(&slot.drive.disk, &block_of(content, block));
                damaged.unwrap_or_else(|error| panic!("{store}: {error}"));
            }
        }
    }

    /// Returns whether a volume or its origin was on a disk into which random corruption was injected. A resync spreads
    /// such corruption if no replica is intact.
    pub(crate) fn is_exposed(&self, id: VolumeId) -> bool {
        let (exposed, linked) = (&self.stash.exposed, &self.stash.linked);
        exposed.contains(&id) || linked.contains(&id) && !exposed.is_disjoint(linked)
    }

    /// Returns whether a block may legitimately be unreadable. `wanted` lists its valid contents; empty means any.
    pub(crate) fn may_be_bad(&self, id: VolumeId, block: u64, wanted: &[u64]) -> bool {
        let is_meant =
            |(bad, content): &(u64, u64)| *bad == block && (wanted.is_empty() || wanted.contains(content));
        self.bad_blocks.iter().any(is_meant) || self.is_exposed(id)
    }
}
