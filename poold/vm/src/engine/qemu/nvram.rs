//! Keeps the UEFI variables and the TPM's state in the firmware volume. [`qemu::nvram`] has the format.
//!
//! A boot writes variables thousands of times, so they are served from memory. They are stored within [`STORE_DELAY`],
//! before any disk's flush, and when the VM stops or leaves.

use super::error::QemuError;
use super::os::lock;
use super::volume::Volume;
use bytes::Bytes;
use qemu::nvram::{Nvram, SLOT_BYTES, VARIABLES_BYTES_MAX};
use qemu::variables;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use storage::nbd::ExportError;
use tokio::sync::Notify;

const STORE_DELAY: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Content {
    /// Sequence number of the last record that was stored.
    sequence: u64,
    secure_boot: bool,
    variables: Vec<u8>,
    tpm: Bytes,
    /// Number of changes so far, and how many of them are durable.
    changes: u64,
    stored_changes: u64,
}

impl Content {
    fn record(&self, sequence: u64) -> Nvram {
        Nvram {
            sequence,
            secure_boot: self.secure_boot,
            variables: self.variables.clone().into(),
            tpm: self.tpm.clone(),
        }
    }
}

/// What a new variable store is made of.
pub(super) struct VariablesTemplate<'a> {
    pub(super) store: &'a [u8],
    pub(super) secure_boot: bool,
    pub(super) loader: Option<&'a str>,
}

/// The firmware's state, with the volume behind it.
pub(super) struct NvramStore {
    pub(super) volume: Volume,
    content: Mutex<Content>,
    /// Held while a record is written.
    writing: tokio::sync::Mutex<()>,
    changed: Notify,
}

impl NvramStore {
    /// Creates an empty store. Must be called within the async runtime.
    pub(super) fn new(volume: Volume) -> Arc<Self> {
        let store = Arc::new(Self {
            volume,
            content: Mutex::default(),
            writing: Default::default(),
            changed: Notify::new(),
        });
        let background = store.clone();
        tokio::spawn(async move {
            loop {
                background.changed.notified().await;
                tokio::time::sleep(STORE_DELAY).await;
                if let Err(error) = background.store().await {
                    tracing::warn!(%error, "can't store the UEFI variables");
                }
            }
        });
        store
    }

    /// Reads the newest record from the volume, which must be active.
    pub(super) async fn load(&self) -> Result<(), QemuError> {
        self.restore(Nvram::newest(&self.volume.read(0, 2 * SLOT_BYTES).await?)?);
        Ok(())
    }

    /// Returns the content, which equals the volume's newest record after [`Self::store`].
    pub(super) fn save(&self) -> Nvram {
        let content = lock(&self.content);
        content.record(content.sequence)
    }

    /// Replaces the content with the volume's newest record.
    pub(super) fn restore(&self, Nvram { sequence, secure_boot, variables, tpm }: Nvram) {
        *lock(&self.content) =
            Content { sequence, secure_boot, variables: variables.into(), tpm, ..Content::default() };
    }

    /// Creates the variable store, unless there is one of the template's kind. Boot entries are carried over, so that an
    /// installed system still boots after Secure Boot was switched.
    pub(super) fn prepare_variables(&self, template: &VariablesTemplate<'_>) -> Result<(), QemuError> {
        let mut content = lock(&self.content);
        if !(1..=VARIABLES_BYTES_MAX).contains(&template.store.len()) {
            return Err(QemuError::VariableStore);
        }
        if (content.variables.len(), content.secure_boot) == (template.store.len(), template.secure_boot) {
            return Ok(());
        }
        // The variables of another build of OVMF, such as the one of 2 MiB, may hold the owner's keys.
        if content.secure_boot == template.secure_boot
            && let Some(resized) = variables::resized(&content.variables, template.store)
        {
            content.variables = resized;
            return Ok(());
        }
        let mut store = template.store.to_vec();
        if let Some(loader) = template.loader {
            variables::add_loader(&mut store, loader).ok_or(QemuError::VariableStore)?;
        }
        if !content.variables.is_empty()
            && variables::copy_boot_entries(&content.variables, &mut store).is_none()
        {
            tracing::warn!("can't copy all boot entries to the new UEFI variable store");
        }
        (content.variables, content.secure_boot) = (store, template.secure_boot);
        Ok(())
    }

    /// Adds the Secure Boot certificates of a template that the variables lack.
    pub(super) fn add_certificates(&self, template: &[u8]) -> Result<(), QemuError> {
        let store = variables::with_certificates(&lock(&self.content).variables, template);
        store.and_then(|store| self.write_variables(0, &store)).ok_or(QemuError::KeyUpdate)
    }

    pub(super) fn has_variables(&self) -> bool {
        !lock(&self.content).variables.is_empty()
    }

    pub(super) fn read_variables(&self, offset: usize, len: usize) -> Option<Bytes> {
        lock(&self.content).variables.get(offset..offset + len).map(Bytes::copy_from_slice)
    }

    pub(super) fn write_variables(&self, offset: usize, data: &[u8]) -> Option<()> {
        let mut content = lock(&self.content);
        let old = content.variables.get_mut(offset..offset + data.len())?;
        if old != data {
            old.copy_from_slice(data);
            content.changes += 1;
            self.changed.notify_one();
        }
        Some(())
    }

    pub(super) fn tpm(&self) -> Bytes {
        lock(&self.content).tpm.clone()
    }

    /// Makes the TPM's state durable, if it has changed.
    pub(super) async fn store_tpm(&self, state: Bytes) -> Result<(), ExportError> {
        {
            let mut content = lock(&self.content);
            if content.tpm == state {
                return Ok(());
            }
            content.tpm = state;
            content.changes += 1;
        }
        self.store().await
    }

    /// Makes all changes so far durable.
    pub(super) async fn store(&self) -> Result<(), ExportError> {
        let _writing = self.writing.lock().await;
        let (record, changes) = {
            let content = lock(&self.content);
            if content.changes == content.stored_changes {
                return Ok(());
            }
            (content.record(content.sequence.wrapping_add(1)), content.changes)
        };
        self.volume.write(record.offset(), record.encode()).await?;
        self.volume.flush().await?;
        let mut content = lock(&self.content);
        (content.sequence, content.stored_changes) = (record.sequence, changes);
        Ok(())
    }
}
