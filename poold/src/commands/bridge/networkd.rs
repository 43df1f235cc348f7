//! Plans a bridge for systemd-networkd (systemd.netdev(5), systemd.network(5)).
//!
//! Three new files sort before the one that currently configures the uplink; no existing file is changed. In `/run`
//! they last until the next boot, in `/etc` permanently.

use super::ini::{Section, parse, text};
use super::{MTU_DEFAULT, Plan, Step};
use std::path::{Path, PathBuf};

const TRIAL: &str = "/run/systemd/network";
const PERSISTENT: &str = "/etc/systemd/network";

/// The uplink's current systemd-networkd configuration.
pub struct UplinkConfig<'a> {
    pub uplink: &'a str,
    pub mac: &'a str,
    pub mtu: u32,
    /// Name of the `.network` file that configures the uplink, if any.
    pub file: Option<&'a str>,
    /// Contents of the uplink's `.network` file and its drop-ins, concatenated.
    pub text: &'a str,
    /// The DHCP client identifier in hexadecimal, if the uplink has a lease.
    pub client: Option<&'a str>,
}

/// systemd-networkd keys that stay in the uplink's file instead of moving to the bridge: stacked devices and link-level
/// settings. Files that create a bond or VLAN are left unchanged.
const UPLINK_KEYS: [&str; 9] =
    ["VLAN", "MACVLAN", "MACVTAP", "IPVLAN", "IPVTAP", "MACsec", "LLDP", "EmitLLDP", "BindCarrier"];

/// Plans the systemd-networkd changes that move the uplink's addresses to a new bridge.
///
/// # Errors
/// Fails if the new `.network` files can't be named so that they sort before, and thus override, the uplink's current
/// one.
pub fn plan(present: &UplinkConfig<'_>, bridge: &str) -> Result<Plan, String> {
    let UplinkConfig { uplink, file, .. } = present;
    // networkd uses the first matching file by name, regardless of its directory.
    let first = |prefix: &&str| file.is_none_or(|file| format!("{prefix}-{bridge}.network").as_str() < file);
    let Some(prefix) = ["50", "05", "00"].into_iter().find(first) else {
        return Err(format!("no file name can sort before {}: rename that file", file.unwrap_or_default()));
    };
    let files = files(present, bridge);
    let names = [
        format!("{prefix}-{bridge}.netdev"),
        format!("{prefix}-{bridge}.network"),
        format!("{prefix}-{bridge}-{uplink}.network"),
    ];
    let at = |folder: &str| names.iter().map(|name| Path::new(folder).join(name)).collect::<Vec<PathBuf>>();
    let write = |folder| at(folder).into_iter().zip(&files).map(|(path, text)| Step::write(path, text));
    let remove = || at(TRIAL).into_iter().map(Step::Remove);
    let reload = Step::run(&["networkctl", "reload"]);
    let back = [reload.clone(), Step::run(&["networkctl", "reconfigure", uplink])];
    let delete = Step::run(&["ip", "link", "delete", "dev", bridge]);
    Ok(Plan {
        manager: "systemd-networkd",
        switch: write(TRIAL).chain([reload]).collect(),
        // Reconfigure the uplink before deleting the bridge, because deleting the bridge would otherwise take the
        // uplink down.
        rollback: remove().chain(back).chain([delete]).collect(),
        persist: write(PERSISTENT).chain(remove()).collect(),
        notes: Vec::new(),
    })
}

/// Returns the contents of the bridge's `.netdev` and `.network` files, and of the uplink's `.network` file as a port.
fn files(present: &UplinkConfig<'_>, bridge: &str) -> [String; 3] {
    let UplinkConfig { uplink, mac, client, .. } = present;
    let address = format!("MACAddress={mac}");
    let device = [
        Section::new("NetDev", &[&format!("Name={bridge}"), "Kind=bridge", &address]),
        Section::new("Bridge", &["STP=no"]),
    ];
    let mut of_bridge = vec![Section::new("Match", &[&format!("Name={bridge}")])];
    let mut of_port = vec![Section::new("Match", &[&format!("Name={uplink}")])];
    let mut port = Section::new("Network", &[&format!("Bridge={bridge}"), "LinkLocalAddressing=no"]);
    for mut section in parse(present.text) {
        match section.name.as_str() {
            "Match" => {}
            "Link" | "SR-IOV" => of_port.push(section),
            "Network" => {
                let stays = |line: &String| {
                    line.split_once('=').is_some_and(|(key, _)| UPLINK_KEYS.contains(&key.trim()))
                };
                port.lines.extend(section.lines.extract_if(.., |line| stays(line)));
                of_bridge.push(section);
            }
            _ => of_bridge.push(section),
        }
    }
    // Set the uplink's MTU explicitly: it may have come from DHCP, which now runs on the bridge instead. The bridge
    // inherits the uplink's MTU.
    if present.mtu != MTU_DEFAULT && of_port.iter().all(|section| section.value("MTUBytes").is_none()) {
        of_port.push(Section::new("Link", &[&format!("MTUBytes={}", present.mtu)]));
    }
    of_port.push(port);
    if present.file.is_none() {
        of_bridge.push(Section::new("Network", &["LinkLocalAddressing=no"]));
    }
    // Give the bridge the uplink's IAID, by which DHCP servers recognize the host. Otherwise networkd would derive a
    // new one for the bridge.
    if let Some(identity) = client.and_then(iaid) {
        let line = format!("IAID={identity}");
        of_bridge.extend(["DHCPv4", "DHCPv6"].map(|name| Section::new(name, &[&line])));
    }
    [text(&device), text(&of_bridge), text(&of_port)]
}

