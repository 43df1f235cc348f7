//! Commands for the pool, its users, upgrades and diagnostics.

pub(crate) mod oidc;
pub(crate) mod pool;
mod shutdown;
pub(crate) mod support;
pub(crate) mod upgrade;
pub(crate) mod user;
pub(crate) mod version;
pub(crate) mod web;
