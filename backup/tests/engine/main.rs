//! Tests of the backup process through its protocol, in which the test plays the daemon.

mod client;
mod damage;
mod faults;
mod memory;
mod program;
mod prune;
mod restic;
mod save;
mod source;
