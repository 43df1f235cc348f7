//! Validates the options of NICs. Only new values are checked, so an operator can change a NIC that an admin has set up.

use crate::{
    limits::{FORWARDS_MAX, NIC_ADDRESSES_MAX, NIC_BYTES_PER_S_MIN, NIC_RANGES_MAX},
    rejection::{NetworkRejection, ObjectKind, Rejection},
    scope::covers,
    state::private_network::{VXLAN_PORT, WIREGUARD_PORT},
    state::{Exit, Host, Network, NetworkLink, NicSpec, PoolState, Vm},
};
use types::nic::{Forward, NicOptions, is_dns_label};
use types::{Ipv4Range, NetworkId, VmId, labels::Labels, traffic::IpPrefix};

const SSH_PORT: u16 = 22;

fn require(holds: bool, problem: impl FnOnce() -> String) -> Result<(), Rejection> {
    if holds { Ok(()) } else { Err(NetworkRejection::BadOption { problem: problem() }.into()) }
}

fn unavailable(address: IpPrefix, cause: impl Into<String>) -> Result<(), Rejection> {
    Err(NetworkRejection::AddressUnavailable { address: address.to_string(), cause: cause.into() }.into())
}

fn added<'a, T: PartialEq>(new: &'a [T], old: &'a [T]) -> impl Iterator<Item = &'a T> {
    new.iter().filter(|it| !old.contains(it))
}

fn check_values(options: &NicOptions, network: &Network) -> Result<(), Rejection> {
    let NicOptions { also, vlans, allow, forwards, aliases, rate_bytes_per_s, .. } = options;
    require(also.len().max(aliases.len()).max(allow.len()) <= NIC_ADDRESSES_MAX, || {
        format!("a NIC has at most {NIC_ADDRESSES_MAX} further addresses, and as many aliases")
    })?;
    require(vlans.len().max(forwards.len()) <= NIC_RANGES_MAX, || {
        format!("a NIC has at most {NIC_RANGES_MAX} VLAN ranges, and as many forwards")
    })?;
    require(vlans.iter().all(|it| it.last <= 4094), || "a VLAN ID is at most 4094".into())?;
    require(!(1..NIC_BYTES_PER_S_MIN).contains(rate_bytes_per_s), || {
        "the rate of a NIC is at least 64KiB".into()
    })?;
    require(aliases.iter().all(|it| is_dns_label(it)), || {
        "an alias has 1 to 63 letters, digits, `-` or `_`".into()
    })?;
    let name = &network.name;
    require(vlans.is_empty() || matches!(network.link, NetworkLink::Bridge { .. }), || {
        format!("vlans= needs a bridge network, which {name} is not")
    })?;
    require(network.addressing.is_some() || (!options.fixed_ip && aliases.is_empty()), || {
        format!("ip= and alias= need a subnet, but the pool assigns no addresses on network {name}")
    })?;
    // The router's reverse rule maps a guest's port to one outside port.
    let mut pairs = forwards
        .iter()
        .enumerate()
        .flat_map(|(at, one)| forwards[..at].iter().map(move |other| (one, other)));
    require(
        pairs.all(|(one, other)| one.protocol != other.protocol || !one.guest.overlaps(other.guest)),
        || "a port of the guest can have only one forward".into(),
    )
}

impl PoolState {
    /// Returns the desired and the running NICs on a network, which may be the same twice.
    pub(crate) fn nics_on(&self, network: NetworkId) -> impl Iterator<Item = (&Vm, &NicSpec)> {
        self.vms_on_network(network).flat_map(move |vm| {
            vm.all_nics().filter(move |nic| nic.network == network).map(move |nic| (vm, nic))
        })
    }

