//! The gRPC service `Machine`: forwards calls as requests to the process's main task, and answers status calls from its
//! published status.
//!
//! Status and console reads never wait for the main task, so that the daemon can inspect a busy VM.

use super::screens::{ScreenStream, Screens};
use crate::request::{Answer, GuestShutdownTimeout, Refusal, Request, VmRequest};
use crate::volumes::export_range::OnDamage;
use crate::volumes::scrub::Scrubs;
use crate::volumes::{content, damage, inspect, snapshots};
use guest_io::ConsoleRing;
use proto::v1::{self, machine_server};
use proto::{MigrationPart, SnapshotId, StopMode};
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_stream::{Stream, StreamExt, wrappers::WatchStream};
use tonic::{Response, Status, Streaming};

/// Capacity of the request queue. The daemon has at most a few requests in flight.
pub const REQUESTS_MAX: usize = 64;

/// Maximum interval between status messages of a migration watch, so that the daemon sees progress and detects a dead
/// process.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// gRPC control service of one VM or volume process.
pub struct MachineService {
    requests: mpsc::Sender<Request>,
    status: watch::Receiver<v1::MachineStatus>,
    console: ConsoleRing,
    scrubs: Scrubs,
    screens: Screens,
}

impl MachineService {
    /// Creates a service that forwards requests to the main task through `requests`.
    pub fn new(
        requests: mpsc::Sender<Request>,
        status: watch::Receiver<v1::MachineStatus>,
        console: ConsoleRing,
    ) -> Self {
        Self { requests, status, console, scrubs: Scrubs::default(), screens: Screens::default() }
    }

    async fn ask<T>(&self, request: impl FnOnce(Answer<T>) -> Request) -> Result<Response<T>, Status> {
        let (reply, answer) = oneshot::channel();
        let gone = || Status::unavailable("this process is exiting");
        self.requests.send(request(reply)).await.map_err(|_| gone())?;
        Ok(Response::new(answer.await.map_err(|_| gone())??))
    }

    async fn ask_vm<T>(&self, request: impl FnOnce(Answer<T>) -> VmRequest) -> Result<Response<T>, Status> {
        self.ask(|answer| Request::Vm(request(answer))).await
    }

    fn current(&self) -> v1::MachineStatus {
        let mut status = self.status.borrow().clone();
        status.console_bytes = self.console.end();
        self.scrubs.add_to(&mut status.volumes);
        status
    }
}

type PieceStream = Pin<Box<dyn Stream<Item = Result<v1::VolumePiece, Status>> + Send>>;
type StatusStream = Pin<Box<dyn Stream<Item = Result<v1::MachineStatus, Status>> + Send>>;

#[tonic::async_trait]
impl machine_server::Machine for MachineService {
    type WatchMigrationStream = StatusStream;
    type VolumeReadStream = PieceStream;
    type ScreenStream = ScreenStream;

    async fn configure(
        &self,
        request: tonic::Request<v1::MachineConfig>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask(|reply| Request::Configure(Box::new(request.into_inner()), reply)).await
    }

    async fn status(
        &self,
        _: tonic::Request<v1::MachineStatusRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        Ok(Response::new(self.current()))
    }

    async fn start(
        &self,
        _: tonic::Request<v1::MachineStartRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask(Request::Start).await
    }

    async fn pause(
        &self,
        _: tonic::Request<v1::MachineChangeRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(VmRequest::Pause).await
    }

    async fn resume(
        &self,
        _: tonic::Request<v1::MachineChangeRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(VmRequest::Resume).await
    }

    async fn stop(
        &self,
        request: tonic::Request<v1::MachineStopRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        let time = GuestShutdownTimeout::of_message(request.get_ref().guest_timeout_ms);
        let mode = match request.into_inner() {
            v1::MachineStopRequest { force: true, .. } => StopMode::Kill,
            v1::MachineStopRequest { power_button: true, .. } => StopMode::Shutdown,
            v1::MachineStopRequest { .. } => StopMode::PowerOff,
        };
        self.ask(|reply| Request::Stop(mode, time, reply)).await
    }

    async fn extend_lease(
        &self,
        request: tonic::Request<v1::ExtendLeaseRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask(|reply| Request::ExtendLease(request.into_inner(), reply)).await
    }

    async fn update_volumes(
        &self,
        request: tonic::Request<v1::UpdateVolumesRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask(|reply| Request::UpdateVolumes(request.into_inner().volumes, reply)).await
    }

    async fn set_network_policy(
        &self,
        request: tonic::Request<v1::NetworkPolicy>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(|reply| VmRequest::SetNetworkPolicy(request.into_inner(), reply)).await
    }

    async fn set_devices(
        &self,
        request: tonic::Request<v1::SetDevicesRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(|reply| VmRequest::SetDevices(request.into_inner(), reply)).await
    }

    async fn prepare_incoming(
        &self,
        request: tonic::Request<v1::PrepareIncomingRequest>,
    ) -> Result<Response<v1::PrepareIncomingResponse>, Status> {
        self.ask_vm(|reply| VmRequest::PrepareIncoming(request.into_inner(), reply)).await
    }

