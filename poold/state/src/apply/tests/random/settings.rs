//! Generates random changes to existing VMs, volumes, networks and groups.

use super::{KINDS, Roll, pick};
use crate::{
    Command,
    command::{
        CreateNetwork, GroupCommand, NetworkCommand, NewGateway, NewRange, NewSubnet, SetGroup, SetNetwork,
        SetVm, SetVolume, VmCommand, VolumeCommand,
    },
    fixture::Pool,
    spec::{NicSpec, VmSpec},
    state::{
        GroupRule, GroupStrength, HaPolicy, HostNetwork, Ipv6Mode, Neighbour, NetworkAddressing,
        NetworkFault, NetworkLink, Unready,
    },
};
use std::net::Ipv4Addr;
use types::{ByteCount, GroupId, HostId, Ipv4Range, Ipv4Subnet, MacAddress, NetworkId, VmId, VolumeId};

/// Picks one of a few subnets, which partly overlap and are small enough to run out of addresses.
fn subnet(choice: u8) -> Ipv4Subnet {
    ["10.7.0.0/29", "10.7.0.0/28", "10.7.0.8/29", "10.8.0.0/30"][usize::from(choice % 4)]
        .parse()
        .expect("a subnet")
}

/// Picks a short address range, usually within one of the test subnets.
fn range(choice: u8) -> Ipv4Range {
    let first = Ipv4Addr::new(10, 7, 0, choice % 16);
    Ipv4Range::new(first, Ipv4Addr::from_bits(first.to_bits() + u32::from(choice / 32))).expect("a range")
}

fn link(choice: u8) -> NetworkLink {
    match choice % 4 {
        0 => NetworkLink::Nat,
        1 => NetworkLink::Vlan { uplink: "eth1".to_owned(), vlan: u16::from(choice / 4) },
        _ => NetworkLink::Bridge { bridge: format!("br{}", choice / 32) },
    }
}

pub(super) fn command(pool: &Pool, (kind, a, b, c): Roll) -> Command {
    let state = &pool.state;
    let network = pick(&state.networks.keys().copied().collect::<Vec<_>>(), c, NetworkId(9_999));
    match kind % KINDS {
        47 => Command::Volume(VolumeCommand::SetVolume(SetVolume {
            volume: pick(&state.volumes.keys().copied().collect::<Vec<_>>(), c, VolumeId(9_999)),
            name: (a < 64).then(|| format!("v{b}")),
            replicas: (a < 220).then(|| u32::from(b % 6)),
            operations_per_s: (b < 64).then(|| u64::from(a)),
            bytes_per_s: None,
        })),
        48 if a < 100 => Command::Network(NetworkCommand::CreateNetwork(CreateNetwork {
            name: format!("n{}", b % 8),
            link: link(c),
            addressing: (b < 200).then(|| NetworkAddressing {
                range: (c % 5 == 0).then(|| range(c)),
                ..NetworkAddressing::of(subnet(b))
            }),
            ipv6: Ipv6Mode::default(),
        })),
        48 if a < 110 => Command::Network(NetworkCommand::DeleteNetwork { network }),
        48 if a < 130 => {
            let vms = state.vms.values().filter(|vm| vm.spec.nics.iter().any(|nic| nic.network == network));
            let ips = vms.flat_map(|vm| &vm.spec.nics).filter_map(|nic| nic.ip).take(usize::from(b % 4));
            let found = ips.map(|ip| Neighbour { ip, mac: MacAddress([2; 6]) }).collect();
            let vm = pick(&state.vms.keys().copied().collect::<Vec<_>>(), b, VmId(9_999));
            let epoch = state.vms.get(&vm).map(|vm| vm.epoch).unwrap_or_default();
            Command::Network(NetworkCommand::AddressInUse { vm, epoch, network, found })
        }
        48 if a < 150 => {
            let fault = if b % 2 == 0 { NetworkFault::Missing } else { NetworkFault::Degraded };
            let unready = Unready { fault, reason: "no cable".into() };
            let unready = (b < 200).then_some((network, unready)).into_iter().collect();
            let host = pick(&state.hosts.keys().copied().collect::<Vec<_>>(), b, HostId(9_999));
            Command::Network(NetworkCommand::HostNetwork {
                host,
                network: HostNetwork { unready, ..HostNetwork::default() },
            })
        }
        48 => {
            let nics = vec![NicSpec::on(network); usize::from(a % 3)];
            pool.create_vm_with(&format!("m{b}"), |spec| spec.nics = nics)
        }
        49 => Command::Network(NetworkCommand::SetNetwork(SetNetwork {
            network,
            name: (a < 32).then(|| format!("n{}", b % 8)),
            link: (a % 4 == 0).then(|| link(b)),
            subnet: (a % 3 == 0).then(|| if b < 200 { NewSubnet::Of(subnet(b)) } else { NewSubnet::Nothing }),
            gateway: (b % 3 == 0).then(|| match b % 2 {
                0 => NewGateway::At(Ipv4Addr::new(10, 7, 0, a % 16)),
                _ => NewGateway::Nothing,
            }),
            dns: (b % 5 == 0).then(|| vec![Ipv4Addr::LOCALHOST; usize::from(a % 6)]),
            range: (a % 7 == 0).then(|| if b < 100 { NewRange::Of(range(b)) } else { NewRange::Whole }),
            excluded: (a % 6 == 0).then(|| vec![range(c)]),
            ipv6: (a % 8 == 0).then_some(Ipv6Mode::Off),
            open: (a % 11 == 0).then(|| vec![range(c)]),
        })),
        50 | 51 => vm(pool, pick(&state.vms.keys().copied().collect::<Vec<_>>(), c, VmId(9_999)), a, b),
        _ => {
            let rules =
                [GroupRule::Affinity, GroupRule::AntiAffinity, GroupRule::OnHosts, GroupRule::NotOnHosts];
            let hosts = pick(&state.hosts.keys().copied().collect::<Vec<_>>(), b, HostId(9_999));
            let vms: Vec<VmId> = state.vms.keys().copied().skip(usize::from(b % 3)).take(3).collect();
            Command::Group(GroupCommand::SetGroup(SetGroup {
                group: pick(&state.groups.keys().copied().collect::<Vec<_>>(), c, GroupId(9_999)),
                name: (a < 32).then(|| format!("g{b}")),
                rule: (a % 2 == 0).then(|| rules[usize::from(b % 4)]),
                strength: (a % 3 == 0).then_some(GroupStrength::Should),
                vms: (a % 5 == 0).then_some(vms),
                hosts: (a % 4 < 2).then(|| vec![hosts]),
            }))
        }
    }
}

