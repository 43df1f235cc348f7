//! The uplink of a new bridge: reads the interface's kernel state and finds the program that configures it.

use super::interfaces::{self, Source};
use super::{MTU_DEFAULT, Plan, ifupdown, network_manager, networkd};
use nix::ifaddrs::getifaddrs;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

const INTERFACES: &str = "/etc/network/interfaces";
const LEASES: &str = "/var/lib/dhcp";

/// Directories in which networkd looks for drop-ins, in order of increasing precedence.
const DROP_INS: [&str; 3] = ["/usr/lib/systemd/network", "/run/systemd/network", "/etc/systemd/network"];

/// A network interface that is to become the uplink of a bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uplink {
    name: String,
    index: String,
    mac: String,
    mtu: u32,
    /// The bridge or bond that the interface is a port of.
    pub master: Option<String>,
    /// Whether the interface has an address other than a link-local one.
    pub has_address: bool,
}

/// Returns the addresses of an interface, except link-local ones.
pub fn addresses(interface: &str) -> Vec<IpAddr> {
    let all = getifaddrs().into_iter().flatten().filter(|it| it.interface_name == interface);
    let address = |it: nix::ifaddrs::InterfaceAddress| {
        let address = it.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    };
    let is_local = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    all.filter_map(address).filter(|ip| !is_local(ip)).collect()
}

