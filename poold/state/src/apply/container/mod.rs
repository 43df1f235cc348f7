//! Containers: their settings, volumes, status, updates and secrets. Everything else about them is that of any VM.

pub(super) mod commands;
mod garbage;
mod secrets;
mod settings;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod update;
mod volumes;