/// Returns a command that changes one or two settings of a VM, occasionally back to its running configuration.
fn vm(pool: &Pool, vm: VmId, a: u8, b: u8) -> Command {
    let state = &pool.state;
    let present = state.vms.get(&vm);
    let from = present.map(|vm| vm.spec.clone()).unwrap_or_default();
    let volume = pick(&state.volumes.keys().copied().collect::<Vec<_>>(), b, VolumeId(9_999));
    let mut to = from.clone();
    match a % 8 {
        0 => to.vcpus = u32::from(b % 4),
        1 => to.memory = ByteCount(u64::from(b % 10) << 30),
        2 | 3 => to.disks.push(volume.into()),
        4 => drop(to.disks.pop()),
        5 => to.ha = if b < 128 { HaPolicy::None } else { HaPolicy::Restart },
        6 => to = present.map(|vm| vm.running_spec().clone()).unwrap_or_default(),
        _ if b < 64 => to.priority = b,
        _ if b < 96 => to.nics.reverse(),
        _ if b < 128 => {
            let network = pick(&state.networks.keys().copied().collect::<Vec<_>>(), b, NetworkId(9_999));
            if let Some(nic) = to.nics.first_mut() {
                *nic = if b.is_multiple_of(3) {
                    NicSpec { mac: None, ..nic.clone() }
                } else {
                    NicSpec { mac: nic.mac, ..NicSpec::on(network) }
                };
            }
        }
        _ => to.nics.extend(state.networks.keys().next_back().map(|network| NicSpec::on(*network))),
    }
    if a >= 192 {
        to.disks.reverse();
    }
    let from = if a == 255 { VmSpec::default() } else { from };
    let name = (a < 16).then(|| format!("m{b}"));
    Command::Vm(VmCommand::SetVm(Box::new(SetVm {
        vm,
        name,
        from,
        to,
        seed: None,
        texts: Vec::new(),
        disks_until_boot: None,
    })))
}
