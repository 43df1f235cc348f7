//! The `poolctl image` commands: import, list and delete CDs, kernels and initrds.

use crate::{
    batch,
    cells::{bytes, timestamp, words},
    client::{Client, call, new_meta},
    failure::{Exit, Failure},
    input::{self, spawn_reader},
    output::Object,
    progress::Upload,
    reference,
    session::Session,
};
use clap::{Subcommand, ValueHint};
use futures::{Stream, StreamExt as _, stream};
use proto::{
    ByteCount, ImageId,
    limits::CHUNK_BYTES,
    v1::{
        self, DeleteImageRequest, FetchImageRequest, Image, ImageChunk, ImageHeader, ListImagesRequest,
        image_chunk::Part, image_service_client::ImageServiceClient,
    },
};
use std::{
    fs::File,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// Timeout for uploading an image to one host, in addition to the time that its size takes at the lowest rate.
const IMPORT_LIMIT: Duration = Duration::from_secs(600);
const IMPORT_BYTES_PER_S_MIN: u64 = 256 << 10;

/// `poolctl image …`
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Import an ISO file, a kernel or an initrd as an image
    Import {
        /// Name of the new image
        #[arg(value_parser = reference::name)]
        name: String,
        /// File to import, `-` for standard input, or a URL that a host downloads
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
        /// SHA-256 or SHA-512 that the file at the URL must have
        #[arg(long, value_name = "HEX")]
        checksum: Option<String>,
    },
    /// List images
    List,
    /// Delete an image
    Delete {
        /// Full name or ID of each image
        #[arg(required = true, value_name = "IMAGE", value_parser = reference::name)]
        images: Vec<String>,
    },
}

/// Runs a `poolctl image` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request or the file can't be read.
pub async fn run(command: ImageCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        ImageCommand::Import { name, file, checksum } => {
            let image = match (file.to_str().filter(|text| text.contains("://")), checksum) {
                (Some(url), checksum) => fetch(session, name, url, checksum.unwrap_or_default()).await?,
                (None, None) => import(&session.client, &name, &file).await?,
                (None, Some(_)) => {
                    let failure =
                        Failure::new(Exit::Usage, "USAGE", "--checksum", "it applies only to a URL");
                    return Err(failure.with_remedy("check a local file with sha256sum"));
                }
            };
            let sentence = format!("image {} of {} imported", image.name, ByteCount(image.size_bytes));
            session.output.changed(&image, &sentence)
        }
        ImageCommand::List => {
            let images =
                call!(session.client, ImageServiceClient, list, ListImagesRequest::default()).await?;
            session.output.list(images.revision, &images.images)
        }
        ImageCommand::Delete { images } => {
            let delete = async |session: &mut Session, image: String| {
                let request = DeleteImageRequest { meta: new_meta(), image };
                let image = call!(session.client, ImageServiceClient, delete, request).await?;
                let sentence = format!("image {} deleted", image.name);
                session.output.changed(&image, &sentence)
            };
            batch::each(session, images, delete).await
        }
    }
}

/// Makes a host download an image, and shows its progress.
async fn fetch(session: &Session, name: String, url: &str, checksum: String) -> Result<Image, Failure> {
    let object = format!("image {name}");
    catalogue::RemoteFile::new(url, &checksum)
        .map_err(|error| Failure::new(Exit::Usage, "USAGE", &object, error.to_string()))?;
    let request = FetchImageRequest { meta: new_meta(), name, url: url.to_owned(), checksum };
    let (mut parts, mut bar) = (call!(session.client, ImageServiceClient, fetch, request).await?, None);
    while let Some(part) = parts.message().await? {
        if let Some(image) = part.image {
            return Ok(image);
        }
        bar.get_or_insert_with(|| Upload::new(part.image_bytes)).sent(part.fetched_bytes);
    }
    Err(Failure::new(Exit::Failed, "CONNECTION_LOST", object, "the connection was lost; repeat the command"))
}

async fn import(client: &Client, name: &str, path: &Path) -> Result<Image, Failure> {
    let refuse = |error: std::io::Error| {
        Failure::new(Exit::Failed, "BAD_FILE", format!("file {}", path.display()), error.to_string())
    };
    // Open the file on a separate thread, because standard input may block indefinitely. A named pipe is rejected
    // without blocking.
    let named = path.to_owned();
    let file = spawn_reader(move || input::open(&named)).await;
    let file = file.map_err(|panic| Failure::local("reading the image", panic))?.map_err(refuse)?;
    let metadata = file.metadata().map_err(refuse)?;
    if !metadata.is_file() {
        return Err(refuse(std::io::Error::other("it is not a regular file")));
    }
    if metadata.len() == 0 {
        return Err(refuse(std::io::Error::other("it is empty")));
    }
    let header = ImageHeader {
        meta: new_meta(),
        name: name.to_owned(),
        size_bytes: metadata.len(),
        file: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
    };
    let upload = Arc::new(Upload::new(metadata.len()));
    let trouble = ReadErrorSlot::default();
    let limit = IMPORT_LIMIT + Duration::from_secs(metadata.len() / IMPORT_BYTES_PER_S_MIN);
    let opened = client.transfer(limit, |channel| {
        // Create a new chunk stream for each attempt, so that a retry uploads the file from the start.
        let chunks = chunks(header.clone(), file.try_clone(), (Arc::clone(&upload), Arc::clone(&trouble)));
        async move { ImageServiceClient::new(channel).import(chunks).await }
    });
    let imported = opened.await;
    match trouble.lock().unwrap_or_else(PoisonError::into_inner).take() {
        Some(error) => Err(refuse(error)),
        None => imported,
    }
}

