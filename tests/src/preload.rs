//! Small `LD_PRELOAD` libraries that emulate conditions which the kernel can't restrict to one test host.

use anyhow::{Context as _, Result};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::output;

const VARIABLE: &str = "LD_PRELOAD";

/// Timeout for the C compiler, which normally takes a fraction of a second.
const COMPILE_DEADLINE: Duration = Duration::from_secs(60);

/// Opens `/dev/null` in place of `/dev/kvm`, except in a VM process. The daemon only checks that the device opens.
const KVM_PLACEHOLDER: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <string.h>

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = __OPEN_NEEDS_MODE(flags) ? va_arg(rest, int) : 0;
    va_end(rest);
    int is_check = !strcmp(path, "/dev/kvm") && strcmp(program_invocation_short_name, "poold-vm");
    return openat(AT_FDCWD, is_check ? "/dev/null" : path, flags, mode);
}
"#;

/// Compiles C code to a shared library in the run directory, and returns the environment variable that preloads it,
/// together with the [`kvm_placeholder`].
///
/// # Errors
/// Fails if no C compiler is installed.
pub fn library(name: &str, code: &str, run: &Path) -> Result<(String, String)> {
    let libraries: Vec<_> =
        placeholder_library(run)?.into_iter().chain([compile(name, code, run)?]).collect();
    Ok((VARIABLE.to_owned(), libraries.join(":")))
}

/// Returns the environment variable with which a machine without `/dev/kvm` runs pools that have volumes but no VMs;
/// `poold init` and `join` would refuse it. Returns `None` if the device can be opened.
///
/// # Errors
/// Fails if no C compiler is installed.
pub fn kvm_placeholder(run: &Path) -> Result<Option<(String, String)>> {
    Ok(placeholder_library(run)?.map(|library| (VARIABLE.to_owned(), library)))
}

fn placeholder_library(run: &Path) -> Result<Option<String>> {
    let device = fs::File::options().read(true).write(true).open("/dev/kvm");
    device.is_err().then(|| compile("kvm-placeholder", KVM_PLACEHOLDER, run)).transpose()
}

/// Compiles C code to a shared library in the run directory, unless that exists, and returns its path.
///
/// # Errors
/// Fails if no C compiler is installed.
pub fn compile(name: &str, code: &str, run: &Path) -> Result<String> {
    let (source, library) = (run.join(format!("{name}.c")), run.join(format!("{name}.so")));
    if !library.exists() {
        fs::write(&source, code)?;
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&source);
        output::run(&mut compiler, COMPILE_DEADLINE)?.ok()?;
    }
    Ok(library.to_str().context("the path of the library is text")?.to_owned())
}
