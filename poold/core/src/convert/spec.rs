//! Converts VM settings to and from API messages. One function parses them, for both new and existing VMs, and one
//! renders them.

use super::{
    container, guest,
    names::{image, image_name, volume_name},
    nic_options, pc,
};
use crate::status::{detailed, found};
use pool_state::{
    PoolState, Rejection,
    rejection::{ContainerRejection, ObjectKind, VmRejection, require_setting},
    spec::{DiskSpec, GuestSeed, HaPolicy, NicSpec, PciBus, VmSpec},
    state::{ContentHash, Vm},
};
use proto::{
    ByteCount, MacAddress, MemoryPages,
    cpu::{CpuLevel, CpuProfile, ParseCpuLevelError, ParseCpuProfileError},
    net::ParseMacError,
    settings::VmSetting,
    v1,
};
use tonic::{Code, Status};

/// API names of the buses for a guest's virtio devices.
const PCI: &str = "pci";
const MMIO: &str = "mmio";

/// Applies the settings in a request to a spec. Absent fields stay unchanged, and listed disks and NICs are appended.
///
/// # Errors
/// The request names an unknown object or contains an invalid value.
pub fn with_changes(state: &PoolState, mut spec: VmSpec, named: v1::VmSpec) -> Result<VmSpec, Status> {
    let v1::VmSpec {
        machine,
        pc,
        vcpus,
        memory_bytes,
        disks,
        kernel,
        initrd,
        cmdline,
        ha,
        ha_priority,
        nics,
        cpu_profile: profile,
        cpu_level,
        cluster,
        huge_pages,
        hostname,
        // Ignore the cloud-init seed, which is set when a VM is created from a template.
        seed: _,
        stop_timeout_s,
        freeze,
        bus,
        memory_max_bytes,
        container,
        firewall,
    } = named;
    found(require_setting(container.is_none(), || {
        "it must be created from the template of an image".into()
    }))?;
    spec.vcpus = vcpus.unwrap_or(spec.vcpus);
    spec.memory = memory_bytes.map_or(spec.memory, ByteCount);
    for disk in disks {
        spec.disks.push(found(state.resolve_volume(&disk))?.id.into());
    }
    if let Some(kernel) = kernel {
        spec.kernel = image(state, &kernel)?;
    }
    if let Some(initrd) = initrd {
        spec.initrd = image(state, &initrd)?;
    }
    spec.cmdline = cmdline.unwrap_or(spec.cmdline);
    spec.ha = ha.as_deref().map_or(Ok(spec.ha), policy)?;
    spec.priority = ha_priority.map_or(Ok(spec.priority), priority)?;
    for nic in nics {
        spec.nics.push(new_nic(state, nic)?);
    }
    spec.firewall = firewall.map_or(spec.firewall, |it| it.names.into_iter().collect());
    if let Some(profile) = profile {
        spec.cpu_profile = cpu_profile(&profile)?;
    }
    spec.cpu_level = cpu_level.as_deref().map_or(Ok(spec.cpu_level), self::cpu_level)?;
    if let Some(cluster) = cluster.filter(|name| !name.is_empty()) {
        spec.cluster = found(state.resolve_cluster(&cluster))?.map(|cluster| cluster.id);
    }
    spec.pages = huge_pages.map_or(spec.pages, MemoryPages::of_flag);
    if let Some(hostname) = hostname {
        let hostname = (!hostname.is_empty()).then_some(hostname);
        // Validate the guest's host name only if it changes, so that an existing invalid name doesn't block other
        // changes.
        if hostname != spec.hostname {
            spec.hostname = hostname.map(guest::host_name).transpose()?;
        }
    }
    if let Some(seconds) = stop_timeout_s {
        spec.stop_timeout_s = (seconds != 0).then_some(seconds);
    }
    spec.no_freeze = freeze.map_or(spec.no_freeze, |freeze| !freeze);
    if let Some(max) = memory_max_bytes {
        spec.memory_max = (max != 0).then_some(ByteCount(max));
    }
    pc::change(state, &mut spec, machine.as_deref(), &pc.unwrap_or_default())?;
    if let Some(word) = bus {
        spec.pci = self::bus(&word, spec.pci)?;
    }
    Ok(spec)
}

/// Like [`with_changes`], for requests that may also have a container's settings. `object` names the owner of `spec`.
///
/// # Errors
/// See [`with_changes`] and [`container::change`].
pub fn with_container_changes(
    state: &PoolState,
    object: String,
    spec: VmSpec,
    mut named: v1::VmSpec,
) -> Result<(VmSpec, container::Additions), Status> {
    let settings = named.container.take().map(|settings| *settings);
    let mut spec = with_changes(state, spec, named)?;
    let additions = container::change(state, object, &mut spec, settings)?;
    Ok((spec, additions))
}

