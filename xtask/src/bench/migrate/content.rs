//! The content of the benchmark guest's memory.

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

/// Size of the content in bytes.
const BYTES: u64 = 512 << 20;

/// Directory with the programs, libraries and data files that a guest's page cache would hold.
const SYSTEM_FILES: &str = "/usr";

/// Content of half of the guest's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Content {
    /// Incompressible bytes
    Random,
    /// The first files of this machine's /usr, in alphabetical order
    Files,
}

impl Content {
    /// Writes the content to a new file.
    pub fn write(self, path: &Path) -> Result<()> {
        let mut file = File::create(path).with_context(|| format!("create {}", path.display()))?;
        let mut left = BYTES;
        match self {
            Self::Random => left -= io::copy(&mut File::open("/dev/urandom")?.take(left), &mut file)?,
            Self::Files => append_files(Path::new(SYSTEM_FILES), &mut file, &mut left)?,
        }
        ensure!(left == 0, "{SYSTEM_FILES} holds less than {} MiB of files", BYTES >> 20);
        // Write the file back now. Otherwise the kernel does so during a migration, and delays its Raft commit.
        Ok(file.sync_all()?)
    }
}

/// Appends the regular files below `dir` to `out`, until `left` bytes have been written.
fn append_files(dir: &Path, out: &mut File, left: &mut u64) -> io::Result<()> {
    let mut entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let kind = entry.file_type()?;
        if *left > 0 && kind.is_dir() {
            append_files(&entry.path(), out, left)?;
        } else if *left > 0 && kind.is_file() {
            *left -= io::copy(&mut File::open(entry.path())?.take(*left), out)?;
        }
    }
    Ok(())
}
