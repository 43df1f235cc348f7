//! Cloud-init seeds: a unique instance ID for each VM, and seed texts that are stored once and shared between VMs.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_range},
    limits::{SEED_TEXT_BYTES_MAX, SEED_TEXTS_BYTES_MAX},
    outcome::Outcome,
    rejection::{Field, Rejection, TemplateRejection, VmRejection},
    spec::{NetworkConfig, SeedChange, UserKeys, VmSpec},
    state::{ContentHash, GuestSeed, PoolState, Product, SeedText, Vm},
};
use std::collections::BTreeSet;
use types::{ByteCount, Epoch, VmId};

impl PoolState {
    /// Returns a globally unique identifier for a guest: VM IDs are never reused, and pool IDs are random.
    #[must_use]
    pub fn identity_of(&self, vm: VmId) -> String {
        format!("{}-{vm}", self.settings.pool_id)
    }

    /// Returns the VM generation ID, which changes when the VM's disks are reverted or cloned. The guest must notice
    /// such a change, or it would repeat random numbers that it has already used.
    #[must_use]
    pub fn generation_of(&self, vm: &Vm) -> String {
        format!("{}-{}", self.identity_of(vm.id), vm.went_back)
    }

    /// Returns the hashes of the seed texts that existing or pending VMs and VM snapshots refer to.
    pub(crate) fn needed_texts(&self) -> BTreeSet<ContentHash> {
        let earlier = self.vms.values().filter_map(|vm| Some(&vm.container.undo.as_ref()?.settings));
        let files =
            earlier.chain(self.container_updates().map(|(_, update)| &update.to)).flat_map(|it| it.texts());
        self.live_specs().flat_map(VmSpec::texts).chain(files).collect()
    }

    /// Returns the settings of all existing and pending VMs, of snapshots with memory, and of backups in progress.
    pub(crate) fn live_specs(&self) -> impl Iterator<Item = &VmSpec> {
        let vms = self.vms.values().flat_map(|vm| [Some(&vm.spec), vm.booted.as_deref()]).flatten();
        let clones = self.clonings.values().map(|cloning| &cloning.spec);
        let being_made = self.provisionings.values().filter_map(|provisioning| match &provisioning.product {
            Product::Vm(vm) => Some(&vm.spec),
            Product::Template(_) | Product::Copy(_) | Product::Update(_) => None,
        });
        let with_memory = self.vm_snapshots.values().filter_map(|it| Some(&*it.memory.as_ref()?.spec));
        let captured = self.backup_jobs.values().filter_map(|job| job.capture.as_ref()?.spec.as_deref());
        vms.chain(clones).chain(captured).chain(being_made).chain(with_memory)
    }
}

impl Vm {
    /// Modifies the VM's cloud-init settings with `note`. The running configuration is modified too, so that the edit
    /// doesn't show as a pending change.
    pub(crate) fn note_in_seed(&mut self, note: impl Fn(&mut GuestSeed)) {
        for spec in self.booted.as_deref_mut().into_iter().chain([&mut self.spec]) {
            if let Some(seed) = &mut spec.seed {
                note(seed);
            }
        }
        self.booted.take_if(|machine| **machine == self.spec);
    }
}