    async fn start_outgoing(
        &self,
        request: tonic::Request<v1::StartOutgoingRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(|reply| VmRequest::StartOutgoing(request.into_inner(), reply)).await
    }

    async fn watch_migration(
        &self,
        request: tonic::Request<v1::WatchMigrationRequest>,
    ) -> Result<Response<StatusStream>, Status> {
        let migration = request.get_ref().migration_id;
        let present = self.status.borrow().migration.as_ref().map(|m| m.migration_id);
        if present != Some(migration) {
            return Err(Refusal::UnknownMigration { migration }.into());
        }
        let statuses = WatchStream::new(self.status.clone());
        let receiver = self.status.clone();
        // Resend the last status periodically as a heartbeat, so that a silent stream means that the process is dead.
        let ticks = tokio_stream::StreamExt::map(
            tokio_stream::wrappers::IntervalStream::new(tokio::time::interval(WATCH_INTERVAL)),
            move |_| receiver.borrow().clone(),
        );
        let mut ended = false;
        let merged = statuses.merge(ticks).take_while(move |status| {
            let go_on = !ended;
            ended = migration_has_ended(status, migration);
            go_on
        });
        Ok(Response::new(Box::pin(merged.map(Ok))))
    }

    async fn commit_proposed(
        &self,
        request: tonic::Request<v1::MigrationStepRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(|reply| VmRequest::CommitProposed(request.get_ref().migration_id, reply)).await
    }

    async fn offer_handover(
        &self,
        request: tonic::Request<v1::OfferHandoverRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(|reply| VmRequest::OfferHandover(request.into_inner(), reply)).await
    }

    async fn withdraw_migration(
        &self,
        request: tonic::Request<v1::MigrationStepRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(|reply| VmRequest::WithdrawMigration(request.get_ref().migration_id, reply)).await
    }

    async fn migration_outcome(
        &self,
        request: tonic::Request<v1::MigrationOutcomeRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(|reply| VmRequest::Outcome(request.into_inner(), reply)).await
    }

    async fn volume_scrub(
        &self,
        request: tonic::Request<v1::VolumeScrubRequest>,
    ) -> Result<Response<v1::ScrubStatus>, Status> {
        let request = request.into_inner();
        if request.task_id == 0 {
            return Ok(Response::new(self.scrubs.end(request.volume_id)));
        }
        let volume = self.ask(|reply| Request::OpenVolume(request.volume_id, reply)).await?.into_inner();
        Ok(Response::new(self.scrubs.begin(volume, &request)))
    }

    async fn volume_operate(
        &self,
        request: tonic::Request<v1::VolumeOperateRequest>,
    ) -> Result<Response<v1::VolumeOperated>, Status> {
        let request = request.into_inner();
        let volume = self.ask(|reply| Request::OpenVolume(request.volume_id, reply)).await?.into_inner();
        Ok(Response::new(snapshots::operate(&volume, request.op).await?))
    }

    async fn volume_check(
        &self,
        request: tonic::Request<v1::VolumeCheckRequest>,
    ) -> Result<Response<v1::VolumeChecked>, Status> {
        let request = request.into_inner();
        let volume = self.ask(|reply| Request::OpenVolume(request.volume_id, reply)).await?.into_inner();
        Ok(Response::new(damage::check(&volume, &request.suspects).await?))
    }

    async fn volume_write(
        &self,
        request: tonic::Request<Streaming<v1::VolumePiece>>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        let content = self.ask(Request::OpenContent).await?.into_inner();
        content::write(&content, request.into_inner()).await?;
        Ok(Response::new(self.current()))
    }

    async fn volume_inspect(
        &self,
        request: tonic::Request<v1::VolumeInspectRequest>,
    ) -> Result<Response<v1::BootInspection>, Status> {
        let content = self.ask(Request::OpenContent).await?.into_inner();
        Ok(Response::new(inspect::inspect(&content, request.into_inner().cmdline).await?))
    }

    async fn list_ranges(
        &self,
        request: tonic::Request<v1::ListRangesRequest>,
    ) -> Result<Response<v1::ListRangesResponse>, Status> {
        let request = request.into_inner();
        let volume = self.ask(|reply| Request::OpenVolume(request.volume_id, reply)).await?.into_inner();
        snapshots::list_ranges(&volume, request).await.map(Response::new)
    }

    async fn read_range(
        &self,
        request: tonic::Request<v1::ReadRangeRequest>,
    ) -> Result<Response<v1::ReadRangeResponse>, Status> {
        let request = request.into_inner();
        let volume = self.ask(|reply| Request::OpenVolume(request.volume_id, reply)).await?.into_inner();
        snapshots::read_range(&volume, request).await.map(Response::new)
    }

