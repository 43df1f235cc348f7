//! Reads and changes the links, addresses and routes of this network namespace through rtnetlink.

use super::link::{Link, LinkOwner, Route, Vlan};
use super::plan::{DesiredNetworks, LinkPlan, Step, plan};
use futures::TryStreamExt as _;
use proto::MacAddress;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{
    AfSpecInet, AfSpecInet6, AfSpecUnspec, InfoBridge, InfoData, InfoKind, InfoVlan, LinkAttribute,
    LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteNextHopAttribute, RouteProtocol, RouteType,
};
use rtnetlink::{AddressMessageBuilder, Handle, LinkBridge, LinkUnspec, LinkVlan, new_connection};
use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};
use tokio::task::AbortHandle;

/// Maximum number of consecutive passes that reconcile the kernel's network links. A bridge needs several (create,
/// find, configure); needing more means that another program is undoing the changes.
const PASSES_MAX: usize = 6;

/// Maximum number of attempts to list the links while they change.
const DUMPS_MAX: usize = 50;

/// Failure of an rtnetlink or sysctl operation.
#[derive(Debug, thiserror::Error)]
pub enum KernelError {
    /// The rtnetlink socket can't be opened.
    #[error("can't open an rtnetlink socket: {0}")]
    Connect(#[from] io::Error),
    /// The kernel has refused an rtnetlink request.
    #[error("the kernel refused to {action}: {source}")]
    Refused {
        /// Description of the refused rtnetlink request.
        action: &'static str,
        source: Box<rtnetlink::Error>,
    },
    /// A link's sysctl can't be set.
    #[error("{path} can't be set: {source}; /proc/sys must be writable for poold")]
    Sysctl {
        /// Path of the sysctl file.
        path: String,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// Sets a sysctl of a link. A missing file is ignored, since the kernel may lack the protocol.
fn sysctl(protocol: &str, link: &str, key: &str, value: &str) -> Result<(), KernelError> {
    let path = format!("/proc/sys/net/{protocol}/conf/{link}/{key}");
    match std::fs::write(&path, value) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(KernelError::Sysctl { path, source }),
        _ => Ok(()),
    }
}

fn refused(action: &'static str) -> impl FnOnce(rtnetlink::Error) -> KernelError {
    move |source| KernelError::Refused { action, source: Box::new(source) }
}

/// A short-lived rtnetlink connection.
pub struct Kernel {
    handle: Handle,
    connection: AbortHandle,
}

impl Kernel {
    /// Opens an rtnetlink connection in this process's network namespace.
    ///
    /// # Errors
    /// Fails if the socket can't be opened.
    pub fn connect() -> Result<Self, KernelError> {
        let (connection, handle, _) = new_connection()?;
        Ok(Self { handle, connection: tokio::spawn(connection).abort_handle() })
    }

    /// Lists all links with their addresses, routes and gateways.
    ///
    /// # Errors
    /// Fails if the kernel refuses a dump request.
    pub async fn links(&self) -> Result<Vec<Link>, KernelError> {
        // The kernel marks a dump as incomplete if a link changes meanwhile, as when another VM starts.
        for _ in 1..DUMPS_MAX {
            match self.dump_links().await {
                Err(KernelError::Refused { source, .. })
                    if matches!(*source, rtnetlink::Error::IncompleteDump) => {}
                result => return result,
            }
        }
        self.dump_links().await
    }

    async fn dump_links(&self) -> Result<Vec<Link>, KernelError> {
        let found =
            self.handle.link().dump().execute().map_ok(|message| (message.header.index, link(&message)));
        let mut links: HashMap<u32, Link> = found.try_collect().await.map_err(refused("list its links"))?;
        let mut found = std::pin::pin!(self.handle.address().dump().execute());
        while let Some(message) = found.try_next().await.map_err(refused("list its addresses"))? {
            let Some(link) = links.get_mut(&message.header.index) else { continue };
            match address(&message) {
                Some(IpAddr::V4(ip)) => link.addresses.push((ip, message.header.prefix_len)),
                Some(IpAddr::V6(ip)) => link.addresses_v6.push((ip, message.header.prefix_len)),
                None => {}
            }
        }
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut found = std::pin::pin!(self.handle.route().dump().match_family(family).execute());
            while let Some(message) = found.try_next().await.map_err(refused("list its routes"))? {
                note_route(&mut links, &message);
            }
        }
        let mut links: Vec<Link> = links.into_values().collect();
        links.sort_unstable_by_key(|link| link.index);
        Ok(links)
    }

    /// Repeatedly plans and applies network link changes until none are needed, beginning with a listing. Returns the
    /// resulting links and the last plan.
    ///
    /// # Errors
    /// Fails if the links can't be listed.
    pub async fn converge(
        &self,
        ours: &LinkOwner,
        wanted: &DesiredNetworks,
        mut links: Arc<[Link]>,
    ) -> Result<(Arc<[Link]>, LinkPlan), KernelError> {
        let mut planned = plan(ours, wanted, &links);
        for _ in 0..PASSES_MAX {
            if planned.steps.is_empty() {
                break;
            }
            let steps = std::mem::take(&mut planned.steps);
            for step in &steps {
                tracing::info!(?step, "network");
                // A failed netlink change is not fatal, since links can appear and vanish concurrently. The next pass
                // plans the change again if it is still needed.
                if let Err(error) = self.apply_step(step).await {
                    tracing::debug!(?step, %error, "a network configuration step failed");
                    planned.note_failure(step, &error.to_string());
                }
            }
            let failed = std::mem::take(&mut planned.problems);
            links = self.links().await?.into();
            planned = plan(ours, wanted, &links);
            if !planned.steps.is_empty() {
                planned.problems.extend(failed);
            }
        }
        Ok((links, planned))
    }

    async fn apply_step(&self, step: &Step) -> Result<(), KernelError> {
        let links = self.handle.link();
        match step {
            Step::AddBridge { name, address, .. } => {
                // Set the bridge's MAC address explicitly, so that it doesn't change as ports join. NAT guests then
                // always see the same gateway MAC.
                let bridge = LinkBridge::new(name).address(address.0.to_vec()).down().build();
                links.add(bridge).execute().await.map_err(refused("create a bridge"))
            }
            Step::AddVlan { name, vlan: Vlan { uplink, tag }, .. } => {
                let vlan = LinkVlan::new(name, *uplink, *tag).build();
                links.add(vlan).execute().await.map_err(refused("create a VLAN"))
            }
            Step::Mark { link, alias } => {
                let marked = LinkUnspec::new_with_ifindex(*link).alias(alias.clone()).build();
                links.set(marked).execute().await.map_err(refused("mark a link"))
            }
            Step::Isolate { name, .. } => {
                // Use loose reverse-path filtering, as systemd does, so that an address that an administrator adds to
                // the bridge still works.
                sysctl("ipv4", name, "rp_filter", "2")?;
                sysctl("ipv4", name, "arp_ignore", "1")?;
                sysctl("ipv6", name, "disable_ipv6", "1")
            }
            Step::DisableIpv6 { name } => sysctl("ipv6", name, "disable_ipv6", "1"),
            Step::SetUpTap { link, address, mtu, .. } => {
                let tap = LinkUnspec::new_with_ifindex(*link).address(address.0.to_vec()).mtu(*mtu).build();
                links.set(tap).execute().await.map_err(refused("set a tap's address and MTU"))
            }
            Step::Enslave { link, bridge, .. } => {
                let port = LinkUnspec::new_with_ifindex(*link).controller(*bridge).build();
                links.set(port).execute().await.map_err(refused("attach a link to its bridge"))
            }
            Step::Up { link } => {
                let up = LinkUnspec::new_with_ifindex(*link).up().build();
                links.set(up).execute().await.map_err(refused("set a link up"))
            }
            Step::AddAddress { link, address, prefix_len, .. } => {
                let add = self.handle.address().add_ip(*link, IpAddr::V4(*address), *prefix_len);
                add.execute().await.map_err(refused("add an address to a bridge"))
            }
            Step::RemoveAddress { link, address, prefix_len } => {
                let address =
                    AddressMessageBuilder::<Ipv4Addr>::new().ifindex(*link).address(*address, *prefix_len);
                let remove = self.handle.address().del(address.build());
                remove.execute().await.map_err(refused("remove an address from a bridge"))
            }
            Step::Remove { link } => {
                links.del_ifindex(*link).execute().await.map_err(refused("remove a link"))
            }
        }
    }
}

impl Drop for Kernel {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

fn link(message: &LinkMessage) -> Link {
    let mut link = Link {
        index: message.header.index,
        is_up: message.header.flags.contains(LinkFlags::Up),
        has_carrier: message.header.flags.contains(LinkFlags::LowerUp),
        ..Link::default()
    };
    let (mut uplink, mut tag) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name.clone_from(name),
            LinkAttribute::IfAlias(alias) => link.alias.clone_from(alias),
            LinkAttribute::Controller(master) => link.master = Some(*master),
            LinkAttribute::Mtu(mtu) => link.mtu = *mtu,
            LinkAttribute::Address(bytes) => {
                link.mac = bytes.as_slice().try_into().ok().map(MacAddress);
            }
            LinkAttribute::Link(index) => uplink = Some(*index),
            LinkAttribute::AfSpecUnspec(families) => note_protocols(&mut link, families),
            LinkAttribute::LinkInfo(infos) => {
                tag = infos.iter().find_map(vlan_tag);
                link.filters_vlans = infos.iter().any(|info| matches!(info, LinkInfo::Data(InfoData::Bridge(all)) if all.contains(&InfoBridge::VlanFiltering(true))));
                link.is_bridge = infos.iter().any(|info| matches!(info, LinkInfo::Kind(InfoKind::Bridge)));
                link.is_tap = infos.iter().any(|info| matches!(info, LinkInfo::Kind(InfoKind::Tun)));
            }
            _ => {}
        }
    }
    link.vlan = uplink.zip(tag).map(|(uplink, tag)| Vlan { uplink, tag });
    link
}

