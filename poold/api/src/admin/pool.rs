//! The gRPC service `PoolService`: pool status and settings, high availability, load balancing, backup and CA rotation.

use super::arming;
use crate::{agent::Agents, certificates, views};
use pool_state::command::{Govern, NewCa, PoolChange, PoolCommand};
use pool_state::{Command, Outcome, PoolState, balance, capacity, quorum};
use pool_state::{
    scope::HIDDEN,
    state::{Desired, Host, Vm},
};
use poold_core::auth::{require_user, shows_certificate_of};
use poold_core::consensus::Consensus;
use poold_core::consensus::backup;
use poold_core::identity::{CaError, CertificateAuthority, end_of_pem, fingerprint_of_pem};
use poold_core::status::detailed;
use proto::limits::CHUNK_BYTES;
use proto::v1::{self, pool_service_server::PoolService};
use std::pin::Pin;
use std::sync::Arc;
use tokio_stream::Stream;
use tonic::{Code, Request, Response, Status};

/// gRPC service `PoolService`.
pub struct PoolApi {
    consensus: Consensus,
    agents: Option<Agents>,
}

impl PoolApi {
    #[must_use]
    pub fn new(consensus: Consensus, agents: Option<Agents>) -> Self {
        Self { consensus, agents }
    }

    fn pool(&self, state: &PoolState) -> v1::Pool {
        view(&self.consensus, state)
    }
}

impl PoolApi {
    async fn read(&self) -> Result<Arc<PoolState>, Status> {
        self.consensus.read_linearizable().await.map_err(Status::from)
    }

    async fn change(
        &self,
        principal: &poold_core::auth::Principal,
        meta: Option<&v1::RequestMeta>,
        command: Command,
    ) -> Result<(Outcome, Arc<PoolState>), Status> {
        crate::change(&self.consensus, principal, meta, command).await
    }
}

/// Builds the API message for the pool, as seen from this host.
pub fn view(consensus: &Consensus, state: &PoolState) -> v1::Pool {
    let name = |host| state.host_name(host);
    let [usable_bytes, usable_free_bytes] = state.usable_bytes();
    let (shutdown, pending) = shutdown_phase(state);
    v1::Pool {
        id: state.settings.pool_id.clone(),
        name: state.settings.name.clone(),
        leader: consensus.confirmed_leader().map(name).unwrap_or_default(),
        hosts: u32::try_from(state.members().count()).unwrap_or(u32::MAX),
        voters: consensus.voters().into_iter().map(name).collect(),
        revision: state.revision,
        ha_braked: state.settings.ha_braked,
        ca_fingerprint: fingerprint_of_pem(&state.settings.ca_cert_pem).unwrap_or_default(),
        ha_disarmed: state.settings.ha_disarmed,
        feature_level: state.settings.feature_level,
        feature_level_supported: state.level_supported().unwrap_or_default(),
        replicas_default: state.settings.replicas_default,
        cpu_overcommit: state.settings.cpu_overcommit,
        ca_rotating: state.settings.old_ca.is_some(),
        ca_pending: if state.settings.old_ca.is_some() { with_old_certificate(state) } else { Vec::new() },
        cpu_profile: state.settings.cpu_profile.to_string(),
        scrub_interval_ms: state.settings.scrub_interval_ms,
        scrub_bytes_per_s: state.settings.scrub_bytes_per_s,
        unclaimed_keep_ms: state.unclaimed_keep_ms().unwrap_or_default(),
        warnings: [
            Vec::from_iter(state.is_shut_down().then(|| SHUT_DOWN.to_owned())),
            certificates::warnings(state),
            quorum::warnings(state, &consensus.voters()),
            Vec::from_iter(pool_state::redundancy::warning(state)),
            pool_state::zones::warnings(state, &consensus.voters()),
        ]
        .concat(),
        replica_shortage: pool_state::redundancy::shortage(state).unwrap_or_default(),
        ca_ends_ms: end_of_pem(&state.settings.ca_cert_pem).unwrap_or_default(),
        nbd_listen: state.settings.nbd_policy.to_string(),
        balance_interval_ms: state.balancing.interval_ms,
        balance_threshold_percent: state.balancing.threshold_percent,
        disk_balance: pool_state::planner::disks::is_enabled(state),
        resync_bytes_per_s: state.settings.resync_bytes_per_s,
        recovery_time_ms: state.recovery_time_ms(),
        shutdown: shutdown.to_owned(),
        shutdown_vms: pending.iter().map(|vm| vm.name.clone()).filter(|name| name != HIDDEN).collect(),
        effective_recovery_time_ms: state.settings.timing.host_lost_ms,
        usable_bytes,
        usable_free_bytes,
    }
}

