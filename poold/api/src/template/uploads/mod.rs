//! Resumable uploads: `/upload/ID` receives the chunks of an image, and `UploadService` imports the complete file.
//!
//! ```text
//!  PUT /upload/ID ─▶ access table ─▶ UploadEndpoint ─▶ file ─▶ UploadService.Import ─▶ sandboxed reader ─▶ volume or template
//! ```
//! A chunk is stored completely or not at all, so the stored data is always a prefix of the image. Errors are ordinary
//! gRPC statuses, which [`web`](crate::web) converts to HTTP status codes.

mod appliance;

use super::images::ImageApi;
use crate::access::UPLOADS;
use crate::views;
use futures::Stream;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use pool_state::Outcome;
use poold_core::auth::{Principal, require_user};
use poold_core::scope;
use poold_core::status::{detailed, found};
use poold_host::images::ImageStore;
use poold_host::transfers::{
    CompleteUpload, DownloadEvent, Downloads, Imported, UploadError, Uploads, VolumeTransfers, new_template,
};
use proto::labels::format_pairs;
use proto::limits::api::UPLOAD_CHUNK_BYTES_MAX;
use proto::limits::{CHUNK_BYTES, volume_bytes};
use proto::v1::{
    self, ImportAppliancePart, ImportApplianceRequest, ImportUploadPart, ImportUploadRequest,
    ImportVolumeHeader, ReadApplianceRequest, ReadApplianceResponse, upload_service_server::UploadService,
};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Method, Request, Response, StatusCode};
use tonic::metadata::MetadataValue;
use tonic::server::NamedService;
use tonic::{Code, Status};
use tower::Service;

/// Response header that holds the offset of the next chunk to upload.
pub const OFFSET_HEADER: &str = "upload-offset";

/// Maximum number of chunks received concurrently; each is held in memory until it is written.
const PIECES_MAX: usize = 8;

/// Timeout for receiving one chunk of an upload, so that a stalled client doesn't hold one of the `PIECES_MAX` slots. A
/// client sending 60 KB/s meets it.
const PIECE_TIMEOUT: Duration = Duration::from_secs(300);

/// Maximum number of progress messages queued for a slow client.
const QUEUED_PARTS: usize = 4;

/// Maps an upload error to a gRPC status with a reason code and a remedy.
fn refused(id: &str, error: &UploadError) -> Status {
    let (code, reason, remedy) = match error {
        UploadError::Id | UploadError::Size { .. } | UploadError::Long { .. } => {
            (Code::InvalidArgument, "UPLOAD_INVALID", "send PUT /upload/ID?size=BYTES&offset=BYTES")
        }
        UploadError::Offset { .. } => {
            (Code::FailedPrecondition, "UPLOAD_OFFSET", "continue the upload at that offset")
        }
        UploadError::Other { .. } => (Code::FailedPrecondition, "UPLOAD_OTHER", "choose another ID"),
        UploadError::Many => {
            (Code::ResourceExhausted, "UPLOADS_TOO_MANY", "try again later, or on another host")
        }
        UploadError::NoSpace { .. } => (
            Code::ResourceExhausted,
            "UPLOAD_NO_ROOM",
            "free up space on this host, or upload to another one",
        ),
        UploadError::Busy => (Code::Aborted, "UPLOAD_BUSY", "try again in a moment"),
        UploadError::Missing => (Code::NotFound, "UPLOAD_NOT_FOUND", "upload the image to this host"),
        UploadError::Part { .. } => {
            (Code::FailedPrecondition, "UPLOAD_NOT_WHOLE", "send the rest of the image")
        }
        UploadError::Io { .. } => {
            (Code::Internal, "UPLOAD_FAILED", "check the disk of this host's data directory")
        }
    };
    let mut status = detailed(code, reason, &format!("upload {id}"), remedy, &error.to_string());
    if let UploadError::Offset { have } = error {
        status.metadata_mut().insert(OFFSET_HEADER, MetadataValue::from(*have));
    }
    status
}

/// Runs blocking file I/O and maps its error to a gRPC status.
async fn blocking<T: Send + 'static>(
    id: &str,
    work: impl FnOnce() -> Result<T, UploadError> + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|panic| Status::internal(panic.to_string()))?.map_err(|error| refused(id, &error))
}

/// Locks a complete upload of the caller's scope.
pub(super) async fn lock_upload(uploads: &Uploads, id: &str) -> Result<CompleteUpload, Status> {
    let (uploads, stored) = (uploads.clone(), stored_id(id));
    blocking(id, move || uploads.lock_complete(&stored)).await
}

/// HTTP service that receives upload chunks at `/upload/ID`.
#[derive(Clone)]
pub struct UploadEndpoint {
    uploads: Uploads,
    slots: Arc<Semaphore>,
}

