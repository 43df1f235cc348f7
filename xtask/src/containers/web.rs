//! nginx serves a page while it migrates with an open `exec` and `logs --follow`.

use super::testbed::{PATIENCE, Testbed};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::Follower;
use tests::containers::Image;
use tests::guest::migrations::MigrationStats;
use tests::wait::wait_for;

/// Prints numbered lines to the session and to the container's log, until it reads a line.
const COUNT: &str = "i=0; until read -t 1 _; do i=$((i+1)); echo line $i; echo line $i > /proc/1/fd/1; done; \
    echo end $i; echo end $i > /proc/1/fd/1";

/// Runs the scenario and returns its measurements.
pub fn run(testbed: &Testbed) -> Result<Value> {
    let address = testbed.run("web", Image::Nginx, "--memory 256MiB")?;
    ensure!(testbed.page(address)? == "Welcome to nginx!", "nginx serves another page");
    let logs = Follower::of(&mut testbed.command("container logs web --follow")?)?;
    let mut exec = Follower::of(&mut testbed.command(&format!("container exec -i web -- sh -c '{COUNT}'"))?)?;
    wait_for(PATIENCE, "the command counts", || Ok(logs.text().contains("line 2\n")))?;
    let mut migrations = MigrationStats::default();
    migrations.migrate(&testbed.pool, "web")?;
    testbed.page(address)?;
    exec.type_line("")?;
    let lines = count_lines(&exec)?;
    ensure!(count_lines(&logs)? == lines, "the log differs from the session:\n{}", logs.text());
    ensure!(logs.text().matches("GET / ").count() == 2, "expected two requests in the log:\n{}", logs.text());
    testbed.poolctl("vm stop web")?;
    Ok(json!({"lines": lines, "downtime_ms": migrations.max_downtime_ms, "retries": migrations.tried_again}))
}

/// Waits for the end of [`COUNT`], checks that each line arrived once and in order, and returns their number.
fn count_lines(output: &Follower) -> Result<usize> {
    wait_for(PATIENCE, "the last line arrives", || Ok(output.text().contains("\nend ")))?;
    let text = output.text();
    let lines: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("line ")).collect();
    let is_in_order = lines.iter().zip(1..).all(|(line, number)| line.parse() == Ok(number));
    ensure!(
        is_in_order && text.contains(&format!("end {}\n", lines.len())),
        "lines were lost or repeated:\n{text}"
    );
    Ok(lines.len())
}
