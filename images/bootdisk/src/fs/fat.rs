//! FAT reader based on the `fatfs` crate, for EFI system partitions and USB stick images.

use super::tree::{ENTRIES_MAX, Entries, Handle, Inode, Sink, Stat, Tree, pump};
use super::{Fault, Node, OpenError, Reader};
use crate::volumes::VolumeReader;
use fatfs::{Dir, FileSystem, FsOptions};
use nix::libc::{S_IFDIR, S_IFREG};
use std::cell::Cell;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::rc::Rc;

/// Offsets and prefixes of the FAT type strings, as `blkid` checks them.
const MAGICS: [(u64, &[u8; 4]); 2] = [(54, b"FAT1"), (82, b"FAT3")];

/// Placeholder label of an unlabelled FAT volume.
const NO_LABEL: &str = "NO NAME";

/// Size of the read-ahead buffer for small reads, such as consecutive table entries.
const BUFFER_BYTES: usize = 16 << 10;

/// Minimum size of a read that bypasses the read-ahead buffer. Such reads fetch file content, which is read only once.
const CONTENT_BYTES: usize = 512;

/// Maximum number of reads per search of a FAT file system. It ends a directory cycle that stays within the read
/// buffer. Reading a 500 MiB file takes some tens of millions.
const READS_MAX: u32 = 200_000_000;

/// A FAT file system.
pub struct FatReader {
    system: FileSystem<Stream>,
    label: Option<String>,
    reads_left: Rc<Cell<u32>>,
}

impl FatReader {
    /// Opens a directory by its path from the root.
    fn directory(&self, path: &str) -> Result<Dir<'_, Stream>, Fault> {
        let root = self.system.root_dir();
        if path.is_empty() { Ok(root) } else { root.open_dir(path).map_err(fault) }
    }
}

impl Reader for FatReader {
    const KIND: &'static str = "FAT";
    const IS_WRITTEN_IN_PLACE: bool = true;
    /// An open file, represented by its path and current read offset.
    type File = (String, u64);

    fn open(window: VolumeReader) -> Result<Self, OpenError> {
        let mut is_fat = false;
        for (place, magic) in MAGICS {
            is_fat |= window.peek(place)?.as_ref() == Some(magic);
        }
        if !is_fat {
            return Err(OpenError::WrongType);
        }
        let damaged = |error: io::Error| OpenError::other(&format!("damaged FAT: {error}"));
        let stream = Stream::new(window);
        let reads_left = stream.reads_left.clone();
        let system = FileSystem::new(stream, FsOptions::new()).map_err(damaged)?;
        let label = system.read_volume_label_from_root_dir().map_err(damaged)?;
        let label = label.unwrap_or_else(|| system.volume_label());
        Ok(Self { label: (label != NO_LABEL).then_some(label), system, reads_left })
    }

    fn uuid(&self) -> String {
        let id = self.system.volume_id();
        format!("{:04X}-{:04X}", id >> 16, id & 0xffff)
    }

    fn label(&self) -> Option<String> {
        self.label.clone()
    }

    fn lookup(&mut self, path: &str) -> Result<Node<Self::File>, Fault> {
        let path = path.trim_matches('/');
        if path.is_empty() {
            return Ok(Node::Directory);
        }
        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        for entry in self.directory(folder)?.iter() {
            let entry = entry.map_err(fault)?;
            // FAT names are case-insensitive.
            if !entry.file_name().eq_ignore_ascii_case(name) {
                continue;
            }
            let file = (path.to_owned(), 0);
            return Ok(if entry.is_dir() {
                Node::Directory
            } else {
                Node::File { bytes: entry.len(), file }
            });
        }
        Err(Fault::Missing)
    }

    /// Reads the next bytes of the file. Fills all of `out` if possible, because each call has to walk the FAT cluster
    /// chain from the start of the file.
    fn read(&mut self, (path, at): &mut Self::File, out: &mut [u8]) -> Result<usize, Fault> {
        let mut file = self.system.root_dir().open_file(path).map_err(fault)?;
        file.seek(SeekFrom::Start(*at)).map_err(fault)?;
        let mut done = 0;
        while done < out.len() {
            match file.read(&mut out[done..]).map_err(fault)? {
                0 => break,
                read => done += read,
            }
        }
        *at += done as u64;
        Ok(done)
    }

    fn names(&mut self, folder: &str, max: usize) -> Result<Vec<String>, Fault> {
        let mut names = Vec::new();
        for entry in self.directory(folder.trim_matches('/'))?.iter().take(max) {
            names.push(entry.map_err(fault)?.file_name());
        }
        names.retain(|name| !matches!(name.as_str(), "." | ".."));
        Ok(names)
    }
}

