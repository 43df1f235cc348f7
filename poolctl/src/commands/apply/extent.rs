//! Decides which of the pool's objects a plan depends on, so that applying one VM does not read ten thousand.

use super::{
    manifest::Manifest,
    references::references,
    schema::{IMAGE, Kind},
    settings::Settings,
};
use proto::{limits::pool::VM_DISKS_MAX, names::disk_name, v1};
use std::collections::{BTreeMap, BTreeSet};

type Vms = BTreeMap<String, v1::Vm>;

/// Number of names above which the whole list is about as quick to read, and a request would be needlessly large.
const NAMES_MAX: usize = 2_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    Pool,
    /// The objects that the files declare or refer to, and the VMs that hold their devices.
    Related,
}

impl Extent {
    /// The change of a network concerns all its VMs, and a container's volumes are known only once its image is.
    pub fn of(manifests: &[Manifest]) -> Self {
        let is_container =
            |it: &Manifest| it.settings.has(IMAGE) || it.settings.first_of("container.").is_some();
        let needs_all = |it: &Manifest| it.kind == Kind::Network || it.service.is_some() || is_container(it);
        if manifests.iter().any(needs_all) { Self::Pool } else { Self::Related }
    }

    /// Returns the names by which to list the objects of a kind, or `None` for all. VMs must have been listed before volumes.
    pub fn names(self, kind: Kind, manifests: &[Manifest], vms: &Vms) -> Option<Vec<String>> {
        // Groups give the order in which any VM starts.
        if self == Self::Pool || kind == Kind::Group {
            return None;
        }
        let referred = |settings: &Settings, kind: Kind| {
            references(settings).into_iter().filter(move |it| it.kind.word() == kind.word()).map(|it| it.name)
        };
        let declared = manifests.iter().filter(|it| it.kind == kind).map(|it| it.name.clone());
        let mut names: BTreeSet<_> =
            manifests.iter().flat_map(|it| referred(&it.settings, kind)).chain(declared).collect();
        if kind == Kind::Vm {
            for manifest in manifests.iter().filter(|it| it.kind == Kind::Vm) {
                names.extend(referred(&manifest.settings, Kind::Volume).chain(manifest.settings.macs()));
            }
        } else if kind == Kind::Volume {
            // A running VM may still have disks that its settings no longer list.
            let settings =
                vms.values().flat_map(|vm| [Settings::of(Kind::Vm, vm), Settings::of(Kind::Vm, &vm.spec)]);
            names.extend(settings.flat_map(|settings| Vec::from_iter(referred(&settings, kind))));
            names.extend(first_disk_names(manifests, vms));
        }
        (names.len() <= NAMES_MAX).then(|| names.into_iter().collect())
    }
}

/// Returns the names that the disks of new VMs get unless a volume has them.
pub fn first_disk_names(manifests: &[Manifest], vms: &Vms) -> impl Iterator<Item = String> {
    let new = manifests.iter().filter(|it| it.kind == Kind::Vm && !vms.contains_key(&it.name));
    new.flat_map(|vm| (0..VM_DISKS_MAX).map(|position| disk_name(&vm.name, position, |_| false)))
}
