//! Plans a bridge for ifupdown (interfaces(5)). The uplink's stanzas are split: the uplink keeps a `manual` stanza with
//! the link settings (bond, VLAN, MTU), and the bridge gets the addresses, plus lines that create it.
//!
//! The new stanzas need no additional package. Before they are persisted, they are tested from a separate file that
//! only `ifup -i` reads. The test takes the uplink down, which deletes a bond or VLAN, and brings it up from that file,
//! so it runs the same stanzas as the next boot.

use super::interfaces::{Source, Stanza, stanzas, words};
use super::{MTU_DEFAULT, Plan, Step};
use std::path::{Path, PathBuf};

const TRIAL: &str = "/run/poold-bridge/interfaces";
const LEASES: &str = "/var/lib/dhcp";

/// Directory for backups of the ifupdown files. They aren't kept next to an included file, where ifupdown might read
/// them as configuration.
const BACKUP_DIR: &str = "/etc/network";

/// Prefixes of the options that configure a link: those of the packages ifenslave, vlan, ethtool and wpasupplicant.
const LINK_OPTIONS: [&str; 10] = [
    "bond-",
    "slaves",
    "vlan-",
    "hw-mac-address",
    "link-",
    "ethernet-",
    "offload-",
    "hardware-",
    "driver-",
    "wpa-",
];

/// ifupdown options that run a shell command.
const HOOKS: [&str; 6] = ["pre-up", "up", "post-up", "pre-down", "down", "post-down"];

/// Programs other than `ip link` that an ifupdown hook may run to configure a network link.
const LINK_PROGRAMS: [&str; 4] = ["ethtool", "ifenslave", "vconfig", "modprobe"];

/// The uplink's current ifupdown configuration.
pub struct UplinkConfig<'a> {
    pub uplink: &'a str,
    pub mac: &'a str,
    pub mtu: u32,
    /// The main configuration file, followed by those that it includes.
    pub sources: &'a [Source],
    /// The interfaces that ifupdown has brought up, each with the bridge or bond that it is a port of.
    pub active: Vec<(String, Option<String>)>,
    /// Names and contents of the uplink's DHCP lease files, which also hold the host's DHCP client identity.
    pub leases: Vec<(String, String)>,
}

/// Returns whether a configuration text has a stanza for an interface.
pub fn has_stanza(text: &str, interface: &str) -> bool {
    stanzas(text).iter().any(|stanza| stanza.interface() == Some(interface))
}

/// Plans the steps that move the uplink's addresses to a new bridge.
///
/// # Errors
/// Fails if the uplink's stanzas can't be rewritten safely.
pub fn plan(present: &UplinkConfig<'_>, bridge: &str) -> Result<Plan, String> {
    let uplink = present.uplink;
    let Source { path: file, text } = file_of(present)?;
    let is_configured = has_stanza(text, uplink);
    let mut old = format!("{}\n", text.trim_end());
    if !is_configured {
        old += &format!("\niface {uplink} inet manual\n");
    }
    let RewrittenConfig { whole, own, naming } = change(&old, present, bridge);
    let lease = |name: &str| PathBuf::from(LEASES).join(name.replace(uplink, bridge));
    let leases = present.leases.iter().map(|(name, text)| {
        Step::write(
            lease(name),
            text.replace(&format!("interface \"{uplink}\""), &format!("interface \"{bridge}\"")),
        )
    });
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let copy = Path::new(BACKUP_DIR).join(format!("{name}.before-{bridge}"));
    let as_before = |words: &[&str]| is_configured.then(|| Step::run(words));
    let trial = |command, interface| Step::run(&[command, "--force", "-i", TRIAL, interface]);
    let Dependents { down, members_up, vlans_up } = dependents(present);
    let switch = leases
        .chain([Step::write(TRIAL, own)])
        .chain(down.clone())
        .chain(as_before(&["ifdown", "--force", uplink]));
    let switch =
        switch.chain([trial("ifup", uplink)]).chain(members_up.clone()).chain([trial("ifup", bridge)]);
    let back = [trial("ifdown", bridge)].into_iter().chain(down).chain([trial("ifdown", uplink)]);
    // Bring the original uplink back up without `--force`. If it is a VLAN on a bond, `--force` would reconfigure the
    // bond too and leave the bond's members down.
    let back = back.chain(as_before(&["ifup", uplink])).chain(members_up).chain(vlans_up.clone());
    let removed = present.leases.iter().map(|(name, _)| lease(name)).chain([TRIAL.into()]);
    let note = |line: String| {
        format!("`{line}` still names {uplink}; change it in {} if it means the bridge", file.display())
    };
    Ok(Plan {
        manager: "ifupdown",
        switch: switch.chain(vlans_up).collect(),
        rollback: back.chain(removed.map(Step::Remove)).collect(),
        persist: vec![Step::Copy { from: file.clone(), to: copy }, Step::write(file, whole)],
        notes: naming.into_iter().map(note).collect(),
    })
}

