//! Opens an appliance, verifies its manifest and opens its disks. An appliance is an archive (.ova) or a descriptor
//! (.ovf) with its disk files beside it.

#[cfg(test)]
mod tests;

use crate::{
    Appliance, Disk, DiskFile,
    contents::{Contents, FileLocation, PackageError, chunk_name, chunk_number, has_extension, read_whole},
    items::sanitized,
    manifest::checksum,
    text::{decode_windows_1252, decoded},
};
use images::{Folder as _, ImageError, Layout, LocalFolder, Member, Source, join, open_image};
use ring::digest::{Algorithm, Context};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Seek as _, SeekFrom},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

/// Size of the read buffer for computing checksums.
const BUFFER_BYTES: usize = 1 << 20;

/// An opened OVF appliance package whose disk files are all present.
pub struct Package {
    path: PathBuf,
    file: File,
    contents: Contents,
}

/// An appliance's disk, opened for import.
pub struct OpenDisk {
    /// Reader of the disk's content, or `None` for an empty disk.
    pub source: Option<Source>,
    /// Disk size: the larger of the declared capacity and the image's size.
    pub size_bytes: u64,
    /// Path of the file that the disk is read from.
    pub path: PathBuf,
    /// Warning for the operator if the image may be truncated.
    warning: Option<String>,
}

impl Package {
    /// Opens an appliance and checks that every disk file is present at its full length.
    ///
    /// # Errors
    /// Fails if the file is not an appliance or the appliance is incomplete.
    pub fn open(path: &Path) -> Result<Self, PackageError> {
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        Self::read(path, Some(directory.unwrap_or(Path::new("."))))
    }

    /// Like [`open`](Self::open), but accepts only an archive and opens no other file.
    ///
    /// # Errors
    /// Fails if the file is not an appliance archive or the appliance is incomplete.
    pub(crate) fn open_archive(path: &Path) -> Result<Self, PackageError> {
        Self::read(path, None)
    }

    fn read(path: &Path, directory: Option<&Path>) -> Result<Self, PackageError> {
        let mut file = open_image(path)?;
        let len = file.seek(SeekFrom::End(0))?;
        let contents = Contents::read(&file, len, directory)?;
        Ok(Self { path: path.to_owned(), file, contents })
    }

    /// Returns the appliance that the package's OVF descriptor defines.
    #[must_use]
    pub fn appliance(&self) -> &Appliance {
        &self.contents.appliance
    }

