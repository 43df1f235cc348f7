//! A client of the OCI distribution API.

mod challenge;
mod client;
mod download;
mod error;

pub use download::pull;
pub use error::PullError;
