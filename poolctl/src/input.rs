//! Opens input files for imports, with `-` for standard input.

use crate::failure::Failure;
use proto::{files, units::text};
use std::{
    fs::File,
    io::{self, IsTerminal as _, Read as _, Seek as _, SeekFrom, Write as _},
    os::{
        fd::AsFd as _,
        unix::{ffi::OsStrExt as _, fs::FileTypeExt as _},
    },
    path::{Path, PathBuf},
};
use tokio::sync::oneshot;

/// The file argument that stands for standard input or output.
pub const STANDARD: &str = "-";

/// Size of the buffer for copying a stream to a temporary file.
const PIECE_BYTES: usize = 256 << 10;

/// Runs a blocking read on a detached thread, so that a signal or `--timeout` can still end the command and the process
/// can exit without waiting.
pub fn spawn_reader<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        // Ignore a failed send: the receiver is gone if the command has already ended.
        let _ = sender.send(work());
    });
    receiver
}

/// Guard that ends the terminal's raw mode on drop, even if the command ends during a read.
pub struct RawModeGuard;

impl Drop for RawModeGuard {
    fn drop(&mut self) {
        // Leaving raw mode is a no-op if the terminal is not in raw mode.
        let _ = crossterm::terminal::disable_raw_mode();
    }
}

/// Reads an option's file. Errors omit the path, which may be the secret itself.
pub async fn read_value(option: &str, path: Option<PathBuf>) -> Result<Option<String>, Failure> {
    let Some(path) = path else { return Ok(None) };
    let content = spawn_reader(move || {
        let bytes = match path.to_str() {
            Some("-") => files::read_open(
                &File::from(io::stdin().as_fd().try_clone_to_owned()?),
                files::TEXT_BYTES_MAX,
            )?,
            _ => files::read(&path, files::TEXT_BYTES_MAX)?,
        };
        match text::decode(bytes).map_err(io::Error::other)?.trim_matches(['\u{feff}', '\r', '\n']) {
            "" => Err(io::Error::other("the file is empty")),
            text => Ok(Some(text.to_owned())),
        }
    });
    let content = content.await.map_err(|panic| Failure::local(option, panic))?;
    content.map_err(|error| Failure::local(option, error).with_remedy("name a file that contains the value"))
}

/// Opens an image for random access. Input that can't seek is first copied to a temporary file.
///
/// # Errors
/// Fails if the input can't be read or there is no space for the temporary copy.
pub fn open(path: &Path) -> io::Result<File> {
    let mut input = open_once(path)?;
    if is_seekable(&input, path)? { Ok(input) } else { copy_to_temp_file(&mut input) }
}

/// Returns whether an input is a block device or an unread file. Any other must be read from its current position.
///
/// # Errors
/// Fails if the input can't be examined.
pub fn is_seekable(mut input: &File, path: &Path) -> io::Result<bool> {
    let kind = input.metadata()?.file_type();
    let is_named_device = kind.is_block_device() && path != Path::new(STANDARD);
    Ok(is_named_device || kind.is_file() && input.stream_position()? == 0)
}

/// Opens an input for a single sequential read, such as a short text.
///
/// # Errors
/// Fails if the input can't be opened, or is standard input on a terminal.
pub fn open_once(path: &Path) -> io::Result<File> {
    if path == Path::new(STANDARD) {
        if io::stdin().is_terminal() {
            return Err(io::Error::other(
                "standard input is a terminal; redirect it from a file or another program",
            ));
        }
        return Ok(File::from(io::stdin().as_fd().try_clone_to_owned()?));
    }
    if is_inherited_pipe(path) {
        return File::open(path);
    }
    let is_address = ["http://", "https://"]
        .iter()
        .any(|scheme| path.as_os_str().as_bytes().starts_with(scheme.as_bytes()));
    images::open_image(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound if is_address => io::Error::other(
            "it is a URL, but a local file is required; download it first, for example with `curl -fLO`",
        ),
        _ => error,
    })
}

/// Returns whether a path names a pipe that this process already has open, such as `<(…)` or `/dev/stdin`. Opening any
/// other pipe could block forever.
fn is_inherited_pipe(path: &Path) -> bool {
    let is_descriptor = path == Path::new("/dev/stdin")
        || ["/dev/fd", "/proc/self/fd"].iter().any(|folder| path.starts_with(folder));
    is_descriptor && path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo())
}

/// Copies a stream to a sparse, unnamed temporary file, because image readers need random access.
pub fn copy_to_temp_file(input: &mut impl io::Read) -> io::Result<File> {
    let no_room = |error: io::Error| {
        let folder = std::env::temp_dir();
        io::Error::new(
            error.kind(),
            format!(
                "can't write a temporary copy to {}: {error}; set TMPDIR to another directory",
                folder.display()
            ),
        )
    };
    let mut copy = tempfile::tempfile().map_err(no_room)?;
    let mut piece = Vec::with_capacity(PIECE_BYTES);
    let mut len = 0;
    while io::Read::by_ref(input).take(PIECE_BYTES as u64).read_to_end(&mut piece)? > 0 {
        len += piece.len() as u64;
        if piece.iter().any(|byte| *byte != 0) {
            copy.write_all(&piece).map_err(no_room)?;
        } else {
            copy.seek(SeekFrom::Start(len))?;
        }
        piece.clear();
    }
    copy.set_len(len).map_err(no_room)?;
    copy.rewind()?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::{fd::AsRawFd as _, unix::fs::MetadataExt as _};

    #[test]
    fn a_pipe_of_the_shell_is_a_file_like_others() {
        for open in [open, open_once] {
            let (reader, mut writer) = io::pipe().unwrap();
            writer.write_all(b"#cloud-config\n").unwrap();
            drop(writer);
            let path = format!("/proc/self/fd/{}", reader.as_raw_fd());
            let mut text = String::new();
            open(Path::new(&path)).unwrap().read_to_string(&mut text).unwrap();
            assert_eq!(text, "#cloud-config\n");
        }
    }

    #[test]
    fn an_address_is_to_be_downloaded_first() {
        let refused = open(Path::new("https://example.com/debian.qcow2")).unwrap_err();
        assert!(refused.to_string().contains("download it first"), "{refused}");
    }

    #[test]
    fn a_copy_of_a_stream_is_the_same_and_its_zeros_take_no_space() {
        let mut content = vec![0; 3 * PIECE_BYTES + 5];
        content[PIECE_BYTES + 7] = 1;
        let (reader, mut writer) = io::pipe().unwrap();
        let sent = content.clone();
        let sender = std::thread::spawn(move || writer.write_all(&sent));
        let mut copy = copy_to_temp_file(&mut File::from(std::os::fd::OwnedFd::from(reader))).unwrap();
        sender.join().unwrap().unwrap();
        let mut read = Vec::new();
        copy.read_to_end(&mut read).unwrap();
        assert!(read == content);
        assert!(copy.metadata().unwrap().blocks() * 512 < 2 * PIECE_BYTES as u64);
    }
}
