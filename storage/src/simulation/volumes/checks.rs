//! Compares the data that owners and replicas return with the data that was written.

use super::lab::Lab;
use super::{BLOCKS, Blocks};
use crate::owner::core::{Command, Reply};
use crate::replica::{Reader, Replica};
use crate::simulation::contents::content_of;
use crate::types::{IsrMember, View};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, StoreId, VolumeId};

impl Lab {
    pub(super) fn check_owner(&mut self, id: VolumeId) -> Result<(), String> {
        let views: Vec<View> = self.volumes[&id].snapshots.keys().map(|id| View::Snapshot(*id)).collect();
        for view in views.into_iter().chain([View::Live]) {
            let read = Command::Read { view, first: BlockIndex(0), count: BLOCKS as u32 };
            let data = match self.command(id, read)? {
                Reply::Read(Ok(data)) => data,
                reply => return Err(format!("{id} {view:?}: {reply:?}")),
            };
            let found = data.chunks_exact(BLOCK_BYTES).map(content_of).collect();
            self.compare(&format!("{id} {view:?}"), id, view, &found)?;
        }
        Ok(())
    }

    fn compare(&self, what: &str, id: VolumeId, view: View, found: &Blocks) -> Result<(), String> {
        let wanted = self.wanted(id, view);
        match found.iter().zip(wanted).position(|(found, wanted)| found != wanted) {
            Some(block) => Err(format!(
                "{what} holds {} in block {block}, it was written with {}",
                found[block], wanted[block]
            )),
            None => Ok(()),
        }
    }

    /// Verifies the live content and all snapshots of every in-sync replica against the expected data.
    pub(super) fn check_hosts(&self) -> Result<(), String> {
        for (id, volume) in &self.volumes {
            for IsrMember { store, incarnation } in &volume.pool.isr {
                let Some(engine) = &self.stores[store].engine else { continue };
                if self.incarnation_of(*store) != *incarnation {
                    continue;
                }
                let views = volume.snapshots.keys().map(|id| View::Snapshot(*id)).chain([View::Live]);
                for view in views {
                    self.check_replica(*store, engine.reader(), *id, view)?;
                }
            }
        }
        Ok(())
    }

    fn check_replica(&self, store: StoreId, reader: &Reader, id: VolumeId, view: View) -> Result<(), String> {
        let volume = &self.volumes[&id];
        let (replica, _) = reader.position(id);
        // If disk damage was injected, skip a replica that is incomplete, broken or behind, since a resync will restore
        // it.
        if self.has_damage && (replica.is_incomplete() || replica.is_broken() || self.is_behind(id, replica))
        {
            return Ok(());
        }
        let what = format!("{store} {id} {view:?}");
        let read = match reader.read(id, volume.pool.epoch, view, BlockIndex(0)..BlockIndex(BLOCKS)) {
            // Tolerate a refused read: log replay may have invalidated the replica, and it serves reads again only
            // after an owner attaches and resyncs it.
            Err(_) if self.has_damage || volume.is_closed => return Ok(()),
            read => read.map_err(|refused| format!("{what}: {refused}"))?,
        };
        let mut found = Vec::new();
        for (block, wanted) in read.into_iter().zip(self.wanted(id, view)) {
            match block {
                Ok(block) => found.push(block.data.map_or(0, |data| content_of(&data))),
                Err(_) if self.has_damage => found.push(*wanted),
                Err(error) => return Err(format!("{what}: {error}")),
            }
        }
        self.compare(&what, id, view, &found).map_err(|error| format!("{error}; {replica:?}"))
    }

    /// Returns whether another host's replica of the volume has later writes than `replica`.
    fn is_behind(&self, id: VolumeId, replica: Replica) -> bool {
        let engines = self.stores.values().filter_map(|store| store.engine.as_ref());
        engines.map(|engine| engine.reader().position(id).0.tail()).any(|tail| tail > replica.tail())
    }

    fn wanted(&self, id: VolumeId, view: View) -> &Blocks {
        let volume = &self.volumes[&id];
        match view {
            View::Live => &volume.live,
            View::Snapshot(snapshot) => &volume.snapshots[&snapshot].1,
        }
    }
}
