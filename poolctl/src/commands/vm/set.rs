//! The `poolctl vm set` command: changes a VM's settings and waits for hot-plug and hot-unplug to finish.

use super::{
    cloud_init::{self, SeedArguments},
    create::import_first,
    disks::take_sizes,
    nics::{self, NewNics},
    pc,
    settings::Settings,
    warn_of_macs,
};
use crate::{
    cells::{bytes, words},
    client::{call, new_meta},
    commands::labels::{Labeled, SetMetadata},
    failure::Failure,
    output::warning,
    reference,
    session::Session,
    sizes,
};
use clap::{Args, builder::BoolishValueParser};
use proto::{
    ByteCount,
    v1::{self, Metadata, SetVmRequest, VmRef, vm_service_client::VmServiceClient},
};
use serde_json::Value;
use std::time::{Duration, Instant};

/// Maximum wait for a guest to complete a hot-plug or hot-unplug, and the polling interval.
const HOTPLUG_TIMEOUT: Duration = Duration::from_secs(30);
const HOTPLUG_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `poolctl vm set`.
#[derive(Debug, Args)]
#[command(after_help = nics::OPTIONS_HELP)]
pub struct SetArguments {
    /// Name or ID of the VM
    #[arg(value_parser = reference::name)]
    vm: String,
    /// New name
    #[arg(long, value_name = "NAME", value_parser = reference::name)]
    name: Option<String>,
    /// Number of vCPUs
    #[arg(long, value_parser = reference::whole(1, u32::MAX))]
    vcpus: Option<u32>,
    /// Memory, such as 2GiB
    #[arg(long, value_parser = reference::size)]
    memory: Option<ByteCount>,
    /// Volume to attach as the last disk, or the size of a new one, such as 10GiB; may be repeated or a
    /// comma-separated list
    #[arg(long = "add-disk", value_name = "VOLUME|SIZE", value_parser = reference::name, value_delimiter = ',')]
    pub add_disks: Vec<String>,
    /// Disk to detach, keeping its volume; may be repeated or a comma-separated list
    #[arg(long = "remove-disk", value_name = "VOLUME", value_parser = reference::name, value_delimiter = ',')]
    remove_disks: Vec<String>,
    /// Network to attach another NIC to, with its options; may be repeated or a comma-separated list
    #[arg(long = "add-net", value_name = "NETWORK[,OPTIONS]", value_parser = nics::new_nics)]
    add_nets: Vec<NewNics>,
    /// NIC to change, identified by network or MAC address and followed by net=NETWORK or options, such as lan,net=dmz;
    /// may be repeated
    #[arg(long = "nic", value_name = "NIC,OPTIONS", value_parser = nics::change)]
    change_nics: Vec<v1::NicChange>,
    /// NIC to remove, identified by network or MAC address; may be repeated or a comma-separated list
    #[arg(long = "remove-net", value_name = "NETWORK|MAC", value_delimiter = ',')]
    remove_nets: Vec<String>,
    /// Kernel image
    #[arg(long, value_name = "IMAGE", value_parser = reference::name)]
    kernel: Option<String>,
    /// Initrd image
    #[arg(long, value_name = "IMAGE", value_parser = reference::name)]
    initrd: Option<String>,
    /// Boot the kernel in /boot of the first disk
    #[arg(long, conflicts_with_all = ["kernel", "initrd"])]
    no_kernel: bool,
    /// Whether to use 2 MiB huge pages for guest memory
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new())]
    hugepages: Option<bool>,
    /// Force the hot-unplug of removed disks and NICs, even if the guest still uses them; unwritten data is lost
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    metadata: SetMetadata,
    #[command(flatten)]
    settings: Settings,
    /// ISO image to take out of its CD drive; may be repeated or a comma-separated list
    #[arg(long, value_name = "IMAGE", value_parser = reference::name, value_delimiter = ',', help_heading = pc::HEADING)]
    eject: Vec<String>,
    #[command(flatten)]
    seed: SeedArguments,
}

impl TryFrom<SetArguments> for SetVmRequest {
    type Error = Failure;

    fn try_from(arguments: SetArguments) -> Result<Self, Failure> {
        let SetArguments {
            vm,
            name,
            vcpus,
            memory,
            add_disks,
            remove_disks,
            add_nets,
            change_nics,
            remove_nets,
            kernel,
            initrd,
            no_kernel,
            hugepages,
            force,
            metadata: _,
            settings,
            eject,
            seed,
        } = arguments;
        let none = no_kernel.then(String::new);
        let spec = v1::VmSpec {
            vcpus,
            memory_bytes: memory.map(|memory| sizes::whole("memory", memory)),
            disks: add_disks,
            kernel: kernel.or_else(|| none.clone()),
            initrd: initrd.or(none),
            nics: nics::all(add_nets),
            huge_pages: hugepages,
            ..settings.into()
        };
        let (name, remove_nics) = (name.unwrap_or_default(), remove_nets);
        let seed = seed.read()?;
        Ok(Self {
            meta: None,
            vm,
            name,
            spec: Some(spec),
            remove_disks,
            remove_nics,
            force,
            change_nics,
            seed,
            eject,
            new_disk_bytes: Vec::new(),
            keep_disks_until_boot: false,
        })
    }
}

