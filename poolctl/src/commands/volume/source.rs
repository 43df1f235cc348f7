//! Opens the source of a disk, which is a file, a pipe or an NBD export, and sends its data.

use crate::{
    failure::{Exit, Failure},
    input, output,
    progress::Upload,
};
use images::{
    DiskStream, Extent, Format, ImageError, Layout, LocalFolder, NbdDisk, Pipe, Source, is_nbd_uri, runs,
};
use nix::{
    fcntl::{FcntlArg, fcntl},
    sys::resource::{Resource, getrlimit, setrlimit},
};
use proto::{
    limits::{CHUNK_BYTES, volume_bytes},
    v1::{ImportVolumeHeader, ImportVolumePart, VolumeEnd, VolumePiece, import_volume_part::Part},
};
use std::{
    fs::File,
    path::{Path, PathBuf},
};
use tokio::sync::mpsc;
use tonic::codegen::Bytes;

/// Converts an error from the image file at `path` to a command failure that suggests a remedy.
pub fn file_failure(path: &Path, error: &ImageError) -> Failure {
    let mut cause = error.to_string();
    if error.is_format_error() {
        cause += "; to import its bytes unchanged, add --format raw";
    }
    // Report a usage error only if the arguments contradict the file or request a format that can't be written.
    let exit = match error {
        ImageError::NotQcow2
        | ImageError::OtherSnapshot
        | ImageError::OtherContent { .. }
        | ImageError::NotWritten { .. } => Exit::Usage,
        _ => Exit::Failed,
    };
    Failure { exit, ..refusal(path, cause, error.remedy(path)) }
}

/// Returns the failure for a source that can't be imported.
pub fn refusal(path: &Path, cause: impl std::fmt::Display, remedy: impl Into<String>) -> Failure {
    let kind = if path.starts_with("ssh:") { "source" } else { "file" };
    Failure::new(Exit::Failed, "BAD_FILE", format!("{kind} {}", path.display()), cause.to_string())
        .with_remedy(remedy)
}

/// A disk image as the user names it.
pub struct Image {
    pub path: PathBuf,
    pub format: Option<Format>,
    /// The exact size that the disk must have.
    pub size: Option<u64>,
}

/// An open disk.
pub struct DiskFile {
    /// The name for error messages.
    pub path: PathBuf,
    pub stream: DiskStream,
}

/// Opens an image file. Shows a progress bar if a compressed file must be read through to find its size.
pub fn open_file(file: File, path: &Path, format: Option<Format>) -> Result<Source, ImageError> {
    // A split disk can have thousands of files. If the limit stays, opening one of them reports that.
    let _ = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    let (len, mut bar) = (file.metadata()?.len(), None);
    Source::open(file, format, &LocalFolder::of(path), &mut |read| {
        bar.get_or_insert_with(|| Upload::checked(len)).sent(read.min(len));
    })
}

impl DiskFile {
    pub fn new(path: PathBuf, source: Source) -> Self {
        if !source.bases().is_empty() {
            output::warning(&format!(
                "{} is imported together with its base {}",
                path.display(),
                source.bases().join(", ")
            ));
        }
        Self { path, stream: source.into() }
    }
}

impl Image {
    pub fn at(path: &Path, format: Option<Format>) -> Self {
        Self { path: path.to_owned(), format, size: None }
    }

    /// Returns whether the image is a pipe of unknown length.
    pub fn is_endless(&self) -> bool {
        let is_seekable = || input::open_once(&self.path).and_then(|it| input::is_seekable(&it, &self.path));
        self.size.is_none() && matches!(is_seekable(), Ok(false))
    }

