//! A target in a directory or on a mounted share.
//!
//! All paths are resolved from a descriptor of the root, without following links. If the share is unmounted meanwhile,
//! they therefore never lead to the disk below the mount point.

use crate::error::{advise, split};
use crate::store::{MARKER, Store, StoredFile, check_listed, check_path, read_len, too_short};
use bytes::Bytes;
use nix::unistd::{getegid, geteuid};
use rustix::fs::{self, Advice, AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

/// Prefix of unfinished files. restic ignores names that are not hashes.
const TEMPORARY: &str = ".poold-tmp-";
/// Age at which an unfinished file counts as abandoned, even if the server's clock is in the wrong time zone.
const TEMPORARY_AGE_S_MAX: i64 = 24 * 3600;
/// Prefixes of the entries that file systems, NAS devices and desktops create by themselves.
const SYSTEM_NAMES: [&str; 12] = [
    "lost+found",
    ".snapshot",
    "#snapshot",
    ".zfs",
    ".nfs",
    ".Trash",
    ".DS_Store",
    "#recycle",
    "@eaDir",
    "@Recycle",
    "$RECYCLE.BIN",
    "System Volume Information",
];
/// Data is written back in steps of this size, which is all that a guest's flush on the same disk has to wait for.
const WRITEBACK_BYTES: usize = 512 << 10;
const MOUNT_REMEDY: &str = "check that the disk or share is mounted on this host and working";

/// A directory as a [`Store`].
pub(crate) struct Folder {
    root: OwnedFd,
    location: String,
    /// Only a process that writes to the target removes abandoned files.
    has_written: AtomicBool,
    /// Keeps an empty directory from being removed while another thread is about to write into it.
    directories: RwLock<()>,
}

impl Folder {
    /// Opens an existing directory. It is never created, since it may be absent because its share is.
    pub(crate) fn open(path: &str) -> io::Result<Self> {
        if !path.starts_with('/') {
            let cause = format!("the folder {path:?} is not an absolute path");
            return Err(advise(ErrorKind::InvalidInput, cause, "use a path such as /mnt/backup"));
        }
        let root = fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let root = root.map_err(|errno| {
            let remedy = match errno {
                Errno::NOENT => "mount its disk or share on this host, or create the folder for a new target",
                Errno::NOTDIR => "name a folder, not a file",
                Errno::ACCESS => "allow all users to enter its parent folders (chmod o+x)",
                _ => MOUNT_REMEDY,
            };
            advise(ErrorKind::Other, format!("can't open the folder {path}: {errno}"), remedy)
        })?;
        Ok(Self {
            root,
            location: path.trim_end_matches('/').to_owned(),
            has_written: AtomicBool::new(false),
            directories: RwLock::default(),
        })
    }

    pub(crate) fn root(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }

    /// Runs an operation on a path, and adds the path and a remedy to its error.
    pub(crate) fn at<T>(&self, verb: &str, path: &str, run: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        check_path(path).and_then(|()| run()).map_err(|error| {
            let (location, uid, gid) = (&self.location, geteuid(), getegid());
            let remedy = match Errno::from_io_error(&error) {
                Some(Errno::ACCESS | Errno::PERM) => &format!(
                    "backups use this folder as user {uid}: run `chown -R {uid}:{gid}` on it (for NFS on the server), \
                     give an SMB share's account write access, or mount a FUSE file system with allow_other"
                ),
                Some(Errno::NOSPC | Errno::DQUOT) => "enlarge the target, or delete backups and prune it",
                Some(Errno::ROFS) => "mount it read-write",
                Some(Errno::LOOP) => "replace the symbolic link, since links within a target are not followed",
                _ => MOUNT_REMEDY,
            };
            let (cause, remedy) = split(&error, remedy);
            advise(error.kind(), format!("can't {verb} {location}/{path}: {cause}"), remedy)
        })
    }

    fn check_marker(&self) -> io::Result<()> {
        match fs::statat(&self.root, MARKER, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => Err(io::Error::other("the folder has no target.json")),
            found => Ok(found.map(drop)?),
        }
    }

    /// Opens a path for reading. Returns `None` if it is absent, unless the whole target has vanished.
    fn find(&self, path: &str, flags: OFlags) -> io::Result<Option<OwnedFd>> {
        // Without NONBLOCK, opening a FIFO would wait for a writer.
        let flags = flags | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        match fs::openat2(&self.root, format!("./{path}"), flags, Mode::empty(), resolve) {
            Err(Errno::NOENT) if path == MARKER => Ok(None),
            Err(Errno::NOENT) => self.check_marker().map(|()| None),
            opened => Ok(Some(opened?)),
        }
    }

    /// Opens a directory, and creates it and its parents durably if necessary.
    fn make_directory(&self, path: &str) -> io::Result<OwnedFd> {
        let mut found = self.find(path, OFlags::DIRECTORY)?;
        if found.is_none() && !path.is_empty() {
            let (parent, name) = parent_and_name(path);
            let parent = self.make_directory(parent)?;
            match fs::mkdirat(&parent, name, Mode::RWXU) {
                Ok(()) | Err(Errno::EXIST) => sync_directory(&parent)?,
                Err(errno) => return Err(errno.into()),
            }
            found = self.find(path, OFlags::DIRECTORY)?;
        }
        found.ok_or_else(|| io::Error::other("its directory has vanished"))
    }

    /// Removes a directory and its parents as far as they are empty. Those at the top stay, since processes share them.
    fn remove_empty(&self, mut path: &str) {
        let _exclusive = self.directories.write();
        while let Some((parent, name)) = path.rsplit_once('/')
            && let Ok(Some(directory)) = self.find(parent, OFlags::DIRECTORY)
            && fs::unlinkat(&directory, name, AtFlags::REMOVEDIR).is_ok()
        {
            path = parent;
        }
    }

    /// Calls `visit` for each entry of a directory that belongs to the target.
    fn scan(&self, path: &str, mut visit: impl FnMut(&str, &Stat) -> io::Result<()>) -> io::Result<()> {
        let Some(directory) = self.find(path, OFlags::DIRECTORY)? else { return Ok(()) };
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64;
        for entry in Dir::new(directory.try_clone()?)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy();
            if matches!(&*name, "." | "..") || SYSTEM_NAMES.iter().any(|prefix| name.starts_with(prefix)) {
                continue;
            }
            let stat = match fs::statat(&directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW) {
                // Another process has removed or renamed it.
                Err(Errno::NOENT) => continue,
                stat => stat?,
            };
            if !name.starts_with(TEMPORARY) {
                visit(&name, &stat)?;
            } else if self.has_written.load(Ordering::Relaxed) && stat.st_mtime < now_s - TEMPORARY_AGE_S_MAX
            {
                // After a failure, the next listing tries again.
                fs::unlinkat(&directory, entry.file_name(), AtFlags::empty()).ok();
            }
        }
        Ok(())
    }
}

