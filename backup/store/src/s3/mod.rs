//! A target in an S3 bucket, with path-style URLs.
//!
//! ```text
//!  bucket ── calls, paging, retries ──▶ client ── kept-alive connections ──▶ server or proxy
//!    ├─ endpoint: the URL, signatures
//!    └─ refusal: error codes and remedies
//! ```
//! Deliberately absent: multipart uploads, since packs are small, redirects, and temporary credentials.

mod bucket;
mod client;
mod endpoint;
mod refusal;

pub(crate) use bucket::Bucket;
pub(crate) use endpoint::Endpoint;
