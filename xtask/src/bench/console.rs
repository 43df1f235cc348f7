//! `cargo xtask bench console`: measures the web console in Chromium, on a real pool with 2,000 stopped VMs, against
//! its performance budgets.
//!
//! ```text
//!  three hosts, 2,000 VMs ◀── poolctl web ◀── Chromium ◀── web/tests/budgets.spec.ts ──▶ figures
//! ```

use super::control;
use super::report::Report;
use crate::bench::Environment;
use crate::install::install;
use crate::{build, machine, web};
use ::tests::{links, output};
use anyhow::{Context as _, Result};
use clap::Args;
use serde_json::Value;
use std::fs;

/// Performance budgets as (label, key in the browser's results, divisor to convert to the unit, unit, budget).
const BUDGETS: [(&str, &str, f64, &str, f64); 5] = [
    ("first usable page with an empty cache, p50", "usefulMs", 1.0, "ms", 1000.0),
    ("compressed assets", "filesBytes", 1000.0, "KB", 230.0),
    ("initial pool state", "liveBytes", 1000.0, "KB", 300.0),
    ("update message while idle", "beatBytes", 1000.0, "KB", 1.0),
    ("work per frame while scrolling all VMs, mean", "frameMs", 1.0, "ms", 16.0),
];

/// Options of the web console benchmark.
#[derive(Debug, Args)]
pub struct Options {
    /// Number of stopped VMs in the pool
    #[arg(long, default_value_t = 2000)]
    vms: usize,
    /// Fails if a budget is exceeded
    #[arg(long)]
    check: bool,
}

/// Runs the web console benchmark and prints a table of results.
pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    // Don't require KVM, because this benchmark starts none of its VMs.
    install(&[machine::NETWORK_TOOLS])?;
    web::prepare()?;
    let load = build::load_program(environment.profile())?;
    let pool = environment.pool()?.start()?;
    let mut storm = pool.operator_command(&load);
    storm.arg(pool.admin_config()).args(["storm", &options.vms.to_string(), "32"]);
    output::run(&mut storm, control::LOAD_DEADLINE)?.ok()?;

    let file = pool.dir().join("figures.json");
    let (_, operator) = pool.namespaces(0)?;
    links::within(&operator, || web::measure(&pool, &file))?;
    let text = fs::read_to_string(&file).context("read the browser's metrics")?;
    let figures: Value = serde_json::from_str(&text).context("read the browser's metrics")?;
    let mut report = Report::default();
    for (what, name, scale, unit, budget) in BUDGETS {
        let figure = figures[name].as_f64().with_context(|| format!("no {name} in {figures}"))?;
        report.figure(what, figure / scale, unit, budget);
    }
    report.end(options.check)
}
