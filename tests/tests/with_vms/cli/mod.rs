//! End-to-end tests of `poolctl`'s own features.

mod guests;
mod labels;
mod lists;

use anyhow::Result;
use tests::{Pool, output::Output};

/// Options for a small VM that boots the probe guest.
const SMALL: &str = "--vcpus 1 --memory 64MiB --kernel probe --cmdline wss=1M,rate=4M";

/// Runs a command line, and checks its exit code.
fn ends(pool: &Pool, code: i32, line: &str) -> Result<Output> {
    pool.poolctl(&line.split(' ').collect::<Vec<_>>())?.expect_code(code)
}

/// Returns the names of the objects that a command prints, separated by spaces.
fn names(pool: &Pool, line: &str) -> Result<String> {
    Ok(ends(pool, 0, &format!("{line} -o name"))?.stdout.trim_end().replace('\n', " "))
}
