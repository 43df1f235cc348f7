//! Imports volumes and templates from a client's stream, a download or an upload.

use crate::transfers::boot_check::check_boots;
use crate::transfers::downloads::Download;
use crate::transfers::exports::{CHUNK_QUEUE_LEN, VolumeTransfers, end_of, forward_and_write};
use crate::transfers::growth::Growth;
use crate::transfers::machine_choice::Choice;
use futures::{Stream, StreamExt as _};
use pool_state::{
    Command, Outcome, PoolState,
    command::{TemplateCommand, VolumeCommand},
    spec::VmSpec,
    state::{NewTemplate, TransferKey, template_volume_name},
};
use poold_core::scope;
use poold_core::{
    auth::Principal,
    convert::{guest, spec},
    progress::Progress,
    status::{found, unexpected},
};
use proto::{
    ByteCount, TaskId, VolumeId,
    v1::{self, BootInspection, ImportVolumeHeader, ImportVolumePart, VolumeEnd, import_volume_part::Part},
};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

impl VolumeTransfers {
    /// Imports a volume from a client's stream and inspects whether it boots.
    pub async fn import(
        &self,
        principal: &Principal,
        mut parts: Streaming<ImportVolumePart>,
    ) -> Result<Imported, Status> {
        let header = header_of(&mut parts).await?;
        if header.template.is_some() || header.vms.is_some() {
            return Err(Status::invalid_argument(
                "templates are imported by `TemplateService`, and VMs by `VmService`",
            ));
        }
        self.import_detached(principal, header, parts, None).await
    }

    /// Imports a template from a client's stream. Returns the import task and a pool state that already contains the
    /// task.
    pub async fn import_template(
        &self,
        principal: &Principal,
        mut parts: Streaming<ImportVolumePart>,
    ) -> Result<Imported, Status> {
        let header = header_of(&mut parts).await?;
        let Some(named) = header.template.clone() else {
            return Err(Status::invalid_argument("the header names no template"));
        };
        let state = self.context.read().await?;
        // Validate the template's settings now, so that an invalid import fails before the client uploads the image.
        let template = new_template(&state, state.new_spec(), *named)?;
        found(state.check_new_template(&template))?;
        self.import_detached(principal, header, parts, Some(template)).await
    }

    /// Runs an import in a separate task: the request's future is dropped with its connection, but the import must
    /// still record why it ended.
    async fn import_detached(
        &self,
        principal: &Principal,
        header: ImportVolumeHeader,
        parts: Streaming<ImportVolumePart>,
        template: Option<NewTemplate>,
    ) -> Result<Imported, Status> {
        let (copies, principal) = (self.clone(), principal.clone());
        let work =
            scope::spawn(async move { copies.import_parts(&principal, header, parts, template).await });
        work.await.map_err(|panic| Status::internal(panic.to_string()))?
    }

    /// Imports a downloaded image as a template, or an uploaded one as a volume or template.
    ///
    /// # Errors
    /// Fails if the image is incomplete or the pool refuses the import.
    pub async fn import_fetched(
        &self,
        principal: &Principal,
        (header, template): (ImportVolumeHeader, Option<NewTemplate>),
        download: Download,
    ) -> Result<Imported, Status> {
        self.import_parts(principal, header, ReceiverStream::new(download.parts(1)), template).await
    }

    async fn import_parts(
        &self,
        principal: &Principal,
        header: ImportVolumeHeader,
        parts: impl Stream<Item = Result<ImportVolumePart, Status>> + Send + Unpin,
        template: Option<NewTemplate>,
    ) -> Result<Imported, Status> {
        let ImportVolumeHeader { meta, name, size_bytes, replicas, template: named, vms: _, grows } = header;
        let transfer_session = self.context.transfer_sessions.begin();
        let name = template
            .as_ref()
            .map_or(name, |template| template_volume_name(&template.name, transfer_session.key().0 >> 32));
        let command = Command::Volume(VolumeCommand::ImportVolume {
            name,
            size: ByteCount(size_bytes),
            replicas: (replicas > 0).then_some(replicas),
            host: self.context.host,
            key: transfer_session.key(),
        });
        let (outcome, state) = self.begin_transfer(principal, meta, command).await?;
        let Outcome::Volume(volume) = outcome else { return Err(unexpected(outcome)) };
        let object = format!("volume {}", found(state.volume(volume))?.name);
        let progress = self.context.progress.begin(TaskId(volume.0), size_bytes);
        let cmdline = template.as_ref().map_or("", |template| template.spec.cmdline.as_str());
        let growth = grows.then(|| Growth::new(self, (volume, transfer_session.key()), size_bytes));
        let filled = self.fill((volume, transfer_session.key()), parts, (progress, growth), cmdline).await;
        let mut result = filled.as_ref().map(drop).map_err(Clone::clone);
        if let (Ok(boot), Some(template)) = (&filled, template) {
            let named = named.map(|named| named.spec.unwrap_or_default());
            match self
                .begin_template((volume, transfer_session.key()), (template, named), boot.clone(), principal)
                .await
            {
                Ok(imported) => return Ok(imported),
                Err(refused) => result = Err(refused),
            }
        }
        let ended = self.end_session(&object, (volume, transfer_session), &result).await;
        result?;
        Ok(Imported { boot: filled?, outcome, state: ended?, notes: Vec::new() })
    }

