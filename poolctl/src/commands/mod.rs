//! The subcommands, grouped by subject. Each file has the arguments of a noun and runs its commands.

pub(crate) mod admin;
pub(crate) mod apply;
pub(crate) mod backup;
pub(crate) mod container;
mod hook;
pub(crate) mod host;
pub(crate) mod inventory;
pub(crate) mod labels;
pub(crate) mod migration;
pub(crate) mod monitoring;
pub(crate) mod network;
mod owners;
pub(crate) mod placement;
pub(crate) mod template;
pub(crate) mod vm;
pub(crate) mod volume;
