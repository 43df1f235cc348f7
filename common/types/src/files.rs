//! Reads small files whole, with a limit: a path from an operator may name `/dev/zero`, a disk image or a named pipe.

use crate::ByteCount;
use std::{
    fs::File,
    io::{self, Read},
    os::{
        fd::AsRawFd as _,
        unix::fs::{FileTypeExt as _, OpenOptionsExt as _},
    },
    path::Path,
};

/// Maximum size in bytes of a configuration file, catalogue, key or certificate. Real ones have a few KiB.
pub const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Reads a file of at most `bytes_max` bytes. A pipe is read if it has a writer, as the shell's `<(…)` does.
///
/// # Errors
/// Fails if the file can't be read, is too large ([`io::ErrorKind::FileTooLarge`]), or is a pipe without data.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    // Open with `O_NONBLOCK`, because opening a named pipe would otherwise block until it has a writer.
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    // SAFETY: `file` owns the descriptor, and F_SETFL takes an integer.
    if unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, 0) } < 0 {
        return Err(io::Error::last_os_error());
    }
    let bytes = read_open(&file, bytes_max)?;
    if bytes.is_empty() && file.metadata()?.file_type().is_fifo() {
        return Err(io::Error::other("it is a pipe that no program writes to"));
    }
    Ok(bytes)
}

/// Reads a UTF-8 file of at most [`TEXT_BYTES_MAX`] bytes.
///
/// # Errors
/// Fails like [`read`], or if the file is not UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path, TEXT_BYTES_MAX)?)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8 text"))
}

/// Reads an open file to its end.
///
/// # Errors
/// Fails if the file can't be read or has more than `bytes_max` bytes ([`io::ErrorKind::FileTooLarge`]).
pub fn read_open(file: &File, bytes_max: u64) -> io::Result<Vec<u8>> {
    let too_large = |text: String| Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
    let (metadata, limit) = (file.metadata()?, ByteCount(bytes_max));
    if metadata.is_file() && metadata.len() > bytes_max {
        return too_large(format!("it has {} bytes, and the limit is {limit}", metadata.len()));
    }
    let mut bytes = Vec::new();
    file.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return too_large(format!("it is larger than the limit of {limit}"));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{io::Write as _, process::Command};

    #[test]
    fn an_endless_file_is_refused() {
        let error = read_text(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(error.to_string(), "it is larger than the limit of 1 MiB");
    }

    #[test]
    fn a_large_file_is_refused_with_its_real_size() {
        let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"));
        let len = path.metadata().unwrap().len();
        assert_eq!(read(path, len).unwrap().len() as u64, len);
        let error = read(path, len - 1).unwrap_err().to_string();
        assert!(error.starts_with(&format!("it has {len} bytes")), "{error}");
    }

    #[test]
    fn a_pipe_is_read_only_if_it_has_a_writer() {
        let (reader, mut writer) = io::pipe().unwrap();
        let writing = std::thread::spawn(move || writer.write_all(&[b'a'; 200_000]));
        let path = format!("/proc/self/fd/{}", reader.as_raw_fd());
        assert_eq!(read_text(Path::new(&path)).unwrap().len(), 200_000);
        writing.join().unwrap().unwrap();

        let named = std::env::temp_dir().join(format!("types-fifo-{}", std::process::id()));
        assert!(Command::new("mkfifo").arg(&named).status().unwrap().success());
        let refused = read_text(&named);
        std::fs::remove_file(&named).unwrap();
        assert!(refused.unwrap_err().to_string().contains("no program writes"));
    }
}
