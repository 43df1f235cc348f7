//! Shared foundation of the daemon: the Raft member, identity, configuration and clock that all its tasks use.
//!
//! - [`consensus`]: the Raft member, which proposes changes and reads and watches the pool state. [`context`] hands it
//!   to the tasks. [`control`]: the threads that it shares only with the leases.
//! - [`starts`]: detects a data directory that is older than the one with which its host last ran.
//! - [`identity`], [`auth`], [`sessions`]: certificates, caller authentication and web sessions. [`status`]: rejections
//!   as gRPC errors.
//! - [`config`], [`logs`], [`clock`], [`hardware`], [`addresses`]: the local machine. [`record`]: the format of its
//!   local records.
//! - [`polling`]: aligned timers for periodic tasks.
//! - [`faults`]: fault injection, used only by chaos campaigns.

pub mod address_changes;
pub mod addresses;
pub mod auth;
pub mod calls;
mod certificate_renewal;
pub mod clock;
pub mod config;
pub mod consensus;
pub mod context;
pub mod control;
pub mod convert;
pub mod dry_run;
pub mod faults;
pub mod hardware;
pub mod identity;
pub mod listeners;
mod log_thread;
pub mod logs;
pub mod mtu;
mod new_host;
pub mod polling;
pub mod progress;
pub mod reach;
pub mod record;
pub mod scope;
pub mod sessions;
pub mod starts;
pub mod status;
pub mod sync;
pub mod transfer_sessions;
