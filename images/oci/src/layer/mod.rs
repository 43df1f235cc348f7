//! Applies layers to a folder, as the OCI image specification's "Image Layer Filesystem Changeset" describes.

mod acl;
mod attributes;
mod paths;
mod reader;
mod tree;

pub use paths::resolve;
pub use reader::{Kind, Reader};
pub use tree::Tree;
