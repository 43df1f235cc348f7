//! Administration of the pool: creation, settings, users, sessions, access tokens and alerts.

mod alerts;
pub(super) mod commands;
mod governance;
mod grants;
pub(super) mod notifications;
mod oidc;
mod pool;
mod recovery_time;
mod sessions;
mod shutdown;
mod ssh_keys;
#[cfg(test)]
mod tests;
mod users;
