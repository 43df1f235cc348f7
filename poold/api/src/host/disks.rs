//! The gRPC service `DiskService`: adds, removes and replaces the disks that hold the hosts' block stores.

use crate::{agent::Agents, rpc::pagination, views};
use pool_state::{
    Command, Outcome, PoolState,
    command::DiskCommand,
    state::{Copies, Store},
};
use poold_core::auth::{Principal, require_user};
use poold_core::context::NodeContext;
use poold_core::status::detailed;
use proto::{
    HostId, StoreId,
    v1::{
        AddDiskRequest, AgentDiskRequest, Disk, DiskChangeRequest, DiskRef, ListDisksRequest,
        ListDisksResponse, RemoveDiskRequest, RequestMeta, Task, disk_service_server::DiskService,
    },
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tonic::{Code, Request, Response, Status};

/// How long a response waits for a new disk to come into service. Creating a store takes under a second, and a failed
/// attempt is retried anyway.
const SERVES_TIMEOUT: Duration = Duration::from_secs(5);

/// gRPC service `DiskService`.
pub struct DiskApi {
    context: NodeContext,
    agents: Agents,
}

impl DiskApi {
    pub fn new(context: NodeContext, agents: Agents) -> Self {
        Self { context, agents }
    }

    /// Returns the disk once it is in service, its host has reported a problem, or the timeout has passed.
    async fn settled(&self, id: StoreId) -> Result<Disk, Status> {
        let mut states = self.context.consensus.watch();
        let is_settled = |state: &Arc<PoolState>| {
            let disk = state.store(id);
            disk.is_none_or(|disk| disk.incarnation().is_some() || disk.problem().is_some())
        };
        // Ignore a timeout, and describe the disk in whatever state it has reached.
        let _ = tokio::time::timeout(SERVES_TIMEOUT, states.wait_for(is_settled)).await;
        self.describe(&self.context.consensus.local(), id).await
    }

    /// Builds the API message for a disk, including the details that only its host knows.
    async fn describe(&self, state: &PoolState, id: StoreId) -> Result<Disk, Status> {
        let mut disk = found(state, id)?;
        self.mark_volatile(state, std::slice::from_mut(&mut disk)).await;
        Ok(disk)
    }

    /// Asks the disks' hosts which of them are RAM-backed, and marks those as volatile.
    async fn mark_volatile(&self, state: &PoolState, disks: &mut [Disk]) {
        let stores = disks.iter().filter_map(|disk| state.store(StoreId(disk.id)));
        let hosts: BTreeSet<HostId> = stores.filter(Store::is_up).map(|store| store.host.id).collect();
        let figures = self.agents.metrics_of(hosts).await;
        for disk in disks {
            disk.volatile = figures.values().any(|host| host.volatile_disks.contains(&disk.name));
        }
    }

    async fn change(
        &self,
        principal: &Principal,
        meta: Option<RequestMeta>,
        command: DiskCommand,
    ) -> Result<(Outcome, Arc<PoolState>), Status> {
        self.context.change(principal, meta, Command::Disk(command)).await
    }
}

fn view(state: &PoolState, store: Store<'_>, replicas: usize) -> Disk {
    let space = store.space();
    Disk {
        id: store.id().0,
        name: store.name(),
        host: store.host.name.clone(),
        path: store.disk.map(|disk| disk.path.clone()).unwrap_or_default(),
        state: store.state_word().to_owned(),
        problem: store.problem().map(|problem| problem.text.clone()).unwrap_or_default(),
        used_bytes: space.map_or(0, |space| space.used.0),
        capacity_bytes: space.map_or(0, |space| space.capacity.0),
        replicas: u32::try_from(replicas).unwrap_or(u32::MAX),
        revision: state.revision,
        created_ms: store.created_ms(),
        volatile: false,
    }
}

fn found(state: &PoolState, id: StoreId) -> Result<Disk, Status> {
    let store = state.store(id).ok_or_else(|| Status::not_found(format!("{id} was removed")))?;
    Ok(view(state, store, state.replicas_on(id)))
}

fn disk_of(outcome: Outcome) -> Result<StoreId, Status> {
    match outcome {
        Outcome::Disk(id) => Ok(id),
        other => Err(views::unexpected(other)),
    }
}

/// Converts the error from asking a host to prepare a disk. A connection error is replaced by one that names the host
/// and a remedy.
fn refusal(host: &str, status: Status) -> Status {
    if status.code() != Code::Unavailable {
        return status;
    }
    let cause = format!("host {host} can't be reached: {}", status.message());
    let remedy = format!("start poold on host {host}, and run the command again");
    detailed(Code::FailedPrecondition, "HOST_AWAY", &format!("host {host}"), &remedy, &cause)
}

#[tonic::async_trait]
impl DiskService for DiskApi {
    async fn list(&self, request: Request<ListDisksRequest>) -> Result<Response<ListDisksResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let host = &request.get_ref().host;
        let host = if host.is_empty() { None } else { Some(views::found(state.resolve_host(host))?.id) };
        let counts = state.replica_counts();
        let mut stores: Vec<_> =
            state.stores().filter(|store| host.is_none_or(|host| store.host.id == host)).collect();
        // Sort the disks by host, since a disk's name starts with its host's name.
        stores.sort_by_key(|store| (store.host.id, store.id()));
        let disks = stores.into_iter().map(|store| {
            let replicas = counts.get(&store.id()).copied().unwrap_or(0);
            view(&state, store, replicas)
        });
        let mut disks: Vec<Disk> = disks.collect();
        self.mark_volatile(&state, &mut disks).await;
        pagination::answer(
            request.get_ref(),
            ListDisksResponse { revision: state.revision, disks, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<DiskRef>) -> Result<Response<Disk>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let disk = views::found(state.resolve_disk(&request.get_ref().r#ref))?.id();
        Ok(Response::new(self.describe(&state, disk).await?))
    }

    async fn add(&self, request: Request<AddDiskRequest>) -> Result<Response<Disk>, Status> {
        let principal = require_user(&request)?;
        let AddDiskRequest { meta, host, path, allow_volatile } = request.into_inner();
        let state = self.context.read().await?;
        if let Some(outcome) = views::answered(&state, meta.as_ref()) {
            return Ok(Response::new(self.settled(disk_of(outcome)?).await?));
        }
        let host = views::found(state.resolve_host(&host))?.id;
        let command = DiskCommand::AddDisk { host, path: path.clone() };
        // Validate the command against the pool state first, so that the host creates no disk directory for a command
        // that would be rejected.
        views::found(state.check_level(&Command::Disk(command.clone())))?;
        views::found(state.check_disk_path(host, &path))?;
        let prepared =
            self.agents.prepare_disk(host, AgentDiskRequest { path, store_id: 0, allow_volatile }).await;
        prepared.map_err(|status| refusal(&state.host_name(host), status))?;
        let (outcome, _) = self.change(&principal, meta, command).await?;
        Ok(Response::new(self.settled(disk_of(outcome)?).await?))
    }

    async fn remove(&self, request: Request<RemoveDiskRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let RemoveDiskRequest { meta, disk, fewer_copies } = request.into_inner();
        let state = self.context.read().await?;
        let disk = match views::to_work_on(&state, meta.as_ref(), state.resolve_disk(&disk))? {
            Ok(store) => store.id(),
            Err(begun) => return Ok(Response::new(begun)),
        };
        let copies = if fewer_copies { Copies::MayBeFewer } else { Copies::AsMany };
        let (outcome, state) =
            self.change(&principal, meta, DiskCommand::RemoveDisk { disk, copies }).await?;
        Ok(Response::new(views::task_begun(&state, outcome)?))
    }

    async fn replace(&self, request: Request<DiskChangeRequest>) -> Result<Response<Disk>, Status> {
        require_user(&request)?;
        let state = self.context.read().await?;
        let store = views::found(state.resolve_disk(&request.get_ref().disk))?;
        let Some(disk) = store.disk else {
            return Err(detailed(
                Code::FailedPrecondition,
                "DISK_OF_DATA_FOLDER",
                &format!("disk {}", store.name()),
                "remove the host from the pool and let it join again: `poolctl host remove`, `poold join`",
                "the first disk of a host holds its data directory, and can't be replaced on its own",
            ));
        };
        let allow_volatile = request.get_ref().allow_volatile;
        let folder = AgentDiskRequest { path: disk.path.clone(), store_id: disk.id.0, allow_volatile };
        let prepared = self.agents.prepare_disk(disk.host, folder).await;
        prepared.map_err(|status| refusal(&store.host.name, status))?;
        // Wait until the disk's host has opened the replacement block store, which that host attempts every few
        // seconds.
        let (id, old) = (disk.id, disk.incarnation.clone());
        let mut states = self.context.consensus.watch();
        let is_replaced = |state: &Arc<PoolState>| {
            state.disks.get(&id).is_none_or(|disk| disk.problem.is_none() && disk.incarnation != old)
        };
        // Ignore a timeout: the response then shows the disk's current state, even if the new store is not open yet.
        let _ = tokio::time::timeout(2 * SERVES_TIMEOUT, states.wait_for(is_replaced)).await;
        let state = self.context.consensus.local();
        Ok(Response::new(self.describe(&state, id).await?))
    }

    async fn r#use(&self, request: Request<DiskChangeRequest>) -> Result<Response<Disk>, Status> {
        let principal = require_user(&request)?;
        let DiskChangeRequest { meta, disk, .. } = request.into_inner();
        let state = self.context.read().await?;
        let disk = views::found(state.resolve_disk(&disk))?.id();
        let (outcome, state) = self.change(&principal, meta, DiskCommand::UseDisk { disk }).await?;
        Ok(Response::new(self.describe(&state, disk_of(outcome)?).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_does_not_answer_is_named() {
        let away = refusal("h2", Status::unavailable("tcp connect error"));
        assert_eq!(
            (away.code(), poold_core::status::reason(&away).as_str()),
            (Code::FailedPrecondition, "HOST_AWAY")
        );
        assert_eq!(away.message(), "host h2 can't be reached: tcp connect error");
        assert_eq!(refusal("h2", Status::not_found("no such folder")).code(), Code::NotFound);
    }
}
