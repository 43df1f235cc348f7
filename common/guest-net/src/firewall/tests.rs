//! Tests the firewall against a model that tracks every connection, and with hostile frames.

use super::connections::CONNECTIONS_MAX;
use super::packet::{ACK, SYN};
use super::*;
use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
};
use std::net::IpAddr;
use types::traffic::{
    Direction::{In, Out},
    ICMP, ICMPV6, TCP, UDP,
};

fn flow(direction: Direction, protocol: u8, peer: &str, (source_port, destination_port): (u16, u16)) -> Flow {
    let peer: IpAddr = peer.parse().unwrap();
    let guest = if peer.is_ipv4() { "10.9.9.9" } else { "fd09::9" }.parse().unwrap();
    let (source, destination) = if direction == In { (peer, guest) } else { (guest, peer) };
    Flow { direction, protocol, source, destination, source_port, destination_port }
}

fn ip_frame(flow: Flow, payload: &[u8]) -> Vec<u8> {
    let length = payload.len() as u8;
    let header = match (flow.source, flow.destination) {
        (IpAddr::V4(from), IpAddr::V4(to)) => [
            &[8, 0, 0x45, 0, 0, 20 + length, 0, 1, 0, 0, 64, flow.protocol, 0, 0][..],
            &from.octets(),
            &to.octets(),
        ]
        .concat(),
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            let next = if flow.protocol == ICMP { ICMPV6 } else { flow.protocol };
            [&[0x86, 0xdd, 0x60, 0, 0, 0, 0, length, next, 64][..], &from.octets(), &to.octets()].concat()
        }
        _ => panic!("mixed address families"),
    };
    [&[2; 12], &header[..], payload].concat()
}

fn frame(flow: Flow, flags: u8) -> Vec<u8> {
    ip_frame(
        flow,
        &[
            &flow.source_port.to_be_bytes()[..],
            &flow.destination_port.to_be_bytes(),
            &[0; 9],
            &[flags],
            &[0; 6],
        ]
        .concat(),
    )
}

fn group(prefixes: &[&str], inbound: &[&str], outbound: &[&str]) -> PeerGroup {
    let services = |texts: &[&str]| texts.iter().map(|it| it.parse().unwrap()).collect();
    PeerGroup {
        addresses: Vec::from_iter(prefixes.iter().map(|it| it.parse().unwrap())).into(),
        inbound: services(inbound),
        outbound: services(outbound),
    }
}

fn firewall(inbound: &[&str]) -> Firewall {
    let mut firewall = Firewall::default();
    firewall.set_rules(&[group(&["0.0.0.0/0", "::/0"], inbound, &["any"])]);
    firewall
}

fn passes(firewall: &mut Firewall, now_s: u64, flow: Flow, flags: u8) -> bool {
    firewall.check(now_s, flow.direction, &frame(flow, flags)).is_ok()
}

fn connect(firewall: &mut Firewall, flow: Flow) -> bool {
    [(flow, SYN), (flow.reverse(), SYN | ACK), (flow, ACK)]
        .into_iter()
        .all(|(flow, flags)| passes(firewall, 0, flow, flags))
}

fn model_allows(groups: &[PeerGroup], flow: Flow) -> bool {
    groups.iter().any(|group| {
        let (services, peer) = if flow.direction == In {
            (&group.inbound, flow.source)
        } else {
            (&group.outbound, flow.destination)
        };
        group.addresses.prefixes().iter().any(|it| it.contains(peer))
            && services.iter().any(|it| it.matches(flow.protocol, flow.destination_port))
    })
}

#[derive(Debug, Clone)]
enum Step {
    Connect(Flow),
    Exchange(Index),
    Unsolicited(Flow),
    SetRules(Vec<PeerGroup>),
    Migrate,
}

fn any_flow() -> impl Strategy<Value = Flow> {
    let peers = select(&["10.0.0.1", "10.0.0.200", "10.0.1.1", "192.0.2.1", "fd00::1", "fd01::1"][..]);
    (select(&[In, Out][..]), select(&[TCP, UDP][..]), peers, (40_000_u16..40_003, 79_u16..83))
        .prop_map(|(direction, protocol, peer, ports)| flow(direction, protocol, peer, ports))
}

fn any_rules() -> impl Strategy<Value = Vec<PeerGroup>> {
    let prefixes = vec(
        select(&["0.0.0.0/0", "10.0.0.0/8", "10.0.0.0/25", "10.0.0.1", "10.0.1.1", "::/0", "fd00::/64"][..]),
        0..4,
    );
    let services = || vec(select(&["any", "tcp", "udp", "tcp/80", "tcp/80-81", "udp/81"][..]), 0..3);
    vec(
        (prefixes, services(), services())
            .prop_map(|(prefixes, inbound, outbound)| group(&prefixes, &inbound, &outbound)),
        1..4,
    )
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => any_flow().prop_map(Step::Connect),
        4 => any::<Index>().prop_map(Step::Exchange),
        2 => any_flow().prop_map(Step::Unsolicited),
        1 => any_rules().prop_map(Step::SetRules),
        1 => Just(Step::Migrate),
    ]
}

