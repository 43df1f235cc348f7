//! Maps networks to private networks, and a service's membership to NICs with aliases and forwards.

use super::{
    dependencies::{Services, links},
    keys, ports,
    project::{Definition, Mapped, Project},
};
use crate::commands::apply::{input::Node, manifest::Manifest, schema::Kind};
use proto::{
    Ipv4Subnet,
    limits::pool::VM_NICS_MAX,
    nic::{Forward, is_dns_label},
    traffic::format_all,
};
use serde_json::json;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The pool's limit for one NIC.
const ALIASES_MAX: usize = 16;

/// Whether a network leads outside, in the order of preference for the first NIC.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Exit {
    Present,
    Unknown,
    Absent,
}

#[derive(Default)]
pub struct Networks<'a> {
    /// The networks of the project that are in use, by name.
    pub manifests: BTreeMap<String, Manifest>,
    forwards: BTreeMap<String, Vec<Forward>>,
    /// The aliases that `links` give to each service.
    linked: BTreeMap<&'a str, Vec<(&'a str, &'a Node)>>,
}

impl<'a> Networks<'a> {
    pub fn new(project: &Project, services: &Services<'a>) -> Self {
        let mut networks = Self::default();
        for (target, alias, node) in services.values().flat_map(|service| links(project, service)) {
            networks.linked.entry(target).or_default().push((alias, node));
        }
        networks
    }

    pub fn connect(&mut self, project: &Project, key: &str, service: &Node, vm: &mut Manifest) {
        let implied = Node::from_json(&json!({}), service.line);
        let Ok(memberships) = memberships(project, service, &implied) else { return };
        let mut joined: Vec<_> = memberships
            .into_iter()
            .filter_map(|(network, node)| Some((self.define(project, network, node).ok()?, node)))
            .collect();
        joined.sort_by_key(|((_, exit), node)| {
            (
                *exit,
                Reverse(
                    ["gw_priority", "priority"].map(|key| project.text_of(node, key).parse().unwrap_or(0)),
                ),
            )
        });
        let mut forwards = Vec::new();
        match (joined.first(), service.get("ports")) {
            (Some(((network, Exit::Present | Exit::Unknown), _)), _) => {
                let taken = self.forwards.entry(network.clone()).or_default();
                forwards = ports::forwards(project, service, taken);
                taken.extend(&forwards);
            }
            (_, Some(ports)) => {
                project.warn(ports, "`ports` has no effect without a network that has an exit")
            }
            (_, None) => {}
        }
        let mut nics = Vec::new();
        for ((network, _), node) in joined {
            keys::NIC.check(project, node);
            let ip = project.text_of(node, "ipv4_address");
            let has_common_mac = nics.is_empty() && node.get("mac_address").is_none();
            let mac = project.text_of(if has_common_mac { service } else { node }, "mac_address");
            let (aliases, forwards) =
                (self.aliases(project, key, service, node), format_all(forwards.drain(..)));
            let options = json!({"aliases": aliases, "forwards": forwards, "fixed_ip": !ip.is_empty()});
            nics.push(json!({"network": network, "mac": mac, "ip": ip, "options": options}));
        }
        project.set(vm, "nics", service.or_self("networks"), nics);
    }

    fn aliases(&self, project: &Project, key: &str, service: &Node, nic: &Node) -> BTreeSet<String> {
        let hostname = Some((project.text_of(service, "hostname"), service)).filter(|it| is_dns_label(it.0));
        let linked = self.linked.get(key).into_iter().flatten().copied();
        let mut aliases = BTreeSet::new();
        for (name, node) in
            project.named(nic, "aliases").into_iter().chain([(key, service)]).chain(hostname).chain(linked)
        {
            if is_dns_label(name) {
                aliases.insert(name.to_ascii_lowercase());
            } else {
                project.refuse(
                    node,
                    format!("the DNS name `{name}` is not a single label"),
                    "use up to 63 letters, digits, - and _",
                );
            }
        }
        if aliases.len() > ALIASES_MAX {
            project.invalid(nic, format!("a container has at most {ALIASES_MAX} names on a network"));
        }
        aliases
    }

