//! XFS reader based on the `lamxfs` crate, which replays the log in memory.

use super::tree::{Entries, Handle, Inode as TreeInode, LINK_BYTES_MAX, Sink, Stat, Tree, pump};
use super::{Fault, Node, OpenError, Reader};
use crate::volumes::{VolumeReadError, VolumeReader};
use lamxfs::{Error, Inode, Path, SuperblockReason, Xfs};

const MAGIC: &[u8; 4] = b"XFSB";

impl lamxfs::BlockRead for VolumeReader {
    type Error = VolumeReadError;

    fn read_at(&mut self, start: u64, out: &mut [u8]) -> Result<(), VolumeReadError> {
        self.serve(start, out)
    }
}

/// An XFS file system.
pub struct XfsReader(Xfs<VolumeReader>);

impl Reader for XfsReader {
    const KIND: &'static str = "XFS";
    const IS_WRITTEN_IN_PLACE: bool = true;
    /// The file's inode and the current read offset.
    type File = (Inode, u64);

    fn open(window: VolumeReader) -> Result<Self, OpenError> {
        if window.peek(0)?.as_ref() != Some(MAGIC) {
            return Err(OpenError::WrongType);
        }
        let bytes = window.volume.bytes;
        Xfs::open(window, bytes).map(Self).map_err(|error| OpenError::Other { cause: cause(&error) })
    }

    fn uuid(&self) -> String {
        super::uuid(&self.0.uuid())
    }

    fn label(&self) -> Option<String> {
        self.0.label().map(str::to_owned)
    }

    fn lookup(&mut self, path: &str) -> Result<Node<Self::File>, Fault> {
        let path = Path::new(path.as_bytes());
        let inode = self.0.resolve(path).map_err(fault)?;
        let found = self.0.metadata(&inode).map_err(fault)?;
        Ok(match () {
            () if found.is_file() => Node::File { bytes: found.size(), file: (inode, 0) },
            () if found.is_dir() => Node::Directory,
            () if found.is_symlink() && found.size() <= LINK_BYTES_MAX => {
                let target = self.0.read_link(path).map_err(fault)?;
                Node::Link { target: String::from_utf8(target).map_err(|_| Fault::Missing)? }
            }
            () => Node::Special,
        })
    }

    fn read(&mut self, (inode, at): &mut Self::File, out: &mut [u8]) -> Result<usize, Fault> {
        let read = self.0.read_file_at(inode, *at, out).map_err(fault)?;
        *at += read as u64;
        Ok(read)
    }

    fn names(&mut self, folder: &str, max: usize) -> Result<Vec<String>, Fault> {
        let entries = self.0.read_dir(Path::new(folder.as_bytes())).map_err(fault)?;
        Ok(entries.into_iter().take(max).filter_map(|entry| String::from_utf8(entry.name).ok()).collect())
    }
}

impl Tree for XfsReader {
    fn root(&mut self) -> Result<Handle, Fault> {
        Ok(Handle::Number(self.0.resolve(Path::new(b"/")).map_err(fault)?.ino))
    }

    fn stat(&mut self, inode: &TreeInode) -> Result<Stat, Fault> {
        let found = self.0.metadata(&Inode { ino: inode.number()? }).map_err(fault)?;
        Ok(Stat { mode: found.mode(), bytes: found.size() })
    }

    fn entries(&mut self, directory: &TreeInode) -> Result<Entries, Fault> {
        let entries = self.0.read_dir(Path::new(&directory.path)).map_err(fault)?;
        Ok(entries.into_iter().map(|entry| (entry.name, Handle::Number(entry.inode_number))).collect())
    }

    fn link(&mut self, link: &TreeInode) -> Result<Vec<u8>, Fault> {
        self.0.read_link(Path::new(&link.path)).map_err(fault)
    }

    fn content(&mut self, file: &TreeInode, bytes: u64, sink: Sink) -> Result<(), Fault> {
        let inode = Inode { ino: file.number()? };
        pump(bytes, sink, |at, out| self.0.read_file_at(&inode, at, out).map_err(fault))
    }
}

fn fault(error: Error) -> Fault {
    match error {
        Error::NotFound { .. } | Error::NotARegularFile | Error::NotASymlink => Fault::Missing,
        error => Fault::Damaged(cause(&error)),
    }
}

fn cause(error: &Error) -> String {
    match error {
        Error::BadSuperblock(SuperblockReason::DirtyLog) => {
            "XFS that was not unmounted, whose log can't be replayed here; mount it once in a VM".to_owned()
        }
        Error::BadSuperblock(SuperblockReason::ExternalLog) => {
            "XFS with its log on another device".to_owned()
        }
        Error::BadSuperblock(SuperblockReason::RealtimeDevice) => "XFS with a realtime device".to_owned(),
        Error::UnsupportedFeature(name) => format!("XFS with an unsupported feature: {name}"),
        error => format!("damaged XFS: {}", error.token()),
    }
}
