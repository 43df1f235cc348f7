//! The `poolctl apply` and `poolctl edit` commands: make the pool's objects match files.
//!
//! ```text
//!  files ─▶ input ─▶ manifests ─┐
//!                               ├─▶ plan ─▶ steps ─▶ execute
//!  pool ──▶ current ────────────┘             └────▶ output
//! ```
//! Nothing changes before the whole plan is valid. No state is kept between runs: each compares the files with the
//! pool, so a run after a failure does the rest, and a run without differences changes no object.

mod command;
mod compose;
mod current;
pub(crate) mod edit;
mod execute;
mod extent;
mod folder;
mod input;
mod manifest;
mod place;
mod plan;
mod references;
mod render;
mod schema;
mod sets;
mod settings;
mod step;

pub use command::{ApplyArguments, run};
