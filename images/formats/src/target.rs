//! Writes exported disk images: raw or qcow2 for a full export, and qcow2 with a backing file for an incremental
//! export.
//!
//! ```text
//!  draft: checks that the name is free, the directory is writable and the base is readable
//!    └─▶ start, with the size ─▶ write, in order ─▶ finish: synced and named
//! ```

use crate::{
    ImageError,
    base::Base,
    bytes::index,
    new_file::NewFile,
    qcow2::{Identity, Mark},
    source::Format,
    sparse::runs,
};
use imago::{
    DenyImplicitOpenGate, FormatAccess, FormatCreateBuilder as _, FormatDriverBuilder as _,
    file::File as ImageFile, qcow2::Qcow2,
};
use std::{fs::File, io, os::unix::fs::FileExt as _, path::Path};
use types::{ByteCount, limits::BLOCK_BYTES};

/// Cluster size of a full qcow2 export: QEMU's default.
const CLUSTER_BYTES: usize = 64 << 10;

/// Maximum number of clusters in an incremental qcow2 export, which bounds its tables; larger disks get larger
/// clusters. For disks up to 1 TiB a cluster is one volume block, so no data has to be copied from the base image.
const CLUSTERS_MAX: u64 = 1 << 28;

/// An output image whose file has been created but whose size is not known yet.
pub struct Draft {
    file: NewFile,
    plan: Plan,
    snapshot: Identity,
}

enum Plan {
    Whole(Format),
    OnTop(Box<Base>),
}

/// An output image that is being written. Dropping it unfinished leaves no file behind.
pub struct Target {
    file: NewFile,
    kind: Kind,
}

enum Kind {
    Raw,
    Qcow2 { image: Image, mark: Mark },
    Increment { image: Box<Increment>, mark: Mark },
}

type Image = Box<FormatAccess<ImageFile>>;

/// Writer of an incremental qcow2 image, which holds the changes since its base.
struct Increment {
    image: Image,
    size: u64,
    cluster: usize,
    base: Box<Base>,
    open: Option<PartialCluster>,
}

/// A partly overwritten image cluster. Its unchanged bytes are copied from the base image.
struct PartialCluster {
    at: u64,
    data: Vec<u8>,
}

impl Draft {
    /// Prepares a full export of a disk.
    ///
    /// # Errors
    /// Fails if `path` exists or its directory is not writable.
    pub fn whole(path: &Path, format: Format) -> Result<Self, ImageError> {
        Ok(Self { file: NewFile::begin(path)?, plan: Plan::Whole(format), snapshot: Identity::default() })
    }

    /// Prepares an incremental export: a qcow2 image with `base` as its backing file.
    ///
    /// # Errors
    /// Same as [`whole`](Self::whole).
    pub fn on_top(path: &Path, base: Base) -> Result<Self, ImageError> {
        let plan = Plan::OnTop(Box::new(base));
        Ok(Self { file: NewFile::begin(path)?, plan, snapshot: Identity::default() })
    }

    /// Sets the snapshot ID to record in the image's `pool` header extension.
    #[must_use]
    pub fn with_snapshot(self, snapshot: Identity) -> Self {
        Self { snapshot, ..self }
    }

    /// Creates an empty image for a disk of `size` bytes.
    ///
    /// # Errors
    /// Fails on an I/O error, if the file system does not support the file size, or if the base is needed but
    /// unreadable.
    pub fn start(self, size: u64) -> Result<Target, ImageError> {
        let Self { file, plan, snapshot } = self;
        let own = *uuid::Uuid::new_v4().as_bytes();
        let kind = match plan {
            Plan::Whole(Format::Raw) => {
                file.file().set_len(size).map_err(|error| match error.kind() {
                    io::ErrorKind::FileTooLarge => ImageError::TooLong { size: ByteCount(size) },
                    _ => error.into(),
                })?;
                Kind::Raw
            }
            Plan::Whole(Format::Qcow2) => {
                let image = create(file.file(), size, CLUSTER_BYTES, None)?;
                Kind::Qcow2 { image, mark: Mark { own, snapshot, ..Mark::default() } }
            }
            Plan::OnTop(mut base) => {
                let cluster = cluster_of(size);
                if cluster > BLOCK_BYTES {
                    base.readable()?;
                }
                let image = create(file.file(), size, cluster, Some(base.name_and_format()))?;
                let mark = base.mark(own, snapshot);
                Kind::Increment {
                    image: Box::new(Increment { image, size, cluster, base, open: None }),
                    mark,
                }
            }
        };
        Ok(Target { file, kind })
    }
}