impl Tree for FatReader {
    fn root(&mut self) -> Result<Handle, Fault> {
        Ok(Handle::Fat(Stat { mode: S_IFDIR, bytes: 0 }))
    }

    fn stat(&mut self, inode: &Inode) -> Result<Stat, Fault> {
        // Each file gets the whole limit, unless a cycle has been found.
        self.reads_left.update(|left| if left == 0 { 0 } else { READS_MAX });
        if let Handle::Fat(stat) = inode.handle { Ok(stat) } else { Err(Fault::Missing) }
    }

    fn entries(&mut self, directory: &Inode) -> Result<Entries, Fault> {
        let mut entries = Vec::new();
        for entry in self.directory(String::from_utf8_lossy(&directory.path).trim_matches('/'))?.iter() {
            let entry = entry.map_err(fault)?;
            let (name, mode) = (entry.file_name(), if entry.is_dir() { S_IFDIR } else { S_IFREG });
            if entries.len() > ENTRIES_MAX {
                break;
            }
            if !matches!(name.as_str(), "." | "..") {
                entries.push((name.into_bytes(), Handle::Fat(Stat { mode, bytes: entry.len() })));
            }
        }
        Ok(entries)
    }

    fn link(&mut self, _link: &Inode) -> Result<Vec<u8>, Fault> {
        Err(Fault::Missing)
    }

    fn content(&mut self, file: &Inode, bytes: u64, sink: Sink) -> Result<(), Fault> {
        let mut file =
            self.system.root_dir().open_file(&String::from_utf8_lossy(&file.path)).map_err(fault)?;
        pump(bytes, sink, |_, out| file.read(out).map_err(fault))
    }
}

fn fault(error: io::Error) -> Fault {
    match error.kind() {
        ErrorKind::NotFound => Fault::Missing,
        _ => Fault::Damaged(format!("damaged FAT: {error}")),
    }
}

/// A read-only, seekable stream over a volume, as `fatfs` requires.
struct Stream {
    window: VolumeReader,
    at: u64,
    /// Data read ahead from the volume; its first byte is at the volume offset stored in `buffered`.
    buffer: Vec<u8>,
    buffered: u64,
    reads_left: Rc<Cell<u32>>,
}

impl Stream {
    fn new(window: VolumeReader) -> Self {
        Self { window, at: 0, buffer: Vec::new(), buffered: 0, reads_left: Rc::new(READS_MAX.into()) }
    }

    /// Returns the number of bytes between `place` and the end of the volume, capped at `max`.
    fn rest(&self, place: u64, max: usize) -> usize {
        let rest = self.window.volume.bytes.saturating_sub(place);
        usize::try_from(rest).map_or(max, |rest| rest.min(max))
    }

    /// Returns the buffered bytes from the current offset, refilling the buffer if it doesn't cover that offset.
    fn fill_buffer(&mut self) -> io::Result<&[u8]> {
        let end = self.buffered + self.buffer.len() as u64;
        if !(self.buffered..end).contains(&self.at) {
            let start = self.at - self.at % BUFFER_BYTES as u64;
            let mut buffer = std::mem::take(&mut self.buffer);
            buffer.resize(self.rest(start, BUFFER_BYTES), 0);
            self.window.serve(start, &mut buffer).map_err(io::Error::other)?;
            (self.buffer, self.buffered) = (buffer, start);
        }
        let from = usize::try_from(self.at - self.buffered).expect("less than a buffer");
        Ok(&self.buffer[from..])
    }
}

impl Read for Stream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let circle = || io::Error::other("its structures contain a cycle");
        self.reads_left.set(self.reads_left.get().checked_sub(1).ok_or_else(circle)?);
        let len = match self.rest(self.at, out.len()) {
            0 => 0,
            len @ CONTENT_BYTES.. => {
                self.window.serve(self.at, &mut out[..len]).map_err(io::Error::other)?;
                len
            }
            len => {
                let found = self.fill_buffer()?;
                let len = len.min(found.len());
                out[..len].copy_from_slice(&found[..len]);
                len
            }
        };
        self.at += len as u64;
        Ok(len)
    }
}

impl Seek for Stream {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let place = match to {
            SeekFrom::Start(place) => Some(place),
            SeekFrom::Current(by) => self.at.checked_add_signed(by),
            SeekFrom::End(by) => self.window.volume.bytes.checked_add_signed(by),
        };
        self.at = place.ok_or(ErrorKind::InvalidInput)?;
        Ok(self.at)
    }
}

impl Write for Stream {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(ErrorKind::Unsupported.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
