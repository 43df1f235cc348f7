//! Converts hosts in the pool state to messages of the public API.

use crate::web;
use pool_state::scope::HIDDEN;
use pool_state::state::Link;
use pool_state::state::{Host, HostState, QemuSupport};
use pool_state::{PoolState, Reserved};
use poold_core::consensus::Consensus;
use poold_host::lease::LeaderHandle;
use proto::HostId;
use proto::v1::{self, AgentFigures};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Builds the API messages for hosts, including their Raft roles and lease ages.
#[derive(Clone)]
pub struct HostViews {
    consensus: Consensus,
    leader: LeaderHandle,
}

impl HostViews {
    /// Creates the converter from host records to API messages. While this host is leader, `leader` provides the age of
    /// each host's lease.
    #[must_use]
    pub fn new(consensus: Consensus, leader: LeaderHandle) -> Self {
        Self { consensus, leader }
    }

    fn role(&self, host: HostId) -> &'static str {
        if self.consensus.confirmed_leader() == Some(host) {
            "leader"
        } else if self.consensus.voters().contains(&host) {
            "voter"
        } else {
            "learner"
        }
    }

    /// Builds the API message for one host.
    #[must_use]
    pub fn one(&self, state: &PoolState, host: &Host) -> v1::Host {
        self.view(state, host, &state.reserved())
    }

    fn view(&self, state: &PoolState, host: &Host, reserved: &BTreeMap<HostId, Reserved>) -> v1::Host {
        let reserved = reserved.get(&host.id).copied().unwrap_or_default();
        v1::Host {
            id: host.id.0,
            name: host.name.clone(),
            state: host.state_word().to_owned(),
            role: self.role(host.id).to_owned(),
            address: host.address.clone(),
            vm_memory_bytes: host.vm_memory.0,
            vm_memory_reserved_bytes: reserved.memory.0,
            lease_age_ms: self.leader.ages_ms().get(&host.id).copied().unwrap_or(0),
            vms: state.vms_on(host.id).map(|vm| vm.name.clone()).filter(|name| name != HIDDEN).collect(),
            labels: host.operator_labels().map(|(label, value)| (label.clone(), value.clone())).collect(),
            duty: host.duty.as_str().to_owned(),
            cpus: host.cpus,
            vcpus_reserved: u32::try_from(reserved.vcpus).unwrap_or(u32::MAX),
            version: host.version.clone(),
            feature_level: host.feature_level,
            cluster: state.cluster_name(host.cluster),
            store_used_bytes: host.store.map_or(0, |store| store.used.0),
            store_capacity_bytes: host.store.map_or(0, |store| store.capacity.0),
            huge_memory_bytes: host.huge_memory.0,
            huge_memory_reserved_bytes: reserved.huge_memory.0,
            problem: problem(state, host),
            witness: host.is_witness(),
            links: links(state, host),
            unmanaged: state.unmanaged_vms(host.id).next().is_some(),
            disks: state.stores_of(host.id).map(|store| store.name()).collect(),
            storage_address: host.storage_address().to_owned(),
            migration_address: migration_address(host),
            migration_ports: host
                .addresses
                .migration_ports
                .map(|(first, last)| format!("{first}-{last}"))
                .unwrap_or_default(),
            since_ms: host.lost_ms.filter(|_| host.state == HostState::Lost).unwrap_or(0),
            web_url: web::url_of(&host.address),
            joined_ms: host.joined_ms,
            qemu: qemu(&host.qemu),
            ..v1::Host::default()
        }
    }

    /// Builds the API messages for all members of the pool.
    #[must_use]
    pub fn list(&self, state: &PoolState) -> v1::ListHostsResponse {
        let reserved = state.reserved();
        let hosts = state.members().map(|host| self.view(state, host, &reserved)).collect();
        v1::ListHostsResponse { revision: state.revision, hosts, ..Default::default() }
    }
}

fn qemu(support: &QemuSupport) -> Option<v1::HostQemu> {
    let QemuSupport { version, machine_types, spice, libtpms, problem, deprecated_types: _ } =
        support.clone();
    let machine_types = machine_types.into_iter().collect();
    (*support != QemuSupport::default()).then_some(v1::HostQemu {
        version,
        machine_types,
        spice,
        libtpms,
        problem,
    })
}

/// Returns why a host can't run VMs. Empty if the host can run them, or is a witness that has finished joining.
fn problem(state: &PoolState, host: &Host) -> String {
    if host.state == HostState::Joining {
        let name = &host.name;
        return format!(
            "it has not served yet: start poold on it, or run `poolctl host check {name}` if poold runs; if `poold join` failed, run \
             that again"
        );
    }
    let impairments = state.impairments.iter().filter(|(id, _)| *id == host.id).map(|(_, it)| it.problem());
    host.problem()
        .filter(|_| !host.is_witness())
        .into_iter()
        .chain(impairments)
        .chain(state.lease_problem(host))
        .collect::<Vec<_>>()
        .join("; ")
}

/// Returns the IP address that a host uses for live migration.
fn migration_address(host: &Host) -> String {
    if !host.addresses.migration.is_empty() {
        return host.addresses.migration.clone();
    }
    host.address.parse::<SocketAddr>().map(|address| address.ip().to_string()).unwrap_or_default()
}

/// Adds the load, certificate and disk details that the host itself reported, if it answered.
pub fn add_metrics(view: &mut v1::Host, figures: &BTreeMap<HostId, AgentFigures>) {
    let Some(figures) = figures.get(&HostId(view.id)) else { return };
    view.cpu_permille = figures.host.map(|host| host.cpu_permille);
    view.memory_used_bytes = figures.host.map(|host| host.memory_bytes);
    view.web_fingerprint.clone_from(&figures.web_fingerprint);
    view.certificate_ends_ms = figures.certificate_ends_ms;
    view.volatile_disks.clone_from(&figures.volatile_disks);
}

fn links(state: &PoolState, host: &Host) -> Vec<v1::HostLink> {
    let view = |link: Link<'_>| v1::HostLink {
        name: link.name.to_owned(),
        host: host.name.clone(),
        address: link.address.to_string(),
        ..Default::default()
    };
    let mut views: Vec<_> = state.links_of(host.id).into_iter().map(view).collect();
    if views.len() == 1 || !state.is_responsive(host.id) {
        return views;
    }
    let faults: Vec<_> = state.link_faults(host.id).collect();
    for peer in state.members().filter(|peer| peer.id != host.id && state.is_responsive(peer.id)) {
        let shared = state.links_to(host.id, peer.id);
        for view in
            views.iter_mut().filter(|view| shared.len() > 1 && shared.iter().any(|it| it.name == view.name))
        {
            let [tcp, udp] = [false, true].map(|is_udp| {
                faults.iter().any(|it| it.peer == peer.id && it.link == view.name && it.is_udp == is_udp)
            });
            view.tcp_unreachable.extend(tcp.then(|| peer.name.clone()));
            view.udp_unreachable.extend(udp.then(|| peer.name.clone()));
            view.reachable.extend((!tcp && !udp).then(|| peer.name.clone()));
        }
    }
    views
}