    /// Ends the volume's import and creates the template in a single Raft entry, so that a failure can't leave the
    /// volume without its template. `named` has the user's settings, unless the image is from the catalogue.
    async fn begin_template(
        &self,
        (volume, key): (VolumeId, TransferKey),
        (mut template, named): (NewTemplate, Option<v1::VmSpec>),
        boot: Option<BootInspection>,
        principal: &Principal,
    ) -> Result<Imported, Status> {
        let mut notes = Vec::new();
        if let Some(boot) = boot.as_ref().filter(|_| template.spec.container.is_none()) {
            if let Some(choice) = named.and_then(|named| Choice::new(&named, &template.spec, None, boot)) {
                let (present, changes) =
                    (VmSpec { pc: None, ..template.spec }, choice.applied_to(v1::VmSpec::default()));
                template.spec = spec::with_changes(&self.context.consensus.local(), present, changes)?;
                notes = choice.notes;
            }
            check_boots(&template, boot)?;
        }
        let command = TemplateCommand::ImportTemplate { volume, key, template: Box::new(template) };
        let (outcome, state) = self.context.change(principal, None, command.into()).await?;
        Ok(Imported { outcome, state, boot, notes })
    }

    /// Writes the uploaded image to a volume, then checks that it is bootable with the extra kernel arguments
    /// `cmdline`.
    pub(super) async fn fill(
        &self,
        (volume, key): (VolumeId, TransferKey),
        mut parts: impl Stream<Item = Result<ImportVolumePart, Status>> + Send + Unpin,
        (progress, mut growth): (Progress, Option<Growth<'_>>),
        cmdline: &str,
    ) -> Result<Option<BootInspection>, Status> {
        let machine = self.wait_until_open(volume, key, Some(TaskId(volume.0))).await?;
        let (pieces, queue) = mpsc::channel(CHUNK_QUEUE_LEN);
        let machine = &machine;
        let forward = async move {
            loop {
                match next_message(&mut parts).await?.part {
                    Some(Part::Piece(piece)) => {
                        match &mut growth {
                            Some(growth) => growth.reach(end_of(&piece), machine).await?,
                            None => progress.reached(end_of(&piece)),
                        }
                        if pieces.send(piece).await.is_err() {
                            // The volume's process has stopped accepting data. End the forwarding without an error,
                            // since the `volume_write` call reports the cause.
                            return Ok(());
                        }
                    }
                    Some(Part::End(VolumeEnd { size_bytes })) => {
                        let size_bytes = size_bytes.unwrap_or(0);
                        let Some(growth) = &mut growth else { return Ok(()) };
                        return growth.resize(size_bytes).await;
                    }
                    Some(Part::Header(_)) | None => return Err(misplaced_part()),
                }
            }
        };
        forward_and_write(forward, machine.volume_write(ReceiverStream::new(queue))).await?;
        let boot = machine.volume_inspect(cmdline).await;
        // If the check whether the volume is bootable fails, only warn: the volume's data is already imported.
        Ok(boot
            .inspect_err(|error| tracing::warn!(%volume, %error, "can't inspect whether the volume boots"))
            .ok())
    }
}

/// Returns the next message of an import, whose stream must not end yet.
pub(super) async fn next_message<T>(
    messages: &mut (impl Stream<Item = Result<T, Status>> + Unpin),
) -> Result<T, Status> {
    // These codes stand for an oversized message, an incomplete image and revoked access.
    let specific =
        [Code::OutOfRange, Code::FailedPrecondition, Code::Unauthenticated, Code::PermissionDenied];
    match messages.next().await {
        Some(Ok(message)) => Ok(message),
        Some(Err(status)) if specific.contains(&status.code()) => Err(status),
        Some(Err(_)) | None => Err(Status::aborted("the client broke the import off")),
    }
}

pub(super) fn misplaced_part() -> Status {
    Status::invalid_argument("an import must have exactly one header")
}

/// Reads the header, which must be the first message of an import.
pub(super) async fn header_of(parts: &mut Streaming<ImportVolumePart>) -> Result<ImportVolumeHeader, Status> {
    match parts.message().await?.and_then(|part| part.part) {
        Some(Part::Header(header)) => Ok(header),
        _ => Err(Status::invalid_argument("the first message of an import must carry the header")),
    }
}

/// Builds a template from an API request. VM settings that the request omits are taken from `present`.
///
/// # Errors
/// Fails if the request refers to a missing object or has an invalid setting.
pub fn new_template(
    state: &PoolState,
    present: VmSpec,
    named: v1::NewTemplate,
) -> Result<NewTemplate, Status> {
    let v1::NewTemplate { name, user, spec } = named;
    let user = guest::user(user)?;
    let spec = spec::with_changes(state, present, spec.unwrap_or_default())?;
    Ok(NewTemplate { name, user, spec, source: None, automatic: false })
}

/// The result of importing a volume or template.
pub struct Imported {
    pub outcome: Outcome,
    /// A pool state that contains the imported volume or template.
    pub state: Arc<PoolState>,
    /// Whether the volume boots, or `None` if the inspection failed.
    pub boot: Option<BootInspection>,
    /// Explanations of the machine that a template got.
    pub notes: Vec<String>,
}