    /// Returns the name and the exit of a network, and adds its manifest at its first use.
    fn define(&mut self, project: &Project, key: &str, user: &Node) -> Mapped<(String, Exit)> {
        let implied = Node::from_json(&json!({}), user.line);
        let Definition { node, name, is_external } =
            match project.root.get("networks").and_then(|all| all.get(key)) {
                None if key == "default" => Definition {
                    node: &implied,
                    name: format!("{}-default", project.name),
                    is_external: false,
                },
                _ => project.definition("networks", key, user)?,
            };
        if is_external {
            return Ok((name, Exit::Unknown));
        }
        let network = self.manifests.entry(name.clone()).or_insert_with(|| manifest(project, &name, node));
        Ok((name, if network.settings.text("exit") == "none" { Exit::Absent } else { Exit::Present }))
    }
}

fn memberships<'a>(
    project: &Project,
    service: &'a Node,
    implied: &'a Node,
) -> Mapped<Vec<(&'a str, &'a Node)>> {
    let (listed, mode) = (project.named(service, "networks"), service.or_self("network_mode"));
    match (project.text_of(service, "network_mode"), listed.len()) {
        ("" | "bridge" | "default", 0) => Ok(vec![("default", implied)]),
        ("", ..=VM_NICS_MAX) | ("none", 0) => Ok(listed),
        ("", _) => Err(project
            .invalid(service.or_self("networks"), format!("a container has at most {VM_NICS_MAX} networks"))),
        (other, 0) => {
            let remedy = "publish `ports`, or join a bridge network of the pool with `external: true`";
            Err(project.refuse(mode, format!("`network_mode` {other} is not supported"), remedy))
        }
        _ => Err(project.refuse(mode, "`network_mode` contradicts `networks`", "remove one")),
    }
}

fn manifest(project: &Project, name: &str, node: &Node) -> Manifest {
    keys::NETWORK.check_mapping(project, node);
    let mut network = project.manifest(Kind::Network, name, node);
    project.set(&mut network, "private", node, true);
    let driver = project.text_of(node, "driver");
    if !matches!(driver, "" | "bridge" | "overlay") {
        let remedy = "create a bridge or VLAN network in the pool, and use it with `external: true`";
        project.refuse(
            node.or_self("driver"),
            format!("the network `driver` {driver} is not supported"),
            remedy,
        );
    }
    for (key, setting, on, off) in
        [("internal", "exit", "none", "host"), ("enable_ipv6", "ipv6", "ula", "off")]
    {
        let value = project.flag(node, key).map(|is_on| if is_on { on } else { off });
        project.set(&mut network, setting, node.or_self(key), value);
    }
    if let Some(ipam) = node.get("ipam") {
        keys::IPAM.check_mapping(project, ipam);
        for config in ipam.list("config") {
            subnet(project, config, &mut network).ok();
        }
    }
    project.extend(&mut network, node);
    network
}

fn subnet(project: &Project, config: &Node, network: &mut Manifest) -> Mapped {
    keys::SUBNET.check_mapping(project, config);
    if project.text_of(config, "subnet").contains(':') {
        project.warn(config, "an IPv6 subnet has no effect, since the pool chooses the prefix");
        return Ok(());
    }
    if network.settings.has("subnet") {
        return Err(project.refuse(config, "a network has only one IPv4 subnet", "remove this one"));
    }
    for key in ["subnet", "gateway"] {
        if let Some(node) = config.get(key) {
            project.set(network, key, node, project.text(node)?);
        }
    }
    if let Some(node) = config.get("ip_range") {
        let range: Ipv4Subnet = project.text(node)?.parse().map_err(|error| project.invalid(node, error))?;
        let ends = range.hosts().next().map(|first| (first, range.last_host()));
        project.set(network, "range", node, ends.map(|(first, last)| format!("{first}-{last}")));
    }
    Ok(())
}
