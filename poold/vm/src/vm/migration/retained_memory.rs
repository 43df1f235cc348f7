//! Retains a VM's memory on the source host after a migration, so that a return migration transfers only the changed
//! pages.
//!
//! ```text
//!  source, done ─ KeepMemory ─▶ two file descriptors ─▶ the daemon opens them, this process ends
//!  target, later ◀─ the daemon starts it with the same two files: the memory and its page hashes
//! ```
//! Nothing is copied, because the file is the guest memory itself. The page hashes are of the same kind that memory
//! verification uses.

use crate::engine::Engine;
use migrate::SourceHandle;
use migrate::index::{self, RetainedPages};
use nix::sys::memfd::{MFdFlags, memfd_create};
use proto::{PageIndex, v1};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::sync::{Arc, OnceLock};

/// Lowest file descriptor that the daemon passes on; lower ones are the standard streams.
const FIRST_FD: RawFd = 3;

/// A retained memory image of this VM and its page hash index.
pub struct RetainedMemory {
    memory: File,
    index: File,
}

impl RetainedMemory {
    /// Takes ownership of the two file descriptors inherited from the daemon.
    ///
    /// # Errors
    /// A descriptor is not open or is a standard stream.
    pub fn inherit(memory: RawFd, index: RawFd) -> io::Result<Self> {
        let open = |fd: RawFd| {
            if fd < FIRST_FD {
                return Err(io::Error::other(format!("file descriptor {fd} was not passed by the daemon")));
            }
            // SAFETY: this `fcntl` call takes only integer arguments, and fails if the descriptor is not open.
            nix::errno::Errno::result(unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) })?;
            // SAFETY: the descriptor is open, as just checked, and was passed to this process for this use alone. No
            // other thread exists yet.
            Ok(unsafe { File::from_raw_fd(fd) })
        };
        Ok(Self { memory: open(memory)?, index: open(index)? })
    }

    pub fn file(&self) -> &File {
        &self.memory
    }

    /// Returns the retained memory file and its page hashes. Logs a warning and returns `None` if they are unusable for
    /// a VM of `page_count` pages, of which the file must hold `in_file`.
    pub fn open(self, page_count: u64, in_file: Range<u64>) -> Option<(File, RetainedPages)> {
        match self.read_index(page_count, in_file) {
            Ok(pages) => Some((self.memory, pages)),
            Err(error) => {
                tracing::warn!(%error, "the retained memory image is unusable; all memory is transferred from the source");
                None
            }
        }
    }

    fn read_index(&self, page_count: u64, in_file: Range<u64>) -> io::Result<RetainedPages> {
        let wanted = (in_file.end - in_file.start) * migrate::PAGE_BYTES as u64;
        let memory_bytes = self.memory.metadata()?.len();
        if memory_bytes != wanted {
            return Err(io::Error::other(format!(
                "the retained image has {memory_bytes} bytes, but the VM has {wanted}"
            )));
        }
        let mut bytes = Vec::new();
        let mut index = &self.index;
        index.seek(SeekFrom::Start(0))?;
        index.take(index::INDEX_BYTES_MAX as u64).read_to_end(&mut bytes)?;
        let mut pages = index::decode(&bytes, page_count).map_err(io::Error::other)?;
        (0..in_file.start)
            .chain(in_file.end..page_count)
            .for_each(|page| pages.hashes.set_zero(PageIndex(page)));
        Ok(pages)
    }
}

/// The file with the page hash index of the VM's memory, once it has been handed to the daemon. It stays open for the
/// life of the process.
pub type ExportedIndex = Arc<OnceLock<File>>;

/// Builds the page hash index of a migrated VM's memory. Returns the file descriptors of the memory and the index,
/// which the daemon keeps for a return migration.
pub async fn keep(
    handle: SourceHandle,
    engine: Arc<dyn Engine>,
    given: ExportedIndex,
) -> io::Result<v1::KeepMemoryResponse> {
    let Some(memory) = engine.retainable_memory() else { return Ok(v1::KeepMemoryResponse::default()) };
    if given.get().is_none() {
        let Some(bytes) = handle.take_index().await else { return Ok(v1::KeepMemoryResponse::default()) };
        let mut file = File::from(memfd_create("page-index", MFdFlags::MFD_CLOEXEC)?);
        file.write_all(&bytes)?;
        // If a concurrent request has already stored a page hash index, keep that one.
        let _ = given.set(file);
    }
    let number = |fd: RawFd| u32::try_from(fd).map_err(io::Error::other);
    let index = given.get().map_or(0, AsRawFd::as_raw_fd);
    Ok(v1::KeepMemoryResponse { memory_fd: number(memory.as_raw_fd())?, index_fd: number(index)? })
}
