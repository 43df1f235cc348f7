//! Helpers that apply files to a pool.

use anyhow::{Context as _, Result, ensure};
use std::fs;
use tests::{Output, Pool, binaries::workspace_dir, wait::PATIENCE};

/// The fields that a VM needs besides its name.
pub const VM: &str = "kind: Vm, vcpus: 1, memory: 64MiB";

/// Runs a command line of `poolctl` in the pool's directory.
pub fn run(pool: &Pool, line: &str) -> Result<Output> {
    let words: Vec<&str> = line.split_whitespace().collect();
    tests::output::run(pool.poolctl_command(&words).current_dir(pool.dir()), PATIENCE)
}

/// Applies a text as the file `f.yaml`.
pub fn apply(pool: &Pool, text: &str, options: &str) -> Result<Output> {
    fs::write(pool.dir().join("f.yaml"), text)?;
    run(pool, &format!("apply -f f.yaml {options}"))
}

/// Applies a text, and checks that no request of a user has reached the log. Hosts add entries at any time.
pub fn changes_nothing(pool: &Pool, text: &str, options: &str) -> Result<Output> {
    let requests = || {
        let mut records = pool.items(&["event", "audit"])?;
        records.retain(|record| record["principal"].as_str().is_some_and(|it| !it.starts_with("host")));
        anyhow::Ok(records)
    };
    let (before, output) = (requests()?, apply(pool, text, options)?);
    ensure!(before == requests()?, "{output:?}");
    Ok(output)
}

/// Applies a text twice, and returns the output of the first run. The second must change nothing.
pub fn converges(pool: &Pool, text: &str, options: &str) -> Result<Output> {
    let first = apply(pool, text, options)?.ok()?;
    let second = changes_nothing(pool, text, options)?.ok()?;
    ensure!(!second.stdout.contains(" changed"), "{second:?}");
    Ok(first)
}

/// Checks that a text is refused before the first change.
pub fn refused(pool: &Pool, text: &str, options: &str, (code, cause): (i32, &str)) -> Result<()> {
    let output = changes_nothing(pool, text, options)?.expect_code(code)?;
    ensure!(output.stderr.contains(cause), "{cause}: {output:?}");
    Ok(())
}

/// Returns the sorted names of a kind of objects, separated by spaces.
pub fn names(pool: &Pool, noun: &str) -> Result<String> {
    let listed = run(pool, &format!("{noun} list -o name"))?.ok()?.stdout;
    let mut names: Vec<&str> = listed.lines().collect();
    names.sort_unstable();
    Ok(names.join(" "))
}

/// Imports the template `debian-12`, whose VMs can't boot.
pub fn import_template(pool: &Pool) -> Result<()> {
    fs::write(pool.dir().join("disk.raw"), vec![1; 1 << 20])?;
    pool.import_probe()?;
    run(pool, "template import debian-12 disk.raw --kernel probe --user debian")?.ok().map(drop)
}

/// Returns the manual's example in a language.
pub fn example(language: &str) -> Result<String> {
    let page = fs::read_to_string(workspace_dir().join("docs/automation.md"))?;
    let block = page.split("```").find_map(|block| block.strip_prefix(language)).context("the example")?;
    Ok(block.trim_start().to_owned())
}
