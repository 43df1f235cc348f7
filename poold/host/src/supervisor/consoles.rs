//! Saves a guest's last console output when its process is gone, until the VM's next process replaces it.
//!
//! ```text
//!  process ends ─▶ vms/KEY/console ──directory is removed──▶ consoles/KEY, one for each VM
//!                  vms/KEY/output, of a container ─────────▶ consoles/KEY.output
//! ```
//! A guest may have compromised the process that wrote the file, so the file is untrusted input.

use prost::Message as _;
use proto::{ProcessKey, Subject, VmId, limits::CONSOLE_RING_BYTES, v1::ContainerOutput};
use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

/// Size of the header of a saved console file. The header holds the number of output bytes that preceded the saved
/// data.
const HEADER_BYTES: usize = 8;

/// Name of the file with a container's own output, and its maximum size with the overhead of its chunks.
const OUTPUT: &str = "output";
const OUTPUT_BYTES_MAX: usize = 2 * CONSOLE_RING_BYTES;

/// Maximum size of a saved console file.
const CONSOLE_BYTES_MAX: usize = HEADER_BYTES + CONSOLE_RING_BYTES;

/// The saved console output of an exited VM process.
#[derive(Debug, Clone, PartialEq)]
pub struct SavedConsole {
    /// The VM process that wrote the console output.
    pub key: ProcessKey,
    /// The last bytes of the console output.
    pub data: Vec<u8>,
    /// Number of bytes of console output that preceded `data`.
    pub offset: u64,
    /// A container's own output, without the kernel's messages.
    pub container: Option<ContainerOutput>,
}

/// The saved console output of the VMs on this host.
#[derive(Debug, Clone)]
pub(super) struct Consoles {
    folder: PathBuf,
    /// Serializes saves, which all use the same temporary file.
    keeping: Arc<Mutex<()>>,
}

impl Consoles {
    pub(super) fn at(folder: PathBuf) -> Self {
        Self { folder, keeping: Arc::default() }
    }

    /// Saves the console output from a process's directory, replacing that of the VM's earlier processes.
    pub(super) fn keep(&self, key: ProcessKey, directory: &Path) -> io::Result<()> {
        let console = read(&directory.join("console"), CONSOLE_BYTES_MAX)?;
        let output = read(&directory.join(OUTPUT), OUTPUT_BYTES_MAX)?;
        if console.is_none() && output.is_none() {
            return Ok(());
        }
        let _alone = self.keeping.lock().unwrap_or_else(PoisonError::into_inner);
        fs::create_dir_all(&self.folder)?;
        let (unready, path) = (self.folder.join("new"), self.folder.join(key.to_string()));
        let output = output.map(|bytes| (path.with_extension(OUTPUT), bytes));
        for (path, bytes) in [(path, console.unwrap_or_default())].into_iter().chain(output) {
            File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&unready)?
                .write_all(&bytes)?;
            fs::rename(&unready, path)?;
        }
        self.remove(|kept| kept.subject == key.subject && kept.epoch < key.epoch)
    }

    /// Returns the saved console output of a VM's most recent process, if any.
    pub(super) fn of(&self, vm: VmId) -> io::Result<Option<SavedConsole>> {
        let newest = self.keys()?.into_iter().filter(|key| key.is_of(vm)).max_by_key(|key| key.epoch);
        let Some(key) = newest else { return Ok(None) };
        let path = self.folder.join(key.to_string());
        let bytes = read(&path, CONSOLE_BYTES_MAX)?.unwrap_or_default();
        let (offset, data) = bytes.split_first_chunk().unwrap_or((&[0; HEADER_BYTES], &[]));
        let output = read(&path.with_extension(OUTPUT), OUTPUT_BYTES_MAX)?;
        let container = output.and_then(|bytes| ContainerOutput::decode(&bytes[..]).ok());
        Ok(Some(SavedConsole { key, data: data.to_vec(), offset: u64::from_le_bytes(*offset), container }))
    }

    /// Deletes the saved output of deleted VMs.
    pub(super) fn trim(&self, exists: impl Fn(VmId) -> bool) -> io::Result<()> {
        self.remove(|key| matches!(key.subject, Subject::Vm(vm) if !exists(vm)))
    }

    fn remove(&self, is_outdated: impl Fn(ProcessKey) -> bool) -> io::Result<()> {
        let mut outdated = self.keys()?.into_iter().filter(|key| is_outdated(*key));
        outdated.try_for_each(|key| {
            let path = self.folder.join(key.to_string());
            match fs::remove_file(path.with_extension(OUTPUT)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => fs::remove_file(path),
            }
        })
    }

    fn keys(&self) -> io::Result<Vec<ProcessKey>> {
        let entries = match fs::read_dir(&self.folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let names = entries.map(|entry| Ok(entry?.file_name().to_str().and_then(|name| name.parse().ok())));
        names.filter_map(Result::transpose).collect()
    }
}

/// Reads a console file. Returns `None` if it is missing or holds no output.
fn read(path: &Path, bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
    // The file may have been replaced: don't follow a symlink to another file of the host, and don't block on a FIFO.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = match File::options().read(true).custom_flags(flags).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("the console of a process is not a regular file"));
    }
    let mut bytes = Vec::new();
    file.take(bytes_max as u64).read_to_end(&mut bytes)?;
    Ok((bytes.len() > HEADER_BYTES).then_some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::Epoch;

    #[test]
    fn the_last_output_of_each_vm_is_kept_while_the_vm_exists() {
        let root = tempfile::tempdir().unwrap();
        let consoles = Consoles::at(root.path().join("consoles"));
        assert_eq!(consoles.of(VmId(7)).unwrap(), None);
        for (vm, epoch, text) in [(7, 1, "first"), (7, 2, "second"), (8, 1, "other")] {
            let directory = root.path().join(format!("{vm}-{epoch}"));
            fs::create_dir(&directory).unwrap();
            fs::write(directory.join("console"), [&5_u64.to_le_bytes()[..], text.as_bytes()].concat())
                .unwrap();
            consoles.keep(ProcessKey::vm(VmId(vm), Epoch(epoch)), &directory).unwrap();
        }
        let kept = consoles.of(VmId(7)).unwrap().unwrap();
        assert_eq!((kept.key.epoch, kept.offset, kept.data.as_slice()), (Epoch(2), 5, &b"second"[..]));
        assert_eq!(fs::read_dir(root.path().join("consoles")).unwrap().count(), 2);
        consoles.trim(|vm| vm == VmId(8)).unwrap();
        assert!(consoles.of(VmId(7)).unwrap().is_none() && consoles.of(VmId(8)).unwrap().is_some());
    }

    #[test]
    fn a_link_to_a_file_of_the_host_is_not_followed() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("secret"), "12345678secret").unwrap();
        std::os::unix::fs::symlink(root.path().join("secret"), root.path().join("console")).unwrap();
        let consoles = Consoles::at(root.path().join("consoles"));
        let key = ProcessKey::vm(VmId(7), Epoch(1));
        assert!(consoles.keep(key, root.path()).is_err());
        assert!(consoles.of(VmId(7)).unwrap().is_none());
    }
}
