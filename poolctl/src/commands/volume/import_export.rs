//! The `poolctl volume import` and `export` commands: stream disk images to and from the pool.

use super::{
    destination::{Destination, DiskFormat},
    skipped::{Skipped, check_none_skipped, damaged},
    source::{Image, PartSink, file_failure},
    view::too_large,
};
use crate::{
    client::{Channel, call, new_meta},
    failure::{Exit, Failure},
    input::{self, spawn_reader},
    output,
    progress::Upload,
    session::Session,
};
use images::{Base, Comparison, Draft, Format, Identity, ImageError, format_of};
use prost::Message as _;
use proto::{
    ByteCount,
    limits::volume_bytes,
    v1::{
        BootInspection, ErrorDetail, ExportVolumeHeader, ExportVolumePart, ExportVolumeRequest,
        ImportVolumeHeader, ImportVolumePart, SnapshotRef, VolumePiece, VolumeRef, export_volume_part,
        snapshot_service_client::SnapshotServiceClient, volume_service_client::VolumeServiceClient,
    },
};
use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status};

/// Timeout for an import, equal to the pool's own limit.
const IMPORT_LIMIT: Duration = Duration::from_secs(4 * 3600);

/// Time for which a failed import waits for its reader, which may know the cause.
const READER_LIMIT: Duration = Duration::from_secs(5);

/// Initial size of the volume for a stream of unknown length.
const FIRST_GUESS_BYTES: u64 = 64 << 20;

/// Timeout for the first message of an export, which includes opening the volume.
const OPEN_LIMIT: Duration = Duration::from_secs(90);

/// Capacity, in messages, of the queue between the thread that accesses the image file and the network stream.
const PARTS_AHEAD: usize = 4;

impl From<DiskFormat> for Format {
    fn from(format: DiskFormat) -> Self {
        match format {
            DiskFormat::Raw => Self::Raw,
            DiskFormat::Qcow2 => Self::Qcow2,
        }
    }
}

/// Opens an image on a separate thread, because that may scan the whole file.
///
/// # Errors
/// Fails if the file is not a supported image, or is damaged or truncated.
async fn open_in_thread<T: Send + 'static>(
    path: &Path,
    open: impl FnOnce(&Path) -> Result<T, ImageError> + Send + 'static,
) -> Result<T, Failure> {
    let file = path.to_owned();
    let opened = spawn_reader(move || open(&file)).await;
    let opened = opened.map_err(|panic| Failure::local("reading the image", panic))?;
    opened.map_err(|error| file_failure(path, &error))
}

/// Imports a disk image as a new volume. A failed import leaves no volume behind.
///
/// # Errors
/// Fails if the image is invalid or incomplete, or the pool rejects it.
pub async fn import(session: &mut Session, name: String, image: Image, replicas: u32) -> Result<(), Failure> {
    let header = ImportVolumeHeader { meta: new_meta(), name, replicas, ..ImportVolumeHeader::default() };
    let send = |channel, parts| async move { VolumeServiceClient::new(channel).import(parts).await };
    let volume = upload(session, header, image, send).await?;
    if let Some(boot) = volume.boot.as_ref().filter(|boot| !boot.boots) {
        let BootInspection { found, remedy, .. } = boot;
        output::warning(&match boot.needs_q35 {
            true => format!("volume {}: a VM needs the q35 machine to boot from it: {found}", volume.name),
            false => format!("volume {}: no VM can boot from it: {found}; {remedy}", volume.name),
        });
    }
    let sentence = format!("volume {} of {} imported", volume.name, ByteCount(volume.size_bytes));
    session.output.changed(&volume, &sentence)?;
    too_large(&volume).iter().for_each(|text| output::warning(text));
    super::redundancy::warn_of_new(&volume);
    Ok(())
}

