//! API for the pool, its users, their sessions and certificates.

mod arming;
mod grants;
mod logins;
pub mod oidc;
mod passwords;
pub mod pool;
mod rate_limit;
pub mod sessions;
pub mod ssh_keys;
pub mod support;
pub mod users;
