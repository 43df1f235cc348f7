//! Opens a disk image for import and reads it in one sequential pass.
//!
//! ```text
//!  file ─▶ detect ─┬─ raw ──────────────────────▶ holes skipped
//!                  ├─ qcow2, with its base ─────▶ zeros and holes skipped
//!                  ├─ vmdk, vdi, vhd, vhdx ─────▶ zeros and holes skipped
//!                  ├─ compressed ─▶ measured ─┬─ raw ───▶ decompressed again while it is read
//!                  │                          └─ others ▶ decompressed into a scratch file
//!                  └─ anything else ─▶ rejected; the error names the format
//! ```
//! A compressed file is decompressed twice, because the volume's size must be known up front. The first pass also
//! detects damage and truncation before anything is created.

use crate::{
    ImageError,
    bytes::index,
    compression::CompressionFormat,
    detect::{Conversion, DetectedFormat, DiskKind, Foreign, HEAD_BYTES, HeadAndTail, TAIL_BYTES},
    disk::{Disk, Run},
    folder::Folder,
    increment::{self, Chain, Verify},
    sparse::runs,
    tar::{self, Member},
    truncation,
    unpacker::{self, BUFFER_BYTES, Report, Unpacker},
    vdi, vhd, vhdx, vmdk, vmdk_descriptor,
};
use nix::sys::statvfs::fstatvfs;
use std::{
    fs::File,
    io::{self, Seek as _, SeekFrom},
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::PathBuf,
};
use types::{ByteCount, limits::BLOCK_BYTES};

/// Disk image formats that can be selected for both reading and writing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Raw image: the disk's bytes without any header.
    Raw,
    /// QEMU's qcow2 format.
    Qcow2,
}

/// How a disk is stored in its image file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// Raw image. Any file in an unrecognized format is classified as this.
    Raw,
    /// Raw image that is compressed as a whole.
    PackedRaw,
    /// Image format with a header, such as qcow2 or vmdk.
    Structured,
}

/// Sequential reader of a disk image.
pub struct Source {
    size: u64,
    at: u64,
    content: Content,
    bases: Vec<String>,
    layout: Layout,
    /// The image file and its parent files, each with its length and mtime at open, to detect concurrent modification.
    watched: Vec<(File, Stamp)>,
}

/// Length and modification time of a file, used to detect writes to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    len: u64,
    modified: (i64, i64),
}

impl Stamp {
    fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        Ok(Self { len: metadata.len(), modified: (metadata.mtime(), metadata.mtime_nsec()) })
    }
}

enum Content {
    Disk(Disk),
    Packed(Box<Unpacker>),
}

/// The next extent of a disk, as returned by [`Source::next`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The first `len` bytes of the buffer hold the disk's data at `offset`.
    Data { offset: u64, len: usize },
    /// The disk contains only zeros from the current position up to offset `end`.
    Zeros { end: u64 },
    /// The whole disk image has been read.
    End,
}

impl Source {
    /// Opens an image. Without `format`, the format is detected from the content; `Raw` accepts any file as it is.
    /// `report` receives the progress of the pass that measures a compressed file.
    ///
    /// # Errors
    /// Fails if the file is not a supported image, or is damaged or truncated.
    pub fn open(
        mut file: File,
        format: Option<Format>,
        folder: &dyn Folder,
        report: Report<'_>,
    ) -> Result<Self, ImageError> {
        let mut watched = vec![(file.try_clone()?, Stamp::of(&file)?)];
        if format.is_none()
            && let Some(text) = vmdk_descriptor::text_of(&ends(&mut file)?)
        {
            let (disk, files) = vmdk_descriptor::open(&text, folder)?;
            for file in files {
                let stamp = Stamp::of(&file)?;
                watched.push((file, stamp));
            }
            let (size, layout) = (disk.size(), Layout::Structured);
            return Ok(Self {
                size,
                at: 0,
                content: Content::Disk(disk),
                bases: Vec::new(),
                layout,
                watched,
            });
        }
        let OpenedImage { content, size, bases, layout } = OpenedImage::new(file, format, folder, report)?;
        Ok(Self { size, at: 0, content, bases, layout, watched })
    }

