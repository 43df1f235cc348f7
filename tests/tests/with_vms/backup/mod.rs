//! End-to-end tests of backups.

mod ambiguity;
mod copies;
mod effective;
mod faults;
mod identity;
mod lost_pool;
mod plans;
mod random;
mod runs;
mod support;
mod total_loss;

pub(crate) use support::{Folder, run_all, wait_idle};
pub(crate) use total_loss::recover_on;