impl UploadEndpoint {
    /// Creates the endpoint for this host's upload store.
    #[must_use]
    pub fn new(uploads: Uploads) -> Self {
        Self { uploads, slots: Arc::new(Semaphore::new(PIECES_MAX)) }
    }

    /// Handles a PUT or DELETE request. Returns the offset of the next chunk.
    async fn take(self, request: Request<Body>) -> Result<u64, Status> {
        let id = request.uri().path().rsplit('/').next().unwrap_or_default().to_owned();
        let (uploads, method) = (self.uploads, request.method().clone());
        match method {
            Method::PUT => {}
            Method::DELETE => {
                let gone = stored_id(&id);
                return blocking(&id, move || uploads.remove(&gone)).await.map(|()| 0);
            }
            _ => return Err(Status::unimplemented("uploads support only PUT and DELETE")),
        }
        let Some((size, offset)) = size_and_offset(request.uri().query().unwrap_or_default()) else {
            return Err(refused(&id, &UploadError::Size { size: 0 }));
        };
        let _place = self.slots.acquire_owned().await.map_err(|error| Status::internal(error.to_string()))?;
        let piece = tokio::time::timeout(
            PIECE_TIMEOUT,
            Limited::new(request.into_body(), UPLOAD_CHUNK_BYTES_MAX).collect(),
        );
        let piece = piece.await.map_err(|_| Status::deadline_exceeded("the chunk upload timed out"))?;
        let piece = piece.map_err(|error| match error.is::<LengthLimitError>() {
            true => {
                Status::invalid_argument(format!("a chunk can have at most {UPLOAD_CHUNK_BYTES_MAX} bytes"))
            }
            false => Status::aborted("the transfer of the chunk was interrupted"),
        })?;
        let (piece, to) = (piece.to_bytes(), stored_id(&id));
        blocking(&id, move || uploads.add(&to, size, offset, &piece)).await
    }
}

/// Parses the image size and the chunk offset from a URL query.
fn size_and_offset(query: &str) -> Option<(u64, u64)> {
    let named = |name: &str| {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        pairs.find(|(key, _)| *key == name)?.1.parse().ok()
    };
    named("size").zip(named("offset"))
}

impl NamedService for UploadEndpoint {
    const NAME: &'static str = UPLOADS;
}

impl Service<Request<Body>> for UploadEndpoint {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let taken = self.clone().take(request);
        Box::pin(async move {
            Ok(match taken.await {
                Ok(have) => {
                    let mut answer = Response::new(Body::empty());
                    *answer.status_mut() = StatusCode::NO_CONTENT;
                    answer.headers_mut().insert(OFFSET_HEADER, HeaderValue::from(have));
                    answer
                }
                Err(status) => status.into_http(),
            })
        })
    }
}

/// gRPC service `UploadService`.
pub struct UploadApi {
    copies: VolumeTransfers,
    uploads: Uploads,
    images: ImageApi,
}

impl UploadApi {
    #[must_use]
    pub fn new(copies: VolumeTransfers, uploads: Uploads, store: ImageStore) -> Self {
        let images = ImageApi::new(copies.context.clone(), store, copies.supervisor.clone());
        Self { copies, uploads, images }
    }
}

/// Stream of progress messages for the import of an upload.
pub type ImportStream = Pin<Box<dyn Stream<Item = Result<ImportUploadPart, Status>> + Send>>;

#[tonic::async_trait]
impl UploadService for UploadApi {
    type ImportStream = ImportStream;
    type ImportApplianceStream = ReceiverStream<Result<ImportAppliancePart, Status>>;

    async fn read_appliance(
        &self,
        request: tonic::Request<ReadApplianceRequest>,
    ) -> Result<tonic::Response<ReadApplianceResponse>, Status> {
        require_user(&request)?;
        appliance::read(&self.copies, &self.uploads, request.into_inner()).await.map(tonic::Response::new)
    }

