//! Builds a process's configuration and volume attachments from the pool state.

use super::files::ImageFiles;
use crate::network::HostDefaults;
use pool_state::{
    PoolState,
    spec::{GuestSeed, VmSpec},
    state::{ContentHash, EpochStart, NetworkLink, NicSpec, StoredDisk, StoredMemory, Vm, Volume},
    workload::{Workload, WorkloadKind},
};
use poold_core::context::NodeContext;
use proto::{
    Epoch, HostId, MacAddress, MachineVersion, StoreId, VolumeId,
    v1::{self, MachineConfig, ReplicaEndpoint, VolumeAttachment},
};
use std::path::Path;

/// Builds the configuration for a workload's process at `epoch` on this host.
pub fn machine_config(
    context: &NodeContext,
    state: &PoolState,
    workload: &Workload<'_>,
    epoch: Epoch,
    files: &ImageFiles,
    defaults: &HostDefaults,
) -> MachineConfig {
    let common = MachineConfig {
        host_id: context.host.0,
        host_name: state.host_name(context.host),
        volumes: attachments(state, &workload.disks(), context.host),
        lease_exempt: workload.is_lease_exempt(),
        fence_exit_ms: state.settings.timing.fence_exit_ms,
        replica_socket: replica_socket(&context.data_dir).display().to_string(),
        epoch: epoch.0,
        ..MachineConfig::default()
    };
    match workload.kind {
        WorkloadKind::Vm(vm) => MachineConfig {
            vm_id: vm.id.0,
            vm_name: vm.name.clone(),
            vcpus: vm.running_spec().vcpus,
            memory_bytes: vm.boot_memory().0,
            memory_max_bytes: vm.running_spec().memory_max.map_or(0, |max| max.0),
            kernel_path: files.path(vm.running_spec().kernel),
            initrd_path: files.path(vm.running_spec().initrd),
            cmdline: vm.running_spec().cmdline.clone(),
            migration_ip: context.migration_address.unwrap_or(context.address.ip()).to_string(),
            migration_port_first: context.migration_ports.map_or(0, |ports| ports.first.into()),
            migration_port_last: context.migration_ports.map_or(0, |ports| ports.last.into()),
            nics: vm
                .running_spec()
                .plugged_nics()
                .map(|(_, nic)| nic_config(state, vm, nic, defaults))
                .collect(),
            machine_version: vm.machine_version.0,
            cpu_words: if vm.cpu.is_unknown() { Vec::new() } else { vm.cpu.words.to_vec() },
            cpu_address_bits: vm.cpu.address_bits.into(),
            cpu_later_words: if vm.cpu.later.is_none() { Vec::new() } else { vm.cpu.later.words.to_vec() },
            cpu_arch_capabilities: vm.cpu.later.arch_capabilities,
            cpu_mitigation_words: vm.cpu.mitigations.to_words(),
            huge_pages: vm.running_spec().pages.is_huge(),
            seed: vm.running_spec().seed.as_deref().map(|own| seed(state, vm, own)),
            memory: vm.memory_to_load().map(|memory| stored(state, memory, context.host)),
            generation: state.generation_of(vm),
            identity: if vm.is_copy { state.identity_of(vm.id) } else { String::new() },
            pci: pci_slots(vm.running_spec()),
            pc: pc_config(vm, epoch, files),
            ..common
        },
        WorkloadKind::Volume(_, service) => {
            let nbd_listen = service.nbd.as_ref().map(|nbd| nbd.listen.to_string()).unwrap_or_default();
            let disks = state.disks.values().filter(|disk| disk.host == context.host);
            let reserved_folders =
                disks.map(|disk| disk.path.clone()).chain([context.data_dir.display().to_string()]).collect();
            MachineConfig {
                service: Some(v1::VolumeServiceConfig { nbd_listen, reserved_folders }),
                ..common
            }
        }
    }
}

