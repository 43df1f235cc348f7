//! Writes local files as a tar archive. As in Docker, they belong to root, and symbolic links are not followed.

use crate::{failure::Failure, output::warning};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};
use tar::{Builder, EntryType, Header};

const SPECIAL: &str = "it is a device, socket or pipe";

/// Checks that `path` can be the source of a copy.
pub fn check(path: &Path) -> Result<(), Failure> {
    let name = path.display().to_string();
    match path.symlink_metadata().map_err(|error| Failure::local(&name, error))? {
        source if source.is_file() || source.is_dir() || source.is_symlink() => Ok(()),
        _ => Err(Failure::local(name, SPECIAL)),
    }
}

/// Writes an archive whose top-level entry `name` is the file or folder at `path`.
pub fn pack(path: &Path, name: &str, writer: &mut impl Write) -> Result<(), Failure> {
    // Dropping the builder would mark the archive as complete, even after a failure.
    let mut builder = ManuallyDrop::new(Builder::new(writer));
    let failed = |path: &Path, error| Failure::local(path.display().to_string(), error);
    let mut pending = vec![(path.to_owned(), PathBuf::from(name))];
    while let Some((path, name)) = pending.pop() {
        let children = append(&mut builder, &path, &name).map_err(|error| failed(&path, error))?;
        pending.extend(children.iter().map(|child| (path.join(child), name.join(child))));
    }
    builder.finish().map_err(|error| failed(path, error))
}

/// Appends one entry, and returns the names in it if it is a folder.
fn append(builder: &mut Builder<impl Write>, path: &Path, name: &Path) -> io::Result<Vec<PathBuf>> {
    let (metadata, mut header) = (path.symlink_metadata()?, Header::new_gnu());
    header.set_metadata(&metadata);
    header.set_uid(0);
    header.set_gid(0);
    match header.entry_type() {
        EntryType::Directory => {
            builder.append_data(&mut header, name, io::empty())?;
            return fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().into())).collect();
        }
        EntryType::Symlink => builder.append_link(&mut header, name, path.read_link()?)?,
        EntryType::Regular => builder.append_data(&mut header, name, exact_content(path, metadata.len())?)?,
        _ => warning(&format!("skipped {}: {SPECIAL}", path.display())),
    }
    Ok(Vec::new())
}

/// Returns the first `bytes` of a file. Reading them fails if the file has fewer.
pub fn exact_content(path: &Path, bytes: u64) -> io::Result<impl Read + use<>> {
    Ok(File::open(path)?.chain(Shrunk).take(bytes))
}

/// Follows a file's content, and fails if the file has ended before the size in its header.
struct Shrunk;

impl Read for Shrunk {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("it has shrunk during the copy"))
    }
}

/// Writes an archive that unpacks all entries of `archive` into the destination.
pub fn wrap(archive: impl Read, writer: &mut impl Write) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_path(".")?;
    header.set_entry_type(EntryType::Directory);
    header.set_mode(0o755);
    header.set_size(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_cksum();
    io::copy(&mut header.as_bytes().chain(archive), writer).map(drop)
}
