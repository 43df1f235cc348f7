//! Limits on an image.

/// Size of all layers together, compressed or not.
pub const BYTES_MAX: u64 = catalogue::IMAGE_BYTES_MAX;
/// Entries of all layers together.
pub const FILES_MAX: u64 = 1_000_000;
/// Entries of one folder. `mke2fs` takes a time that is quadratic in their number.
pub const FOLDER_FILES_MAX: u32 = 100_000;
/// Twice what Docker can run.
pub const LAYERS_MAX: usize = 256;
/// Size of a manifest, an index or a configuration. Registries have the same limit for manifests.
pub const DOCUMENT_BYTES_MAX: u64 = 4 << 20;
/// Levels of indexes above a manifest. Archives have up to two.
pub const INDEX_DEPTH_MAX: usize = 4;
/// Size of an entry's extended headers, as in Go's tar reader.
pub const HEADER_BYTES_MAX: u64 = 1 << 20;
/// Linux's `PATH_MAX`, less the work folder's own path.
pub const PATH_BYTES_MAX: usize = 4000;
/// Nesting of folders, which `mke2fs` and the cleanup walk recursively.
pub const DEPTH_MAX: usize = 128;
/// Symbolic links in one path, as in Linux.
pub const LINKS_MAX: usize = 40;

/// Maximum size of an image's text ACLs with their paths, which are held in memory. It suffices for a million typical ones.
pub const ACL_BYTES_MAX: usize = 256 << 20;