/// Returns a VM's spec without these disks and NICs. Devices that the guest has not released yet may be named again, to
/// force their hot-unplug.
///
/// # Errors
/// The VM has no such device, or a network name matches several NICs.
pub fn without_devices(
    state: &PoolState,
    vm: &Vm,
    disks: &[String],
    nics: &[String],
) -> Result<VmSpec, Status> {
    let mut spec = vm.spec.clone();
    for text in disks {
        let volume = found(state.resolve_volume(text))?;
        let disk = DiskSpec::from(volume.id);
        if !spec.disks.contains(&disk) && !vm.running_spec().disks.contains(&disk) {
            let (vm, volume) = (vm.name.clone(), volume.name.clone());
            return found(Err(Rejection::from(VmRejection::NoSuchDisk { vm, volume })));
        }
        spec.disks.retain(|other| *other != disk);
        let Some(container) = &mut spec.container else { continue };
        container.mounts.retain(|mount| mount.volume != volume.id);
        if vm.placement.is_some() && vm.running_spec().mounts().any(|mount| mount.volume == volume.id) {
            return found(Err(ContainerRejection::Mounted {
                vm: vm.name.clone(),
                volume: volume.name.clone(),
            }));
        }
    }
    for text in nics {
        let has = |spec: &VmSpec| spec.nics.iter().any(|nic| is_named(state, nic, text));
        if has(&spec) || !has(vm.running_spec()) {
            spec.nics.remove(nic_position(state, vm, &spec.nics, text)?);
        }
    }
    Ok(spec)
}

/// Returns a VM's spec with the networks or MAC addresses of its NICs changed. Each change identifies its NIC by the
/// old network or address.
///
/// # Errors
/// A NIC or network is unknown, a MAC address is in use, or the pool's feature level is too low.
pub fn with_changed_nics(
    state: &PoolState,
    vm: &Vm,
    mut spec: VmSpec,
    changes: &[v1::NicChange],
) -> Result<VmSpec, Status> {
    let before = spec.nics.clone();
    for change in changes {
        let position = nic_position(state, vm, &before, &change.nic)?;
        let mut nic = spec.nics[position].clone();
        if !change.network.is_empty() {
            let network = found(state.resolve_network(&change.network))?.id;
            if network != nic.network {
                nic = NicSpec { mac: nic.mac, ..nic.copy_on(network) };
            }
        }
        if let Some(mac) = mac(&change.mac)?.filter(|mac| nic.mac != Some(*mac)) {
            check_mac_is_free(state, vm, &spec, mac)?;
            nic.mac = Some(mac);
        }
        nic_options::change(&mut nic, change)?;
        spec.nics[position] = nic;
    }
    Ok(spec)
}

/// Checks that a MAC address is used neither by another VM nor by a NIC in this VM's new spec.
fn check_mac_is_free(state: &PoolState, vm: &Vm, spec: &VmSpec, mac: MacAddress) -> Result<(), Status> {
    let has = |spec: &VmSpec| spec.nics.iter().any(|nic| nic.mac == Some(mac));
    let uses = |it: &&Vm| if it.id == vm.id { has(spec) } else { has(&it.spec) || has(it.running_spec()) };
    let Some(owner) = state.vms_with_mac(mac).chain([vm]).find(uses) else { return Ok(()) };
    let cause = format!("MAC address {mac} belongs to vm {}", owner.name);
    let remedy = "choose another address, or change that NIC first";
    Err(detailed(Code::FailedPrecondition, "MAC_IN_USE", &format!("vm {}", vm.name), remedy, &cause))
}

/// Returns whether a text is the NIC's network name or MAC address.
fn is_named(state: &PoolState, nic: &NicSpec, text: &str) -> bool {
    let network = state.networks.get(&nic.network).is_some_and(|network| network.name == text);
    network || nic.mac.is_some_and(|mac| mac.to_string().eq_ignore_ascii_case(text))
}

/// Returns the index of the single NIC whose network name or MAC address is `text`.
fn nic_position(state: &PoolState, vm: &Vm, nics: &[NicSpec], text: &str) -> Result<usize, Status> {
    let named: Vec<usize> = (0..nics.len()).filter(|at| is_named(state, &nics[*at], text)).collect();
    found(match named.as_slice() {
        [] => Err(VmRejection::NoSuchNic { vm: vm.name.clone(), nic: text.to_owned() }.into()),
        [position] => Ok(*position),
        several => {
            let matches = several.iter().filter_map(|at| Some(nics[*at].mac?.to_string())).collect();
            Err(Rejection::Ambiguous { kind: ObjectKind::Network, text: text.to_owned(), matches })
        }
    })
}

