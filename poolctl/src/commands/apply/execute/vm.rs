//! The calls for VMs.

use super::{
    container,
    objects::{adopt_volume, change_metadata, metadata, resize},
};
use crate::{
    client::{Client, call, new_meta},
    commands::{
        apply::{
            current::{Current, if_permitted},
            schema::{FOLDERS, IMAGE, Kind, METADATA, SECRETS},
            settings::{NicSettings, Settings, list_edits},
            step::{Phase, Step},
        },
        vm::{cloud_init::nic_warning, create::INSPECTION_LIMIT},
    },
    failure::{Exit, Failure},
    output::warning,
    session::Session,
    wait,
};
use proto::{
    TaskId,
    defaults::{CONTAINER_MEMORY_DEFAULT, CONTAINER_VCPUS_DEFAULT},
    v1::{
        self, set_metadata_request::Object, template_service_client::TemplateServiceClient,
        vm_service_client::VmServiceClient as Vms,
    },
};

fn nics(nics: &[NicSettings]) -> Vec<v1::Nic> {
    let message = |it: &NicSettings| v1::Nic {
        network: it.nic.network.clone(),
        mac: it.nic.mac.clone(),
        ip: it.ip.clone(),
        options: (!it.options.is_empty()).then(|| it.options()),
        ..Default::default()
    };
    nics.iter().map(message).collect()
}

/// Returns the changes to the NICs that stay plugged.
fn nic_changes(present: &[NicSettings], kept: &[NicSettings]) -> Vec<v1::NicChange> {
    let change = |it: &NicSettings| v1::NicChange {
        nic: it.nic.mac.clone(),
        ip: it.ip.clone(),
        options: Some(it.options()),
        ..Default::default()
    };
    kept.iter().filter(|nic| !present.contains(nic)).map(change).collect()
}

fn spec(wanted: &Settings) -> v1::VmSpec {
    let pc = v1::PcSpec {
        os: wanted.given("pc.os"),
        firmware: wanted.given("pc.firmware"),
        secure_boot: wanted.given("pc.secure_boot"),
        tpm: wanted.given("pc.tpm"),
        cdroms: wanted.get("pc.cdroms"),
        boot: wanted.get("pc.boot"),
        display: wanted.given("pc.display"),
        disk_model: wanted.given("pc.disk_model"),
        nic_model: wanted.given("pc.nic_model"),
        disk_models: wanted.get("pc.disk_models"),
        nic_models: wanted.get("pc.nic_models"),
        timezone: wanted.given("pc.timezone"),
        machine_type: wanted.given("pc.machine_type"),
        firmware_image: wanted.given("pc.firmware_image"),
        uuid: wanted.given("pc.uuid"),
        efi_loader: wanted.given("pc.efi_loader"),
        cpu_model: wanted.given("pc.cpu_model"),
        serial_number: wanted.given("pc.serial_number"),
        update_keys: wanted.given("pc.update_keys"),
        nic_names: wanted.given("pc.nic_names"),
        disk_profile: wanted.given("pc.disk_profile"),
        firmware_volume: wanted.get("pc.firmware_volume"),
    };
    v1::VmSpec {
        container: None,
        vcpus: wanted.given("vcpus"),
        memory_bytes: wanted.given("memory_bytes"),
        memory_max_bytes: wanted.given("memory_max_bytes"),
        disks: wanted.get("disks"),
        nics: nics(&wanted.nic_settings()),
        firewall: wanted.has("firewall").then(|| v1::Names { names: wanted.names("firewall") }),
        kernel: wanted.given("kernel"),
        initrd: wanted.given("initrd"),
        cmdline: wanted.given("cmdline"),
        ha: wanted.given("ha"),
        ha_priority: wanted.given("ha_priority"),
        cpu_profile: wanted.given("cpu_profile"),
        cpu_level: wanted.given("cpu_level"),
        cluster: wanted.given("cluster"),
        huge_pages: wanted.given("huge_pages"),
        hostname: wanted.given("hostname"),
        stop_timeout_s: wanted.given("stop_timeout_s"),
        freeze: wanted.given("freeze"),
        bus: wanted.given("bus"),
        machine: wanted.given("machine"),
        pc: (pc != v1::PcSpec::default()).then_some(pc),
        seed: None,
    }
}

