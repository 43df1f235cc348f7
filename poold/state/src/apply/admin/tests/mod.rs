//! Tests of the administration commands.

mod governance;
mod grants;
mod notifications;
mod pool;
mod users;
