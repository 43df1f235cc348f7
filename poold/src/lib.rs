//! The pool daemon. Every host runs one, and all have the same role.
//!
//! ```text
//!  cli ─▶ commands {init, join, recover, serve} ─▶ server   one TCP port, mutual TLS
//!                                                   ├─ admission    whether this host may start
//!                                                   ├─ poold_api    services for people, programs and other hosts
//!                                                   └─ node         starts the tasks of this host
//!                                                       ├─ poold_host   processes, networks, leases, block store
//!                                                       └─ poold_core   the Raft member, identity, configuration
//! ```
//!
//! All safety-critical decisions are made in `pool_state::PoolState::apply`, not in this crate.

pub mod admission;
pub mod args;
pub mod commands;
mod conversion;
pub mod join;
pub mod node;
pub mod own_addresses;
pub mod server;

#[cfg(test)]
mod test_pool;
#[cfg(test)]
mod tests;
