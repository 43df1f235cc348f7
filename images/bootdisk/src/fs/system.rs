//! Logic shared by all file system readers: follows symbolic links, catches panics of the libraries and enforces size
//! limits.

use super::tree::Tree;
use super::{Fault, Node, OpenError, Reader};
use crate::volumes::VolumeReader;
use crate::{DiskBootError, FileSystem, PathKind, Sectors};
use std::cell::RefCell;
use std::fs::File;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Maximum number of symbolic links followed in one path, as in Linux.
const LINKS_MAX: usize = 40;

/// Maximum length of a path while its symbolic links are expanded.
const PATH_BYTES_MAX: usize = 4096;

/// Maximum number of entries listed per directory.
const NAMES_MAX: usize = 4096;

/// Chunk size for copying files. It is large because compressed extents (at most 128 KiB) are decompressed again for
/// every read.
const COPY_BYTES: usize = 1 << 20;

/// Maximum size of a file that can be overwritten in place: it must fit in the smallest file system block.
const OVERWRITE_BYTES_MAX: u64 = 1024;

/// A path with all symbolic links resolved, and the file or directory that it names.
type ResolvedPath<F> = (String, Node<F>);

/// Maximum number of candidate disk offsets tested for a file, so that common content such as zeros stays cheap.
const CANDIDATES_MAX: usize = 4;

/// An open file system that implements [`FileSystem`] on top of a library reader.
pub struct OpenFileSystem<R> {
    reader: RefCell<R>,
    window: VolumeReader,
}

impl<R: Reader> OpenFileSystem<R> {
    /// Opens the file system on a volume.
    ///
    /// # Errors
    /// The volume holds another type of file system, or can't be read.
    pub fn open(window: &VolumeReader) -> Result<Self, OpenError> {
        let opened = catch_unwind(AssertUnwindSafe(|| R::open(window.clone())));
        if let Some(error) = window.take_failure() {
            return Err(OpenError::Disk(error));
        }
        let reader = opened.unwrap_or_else(|_| Err(OpenError::other(&format!("damaged {}", R::KIND))))?;
        Ok(Self { reader: RefCell::new(reader), window: window.clone() })
    }

    /// Calls the file system library, catching panics and mapping its errors. Returns `None` if the path doesn't exist.
    fn call_reader<T>(
        &self,
        path: &str,
        question: impl FnOnce(&mut R) -> Result<T, Fault>,
    ) -> Result<Option<T>, DiskBootError> {
        // Unwinding is safe: the file system reader never writes, so a panic can at worst leave a cache inconsistent.
        let answer = catch_unwind(AssertUnwindSafe(|| question(&mut self.reader.borrow_mut())));
        if let Some(error) = self.window.take_failure() {
            return Err(error);
        }
        match answer {
            Ok(Ok(answer)) => Ok(Some(answer)),
            Ok(Err(Fault::Missing)) => Ok(None),
            Ok(Err(Fault::Damaged(cause))) => Err(self.failed(path, cause)),
            Err(_) => Err(self.failed(path, "the file system is damaged".to_owned())),
        }
    }

    fn failed(&self, path: &str, cause: String) -> DiskBootError {
        DiskBootError::File { place: self.place(), path: path.to_owned(), cause }
    }

    /// Resolves an absolute path, following symbolic links.
    fn resolve(&self, path: &str) -> Result<Option<ResolvedPath<R::File>>, DiskBootError> {
        if !path.starts_with('/') {
            return Ok(None);
        }
        let mut left: Vec<String> = parts(path);
        let (mut at, mut links) = (String::new(), 0);
        let mut node = Node::Directory;
        while let Some(part) = left.pop() {
            if part == ".." {
                at.truncate(at.rfind('/').unwrap_or(0));
                node = Node::Directory;
                continue;
            }
            if !matches!(node, Node::Directory) {
                return Ok(None);
            }
            let next = format!("{at}/{part}");
            let Some(found) = self.call_reader(path, |reader| reader.lookup(&next))? else { return Ok(None) };
            let Node::Link { target } = found else {
                (at, node) = (next, found);
                continue;
            };
            links += 1;
            if links > LINKS_MAX || left.iter().map(|part| part.len() + 1).sum::<usize>() > PATH_BYTES_MAX {
                return Ok(None);
            }
            if target.starts_with('/') {
                at.clear();
            }
            left.extend(parts(&target));
        }
        Ok(Some((if at.is_empty() { "/".to_owned() } else { at }, node)))
    }

    fn file(&self, path: &str, max: u64) -> Result<Option<(u64, R::File)>, DiskBootError> {
        let Some((_, Node::File { bytes, file })) = self.resolve(path)? else { return Ok(None) };
        if bytes > max {
            return Err(DiskBootError::TooLarge { place: self.place(), path: path.to_owned(), bytes, max });
        }
        Ok(Some((bytes, file)))
    }

