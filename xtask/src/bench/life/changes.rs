//! `cargo xtask bench life --changes`: measures disk hot-plug and the return of freed memory with a running Linux guest
//! in the lab.
//!
//! ```text
//!  plug_disk of the machine               beside  device_add of qemu's q35        `plug`
//!  a guest frees memory ──▶ its host has it again                                 `changed`
//! ```

use crate::bench::comparison::{self, ComparisonRow};
use crate::lab;
use anyhow::{Context as _, Result};
use serde_json::Value;

/// Goal for the time until memory freed by the guest returns to the host, in seconds.
const FREED_SECONDS_MAX: f64 = 10.0;

/// Runs the `plug` and `changed` lab scenarios and prints their timings.
pub fn run() -> Result<()> {
    let (plug, changed) = (lab::details("plug")?, lab::details("changed")?);
    comparison::print(vec![
        ComparisonRow::of_times(
            "disk hot-plug, until the guest sees it; goal: ≤ 2 ×",
            seconds(&plug, "ours_seconds")?,
            seconds(&plug, "qemu_seconds")?,
            "qemu, q35",
        ),
        ComparisonRow::of_times(
            "return of freed memory to the host; goal: ≤ 1 ×",
            seconds(&changed, "freed_memory_back_seconds")?,
            FREED_SECONDS_MAX,
            "the goal",
        ),
    ]);
    Ok(())
}

fn seconds(details: &Value, key: &str) -> Result<f64> {
    details[key].as_f64().with_context(|| format!("no {key} in {details}"))
}
