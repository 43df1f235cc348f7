//! Server side of `AgentService`, which answers queries from other hosts.

use super::{ConsoleStream, LocalFacts, ScreenStream, console};
use crate::diagnostics::Reporter;
use futures::{Stream, StreamExt as _};
use pool_state::state::ContentHash;
use poold_core::auth::require_host;
use poold_core::context::NodeContext;
use poold_host::images;
use poold_host::images::{ImageError, ImageStore, ImageTransferError};
use poold_host::supervisor::Supervisor;
use poold_host::supervisor::owner_of;
use proto::v1::{AgentGuestRequest, AgentGuestResponse};
use proto::{
    MigrationPart, VmId, VolumeId,
    v1::{
        AgentConsole, AgentConsoleType, AgentConsoleTyped, AgentCopy, AgentCopyRequest, AgentDiskAnswer,
        AgentDiskRequest, AgentEvacuateRequest, AgentEvacuation, AgentExecCall, AgentFacts,
        AgentFactsRequest, AgentFigures, AgentFiguresRequest, AgentFirmware, AgentFirmwareRequest,
        AgentGuestChange, AgentHistory, AgentHistoryRequest, AgentImageAck, AgentImageChunk,
        AgentImageRequest, AgentKeptConsole, AgentMigrationProgress, AgentOpenPort, AgentOpenPortRequest,
        AgentReachRequest, AgentReached, AgentReport, AgentReportRequest, AgentScreen, AgentScreenInput,
        AgentSnapshotRequest, AgentVmRequest, ChangeGuestResponse, ContainerOutput, ListRangesRequest,
        ListRangesResponse, MachineStats, MigrationRecord, ReadRangeRequest, ReadRangeResponse,
        ScreenInputResponse, VolumePiece, VolumeReadRequest, agent_service_server::AgentService,
    },
};
use std::{pin::Pin, sync::Arc, time::Duration};
use tokio::sync::Semaphore;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Maximum number of images received concurrently; each is a stream of writes to the same disk.
const RECEIVING_MAX: usize = 4;

/// gRPC service `AgentService`.
pub struct AgentApi {
    context: NodeContext,
    supervisor: Supervisor,
    images: ImageStore,
    facts: LocalFacts,
    reporter: Reporter,
    receiving: Arc<Semaphore>,
}

impl AgentApi {
    /// Creates the agent gRPC service of this host.
    pub fn new(
        context: NodeContext,
        supervisor: Supervisor,
        images: ImageStore,
        facts: LocalFacts,
        reporter: Reporter,
    ) -> Self {
        Self {
            context,
            supervisor,
            images,
            facts,
            reporter,
            receiving: Arc::new(Semaphore::new(RECEIVING_MAX)),
        }
    }
}

/// Returns the current record of a VM's outgoing migration from this host.
pub fn migration_progress(supervisor: &Supervisor, vm: VmId) -> Result<MigrationRecord, Status> {
    let none = || Status::failed_precondition(format!("{vm} is not migrating away from this host"));
    let processes = supervisor.processes();
    processes
        .into_iter()
        .filter(|process| process.key.is_of(vm))
        .filter_map(|process| process.status?.migration)
        .filter(|migration| matches!(migration.part, MigrationPart::Source(_)))
        .find_map(|migration| migration.record)
        .ok_or_else(none)
}

#[tonic::async_trait]
impl AgentService for AgentApi {
    type ConsoleFollowStream = ConsoleStream;
    type ScreenStream = ScreenStream;
    type EvacuateStream = Pin<Box<dyn Stream<Item = Result<AgentEvacuation, Status>> + Send>>;
    type ReadSnapshotStream = Pin<Box<dyn Stream<Item = Result<VolumePiece, Status>> + Send>>;
    type FetchImageStream = Pin<Box<dyn Stream<Item = Result<AgentImageChunk, Status>> + Send>>;

    async fn console_log(&self, request: Request<AgentVmRequest>) -> Result<Response<AgentConsole>, Status> {
        let vm = vm_of(&request)?;
        Ok(Response::new(console::log(&self.supervisor, vm).await?))
    }

    async fn console_kept(
        &self,
        request: Request<AgentVmRequest>,
    ) -> Result<Response<AgentKeptConsole>, Status> {
        let vm = vm_of(&request)?;
        Ok(Response::new(console::kept(&self.supervisor, vm).await?))
    }

    async fn console_follow(
        &self,
        request: Request<AgentVmRequest>,
    ) -> Result<Response<ConsoleStream>, Status> {
        let vm = vm_of(&request)?;
        Ok(Response::new(console::follow(&self.supervisor, vm).await?))
    }

