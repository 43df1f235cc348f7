//! Tests of the backup process through its protocol, in which the test plays the daemon.

mod client;
mod damage;
mod faults;
mod files;
mod memory;
mod program;
mod prune;
mod restic;
mod s3;
mod save;
mod source;