proptest! {
    /// In the model, a connection works exactly while a rule allows its client.
    #[test]
    fn connections_work_as_in_the_model(mut rules in any_rules(), steps in vec(any_step(), 0..80)) {
        let (mut firewall, mut open) = (Firewall::default(), Vec::<(Flow, bool)>::new());
        firewall.set_rules(&rules);
        for step in steps {
            match step {
                Step::Connect(flow) => {
                    prop_assert_eq!(connect(&mut firewall, flow), model_allows(&rules, flow), "{}", flow);
                    open.extend(model_allows(&rules, flow).then_some((flow, true)));
                }
                Step::Exchange(_) if open.is_empty() => {}
                Step::Exchange(index) => {
                    let (flow, has_same_rules) = *index.get(&open);
                    // The server speaks first, except with UDP after a change, where it would be a new client.
                    if has_same_rules || flow.protocol == TCP {
                        prop_assert!(passes(&mut firewall, 0, flow.reverse(), ACK) || !has_same_rules);
                    }
                    let works = [flow, flow.reverse()].into_iter().all(|it| passes(&mut firewall, 0, it, ACK));
                    prop_assert_eq!(works, model_allows(&rules, flow), "{}", flow);
                }
                Step::Unsolicited(flow) => {
                    let reply = Flow { source_port: 50_000, ..flow }.reverse();
                    prop_assert_eq!(passes(&mut firewall, 0, reply, ACK), model_allows(&rules, reply));
                }
                Step::SetRules(new) => {
                    rules = new;
                    firewall.set_rules(&rules);
                    open.iter_mut().for_each(|connection| connection.1 = false);
                }
                Step::Migrate => {
                    let saved = std::mem::take(&mut firewall).save(0);
                    firewall.set_rules(&rules);
                    prop_assert_eq!(firewall.restore(0, &saved), Ok(()));
                }
            }
        }
    }

    #[test]
    fn damaged_frames_and_tables_never_panic(flow in any_flow(), edits in vec(any::<(Index, u8)>(), 0..6)) {
        let mut firewall = firewall(&["tcp/80"]);
        connect(&mut firewall, flow);
        let quoted = [&[3, 0, 0, 0, 0, 0, 0, 0], &frame(flow, ACK)[14..]].concat();
        let error = ip_frame(Flow { protocol: ICMP, ..flow.reverse() }, &quoted);
        let fragment = ip_frame(Flow { protocol: 44, ..flow }, &[[60, 0, 0, 1, 0, 0, 0, 0], [UDP, 0, 0, 0, 0, 0, 0, 0], [7; 8]].concat());
        for mut bytes in [frame(flow, SYN), error, fragment, firewall.save(0)] {
            edits.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
            for end in 0..=bytes.len() {
                let _ = firewall.restore(1, &bytes[..end]);
                for direction in [In, Out] {
                    prop_assert!(firewall.check(1, direction, &bytes[..end]).is_err() || end >= 14);
                }
            }
        }
    }
}

#[test]
fn an_open_port_needs_no_table_and_idle_flows_expire() {
    let mut firewall = firewall(&["tcp/80"]);
    assert!(connect(&mut firewall, flow(In, TCP, "10.0.0.1", (40_000, 80))));
    assert_eq!(firewall.connections(0), 0);
    let [tcp, udp] = [TCP, UDP].map(|protocol| flow(Out, protocol, "10.0.0.1", (40_000, 53)));
    assert!(connect(&mut firewall, tcp) && connect(&mut firewall, udp));
    assert!(passes(&mut firewall, 86_400, tcp.reverse(), ACK));
    assert!(!passes(&mut firewall, 86_400, tcp.reverse(), SYN));
    assert!(!passes(&mut firewall, 86_400, udp.reverse(), 0));
    assert_eq!(firewall.refused().last().unwrap(), "in udp 10.0.0.1:53 > 10.9.9.9:40000");
}

#[test]
fn a_full_table_evicts_half_open_connections_and_then_refuses() {
    let (mut firewall, to) = (firewall(&[]), |port: usize| flow(Out, TCP, "fd00::1", (40_000, port as u16)));
    assert!(connect(&mut firewall, to(0)));
    assert!((1..3 * CONNECTIONS_MAX).all(|port| passes(&mut firewall, 0, to(port), SYN)));
    assert!(passes(&mut firewall, 0, to(0).reverse(), ACK));

    let mut firewall = self::firewall(&[]);
    assert!((0..CONNECTIONS_MAX).all(|port| connect(&mut firewall, to(40_000 + port))));
    assert_eq!(firewall.check(5, Out, &frame(to(1), SYN)), Err(Reason::TableFull));
    assert!(firewall.save(0).len() < 800 << 10);
}

#[test]
fn fragments_and_icmp_follow_their_connection() {
    let mut firewall = firewall(&["udp/53"]);
    let mut fragment = |port, position: u16| {
        let mut frame = frame(flow(In, UDP, "10.0.0.1", (40_000, port)), 0);
        frame[20..22].copy_from_slice(&position.to_be_bytes());
        firewall.check(0, In, &frame).is_ok()
    };
    assert_eq!(
        [fragment(54, 0x2000), fragment(53, 9), fragment(53, 0x2000), fragment(54, 9)],
        [false, false, true, true]
    );

    for (peer, [request, reply, too_big]) in [("10.0.0.1", [8, 0, 3]), ("fd00::1", [128, 129, 2])] {
        let known = flow(Out, TCP, peer, (40_000, 443));
        assert!(connect(&mut firewall, known));
        let mut icmp = |direction, kind: u8, rest: &[u8]| {
            let message = [&[kind, 0, 0, 0, 0, 7, 0, 1], rest].concat();
            firewall.check(0, direction, &ip_frame(flow(direction, ICMP, peer, (0, 0)), &message)).is_ok()
        };
        assert!(icmp(In, too_big, &frame(known, ACK)[14..]));
        assert!(!icmp(In, too_big, &frame(Flow { source_port: 1, ..known }, ACK)[14..]));
        assert_eq!(
            [(In, reply), (Out, request), (In, reply), (In, request)].map(|(way, kind)| icmp(way, kind, &[])),
            [false, true, true, false]
        );
    }
}
