//! Checks that each volume and MAC address belongs to one VM, and plans their transfer between VMs.

use crate::{
    commands::apply::{
        current::Current,
        manifest::Manifest,
        schema::Kind,
        settings::Settings,
        step::{Action, Phase, Step},
    },
    failure::Failure,
};
use std::collections::{BTreeMap, BTreeSet};

/// Returns a VM's volumes and MAC addresses, each with its setting.
fn devices(settings: &Settings) -> Vec<(&'static str, String)> {
    let firmware = settings.given::<String>("pc.firmware_volume").filter(|name| !name.is_empty());
    let disks = settings.names("disks").into_iter().map(|disk| ("disks", disk));
    let macs = settings.macs().into_iter().map(|mac| ("nics", mac));
    disks.chain(macs).chain(firmware.map(|name| ("pc.firmware_volume", name))).collect()
}

/// Lets VMs release the devices that other VMs get. Returns the conflicts.
pub fn hand_over(
    manifests: &[Manifest],
    current: &Current,
    booted: &BTreeSet<&str>,
    steps: &mut Vec<Step>,
) -> Vec<Failure> {
    let mut holders = BTreeMap::new();
    for vm in current.vms.values() {
        let both = [Settings::of(Kind::Vm, vm), Settings::of(Kind::Vm, &vm.spec)];
        holders.extend(both.iter().flat_map(devices).map(|(_, device)| (device, &*vm.name)));
    }
    let volumes = manifests.iter().filter(|manifest| manifest.kind == Kind::Volume);
    let sizes: BTreeMap<_, u64> =
        volumes.filter_map(|it| Some((&it.name, it.settings.given("size_bytes")?))).collect();
    let (mut claims, mut errors) = (BTreeMap::new(), Vec::new());
    for manifest in manifests.iter().filter(|manifest| manifest.kind == Kind::Vm) {
        errors.extend(check_one_size(manifest, current, &sizes).err());
        for (key, device) in devices(&manifest.settings) {
            if let Some(other) = claims.insert(device.clone(), &manifest.name) {
                errors.push(manifest.invalid(key, format!("`{device}` is also listed for vm {other}")));
                break;
            }
            let Some(&holder) = holders.get(&device).filter(|holder| **holder != manifest.name) else {
                continue;
            };
            if booted.contains(holder) || !release(steps, holder, key, &device) {
                let failure = manifest.blocked(key, "IN_USE", format!("`{device}` belongs to vm {holder}"));
                errors.push(failure.with_remedy(format!("remove it from {holder} in an earlier run")));
            }
        }
    }
    errors
}

/// Checks that a VM's `disk_size` agrees with the manifest of its first disk.
fn check_one_size(vm: &Manifest, current: &Current, sizes: &BTreeMap<&String, u64>) -> Result<(), Failure> {
    let key = "disk_size_bytes";
    let first = match current.settings(Kind::Vm, &vm.name) {
        Some(before) => before.with(&vm.settings).names("disks").into_iter().next(),
        None => super::vm::new_disks(vm, current).into_iter().next().map(|(name, _)| name),
    };
    let Some((size, disk)) = vm.settings.given::<u64>(key).zip(first) else { return Ok(()) };
    let agrees = sizes.get(&disk).is_none_or(|other| *other == size);
    vm.require(agrees, key, format!("the files give volume {disk} another size; remove one of the two"))
}

/// Makes a stopped VM give up a device early. Returns false if the plan does not take the device from it.
fn release(steps: &mut Vec<Step>, holder: &str, key: &'static str, device: &str) -> bool {
    let is_of_holder = |step: &&mut Step| {
        step.kind == Kind::Vm && step.name == holder && matches!(step.action, Action::Change | Action::Delete)
    };
    let Some(step) = steps.iter_mut().find(is_of_holder) else { return false };
    let Some(manifest) = &step.manifest else {
        step.phase = Phase::Release;
        return true;
    };
    if key != "disks" || !manifest.settings.changes(&step.current, key) {
        return false;
    }
    // A step of its own lets two VMs swap their disks.
    let mut early = Manifest { settings: Settings::default(), ..manifest.clone() };
    early
        .settings
        .set(key, step.current.names(key).iter().filter(|disk| *disk != device).collect::<Vec<_>>());
    let detach = Step::between(Some(step.current.clone()), &early, Phase::Release);
    *step = Step::between(Some(step.current.with(&early.settings)), manifest, step.phase);
    steps.push(detach);
    true
}
