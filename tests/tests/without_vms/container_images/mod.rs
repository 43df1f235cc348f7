//! Container images from real registries and from the archives of real tools. All references are on loopback.

mod archives;
mod registries;

use anyhow::{Result, ensure};
use serde_json::Value;
use std::path::PathBuf;
use std::process::Command;
use tests::{Pool, output, pool::Timing, wait::PATIENCE};

/// A pool whose directory has the images of `archives.sh`.
struct Lab(Pool);

impl Lab {
    /// Skips the test without root, which the sandbox needs.
    fn start(hosts: usize) -> Result<Self> {
        skip::require(skip::Need::Root);
        let lab = Self(Pool::builder().hosts(hosts).timing(Timing::Default).start()?);
        lab.shell(include_str!("archives.sh"))?;
        Ok(lab)
    }

    /// Runs a script with its own mounts.
    fn shell(&self, script: &str) -> Result<String> {
        let mut shell = Command::new("unshare");
        shell.args(["-m", "sh", "-ec", script]).current_dir(self.0.dir());
        Ok(output::run(&mut shell, PATIENCE)?.ok()?.stdout)
    }

    fn poolctl(&self, line: &str) -> Result<tests::Output> {
        let words: Vec<_> = ["-o", "json"].into_iter().chain(line.split(' ')).collect();
        output::run(self.0.poolctl_command(&words).current_dir(self.0.dir()), 4 * PATIENCE)
    }

    fn run(&self, line: &str) -> Result<Value> {
        self.poolctl(line)?.ok()?.json()
    }

    fn refused(&self, line: &str, cause: &str) -> Result<()> {
        let output = self.poolctl(line)?;
        ensure!(output.code != 0 && output.stderr.contains(cause), "expected `{cause}`: {output:?}");
        Ok(())
    }

    /// Returns the temporary folders of all hosts.
    fn leftovers(&self) -> Vec<PathBuf> {
        let folders = self
            .0
            .hosts()
            .iter()
            .flat_map(|host| ["container-images", "uploads"].map(|it| host.data_dir().join(it)));
        folders.flat_map(|folder| folder.read_dir()).flatten().flatten().map(|entry| entry.path()).collect()
    }
}

fn image(template: &Value) -> &Value {
    &template["versions"][0]["spec"]["container"]["image"]
}