    /// Checks the NICs that a principal wants a VM to have.
    pub(crate) fn check_nics(&self, principal: &str, vm: VmId, nics: &[NicSpec]) -> Result<(), Rejection> {
        let (scope, is_admin) = (self.scope_of(principal), self.is_admin(principal));
        let present = self.vms.get(&vm).map_or(&[][..], |vm| &vm.spec.nics);
        for nic in added(nics, present) {
            let (network, options, new) =
                (self.network(nic.network)?, &nic.options, NicSpec::on(nic.network));
            let old = present.iter().find(|it| it.is_same_device(nic));
            if old.is_none() && !self.may_use_network(&scope, nic.network) {
                return Err(Rejection::NotFound { kind: ObjectKind::Network, text: nic.network.to_string() });
            }
            let old = old.unwrap_or(&new);
            check_values(options, network)?;
            if let Some(option) = privileged_option(options, &old.options, network).filter(|_| !is_admin) {
                return Err(NetworkRejection::NeedsAdmin { option: option.to_owned() }.into());
            }
            if let Some(ip) = nic.ip.filter(|_| options.fixed_ip && nic.ip != old.ip) {
                self.check_exclusive_address(&scope, network, ip, Some(vm))?;
                require(
                    nics.iter().filter(|it| (it.network, it.ip) == (nic.network, nic.ip)).count() == 1,
                    || format!("two NICs have the address {ip}"),
                )?;
            }
            let foreign = || {
                self.nics_on(nic.network)
                    .filter(|(vm, _)| !covers(&scope, &vm.metadata.labels))
                    .map(|(_, nic)| &nic.options)
            };
            for prefix in added(&options.also, &old.options.also) {
                self.check_address(&scope, network, *prefix, Some(vm))?;
                if foreign().flat_map(|it| &it.also).any(|it| it.overlaps(*prefix)) {
                    return unavailable(*prefix, "a VM outside your selector uses it");
                }
            }
            for alias in added(&options.aliases, &old.options.aliases) {
                require(
                    foreign().flat_map(|it| &it.aliases).all(|it| !it.eq_ignore_ascii_case(alias)),
                    || format!("a VM outside your selector has the alias {alias}"),
                )?;
            }
            if options.forwards != old.options.forwards {
                self.check_forwards(vm, nics, nic)?;
            }
        }
        Ok(())
    }

    /// Checks that no host, router or VM other than `own` has one of these addresses.
    fn check_address(
        &self,
        scope: &Labels,
        network: &Network,
        prefix: IpPrefix,
        own: Option<VmId>,
    ) -> Result<(), Rejection> {
        let has_it =
            |(vm, nic): &(&Vm, &NicSpec)| Some(vm.id) != own && nic.ip.is_some_and(|ip| prefix.contains(ip));
        if let Some((vm, _)) = self.nics_on(network.id).find(has_it) {
            return unavailable(prefix, format!("vm {} has it", vm.name));
        }
        let addressing = network.addressing.as_ref();
        let hosts = self.members().filter(|_| network.link.is_lan()).flat_map(Host::needed_addresses);
        if hosts
            .chain(self.exits_on(network.id).map(|(_, ip)| ip))
            .chain(addressing.and_then(|it| it.gateway))
            .any(|ip| prefix.contains(ip))
        {
            return unavailable(prefix, "it is that of a host, a gateway or a name server of the hosts");
        }
        let Some((addressing, range)) =
            addressing.zip(prefix.ipv4_range()).filter(|_| !scope.is_empty() && network.link.is_lan())
        else {
            return Ok(());
        };
        let overlaps = |other: &Ipv4Range| other.first() <= range.last() && range.first() <= other.last();
        let mut others = addressing.dns.iter().chain(network.neighbours.iter().map(|it| &it.ip));
        if addressing.range.is_some_and(|it| !it.contains(range.first()) || !it.contains(range.last()))
            || addressing.excluded.iter().any(overlaps)
            || others.any(|ip| range.contains(*ip))
        {
            return unavailable(prefix, "a limited role may use only addresses that the pool could assign");
        }
        Ok(())
    }

    /// Checks the fixed address of a NIC or a router.
    pub(super) fn check_exclusive_address(
        &self,
        scope: &Labels,
        network: &Network,
        ip: std::net::Ipv4Addr,
        own: Option<VmId>,
    ) -> Result<(), Rejection> {
        if let Some(addressing) = network.addressing.as_ref().filter(|it| !it.is_assignable(ip)) {
            return unavailable(
                ip.into(),
                format!("it is outside {}, excluded, or reserved for the gateway", addressing.subnet),
            );
        }
        match self
            .nics_on(network.id)
            .find(|(vm, nic)| Some(vm.id) != own && nic.options.also.iter().any(|it| it.contains(ip)))
        {
            Some((vm, _)) => unavailable(ip.into(), format!("vm {} has it", vm.name)),
            None => self.check_address(scope, network, ip.into(), own),
        }
    }

    /// Returns whether a network's forwards take ports on the addresses of hosts.
    fn forwards_on_hosts(&self, network: NetworkId) -> bool {
        self.private_networks.get(&network).is_none_or(|it| it.exit == Exit::Host)
    }