fn note_protocols(link: &mut Link, families: &[AfSpecUnspec]) {
    for family in families {
        match family {
            AfSpecUnspec::Inet(attributes) => {
                link.filters_ipv4 = attributes
                    .iter()
                    .any(|it| matches!(it, AfSpecInet::DevConf(conf) if conf.rp_filter != 0 && conf.arp_ignore != 0));
            }
            AfSpecUnspec::Inet6(attributes) => {
                link.has_ipv6 = attributes
                    .iter()
                    .any(|it| matches!(it, AfSpecInet6::DevConf(conf) if conf.disable_ipv6 == 0));
            }
            _ => {}
        }
    }
}

/// Returns the local address in an address message, except temporary IPv6 addresses, which change frequently.
fn address(message: &AddressMessage) -> Option<IpAddr> {
    let own = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(ip) => Some(*ip),
        _ => None,
    });
    let any = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Address(ip) => Some(*ip),
        _ => None,
    });
    let is_temporary = message.header.flags.contains(AddressHeaderFlags::Secondary);
    own.or(any).filter(|ip| ip.is_ipv4() || !is_temporary)
}

/// Adds a route of the main routing table to the network interfaces that it uses. Routes that the kernel created are
/// skipped, since they follow from the interfaces' addresses.
fn note_route(links: &mut HashMap<u32, Link>, message: &RouteMessage) {
    let header = &message.header;
    let is_own = header.table == RouteHeader::RT_TABLE_MAIN && header.protocol != RouteProtocol::Kernel;
    if !is_own || header.kind != RouteType::Unicast {
        return;
    }
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(ip) => Some(IpAddr::V4(*ip)),
        RouteAddress::Inet6(ip) => Some(IpAddr::V6(*ip)),
        _ => None,
    };
    let (mut ways, mut to) = (Vec::new(), None);
    let gateway = message
        .attributes
        .iter()
        .find_map(|it| if let RouteAttribute::Gateway(by) = it { ip(by) } else { None });
    let of_hop =
        |it: &RouteNextHopAttribute| if let RouteNextHopAttribute::Gateway(by) = it { ip(by) } else { None };
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => to = ip(address),
            RouteAttribute::Oif(index) => ways.push((*index, gateway)),
            RouteAttribute::MultiPath(hops) => {
                ways.extend(
                    hops.iter().map(|hop| (hop.interface_index, hop.attributes.iter().find_map(of_hop))),
                );
            }
            _ => {}
        }
    }
    for (index, gateway) in ways {
        let Some(link) = links.get_mut(&index) else { continue };
        match to {
            Some(IpAddr::V4(to)) if header.destination_prefix_length >= Route::PREFIX_MIN => {
                link.routes.push(Route { to, prefix_len: header.destination_prefix_length });
            }
            Some(IpAddr::V6(_)) if header.destination_prefix_length >= Route::PREFIX_MIN => {}
            _ => link.gateways.extend(gateway),
        }
    }
}

fn vlan_tag(info: &LinkInfo) -> Option<u16> {
    let LinkInfo::Data(InfoData::Vlan(infos)) = info else { return None };
    infos.iter().find_map(|info| if let InfoVlan::Id(tag) = info { Some(*tag) } else { None })
}
