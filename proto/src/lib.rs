//! The pool's gRPC contract: package `pool.v1`, generated from `proto/pool/v1/*.proto`.
//!
//! The shared [`types`] are re-exported here, for crates that need both. Conversions between messages and a crate's
//! state are deliberately not here; they belong to the crate that owns the state.

mod code;
mod dry_run;
mod json;
mod nic_options;
pub mod tls;

/// Generated code of package `pool.v1`.
pub mod v1 {
    tonic::include_proto!("pool.v1");
}

/// The serialised descriptor set of the package, for server reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Response header that marks a stale answer from a host without quorum; its value is the state's age in milliseconds.
pub const AGE_HEADER: &str = "pool-state-age-ms";

pub use code::code_name;
pub use dry_run::{DRY_RUN_METHODS, has_dry_run};
pub use types::*;
