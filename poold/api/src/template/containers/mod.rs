//! Container images as templates, and the registries that they come from.

mod job;
mod lookup;
mod registries;
mod service;

pub(super) use job::{Job, parse_reference};
pub use registries::RegistryApi;
pub use service::ContainerImageApi;
