//! Unpacks a container's tar archive on the local disk. The archive is untrusted.
//!
//! Invariants:
//! - Entries are created exclusively, in a private staging folder, and only below folders of the same archive.
//! - Files get their final names only when the whole archive has arrived, and no symbolic link is followed then.
//! - The name of the top-level entry comes from the command line, not from the archive.

use crate::{cells::printable, output::warning};
use std::cell::Cell;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use tar::{Archive, Entry, EntryType};
use tempfile::TempDir;

/// The permission bits that are copied, subject to the umask: no setuid, setgid or sticky bit.
const MODE_MASK: u32 = 0o777;

/// Maximum size of the headers of one entry, which are read into memory.
const HEADERS_BYTES_MAX: u64 = 1 << 20;

/// Maximum depth of folders, which bounds recursion.
const DEPTH_MAX: usize = 256;

/// The place of a copy.
pub struct Destination {
    target: PathBuf,
    /// Whether the command line names a missing folder, which a single file can't become.
    needs_folder: bool,
    staging: TempDir,
}

/// A complete copy in its staging folder. Dropping it removes the copy.
pub struct Unpacked(Destination);

impl Destination {
    /// Prepares a copy to `path`, or to `name` in it if it is a folder.
    pub fn new(path: &str, name: &str) -> io::Result<Self> {
        let given: PathBuf = Path::new(".").join(path).components().collect();
        let (folder, target) = match given.parent() {
            Some(parent) if !given.is_dir() => (parent, given.clone()),
            _ => (given.as_path(), given.join(name)),
        };
        if given.is_symlink() && !given.is_dir() {
            return Err(io::Error::other("it is a symbolic link; name its target"));
        }
        folder.metadata().map_err(|error| at(folder, error))?;
        let mut staging = tempfile::Builder::new();
        let staging = staging.prefix(".part-").permissions(Permissions::from_mode(0o700)).tempdir_in(folder);
        let staging = staging.map_err(|error| at(folder, error.kind().into()))?;
        Ok(Self {
            target,
            needs_folder: !given.is_dir() && (path.ends_with('/') || path.ends_with("/.")),
            staging,
        })
    }

    fn root(&self) -> PathBuf {
        self.staging.path().join("copy")
    }

    /// Reads an archive with one top-level entry to its end.
    pub fn unpack(self, reader: impl Read) -> io::Result<Unpacked> {
        let allowed = Cell::new(HEADERS_BYTES_MAX);
        let (mut archive, mut top) = (Archive::new(Limited { reader, allowed: &allowed }), None);
        for entry in archive.entries()? {
            let mut entry = entry?;
            let name = entry.path()?.into_owned();
            allowed.set(entry.size());
            self.create(top.get_or_insert_with(|| name.clone()), &mut entry)
                .map_err(|error| at(&name, error))?;
            allowed.set(HEADERS_BYTES_MAX);
        }
        io::copy(&mut archive.into_inner(), &mut io::sink())?;
        match self.root().symlink_metadata() {
            Err(_) => Err(io::Error::other("the source is not a file, folder or symbolic link")),
            Ok(root) if self.needs_folder && !root.is_dir() => {
                Err(io::Error::other("there is no such folder"))
            }
            Ok(_) => Ok(Unpacked(self)),
        }
    }

    fn create(&self, top: &Path, entry: &mut Entry<impl Read>) -> io::Result<()> {
        let (path, mode) = (self.staged(top, &entry.path()?)?, entry.header().mode()? & MODE_MASK);
        let link = entry.link_name()?.unwrap_or_default().into_owned();
        match entry.header().entry_type() {
            EntryType::Directory => DirBuilder::new().mode(mode | 0o700).create(path),
            EntryType::Symlink => symlink(link, path),
            EntryType::Link => fs::hard_link(self.staged(top, &link)?, path),
            EntryType::Regular => {
                let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
                if io::copy(entry, &mut file)? != entry.size() {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                let modified = UNIX_EPOCH.checked_add(Duration::from_secs(entry.header().mtime()?));
                file.set_modified(modified.unwrap_or(UNIX_EPOCH))
            }
            EntryType::Char | EntryType::Block | EntryType::Fifo => {
                warning(&format!(
                    "skipped {}: it is a device or pipe",
                    printable(&entry.path()?.to_string_lossy())
                ));
                Ok(())
            }
            _ => Err(io::Error::other("its type is not supported")),
        }
    }

    /// Maps a name in the archive into the staging folder, without following a link.
    fn staged(&self, top: &Path, name: &Path) -> io::Result<PathBuf> {
        let outside = || io::Error::other("it is not inside the copied folder");
        let [top, name] = [top, name].map(|path| Path::new(".").join(path));
        let mut path = self.root();
        for (depth, part) in name.strip_prefix(top).map_err(|_| outside())?.components().enumerate() {
            if depth >= DEPTH_MAX {
                return Err(io::Error::other(format!("it is more than {DEPTH_MAX} folders deep")));
            }
            if !matches!(part, Component::Normal(_)) || !path.symlink_metadata()?.is_dir() {
                return Err(outside());
            }
            path.push(part);
        }
        Ok(path)
    }
}

impl Unpacked {
    /// Gives the files their final names. A conflict with an existing name changes nothing.
    pub fn commit(self) -> io::Result<()> {
        let mut renames = Vec::new();
        plan(self.0.root(), self.0.target, &mut renames)?;
        // This also reports delayed write errors, and is much faster than a sync for each file.
        nix::unistd::syncfs(File::open(&self.0.staging)?)?;
        renames.iter().try_for_each(|(from, to)| fs::rename(from, to).map_err(|error| at(to, error)))
    }
}

/// Lists the renames that merge `from` into `to`.
fn plan(from: PathBuf, to: PathBuf, renames: &mut Vec<(PathBuf, PathBuf)>) -> io::Result<()> {
    let conflict = |cause| Err(at(&to, io::Error::other(cause)));
    match (from.symlink_metadata()?.is_dir(), to.symlink_metadata()) {
        (true, Ok(old)) if old.is_dir() => fs::read_dir(from)?
            .try_for_each(|entry| entry.and_then(|it| plan(it.path(), to.join(it.file_name()), renames))),
        (true, Ok(_)) => conflict("a folder can't replace a file or link"),
        (false, Ok(old)) if !old.is_file() && !old.is_symlink() => {
            conflict("a file can't replace a folder or device")
        }
        _ => {
            renames.push((from, to));
            Ok(())
        }
    }
}

fn at(path: &Path, error: io::Error) -> io::Error {
    io::Error::other(format!("{:.300}: {error}", path.to_string_lossy()))
}

/// A reader that fails after the allowed number of bytes.
struct Limited<'a, R> {
    reader: R,
    allowed: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.reader.read(buffer)?;
        let left = self.allowed.get().checked_sub(count as u64);
        self.allowed.set(left.ok_or_else(|| io::Error::other("the archive has an oversized header"))?);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use EntryType::{Char, Directory, GNULongName, Link, Regular, Symlink};

