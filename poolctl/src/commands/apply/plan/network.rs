//! Checks the manifest of a network, and completes it so that it compares equal to the pool's.

use crate::{
    commands::apply::{manifest::Manifest, schema::BUILT_IN_EXITS, settings::Settings, step::Phase},
    failure::Failure,
};
use proto::{Ipv4Range, Ipv4Subnet};
use serde_json::json;

/// Returns the phase in which the network is applied.
pub fn complete(manifest: &mut Manifest, before: &Settings) -> Result<Phase, Failure> {
    if !before.0.is_empty() && !before.has("nat") && manifest.settings.changes(before, "private") {
        let failure = manifest.blocked(
            "kind",
            "IMMUTABLE",
            "only a NAT network can become private, and it then stays so",
        );
        return Err(failure.with_remedy("define a network with another name"));
    }
    if before.with(&manifest.settings).has("private") {
        private(manifest, before)?;
        return link_and_addresses(manifest, before).map(|()| Phase::PrivateNetworks);
    }
    for key in ["plain", "exit", "exit_ip", "exit_gateway", "router_host", "ipv6_prefix"] {
        manifest.require(!manifest.settings.has(key), key, format!("`{key}` needs `private: true`"))?;
    }
    let is_routed = matches!(manifest.settings.text("ipv6"), "ula" | "routed");
    manifest.require(!is_routed, "ipv6", "only a private network has its own IPv6 prefix")?;
    link_and_addresses(manifest, before).map(|()| Phase::Networks)
}

fn private(manifest: &mut Manifest, before: &Settings) -> Result<(), Failure> {
    let wanted = &mut manifest.settings;
    wanted.set_if_absent("nat", json!(false));
    wanted.0.retain(|key, value| !(matches!(*key, "subnet" | "gateway") && *value == ""));
    if wanted.has("ipv6_prefix") {
        wanted.set_if_absent("ipv6", json!("routed"));
    }
    let after = before.with(wanted);
    if after.text("ipv6") != "routed" {
        wanted.0.remove("ipv6_prefix");
    }
    // The pool prints the address with its prefix length.
    if !wanted.changes(before, "exit")
        && before.text("exit_ip").split('/').next() == Some(wanted.text("exit_ip"))
    {
        wanted.0.remove("exit_ip");
    }
    if !after.has("exit") || BUILT_IN_EXITS.contains(&after.text("exit")) {
        for key in ["exit_ip", "exit_gateway"] {
            let is_stale = manifest.is_printed || !manifest.settings.changes(before, key);
            manifest.require(is_stale, key, format!("`{key}` needs a network as the `exit`"))?;
            manifest.settings.0.remove(key);
        }
    }
    manifest.require(
        after.text("ipv6") != "routed" || after.has("ipv6_prefix"),
        "ipv6",
        "`ipv6: routed` needs an `ipv6_prefix`",
    )
}

fn link_and_addresses(manifest: &mut Manifest, before: &Settings) -> Result<(), Failure> {
    let wanted = &mut manifest.settings;
    if wanted.has("bridge") {
        wanted.set_if_absent("vlan", json!(0));
        wanted.set_if_absent("uplink", json!(""));
    } else if wanted.has("vlan") {
        wanted.set_if_absent("bridge", json!(""));
    }
    let after = before.with(wanted);
    let subnet = after.text("subnet").parse::<Ipv4Subnet>().ok();
    if after.has("nat") && wanted.value("gateway") == "" {
        wanted.set("gateway", subnet.and_then(|subnet| subnet.hosts().next()));
    }
    if !before.0.is_empty() && wanted.changes(before, "nat") && !after.has("private") {
        let failure = manifest.blocked("kind", "IMMUTABLE", "a network can't change to or from NAT");
        return Err(failure.with_remedy("define a network with another name"));
    }
    let links = ["bridge", "vlan", "nat", "private"].iter().filter(|key| after.has(key)).count();
    manifest.require(
        links == 1,
        "kind",
        "it needs exactly one of `bridge`, `vlan`, `nat: true` and `private: true`",
    )?;
    manifest.require(
        after.has("vlan") == after.has("uplink"),
        "vlan",
        "`vlan` and `uplink` need each other",
    )?;
    manifest.require(
        after.has("nat") || after.has("private") || !after.has("open"),
        "open",
        "`open` is only for NAT and private networks",
    )?;
    for key in
        ["nat", "dns", "gateway", "range", "excluded"].into_iter().filter(|key| manifest.settings.has(key))
    {
        if key == "dns" && after.has("private") {
            continue;
        }
        let subnet = subnet.ok_or_else(|| manifest.invalid(key, format!("`{key}` needs a `subnet`")))?;
        let texts = after.names(key).into_iter().chain(after.given(key));
        let mut ranges = texts.filter_map(|text| text.parse::<Ipv4Range>().ok());
        let is_inside =
            key == "dns" || ranges.all(|it| subnet.contains(it.first()) && subnet.contains(it.last()));
        manifest.require(is_inside, key, format!("`{key}` is outside the subnet {subnet}"))?;
    }
    Ok(())
}