    /// Opens a disk image inside a tar archive. vmdk, vdi, vhd and vhdx images are read in place; other formats are
    /// first copied to a scratch file in `folder`.
    ///
    /// # Errors
    /// Fails if the member is not a supported image, refers to other files, or is damaged or truncated.
    pub fn open_member(
        archive: &File,
        member: &Member,
        folder: &dyn Folder,
        report: Report<'_>,
    ) -> Result<Self, ImageError> {
        let watched = vec![(archive.try_clone()?, Stamp::of(archive)?)];
        let mut whole = archive;
        let archive_bytes = whole.seek(SeekFrom::End(0))?;
        if member.start.checked_add(member.len).is_none_or(|end| end > archive_bytes) {
            return Err(ImageError::CutOff { problem: "the archive ends within it".to_owned() });
        }
        if member.is_sparse {
            return Err(ImageError::InArchive);
        }
        let opened = match part_ends(archive, member.start, member.len)?.detect() {
            DetectedFormat::Disk(kind) => {
                OpenedImage::of(kind, archive.try_clone()?, member.start, member.len)
            }
            DetectedFormat::Foreign(_) => Err(ImageError::InArchive),
            DetectedFormat::Raw | DetectedFormat::Qcow2 | DetectedFormat::Packed(_) => OpenedImage::new(
                join(&[(archive, member.start, member.len)], folder)?,
                None,
                &ScratchOnlyFolder(folder),
                report,
            ),
        };
        let OpenedImage { content, size, bases, layout } = opened.map_err(|error| match error {
            // Replace the errors below with advice to extract the archive. Their usual remedies are commands that work
            // only on a standalone file.
            ImageError::Foreign(_)
            | ImageError::ForeignInside { .. }
            | ImageError::PackedTwice { .. }
            | ImageError::Hungry { .. }
            | ImageError::Unsupported { .. }
            | ImageError::Encrypted
            | ImageError::MarkedCorrupt
            | ImageError::DataElsewhere { .. }
            | ImageError::ForeignBase { .. }
            | ImageError::Base { .. } => ImageError::InArchive,
            error => error,
        })?;
        Ok(Self { size, at: 0, content, bases, layout, watched })
    }

    /// Opens a delta disk in a file range, on top of its parent. The caller supplies the parent; any parent name in the
    /// image is ignored.
    ///
    /// # Errors
    /// Fails if the delta disk is not a vmdk, is smaller than its parent, or is damaged or truncated.
    pub fn open_delta(
        (file, mut start, mut len): (&File, u64, u64),
        parent: Self,
        folder: &dyn Folder,
    ) -> Result<Self, ImageError> {
        let Self { size, content, bases, mut watched, .. } = parent;
        watched.push((file.try_clone()?, Stamp::of(file)?));
        let mut file = file.try_clone()?;
        if let DetectedFormat::Packed(packing) = part_ends(&file, start, len)?.detect() {
            let packed = join(&[(&file, start, len)], folder)?;
            (start, len) = (0, unpacker::measure(&packed, packing, &mut |_| {}, |_| Ok(()))?.len);
            let mut unpacker = Unpacker::new(&packed, packing)?;
            file = unpack(len, folder, &mut |buffer| unpacker.fill(buffer))?;
        }
        if !part_ends(&file, start, len)?.head.starts_with(vmdk::MAGIC) {
            return Err(ImageError::Delta { problem: "such disks are read only in vmdk format" });
        }
        let below = match content {
            Content::Disk(disk) => disk,
            Content::Packed(mut packed) => {
                Disk::raw(unpack(size, folder, &mut |buffer| packed.fill(buffer))?)?
            }
        };
        let disk = vmdk::open(file, start, len, Some(below))?;
        if disk.size() < size {
            return Err(ImageError::Delta { problem: "it is smaller than its parent" });
        }
        let (size, layout) = (disk.size(), Layout::Structured);
        Ok(Self { size, at: 0, content: Content::Disk(disk), bases, layout, watched })
    }

    /// Returns how the disk is stored in its file.
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// Returns the virtual disk size in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Returns the names of the image's backing files, topmost first. All are in the image's directory.
    pub fn bases(&self) -> &[String] {
        &self.bases
    }

    /// Reads the next extent, which starts on a block boundary. `buffer` must hold whole blocks; it is zero-filled past
    /// the end of the disk.
    ///
    /// # Errors
    /// Fails if the file can't be read, is damaged, or was modified after it was opened, in which case the data already
    /// read may be inconsistent.
    pub fn next(&mut self, buffer: &mut [u8]) -> Result<Step, ImageError> {
        let step = self.step(buffer);
        // On an error or at the end, check whether an image file was modified meanwhile, and report that as the cause.
        if matches!(step, Err(_) | Ok(Step::End)) {
            for (file, stamp) in &self.watched {
                if Stamp::of(file)? != *stamp {
                    return Err(ImageError::Changed);
                }
            }
        }
        step
    }

