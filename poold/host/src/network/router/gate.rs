//! The nftables gate that silences a router when its host's lease ends, whatever becomes of the daemon.
//!
//! A frame passes only while a set element has not timed out and the time of day is before a limit. The first holds if
//! the clock is set back, and the second if the update is delayed or the host sleeps.
//!
//! Each gate is updated every two seconds. That is done through netlink, because `nft` takes milliseconds to start.

use crate::network::netfilter::{self, attribute};
use pool_state::lease::Gate;
use poold_core::clock::{boottime_ns, unix_ms};
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NetlinkBuffer};
use std::fs::File;
use std::io::{self, Read as _, Write as _};

// From `linux/netfilter/nf_tables.h`. The attributes of each expression are numbered from 1, in the order of its enum there.
const NFTA_TABLE: u16 = 1;
const NFTA_CHAIN_OR_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_SET_ELEM_TIMEOUT: u16 = 4;
const NFTA_DATA_VALUE: u16 = 1;
const NFTA_DATA_VERDICT: u16 = 2;
const NFT_META_TIME_NS: i32 = 30;

/// Returns the script that creates a closed gate on the interfaces.
pub fn create<'a>(interfaces: impl Iterator<Item = &'a str>) -> String {
    let chains = interfaces.flat_map(|name| ["ingress", "egress"].map(|hook| {
        format!("chain {name}_{hook} {{ type filter hook {hook} device {name:?} priority 0; policy drop; jump leased; }}\n")
    }));
    format!(
        "table netdev gate {{\nset lease {{ type mark; flags timeout; }}\nchain leased {{ }}\n{}}}\n",
        chains.collect::<String>()
    )
}

/// Sets the gate in one transaction, through a netfilter socket of the router's namespace. After a failure, the socket may
/// hold further answers, and must not be used again.
pub fn set(mut socket: &File, gate: Gate) -> io::Result<()> {
    // The time of day is read first, so that a delay here shortens the limit.
    let now_ms = unix_ms();
    let left_ms = |deadline_ns: u64| deadline_ns.saturating_sub(boottime_ns()) / 1_000_000;
    let mut changes =
        vec![(libc::NFT_MSG_DELRULE, named("leased")), (libc::NFT_MSG_DELSETELEM, named("lease"))];
    match gate {
        Gate::Until(deadline_ns) if let left_ms @ 1.. = left_ms(deadline_ns) => {
            changes.push((libc::NFT_MSG_NEWSETELEM, element(left_ms)));
            changes.push((libc::NFT_MSG_NEWRULE, accept(leased_until(now_ms + left_ms))));
        }
        Gate::Open => changes.push((libc::NFT_MSG_NEWRULE, accept(Vec::new()))),
        Gate::Closed | Gate::Until(_) => {}
    }
    socket.write_all(&transaction(&changes)?)?;
    // The kernel has answered by now: with the first error, or else for the last change.
    let mut answer = [0; 4096];
    let length = socket.read(&mut answer)?;
    netfilter::result(NetlinkBuffer::new(&answer[..length]).map_err(io::Error::other)?.payload())
        .map_err(|error| io::Error::other(format!("the kernel refuses its gate: {error}")))
}

fn transaction(changes: &[(i32, Vec<u8>)]) -> io::Result<Vec<u8>> {
    let subsystem = libc::NFNL_SUBSYS_NFTABLES as u8;
    let bracket = |kind: i32| netfilter::message(kind as u16, 0, &[0, 0, 0, subsystem]);
    let mut bytes = bracket(libc::NFNL_MSG_BATCH_BEGIN)?;
    for (position, (kind, attributes)) in changes.iter().enumerate() {
        let adds = [libc::NFT_MSG_NEWRULE, libc::NFT_MSG_NEWSETELEM].contains(kind);
        let flags = if adds { NLM_F_CREATE | NLM_F_APPEND } else { 0 };
        let flags = if position + 1 == changes.len() { flags | NLM_F_ACK } else { flags };
        let payload = [&[libc::NFPROTO_NETDEV as u8, 0, 0, 0], &attributes[..]].concat();
        bytes.extend(netfilter::message(u16::from_be_bytes([subsystem, *kind as u8]), flags, &payload)?);
    }
    Ok([bytes, bracket(libc::NFNL_MSG_BATCH_END)?].concat())
}

fn text(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}

fn number(number: i32) -> Vec<u8> {
    number.to_be_bytes().into()
}