    /// Reads a file of `bytes` bytes and passes its content to `take` in chunks.
    fn read_chunks(
        &self,
        path: &str,
        (bytes, mut file): (u64, R::File),
        mut take: impl FnMut(&[u8]) -> Result<(), DiskBootError>,
    ) -> Result<u64, DiskBootError> {
        let size = usize::try_from(bytes).map_or(COPY_BYTES, |bytes| bytes.clamp(1, COPY_BYTES));
        let (mut buffer, mut done) = (vec![0; size], 0);
        while done < bytes {
            let read = self.call_reader(path, |reader| reader.read(&mut file, &mut buffer))?.unwrap_or(0);
            if read == 0 {
                return Err(self.failed(path, format!("it ends after {done} of {bytes} bytes")));
            }
            take(&buffer[..read])?;
            done += read as u64;
        }
        Ok(done)
    }
}

/// A file system that can also be read by inode.
pub trait Browsable: FileSystem {
    /// Calls the reader, catching its panics.
    fn with_tree(&self, run: &mut dyn FnMut(&mut dyn Tree) -> Result<(), Fault>)
    -> Result<(), DiskBootError>;
}

impl<R: Reader> Browsable for OpenFileSystem<R> {
    fn with_tree(
        &self,
        run: &mut dyn FnMut(&mut dyn Tree) -> Result<(), Fault>,
    ) -> Result<(), DiskBootError> {
        self.call_reader("", |reader| run(reader)).map(drop)
    }
}

/// Splits a path into its components, in reverse order.
fn parts(path: &str) -> Vec<String> {
    let parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
    parts.rev().map(str::to_owned).collect()
}

impl<R: Reader> FileSystem for OpenFileSystem<R> {
    fn place(&self) -> String {
        self.window.volume.name.clone()
    }

    fn kind(&self) -> &'static str {
        R::KIND
    }

    fn uuid(&self) -> Option<String> {
        Some(self.reader.borrow().uuid())
    }

    fn label(&self) -> Option<String> {
        self.reader.borrow().label().filter(|label| !label.is_empty())
    }

    fn grub_names(&self) -> Vec<String> {
        self.window.volume.grub.clone()
    }

    fn device(&self) -> String {
        self.window.volume.device.clone()
    }

    fn default_subvolume(&self) -> Result<String, DiskBootError> {
        Ok(self.call_reader("/", Reader::default_subvolume)?.unwrap_or_default())
    }

    fn find(&self, path: &str) -> Result<Option<PathKind>, DiskBootError> {
        Ok(match self.resolve(path)? {
            Some((_, Node::File { bytes, .. })) => Some(PathKind::File { bytes }),
            Some((_, Node::Directory)) => Some(PathKind::Directory),
            Some((_, Node::Link { .. } | Node::Special)) | None => None,
        })
    }

    fn names(&self, folder: &str) -> Result<Vec<String>, DiskBootError> {
        let Some((path, Node::Directory)) = self.resolve(folder)? else { return Ok(Vec::new()) };
        Ok(self.call_reader(folder, |reader| reader.names(&path, NAMES_MAX))?.unwrap_or_default())
    }

    fn read(&self, path: &str, max: u64) -> Result<Option<Vec<u8>>, DiskBootError> {
        let Some(file) = self.file(path, max)? else { return Ok(None) };
        let mut content = Vec::new();
        self.read_chunks(path, file, |piece| {
            content.extend_from_slice(piece);
            Ok(())
        })?;
        Ok(Some(content))
    }

    fn copy(&self, path: &str, max: u64, copy: &mut File) -> Result<u64, DiskBootError> {
        let missing = || self.failed(path, "it is listed in the boot menu but does not exist".to_owned());
        let file = self.file(path, max)?.ok_or_else(missing)?;
        let memory = |source| DiskBootError::Memory { path: path.to_owned(), source };
        self.read_chunks(path, file, |piece| copy.write_all(piece).map_err(memory))
    }

    fn sectors(&self, start: u64, len: usize) -> Result<Option<Sectors>, DiskBootError> {
        let Some((place, _)) = self.window.volume.locate(start).filter(|(_, run)| *run >= len as u64) else {
            return Ok(None);
        };
        let mut content = vec![0; len];
        match self.window.read(start, &mut content) {
            Ok(()) => Ok(Some(Sectors { place, content })),
            Err(DiskBootError::OutOfBounds { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Finds a file's offset on the disk, which the file system libraries don't expose. It records every offset at
    /// which the file's content is read and simulates a write at each. Only a write at the right offset changes the
    /// file; the other offsets hold stale copies.
    fn overwrite_offset(&self, path: &str) -> Result<Option<u64>, DiskBootError> {
        if !R::IS_WRITTEN_IN_PLACE {
            return Ok(None);
        }
        let Some(content) = self.read(path, OVERWRITE_BYTES_MAX)?.filter(|content| !content.is_empty())
        else {
            return Ok(None);
        };
        let read_again = |changed| {
            let window = self.window.watching(&content, changed);
            let read = match Self::open(&window) {
                Ok(system) => system.read(path, OVERWRITE_BYTES_MAX)?,
                Err(OpenError::Disk(error)) => return Err(error),
                Err(OpenError::WrongType | OpenError::Other { .. }) => None,
            };
            Ok((read, window.seen()))
        };
        let (_, mut seen) = read_again(None)?;
        // The file's data is read after its metadata, so try the most recently read disk offsets first.
        seen.reverse();
        seen.truncate(CANDIDATES_MAX);
        for place in seen {
            if read_again(Some(place))?.0.is_some_and(|read| read != content) {
                return Ok(Some(place));
            }
        }
        Ok(None)
    }
}