    fn step(&mut self, buffer: &mut [u8]) -> Result<Step, ImageError> {
        let offset = self.at;
        if offset >= self.size {
            return Ok(Step::End);
        }
        let len = index(self.size - offset).min(buffer.len());
        match &mut self.content {
            Content::Disk(disk) => {
                let (run, run_len) = disk.run(offset)?;
                let end = offset.saturating_add(run_len);
                // Round the run's end down to a block boundary. The image's clusters may be smaller than a block, and a
                // block that is only partly zeros must be read as data.
                let end = if end < self.size { end - end % BLOCK_BYTES as u64 } else { end };
                if run == Run::Zeros && end > offset {
                    self.at = end;
                    return Ok(Step::Zeros { end });
                }
                disk.read(offset, &mut buffer[..len])?;
            }
            Content::Packed(unpacker) => {
                if unpacker.fill(&mut buffer[..len])? < len {
                    return Err(ImageError::Changed);
                }
            }
        }
        buffer[len..].fill(0);
        self.at += len as u64;
        Ok(Step::Data { offset, len: len.next_multiple_of(BLOCK_BYTES).min(buffer.len()) })
    }
}

/// Result of detecting and opening an image.
struct OpenedImage {
    content: Content,
    size: u64,
    bases: Vec<String>,
    layout: Layout,
}

impl OpenedImage {
    fn new(
        mut file: File,
        format: Option<Format>,
        folder: &dyn Folder,
        report: Report<'_>,
    ) -> Result<Self, ImageError> {
        let ends = ends(&mut file)?;
        let raw = |file| Content::Disk(Disk::new(ends.len, file));
        if ends.len == 0 {
            return Err(ImageError::Empty);
        }
        if format == Some(Format::Raw) {
            return Ok(Self::flat(raw(file), ends.len, Layout::Raw));
        }
        match ends.detect() {
            DetectedFormat::Qcow2 => Self::qcow2(file, folder),
            DetectedFormat::Packed(packing) => Self::packed(&file, packing, format, folder, report),
            _ if format.is_some() => Err(ImageError::NotQcow2),
            DetectedFormat::Disk(kind) => Self::of(kind, file, 0, ends.len),
            DetectedFormat::Raw => {
                truncation::check(&ends)?;
                Ok(Self::flat(raw(file), ends.len, Layout::Raw))
            }
            DetectedFormat::Foreign(Foreign { name, conversion: way @ Conversion::Unpack(_), .. }) => {
                Err(ImageError::Foreign(Foreign { name, conversion: way, disks: tar::disks(&file) }))
            }
            DetectedFormat::Foreign(foreign) => Err(ImageError::Foreign(foreign)),
        }
    }

    fn flat(content: Content, size: u64, layout: Layout) -> Self {
        Self { content, size, bases: Vec::new(), layout }
    }

    fn qcow2(file: File, folder: &dyn Folder) -> Result<Self, ImageError> {
        let Chain { disk, bases, .. } = increment::open(file, folder, Verify::Content)?;
        let size = disk.size();
        if size == 0 {
            return Err(ImageError::Empty);
        }
        Ok(Self { content: Content::Disk(disk), size, bases, layout: Layout::Structured })
    }

    /// Opens a vmdk, vdi, vhd or vhdx image in a file range.
    fn of(kind: DiskKind, file: File, start: u64, len: u64) -> Result<Self, ImageError> {
        let disk = match kind {
            DiskKind::Vmdk => vmdk::open(file, start, len, None)?,
            DiskKind::Vdi => vdi::open(file, start, len)?,
            DiskKind::Vhd => vhd::open(file, start, len)?,
            DiskKind::Vhdx => vhdx::open(file, start, len)?,
        };
        let size = disk.size();
        Ok(Self::flat(Content::Disk(disk), size, Layout::Structured))
    }