impl Store for Folder {
    fn list(&self, folder: &str) -> io::Result<Vec<StoredFile>> {
        let (mut files, mut pending, mut seen) = (Vec::new(), vec![folder.to_owned()], 0);
        while let Some(folder) = pending.pop() {
            let visit = |name: &str, stat: &Stat| {
                let path = if folder.is_empty() { name.to_owned() } else { format!("{folder}/{name}") };
                match FileType::from_raw_mode(stat.st_mode) {
                    FileType::Directory => pending.push(path),
                    FileType::RegularFile => files.push(StoredFile { path, size_bytes: stat.st_size as u64 }),
                    _ => {}
                }
                seen += 1;
                check_listed(seen)
            };
            self.at("list", &folder, || self.scan(&folder, visit))?;
        }
        Ok(files)
    }

    fn folders(&self, folder: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        let visit = |name: &str, stat: &Stat| {
            if FileType::from_raw_mode(stat.st_mode).is_dir() {
                names.push(name.to_owned());
            }
            check_listed(names.len())
        };
        self.at("list", folder, || self.scan(folder, visit))?;
        Ok(names)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.at("read", path, || {
            let file = File::from(self.find(path, OFlags::RDONLY)?.ok_or(Errno::NOENT)?);
            let metadata = file.metadata()?;
            if !metadata.is_file() {
                return Err(advise(ErrorKind::InvalidData, "it is not a regular file", "remove it"));
            }
            let range = range.unwrap_or(0..metadata.len());
            if range.end > metadata.len() {
                return Err(too_short(&range));
            }
            let mut data = vec![0; read_len(&range)?];
            file.read_exact_at(&mut data, range.start).map_err(|error| classify(&file, error))?;
            // The read-ahead beyond the range stays for the next read.
            drop_cache(&file, range.end);
            Ok(data.into())
        })
    }

