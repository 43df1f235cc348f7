//! Answers a query: lists the file systems or a directory, or sends a tree.

use crate::error::{ATTACH, FilesError, LostData, or_problem};
use crate::guest_root;
use crate::namespace::{LastLink, Mounted, Namespace, Node, Resolved, escape, escape_name, file_type};
use backup_protocol::{Event, FileEntry, FileQuery, FileType};
use bootdisk::browse::{BrowseError, Entries, GuestDisks, GuestFileSystem};
use bootdisk::{Disk, DiskBootError};
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::Arc;

/// Maximum size of the data of one event.
const FRAME_BYTES: usize = 1 << 20;
/// Maximum depth of a tree. It also ends a loop on FAT, which has no inode numbers.
const DEPTH_MAX: usize = 512;
/// Maximum number of entries in a tree.
const ENTRIES_MAX: usize = 20_000_000;
/// Maximum number of names in memory, which are those of a directory and its ancestors.
const HELD_MAX: usize = 2 << 20;
/// Holes, compression and links let files exceed their disks. A request sends at most this multiple of the disks' size,
/// which counts as at least [`DISKS_BYTES_MIN`].
const EXPANSION_MAX: u64 = 16;
const DISKS_BYTES_MIN: u64 = 1 << 30;
const STALE: &str = "the file system was not frozen and its fsync log is not replayed, so the last seconds of changes may be missing";

type Output<'a> = &'a dyn Fn(Event, &[u8]) -> io::Result<()>;

pub(crate) fn answer(disks: Vec<Arc<dyn Disk>>, query: &FileQuery, send: Output) -> Result<(), FilesError> {
    let disks_bytes = disks.iter().map(|disk| disk.bytes()).fold(0, u64::saturating_add);
    let disks = GuestDisks::open(disks)?;
    if query.path.is_empty() && !query.get {
        return list_file_systems(&disks, send);
    }
    if !query.path.starts_with('/') {
        return Err(FilesError::Relative { path: query.path.clone() });
    }
    let namespace = match query.file_system.as_str() {
        "" if !query.mounts.is_empty() => guest_root::of_container(&disks, &query.mounts)?,
        "" => guest_root::find(&disks)?,
        name => guest_root::named(&disks, name)?,
    };
    let (start, node) = locate(&namespace, &query.path)?;
    let mut walk = Walk {
        namespace: &namespace,
        query,
        send,
        start: &start,
        used: BTreeMap::new(),
        entries: 0,
        held: 0,
        bytes_left: disks_bytes.max(DISKS_BYTES_MIN).saturating_mul(EXPANSION_MAX),
    };
    walk.visit(&start, Ok(node), &mut HashSet::new())?;
    for system in walk.used.into_values() {
        if system.has_unreplayed_log()? {
            let problem = format!("{STALE}; to get them, {ATTACH}");
            send(Event::File(FileEntry { problem, ..entry(system.device(), FileType::FileSystem) }), &[])?;
        }
    }
    Ok(())
}

fn entry(path: &str, file_type: FileType) -> FileEntry {
    FileEntry {
        path: path.to_owned(),
        file_type,
        size_bytes: 0,
        detail: String::new(),
        problem: String::new(),
        mode: 0,
    }
}

fn list_file_systems(disks: &GuestDisks, send: Output) -> Result<(), FilesError> {
    for system in &disks.readable {
        let (size_bytes, detail) = (system.bytes(), system.description());
        send(
            Event::File(FileEntry { size_bytes, detail, ..entry(system.device(), FileType::FileSystem) }),
            &[],
        )?;
    }
    for volume in &disks.unsupported {
        let (size_bytes, problem) = (volume.bytes, format!("{}; {ATTACH}", volume.cause));
        send(
            Event::File(FileEntry { size_bytes, problem, ..entry(&volume.device, FileType::FileSystem) }),
            &[],
        )?;
    }
    Ok(())
}

/// Resolves the requested path. A link is followed unless it leads nowhere.
fn locate<'a>(namespace: &Namespace<'a>, path: &str) -> Result<(String, Node<'a>), FilesError> {
    let unreadable = |cause| FilesError::Unreadable { object: format!("{path:?}"), cause };
    let mut found = or_problem(namespace.resolve(path, LastLink::Follow))?.map_err(unreadable)?;
    if found.node.is_none() {
        found = namespace.resolve(path, LastLink::Keep)?;
    }
    match found {
        Resolved { path, node: Some(node), .. } => Ok((path, node)),
        _ if found.system.has_unreplayed_log()? => Err(unreadable(format!("it was not found, but {STALE}"))),
        _ => Err(FilesError::NoPath { path: path.to_owned() }),
    }
}

/// The directories that have been entered within one mount, by inode.
type Entered = HashSet<u128>;

