//! Adds and removes links, and orders them for each kind of traffic.

use crate::apply::{Applied, Change, truncate_text};
use crate::outcome::Outcome;
use crate::rejection::{ClusterRejection, Rejection};
use crate::state::{Host, HostLinks, Link, LinkFault, PoolState};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use types::{HostId, limits::is_valid_name};

/// The links of `listen`, `storage_address` and `migration_address` in `poold.toml`.
const CONFIGURED: [&str; 3] = ["main", "storage", "migration"];
const ADDED_MAX: usize = 4;

impl PoolState {
    /// Returns the links of a host in the order in which control traffic prefers them, `main` first.
    pub fn links_of(&self, id: HostId) -> Vec<Link<'_>> {
        let Some(host) = self.hosts.get(&id) else { return Vec::new() };
        let Ok(address) = host.address.parse::<SocketAddr>() else { return Vec::new() };
        let [main, storage, migration] = CONFIGURED;
        let mut links = vec![Link { name: main, address }];
        let with_port = |ip| SocketAddr::new(ip, address.port());
        let added = self.links.get(&id).into_iter().flat_map(|links| &links.added);
        let others = added
            .map(|(name, ip)| Link { name, address: with_port(*ip) })
            .chain(host.addresses.storage.parse().map(|address| Link { name: storage, address }))
            .chain(
                host.addresses.migration.parse().map(|ip| Link { name: migration, address: with_port(ip) }),
            );
        for link in others {
            if links.iter().all(|known| known.address.ip() != link.address.ip()) {
                links.push(link);
            }
        }
        links
    }

    /// Returns the links of `peer` that the host `me` is on, too.
    pub fn links_to(&self, me: HostId, peer: HostId) -> Vec<Link<'_>> {
        let (own, mut links) = (self.links_of(me), self.links_of(peer));
        links.retain(|link| own.iter().any(|it| it.name == link.name));
        links
    }

    /// Returns the faults that `host` has reported, except those that a silent daemon or a removed link explains.
    pub fn link_faults(&self, host: HostId) -> impl Iterator<Item = &LinkFault> {
        let links = self.links.get(&host).filter(|_| self.is_responsive(host));
        links.into_iter().flat_map(|links| &links.faults).filter(move |fault| {
            self.is_responsive(fault.peer)
                && self.links_to(host, fault.peer).iter().any(|it| it.name == fault.link)
        })
    }

    /// Returns the addresses at which `me` reaches the block stores of `peer`, best first. A separate storage network
    /// falls back to the control traffic's link last.
    pub fn storage_addresses(&self, me: HostId, peer: &Host) -> Vec<SocketAddr> {
        let first: Option<SocketAddr> = peer.storage_address().parse().ok();
        let others = self.links_to(me, peer.id).into_iter().rev().map(|link| link.address);
        let is_spare = |it: &SocketAddr| first.is_some_and(|first| first.ip() != it.ip());
        first.into_iter().chain(others.filter(is_spare)).collect()
    }

    /// Returns the best of [`storage_addresses`](Self::storage_addresses) that works, for a process that takes only one.
    pub fn working_storage_address(&self, me: HostId, peer: &Host) -> String {
        let has_fault = |link: &Link<'_>| {
            self.link_faults(me).any(|it| it.is_udp && it.peer == peer.id && it.link == link.name)
        };
        let broken: Vec<_> =
            self.links_of(peer.id).into_iter().filter(has_fault).map(|it| it.address.ip()).collect();
        let working = self.storage_addresses(me, peer).into_iter().find(|it| !broken.contains(&it.ip()));
        working.map_or_else(|| peer.storage_address().to_owned(), |address| address.to_string())
    }

    /// Returns the pairs of IP addresses of `me` and `peer` that a migration may use, best first.
    pub fn migration_paths(&self, me: HostId, peer: HostId) -> Vec<(IpAddr, IpAddr)> {
        let (own, theirs) = (self.links_of(me), self.links_of(peer));
        let preferred = |host, links: &[Link<'_>]| {
            self.hosts
                .get(&host)?
                .addresses
                .migration
                .parse()
                .ok()
                .or(links.first().map(|it| it.address.ip()))
        };
        let Some(first) = preferred(me, &own).zip(preferred(peer, &theirs)) else { return Vec::new() };
        let pair = |link: &Link<'_>| {
            Some((link.address.ip(), theirs.iter().find(|it| it.name == link.name)?.address.ip()))
        };
        // All paths share one socket.
        let is_spare = |path: &(IpAddr, IpAddr)| {
            *path != first && [path.0, path.1].iter().all(|ip| ip.is_ipv4() == first.0.is_ipv4())
        };
        [first].into_iter().chain(own.iter().rev().filter_map(pair).filter(is_spare)).collect()
    }

    fn link_address_problem(&self, host: HostId, ip: IpAddr) -> Option<String> {
        let main = self.links_of(host).first()?.address.ip();
        let is_local = match ip {
            IpAddr::V4(ip) => ip.is_broadcast(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        if ip.is_unspecified() || ip.is_multicast() || is_local || (ip.is_loopback() && !main.is_loopback()) {
            return Some(format!("other hosts can't reach {ip}"));
        }
        if self.links.get(&host).is_some_and(|links| links.added.len() >= ADDED_MAX) {
            return Some(format!(
                "host {} has {ADDED_MAX} added links, which is the maximum",
                self.host_name(host)
            ));
        }
        self.members().find_map(|other| {
            let link = self.links_of(other.id).into_iter().find(|it| it.address.ip() == ip)?;
            Some(format!("{ip} is the address of host {} on link {}", other.name, link.name))
        })
    }
}

impl Change<'_> {
    pub(super) fn set_link(&mut self, name: &str, addresses: &BTreeMap<HostId, Option<IpAddr>>) -> Applied {
        if !is_valid_name(name) {
            return Err(Rejection::BadName { name: truncate_text(name) });
        }
        let refuse = |cause| Err(ClusterRejection::BadLink { link: name.to_owned(), cause }.into());
        if CONFIGURED.contains(&name) {
            return refuse("its addresses are set in each host's poold.toml".to_owned());
        }
        for (host, address) in addresses {
            if self.change_links(*host, |links| links.added.remove(name))?.is_none() && address.is_none() {
                return refuse(format!("host {} is not on it", self.state.host_name(*host)));
            }
        }
        for (host, address) in addresses {
            let Some(ip) = *address else {
                self.health_event(*host, &format!("was taken off link {name}"));
                continue;
            };
            if let Some(problem) = self.state.link_address_problem(*host, ip) {
                return refuse(problem);
            }
            self.change_links(*host, |links| links.added.insert(name.to_owned(), ip))?;
            self.health_event(*host, &format!("has the address {ip} on link {name}"));
        }
        Ok(Outcome::Done)
    }

    pub(super) fn set_link_faults(&mut self, host: HostId, faults: &BTreeSet<LinkFault>) -> Applied {
        self.change_links(host, |links| links.faults.clone_from(faults))?;
        Ok(Outcome::Host(host))
    }

    fn change_links<T>(
        &mut self,
        host: HostId,
        change: impl FnOnce(&mut HostLinks) -> T,
    ) -> Result<T, Rejection> {
        self.check_member(host)?;
        let mut links = self.state.links.get(&host).cloned().unwrap_or_default();
        let result = change(&mut links);
        self.state.links.insert(host, links);
        Ok(result)
    }
}
