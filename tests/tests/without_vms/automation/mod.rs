//! End-to-end tests of `poolctl apply`, `edit` and `inventory`.

mod apply;
mod inventory;
mod owners;
mod prune;
mod support;
mod teams;
