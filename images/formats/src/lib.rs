//! Disk image readers and writers for import and export. Formats are detected by content, images are read in one
//! sequential pass, and output files are created atomically.
//!
//! ```text
//!  file ─▶ source ─▶ steps (data, zeros)           draft ─▶ target ─▶ finished file
//!            │ detect: format detection                       ├─ new_file: atomic file creation
//!            │ compression, unpacker: gzip, xz, zstd, bzip2   ├─ base: backing file of an increment
//!            │ disk, qcow2, vmdk, vdi, vhd, vhdx, increment   └─ names: format by file extension
//!            └ error, advice: unsupported formats and the commands that convert them
//! ```
//! Invariants:
//! - A file whose content indicates another format is treated as a raw disk only if the caller explicitly requests
//!   that.
//! - A file that an image refers to is never opened, except the base of an increment written by `volume export` and the
//!   extents of a vmdk descriptor, in the same directory.
//! - Memory use is bounded for any input. A damaged or truncated image is detected before the first step is returned.
//!   For a pipe, an NBD export or a vma archive, that may happen as late as at the end.
//!
//! Out of scope: writing formats other than raw, qcow2 and vmdk; reading rare formats, which qemu-img can convert;
//! pool access.

mod advice;
mod base;
mod blocks;
mod bytes;
mod cd;
mod compression;
mod detect;
mod digest;
mod disk;
mod error;
mod folder;
mod increment;
mod names;
mod new_file;
mod patched;
mod qcow2;
mod sequential;
mod source;
mod sparse;
mod stream;
mod tar;
mod target;
mod truncation;
mod unpacker;
mod vdi;
mod vhd;
mod vhdx;
mod vmdk;
mod vmdk_descriptor;

#[cfg(test)]
mod layer_tests;
#[cfg(test)]
mod tests;

pub use advice::quoted;
pub use base::{Base, Comparison};
pub use cd::{CD_HEAD_BYTES, CdError, check_cd, is_cd};
pub use compression::CompressionFormat;
pub use detect::HEAD_BYTES;
pub use error::ImageError;
pub use folder::{Folder, LocalFolder, open_image};
pub use names::{conversion_for, format_of};
pub use new_file::NewFile;
pub use qcow2::{Identity, identity};
pub use sequential::{Chunk, ChunkAssembler, DiskStream, Extent, NbdDisk, Pipe, Vma, is_nbd_uri};
pub use source::{Format, Layout, Source, Step, join};
pub use sparse::runs;
pub use stream::VmdkStream;
pub use tar::{Member, members};
pub use target::{Draft, Target};
pub use unpacker::Unpacker;
