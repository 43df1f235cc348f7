//! Guest files and images for containers, built from Debian's packages.

mod files;
mod image;

pub use files::{GUEST_FILES, INSTALLED, guest_files, guest_files_of, pack_guest_files};
pub use image::Image;
