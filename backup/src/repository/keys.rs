//! The key file and the configuration, without which restic can't open a repository.

use super::Repository;
use super::inventory::{FileKind, Inventory};
use crate::error::{Error, Result, unless_damaged};
use crate::format::{Config, Id, Key, SnapshotFile, to_json};

const CONFIG_FILE: &str = "config";

impl Repository {
    pub(super) fn stored_key(&self) -> Result<Option<Key>> {
        let read = |id| {
            unless_damaged(self.read(&FileKind::Key.name(id), None, |file| {
                Key::from_file(&file, &self.password).filter(|_| Id::of(&file) == id)
            }))
        };
        self.ids(FileKind::Key)?.into_iter().find_map(|id| read(id).transpose()).transpose()
    }

    fn has_config(&self) -> Result<bool> {
        Ok(unless_damaged(self.read(CONFIG_FILE, None, |file| self.key.open_document::<Config>(&file)))?
            .is_some())
    }

    /// Returns whether both files are intact.
    pub fn is_initialized(&self) -> Result<bool> {
        Ok(self.has_config()? && self.stored_key()?.is_some())
    }

    /// Creates the repository, or completes its creation. A repository with data is left as it is.
    pub fn initialize(&self, inventory: &Inventory) -> Result<()> {
        if self.is_initialized()? {
            Ok(())
        } else if inventory.has_data() {
            Err(Error::KeyLost { repository: self.path.clone() })
        } else {
            self.write_key_and_config(inventory)
        }
    }

    /// Writes both files, unless the repository seems to have another master key.
    pub fn write_key_and_config(&self, inventory: &Inventory) -> Result<()> {
        let file = self.key.to_file(&self.password);
        let snapshots = inventory.ids(FileKind::Snapshot);
        let has_config = self.has_config()?;
        let is_new =
            snapshots.is_empty() && inventory.ids(FileKind::Key).iter().all(|id| *id == Id::of(&file));
        let opens = |id| self.read_document::<SnapshotFile>(FileKind::Snapshot, id).is_ok();
        if !(has_config || is_new || snapshots.into_iter().any(opens)) {
            return Err(Error::KeyLost { repository: self.path.clone() });
        }
        self.add(FileKind::Key, file)?;
        if has_config {
            Ok(())
        } else {
            self.write(CONFIG_FILE, self.key.seal(&to_json(&Config::generate())))
        }
    }

    /// Removes both files if the repository has no data.
    pub fn remove_if_empty(&self) -> Result<()> {
        let inventory = self.inventory()?;
        let derived = Key::derive(&self.password, &self.path).to_file(&self.password);
        let key_file = FileKind::Key.name(Id::of(&derived));
        // The listing may be incomplete, so only a key that can be derived again is given up.
        if !inventory.has_data() && inventory.size(&key_file).is_some() {
            self.remove(CONFIG_FILE)?;
            self.remove(&key_file)?;
        }
        Ok(())
    }
}