/// Uploads a disk image through the streaming call `send` and returns its response.
///
/// # Errors
/// Same as [`import`].
pub async fn upload<T: 'static, F, Fut>(
    session: &mut Session,
    header: ImportVolumeHeader,
    image: Image,
    send: F,
) -> Result<T, Failure>
where
    F: Fn(Channel, ReceiverStream<ImportVolumePart>) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let may_grow = image.is_endless();
    let disk = open_in_thread(&image.path.clone(), move |_| image.open(may_grow)).await?;
    let (size_bytes, grows) =
        (disk.stream.size.map_or(FIRST_GUESS_BYTES, volume_bytes), disk.stream.size.is_none());
    upload_disks(
        session,
        ImportVolumeHeader { size_bytes, grows, ..header },
        |sink| sink.send_each(vec![disk]),
        send,
    )
    .await
}

/// Uploads disks in a single streaming call. `read` sends their data, on a thread where it may block.
///
/// # Errors
/// Same as [`import`].
pub async fn upload_disks<T: 'static, F, Fut>(
    session: &mut Session,
    header: ImportVolumeHeader,
    read: impl FnOnce(&PartSink) -> Result<(), Failure> + Send + 'static,
    send: F,
) -> Result<T, Failure>
where
    F: Fn(Channel, ReceiverStream<ImportVolumePart>) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let (parts, queue) = mpsc::channel(PARTS_AHEAD);
    let sent = spawn_reader(move || read(&PartSink::begin(parts, header)));
    // Don't retry the upload on a new connection: the pool discards a partial upload when its connection closes, and
    // the stream can be read only once.
    let stream = Arc::new(Mutex::new(Some(ReceiverStream::new(queue))));
    let imported = session.client.transfer(IMPORT_LIMIT, |channel| {
        let stream = stream.lock().unwrap_or_else(PoisonError::into_inner).take();
        let sent = stream.map(|stream| send(channel, stream));
        async move { sent.ok_or_else(connection_lost)?.await }
    });
    let imported = imported.await.map_err(|failure| match failure.reason.as_str() {
        // A timeout closes the connection, which makes the pool discard the partial import. Say so in the error.
        "TIMED_OUT" => {
            let cause = failure.cause.split(';').next().unwrap_or_default();
            let cause = format!("{cause}; the import was aborted, and the pool deletes the partial data");
            Failure {
                cause,
                remedy: "repeat the command with a longer --timeout, or none".to_owned(),
                ..failure
            }
        }
        _ => failure,
    });
    // Dropping the stream stops the reader, unless it is waiting for a pipe or a server.
    drop(stream);
    if let Ok(sent) = tokio::time::timeout(READER_LIMIT, sent).await {
        sent.map_err(|panic| Failure::local("reading the image", panic))??;
    }
    imported
}

/// Returns the error for an import that was cut off because the serving host failed or is a witness, which stores no
/// data. If the user repeats the command, it goes to another host.
fn connection_lost() -> Status {
    let detail = ErrorDetail { remedy: "run the command again".to_owned(), ..ErrorDetail::default() };
    let message = "the connection was lost; the pool deletes the partial data";
    Status::with_details(Code::Aborted, message, detail.encode_to_vec().into())
}

/// Specifies what a volume export contains: a snapshot or the current data, in full or incrementally.
pub struct ExportSelection {
    /// Name of the snapshot to export; empty for the volume's current state.
    pub snapshot: String,
    /// Older snapshot for an incremental export; empty for a full export.
    pub since: String,
    /// Earlier export of the snapshot `since`, which becomes the backing file of the incremental export.
    pub backing: Option<PathBuf>,
    /// Whether to write zeros for blocks that no replica can read.
    pub skip_damaged: bool,
}