    /// Checks the forwards of `nic`, which is one of the `nics` of `vm`.
    pub(super) fn check_forwards(&self, vm: VmId, nics: &[NicSpec], nic: &NicSpec) -> Result<(), Rejection> {
        if nic.options.forwards.is_empty() {
            return Ok(());
        }
        let Network { name, link, .. } = self.network(nic.network)?;
        require(!link.is_lan(), || {
            format!(
                "a guest on network {name} has its own address with all ports; forwards need a private or NAT network"
            )
        })?;
        require(self.private_networks.get(&nic.network).is_none_or(|it| it.exit != Exit::None), || {
            format!("forwards need an exit of network {name}")
        })?;
        let others = self.vms.values().filter(|it| it.id != vm).flat_map(|vm| {
            // A removed NIC keeps its ports until the guest has released it.
            let is_removed = |nic: &&NicSpec| !vm.spec.nics.iter().any(|it| it.is_same_device(nic));
            vm.running_spec()
                .nics
                .iter()
                .filter(is_removed)
                .chain(&vm.spec.nics)
                .map(move |nic| (Some(vm), nic))
        });
        let all: Vec<(Option<&Vm>, NetworkId, Forward)> = others
            .chain(nics.iter().map(|nic| (None, nic)))
            .flat_map(|(vm, nic)| nic.options.forwards.iter().map(move |it| (vm, nic.network, *it)))
            .collect();
        require(all.len() <= FORWARDS_MAX, || format!("a pool has at most {FORWARDS_MAX} forwards"))?;
        let on_hosts = self.forwards_on_hosts(nic.network);
        for forward in &nic.options.forwards {
            let taken = |user| {
                Err(NetworkRejection::PortTaken {
                    port: Forward { guest: forward.public, ..*forward }.to_string(),
                    user,
                }
                .into())
            };
            let mut users = all.iter().filter(|(_, network, other)| {
                forward.collides_with(*other)
                    && (*network == nic.network || (on_hosts && self.forwards_on_hosts(*network)))
            });
            // The forward itself is among the last ones.
            if let (Some((user, ..)), Some(_)) = (users.next(), users.next()) {
                return taken(
                    user.map_or_else(
                        || "another forward of the VM".to_owned(),
                        |vm| format!("vm {}", vm.name),
                    ),
                );
            }
            let of_daemons =
                self.members().flat_map(|host| self.links_of(host.id)).map(|link| link.address.port());
            if on_hosts
                && of_daemons
                    .chain([SSH_PORT, WIREGUARD_PORT, VXLAN_PORT])
                    .any(|port| forward.public.contains(port))
            {
                return taken("the hosts".to_owned());
            }
        }
        Ok(())
    }

    /// Removes the options that a restored NIC can't have, and returns the reasons.
    pub(super) fn drop_unusable_options(&self, principal: &str, vm: VmId, nic: &mut NicSpec) -> Vec<String> {
        const TAKERS: [fn(&mut NicOptions, &NicOptions); 5] = [
            |to, from| to.fixed_ip = from.fixed_ip,
            |to, from| to.also.clone_from(&from.also),
            |to, from| {
                (to.vlans, to.allow, to.guard_off) = (from.vlans.clone(), from.allow.clone(), from.guard_off)
            },
            |to, from| to.forwards.clone_from(&from.forwards),
            |to, from| to.aliases.clone_from(&from.aliases),
        ];
        let saved = nic.options.clone();
        nic.options = saved.of_copy();
        if nic.options == saved {
            return Vec::new();
        }
        if let Some((original, _)) = self.nics_on(nic.network).find(|(_, it)| it.mac == nic.mac) {
            return vec![format!("vm {} still has them", original.name)];
        }
        let refusals = TAKERS.iter().filter_map(|take| {
            let mut trial = nic.clone();
            take(&mut trial.options, &saved);
            self.check_nics(principal, vm, std::slice::from_ref(&trial)).map(|()| *nic = trial).err()
        });
        refusals.map(|refusal| refusal.to_string()).collect()
    }
}

fn privileged_option(new: &NicOptions, old: &NicOptions, network: &Network) -> Option<&'static str> {
    let is_inside = |prefix: &IpPrefix| {
        network.addressing.as_ref().is_none_or(|it| {
            prefix
                .ipv4_range()
                .is_some_and(|range| it.subnet.contains(range.first()) && it.subnet.contains(range.last()))
        })
    };
    [
        (added(&new.vlans, &old.vlans).next().is_some(), "vlans="),
        (added(&new.allow, &old.allow).next().is_some(), "allow="),
        (new.guard_off && !old.guard_off, "guard=off"),
        (!added(&new.also, &old.also).all(is_inside), "also= outside the network's subnet"),
    ]
    .into_iter()
    .find_map(|(is_new, option)| is_new.then_some(option))
}
