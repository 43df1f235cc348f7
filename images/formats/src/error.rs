//! Errors of reading and writing disk images, each with a remedy for the user.

use crate::{
    advice::{convert_command, decrypt_command, for_foreign_format, unpack_commands},
    compression::CompressionFormat,
    detect::Foreign,
};
use std::{
    io,
    path::{Path, PathBuf},
};
use types::ByteCount;

/// Error from reading or writing a disk image.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The file is in a recognized but unsupported format.
    #[error("it is {}, not a disk in raw, qcow2, vmdk, vhd, vhdx or vdi format", .0.name)]
    Foreign(Foreign),
    /// A compressed file contains a recognized but unsupported format.
    #[error("it holds {}, not a disk in raw, qcow2, vmdk, vhd, vhdx or vdi format", .inside.name)]
    ForeignInside {
        /// Format of the decompressed content.
        inside: Foreign,
        /// Compression format of the file.
        packing: CompressionFormat,
    },
    /// The file is compressed, but random access is required.
    #[error("it is compressed by {}", .packing.name())]
    Packed {
        /// Compression format of the file.
        packing: CompressionFormat,
    },
    /// The file's compression window exceeds the decompressor's memory limit.
    #[error("it is compressed by {} with settings that need too much memory to decompress", .packing.name())]
    Hungry {
        /// Compression format of the file.
        packing: CompressionFormat,
    },
    /// The image file has two nested layers of compression, which is not supported.
    #[error("it is compressed twice, by {} and by {}", .outer.name(), .inner.name())]
    PackedTwice {
        /// Outer compression format, which must be decompressed first.
        outer: CompressionFormat,
        /// Compression format found after removing the outer one.
        inner: CompressionFormat,
    },
    /// The disk can't be read in place; its archive must be extracted first.
    #[error("this kind of disk can't be read inside an archive")]
    InArchive,
    /// The caller requested qcow2, but the file is in another format.
    #[error("it is not a qcow2 image")]
    NotQcow2,
    /// The image is empty.
    #[error("it is empty")]
    Empty,
    /// The image is truncated.
    #[error("the image is not whole: {problem}")]
    CutOff {
        /// Description of what shows that the image is truncated.
        problem: String,
    },
    /// A raw disk in a pipe of unknown length does not end at a sector boundary.
    #[error("the image is not whole: the pipe ended in the middle of a sector, after {len} bytes")]
    EndsInSector {
        /// The number of bytes that were read.
        len: u64,
    },
    /// The base image given for an incremental export is not an export of the snapshot that the increment starts from.
    #[error("it is not an export of the snapshot given with --since")]
    OtherSnapshot,
    /// The backing file given for an incremental export differs in content from the snapshot that the export starts
    /// from.
    #[error("it is not an export of the snapshot given with --since: they differ at byte {offset}")]
    OtherContent {
        /// Offset of the first byte in which the base image and the snapshot differ.
        offset: u64,
    },
    /// A delta disk that can't be merged with its parent.
    #[error("it holds only the differences from a parent disk, and {problem}")]
    Delta {
        /// Reason why the delta disk can't be merged.
        problem: &'static str,
    },
    /// The file was modified while it was being read.
    #[error("it changed while it was read")]
    Changed,
    /// A raw disk is shorter than its partition table or file system declares.
    #[error("the image is not whole: its {what} ends at {end}, and the file at {has}")]
    EndsEarly {
        /// The on-disk structure that declares the disk's size: a file system or the last partition.
        what: &'static str,
        /// Minimum length of the disk according to its partition table or file system.
        end: ByteCount,
        /// Actual length of the image file.
        has: ByteCount,
    },
    /// The image's metadata is inconsistent.
    #[error("the image is damaged: {problem}")]
    Damaged {
        /// Description of the inconsistency in the image's metadata.
        problem: String,
    },
    /// QEMU has set the qcow2 image's corrupt flag.
    #[error("the qcow2 image is marked as corrupt: qemu found errors in it")]
    MarkedCorrupt,
    /// The qcow2 image requires an unsupported feature.
    #[error("the qcow2 image uses {feature}, which is not supported")]
    Unsupported {
        /// Name of the unsupported feature.
        feature: String,
    },
    /// A qcow2 image whose content can't be read without a key.
    #[error("the qcow2 image is encrypted")]
    Encrypted,
    /// The qcow2 image keeps its data in an external data file.
    #[error("its data is in another file, {name:?}, which is not opened for security reasons")]
    DataElsewhere {
        /// Name of the external data file, as stored in the qcow2 header.
        name: String,
    },
    /// The qcow2 image has a backing file but was not written by `volume export`.
    #[error(
        "it contains only the differences from another file, {name:?}; only images that `volume export` wrote may refer to another file"
    )]
    ForeignBase {
        /// Name of the backing file, as stored in the header.
        name: String,
    },
    /// The base image of an increment is missing or can't be read.
    #[error("it contains only the changes since {name:?}, which must be in the same directory: {problem}")]
    Base {
        /// File name of the base image, which must be in the same directory as the incremental image.
        name: String,
        /// Reason why the base image can't be used.
        problem: String,
    },
    /// There is not enough scratch space to decompress an image that needs random access.
    #[error("the image must be unpacked first, but {} has less than {needed} of free space", .folder.display())]
    NoScratch {
        /// The scratch directory that has too little free space.
        folder: PathBuf,
        /// Scratch space needed to unpack the image.
        needed: ByteCount,
    },
    /// The output file already exists.
    #[error("the file already exists")]
    Exists,
    /// The output file would exceed the file system's maximum file size.
    #[error("its file system does not support files of {size}")]
    TooLong {
        /// Size that the output file would need.
        size: ByteCount,
    },
    /// The output file's extension denotes a format that can't be written.
    #[error("its name ends in .{ending}, but only raw and qcow2 images can be written")]
    NotWritten {
        /// The output file's extension, without the dot.
        ending: String,
    },
    /// A stream exceeds its announced size.
    #[error("it has more than {size} bytes")]
    Longer { size: u64 },
    /// An NBD server exports an image file instead of the disk in it.
    #[error("the export is not a raw disk")]
    ExportNotRaw,
    /// A file that a vmdk descriptor lists can't be read.
    #[error("its extent {name:?}: {problem}")]
    Extent { name: String, problem: String },
    /// An I/O operation failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ImageError {
    /// Returns whether the error concerns only the detected format, so that the file could still be imported as a raw
    /// disk.
    pub fn is_format_error(&self) -> bool {
        matches!(
            self,
            Self::Foreign(_)
                | Self::ForeignInside { .. }
                | Self::PackedTwice { .. }
                | Self::EndsEarly { .. }
                | Self::Unsupported { .. }
                | Self::Encrypted
                | Self::ExportNotRaw
        )
    }

    /// Returns advice on fixing this error for the image at `path`: a shell command if possible, otherwise a sentence.
    /// Empty if there is no remedy.
    pub fn remedy(&self, path: &Path) -> String {
        let sentence = match self {
            Self::Foreign(foreign) => return for_foreign_format(foreign, path),
            Self::ForeignInside { inside, packing } => return unpack_commands(*packing, path, Some(inside)),
            Self::Hungry { packing } => {
                // The image needs a large zstd window. The `zstd` program also refuses that by default, so suggest
                // `--long`.
                return unpack_commands(*packing, path, None).replace("zstd -dc", "zstd -dc --long=31");
            }
            Self::Packed { packing } => return unpack_commands(*packing, path, None),
            Self::PackedTwice { outer, .. } => return unpack_commands(*outer, path, None),
            Self::Unsupported { .. } | Self::DataElsewhere { .. } | Self::ForeignBase { .. } => {
                return convert_command(None, path);
            }
            Self::MarkedCorrupt => return format!("qemu-img check -r all {}", crate::advice::quoted(path)),
            Self::Encrypted => return decrypt_command(path),
            Self::CutOff { .. } | Self::EndsEarly { .. } | Self::Empty | Self::Damaged { .. } => {
                "copy or download it again, and compare its checksum"
            }
            Self::EndsInSector { .. } => {
                "repeat the transfer; if that is its real length, give it with --size"
            }
            Self::OtherSnapshot | Self::OtherContent { .. } => {
                "give the export of that snapshot with --backing"
            }
            Self::Delta { .. } => "delete the snapshots of the source VM, and export it again",
            Self::InArchive => "unpack the archive, and import from its directory",
            Self::Changed => "wait until no download or VM is writing to the file, then try again",
            Self::Base { .. } => "copy that file, unchanged, to the directory of the image",
            Self::NoScratch { .. } => {
                "set TMPDIR to a directory with more free space, or unpack the file yourself"
            }
            Self::Exists => "choose another name, or remove the file first",
            Self::TooLong { .. } => {
                "choose a name that ends in .qcow2: such a file needs space only for its data"
            }
            Self::Longer { .. } => "correct --size",
            Self::ExportNotRaw => "serve the image with `qemu-nbd --read-only`, which decodes it",
            Self::Extent { .. } => "copy all files of the disk, unchanged, into one directory",
            Self::NotQcow2 => "omit --format",
            Self::Io(error) if error.kind() == io::ErrorKind::StorageFull => {
                "choose a directory with more free space"
            }
            Self::NotWritten { .. } | Self::Io(_) => "",
        };
        sentence.to_owned()
    }
}
