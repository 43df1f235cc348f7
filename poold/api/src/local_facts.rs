//! Host-local facts about volumes: this host's replicas, the volumes that its processes have open, and copy operations
//! in progress.

use poold_core::clock::milliseconds;
use poold_core::context::NodeContext;
use poold_core::reach;
use poold_core::status::detailed;
use poold_host::evacuation::Evacuation;
use poold_host::replica::{self, Stores};
use poold_host::supervisor::Supervisor;
use poold_host::time_series::{Meter, Point};
use proto::{
    HostId, StoreId, Subject, VmId, VolumeId,
    v1::{
        AgentDiskRequest, AgentFacts, AgentFigures, AgentGuest, AgentHistory, AgentHistoryRequest,
        AgentPoint, AgentReplica, AgentVmFigures, VolumeStatus,
    },
};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use storage::ReplicaServer;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tonic::{Code, Status};

/// How long a port opened for a reachability probe keeps answering; the prober times out sooner.
const OPEN_TIME: Duration = Duration::from_secs(5);

/// Maximum number of progress messages of a host evacuation that are queued for a slow client. Each VM produces one or
/// two.
const QUEUED_STEPS: usize = 1_024;

/// Provides information that is local to this host and not in the pool state: its stores, processes and metrics.
#[derive(Clone)]
pub struct LocalFacts {
    context: NodeContext,
    stores: Stores,
    supervisor: Supervisor,
    pub(crate) meter: Meter,
}

/// Facts reported by each host. Hosts that did not answer are absent.
/// The replicas of each host are sorted by volume.
#[derive(Debug, Default)]
pub struct Facts(pub BTreeMap<HostId, AgentFacts>);

impl LocalFacts {
    pub fn new(context: NodeContext, stores: Stores, supervisor: Supervisor, meter: Meter) -> Self {
        Self { context, stores, supervisor, meter }
    }

    /// Returns the time series recorded on this host for a VM or for the host itself.
    ///
    /// # Errors
    /// The recorded metrics can't be read.
    pub async fn history(&self, request: AgentHistoryRequest) -> Result<AgentHistory, Status> {
        let AgentHistoryRequest { vm_id, since_ms, step_ms } = request;
        let vm = (vm_id != 0).then_some(VmId(vm_id));
        let points = self.meter.history(vm, since_ms, step_ms).await;
        let points = points.map_err(|error| Status::internal(format!("metrics can't be read: {error}")))?;
        let point = |point: Point| AgentPoint {
            time_ms: point.time_ms,
            mean: Some(point.aggregate.mean()),
            peak: Some(point.aggregate.peak()),
            covered_ms: point.aggregate.ms,
            last_ms: point.last_ms,
        };
        Ok(AgentHistory { points: points.into_iter().map(point).collect() })
    }

    /// Returns the latest load metrics of this host and its VMs.
    #[must_use]
    pub fn metrics(&self) -> AgentFigures {
        let last = self.meter.last();
        let vms =
            last.vms.iter().map(|(vm, figures)| AgentVmFigures { vm_id: vm.0, figures: Some(*figures) });
        let state = self.context.consensus.local();
        let volatile = self.stores.volatile().into_iter().filter_map(|id| state.store(id));
        AgentFigures {
            time_ms: last.time_ms,
            host: (last.time_ms > 0).then_some(last.host),
            vms: vms.collect(),
            web_fingerprint: self.context.clients.web_fingerprint(),
            certificate_ends_ms: self.context.clients.certificate_ends_ms(),
            volatile_disks: volatile.map(|store| store.name()).collect(),
        }
    }

    /// Starts evacuating this host before it shuts down or reboots. Returns a channel of progress messages.
    #[must_use]
    pub fn evacuate(&self, move_within: Duration) -> mpsc::Receiver<String> {
        let (steps, received) = mpsc::channel(QUEUED_STEPS);
        tokio::spawn(Evacuation::new(self.context.clone(), self.supervisor.clone(), steps).run(move_within));
        received
    }

