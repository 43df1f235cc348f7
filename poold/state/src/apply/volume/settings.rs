//! Online changes to a volume: size, IOPS and bandwidth limits, name and replica count.
//!
//! A new replica count is only recorded here. The planner adds replicas on other hosts one at a time, and drops surplus
//! ones once enough others are in sync ([`surplus_replica`](crate::PoolState::surplus_replica)).

use super::lifecycle::check_size;
use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_name},
    command::SetVolume,
    outcome::Outcome,
    rejection::{Field, ObjectKind, Rejection, VolumeRejection, check_setting},
    state::{BackupSource, EventKind, PoolState, Store, Volume, VolumeLimits},
};
use types::{ByteCount, HostId, VolumeId, settings::VolumeSetting};

impl PoolState {
    /// Checks that there are enough hosts for `wanted` replicas of a volume, counting its existing replicas on hosts
    /// that are not being removed.
    fn check_enough_replica_hosts(&self, volume: &Volume, wanted: u32) -> Result<(), Rejection> {
        let present = self.staying_replicas(volume);
        let has_one = |host: HostId| present.iter().any(|store| self.host_of_store(*store) == host);
        let is_other = |store: &Store<'_>| !has_one(store.host.id) && self.is_free_for(volume, store.id());
        let count = |fits: fn(&Store<'_>) -> bool| {
            present.len() + self.hosts_with(|store| is_other(store) && fits(store))
        };
        let (may, can) = (count(|store| store.may_have_replicas()), count(|store| store.takes_replicas()));
        // Also count drained and down hosts as possible replica hosts; the volume gets its replicas on them when they
        // return.
        let is_later = self.counts_absent_hosts() && wanted as usize <= self.replica_hosts().count();
        if can >= wanted as usize || is_later && can == may {
            return Ok(());
        }
        let (wanted, can, may) = (u64::from(wanted), can as u64, may as u64);
        Err(if may >= wanted {
            self.no_space(wanted, can)
        } else {
            Rejection::NotEnoughHosts { wanted, up: may }
        })
    }
}

impl Change<'_> {
    /// Increases a volume's size. Its owner and replicas pick up the new size from the pool state.
    pub(crate) fn resize_volume(&mut self, id: VolumeId, size: ByteCount) -> Applied {
        check_size(size)?;
        self.check_not_template_disk(id)?;
        self.state.check_content_may_change(id)?;
        let volume = self.volume_mut(id)?;
        if size < volume.size {
            let (name, from) = (volume.name.clone(), volume.size);
            return Err(Rejection::Volume(VolumeRejection::VolumeWouldShrink {
                volume: name,
                size: from,
                wanted: size,
            }));
        }
        if size > volume.size {
            let message = format!("grew from {} to {size}", volume.size);
            volume.size = size;
            self.volume_changed(id, message)?;
        }
        Ok(Outcome::Volume(id))
    }

    pub(crate) fn limit_volume(&mut self, id: VolumeId, limits: VolumeLimits) -> Applied {
        if let Some(operations) = limits.operations_per_s {
            check_setting(Field::Operations, operations, VolumeSetting::Iops.range())?;
        }
        if let Some(bytes) = limits.bytes_per_s {
            check_setting(Field::Bandwidth, bytes, VolumeSetting::Bandwidth.range())?;
        }
        let volume = self.volume_mut(id)?;
        if volume.limits != limits {
            volume.limits = limits;
            self.volume_changed(id, "has new limits".into())?;
        }
        Ok(Outcome::Volume(id))
    }

    pub(crate) fn set_volume(&mut self, set: &SetVolume) -> Applied {
        let id = set.volume;
        let present = self.state.volume(id)?.limits;
        let merged = |wanted: Option<u64>, present: Option<u64>| match wanted {
            None => present,
            Some(wanted) => (wanted > 0).then_some(wanted),
        };
        let limits = VolumeLimits {
            operations_per_s: merged(set.operations_per_s, present.operations_per_s),
            bytes_per_s: merged(set.bytes_per_s, present.bytes_per_s),
        };
        if let Some(name) = &set.name {
            self.rename_volume(id, name)?;
        }
        if let Some(replicas) = set.replicas {
            self.set_replicas(id, replicas)?;
        }
        self.limit_volume(id, limits)
    }

    pub(crate) fn rename_volume(&mut self, id: VolumeId, name: &str) -> Result<(), Rejection> {
        let old = self.state.volume(id)?.name.clone();
        if old == name {
            return Ok(());
        }
        check_name(
            ObjectKind::Volume,
            name,
            self.state.volumes_named(name).map(|volume| volume.name.as_str()),
        )?;
        self.volume_mut(id)?.name = name.to_owned();
        self.rename_in_tasks(&format!("volume {old}"), &format!("volume {name}"));
        self.rename_in_backups(BackupSource::Volume(id))?;
        self.volume_changed(id, format!("was called {old} before"))
    }

    fn set_replicas(&mut self, id: VolumeId, wanted: u32) -> Result<(), Rejection> {
        check_setting(Field::Replicas, wanted.into(), VolumeSetting::Replicas.range())?;
        self.mark_replicas_explicit(id)?;
        let volume = self.state.volume(id)?;
        let before = volume.replicas_wanted;
        if wanted == before {
            return Ok(());
        }
        if wanted > before {
            self.state.check_enough_replica_hosts(volume, wanted)?;
        }
        if volume.would_stall(volume.replicas.len(), wanted) {
            let behind = volume.replicas.iter().find(|store| volume.isr_member(**store).is_none());
            let host = behind.map(|store| self.state.store_name(*store)).unwrap_or_default();
            let volume = volume.name.clone();
            return Err(Rejection::Volume(VolumeRejection::ReplicaNotInSync { volume, host }));
        }
        self.volume_mut(id)?.replicas_wanted = wanted;
        let message = format!("replica count changed from {before} to {wanted}");
        self.volume_changed(id, message)
    }

    pub(crate) fn mark_replicas_explicit(&mut self, id: VolumeId) -> Result<(), Rejection> {
        if !self.state.replays(OldRule::OnlyPresentHostsCount) {
            self.volume_mut(id)?.replicas_explicit = true;
        }
        Ok(())
    }

    /// Raises the replica count of all volumes that are below the pool's default. A volume whose writes would then
    /// stall for a resync is left for a later call.
    pub(crate) fn raise_replicas(&mut self) -> Applied {
        let default = self.state.default_replicas();
        let below = self.state.volumes_below_default();
        let raised: Vec<VolumeId> =
            below.filter(|it| !it.would_stall(it.replicas.len(), default)).map(|it| it.id).collect();
        for id in &raised {
            self.volume_mut(*id)?.replicas_wanted = default;
        }
        if !raised.is_empty() {
            let message = format!("{} raised to {default} replicas by {}", raised.len(), self.principal);
            self.event(EventKind::VolumeChanged, "volumes".to_owned(), message);
        }
        Ok(Outcome::Done)
    }

    fn volume_changed(&mut self, id: VolumeId, message: String) -> Result<(), Rejection> {
        let object = format!("volume {}", self.state.volume(id)?.name);
        self.event(EventKind::VolumeChanged, object, message);
        Ok(())
    }
}