/// Returns the file with the uplink's stanzas, or else the main file.
fn file_of<'a>(present: &UplinkConfig<'a>) -> Result<&'a Source, String> {
    let uplink = present.uplink;
    for Source { path, text } in present.sources {
        for stanza in stanzas(text) {
            let (name, path) = (stanza.interface().unwrap_or_default(), path.display());
            if name.split_once(':').is_some_and(|(device, _)| device == uplink) {
                return Err(format!(
                    "the address of {name} would not work on a port of a bridge; in {path}, rename its stanza to `iface {uplink}`"
                ));
            }
            if name == uplink && words(stanza.head).contains(&"inherits") {
                return Err(format!("{uplink} inherits options in {path}; write them into its own stanza"));
            }
        }
    }
    let mut with_stanza = present.sources.iter().filter(|source| has_stanza(&source.text, uplink));
    match (with_stanza.next(), with_stanza.next()) {
        (Some(one), Some(other)) => Err(format!(
            "{uplink} is configured in two files, {} and {}; put its stanzas into one of them",
            one.path.display(),
            other.path.display()
        )),
        (one, _) => one.or(present.sources.first()).ok_or_else(|| "ifupdown has no configuration".to_owned()),
    }
}

/// Steps that restart the active VLANs and bond members that depend on the uplink. Their ifupdown stanzas are not
/// changed.
#[derive(Default)]
struct Dependents {
    /// Steps that take down the VLANs on top of the uplink.
    down: Vec<Step>,
    /// Steps that bring up the members of a bond.
    members_up: Vec<Step>,
    vlans_up: Vec<Step>,
}

fn dependents(present: &UplinkConfig<'_>) -> Dependents {
    let uplink = present.uplink;
    let all: Vec<Stanza<'_>> = present.sources.iter().flat_map(|source| stanzas(&source.text)).collect();
    let mut steps = Dependents::default();
    for (name, master) in &present.active {
        let is_on_uplink = |stanza: &Stanza<'_>| {
            stanza.interface() == Some(name) && stanza.values("vlan-raw-device") == [uplink]
        };
        if master.as_deref() == Some(uplink) {
            steps.members_up.push(Step::run(&["ifup", name]));
        } else if name.starts_with(&format!("{uplink}.")) || all.iter().any(is_on_uplink) {
            steps.down.push(Step::run(&["ifdown", name]));
            steps.vlans_up.push(Step::run(&["ifup", name]));
            // The VLAN is recreated, so it must be attached to its bridge again.
            let attach = |master: &String| Step::run(&["ip", "link", "set", "dev", name, "master", master]);
            steps.vlans_up.extend(master.as_ref().map(attach));
        }
    }
    steps
}

