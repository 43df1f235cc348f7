//! Tests of the administration commands.

mod governance;
mod grants;
mod notifications;
mod oidc;
mod pool;
mod shutdown;
mod users;
