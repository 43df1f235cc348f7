//! The superblock file, which holds the id of a store's log. A different log id means a different store.

use super::quic::write_atomically;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Name of the superblock file, which holds the id of the store's log.
const FILE: &str = "superblock";

/// Name under which the old superblock is kept when the store gets a new log id.
const FORMER: &str = "superblock.before";

/// Format prefix of the superblock file.
const VERSION: &str = "poolstore 1 ";

/// Reads the log id from a store's directory. Returns `None` if no store exists there yet.
///
/// # Errors
/// Fails if the superblock is unreadable or damaged.
pub fn log_id(store: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(store.join(FILE)) {
        Ok(text) => {
            let id = text.trim().strip_prefix(VERSION).map(str::to_owned);
            id.map(Some)
                .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the superblock is damaged"))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the log id of a store, creating the directory and a new id if necessary.
pub(super) fn log_id_or_new(store: &Path) -> io::Result<String> {
    fs::create_dir_all(store)?;
    if let Some(id) = log_id(store)? {
        return Ok(id);
    }
    let id = uuid::Uuid::new_v4().to_string();
    write_atomically(&store.join(FILE), format!("{VERSION}{id}\n").as_bytes())?;
    Ok(id)
}

/// Makes a closed store generate a new log id when it is next opened, so that its replicas no longer count as in sync.
/// The superblock is renamed, and renaming it back undoes the reset. Returns its new and its original path.
///
/// # Errors
/// Fails if the store's directory can't be written.
pub fn reset_log_id(store: &Path) -> io::Result<(PathBuf, PathBuf)> {
    let (present, former) = (store.join(FILE), store.join(FORMER));
    fs::rename(&present, &former)?;
    fs::File::open(store)?.sync_all()?;
    Ok((former, present))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_log_has_another_id_and_can_be_undone() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(log_id(dir.path()).unwrap(), None);
        let id = log_id_or_new(dir.path()).unwrap();
        assert_eq!(log_id_or_new(dir.path()).unwrap(), id);
        let (former, present) = reset_log_id(dir.path()).unwrap();
        assert_ne!(log_id_or_new(dir.path()).unwrap(), id);
        fs::rename(former, present).unwrap();
        assert_eq!(log_id(dir.path()).unwrap(), Some(id));
        fs::write(dir.path().join(FILE), "poolstore").unwrap();
        assert!(log_id(dir.path()).is_err());
    }
}
