//! Promised epochs, which fence older owners: one small file per volume, replaced atomically and durable before the
//! attach is answered.
//!
//! Plain files suffice instead of a database: there is one writer, a promise changes only with a volume's owner, and
//! any tool can inspect the file.

use super::files::SmallFiles;
use crate::safety::Rule;
use std::collections::HashMap;
use std::io;
use types::{Epoch, VolumeId};

/// The directory with each volume's promised epoch.
pub struct Promises {
    files: Box<dyn SmallFiles>,
}

fn checksum(volume: VolumeId, epoch: Epoch) -> String {
    blake3::hash(format!("{} {}", volume.0, epoch.0).as_bytes()).to_hex()[..16].to_owned()
}

/// Parses the epoch in a promise file, or returns `None` if the file is corrupt.
fn parse(volume: VolumeId, content: &[u8]) -> Option<Epoch> {
    let (epoch, sum) = std::str::from_utf8(content).ok()?.trim().split_once(' ')?;
    let epoch = Epoch(epoch.parse().ok()?);
    (sum == checksum(volume, epoch)).then_some(epoch)
}

impl Promises {
    /// Creates a store for promised epochs in the directory `files`.
    pub fn new(files: impl SmallFiles) -> Self {
        Self { files: Box::new(files) }
    }

    /// Loads all promises. An unreadable or corrupt promise is `None`, because ignoring it could admit a fenced owner.
    ///
    /// # Errors
    /// Fails if the directory can't be listed.
    pub fn load(&self) -> io::Result<HashMap<VolumeId, Option<Epoch>>> {
        let mut promises = HashMap::new();
        for name in self.files.list()? {
            let Ok(volume) = name.parse::<VolumeId>() else { continue };
            let promise = self.files.read(&name).ok().and_then(|content| parse(volume, &content));
            promises.insert(volume, promise);
        }
        Ok(promises)
    }

    /// Durably records the epoch that the replica has promised for a volume.
    ///
    /// # Errors
    /// Fails on an I/O error; the promise must then not be acknowledged.
    pub fn save(&self, volume: VolumeId, epoch: Epoch) -> io::Result<()> {
        if !Rule::PromiseIsDurable.holds() {
            return Ok(());
        }
        let (name, temporary) = (volume.to_string(), format!("{volume}.tmp"));
        let content = format!("{} {}\n", epoch.0, checksum(volume, epoch));
        self.files.replace(&name, &temporary, content.as_bytes())
    }

    /// Removes the epoch promise file of a deleted volume, whose id is never reused.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn remove(&self, volume: VolumeId) -> io::Result<()> {
        match self.files.remove(&volume.to_string()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::files::Folder;
    use super::*;
    use std::fs;

    #[test]
    fn promises_survive_and_damage_shows() {
        let dir = tempfile::tempdir().unwrap();
        let promises = Promises::new(Folder::open(dir.path()).unwrap());
        promises.save(VolumeId(7), Epoch(3)).unwrap();
        promises.save(VolumeId(7), Epoch(4)).unwrap();
        assert_eq!(promises.load().unwrap(), HashMap::from([(VolumeId(7), Some(Epoch(4)))]));
        fs::write(dir.path().join("vol-7"), "9 0123456789abcdef").unwrap();
        assert_eq!(promises.load().unwrap(), HashMap::from([(VolumeId(7), None)]));
        promises.remove(VolumeId(7)).unwrap();
        assert!(promises.load().unwrap().is_empty());
    }
}
