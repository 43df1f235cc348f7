//! The gRPC service `ImageService`: imports, lists and deletes kernels, initrds, CDs and firmware.

use crate::agent::{image_status, spread_status};
use crate::{rpc::pagination, views};
use catalogue::RemoteFile;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use pool_state::{Command, Outcome, command::ImageCommand, state::ContentHash};
use poold_core::auth::{Principal, require_user};
use poold_core::{clock::pool_ms, context::NodeContext, status::detailed};
use poold_host::images::{ImageStore, firmware, push};
use poold_host::supervisor::Supervisor;
use poold_host::transfers::{DownloadEvent, Downloads};
use proto::{
    ByteCount, ImageId,
    v1::{
        DeleteImageRequest, FetchImagePart, FetchImageRequest, Image, ImageChunk, ImageHeader,
        ImportFirmwareRequest, ImportFirmwareResponse, ListImagesRequest, ListImagesResponse,
        image_chunk::Part, image_service_server::ImageService, import_volume_part,
    },
};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

/// Interval between the progress messages of a download.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// gRPC service `ImageService`.
#[derive(Clone)]
pub struct ImageApi {
    context: NodeContext,
    store: ImageStore,
    supervisor: Supervisor,
}

impl ImageApi {
    pub fn new(context: NodeContext, store: ImageStore, supervisor: Supervisor) -> Self {
        Self { context, store, supervisor }
    }

    /// Returns whether an image is a CD, or `None` if this host can't read it.
    async fn is_cd(&self, content: ContentHash) -> Option<bool> {
        use tokio::io::AsyncReadExt as _;
        let (mut head, (file, _)) = (Vec::new(), self.store.read(content).await.ok()?);
        file.take(images::CD_HEAD_BYTES as u64).read_to_end(&mut head).await.ok()?;
        Some(images::is_cd(&head))
    }

    /// Creates an image from a stream of bytes, and replicates it.
    pub(super) async fn create(
        &self,
        principal: &Principal,
        header: ImageHeader,
        data: impl Stream<Item = Result<Vec<u8>, Status>>,
    ) -> Result<Image, Status> {
        let Self { context, store, .. } = self;
        if !proto::limits::is_valid_name(&header.name) {
            return Err(Status::invalid_argument(format!(
                "`{}` is not a valid name for an image",
                header.name
            )));
        }
        let command = |blake3, holders| {
            let (name, size) = (header.name.clone(), ByteCount(header.size_bytes));
            Command::Image(ImageCommand::CreateImage { name, blake3, size, holders })
        };
        let state = context.read().await?;
        // Refuse a taken name before gigabytes are sent.
        if views::answered(&state, header.meta.as_ref()).is_none() {
            views::found(state.rehearse(command(ContentHash([0; 32]), vec![context.host]), pool_ms()))?;
        }
        let digest = receive(store, &header, data).await?;
        let state = context.read().await?;
        // Answer a retried request with its original outcome. A second proposal could differ in which hosts hold the
        // image.
        if let Some(Outcome::Image(image)) = views::answered(&state, header.meta.as_ref())
            && state.images.get(&image).is_none_or(|it| (&it.name, it.blake3) == (&header.name, digest))
        {
            return Ok(views::image(&state, views::found(state.image(image))?));
        }
        let holders = push(store, &context.clients, &state, context.host, digest).await.map_err(|error| {
            store.mark_unreferenced(digest);
            spread_status(&error)
        })?;
        let (outcome, state) =
            context.change(principal, header.meta.clone(), command(digest, holders)).await?;
        let Outcome::Image(image) = outcome else { return Err(views::unexpected(outcome)) };
        Ok(views::image(&state, views::found(state.image(image))?))
    }

    /// Creates an image from a URL, and reports the progress to `client`. Returns the last message.
    async fn download(
        &self,
        principal: &Principal,
        request: FetchImageRequest,
        client: &mpsc::Sender<Result<FetchImagePart, Status>>,
    ) -> Result<FetchImagePart, Status> {
        let FetchImageRequest { meta, name, url, checksum } = request;
        let remote =
            RemoteFile::new(&url, &checksum).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let file = remote.name().to_owned();
        let downloads =
            Downloads { launch: self.supervisor.launch(), folder: self.context.data_dir.join("downloads") };
        let mut download = downloads.stream(&self.context, remote)?;
        let DownloadEvent::Whole { bytes: size_bytes, .. } = download.next().await? else {
            return Err(Status::internal("the download process did not report the file's size"));
        };
        let progress = |fetched_bytes| FetchImagePart { fetched_bytes, image_bytes: size_bytes, image: None };
        let mut report_at = Instant::now();
        let data = ReceiverStream::new(download.parts(1)).map_ok(|part| {
            let Some(import_volume_part::Part::Piece(piece)) = part.part else { return Vec::new() };
            // A slow client misses progress messages, and does not slow the download.
            if Instant::now() >= report_at && client.try_send(Ok(progress(piece.offset))).is_ok() {
                report_at = Instant::now() + PROGRESS_INTERVAL;
            }
            piece.data.into()
        });
        let image = self.create(principal, ImageHeader { meta, name, size_bytes, file }, data).await?;
        Ok(FetchImagePart { image: Some(image), ..progress(size_bytes) })
    }
}