/// Returns whether a `SetVm` request asks for any change to the VM.
fn changes(request: &SetVmRequest) -> bool {
    let SetVmRequest {
        meta: _,
        vm: _,
        name,
        spec,
        remove_disks,
        remove_nics,
        force,
        change_nics,
        seed,
        eject,
        new_disk_bytes: _,
        keep_disks_until_boot: _,
    } = request;
    let is_same = spec.as_ref().is_none_or(|spec| *spec == v1::VmSpec::default());
    let is_same = is_same && change_nics.is_empty() && seed.is_none() && eject.is_empty();
    // `--force` on its own counts as a change, because it completes a pending hot-unplug.
    *force || !(name.is_empty() && is_same && remove_disks.is_empty() && remove_nics.is_empty())
}

/// Changes settings of a VM.
///
/// # Errors
/// Fails if no setting is given or the pool rejects the request.
pub async fn run(arguments: SetArguments, session: &mut Session) -> Result<(), Failure> {
    let metadata = arguments.metadata.check()?;
    let mut request = SetVmRequest { meta: new_meta(), ..arguments.try_into()? };
    if !changes(&request) {
        let change = metadata.ok_or_else(|| Failure::no_change("vm", &request.vm))?;
        return change.run(Labeled::Vm, request.vm, session).await;
    }
    if let Some(spec) = &mut request.spec {
        request.new_disk_bytes = take_sizes(&mut spec.disks, session).await?;
    }
    let sent = request.clone();
    let set = call!(session.client, VmServiceClient, set, sent).await;
    let mut vm = set.map_err(|failure| import_first(failure, |path| path.is_file()))?;
    let added = request.spec.iter().flat_map(|spec| &spec.nics).map(|nic| nic.mac.clone());
    warn_of_macs(&vm, &added.chain(request.change_nics.iter().map(|it| it.mac.clone())).collect::<Vec<_>>());
    if !request.new_disk_bytes.is_empty()
        || request.spec.as_ref().is_some_and(|spec| spec.pc.is_some() || !spec.disks.is_empty())
    {
        super::pc::warn_of_notes(&vm);
    }
    if let Some(text) = cloud_init::nic_warning(&request, &vm) {
        warning(&text);
    }
    if let Some(change) = metadata {
        Metadata { labels: vm.labels, description: vm.description, protected: vm.protected } =
            change.follow_up(Labeled::Vm, &vm.name, session).await?;
    }
    let vm = wait_for_hotplug(session, vm).await?;
    let sentence = match pending(&vm).as_str() {
        "" => format!("vm {} changed", vm.name),
        pending => format!(
            "vm {} changed; from the next boot on: {pending} (`poolctl vm reboot {}`)",
            vm.name, vm.name
        ),
    };
    session.output.changed(&vm, &sentence)
}

/// Returns whether a hot-plug or hot-unplug of disks, NICs or memory is in progress.
fn is_hotplug_pending(vm: &v1::Vm) -> bool {
    let is_pending = |setting: &str| vm.pending.iter().any(|pending| pending == setting);
    let has_bus = vm.spec.as_ref().is_some_and(|spec| spec.bus.as_deref() == Some("pci"));
    // Memory can be hot-plugged only between the boot size and the maximum memory. Other sizes need a reboot.
    let is_possible = |spec: &v1::VmSpec| {
        spec.memory_max_bytes >= spec.memory_bytes && spec.memory_bytes >= Some(vm.boot_memory_bytes)
    };
    // A pending change of the maximum memory needs a reboot, so it does not count as a hot-plug.
    let can_follow = vm.spec.as_ref().is_some_and(is_possible) && !is_pending("memory_max_bytes");
    // A new address of a NIC that stays needs a reboot.
    let devices =
        |nics: &[v1::Nic]| nics.iter().map(|it| (it.network.clone(), it.mac.clone())).collect::<Vec<_>>();
    let is_coming = (is_pending("disks") && pc::hotplugs_disk(vm))
        || (is_pending("nics") && vm.spec.iter().any(|spec| devices(&spec.nics) != devices(&vm.nics)))
        || (can_follow && is_pending("memory_bytes"));
    vm.state == "running" && has_bus && is_coming && !is_pending("bus")
}