struct Walk<'a> {
    namespace: &'a Namespace<'a>,
    query: &'a FileQuery,
    send: Output<'a>,
    /// The resolved path of the request.
    start: &'a str,
    /// The file systems that entries came from, by device.
    used: BTreeMap<&'a str, &'a GuestFileSystem>,
    entries: usize,
    held: usize,
    bytes_left: u64,
}

impl<'a> Walk<'a> {
    /// Sends an entry with everything in it, or with its problem.
    fn visit(&mut self, path: &str, node: Mounted<'a>, entered: &mut Entered) -> Result<(), FilesError> {
        let mut entry = entry(path[self.start.len()..].trim_start_matches('/'), FileType::Other);
        self.entries += 1;
        check_limit(self.entries, ENTRIES_MAX, "entries")?;
        check_limit(entry.path.matches('/').count(), DEPTH_MAX, "levels")?;
        let problem = match node.map(|node| self.send_entry(path, &node, &mut entry, entered)) {
            Err(cause) | Ok(Err(FilesError::Browse(BrowseError::Unreadable { cause }))) => cause,
            Ok(Err(FilesError::Browse(BrowseError::Disk(DiskBootError::Read { source, .. }))))
                if source.is::<LostData>() =>
            {
                source.to_string()
            }
            Ok(result) => return result,
        };
        if entry.path.is_empty() {
            return Err(FilesError::Unreadable { object: format!("{:?}", self.query.path), cause: problem });
        }
        Ok((self.send)(Event::File(FileEntry { problem, ..entry }), &[])?)
    }

    fn send_entry(
        &mut self,
        path: &str,
        node: &Node<'a>,
        entry: &mut FileEntry,
        entered: &mut Entered,
    ) -> Result<(), FilesError> {
        let Node { system, inode } = node;
        self.used.insert(system.device(), system);
        let stat = system.stat(inode)?;
        (entry.file_type, entry.mode) = (file_type(stat.mode)?, stat.mode & !libc::S_IFMT);
        let mut children = None;
        match entry.file_type {
            FileType::File => entry.size_bytes = stat.bytes,
            FileType::Symlink => entry.detail = escape(&system.link(inode)?),
            FileType::Directory if self.query.get || entry.path.is_empty() => {
                let entries = system.entries(inode)?;
                // The empty placeholders of nested subvolumes in a btrfs snapshot share one number.
                if !entries.is_empty() && inode.handle.id().is_some_and(|id| !entered.insert(id)) {
                    return Err(BrowseError::unreadable(
                        "the file system is damaged: this directory is linked twice",
                    )
                    .into());
                }
                children = Some(entries);
            }
            _ => {}
        }
        (self.send)(Event::File(entry.clone()), &[])?;
        match children {
            Some(children) => self.send_children(path, node, children, entered),
            None if self.query.get && entry.size_bytes > 0 => self.send_content(node, stat.bytes),
            None => Ok(()),
        }
    }

    fn send_children(
        &mut self,
        path: &str,
        directory: &Node<'a>,
        mut children: Entries,
        entered: &mut Entered,
    ) -> Result<(), FilesError> {
        self.held += children.len();
        check_limit(self.held, HELD_MAX, "entries along one path")?;
        // Inodes in this order are close to each other on the disk, and usually so is their data.
        children.sort_by_key(|(_, handle)| handle.id());
        let mut names = HashSet::new();
        for (raw, handle) in &children {
            let name = escape_name(raw);
            let child = format!("{path}/{name}");
            if !names.insert(name) {
                let problem = "another entry has the same name".to_owned();
                self.visit(&format!("{child} (duplicate)"), Err(problem), entered)?;
            } else if !self.namespace.mounts.contains_key(&child) {
                self.visit(&child, Ok(directory.child(raw, *handle)), entered)?;
            }
        }
        self.held -= children.len();
        for (point, mounted) in &self.namespace.mounts {
            if point.rsplit_once('/').is_some_and(|(parent, _)| parent == path) {
                self.visit(point, mounted.clone(), &mut Entered::new())?;
            }
        }
        Ok(())
    }

    fn send_content(&mut self, file: &Node, bytes: u64) -> Result<(), FilesError> {
        let too_large = || {
            BrowseError::unreadable(format!(
                "with its {bytes} bytes, the files would exceed {EXPANSION_MAX} times the size of the disks"
            ))
        };
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(too_large)?;
        let (mut offset, mut sent) = (0, io::Result::Ok(()));
        file.system.content(&file.inode, &mut |data| {
            sent = data.chunks(FRAME_BYTES).try_for_each(|frame| {
                (self.send)(Event::Data { offset }, frame)?;
                offset += frame.len() as u64;
                Ok(())
            });
            sent.is_ok()
        })?;
        Ok(sent?)
    }
}

fn check_limit(count: usize, max: usize, what: &'static str) -> Result<(), FilesError> {
    if count > max { Err(FilesError::TooLarge { what, max }) } else { Ok(()) }
}
