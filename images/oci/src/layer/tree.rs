//! The folder that receives an image's layers. No path that is changed has a symbolic link before its last component.

use super::acl::{self, TextAcl};
use super::attributes::{self, set_modified};
use super::paths::{check_length, leaves_root, no_target, relative, resolve};
use super::reader::{Entry, Kind, Reader};
use crate::error::{ImageError, Result};
use crate::limits::{ACL_BYTES_MAX, BYTES_MAX, FILES_MAX, FOLDER_FILES_MAX};
use crate::space::{BLOCK_BYTES, Space};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use types::container::ContainerKind;

const WHITEOUT: &[u8] = b".wh.";
/// The whiteout that hides a folder's content in all lower layers, without the prefix.
const OPAQUE: &[u8] = b".wh..opq";

/// A path's keyed hash. A million whole paths could take gigabytes.
type PathKey = u64;

pub struct Tree {
    root: PathBuf,
    kind: ContainerKind,
    pub space: Space,
    /// Entries and implied folders of all layers, including deleted ones.
    pub files: u64,
    stream_bytes: u64,
    hasher: RandomState,
    folder_files: HashMap<PathKey, u32>,
    /// The paths of the current layer and their ancestors, which its whiteouts spare.
    upper: HashSet<PathKey>,
    /// Folders that have no content of lower layers any more.
    opaque: HashSet<PathKey>,
    /// Skipped device nodes. Hard links to them are skipped too.
    devices: HashSet<PathKey>,
    /// The text ACLs of the current layer, and the memory that those of all layers have taken.
    acls: HashMap<PathBuf, Vec<TextAcl>>,
    acl_bytes: usize,
}

impl Tree {
    pub fn create(root: &Path, kind: ContainerKind) -> io::Result<Self> {
        fs::create_dir(root)?;
        Ok(Self {
            root: root.to_owned(),
            kind,
            space: Space::new(root),
            files: 0,
            stream_bytes: 0,
            hasher: RandomState::new(),
            folder_files: HashMap::new(),
            upper: HashSet::new(),
            opaque: HashSet::new(),
            devices: HashSet::new(),
            acls: HashMap::new(),
            acl_bytes: 0,
        })
    }

    /// Applies an uncompressed layer, and reads it to its end.
    pub fn apply(&mut self, layer: impl Read) -> Result<()> {
        self.upper.clear();
        self.opaque.clear();
        let mut reader = Reader::new(layer, BYTES_MAX - self.stream_bytes);
        while let Some(entry) = reader.next_entry()? {
            self.add(&entry, &mut reader).map_err(|source| ImageError::Entry {
                path: entry.path.display().to_string(),
                source: Box::new(source),
            })?;
        }
        self.stream_bytes += reader.offset;
        if self.kind == ContainerKind::System && !reader.is_terminated() {
            return Err(ImageError::Truncated);
        }
        if self.acls.is_empty() { Ok(()) } else { acl::apply(&self.root, self.acls.drain()) }
    }

    /// Keeps an entry's text ACLs until the end of its layer.
    fn defer_acls(&mut self, path: &Path, entry: &Entry) -> Result<()> {
        if entry.acls.is_empty() || !matches!(entry.kind, Kind::File | Kind::Folder) {
            self.acls.remove(path);
            return Ok(());
        }
        self.acl_bytes += path.as_os_str().len() + entry.acls.iter().map(|acl| acl.text.len()).sum::<usize>();
        self.acls.insert(path.to_owned(), entry.acls.clone());
        if self.acl_bytes > ACL_BYTES_MAX { Err(ImageError::TooManyAcls) } else { Ok(()) }
    }

    fn key(&self, path: &Path) -> PathKey {
        self.hasher.hash_one(path.as_os_str())
    }

    /// Counts an entry, with a block for its name and attributes.
    fn count(&mut self) -> Result<()> {
        self.files += 1;
        if self.files > FILES_MAX { Err(ImageError::TooManyFiles) } else { self.space.claim(BLOCK_BYTES) }
    }

    fn count_in(&mut self, folder: &Path) -> Result<()> {
        let files = self.folder_files.entry(self.key(folder)).or_default();
        *files += 1;
        if *files > FOLDER_FILES_MAX { Err(ImageError::TooManyFiles) } else { Ok(()) }
    }

    fn add(&mut self, entry: &Entry, content: &mut impl Read) -> Result<()> {
        self.count()?;
        let path = relative(&entry.path)?;
        let Some((folder, name)) = path.parent().zip(path.file_name()) else {
            // As in Docker, the root keeps its owner and mode.
            return if entry.kind == Kind::Folder { Ok(()) } else { Err(rustix::io::Errno::ISDIR.into()) };
        };
        if let (Some(name), ContainerKind::Application) = (name.as_bytes().strip_prefix(WHITEOUT), self.kind)
        {
            return self.white_out(folder, name);
        }
        let folder = resolve(&self.root, folder)?;
        let path = folder.join(name);
        check_length(&path)?;
        self.create_folders(&folder)?;
        self.keeping_time(&folder, |tree| tree.replace(&folder, &path, entry, content))?;
        self.defer_acls(&path, entry)?;
        for ancestor in path.ancestors() {
            if !self.upper.insert(self.key(ancestor)) {
                break;
            }
        }
        Ok(())
    }