    fn packed(
        file: &File,
        packing: CompressionFormat,
        format: Option<Format>,
        folder: &dyn Folder,
        report: Report<'_>,
    ) -> Result<Self, ImageError> {
        let refusal = |ends: &HeadAndTail| match ends.detect() {
            DetectedFormat::Foreign(inside) => Some(ImageError::ForeignInside { inside, packing }),
            DetectedFormat::Packed(inner) => Some(ImageError::PackedTwice { outer: packing, inner }),
            DetectedFormat::Raw | DetectedFormat::Disk(_) if format.is_some() => Some(ImageError::NotQcow2),
            DetectedFormat::Raw | DetectedFormat::Qcow2 | DetectedFormat::Disk(_) => None,
        };
        let ends = unpacker::measure(file, packing, report, |begin| refusal(begin).map_or(Ok(()), Err))?;
        if ends.len == 0 {
            return Err(ImageError::Empty);
        }
        if let Some(refusal) = refusal(&ends) {
            return Err(refusal);
        }
        let mut unpacker = Unpacker::new(file, packing)?;
        if ends.detect() == DetectedFormat::Raw {
            truncation::check(&ends)?;
            return Ok(Self::flat(Content::Packed(Box::new(unpacker)), ends.len, Layout::PackedRaw));
        }
        let unpacked = unpack(ends.len, folder, &mut |buffer| unpacker.fill(buffer))?;
        match ends.detect() {
            DetectedFormat::Disk(kind) => Self::of(kind, unpacked, 0, ends.len),
            _ => Self::qcow2(unpacked, folder),
        }
    }
}

/// Writes a stream to an unnamed scratch file for random access. The file disappears when the process exits.
fn unpack(
    len: u64,
    folder: &dyn Folder,
    fill: &mut dyn FnMut(&mut [u8]) -> Result<usize, ImageError>,
) -> Result<File, ImageError> {
    let (file, place) = folder.scratch()?;
    let no_room = || ImageError::NoScratch { folder: place.clone(), needed: ByteCount(len) };
    let room = fstatvfs(&file).map_err(io::Error::from)?;
    // Check the free space before writing, so that the scratch file doesn't fill a file system that other programs use.
    if room.blocks_available().saturating_mul(room.fragment_size()) < len {
        return Err(no_room());
    }
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut at = 0;
    while at < len {
        let read = fill(&mut buffer)?;
        if read == 0 {
            return Err(ImageError::Changed);
        }
        for run in runs(&buffer[..read]) {
            let written = file.write_all_at(&buffer[run.clone()], at + run.start as u64);
            written.map_err(|error| match error.kind() {
                io::ErrorKind::StorageFull => no_room(),
                _ => error.into(),
            })?;
        }
        at += read as u64;
    }
    file.set_len(len)?;
    Ok(file)
}

/// Concatenates file ranges, each given as file, offset and length, into an unnamed scratch file.
///
/// # Errors
/// Fails if a range can't be read or `folder` has too little free space.
pub fn join(parts: &[(&File, u64, u64)], folder: &dyn Folder) -> Result<File, ImageError> {
    let len = parts.iter().fold(0_u64, |sum, (.., len)| sum.saturating_add(*len));
    let mut rest = parts.iter().copied();
    let mut part = rest.next();
    unpack(len, folder, &mut |buffer| {
        while let Some((file, start, len)) = part {
            if len > 0 {
                let read = index(len).min(buffer.len());
                file.read_exact_at(&mut buffer[..read], start)?;
                part = Some((file, start + read as u64, len - read as u64));
                return Ok(read);
            }
            part = rest.next();
        }
        Ok(0)
    })
}

/// A [`Folder`] for an archive member: provides scratch files but refuses to open any other file.
struct ScratchOnlyFolder<'a>(&'a dyn Folder);

impl Folder for ScratchOnlyFolder<'_> {
    fn open_within(&self, name: &str) -> io::Result<File> {
        Err(io::Error::new(io::ErrorKind::NotFound, format!("{name:?} can't be read within an archive")))
    }

    fn scratch(&self) -> io::Result<(File, PathBuf)> {
        self.0.scratch()
    }
}

/// Reads the first and last bytes of a file or block device for format detection.
pub fn ends(file: &mut File) -> Result<HeadAndTail, ImageError> {
    // Seek to the end, because the metadata of a block device does not include its size.
    let len = file.seek(SeekFrom::End(0))?;
    part_ends(file, 0, len)
}

/// Reads the first and last bytes of a file range for format detection.
fn part_ends(file: &File, start: u64, len: u64) -> Result<HeadAndTail, ImageError> {
    let part = |at: u64, bytes: usize| {
        let mut part = vec![0; index(len - at).min(bytes)];
        file.read_exact_at(&mut part, start + at).map(|()| part)
    };
    let tail = part(len.saturating_sub(TAIL_BYTES as u64), TAIL_BYTES)?;
    Ok(HeadAndTail { len, head: part(0, HEAD_BYTES)?, tail })
}