/// Exports a volume to a new file or to standard output.
///
/// # Errors
/// Fails if the file can't be written or the pool rejects the request.
pub async fn export(
    session: &mut Session,
    volume: String,
    part: ExportSelection,
    (path, format): (&Path, Option<DiskFormat>),
) -> Result<(), Failure> {
    let ExportSelection { snapshot, since, backing, skip_damaged } = part;
    if let (Some(_), Some(DiskFormat::Raw)) = (&backing, format) {
        let cause = "a raw file can't be based on another file; omit --format";
        return Err(Failure::new(Exit::Usage, "BAD_FORMAT", format!("file {}", path.display()), cause));
    }
    // Create the output file first, so that a bad path fails before the pool opens the volume.
    let is_output = path == Path::new(input::STANDARD);
    let destination = if is_output {
        Destination::output(format, backing.is_some())?
    } else {
        let format = match format {
            Some(format) => format.into(),
            None => format_by_name(path, (&volume, &snapshot, &since))?,
        };
        // If damaged blocks are skipped, the exported file may differ from the snapshot, so don't record the snapshot's
        // identity in it.
        let shown = if skip_damaged { "" } else { &snapshot };
        let known =
            [identity_of(session, &volume, shown).await?, identity_of(session, &volume, &since).await?];
        let (volume, snapshot) = (volume.clone(), since.clone());
        let older =
            ExportVolumeRequest { meta: new_meta(), volume, snapshot, skip_damaged, ..Default::default() };
        Destination::File(Box::new(begin(session, path, backing.map(|it| (it, older)), format, known).await?))
    };
    let request = ExportVolumeRequest { meta: new_meta(), volume, snapshot, since, skip_damaged };
    let write = move |size, pieces: Pieces| write_image(destination, size, pieces);
    let Download { volume, size, written, skipped } = download(session, request, write).await?;
    let is_complete = check_none_skipped(&format!("volume {volume}"), skipped);
    if is_output {
        // Standard output carries the image, so print nothing else to it.
        return written.map_err(|error| Failure::local("standard output", error)).and(is_complete);
    }
    written.map_err(|error| file_failure(path, &error)).and(is_complete)?;
    let sentence = format!("volume {volume} ({}) exported to {}", ByteCount(size), path.display());
    let volume = call!(session.client, VolumeServiceClient, show, VolumeRef { r#ref: volume }).await?;
    session.output.changed(&volume, &sentence)
}

/// Result of downloading a volume.
pub struct Download<T> {
    pub volume: String,
    pub size: u64,
    /// Result of writing the downloaded data locally.
    pub written: Result<T, ImageError>,
    /// Number of damaged blocks that were sent as zeros.
    pub skipped: u64,
}

/// Downloads a volume. `write` receives its size and pieces, on a thread where it may block.
///
/// # Errors
/// Fails if the pool rejects the request or the stream breaks.
pub async fn download<T: Send + 'static>(
    session: &mut Session,
    request: ExportVolumeRequest,
    write: impl FnOnce(u64, Pieces) -> Result<T, ImageError> + Send + 'static,
) -> Result<Download<T>, Failure> {
    let opened =
        call!(session.client, VolumeServiceClient, export, request.clone(), transfer within OPEN_LIMIT);
    let mut parts = opened.await?;
    let first = parts.message().await?.and_then(|part| part.part);
    let Some(export_volume_part::Part::Header(header)) = first else {
        return Err(Failure::local("response from the pool", "the export does not begin with a header"));
    };
    let ExportVolumeHeader { volume, size_bytes: size } = header;
    let (sender, queue) = mpsc::channel(PARTS_AHEAD);
    let writing = tokio::task::spawn_blocking(move || write(size, Pieces(queue)));
    let mut skipped = Skipped::default();
    let received = async {
        loop {
            let part = tokio::select! {
                part = parts.message() => part.map_err(|status| match status.code() {
                    Code::DataLoss => damaged(status.into(), &volume),
                    _ => status.into(),
                })?,
                // The channel closes if the task that writes the file has failed. Stop receiving at once; that task's
                // error is returned below.
                () = sender.closed() => return Ok(()),
            };
            match part.and_then(|part: ExportVolumePart| part.part) {
                Some(export_volume_part::Part::Piece(piece)) => {
                    skipped.note(&volume, &piece);
                    if sender.send(Received::Piece(piece)).await.is_err() {
                        return Ok(());
                    }
                }
                Some(export_volume_part::Part::End(_)) => {
                    let _ = sender.send(Received::End).await;
                    return Ok(());
                }
                Some(export_volume_part::Part::Header(_)) | None => {
                    return Err(Failure::local("response from the pool", "the export was interrupted"));
                }
            }
        }
    };
    let received: Result<(), Failure> = received.await;
    drop(sender);
    let written = writing.await.map_err(|panic| Failure::local("writing the file", panic))?;
    received?;
    let skipped = skipped.finish(&volume);
    Ok(Download { volume, size, written, skipped })
}

/// Creates the output file of an export. For an incremental export, `backing` holds the path of the backing file and a
/// request that exports the snapshot which that file must match.
async fn begin(
    session: &mut Session,
    path: &Path,
    backing: Option<(PathBuf, ExportVolumeRequest)>,
    format: Format,
    [snapshot, since]: [Identity; 2],
) -> Result<Draft, Failure> {
    let draft = match backing {
        None => Draft::whole(path, format),
        Some((backing, older)) => {
            let top = path.to_owned();
            let mut base = open_in_thread(&backing, move |backing| Base::open(backing, &top)).await?;
            base.check(since).map_err(|error| file_failure(&backing, &error))?;
            if base.snapshot().is_none() {
                // Check that the output file can be created, before the lengthy comparison of the base file with the
                // older snapshot.
                drop(Draft::whole(path, format).map_err(|error| file_failure(path, &error))?);
                let compared =
                    download(session, older, move |size, pieces| compare(base, size, pieces)).await?;
                base = compared.written.map_err(|error| file_failure(&backing, &error))?;
                if compared.skipped > 0 {
                    let base = backing.display();
                    output::warning(&format!(
                        "note: the ranges above belong to the older snapshot; {base} could not be verified there"
                    ));
                }
            }
            Draft::on_top(path, base)
        }
    };
    draft.map(|draft| draft.with_snapshot(snapshot)).map_err(|error| file_failure(path, &error))
}

/// Checks that the base image of an incremental export has the content of its snapshot, streamed in `pieces`. Needed
/// for a base without the `pool` header extension. This call blocks.
fn compare(base: Base, size: u64, mut pieces: Pieces) -> Result<Base, ImageError> {
    let (mut comparison, bar) = (Comparison::new(base), Upload::checked(size));
    loop {
        match pieces.wait() {
            Some(Received::Piece(piece)) if piece.damaged => {
                comparison.skip(piece.offset, piece.data.len())?
            }
            Some(Received::Piece(piece)) => {
                comparison.piece(piece.offset, &piece.data)?;
                bar.sent(piece.offset);
            }
            Some(Received::End) => return comparison.finish(),
            // The snapshot's data stream ended early. A generic error suffices, since `download` reports the real
            // cause.
            None => return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into()),
        }
    }
}

