//! The gRPC service `RecoveryService`: recovers a volume from a replica that the operator chooses, and manages
//! lost-found data.

use crate::agent::Agents;
use crate::volume::replicas::{self, ReplicaReport};
use crate::{rpc::pagination, views};
use pool_state::{
    Command, Outcome, PoolState, Rejection,
    command::{RecoverVolume, RestoreVolume, UnclaimedCommand, VolumeCommand},
    rejection::CopyRejection,
    state::UnclaimedCopy,
};
use poold_core::auth::require_user;
use poold_core::context::NodeContext;
use poold_core::status::detailed;
use proto::{
    ByteCount, StoreId, VolumeId,
    v1::{
        AgentCopy, DeleteLostFoundRequest, ListLostFoundRequest, ListLostFoundResponse, LostFound,
        RecoverVolumeRequest, RestoreLostFoundRequest, Volume, VolumeRecovery, VolumeRef,
        recovery_service_server::RecoveryService,
    },
};
use tonic::{Code, Request, Response, Status};

/// Granularity to which a restored volume's size is rounded up if only the end of its data is known; disks have whole
/// MiB sizes.
const SIZE_STEP: u64 = 1 << 20;

/// Implements `RecoveryService`: manual recovery of a volume from a chosen replica, and the lost-found.
pub struct RecoveryApi {
    context: NodeContext,
    agents: Agents,
}

impl RecoveryApi {
    pub fn new(context: NodeContext, agents: Agents) -> Self {
        Self { context, agents }
    }
}

/// Returns the report on the volume's replica in `store`. Fails if the store's host didn't answer or the store has no
/// data of the volume.
fn usable<'a>(found: &'a [ReplicaReport], store: StoreId, host: &str) -> Result<&'a AgentCopy, Status> {
    let copy = found.iter().find(|found| found.store == store).and_then(|found| found.copy.as_ref());
    let copy = copy.ok_or_else(|| views::found::<()>(Err(away(host))).unwrap_err())?;
    if copy.state != "none" {
        return Ok(copy);
    }
    let problem = "the block store of this host has no data of the volume";
    let remedy = "choose another replica, or restore the volume from a backup";
    Err(detailed(Code::FailedPrecondition, "COPY_NOT_USABLE", &format!("host {host}"), remedy, problem))
}

/// Returns the stores that hold data of the volume.
fn with_data(found: &[ReplicaReport]) -> Vec<StoreId> {
    found.iter().filter(|found| found.has_data()).map(|found| found.store).collect()
}

fn away(host: &str) -> Rejection {
    CopyRejection::StoreAway { host: host.to_owned() }.into()
}

/// Fails if a store that is up did not report its replica. Recovering a volume requires the highest epoch that any
/// replica has accepted.
fn check_all_answered(state: &PoolState, found: &[ReplicaReport]) -> Result<(), Status> {
    let is_silent = |found: &&ReplicaReport| {
        found.copy.is_none() && state.store(found.store).is_some_and(|store| store.is_up())
    };
    match found.iter().find(is_silent) {
        Some(silent) => views::found(Err(away(&state.store_name(silent.store)))),
        None => Ok(()),
    }
}

/// Resolves the names of hosts whose data the operator gives up, returning their stores among `stores`.
fn given_up(state: &PoolState, hosts: &[String], stores: &[StoreId]) -> Result<Vec<StoreId>, Status> {
    let mut given_up = Vec::new();
    for host in hosts {
        // A named host that has no store in `stores` adds nothing to the list.
        given_up.extend(views::found(state.resolve_store_among(host, stores))?);
    }
    Ok(given_up)
}

fn changed(state: &PoolState, outcome: Outcome) -> Result<Response<Volume>, Status> {
    let Outcome::Volume(volume) = outcome else { return Err(views::unexpected(outcome)) };
    Ok(Response::new(views::volume(state, views::found(state.volume(volume))?)))
}

