//! End-to-end tests of hosts.

mod addresses;
mod cpu_starvation;
mod disks;
mod footprint;
mod gray_failures;
mod host_check;
mod keys;
mod leader_changes;
mod liveness;
mod removal;
mod restored_directories;
mod setup;
mod shutdown;
mod witness;