impl Change<'_> {
    /// Returns a VM's seed with `change` applied, and stores a new custom network configuration as a seed text.
    pub(crate) fn changed_seed(
        &mut self,
        vm: &str,
        seed: Option<&GuestSeed>,
        change: &SeedChange,
    ) -> Result<Box<GuestSeed>, Rejection> {
        let mut seed = Box::new(seed.ok_or_else(|| VmRejection::NoSeed { vm: vm.to_owned() })?.clone());
        if let Some(keys) = &change.keys {
            seed.replace_keys(keys, self.index).reset = self.index;
        }
        match &change.network {
            None => {}
            Some(NetworkConfig::Dhcp) => seed.network_config = None,
            Some(NetworkConfig::Custom(text)) => {
                self.prune_seed_texts();
                self.store_seed_texts(std::slice::from_ref(text))?;
                seed.network_config = Some(text.hash());
            }
        }
        seed.check()?;
        Ok(seed)
    }

    /// Makes cloud-init rewrite the guest's network configuration if a change to the VM has made it out of date.
    pub(crate) fn note_network_change(
        &mut self,
        before: &Vm,
        change: Option<&SeedChange>,
    ) -> Result<(), Rejection> {
        if self.state.replays(OldRule::FixedGuestSettings) || before.epoch == Epoch(0) {
            return Ok(());
        }
        let vm = self.vm_mut(before.id)?;
        let macs = |spec: &VmSpec| spec.nics.iter().map(|nic| nic.mac).collect::<Vec<_>>();
        let is_generated = vm.spec.seed.as_ref().is_some_and(|seed| seed.network_config.is_none());
        let is_given = change.is_some_and(|change| change.network.is_some());
        if is_given || (is_generated && macs(&before.spec) != macs(&vm.spec)) {
            vm.note_in_seed(|seed| seed.network_changed = true);
        }
        Ok(())
    }

    pub(crate) fn record_vm_keys(&mut self, id: VmId, keys: &UserKeys, replace: bool) -> Applied {
        let index = self.index;
        let vm = self.vm_mut(id)?;
        vm.note_in_seed(|seed| {
            if replace {
                seed.replace_keys(keys, index);
            } else {
                seed.add_keys(keys);
            }
        });
        vm.spec.seed.as_ref().map_or(Ok(()), |seed| seed.check())?;
        Ok(Outcome::Vm(id))
    }

    pub(super) fn forget_vm_password(&mut self, id: VmId) -> Applied {
        self.vm_mut(id)?.note_in_seed(|seed| seed.password_hash = None);
        Ok(Outcome::Vm(id))
    }

    /// Stores the cloud-init texts of a new VM. If creating the VM is then rejected, the whole log entry is rejected
    /// and the texts are discarded.
    pub(crate) fn store_seed_texts(&mut self, texts: &[SeedText]) -> Result<(), Rejection> {
        for text in texts {
            check_range(Field::SeedText, text.bytes().len() as u64, 1, SEED_TEXT_BYTES_MAX)?;
            self.state.seed_texts.insert(text.hash(), text.clone());
        }
        let sizes = self.state.seed_texts.values().map(|text| text.bytes().len() as u64);
        if !texts.is_empty() && sizes.sum::<u64>() > SEED_TEXTS_BYTES_MAX {
            return Err(TemplateRejection::TextsFull { max: ByteCount(SEED_TEXTS_BYTES_MAX) }.into());
        }
        Ok(())
    }

    /// Removes the stored cloud-init texts (user data and network configuration) that no VM refers to any more.
    pub(crate) fn prune_seed_texts(&mut self) {
        if self.state.seed_texts.is_empty() {
            return;
        }
        let needed = self.state.needed_texts();
        let gone: Vec<ContentHash> =
            self.state.seed_texts.keys().filter(|text| !needed.contains(text)).copied().collect();
        for text in gone {
            self.state.seed_texts.remove(&text);
        }
    }

    /// Returns a VM's seed with its instance ID filled in. Fails if a text that the seed refers to is not stored.
    pub(crate) fn with_identity(
        &self,
        id: VmId,
        seed: Option<&GuestSeed>,
    ) -> Result<Option<Box<GuestSeed>>, Rejection> {
        let Some(seed) = seed else { return Ok(None) };
        if seed.texts().any(|text| !self.state.seed_texts.contains(&text)) {
            return Err(TemplateRejection::TextMissing.into());
        }
        let mut seed = Box::new(seed.clone());
        if seed.instance_id.is_empty() {
            seed.instance_id = self.state.identity_of(id);
        }
        Ok(Some(seed))
    }
}
