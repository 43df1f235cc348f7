//! Maps published ports to forwards. A port never becomes more public than the file makes it.

use super::{
    keys,
    project::{Mapped, Project},
};
use crate::commands::apply::input::Node;
use proto::{
    nic::Forward,
    traffic::{NumberRange, TCP, UDP},
};
use std::net::IpAddr;

/// The pool's limit for one NIC.
const FORWARDS_MAX: usize = 64;

/// Returns the forwards of a service. `taken` has those of other services on the same network.
pub fn forwards(project: &Project, service: &Node, taken: &[Forward]) -> Vec<Forward> {
    let mut all = Vec::<Forward>::new();
    for node in service.list("ports") {
        for new in port(project, node).unwrap_or_default() {
            let (cause, remedy) = if all.contains(&new) {
                continue;
            } else if all.iter().chain(taken).any(|it| it.collides_with(new)) {
                (format!("port {} is published twice", new.public), "choose another port")
            } else if all.iter().any(|it| it.protocol == new.protocol && it.guest.overlaps(new.guest)) {
                (
                    format!("port {} of a container can be published only once", new.guest),
                    "remove one of the lines",
                )
            } else if all.len() == FORWARDS_MAX {
                (
                    format!("a container has at most {FORWARDS_MAX} forwards"),
                    "use ranges that keep their port numbers",
                )
            } else {
                all.push(new);
                continue;
            };
            project.refuse(node, cause, remedy);
            break;
        }
    }
    all
}

fn port(project: &Project, node: &Node) -> Mapped<Vec<Forward>> {
    keys::PORT.check(project, node);
    let [target, published, host_ip, protocol] = match node.text() {
        Some(text) => {
            let (ports, protocol) = text.split_once('/').unwrap_or((text, ""));
            let mut parts = ports.rsplitn(3, ':');
            [parts.next(), parts.next(), parts.next(), Some(protocol)].map(Option::unwrap_or_default)
        }
        None => ["target", "published", "host_ip", "protocol"].map(|key| project.text_of(node, key)),
    };
    let protocol = match &*protocol.to_ascii_lowercase() {
        "" | "tcp" => TCP,
        "udp" => UDP,
        other => return Err(project.invalid(node, format!("the protocol `{other}` is neither tcp nor udp"))),
    };
    let range = |text: &str| text.parse::<NumberRange>().map_err(|error| project.invalid(node, error));
    let guest = range(target)?;
    let skip = |reason: &str| {
        project.warn(node, format!("port {guest} is not published, since {reason}"));
        Ok(Vec::new())
    };
    match host_ip.trim_matches(['[', ']']).parse::<IpAddr>() {
        _ if host_ip.is_empty() => {}
        Ok(ip) if ip.is_unspecified() => {}
        Ok(ip) if ip.is_loopback() => return skip("a forward can't be limited to the loopback address"),
        _ => {
            let remedy = "remove the address; the network's exit decides where the port is open";
            return Err(project.refuse(
                node,
                format!("a port can't be bound to the host address {host_ip}"),
                remedy,
            ));
        }
    }
    if matches!(published, "" | "0") {
        return skip(&format!("the pool chooses no random port; write {guest}:{guest}"));
    }
    let public = range(published)?;
    if public == guest {
        return Ok(vec![Forward { protocol, public, guest }]);
    }
    if guest.first != guest.last && public.last - public.first != guest.last - guest.first {
        return Err(project.invalid(node, "the two ranges of ports must have the same length"));
    }
    let pairs = (public.first..=public.last).zip(guest.first..=guest.last).take(FORWARDS_MAX + 1);
    Ok(pairs
        .map(|(public, guest)| Forward { protocol, public: public.into(), guest: guest.into() })
        .collect())
}
