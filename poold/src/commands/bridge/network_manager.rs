//! Plans a bridge for NetworkManager, as keyfile profiles (nm-settings-keyfile(5)).
//!
//! An Ethernet NIC's profile stays unchanged, and the new profile wins by its higher priority. The profile of a bond or
//! VLAN is replaced under the same UUID, by which the profiles of its members and VLANs may refer to it. Profiles in
//! `/run` last until the next boot, and override one with the same UUID in `/etc`.

use super::ini::{Section, parse, text};
use super::{MTU_DEFAULT, Plan, Step};
use std::path::Path;

const TRIAL: &str = "/run/NetworkManager/system-connections";
const PERSISTENT: &str = "/etc/NetworkManager/system-connections";

/// Directory for backups of replaced profiles, from which NetworkManager doesn't load them.
const BACKUP_DIR: &str = "/etc/NetworkManager";

/// The highest priority that a NetworkManager connection profile may have.
const PRIORITY_MAX: i32 = 999;

/// NetworkManager's two names for the Ethernet connection type, which also name the section that holds its MTU.
const ETHERNET: [&str; 2] = ["ethernet", "802-3-ethernet"];

/// Sections of the uplink's NetworkManager profile that move to the bridge's profile. All other sections describe the
/// uplink itself.
const BRIDGE_SECTIONS: [&str; 4] = ["ipv4", "ipv6", "proxy", "hostname"];

/// The uplink's current NetworkManager configuration.
pub struct UplinkConfig<'a> {
    pub uplink: &'a str,
    pub mac: &'a str,
    pub mtu: u32,
    /// UUID of the uplink's active profile, if it has one.
    pub uuid: Option<&'a str>,
    /// Path of the file that stores the uplink's active NetworkManager profile.
    pub file: Option<&'a str>,
    /// Text of the uplink's active NetworkManager profile.
    pub text: &'a str,
    /// UUIDs of the active NetworkManager profiles that go down with the uplink: first its member interfaces, then the
    /// VLANs on top of it.
    pub dependents: &'a [String],
}

/// Plans the NetworkManager steps that move the uplink's addresses to a new bridge. `of_bridge` is the UUID for the
/// bridge's profile, and `new` the UUID for the port's profile if it needs a new one.
pub fn plan(present: &UplinkConfig<'_>, bridge: &str, [of_bridge, new]: [&str; 2]) -> Plan {
    let UplinkConfig { uplink, uuid, .. } = *present;
    let old = parse(present.text);
    let replaced = uuid.filter(|_| !ETHERNET.contains(&kind(&old)));
    let of_port = replaced.unwrap_or(new);
    let texts = [
        text(&bridge_profile(present, &old, bridge, of_bridge)),
        text(&port_profile(present, &old, bridge, [of_bridge, of_port])),
    ];
    let paths = |folder: &str| {
        [bridge.to_owned(), format!("{bridge}-{uplink}")].map(|name| format!("{folder}/{name}.nmconnection"))
    };
    let write = |paths: [String; 2]| {
        let load = Step::run(&["nmcli", "connection", "load", &paths[0], &paths[1]]);
        paths.into_iter().zip(&texts).map(|(path, text)| Step::write(path, text)).chain([load])
    };
    let remove = || paths(TRIAL).into_iter().map(|path| Step::Remove(path.into()));
    let up = |uuid: &str| Step::run(&["nmcli", "--wait", "30", "connection", "up", "uuid", uuid]);
    let delete = |uuid| Step::run(&["nmcli", "connection", "delete", "uuid", uuid]);
    // If the port's profile replaces the uplink's, roll back by reloading the profiles. The two share a UUID, so
    // deleting by UUID would remove both.
    let undo =
        if replaced.is_some() { Step::run(&["nmcli", "connection", "reload"]) } else { delete(of_port) };
    let (mut lasting, mut copy) = (paths(PERSISTENT), None);
    if let Some(file) =
        present.file.filter(|file| replaced.is_some() && Path::new(file).starts_with(PERSISTENT))
    {
        copy = Some(Step::Copy {
            from: file.into(),
            to: format!("{BACKUP_DIR}/{uplink}.before-{bridge}").into(),
        });
        file.clone_into(&mut lasting[1]);
    }
    // Deactivate a bond before reactivating it, or it may lose its members. The VLANs on the bond must then be brought
    // up explicitly.
    let down = || replaced.map(|uuid| Step::run(&["nmcli", "connection", "down", "uuid", uuid])).into_iter();
    let dependents_up = || present.dependents.iter().filter(|_| replaced.is_some()).map(|uuid| up(uuid));
    let back = down().chain([delete(of_bridge)]).chain(remove()).chain([undo]).chain(uuid.map(up));
    Plan {
        manager: "NetworkManager",
        switch: down().chain(write(paths(TRIAL))).chain([up(of_port)]).chain(dependents_up()).collect(),
        rollback: back.chain(dependents_up()).collect(),
        persist: copy.into_iter().chain(write(lasting)).chain(remove()).collect(),
        notes: Vec::new(),
    }
}

