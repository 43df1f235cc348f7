//! Parts that all gRPC services share: error details, rejected requests, pagination and staleness.

pub mod dry_run;
pub mod errors;
pub mod freshness;
pub(crate) mod pagination;
pub mod refusals;
