//! Locates the files of an appliance in an archive or a directory: finds the descriptor and checks that every disk file
//! is present at its full length. No disk data is read, so this also works on [excerpts](crate::excerpts) of an
//! archive.

use crate::{
    Appliance, DiskFile, OvfError, TEXT_BYTES_MAX,
    items::sanitized,
    read::parse,
    text::{decoded, unescaped},
};
use images::{CompressionFormat, Folder as _, ImageError, LocalFolder, Member, members};
use std::{
    collections::BTreeMap,
    fs,
    io::{self, Seek as _, SeekFrom},
    os::unix::fs::FileExt,
    path::{Component, Path, PathBuf},
};

/// Maximum number of chunks per disk file. Each chunk needs a file descriptor while the chunks are joined.
const CHUNKS_MAX: usize = 512;

/// Number of digits in a chunk's suffix, as in `disk.vmdk.000000000`.
const CHUNK_DIGITS: usize = 9;

/// Number of bytes read from the start of a file to detect an OVF descriptor.
const HEAD_BYTES: u64 = 512;

/// Error from opening or verifying an appliance.
#[derive(Debug, thiserror::Error)]
pub enum PackageError {
    /// The file is neither an OVA archive nor an OVF descriptor.
    #[error("it is neither an archive (.ova) nor a descriptor (.ovf)")]
    NotAppliance,
    /// The file is a bare descriptor, but the caller accepts only archives.
    #[error("it is only the descriptor of an appliance, without its disks")]
    NotArchive,
    /// The appliance archive is compressed and must be decompressed first.
    #[error("it is compressed by {}", .0.name())]
    Packed(CompressionFormat),
    /// The archive contains no descriptor or more than one.
    #[error("it has {0} descriptors (.ovf), but an appliance must have exactly one")]
    Descriptors(usize),
    /// The descriptor or manifest exceeds its size limit.
    #[error("its {what} has {bytes} bytes, and the limit is {max}")]
    TooLong {
        /// Which file is too long: "descriptor" or "manifest".
        what: &'static str,
        /// Length of the oversized file in bytes.
        bytes: u64,
        /// Maximum allowed length of the descriptor or manifest, in bytes.
        max: u64,
    },
    /// The descriptor's character encoding is unsupported, or its bytes are invalid in that encoding.
    #[error(
        "its descriptor can't be read as {0}; supported encodings are UTF-8, UTF-16, ISO-8859-1 and Windows-1252"
    )]
    Encoding(String),
    /// The OVF descriptor is invalid.
    #[error(transparent)]
    Descriptor(#[from] OvfError),
    /// An archive member is stored as a sparse file.
    #[error("{0:?} is stored as a sparse file, so it can't be read within the archive")]
    Sparse(String),
    /// The OVF descriptor refers to a file by an absolute path, a URL, a path with `..`, or a symbolic link that leads
    /// elsewhere.
    #[error("the file {0:?} is outside the directory of the descriptor, or not a regular file")]
    Outside(String),
    /// A disk file or one of its chunks is missing.
    #[error("the file {0:?} is missing")]
    Missing(String),
    /// A disk file or one of its chunks is truncated.
    #[error("the file {name:?} is cut off: it has {has} of {expected} bytes")]
    CutOff {
        /// Name of the truncated file.
        name: String,
        /// Actual length of the file in bytes.
        has: u64,
        /// The file's length as declared by the descriptor or the archive, in bytes.
        expected: u64,
    },
    /// A disk file is split into too many chunks.
    #[error("{0:?} is split into more than {CHUNKS_MAX} chunks")]
    TooManyChunks(String),
    /// A file does not match its checksum in the manifest.
    #[error("{0:?} differs from its checksum in the manifest")]
    Checksum(String),
    /// A disk file lacks the header of its declared format.
    #[error("the file {name:?} is damaged: the descriptor declares it as {declared}, which it is not")]
    WrongFormat {
        /// Name of the disk file.
        name: String,
        /// Disk image format that the OVF descriptor declares.
        declared: &'static str,
    },
    /// A disk image can't be read.
    #[error("disk {name:?}: {source}")]
    Disk {
        /// Name of the disk file.
        name: String,
        /// Error from the image reader.
        source: ImageError,
    },
    /// A Proxmox backup can't be read.
    #[error(transparent)]
    Backup(ImageError),
    /// An upload lacks the content of a disk that its native descriptor calls `key`.
    #[error("disk {key}: {cause}")]
    Unmapped { key: String, cause: String },
    /// An I/O error occurred while accessing the appliance's files.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl PackageError {
    /// Returns the remedy for the appliance at `path`, or an empty string if there is none.
    #[must_use]
    pub fn remedy(&self, path: &Path) -> String {
        let sentence = match self {
            Self::NotAppliance | Self::Descriptors(0) => {
                ".conf, .vma, .vmx and libvirt XML files can also be imported; import a disk by itself with `poolctl volume import`"
            }
            Self::NotArchive => {
                "choose the .ova file, or use `poolctl vm import`, which finds the disks beside the descriptor"
            }
            Self::Packed(packing) => {
                return format!("{} {} > appliance.ova", packing.command(), images::quoted(path));
            }
            Self::Descriptors(_) | Self::Sparse(_) => "unpack it with tar, and import the .ovf file",
            Self::Encoding(_) => {
                "convert the .ovf file to UTF-8, such as with iconv, and remove the manifest (.mf)"
            }
            Self::Descriptor(OvfError::NotXml(_))
            | Self::Missing(_)
            | Self::CutOff { .. }
            | Self::Checksum(_)
            | Self::WrongFormat { .. } => "copy or download the appliance again, and compare its checksum",
            Self::Descriptor(_) | Self::TooLong { .. } => {
                "correct the descriptor, or import the disks with `poolctl volume import` and create the VM yourself"
            }
            Self::Outside(_) => "copy the file beside the descriptor, and correct its ovf:href",
            Self::TooManyChunks(_) => "join them with cat",
            Self::Disk { name, source } => return source.remedy(&path.with_file_name(name)),
            Self::Backup(source) => return source.remedy(path),
            Self::Unmapped { key, .. } => {
                return format!(
                    "choose its file together with the descriptor, or use `poolctl vm import --disk {key}=IMAGE`"
                );
            }
            Self::Io(_) => "",
        };
        sentence.to_owned()
    }
}