/// Describes the hardware with which a q35 VM runs. Pending settings are left out, since a migration's target and a
/// resumed VM must have the devices of the saved state.
fn pc_config(vm: &Vm, epoch: Epoch, files: &ImageFiles) -> Option<v1::PcConfig> {
    let spec = vm.running_spec();
    let pc = spec.pc.as_ref()?;
    Some(v1::PcConfig {
        machine_type: pc.machine_type.clone(),
        firmware_path: files.path(pc.firmware_image),
        firmware: pc.firmware.to_string(),
        secure_boot: pc.secure_boot,
        tpm: pc.tpm,
        firmware_volume_id: pc.firmware_volume.map_or(0, |volume| volume.0),
        os: pc.os.to_string(),
        uuid: pc.uuid.unwrap_or_default().to_vec(),
        cdrom_paths: files.cdrom_paths(spec),
        boot: pc.boot.iter().map(ToString::to_string).collect(),
        display: pc.display.to_string(),
        disk_models: spec.plugged_volumes().map(|disk| spec.disk_model(disk).to_string()).collect(),
        nic_models: spec.plugged_nics().map(|(_, nic)| spec.nic_model(nic).to_string()).collect(),
        timezone: pc.timezone.clone(),
        efi_loader: pc.efi_loader.clone(),
        disk_profile: pc.disk_profile.to_string(),
        cpu_model: pc.cpu_model.to_string(),
        serial_number: pc.serial_number.clone(),
        reboot_state: String::new(),
        update_keys: pc.update_keys,
        nic_names: pc.nic_names.clone(),
        wait_for_viewer: vm.viewer_epoch == Some(epoch),
    })
}

/// Describes the saved memory from which a suspended VM resumes.
fn stored(state: &PoolState, memory: &StoredMemory, me: HostId) -> v1::StoredMemory {
    let disk = |disk: &StoredDisk| v1::VolumeSequence { volume_id: disk.volume.0, sequence: disk.last.0 };
    v1::StoredMemory {
        volume: state.volumes.get(&memory.volume).map(|volume| attachment(state, volume, me)),
        disks: memory.disks.iter().map(disk).collect(),
    }
}

/// Returns the disks that a running VM should have now, marking those to hot-unplug.
pub fn disks_of(state: &PoolState, vm: &Vm, me: HostId) -> Vec<v1::MachineDisk> {
    let leaving: Vec<VolumeId> = vm.disks_to_release().collect();
    let places = vm.running_spec().pci.iter().flat_map(|bus| &bus.disks);
    let disk = |(id, place): (&VolumeId, &u8)| {
        let volume = state.volumes.get(id)?;
        let (volume, place) = (Some(attachment(state, volume, me)), u32::from(*place));
        Some(v1::MachineDisk {
            volume,
            place,
            leaving: leaving.contains(id),
            model: vm.running_spec().disk_model(*id).to_string(),
        })
    };
    places.filter_map(disk).collect()
}

/// Returns the NICs that a running VM should have now, marking those to hot-unplug.
pub fn nics_of(state: &PoolState, vm: &Vm, defaults: &HostDefaults) -> Vec<v1::MachineNic> {
    let leaving: Vec<MacAddress> = vm.nics_to_release().collect();
    let spec = vm.running_spec();
    let on_bus = |spec: &NicSpec| {
        let mac = spec.mac?;
        let place = vm.running_spec().pci.as_ref()?.nics.get(&mac)?;
        let (nic, place) = (Some(nic_config(state, vm, spec, defaults)), u32::from(*place));
        Some(v1::MachineNic {
            nic,
            place,
            leaving: leaving.contains(&mac),
            model: vm.running_spec().nic_model(spec).to_string(),
        })
    };
    spec.nics.iter().filter_map(on_bus).collect()
}

/// Returns the PCI slots of a VM's disks and NICs, in the order of its configuration.
fn pci_slots(spec: &VmSpec) -> Option<v1::PciPlaces> {
    let bus = spec.pci.as_ref()?;
    let disks = spec.plugged_volumes().filter_map(|volume| bus.disks.get(&volume));
    let nics = spec.plugged_nics().filter_map(|(_, nic)| bus.nics.get(&nic.mac?));
    Some(v1::PciPlaces {
        disks: disks.copied().map(u32::from).collect(),
        nics: nics.copied().map(u32::from).collect(),
    })
}

