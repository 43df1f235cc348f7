//! Downloads distribution cloud images to create templates and new template versions. The leader also runs automatic
//! template updates.

use super::containers::{Job, parse_reference};
use crate::views;
use catalogue::{Catalogue, System};
use futures::Stream;
use pool_state::{
    PoolState,
    command::{TemplateCommand, UpdateStep},
    spec::VmSpec,
    state::{NewTemplate, Template, TemplateSource},
};
use poold_core::auth::Principal;
use poold_core::clock::pool_ms;
use poold_core::polling;
use poold_core::status::{detailed, found};
use poold_host::transfers::{ContainerImages, DownloadEvent, Downloads, VolumeTransfers, new_template};
use proto::CpuLevel;
use proto::limits::volume_bytes;
use proto::v1::{
    self, ContainerImageProgress, FetchTemplatePart, FetchTemplateRequest, ImportVolumeHeader, RequestMeta,
    Task, UpdateTemplateRequest,
};
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

/// Maximum number of download progress messages queued for a slow client.
const QUEUED_PARTS: usize = 4;

/// Maximum size in bytes of the extra catalogue entries in a request.
const CATALOGUE_BYTES_MAX: usize = 64 << 10;

/// Polling interval for templates that are due for an update, short because an operator may just have requested one.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Stream of download progress messages; the last one carries the import task.
pub type FetchStream = Pin<Box<dyn Stream<Item = Result<FetchTemplatePart, Status>> + Send>>;

/// Where a template's image is published.
enum Origin {
    Distributor(Box<System>),
    Registry(oci::Reference),
}

/// A request to download an image and make a template version from it.
struct FetchJob {
    origin: Origin,
    /// The template to create. Its source image's checksum is filled in after the download.
    template: NewTemplate,
    /// Checksum of the image that the pool already has. If it still matches the published checksum, nothing is
    /// downloaded.
    known: Option<String>,
    replicas: u32,
    meta: Option<RequestMeta>,
}

/// Downloads the image of a system from the catalogue and creates a template from it.
///
/// # Errors
/// The catalogue has no such system, or the pool would refuse the template.
pub async fn template(
    copies: VolumeTransfers,
    principal: Principal,
    request: FetchTemplateRequest,
) -> Result<FetchStream, Status> {
    let FetchTemplateRequest { meta, system, catalogue, template, replicas } = request;
    let (system, cpu_level) = system_of(&system, &catalogue)?;
    let mut named = template.unwrap_or_default();
    if named.name.is_empty() {
        named.name.clone_from(&system.name);
    }
    if named.user.is_empty() {
        named.user = system.user.clone().unwrap_or_default();
    }
    let state = copies.context.read().await?;
    let mut template = new_template(&state, VmSpec { cpu_level, ..state.new_spec() }, named)?;
    let entry = if catalogue.is_empty() { String::new() } else { system.to_text() };
    let source = TemplateSource { system: system.name.clone(), entry, checksum: String::new() };
    template.source = Some(Box::new(source));
    let origin = Origin::Distributor(Box::new(system));
    begin(copies, principal, FetchJob { origin, template, known: None, replicas, meta }, &state)
}

/// Makes a new version of a template if its distributor has published another image.
///
/// # Errors
/// The template does not exist or was not created from the catalogue.
pub async fn newer(
    copies: VolumeTransfers,
    principal: Principal,
    request: UpdateTemplateRequest,
) -> Result<FetchStream, Status> {
    let UpdateTemplateRequest { meta, template } = request;
    let state = copies.context.read().await?;
    let order = update_job(&state, found(state.resolve_template(&template))?, meta)?;
    begin(copies, principal, order, &state)
}