/// Location of an appliance's files.
pub enum FileLocation {
    /// Members of a tar archive, by name. `folder` is the descriptor's directory in the archive, with a trailing slash.
    Archive { members: BTreeMap<String, Member>, folder: String },
    /// Files in a directory. Each is represented like an archive member that starts at offset 0.
    Directory(PathBuf),
}

/// A parsed appliance whose disk files have all been located.
pub struct Contents {
    pub place: FileLocation,
    pub appliance: Appliance,
    /// For each file in [`Appliance::files`], the members that hold its data: one for a whole file, or one per chunk if
    /// it is split.
    pub parts: BTreeMap<String, Vec<Member>>,
}

/// Reads an appliance's OVF descriptor or manifest into memory. Fails if it exceeds the size limit.
pub fn read_whole(file: &impl FileExt, member: &Member, what: &'static str) -> Result<Vec<u8>, PackageError> {
    let len = usize::try_from(member.len).ok().filter(|len| *len <= TEXT_BYTES_MAX);
    let too_long = PackageError::TooLong { what, bytes: member.len, max: TEXT_BYTES_MAX as u64 };
    let mut bytes = vec![0; len.ok_or(too_long)?];
    file.read_exact_at(&mut bytes, member.start)?;
    Ok(bytes)
}

/// Returns whether an archive member has the given file name extension.
pub fn has_extension(member: &Member, extension: &str) -> bool {
    let name = Path::new(&member.name);
    // Ignore the `._NAME` files in which macOS archives store extended attributes.
    let is_shadow = name.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"._"));
    !is_shadow && name.extension().is_some_and(|found| found.eq_ignore_ascii_case(extension))
}