    /// Builds an archive from types, unchecked names, and contents or link targets.
    fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for &(kind, name, text) in entries {
            let (link, data) = if matches!(kind, Link | Symlink) { (text, "") } else { ("", text) };
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_link_name_literal(link).unwrap();
            header.set_entry_type(kind);
            header.set_mode(0o6755);
            header.set_size(data.len() as u64);
            header.set_cksum();
            builder.append(&header, data.as_bytes()).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn copy(dir: &TempDir, to: &str, name: &str, archive: &[u8]) -> io::Result<()> {
        Destination::new(&format!("{}/{to}", dir.path().display()), name)?.unpack(archive)?.commit()
    }

    #[test]
    fn destinations_are_those_of_docker() {
        let dir = tempfile::tempdir().unwrap();
        let folder = archive(&[
            (Directory, "x", ""),
            (Regular, "x/f", "1"),
            (Link, "x/g", "x/f"),
            (Char, "x/null", ""),
        ]);
        let file = archive(&[(Regular, ".profile", "2")]);
        for (archive, name, to, result, content) in [
            (&folder, "src", "new/", "new/g", "1"),
            (&folder, "src", "new", "new/src/f", "1"),
            (&file, "f", "new", "new/f", "2"),
            (&folder, ".", "new", "new/f", "1"),
            (&file, "f", "new/g", "new/g", "2"),
        ] {
            copy(&dir, to, name, archive).unwrap();
            assert_eq!(fs::read_to_string(dir.path().join(result)).unwrap(), content);
            assert_eq!(dir.path().join(result).metadata().unwrap().permissions().mode() & 0o7700, 0o700);
        }
        for (archive, to) in [(&file, "missing/"), (&file, "missing/f"), (&folder, "new/f"), (&file, "new")] {
            assert!(copy(&dir, to, "src", archive).is_err(), "{to}");
        }
        assert_eq!(fs::read_dir(dir.path().join("new")).unwrap().count(), 3);
    }

    #[test]
    fn a_hostile_or_truncated_archive_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (own, long) = (dir.path().join("own").display().to_string(), "n".repeat(2 << 20));
        fs::write(&own, "mine").unwrap();
        let hostile = [
            (Regular, "x/../../new", "1"),
            (Regular, &own, "1"),
            (Regular, "y", "1"),
            (Regular, "x/up/new", "1"),
            (Regular, "x/link", "1"),
            (Directory, "x/up", ""),
            (Link, "x/hard", &own),
            (Link, "x/hard", "x/up/own"),
            (GNULongName, "x", &long),
        ];
        let start = [(Directory, "x", ""), (Symlink, "x/up", "../.."), (Symlink, "x/link", &own)];
        let truncated = archive(&[(Regular, "x", "12")])[..513].to_vec();
        let archives = hostile.map(|entry| archive(&[&start[..], &[entry]].concat()));
        for archive in archives.iter().chain([&truncated, &Vec::new()]) {
            assert!(copy(&dir, "", ".", archive).is_err());
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
            assert_eq!(fs::read_to_string(&own).unwrap(), "mine");
        }
    }

    #[test]
    fn a_link_from_an_earlier_copy_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        copy(&dir, "", "x", &archive(&[(Directory, "x", ""), (Symlink, "x/up", "..")])).unwrap();
        let second = archive(&[(Directory, "x", ""), (Directory, "x/up", ""), (Regular, "x/up/new", "1")]);
        assert!(copy(&dir, "", "x", &second).is_err() && !dir.path().join("new").exists());
    }
}
