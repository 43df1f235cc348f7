//! Predicts when changes reach running guests. An end-to-end test compares the prediction with `Vm.pending`.

use crate::{
    commands::apply::{
        current::Current,
        manifest::Manifest,
        schema::{Kind, METADATA},
        settings::{Settings, list_edits},
        step::{Difference, Effect, Step},
    },
    failure::Failure,
};
use proto::{
    Feature,
    settings::{Rule, TakesEffect},
    v1,
};
use std::collections::BTreeSet;

/// When a disk that the files no longer list leaves a running guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DiskRemoval {
    /// The guest may have it mounted, and would lose its unwritten data.
    #[default]
    AtBoot,
    HotUnplug,
}

/// Sets the effects of a step's differences. Fails for a change that needs a VM to be stopped.
pub fn predict(
    manifest: &Manifest,
    step: &mut Step,
    current: &Current,
    booted: &BTreeSet<&str>,
    removal: DiskRemoval,
) -> Result<(), Failure> {
    let is_on_network =
        |vm: &&v1::Vm| !vm.host.is_empty() && vm.nics.iter().any(|nic| nic.network == step.name);
    let affected = match step.kind {
        Kind::Vm => current.vms.get(&step.name).filter(|vm| booted.contains(&*vm.name)),
        Kind::Network => booted.iter().filter_map(|vm| current.vms.get(*vm)).find(is_on_network),
        _ => None,
    };
    let Some(vm) = affected else { return Ok(()) };
    let (before, after) = (&step.current, &step.current.with(&manifest.settings));
    let has_effect = |key: &str, effect| manifest.kind.rule(key).is_some_and(|rule| rule.effect == effect);
    let needs_stop = |key: &&str| match *key {
        "subnet" | "gateway" => {
            after.has("nat") || after.has("private") || before.has("subnet") != after.has("subnet")
        }
        _ => has_effect(key, TakesEffect::WhileStopped),
    };
    if let Some(key) = step.changed().into_iter().find(needs_stop) {
        let cause = format!("`{key}` can't change while vm {} is {}", vm.name, vm.state);
        return Err(manifest
            .blocked(key, "VM_NOT_STOPPED", cause)
            .with_remedy("give the VM `power: stopped`"));
    }
    if step.kind == Kind::Network {
        let by_dhcp = step.fields.iter_mut().filter(|it| has_effect(it.field, TakesEffect::NextBoot));
        by_dhcp.for_each(|difference| difference.effect = Effect::Reboot);
        return Ok(());
    }
    if step.changes_container() {
        let settings = step.fields.iter_mut().filter(|it| !METADATA.contains(&it.field));
        settings.for_each(|difference| difference.effect = Effect::Restart);
        return Ok(());
    }
    let wanted = after.names("disks");
    let unlisted =
        before.names("disks").into_iter().find(|disk| !wanted.contains(disk) && vm.disks.contains(disk));
    if let Some(disk) = unlisted.filter(|_| removal == DiskRemoval::AtBoot) {
        if current.pool.feature_level < Feature::DeferredUnplug.level() {
            let cause =
                format!("disk `{disk}` can stay until the next boot only when all hosts are upgraded");
            let remedy = "unmount it in the guest and pass --unplug, or give the VM `power: stopped`";
            return Err(manifest.blocked("disks", "LEVEL_TOO_LOW", cause).with_remedy(remedy));
        }
        step.keeps_disks = true;
    }
    let guest = Guest { vm, running: Settings::of(Kind::Vm, vm), before, after };
    step.pending.clone_from(&vm.pending);
    for Difference { field, effect, .. } in &mut step.fields {
        *effect = if *field == "disks" && step.keeps_disks { Effect::Reboot } else { guest.effect(field) };
        let name = Kind::Vm.rule(field).map_or(*field, Rule::name);
        step.pending.retain(|other| other != name);
        let is_part_of_machine = field.starts_with("pc.") && vm.pc.is_none();
        step.pending.extend((*effect == Effect::Reboot && !is_part_of_machine).then(|| name.to_owned()));
    }
    Ok(())
}