/// Returns a value from a profile's `connection` section.
fn value<'a>(profile: &'a [Section], key: &str) -> Option<&'a str> {
    profile.iter().find(|section| section.name == "connection")?.value(key).map(str::trim)
}

fn kind(profile: &[Section]) -> &str {
    value(profile, "type").unwrap_or(ETHERNET[0])
}

fn mtu_line(present: &UplinkConfig<'_>) -> Option<String> {
    (present.mtu != MTU_DEFAULT).then(|| format!("mtu={}", present.mtu))
}

fn bridge_profile(present: &UplinkConfig<'_>, old: &[Section], bridge: &str, uuid: &str) -> Vec<Section> {
    let mut identity = vec![
        format!("id={bridge}"),
        format!("uuid={uuid}"),
        "type=bridge".to_owned(),
        format!("interface-name={bridge}"),
    ];
    identity.extend(value(old, "zone").map(|zone| format!("zone={zone}")));
    let mut link = Section::new("ethernet", &[&format!("cloned-mac-address={}", present.mac)]);
    link.lines.extend(mtu_line(present));
    let mut profile = vec![
        Section { name: "connection".to_owned(), lines: identity },
        link,
        Section::new("bridge", &["stp=false"]),
    ];
    profile.extend(old.iter().filter(|section| BRIDGE_SECTIONS.contains(&section.name.as_str())).cloned());
    if present.uuid.is_none() {
        profile.extend(["ipv4", "ipv6"].map(|family| Section::new(family, &["method=disabled"])));
    }
    profile
}