    fn write(&self, path: &str, data: Bytes) -> io::Result<()> {
        self.at("write", path, || {
            if path != MARKER {
                self.check_marker()?;
            }
            let (parent, name) = parent_and_name(path);
            let _shared = self.directories.read();
            let directory = self.make_directory(parent)?;
            self.has_written.store(true, Ordering::Relaxed);
            let temporary = format!("{TEMPORARY}{:016x}", rand::random::<u64>());
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = fs::openat(&directory, &temporary, flags, Mode::RUSR | Mode::WUSR)?;
            let rename = |()| Ok(fs::renameat(&directory, &temporary, &directory, name)?);
            if let Err(error) = write_and_close(file.into(), &data).and_then(rename) {
                // If this fails too, the file is later removed as abandoned.
                fs::unlinkat(&directory, &temporary, AtFlags::empty()).ok();
                return Err(error);
            }
            sync_directory(&directory)
        })
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.at("remove", path, || {
            self.check_marker()?;
            let (parent, name) = parent_and_name(path);
            let Some(directory) = self.find(parent, OFlags::DIRECTORY)? else { return Ok(()) };
            match fs::unlinkat(&directory, name, AtFlags::empty()) {
                // A removed index must not return after a power cut, when its packs are gone.
                Ok(()) | Err(Errno::NOENT) => sync_directory(&directory)?,
                Err(errno) => return Err(errno.into()),
            }
            self.remove_empty(parent);
            Ok(())
        })
    }
}

/// A local file system reports a bad sector or checksum as EIO. On a share, EIO also means a timeout.
fn classify(file: &File, error: io::Error) -> io::Error {
    /// The magic numbers of ext4, XFS, btrfs and ZFS.
    const LOCAL: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1];
    let is_corrupt = matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN))
        && fs::fstatfs(file).is_ok_and(|it| LOCAL.contains(&(it.f_type as u32)));
    if is_corrupt { io::Error::new(ErrorKind::InvalidData, error) } else { error }
}

fn parent_and_name(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Makes `data` durable, and leaves none of it in the page cache, so that reading it back tests the medium.
fn write_and_close(mut file: File, data: &[u8]) -> io::Result<()> {
    for step in data.chunks(WRITEBACK_BYTES) {
        file.write_all(step)?;
        let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE;
        // SAFETY: the descriptor is open, and the call takes no pointer.
        if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } != 0 {
            // The kernel reports a writeback error only once, so fsync would not repeat it.
            ignore_unsupported(io::Error::last_os_error())?;
        }
    }
    file.sync_all().or_else(ignore_unsupported)?;
    drop_cache(&file, data.len() as u64);
    // Network file systems may report errors as late as this, and SMB servers refuse to rename an open file.
    Ok(nix::unistd::close(file)?)
}

fn sync_directory(directory: &OwnedFd) -> io::Result<()> {
    fs::fsync(directory).or_else(|errno| ignore_unsupported(errno.into()))
}

/// Some SMB and FUSE file systems can't sync directories, or anything at all.
fn ignore_unsupported(error: io::Error) -> io::Result<()> {
    match Errno::from_io_error(&error) {
        Some(Errno::NOTSUP | Errno::NOSYS | Errno::INVAL | Errno::NOTTY) => Ok(()),
        _ => Err(error),
    }
}

/// Evicts a file's first `len` bytes from the page cache, where the file system supports that.
fn drop_cache(file: &File, len: u64) {
    fs::fadvise(file, 0, NonZeroU64::new(len), Advice::DontNeed).ok();
}
