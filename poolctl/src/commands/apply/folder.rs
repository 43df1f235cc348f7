//! A local folder, or the single files, that a container mounts writable, and that are therefore copied into a volume.

use crate::{cells::printable, commands::container::copy::exact_content, failure::Failure, output::warning};
use guest_protocol::folder::{ENTRIES_MAX, Entry, EntryContent, FolderRequest, Listing};
use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

/// Files that only keep an empty folder in Git.
pub const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".keep", ".gitignore"];

#[derive(Debug)]
pub struct Folder {
    /// The folder as the Compose file names it.
    pub source: String,
    /// The mount point in the container.
    pub target: String,
    pub volume: String,
    /// Identifies the versions of all entries.
    pub digest: String,
    origin: Origin,
    listing: Listing,
}

/// The place of the entries on this machine.
#[derive(Debug)]
enum Origin {
    Folder(PathBuf),
    /// Single files, by the names of their entries.
    Files(BTreeMap<String, PathBuf>),
}

/// The entries of a local folder.
pub struct Scan {
    origin: Origin,
    listing: Listing,
}

impl Scan {
    /// Reads all files below `root`. Returns `None` if there is nothing to copy, and otherwise fails with the cause.
    pub fn of(root: &Path) -> Result<Option<Self>, String> {
        let root = root.canonicalize().map_err(|error| format!("can't be read: {error}"))?;
        let (mut listing, mut pending) = (Listing::new(), vec![String::new()]);
        while let Some(name) = pending.pop() {
            let path = root.join(&name);
            let unreadable = |error: io::Error| format!("can't be read: {}: {error}", shown(&path));
            let entry = Entry::read(&path).map_err(unreadable)?;
            if entry.content == EntryContent::Special {
                warning(&format!("skipped {}: it is a device, socket or pipe", shown(&path)));
                continue;
            }
            if entry.content == EntryContent::Directory {
                for child in fs::read_dir(&path).map_err(unreadable)? {
                    let child = Path::new(&name).join(child.map_err(unreadable)?.file_name());
                    let child = child
                        .to_str()
                        .ok_or_else(|| format!("has a name that is not UTF-8: {}", shown(&child)))?;
                    pending.push(child.to_owned());
                    if listing.len() + pending.len() >= ENTRIES_MAX {
                        return Err(format!("has more than {ENTRIES_MAX} entries"));
                    }
                }
            }
            listing.insert(name, entry);
        }
        // Databases refuse to initialise a directory that has any file.
        let is_empty = listing.keys().all(|name| name.is_empty() || PLACEHOLDERS.contains(&name.as_str()));
        Ok((!is_empty).then_some(Self { origin: Origin::Folder(root), listing }))
    }

    /// Reads single files, which are given by their absolute paths in the container. Fails with the cause.
    pub fn of_files(mounted: BTreeMap<String, PathBuf>) -> Result<Self, String> {
        let directory =
            Entry { content: EntryContent::Directory, mode: 0o755, uid: 0, gid: 0, modified_s: 0 };
        let (mut listing, mut files) = (Listing::new(), BTreeMap::new());
        for (target, path) in mounted {
            let unreadable = |error: io::Error| format!("{} can't be read: {error}", shown(&path));
            let (name, real) = (target.trim_start_matches('/'), path.canonicalize().map_err(unreadable)?);
            for parent in Path::new(name).ancestors().skip(1) {
                listing.insert(parent.to_string_lossy().into_owned(), directory.clone());
            }
            listing.insert(name.to_owned(), Entry::read(&real).map_err(unreadable)?);
            files.insert(name.to_owned(), real);
        }
        Ok(Self { origin: Origin::Files(files), listing })
    }

    pub fn into_folder(self, source: &str, target: &str, volume: &str) -> Folder {
        let Self { origin, listing } = self;
        let mut hasher = blake3::Hasher::new();
        for (name, entry) in &listing {
            serde_json::to_writer(&mut hasher, &(name, entry.version())).expect("a hasher accepts all bytes");
        }
        let digest = hasher.finalize().to_string();
        Folder {
            source: source.to_owned(),
            target: target.to_owned(),
            volume: volume.to_owned(),
            digest,
            origin,
            listing,
        }
    }
}

fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy())
}

impl Folder {
    /// Returns the local path of an entry that is a file.
    pub fn path_of(&self, name: &str) -> PathBuf {
        match &self.origin {
            Origin::Folder(root) => root.join(name),
            Origin::Files(files) => files.get(name).cloned().unwrap_or_default(),
        }
    }

    /// Returns the space that the files take in a file system.
    pub fn stored_bytes(&self) -> u64 {
        const BLOCK_BYTES: u64 = 4096;
        let size = |entry: &Entry| match entry.content {
            EntryContent::File { bytes, .. } => bytes.next_multiple_of(BLOCK_BYTES),
            _ => BLOCK_BYTES,
        };
        self.listing.values().map(size).sum()
    }

    /// Writes the input of a session that compares the folder, and that copies the entries `copies` if they are given.
    pub fn send(&self, copies: Option<Vec<String>>, writer: &mut impl Write) -> Result<(), Failure> {
        let failed = |error: io::Error| Failure::local(&self.source, error);
        let request = FolderRequest { listing: self.listing.clone(), copies };
        serde_json::to_writer(&mut *writer, &request).map_err(|error| failed(error.into()))?;
        writer.write_all(b"\n").map_err(failed)?;
        // The names come from the guest, which must get no file outside the listing.
        for (name, entry) in
            request.copies.iter().flatten().filter_map(|name| self.listing.get_key_value(name))
        {
            if let EntryContent::File { bytes, .. } = entry.content {
                let path = self.path_of(name);
                let copied =
                    exact_content(&path, bytes).and_then(|mut content| io::copy(&mut content, writer));
                copied.map_err(|error| Failure::local(shown(&path), error))?;
            }
        }
        writer.flush().map_err(failed)
    }
}
