//! End-to-end tests of hosts.

mod bridge;
mod damaged_state;
mod joining;
mod no_quorum;
mod stopping;
mod system;
