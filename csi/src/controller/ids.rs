//! The IDs of volumes and snapshots, and the paging of lists by ID.

use tonic::{Result, Status};

/// Length of a virtio disk's serial number, by which a node finds a volume.
pub const ID_BYTES_MAX: usize = 20;

const PREFIX: &str = "csi-";
const DIGITS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
const TOKEN_PREFIX: &str = "from:";

/// Derives an ID from a name, so that a repeated call finds its object. Clusters have different selectors, and so never
/// share an ID. With 80 bits, the chance of a collision among 50,000 objects is 10⁻¹⁵.
pub fn derive(selector: &str, name: &str) -> String {
    let hash = blake3::hash(format!("{selector}\0{name}").as_bytes());
    let digits = hash.as_bytes().iter().map(|byte| char::from(DIGITS[usize::from(byte % 32)]));
    PREFIX.chars().chain(digits).take(ID_BYTES_MAX).collect()
}

pub fn is_derived(id: &str) -> bool {
    id.len() == ID_BYTES_MAX && id.starts_with(PREFIX)
}

/// Returns a page and the token of the next. A token holds an ID, so it stays valid while the list changes.
pub fn page<T>(mut all: Vec<T>, id: fn(&T) -> &str, size: i32, token: &str) -> Result<(Vec<T>, String)> {
    let size = match usize::try_from(size) {
        Ok(0) => usize::MAX,
        Ok(size) => size,
        Err(_) => return Err(Status::invalid_argument("max_entries is negative")),
    };
    let first = token.strip_prefix(TOKEN_PREFIX).or(token.is_empty().then_some(""));
    let first = first.ok_or_else(|| Status::aborted("starting_token is not valid; list again without it"))?;
    all.retain(|it| id(it) >= first);
    all.sort_by(|a, b| id(a).cmp(id(b)));
    let next = all.get(size).map(|it| format!("{TOKEN_PREFIX}{}", id(it))).unwrap_or_default();
    all.truncate(size);
    Ok((all, next))
}
