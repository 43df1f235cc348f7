//! Reader for ext2, ext3 and ext4, based on the `ext4-view` crate. That crate rejects most journals, and some features
//! that are irrelevant for reading. It is therefore given a view of a cleanly unmounted file system: blocks from the
//! [journal] override those on disk, and the [superblock](geometry) lists only features that the crate knows.

mod blocks;
mod geometry;
mod journal;
#[cfg(test)]
mod tests;
mod tree;

use super::{Fault, Node, OpenError, Reader};
use crate::volumes::{VolumeReadError, VolumeReader};
use ext4_view::{Ext4, Ext4Error, Ext4Read, FileType};
use geometry::{Geometry, Recovery, SUPERBLOCK, SUPERBLOCK_BYTES};
use journal::ReplayedBlocks;
use std::cell::Cell;
use std::rc::Rc;

/// A view of an ext4 volume with its journal replayed in memory, as if the file system had been cleanly unmounted.
struct CleanView {
    window: VolumeReader,
    geometry: Geometry,
    replayed: ReplayedBlocks,
    superblock: [u8; SUPERBLOCK_BYTES],
    /// True until the ext4 library has loaded the block group descriptors, which it reads first.
    is_loading: Cell<bool>,
}

impl CleanView {
    fn open(window: VolumeReader) -> Result<Self, OpenError> {
        let Some(superblock) = window.peek(SUPERBLOCK)? else { return Err(OpenError::WrongType) };
        let shape = Geometry::of(&superblock, window.volume.bytes)?;
        let replayed = match shape.recovery {
            Recovery::NotNeeded => ReplayedBlocks::new(),
            Recovery::Inode(inode) => journal::replay(&window, &shape, inode)?,
            Recovery::ExternalJournal => {
                return Err(OpenError::other(
                    "ext4 that was not unmounted, with its journal on another device; mount it once in a VM that has both",
                ));
            }
        };
        let mut source = Self { window, geometry: shape, replayed, superblock, is_loading: Cell::new(true) };
        if !source.replayed.is_empty() {
            // The journal may contain a resize, so read the superblock again.
            let mut newest = [0; SUPERBLOCK_BYTES];
            source.fill(SUPERBLOCK, &mut newest)?;
            source.geometry = Geometry::of(&newest, source.window.volume.bytes)?;
            source.superblock = newest;
        }
        source.superblock = geometry::sanitized_superblock(&source.superblock);
        Ok(source)
    }

    /// Fills `out` with replayed blocks from the journal where they exist, and from the volume otherwise.
    fn fill(&self, mut start: u64, mut out: &mut [u8]) -> Result<(), VolumeReadError> {
        let block_bytes = self.geometry.block_bytes;
        while !out.is_empty() {
            let (mut block, within) = (start / block_bytes, start % block_bytes);
            let mut end = self
                .replayed
                .range(block + 1..)
                .next()
                .map_or(u64::MAX, |(next, _)| next.saturating_mul(block_bytes));
            if self.is_loading.get() {
                (block, end) = (self.geometry.descriptors_at(block), (start / block_bytes + 1) * block_bytes);
            }
            let newest = self.replayed.get(&block);
            if newest.is_some() {
                end = (start / block_bytes + 1) * block_bytes;
            }
            let len = usize::try_from(end - start).map_or(out.len(), |len| len.min(out.len()));
            let (now, rest) = std::mem::take(&mut out).split_at_mut(len);
            if !newest.is_some_and(|newest| self.copy_journaled(newest, within, now)) {
                self.window.serve(block.saturating_mul(block_bytes).saturating_add(within), now)?;
            }
            (out, start) = (rest, start + len as u64);
        }
        Ok(())
    }

    /// Copies part of a journaled block. Returns false if the block is unreadable or fails its checksum.
    fn copy_journaled(&self, newest: &journal::JournaledBlock, within: u64, out: &mut [u8]) -> bool {
        let mut block = vec![0; usize::try_from(self.geometry.block_bytes).expect("at most 64 KiB")];
        if self.window.read(newest.block.saturating_mul(self.geometry.block_bytes), &mut block).is_err()
            || !newest.matches_checksum(&block)
        {
            return false;
        }
        if newest.is_escaped {
            block[..4].copy_from_slice(&journal::MAGIC);
        }
        let within = usize::try_from(within).expect("less than a block");
        out.copy_from_slice(&block[within..within + out.len()]);
        true
    }
}

/// The library's reference to the view.
struct SharedView(Rc<CleanView>);

impl Ext4Read for SharedView {
    fn read(&mut self, start: u64, out: &mut [u8]) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        self.0.fill(start, out)?;
        for (at, byte) in (start..).zip(out) {
            if let Some(at) = at.checked_sub(SUPERBLOCK).and_then(|at| usize::try_from(at).ok()) {
                let Some(shown) = self.0.superblock.get(at) else { break };
                *byte = *shown;
            }
        }
        Ok(())
    }
}

/// An ext2, ext3 or ext4 file system.
pub struct Ext4Reader {
    library: Ext4,
    view: Rc<CleanView>,
}

impl Reader for Ext4Reader {
    const KIND: &'static str = "ext4";
    const IS_WRITTEN_IN_PLACE: bool = true;
    type File = ext4_view::File;

    fn open(window: VolumeReader) -> Result<Self, OpenError> {
        let view = Rc::new(CleanView::open(window)?);
        let library = Ext4::load(Box::new(SharedView(view.clone())));
        view.is_loading.set(false);
        library
            .map(|library| Self { library, view })
            .map_err(|error| OpenError::other(&format!("damaged ext4: {error}")))
    }

    fn uuid(&self) -> String {
        self.library.uuid().to_string()
    }

    fn label(&self) -> Option<String> {
        self.library.label().to_str().ok().map(str::to_owned)
    }

    fn lookup(&mut self, path: &str) -> Result<Node<Self::File>, Fault> {
        let found = self.library.symlink_metadata(path).map_err(fault)?;
        Ok(match found.file_type() {
            FileType::Regular => {
                Node::File { bytes: found.len(), file: self.library.open(path).map_err(fault)? }
            }
            FileType::Directory => Node::Directory,
            FileType::Symlink => {
                let target = self.library.read_link(path).map_err(fault)?;
                Node::Link { target: target.to_str().map_err(|_| Fault::Missing)?.to_owned() }
            }
            FileType::BlockDevice | FileType::CharacterDevice | FileType::Fifo | FileType::Socket => {
                Node::Special
            }
        })
    }

    fn read(&mut self, file: &mut Self::File, out: &mut [u8]) -> Result<usize, Fault> {
        let mut done = 0;
        while done < out.len() {
            match file.read_bytes(&mut out[done..]).map_err(fault)? {
                0 => break,
                read => done += read,
            }
        }
        Ok(done)
    }

    fn names(&mut self, folder: &str, max: usize) -> Result<Vec<String>, Fault> {
        let mut names = Vec::new();
        for entry in self.library.read_dir(folder).map_err(fault)? {
            let entry = entry.map_err(fault)?;
            let name = entry.file_name().as_str().ok().filter(|name| !matches!(*name, "." | ".."));
            names.extend(name.map(str::to_owned));
            if names.len() == max {
                break;
            }
        }
        Ok(names)
    }
}

fn fault(error: Ext4Error) -> Fault {
    match error {
        Ext4Error::NotFound
        | Ext4Error::NotADirectory
        | Ext4Error::IsADirectory
        | Ext4Error::IsASpecialFile
        | Ext4Error::MalformedPath => Fault::Missing,
        error => Fault::Damaged(error.to_string()),
    }
}