/// A booted VM, with its desired settings before and after a step.
struct Guest<'a> {
    vm: &'a v1::Vm,
    /// Has only the settings that are printed at the top level.
    running: Settings,
    before: &'a Settings,
    after: &'a Settings,
}

impl Guest<'_> {
    fn is_pending(&self, key: &str) -> bool {
        self.vm.pending.iter().any(|pending| pending == key)
    }

    fn effect(&self, key: &str) -> Effect {
        let Self { running, after, .. } = self;
        let keeps_models = |old: Vec<String>, new: Vec<String>| {
            old.iter()
                .filter(|it| new.contains(it))
                .all(|it| model(running, key, it) == model(after, key, it))
        };
        let effect = Kind::Vm.rule(key).map_or(TakesEffect::NextBoot, |rule| rule.effect);
        let is_immediate = match key {
            _ if effect == TakesEffect::Now => true,
            _ if effect == TakesEffect::NowIfOff => after.text(key) == "none",
            // Any other change is immediate if it restores what the guest runs with.
            "nics" => running.nics() == after.nics() && !self.changes_address(),
            "bus" => self.is_pending(key),
            "cpu_profile" => self.is_pending(key) && running.value(key) == after.value(key),
            "pc.disk_models" => keeps_models(running.names("disks"), after.names("disks")),
            "pc.nic_models" => keeps_models(running.macs(), after.macs()),
            _ => running.value(key) == after.value(key),
        };
        match (is_immediate, effect == TakesEffect::HotPlug && self.can_hot_plug(key)) {
            (true, _) => Effect::Now,
            (false, true) => Effect::HotPlug,
            (false, false) => Effect::Reboot,
        }
    }

    /// Returns whether a plugged NIC gets another address, or gets it in another way.
    fn changes_address(&self) -> bool {
        self.after.nic_settings().iter().any(|wanted| {
            let mut plugged =
                self.vm.nics.iter().filter(|it| it.mac == wanted.nic.mac && it.network == wanted.nic.network);
            plugged.any(|nic| {
                !wanted.ip.is_empty() && wanted.ip != nic.ip
                    || wanted.options().manual_ip != nic.options.as_ref().is_some_and(|it| it.manual_ip)
            })
        })
    }

    fn can_hot_plug(&self, key: &str) -> bool {
        let Self { vm, running, before, after } = self;
        let has_pci = (before.text("bus") == "pci") != self.is_pending("bus") && after.text("bus") == "pci";
        has_pci
            && match key {
                "memory_bytes" => {
                    let range = vm.boot_memory_bytes..=before.get("memory_max_bytes");
                    !self.is_pending("memory_max_bytes") && range.contains(&after.get(key))
                }
                "disks" => {
                    let wanted = after.names(key);
                    let (removed, added) = list_edits(&vm.disks, &wanted);
                    let is_virtio =
                        |settings, disk: &str| model(settings, "pc.disk_models", disk) == "virtio";
                    removed.iter().all(|disk| is_virtio(running, disk) && !added.contains(disk))
                        && added.iter().all(|disk| is_virtio(after, disk))
                }
                "nics" => {
                    let wanted = after.nics();
                    let (removed, added) = list_edits(&running.nics(), &wanted);
                    removed.iter().all(|nic| !added.contains(nic)) && !self.changes_address()
                }
                "pc.cdroms" => vm.pc.as_ref().is_some_and(|pc| after.names(key).len() <= pc.cdroms.len()),
                _ => false,
            }
    }
}

/// Returns the model of a device. `key` names the exceptions, and its singular the common model.
fn model<'a>(settings: &'a Settings, key: &str, device: &str) -> &'a str {
    settings.value(key)[device]
        .as_str()
        .or(settings.value(key.trim_end_matches('s')).as_str())
        .unwrap_or("virtio")
}
