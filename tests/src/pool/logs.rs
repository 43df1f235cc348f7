//! Keeps the logs of a test pool.

use super::Pool;
use std::fs;
use std::path::Path;

/// Number of lines that are printed of each log.
const SHOWN_LINES: usize = 25;

impl Pool {
    /// Prints the end of every log and console, for the lab machine, whose files are discarded after a run.
    #[expect(clippy::print_stdout, reason = "the lab keeps only its console")]
    pub fn print_logs(&self) {
        let print = |name: &str, text: String| {
            let lines: Vec<_> = text.lines().collect();
            println!("── {name}\n{}", lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n"));
        };
        let folder = self.dir().join("printed-logs");
        self.copy_logs(&folder);
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
            print(&entry.file_name().to_string_lossy(), fs::read_to_string(entry.path()).unwrap_or_default());
        }
        for name in self.items(&["vm", "list"]).iter().flatten().filter_map(|vm| vm["name"].as_str()) {
            print(name, self.console(name).unwrap_or_default());
        }
    }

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
