//! MessagePack encoding with named fields, used for states and, from feature level 5, for log entries.

mod decoder;
#[cfg(test)]
mod tests;

use decoder::Decoder;
use serde::{Serialize, de::DeserializeOwned};

/// Appends the encoding of `value` to `bytes`.
///
/// # Errors
/// Fails if the value contains a type that can't be serialised.
pub fn append<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, value: &T) -> Result<(), rmp_serde::encode::Error> {
    value.serialize(&mut rmp_serde::Serializer::new(bytes).with_struct_map())
}

/// Decodes a value.
///
/// # Errors
/// Fails if the bytes are malformed or contain fields unknown to this version. Unknown fields are never ignored,
/// because a host that dropped part of a state or entry would diverge from the others.
pub fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    T::deserialize(&mut Decoder::new(bytes)).map_err(|error| error.to_string())
}
