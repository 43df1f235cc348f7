//! Finds VMs, volumes and snapshots by name, host, network, address or VM, without reading the others.
//!
//! Results are right even in the middle of an entry, or after a state was decoded: the objects that have changed since the
//! index was updated are read directly.

use super::{NicSpec, PoolState, Snapshot, SnapshotState, Table, Vm, VmSnapshot, Volume};
use imbl::OrdSet;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use types::{HostId, MacAddress, NetworkId, SnapshotId, VmId, VmSnapshotId, VolumeId};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// The hash of a name, which another name may share.
    Name(u64),
    /// The host of a VM, or of a volume's owner or process.
    Host(HostId),
    /// The network of a desired or running NIC, as with the following keys.
    Network(NetworkId),
    /// A network of a VM that has forwards or further addresses.
    Extras(NetworkId),
    Mac(MacAddress),
    Address(NetworkId, Ipv4Addr),
    /// The VM of a snapshot.
    Vm(VmId),
    /// The volume with a snapshot's memory.
    Memory(VolumeId),
    /// A snapshot that is not ready.
    Pending,
}

impl Key {
    fn name(name: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Self::Name(hasher.finish())
    }
}

pub(super) trait Keyed: Clone + PartialEq {
    type Id: Ord + Copy;
    fn keys(&self) -> BTreeSet<Key>;
}

impl Keyed for Vm {
    type Id = VmId;

    fn keys(&self) -> BTreeSet<Key> {
        let has_extras = |nic: &NicSpec| !nic.options.forwards.is_empty() || !nic.options.also.is_empty();
        let any_has_extras = self.all_nics().any(has_extras);
        let of_nics = self.all_nics().flat_map(|nic| {
            [
                Some(Key::Network(nic.network)),
                any_has_extras.then_some(Key::Extras(nic.network)),
                nic.mac.map(Key::Mac),
                nic.ip.map(|ip| Key::Address(nic.network, ip)),
            ]
        });
        of_nics.chain([Some(Key::name(&self.name)), self.placement.map(Key::Host)]).flatten().collect()
    }
}

impl Keyed for Volume {
    type Id = VolumeId;

    fn keys(&self) -> BTreeSet<Key> {
        let hosts = [self.owner.map(|owner| owner.host), self.service.as_ref().map(|service| service.host)];
        hosts.into_iter().flatten().map(Key::Host).chain([Key::name(&self.name)]).collect()
    }
}

impl Keyed for Snapshot {
    type Id = SnapshotId;

    fn keys(&self) -> BTreeSet<Key> {
        (!matches!(self.state, SnapshotState::Ready { .. })).then_some(Key::Pending).into_iter().collect()
    }
}

impl Keyed for VmSnapshot {
    type Id = VmSnapshotId;

    fn keys(&self) -> BTreeSet<Key> {
        let memory = self.memory.as_ref().map(|memory| Key::Memory(memory.volume));
        [Some(Key::Vm(self.vm)), memory, (!self.is_ready()).then_some(Key::Pending)]
            .into_iter()
            .flatten()
            .collect()
    }
}

#[derive(Debug, Clone)]
pub(super) struct KeyIndex<V: Keyed> {
    seen: Table<V::Id, V>,
    /// Every ID is present. `None` only marks the start of a key's range.
    entries: OrdSet<(Key, Option<V::Id>)>,
}

impl<V: Keyed> Default for KeyIndex<V> {
    fn default() -> Self {
        Self { seen: Table::default(), entries: OrdSet::new() }
    }
}

impl<V: Keyed> KeyIndex<V> {
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        self.entries == other.entries
    }

    pub(super) fn follow(&mut self, table: &Table<V::Id, V>) {
        std::mem::replace(&mut self.seen, table.clone()).changes(table, |id, old, new| {
            let [old, new] = [old, new].map(|object| object.map(V::keys).unwrap_or_default());
            for key in old.difference(&new) {
                self.entries.remove(&(*key, Some(*id)));
            }
            self.entries.extend(new.difference(&old).map(|key| (*key, Some(*id))));
        });
    }

    /// Returns the keys within `range` that the objects of `table` have, in order.
    fn find(&self, table: &Table<V::Id, V>, range: &RangeInclusive<Key>) -> Vec<(Key, V::Id)> {
        let (mut changed, mut found) = (BTreeSet::new(), Vec::new());
        self.seen.changes(table, |id, _, new| {
            changed.insert(*id);
            let keys = new.into_iter().flat_map(V::keys);
            found.extend(keys.filter(|key| range.contains(key)).map(|key| (key, *id)));
        });
        let known = self.entries.range((*range.start(), None)..).take_while(|(key, _)| key <= range.end());
        found.extend(known.filter_map(|(key, id)| Some((*key, id.filter(|id| !changed.contains(id))?))));
        if !changed.is_empty() {
            found.sort();
        }
        found
    }

    fn objects<'a>(&self, table: &'a Table<V::Id, V>, key: Key) -> impl Iterator<Item = &'a V> + use<'a, V> {
        self.find(table, &(key..=key)).into_iter().filter_map(|(_, id)| table.get(&id))
    }
}

