//! Tests that the pool state behaves as the table of settings says.

use super::{GuestSeed, HaPolicy, NicSpec, PcSpec, PciBus, VmSpec};
use crate::command::{NewExit, NewPrefix, PrivateChange};
use crate::{
    Command, Outcome,
    command::{
        CreateNetwork, Govern, NetworkCommand, NewGateway, NewRange, NewSubnet, PoolChange, SetNetwork,
        SetVolume, VolumeCommand,
    },
    fixture::Pool,
    state::{Ipv6Mode, NetworkAddressing, NetworkLink, Vm},
};
use types::{
    ByteCount, ClusterId, CpuLevel, CpuProfile, HostId, ImageId, MemoryPages, NetworkId, VmId, VolumeId,
    pc::GuestOs,
    settings::{NetworkSetting, PoolSetting, Range, TakesEffect, VmSetting, VolumeSetting},
};

type Edit<T> = fn(&mut T);

/// A change of each field, with the name in `Vm.pending` that releases have for it.
const RELEASED: &[(Edit<VmSpec>, Option<&str>)] = &[
    (|it| it.vcpus = 2, Some("vcpus")),
    (|it| it.memory = ByteCount(1), Some("memory_bytes")),
    (|it| it.disks.push(VolumeId(1).into()), Some("disks")),
    (|it| it.kernel = Some(ImageId(1)), Some("kernel")),
    (|it| it.initrd = Some(ImageId(1)), Some("initrd")),
    (|it| it.cmdline.push('a'), Some("cmdline")),
    (|it| it.ha = HaPolicy::None, None),
    (|it| it.priority = 1, None),
    (|it| it.nics.push(NicSpec::on(NetworkId(1))), Some("nics")),
    (|it| it.cpu_profile = Some(CpuProfile::Level3), Some("cpu_profile")),
    (|it| it.cpu_level = Some(CpuLevel::V2), Some("cpu_level")),
    (|it| it.cluster = Some(ClusterId(1)), Some("cluster")),
    (|it| it.pages = MemoryPages::Huge, Some("huge_pages")),
    (|it| it.hostname = Some("a".into()), Some("hostname")),
    (|it| it.seed = Some(Box::<GuestSeed>::default()), Some("seed")),
    (|it| it.stop_timeout_s = Some(1), None),
    (|it| it.no_freeze = true, None),
    (|it| it.pci = Some(PciBus::default()), Some("bus")),
    (|it| it.memory_max = Some(ByteCount(1)), Some("memory_max_bytes")),
    (|it| it.pc = Some(Box::new(PcSpec::new(GuestOs::Linux))), Some("machine")),
];

#[test]
fn vm_settings_keep_their_released_effects_and_order() {
    let (mut all, mut order) = (VmSpec::default(), Vec::new());
    for (edit, pending) in RELEASED {
        let mut spec = VmSpec::default();
        edit(&mut spec);
        edit(&mut all);
        let [(setting, effect)] = VmSpec::default().changes(&spec)[..] else { panic!("{spec:?}") };
        order.push((setting, effect));
        let mut vm = Vm { placement: Some(HostId(1)), ..Vm::unused(VmId(1), "web", VmSpec::default()) };
        vm.set_desired_spec(spec.clone());
        assert_eq!(vm.pending().next().map(VmSetting::as_str), *pending);
        assert_eq!(*vm.running_spec() == spec, setting.rule().effect == TakesEffect::Now, "{setting:?}");
    }
    assert_eq!(VmSpec::default().changes(&all), order);
}

/// Asserts that a command is accepted at both bounds, and rejected just outside. A 0 may mean "none".
fn assert_bounds(pool: &mut Pool, Range { min, max }: Range, command: impl Fn(&Pool, u64) -> Command) {
    for value in [min.saturating_sub(1), min, max, max + 1].into_iter().filter(|value| *value > 0) {
        let command = command(pool, value);
        let reason = pool.apply(command.clone()).err().map(|rejection| rejection.reason_code());
        assert_eq!(reason == Some("OUT_OF_RANGE"), !(min..=max).contains(&value), "{command:?}: {reason:?}");
    }
}

#[test]
fn vms_and_volumes_have_the_ranges_of_the_table() {
    let pool = &mut Pool::new(1);
    let (vm, volume) = (pool.stopped_vm("web", HaPolicy::None), pool.volume("data"));
    assert_bounds(pool, VmSetting::Vcpus.range(), |pool, n| pool.set_vm(vm, |it| it.vcpus = n as u32));
    assert_bounds(pool, VmSetting::Memory.range(), |pool, n| pool.set_vm(vm, |it| it.memory = ByteCount(n)));
    assert_bounds(pool, VmSetting::StopTimeout.range(), |pool, n| {
        pool.set_vm(vm, |it| it.stop_timeout_s = Some(n as u32))
    });
    let set = |replicas, operations_per_s, bytes_per_s| {
        Command::from(VolumeCommand::SetVolume(SetVolume {
            volume,
            name: None,
            replicas,
            operations_per_s,
            bytes_per_s,
        }))
    };
    assert_bounds(pool, VolumeSetting::Replicas.range(), |_, n| set(Some(n as u32), None, None));
    assert_bounds(pool, VolumeSetting::Iops.range(), |_, n| set(None, Some(n), None));
    assert_bounds(pool, VolumeSetting::Bandwidth.range(), |_, n| set(None, None, Some(n)));
}

