//! End-to-end tests of backups.

mod faults;
mod lost_pool;
mod plans;
mod random;
mod runs;
mod support;

pub(crate) use support::{Folder, wait_idle};
