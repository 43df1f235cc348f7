//! The values of `--disk` and `--add-disk`: existing volumes, and sizes of new ones.

use crate::{
    failure::{Exit, Failure},
    names::Kind,
    session::Session,
    sizes,
};
use proto::ByteCount;

/// Parses a size with a unit. A bare number is a volume's name or ID.
fn size(word: &str) -> Option<ByteCount> {
    word.parse().ok().filter(|_| word.ends_with(char::is_alphabetic))
}

/// Returns whether any of the disks is written like a size.
pub fn has_size(disks: &[String]) -> bool {
    disks.iter().any(|word| size(word).is_some())
}

/// Removes the sizes from `disks` and returns them in bytes. A word such as `10G` is a valid name too, and an existing
/// volume takes precedence.
///
/// # Errors
/// Fails if a size precedes a volume, because the pool attaches the new disks last.
pub async fn take_sizes(disks: &mut Vec<String>, session: &Session) -> Result<Vec<u64>, Failure> {
    if !has_size(disks) {
        return Ok(Vec::new());
    }
    let volumes = Kind::Volume.names(&session.client).await?;
    let new_size = |word: &String| size(word).filter(|_| !volumes.contains(word));
    let Some(first) = disks.iter().position(|word| new_size(word).is_some()) else { return Ok(Vec::new()) };
    let bytes = |word: String| match new_size(&word) {
        Some(size) => Ok(sizes::whole("disk size", size)),
        None => Err(Failure::new(Exit::Usage, "USAGE", format!("volume {word}"), "it follows a new disk")
            .with_remedy("name the existing volumes first, then the sizes of new disks")),
    };
    disks.drain(first..).map(bytes).collect()
}