struct RewrittenConfig {
    /// The whole rewritten interfaces(5) file.
    whole: String,
    /// The part of the rewritten `interfaces` file that configures the uplink and the bridge.
    own: String,
    /// Lines in the bridge's interfaces(5) stanzas that still name the uplink interface after the rewrite.
    naming: Vec<String>,
}

fn change(text: &str, present: &UplinkConfig<'_>, bridge: &str) -> RewrittenConfig {
    let (uplink, mac) = (present.uplink, present.mac);
    let all = stanzas(text);
    let of_uplink: Vec<&Stanza<'_>> =
        all.iter().filter(|stanza| stanza.interface() == Some(uplink)).collect();
    let mut changed = RewrittenConfig { whole: String::new(), own: String::new(), naming: Vec::new() };
    let mut is_first = true;
    for stanza in &all {
        if stanza.interface() != Some(uplink) {
            changed.whole.extend([stanza.head].iter().chain(&stanza.body).copied());
            continue;
        }
        let (mut before, mut head) =
            (String::new(), format!("iface {bridge} {}\n", words(stanza.head)[2..].join(" ")));
        if std::mem::take(&mut is_first) {
            // List the uplink before the bridge in the `auto` line, since a bond or VLAN must exist before it becomes a
            // bridge port.
            before = format!("{}\nauto {uplink} {bridge}\n", port(&of_uplink, present));
            head += &format!(
                "    pre-up ip link show dev {bridge} >/dev/null 2>&1 || ip link add name {bridge} address {mac} type bridge\n    \
                 pre-up ip link set dev {uplink} master {bridge} up\n    \
                 post-down ip link delete dev {bridge} || true\n"
            );
        }
        let body: Vec<&str> = stanza.body.iter().copied().filter(|line| !is_of_link(line)).collect();
        let naming = body.iter().map(|line| line.trim()).filter(|line| !line.starts_with('#'));
        changed.naming.extend(naming.filter(|line| words(line).contains(&uplink)).map(str::to_owned));
        let new = before + &head + &body.concat();
        changed.own += &new;
        changed.whole += &new;
    }
    changed
}

