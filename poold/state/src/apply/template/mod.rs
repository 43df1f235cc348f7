//! Template and image commands.

pub(super) mod commands;
mod copies;
mod images;
mod lifecycle;
mod provisioning;
mod registries;
#[cfg(test)]
pub(super) mod tests;
mod updates;
