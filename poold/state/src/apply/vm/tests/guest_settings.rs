//! Tests of NIC changes, and of cloud-init settings across changes, clones and reverts.

use super::clone::settle;
use crate::{
    Command, Outcome,
    command::{CloneSource, CreateNetwork, NetworkCommand, SetVm, StopReason, VmCommand},
    fixture::Pool,
    limits::REPLACED_KEYS_BYTES_MAX,
    spec::{GuestSeed, NetworkConfig, NicSpec, PciBus, SeedChange, SeedText, UserKeys, VmSpec},
    state::{DiskCloning, Ipv6Mode, NetworkAddressing, NetworkLink, StopMode},
};
use types::{MacAddress, NetworkId, VmId, VmSnapshotId};

const MAC: Option<MacAddress> = Some(MacAddress([0x0a, 1, 2, 3, 4, 5]));

fn network(pool: &mut Pool, name: &str, subnet: &str) -> NetworkId {
    let subnet = subnet.parse().unwrap();
    let addressing = NetworkAddressing {
        open: None,
        subnet,
        gateway: None,
        dns: Vec::new(),
        range: None,
        excluded: Vec::new(),
    };
    let link = NetworkLink::Bridge { bridge: name.into() };
    let create =
        CreateNetwork { name: name.into(), link, addressing: Some(addressing), ipv6: Ipv6Mode::default() };
    let Outcome::Network(id) = pool.accept(Command::Network(NetworkCommand::CreateNetwork(create))) else {
        panic!("a creation answers with its network")
    };
    id
}

/// Creates a running VM on `lan` whose user `ann` has the SSH key `old`, and a second network.
fn running(mut pool: Pool) -> (Pool, VmId, NetworkId) {
    let (lan, dmz) = (network(&mut pool, "lan", "10.7.0.0/24"), network(&mut pool, "dmz", "10.8.0.0/24"));
    let disk = pool.volume("root");
    let create = pool.create_vm_with("web", |spec| {
        (spec.disks, spec.nics, spec.pci) =
            (vec![disk.into()], vec![NicSpec::on(lan)], Some(PciBus::default()));
        spec.seed = Some(Box::new(GuestSeed {
            user: "ann".into(),
            ssh_keys: vec!["old".into()],
            ..GuestSeed::default()
        }));
    });
    let Outcome::Vm(vm) = pool.accept(create) else { panic!("a creation answers with its VM") };
    pool.start(vm, None);
    pool.runs(vm);
    (pool, vm, dmz)
}

fn stop(pool: &mut Pool, vm: VmId) {
    pool.accept(VmCommand::stop(vm, StopMode::Clean).into());
    let epoch = pool.epoch(vm);
    pool.accept(VmCommand::VmStopped { vm, epoch, reason: StopReason::Requested }.into());
}

fn set(pool: &mut Pool, vm: VmId, change: impl FnOnce(&mut VmSpec)) -> NicSpec {
    let command = pool.set_vm(vm, change);
    pool.accept(command);
    pool.vm(vm).spec.nics[0].clone()
}

fn set_seed(pool: &Pool, vm: VmId, seed: SeedChange) -> Command {
    let spec = pool.vm(vm).spec.clone();
    VmCommand::SetVm(Box::new(SetVm {
        vm,
        name: None,
        from: spec.clone(),
        to: spec,
        seed: Some(seed),
        texts: Vec::new(),
        disks_until_boot: None,
    }))
    .into()
}

fn seed(pool: &Pool, name: &str) -> GuestSeed {
    *pool.state.resolve_vm(name).unwrap().spec.seed.clone().unwrap()
}

fn keys(key: &str) -> UserKeys {
    UserKeys { user: "ann".into(), keys: vec![key.into()] }
}

fn snapshot(pool: &mut Pool, vm: VmId, name: &str) -> VmSnapshotId {
    pool.accept(VmCommand::snapshot(vm, name.into(), false).into());
    settle(pool);
    pool.state.resolve_vm_snapshot(&format!("web@{name}")).unwrap().id
}

#[test]
fn a_nic_that_moves_keeps_its_mac_address_and_is_plugged_again() {
    let (mut pool, vm, dmz) = running(Pool::new(3));
    let before = pool.vm(vm).spec.nics[0].clone();
    let to =
        |network| move |spec: &mut VmSpec| spec.nics[0] = NicSpec { mac: before.mac, ..NicSpec::on(network) };
    let moved = set(&mut pool, vm, to(dmz));
    assert_eq!((moved.mac, moved.ip), (before.mac, "10.8.0.2".parse().ok()));
    // Check that moving the NIC back to its original network, before it has been unplugged, leaves no pending change.
    assert_eq!(set(&mut pool, vm, to(before.network)), before);
    assert!(pool.vm(vm).booted.is_none());
    set(&mut pool, vm, to(dmz));
    let (epoch, mac) = (pool.epoch(vm), before.mac.unwrap());
    assert_eq!((pool.vm(vm).nics_to_release().next(), pool.vm(vm).nics_to_plug().next()), (Some(mac), None));
    pool.accept(VmCommand::VmNicReleased { vm, epoch, mac }.into());
    pool.accept(VmCommand::PlugVmNic { vm, epoch, mac }.into());
    assert!(pool.vm(vm).booted.is_none());
    assert!(!seed(&pool, "web").network_changed, "the guest's configuration still fits");
}