    /// Changes a folder's content, but not its modification time.
    fn keeping_time(&mut self, folder: &Path, change: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let folder = self.root.join(folder);
        let modified_s = folder.symlink_metadata()?.mtime();
        change(self)?;
        set_modified(&folder, modified_s)
    }

    /// Creates the folders that have no entries of their own.
    fn create_folders(&mut self, folder: &Path) -> Result<()> {
        let place = self.root.join(folder);
        let Some(parent) = folder.parent().filter(|_| !place.exists()) else { return Ok(()) };
        self.create_folders(parent)?;
        self.count()?;
        self.count_in(parent)?;
        self.keeping_time(parent, |_| Ok(fs::create_dir(&place)?))?;
        Ok(fs::set_permissions(&place, Permissions::from_mode(0o755))?)
    }

    fn replace(&mut self, folder: &Path, path: &Path, entry: &Entry, content: &mut impl Read) -> Result<()> {
        let place = self.root.join(path);
        match place.symlink_metadata() {
            Ok(old) if old.is_dir() && entry.kind == Kind::Folder => return attributes::apply(&place, entry),
            // GNU tar stores a file that it was given twice as a link to itself.
            Ok(_) if entry.kind == Kind::HardLink && self.link_source(&entry.target)? == path => {
                return Ok(());
            }
            Ok(old) => remove(&place, &old)?,
            Err(_) => self.count_in(folder)?,
        }
        match entry.kind {
            Kind::Folder => fs::create_dir(&place)?,
            Kind::File => self.write(&File::create_new(&place)?, entry, content)?,
            Kind::Fifo => mknodat(CWD, &place, FileType::Fifo, Mode::empty(), 0)?,
            Kind::Symlink => symlink(&entry.target, &place)?,
            Kind::HardLink => return self.link(&entry.target, &place),
            Kind::Device => {
                self.devices.insert(self.key(path));
                return Ok(());
            }
        }
        attributes::apply(&place, entry)
    }

    fn write(&mut self, file: &File, entry: &Entry, content: &mut impl Read) -> Result<()> {
        file.set_len(entry.bytes)?;
        for extent in &entry.extents {
            self.space.copy(content.by_ref().take(extent.end - extent.start), file, extent.start)?;
        }
        // Tiny extents take far more space on the disk than in the stream.
        let data_bytes = self.space.used_bytes - self.files * BLOCK_BYTES;
        if data_bytes > BYTES_MAX { Err(ImageError::TooLarge) } else { Ok(()) }
    }

    fn link_source(&self, target: &Path) -> Result<PathBuf> {
        check_length(target)?;
        let path = relative(target).map_err(|_| leaves_root(target))?;
        let (folder, name) = path.parent().zip(path.file_name()).ok_or_else(|| no_target(target))?;
        Ok(resolve(&self.root, folder)?.join(name))
    }

    fn link(&self, target: &Path, place: &Path) -> Result<()> {
        let source = self.link_source(target)?;
        match fs::hard_link(self.root.join(&source), place) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            Err(_) if !self.devices.contains(&self.key(&source)) => Err(no_target(target)),
            _ => Ok(()),
        }
    }

    fn white_out(&mut self, folder: &Path, name: &[u8]) -> Result<()> {
        if matches!(name, b"" | b"." | b"..") {
            return Err(ImageError::Whiteout);
        }
        // Some builders also delete the former content of a folder that they have replaced with a link.
        // The search starts at the root, so that it never looks through such a link.
        let ancestors: Vec<_> = folder.ancestors().collect();
        if ancestors
            .iter()
            .rev()
            .any(|it| self.upper.contains(&self.key(it)) && self.root.join(it).is_symlink())
        {
            return Ok(());
        }
        let folder = resolve(&self.root, folder)?;
        match name {
            _ if !self.root.join(&folder).is_dir() => Ok(()),
            OPAQUE => self.make_opaque(&folder),
            _ => self.keeping_time(&folder, |tree| tree.remove_lower(&folder.join(OsStr::from_bytes(name)))),
        }
    }

    fn make_opaque(&mut self, folder: &Path) -> Result<()> {
        if !self.opaque.insert(self.key(folder)) {
            return Ok(());
        }
        self.keeping_time(folder, |tree| {
            let mut children = fs::read_dir(tree.root.join(folder))?;
            children.try_for_each(|child| tree.remove_lower(&folder.join(child?.file_name())))
        })
    }

    /// Removes the files that lower layers have put at and below `path`.
    fn remove_lower(&mut self, path: &Path) -> Result<()> {
        let place = self.root.join(path);
        match place.symlink_metadata() {
            Ok(old) if !self.upper.contains(&self.key(path)) => Ok(remove(&place, &old)?),
            Ok(old) if old.is_dir() => self.make_opaque(path),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

fn remove(place: &Path, old: &fs::Metadata) -> io::Result<()> {
    if old.is_dir() { fs::remove_dir_all(place) } else { fs::remove_file(place) }
}
