//! The requests that work on one repository.

pub mod backups;
pub mod files;
pub mod prune;
pub mod restore;
pub mod save;
mod usage;
pub mod verify;
