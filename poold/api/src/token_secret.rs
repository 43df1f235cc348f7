//! Derives the secrets of access tokens and join tokens.

use pool_state::PoolState;

/// BLAKE3 key derivation context for access tokens.
pub const ACCESS: &str = "pool 2026 access token secret";

/// BLAKE3 key derivation context for join tokens.
pub const JOIN: &str = "pool 2026 join token secret";

/// BLAKE3 key derivation context for the salts of passwords.
pub const SALT: &str = "pool 2026 password salt";

/// Derives a token's secret from the request ID, so that a retried request gets the same token. The derivation is keyed
/// with the CA key. `context` is one of the constants above.
pub fn derive(context: &str, state: &PoolState, request_id: &str) -> [u8; 32] {
    let key = blake3::derive_key(context, state.settings.ca_key_pem.as_bytes());
    *blake3::keyed_hash(&key, request_id.as_bytes()).as_bytes()
}
