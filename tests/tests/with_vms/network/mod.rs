//! End-to-end tests of networks.

mod guests;
mod ipv6;
mod large_policy;