/// Returns the qcow2 cluster size for an incremental export of a disk of `size` bytes.
fn cluster_of(size: u64) -> usize {
    index(size.div_ceil(CLUSTERS_MAX)).next_power_of_two().max(BLOCK_BYTES)
}

fn create(
    file: &File,
    size: u64,
    cluster: usize,
    backing: Option<(String, String)>,
) -> Result<Image, ImageError> {
    let builder = Qcow2::<ImageFile>::create_builder(ImageFile::try_from(file.try_clone()?)?);
    let mut builder = builder.size(size).cluster_size(cluster);
    if let Some((name, format)) = backing {
        builder = builder.backing(name, format);
    }
    // Don't let the qcow2 library open the backing file; this crate reads it itself.
    let open = |file| Ok(Qcow2::<ImageFile>::builder(file).backing(None).write(true));
    Ok(Box::new(FormatAccess::new(builder.create_open(DenyImplicitOpenGate::default(), open)?)))
}

impl Target {
    /// Writes whole blocks at a disk offset; offsets must ascend. In an increment, written zeros hide the base's data.
    ///
    /// # Errors
    /// Fails if the file can't be written or the base can't be read.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), ImageError> {
        match &mut self.kind {
            Kind::Raw => {
                for run in runs(data) {
                    self.file.file().write_all_at(&data[run.clone()], offset + run.start as u64)?;
                }
            }
            Kind::Qcow2 { image, .. } => {
                for run in runs(data) {
                    image.write(&data[run.clone()], offset + run.start as u64)?;
                }
            }
            Kind::Increment { image, .. } => image.write(offset, data)?,
        }
        Ok(())
    }

    /// Syncs the image and links it under its final name.
    ///
    /// # Errors
    /// Fails on an I/O error or if another process has created that name in the meantime.
    pub fn finish(self) -> Result<(), ImageError> {
        let marked = match self.kind {
            Kind::Raw => None,
            Kind::Qcow2 { image, mark } => Some((image, mark)),
            Kind::Increment { mut image, mark } => {
                image.close()?;
                Some((image.image, mark))
            }
        };
        if let Some((image, mark)) = marked {
            image.flush()?;
            drop(image);
            mark.write(self.file.file())?;
        }
        self.file.finish()
    }
}

impl Increment {
    fn write(&mut self, mut offset: u64, mut data: &[u8]) -> Result<(), ImageError> {
        while !data.is_empty() {
            let within = index(offset % self.cluster as u64);
            let begin = offset - within as u64;
            let whole = if within == 0 { data.len() / self.cluster * self.cluster } else { 0 };
            let len = if whole > 0 { whole } else { data.len().min(self.cluster - within) };
            let (part, rest) = data.split_at(len);
            if whole > 0 {
                self.close()?;
                self.put(offset, part, self.cluster)?;
            } else {
                self.open(begin)?[within..within + len].copy_from_slice(part);
            }
            offset += len as u64;
            data = rest;
        }
        Ok(())
    }

    /// Returns the buffer of the partly changed qcow2 cluster at `at`, initialized from the backing image.
    fn open(&mut self, at: u64) -> Result<&mut [u8], ImageError> {
        let open = match self.open.take() {
            Some(open) if open.at == at => open,
            other => {
                self.open = other;
                self.close()?;
                let mut data = vec![0; index(self.size.saturating_sub(at)).min(self.cluster)];
                self.base.readable()?.read(at, &mut data)?;
                PartialCluster { at, data }
            }
        };
        Ok(&mut self.open.insert(open).data)
    }

    fn close(&mut self) -> Result<(), ImageError> {
        let Some(PartialCluster { at, data }) = self.open.take() else { return Ok(()) };
        self.put(at, &data, data.len())
    }

    /// Writes whole clusters to the increment. All-zero clusters become zero entries and take no space.
    fn put(&self, offset: u64, data: &[u8], cluster: usize) -> Result<(), ImageError> {
        let is_zero = |at: usize| runs(&data[at..at + cluster]).next().is_none();
        let mut at = 0;
        while at < data.len() {
            let zeros = is_zero(at);
            let mut end = at + cluster;
            while end < data.len() && is_zero(end) == zeros {
                end += cluster;
            }
            let place = offset + at as u64;
            if zeros {
                self.image.write_zeroes(place, (end - at) as u64)?;
            } else {
                self.image.write(&data[at..end], place)?;
            }
            at = end;
        }
        Ok(())
    }
}