/// Converts a VM spec to its API message.
#[must_use]
pub fn message(state: &PoolState, spec: &VmSpec) -> v1::VmSpec {
    let VmSpec {
        vcpus,
        memory,
        disks,
        kernel,
        initrd,
        cmdline,
        ha,
        priority,
        nics,
        cpu_profile,
        cpu_level,
        cluster,
        pages,
        hostname,
        seed,
        stop_timeout_s,
        no_freeze,
        pci,
        memory_max,
        pc,
        container,
        firewall,
    } = spec;
    v1::VmSpec {
        container: container.as_deref().map(|it| Box::new(container::message(state, spec, it))),
        machine: Some(if pc.is_some() { pc::Q35 } else { pc::BUILTIN }.to_owned()),
        pc: pc.as_deref().map(|pc| pc::message(state, pc)),
        vcpus: Some(*vcpus),
        firewall: Some(v1::Names { names: firewall.iter().cloned().collect() }),
        memory_bytes: Some(memory.0),
        disks: disks.iter().map(|disk| volume_name(state, disk.volume)).collect(),
        kernel: Some(image_name(state, *kernel)),
        initrd: Some(image_name(state, *initrd)),
        cmdline: Some(cmdline.clone()),
        ha: Some(ha.as_str().to_owned()),
        ha_priority: Some((*priority).into()),
        nics: nics.iter().map(|one| nic(state, one)).collect(),
        cpu_profile: Some(cpu_profile.map(|profile| profile.to_string()).unwrap_or_default()),
        cpu_level: Some(cpu_level.map(|level| level.to_string()).unwrap_or_default()),
        cluster: Some(state.cluster_name(*cluster)),
        huge_pages: Some(pages.is_huge()),
        hostname: Some(hostname.clone().unwrap_or_default()),
        seed: seed.as_deref().map(|seed| self::seed(state, seed)),
        stop_timeout_s: Some(stop_timeout_s.unwrap_or_default()),
        freeze: Some(!no_freeze),
        memory_max_bytes: Some(memory_max.map_or(0, |max| max.0)),
        bus: Some(if pci.is_some() { PCI } else { MMIO }.to_owned()),
    }
}

/// Converts a cloud-init seed to its API message, with the sizes of its texts instead of their content.
fn seed(state: &PoolState, seed: &GuestSeed) -> v1::VmSeed {
    let bytes = |text: &Option<ContentHash>| {
        let text = text.and_then(|hash| state.seed_texts.get(&hash));
        text.map_or(0, |text| text.bytes().len() as u64)
    };
    let digest = |text: &Option<ContentHash>| {
        let text = text.and_then(|hash| state.seed_texts.get(&hash));
        text.map(|text| hex::encode(&ring::digest::digest(&ring::digest::SHA256, text.bytes()).as_ref()[..2]))
            .unwrap_or_default()
    };
    v1::VmSeed {
        instance_id: seed.instance_id.clone(),
        user: seed.user.clone(),
        ssh_keys: seed.ssh_keys.clone(),
        user_data_bytes: bytes(&seed.user_data),
        network_config_bytes: bytes(&seed.network_config),
        keys_replaced_revision: seed.replaced_keys.iter().map(|it| it.replaced).max().unwrap_or(0),
        network_changed: seed.network_changed,
        user_data_digest: digest(&seed.user_data),
        network_config_digest: digest(&seed.network_config),
    }
}

/// Builds the spec of a new VM from a create request.
///
/// # Errors
/// See [`with_changes`].
pub fn from_create_request(state: &PoolState, request: &v1::CreateVmRequest) -> Result<VmSpec, Status> {
    // Clients that predate PCI support send no `spec`; give their VMs the defaults of that time.
    let new = if request.spec.is_some() { state.new_vm_spec() } else { VmSpec::default() };
    let spec = with_changes(state, new, legacy_fields(request))?;
    let mut named = request.spec.clone().unwrap_or_default();
    if spec.kernel.is_none() {
        pc::assume_unknown_os(&mut named);
    }
    with_changes(state, spec, named)
}