    /// Binds a free migration port and answers reachability probes on it for a few seconds.
    ///
    /// # Errors
    /// No migration port is free, or the address is not configured on this host.
    pub async fn open_port(&self) -> io::Result<SocketAddr> {
        let ip = self.context.migration_address.unwrap_or(self.context.address.ip());
        let ports = self.context.migration_ports.map_or(0..=0, |ports| ports.first..=ports.last);
        let mut bound = Err(ErrorKind::AddrInUse.into());
        for port in ports {
            bound = UdpSocket::bind((ip, port)).await;
            if !bound.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
                break;
            }
        }
        let socket = bound?;
        let address = socket.local_addr()?;
        tokio::spawn(reach::answer_for(socket, OPEN_TIME));
        Ok(address)
    }

    /// Returns the server of one of this host's block stores, if the store is being served.
    pub(super) fn store(&self, id: StoreId) -> Option<ReplicaServer> {
        self.stores.server(id)
    }

    /// Returns this host's current status for the API: open volumes, guest NICs and space usage. Disk usage covers only
    /// the first store; the pool state records the usage of the others.
    #[must_use]
    pub fn now(&self) -> AgentFacts {
        let (mut open, mut guests) = (Vec::new(), Vec::new());
        let mut has_fenced_guests = false;
        for process in self.supervisor.processes() {
            let Some(status) = process.status else { continue };
            has_fenced_guests |= process.key.subject.vm().is_some() && status.fenced_revision > Some(0);
            open.extend(status.volumes.into_iter().filter(|volume| is_open(&volume.state)));
            if let Subject::Vm(vm) = process.key.subject
                && !status.nics.is_empty()
            {
                guests.push(AgentGuest { vm_id: vm.0, nics: status.nics });
            }
        }
        let stores = self.stores.facts();
        let usage = stores.first().and_then(|(_, first)| first.usage);
        // A replica that is being moved between disks uses space on both, so sum over the stores.
        let mut replicas: BTreeMap<VolumeId, u64> = BTreeMap::new();
        for (volume, used_bytes) in stores.iter().flat_map(|(_, store)| &store.used_bytes) {
            *replicas.entry(*volume).or_default() += used_bytes;
        }
        let gap = self.context.consensus.last_gap();
        let off = if gap.is_since_start { self.meter.time_off() } else { Duration::ZERO };
        AgentFacts {
            gap_began_ms_ago: milliseconds(gap.began_ago + off),
            gap_ended_ms_ago: milliseconds(gap.ended_ago),
            store_used_bytes: usage.map_or(0, |usage| usage.used),
            store_capacity_bytes: usage.map_or(0, |usage| usage.capacity),
            damaged: stores.iter().map(|(_, store)| store.repairs.damaged).sum(),
            repaired: stores.iter().map(|(_, store)| store.repairs.repaired).sum(),
            refused: stores.iter().map(|(_, store)| store.refused).sum(),
            replicas: replicas
                .into_iter()
                .map(|(volume, used_bytes)| AgentReplica { volume_id: volume.0, used_bytes })
                .collect(),
            open,
            progress: self.context.progress.now(),
            guests,
            has_fenced_guests,
        }
    }

    /// Prepares a directory on this host for a block store.
    ///
    /// # Errors
    /// The directory is unsuitable for a block store, or the host can't read the pool's current state.
    pub async fn prepare_disk(&self, request: AgentDiskRequest) -> Result<(), Status> {
        // A host that has just joined has an empty state, and would label the disk without the pool's ID.
        self.context.consensus.read_linearizable().await?;
        let (context, stores) = (self.context.clone(), self.stores.clone());
        let (path, store) = (PathBuf::from(request.path), request.store_id);
        let object = format!("disk {}", path.display());
        let store = (store != 0).then_some(StoreId(store));
        let media = if request.allow_volatile { replica::Media::Any } else { replica::Media::Persistent };
        let prepare = move || replica::prepare_disk(&context, &stores, &path, store, media);
        let prepared = tokio::task::spawn_blocking(prepare).await;
        let prepared = prepared.map_err(|error| Status::internal(error.to_string()))?;
        prepared.map_err(|error| {
            detailed(
                Code::FailedPrecondition,
                error.reason(),
                &object,
                &error.remedy_of_command(),
                &error.to_string(),
            )
        })
    }
}

fn is_open(state: &str) -> bool {
    matches!(state, "active" | "stalled")
}

impl Facts {
    /// Returns the space used by a volume's replica on a host, or `None` if the host did not answer.
    #[must_use]
    pub fn used_bytes(&self, host: HostId, volume: VolumeId) -> Option<u64> {
        let facts = self.0.get(&host)?;
        let of = facts.replicas.binary_search_by_key(&volume.0, |replica| replica.volume_id);
        // Report 0 for a replica that the host doesn't list: it was never written and uses no space.
        Some(of.map_or(0, |index| facts.replicas[index].used_bytes))
    }

    /// Returns the IP addresses that a VM's guest has reported for the NIC with this MAC address.
    #[must_use]
    pub fn guest_addresses(&self, host: HostId, vm: VmId, mac: &[u8]) -> &[String] {
        let guests = self.0.get(&host).into_iter().flat_map(|facts| &facts.guests);
        let mut nics = guests.filter(|guest| guest.vm_id == vm.0).flat_map(|guest| &guest.nics);
        // Take the last matching NIC. During a migration the VM may have two processes on the host, and the newer one
        // is listed last.
        nics.rfind(|nic| nic.mac == mac).map_or(&[], |nic| &nic.addresses)
    }

    /// Returns the status reported by the volume's owner process on `host`.
    #[must_use]
    pub fn open(&self, host: HostId, volume: VolumeId) -> Option<&VolumeStatus> {
        self.0.get(&host)?.open.iter().find(|open| open.volume_id == volume.0)
    }
}
