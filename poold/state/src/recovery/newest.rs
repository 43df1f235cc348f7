//! Information that a recovered pool state adopts from a newer state and from the local stores: replica locations,
//! volume sizes, credentials, and objects that are missing from the recovered state.

use super::{Recovery, RecoveryRun, is_recovered_since};
use crate::{
    limits::{DISKS_PER_HOST_MAX, VOLUME_BYTES_MAX},
    state::{
        DiskMaintenance, EpochStart, Event, EventKind, HostDisk, IsrMember, PoolState, Volume, is_same_log,
        volume::inventory::{Evidence, StoreInventory},
    },
};
use std::collections::{BTreeMap, BTreeSet};
use types::{StoreId, VolumeId, limits::BLOCK_BYTES};

/// Maximum number of events that a pool recovery logs for volumes missing from the recovered state. Further volumes
/// appear only in the hosts' own lists.
const UNKNOWN_EVENTS_MAX: usize = 256;

/// Collects what the recovery knows about changes made after `state`: a newer pool state, if any, and the inventories
/// of the stores that belong to this pool.
pub(super) fn evidence<'a>(state: &PoolState, recovery: &Recovery<'a>) -> Evidence<'a> {
    let newer = recovery.newest.filter(|newest| newest.revision >= state.revision);
    // Use only the inventories of stores whose log ID is in the pool state. An unknown disk at the same path may belong
    // to another pool, where the same volume ids mean other volumes.
    let is_known = |found: &&StoreInventory| {
        let mut known = recovery.newest.into_iter().chain([state]);
        known.any(|state| {
            let incarnation = state.store(found.store).and_then(|store| store.incarnation());
            incarnation.is_some_and(|incarnation| is_same_log(incarnation, &found.incarnation))
        })
    };
    Evidence {
        revision: state.revision,
        newer,
        is_same_log: newer.is_some_and(|newer| !is_recovered_since(newer, state.revision)),
        stores: recovery.stores.iter().filter(is_known).collect(),
        survivors: recovery.survivors,
    }
}