    async fn screen(&self, request: Request<AgentScreen>) -> Result<Response<ScreenStream>, Status> {
        require_host(&request)?;
        console::screen(&self.supervisor, request.into_inner()).await.map(Response::new)
    }

    async fn screen_input(
        &self,
        request: Request<AgentScreenInput>,
    ) -> Result<Response<ScreenInputResponse>, Status> {
        require_host(&request)?;
        console::screen_input(&self.supervisor, request.into_inner()).await.map(Response::new)
    }

    async fn console_type(
        &self,
        request: Request<AgentConsoleType>,
    ) -> Result<Response<AgentConsoleTyped>, Status> {
        require_host(&request)?;
        let next_offset = console::type_in(&self.supervisor, request.into_inner()).await?;
        Ok(Response::new(AgentConsoleTyped { next_offset }))
    }

    async fn migration_progress(
        &self,
        request: Request<AgentVmRequest>,
    ) -> Result<Response<AgentMigrationProgress>, Status> {
        let vm = vm_of(&request)?;
        let record = migration_progress(&self.supervisor, vm)?;
        Ok(Response::new(AgentMigrationProgress { record: prost::Message::encode_to_vec(&record) }))
    }

    async fn store_image(
        &self,
        request: Request<Streaming<AgentImageChunk>>,
    ) -> Result<Response<AgentImageAck>, Status> {
        require_host(&request)?;
        // Limit the number of images received at once. Acquiring can't fail, because the semaphore is never closed.
        let _permit = self.receiving.acquire().await.map_err(|error| Status::internal(error.to_string()))?;
        let size_bytes = images::receive(&self.images, self.context.host, request.into_inner())
            .await
            .map_err(|error| spread_status(&error))?;
        Ok(Response::new(AgentImageAck { size_bytes }))
    }

    async fn fetch_image(
        &self,
        request: Request<AgentImageRequest>,
    ) -> Result<Response<Self::FetchImageStream>, Status> {
        require_host(&request)?;
        let digest: ContentHash =
            request.get_ref().blake3.parse().map_err(|error| Status::invalid_argument(format!("{error}")))?;
        let chunks = images::chunks(&self.images, digest).await.map_err(|error| image_status(&error))?;
        let chunks = chunks.map(|chunk| chunk.map_err(|error| Status::internal(error.to_string())));
        Ok(Response::new(chunks.boxed()))
    }

    async fn collect_firmware(
        &self,
        request: Request<AgentFirmwareRequest>,
    ) -> Result<Response<AgentFirmware>, Status> {
        require_host(&request)?;
        let (data, described) = images::firmware::collect(request.into_inner()).await?;
        let stored = images::store_and_push(&self.context, &self.images, &data).await;
        let (digest, holders) = stored.map_err(|error| spread_status(&error))?;
        let holders = holders.iter().map(|host| host.0).collect();
        Ok(Response::new(AgentFirmware { blake3: digest.to_string(), holders, ..described }))
    }

    async fn import_guest(
        &self,
        request: Request<AgentGuestRequest>,
    ) -> Result<Response<AgentGuestResponse>, Status> {
        require_host(&request)?;
        // Finish even if the client's attempt times out, so that its next attempt finds the images.
        let import = tokio::spawn(images::guest::import(self.context.clone(), self.images.clone()));
        import.await.map_err(|panic| Status::internal(panic.to_string()))??;
        Ok(Response::new(AgentGuestResponse {}))
    }

    async fn read_snapshot(
        &self,
        request: Request<AgentSnapshotRequest>,
    ) -> Result<Response<Self::ReadSnapshotStream>, Status> {
        require_host(&request)?;
        let AgentSnapshotRequest { volume_id, snapshot_id, since_snapshot_id, skip_damaged } =
            request.into_inner();
        let read = VolumeReadRequest { volume_id, snapshot_id, since_snapshot_id, skip_damaged };
        let pieces = owner_of(&self.supervisor, VolumeId(volume_id))?.volume_read(read).await;
        let pieces = pieces.map_err(|error| Status::aborted(error.to_string()))?;
        Ok(Response::new(Box::pin(pieces)))
    }

    async fn list_ranges(
        &self,
        request: Request<ListRangesRequest>,
    ) -> Result<Response<ListRangesResponse>, Status> {
        require_host(&request)?;
        let request = request.into_inner();
        owner_of(&self.supervisor, VolumeId(request.volume_id))?.list_ranges(request).await
    }

    async fn read_range(
        &self,
        request: Request<ReadRangeRequest>,
    ) -> Result<Response<ReadRangeResponse>, Status> {
        require_host(&request)?;
        let request = request.into_inner();
        owner_of(&self.supervisor, VolumeId(request.volume_id))?.read_range(request).await
    }