fn lost_found(state: &PoolState, volume: VolumeId, copy: &UnclaimedCopy) -> LostFound {
    let word = match (copy.leaves, copy.announced_ms) {
        (true, _) => "deleting",
        (false, Some(_)) => "ending",
        (false, None) => "kept",
    };
    LostFound {
        id: volume.0,
        host: state.store_name(copy.store),
        name: copy.name.clone(),
        used_bytes: copy.used.0,
        since_ms: copy.since_ms,
        ends_ms: state.unclaimed_keep_ms().map_or(0, |keep_ms| copy.since_ms.saturating_add(keep_ms)),
        state: word.to_owned(),
    }
}

/// Resolves a host name to the store that holds lost-found data of the volume.
fn store_of(state: &PoolState, volume: VolumeId, host: &str) -> Result<StoreId, Status> {
    let copies = state.unclaimed.get(&volume).map(|data| data.copies.as_slice()).unwrap_or_default();
    let stores: Vec<StoreId> = copies.iter().map(|copy| copy.store).collect();
    let none = || CopyRejection::NotUnclaimed { volume: volume.to_string(), host: host.to_owned() };
    let found = views::found(state.resolve_store_among(host, &stores))?;
    views::found(found.ok_or_else(|| Rejection::from(none())))
}

#[tonic::async_trait]
impl RecoveryService for RecoveryApi {
    async fn plan(&self, request: Request<VolumeRef>) -> Result<Response<VolumeRecovery>, Status> {
        require_user(&request)?;
        let state = self.context.read().await?;
        let volume = views::found(state.resolve_volume(&request.get_ref().r#ref))?;
        let stores = state.stores_holding_volume(volume);
        let found = replicas::find(&self.agents, &state, volume.id, &stores).await;
        let away = state.replicas_that_may_return(volume).into_iter();
        Ok(Response::new(VolumeRecovery {
            volume: volume.name.clone(),
            problem: state.manual_recovery_reason(volume).unwrap_or_default(),
            copies: replicas::compared(&self.agents, &state, volume.id, &found).await,
            away: away.map(|store| state.store_name(store)).collect(),
        }))
    }

    async fn recover(&self, request: Request<RecoverVolumeRequest>) -> Result<Response<Volume>, Status> {
        let principal = require_user(&request)?;
        let RecoverVolumeRequest { meta, volume, host, give_up } = request.into_inner();
        let state = self.context.read().await?;
        // Answer a retried request with its recorded outcome instead of re-evaluating it: the hosts' replica reports
        // may have changed since.
        if let Some(outcome) = views::answered(&state, meta.as_ref()) {
            return changed(&state, outcome);
        }
        let volume = views::found(state.resolve_volume(&volume))?;
        if state.manual_recovery_reason(volume).is_none() {
            let volume = volume.name.clone();
            return views::found(Err(Rejection::from(CopyRejection::NotLost { volume })));
        }
        let stores = state.stores_holding_volume(volume);
        let none = || CopyRejection::NoReplica { volume: volume.name.clone(), host: host.clone() };
        let named = views::found(state.resolve_store_among(&host, &stores))?;
        let named = views::found(named.ok_or_else(|| Rejection::from(none())))?;
        let given_up = given_up(&state, &give_up, &stores)?;
        let found = replicas::find(&self.agents, &state, volume.id, &stores).await;
        // `host` may mean any of the host's stores. Prefer one that has data, because the first disk's store may be
        // empty.
        let store = views::found(state.resolve_store_among(&host, &with_data(&found)))?.unwrap_or(named);
        let copy = usable(&found, store, &state.store_name(store))?;
        check_all_answered(&state, &found)?;
        let copy = replicas::chosen(volume.id, store, copy, &found);
        let choice = RecoverVolume { copy, isr_version: volume.isr_version, given_up };
        let command = Command::Volume(VolumeCommand::RecoverVolume(choice));
        let (outcome, state) = self.context.change(&principal, meta, command).await?;
        changed(&state, outcome)
    }

    async fn list(
        &self,
        request: Request<ListLostFoundRequest>,
    ) -> Result<Response<ListLostFoundResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let items = state.unclaimed_copies().map(|(volume, copy)| lost_found(&state, volume, copy)).collect();
        pagination::answer(
            request.get_ref(),
            ListLostFoundResponse { revision: state.revision, items, ..Default::default() },
        )
    }

    async fn restore(&self, request: Request<RestoreLostFoundRequest>) -> Result<Response<Volume>, Status> {
        let principal = require_user(&request)?;
        let RestoreLostFoundRequest { meta, id, host, name, size_bytes, replicas, give_up } =
            request.into_inner();
        let state = self.context.read().await?;
        if let Some(outcome) = views::answered(&state, meta.as_ref()) {
            return changed(&state, outcome);
        }
        let volume = VolumeId(id);
        let store = store_of(&state, volume, &host)?;
        let copies = state.unclaimed.get(&volume).map(|data| data.copies.as_slice()).unwrap_or_default();
        let stores: Vec<StoreId> = copies.iter().map(|copy| copy.store).collect();
        let found = replicas::find(&self.agents, &state, volume, &stores).await;
        let copy = usable(&found, store, &state.store_name(store))?;
        check_all_answered(&state, &found)?;
        let known = [size_bytes, copy.size_bytes].into_iter().find(|size| *size > 0);
        let size = known.unwrap_or_else(|| copy.end_bytes.next_multiple_of(SIZE_STEP).max(SIZE_STEP));
        if size < copy.end_bytes {
            let end = ByteCount(copy.end_bytes);
            let message = format!("its data ends at {end}, beyond the size {}", ByteCount(size));
            let remedy = format!("choose a size of at least {end}");
            return Err(detailed(
                Code::InvalidArgument,
                "OUT_OF_RANGE",
                &volume.to_string(),
                &remedy,
                &message,
            ));
        }
        let copy = replicas::chosen(volume, store, copy, &found);
        let (size, replicas) = (ByteCount(size), (replicas > 0).then_some(replicas));
        let given_up = given_up(&state, &give_up, &stores)?;
        let restore = UnclaimedCommand::RestoreVolume(RestoreVolume { copy, name, size, replicas, given_up });
        let (outcome, state) = self.context.change(&principal, meta, restore.into()).await?;
        changed(&state, outcome)
    }

    async fn delete(&self, request: Request<DeleteLostFoundRequest>) -> Result<Response<LostFound>, Status> {
        let principal = require_user(&request)?;
        let DeleteLostFoundRequest { meta, id, host } = request.into_inner();
        let volume = VolumeId(id);
        let before = self.context.read().await?;
        let found = match store_of(&before, volume, &host) {
            Ok(store) => store,
            // If the data is gone and this request ID was already answered, this is a retry of a successful deletion,
            // so report success.
            Err(_) if views::answered(&before, meta.as_ref()).is_some() => {
                return Ok(Response::new(LostFound { id, host, ..LostFound::default() }));
            }
            Err(refusal) => return Err(refusal),
        };
        let command = UnclaimedCommand::DeleteUnclaimed { volume, store: found };
        let (_, state) = self.context.change(&principal, meta, command.into()).await?;
        let copy = state.unclaimed.get(&volume).and_then(|data| data.copy(found));
        let view = copy.map(|copy| lost_found(&state, volume, copy));
        Ok(Response::new(view.unwrap_or_else(|| LostFound { id, host, ..LostFound::default() })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_has_nothing_or_does_not_answer_is_not_the_one_that_is_meant() {
        let found = |store: u64, state: Option<&str>| {
            let copy = state.map(|state| AgentCopy { state: state.to_owned(), ..AgentCopy::default() });
            ReplicaReport { store: StoreId(store), copy }
        };
        let found = [found(1, Some("none")), found(45, Some("whole")), found(2, None)];
        assert_eq!(with_data(&found), [StoreId(45)]);
    }
}