    async fn import_appliance(
        &self,
        request: tonic::Request<ImportApplianceRequest>,
    ) -> Result<tonic::Response<Self::ImportApplianceStream>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let (copies, upload) = (self.copies.clone(), lock_upload(&self.uploads, &request.upload).await?);
        let (sender, parts) = mpsc::channel(1);
        let uploads = self.uploads.clone();
        scope::spawn(async move {
            let imported =
                appliance::import(&copies, &uploads, &principal, (request, upload), sender.closed()).await;
            drop(sender.send(imported).await);
        });
        Ok(tonic::Response::new(ReceiverStream::new(parts)))
    }

    async fn import(
        &self,
        request: tonic::Request<ImportUploadRequest>,
    ) -> Result<tonic::Response<ImportStream>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let targets = [request.template.is_some(), !request.volume.is_empty(), !request.image.is_empty()];
        if targets.iter().filter(|is_named| **is_named).count() != 1 {
            return Err(Status::invalid_argument(
                "an upload becomes either a template or a volume or an image: name one",
            ));
        }
        let (sender, parts) = mpsc::channel(QUEUED_PARTS);
        let (copies, uploads, images) = (self.copies.clone(), self.uploads.clone(), self.images.clone());
        scope::spawn(async move {
            let work = async {
                match request.image.is_empty() {
                    true => import(&copies, &uploads, &principal, request, &sender).await,
                    false => import_image(&images, uploads, &principal, request).await,
                }
            };
            tokio::select! {
                last = work => drop(sender.send(last).await),
                // The client disconnected; the upload is kept for the next attempt.
                () = sender.closed() => {}
            }
        });
        let parts: ImportStream = Box::pin(ReceiverStream::new(parts));
        Ok(tonic::Response::new(parts))
    }
}

/// Imports an upload unchanged as an image, and returns the final message.
async fn import_image(
    images: &ImageApi,
    uploads: Uploads,
    principal: &Principal,
    request: ImportUploadRequest,
) -> Result<ImportUploadPart, Status> {
    let ImportUploadRequest { meta, upload: id, image: name, file, .. } = request;
    let upload = lock_upload(&uploads, &id).await?;
    let source = tokio::fs::File::open(upload.folder().join(upload.file())).await?;
    let size_bytes = source.metadata().await?.len();
    let data = futures::stream::try_unfold(source, |mut source| async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        Ok((source.read_buf(&mut chunk).await? > 0).then_some((chunk, source)))
    });
    let image = images.create(principal, v1::ImageHeader { meta, name, size_bytes, file }, data).await?;
    drop(tokio::task::spawn_blocking(move || upload.remove()));
    Ok(ImportUploadPart { disk_bytes: size_bytes, image: Some(image), ..ImportUploadPart::default() })
}

/// Imports an upload as a volume or template, and returns the final message that describes the result.
async fn import(
    copies: &VolumeTransfers,
    uploads: &Uploads,
    principal: &Principal,
    request: ImportUploadRequest,
    client: &mpsc::Sender<Result<ImportUploadPart, Status>>,
) -> Result<ImportUploadPart, Status> {
    let ImportUploadRequest { meta, upload: id, template: named, volume: name, replicas, .. } = request;
    let state = copies.context.read().await?;
    // Validate the new template's settings first, so that an invalid request fails before the whole image is read.
    let template = named.clone().map(|named| new_template(&state, state.new_spec(), named)).transpose()?;
    if let Some(template) = &template {
        found(state.check_new_template(template))?;
    }
    let upload = lock_upload(uploads, &id).await?;
    let downloads = Downloads { launch: copies.supervisor.launch(), folder: upload.folder().to_owned() };
    let mut image = downloads.read(&upload)?;
    let size_bytes = loop {
        match image.next().await? {
            DownloadEvent::Whole { bytes, .. } => break volume_bytes(bytes),
            DownloadEvent::Reached { .. } | DownloadEvent::Unchanged => {}
        }
    };
    // Send the disk size to the client. A send error means that the client has disconnected, which the caller detects.
    drop(client.send(Ok(ImportUploadPart { disk_bytes: size_bytes, ..ImportUploadPart::default() })).await);
    let is_template = template.is_some();
    let header = ImportVolumeHeader {
        meta,
        name,
        size_bytes,
        replicas,
        template: named.map(Box::new),
        ..Default::default()
    };
    let Imported { outcome, state, boot, notes } =
        copies.import_fetched(principal, (header, template), image).await?;
    let mut part = ImportUploadPart { disk_bytes: size_bytes, ..ImportUploadPart::default() };
    if is_template {
        part.task = Some(v1::Task { notes, ..views::task_begun(&state, outcome)? });
    } else {
        let Outcome::Volume(volume) = outcome else { return Err(views::unexpected(outcome)) };
        part.volume = Some(v1::Volume { boot, ..views::volume(&state, found(state.volume(volume))?) });
    }
    // Delete the uploaded file in the background, since removing a large file is slow.
    drop(tokio::task::spawn_blocking(move || upload.remove()));
    Ok(part)
}

/// Returns the ID under which an upload is stored. Each scope has its own IDs, so that it can't take another's upload.
fn stored_id(id: &str) -> String {
    match format_pairs(&scope::current()).as_str() {
        "" => id.to_owned(),
        scope => blake3::hash(format!("{scope} {id}").as_bytes()).to_string(),
    }
}
