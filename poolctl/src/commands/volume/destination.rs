//! Destination of an export: an image file, or standard output for a raw image.

use crate::failure::{Exit, Failure};
use clap::ValueEnum;
use images::{Draft, ImageError, Target};
use std::{
    fs::File,
    io::{self, IsTerminal as _, Write},
    os::fd::AsFd as _,
};

/// Buffer of zeros for filling the gaps in a raw stream.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// Values of the `--format` option.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DiskFormat {
    /// Raw disk image
    Raw,
    /// QEMU disk image
    Qcow2,
}

/// Destination of an export, before the disk's size is known.
pub enum Destination {
    /// Write the export to a new image file.
    File(Box<Draft>),
    /// Standard output.
    Output(File),
}

/// Writer of an export in progress.
pub enum Writer {
    /// An image file, which appears under its final name only once it is complete.
    File(Box<Target>),
    /// A raw image on standard output.
    Output(Stream<File>),
}

impl Destination {
    /// Selects standard output as the destination.
    ///
    /// # Errors
    /// Fails if standard output is a terminal or the export is not a full raw image. qcow2 needs seeking, because its
    /// tables are written last.
    pub fn output(format: Option<DiskFormat>, is_increment: bool) -> Result<Self, Failure> {
        let refuse = |reason: &str, cause: &str| {
            Failure::new(Exit::Usage, reason, "standard output", cause.to_owned())
        };
        if is_increment || format == Some(DiskFormat::Qcow2) {
            return Err(refuse("BAD_FORMAT", "only a complete raw image can be written to it")
                .with_remedy("choose a file instead of `-`, or omit --format and --since"));
        }
        if io::stdout().is_terminal() {
            return Err(refuse("BAD_FILE", "it is a terminal")
                .with_remedy("redirect it to a file or another program"));
        }
        let output = io::stdout().as_fd().try_clone_to_owned();
        Ok(Self::Output(output.map_err(|error| Failure::local("standard output", error))?.into()))
    }

    /// Starts writing a disk of `size` bytes.
    ///
    /// # Errors
    /// Fails if the file can't be written.
    pub fn start(self, size: u64) -> Result<Writer, ImageError> {
        Ok(match self {
            Self::File(draft) => Writer::File(Box::new(draft.start(size)?)),
            Self::Output(writer) => Writer::Output(Stream { writer, at: 0, size }),
        })
    }
}

impl Writer {
    /// Writes `data` at a disk offset. Offsets must ascend.
    ///
    /// # Errors
    /// Fails on a write error.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), ImageError> {
        match self {
            Self::File(target) => target.write(offset, data),
            Self::Output(stream) => Ok(stream.write(offset, data)?),
        }
    }

    /// Finishes the image file, or pads and flushes the stream.
    ///
    /// # Errors
    /// Fails on a write error.
    pub fn finish(self) -> Result<(), ImageError> {
        match self {
            Self::File(target) => target.finish(),
            Self::Output(stream) => Ok(stream.finish()?),
        }
    }
}

/// Writer of a raw image to an output that can't seek. It writes zeros for the holes that the export stream skips.
pub struct Stream<W> {
    writer: W,
    /// Number of bytes written so far.
    at: u64,
    /// Size of the disk in bytes.
    size: u64,
}

impl<W: Write> Stream<W> {
    fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.zeros_until(offset)?;
        self.writer.write_all(data)?;
        self.at += data.len() as u64;
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        self.zeros_until(self.size)?;
        self.writer.flush()
    }

    fn zeros_until(&mut self, offset: u64) -> io::Result<()> {
        let Some(mut count) = offset.checked_sub(self.at) else {
            return Err(io::Error::other("the pool sent the parts of the volume out of order"));
        };
        while count > 0 {
            let now = count.min(ZEROS.len() as u64);
            // The cast is lossless: `now` is at most the length of `ZEROS`.
            self.writer.write_all(&ZEROS[..now as usize])?;
            count -= now;
        }
        self.at = offset;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_has_the_zeros_between_and_after_the_parts() {
        let mut written = Vec::new();
        let size = 3 * ZEROS.len() as u64;
        let mut stream = Stream { writer: &mut written, at: 0, size };
        stream.write(4096, b"abc").unwrap();
        stream.write(5000, b"d").unwrap();
        assert!(stream.write(4999, b"x").is_err(), "a reader of a pipe can't go back");
        stream.finish().unwrap();
        let mut expected = vec![0; 3 * ZEROS.len()];
        expected[4096..4099].copy_from_slice(b"abc");
        expected[5000] = b'd';
        assert_eq!(written, expected);
    }

    #[test]
    fn only_a_whole_raw_image_goes_to_standard_output() {
        for (format, is_increment) in [(Some(DiskFormat::Qcow2), false), (None, true)] {
            let refused = Destination::output(format, is_increment).map(drop).unwrap_err();
            assert_eq!((refused.exit, refused.reason.as_str()), (Exit::Usage, "BAD_FORMAT"));
        }
    }
}
