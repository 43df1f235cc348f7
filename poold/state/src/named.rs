//! MessagePack encoding with named fields, used for states and, from feature level 5, for log entries.

use serde::{Serialize, de::DeserializeOwned};

/// Maximum number of unknown fields listed in an error message.
const UNKNOWN_NAMED_MAX: usize = 3;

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
    let mut unknown = Vec::new();
    let mut note = |path: serde_ignored::Path<'_>| unknown.push(path.to_string());
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    let reader = serde_ignored::Deserializer::new(&mut reader, &mut note);
    // Erase the deserialiser's type, so that it is compiled only once. Instantiating it for each of the pool state's
    // many types would make up a fifth of the daemon's code.
    let value = erased_serde::deserialize(&mut <dyn erased_serde::Deserializer>::erase(reader));
    match value {
        Ok(value) if unknown.is_empty() => Ok(value),
        Ok(_) => {
            unknown.truncate(UNKNOWN_NAMED_MAX);
            Err(format!("unknown field {}", unknown.join(", ")))
        }
        Err(error) => Err(error.to_string()),
    }
}
