//! Reads metadata and selectors from requests.

use crate::status::detailed;
use pool_state::state::Metadata;
use proto::{
    labels::{LabelError, Labels, Selector, parse_pairs},
    v1,
};
use tonic::{Code, Status};

/// Converts the metadata of a new object. The state machine validates it.
#[must_use]
pub fn requested(metadata: Option<v1::Metadata>) -> Metadata {
    let v1::Metadata { labels, description, protected } = metadata.unwrap_or_default();
    Metadata { labels, description, protected }
}

fn bad_selector(error: &LabelError, remedy: &str) -> Status {
    detailed(Code::InvalidArgument, "BAD_SELECTOR", "selector", remedy, &error.to_string())
}

/// Parses the selector of a list or a backup plan.
pub fn selector(text: &str) -> Result<Selector, Status> {
    text.parse().map_err(|error| bad_selector(&error, "write a selector such as env=prod,tier!=db"))
}

/// Parses the selector that limits a role.
pub fn scope(text: &str) -> Result<Labels, Status> {
    parse_pairs(text).map_err(|error| {
        bad_selector(&error, "limit a role only by KEY=VALUE, since its new objects get these labels")
    })
}
