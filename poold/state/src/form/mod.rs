//! Serialisation format of the pool state in Raft snapshots and backups, including between hosts of different versions.
//!
//! ```text
//!  magic  form  level  writer  content (MessagePack, fields by name)  blake3 of all before, cut to 8 bytes
//! ```
//! Old and new versions can read each other's states as long as the pool operates at the old version's [feature
//! level](crate::features):
//!
//! - Fields are identified by name, not by position. A field added by a level is omitted when it has its default value,
//!   which it always has below that level because `apply` rejects anything that would set it. A new version therefore
//!   writes an old level exactly as an old version does, and reads a missing field as its default.
//! - A field is never renamed, removed, or given another type; a variant is never renamed or removed. A new meaning is a new field.
//! - The level precedes the content, where every version can find it, so a version that doesn't support the level
//!   reports that instead of guessing.
//! - Map keys must be strings or integers; version 0.2 can't read other keys, and errors can't name them.
//! - An unknown field is an error and is never skipped, because a host that dropped part of the state would apply the
//!   next entry to a different state.
//!
//! The same rules apply to log entries from level 5 on (see [`entry`](crate::entry)). `form/tests.rs` checks the
//! released formats, byte for byte and by field name, against the files in `form/promised/`.

pub(crate) mod named;
#[cfg(test)]
mod shapes;
#[cfg(test)]
mod tests;

use serde::{Serialize, de::DeserializeOwned};

/// Magic bytes at the start of every serialised pool state.
const MAGIC: &[u8; 8] = b"poolstat";

/// Version of the frame around the serialised state. Version 1 is the layout in the module documentation.
const FRAME: u8 = 1;

/// Maximum length of the writer's version string, which is used only for display.
const WRITER_BYTES_MAX: usize = 32;

/// Length of the truncated BLAKE3 checksum. 64 bits are enough to detect corruption; tampering is out of scope.
const CHECKSUM_BYTES: usize = 8;

/// Error in reading or writing a serialised pool state.
#[derive(Debug, thiserror::Error)]
pub enum FormError {
    /// The data doesn't start with the magic bytes of a pool state.
    #[error("this is not a pool state")]
    NotAState,
    /// The state was written at a feature level that this daemon doesn't support.
    #[error(
        "the state is of feature level {level}, written by poold {writer}, but this poold supports {supported} at most: \
         install a newer poold on this host"
    )]
    TooNew {
        /// The feature level of the serialised pool state, which this daemon does not support.
        level: u32,
        /// The highest feature level that this daemon supports.
        supported: u32,
        /// Version of the daemon that serialised this pool state.
        writer: String,
    },
    /// The serialised pool state has an unknown format version.
    #[error(
        "the state has format version {frame}, and this poold supports only version {FRAME}: install a newer poold on this host"
    )]
    UnknownFrame {
        /// The unknown format version found in the serialised state.
        frame: u8,
    },
    /// The serialised pool state is intact and its feature level is supported, but it has fields or values that this
    /// release doesn't know.
    #[error(
        "the state of feature level {level} can't be read by this poold ({cause}): install poold {writer}, which wrote it"
    )]
    Unknown {
        /// The feature level of the unreadable pool state.
        level: u32,
        /// The decoding error, e.g. `unknown field state.vms.7.spec.colour`.
        cause: String,
        /// Version of the daemon that wrote the state.
        writer: String,
    },
    /// The state is truncated or corrupted.
    #[error("the state is damaged: {cause}")]
    Damaged { cause: String },
    /// The pool state can't be serialised.
    #[error("the state can't be written")]
    Write(#[source] rmp_serde::encode::Error),
}

impl FormError {
    /// Returns whether the error means that a newer release wrote the pool state, so that upgrading the daemon would
    /// fix it.
    #[must_use]
    pub fn is_too_new(&self) -> bool {
        matches!(self, Self::TooNew { .. } | Self::UnknownFrame { .. } | Self::Unknown { .. })
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut short = [0; CHECKSUM_BYTES];
    short.copy_from_slice(&blake3::hash(bytes).as_bytes()[..CHECKSUM_BYTES]);
    short
}

/// Serialises a pool state, or a structure that contains one, for a pool at feature level `level`.
///
/// # Errors
/// Fails if `content` can't be serialised.
///
/// # Panics
/// Panics if `writer` is longer than any valid version string.
pub fn write<T: Serialize>(content: &T, level: u32, writer: &str) -> Result<Vec<u8>, FormError> {
    assert!(writer.len() <= WRITER_BYTES_MAX, "no version of poold is {writer:?}");
    let mut bytes = MAGIC.to_vec();
    bytes.push(FRAME);
    bytes.extend(level.to_le_bytes());
    bytes.push(writer.len() as u8);
    bytes.extend(writer.as_bytes());
    named::append(&mut bytes, content).map_err(FormError::Write)?;
    bytes.extend(checksum(&bytes));
    Ok(bytes)
}

/// Deserialises the output of [`write`], if its feature level is at most `supported`.
///
/// # Errors
/// Fails if the data is not a pool state, is damaged or is too new.
pub fn read<T: DeserializeOwned>(bytes: &[u8], supported: u32) -> Result<T, FormError> {
    let framed = bytes.strip_prefix(MAGIC).ok_or(FormError::NotAState)?;
    let short = || FormError::Damaged { cause: "it is truncated".to_owned() };
    let (&frame, rest) = framed.split_first().ok_or_else(short)?;
    // Check the format version before the checksum, because another version may store the checksum elsewhere.
    if frame != FRAME {
        return Err(FormError::UnknownFrame { frame });
    }
    let split = bytes.len().checked_sub(CHECKSUM_BYTES).filter(|at| *at > MAGIC.len()).ok_or_else(short)?;
    if checksum(&bytes[..split]) != bytes[split..] {
        return Err(FormError::Damaged { cause: "the checksum does not match".to_owned() });
    }
    let rest = rest.get(..rest.len().saturating_sub(CHECKSUM_BYTES)).ok_or_else(short)?;
    let (level, rest) = rest.split_first_chunk::<4>().ok_or_else(short)?;
    let level = u32::from_le_bytes(*level);
    let (&length, rest) = rest.split_first().ok_or_else(short)?;
    let (writer, content) = rest.split_at_checked(usize::from(length)).ok_or_else(short)?;
    let writer = String::from_utf8_lossy(writer).into_owned();
    if level > supported {
        return Err(FormError::TooNew { level, supported, writer });
    }
    // The checksum matched, so a decoding error means an unknown format rather than damage.
    named::read(content).map_err(|cause| FormError::Unknown { level, cause, writer })
}

/// Returns whether a field has its default value, in which case it is omitted from the serialised form.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