#[test]
fn a_new_mac_address_keeps_the_ip_address_and_has_the_network_configured_again() {
    let (mut pool, vm, dmz) = running(Pool::new(3));
    let before = pool.vm(vm).spec.nics[0].clone();
    assert_eq!(set(&mut pool, vm, |spec| spec.nics[0].mac = MAC), NicSpec { mac: MAC, ..before });
    assert!(seed(&pool, "web").network_changed);
    assert_eq!(pool.vm(vm).pending().map(|it| it.as_str()).collect::<Vec<_>>(), ["nics"]);
    // A new NIC never gets the MAC address of an existing one, even if it comes first in the list.
    let added = set(&mut pool, vm, |spec| spec.nics.insert(0, NicSpec { mac: MAC, ..NicSpec::on(dmz) }));
    assert_eq!((added.mac == MAC, pool.vm(vm).spec.nics[1].mac), (false, MAC));
    pool.accept(VmCommand::CloneVm { vm, name: "twin".into(), disks: DiskCloning::Linked }.into());
    settle(&mut pool);
    assert!(!seed(&pool, "twin").network_changed, "a new instance is configured anyway");
}

#[test]
fn removed_keys_are_removed_again_in_clones_and_after_reverts_to_older_snapshots() {
    let (mut pool, vm, _) = running(Pool::new(3));
    stop(&mut pool, vm);
    let older = snapshot(&mut pool, vm, "older");
    pool.start(vm, None);
    pool.runs(vm);
    pool.accept(VmCommand::RecordVmKeys { vm, keys: keys("new"), replace: true }.into());
    pool.accept(VmCommand::RecordVmKeys { vm, keys: keys("more"), replace: false }.into());
    assert!(pool.vm(vm).booted.is_none(), "the guest has the keys already");
    stop(&mut pool, vm);
    let newer = snapshot(&mut pool, vm, "newer");
    for (snapshot, is_reset) in [(newer, false), (older, true)] {
        pool.accept(VmCommand::RevertVm { snapshot, only_common: false }.into());
        settle(&mut pool);
        assert_eq!(seed(&pool, "web").replaced_keys[0].reset > 0, is_reset);
    }
    pool.accept(
        VmCommand::CloneVmSnapshot { snapshot: older, name: "twin".into(), disks: DiskCloning::Linked }
            .into(),
    );
    settle(&mut pool);
    let (twin, web) = (seed(&pool, "twin"), seed(&pool, "web"));
    assert_eq!(twin.ssh_keys, ["new"]);
    assert_eq!(twin.replaced_keys[0].keys, ["new", "more"]);
    assert!(twin.replaced_keys[0].reset > web.replaced_keys[0].reset);
    let large = keys(&"k".repeat(usize::try_from(REPLACED_KEYS_BYTES_MAX).unwrap()));
    assert_eq!(
        pool.reject(VmCommand::RecordVmKeys { vm, keys: large, replace: false }.into()),
        "OUT_OF_RANGE"
    );
}

#[test]
fn a_clone_and_a_vm_get_other_settings_and_unused_texts_go() {
    let (mut pool, vm, _) = running(Pool::new(3));
    let custom = |text: &str| Some(NetworkConfig::Custom(SeedText::from(text.as_bytes().to_vec())));
    pool.accept(set_seed(&pool, vm, SeedChange { keys: None, network: custom("one") }));
    assert_eq!(pool.vm(vm).pending().map(|it| it.as_str()).collect::<Vec<_>>(), ["seed"]);
    let change = Box::new(SeedChange { keys: Some(keys("new")), network: custom("two") });
    let (source, disks) = (CloneSource::Vm(vm), DiskCloning::Linked);
    pool.accept(VmCommand::CloneVmWithSeed { source, name: "twin".into(), disks, seed: change }.into());
    settle(&mut pool);
    let (twin, web) = (seed(&pool, "twin"), seed(&pool, "web"));
    assert_eq!((twin.ssh_keys, web.ssh_keys), (vec!["new".to_owned()], vec!["old".to_owned()]));
    assert!(web.network_changed && twin.network_config != web.network_config);
    assert_eq!(pool.state.seed_texts.len(), 2);
    pool.accept(set_seed(&pool, vm, SeedChange { keys: None, network: Some(NetworkConfig::Dhcp) }));
    assert_eq!((seed(&pool, "web").network_config, pool.state.seed_texts.len()), (None, 1));
    set(&mut pool, vm, |spec| spec.seed = None);
    assert_eq!(pool.reject(set_seed(&pool, vm, SeedChange::default())), "VM_WITHOUT_SEED");
}