/// Waits up to `HOTPLUG_TIMEOUT` for a running guest to accept and release devices. Unfinished changes stay pending.
async fn wait_for_hotplug(session: &mut Session, mut vm: v1::Vm) -> Result<v1::Vm, Failure> {
    let deadline = Instant::now() + HOTPLUG_TIMEOUT;
    while is_hotplug_pending(&vm) && Instant::now() < deadline {
        tokio::time::sleep(HOTPLUG_POLL_INTERVAL).await;
        let reference = VmRef { r#ref: vm.name.clone() };
        vm = call!(session.client, VmServiceClient, show, reference).await?;
    }
    Ok(vm)
}

/// Formats the settings that take effect at the next boot, with their new values.
pub fn pending(vm: &v1::Vm) -> String {
    // Look up each pending setting's new value by its JSON key, so that adding a setting needs no change here.
    let wanted = serde_json::to_value(&vm.spec).unwrap_or_default();
    let settings = vm.pending.iter().map(|key| {
        if key == "seed" {
            return "cloud-init settings".to_owned();
        }
        let name = key.trim_end_matches("_bytes").replace('_', " ");
        let value = match wanted.get(key).unwrap_or(&wanted["pc"][key]) {
            Value::Object(models) => words(
                &models.iter().map(|(device, model)| format!("{device}={}", text(model))).collect::<Vec<_>>(),
            ),
            Value::Number(count) if key.ends_with("_bytes") => bytes(count.as_u64().unwrap_or_default()),
            value => text(value),
        };
        format!("{name} {}", if value.is_empty() { "none" } else { value.as_str() })
    });
    settings.collect::<Vec<_>>().join("; ")
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Bool(is_on) => if *is_on { "yes" } else { "no" }.to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => words(&items.iter().map(text).collect::<Vec<_>>()),
        // Show a NIC as the name of its network.
        Value::Object(fields) => fields.get("network").map(text).unwrap_or_default(),
        Value::Number(number) => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_waits_is_told_with_its_value() {
        let nic = v1::Nic { network: "lan".into(), ..v1::Nic::default() };
        let spec = v1::VmSpec {
            vcpus: Some(4),
            memory_bytes: Some(3 << 30),
            disks: vec!["a".into(), "b".into()],
            kernel: Some(String::new()),
            nics: vec![nic],
            huge_pages: Some(true),
            ..v1::VmSpec::default()
        };
        let keys = ["vcpus", "memory_bytes", "disks", "kernel", "nics", "huge_pages"];
        let vm = v1::Vm { spec: Some(spec), pending: keys.map(str::to_owned).to_vec(), ..v1::Vm::default() };
        assert_eq!(pending(&vm), "vcpus 4; memory 3 GiB; disks a,b; kernel none; nics lan; huge pages yes");
        assert_eq!(pending(&v1::Vm::default()), "");
    }

    #[test]
    fn only_a_running_guest_with_a_bus_is_waited_for() {
        let spec = v1::VmSpec { bus: Some("pci".to_owned()), ..v1::VmSpec::default() };
        let (state, pending) = ("running".to_owned(), vec!["disks".to_owned()]);
        let vm = v1::Vm { state, spec: Some(spec), pending, ..v1::Vm::default() };
        assert!(is_hotplug_pending(&vm));
        assert!(!is_hotplug_pending(&v1::Vm { state: "stopped".to_owned(), ..vm.clone() }));
        assert!(!is_hotplug_pending(&v1::Vm {
            pending: vec!["disks".to_owned(), "bus".to_owned()],
            ..vm.clone()
        }));
        assert!(!is_hotplug_pending(&v1::Vm { pending: Vec::new(), ..vm.clone() }));
        let sizes = |pending: &[&str]| {
            let spec = v1::VmSpec {
                bus: Some("pci".to_owned()),
                memory_bytes: Some(3 << 30),
                memory_max_bytes: Some(4 << 30),
                ..v1::VmSpec::default()
            };
            let pending = pending.iter().map(|setting| (*setting).to_owned()).collect();
            v1::Vm { spec: Some(spec), pending, ..vm.clone() }
        };
        assert!(is_hotplug_pending(&sizes(&["memory_bytes"])));
        assert!(
            !is_hotplug_pending(&sizes(&["memory_bytes", "memory_max_bytes"])),
            "its machine has no room yet"
        );
        let booted_with = |boot_memory_bytes| v1::Vm { boot_memory_bytes, ..sizes(&["memory_bytes"]) };
        assert!(is_hotplug_pending(&booted_with(3 << 30)));
        assert!(!is_hotplug_pending(&booted_with((3 << 30) + 1)), "it gives nothing back of that");
    }
}
