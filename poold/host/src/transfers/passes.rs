//! Serves one pass of a warm import: writes the client's pieces to a VM's volumes, and reports the hashes of their chunks.

use super::exports::{CHUNK_QUEUE_LEN, VolumeTransfers, broken};
use super::imports::next_message;
use super::secure_boot;
use super::writer::Writers;
use crate::{images::firmware, supervisor::Machine};
use images::{Chunk, ChunkAssembler};
use pool_state::{
    Outcome, Rejection,
    command::{ImportedDisk, SetVm, VmCommand},
    rejection::VmRejection,
    state::VmImport,
};
use poold_core::{
    auth::Principal,
    clock::pool_ms,
    scope,
    status::{found, unexpected},
    transfer_sessions::TransferGuard,
};
use proto::{
    VmId, VolumeId,
    pc::Firmware,
    v1::{
        self, BeginImportPass, ChunkHash, UpdateImportRequest, UpdateImportResponse, VolumeReadRequest,
        update_import_request::Step,
    },
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, Streaming};

/// Maximum size of all texts of an import in the pool state.
const RECORD_BYTES_MAX: usize = 8 << 10;

/// Number of hashes in a response.
const HASHES_MAX: usize = 64;

/// The responses of a pass.
pub type PassResponses = ReceiverStream<Result<UpdateImportResponse, Status>>;
type Responder = mpsc::Sender<Result<UpdateImportResponse, Status>>;

/// Validates the record of an import.
pub(super) fn import_record(
    v1::VmImport { source, disks, checkpoint, .. }: v1::VmImport,
) -> Result<Box<VmImport>, Status> {
    let texts = || disks.iter().chain([&source, &checkpoint]);
    if texts().map(|it| it.len() + 1).sum::<usize>() > RECORD_BYTES_MAX
        || texts().any(|it| it.contains(char::is_control))
    {
        return Err(Status::invalid_argument("the source of an import must be plain text of at most 8 KiB"));
    }
    Ok(Box::new(VmImport { source, disks, checkpoint, last_pass_ms: 0 }))
}

impl VolumeTransfers {
    /// Starts a pass. If it fails, the volumes keep what has been written.
    ///
    /// # Errors
    /// Fails if the first request names no VM that is being imported.
    pub async fn update_import(
        &self,
        principal: Principal,
        mut requests: Streaming<UpdateImportRequest>,
    ) -> Result<PassResponses, Status> {
        let Some(Step::Begin(begin)) = requests.message().await?.and_then(|it| it.step) else {
            return Err(Status::invalid_argument("the first message of a pass must be `begin`"));
        };
        let state = self.context.read().await?;
        let vm = found(state.resolve_vm(&begin.vm))?;
        let vm = found(
            vm.import
                .as_ref()
                .map(|_| vm.id)
                .ok_or(Rejection::from(VmRejection::NotImporting { vm: vm.name.clone() })),
        )?;
        let (responder, responses) = mpsc::channel(CHUNK_QUEUE_LEN);
        let mut pass = Pass { transfers: self.clone(), principal, vm, sessions: Vec::new() };
        scope::spawn(async move {
            let Err(status) = pass.run(begin, requests, &responder).await else { return };
            for session in pass.sessions {
                // The reconciler ends a session whose end can't be reported.
                let _ = pass.transfers.end_session("", session, &Err(status.clone())).await;
            }
            let _ = responder.send(Err(status)).await;
        });
        Ok(ReceiverStream::new(responses))
    }
}

struct Pass {
    transfers: VolumeTransfers,
    principal: Principal,
    vm: VmId,
    sessions: Vec<(VolumeId, TransferGuard)>,
}

impl Pass {
    fn disks(&self) -> Vec<ImportedDisk> {
        self.sessions
            .iter()
            .map(|(volume, guard)| ImportedDisk { volume: *volume, key: guard.key() })
            .collect()
    }

    async fn change(&self, command: VmCommand) -> Result<Outcome, Status> {
        Ok(self.transfers.context.change(&self.principal, None, command.into()).await?.0)
    }

    async fn record(&self, from: &v1::VmImport) -> Result<(), Status> {
        let import = import_record(from.clone())?;
        self.change(VmCommand::RecordImport { vm: self.vm, disks: self.disks(), import }).await.map(drop)
    }

    async fn open(&mut self, from: &v1::VmImport, check_start: bool) -> Result<Writers, Status> {
        let (vm, context, mut writers) = (self.vm, &self.transfers.context, Writers::default());
        let state = context.consensus.local();
        let record = found(state.vm(vm))?;
        for volume in Vec::from_iter(record.spec.disk_volumes().chain(record.firmware_volume)) {
            let guard = context.transfer_sessions.begin();
            let disk = ImportedDisk { volume, key: guard.key() };
            let outcome = self.change(VmCommand::OpenImportDisk { vm, disk, host: context.host }).await?;
            let Outcome::Task(task) = outcome else { return Err(unexpected(outcome)) };
            self.sessions.push((volume, guard));
            writers.add(&self.transfers, disk, task).await?;
        }
        let state = context.consensus.local();
        let stored = found(state.vm(vm))?.import.as_ref().map(|it| &it.checkpoint);
        if !from.checkpoint.is_empty() && stored != Some(&from.checkpoint) {
            return Err(Status::aborted("another pass has changed the disks in the meantime"));
        }
        if check_start {
            let end = VmCommand::EndImportPass { vm, disks: self.disks(), is_last: true };
            let (ended, _) = found(state.rehearse(end.into(), pool_ms()))?;
            found(ended.rehearse(VmCommand::start(vm, None).into(), pool_ms()))?;
        }
        self.record(from).await?;
        Ok(writers)
    }