    /// Opens the image. Unless the volume may grow, a pipe of unknown length is first copied to a temporary file.
    pub fn open(self, may_grow: bool) -> Result<DiskFile, ImageError> {
        let Self { path, format, size } = self;
        let disk = if let Some(uri) = path.to_str().filter(|it| is_nbd_uri(it)) {
            let mut export = NbdDisk::connect(uri)?;
            if format != Some(Format::Raw) {
                export.check_is_raw()?;
            }
            DiskFile { path, stream: export.into() }
        } else {
            let file = input::open_once(&path)?;
            let source = if input::is_seekable(&file, &path)? {
                open_file(file, &path, format)?
            } else {
                // A larger buffer only saves context switches.
                let _ = fcntl(&file, FcntlArg::F_SETPIPE_SZ(CHUNK_BYTES as i32));
                let mut pipe = Pipe::open(file, format)?;
                let name = path.display().to_string();
                let unchecked = move |len| {
                    output::warning(&format!(
                        "{len} bytes were read from {name}; its completeness is unchecked, because neither --size nor its content shows the end"
                    ));
                };
                if pipe.is_raw() && format != Some(Format::Qcow2) && (may_grow || size.is_some()) {
                    return Ok(DiskFile { path, stream: pipe.into_stream(size, unchecked) });
                }
                let copy = input::copy_to_temp_file(&mut pipe)?;
                let len = copy.metadata()?.len();
                let source = open_file(copy, &path, format)?;
                if size.is_none() && source.layout() == Layout::Raw {
                    pipe.check_raw_end(len, unchecked)?;
                }
                source
            };
            DiskFile::new(path, source)
        };
        match disk.stream.size.zip(size) {
            Some((has, size)) if has > size => Err(ImageError::Longer { size }),
            Some((has, size)) if has < size => {
                Err(ImageError::CutOff { problem: format!("it has {has} of {size} bytes") })
            }
            _ => Ok(disk),
        }
    }
}

/// Splits an extent into pieces without long runs of zeros, for a range that is still empty.
pub fn sparse_pieces(disk: usize, Extent { offset, data, .. }: Extent) -> impl Iterator<Item = VolumePiece> {
    let data = Bytes::from(data);
    Vec::from_iter(runs(&data)).into_iter().map(move |run| VolumePiece {
        disk: Some(disk as u32),
        offset: offset + run.start as u64,
        data: data.slice(run),
        ..VolumePiece::default()
    })
}

/// The blocking sender of an import's messages. It closes once the pool has responded, and then discards them.
pub struct PartSink(mpsc::Sender<ImportVolumePart>);

impl PartSink {
    pub fn begin(parts: mpsc::Sender<ImportVolumePart>, header: ImportVolumeHeader) -> Self {
        let sink = Self(parts);
        sink.send(Part::Header(header));
        sink
    }

    fn send(&self, part: Part) {
        let _ = self.0.blocking_send(ImportVolumePart { part: Some(part) });
    }

    pub fn is_open(&self) -> bool {
        !self.0.is_closed()
    }

    pub fn send_extent(&self, disk: usize, extent: Extent) {
        sparse_pieces(disk, extent).for_each(|piece| self.send(Part::Piece(piece)));
    }

    /// Sends the data of a disk, and returns its length.
    pub fn send_disk(&self, disk: usize, DiskFile { path, mut stream }: DiskFile) -> Result<u64, Failure> {
        let (bar, mut end) = (Upload::of_stream(stream.size), 0);
        while self.is_open()
            && let Some(extent) = stream.next()
        {
            let extent = extent.map_err(|error| file_failure(&path, &error))?;
            end = extent.end();
            self.send_extent(disk, extent);
            bar.sent(end);
        }
        Ok(end)
    }

    /// Completes a disk. The pool treats a stream without this message as aborted.
    pub fn end(&self, bytes: u64) {
        self.send(Part::End(VolumeEnd { size_bytes: Some(volume_bytes(bytes)) }));
    }

    /// Sends one complete disk after the other.
    pub fn send_each(&self, disks: Vec<DiskFile>) -> Result<(), Failure> {
        disks.into_iter().try_for_each(|disk| self.send_disk(0, disk).map(|bytes| self.end(bytes)))
    }
}