/// Builds the cloud-init seed data of a VM.
fn seed(state: &PoolState, vm: &Vm, seed: &GuestSeed) -> v1::MachineSeed {
    let text = |hash: Option<ContentHash>| {
        let text = hash.and_then(|hash| state.seed_texts.get(&hash));
        text.map(|text| text.bytes().to_vec()).unwrap_or_default()
    };
    let resets = seed.replaced_keys.iter().filter(|it| it.reset > 0).map(|it| v1::MachineKeyReset {
        user: it.user.clone(),
        ssh_keys: it.keys.clone(),
        revision: it.reset,
    });
    v1::MachineSeed {
        instance_id: seed.instance_id.clone(),
        host_name: vm.running_spec().hostname.as_ref().unwrap_or(&vm.name).clone(),
        user: seed.user.clone(),
        ssh_keys: seed.ssh_keys.clone(),
        password_hash: seed.password_hash.as_ref().map(|hash| hash.0.clone()).unwrap_or_default(),
        user_data: text(seed.user_data),
        network_config: String::from_utf8_lossy(&text(seed.network_config)).into_owned(),
        network_changed: seed.network_changed,
        keeps_passwords: seed.keeps_passwords,
        key_resets: resets.collect(),
    }
}

/// Builds the configuration of one NIC.
fn nic_config(state: &PoolState, vm: &Vm, nic: &NicSpec, defaults: &HostDefaults) -> v1::NicConfig {
    let mut config = v1::NicConfig {
        mac: nic.mac.map(|mac| mac.0.to_vec()).unwrap_or_default(),
        policy: state.has_policy(vm).then(|| {
            super::policy_message::Firewalls::default().of_nic(state, vm, nic).message(&Default::default())
        }),
        ..v1::NicConfig::default()
    };
    if vm.machine_version >= MachineVersion::CONSISTENT_CPU {
        let here = defaults
            .mtus
            .get(&nic.network)
            .copied()
            .filter(|_| !state.private_networks.contains(&nic.network));
        config.mtu = state.network_mtu(nic.network).into_iter().chain(here).min().unwrap_or(0);
    }
    // The NIC's network always exists, since a network can't be deleted while a NIC uses it.
    let network = state.networks.get(&nic.network);
    // Give the NIC its network's IPv6 mode, except on a NAT network, which has no IPv6 router.
    if let Some(network) = network.filter(|network| network.link != NetworkLink::Nat) {
        config.ipv6 = network.ipv6.as_str().to_owned();
    }
    let addressing = network.and_then(|network| network.addressing.as_ref());
    if let (Some(ip), Some(addressing)) = (nic.ip, addressing) {
        config.ip = ip.to_string();
        config.subnet = addressing.subnet.to_string();
        config.gateway = addressing.gateway.map(|gateway| gateway.to_string()).unwrap_or_default();
        let is_nat = network.is_some_and(|network| network.link == NetworkLink::Nat);
        let dns = if is_nat && addressing.dns.is_empty() { &defaults.dns } else { &addressing.dns };
        config.dns = dns.iter().map(ToString::to_string).collect();
        config.host_name.clone_from(vm.running_spec().hostname.as_ref().unwrap_or(&vm.name));
    }
    if let Some((network, private)) = network.zip(state.private_networks.get(&nic.network)) {
        (config.dns, config.domain) = (vec![config.gateway.clone()], network.domain());
        config.ipv6 = private.ipv6_prefix.map(|prefix| prefix.to_string()).unwrap_or_default();
        if private.exit == pool_state::state::Exit::None {
            config.gateway.clear();
        }
    }
    config
}

/// Returns the Unix socket of this host's first block store.
pub fn replica_socket(data_dir: &Path) -> std::path::PathBuf {
    replica_dir(data_dir).join("replica.sock")
}

/// Returns the Unix socket of the store on an additional disk.
pub fn disk_socket(data_dir: &Path, disk: StoreId) -> std::path::PathBuf {
    replica_dir(data_dir).join(socket_name(disk))
}

fn socket_name(disk: StoreId) -> String {
    format!("replica-{}.sock", disk.0)
}

/// Returns the directory that holds the Unix sockets of this host's block stores. VM processes can see it, so it must
/// contain nothing else.
pub fn replica_dir(data_dir: &Path) -> std::path::PathBuf {
    data_dir.join("run")
}

/// Builds the attachments of volumes, in device order, for a process on host `me`.
pub fn attachments(state: &PoolState, volumes: &[VolumeId], me: HostId) -> Vec<VolumeAttachment> {
    let volumes = volumes.iter().filter_map(|id| state.volumes.get(id));
    volumes.map(|volume| attachment(state, volume, me)).collect()
}

