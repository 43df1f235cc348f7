//! Servers outside the pool that tests start.

pub mod oidc;
pub mod proxy;
pub mod registry;
pub mod s3;
pub mod throttle;
pub mod web;
