//! Generates random changes to private networks, their routers, and the options of NICs.

use super::{Roll, pick, settings};
use crate::apply::network::private_tests::rule_set;
use crate::command::{
    AutomaticSubnet, CreateNetwork, NetworkCommand, NewExit, PrivateChange, PrivateCommand, SetNetwork,
};
use crate::state::{Ipv6Mode, NetworkLink};
use crate::{Command, PoolState, fixture::Pool, spec::NicSpec};
use proptest::prelude::*;
use std::net::Ipv4Addr;
use types::NetworkId;

fn command(pool: &Pool, (kind, a, b, c): Roll) -> Command {
    let networks = Vec::from_iter(pool.state.networks.keys().copied());
    let [network, lan] = [c, a].map(|choice| pick(&networks, choice, NetworkId(9_999)));
    let ip = (b < 128).then(|| Ipv4Addr::new(10, 7, 0, b % 8));
    let exit = match b % 5 {
        0 => NewExit::Host,
        1 => NewExit::None,
        _ => NewExit::Lan { network: lan, ip, prefix_len: (c < 128).then_some(28), gateway: None },
    };
    let change = PrivateChange {
        owner: Default::default(),
        exit: Some(exit),
        preferred_host: pool.hosts().get(usize::from(a % 4)).copied(),
        ..Default::default()
    };
    let mut nic = NicSpec { ip, ..NicSpec::on(network) };
    nic.options.fixed_ip = ip.is_some();
    nic.options.forwards.extend(format!("tcp/{}-{}", a % 4, b % 4).parse::<types::nic::Forward>());
    let vm = pool.state.vms.keys().nth(usize::from(a % 4));
    match (kind % 16, vm) {
        (0, _) => {
            let create = CreateNetwork {
                name: format!("p{}", a % 3),
                link: NetworkLink::Private,
                addressing: None,
                ipv6: Ipv6Mode::default(),
            };
            NetworkCommand::CreatePrivate {
                create: Box::new(create),
                automatic: AutomaticSubnet::default(),
                change,
            }
            .into()
        }
        (1 | 2, _) => NetworkCommand::SetPrivate { set: Box::new(SetNetwork::of(network)), change }.into(),
        (3, _) => PrivateCommand::PlaceRouter { network }.into(),
        (4, _) => {
            let epoch = pool.state.private_networks.get(&network).map_or(0, |it| it.router.epoch);
            PrivateCommand::RouterReleased { network, epoch }.into()
        }
        (5 | 6, Some(vm)) => pool.set_vm(*vm, |spec| {
            spec.nics = vec![NicSpec { mac: spec.nics.first().and_then(|it| it.mac), ..nic }]
        }),
        (5..=7, _) => pool.create_vm_with(&format!("m{b}"), |spec| spec.nics.push(nic)),
        (8..=12, _) => settings::command(pool, (48 + kind % 3, a, b, c)),
        _ => super::command(pool, (a ^ c, a, b, c)),
    }
}

/// Describes what the VM processes are told about their NICs.
fn policies(state: &PoolState) -> Vec<String> {
    let nics = state.vms.values().flat_map(|vm| vm.running_spec().nics.iter().map(move |nic| (vm, nic)));
    nics.map(|(vm, nic)| {
        let names = state.networks.get(&nic.network).map(|it| state.host_lines(it, |_| true));
        format!("{:?}", (nic.mac, vm.options_of(nic), state.firewall_of(vm, nic.network), names))
    })
    .collect()
}

proptest! {
    /// [`Pool::apply`] checks the invariants after each command.
    #[test]
    fn random_commands_keep_routers_exits_and_forwards_unique(rolls in prop::collection::vec(any::<Roll>(), 150)) {
        let mut pool = Pool::new(3);
        pool.accept(rule_set("all", "tcp/1,from=all", "!absent").into());
        for roll in rolls {
            let before = pool.state.clone();
            let _ = pool.apply(command(&pool, roll));
            if !before.network_policies_may_differ(&pool.state) {
                prop_assert_eq!(policies(&before), policies(&pool.state));
            }
        }
    }
}