/// Builds the attachment of one volume for a process on host `me`.
fn attachment(state: &PoolState, volume: &Volume, me: HostId) -> VolumeAttachment {
    let start = |start: &EpochStart| v1::EpochStart {
        epoch: start.epoch.0,
        start_seq: start.start_seq.map_or(0, |sequence| sequence.0),
    };
    VolumeAttachment {
        volume_id: volume.id.0,
        // A VM uses the name only as the serial number.
        name: if volume.service.is_some() { &volume.name } else { volume.serial() }.to_owned(),
        size_bytes: volume.size.0,
        epoch: volume.epoch.0,
        isr_version: volume.isr_version.0,
        secret: volume.secret.as_ref().map(|secret| secret.0.to_vec()).unwrap_or_default(),
        replicas: volume.replicas.iter().filter_map(|store| replica(state, volume, *store, me)).collect(),
        epoch_history: volume.epoch_history.iter().map(start).collect(),
        // The conversion can't fail, because a volume has at most five replicas.
        min_isr: u32::try_from(volume.min_isr()).unwrap_or(u32::MAX),
        operations_per_s_max: volume.limits.operations_per_s.unwrap_or(0),
        bytes_per_s_max: volume.limits.bytes_per_s.unwrap_or(0),
    }
}

/// Returns a replica's endpoint, or `None` if its host was removed or its store has never served and so has no
/// certificate.
fn replica(state: &PoolState, volume: &Volume, id: StoreId, me: HostId) -> Option<ReplicaEndpoint> {
    let store = state.store(id).filter(|store| store.host.is_member())?;
    let (fingerprint, is_here) = (store.fingerprint()?, store.host.id == me);
    let isr_incarnation = volume.isr_member(id).map(|member| member.incarnation.0.clone());
    Some(ReplicaEndpoint {
        host_id: id.0,
        in_second_zone: state.is_in_second_zone(volume, id),
        address: if is_here { String::new() } else { state.working_storage_address(me, store.host) },
        addresses: state.storage_addresses(me, store.host).iter().map(ToString::to_string).collect(),
        isr_incarnation: isr_incarnation.unwrap_or_default(),
        certificate_sha256: fingerprint.0.to_vec(),
        socket: store.disk.filter(|_| is_here).map(|disk| socket_name(disk.id)).unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use crate::workloads::attach::*;
    use pool_state::state::{Holder, Host, HostState, IsrMember, VolumeOwner};
    use proto::{
        AttachmentSecret, ByteCount, CertificateFingerprint, Incarnation, IsrVersion, Sequence, VmId,
    };

    fn host(id: u64, fingerprint: Option<CertificateFingerprint>) -> Host {
        Host {
            id: HostId(id),
            name: format!("h{id}"),
            address: format!("10.0.0.{id}:7100"),
            vm_memory: ByteCount(1 << 30),
            public_key: Vec::new(),
            cpu_vendor: String::new(),
            feature_level: pool_state::features::NEWEST,
            version: String::new(),
            shows_ca: None,
            incarnation: Some(Incarnation(format!("life-{id}"))),
            replica_fingerprint: fingerprint,
            boot_id: String::new(),
            state: HostState::Up,
            joined_ms: 0,
            lost_ms: None,
            duty: pool_state::state::HostMaintenance::Active,
            labels: std::collections::BTreeMap::new(),
            cpus: 0,
            cpu: proto::HostCpu::default(),
            cluster: None,
            store: None,
            huge_memory: ByteCount(0),
            qemu: pool_state::state::QemuSupport::default(),
            disk_duty: pool_state::state::DiskMaintenance::Active,
            starts: 0,
            start_attempt: 0,
            network: pool_state::state::HostNetwork::default(),
            addresses: pool_state::state::HostAddresses::default(),
        }
    }

    fn volume() -> Volume {
        let member =
            |id: u64| IsrMember { store: StoreId(id), incarnation: Incarnation(format!("life-{id}")) };
        let replicas = [1, 2, 3].map(StoreId).to_vec();
        let isr = vec![member(1), member(2)];
        Volume {
            isr_version: IsrVersion(5),
            epoch: Epoch(4),
            epoch_history: vec![
                EpochStart { epoch: Epoch(3), start_seq: Some(Sequence(9)) },
                EpochStart { epoch: Epoch(4), start_seq: None },
            ],
            attached_to: Some(VmId(10)),
            owner: Some(VolumeOwner { holder: Holder::Vm(VmId(10)), host: HostId(1) }),
            secret: Some(AttachmentSecret([7; 32])),
            ..Volume::unused(VolumeId(20), "data", ByteCount(1 << 20), replicas, 3, isr)
        }
    }

    #[test]
    fn a_nic_gets_the_smallest_mtu_of_all_hosts_and_behind_nat_the_name_servers_of_its_own() {
        use pool_state::state::{Ipv6Mode, Network, NetworkAddressing};
        let (id, mut state) = (proto::NetworkId(7), PoolState::default());
        let mut other = host(2, None);
        other.network.mtus.insert(id, 1450);
        state.hosts.insert(other.id, other);
        let nic = NicSpec { ip: Some([10, 7, 0, 2].into()), ..NicSpec::on(id) };
        let mut config = |link, dns: &[[u8; 4]], machine_version, mtu_here| {
            let dns = dns.iter().copied().map(Into::into).collect();
            let addressing =
                Some(NetworkAddressing { dns, ..NetworkAddressing::of("10.7.0.0/24".parse().unwrap()) });
            let (name, ipv6, neighbours) = ("lab".to_owned(), Ipv6Mode::Lan, Vec::new());
            state.networks.insert(
                id,
                Network { id, name, link, addressing, notified_ms: 0, ipv6, neighbours, created_ms: 0 },
            );
            let vm = Vm { machine_version, ..Vm::unused(VmId(10), "web", VmSpec::default()) };
            let defaults = HostDefaults { dns: vec![[192, 0, 2, 53].into()], mtus: [(id, mtu_here)].into() };
            let config = nic_config(&state, &vm, &nic, &defaults);
            (config.dns.join(","), config.mtu)
        };
        let (new, bridge) =
            (MachineVersion::CONSISTENT_CPU, NetworkLink::Bridge { bridge: "br0".to_owned() });
        assert_eq!(config(NetworkLink::Nat, &[], new, 1500), ("192.0.2.53".to_owned(), 1450));
        assert_eq!(config(NetworkLink::Nat, &[[192, 0, 2, 9]], new, 1400), ("192.0.2.9".to_owned(), 1400));
        assert_eq!(config(bridge, &[], MachineVersion::AGENT, 1500), (String::new(), 0));
    }

    #[test]
    fn an_attachment_says_who_is_in_sync_and_which_replica_is_local() {
        let mut state = PoolState::default();
        for id in 1..=3 {
            state.hosts.insert(HostId(id), host(id, Some(CertificateFingerprint([id as u8; 32]))));
        }
        let attachment = attachment(&state, &volume(), HostId(1));
        let seen: Vec<_> = attachment
            .replicas
            .iter()
            .map(|replica| (replica.host_id, replica.address.as_str(), replica.isr_incarnation.as_str()))
            .collect();
        assert_eq!(seen, vec![(1, "", "life-1"), (2, "10.0.0.2:7100", "life-2"), (3, "10.0.0.3:7100", "")]);
        assert_eq!((attachment.epoch, attachment.isr_version, attachment.min_isr), (4, 5, 2));
        assert_eq!(attachment.secret, vec![7; 32]);
        let starts: Vec<_> =
            attachment.epoch_history.iter().map(|start| (start.epoch, start.start_seq)).collect();
        assert_eq!(starts, vec![(3, 9), (4, 0)]);
    }

    #[test]
    fn a_replica_that_never_served_or_was_removed_is_left_out() {
        let mut state = PoolState::default();
        state.hosts.insert(HostId(1), host(1, Some(CertificateFingerprint([1; 32]))));
        state.hosts.insert(HostId(2), host(2, None));
        let removed = Host { state: HostState::Removed, ..host(3, Some(CertificateFingerprint([3; 32]))) };
        state.hosts.insert(HostId(3), removed);
        let attachment = attachment(&state, &volume(), HostId(2));
        assert_eq!(attachment.replicas.iter().map(|replica| replica.host_id).collect::<Vec<_>>(), vec![1]);
    }
}
