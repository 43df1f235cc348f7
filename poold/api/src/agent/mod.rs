//! Host-to-host queries: consoles, live migration progress and images.
//!
//! - [`service`]: the server side, backed by this host's supervisor and image store.
//! - [`Agents`]: the client side; queries for this host are served locally, without a connection.
//!
//! There are deliberately no commands here: hosts coordinate their actions only through the pool state.

mod console;
pub(crate) mod ports;
mod replicas;
mod service;

pub use super::local_facts::{Facts, LocalFacts};
pub use service::{AgentApi, image_status, spread_status};

use futures::{Stream, StreamExt as _};
use poold_core::consensus::{ClientError, HostClients};
use poold_host::supervisor::Supervisor;
use proto::{
    HostId, VmId,
    v1::{
        AgentConsole, AgentConsoleType, AgentCopy, AgentCopyRequest, AgentDiskRequest, AgentExecCall,
        AgentFacts, AgentFactsRequest, AgentFigures, AgentFiguresRequest, AgentGuestChange, AgentHistory,
        AgentHistoryRequest, AgentKeptConsole, AgentOpenPortRequest, AgentReachRequest, AgentReached,
        AgentReport, AgentReportRequest, AgentScreen, AgentScreenInput, AgentVmRequest, ChangeGuestRequest,
        ContainerOutput, HostReport, MachineStats, MigrationRecord, ScreenInputResponse, ScreenOutput,
        agent_service_client::AgentServiceClient,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    time::Duration,
};
use tonic::{Status, transport::Channel};

/// Timeout for a query that another host answers from memory.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for collecting host-local facts. It is short because an operator is waiting; missing answers are shown as
/// unknown.
const FACTS_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for a host to examine part of a replica; its block maps may have to be read from a busy disk.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a change made by a guest agent, which may have to restart first.
const GUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for a call to a container's agent, a little longer than that of its own host.
const EXEC_TIMEOUT: Duration = Duration::from_secs(12);

/// A stream of live console output.
pub type ConsoleStream = Pin<Box<dyn Stream<Item = Result<AgentConsole, Status>> + Send>>;

/// The output of one connection to a VM's screen.
pub type ScreenStream = Pin<Box<dyn Stream<Item = Result<ScreenOutput, Status>> + Send>>;

/// Client for the `AgentService` of every host in the pool.
#[derive(Clone)]
pub struct Agents {
    me: HostId,
    clients: HostClients,
    supervisor: Supervisor,
    facts: LocalFacts,
}

impl Agents {
    /// Creates the client through which the daemon on host `me` calls the agent service of any host.
    pub fn new(me: HostId, clients: HostClients, supervisor: Supervisor, facts: LocalFacts) -> Self {
        Self { me, clients, supervisor, facts }
    }

    /// Returns all console output buffered by the VM's process on `host`.
    ///
    /// # Errors
    /// The VM has no process on that host, or the host does not answer.
    pub async fn console_log(&self, host: HostId, vm: VmId) -> Result<AgentConsole, Status> {
        if host == self.me {
            return console::log(&self.supervisor, vm).await;
        }
        let mut client = self.client(host)?;
        answer(host, client.console_log(AgentVmRequest { vm_id: vm.0 })).await
    }

    /// Returns the console output saved from the VM's last exited process on `host`; empty if there is none.
    ///
    /// # Errors
    /// The host does not answer, or can't read the saved output.
    pub async fn console_kept(&self, host: HostId, vm: VmId) -> Result<AgentKeptConsole, Status> {
        if host == self.me {
            return console::kept(&self.supervisor, vm).await;
        }
        let mut client = self.client(host)?;
        answer(host, client.console_kept(AgentVmRequest { vm_id: vm.0 })).await
    }

    /// Returns the output saved from the VM's last exited process, or `None` if no host that is up has any.
    pub async fn newest_kept_console(
        &self,
        state: &pool_state::PoolState,
        vm: VmId,
    ) -> Option<AgentKeptConsole> {
        let hosts = state.members().filter(|host| host.is_up()).map(|host| host.id);
        let asked = futures::future::join_all(hosts.map(|host| self.console_kept(host, vm))).await;
        let found =
            asked.into_iter().flatten().filter(|kept| !kept.data.is_empty() || kept.container.is_some());
        found.max_by_key(|kept| kept.epoch)
    }

    /// Passes a call to the agent of a container on `host`.
    ///
    /// # Errors
    /// The container does not run on that host, its agent refuses, or the host does not answer.
    pub async fn exec(&self, host: HostId, request: AgentExecCall) -> Result<ContainerOutput, Status> {
        if host == self.me {
            return console::exec(&self.supervisor, request).await;
        }
        answer_within(EXEC_TIMEOUT, host, self.client(host)?.exec(request)).await
    }

    /// Streams live console output of the VM's process on `host` until the process exits.
    ///
    /// # Errors
    /// The VM has no process on that host, or the host does not answer.
    pub async fn console_follow(&self, host: HostId, vm: VmId) -> Result<ConsoleStream, Status> {
        if host == self.me {
            return console::follow(&self.supervisor, vm).await;
        }
        let mut client = self.clients.transfer(host).map_err(unavailable)?;
        let stream = answer(host, client.console_follow(AgentVmRequest { vm_id: vm.0 })).await?;
        Ok(stream.boxed())
    }

    /// Sends input to the console of the VM's process on `host`. Returns the offset of the first byte not yet accepted.
    ///
    /// # Errors
    /// The VM has no process on that host, the process accepts no input now, or the host does not answer.
    pub async fn console_type(&self, host: HostId, request: AgentConsoleType) -> Result<u64, Status> {
        if host == self.me {
            return console::type_in(&self.supervisor, request).await;
        }
        let mut client = self.client(host)?;
        Ok(answer(host, client.console_type(request)).await?.next_offset)
    }

    /// Connects a viewer to the screen of the VM's process on `host`.
    ///
    /// # Errors
    /// The VM does not run on that host now, its screen has too many connections, or the host does not answer.
    pub async fn screen(&self, host: HostId, open: AgentScreen) -> Result<ScreenStream, Status> {
        if host == self.me {
            return console::screen(&self.supervisor, open).await;
        }
        let mut client = self.clients.transfer(host).map_err(unavailable)?;
        Ok(answer(host, client.screen(open)).await?.boxed())
    }

    /// Sends a viewer's input to the screen of the VM's process on `host`.
    ///
    /// # Errors
    /// The session is not open on that host, or the host does not answer.
    pub async fn screen_input(
        &self,
        host: HostId,
        input: AgentScreenInput,
    ) -> Result<ScreenInputResponse, Status> {
        if host == self.me {
            return console::screen_input(&self.supervisor, input).await;
        }
        answer(host, self.client(host)?.screen_input(input)).await
    }

    /// Returns the cumulative statistics of the VM's process on `host`.
    ///
    /// # Errors
    /// The VM has no process on that host, or the host does not answer.
    pub async fn vm_stats(&self, host: HostId, vm: VmId) -> Result<MachineStats, Status> {
        if host == self.me {
            return console::stats(&self.supervisor, vm).await;
        }
        let mut client = self.client(host)?;
        answer(host, client.vm_stats(AgentVmRequest { vm_id: vm.0 })).await
    }

    /// Asks the guest agent of a VM on `host` to apply a change.
    ///
    /// # Errors
    /// The VM has no process on that host, the guest agent fails, or the host does not answer.
    pub async fn change_guest(
        &self,
        host: HostId,
        vm: VmId,
        change: ChangeGuestRequest,
    ) -> Result<(), Status> {
        if host == self.me {
            return console::change_guest(&self.supervisor, vm, change).await;
        }
        let request = AgentGuestChange { vm_id: vm.0, change: Some(change) };
        answer_within(GUEST_TIMEOUT, host, self.client(host)?.change_guest(request)).await.map(drop)
    }

    /// Returns the current record of the VM's outgoing migration from `host`.
    ///
    /// # Errors
    /// The VM has no process or no outgoing migration on that host, or the host does not answer.
    pub async fn migration_progress(&self, host: HostId, vm: VmId) -> Result<MigrationRecord, Status> {
        if host == self.me {
            return service::migration_progress(&self.supervisor, vm);
        }
        let mut client = self.client(host)?;
        let progress = answer(host, client.migration_progress(AgentVmRequest { vm_id: vm.0 })).await?;
        prost::Message::decode(progress.record.as_slice())
            .map_err(|error| Status::internal(format!("{host} sent no migration record: {error}")))
    }

    /// Fetches the support report of another host.
    ///
    /// # Errors
    /// The host does not answer.
    pub async fn report(&self, host: HostId) -> Result<HostReport, Status> {
        let mut client = self.client(host)?;
        let AgentReport { report } = answer(host, client.report(AgentReportRequest {})).await?;
        prost::Message::decode(report.as_slice())
            .map_err(|error| Status::internal(format!("{host} sent no report: {error}")))
    }

    /// Asks a host to prepare a directory for a block store.
    ///
    /// # Errors
    /// The directory is unsuitable for a block store, or the host does not answer.
    pub async fn prepare_disk(&self, host: HostId, request: AgentDiskRequest) -> Result<(), Status> {
        if host == self.me {
            return answer(host, async { self.facts.prepare_disk(request).await.map(tonic::Response::new) })
                .await;
        }
        let mut client = self.client(host)?;
        answer(host, client.prepare_disk(request)).await.map(drop)
    }

    /// Describes the replica of a volume in one block store of a host.
    ///
    /// # Errors
    /// The store can't be read, or the host does not answer.
    pub async fn describe_copy(&self, host: HostId, request: AgentCopyRequest) -> Result<AgentCopy, Status> {
        if host == self.me {
            return self.facts.describe_copy(request).await;
        }
        let mut client = self.client(host)?;
        match tokio::time::timeout(COPY_TIMEOUT, client.describe_copy(request)).await {
            Ok(answer) => answer.map(tonic::Response::into_inner),
            Err(_) => Err(Status::unavailable(format!("{host} did not answer within {COPY_TIMEOUT:?}"))),
        }
    }

    /// Asks a host to probe ports and report the unreachable ones. Returns `None` if the host does not answer.
    pub async fn reach(&self, host: HostId, ports: AgentReachRequest) -> Option<AgentReached> {
        if host == self.me {
            return Some(ports::try_ports(&ports).await);
        }
        answer(host, self.client(host).ok()?.reach(ports)).await.ok()
    }

    /// Asks a host to answer probes briefly on one of its migration ports, and returns that address. Returns `None` if
    /// the host fails.
    pub async fn open_port(&self, host: HostId) -> Option<String> {
        if host == self.me {
            return self.facts.open_port().await.ok().map(|address| address.to_string());
        }
        let opened = answer(host, self.client(host).ok()?.open_port(AgentOpenPortRequest {})).await;
        opened.ok().map(|opened| opened.address)
    }

    /// Collects the host-local facts about volumes from several hosts, omitting hosts that don't answer in time.
    pub async fn facts_of(&self, hosts: impl IntoIterator<Item = HostId>) -> Facts {
        let hosts: BTreeSet<HostId> = hosts.into_iter().collect();
        let asked = hosts.into_iter().map(|host| async move { Some((host, self.facts(host).await?)) });
        let mut facts = Facts(futures::future::join_all(asked).await.into_iter().flatten().collect());
        facts.0.values_mut().for_each(|host| host.replicas.sort_unstable_by_key(|it| it.volume_id));
        facts
    }

    async fn facts(&self, host: HostId) -> Option<AgentFacts> {
        if host == self.me {
            return Some(self.facts.now());
        }
        let mut client = self.client(host).ok()?;
        let answer = tokio::time::timeout(FACTS_TIMEOUT, client.facts(AgentFactsRequest {})).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    /// Collects the current load metrics of hosts and their VMs, omitting hosts that don't answer in time.
    pub async fn metrics_of(
        &self,
        hosts: impl IntoIterator<Item = HostId>,
    ) -> BTreeMap<HostId, AgentFigures> {
        let asked = hosts.into_iter().map(|host| async move { Some((host, self.figures(host).await?)) });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Collects each host's recorded time series for a VM or for the host itself, omitting hosts that don't answer in
    /// time.
    pub async fn history_of(
        &self,
        hosts: impl IntoIterator<Item = HostId>,
        request: AgentHistoryRequest,
    ) -> BTreeMap<HostId, AgentHistory> {
        let asked = hosts.into_iter().map(|host| async move {
            let answer = tokio::time::timeout(FACTS_TIMEOUT, self.history(host, request)).await;
            Some((host, answer.ok()?.ok()?))
        });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    async fn history(&self, host: HostId, request: AgentHistoryRequest) -> Result<AgentHistory, Status> {
        if host == self.me {
            return self.facts.history(request).await;
        }
        self.client(host)?.history(request).await.map(tonic::Response::into_inner)
    }

    async fn figures(&self, host: HostId) -> Option<AgentFigures> {
        if host == self.me {
            return Some(self.facts.metrics());
        }
        let mut client = self.client(host).ok()?;
        let answer = tokio::time::timeout(FACTS_TIMEOUT, client.figures(AgentFiguresRequest {})).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    fn client(&self, host: HostId) -> Result<AgentServiceClient<Channel>, Status> {
        self.clients.agent(host).map_err(unavailable)
    }
}

fn unavailable(error: ClientError) -> Status {
    Status::unavailable(error.to_string())
}

async fn answer<T>(
    host: HostId,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    answer_within(ANSWER_TIMEOUT, host, call).await
}

async fn answer_within<T>(
    limit: Duration,
    host: HostId,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(response) => response.map(tonic::Response::into_inner),
        Err(_) => Err(Status::unavailable(format!("{host} did not answer within {limit:?}"))),
    }
}
