//! Maps a Compose file to ordinary manifests, without contacting the pool.
//!
//! ```text
//!  document ─▶ variables ─▶ active services ─▶ containers, and the networks, volumes and secrets that they use
//! ```
//! Each key is mapped, ignored with a warning, or refused. A refusal does not end the reading, so that one run reports
//! all such lines. Files are not merged: there are no overrides, `include` or `extends`.

mod binds;
mod dependencies;
mod dotenv;
mod keys;
mod mounts;
mod networks;
mod ports;
mod process;
mod project;
mod resources;
mod secrets;
mod services;
#[cfg(test)]
mod tests;
mod variables;

pub use project::ComposeOptions;
pub use services::expand;