    /// Verifies the manifest and opens the disks of all machines in [their start order](Appliance::in_start_order).
    /// Also returns warnings for the operator. `progress` receives the verified bytes and the total length of the
    /// current file.
    ///
    /// # Errors
    /// Fails if a file does not match the manifest, or an image is unsupported, damaged or truncated.
    pub fn open_disks(
        &self,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<(Vec<OpenDisk>, Vec<String>), PackageError> {
        let mut warnings = self.verify(progress)?;
        let disks = self.appliance().in_start_order().into_iter().flat_map(|machine| &machine.disks);
        let disks: Vec<OpenDisk> = disks.map(|disk| self.disk(disk)).collect::<Result<_, _>>()?;
        warnings.extend(disks.iter().filter_map(|disk| disk.warning.clone()));
        Ok((disks, warnings))
    }

    /// Opens the file that stores a member of the OVF package: the archive, or a file in the package's directory.
    fn containing_file(&self, member: &Member) -> io::Result<File> {
        match &self.contents.place {
            FileLocation::Archive { .. } => self.file.try_clone(),
            FileLocation::Directory(directory) => LocalFolder::at(directory).open_within(&member.name),
        }
    }

    fn manifest(&self) -> Result<Option<String>, PackageError> {
        let member = match &self.contents.place {
            FileLocation::Archive { members, .. } => {
                members.values().find(|it| has_extension(it, "mf")).cloned()
            }
            FileLocation::Directory(_) => {
                let path = self.path.with_extension("mf");
                self.contents.place.find(&path.file_name().unwrap_or_default().to_string_lossy())?
            }
        };
        let Some(member) = member else { return Ok(None) };
        let bytes = read_whole(&self.containing_file(&member)?, &member, "manifest")?;
        Ok(Some(decoded(&bytes).unwrap_or_else(|_| decode_windows_1252(&bytes))))
    }

    /// Verifies all files against the manifest, if there is one. Returns a warning for each disk file that the manifest
    /// has no checksum for.
    fn verify(&self, progress: &mut dyn FnMut(u64, u64)) -> Result<Vec<String>, PackageError> {
        let Some(manifest) = self.manifest()? else { return Ok(Vec::new()) };
        let mut unchecked: BTreeSet<&str> =
            self.contents.parts.values().flatten().map(|it| it.name.as_str()).collect();
        let mut verified = BTreeSet::new();
        for (algorithm, name, expected) in manifest.lines().filter_map(checksum) {
            let parts = self.listed(name)?;
            // Skip a manifest line if its file is absent (no disk needs it), or if it repeats an earlier line (the disk
            // would be hashed twice).
            let names: Vec<String> = parts.iter().map(|part| part.name.clone()).collect();
            if parts.is_empty() || !verified.insert((names, expected.clone())) {
                continue;
            }
            if self.digest(&parts, algorithm, progress)? != expected {
                return Err(PackageError::Checksum(sanitized(name)));
            }
            unchecked.retain(|name| parts.iter().all(|part| part.name != *name));
        }
        Ok(unchecked
            .iter()
            .map(|name| format!("the manifest has no checksum that can be compared with {name:?}"))
            .collect())
    }

    /// Resolves a file name from the manifest to that file or its chunks.
    fn listed(&self, name: &str) -> Result<Vec<Member>, PackageError> {
        let Contents { place, parts, .. } = &self.contents;
        for name in FileLocation::spellings(name) {
            match place.find(&name) {
                Ok(Some(member)) => return Ok(vec![member]),
                // Ignore a manifest entry that points outside the package: it may be a path on the machine that
                // exported the appliance. The disk that it stands for then counts as having no checksum.
                Ok(None) | Err(PackageError::Outside(_)) => {}
                Err(error) => return Err(error),
            }
        }
        for (file, parts) in parts {
            let is_split =
                |file: &str| parts.first().is_some_and(|first| first.name.ends_with(&chunk_name(file, 0)));
            for file in FileLocation::spellings(file).filter(|file| is_split(file)) {
                if FileLocation::spellings(name).any(|name| name == file) {
                    return Ok(parts.clone());
                }
                if FileLocation::spellings(name).any(|name| chunk_number(&file, &name).is_some()) {
                    return Err(PackageError::Missing(sanitized(name)));
                }
            }
        }
        Ok(Vec::new())
    }

    fn digest(
        &self,
        parts: &[Member],
        algorithm: &'static Algorithm,
        progress: &mut dyn FnMut(u64, u64),
    ) -> io::Result<Vec<u8>> {
        let (mut context, mut buffer) = (Context::new(algorithm), vec![0; BUFFER_BYTES]);
        for part in parts {
            let (file, mut at) = (self.containing_file(part)?, 0);
            while at < part.len {
                let len = usize::try_from(part.len - at).unwrap_or(usize::MAX).min(BUFFER_BYTES);
                file.read_exact_at(&mut buffer[..len], part.start + at)?;
                context.update(&buffer[..len]);
                at += len as u64;
                progress(at, part.len);
            }
        }
        Ok(context.finish().as_ref().to_vec())
    }

    /// Opens a disk of the appliance, on top of its parents.
    fn disk(&self, disk: &Disk) -> Result<OpenDisk, PackageError> {
        let capacity = disk.capacity_bytes.unwrap_or(0);
        let Some(name) = &disk.file else {
            return Ok(OpenDisk {
                source: None,
                size_bytes: capacity,
                path: self.path.clone(),
                warning: None,
            });
        };
        let source = self.image(name, capacity)?;
        let (file, parts) = self.file_of(name)?;
        let is_unproved =
            source.layout() == Layout::Raw && source.size() < capacity && file.size_bytes.is_none();
        if is_unproved && parts.last().is_some_and(|last| Some(last.len) == file.chunk_bytes) {
            return Err(PackageError::Missing(chunk_name(name, parts.len())));
        }
        let warning = is_unproved.then(|| {
            let size = source.size();
            format!("the raw image {name:?} has {size} of its disk's {capacity} bytes, and may be truncated; the rest is zeros")
        });
        let path = match (&self.contents.place, parts) {
            (FileLocation::Directory(directory), [part]) => directory.join(&part.name),
            _ => self.path.clone(),
        };
        Ok(OpenDisk { size_bytes: source.size().max(capacity), source: Some(source), path, warning })
    }

    fn file_of(&self, name: &str) -> Result<(&DiskFile, &[Member]), PackageError> {
        let found = self.appliance().files.get(name).zip(self.contents.parts.get(name).map(Vec::as_slice));
        found.ok_or_else(|| PackageError::Missing(name.to_owned()))
    }

    /// Opens a disk image on top of its ancestors. The descriptor parser bounds the recursion depth.
    fn image(&self, name: &str, capacity: u64) -> Result<Source, PackageError> {
        let (file, parts) = self.file_of(name)?;
        let parent = file.parent.as_deref().map(|parent| self.image(parent, capacity)).transpose()?;
        let source = self.source(parts, parent);
        let source = source.map_err(|source| PackageError::Disk { name: name.to_owned(), source })?;
        // Reject a file that is declared in another format but detected as raw, since a damaged file of any format
        // looks raw. Accept it only if its size equals the disk's capacity.
        let declared = match source.layout() {
            _ if source.size() == capacity => None,
            Layout::Raw => file.format.or(file.is_compressed.then_some("compressed")),
            Layout::PackedRaw => file.format,
            Layout::Structured => None,
        };
        declared
            .map_or(Ok(source), |declared| Err(PackageError::WrongFormat { name: name.to_owned(), declared }))
    }

    fn source(&self, parts: &[Member], parent: Option<Source>) -> Result<Source, ImageError> {
        let folder = LocalFolder::of(&self.path);
        let (file, member) = match parts {
            [part] => (self.containing_file(part)?, Some(part)),
            chunks => {
                let files =
                    chunks.iter().map(|chunk| self.containing_file(chunk)).collect::<io::Result<Vec<_>>>()?;
                let chunks: Vec<_> =
                    files.iter().zip(chunks).map(|(file, it)| (file, it.start, it.len)).collect();
                (join(&chunks, &folder)?, None)
            }
        };
        match (parent, member, &self.contents.place) {
            (Some(parent), Some(member), _) => {
                Source::open_delta((&file, member.start, member.len), parent, &folder)
            }
            (Some(parent), None, _) => {
                Source::open_delta((&file, 0, file.metadata()?.len()), parent, &folder)
            }
            (None, Some(member), FileLocation::Archive { .. }) => {
                Source::open_member(&file, member, &folder, &mut |_| {})
            }
            (None, ..) => Source::open(file, None, &folder, &mut |_| {}),
        }
    }
}
