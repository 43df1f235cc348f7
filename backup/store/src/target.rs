//! `target.json`, which identifies a target, its key and the pool that owns it.
//!
//! ```json
//! {"version": 1, "id": "32 HEX DIGITS", "owner": {"id": "…", "name": "…"}, "key_check": "64 HEX DIGITS"}
//! ```
//! No backup depends on this file. An administrator replaces a lost one with a blank one, `{"version":1}`, which lets
//! every pool read and none write until one takes the target over.

use crate::error::TargetError;
use crate::store::{MARKER, Store, StoredFile};
use backup_protocol::Owner;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// Version 1: a restic repository for each VM, with disks as folders of pieces.
const VERSION: u64 = 1;
/// Maximum size of `target.json`, which has about 250 bytes.
const MARKER_BYTES_MAX: usize = 16 << 10;
/// The folder of test files, which are named `UNIX_SECONDS-RANDOM` so that hosts can probe concurrently.
const PROBES: &str = "probes";
/// Age at which a test file counts as abandoned. It is far above any clock skew between hosts.
const PROBE_AGE_S_MAX: u64 = 24 * 3600;

#[derive(Serialize, Deserialize)]
struct Marker {
    version: u64,
    id: String,
    owner: Owner,
    key_check: String,
}

/// A target as one pool sees it. Every method reads `target.json` again.
#[derive(Clone)]
pub struct Target {
    store: Arc<dyn Store>,
    expected: backup_protocol::Target,
}

