//! Simulated routers of private networks, whose gates the real state machine sets.
//!
//! Checked: two routers of a network never pass frames at once (I1).

use super::world::World;
use pool_state::{
    command::{AutomaticSubnet, CreateNetwork, NetworkCommand, PrivateChange, PrivateCommand},
    lease::{Gate, RouterCommand, RouterEvent, RouterGate},
    state::{Ipv6Mode, NetworkAddressing, NetworkLink},
};
use std::collections::{BTreeSet, VecDeque};
use types::NetworkId;

const PASS_MS: u64 = 200;

#[derive(Default)]
pub struct Router {
    /// The gate in the kernel, which outlives the daemon. `None` if the router has no namespace.
    pub kernel: Option<Gate>,
    /// The daemon's state machine, and the gate that it knows to have set.
    pub task: Option<(RouterGate, Option<Gate>)>,
    pub fenced_revision: Option<u64>,
}

impl World {
    pub fn create_private_network(&mut self, number: u8) {
        let create = Box::new(CreateNetwork {
            name: format!("net{number}"),
            link: NetworkLink::Private,
            addressing: format!("10.8.{number}.0/24").parse().ok().map(NetworkAddressing::of),
            ipv6: Ipv6Mode::default(),
        });
        let (automatic, change) = (AutomaticSubnet::default(), PrivateChange::default());
        self.try_commit(NetworkCommand::CreatePrivate { create, automatic, change }.into())
            .expect("a network");
    }

    /// Returns the number of machines on which a network's router passes frames.
    pub fn routing(&self, network: NetworkId) -> usize {
        let gates = self.hosts.iter().filter_map(|host| host.routers.get(&network)?.kernel);
        gates.filter(|gate| gate.is_open(self.now_ms * 1_000_000)).count()
    }

    pub fn check_single_router(&mut self) {
        let doubled = self.committed.private_networks.keys().copied().find(|id| self.routing(*id) > 1);
        if let Some(network) = doubled {
            self.violate(format!("I1: two routers of {network} pass frames"));
        }
    }

    pub fn pass_routers(&mut self, host: usize) {
        if !self.now_ms.is_multiple_of(PASS_MS) {
            return;
        }
        let (state, me) = (self.hosts[host].state.clone(), Some(self.hosts[host].id));
        let here =
            state.private_networks.iter().filter(|(_, it)| [it.router.host, it.router.next].contains(&me));
        let networks: BTreeSet<_> =
            here.map(|(id, _)| id).chain(self.hosts[host].routers.keys()).copied().collect();
        networks.into_iter().for_each(|network| self.pass_router(host, network));
    }

    fn pass_router(&mut self, at: usize, network: NetworkId) {
        let (now_ns, read) = (self.now_ms * 1_000_000, self.read(at));
        let host = &mut self.hosts[at];
        let router = host.routers.entry(network).or_default();
        let (machine, known) = router.task.get_or_insert_with(|| (RouterGate::new(network, host.id), None));
        let pass = RouterEvent::Pass { state: &host.state, lease_ns: host.lease.deadline_ns() };
        let (mut commands, mut report) = (VecDeque::from(machine.handle(now_ns, pass)), None);
        while let Some(command) = commands.pop_front() {
            match command {
                RouterCommand::Configure if router.kernel.is_none() && !host.lacks_bridge => {
                    (router.kernel, *known) = (Some(Gate::Closed), Some(Gate::Closed));
                }
                RouterCommand::SetGate(gate) if router.kernel.is_some() => {
                    (router.kernel, *known) = (Some(gate), Some(gate));
                }
                RouterCommand::Configure | RouterCommand::SetGate(_) => {}
                RouterCommand::ReadPlacement => {
                    commands.extend(machine.handle(now_ns, RouterEvent::Read(read.as_deref())));
                }
                RouterCommand::Release { epoch } => {
                    (router.kernel, *known) = (router.kernel.and(Some(Gate::Closed)), Some(Gate::Closed));
                    report = Some(PrivateCommand::RouterReleased { network, epoch });
                }
                RouterCommand::Remove => return host.routers.retain(|id, _| *id != network),
            }
        }
        if Gate::follows_lease(*known, || router.kernel.is_some()) {
            router.fenced_revision = Some(host.state.revision);
        }
        let placed = &host.state.private_networks.get(&network).expect("it would be removed").router;
        let problem = host
            .lacks_bridge
            .then(|| format!("there is no bridge on host {}", host.state.host_name(host.id)));
        let is_known = problem.is_some() || known.is_some_and(|gate| gate.is_open(now_ns));
        if is_known && placed.host == Some(host.id) && (!placed.is_reported || placed.problem != problem) {
            report = report.or(Some(PrivateCommand::RouterStatus { network, epoch: placed.epoch, problem }));
        }
        if let Some(report) = report {
            self.propose(at, report.into());
        }
    }
}
