//! Reasons why an image is refused.

use crate::limits::{
    ACL_BYTES_MAX, BYTES_MAX, DEPTH_MAX, DOCUMENT_BYTES_MAX, FILES_MAX, FOLDER_FILES_MAX, HEADER_BYTES_MAX,
    INDEX_DEPTH_MAX, LAYERS_MAX, PATH_BYTES_MAX,
};
use std::io;
use types::ByteCount;

/// Failure to read or unpack an image. Each message includes its cause.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("layer {number}: {source}")]
    Layer { number: usize, source: Box<Self> },
    #[error("entry `{path:.200}`: {source}")]
    Entry { path: String, source: Box<Self> },
    #[error("wrong digest: expected {wanted}, but the content has {found}")]
    Digest { wanted: String, found: String },
    #[error("the image is for another processor or system ({found:.200}), but the pool runs linux/amd64")]
    Platform { found: String },
    #[error("the {what} is invalid: {source}")]
    Json { what: &'static str, source: serde_json::Error },
    #[error("the media type `{media_type:.100}` is not that of a supported container image")]
    MediaType { media_type: String },
    #[error("the manifest names no configuration; push an image of Docker's obsolete schema 1 again")]
    NoConfig,
    #[error("the manifest and the configuration disagree on the number of layers: {layers} and {digests}")]
    LayerCount { layers: usize, digests: usize },
    #[error("the archive lacks the file `{name:.200}`")]
    MissingFile { name: String },
    #[error(
        "select one of the archive's images with `poolctl container import --image`; it has: {names:.500}"
    )]
    Selection { names: String },
    #[error(
        "the archive has no manifest.json or index.json with an image; import a root archive with `poolctl template \
         import NAME --rootfs FILE`"
    )]
    NotAnImage,
    #[error(
        "the archive has neither /sbin/init nor /bin/sh; import the output of `docker save` with `poolctl container import`"
    )]
    NotASystem,
    #[error(
        "the ACL entry `{entry:.100}` is invalid, or names an account that the archive lacks; create the archive with \
         `tar --xattrs --xattrs-include='*'`"
    )]
    Acl { entry: String },
    #[error("its text ACLs exceed {}; create the archive with `tar --xattrs --xattrs-include='*'`", ByteCount(ACL_BYTES_MAX as u64))]
    TooManyAcls,
    #[error("it is not a tar archive, or is damaged: invalid {what} before byte {offset}")]
    Tar { what: &'static str, offset: u64 },
    #[error(
        "it is a squashfs image; convert it with `sqfs2tar FILE > root.tar` from the package squashfs-tools-ng, and \
         import that with `poolctl template import NAME --rootfs root.tar`"
    )]
    Squashfs,
    #[error("the tar archive is truncated")]
    Truncated,
    #[error("a path with `..` could leave the root")]
    ParentInPath,
    #[error("the link to `{target:.200}` leaves the root")]
    LinkLeavesRoot { target: String },
    #[error("the link to `{target:.200}` has no target inside the root")]
    LinkTarget { target: String },
    #[error("the path has a loop of symbolic links")]
    LinkLoop,
    #[error("the whiteout names no file")]
    Whiteout,
    #[error("the owner {uid}:{gid} is out of range")]
    Owner { uid: u64, gid: u64 },
    #[error("the file system of the host's data directory can't store the attribute {name:.100}: {source}")]
    Attribute { name: String, source: io::Error },
    #[error("the path exceeds the limit of {PATH_BYTES_MAX} bytes or {DEPTH_MAX} levels")]
    PathTooLong,
    #[error("an entry's headers exceed the limit of {}", ByteCount(HEADER_BYTES_MAX))]
    HeaderTooLarge,
    #[error("a manifest or configuration exceeds the limit of {}", ByteCount(DOCUMENT_BYTES_MAX))]
    DocumentTooLarge,
    #[error("the image exceeds the size limit of {}", ByteCount(BYTES_MAX))]
    TooLarge,
    #[error("the image exceeds the limit of {FILES_MAX} files, or of {FOLDER_FILES_MAX} in one folder")]
    TooManyFiles,
    #[error("the image exceeds the limit of {LAYERS_MAX} layers")]
    TooManyLayers,
    #[error("the image exceeds the limit of {INDEX_DEPTH_MAX} nested indexes")]
    TooManyIndexes,
    #[error(
        "the host's data directory has too little free space: another {needed} would leave less than the reserve of {reserve}"
    )]
    NoSpace { needed: ByteCount, reserve: ByteCount },
    #[error("the host's data directory has too few free inodes")]
    NoInodes,
    #[error("the host can't run mke2fs: {0}; install the package e2fsprogs")]
    NoMke2fs(#[source] io::Error),
    #[error("mke2fs failed ({status}): {output:.500}")]
    Mke2fs { status: std::process::ExitStatus, output: String },
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ImageError {
    /// Names the layer at `index`, counting from 1.
    pub(crate) fn in_layer(self, index: usize) -> Self {
        Self::Layer { number: index + 1, source: Box::new(self) }
    }
}

impl From<rustix::io::Errno> for ImageError {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::Io(errno.into())
    }
}

pub type Result<T, E = ImageError> = std::result::Result<T, E>;