/// Converts the legacy top-level fields of a create request to a spec message. An empty field selects the default.
fn legacy_fields(request: &v1::CreateVmRequest) -> v1::VmSpec {
    let text = |text: &String| (!text.is_empty()).then(|| text.clone());
    let nic = |(position, network): (usize, &String)| v1::Nic {
        network: network.clone(),
        mac: request.macs.get(position).cloned().unwrap_or_default(),
        ..v1::Nic::default()
    };
    v1::VmSpec {
        vcpus: (request.vcpus != 0).then_some(request.vcpus),
        memory_bytes: (request.memory_bytes != 0).then_some(request.memory_bytes),
        disks: request.disks.clone(),
        kernel: text(&request.kernel),
        initrd: text(&request.initrd),
        cmdline: text(&request.cmdline),
        ha: text(&request.ha),
        ha_priority: (request.ha_priority != 0).then_some(request.ha_priority),
        nics: request.nets.iter().enumerate().map(nic).collect(),
        cpu_profile: text(&request.cpu_profile),
        cluster: text(&request.cluster),
        huge_pages: request.huge_pages.then_some(true),
        ..v1::VmSpec::default()
    }
}

/// Converts a NIC to its API message.
#[must_use]
pub fn nic(state: &PoolState, nic: &NicSpec) -> v1::Nic {
    let network = state.networks.get(&nic.network).map(|network| network.name.clone());
    v1::Nic {
        network: network.unwrap_or_else(|| nic.network.to_string()),
        mac: nic.mac.map(|mac| mac.to_string()).unwrap_or_default(),
        ip: nic.ip.map(|ip| ip.to_string()).unwrap_or_default(),
        guest_addresses: Vec::new(),
        options: (nic.options != Default::default()).then(|| (&nic.options).into()),
        filter: None,
    }
}

/// Parses a CPU profile name; an empty text yields `None`.
///
/// # Errors
/// The CPU profile is unknown.
pub fn cpu_profile(text: &str) -> Result<Option<CpuProfile>, Status> {
    let parse = |text: &str| {
        text.parse().map_err(|error: ParseCpuProfileError| Status::invalid_argument(error.to_string()))
    };
    (!text.is_empty()).then(|| parse(text)).transpose()
}

fn cpu_level(text: &str) -> Result<Option<CpuLevel>, Status> {
    let level = (!text.is_empty()).then(|| text.parse()).transpose();
    level.map_err(|error: ParseCpuLevelError| Status::invalid_argument(error.to_string()))
}

/// Parses a NIC's requested MAC address, which is used if it is free. An empty text yields `None`, for any address.
fn mac(text: &str) -> Result<Option<MacAddress>, Status> {
    let parse =
        |text: &str| text.parse().map_err(|error: ParseMacError| Status::invalid_argument(error.to_string()));
    (!text.is_empty()).then(|| parse(text)).transpose()
}

/// Parses a bus name. Devices on an existing PCI bus keep their slots.
fn bus(word: &str, present: Option<PciBus>) -> Result<Option<PciBus>, Status> {
    match word {
        PCI => Ok(Some(present.unwrap_or_default())),
        MMIO => Ok(None),
        _ => Err(Status::invalid_argument(format!("bus `{word}` is neither `{PCI}` nor `{MMIO}`"))),
    }
}

fn policy(word: &str) -> Result<HaPolicy, Status> {
    let policies = [HaPolicy::Restart, HaPolicy::None];
    policies.into_iter().find(|policy| policy.as_str() == word).ok_or_else(|| {
        Status::invalid_argument(format!("ha policy `{word}` is neither `restart` nor `none`"))
    })
}

fn priority(number: u32) -> Result<u8, Status> {
    let range = VmSetting::HaPriority.range();
    let priority = u8::try_from(number).ok().filter(|_| range.contains(number.into()));
    priority
        .ok_or_else(|| Status::invalid_argument(format!("ha priority {number} is not in the range {range}")))
}