impl RecoveryRun<'_> {
    /// Keeps the disks that surviving hosts added after the backup was taken, since replicas may have moved to them.
    /// Returns the lines that describe this in the recovery plan.
    pub(super) fn keep_disks(&mut self, evidence: &Evidence<'_>) -> Vec<(String, String)> {
        let mut lines = Vec::new();
        let Some(newer) = evidence.newer else { return lines };
        for disk in newer.disks.values() {
            if self.state.disks.contains(&disk.id) || !self.survives(disk.host) {
                continue;
            }
            let fits = self.state.stores_of(disk.host).count() < DISKS_PER_HOST_MAX
                && self.state.check_disk_path(disk.host, &disk.path).is_ok();
            if fits {
                self.state.disks.insert(disk.id, HostDisk { duty: DiskMaintenance::Active, ..disk.clone() });
            }
            let message = match fits {
                true => "added after the backup, and stays in use",
                false => "added after the backup; its data stays, and `poolctl disk add` makes it available",
            };
            lines.push((format!("disk {}", newer.store_name(disk.id)), message.to_owned()));
        }
        lines
    }

    /// Takes the users and credentials from the newer pool state, so that nothing works again that was revoked after
    /// the backup.
    pub(super) fn keep_access(&mut self, evidence: &Evidence<'_>) {
        let (Some(newer), state) = (evidence.descendant(), &mut self.state) else { return };
        state.users.clone_from(&newer.users);
        state.tokens.retain(|token| newer.tokens.contains(&token.id));
        state.access_tokens.clone_from(&newer.access_tokens);
        state.grants.clone_from(&newer.grants);
        state.settings.oidc.clone_from(&newer.settings.oidc);
        // The selectors of limited roles depend on these.
        state.settings.access_keys.clone_from(&newer.settings.access_keys);
        state.settings.token_labels.clone_from(&newer.settings.token_labels);
    }

    /// Copies each volume's replica set and in-sync set from the newest known pool state into the state being
    /// recovered. The older state may list replicas that have since missed writes, or were freed by a relocation.
    pub(super) fn keep_replica_sets(&mut self) {
        let before = self.state.revision;
        let Some(newest) = self.recovery.newest.filter(|newest| newest.revision > before) else { return };
        for id in self.state.hosts.keys().copied().collect::<Vec<_>>() {
            if let (Some(host), Some(now)) = (self.state.hosts.get_mut(&id), newest.hosts.get(&id)) {
                host.incarnation.clone_from(&now.incarnation);
            }
        }
        for id in self.state.disks.keys().copied().collect::<Vec<_>>() {
            if let (Some(disk), Some(now)) = (self.state.disks.get_mut(&id), newest.disks.get(&id)) {
                disk.incarnation.clone_from(&now.incarnation);
            }
        }
        for now in newest.volumes.values() {
            // Omit replicas on hosts that the recovered state doesn't list as members. Keep one replica per host, which
            // cancels any relocation between a host's disks.
            let mut hosts = BTreeSet::new();
            let members = now.isr.iter().map(|member| member.store);
            let mut replicas: Vec<StoreId> = members.chain(now.replicas.iter().copied()).collect();
            let mut seen = BTreeSet::new();
            replicas.retain(|store| {
                let host = self.state.store(*store).filter(|it| it.host.is_member()).map(|it| it.host.id);
                seen.insert(*store) && host.is_some_and(|host| hosts.insert(host))
            });
            replicas.sort_unstable();
            let here = |member: &&IsrMember| replicas.contains(&member.store);
            let isr: Vec<IsrMember> = now.isr.iter().filter(here).cloned().collect();
            let left_out: Vec<IsrMember> = now.left_out.iter().filter(here).cloned().collect();
            let known = self.state.volumes.get_mut(&now.id);
            let Some(volume) = known.filter(|volume| !isr.is_empty() && volume.epoch <= now.epoch) else {
                continue;
            };
            volume.unclaimed_at.clone_from(&now.unclaimed_at);
            volume.unclaimed_at.retain(|store| !replicas.contains(store));
            (volume.replicas, volume.isr, volume.left_out) = (replicas, isr, left_out);
            volume.moving = None;
            volume.isr_version = volume.isr_version.max(now.isr_version).next();
            volume.chosen = now.chosen.filter(|chosen| volume.replicas.contains(chosen));
            volume.chosen_half_made = now.chosen_half_made && volume.chosen.is_some();
            if volume.chosen.is_some() {
                // Reset the epoch history: replicas other than the chosen one may have diverged, so earlier epochs must
                // not be compared.
                volume.epoch_history = vec![EpochStart { epoch: volume.epoch, start_seq: None }];
            }
        }
    }

    /// Raises each volume's size to the largest that a store or a newer pool state records. Otherwise a volume that
    /// grew after the recovered state was saved would silently lose the data beyond its old end.
    pub(super) fn keep_sizes(&mut self, evidence: &Evidence<'_>) {
        let known = self.recovery.newest.into_iter().flat_map(|newest| newest.volumes.values());
        let stored = evidence.stores.iter().flat_map(|store| &store.volumes).map(|(id, it)| (*id, it.size));
        let stored = stored
            .filter(|(_, size)| size.0 <= VOLUME_BYTES_MAX && size.0.is_multiple_of(BLOCK_BYTES as u64));
        for (id, size) in known.map(|volume| (volume.id, volume.size)).chain(stored) {
            if let Some(volume) = self.state.volumes.get_mut(&id).filter(|volume| volume.size < size) {
                volume.size = size;
            }
        }
    }

    /// Copies each volume's epoch history from the newest known pool state into the recovered state. The history shows
    /// that a volume opened after the backup has data, so that an empty store isn't mistaken for a valid replica of a
    /// blank volume.
    pub(super) fn keep_epoch_histories(&mut self) {
        let Some(newest) = self.recovery.newest else { return };
        for opened in newest.volumes.values() {
            let started = opened.epoch_history.iter().filter(|epoch| epoch.start_seq.is_some());
            let mut history: Vec<EpochStart> = started.copied().collect();
            let Some(volume) = self.state.volumes.get_mut(&opened.id).filter(|_| !history.is_empty()) else {
                continue;
            };
            let Some(present) = volume.epoch_history.last().copied() else { continue };
            history.retain(|epoch| epoch.epoch < present.epoch);
            volume.epoch_history = history;
            volume.begin_epoch(present.epoch, present.start_seq);
        }
    }

    /// Records in the recovery's report the objects known to have been created, resized or deleted since `before`, the
    /// pool state being recovered.
    pub(super) fn list_changed_objects(&mut self, before: &PoolState, evidence: &Evidence<'_>) {
        let mut note =
            |object: String, message: String| self.losses.differences.operations.push((object, message));
        for old in before.volumes.values() {
            let Some(volume) = self.state.volumes.get(&old.id) else { continue };
            let object = || format!("volume {}", volume.name);
            if volume.size > old.size {
                note(object(), format!("resized after the backup, and keeps its size of {}", volume.size));
            }
            let later = evidence.descendant().map(|newer| newer.volumes.get(&old.id));
            let was_opened = old.was_opened();
            let lacks = |store: &&&StoreInventory| {
                was_opened && old.isr_member(store.store).is_some() && !store.volumes.contains_key(&old.id)
            };
            match (later, evidence.stores.iter().find(lacks)) {
                (Some(None), _) => {
                    let message = "deleted after the backup; it is listed again, but has data only if a host missed the deletion";
                    note(object(), message.to_owned());
                }
                (Some(Some(later)), _) if later.replicas != old.replicas => {
                    let stores: Vec<String> =
                        later.replicas.iter().map(|it| self.state.store_name(*it)).collect();
                    note(
                        object(),
                        format!("its replicas have moved after the backup, to {}", stores.join(", ")),
                    );
                }
                (None, Some(store)) => {
                    let store = self.state.store_name(store.store);
                    note(
                        object(),
                        format!("{store} has no replica any more; it was moved or deleted after the backup"),
                    );
                }
                (Some(Some(_)), _) | (None, None) => {}
            }
        }
        let Some(newer) = evidence.newer else { return };
        for host in newer.members().filter(|host| !before.hosts.contains(&host.id)) {
            let message = "joined after the backup, and is not a member; the replicas on its disks stay there and are not used";
            note(format!("host {}", host.name), message.to_owned());
        }
        for vm in before.vms.values() {
            if newer.vms.get(&vm.id).is_some_and(|later| later.spec.root() != vm.spec.root()) {
                let message = "updated after the backup; it boots the backup's image and root disk with its present \
                               volumes, so repeat the `poolctl container update`";
                note(format!("container {}", vm.name), message.to_owned());
            }
        }
        for template in newer.templates.values() {
            let number = template.newest().number;
            if before.templates.get(&template.id).is_none_or(|old| old.newest().number < number) {
                let message = format!(
                    "version {number} is newer than the backup; the data of its disks stays, so create it again"
                );
                note(format!("template {}", template.name), message);
            }
        }
    }

    /// Lists the volumes and VMs that are newer than `before`, as far as this host knows of them.
    pub(super) fn list_unknown_objects(&mut self, before: &PoolState, evidence: &Evidence<'_>) {
        let is_unknown = |id: &VolumeId| !self.state.volumes.contains(id) && !before.volumes.contains(id);
        let mut unknown = BTreeMap::new();
        for store in &evidence.stores {
            let is_new =
                |id: &VolumeId| is_unknown(id) && !before.unclaimed.contains(id) && id.0 > before.revision;
            for (id, found) in store.volumes.iter().filter(|(id, _)| is_new(id)) {
                let name = if found.name.is_empty() { id.to_string() } else { found.name.clone() };
                unknown.insert(*id, (name, format!("{id} at {}", self.state.store_name(store.store))));
            }
        }
        if let Some(newest) = self.recovery.newest {
            let describe = |volume: &Volume| {
                let hosts: Vec<String> =
                    volume.replicas.iter().map(|store| newest.store_name(*store)).collect();
                (
                    volume.id,
                    (volume.name.clone(), format!("{}, {} at {}", volume.id, volume.size, hosts.join(", "))),
                )
            };
            unknown.extend(newest.volumes.values().filter(|volume| is_unknown(&volume.id)).map(describe));
            let vms = newest.vms.values().filter(|vm| !self.state.vms.contains(&vm.id));
            self.losses.unknown_vms = vms.map(|vm| vm.name.clone()).collect();
        }
        self.losses.unknown_volumes = unknown.into_values().collect();
        for (ordinal, (name, place)) in (1..).zip(self.losses.unknown_volumes.iter().take(UNKNOWN_EVENTS_MAX))
        {
            self.state.events.push(Event {
                revision: self.state.revision,
                ordinal,
                time_ms: self.recovery.now_ms,
                kind: EventKind::VolumeChanged,
                object: format!("volume {name}"),
                message: format!(
                    "newer than the recovered state, which does not know it; its data stays: {place}"
                ),
                labels: Default::default(),
                cause: None,
                user: String::new(),
                changes: Vec::new(),
            });
        }
    }
}