fn changes_spec(step: &Step) -> bool {
    step.changed().iter().any(|key| {
        !METADATA.contains(key)
            && !["disk_size_bytes", FOLDERS, SECRETS].contains(key)
            && !key.starts_with("container.")
    })
}

/// Lets the pool validate a VM's settings, by planning a VM without the devices, which may not exist yet.
pub async fn rehearse(step: &Step, current: &Current, client: &Client) -> Result<Option<Failure>, Failure> {
    let Some(manifest) = step
        .manifest
        .as_ref()
        .filter(|_| step.kind == Kind::Vm && step.phase != Phase::Release && changes_spec(step))
    else {
        return Ok(None);
    };
    let template = current.template(manifest.settings.text("template"));
    let mut base = template.map_or_else(|| step.current.clone(), |it| Settings::of(step.kind, &it.spec));
    // The pool adapts these to the given settings, or checks them only when they change.
    let becomes_q35 = manifest.settings.text("machine") == "q35";
    base.0.retain(|key, _| !(key.starts_with("pc.") || *key == "hostname" || becomes_q35 && *key == "bus"));
    let mut after = base.with(&manifest.settings);
    if after.has(IMAGE) {
        // The image's template, which has these defaults, may not exist yet.
        after.set_if_absent("vcpus", CONTAINER_VCPUS_DEFAULT.into());
        after.set_if_absent("memory_bytes", CONTAINER_MEMORY_DEFAULT.0.into());
    }
    for key in [
        "disks",
        "nics",
        "firewall",
        "kernel",
        "initrd",
        "pc.cdroms",
        "pc.boot",
        "pc.disk_models",
        "pc.nic_models",
        "pc.firmware_volume",
    ] {
        after.0.remove(key);
    }
    let request = v1::PlanCreateVmRequest { spec: Some(spec(&after)), ..Default::default() };
    let plan = if_permitted(call!(client, Vms, plan_create, request).await)?.unwrap_or_default();
    let mut refusals = plan.blockers.into_iter().map(|v1::PlanBlocker { message, detail }| {
        let v1::ErrorDetail { reason, remedy, .. } = detail.unwrap_or_default();
        Failure::new(Exit::Usage, if reason.is_empty() { "BAD_FILE" } else { &reason }, "", message)
            .with_remedy(remedy)
    });
    // The planned VM has nothing to boot, and a real creation imports the firmware.
    let refusal = refusals.find(|it| !matches!(&*it.reason, "VM_WITHOUT_KERNEL" | "FIRMWARE_MISSING"));
    Ok(refusal.map(|refusal| step.locate(refusal)))
}

/// Creates a stopped VM. It starts later, when the rules of its groups exist.
pub async fn create(name: &str, wanted: &Settings, session: &Session) -> Result<(), Failure> {
    let (client, image) = (&session.client, container::template(wanted, session).await?);
    let container = image.is_some().then(|| Box::new(container::spec(wanted)));
    let (meta, spec, metadata, object) =
        (new_meta(), Some(v1::VmSpec { container, ..spec(wanted) }), metadata(wanted), format!("vm {name}"));
    let (name, disk_size_bytes) = (name.to_owned(), wanted.get("disk_size_bytes"));
    let Some(template) = image.or(wanted.given("template")) else {
        let request =
            v1::CreateVmRequest { meta, name, spec, metadata, disk_size_bytes, ..Default::default() };
        let vm = call!(client, Vms, create, request, within INSPECTION_LIMIT).await?;
        crate::commands::vm::pc::warn_of_notes(&vm);
        return Ok(());
    };
    let request = v1::CreateVmFromTemplateRequest {
        meta,
        name,
        template,
        spec,
        metadata,
        disk_size_bytes,
        no_start: true,
        user: wanted.get("seed.user"),
        ssh_keys: wanted.get("seed.ssh_keys"),
        user_data: wanted.text("seed.user_data").into(),
        network_config: wanted.text("seed.network_config").into(),
        ..Default::default()
    };
    let task =
        call!(client, TemplateServiceClient, create_vm, request, within crate::client::PROVISION_LIMIT)
            .await?;
    wait::task(client, TaskId(task.id), &object, &format!("creating {object}")).await
}