/// Builds the job that downloads a new version of an existing template.
fn update_job(state: &PoolState, template: &Template, meta: Option<RequestMeta>) -> Result<FetchJob, Status> {
    let newest = template.newest();
    let (spec, user) = (newest.spec.clone(), newest.user.clone());
    let source = newest.source.clone().ok_or_else(|| {
        let refused =
            pool_state::rejection::TemplateRejection::NotFetched { template: template.name.clone() };
        poold_core::status::rejected(&pool_state::Rejection::from(refused))
    })?;
    let distributor = |(system, cpu_level)| (Origin::Distributor(Box::new(system)), cpu_level);
    let (origin, cpu_level) = match source.entry.as_str() {
        _ if spec.container.is_some() => (Origin::Registry(parse_reference(&source.system)?), None),
        "" => distributor(system_of(&source.system, "")?),
        entry => {
            distributor((System::of_text(entry).map_err(|error| Status::internal(error.to_string()))?, None))
        }
    };
    // The template may come from an older release that recorded no CPU level.
    let spec = VmSpec { cpu_level: spec.cpu_level.or(cpu_level), ..spec };
    let replicas = newest.disks.first().and_then(|disk| {
        let snapshot = state.snapshots.get(disk)?;
        let volume = state.volumes.get(&snapshot.volume)?;
        // The new template version inherits the current version's replica count only if that count was set explicitly
        // or exceeds the pool's default.
        let is_chosen = volume.replicas_explicit;
        (is_chosen || volume.replicas_wanted > state.default_replicas()).then_some(volume.replicas_wanted)
    });
    let known = Some(source.checksum.clone());
    let template =
        NewTemplate { name: template.name.clone(), user, spec, source: Some(source), automatic: false };
    Ok(FetchJob { origin, template, known, replicas: replicas.unwrap_or(0), meta })
}

/// Starts a download and returns the stream that reports its progress to the client.
fn begin(
    copies: VolumeTransfers,
    principal: Principal,
    order: FetchJob,
    state: &PoolState,
) -> Result<FetchStream, Status> {
    // Validate the template now rather than after the whole download.
    found(state.check_new_template(&order.template))?;
    let (sender, parts) = mpsc::channel(QUEUED_PARTS);
    tokio::spawn(async move {
        let work = async {
            let task = order.run(&copies, &principal, Some(&sender)).await?;
            Ok(FetchTemplatePart { unchanged: task.is_none(), task, ..FetchTemplatePart::default() })
        };
        tokio::select! {
            last = work => drop(sender.send(last).await),
            // The client disconnected; the partial download is kept for the next attempt.
            () = sender.closed() => {}
        }
    });
    Ok(Box::pin(ReceiverStream::new(parts)))
}

impl FetchJob {
    /// Downloads the image and starts importing it as a template version. Returns `None` if the published image is
    /// unchanged.
    async fn run(
        mut self,
        copies: &VolumeTransfers,
        principal: &Principal,
        client: Option<&mpsc::Sender<Result<FetchTemplatePart, Status>>>,
    ) -> Result<Option<Task>, Status> {
        let system = match &self.origin {
            Origin::Distributor(system) => system,
            Origin::Registry(reference) => {
                return self.pull(reference, copies, principal, client.cloned()).await;
            }
        };
        let tell = async |part| {
            if let Some(client) = client {
                // Ignore send errors: the caller of `run` notices by itself that the client has disconnected.
                drop(client.send(Ok(part)).await);
            }
        };
        let folder = copies.context.data_dir.join("downloads");
        let downloads = Downloads { launch: copies.supervisor.launch(), folder };
        let mut download = downloads.begin(&copies.context, system, self.known)?;
        let size_bytes = loop {
            match download.next().await? {
                DownloadEvent::Unchanged => return Ok(None),
                DownloadEvent::Whole { bytes, proof, checksum } => {
                    if let Some(source) = &mut self.template.source {
                        source.checksum = checksum;
                    }
                    let proof = proof.to_string();
                    tell(FetchTemplatePart { proof, ..FetchTemplatePart::default() }).await;
                    break volume_bytes(bytes);
                }
                DownloadEvent::Reached { have, of } => {
                    let (fetched_bytes, image_bytes) = (have, of.unwrap_or_default());
                    let part =
                        FetchTemplatePart { fetched_bytes, image_bytes, ..FetchTemplatePart::default() };
                    tell(part).await;
                }
            }
        };
        let (meta, replicas) = (self.meta, self.replicas);
        let header = ImportVolumeHeader { meta, size_bytes, replicas, ..ImportVolumeHeader::default() };
        let made = copies.import_fetched(principal, (header, Some(self.template)), download).await?;
        views::task_begun(&made.state, made.outcome).map(Some)
    }