    async fn volume_read(
        &self,
        request: tonic::Request<v1::VolumeReadRequest>,
    ) -> Result<Response<PieceStream>, Status> {
        let request = request.into_inner();
        let on_damage = if request.skip_damaged { OnDamage::Skip } else { OnDamage::Fail };
        if request.snapshot_id == 0 {
            let content = self.ask(Request::OpenContent).await?.into_inner();
            return Ok(Response::new(Box::pin(content::read(content, on_damage))));
        }
        // A snapshot is immutable, so reading it needs no lease.
        let volume = self.ask(|reply| Request::OpenVolume(request.volume_id, reply)).await?.into_inner();
        let snapshot = SnapshotId(request.snapshot_id);
        let since = (request.since_snapshot_id != 0).then_some(SnapshotId(request.since_snapshot_id));
        Ok(Response::new(Box::pin(snapshots::read(volume, snapshot, since, on_damage))))
    }

    async fn take_back(
        &self,
        request: tonic::Request<v1::TakeBackRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(|reply| VmRequest::TakeBack(request.into_inner(), reply)).await
    }

    async fn keep_memory(
        &self,
        request: tonic::Request<v1::KeepMemoryRequest>,
    ) -> Result<Response<v1::KeepMemoryResponse>, Status> {
        self.ask_vm(|reply| VmRequest::KeepMemory(request.get_ref().migration_id, reply)).await
    }

    async fn save_memory(
        &self,
        request: tonic::Request<v1::SaveMemoryRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(|reply| VmRequest::SaveMemory(request.into_inner(), reply)).await
    }

    async fn end_save(
        &self,
        _: tonic::Request<v1::MachineChangeRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(VmRequest::EndSave).await
    }

    async fn use_memory(
        &self,
        _: tonic::Request<v1::MachineChangeRequest>,
    ) -> Result<Response<v1::MachineStatus>, Status> {
        self.ask_vm(VmRequest::UseMemory).await
    }

    async fn stats(
        &self,
        _: tonic::Request<v1::MachineStatsRequest>,
    ) -> Result<Response<v1::MachineStats>, Status> {
        let mut stats = self.ask_vm(VmRequest::Stats).await?;
        stats.get_mut().status = Some(self.current());
        Ok(stats)
    }

    async fn console_read(
        &self,
        request: tonic::Request<v1::ConsoleReadRequest>,
    ) -> Result<Response<v1::ConsoleReadResponse>, Status> {
        let (data, offset) = self.console.read_from(request.get_ref().offset);
        Ok(Response::new(v1::ConsoleReadResponse { data, offset }))
    }

    async fn console_type(
        &self,
        request: tonic::Request<v1::MachineTypeRequest>,
    ) -> Result<Response<v1::MachineTypeResponse>, Status> {
        self.ask_vm(|reply| VmRequest::Type(request.into_inner(), reply)).await
    }

    async fn screen(
        &self,
        request: tonic::Request<v1::MachineScreenRequest>,
    ) -> Result<Response<ScreenStream>, Status> {
        let session = request.get_ref().session.clone();
        let connect = async {
            let opened = self.ask_vm(|reply| VmRequest::Screen(request.into_inner(), reply)).await;
            // The caller retries: a VM that is starting, migrating or rebooting has a screen again shortly.
            opened.map(Response::into_inner).map_err(|status| Status::unavailable(status.message()))
        };
        self.screens.open(session, connect).await.map(Response::new)
    }

    async fn screen_input(
        &self,
        request: tonic::Request<v1::ScreenInputRequest>,
    ) -> Result<Response<v1::ScreenInputResponse>, Status> {
        let next_offset = self.screens.input(request.get_ref()).await?;
        Ok(Response::new(v1::ScreenInputResponse { next_offset }))
    }

    async fn change_guest(
        &self,
        request: tonic::Request<v1::ChangeGuestRequest>,
    ) -> Result<Response<v1::ChangeGuestResponse>, Status> {
        self.ask_vm(|reply| VmRequest::ChangeGuest(request.into_inner(), reply)).await
    }

    async fn exec(
        &self,
        request: tonic::Request<v1::ExecCall>,
    ) -> Result<Response<v1::ContainerOutput>, Status> {
        // The caller retries: a container that is starting or arriving has its agent shortly.
        let container = self
            .ask_vm(VmRequest::Container)
            .await
            .map_err(|status| Status::unavailable(status.message()))?;
        container.get_ref().serve(request.into_inner()).await.map(Response::new)
    }

    async fn snapshot_disks(
        &self,
        request: tonic::Request<v1::SnapshotDisksRequest>,
    ) -> Result<Response<v1::SnapshotDisksResponse>, Status> {
        self.ask_vm(|reply| VmRequest::SnapshotDisks(request.into_inner(), reply)).await
    }
}

/// Returns whether the migration has ended on this host, or is no longer the current one.
fn migration_has_ended(status: &v1::MachineStatus, migration: u64) -> bool {
    match &status.migration {
        Some(state) if state.migration_id == migration => {
            MigrationPart::of_words(&state.role, &state.phase).is_some_and(MigrationPart::is_final)
        }
        _ => true,
    }
}
