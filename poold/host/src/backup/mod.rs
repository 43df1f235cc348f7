//! Carries out the backup jobs that the pool state assigns to this host.
//!
//! ```text
//!  state ─▶ attempts ─▶ job ─┬─ save ◀── source ◀── the volume's owner, on any host
//!                            ├─ restore ──▶ new volumes ──▶ one entry creates the VM ──▶ boot_test
//!                            ├─ copy ◀── reader, on the first target
//!                            └─ delete, prune, verify
//!                        process: `poold-backup`, the only program that touches a target
//! ```
//! `targets` makes the short requests of the API, and `monitor` reports which targets this host reaches.

mod attempts;
mod boot_test;
mod copy;
pub mod expiry;
mod job;
mod monitor;
mod process;
mod reader;
mod restore;
mod runner;
mod save;
pub mod settings;
mod source;
pub mod surroundings;
mod targets;

pub use process::{descriptor, unexpected_reply};
pub use runner::Runner;
pub use source::held_bytes;
pub use targets::{EventStream, Targets};
