//! Uploads the archive of a container image or a root file system, which a host then unpacks.

use crate::{
    client::{call, new_meta},
    failure::{Exit, Failure},
    input,
    progress::{Spinner, Upload},
    session::Session,
};
use proto::ByteCount;
use proto::v1::{
    ContainerImage, ContainerImageProgress, ImportContainerImageRequest, NewTemplate, Task, Template,
    container_image_service_client::ContainerImageServiceClient,
};
use std::fs::{self, File};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::{io, ops::ControlFlow, path::Path};
use tonic::codegen::{Bytes, http::Request};
use tonic::{Status, Streaming};

/// Size of an upload's chunks. The host syncs each one to its disk.
const CHUNK_BYTES: u64 = 8 << 20;
/// How often the host may ask for another offset: to resume an upload, and after each failover.
const JUMPS_MAX: u32 = 8;

/// Imports an archive, and returns the host's last message.
pub async fn import(
    path: &Path,
    request: ImportContainerImageRequest,
    session: &Session,
) -> Result<ContainerImageProgress, Failure> {
    let (object, path) = (format!("file {}", path.display()), path.to_owned());
    let opened =
        input::spawn_reader(move || open(&path)).await.map_err(|panic| Failure::local(&object, panic))?;
    let archive =
        opened.map_err(|error| Failure::new(Exit::Failed, "BAD_FILE", &object, error.to_string()))?;
    let of_file = |failure: Failure| match failure.reason.as_str() {
        reason if reason == "IMAGE_UNREADABLE" || reason.starts_with("UPLOAD") => {
            Failure { object: object.clone(), ..failure }
        }
        _ => failure,
    };
    upload(&archive, &object, session).await.map_err(of_file)?;
    let request = ImportContainerImageRequest { meta: new_meta(), upload: archive.upload.clone(), ..request };
    let parts = call!(session.client, ContainerImageServiceClient, import, request).await.map_err(of_file)?;
    follow(parts, &object, session).await.map_err(of_file)
}

/// Imports a root archive, and returns the task that completes its template.
pub async fn import_root(
    path: &Path,
    template: NewTemplate,
    replicas: Option<u32>,
    session: &Session,
) -> Result<Task, Failure> {
    let (kind, template, replicas) = ("system".to_owned(), Some(template), replicas.unwrap_or(0));
    let request = ImportContainerImageRequest { kind, template, replicas, ..Default::default() };
    // A request with VM settings always makes a new version.
    Ok(import(path, request, session).await?.task.unwrap_or_default())
}

/// Returns the container image of a template's newest version; it is empty for the template of an ordinary VM.
pub fn image_of(template: &Template) -> ContainerImage {
    template.versions.first().and_then(|it| it.spec.clone()?.container?.image).unwrap_or_default()
}

struct Archive {
    file: File,
    bytes: u64,
    /// The upload's ID.
    upload: String,
}

/// Opens an archive. An unchanged file keeps its upload ID, so that a repeated command resumes, but the file's lock
/// gives that ID to only one command at a time.
fn open(path: &Path) -> io::Result<Archive> {
    let file = input::open(path)?;
    let facts = file.metadata()?;
    if facts.len() == 0 {
        return Err(io::Error::other("it is empty"));
    }
    let upload = match (file.try_lock(), fs::read("/proc/sys/kernel/random/boot_id")) {
        (Ok(()), Ok(boot)) => {
            let identity = (boot, facts.dev(), facts.ino(), facts.len(), facts.ctime(), facts.ctime_nsec());
            format!("{:016x}", BuildHasherDefault::<DefaultHasher>::new().hash_one(identity))
        }
        _ => uuid::Uuid::new_v4().to_string(),
    };
    Ok(Archive { file, bytes: facts.len(), upload })
}

async fn upload(archive: &Archive, object: &str, session: &Session) -> Result<(), Failure> {
    let Archive { file, bytes, upload } = archive;
    let (bar, mut offset, mut jumps) = (Upload::new(*bytes), 0, 0);
    while offset < *bytes {
        let mut chunk = vec![0; CHUNK_BYTES.min(bytes - offset) as usize];
        file.read_exact_at(&mut chunk, offset).map_err(|error| Failure::local(object, error))?;
        let request =
            Request::put(format!("/upload/{upload}?size={bytes}&offset={offset}")).body(Bytes::from(chunk));
        let response =
            session.client.forward(&request.map_err(|error| Failure::local(object, error))?).await?;
        let refusal = Status::from_header_map(response.headers());
        jumps += u32::from(refusal.is_some());
        let next = response.headers().get("upload-offset").and_then(|it| it.to_str().ok()?.parse().ok());
        offset =
            next.filter(|_| jumps <= JUMPS_MAX).ok_or_else(|| refusal.map_or(lost(object), Failure::from))?;
        bar.sent(offset);
    }
    Ok(())
}

fn lost(object: &str) -> Failure {
    Failure::new(
        Exit::Failed,
        "CONNECTION_LOST",
        object,
        "the host stopped answering before the image was complete",
    )
    .with_remedy("repeat the command")
}

/// Shows the progress of a pull or an import, and returns its last message.
pub async fn follow(
    mut parts: Streaming<ContainerImageProgress>,
    object: &str,
    session: &Session,
) -> Result<ContainerImageProgress, Failure> {
    let (spinner, mut last) = (Spinner::new(object), None);
    let show = |part: ContainerImageProgress| {
        if !part.template.is_empty() {
            last = Some(part);
            return Ok(ControlFlow::Break(()));
        }
        spinner.describe(&match part.done_bytes.saturating_mul(100).checked_div(part.total_bytes) {
            Some(percent) => format!("{} {percent}% of {}", part.phase, ByteCount(part.total_bytes)),
            None => part.phase,
        });
        Ok(ControlFlow::Continue(()))
    };
    let _ = session.client.read(&mut parts, show).await?;
    last.ok_or_else(|| lost(object))
}
