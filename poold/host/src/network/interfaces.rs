//! Describes the host's own network interfaces, from which operators choose bridges and uplinks.

use super::kernel::{Kernel, KernelError};
use super::link::{Link, LinkOwner};
use poold_core::context::NodeContext;
use proto::v1::HostInterface;
use std::{fs, path::Path};

/// Lists this host's interfaces, without loopback, the taps of VMs and the pool's bridges and VLANs.
///
/// # Errors
/// The kernel's links can't be listed.
pub async fn host_interfaces(context: &NodeContext) -> Result<Vec<HostInterface>, KernelError> {
    let links = Kernel::connect()?.links().await?;
    let ours = LinkOwner { pool_id: context.consensus.local().settings.pool_id.clone(), host: context.host };
    let is_of_vm = |link: &Link| link.is_tap && link.name.starts_with("pv");
    let own = links.iter().filter(|link| link.name != "lo" && !link.is_of_pool(&ours) && !is_of_vm(link));
    Ok(own.map(|link| describe(link, &links)).collect())
}

fn describe(link: &Link, links: &[Link]) -> HostInterface {
    let sysfs = Path::new("/sys/class/net").join(&link.name);
    let link_type = match link {
        Link { is_bridge: true, .. } => "bridge",
        Link { vlan: Some(_), .. } => "vlan",
        _ if sysfs.join("bonding").exists() => "bond",
        Link { mac: Some(_), is_tap: false, .. } => "ethernet",
        _ => "other",
    };
    // The kernel reports an unknown speed as -1 or as an error.
    let speed = fs::read_to_string(sysfs.join("speed")).ok().and_then(|speed| speed.trim().parse().ok());
    let master = links.iter().find(|other| Some(other.index) == link.master);
    HostInterface {
        name: link.name.clone(),
        link_type: link_type.to_owned(),
        up: link.is_up && link.has_carrier,
        mac: link.mac.map(|mac| mac.to_string()).unwrap_or_default(),
        mtu: link.mtu,
        mbit_per_s: speed.unwrap_or(0),
        master: master.map(|master| master.name.clone()).unwrap_or_default(),
        addresses: link.reported_addresses().map(|it| format!("{}/{}", it.ip, it.prefix_len)).collect(),
    }
}
