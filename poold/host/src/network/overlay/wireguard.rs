//! The WireGuard interface. It lies in a namespace of its own, and only its UDP socket stays in the host's.

use super::desired::DesiredOverlay;
use crate::network::namespace::Namespace;
use crate::network::programs::{batch, require, run};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use pool_state::state::private_network::{VXLAN_BYTES, WIREGUARD_PORT};
use std::{io, net::SocketAddr};

const LINK: &str = "wg0";

/// Sets the interface up, or removes it if no network needs it. Returns its public key.
pub fn apply(namespace: &Namespace, wanted: &DesiredOverlay) -> io::Result<Option<[u8; 32]>> {
    let Some(mtu) = wanted.segments.values().filter(|it| !it.plain).map(|it| it.mtu + VXLAN_BYTES).max()
    else {
        return namespace.delete().map(|()| None);
    };
    require(&[("wg", "wireguard-tools")])?;
    if !namespace.has_link(LINK) {
        namespace.recreate(&[("ipv4/ip_forward", 0), ("ipv6/conf/default/disable_ipv6", 1)])?;
        batch("ip", &format!("link add {LINK} netns {} type wireguard\n", namespace.name)).map_err(|error| { let _ = namespace.delete(); io::Error::other(format!("the kernel has no WireGuard ({error}); run `modprobe wireguard`, or use --plain on a trusted LAN"))
        })?;
    }
    namespace.enter(|| {
        if public_key()?.is_none() {
            run("wg", &["set", LINK, "private-key", "/proc/self/fd/0"], &run("wg", &["genkey"], "")?)?;
        }
        let (mut command, present) =
            (format!("set {LINK} listen-port {WIREGUARD_PORT}"), run("wg", &["show", LINK, "peers"], "")?);
        let mut gone: Vec<&str> = present.lines().collect();
        for (address, tunnel) in wanted.peers.iter().filter_map(|peer| Some((peer.address, peer.tunnel?))) {
            let key = BASE64_STANDARD.encode(tunnel.public_key);
            command += &format!(
                " peer {key} endpoint {} allowed-ips {}/32",
                SocketAddr::new(address, WIREGUARD_PORT),
                tunnel.address
            );
            gone.retain(|other| *other != key);
        }
        command.extend(gone.iter().map(|key| format!(" peer {key} remove")));
        run("wg", &command.split(' ').collect::<Vec<_>>(), "")?;
        let address = wanted
            .own
            .map(|own| format!("address replace {}/8 dev {LINK}\n", own.address))
            .unwrap_or_default();
        batch("ip", &format!("{address}link set {LINK} mtu {mtu} up\n"))?;
        public_key()
    })
}

fn public_key() -> io::Result<Option<[u8; 32]>> {
    Ok(BASE64_STANDARD
        .decode(run("wg", &["show", LINK, "public-key"], "")?.trim())
        .ok()
        .and_then(|key| key.try_into().ok()))
}