/// Shared slot for a read error that ends an upload.
type ReadErrorSlot = Arc<Mutex<Option<std::io::Error>>>;

/// Returns the message stream of an import. A read error ends it early, and the pool then rejects the image as too
/// short.
fn chunks(
    header: ImageHeader,
    file: std::io::Result<File>,
    (upload, trouble): (Arc<Upload>, ReadErrorSlot),
) -> impl Stream<Item = ImageChunk> + Send + 'static {
    let first = ImageChunk { part: Some(Part::Header(header)) };
    let data = stream::unfold((file, 0u64), move |(file, sent)| {
        let (upload, trouble) = (Arc::clone(&upload), Arc::clone(&trouble));
        async move {
            let mut data = vec![0; CHUNK_BYTES];
            // Read at an explicit offset: all upload attempts share one file offset, and an abandoned one may still be
            // reading.
            let read = file
                .and_then(|file| file.read_at(&mut data, sent).map(|len| data.truncate(len)).map(|()| file));
            let file = match read {
                Ok(file) => (!data.is_empty()).then_some(file)?,
                Err(error) => {
                    *trouble.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
                    return None;
                }
            };
            let sent = sent + data.len() as u64;
            upload.sent(sent);
            Some((ImageChunk { part: Some(Part::Data(data)) }, (Ok(file), sent)))
        }
    });
    stream::iter([first]).chain(data)
}

impl Object for v1::Image {
    const KIND: &'static str = "Image";
    const COLUMNS: &'static [&'static str] = &["NAME", "SIZE", "HOSTS"];
    const WIDE: &'static [&'static str] = &["ID", "BLAKE3", "CREATED"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            bytes(self.size_bytes),
            words(&self.hosts),
            ImageId(self.id).to_string(),
            self.blake3.clone(),
            timestamp(self.created_ms),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[tokio::test]
    async fn an_abandoned_attempt_does_not_disturb_the_next_one() {
        let mut file = tempfile::tempfile().unwrap();
        let content = vec![7; CHUNK_BYTES];
        file.write_all(&content).unwrap();
        let attempt = || {
            let watched = (Arc::new(Upload::new(content.len() as u64)), ReadErrorSlot::default());
            chunks(ImageHeader::default(), file.try_clone(), watched).skip(1).collect::<Vec<_>>()
        };
        let (abandoned, next) = (attempt(), attempt());
        assert_eq!(abandoned.await.len(), 1);
        assert_eq!(next.await, [ImageChunk { part: Some(Part::Data(content)) }]);
    }

    #[tokio::test]
    async fn an_import_is_a_header_and_the_whole_file_each_time() {
        let mut file = tempfile::tempfile().unwrap();
        let content: Vec<u8> = (0..CHUNK_BYTES + 5).map(|i| (i % 251) as u8).collect();
        file.write_all(&content).unwrap();
        for _attempt in 0..2 {
            let header = ImageHeader { name: "a".to_owned(), ..Default::default() };
            let upload = Arc::new(Upload::new(content.len() as u64));
            let watched = (upload, ReadErrorSlot::default());
            let parts: Vec<ImageChunk> = chunks(header, file.try_clone(), watched).collect().await;
            assert!(matches!(&parts[0].part, Some(Part::Header(header)) if header.name == "a"));
            let mut sent = Vec::new();
            for part in &parts[1..] {
                let Some(Part::Data(data)) = &part.part else { panic!("a header in the middle") };
                assert!(data.len() <= CHUNK_BYTES);
                sent.extend_from_slice(data);
            }
            assert_eq!(sent, content);
        }
    }

    #[tokio::test]
    async fn trouble_with_the_file_ends_an_import_and_is_told() {
        let (upload, trouble) = (Arc::new(Upload::new(1)), ReadErrorSlot::default());
        let folder = File::open("/").unwrap();
        let watched = (upload, Arc::clone(&trouble));
        let parts: Vec<ImageChunk> = chunks(ImageHeader::default(), Ok(folder), watched).collect().await;
        assert_eq!(parts.len(), 1, "more than the header");
        assert!(trouble.lock().unwrap().is_some());
    }
}
