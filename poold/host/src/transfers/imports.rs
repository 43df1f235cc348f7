//! Volumes and templates of what a client sends, or what this host has fetched.

use crate::transfers::boots::check_boots;
use crate::transfers::copies::{Copies, PIECES_AHEAD, both, end_of};
use crate::transfers::downloads::Download;
use futures::{Stream, StreamExt as _};
use pool_state::{
    Command, Outcome, PoolState,
    command::{TemplateCommand, VolumeCommand},
    spec::VmSpec,
    state::{LoanKey, NewTemplate, template_volume_name},
};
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

impl Copies {
    /// Makes a volume of what the client sends, and looks whether it boots.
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
        self.import_apart(principal, header, parts, None).await
    }

    /// Makes a template of what the client sends. Returns its task and a state that contains it.
    pub async fn import_template(
        &self,
        principal: &Principal,
        mut parts: Streaming<ImportVolumePart>,
    ) -> Result<Imported, Status> {
        let mut header = header_of(&mut parts).await?;
        let Some(named) = header.template.take() else {
            return Err(Status::invalid_argument("the header names no template"));
        };
        let state = self.context.read().await?;
        // What would be refused at the end is refused before everything was sent.
        let template = new_template(&state, state.new_spec(), *named)?;
        found(state.check_new_template(&template))?;
        self.import_apart(principal, header, parts, Some(template)).await
    }

    /// A request is dropped with its connection. A task of its own is left to say why the import ended.
    async fn import_apart(
        &self,
        principal: &Principal,
        header: ImportVolumeHeader,
        parts: Streaming<ImportVolumePart>,
        template: Option<NewTemplate>,
    ) -> Result<Imported, Status> {
        let (copies, principal) = (self.clone(), principal.clone());
        let work =
            tokio::spawn(async move { copies.import_parts(&principal, header, parts, template).await });
        work.await.map_err(|panic| Status::internal(panic.to_string()))?
    }

    /// Makes a template of an image that this host has fetched, or a volume or template of one that was uploaded to it.
    ///
    /// # Errors
    /// The image is not whole, or the pool refuses the template.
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
        let ImportVolumeHeader { meta, name, size_bytes, replicas, template: _, vms: _ } = header;
        let loan = self.context.loans.begin();
        let name = template
            .as_ref()
            .map_or(name, |template| template_volume_name(&template.name, loan.key().0 >> 32));
        let command = Command::Volume(VolumeCommand::ImportVolume {
            name,
            size: ByteCount(size_bytes),
            replicas: (replicas > 0).then_some(replicas),
            host: self.context.host,
            key: loan.key(),
        });
        let (outcome, state) = self.context.change(principal, meta, command).await?;
        let Outcome::Volume(volume) = outcome else { return Err(unexpected(outcome)) };
        let object = format!("volume {}", found(state.volume(volume))?.name);
        let progress = self.context.progress.begin(TaskId(volume.0), size_bytes);
        let cmdline = template.as_ref().map_or("", |template| template.spec.cmdline.as_str());
        let filled = self.fill((volume, loan.key()), parts, progress, cmdline).await;
        let mut result = filled.as_ref().map(drop).map_err(Clone::clone);
        if let (Ok(boot), Some(template)) = (&filled, template) {
            match self.begin_template((volume, loan.key()), template, boot.as_ref(), principal).await {
                Ok((outcome, state)) => return Ok(Imported { outcome, state, boot: boot.clone() }),
                Err(refused) => result = Err(refused),
            }
        }
        let ended = self.end(&object, (volume, loan), &result).await;
        result?;
        Ok(Imported { boot: filled?, outcome, state: ended? })
    }

    /// One entry ends the import and begins the template, so that a volume without either is never left.
    async fn begin_template(
        &self,
        (volume, key): (VolumeId, LoanKey),
        template: NewTemplate,
        boot: Option<&BootInspection>,
        principal: &Principal,
    ) -> Result<(Outcome, Arc<PoolState>), Status> {
        if let Some(boot) = boot {
            check_boots(&template, boot)?;
        }
        let command = TemplateCommand::ImportTemplate { volume, key, template: Box::new(template) };
        self.context.change(principal, None, command.into()).await
    }

    /// Fills a volume, and looks whether it boots with this added to its command line.
    pub(super) async fn fill(
        &self,
        (volume, key): (VolumeId, LoanKey),
        mut parts: impl Stream<Item = Result<ImportVolumePart, Status>> + Send + Unpin,
        progress: Progress,
        cmdline: &str,
    ) -> Result<Option<BootInspection>, Status> {
        let machine = self.opened(volume, key, Some(TaskId(volume.0))).await?;
        let (pieces, queue) = mpsc::channel(PIECES_AHEAD);
        let gone = || Status::aborted("the client broke the import off");
        let forward = async move {
            loop {
                let part = parts.next().await.transpose().map_err(|status| match status.code() {
                    // A message that is too long; an image that is not whole; a user who may not do this any more.
                    Code::OutOfRange
                    | Code::FailedPrecondition
                    | Code::Unauthenticated
                    | Code::PermissionDenied => status,
                    _ => gone(),
                })?;
                match part.and_then(|part| part.part) {
                    Some(Part::Piece(piece)) => {
                        progress.reached(end_of(&piece));
                        if pieces.send(piece).await.is_err() {
                            // The process has said why.
                            return Ok(());
                        }
                    }
                    Some(Part::End(VolumeEnd {})) => return Ok(()),
                    Some(Part::Header(_)) => {
                        return Err(Status::invalid_argument("an import has one header"));
                    }
                    None => return Err(gone()),
                }
            }
        };
        both(forward, machine.volume_write(ReceiverStream::new(queue))).await?;
        let boot = machine.volume_inspect(cmdline).await;
        // The volume is whole without it.
        Ok(boot.inspect_err(|error| tracing::warn!(%volume, %error, "can't look whether it boots")).ok())
    }
}

/// The first part of an import.
pub(super) async fn header_of(parts: &mut Streaming<ImportVolumePart>) -> Result<ImportVolumeHeader, Status> {
    match parts.message().await?.and_then(|part| part.part) {
        Some(Part::Header(header)) => Ok(header),
        _ => Err(Status::invalid_argument("the first message of an import must carry the header")),
    }
}

/// A template as a request names it; what it does not say is as in `present`.
///
/// # Errors
/// It names something that is not there, or is no setting.
pub fn new_template(
    state: &PoolState,
    present: VmSpec,
    named: v1::NewTemplate,
) -> Result<NewTemplate, Status> {
    let v1::NewTemplate { name, user, spec } = named;
    let user = guest::user(user)?;
    let spec = spec::changed(state, present, spec.unwrap_or_default())?;
    Ok(NewTemplate { name, user, spec: state.with_storable_cpu_level(spec), source: None })
}

/// A volume that was made of an image.
pub struct Imported {
    pub outcome: Outcome,
    /// Contains it.
    pub state: Arc<PoolState>,
    /// None if that could not be found out.
    pub boot: Option<BootInspection>,
}