/// Builds the `inet manual` stanza that replaces the uplink's old stanzas once it is a port of the bridge.
fn port(old: &[&Stanza<'_>], present: &UplinkConfig<'_>) -> String {
    let mut text = format!("iface {} inet manual\n", present.uplink);
    // Give the uplink the largest of its current MTU, which a DHCP server may have set, and the `mtu` values in its old
    // stanzas. Skip `dhcp` stanzas, in which ifupdown ignores `mtu`.
    let written = old
        .iter()
        .filter(|stanza| !words(stanza.head).contains(&"dhcp"))
        .flat_map(|stanza| stanza.values("mtu"));
    let mtu = written.filter_map(|mtu| mtu.parse().ok()).fold(present.mtu, u32::max);
    if mtu != MTU_DEFAULT {
        text += &format!("    mtu {mtu}\n");
    }
    let lines = old.iter().flat_map(|stanza| &stanza.body).copied();
    text.extend(lines.filter(|line| is_of_link(line)));
    text
}

/// Returns whether an ifupdown option creates or tunes the link, and so stays with the uplink instead of the bridge.
fn is_of_link(line: &str) -> bool {
    let words = words(line);
    let option = words.first().map(|option| option.replace('_', "-")).unwrap_or_default();
    if !HOOKS.contains(&option.as_str()) {
        return option == "hwaddress" || LINK_OPTIONS.iter().any(|start| option.starts_with(start));
    }
    let programs: Vec<&str> = words.iter().map(|word| word.rsplit('/').next().unwrap_or(word)).collect();
    programs.iter().any(|program| LINK_PROGRAMS.contains(program))
        || programs.windows(2).any(|pair| matches!(pair, ["ip", "link" | "l"]))
        || line.contains("/bonding")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::bridge::File;

    const MAKES_BRIDGE: &str = "    pre-up ip link show dev br0 >/dev/null 2>&1 || ip link add name br0 address 52:54:00:12:34:56 type bridge\n    \
                                pre-up ip link set dev UPLINK master br0 up\n    post-down ip link delete dev br0 || true\n";

    fn plan_of(
        text: &str,
        (uplink, mtu): (&str, u32),
        active: &[(&str, Option<&str>)],
    ) -> Result<Plan, String> {
        let sources = [Source { path: "/etc/network/interfaces".into(), text: text.to_owned() }];
        let active =
            active.iter().map(|(name, master)| ((*name).to_owned(), master.map(str::to_owned))).collect();
        let lease = format!("default-duid \"x\";\nlease {{\n  interface \"{uplink}\";\n}}\n");
        let leases = vec![(format!("dhclient.{uplink}.leases"), lease)];
        plan(
            &UplinkConfig { uplink, mac: "52:54:00:12:34:56", mtu, sources: &sources, active, leases },
            "br0",
        )
    }

    fn written<'a>(steps: &'a [Step], at: &str) -> &'a str {
        let content = steps.iter().find_map(|step| match step {
            Step::Write(File { path, content }) if path == Path::new(at) => Some(content),
            _ => None,
        });
        content.unwrap_or_else(|| panic!("{at} is not in {steps:?}"))
    }

    /// Returns the `/etc/network/interfaces` that the plan writes, with the lines that create the bridge replaced by
    /// `BRIDGE`.
    fn kept(plan: &Plan, uplink: &str) -> String {
        written(&plan.persist, "/etc/network/interfaces")
            .replace(&MAKES_BRIDGE.replace("UPLINK", uplink), "BRIDGE\n")
    }

    fn commands(steps: &[Step]) -> Vec<String> {
        let run = steps
            .iter()
            .filter_map(|step| if let Step::Run(words) = step { Some(words.join(" ")) } else { None });
        run.map(|line| line.replace(TRIAL, "TRIAL")).collect()
    }

    #[test]
    fn the_uplinks_addresses_become_the_bridges() {
        let text = "source /etc/network/interfaces.d/*\n\nauto lo\niface lo inet loopback\n\n# The primary network interface\n\
                    allow-hotplug eth0\niface eth0 inet dhcp\n    post-up ethtool -K eth0 tso off\n    up ip route add 10.0.0.0/8 dev eth0\n\
                    iface eth0 inet6 auto\n\nauto eth1 eth0.5\niface eth1 inet manual\n";
        let plan = plan_of(text, ("eth0", 1500), &[]).unwrap();
        assert_eq!(
            kept(&plan, "eth0"),
            "source /etc/network/interfaces.d/*\n\nauto lo\niface lo inet loopback\n\n# The primary network interface\n\
             allow-hotplug eth0\niface eth0 inet manual\n    post-up ethtool -K eth0 tso off\n\n\
             auto eth0 br0\niface br0 inet dhcp\nBRIDGE\n    up ip route add 10.0.0.0/8 dev eth0\niface br0 inet6 auto\n\n\
             auto eth1 eth0.5\niface eth1 inet manual\n"
        );
        assert_eq!(plan.notes.len(), 1, "{:?}", plan.notes);
        let lease = written(&plan.switch, "/var/lib/dhcp/dhclient.br0.leases");
        assert_eq!(lease, "default-duid \"x\";\nlease {\n  interface \"br0\";\n}\n");
        let own = written(&plan.switch, TRIAL);
        assert!(
            own.starts_with("iface eth0 inet manual")
                && own.contains("iface br0 inet dhcp")
                && !own.contains("lo"),
            "{own}"
        );
    }

    #[test]
    fn an_interface_without_a_stanza_gets_a_bridge_without_addresses() {
        let plan = plan_of("auto lo\niface lo inet loopback", ("eth0", 1500), &[]).unwrap();
        assert_eq!(
            kept(&plan, "eth0"),
            "auto lo\niface lo inet loopback\n\niface eth0 inet manual\n\nauto eth0 br0\niface br0 inet manual\nBRIDGE\n"
        );
        assert_eq!(commands(&plan.switch), ["ifup --force -i TRIAL eth0", "ifup --force -i TRIAL br0"]);
    }

    #[test]
    fn the_port_keeps_its_mtu() {
        for (method, written, present, is_jumbo) in
            [("static", "mtu 9000", 1500, true), ("dhcp", "", 9000, true), ("dhcp", "mtu 9000", 1500, false)]
        {
            let plan =
                plan_of(&format!("iface eth0 inet {method}\n{written}\n"), ("eth0", present), &[]).unwrap();
            let text = kept(&plan, "eth0");
            assert_eq!(text.starts_with("iface eth0 inet manual\n    mtu 9000\n"), is_jumbo, "{text}");
        }
    }

    const BOND: &str = "auto eno1\niface eno1 inet manual\n  bond-master bond0\n\
                        auto bond0\niface bond0 inet static\n  address 192.0.2.9/24\n  bond-slaves none\n  bond_mode 802.3ad\n\
                        auto bond0.20\niface bond0.20 inet manual\n\
                        auto vlan30\niface vlan30 inet static\n  address 198.51.100.9/24\n  vlan-raw-device bond0\n";

    const ACTIVE: [(&str, Option<&str>); 5] = [
        ("lo", None),
        ("eno1", Some("bond0")),
        ("bond0", None),
        ("bond0.20", Some("br20")),
        ("vlan30", None),
    ];

    #[test]
    fn a_bond_is_created_again_with_its_members_and_vlans() {
        let plan = plan_of(BOND, ("bond0", 1500), &ACTIVE).unwrap();
        let stanzas = "auto bond0\niface bond0 inet manual\n  bond-slaves none\n  bond_mode 802.3ad\n\n\
                       auto bond0 br0\niface br0 inet static\nBRIDGE\n  address 192.0.2.9/24\nauto bond0.20\n";
        assert!(kept(&plan, "bond0").contains(stanzas), "{}", kept(&plan, "bond0"));
        let down = ["ifdown bond0.20", "ifdown vlan30"];
        let up = ["ifup bond0.20", "ip link set dev bond0.20 master br20", "ifup vlan30"];
        let switch =
            ["ifdown --force bond0", "ifup --force -i TRIAL bond0", "ifup eno1", "ifup --force -i TRIAL br0"];
        assert_eq!(commands(&plan.switch), [&down[..], &switch, &up].concat());
        let back = ["ifdown --force -i TRIAL bond0", "ifup bond0", "ifup eno1"];
        assert_eq!(
            commands(&plan.rollback),
            [&["ifdown --force -i TRIAL br0"][..], &down, &back, &up].concat()
        );
    }

    #[test]
    fn a_bridge_on_a_vlan_leaves_its_bond_alone() {
        let plan = plan_of(BOND, ("vlan30", 1500), &ACTIVE).unwrap();
        let stanzas = "iface vlan30 inet manual\n  vlan-raw-device bond0\n\nauto vlan30 br0\niface br0 inet static\nBRIDGE\n  address 198.51.100.9/24\n";
        assert!(kept(&plan, "vlan30").ends_with(stanzas), "{}", kept(&plan, "vlan30"));
        assert!(commands(&plan.switch).iter().all(|line| !line.contains("bond0")), "{:?}", plan.switch);
    }

    #[test]
    fn stanzas_that_can_not_be_split_are_refused_before_anything_changes() {
        for (text, remedy) in [
            ("iface eth0 inet dhcp\niface eth0:1 inet static\n", "rename its stanza"),
            ("iface eth0 inet static inherits lan\n", "into its own stanza"),
        ] {
            assert!(plan_of(text, ("eth0", 1500), &[]).unwrap_err().contains(remedy), "{text}");
        }
    }
}
