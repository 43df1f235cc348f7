//! Probes each link to the hosts with which this host shares several, and reports those that fail.

use pool_state::command::HostCommand;
use pool_state::state::{Host, Link, LinkFault};
use poold_core::reach::{Port, Protocol, Reach};
use poold_core::{context::NodeContext, polling};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);
/// Number of failed probes in a row that make a fault. By then the leader has noticed a silent daemon.
const FAILURES_MIN: u32 = 3;

/// Runs until the node stops.
pub async fn run(context: NodeContext) {
    context.shutdown.run_until_cancelled(watch(&context)).await;
}

async fn watch(context: &NodeContext) {
    let host = context.host;
    let mut failures: BTreeMap<LinkFault, u32> = BTreeMap::new();
    loop {
        polling::next(INTERVAL).await;
        let state = context.consensus.local();
        let mut probes = Vec::new();
        for peer in state.members().filter(|peer| peer.id != host) {
            let links = Some(state.links_to(host, peer.id)).filter(|links| links.len() > 1);
            probes.extend(links.into_iter().flatten().map(|link| probe(context, peer, link)));
        }
        let failed = futures::future::join_all(probes).await.into_iter().flatten();
        let state = context.consensus.local();
        let counted = |fault| {
            let before = failures.get(&fault).copied().unwrap_or(0);
            (fault, FAILURES_MIN.min(before + 1))
        };
        failures = failed.filter(|fault| state.is_responsive(fault.peer)).map(counted).collect();
        let lasting = failures.iter().filter(|(_, count)| **count == FAILURES_MIN);
        let faults: BTreeSet<LinkFault> = lasting.map(|(fault, _)| fault.clone()).collect();
        if state.links.get(&host).into_iter().flat_map(|links| &links.faults).ne(&faults) {
            context.report(HostCommand::SetLinkFaults { host, faults }.into()).await;
        }
    }
}

async fn probe(context: &NodeContext, peer: &Host, Link { name, address }: Link<'_>) -> Vec<LinkFault> {
    let port = Port { protocol: Protocol::Udp, address };
    let udp = async { context.witness || peer.is_witness() || port.reach().await == Reach::Open };
    let (tcp, udp) = tokio::join!(context.clients.probe(peer.id, address), udp);
    let failed = [(false, tcp), (true, udp)].into_iter().filter(|(_, answers)| !answers);
    failed.map(|(is_udp, _)| LinkFault { peer: peer.id, link: name.to_owned(), is_udp }).collect()
}
