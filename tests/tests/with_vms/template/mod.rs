//! End-to-end tests of templates.

mod catalogue;
mod options;
mod templates;