/// Returns the identifier that is stored in an image exported from `snapshot`, or all zeros if no snapshot is given.
async fn identity_of(session: &mut Session, volume: &str, snapshot: &str) -> Result<Identity, Failure> {
    if snapshot.is_empty() {
        return Ok(Identity::default());
    }
    let request = SnapshotRef { r#ref: format!("{volume}@{snapshot}") };
    let found = call!(session.client, SnapshotServiceClient, show, request).await?;
    // Include the creation time, because a snapshot id can be reused after the pool is recovered from a backup.
    Ok(images::identity(&format!("{} {}", found.id, found.created_ms)))
}

/// Chooses the export format from the file name. For a format that can't be written, the error includes the commands
/// that produce it.
fn format_by_name(path: &Path, (volume, snapshot, since): (&str, &str, &str)) -> Result<Format, Failure> {
    // Reject an existing file first: the error for an unsupported format suggests commands that would overwrite it.
    let free = if path.symlink_metadata().is_ok() { Err(ImageError::Exists) } else { Ok(()) };
    free.and_then(|()| format_of(path)).map_err(|error| {
        let failure = file_failure(path, &error);
        let ImageError::NotWritten { .. } = error else { return failure };
        let Some((first, then)) = images::conversion_for(path).filter(|_| since.is_empty()) else {
            return failure.with_remedy("choose a name that ends in .qcow2");
        };
        let first = images::quoted(&first);
        let snapshot = if snapshot.is_empty() { String::new() } else { format!(" --snapshot {snapshot}") };
        failure.with_remedy(format!("poolctl volume export {volume}{snapshot} {first} && {then}"))
    })
}

/// One message of a volume download.
pub enum Received {
    /// A piece of the volume's data, with its offset. Ranges that no piece covers are zeros.
    Piece(VolumePiece),
    /// The whole volume has been received.
    End,
}

/// Receiver for the pieces of a downloaded volume, in ascending order.
pub struct Pieces(mpsc::Receiver<Received>);

impl Pieces {
    /// Blocks until the next piece of the volume, or its end, arrives. Returns `None` if the download failed;
    /// [`download`] then reports the cause.
    pub fn wait(&mut self) -> Option<Received> {
        self.0.blocking_recv()
    }
}

/// Writes a volume's downloaded chunks to `destination` as they arrive, blocking the calling thread. An incomplete
/// download leaves no file.
fn write_image(destination: Destination, size: u64, mut pieces: Pieces) -> Result<(), ImageError> {
    let mut target = destination.start(size)?;
    let bar = Upload::new(size);
    loop {
        match pieces.wait() {
            Some(Received::Piece(piece)) => {
                target.write(piece.offset, &piece.data)?;
                bar.sent(piece.offset);
            }
            Some(Received::End) => return target.finish(),
            // The download ended early. Return without an error, because the `download` function reports the cause.
            None => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_a_format_that_is_not_written_is_refused_with_the_commands_that_make_it() {
        let remedy = |name: &str, of| format_by_name(Path::new(name), of).unwrap_err().remedy;
        assert_eq!(
            remedy("a b.vmdk", ("d", "mon", "")),
            "poolctl volume export d --snapshot mon 'a b.qcow2' && qemu-img convert -O vmdk 'a b.qcow2' 'a b.vmdk'"
        );
        assert_eq!(remedy("a.img.gz", ("d", "", "")), "poolctl volume export d a.img && gzip a.img");
        assert_eq!(remedy("a.vmdk", ("d", "tue", "mon")), "choose a name that ends in .qcow2");
        // If the output file already exists, that error takes precedence over the unsupported format. The commands
        // suggested for the format would overwrite the file.
        let taken = tempfile::Builder::new().suffix(".vmdk").tempfile().unwrap();
        assert_eq!(format_by_name(taken.path(), ("d", "", "")).unwrap_err().cause, "the file already exists");
    }

    #[test]
    fn an_import_that_was_cut_off_is_to_be_repeated() {
        let failure = Failure::from(connection_lost());
        assert_eq!((failure.reason.as_str(), failure.remedy.as_str()), ("ABORTED", "run the command again"));
    }

    #[tokio::test]
    async fn trouble_with_a_file_is_no_wrong_usage() {
        let folder = tempfile::tempdir().unwrap();
        let (missing, disk) = (folder.path().join("missing.raw"), folder.path().join("disk"));
        std::fs::write(&disk, "").unwrap();
        for path in [missing.as_path(), disk.as_path(), folder.path()] {
            let failed =
                open_in_thread(path, |path| Image::at(path, None).open(false)).await.map(drop).unwrap_err();
            assert_eq!((failed.exit, failed.reason.as_str()), (Exit::Failed, "BAD_FILE"), "{failed}");
        }
        // A `--format` that contradicts the file is a usage error.
        std::fs::write(&disk, [7; 4096]).unwrap();
        let refused =
            open_in_thread(&disk, |path| Image::at(path, Some(Format::Qcow2)).open(false)).await.map(drop);
        assert_eq!(refused.unwrap_err().exit, Exit::Usage);
        assert_eq!(format_by_name(Path::new("a.vmdk"), ("d", "", "")).unwrap_err().exit, Exit::Usage);
    }
}
