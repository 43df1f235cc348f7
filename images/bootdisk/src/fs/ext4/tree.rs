//! Reads ext2, ext3 and ext4 by inode. The library is not used for this, because it hides inode numbers and returns
//! stale disk contents for preallocated files, such as those of databases and journald.

use super::blocks::BlockMap;
use super::geometry::{INODE_BYTES, file_bytes};
use super::{CleanView, Ext4Reader};
use crate::fs::tree::{ENTRIES_MAX, Entries, Handle, Inode, Sink, Stat, Tree, pump};
use crate::fs::{Fault, OpenError};
use crate::numbers::u32_at;

const ROOT: u64 = 2;
const ENCRYPTED_FLAG: u32 = 0x800;
/// A shorter link target is stored in the inode, in place of the block map.
const INLINE_LINK_BYTES: u64 = 60;
/// Size of a directory entry before its name: inode, record length, name length and type.
const ENTRY_HEAD_BYTES: usize = 8;

impl CleanView {
    fn inode(&self, inode: &Inode) -> Result<[u8; INODE_BYTES], Fault> {
        let raw =
            self.geometry.inode(&|at, out| Ok(self.fill(at, out)?), inode.number()? as u32).map_err(fault)?;
        if u32_at(&raw, 32) & ENCRYPTED_FLAG != 0 {
            return Err(Fault::Damaged("the guest has encrypted it".to_owned()));
        }
        Ok(raw)
    }

    fn content(&self, inode: &[u8; INODE_BYTES], sink: Sink) -> Result<(), Fault> {
        let map = BlockMap::read(&|at, out| Ok(self.fill(at, out)?), &self.geometry, inode).map_err(fault)?;
        let block_bytes = self.geometry.block_bytes;
        pump(file_bytes(inode), sink, |at, out| {
            let len = out.len().min(block_bytes as usize);
            match map.physical_block(at / block_bytes) {
                Some(block) => {
                    self.fill(block.saturating_mul(block_bytes), &mut out[..len]).map_err(fault)?
                }
                None => out[..len].fill(0),
            }
            Ok(len)
        })
    }
}

impl Tree for Ext4Reader {
    fn root(&mut self) -> Result<Handle, Fault> {
        Ok(Handle::Number(ROOT))
    }

    fn stat(&mut self, inode: &Inode) -> Result<Stat, Fault> {
        let raw = self.view.inode(inode)?;
        Ok(Stat { mode: u32_at(&raw, 0) & 0xffff, bytes: file_bytes(&raw) })
    }

    fn entries(&mut self, directory: &Inode) -> Result<Entries, Fault> {
        let (mut entries, mut is_valid) = (Vec::new(), false);
        self.view.content(&self.view.inode(directory)?, &mut |data| {
            let mut blocks = data.chunks(self.view.geometry.block_bytes as usize);
            is_valid = blocks.all(|block| add_entries(block, &mut entries).is_some());
            is_valid && entries.len() <= ENTRIES_MAX
        })?;
        if is_valid { Ok(entries) } else { Err(Fault::Damaged("damaged ext4: invalid directory".to_owned())) }
    }

    fn link(&mut self, link: &Inode) -> Result<Vec<u8>, Fault> {
        let raw = self.view.inode(link)?;
        if let bytes @ ..INLINE_LINK_BYTES = file_bytes(&raw) {
            return Ok(raw[40..][..bytes as usize].to_vec());
        }
        let mut target = Vec::new();
        self.view.content(&raw, &mut |data| {
            target = data.to_vec();
            false
        })?;
        Ok(target)
    }

    fn content(&mut self, file: &Inode, _bytes: u64, sink: Sink) -> Result<(), Fault> {
        self.view.content(&self.view.inode(file)?, sink)
    }

    fn has_unreplayed_log(&self) -> bool {
        self.view.geometry.may_have_fast_commits
    }
}

/// Parses a directory block. The nodes of a hash tree and the checksum look like unused entries.
fn add_entries(mut block: &[u8], entries: &mut Entries) -> Option<()> {
    while !block.is_empty() {
        let head = block.get(..ENTRY_HEAD_BYTES)?;
        let len = match u16::from_le_bytes([head[4], head[5]]) {
            u16::MAX => 1 << 16,
            len => usize::from(len),
        };
        let (record, rest) = block.split_at_checked(len)?;
        let name = record.get(ENTRY_HEAD_BYTES..ENTRY_HEAD_BYTES + usize::from(head[6]))?;
        if u32_at(head, 0) != 0 && !matches!(name, b"." | b"..") {
            entries.push((name.to_vec(), Handle::Number(u32_at(head, 0).into())));
        }
        block = rest;
    }
    Some(())
}

fn fault(error: impl Into<OpenError>) -> Fault {
    Fault::Damaged(match error.into() {
        OpenError::Other { cause } => cause,
        OpenError::Disk(_) | OpenError::WrongType => "the disk can't be read".to_owned(),
    })
}
