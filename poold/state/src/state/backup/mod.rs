//! Backup targets, their repositories, plans and jobs.

pub mod job;
pub mod plan;
pub mod repository;
pub mod target;
