//! The gRPC services for containers.

pub mod secrets;
pub mod service;
