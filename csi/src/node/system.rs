//! Runs the node's tools, and turns local errors into statuses.

use std::fmt::Display;
use std::path::Path;
use std::process::{Command, Output};
use tonic::{Result, Status};

/// Returns a function that names the action and the path of an error.
pub fn failed<E: Display>(action: &str, path: &Path) -> impl Fn(E) -> Status {
    move |error| Status::internal(format!("can't {action} {}: {error}", path.display()))
}

pub fn run(command: &mut Command) -> Result<()> {
    run_accepting(command, &[0]).map(drop)
}

/// Runs a tool that must exit with one of `codes`. Errors omit the arguments, since mount options may be secret.
pub fn run_accepting(command: &mut Command, codes: &[i32]) -> Result<Output> {
    let output = command.output();
    let tool = Path::new(command.get_program());
    let output = output.map_err(failed("run", tool))?;
    if output.status.code().is_some_and(|code| codes.contains(&code)) {
        return Ok(output);
    }
    let printed = [output.stderr, output.stdout].concat();
    let printed = String::from_utf8_lossy(&printed);
    Err(Status::internal(format!("{} failed ({}): {:.1000}", tool.display(), output.status, printed.trim())))
}
