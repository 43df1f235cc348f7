//! `cargo xtask containers`: scenarios with real software in containers. The lab runs them on the built-in engine.

mod database;
mod postgres;
mod system;
pub mod testbed;
mod web;

use crate::guard::Guard;
use crate::lab;
use anyhow::Result;
use clap::ValueEnum;
use serde_json::json;
use testbed::Testbed;

/// The container scenarios.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Scenario {
    /// nginx and PostgreSQL, with live migrations and a host failure
    Applications,
    /// Debian with systemd, and Podman inside it
    System,
}

/// Runs a scenario on this machine.
pub fn run(scenario: Scenario) -> Result<()> {
    let _guard = Guard::start()?;
    lab::report(&match scenario {
        Scenario::Applications => Testbed::with(3, |testbed| {
            Ok(json!({"nginx": web::run(testbed)?, "postgres": database::run(testbed)?}))
        })?,
        Scenario::System => Testbed::with(2, system::run)?,
    })
}
