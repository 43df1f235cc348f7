//! Checks the manifest of a VM, and completes it so that it compares equal to the VM that it has created.

use super::{container, disks, nics, rules};
use crate::{
    commands::apply::{
        current::Current,
        manifest::Manifest,
        schema::{IMAGE, Kind, short},
        settings::Settings,
        step::{Action, Phase, Step},
    },
    commands::container::values::sha256,
    failure::Failure,
    names,
};
use proto::{MacAddress, names::disk_name, v1};
use std::collections::BTreeMap;

const DISK_SIZE: &str = "disk_size_bytes";

/// Returns the names and sizes of the disks that a new VM creates.
pub fn new_disks(manifest: &Manifest, current: &Current) -> Vec<(String, u64)> {
    if current.vms.contains_key(&manifest.name) {
        return Vec::new();
    }
    let template = current.template(manifest.settings.text("template"));
    let mut sizes = template.into_iter().flat_map(|template| template.disk_bytes.iter().copied());
    // The size of a container's image is unknown before the pull.
    let first =
        manifest.settings.given(DISK_SIZE).or(sizes.next()).or(manifest.settings.has(IMAGE).then_some(0));
    let name = |position| disk_name(&manifest.name, position, |name| current.volumes.contains_key(name));
    (0..).map(name).zip(first.into_iter().chain(sizes)).collect()
}

pub fn complete(manifest: &mut Manifest, before: &mut Settings, current: &Current) -> Result<(), Failure> {
    let vm = current.vms.get(&manifest.name);
    cloud_init(manifest, before, vm)?;
    container::complete(manifest, before, current)?;
    nics::complete(manifest, before, current);
    rules::ignore_order(&mut manifest.settings, before, "firewall");
    disks::ignore_claims(&mut manifest.settings, current);
    match vm {
        Some(vm) => existing(manifest, before, vm, current)?,
        None if manifest.settings.has(IMAGE) => rules::size(manifest, DISK_SIZE, 0)?,
        None => new(manifest, current)?,
    }
    let Some(key) = manifest.settings.first_of("pc.") else { return Ok(()) };
    if vm.is_none() {
        manifest.settings.set_if_absent("machine", "q35".into());
    }
    manifest.require(
        before.with(&manifest.settings).text("machine") == "q35",
        key,
        "`pc` needs `machine: q35`",
    )?;
    rules::ignore_order(&mut manifest.settings, before, "pc.cdroms");
    firmware(manifest, before, current)?;
    models(manifest, before)
}

fn new(manifest: &mut Manifest, current: &Current) -> Result<(), Failure> {
    let (own, mut disks) = (new_disks(manifest, current), manifest.settings.names("disks"));
    let listed = disks.iter().zip(&own).take_while(|(disk, (own, _))| *disk == own).count();
    disks.drain(..listed);
    manifest.require(
        own.iter().all(|(own, _)| !disks.contains(own)),
        "disks",
        "list the VM's own disks first, or omit them",
    )?;
    manifest.settings.set("disks", disks);
    let name = manifest.settings.text("template");
    if name.is_empty() {
        for key in ["vcpus", "memory_bytes"] {
            manifest.require(
                manifest.settings.has(key),
                key,
                format!("a new VM needs `{}` or a `template`", short(key)),
            )?;
        }
        let boots = ["kernel", "disks", DISK_SIZE, "pc.cdroms", "pc.boot"]
            .iter()
            .any(|key| manifest.settings.has(key));
        manifest.require(
            boots || manifest.settings.text("power") != "running",
            "power",
            "it needs a `template`, a disk or a `kernel` to boot",
        )?;
        return rules::size(manifest, DISK_SIZE, 0);
    }
    let template =
        current.template(name).ok_or_else(|| rules::not_found(manifest, "template", "template", name))?;
    rules::size(manifest, DISK_SIZE, template.disk_bytes.first().copied().unwrap_or(0))
}

fn existing(
    manifest: &mut Manifest,
    before: &mut Settings,
    vm: &v1::Vm,
    current: &Current,
) -> Result<(), Failure> {
    let template = manifest.settings.text("template").split('@').next().unwrap_or_default();
    let origins: Vec<&str> =
        current.templates.iter().filter(|it| it.vms.contains(&vm.name)).map(|it| &*it.name).collect();
    if let [origin] = origins[..]
        && ![origin, ""].contains(&template)
    {
        manifest
            .warn("template", format!("`template` applies only to a new VM, and this one is from {origin}"));
    }
    disks::keep(manifest, before, vm, current);
    let wanted = &mut manifest.settings;
    wanted.0.remove("template");
    if wanted.has(DISK_SIZE) {
        let first = before.with(wanted).names("disks").first().and_then(|disk| current.volumes.get(disk));
        let first = first.ok_or_else(|| {
            manifest.invalid(DISK_SIZE, "it has no first disk to resize; list a volume in `disks` instead")
        })?;
        before.set(DISK_SIZE, first.size_bytes);
        rules::size(manifest, DISK_SIZE, first.size_bytes)?;
    }
    Ok(())
}

