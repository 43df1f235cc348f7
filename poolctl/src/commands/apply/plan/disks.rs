//! Completes a file's list of disks with those that `apply` never takes from a VM.

use crate::commands::apply::{current::Current, manifest::Manifest, schema::MOUNTS, settings::Settings};
use proto::{names::disk_name, v1};
use serde_json::Value;
use std::collections::BTreeMap;

const MODELS: &str = "pc.disk_models";

/// Drops the Kubernetes claims from a file, since they have moved between the nodes since it was printed.
pub fn ignore_claims(wanted: &mut Settings, current: &Current) {
    if let Some(Value::Array(disks)) = wanted.0.get_mut("disks") {
        disks.retain(|disk| !disk.as_str().is_some_and(|disk| current.is_claim(disk)));
    }
    if let Some(Value::Object(models)) = wanted.0.get_mut(MODELS) {
        models.retain(|disk, _| !current.is_claim(disk));
    }
}

/// Adds the disks and mounts that stay although the file omits them. A file that omits the VM's own boot disk lists
/// only further disks, like one with a `template` or a `disk_size`.
pub fn keep(manifest: &mut Manifest, before: &Settings, vm: &v1::Vm, current: &Current) {
    let is_protected = before.with(&manifest.settings).has("protected");
    let warn = |manifest: &Manifest, key, disk: &str, why: &str| {
        manifest.warn(key, format!("disk `{disk}` stays, since {why}"))
    };
    if let Some(mut mounts) = manifest.settings.given::<Vec<Value>>(MOUNTS).filter(|_| is_protected) {
        for mount in before.items(MOUNTS) {
            if mounts.iter().all(|other| other["volume"] != mount["volume"]) {
                warn(
                    manifest,
                    MOUNTS,
                    mount["volume"].as_str().unwrap_or_default(),
                    "the container is protected",
                );
                mounts.retain(|other| other["path"] != mount["path"]);
                mounts.push(mount.clone());
            }
        }
        let is_same = mounts.len() == before.items(MOUNTS).len()
            && mounts.iter().all(|it| before.items(MOUNTS).contains(it));
        manifest.settings.set(MOUNTS, if is_same { before.items(MOUNTS) } else { &mounts });
    }
    let Some(mut disks) = manifest.settings.given::<Vec<String>>("disks") else { return };
    let (present, models) = (before.names("disks"), before.get::<BTreeMap<String, Value>>(MODELS));
    let creates_disks =
        manifest.settings.0.contains_key("template") || manifest.settings.has("disk_size_bytes");
    // Release 0.2 did not record the disks that it created with a VM.
    let is_own = |position, disk: &String| {
        position == 0 && creates_disks
            || vm.own_disks.contains(disk)
            || vm.own_disks.is_empty() && *disk == disk_name(&vm.name, position, |_| false)
    };
    let omits_own =
        creates_disks || present.first().is_some_and(|boot| is_own(0, boot) && !disks.contains(boot));
    let mut at = 0;
    for (position, disk) in present.into_iter().enumerate() {
        if let Some(listed) = disks.iter().position(|it| *it == disk) {
            at = listed + 1;
            continue;
        }
        if omits_own && is_own(position, &disk) {
            if !creates_disks {
                warn(
                    manifest,
                    "disks",
                    &disk,
                    "it was created with the VM; `poolctl vm set --remove-disk` detaches it",
                );
            }
        } else if !current.is_claim(&disk) {
            if !is_protected {
                continue;
            }
            warn(manifest, "disks", &disk, "the VM is protected");
        }
        if let Some(Value::Object(wanted)) = manifest.settings.0.get_mut(MODELS)
            && let Some(model) = models.get(&disk)
        {
            wanted.entry(&disk).or_insert(model.clone());
        }
        disks.insert(at, disk);
        at += 1;
    }
    manifest.settings.set("disks", disks);
}