/// Returns the chunk number if `name` is a chunk of `file`.
pub fn chunk_number(file: &str, name: &str) -> Option<u64> {
    let digits = name.strip_prefix(file)?.strip_prefix('.')?;
    digits.parse().ok().filter(|_| digits.len() == CHUNK_DIGITS)
}

/// Returns the file name of chunk `number` of `file`.
pub fn chunk_name(file: &str, number: usize) -> String {
    format!("{file}.{number:0CHUNK_DIGITS$}")
}

impl Contents {
    /// Reads an archive of `len` bytes, or a descriptor whose files are in `directory`.
    ///
    /// # Errors
    /// Fails if the file is not an appliance or the appliance is incomplete.
    pub fn read(file: &impl FileExt, len: u64, directory: Option<&Path>) -> Result<Self, PackageError> {
        let members = members(file);
        let (place, descriptor) = if members.is_empty() {
            check_is_text(file, len)?;
            let place = FileLocation::Directory(directory.ok_or(PackageError::NotArchive)?.to_owned());
            (place, Member { name: String::new(), start: 0, len, is_sparse: false })
        } else {
            FileLocation::of_archive(members, len)?
        };
        let text = decoded(&read_whole(file, &descriptor, "descriptor")?).map_err(PackageError::Encoding)?;
        let appliance = parse(&text)?;
        let parts = appliance.files.iter().map(|(name, file)| Ok((name.clone(), place.parts(name, file)?)));
        let parts = parts.collect::<Result<_, PackageError>>()?;
        Ok(Self { place, appliance, parts })
    }
}

/// Checks that a file begins like XML.
fn check_is_text(file: &impl FileExt, len: u64) -> Result<(), PackageError> {
    let head = Member { name: String::new(), start: 0, len: len.min(HEAD_BYTES), is_sparse: false };
    let head = read_whole(file, &head, "descriptor")?;
    if let Some(packing) = CompressionFormat::of(&head) {
        return Err(PackageError::Packed(packing));
    }
    // Find the file's first significant byte, skipping byte order marks, white space, and the zero bytes of UTF-16 and
    // UTF-32.
    let first = head.iter().find(|byte| !b"\xef\xbb\xbf\xfe\xff\0 \t\r\n".contains(byte));
    if first == Some(&b'<') { Ok(()) } else { Err(PackageError::NotAppliance) }
}

/// Checks that the members of an archive of `len` bytes are complete, and indexes them by name.
pub fn index_members(members: Vec<Member>, len: u64) -> Result<BTreeMap<String, Member>, PackageError> {
    for member in &members {
        let (name, has) = (sanitized(&member.name), len.saturating_sub(member.start));
        if member.is_sparse {
            return Err(PackageError::Sparse(name));
        }
        if has < member.len {
            return Err(PackageError::CutOff { name, has, expected: member.len });
        }
    }
    // Of several archive members with the same name, keep the last, as tar does when it unpacks them.
    Ok(members.into_iter().map(|it| (it.name.clone(), it)).collect())
}

impl FileLocation {
    /// Indexes an archive's members and finds its descriptor.
    fn of_archive(members: Vec<Member>, len: u64) -> Result<(Self, Member), PackageError> {
        let members = index_members(members, len)?;
        let descriptors: Vec<&Member> = members.values().filter(|it| has_extension(it, "ovf")).collect();
        let [descriptor] = descriptors[..] else { return Err(PackageError::Descriptors(descriptors.len())) };
        let descriptor = descriptor.clone();
        let folder =
            descriptor.name.rsplit_once('/').map(|(folder, _)| format!("{folder}/")).unwrap_or_default();
        Ok((Self::Archive { members, folder }, descriptor))
    }