pub async fn change(step: &Step, wanted: &Settings, client: &Client) -> Result<(), Failure> {
    let Step { name, current, .. } = step;
    let after = current.with(wanted);
    let (disks, wanted_nics, cdroms) = (after.names("disks"), after.nics(), after.names("pc.cdroms"));
    if changes_spec(step) {
        let (remove_disks, add_disks) = list_edits(&current.names("disks"), &disks);
        let (remove_nics, add_nics) = list_edits(&current.nics(), &wanted_nics);
        let all_nics = after.nic_settings();
        let (kept_nics, add_nics) = all_nics.split_at(all_nics.len().saturating_sub(add_nics.len()));
        let firewall =
            wanted.changes(current, "firewall").then(|| v1::Names { names: wanted.names("firewall") });
        let keys = wanted.given("seed.ssh_keys").filter(|_| wanted.changes(current, "seed.ssh_keys"));
        let network_config =
            wanted.changes(current, "seed.network_config").then(|| wanted.text("seed.network_config").into());
        let seed =
            v1::VmSeedChange { ssh_keys: keys.unwrap_or_default(), network_config, ..Default::default() };
        let request = v1::SetVmRequest {
            meta: new_meta(),
            vm: name.clone(),
            spec: Some(v1::VmSpec {
                disks: add_disks.to_vec(),
                nics: nics(add_nics),
                firewall,
                ..spec(wanted)
            }),
            remove_disks,
            keep_disks_until_boot: step.keeps_disks,
            change_nics: nic_changes(&current.nic_settings(), kept_nics),
            remove_nics: remove_nics.into_iter().map(|nic| nic.mac).collect(),
            eject: current.names("pc.cdroms").into_iter().filter(|image| !cdroms.contains(image)).collect(),
            seed: (seed != v1::VmSeedChange::default()).then_some(seed),
            ..Default::default()
        };
        let vm = call!(client, Vms, set, request.clone()).await?;
        if let Some(text) = nic_warning(&request, &vm) {
            warning(&text);
        }
    }
    if let Some(first) = disks.first().filter(|_| wanted.changes(current, "disk_size_bytes")) {
        resize(first, wanted.get("disk_size_bytes"), client).await?;
    }
    change_metadata(Object::Vm(name.clone()), current, wanted, client).await?;
    for (disk, labels) in &step.disk_labels {
        adopt_volume(disk, &Settings([("labels", labels.clone())].into()), client).await?;
    }
    Ok(())
}

/// Starts or resumes a VM.
pub async fn start(name: &str, client: &Client) -> Result<Option<v1::Task>, Failure> {
    let (meta, vm) = (new_meta(), name.to_owned());
    match &*call!(client, Vms, r#where, v1::VmRef { r#ref: vm.clone() }).await?.state {
        "paused" => call!(client, Vms, resume, v1::VmChangeRequest { meta, vm }).await.map(|_| None),
        "suspended" => {
            call!(client, Vms, wake, v1::WakeVmRequest { meta, vm, ..Default::default() }).await.map(Some)
        }
        _ => {
            let request = v1::StartVmRequest { meta, vm, in_turn: true, ..Default::default() };
            call!(client, Vms, start, request).await.map(Some)
        }
    }
}

pub async fn stop(name: &str, client: &Client) -> Result<v1::Task, Failure> {
    let request =
        v1::StopVmRequest { meta: new_meta(), vm: name.to_owned(), in_turn: true, ..Default::default() };
    call!(client, Vms, stop, request).await
}

pub async fn warn_of_power_cut(name: &str, client: &Client) {
    if call!(client, Vms, show, v1::VmRef { r#ref: name.to_owned() }).await.is_ok_and(|vm| vm.power_was_cut) {
        warning(&format!(
            "warning: the power of {name} was cut, since its guest did not shut down within `stop_timeout`"
        ));
    }
}
