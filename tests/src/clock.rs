//! A machine whose time of day is wrong, for all programs that are started on it.
//!
//! The kernel has one time of day for all namespaces, so a small library stands between a program and the C library. Clocks that only run,
//! which leases and timeouts are counted on, stay as they are: nobody can set those.

use anyhow::Result;
use std::path::Path;

use crate::preload;

/// What Rust, and everything that it builds on, asks for the time of day.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    const char *offset = getenv("WRONG_CLOCK_S");
    if (result == 0 && clock == CLOCK_REALTIME && offset)
        time->tv_sec += atoll(offset);
    return result;
}
"#;

/// Environment of a program on a machine whose clock is so many seconds ahead, or behind. `run`: the folder of the run.
///
/// # Errors
/// There is no C compiler.
pub fn wrong_by(seconds: i64, run: &Path) -> Result<[(String, String); 2]> {
    Ok([preload::library("clock", LIBRARY, run)?, ("WRONG_CLOCK_S".to_owned(), seconds.to_string())])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{output, wait::PATIENCE};
    use std::process::Command;

    #[test]
    fn a_program_gets_the_wrong_time_of_day() {
        let run = tempfile::tempdir().unwrap();
        let year = |seconds| {
            let clock = wrong_by(seconds, run.path()).unwrap();
            let mut date = Command::new("date");
            let said = output::run(date.args(["-u", "+%s"]).envs(clock), PATIENCE).unwrap();
            said.stdout.trim().parse::<i64>().unwrap()
        };
        let (now, then) = (year(0), year(-400 * 24 * 3600));
        assert!((now - then - 400 * 24 * 3600).abs() < 60, "{now} {then}");
    }
}
