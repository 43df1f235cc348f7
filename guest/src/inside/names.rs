//! `/etc/hosts` and `/etc/resolv.conf`, which follow the DHCP leases and the names of other VMs.

use super::files;
use crate::sys;
use anyhow::Result;
use guest_protocol::Settings;
use std::net::Ipv4Addr;
use std::path::Path;
use std::rc::Rc;
use types::container::ContainerKind;

pub const RESOLV_CONF: &str = "/etc/resolv.conf";
const HOSTS: &str = "/etc/hosts";

/// Marks the file or line that the agent maintains. A whole system's `resolv.conf` without it is left alone.
const MARK: &str = "# maintained by poold";

/// The part of a DHCP lease that concerns name resolution.
#[derive(Clone, PartialEq, Eq)]
pub struct Lease {
    pub address: Ipv4Addr,
    pub servers: Vec<String>,
    pub domains: Vec<String>,
}

/// The changing input of the files.
#[derive(Clone, PartialEq, Eq)]
pub struct Names {
    pub leases: Vec<Lease>,
    /// The lines for other VMs. Each turn of the event loop compares them, which for the same `Rc` costs nothing.
    pub hosts: Rc<String>,
}

/// Returns whether the user supplies this file.
pub fn is_supplied(settings: &Settings, path: &str) -> bool {
    settings.files.iter().any(|file| Path::new(&file.path) == Path::new(path))
}

pub fn write(settings: &Settings, names: &Names) -> Result<()> {
    if settings.kind == ContainerKind::Application && !is_supplied(settings, "/etc/hostname") {
        write_host_name(settings)?;
    }
    write_hosts(settings, names)?;
    let is_manual = names.leases.is_empty() && !settings.manual_nics.is_empty();
    if !is_manual && !is_supplied(settings, RESOLV_CONF) {
        write_resolver(settings.kind, &names.leases)?;
    }
    Ok(())
}

pub fn write_host_name(settings: &Settings) -> Result<()> {
    files::replace(
        "/etc/hostname",
        format!("{}\n", settings.host_name.split('.').next().unwrap_or_default()),
        0o644,
    )
}

pub fn write_hosts(settings: &Settings, names: &Names) -> Result<()> {
    if is_supplied(settings, HOSTS) {
        return Ok(());
    }
    let name = &settings.host_name;
    let address = names.leases.first().map_or(Ipv4Addr::new(127, 0, 1, 1), |lease| lease.address);
    let alias = name.split_once('.').map(|(short, _)| format!(" {short}")).unwrap_or_default();
    files::edit(HOSTS, 0o644, |lines| {
        lines.retain(|line| !line.ends_with(MARK.as_bytes()));
        if !lines.iter().any(|line| line.starts_with(b"127.0.0.1")) {
            lines.extend(["127.0.0.1\tlocalhost".into(), "::1\tlocalhost ip6-localhost ip6-loopback".into()]);
        }
        lines.push(format!("{address}\t{name}{alias} {MARK}").into());
        lines.extend(names.hosts.lines().map(|line| format!("{line} {MARK}").into()));
    })
}

fn write_resolver(kind: ContainerKind, leases: &[Lease]) -> Result<()> {
    let servers: Vec<String> = leases.iter().flat_map(|lease| lease.servers.clone()).collect();
    let domains = leases.iter().flat_map(|lease| lease.domains.clone()).collect::<Vec<_>>().join(" ");
    if kind == ContainerKind::System {
        if Path::new(RESOLV_CONF).is_symlink() && Path::new("/lib/systemd/systemd-resolved").exists() {
            let text = format!("{MARK}\n[Resolve]\nDNS={}\nDomains={domains}\n", servers.join(" "));
            return files::replace("/run/systemd/resolved.conf.d/poold.conf", text, 0o644);
        }
        let old = sys::text(RESOLV_CONF);
        if !old.is_empty() && !old.starts_with(MARK) {
            return Ok(());
        }
    }
    let mut text = format!("{MARK}\n");
    text.extend(servers.iter().map(|server| format!("nameserver {server}\n")));
    text.extend((!domains.is_empty()).then(|| format!("search {domains}\n")));
    files::replace(RESOLV_CONF, text, 0o644)
}