/// Extracts the IAID from a DHCP client identifier (RFC 4361), which consists of the byte 255, the IAID and the DUID.
fn iaid(client: &str) -> Option<u32> {
    u32::from_str_radix(client.strip_prefix("ff")?.get(..8)?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::bridge::File;

    fn written(steps: &[Step]) -> Vec<(String, &str)> {
        let written = steps.iter().filter_map(|step| match step {
            Step::Write(File { path, content }) => Some((path.display().to_string(), content.as_str())),
            _ => None,
        });
        written.collect()
    }

    #[test]
    fn the_bridge_has_what_the_uplink_had() {
        let present = UplinkConfig {
            uplink: "eth0",
            mac: "52:54:00:12:34:56",
            mtu: 9000,
            file: Some("10-lan.network"),
            text: "[Match]\nName=en* eth*\n\n[Link]\nMTUBytes=9000\n\n[Network]\nDHCP=ipv4\nVLAN=vlan5\n\n[DHCPv4]\nUseDomains=yes\n",
            client: Some("ff5f6daaa800020000ab11dede0fabf5e9fca3"),
        };
        let plan = plan(&present, "br0").unwrap();
        assert_eq!(
            written(&plan.switch),
            [
                (
                    "/run/systemd/network/05-br0.netdev".to_owned(),
                    "[NetDev]\nName=br0\nKind=bridge\nMACAddress=52:54:00:12:34:56\n\n[Bridge]\nSTP=no\n"
                ),
                (
                    "/run/systemd/network/05-br0.network".to_owned(),
                    "[Match]\nName=br0\n\n[Network]\nDHCP=ipv4\n\n[DHCPv4]\nUseDomains=yes\n\n[DHCPv4]\nIAID=1601022632\n\n\
                     [DHCPv6]\nIAID=1601022632\n"
                ),
                (
                    "/run/systemd/network/05-br0-eth0.network".to_owned(),
                    "[Match]\nName=eth0\n\n[Link]\nMTUBytes=9000\n\n[Network]\nBridge=br0\nLinkLocalAddressing=no\nVLAN=vlan5\n"
                ),
            ]
        );
        let kept = written(&plan.persist);
        assert!(kept.iter().all(|(path, _)| path.starts_with("/etc/systemd/network/05-br0")), "{kept:?}");
        assert_eq!(
            plan.persist.iter().filter(|step| matches!(step, Step::Run(_))).count(),
            0,
            "nobody notices"
        );
    }

    #[test]
    fn its_files_come_before_the_present_one() {
        let present =
            |file| UplinkConfig { uplink: "eth0", mac: "", mtu: 1500, file, text: "", client: None };
        let first = |file| written(&plan(&present(file), "br0").unwrap().switch)[0].0.clone();
        assert!(first(None).ends_with("/50-br0.netdev"));
        assert!(first(Some("05-a.network")).ends_with("/00-br0.netdev"));
        assert!(plan(&present(Some("00-a.network")), "br0").unwrap_err().contains("rename"));
    }

    #[test]
    fn a_bond_keeps_its_vlans_its_carriers_and_the_mtu_from_dhcp() {
        let text = "[Match]\nName=bond0\n[Network]\nDHCP=ipv4\nBindCarrier=eno1 eno2\nVLAN=bond0.20\n[DHCPv4]\nUseMTU=yes\n";
        let present = UplinkConfig {
            uplink: "bond0",
            mac: "",
            mtu: 9000,
            file: Some("10-bond0.network"),
            text,
            client: None,
        };
        assert_eq!(
            files(&present, "br0")[2],
            "[Match]\nName=bond0\n\n[Link]\nMTUBytes=9000\n\n\
             [Network]\nBridge=br0\nLinkLocalAddressing=no\nBindCarrier=eno1 eno2\nVLAN=bond0.20\n"
        );
    }
}
