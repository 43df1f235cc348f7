//! Both directions of `container cp`, as tar archives with one top-level entry.

use anyhow::{Context as _, Result, bail, ensure};
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown, symlink};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};
use tar::{Archive, Builder, Entry, EntryType, Header};

/// The capacity of a pipe.
const BUFFER_BYTES: usize = 64 << 10;

/// Writes `source` to standard output. The top-level entry of `FOLDER/.` is `.`, which stands for the folder's content.
pub fn pack(source: &str) -> Result<()> {
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut archive = Builder::new(BufWriter::with_capacity(BUFFER_BYTES, output));
    let top = Path::new(source).file_name().filter(|_| !source.ends_with("/.")).unwrap_or(".".as_ref());
    let mut queue = vec![(PathBuf::from(source), PathBuf::from(top))];
    while let Some((path, name)) = queue.pop() {
        let children =
            append(&mut archive, &path, &name).with_context(|| format!("can't read {}", path.display()))?;
        queue.extend(children.iter().map(|child| (path.join(child), name.join(child))));
    }
    Ok(archive.into_inner()?.flush()?)
}

/// Appends one entry, and returns the names in it if it is a folder.
fn append(archive: &mut Builder<impl Write>, path: &Path, name: &Path) -> Result<Vec<PathBuf>> {
    let metadata = fs::symlink_metadata(path)?;
    let mut header = Header::new_gnu();
    header.set_metadata(&metadata);
    if metadata.is_dir() {
        archive.append_data(&mut header, name, io::empty())?;
        return fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().into())).collect();
    } else if metadata.is_symlink() {
        archive.append_link(&mut header, name, fs::read_link(path)?)?;
    } else if metadata.is_file() {
        // A log file may grow meanwhile.
        let mut content = BufReader::with_capacity(BUFFER_BYTES, File::open(path)?).take(metadata.len());
        archive.append_data(&mut header, name, &mut content)?;
        ensure!(content.limit() == 0, "it shrank during the copy");
    } else {
        ensure!(name.components().count() > 1, "it is a socket, pipe or device");
        writeln!(io::stderr(), "skipped {}: it is a socket, pipe or device", path.display())?;
    }
    Ok(Vec::new())
}

/// Unpacks standard input into `target` if that is a folder, and otherwise under the name `target`.
pub fn unpack(target: &str) -> Result<()> {
    let base = fs::canonicalize(target).unwrap_or_else(|_| target.into());
    let mut is_renamed = !base.is_dir();
    let mut archive = Archive::new(io::stdin().lock());
    for entry in archive.entries()? {
        let mut entry = entry.context("can't read the archive")?;
        is_renamed &= entry.path()? != Path::new(".");
        let place = |name: &Path| {
            let parts = name.components().filter(|part| *part != Component::CurDir);
            let is_plain = parts.clone().all(|part| matches!(part, Component::Normal(_)));
            ensure!(is_plain, "the archive's entry {} leaves the target", name.display());
            Ok(base.components().chain(parts.skip(usize::from(is_renamed))).collect::<PathBuf>())
        };
        let path = place(&entry.path()?)?;
        let needs_folder = target.ends_with('/') && path == base && !entry.header().entry_type().is_dir();
        ensure!(!needs_folder, "the folder {target} does not exist in the container");
        extract(&mut entry, &path, place).with_context(|| format!("can't write {}", path.display()))?;
    }
    // An archive ends with two empty blocks, of which one has been read.
    archive.into_inner().read_exact(&mut [0; 512]).context("the archive is incomplete")
}

/// Creates one entry. A file gets its name only when it is complete.
fn extract(
    entry: &mut Entry<impl Read>,
    path: &Path,
    place: impl Fn(&Path) -> Result<PathBuf>,
) -> Result<()> {
    let temporary = path.with_file_name(format!(".poold-cp-{}", std::process::id()));
    let link = entry.link_name()?.unwrap_or_default().into_owned();
    let permissions = Permissions::from_mode(entry.header().mode()?);
    let created = match entry.header().entry_type() {
        EntryType::Directory if path.is_dir() => return Ok(()),
        EntryType::Directory => {
            return Ok(fs::create_dir(path).and_then(|()| fs::set_permissions(path, permissions))?);
        }
        EntryType::Symlink => symlink(link, &temporary),
        EntryType::Link => fs::hard_link(place(&link)?, &temporary),
        EntryType::Regular | EntryType::GNUSparse => File::create_new(&temporary).and_then(|file| {
            // As with `cp`, a replaced file keeps its owner.
            if let Ok(old) = fs::symlink_metadata(path) {
                if !old.is_file() && !old.is_symlink() {
                    return Err(io::Error::other("it exists and is not a regular file"));
                }
                fchown(&file, Some(old.uid()), Some(old.gid()))?;
            }
            file.set_permissions(permissions)?;
            write_content(entry, &file)
        }),
        _ => bail!("it is a socket, pipe or device"),
    };
    Ok(created
        .and_then(|()| fs::rename(&temporary, path))
        .inspect_err(|_| drop(fs::remove_file(&temporary)))?)
}

fn write_content(entry: &mut Entry<impl Read>, file: &File) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, file);
    if io::copy(entry, &mut writer)? != entry.size() {
        return Err(io::Error::other("the archive is incomplete"));
    }
    writer.flush()?;
    let modified = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(entry.header().mtime()?));
    modified.map_or(Ok(()), |time| file.set_modified(time))
}