/// Names a chain or set of the gate. A deletion without further attributes empties it.
fn named(name: &str) -> Vec<u8> {
    [attribute(NFTA_TABLE, &text("gate")), attribute(NFTA_CHAIN_OR_SET, &text(name))].concat()
}

/// Encodes the element `0 timeout LEFT`.
fn element(left_ms: u64) -> Vec<u8> {
    let key = attribute(NFTA_SET_ELEM_KEY, &attribute(NFTA_DATA_VALUE, &number(0)));
    let element =
        attribute(NFTA_LIST_ELEM, &[key, attribute(NFTA_SET_ELEM_TIMEOUT, &left_ms.to_be_bytes())].concat());
    [named("lease"), attribute(NFTA_SET_ELEM_LIST_ELEMENTS, &element)].concat()
}

/// Encodes `meta mark @lease meta time < END`.
fn leased_until(end_unix_ms: u64) -> Vec<Vec<u8>> {
    let register = || number(libc::NFT_REG_1);
    let end = attribute(NFTA_DATA_VALUE, &end_unix_ms.saturating_mul(1_000_000).to_be_bytes());
    vec![
        expression("meta", &[register(), number(libc::NFT_META_MARK)]),
        expression("lookup", &[text("lease"), register()]),
        expression("meta", &[register(), number(NFT_META_TIME_NS)]),
        // The comparison is by bytes, so the time must be big-endian: one value of eight bytes.
        expression(
            "byteorder",
            &[register(), register(), number(libc::NFT_BYTEORDER_HTON), number(8), number(8)],
        ),
        expression("cmp", &[register(), number(libc::NFT_CMP_LT), end]),
    ]
}

/// Encodes a rule that accepts the frames which meet the conditions.
fn accept(conditions: Vec<Vec<u8>>) -> Vec<u8> {
    let verdict = attribute(NFTA_DATA_VERDICT, &numbered(&[number(libc::NF_ACCEPT)]));
    let expressions =
        [conditions.concat(), expression("immediate", &[number(libc::NFT_REG_VERDICT), verdict])];
    [named("leased"), attribute(NFTA_RULE_EXPRESSIONS, &expressions.concat())].concat()
}

fn expression(name: &str, values: &[Vec<u8>]) -> Vec<u8> {
    attribute(NFTA_LIST_ELEM, &numbered(&[text(name), numbered(values)]))
}

fn numbered(values: &[Vec<u8>]) -> Vec<u8> {
    (1..).zip(values).flat_map(|(kind, value)| attribute(kind, value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::sandbox::{Peer, in_namespace, nft, sh};
    use std::time::Duration;

    #[test]
    fn frames_pass_only_while_the_gate_is_open_and_either_limit_closes_it() {
        in_namespace(|| {
            let (router, guest) = (Peer::here(), Peer::new("inside", &["10.1.0.2/24"], "10.1.0.1"));
            sh("ip address add 10.1.0.1/24 dev inside");
            let passes = || guest.delivers(&router, "10.1.0.1:7", "10.1.0.1:7").is_some();
            // The neighbours are resolved first, since a closed gate would delay that by a second.
            assert!(guest.reaches(&router, "10.1.0.1:7"));
            let socket = netfilter::open().unwrap();
            assert!(set(&netfilter::open().unwrap(), Gate::Open).is_err(), "there is no gate yet");
            nft(&create(["inside"].into_iter()));
            assert!(!passes());
            let in_ms = |ms: u64| Gate::Until(boottime_ns() + ms * 1_000_000);
            for (gate, is_open) in
                [(Gate::Open, true), (Gate::Closed, false), (in_ms(60_000), true), (in_ms(0), false)]
            {
                set(&socket, gate).unwrap();
                assert_eq!(passes(), is_open, "{gate:?}");
            }
            for (left_ms, end_ms) in [(60_000, unix_ms()), (1, unix_ms() + 60_000)] {
                set(&socket, Gate::Closed).unwrap();
                let changes = [
                    (libc::NFT_MSG_NEWSETELEM, element(left_ms)),
                    (libc::NFT_MSG_NEWRULE, accept(leased_until(end_ms))),
                ];
                netfilter::open().unwrap().write_all(&transaction(&changes).unwrap()).unwrap();
                assert!(sh("nft list chain netdev gate leased").contains("meta mark @lease meta time <"));
                wait_jiffies();
                assert!(!passes(), "{left_ms}");
            }
        });
    }

    /// Lets a timeout of a millisecond pass, which the kernel counts in ticks of up to ten.
    fn wait_jiffies() {
        std::thread::sleep(Duration::from_millis(30));
    }
}
