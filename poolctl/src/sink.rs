//! Destination of a backup or support bundle: a new file, or standard output for `-`.

use crate::{
    config::NewFile,
    failure::{Exit, Failure},
    input::STANDARD,
};
use std::{
    io::{self, IsTerminal as _, Write},
    path::Path,
};

/// An open destination for a backup or support bundle.
pub enum Sink {
    /// A new file that appears under its final name only once it is complete.
    File(Box<NewFile>),
    /// Standard output. The reader can tell only from `poolctl`'s exit code whether the data is complete.
    Output(io::Stdout),
}

impl Sink {
    /// Opens a file that must not exist yet, or standard output for `-`.
    ///
    /// # Errors
    /// Fails if the file can't be created or standard output is a terminal.
    pub fn create(path: &Path) -> Result<Self, Failure> {
        if path != Path::new(STANDARD) {
            return Ok(Self::File(Box::new(NewFile::create(path)?)));
        }
        if io::stdout().is_terminal() {
            return Err(Failure::new(Exit::Usage, "BAD_FILE", "standard output", "it is a terminal")
                .with_remedy("redirect it to a file or another program"));
        }
        Ok(Self::Output(io::stdout()))
    }

    /// Finishes the file or flushes standard output.
    ///
    /// # Errors
    /// Fails on a write error; no file is left behind.
    pub fn finish(self) -> io::Result<()> {
        match self {
            Self::File(file) => file.finish(),
            Self::Output(mut output) => output.flush(),
        }
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => file.write(bytes),
            Self::Output(output) => output.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::File(file) => file.flush(),
            Self::Output(output) => output.flush(),
        }
    }
}