/// Returns a program's standard output, if it exists and succeeds.
fn output(words: &[&str]) -> Option<String> {
    let (program, arguments) = words.split_first()?;
    let output = Command::new(program).args(arguments).env("LC_ALL", "C").output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn read(path: impl AsRef<Path>) -> Option<String> {
    fs::read_to_string(path).ok()
}

fn with_netplan(interface: &str, bridge: &str) -> String {
    format!(
        "{interface} is configured by netplan, which would undo it; write the bridge there and try it with `netplan try`: \
         under `bridges:` an entry `{bridge}: {{interfaces: [{interface}], dhcp4: true}}`, and `dhcp4: false` for {interface}"
    )
}

impl Uplink {
    /// Reads an interface's properties from sysfs.
    ///
    /// # Errors
    /// Fails if the interface is missing or is not a wired Ethernet interface.
    pub fn from_sysfs(name: &str) -> Result<Self, String> {
        let folder = Path::new("/sys/class/net").join(name);
        let Some(index) = read(folder.join("ifindex")) else {
            return Err(format!("there is no network interface {name}: `ip link` lists them"));
        };
        const ETHERNET: &str = "1";
        let is_there = |file: &str| folder.join(file).exists();
        if read(folder.join("type")).is_none_or(|kind| kind.trim() != ETHERNET) || is_there("bridge") {
            return Err(format!("{name} is not an Ethernet interface; choose a wired interface"));
        }
        if is_there("wireless") || is_there("phy80211") {
            return Err(format!(
                "{name} is a wireless interface, and access points drop frames from VMs; use a wired interface"
            ));
        }
        let mac = read(folder.join("address")).unwrap_or_default().trim().to_owned();
        let mtu = read(folder.join("mtu")).and_then(|mtu| mtu.trim().parse().ok()).unwrap_or(MTU_DEFAULT);
        let (index, has_address) = (index.trim().to_owned(), !addresses(name).is_empty());
        Ok(Self { name: name.to_owned(), index, mac, mtu, master: master_of(name), has_address })
    }

    /// Plans a bridge over this interface, for the program that manages it.
    ///
    /// # Errors
    /// Fails if the name is taken, the uplink is already a port, or no supported program would configure the bridge at
    /// boot.
    pub fn plan(&self, bridge: &str) -> Result<Plan, String> {
        let name = &self.name;
        if let Some(master) = &self.master {
            return Err(format!(
                "{name} is a port of {master}; choose {master}, or take {name} out of it first"
            ));
        }
        if Path::new("/sys/class/net").join(bridge).exists() {
            return Err(format!("interface {bridge} already exists; choose another name"));
        }
        if let Some(plan) = self.by_network_manager(bridge)? {
            return Ok(plan);
        }
        let link = read(format!("/run/systemd/netif/links/{}", self.index));
        let value = |key: &str| {
            let link = link.as_deref()?;
            link.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).map(str::to_owned)
        };
        let file = value("NETWORK_FILE").map(PathBuf::from);
        let has_ifupdown = output(&["ifup", "--version"]).is_some();
        let sources = if has_ifupdown { interfaces::read(Path::new(INTERFACES)) } else { Vec::new() };
        match file {
            Some(file) => self.by_networkd(bridge, Some(&file)),
            None if sources.iter().any(|source| ifupdown::has_stanza(&source.text, name)) => {
                self.by_ifupdown(bridge, &sources)
            }
            // Nothing configures the uplink yet, so use whichever network manager handles the host's other interfaces.
            None if link.is_some() => self.check_unconfigured().and_then(|()| self.by_networkd(bridge, None)),
            None if !sources.is_empty() => {
                self.check_unconfigured().and_then(|()| self.by_ifupdown(bridge, &sources))
            }
            None => Err(format!(
                "no program configures {name} at boot: none of ifupdown, systemd-networkd and NetworkManager is in use here"
            )),
        }
    }

    /// Plans the bridge for NetworkManager. Returns `None` if that isn't running or doesn't manage the interface.
    fn by_network_manager(&self, bridge: &str) -> Result<Option<Plan>, String> {
        const UNMANAGED: &str = "10";
        let shown = output(&["nmcli", "-g", "GENERAL.STATE,GENERAL.CON-UUID", "device", "show", &self.name]);
        let Some(shown) = shown else { return Ok(None) };
        let mut lines = shown.lines();
        let state = lines.next().and_then(|line| line.split_whitespace().next()).unwrap_or(UNMANAGED);
        if state == UNMANAGED {
            return Ok(None);
        }
        let uuid = lines.next().map(str::trim).filter(|uuid| !uuid.is_empty());
        let files =
            output(&["nmcli", "-e", "no", "-g", "UUID,FILENAME", "connection", "show"]).unwrap_or_default();
        let file =
            uuid.and_then(|uuid| files.lines().find_map(|line| line.strip_prefix(uuid)?.strip_prefix(':')));
        if file.is_some_and(|file| file.contains("netplan-")) {
            return Err(with_netplan(&self.name, bridge));
        }
        let text = match file {
            Some(file) => read(file).filter(|text| text.contains("[connection]")).ok_or_else(|| {
                format!(
                    "the profile of {} is in {file}, which can't be read as a NetworkManager keyfile",
                    self.name
                )
            })?,
            None => self.check_unconfigured().map(|()| String::new())?,
        };
        let present = network_manager::UplinkConfig {
            uplink: &self.name,
            mac: &self.mac,
            mtu: self.mtu,
            uuid,
            file,
            text: &text,
            dependents: &self.dependent_profiles(),
        };
        let ids = [(); 2].map(|()| uuid::Uuid::new_v4().to_string());
        Ok(Some(network_manager::plan(&present, bridge, [&ids[0], &ids[1]])))
    }

    /// Returns the UUIDs of the NetworkManager profiles of the uplink's member interfaces (e.g. of a bond), followed by
    /// those of the interfaces stacked on the uplink. Omits externally created interfaces.
    fn dependent_profiles(&self) -> Vec<String> {
        let entries = fs::read_dir(Path::new("/sys/class/net").join(&self.name)).into_iter().flatten();
        let links: Vec<String> =
            entries.flatten().filter_map(|it| it.file_name().into_string().ok()).collect();
        let lower = links.iter().filter_map(|link| link.strip_prefix("lower_"));
        let members = lower.filter(|lower| master_of(lower).as_ref() == Some(&self.name));
        let profile = |name: &str| {
            let shown = output(&["nmcli", "-g", "GENERAL.STATE,GENERAL.CON-UUID", "device", "show", name])?;
            let (state, uuid) = shown.trim_end().split_once('\n')?;
            (!state.contains("externally")).then(|| uuid.to_owned())
        };
        members
            .chain(links.iter().filter_map(|link| link.strip_prefix("upper_")))
            .filter_map(profile)
            .collect()
    }

    fn by_networkd(&self, bridge: &str, file: Option<&Path>) -> Result<Plan, String> {
        let name = file.and_then(|file| Some(file.file_name()?.to_string_lossy().into_owned()));
        if name.as_ref().is_some_and(|name| name.contains("netplan")) {
            return Err(with_netplan(&self.name, bridge));
        }
        let mut text = file.and_then(read).unwrap_or_default();
        for folder in name.iter().flat_map(|name| DROP_INS.map(|folder| format!("{folder}/{name}.d"))) {
            let mut more: Vec<PathBuf> =
                fs::read_dir(folder).into_iter().flatten().flatten().map(|it| it.path()).collect();
            more.sort_unstable();
            let more = more.into_iter().filter(|path| path.extension().is_some_and(|it| it == "conf"));
            text.extend(more.filter_map(read).map(|more| format!("\n{more}")));
        }
        let lease = read(format!("/run/systemd/netif/leases/{}", self.index)).unwrap_or_default();
        let client = lease.lines().find_map(|line| line.strip_prefix("CLIENTID="));
        let (uplink, mac) = (self.name.as_str(), self.mac.as_str());
        networkd::plan(
            &networkd::UplinkConfig {
                uplink,
                mac,
                mtu: self.mtu,
                file: name.as_deref(),
                text: &text,
                client,
            },
            bridge,
        )
    }

    fn by_ifupdown(&self, bridge: &str, sources: &[Source]) -> Result<Plan, String> {
        let names = [format!("dhclient.{}.leases", self.name), format!("dhclient6.{}.leases", self.name)];
        let leases =
            names.into_iter().filter_map(|name| Some((name.clone(), read(Path::new(LEASES).join(name))?)));
        let state = output(&["ifquery", "--state"]).unwrap_or_default();
        let active = state.lines().filter_map(|line| line.split_once('='));
        let active = active.map(|(name, _)| (name.to_owned(), master_of(name))).collect();
        let (uplink, mac, leases) = (self.name.as_str(), self.mac.as_str(), leases.collect());
        ifupdown::plan(
            &ifupdown::UplinkConfig { uplink, mac, mtu: self.mtu, sources, active, leases },
            bridge,
        )
    }

    /// Refuses an interface that has an IPv4 address but no known configuration, since the bridge would get no address.
    fn check_unconfigured(&self) -> Result<(), String> {
        let name = &self.name;
        match addresses(name).into_iter().find(IpAddr::is_ipv4) {
            Some(address) => Err(format!(
                "{name} has the address {address}, but no configuration of ifupdown, systemd-networkd or NetworkManager was found \
                 for it, so the bridge would have none; configure {name} there, or remove the address"
            )),
            None => Ok(()),
        }
    }
}

/// Returns the bridge or bond that an interface is a port of.
fn master_of(interface: &str) -> Option<String> {
    let path = fs::read_link(Path::new("/sys/class/net").join(interface).join("master")).ok()?;
    Some(path.file_name()?.to_string_lossy().into_owned())
}
