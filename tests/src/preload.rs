//! Small libraries that stand between a program and the C library, for faults that the kernel can't confine to one host of a test.

use anyhow::{Context as _, Result};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::output;

/// Compiling a few lines takes a fraction of a second.
const COMPILE_DEADLINE: Duration = Duration::from_secs(60);

/// Compiles C code in the folder of a run, and returns the environment variable that preloads it.
///
/// # Errors
/// There is no C compiler.
pub fn library(name: &str, code: &str, run: &Path) -> Result<(String, String)> {
    let (source, library) = (run.join(format!("{name}.c")), run.join(format!("{name}.so")));
    if !library.exists() {
        fs::write(&source, code)?;
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&source);
        output::run(&mut compiler, COMPILE_DEADLINE)?.ok()?;
    }
    Ok(("LD_PRELOAD".to_owned(), library.to_str().context("the path of the library is text")?.to_owned()))
}
