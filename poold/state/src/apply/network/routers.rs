//! Places the routers of private networks, and chooses the paths of their tunnels.

use crate::{
    apply::{Applied, Change, truncate_text},
    command::PrivateCommand,
    outcome::Outcome,
    state::{EventKind, Host, HostMaintenance, Link, NetworkFault, PoolState, Router, TaskKind, Tunnel, Vm},
};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use types::{HostId, MacAddress, NetworkId};

impl PoolState {
    pub fn routers_on(&self, host: HostId) -> impl Iterator<Item = NetworkId> {
        self.private_networks.iter().filter(move |(_, it)| it.router.host == Some(host)).map(|(id, _)| *id)
    }

    /// Returns the private networks whose routers may have to change between `older` and this state.
    #[must_use]
    pub fn routers_changed_since(&self, older: &Self) -> BTreeSet<NetworkId> {
        let mut concerns_all =
            self.unfenced != older.unfenced || self.settings.timing != older.settings.timing;
        older.networks.changes(&self.networks, |_, _, _| concerns_all = true);
        older.hosts.changes(&self.hosts, |_, old, new| {
            concerns_all |=
                old.map(|host| (host.state, &host.network)) != new.map(|host| (host.state, &host.network));
        });
        let mut changed: BTreeSet<_> =
            self.private_networks.keys().copied().filter(|_| concerns_all).collect();
        older.private_networks.changes(&self.private_networks, |id, _, _| _ = changed.insert(*id));
        older.vms.changes(&self.vms, |_, old, new| {
            let [before, after] =
                [old, new].map(|vm| vm.map(|vm| (&vm.name, &vm.spec.nics, &vm.running_spec().nics)));
            if before != after {
                changed
                    .extend([old, new].into_iter().flatten().flat_map(Vm::all_nics).map(|nic| nic.network));
            }
        });
        changed
    }

    /// Returns whether a router on this host may be passing packets.
    pub(crate) fn may_route(&self, id: HostId) -> bool {
        self.routers_on(id).next().is_some()
            && self
                .hosts
                .get(&id)
                .is_some_and(|host| host.is_up() || (host.is_member() && self.unfenced.contains(&id)))
    }

    /// Returns whether each router that another host can take has left this one.
    pub(crate) fn routers_have_left(&self, host: HostId) -> bool {
        self.routers_on(host).all(|id| {
            self.due_router_host(id).is_none()
                && self.private_networks.get(&id).is_some_and(|it| it.router.next.is_none())
        })
    }

    /// Returns the host on which a router should be recovered, or to which it should move. A move may break
    /// connections, so the number of routers on a host only decides between equally suitable targets.
    pub(crate) fn due_router_host(&self, id: NetworkId) -> Option<HostId> {
        let private = self.private_networks.get(&id)?;
        let drawbacks = |host: &Host| {
            let mut tasks = self.index.running_tasks().filter_map(|id| self.tasks.get(&id));
            let exit_fault = private.exit.lan().and_then(|(lan, _)| host.unready(lan));
            [
                tasks.any(|task| matches!(task.kind, TaskKind::HostRemove { host: leaving, .. } if leaving == host.id)),
                host.unready(id).into_iter().chain(exit_fault).any(|it| it.fault == NetworkFault::Missing),
                matches!(host.duty, HostMaintenance::Draining { .. } | HostMaintenance::Maintenance),
                exit_fault.is_some(),
                host.duty == HostMaintenance::Cordoned && private.router.host != Some(host.id),
                private.preferred_host != Some(host.id),
            ]
        };
        let load = |host: &Host| {
            self.private_networks
                .values()
                .filter(|it| it.router.next.or(it.router.host) == Some(host.id))
                .count()
        };
        let candidates = || self.members().filter(|host| self.is_responsive(host.id) && !host.is_witness());
        if let Some(present) = private.router.host.filter(|host| self.may_route(*host)) {
            let own = drawbacks(self.hosts.get(&present)?);
            if private.router.next.is_some() || candidates().all(|host| drawbacks(host) >= own) {
                return None;
            }
        }
        candidates()
            .min_by_key(|host| (drawbacks(host), host.unready(id).is_some(), load(host)))
            .map(|host| host.id)
    }

