//! `cargo xtask bench life --suspend`: measures the time to suspend a guest whose memory holds random data, and to
//! resume it on another host.
//!
//! ```text
//!  vm suspend                     beside  writing as much to a volume
//!  vm resume ──▶ its first page
//!            ──▶ all of its pages beside  reading as much of a volume
//! ```
//! The host writes the random data into guest memory, and the page cache is dropped before each read measurement. A
//! corrupt page fails the benchmark.

use crate::bench::Environment;
use crate::bench::comparison::{self, ComparisonRow};
use crate::bench::report::quantile;
use crate::machine;
use ::tests::guest::resumes::Resume;
use anyhow::Result;

/// Memory that each host offers to VMs beyond the size of the random data that the benchmark guest holds.
const REST_BYTES: u64 = 1 << 30;

/// Runs the suspend and resume benchmark and prints its results.
pub fn run(rounds: usize, gib: u64, environment: &Environment) -> Result<()> {
    machine::prepare_bench()?;
    // Use only two hosts: all hosts share this machine's disk, which must hold every replica of the VM's saved memory.
    let builder = environment.pool()?.hosts(2);
    let pool = builder.vm_memory_bytes((gib << 30) + REST_BYTES).start()?;
    let measured = (0..rounds).map(|_| pool.measure_resume(gib << 10)).collect::<Result<Vec<_>>>()?;
    let of = |get: fn(&Resume) -> f64| quantile(measured.iter().map(get).collect(), 0.5);
    let lines = [
        ("suspend; goal: ≤ 1.43 ×", of(|it| it.suspend), of(|it| it.write), "writing a volume"),
        ("resume to the guest's first page; goal: ≤ 1 ×", of(|it| it.first), 1.0, "the goal"),
        (
            "first pass over all guest memory; goal: ≤ 1.5 ×",
            of(|it| it.walk),
            of(|it| it.read),
            "reading a volume",
        ),
        (
            "second pass, with all memory resident",
            of(|it| it.walk_again),
            of(|it| it.read),
            "reading a volume",
        ),
    ];
    comparison::print(
        lines
            .into_iter()
            .map(|(what, ours, theirs, whose)| {
                ComparisonRow::of_times(&format!("{gib} GiB: {what}"), ours, theirs, whose)
            })
            .collect(),
    );
    Ok(())
}