fn cloud_init(manifest: &mut Manifest, before: &mut Settings, vm: Option<&v1::Vm>) -> Result<(), Failure> {
    let Some(first) = manifest.settings.first_of("seed.") else { return Ok(()) };
    if vm.is_none() && (manifest.settings.has("template") || manifest.settings.has(IMAGE)) {
        if seed::has_network_section(manifest.settings.text("seed.user_data").as_bytes()) {
            manifest
                .warn("seed.user_data", "cloud-init ignores `network:` in user data; use `network_config`");
        }
        return Ok(());
    }
    let Some(seed) = vm.and_then(|vm| vm.spec.as_ref()?.seed.as_ref()) else {
        let rule = "only a VM that is created from a `template` has cloud-init settings";
        manifest.require(manifest.is_printed, first, rule)?;
        manifest.warn(first, format!("`seed` is ignored, since {rule}"));
        manifest.settings.0.retain(|key, _| !key.starts_with("seed."));
        return Ok(());
    };
    // The pool reveals only the sizes of the texts, and the start of their digests.
    let matches = |key, bytes, digest: &str| {
        let text = manifest.settings.text(key);
        (key, text.len() as u64 == bytes && sha256(text.as_bytes()).starts_with(digest))
    };
    let fixed = [
        ("seed.user", manifest.settings.text("seed.user") == seed.user),
        matches("seed.user_data", seed.user_data_bytes, &seed.user_data_digest),
    ];
    match matches("seed.network_config", seed.network_config_bytes, &seed.network_config_digest) {
        (key, true) => drop(manifest.settings.0.remove(key)),
        (key, false) => before.set(key, format!("({} bytes)", seed.network_config_bytes)),
    }
    for (key, is_same) in fixed {
        if manifest.settings.0.remove(key).is_some() && !is_same {
            manifest.warn(key, format!("`{key}` differs, but applies only to a new VM"));
        }
    }
    let key = "seed.ssh_keys";
    let removes_all = manifest.settings.given(key) == Some(Vec::<String>::new()) && !seed.ssh_keys.is_empty();
    manifest.require(!removes_all, key, "the last SSH key can only be replaced, not removed")
}

/// Lets this pool choose the firmware image and volume where the file has the choices of another pool.
fn firmware(manifest: &mut Manifest, before: &Settings, current: &Current) -> Result<(), Failure> {
    let (image, volume) = ("pc.firmware_image", "pc.firmware_volume");
    for (key, kind) in [(image, names::Kind::Image), (volume, names::Kind::Volume)] {
        let name = manifest.settings.text(key);
        if manifest.is_printed && manifest.settings.changes(before, key) && current.lacks(&kind, name) {
            manifest.warn(key, format!("there is no {} `{name}`, so the pool chooses one", kind.word()));
            manifest.settings.0.remove(key);
        }
    }
    let after = before.with(&manifest.settings);
    let is_unused = after.text("pc.firmware") == "bios" && !after.has("pc.tpm");
    if is_unused || !manifest.settings.changes(before, volume) {
        manifest.settings.0.remove(volume);
    } else if before.has(volume) {
        return Err(manifest.blocked(
            volume,
            "IMMUTABLE",
            format!("its firmware volume stays {}", before.text(volume)),
        ));
    }
    Ok(())
}

/// Completes the device models. A request with the common model resets the exceptions, so both are always sent.
fn models(manifest: &mut Manifest, before: &Settings) -> Result<(), Failure> {
    let after = before.with(&manifest.settings);
    let kinds = [
        ("pc.disk_model", "pc.disk_models", after.names("disks")),
        ("pc.nic_model", "pc.nic_models", after.macs()),
    ];
    for (common, key, devices) in kinds {
        let mut models = BTreeMap::new();
        for (device, model) in after.get::<BTreeMap<String, String>>(key) {
            let mac = device.parse::<MacAddress>().ok().filter(|_| key == "pc.nic_models");
            let device = mac.map_or(device, |mac| mac.to_string());
            let is_present = devices.contains(&device);
            manifest.require(
                is_present || !manifest.settings.has(key),
                key,
                format!("the VM lists no device `{device}`"),
            )?;
            models.extend((is_present && model != after.text(common)).then_some((device, model)));
        }
        manifest.settings.set(key, models);
        manifest.settings.set(common, after.value(common));
    }
    Ok(())
}

/// Returns the step that gives a VM its wanted power state, if it needs one.
pub fn power(manifest: &Manifest, current: &Current) -> Result<Option<Step>, Failure> {
    let state = current.vms.get(&manifest.name).map_or("stopped", |vm| &vm.state);
    let (action, phase) = match (manifest.settings.text("power"), state) {
        ("running", "stopped" | "failed" | "paused" | "suspended") => {
            (Action::Start, Phase::Start(manifest.depth()))
        }
        ("running", "importing") => {
            let failure = manifest.blocked("power", "VM_IMPORTING", "its import is not finished".to_owned());
            return Err(failure.with_remedy(format!("poolctl vm import --cutover {}", manifest.name)));
        }
        (_, "importing") => return Ok(None),
        (power @ "running", "stopping") | (power @ "stopped", "suspended") => {
            let failure = manifest.blocked(
                "power",
                "VM_BUSY",
                format!("it is {state}, so it can't become {power} now"),
            );
            return Err(
                failure.with_remedy(format!("`poolctl vm stop {} --force` powers it off", manifest.name))
            );
        }
        ("stopped", state) if state != "stopped" => (Action::Stop, Phase::Stop),
        ("", state) if manifest.state != state && matches!(&*manifest.state, "running" | "stopped") => {
            manifest.warn(
                "state",
                format!(
                    "it stays {state}, since `state` is a status field; write `power: {}`",
                    manifest.state
                ),
            );
            return Ok(None);
        }
        _ => return Ok(None),
    };
    let step = Step::new(Kind::Vm, &manifest.name, action, phase);
    Ok(Some(Step { place: Some(manifest.place_of("power")), manifest: Some(manifest.clone()), ..step }))
}