fn set_pool(setting: PoolSetting, value: u64) -> Command {
    let mut change = PoolChange::default();
    match setting {
        PoolSetting::Replicas => change.replicas_default = Some(value as u32),
        PoolSetting::CpuOvercommit => change.cpu_overcommit = Some(value as u32),
        PoolSetting::CpuProfile => change.cpu_profile = Some(CpuProfile::Level3),
        PoolSetting::ScrubInterval => change.scrub_interval_ms = Some(value),
        PoolSetting::ScrubRate => change.scrub_bytes_per_s = Some(value),
        PoolSetting::UnclaimedKeep => change.unclaimed_keep_ms = Some(value),
        PoolSetting::ResyncRate => change.resync_bytes_per_s = Some(value),
        PoolSetting::RecoveryTime => change.recovery_time_ms = Some(value),
        PoolSetting::DiskBalance => change.disk_balance = Some(false),
        PoolSetting::NbdListen => change.nbd_policy = "none".parse().ok(),
        PoolSetting::BalanceInterval => change.balance_interval_ms = Some(value),
        PoolSetting::BalanceThreshold => change.balance_threshold_percent = Some(value as u32),
    }
    Command::Govern(Govern::SetPool(change))
}

#[test]
fn pool_settings_have_the_ranges_of_the_table() {
    for &setting in PoolSetting::ALL {
        if setting.range() != Range::ANY {
            assert_bounds(&mut Pool::new(1), setting.range(), |_, value| set_pool(setting, value));
        }
    }
}

fn private_change(setting: NetworkSetting, host: types::HostId) -> Option<PrivateChange> {
    let mut change = PrivateChange::default();
    match setting {
        NetworkSetting::Private => {}
        NetworkSetting::Plain => change.plain = Some(true),
        NetworkSetting::Exit => change.exit = Some(NewExit::Host),
        NetworkSetting::RouterHost => change.preferred_host = Some(host),
        NetworkSetting::Ipv6Prefix => change.ipv6 = Some(NewPrefix::Ula),
        _ => return None,
    }
    Some(change)
}

#[test]
fn network_settings_have_the_effects_of_the_table() {
    let vlan = |uplink: &str, vlan| NetworkLink::Vlan { uplink: uplink.into(), vlan };
    for &setting in NetworkSetting::ALL {
        let mut pool = Pool::new(1);
        let private = private_change(setting, pool.hosts()[0]);
        let link = if setting == NetworkSetting::Open || private.is_some() {
            NetworkLink::Nat
        } else {
            vlan("eth0", 1)
        };
        let addressing = Some(NetworkAddressing::of("10.7.0.0/24".parse().unwrap()));
        let create = CreateNetwork { name: "lan".into(), link, addressing, ipv6: Ipv6Mode::default() };
        let Outcome::Network(network) = pool.accept(NetworkCommand::CreateNetwork(create).into()) else {
            panic!()
        };
        let set_private =
            |change| NetworkCommand::SetPrivate { set: Box::new(SetNetwork::of(network)), change };
        if private.is_some() && setting != NetworkSetting::Private {
            pool.accept(set_private(PrivateChange::default()).into());
        }
        let vm = pool.stopped_vm("web", HaPolicy::None);
        pool.accept(pool.set_vm(vm, |spec| spec.nics.push(NicSpec::on(network))));
        pool.start(vm, None);
        let (address, range) = ([10, 7, 0, 250].into(), "10.7.0.100-199".parse().unwrap());
        let mut set = SetNetwork::of(network);
        match setting {
            NetworkSetting::Bridge => set.link = Some(NetworkLink::Bridge { bridge: "br0".into() }),
            NetworkSetting::Uplink => set.link = Some(vlan("eth1", 1)),
            NetworkSetting::Vlan => set.link = Some(vlan("eth0", 2)),
            NetworkSetting::Subnet => set.subnet = Some(NewSubnet::Of("10.7.0.0/23".parse().unwrap())),
            NetworkSetting::Gateway => set.gateway = Some(NewGateway::At(address)),
            NetworkSetting::Dns => set.dns = Some(vec![address]),
            NetworkSetting::Ipv6 => set.ipv6 = Some(Ipv6Mode::Off),
            NetworkSetting::Range => set.range = Some(NewRange::Of(range)),
            NetworkSetting::Excluded => set.excluded = Some(vec![range]),
            NetworkSetting::Open => set.open = Some(vec!["192.0.2.1-9".parse().unwrap()]),
            _ => assert!(private.is_some(), "{setting:?}"),
        }
        let notified = |pool: &Pool| pool.state.network(network).unwrap().notified_ms;
        let before = notified(&pool);
        pool.now_ms += 1;
        let effect = match pool.apply(private.map_or(NetworkCommand::SetNetwork(set), set_private).into()) {
            Err(_) => TakesEffect::WhileStopped,
            Ok(_) if notified(&pool) == before => TakesEffect::Now,
            Ok(_) => TakesEffect::NextBoot,
        };
        assert_eq!(effect, setting.rule().effect, "{setting:?}");
    }
}
