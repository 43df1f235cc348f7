//! Stored state of templates and images.

pub mod image;
pub mod record;
pub mod registry;