fn port_profile(
    present: &UplinkConfig<'_>,
    old: &[Section],
    bridge: &str,
    [of_bridge, uuid]: [&str; 2],
) -> Vec<Section> {
    let (uplink, kind) = (present.uplink, kind(old));
    let priority = value(old, "autoconnect-priority").and_then(|text| text.parse::<i32>().ok()).unwrap_or(0);
    let name = value(old, "id").filter(|_| present.uuid == Some(uuid));
    let mut lines = vec![
        name.map_or_else(|| format!("id={bridge}-{uplink}"), |name| format!("id={name}")),
        format!("uuid={uuid}"),
        format!("type={kind}"),
        format!("interface-name={uplink}"),
        format!("master={of_bridge}"),
        "slave-type=bridge".to_owned(),
        format!("autoconnect-priority={}", priority.saturating_add(1).clamp(1, PRIORITY_MAX)),
    ];
    // Reactivating a bond or team takes its member interfaces down, so make NetworkManager reconnect them
    // automatically.
    if matches!(kind, "bond" | "team") {
        lines.push("autoconnect-slaves=1".to_owned());
    }
    let is_of_link =
        |name: &str| !BRIDGE_SECTIONS.contains(&name) && !matches!(name, "connection" | ".nmmeta");
    let mut profile = vec![Section { name: "connection".to_owned(), lines }];
    profile.extend(old.iter().filter(|section| is_of_link(&section.name)).cloned());
    // Set the MTU explicitly: it may have come from DHCP, whose offers now go to the bridge.
    match profile.iter_mut().find(|section| ETHERNET.contains(&section.name.as_str())) {
        Some(link) if link.value("mtu").is_some() => {}
        Some(link) => link.lines.extend(mtu_line(present)),
        None => profile
            .push(Section { name: "ethernet".to_owned(), lines: mtu_line(present).into_iter().collect() }),
    }
    profile
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::bridge::File;

    const WIRED: &str = "[connection]\nid=Wired connection 1\nuuid=53aed8b2\ntype=ethernet\nautoconnect-priority=-999\n\
                         zone=home\n\n[ethernet]\nmtu=9000\n\n[ipv4]\naddress1=192.0.2.9/24,192.0.2.1\nmethod=manual\n\n\
                         [ipv6]\nmethod=auto\n\n[.nmmeta]\nnm-generated=true\n";

    #[test]
    fn the_bridge_has_what_the_uplink_had_and_the_uplink_is_its_port() {
        let present = UplinkConfig {
            uplink: "eth0",
            mac: "52:54:00:12:34:56",
            mtu: 9000,
            uuid: Some("53aed8b2"),
            file: None,
            text: WIRED,
            dependents: &[],
        };
        let plan = plan(&present, "br0", ["b1", "p2"]);
        let written: Vec<&str> = plan
            .switch
            .iter()
            .filter_map(|step| {
                if let Step::Write(File { content, .. }) = step { Some(content.as_str()) } else { None }
            })
            .collect();
        assert_eq!(
            written,
            [
                "[connection]\nid=br0\nuuid=b1\ntype=bridge\ninterface-name=br0\nzone=home\n\n\
                 [ethernet]\ncloned-mac-address=52:54:00:12:34:56\nmtu=9000\n\n[bridge]\nstp=false\n\n\
                 [ipv4]\naddress1=192.0.2.9/24,192.0.2.1\nmethod=manual\n\n[ipv6]\nmethod=auto\n",
                "[connection]\nid=br0-eth0\nuuid=p2\ntype=ethernet\ninterface-name=eth0\nmaster=b1\nslave-type=bridge\n\
                 autoconnect-priority=1\n\n[ethernet]\nmtu=9000\n",
            ]
        );
        assert_eq!(
            plan.rollback.last(),
            Some(&Step::run(&["nmcli", "--wait", "30", "connection", "up", "uuid", "53aed8b2"]))
        );
    }

    #[test]
    fn an_interface_without_a_profile_gets_a_bridge_without_addresses() {
        let present = UplinkConfig {
            uplink: "eth1",
            mac: "52:54:00:12:34:57",
            mtu: 1500,
            uuid: None,
            file: None,
            text: "",
            dependents: &[],
        };
        let Plan { switch, rollback: back, .. } = plan(&present, "br1", ["b1", "p2"]);
        let Some(Step::Write(File { content, .. })) = switch.first() else { panic!("{switch:?}") };
        assert!(content.ends_with("[ipv4]\nmethod=disabled\n\n[ipv6]\nmethod=disabled\n"), "{content}");
        let run = back.into_iter().filter(|step| matches!(step, Step::Run(_)));
        assert!(run.eq(["b1", "p2"].map(|uuid| Step::run(&["nmcli", "connection", "delete", "uuid", uuid]))));
    }

    #[test]
    fn a_bond_or_a_vlan_keeps_its_type_its_settings_and_its_uuid() {
        let file = "/etc/NetworkManager/system-connections/uplink";
        for (kind, settings, members) in
            [("bond", "mode=802.3ad", "autoconnect-slaves=1\n"), ("vlan", "id=20\nparent=bond0", "")]
        {
            let text = format!(
                "[connection]\nid=uplink\nuuid=u0\ntype={kind}\n[{kind}]\n{settings}\n[ipv4]\nmethod=auto\n"
            );
            let present = UplinkConfig {
                uplink: "up0",
                mac: "",
                mtu: 9000,
                uuid: Some("u0"),
                file: Some(file),
                text: &text,
                dependents: &["v3".to_owned()],
            };
            let Plan { switch, rollback: back, persist: keep, .. } = plan(&present, "br0", ["b1", "p2"]);
            for steps in [&switch, &back] {
                assert_eq!(steps[0], Step::run(&["nmcli", "connection", "down", "uuid", "u0"]));
                assert_eq!(
                    steps.last(),
                    Some(&Step::run(&["nmcli", "--wait", "30", "connection", "up", "uuid", "v3"]))
                );
            }
            let port = format!(
                "[connection]\nid=uplink\nuuid=u0\ntype={kind}\ninterface-name=up0\nmaster=b1\nslave-type=bridge\n\
                 autoconnect-priority=1\n{members}\n[{kind}]\n{settings}\n\n[ethernet]\nmtu=9000\n"
            );
            assert!(
                matches!(keep[0], Step::Copy { .. }) && keep.contains(&Step::write(file, port)),
                "{keep:?}"
            );
            assert!(!back.contains(&Step::run(&["nmcli", "connection", "delete", "uuid", "u0"])), "{back:?}");
        }
    }
}