    /// Corrects the VM's Secure Boot setting to that of the UEFI variables that the pass has copied.
    async fn follow_secure_boot(&self, writers: &mut Writers) -> Result<(), Status> {
        let context = &self.transfers.context;
        let from = found(context.consensus.local().vm(self.vm))?.spec.clone();
        let is_store = |(volume, _): &(VolumeId, _)| Some(*volume) == from.firmware_volume();
        let Some(store) = self.sessions.iter().position(is_store) else { return Ok(()) };
        let has_keys = secure_boot::has_keys(&writers.get(store)?.machine, self.sessions[store].0).await?;
        let mut to = from.clone();
        if let Some((pc, has_keys)) = to.pc.as_mut().zip(has_keys)
            && pc.firmware == Firmware::Uefi
            && pc.secure_boot != has_keys
        {
            // The VM has never booted here, so it can take the firmware image that suits the new setting.
            (pc.secure_boot, pc.firmware_image) = (has_keys, None);
            firmware::ensure(context, &self.principal, &to).await?;
            let set = SetVm {
                vm: self.vm,
                name: None,
                from,
                to,
                seed: None,
                texts: Vec::new(),
                disks_until_boot: None,
            };
            self.change(VmCommand::SetVm(Box::new(set))).await?;
        }
        Ok(())
    }

    async fn run(
        &mut self,
        begin: BeginImportPass,
        mut requests: Streaming<UpdateImportRequest>,
        responder: &Responder,
    ) -> Result<(), Status> {
        let mut from = begin.from.unwrap_or_default();
        let (mut writers, mut hashing) = (self.open(&from, begin.check_start).await?, None);
        respond(responder, Vec::new(), true).await?;
        loop {
            match next_message(&mut requests).await?.step {
                Some(Step::Piece(piece)) => writers.write(piece).await?,
                Some(Step::HashDisk(disk)) => {
                    let (machine, responder) =
                        (writers.get(disk as usize)?.machine.clone(), responder.clone());
                    let volume = self.sessions[disk as usize].0;
                    hashing.replace(AbortOnDropHandle::new(tokio::spawn(async move {
                        if let Err(status) = send_hashes(&machine, volume, &responder).await {
                            let _ = responder.send(Err(status)).await;
                        }
                    })));
                }
                Some(Step::Flush(checkpoint)) => {
                    writers.flush().await?;
                    from.checkpoint = checkpoint;
                    self.record(&from).await?;
                    respond(responder, Vec::new(), true).await?;
                }
                Some(Step::End(is_last)) => {
                    writers.flush().await?;
                    self.follow_secure_boot(&mut writers).await?;
                    self.change(VmCommand::EndImportPass { vm: self.vm, disks: self.disks(), is_last })
                        .await?;
                    return respond(responder, Vec::new(), true).await;
                }
                Some(Step::Begin(_)) | None => {
                    return Err(Status::invalid_argument("a pass has exactly one `begin`"));
                }
            }
        }
    }
}

async fn respond(responder: &Responder, hashes: Vec<ChunkHash>, done: bool) -> Result<(), Status> {
    let sent = responder.send(Ok(UpdateImportResponse { hashes, done })).await;
    sent.map_err(|_| Status::aborted("the client has disconnected"))
}

/// Reports the chunks that have data. One with a damaged block gets an empty hash, so that the client replaces it.
async fn send_hashes(machine: &Machine, volume: VolumeId, responder: &Responder) -> Result<(), Status> {
    let request =
        VolumeReadRequest { volume_id: volume.0, skip_damaged: true, ..VolumeReadRequest::default() };
    let mut pieces = machine.volume_read(request).await.map_err(|error| broken(&error))?;
    let hash = |Chunk { offset, data, is_damaged }| {
        let blake3 = if is_damaged { Vec::new() } else { blake3::hash(&data).as_bytes().to_vec() };
        (is_damaged || data.iter().any(|byte| *byte != 0)).then_some(ChunkHash { offset, blake3 })
    };
    let (mut chunks, mut hashes) = (ChunkAssembler::default(), Vec::new());
    while let Some(piece) = pieces.message().await? {
        hashes.extend(chunks.add(piece.offset, &piece.data, piece.damaged).into_iter().filter_map(hash));
        if hashes.len() >= HASHES_MAX {
            respond(responder, std::mem::take(&mut hashes), false).await?;
        }
    }
    hashes.extend(chunks.finish().and_then(hash));
    respond(responder, hashes, true).await
}
