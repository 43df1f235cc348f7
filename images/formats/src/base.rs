//! The base image (backing file) of an incremental export that is being written.

use crate::{
    ImageError,
    detect::DetectedFormat,
    digest::{Digest, for_data},
    disk::Disk,
    folder::{LocalFolder, open_image},
    increment::{self, Chain, Verify, sample},
    qcow2::{Header, Identity, Mark},
    source::ends,
    sparse::runs,
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// An earlier export that serves as the backing file of a new incremental export.
pub struct Base {
    name: String,
    format: &'static str,
    mark: Option<Mark>,
    sample: Identity,
    /// Hash of the base image's content; set once the image has been compared with the snapshot.
    digest: Identity,
    /// The base image's content, or the reason why this crate can't read it (QEMU may still be able to).
    disk: Result<Disk, Option<ImageError>>,
}

impl Base {
    /// Opens the base image for an increment that will be written to `top`.
    ///
    /// # Errors
    /// Fails if the file is not a raw or qcow2 image, or is damaged.
    pub fn open(path: &Path, top: &Path) -> Result<Self, ImageError> {
        let mut file = open_image(path)?;
        let name = name_from(path, top)?;
        match ends(&mut file)?.detect() {
            DetectedFormat::Raw => {
                let mut disk = Disk::raw(file)?;
                let sample = sample(&mut disk)?;
                Ok(Self {
                    name,
                    format: "raw",
                    mark: None,
                    sample,
                    digest: Identity::default(),
                    disk: Ok(disk),
                })
            }
            DetectedFormat::Qcow2 => {
                let mark = Header::read(&file)?.mark;
                let (sample, disk) = match increment::open(file, &LocalFolder::of(path), Verify::Samples) {
                    Ok(Chain { mut disk, .. }) => (sample(&mut disk)?, Ok(disk)),
                    // Accept a base image whose own backing files can't be opened here, since QEMU may be able to open
                    // them.
                    Err(error @ (ImageError::ForeignBase { .. } | ImageError::Base { .. })) => {
                        (Identity::default(), Err(Some(error)))
                    }
                    Err(error) => return Err(error),
                };
                Ok(Self { name, format: "qcow2", mark, sample, digest: Identity::default(), disk })
            }
            DetectedFormat::Disk(_) => Err(ImageError::OtherSnapshot),
            DetectedFormat::Foreign(foreign) => Err(ImageError::Foreign(foreign)),
            DetectedFormat::Packed(packing) => Err(ImageError::Packed { packing }),
        }
    }

    /// Returns this base's file name and format, which an incremental export records as its backing file.
    pub fn name_and_format(&self) -> (String, String) {
        (self.name.clone(), self.format.to_owned())
    }

    /// Returns the `pool` header extension for an incremental image that is written on top of this base.
    pub fn mark(&self, own: Identity, snapshot: Identity) -> Mark {
        let base = self.mark.map_or(Identity::default(), |mark| mark.own);
        Mark { own, base, base_sample: self.sample, snapshot, base_digest: self.digest }
    }

    /// Returns the identity of the snapshot that the base file was exported from, as recorded in its header. Raw files,
    /// converted files and older exports have no such record, and need a [`Comparison`] instead.
    pub fn snapshot(&self) -> Option<Identity> {
        self.mark.map(|mark| mark.snapshot).filter(|known| *known != Identity::default())
    }

    /// Checks that the base image, if it records which snapshot it was exported from, matches the snapshot that the
    /// incremental export starts from.
    ///
    /// # Errors
    /// Fails if the base is an export of a different snapshot.
    pub fn check(&self, snapshot: Identity) -> Result<(), ImageError> {
        if self.snapshot().is_some_and(|known| known != snapshot) {
            Err(ImageError::OtherSnapshot)
        } else {
            Ok(())
        }
    }

    /// Returns the content of this base of an incremental export as a readable disk.
    ///
    /// # Errors
    /// Fails if the base depends on backing files that can't be read.
    pub fn readable(&mut self) -> Result<&mut Disk, ImageError> {
        match &mut self.disk {
            Ok(disk) => Ok(disk),
            Err(error) => Err(error.take().unwrap_or(ImageError::Empty)),
        }
    }
}

/// A byte-for-byte comparison of an incremental export's base image with the content of a snapshot.
pub struct Comparison {
    base: Base,
    /// Byte offset up to which the base image and the snapshot are known to be equal.
    at: u64,
    digest: Digest,
}

impl Comparison {
    /// Starts comparing a disk's content with the base image `base`, from offset 0.
    pub fn new(base: Base) -> Self {
        Self { base, at: 0, digest: Digest::default() }
    }

    /// Compares the next piece of the snapshot. Pieces are whole blocks in ascending order, with zeros between them.
    ///
    /// # Errors
    /// Fails if the base differs from the snapshot or can't be read.
    pub fn piece(&mut self, offset: u64, data: &[u8]) -> Result<(), ImageError> {
        self.zeros_until(offset)?;
        let mut found = vec![0; data.len()];
        self.base.readable()?.read(offset, &mut found)?;
        if found != data {
            let equal = found.iter().zip(data).take_while(|(found, byte)| found == byte).count();
            return Err(ImageError::OtherContent { offset: offset + equal as u64 });
        }
        self.digest.update(offset, data);
        self.at = offset + data.len() as u64;
        Ok(())
    }

    /// Skips the comparison for a range of the snapshot that the pool can't read, and accepts the base image's content
    /// for it.
    ///
    /// # Errors
    /// Same as [`piece`](Self::piece).
    pub fn skip(&mut self, offset: u64, len: usize) -> Result<(), ImageError> {
        let mut own = vec![0; len];
        self.base.readable()?.read(offset, &mut own)?;
        self.piece(offset, &own)
    }

    /// Checks that the base image holds only zeros after the last compared data, and returns it as verified.
    ///
    /// # Errors
    /// Fails if the base image has more data there, or can't be read.
    pub fn finish(mut self) -> Result<Base, ImageError> {
        let size = self.base.readable()?.size();
        self.zeros_until(size)?;
        Ok(Base { digest: self.digest.finish(), ..self.base })
    }

    fn zeros_until(&mut self, end: u64) -> Result<(), ImageError> {
        for_data(self.base.readable()?, self.at..end, |offset, data| {
            let within = runs(data).next().and_then(|_| data.iter().position(|byte| *byte != 0));
            within.map_or(Ok(()), |within| Err(ImageError::OtherContent { offset: offset + within as u64 }))
        })
    }
}

/// Returns the name under which the incremental export `top` records its backing file `path`. The name is relative if
/// both files are in the same directory, so that they can be moved together.
fn name_from(path: &Path, top: &Path) -> io::Result<String> {
    let folder = |path: &Path| {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        fs::canonicalize(parent.unwrap_or(Path::new(".")))
    };
    let name = path.file_name().filter(|_| folder(path).ok() == folder(top).ok());
    let name = match name {
        Some(name) => PathBuf::from(name),
        None => fs::canonicalize(path)?,
    };
    let name = name.into_os_string().into_string();
    let name =
        name.map_err(|_| io::Error::other("its name is not valid UTF-8, which a qcow2 file requires"))?;
    // Prefix a relative name that contains a colon with `./`, or QEMU would parse the text before the colon as a
    // protocol.
    Ok(if name.contains(':') && !name.starts_with('/') { format!("./{name}") } else { name })
}