impl PoolState {
    /// Returns the VMs that have a key, in the order of their IDs.
    pub(crate) fn vms_with(&self, key: Key) -> impl Iterator<Item = &Vm> {
        self.index.vm_keys.objects(&self.vms, key)
    }

    /// Returns the volumes that have a key, in the order of their IDs.
    pub(crate) fn volumes_with(&self, key: Key) -> impl Iterator<Item = &Volume> {
        self.index.volume_keys.objects(&self.volumes, key)
    }

    /// Returns the VM snapshots that have a key, oldest first.
    pub(crate) fn vm_snapshots_with(&self, key: Key) -> impl Iterator<Item = &VmSnapshot> {
        self.index.vm_snapshot_keys.objects(&self.vm_snapshots, key)
    }

    /// Returns the volumes that have a snapshot which is being taken or deleted.
    pub(crate) fn volumes_with_pending_snapshots(&self) -> BTreeSet<VolumeId> {
        self.index.snapshot_keys.objects(&self.snapshots, Key::Pending).map(|it| it.volume).collect()
    }

    /// Returns the VM of this name. Only a limited role's view has several, which are hidden.
    pub fn vms_named(&self, name: &str) -> impl Iterator<Item = &Vm> {
        self.vms_with(Key::name(name)).filter(move |vm| vm.name == name)
    }

    /// Returns the volume of this name, as [`Self::vms_named`] does for VMs.
    pub fn volumes_named(&self, name: &str) -> impl Iterator<Item = &Volume> {
        self.volumes_with(Key::name(name)).filter(move |volume| volume.name == name)
    }

    /// Returns the VMs that have or want a NIC on a network.
    pub fn vms_on_network(&self, network: NetworkId) -> impl Iterator<Item = &Vm> {
        self.vms_with(Key::Network(network))
    }

    /// Returns the VM that has or wants a NIC with this address.
    pub fn vms_with_mac(&self, mac: MacAddress) -> impl Iterator<Item = &Vm> {
        self.vms_with(Key::Mac(mac))
    }

    /// Returns the VMs that have one of these as their name, the name of a volume or a MAC address, in the order of their
    /// IDs. Without any, it returns all.
    #[must_use]
    pub fn vms_by_keys(&self, keys: &[String]) -> Vec<&Vm> {
        if keys.is_empty() {
            return self.vms.values().collect();
        }
        let ids = keys.iter().flat_map(|key| {
            let by_mac = key.parse().into_iter().flat_map(|mac| self.vms_with_mac(mac));
            let by_volume = self.volumes_named(key).filter_map(|volume| volume.attached_to);
            self.vms_named(key).chain(by_mac).map(|vm| vm.id).chain(by_volume)
        });
        ids.collect::<BTreeSet<_>>().iter().filter_map(|id| self.vms.get(id)).collect()
    }

    /// Returns the volumes outside the trash that have these names, in the order of their IDs. Without any, it returns all.
    #[must_use]
    pub fn listed_volumes_named(&self, names: &[String]) -> Vec<&Volume> {
        if names.is_empty() {
            return self.listed_volumes().collect();
        }
        let named =
            names.iter().flat_map(|name| self.volumes_named(name)).filter(|volume| volume.trashed.is_none());
        named.map(|volume| (volume.id, volume)).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Returns the addresses of the VMs on a network, in ascending order.
    pub(crate) fn vm_addresses(&self, network: NetworkId) -> impl Iterator<Item = Ipv4Addr> {
        let all = Key::Address(network, Ipv4Addr::UNSPECIFIED)..=Key::Address(network, Ipv4Addr::BROADCAST);
        let found = self.index.vm_keys.find(&self.vms, &all).into_iter();
        found.filter_map(|(key, _)| if let Key::Address(_, ip) = key { Some(ip) } else { None })
    }
}

#[cfg(test)]
mod tests {
    use crate::{fixture::Pool, state::HaPolicy};

    #[test]
    fn a_lookup_sees_the_changes_that_the_index_has_not_followed() {
        let mut pool = Pool::new(3);
        let hosts = pool.hosts();
        let [first, second] = ["a", "b"].map(|name| pool.running_vm(name, hosts[1], HaPolicy::Restart));
        let mut state = pool.state.clone();
        let renamed = state.vms.get_mut(&first).unwrap();
        renamed.name = "c".to_owned();
        assert_eq!(Vec::from_iter(state.vms_on(hosts[1]).map(|vm| vm.id)), [first, second]);
        state.vms.get_mut(&second).unwrap().placement = Some(hosts[2]);
        let on = |host| Vec::from_iter(state.vms_on(host).map(|vm| vm.id));
        assert_eq!([on(hosts[1]), on(hosts[2])], [[first], [second]]);
        assert_eq!(["a", "b", "c"].map(|name| state.vms_named(name).count()), [0, 1, 1]);
    }
}