    async fn facts(&self, request: Request<AgentFactsRequest>) -> Result<Response<AgentFacts>, Status> {
        require_host(&request)?;
        Ok(Response::new(self.facts.now()))
    }

    async fn figures(&self, request: Request<AgentFiguresRequest>) -> Result<Response<AgentFigures>, Status> {
        require_host(&request)?;
        Ok(Response::new(self.facts.metrics()))
    }

    async fn history(&self, request: Request<AgentHistoryRequest>) -> Result<Response<AgentHistory>, Status> {
        require_host(&request)?;
        Ok(Response::new(self.facts.history(request.into_inner()).await?))
    }

    async fn report(&self, request: Request<AgentReportRequest>) -> Result<Response<AgentReport>, Status> {
        require_host(&request)?;
        let reporter = self.reporter.clone();
        let report = tokio::task::spawn_blocking(move || reporter.now()).await;
        let report = report.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(AgentReport { report: prost::Message::encode_to_vec(&report) }))
    }

    async fn prepare_disk(
        &self,
        request: Request<AgentDiskRequest>,
    ) -> Result<Response<AgentDiskAnswer>, Status> {
        require_host(&request)?;
        self.facts.prepare_disk(request.into_inner()).await?;
        Ok(Response::new(AgentDiskAnswer {}))
    }

    async fn describe_copy(&self, request: Request<AgentCopyRequest>) -> Result<Response<AgentCopy>, Status> {
        require_host(&request)?;
        Ok(Response::new(self.facts.describe_copy(request.into_inner()).await?))
    }

    async fn evacuate(
        &self,
        request: Request<AgentEvacuateRequest>,
    ) -> Result<Response<Self::EvacuateStream>, Status> {
        let caller = require_host(&request)?;
        if caller != self.context.host {
            return Err(Status::permission_denied(format!(
                "{caller} can't announce the shutdown of {}",
                self.context.host
            )));
        }
        let steps = self.facts.evacuate(Duration::from_millis(request.get_ref().move_within_ms));
        let steps = ReceiverStream::new(steps).map(|step| Ok(AgentEvacuation { step }));
        Ok(Response::new(steps.boxed()))
    }

    async fn reach(&self, request: Request<AgentReachRequest>) -> Result<Response<AgentReached>, Status> {
        require_host(&request)?;
        Ok(Response::new(super::ports::try_ports(request.get_ref()).await))
    }

    async fn open_port(
        &self,
        request: Request<AgentOpenPortRequest>,
    ) -> Result<Response<AgentOpenPort>, Status> {
        require_host(&request)?;
        let address = self.facts.open_port().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(AgentOpenPort { address: address.to_string() }))
    }

    async fn change_guest(
        &self,
        request: Request<AgentGuestChange>,
    ) -> Result<Response<ChangeGuestResponse>, Status> {
        require_host(&request)?;
        let AgentGuestChange { vm_id, change } = request.into_inner();
        console::change_guest(&self.supervisor, VmId(vm_id), change.unwrap_or_default()).await?;
        Ok(Response::new(ChangeGuestResponse {}))
    }

    async fn exec(&self, request: Request<AgentExecCall>) -> Result<Response<ContainerOutput>, Status> {
        require_host(&request)?;
        console::exec(&self.supervisor, request.into_inner()).await.map(Response::new)
    }

    async fn vm_stats(&self, request: Request<AgentVmRequest>) -> Result<Response<MachineStats>, Status> {
        let vm = vm_of(&request)?;
        Ok(Response::new(console::stats(&self.supervisor, vm).await?))
    }
}

fn vm_of(request: &Request<AgentVmRequest>) -> Result<VmId, Status> {
    require_host(request)?;
    Ok(VmId(request.get_ref().vm_id))
}

/// Maps an image store error to a gRPC status.
pub fn image_status(error: &ImageError) -> Status {
    let message = error.to_string();
    match error {
        ImageError::TooLarge { .. } | ImageError::Empty | ImageError::WrongSize { .. } => {
            Status::invalid_argument(message)
        }
        ImageError::NoSpace { .. } => Status::resource_exhausted(message),
        ImageError::WrongContent { .. } => Status::data_loss(message),
        ImageError::Missing { .. } => Status::not_found(message),
        ImageError::Io { .. } => Status::internal(message),
    }
}

/// Maps a failure to distribute an image to other hosts to a gRPC status.
pub fn spread_status(error: &ImageTransferError) -> Status {
    match error {
        ImageTransferError::Store(error) => image_status(error),
        ImageTransferError::Host { .. } | ImageTransferError::TooFewCopies { .. } => {
            Status::unavailable(error.to_string())
        }
        ImageTransferError::NoHeader { .. } => Status::invalid_argument(error.to_string()),
    }
}