    /// Like [`Self::run`], for a container image.
    async fn pull(
        &self,
        reference: &oci::Reference,
        copies: &VolumeTransfers,
        principal: &Principal,
        client: Option<mpsc::Sender<Result<FetchTemplatePart, Status>>>,
    ) -> Result<Option<Task>, Status> {
        let progress = move |part: ContainerImageProgress| {
            let (fetched_bytes, image_bytes) = (part.done_bytes, part.total_bytes);
            if let Some(client) = client.as_ref().filter(|_| image_bytes > 0) {
                drop(client.try_send(Ok(FetchTemplatePart {
                    fetched_bytes,
                    image_bytes,
                    ..Default::default()
                })));
            }
        };
        let job = Job {
            transfers: copies.clone(),
            principal: principal.clone(),
            meta: self.meta.clone(),
            template: v1::NewTemplate { name: self.template.name.clone(), ..Default::default() },
            // This keeps a permanent template permanent, and an expiring one expiring.
            automatic: true,
            replicas: self.replicas,
            progress: Box::new(progress),
        };
        let last = Box::pin(job.pull(reference)).await;
        ContainerImages(copies).clean_up().await;
        Ok(last?.task)
    }
}

/// Runs automatic template updates while this host is leader, until the daemon shuts down. Updates run one at a time,
/// because images are large.
pub async fn keep_updated(copies: VolumeTransfers) {
    let context = copies.context.clone();
    let next_look = async || {
        context.consensus.elected().await;
        polling::next(POLL_INTERVAL).await;
    };
    loop {
        tokio::select! {
            () = next_look() => {}
            () = context.shutdown.cancelled() => return,
        }
        let state = context.consensus.local();
        let due = state.updates_due(pool_ms()).next().filter(|_| context.consensus.is_leader());
        let Some(template) = due else { continue };
        let id = template.id;
        let report = |step| TemplateCommand::UpdateTemplate { template: id, step }.into();
        // Skip the template if `Begun` is rejected, e.g. because another leader has already started its update.
        if context.try_report(report(UpdateStep::Begun)).await.is_err() {
            continue;
        }
        let term = context.consensus.term();
        let step = tokio::select! {
            step = update(&copies, &state, template) => step,
            // Stop if this host loses leadership; the next leader continues the template update.
            () = context.consensus.deposed(term) => continue,
            () = context.shutdown.cancelled() => return,
        };
        context.report(report(step)).await;
    }
}

async fn update(copies: &VolumeTransfers, state: &PoolState, template: &Template) -> UpdateStep {
    let principal = Principal::Host(copies.context.host);
    let updated = async {
        let order = update_job(state, template, None)?;
        let address = match &order.origin {
            Origin::Distributor(system) => system.image.to_string(),
            Origin::Registry(reference) => reference.to_string(),
        };
        let done = order.run(copies, &principal, None).await;
        done.map_err(|status| Status::new(status.code(), format!("{address}: {}", status.message())))
    };
    match updated.await {
        Ok(_) => UpdateStep::Current,
        Err(status) => UpdateStep::Failed { problem: status.message().to_owned() },
    }
}

/// Looks up a system in the catalogue, and returns it with the CPU level that it requires.
fn system_of(name: &str, more: &str) -> Result<(System, Option<CpuLevel>), Status> {
    let refused = |message: String| {
        let remedy = "`poolctl template catalogue` lists the systems";
        detailed(Code::InvalidArgument, "SYSTEM_UNKNOWN", &format!("system {name}"), remedy, &message)
    };
    if more.len() > CATALOGUE_BYTES_MAX {
        return Err(refused(format!("the catalogue has more than {CATALOGUE_BYTES_MAX} bytes")));
    }
    let mut catalogue = Catalogue::shipped();
    catalogue.add(more).map_err(|error| refused(error.to_string()))?;
    let system =
        catalogue.find(name).ok_or_else(|| refused(format!("the catalogue has no system {name}")))?;
    Ok((system, catalogue.cpu_level(name)))
}
