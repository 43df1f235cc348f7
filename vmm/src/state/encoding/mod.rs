//! Serialisation of machine state for migration.
//!
//! ```text
//!  "vmstate" │ u8 version │ content      4: by position (see version_4)      5: MessagePack, fields by name
//! ```
//! Only version 5 is written. These rules let different releases read each other's version 5:
//!
//! - A field or device type is never renamed, removed, or given another type or meaning.
//! - A new field has a default that matches machines without the feature, and is omitted when it has that value. An
//!   older release can thus read the state of any machine that uses nothing new, and a newer release fills in missing
//!   fields.
//! - Every field that is present therefore matters. A release that doesn't know a field or device rejects the state and
//!   names it, and the machine keeps running on the source.
//!
//! A new version is needed only for changes that these rules can't express. The data comes from a peer and is
//! untrusted, so its size and the length of each list are bounded.

use super::parts::MachineState;
use super::version_4;
use crate::state_error::StateError;

#[cfg(test)]
mod tests;

/// Magic bytes at the start of an encoded state.
const MAGIC: &[u8; 7] = b"vmstate";

/// Maximum size of an encoded VM state. It covers 64 vCPUs at 20 KiB each, the devices and 1 MiB of console output,
/// with ample margin.
/// The full connection tables of eight NICs add 6 MiB.
pub const STATE_BYTES_MAX: usize = 7 << 20;

/// Maximum number of unknown fields that an error message names.
const UNKNOWN_NAMED_MAX: usize = 3;

/// The version that this release writes, and the oldest that it reads.
const VERSION: u8 = 5;
const VERSION_MIN: u8 = 4;

impl MachineState {
    /// Serialises the state.
    ///
    /// # Errors
    /// The state exceeds the size limit.
    pub fn encode(&self) -> Result<Vec<u8>, StateError> {
        let mut bytes = MAGIC.to_vec();
        bytes.push(VERSION);
        let bytes = write_named(self, bytes)?;
        check_size(&bytes)?;
        Ok(bytes)
    }

    /// Deserialises a state from untrusted bytes.
    ///
    /// # Errors
    /// The bytes are not a machine state, or contain something that this release doesn't know.
    pub fn decode(bytes: &[u8]) -> Result<Self, StateError> {
        check_size(bytes)?;
        let state = bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first);
        let (&version, content) = state.ok_or_else(|| StateError::decode("it is not a VM state"))?;
        match version {
            VERSION_MIN => version_4::read(content),
            VERSION => read_named(content),
            _ => Err(StateError::Version { version, oldest: VERSION_MIN, newest: VERSION }),
        }
    }
}

fn check_size(bytes: &[u8]) -> Result<(), StateError> {
    match bytes.len() {
        0..=STATE_BYTES_MAX => Ok(()),
        length => Err(StateError::decode(format!("{length} bytes exceed the size limit"))),
    }
}

fn write_named(state: &MachineState, mut bytes: Vec<u8>) -> Result<Vec<u8>, StateError> {
    let mut named = rmp_serde::Serializer::new(&mut bytes).with_struct_map();
    serde::Serialize::serialize(state, &mut named).map_err(StateError::decode)?;
    Ok(bytes)
}

fn read_named(content: &[u8]) -> Result<MachineState, StateError> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(content);
    let mut unknown = Vec::new();
    let read = serde_ignored::deserialize(&mut reader, |path| {
        if unknown.len() < UNKNOWN_NAMED_MAX {
            unknown.push(path.to_string());
        }
    });
    match read {
        Ok(state) if unknown.is_empty() => Ok(state),
        Ok(_) => Err(StateError::unknown(format!("field {}", unknown.join(", ")))),
        // A `Syntax` error means that the saved state is well-formed but has a device or value unknown to this release.
        Err(rmp_serde::decode::Error::Syntax(cause)) => Err(StateError::unknown(cause)),
        Err(error) => Err(StateError::decode(error)),
    }
}
