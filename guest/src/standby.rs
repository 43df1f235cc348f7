//! A second instance of the container's namespaces without its command, in which `exec` and `cp` reach the files of a
//! container that keeps crashing. The restarts continue beside it.

use crate::child::{self, Place};
use crate::inside::start;
use crate::sys;
use anyhow::{Result, bail};
use guest_protocol::Settings;
use nix::sys::signal::{SigHandler, Signal, signal};
use nix::unistd::Pid;
use std::fs::File;
use std::os::fd::AsRawFd as _;

pub struct Standby {
    pub pid: Pid,
    /// The report pipe, until the namespaces are complete.
    setup: Option<File>,
    report: String,
}

impl Standby {
    pub fn start(settings: &Settings) -> Result<Self> {
        let (setup, report) = sys::output_pipe()?;
        let pid = child::spawn(Place::NewContainer, [None; 3], Some(&report), |report| {
            start::set_up(settings, None, report)?;
            // SAFETY: no handler is installed, and `report` is not used again. The kernel now reaps the orphans.
            unsafe {
                signal(Signal::SIGCHLD, SigHandler::SigIgn)?;
                libc::close(report.as_raw_fd());
            }
            loop {
                std::thread::park();
            }
        })?;
        Ok(Self { pid, setup: Some(setup), report: String::new() })
    }

    /// Returns the first process once its namespaces can be entered.
    pub fn init(&mut self) -> Result<Option<Pid>> {
        self.setup.take_if(|pipe| child::read_report(pipe, &mut self.report));
        if let Some(problem) = self.report.lines().find(|line| !line.starts_with(start::WARNING)) {
            bail!("{problem}");
        }
        Ok(self.setup.is_none().then_some(self.pid))
    }
}
