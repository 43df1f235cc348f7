//! Writes the entries of a client's folder into a volume.

use anyhow::{Context as _, Result, bail, ensure};
use guest_protocol::folder::{Entry, EntryContent, Listing};
use std::fs::{self, File, Permissions};
use std::io::{BufRead, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The capacity of a session's pipe.
pub(super) const BUFFER_BYTES: usize = guest_protocol::DATA_BYTES_MAX;

/// The name of a file until it is complete.
const PARTIAL: &str = ".poold-folder-file";

/// Writes the entry `name` of `listing` below `data`. The content of a file is next in `input`.
pub(super) fn write(data: &Path, name: &str, listing: &Listing, input: &mut impl BufRead) -> Result<()> {
    // The guest may have deleted the entry's parents since they were copied.
    let missing = Path::new(name).ancestors().skip(1).take_while(|parent| !data.join(parent).exists());
    let missing: Vec<_> = missing.filter_map(Path::to_str).collect();
    for name in missing.into_iter().rev().chain([name]) {
        let entry = listing.get(name).with_context(|| format!("the listing lacks {name}"))?;
        write_entry(&data.join(name), entry, input).with_context(|| format!("can't write {name}"))?;
    }
    Ok(())
}

fn write_entry(path: &Path, entry: &Entry, input: &mut impl BufRead) -> Result<()> {
    if entry.content == EntryContent::Directory {
        fs::create_dir_all(path)?;
        lchown(path, Some(entry.uid), Some(entry.gid))?;
        return Ok(fs::set_permissions(path, Permissions::from_mode(entry.mode))?);
    }
    // A replaced file keeps its owner, since many images give their data to their own user.
    let (uid, gid) = path.symlink_metadata().map_or((entry.uid, entry.gid), |old| (old.uid(), old.gid()));
    let partial = path.with_file_name(PARTIAL);
    // An interrupted copy may have left one.
    let _ = fs::remove_file(&partial);
    let mut create = || {
        match &entry.content {
            EntryContent::Link { target } => symlink(target, &partial)?,
            EntryContent::File { bytes, digest } => {
                let mut file = File::create_new(&partial)?;
                ensure!(
                    receive(input, *bytes, &mut file)? == *digest,
                    "it has changed on the client during the copy"
                );
                let modified = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(entry.modified_s));
                modified.map_or(Ok(()), |time| file.set_modified(time))?;
            }
            EntryContent::Directory | EntryContent::Special => bail!("it is a socket, pipe or device"),
        }
        // A change of the owner clears the set-user-ID bit, so the permissions come last.
        lchown(&partial, Some(uid), Some(gid))?;
        if matches!(entry.content, EntryContent::File { .. }) {
            fs::set_permissions(&partial, Permissions::from_mode(entry.mode))?;
        }
        Ok(fs::rename(&partial, path)?)
    };
    create().inspect_err(|_| drop(fs::remove_file(&partial)))
}

/// Copies `bytes` from `input` to `file`, and returns their digest.
fn receive(input: &mut impl BufRead, bytes: u64, file: &mut File) -> Result<String> {
    let mut hasher = blake3::Hasher::new();
    while hasher.count() < bytes {
        let available = input.fill_buf()?;
        ensure!(!available.is_empty(), "the copy is incomplete");
        let length = available.len().min(usize::try_from(bytes - hasher.count())?);
        hasher.update(&available[..length]);
        file.write_all(&available[..length])?;
        input.consume(length);
    }
    Ok(hasher.finalize().to_string())
}
