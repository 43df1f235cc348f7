//! Guest memory in a file, for both engines.
//!
//! - [`memory`]: the file and its mapping. [`memory_file`] and `huge_pages` create the file.
//! - [`MemoryPrefaulter`]: allocates memory ahead of an incoming migration.
//! - [`demand`]: makes a thread wait for a page that has not arrived, with a [`userfaultfd`].

pub mod demand;
pub mod descriptor;
mod error;
mod huge_pages;
pub mod memory;
pub mod memory_file;
mod prefault;
pub mod userfaultfd;

pub use demand::DemandPaging;
pub use error::MemoryError;
pub use memory::Memory;
pub use prefault::MemoryPrefaulter;