/// Writes an image to the local image store. A bad CD image is refused after its first bytes.
async fn receive(
    store: &ImageStore,
    header: &ImageHeader,
    data: impl Stream<Item = Result<Vec<u8>, Status>>,
) -> Result<ContentHash, Status> {
    let mut writer = store.begin(header.size_bytes).await.map_err(|error| image_status(&error))?;
    let (mut data, mut head) = (std::pin::pin!(data.fuse()), Vec::new());
    while head.len() < images::HEAD_BYTES
        && let Some(chunk) = data.try_next().await?
    {
        head.extend(chunk);
    }
    images::check_cd(&header.file, &head, header.size_bytes).map_err(|error| {
        let object = format!("image {}", header.name);
        detailed(Code::InvalidArgument, "BAD_FILE", &object, error.remedy(), &error.to_string())
    })?;
    writer.write(&head).await.map_err(|error| image_status(&error))?;
    while let Some(chunk) = data.try_next().await? {
        writer.write(&chunk).await.map_err(|error| image_status(&error))?;
    }
    writer.finish(None).await.map_err(|error| image_status(&error))
}

#[tonic::async_trait]
impl ImageService for ImageApi {
    type FetchStream = ReceiverStream<Result<FetchImagePart, Status>>;

    async fn import(&self, request: Request<Streaming<ImageChunk>>) -> Result<Response<Image>, Status> {
        let principal = require_user(&request)?;
        let mut stream = request.into_inner();
        let first = stream.message().await?.and_then(|chunk| chunk.part);
        let Some(Part::Header(header)) = first else {
            return Err(Status::invalid_argument("the first message of an import must carry the header"));
        };
        let data = stream.map(|chunk| match chunk?.part {
            Some(Part::Data(data)) => Ok(data),
            _ => Err(Status::invalid_argument("only the first message of an import carries a header")),
        });
        self.create(&principal, header, data).await.map(Response::new)
    }

    async fn fetch(
        &self,
        request: Request<FetchImageRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let (principal, api) = (require_user(&request)?, self.clone());
        let (sender, parts) = mpsc::channel(1);
        tokio::spawn(async move {
            tokio::select! {
                last = api.download(&principal, request.into_inner(), &sender) => drop(sender.send(last).await),
                () = sender.closed() => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(parts)))
    }

    async fn import_firmware(
        &self,
        request: Request<ImportFirmwareRequest>,
    ) -> Result<Response<ImportFirmwareResponse>, Status> {
        let principal = require_user(&request)?;
        let firmware::Imported { image, warnings, unchanged } =
            firmware::import(&self.context, &principal, request.into_inner()).await?;
        let state = self.context.consensus.local();
        let image = Some(views::image(&state, views::found(state.image(image))?));
        Ok(Response::new(ImportFirmwareResponse { image, warnings, unchanged }))
    }

    async fn list(
        &self,
        request: Request<ListImagesRequest>,
    ) -> Result<Response<ListImagesResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let mut images = Vec::new();
        for image in state.images.values() {
            images.push(Image { is_cd: self.is_cd(image.blake3).await, ..views::image(&state, image) });
        }
        pagination::answer(
            request.get_ref(),
            ListImagesResponse { revision: state.revision, images, ..Default::default() },
        )
    }

    async fn delete(&self, request: Request<DeleteImageRequest>) -> Result<Response<Image>, Status> {
        let principal = require_user(&request)?;
        let DeleteImageRequest { meta, image } = request.into_inner();
        let before = self.context.read().await?;
        let Some(found) = views::to_delete(&before, meta.as_ref(), before.resolve_image(&image))? else {
            return Ok(Response::new(Image { name: image, ..Image::default() }));
        };
        // Build the response first, because it describes the image that is about to be deleted.
        let image = views::image(&before, found);
        self.context
            .change(&principal, meta, Command::Image(ImageCommand::DeleteImage { image: ImageId(image.id) }))
            .await?;
        Ok(Response::new(image))
    }
}