/// Converts a new NIC. A copy of a printed NIC, whose addresses are taken, gets new ones.
fn new_nic(state: &PoolState, nic: v1::Nic) -> Result<NicSpec, Status> {
    let mut new =
        NicSpec { mac: mac(&nic.mac)?, ..NicSpec::on(found(state.resolve_network(&nic.network))?.id) };
    let is_original = |it: &NicSpec| it.mac == new.mac && it.ip.is_some_and(|ip| ip.to_string() == nic.ip);
    let is_copy = nic.options.as_ref().is_none_or(|it| !it.fixed_ip)
        && state.vms.values().flat_map(|vm| &vm.spec.nics).any(is_original);
    let ip = if is_copy { String::new() } else { nic.ip };
    nic_options::change(&mut new, &v1::NicChange { ip, options: nic.options, ..Default::default() })?;
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pool_state::state::Volume;
    use proto::{VmId, VolumeId};

    fn state() -> PoolState {
        let mut state = PoolState::default();
        for (id, name) in [(5, "data"), (6, "logs")] {
            let volume = Volume::unused(VolumeId(id), name, ByteCount(1 << 20), Vec::new(), 1, Vec::new());
            state.volumes.insert(VolumeId(id), volume);
        }
        state
    }

    #[test]
    fn settings_that_are_written_and_read_are_the_same() {
        let state = state();
        let spec = VmSpec {
            vcpus: 3,
            memory: ByteCount(1 << 30),
            disks: vec![VolumeId(6).into(), VolumeId(5).into()],
            cmdline: "quiet".to_owned(),
            ha: HaPolicy::None,
            priority: 7,
            cpu_profile: Some(CpuProfile::Level3),
            cpu_level: Some(CpuLevel::V2),
            pages: MemoryPages::Huge,
            hostname: Some("www".to_owned()),
            stop_timeout_s: Some(600),
            no_freeze: true,
            pci: Some(PciBus::default()),
            memory_max: Some(ByteCount(4 << 30)),
            ..VmSpec::default()
        };
        assert_eq!(with_changes(&state, VmSpec::default(), message(&state, &spec)).unwrap(), spec);
        // Settings that the request omits stay unchanged.
        let named = v1::VmSpec { vcpus: Some(4), ha: Some("restart".to_owned()), ..v1::VmSpec::default() };
        let expected = VmSpec { vcpus: 4, ha: HaPolicy::Restart, ..spec.clone() };
        assert_eq!(with_changes(&state, spec, named).unwrap(), expected);
    }

    #[test]
    fn fields_from_before_say_the_same_and_the_default_where_they_are_empty() {
        let state = state();
        let request = v1::CreateVmRequest {
            vcpus: 2,
            memory_bytes: 1 << 30,
            disks: vec!["data".to_owned()],
            ..v1::CreateVmRequest::default()
        };
        let made = from_create_request(&state, &request).unwrap();
        let expected = VmSpec {
            vcpus: 2,
            memory: ByteCount(1 << 30),
            disks: vec![VolumeId(5).into()],
            ..VmSpec::default()
        };
        assert_eq!(made, expected);
    }

    #[test]
    fn a_program_of_the_first_release_gets_the_machine_that_it_knows() {
        let mut state = state();
        state.settings.feature_level = pool_state::features::NEWEST;
        let request =
            v1::CreateVmRequest { vcpus: 1, memory_bytes: 1 << 30, ..v1::CreateVmRequest::default() };
        assert_eq!(from_create_request(&state, &request).unwrap().pci, None);
        let request = v1::CreateVmRequest { spec: Some(v1::VmSpec::default()), ..request };
        assert_eq!(from_create_request(&state, &request).unwrap().pci, Some(PciBus::default()));
        state.settings.predates_pci = true;
        assert_eq!(from_create_request(&state, &request).unwrap().pci, None);
        let pci = v1::VmSpec { bus: Some(PCI.to_owned()), ..v1::VmSpec::default() };
        let request = v1::CreateVmRequest { spec: Some(pci), ..request };
        assert_eq!(from_create_request(&state, &request).unwrap().pci, Some(PciBus::default()));
    }

    #[test]
    fn what_a_guest_has_not_given_up_yet_may_be_named_again() {
        let state = state();
        let mut vm = Vm::unused(VmId(7), "web", VmSpec::default());
        let remove = |vm: &Vm| without_devices(&state, vm, &["data".to_owned()], &[]);
        assert!(remove(&vm).is_err(), "it never had that disk");
        vm.booted = Some(Box::new(VmSpec { disks: vec![VolumeId(5).into()], ..VmSpec::default() }));
        assert_eq!(remove(&vm).unwrap(), VmSpec::default());
    }

    #[test]
    fn words_and_names_that_mean_nothing_are_refused() {
        let state = state();
        let named = [
            v1::VmSpec { ha: Some("never".to_owned()), ..v1::VmSpec::default() },
            v1::VmSpec { ha_priority: Some(256), ..v1::VmSpec::default() },
            v1::VmSpec { cpu_profile: Some("i386".to_owned()), ..v1::VmSpec::default() },
            v1::VmSpec { disks: vec!["none".to_owned()], ..v1::VmSpec::default() },
            v1::VmSpec { bus: Some("isa".to_owned()), ..v1::VmSpec::default() },
            v1::VmSpec { hostname: Some("web_1".to_owned()), ..v1::VmSpec::default() },
        ];
        for named in named {
            let refused = with_changes(&state, VmSpec::default(), named.clone()).unwrap_err();
            assert!(!refused.message().is_empty(), "{named:?}");
        }
    }
}