    /// Returns why a network's router does not work.
    #[must_use]
    pub fn router_problem(&self, id: NetworkId) -> Option<String> {
        let router = &self.private_networks.get(&id)?.router;
        match router.host.and_then(|host| self.hosts.get(&host)) {
            None => Some("no host can run it".to_owned()),
            Some(host) if !host.is_up() && self.unfenced.contains(&host.id) => Some(format!(
                "its host {} is down, but may still run it: {}",
                host.name,
                self.confirmation(host)
            )),
            Some(host) if !host.is_up() => Some(format!("its host {} is down", host.name)),
            Some(_) => router.problem.clone(),
        }
    }

    /// Returns the MAC address of both interfaces of a router. It moves with the router, so ARP caches stay valid.
    /// A recovered pool has another one, so a rehearsal notices that the original still has the exit address.
    #[must_use]
    pub fn router_mac(&self, id: NetworkId) -> MacAddress {
        let [a, b, c, d, e, ..] = *blake3::hash(
            format!("{} {id} {}", self.settings.pool_id, self.revision / crate::recovery::JUMP).as_bytes(),
        )
        .as_bytes();
        MacAddress([0x0e, a, b, c, d, e])
    }

    /// Returns a peer's address on the first link that works in both directions, so that both hosts choose the same.
    #[must_use]
    pub fn overlay_address(&self, me: HostId, peer: HostId) -> Option<IpAddr> {
        let links = self.links_to(me, peer);
        let main = links.first()?;
        let works = |link: &&Link<'_>| {
            link.address.is_ipv4() == main.address.is_ipv4()
                && [(me, peer), (peer, me)].iter().all(|(from, to)| {
                    self.link_faults(*from).all(|it| it.peer != *to || it.link != link.name)
                })
        };
        Some(links.iter().find(works).unwrap_or(main).address.ip())
    }
}

impl Change<'_> {
    pub(super) fn dispatch_private(&mut self, command: &PrivateCommand) -> Applied {
        match command {
            PrivateCommand::PlaceRouter { network } => self.place_router(*network),
            PrivateCommand::RouterReleased { network, epoch } => {
                if let Some(next) =
                    self.router_mut(*network).filter(|it| it.epoch == *epoch).and_then(|it| it.next)
                {
                    self.assign_router(*network, next);
                }
            }
            PrivateCommand::RouterStatus { network, epoch, problem } => {
                if let Some(router) = self.router_mut(*network).filter(|it| it.epoch == *epoch) {
                    (router.is_reported, router.problem) = (true, problem.as_deref().map(truncate_text));
                }
            }
            PrivateCommand::ExitProbed { network, ip } => {
                let probed = Some((*ip, self.state.router_mac(*network)));
                self.state.private_networks.get_mut(network).into_iter().for_each(|it| it.probed = probed);
            }
            PrivateCommand::TunnelKey { host, public_key } => {
                self.check_member(*host)?;
                let tunnels = &mut self.state.tunnels;
                let mut all = (1..).map(|number| Ipv4Addr::from_bits(10 << 24 | number));
                let free = all.find(|address| tunnels.values().all(|it| it.address != *address));
                if let Some(address) = tunnels.get(host).map(|it| it.address).or(free) {
                    tunnels.insert(*host, Tunnel { public_key: *public_key, address });
                }
            }
        }
        Ok(Outcome::Done)
    }

    fn router_mut(&mut self, id: NetworkId) -> Option<&mut Router> {
        self.state.private_networks.get_mut(&id).map(|it| &mut it.router)
    }

    pub(super) fn place_router(&mut self, id: NetworkId) {
        let Some(target) = self.state.due_router_host(id) else { return };
        let may_run =
            self.router_mut(id).and_then(|it| it.host).is_some_and(|host| self.state.may_route(host));
        match self.router_mut(id) {
            Some(router) if may_run => router.next = Some(target),
            _ => self.assign_router(id, target),
        }
    }

    fn assign_router(&mut self, id: NetworkId, host: HostId) {
        let epoch = self.index;
        if let Some(router) = self.router_mut(id) {
            *router = Router { host: Some(host), epoch, ..Router::default() };
        }
        let message = format!("its router starts on host {}", self.state.host_name(host));
        self.event(EventKind::Network, format!("network {}", self.state.network_name(id)), message);
    }
}
