//! File systems joined into one tree by mounts, and the resolution of paths in it.

use backup_protocol::FileType;
use bootdisk::browse::{BrowseError, GuestFileSystem, Handle, Inode};
use std::collections::BTreeMap;

/// Maximum number of symbolic links in one path, as in Linux.
const LINKS_MAX: usize = 40;
/// Maximum number of names that are looked up for one path, each of which reads a directory.
const LOOKUPS_MAX: usize = 1024;

/// An inode with its file system.
#[derive(Clone)]
pub(crate) struct Node<'a> {
    pub(crate) system: &'a GuestFileSystem,
    pub(crate) inode: Inode,
}

impl<'a> Node<'a> {
    pub(crate) fn top(system: &'a GuestFileSystem) -> Result<Self, BrowseError> {
        Ok(Self { system, inode: system.root()? })
    }

    pub(crate) fn child(&self, name: &[u8], handle: Handle) -> Self {
        Self { system: self.system, inode: self.inode.child(name, handle) }
    }

    pub(crate) fn file_type(&self) -> Result<FileType, BrowseError> {
        file_type(self.system.stat(&self.inode)?.mode)
    }

    fn find(&self, name: &str) -> Result<Option<Self>, BrowseError> {
        if self.file_type()? != FileType::Directory {
            return Ok(None);
        }
        let ignores_case = matches!(self.inode.handle, Handle::Fat(_));
        let matches = |raw: &[u8]| {
            escape_name(raw) == name || (ignores_case && raw.eq_ignore_ascii_case(name.as_bytes()))
        };
        let entries = self.system.entries(&self.inode)?;
        Ok(entries.iter().find(|(raw, _)| matches(raw)).map(|(raw, handle)| self.child(raw, *handle)))
    }
}

/// The top of a mount, or the reason why it is unavailable.
pub(crate) type Mounted<'a> = Result<Node<'a>, String>;

/// Whether a symbolic link at the end of a path is followed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LastLink {
    Follow,
    Keep,
}

/// The result of resolving a path.
pub(crate) struct Resolved<'a> {
    /// The path without links and dots; empty for the root.
    pub(crate) path: String,
    /// `None` if the path does not exist.
    pub(crate) node: Option<Node<'a>>,
    /// The file system in which the lookup ended.
    pub(crate) system: &'a GuestFileSystem,
}

pub(crate) struct Namespace<'a> {
    root: Node<'a>,
    /// By resolved path.
    pub(crate) mounts: BTreeMap<String, Mounted<'a>>,
}

impl<'a> Namespace<'a> {
    pub(crate) fn new(root: Node<'a>) -> Self {
        Self { root, mounts: BTreeMap::new() }
    }

    pub(crate) fn find(&self, path: &str) -> Result<Option<Node<'a>>, BrowseError> {
        Ok(self.resolve(path, LastLink::Follow)?.node)
    }

    pub(crate) fn resolve(&self, path: &str, last: LastLink) -> Result<Resolved<'a>, BrowseError> {
        let root = Resolved { path: String::new(), node: Some(self.root.clone()), system: self.root.system };
        let (mut left, mut trail, mut links) = (reversed_names(path), Vec::new(), 0);
        for _ in 0..LOOKUPS_MAX {
            let Some(name) = left.pop() else { return Ok(trail.pop().unwrap_or(root)) };
            if name == ".." {
                trail.pop();
                continue;
            }
            let parent = trail.last().unwrap_or(&root);
            let path = format!("{}/{name}", parent.path);
            let node = match (self.mounts.get(&path), &parent.node) {
                (Some(mounted), _) => Some(mounted.clone().map_err(BrowseError::unreadable)?),
                (None, Some(directory)) => directory.find(&name)?,
                (None, None) => None,
            };
            let follows = links < LINKS_MAX && (last == LastLink::Follow || !left.is_empty());
            match node {
                Some(link) if follows && link.file_type()? == FileType::Symlink => {
                    let target = escape(&link.system.link(&link.inode)?);
                    if target.starts_with('/') {
                        trail.clear();
                    }
                    left.extend(reversed_names(&target));
                    links += 1;
                }
                node => {
                    let system = node.as_ref().map_or(parent.system, |node| node.system);
                    trail.push(Resolved { path, node, system });
                }
            }
        }
        Err(BrowseError::unreadable("the path is too long"))
    }
}

fn reversed_names(path: &str) -> Vec<String> {
    path.rsplit('/').filter(|name| !matches!(*name, "" | ".")).map(str::to_owned).collect()
}

pub(crate) fn file_type(mode: u32) -> Result<FileType, BrowseError> {
    match mode & libc::S_IFMT {
        libc::S_IFREG => Ok(FileType::File),
        libc::S_IFDIR => Ok(FileType::Directory),
        libc::S_IFLNK => Ok(FileType::Symlink),
        libc::S_IFBLK | libc::S_IFCHR | libc::S_IFIFO | libc::S_IFSOCK => Ok(FileType::Other),
        _ => Err(BrowseError::unreadable("its inode is damaged")),
    }
}

/// Converts bytes to text, with `%XX` for NUL and for each byte that is not UTF-8.
pub(crate) fn escape(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text += &chunk.valid().replace('\0', "%00");
        text.extend(chunk.invalid().iter().map(|byte| format!("%{byte:02X}")));
    }
    text
}

/// Like [`escape`], but also for the names of a damaged directory that would lead elsewhere.
pub(crate) fn escape_name(name: &[u8]) -> String {
    match name {
        b"" => "%00".to_owned(),
        b"." | b".." => "%2E".repeat(name.len()),
        _ => escape(name).replace('/', "%2F"),
    }
}
