//! Nested-lab scenarios that run an unmodified Linux directly on the VMM. `cargo xtask lab` runs them.
//!
//! A scenario types commands into the guest's serial console and reads their output. Only `container` runs project
//! code in the guest.

#![expect(clippy::print_stdout, reason = "a program that talks to a person")]

mod bench;
mod bus;
mod container;
mod debian;
mod guest;
mod hotplug;
mod linux;
mod migrations;
mod overlay;
mod seed;
mod slow;

use anyhow::{Context as _, Result, bail};
use std::time::Instant;

/// Parses command-line argument `at` as a number.
fn number(at: usize) -> Result<u32> {
    let text = std::env::args().nth(at).with_context(|| format!("argument {at} is missing"))?;
    text.parse().with_context(|| format!("`{text}` is no number"))
}

fn main() -> Result<()> {
    let name = std::env::args().nth(1).unwrap_or_default();
    let began = Instant::now();
    let details = match name.as_str() {
        "linux" => linux::run()?,
        "boots" => linux::boots(number(2)?)?,
        "bus" => bus::run()?,
        "container" => container::run()?,
        "debian" => debian::run()?,
        "bench" => bench::run()?,
        "plug" => hotplug::run()?,
        "hops" => migrations::run(number(2)?)?,
        _ => bail!("there is no scenario `{name}`"),
    };
    println!("{name}: {details} in {:.1} s", began.elapsed().as_secs_f64());
    if let Some(path) = std::env::var_os("LAB_DETAILS") {
        std::fs::write(path, details.to_string())?;
    }
    Ok(())
}