    /// Returns the possible spellings of a file name from a descriptor or manifest. Some exporters percent-encode names
    /// (`%20` for a space); others write a literal `%`.
    pub fn spellings(name: &str) -> impl Iterator<Item = String> {
        let name = name.trim_start_matches("./");
        [Some(name.to_owned()), unescaped(name)].into_iter().flatten()
    }

    /// Looks up a file by its exact name, rejecting paths outside the appliance.
    pub fn find(&self, name: &str) -> Result<Option<Member>, PackageError> {
        let is_below = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
        if name.is_empty() || name.contains("://") || !is_below {
            return Err(PackageError::Outside(sanitized(name)));
        }
        match self {
            Self::Archive { members, folder } => {
                Ok(members.get(&format!("{folder}{name}")).or_else(|| members.get(name)).cloned())
            }
            Self::Directory(directory) => {
                match LocalFolder::at(directory)
                    .open_within(name)
                    .and_then(|mut it| it.seek(SeekFrom::End(0)))
                {
                    Ok(len) => Ok(Some(Member { name: name.to_owned(), start: 0, len, is_sparse: false })),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                        Err(PackageError::Outside(sanitized(name)))
                    }
                    Err(error) => Err(io::Error::new(error.kind(), format!("{name:?}: {error}")).into()),
                }
            }
        }
    }

    /// Returns the highest chunk number found for the file `name`, which the appliance stores split into numbered
    /// chunks.
    fn last_chunk(&self, name: &str) -> Option<u64> {
        match self {
            Self::Archive { members, folder } => {
                let names = members.keys().map(|member| member.strip_prefix(folder).unwrap_or(member));
                names.filter_map(|member| chunk_number(name, member)).max()
            }
            Self::Directory(directory) => {
                let path = directory.join(name);
                let (entries, own) = (fs::read_dir(path.parent()?).ok()?, path.file_name()?.to_str()?);
                entries.filter_map(|entry| chunk_number(own, entry.ok()?.file_name().to_str()?)).max()
            }
        }
    }

    /// Returns a disk's file, or all of its chunks. A file may be longer than declared, because oVirt pads it.
    fn parts(&self, name: &str, file: &DiskFile) -> Result<Vec<Member>, PackageError> {
        for name in Self::spellings(name) {
            let parts = match (self.find(&name)?, self.last_chunk(&name)) {
                (Some(whole), _) => vec![whole],
                (None, Some(last)) => self.chunks(&name, file, last)?,
                (None, None) => continue,
            };
            let has = parts.iter().fold(0_u64, |sum, part| sum.saturating_add(part.len));
            return match file.size_bytes.filter(|expected| has < *expected) {
                Some(expected) => Err(PackageError::CutOff { name, has, expected }),
                None => Ok(parts),
            };
        }
        Err(PackageError::Missing(name.to_owned()))
    }

    fn chunks(&self, name: &str, file: &DiskFile, last: u64) -> Result<Vec<Member>, PackageError> {
        let declared = file.size_bytes.zip(file.chunk_bytes).map_or(0, |(size, chunk)| size.div_ceil(chunk));
        let count = usize::try_from(declared.max(last + 1)).unwrap_or(usize::MAX);
        let mut chunks: Vec<Member> = Vec::new();
        for number in 0..count {
            if number == CHUNKS_MAX {
                return Err(PackageError::TooManyChunks(name.to_owned()));
            }
            let name = chunk_name(name, number);
            let chunk = self.find(&name)?.ok_or_else(|| PackageError::Missing(name.clone()))?;
            let expected = file.chunk_bytes.or(chunks.first().map(|first| first.len)).unwrap_or(0);
            if number + 1 < count && chunk.len < expected {
                return Err(PackageError::CutOff { name, has: chunk.len, expected });
            }
            chunks.push(chunk);
        }
        Ok(chunks)
    }
}