/// Returns warnings if automatic recovery is disabled or on hold, since an HA plan assumes that it is active.
fn recovery_warnings(state: &PoolState) -> Vec<String> {
    let causes = [
        (state.settings.ha_disarmed, "recovery is disabled, so no VM restarts until `poolctl ha arm`"),
        (state.settings.ha_braked, "recovery is on hold, so no VM restarts until `poolctl ha resume`"),
    ];
    causes.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

const SHUT_DOWN: &str = "the pool is shut down until the next power-on, or `poolctl pool start`";

/// Returns the phase of a shutdown, and the VMs that it waits for.
fn shutdown_phase(state: &PoolState) -> (&'static str, Vec<&Vm>) {
    let Some(shutdown) = &state.shutdown else { return ("", Vec::new()) };
    if shutdown.started_ms.is_some() {
        return ("starting", shutdown.vms.keys().filter_map(|id| state.vms.get(id)).collect());
    }
    let placed: Vec<&Vm> = state.vms.values().filter(|vm| vm.placement.is_some()).collect();
    let can_stop = |vm: &&Vm| {
        state.rehearse(PoolCommand::StopForShutdown { vm: vm.id }.into(), 0).is_ok()
            && vm.desired != Desired::Stopped
    };
    let is_managed = |vm: &&Vm| vm.placement.and_then(|host| state.hosts.get(&host)).is_some_and(Host::is_up);
    (if placed.iter().any(|vm| is_managed(vm) || can_stop(vm)) { "stopping" } else { "stopped" }, placed)
}

fn hosts_in(state: &PoolState, zone: &str) -> Result<Vec<proto::HostId>, Status> {
    let hosts: Vec<_> = state.members().filter(|host| host.zone() == zone).map(|host| host.id).collect();
    if hosts.is_empty() {
        let remedy = "`poolctl host list -o wide` shows the labels";
        return Err(detailed(
            Code::NotFound,
            "NOT_FOUND",
            &format!("zone {zone}"),
            remedy,
            "no host is in it",
        ));
    }
    Ok(hosts)
}

type BackupStream = Pin<Box<dyn Stream<Item = Result<v1::BackupChunk, Status>> + Send>>;

fn with_old_certificate(state: &PoolState) -> Vec<String> {
    state.hosts_with_old_certificate().into_iter().map(|host| host.name.clone()).collect()
}

#[tonic::async_trait]
impl PoolService for PoolApi {
    type BackupStream = BackupStream;

    async fn shutdown(&self, request: Request<v1::PoolPowerRequest>) -> Result<Response<v1::Pool>, Status> {
        let (_, state) = self
            .change(&require_user(&request)?, request.get_ref().meta.as_ref(), PoolCommand::ShutDown.into())
            .await?;
        Ok(Response::new(self.pool(&state)))
    }

    async fn start(&self, request: Request<v1::PoolPowerRequest>) -> Result<Response<v1::Pool>, Status> {
        let (_, state) = self
            .change(&require_user(&request)?, request.get_ref().meta.as_ref(), PoolCommand::StartUp.into())
            .await?;
        Ok(Response::new(self.pool(&state)))
    }

    async fn ha_arm(&self, request: Request<v1::HaArmRequest>) -> Result<Response<v1::Pool>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let command = match request.mode.as_str() {
            "armed" => Command::Pool(PoolCommand::HaArm),
            "disarmed" => Command::Pool(PoolCommand::HaDisarm),
            other => {
                let problem = format!("mode `{other}` is neither armed nor disarmed");
                return Err(Status::invalid_argument(problem));
            }
        };
        let (_, state) = self.change(&principal, request.meta.as_ref(), command).await?;
        if !poold_core::dry_run::is_running() {
            arming::await_hosts(&self.consensus, self.agents.as_ref()).await?;
        }
        Ok(Response::new(self.pool(&state)))
    }

    async fn ha_plan(
        &self,
        request: Request<v1::HaPlanRequest>,
    ) -> Result<Response<v1::HaPlanResponse>, Status> {
        require_user(&request)?;
        let state = self.consensus.fresh().await;
        let fail = usize::try_from(request.get_ref().fail).unwrap_or(usize::MAX);
        let up = state.hosts.values().filter(|host| host.is_up()).count();
        let zone = Some(request.get_ref().fail_zone.as_str()).filter(|zone| !zone.is_empty());
        if zone.is_none() && (fail == 0 || fail > up) {
            return Err(detailed(
                Code::InvalidArgument,
                "OUT_OF_RANGE",
                "the pool",
                &format!("choose a number from 1 to {up}"),
                &format!("{fail} hosts can't fail, since only {up} are up"),
            ));
        }
        let voters = self.consensus.voters();
        let (worst, stalled, loses_quorum) = match zone.map(|zone| hosts_in(&state, zone)).transpose()? {
            Some(hosts) => (
                capacity::simulate_failure(&state, &voters, hosts.clone()),
                pool_state::shutdown::stalled_volumes(&state, &hosts),
                !quorum::survives(&state, &voters, &hosts),
            ),
            None => {
                let worst = capacity::worst_case(&state, &voters, fail);
                let stalled = worst
                    .stalled
                    .iter()
                    .filter_map(|id| Some(state.volumes.get(id)?.name.as_str()))
                    .collect();
                (worst, stalled, capacity::loses_quorum(&state, &voters, fail))
            }
        };
        let name = |vm: &proto::VmId| state.vms.get(vm).map_or_else(|| vm.to_string(), |vm| vm.name.clone());
        Ok(Response::new(v1::HaPlanResponse {
            vms: u32::try_from(worst.restarts).unwrap_or(u32::MAX),
            unplaced: worst.unplaced.iter().map(name).collect(),
            halted: worst.halted.iter().map(name).collect(),
            worst: worst.hosts.iter().map(|host| state.host_name(*host)).collect(),
            revision: state.revision,
            reasons: worst.reasons,
            warnings: [quorum::warnings(&state, &voters), recovery_warnings(&state)].concat(),
            no_restart: capacity::without_restart(&state).map(|vm| vm.name.clone()).collect(),
            loses_quorum,
            stalled_volumes: stalled.into_iter().map(str::to_owned).collect(),
        }))
    }

    async fn balance_plan(
        &self,
        request: Request<v1::BalancePlanRequest>,
    ) -> Result<Response<v1::BalancePlanResponse>, Status> {
        require_user(&request)?;
        let state = self.read().await?;
        let moves = balance::plan(&state);
        let violations = balance::violations_after(&state, &moves);
        let moves = moves.into_iter().map(|next| v1::PlannedMove {
            vm: state.vms.get(&next.vm).map_or_else(|| next.vm.to_string(), |vm| vm.name.clone()),
            source: state.host_name(next.source),
            target: state.host_name(next.target),
            reason: next.reason.to_string(),
        });
        Ok(Response::new(v1::BalancePlanResponse {
            moves: moves.collect(),
            revision: state.revision,
            violations,
        }))
    }

    async fn balance_run(
        &self,
        request: Request<v1::BalanceRunRequest>,
    ) -> Result<Response<v1::Task>, Status> {
        let principal = require_user(&request)?;
        let meta = request.into_inner().meta;
        let (outcome, state) =
            self.change(&principal, meta.as_ref(), Command::Pool(PoolCommand::StartBalance)).await?;
        Ok(Response::new(views::task_begun(&state, outcome)?))
    }

    async fn backup(&self, request: Request<v1::BackupRequest>) -> Result<Response<BackupStream>, Status> {
        let principal = require_user(&request)?;
        let mut state = self.read().await?;
        // A backup contains the CA key. Record the backup, so that revoking the caller's token can warn that the key
        // has left the pool.
        if !state.origins_of(&principal.to_string()).is_empty() {
            (_, state) = self.change(&principal, None, Govern::RecordBackup.into()).await?;
        }
        let bytes = backup::encode(&state).map_err(|error| Status::internal(error.to_string()))?;
        let pieces: Vec<_> =
            bytes.chunks(CHUNK_BYTES).map(|piece| Ok(v1::BackupChunk { data: piece.to_vec() })).collect();
        Ok(Response::new(Box::pin(tokio_stream::iter(pieces))))
    }

    async fn set(&self, request: Request<v1::PoolSetRequest>) -> Result<Response<v1::Pool>, Status> {
        let principal = require_user(&request)?;
        let v1::PoolSetRequest {
            meta,
            name,
            replicas_default,
            cpu_overcommit,
            scrub_interval_ms,
            scrub_bytes_per_s,
            cpu_profile,
            unclaimed_keep_ms,
            nbd_listen,
            balance_interval_ms,
            balance_threshold_percent,
            disk_balance,
            resync_bytes_per_s,
            recovery_time_ms,
        } = request.into_inner();
        let nbd_policy = (!nbd_listen.is_empty()).then(|| nbd_listen.parse()).transpose();
        let nbd_policy =
            nbd_policy.map_err(|error| Status::invalid_argument(format!("nbd-listen: {error}")))?;
        let number = |value: u32| (value != 0).then_some(value);
        let change = PoolChange {
            name: (!name.is_empty()).then_some(name),
            replicas_default: number(replicas_default),
            cpu_overcommit: number(cpu_overcommit),
            cpu_profile: views::cpu_profile(&cpu_profile)?,
            scrub_interval_ms,
            scrub_bytes_per_s: (scrub_bytes_per_s != 0).then_some(scrub_bytes_per_s),
            unclaimed_keep_ms,
            nbd_policy,
            balance_interval_ms,
            balance_threshold_percent,
            disk_balance,
            resync_bytes_per_s,
            recovery_time_ms,
        };
        if change == PoolChange::default() {
            return Err(Status::invalid_argument(
                "no setting is given: name, replicas-default, cpu-overcommit, cpu-profile, scrub-interval, scrub-rate, \
                 unclaimed-keep, balance-interval, balance-threshold, disk-balance, resync-rate, recovery-time or nbd-listen",
            ));
        }
        let command = Command::Govern(Govern::SetPool(change));
        let (_, state) = self.change(&principal, meta.as_ref(), command).await?;
        Ok(Response::new(self.pool(&state)))
    }

    async fn rotate_ca(&self, request: Request<v1::RotateCaRequest>) -> Result<Response<v1::Pool>, Status> {
        let principal = require_user(&request)?;
        let meta = request.into_inner().meta;
        let state = self.read().await?;
        // Answer a retried request without a new proposal: each attempt generates a new CA, so its command would differ
        // from the original.
        if views::answered(&state, meta.as_ref()).is_some() {
            return Ok(Response::new(self.pool(&state)));
        }
        let settings = &state.settings;
        let internal = |error: CaError| Status::internal(error.to_string());
        let old =
            CertificateAuthority::load(&settings.ca_cert_pem, &settings.ca_key_pem).map_err(internal)?;
        let (new, cross_pem) = old.succeed(&settings.name).map_err(internal)?;
        let (cert_pem, key_pem) = (new.cert_pem().to_owned(), new.key_pem().to_owned());
        let command = Command::Govern(Govern::RotateCa(Box::new(NewCa { cert_pem, key_pem, cross_pem })));
        let (_, state) = self.change(&principal, meta.as_ref(), command).await?;
        Ok(Response::new(self.pool(&state)))
    }

    async fn finish_ca(&self, request: Request<v1::FinishCaRequest>) -> Result<Response<v1::Pool>, Status> {
        let principal = require_user(&request)?;
        let state = self.read().await?;
        let rotating = state.settings.old_ca.is_some();
        if rotating && !shows_certificate_of(request.extensions(), &state.settings.ca_cert_pem) {
            return Err(detailed(
                Code::FailedPrecondition,
                "OLD_CERTIFICATE",
                &principal.to_string(),
                "poolctl user renew",
                "your own certificate was signed by the old authority; you would lock yourself out",
            ));
        }
        let meta = request.into_inner().meta;
        let command = Command::Govern(Govern::FinishCaRotation);
        let (_, state) = self.change(&principal, meta.as_ref(), command).await?;
        Ok(Response::new(self.pool(&state)))
    }

    async fn show(&self, request: Request<v1::PoolShowRequest>) -> Result<Response<v1::Pool>, Status> {
        require_user(&request)?;
        Ok(Response::new(self.pool(&*self.consensus.fresh().await)))
    }

    async fn ha_resume(&self, request: Request<v1::HaResumeRequest>) -> Result<Response<v1::Pool>, Status> {
        let principal = require_user(&request)?;
        let meta = request.into_inner().meta;
        let (_, state) = self.change(&principal, meta.as_ref(), Command::Pool(PoolCommand::HaResume)).await?;
        Ok(Response::new(self.pool(&state)))
    }
}
