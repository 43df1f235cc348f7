//! Tests of backup targets, on real folders and S3 servers.

mod folder;
mod s3;
mod sandbox;
mod support;
