//! gRPC clients for tests that bypass `poolctl`. They are separate from the harness, so that xtask builds without gRPC.

pub mod api;
pub mod machine;