impl Target {
    /// Pairs a store with the ID and key that it should have.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, expected: &backup_protocol::Target) -> Self {
        Self { store, expected: expected.clone() }
    }

    /// Returns the target's storage.
    #[must_use]
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// Creates the target unless it exists with this key, and probes it.
    ///
    /// # Errors
    /// The location holds anything else, or the probe fails.
    pub fn create(&self) -> Result<(String, Owner), TargetError> {
        match self.read_marker() {
            Ok(Some(_)) => {}
            Ok(None) | Err(TargetError::WrongKey { .. }) => {
                return Err(TargetError::Exists { location: self.location() });
            }
            Err(TargetError::Missing { location }) if self.expected.id.is_none() => {
                if let Some(entry) = first_entry(&*self.store)? {
                    return Err(TargetError::NotEmpty { location, entry });
                }
                self.write_marker(format!("{:032x}", rand::random::<u128>()))?;
            }
            Err(error) => return Err(error),
        }
        self.probe()
    }

    /// Tries every call, or on another pool's target those that read. Returns the target's ID and owner.
    ///
    /// # Errors
    /// The target is not readable, or a call fails or has a wrong result.
    pub fn probe(&self) -> Result<(String, Owner), TargetError> {
        let (id, owner) = self.identify()?;
        if owner.id == self.expected.pool.id {
            self.probe_writing()?;
        } else {
            self.store.read(MARKER, Some(1..2))?;
            self.store.folders("")?;
        }
        Ok((id, owner))
    }

    /// Makes this pool the owner, and probes the target.
    ///
    /// # Errors
    /// The target is not readable or not writable.
    pub fn take_over(&self) -> Result<(String, Owner), TargetError> {
        self.write_marker(self.identify()?.0)?;
        self.check_owned()?;
        self.probe()
    }

    /// Checks that the location holds the expected target.
    ///
    /// # Errors
    /// `target.json` can't be read, or has another version, ID or key.
    pub fn check_readable(&self) -> Result<(), TargetError> {
        self.read_marker().map(drop)
    }

    /// Checks that this pool may write to the target.
    ///
    /// # Errors
    /// The target is not readable, or belongs to another pool.
    pub fn check_owned(&self) -> Result<(), TargetError> {
        let (_, owner) = self.identify()?;
        if owner.id != self.expected.pool.id {
            return Err(TargetError::NotOwner { location: self.location(), owner: owner.name });
        }
        Ok(())
    }

    fn location(&self) -> String {
        self.expected.location.to_string()
    }

    /// Keys are 256 random bits, so a fast hash does not help to guess one.
    fn key_check(&self, id: &str) -> String {
        let key = blake3::derive_key("poold backup target key check 1", self.expected.key.0.as_bytes());
        blake3::keyed_hash(&key, id.as_bytes()).to_string()
    }

    fn identify(&self) -> Result<(String, Owner), TargetError> {
        if let Some(marker) = self.read_marker()? {
            return Ok((marker.id, marker.owner));
        }
        // All hosts of a new pool must arrive at the same ID.
        let id = self.expected.id.clone().unwrap_or_else(|| self.key_check("")[..32].to_owned());
        Ok((id, Owner { id: "unknown".to_owned(), name: "unknown".to_owned() }))
    }

    /// Reads and checks `target.json`; returns `None` for a blank one.
    fn read_marker(&self) -> Result<Option<Marker>, TargetError> {
        let location = self.location();
        let bytes = match self.store.read(MARKER, None) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let folders = self.store.folders("")?;
                let has = |name: &str| folders.iter().any(|folder| folder == name);
                if has("vms") || has("pool") {
                    return Err(TargetError::Lost { location });
                }
                return Err(TargetError::Missing { location });
            }
            read => read?,
        };
        // Editors on Windows may add a byte order mark.
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        let json = (bytes.len() <= MARKER_BYTES_MAX).then(|| serde_json::from_slice(bytes).ok());
        let json: serde_json::Value = json.flatten().unwrap_or_default();
        if let Some(version) = json["version"].as_u64().filter(|version| *version > VERSION) {
            return Err(TargetError::Newer { location, version });
        }
        if json == serde_json::json!({ "version": VERSION }) {
            return Ok(None);
        }
        let Ok(marker @ Marker { version: VERSION, .. }) = serde_json::from_value(json) else {
            return Err(TargetError::Damaged { location });
        };
        let id = self.expected.id.as_ref().unwrap_or(&marker.id);
        match (*id == marker.id, self.key_check(id) == marker.key_check) {
            (true, true) => Ok(Some(marker)),
            (true, false) => Err(TargetError::WrongKey { location }),
            (false, true) => Err(TargetError::Damaged { location }),
            (false, false) => Err(TargetError::Replaced { location }),
        }
    }

    fn write_marker(&self, id: String) -> io::Result<()> {
        let key_check = self.key_check(&id);
        let marker = Marker { version: VERSION, id, owner: self.expected.pool.clone(), key_check };
        self.store.write(MARKER, (serde_json::to_string_pretty(&marker)? + "\n").into())
    }

    fn probe_writing(&self) -> Result<(), TargetError> {
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let path = format!("{PROBES}/{now_s}-{:016x}", rand::random::<u64>());
        let data = Bytes::copy_from_slice(&rand::random::<[u8; 32]>());
        self.store.write(&path, data.clone())?;
        let checked = self.check_stored(&path, &data);
        let removed = self.store.remove(&path);
        checked?;
        removed?;
        for file in self.store.list(PROBES)? {
            if file.path == path {
                return Err(self.unreliable("a removed file is still listed"));
            }
            let written_s = file.path.split(['/', '-']).nth(1).and_then(|time| time.parse().ok());
            if written_s.is_some_and(|written_s| now_s.saturating_sub(written_s) > PROBE_AGE_S_MAX) {
                self.store.remove(&file.path)?;
            }
        }
        Ok(())
    }

    fn check_stored(&self, path: &str, data: &Bytes) -> Result<(), TargetError> {
        let file = StoredFile { path: path.to_owned(), size_bytes: data.len() as u64 };
        if !self.store.list(PROBES)?.contains(&file) || !self.store.folders("")?.contains(&PROBES.to_owned())
        {
            return Err(self.unreliable("a written file is not listed with its size"));
        }
        if self.store.read(path, None)? != data || self.store.read(path, Some(8..24))? != data[8..24] {
            return Err(self.unreliable("a written file reads back differently"));
        }
        Ok(())
    }

    fn unreliable(&self, problem: &'static str) -> TargetError {
        TargetError::Unreliable { location: self.location(), problem }
    }
}

/// Returns the name of any folder or file in a store, without descending into a tree that may be huge.
pub(crate) fn first_entry(store: &dyn Store) -> io::Result<Option<String>> {
    match store.folders("")?.pop() {
        None => Ok(store.list("")?.pop().map(|file| file.path)),
        folder => Ok(folder),
    }
}
