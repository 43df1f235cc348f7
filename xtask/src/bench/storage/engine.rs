//! Benchmarks of the storage engine alone, without a network or a client.

use super::report::Row;
use anyhow::{Context, Result, bail};
use std::path::Path;
use std::process::Command;

/// Measures write amplification under random overwrites, at the fraction of live blocks that garbage collection
/// maintains.
pub fn amplification(program: &Path, dir: &Path) -> Result<Row> {
    let report = measure(program, dir, "writes")?;
    let (measured, live) = (figure(&report, "write-amplification")?, figure(&report, "live-percent")?);
    let row = Row::new("write amplification, uniform overwrites", "×", "at 70 % live");
    println!("{live:.0} % of the used log was live during the write amplification measurement");
    Ok(row.at_most(measured, 1.0, 2.2))
}

/// Measures the memory use of the block map of a full 1 TiB volume, using synthetic block locations.
pub fn map(program: &Path, dir: &Path) -> Result<Row> {
    let report = measure(program, dir, "map")?;
    let row = Row::new("block map of a full 1 TiB volume", "MiB", "allowed");
    Ok(row.at_most(figure(&report, "map-mib")?, 256.0, 1.0))
}

/// Measures the baseline for sequential writes: the throughput in MB/s of doing only the work that no store can avoid.
pub fn least_work(program: &Path, dir: &Path, seconds: u64) -> Result<f64> {
    figure(&measure(program, dir, &seconds.to_string())?, "least-work-mb-per-second")
}

/// Compares reads at the end of a chain of 127 clones with reads of a plain volume.
pub fn deep_reads(program: &Path, dir: &Path) -> Result<[Row; 2]> {
    let report = measure(program, dir, "127")?;
    let row = |size: &str, name| {
        let per_second = |volume: &str| figure(&report, &format!("{volume}-{size}-reads-per-second"));
        Ok::<_, anyhow::Error>(Row::new(name, "IOPS", "plain volume").at_least(
            per_second("clone")?,
            per_second("plain")?,
            0.9,
        ))
    };
    Ok([row("4k", "4 KiB read, clone depth 127")?, row("64k", "64 KiB read, clone depth 127")?])
}

/// Compares a disk of 1,000 volumes with one of 100. No cost may grow much faster than the number of volumes.
pub fn crowded(program: &Path, dir: &Path) -> Result<Vec<Row>> {
    let (few, many) = (measure(program, dir, "100")?, measure(program, dir, "1000")?);
    let rows = [
        ("write", "1,000 volumes: write and flush", 1.5),
        ("snapshot", "1,000 volumes: snapshot", 15.0),
        ("deletion", "1,000 volumes: snapshot deletion", 15.0),
        ("truncation", "1,000 volumes: start of a resync", 15.0),
        ("usage", "1,000 volumes: usage report", 15.0),
        ("checkpoint", "1,000 volumes: checkpoint", 15.0),
        ("restart", "1,000 volumes: restart", 15.0),
    ];
    let row = |(key, name, goal)| {
        Ok(Row::new(name, "µs CPU", "100 volumes").at_most(figure(&many, key)?, figure(&few, key)?, goal))
    };
    rows.into_iter().map(row).collect()
}

fn measure(program: &Path, dir: &Path, what: &str) -> Result<String> {
    let output = Command::new(program).arg(what).env("TMPDIR", dir).output();
    let output = output.with_context(|| format!("start {}", program.display()))?;
    if !output.status.success() {
        bail!("{} {what} failed: {}", program.display(), String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Parses the value for `name` from a report with one `name value` pair per line.
fn figure(report: &str, name: &str) -> Result<f64> {
    let value = report.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let value = value.with_context(|| format!("no {name} in `{report}`"))?;
    value.parse().with_context(|| format!("{name} is `{value}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_stands_behind_its_name_and_must_be_a_number() {
        let report = "map-pages 20000\nmap-mib 107\nbroken x\n";
        assert_eq!(figure(report, "map-mib").unwrap(), 107.0);
        assert!(figure(report, "map").is_err() && figure(report, "broken").is_err());
    }
}
