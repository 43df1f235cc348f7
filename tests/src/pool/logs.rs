//! Keeps the logs of a test pool.

use super::Pool;
use std::fs;
use std::path::Path;

impl Pool {
    /// Copies the logs of the daemons and of the VM processes to `logs/NAME` next to the run, for a post-mortem.
    pub(super) fn save_logs(&self, name: &str) {
        let kept = self.run.dir.with_file_name("logs").join(name);
        fs::remove_dir_all(&kept).ok();
        self.copy_logs(&kept);
        #[expect(clippy::print_stderr, reason = "the reader of a failed test needs the place of the logs")]
        {
            eprintln!("logs of the pool: {}", kept.display());
        }
    }

    /// Copies the logs of the daemons and VM processes into a directory.
    pub fn copy_logs(&self, to: &Path) {
        fs::create_dir_all(to).ok();
        for host in &self.hosts {
            fs::copy(&host.log_path, to.join(format!("{}.log", host.name))).ok();
            for entry in fs::read_dir(host.data_dir.join("vms")).into_iter().flatten().flatten() {
                let name = entry.file_name().to_string_lossy().into_owned();
                fs::copy(entry.path().join("log"), to.join(format!("{}-{name}.log", host.name))).ok();
            }
        }
    }
}
