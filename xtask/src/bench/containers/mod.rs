//! `cargo xtask bench containers`: one Debian root with nginx as a container, with references in the same run.
//!
//! ```text
//!  memory     an idle container           beside  an ordinary VM with systemd, and crun    ┐
//!  start      `vm start` to HTTP answer   beside  QEMU's microvm with the same guest, crun ├ in the lab
//!  copy       `container cp`              beside  the guest writing the same file          ┘
//!  pull       `container pull`            beside  `skopeo copy` and `umoci unpack`
//! ```

mod guests;
mod pull;
mod references;

use super::Environment;
use super::comparison::{self, ComparisonRow};
use crate::containers::testbed::Testbed;
use crate::install::install;
use crate::{lab, machine};
use anyhow::Result;
use clap::Args;
use guests::Figures;
use tests::lab::lab_dir;

/// Number of runs of each timed measurement. The contenders alternate, and the median counts.
const RUNS: usize = 3;

/// Options of the container benchmark.
#[derive(Debug, Args)]
pub struct Options {
    /// Also compiles a small configuration of Debian's kernel source, and measures a container with it
    #[arg(long)]
    small_kernel: bool,
    /// Skips the measurements in the lab
    #[arg(long, conflicts_with = "small_kernel")]
    no_lab: bool,
}

/// Runs the container benchmark and prints its results.
pub fn run(options: &Options, environment: &Environment) -> Result<()> {
    if lab_dir().is_some() {
        let figures = Testbed::with(1, |testbed| guests::measure(testbed, options))?;
        return lab::report(&serde_json::to_value(figures)?);
    }
    machine::prepare_lab()?;
    install(&[machine::IMAGE_TOOLS, "crun mmdebstrap"])?;
    let mut rows = vec![pull::measure(environment)?];
    if !options.no_lab {
        let scenario = if options.small_kernel { "small-kernel" } else { "density" };
        rows.extend(compare(&serde_json::from_value(lab::details(scenario)?)?));
    }
    comparison::print(rows);
    Ok(())
}

fn compare(figures: &Figures) -> Vec<ComparisonRow> {
    let Figures { container_mib, start_seconds, .. } = *figures;
    let memory = |what: &str, ours: f64, theirs: f64, whose: &str| ComparisonRow {
        what: what.to_owned(),
        ours: format!("{ours:.1} MiB"),
        theirs: format!("{theirs:.1} MiB ({whose})"),
        ratio: format!("{:.2} ×", ours / theirs),
    };
    let time = ComparisonRow::of_times;
    let mut rows = vec![
        time("cp of 64 MiB; goal: ≤ 3", figures.copy_seconds, figures.write_seconds, "in the guest"),
        time("first HTTP answer; goal: ≤ 0.8", start_seconds, figures.microvm_seconds, "qemu microvm"),
        time("first HTTP answer", start_seconds, figures.crun_seconds, "crun"),
        memory("idle nginx; goal: ≤ 0.7", container_mib, figures.vm_mib, "ordinary VM"),
        memory("idle nginx", container_mib, figures.crun_mib, "crun"),
    ];
    let small = |mib| memory("with the small kernel; goal: ≤ 0.5", mib, container_mib, "cloud kernel");
    rows.extend(figures.small_kernel_mib.map(small));
    rows
}

/// Runs `work` and returns the seconds that it took.
fn seconds<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let began = std::time::Instant::now();
    work().map(|_| began.elapsed().as_secs_f64())
}

/// Measures each contender [`RUNS`] times, and returns their medians.
fn medians<const N: usize>(run: impl FnMut() -> Result<[f64; N]>) -> Result<[f64; N]> {
    super::report::medians(RUNS, run)
}
