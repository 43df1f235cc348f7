//! Calls that grant persistent access, such as new credentials. Restricted tokens may not make them, and sessions only
//! just after their user has confirmed the login, so a stolen one can't outlive itself.

use pool_state::PoolState;
use pool_state::state::AccessToken;
use poold_core::auth::Principal;
use poold_core::clock::pool_ms;
use poold_core::sessions::BINDING_HEADER;
use poold_core::status::detailed;
use tonic::codegen::http::{HeaderMap, HeaderValue};
use tonic::{Code, Status};

pub(super) const CALLS: &[&str] = &[
    // The key of a target opens all later backups.
    "/pool.v1.BackupTargetService/Add",
    // A command runs as root in its container.
    "/pool.v1.ExecService/Start",
    "/pool.v1.HostService/CreateJoinToken",
    "/pool.v1.HostService/Rekey",
    "/pool.v1.OidcService/Set",
    "/pool.v1.PoolService/Backup",
    "/pool.v1.UserService/Create",
    "/pool.v1.UserService/CreateToken",
    "/pool.v1.UserService/Rotate",
    "/pool.v1.UserService/SetRole",
    // `ChangeGuest` grants access too, because it sets passwords and SSH keys in guests.
    "/pool.v1.VmService/ChangeGuest",
    // An NBD export grants access to the volume to any client, because NBD has no authentication.
    "/pool.v1.VolumeService/ServeNbd",
];

/// Identifies the browser that sent a request, by the value to which its session cookie is bound.
#[must_use]
pub fn browser_of(headers: &HeaderMap) -> [u8; 32] {
    blake3::hash(headers.get(BINDING_HEADER).map_or(&[][..], HeaderValue::as_bytes)).into()
}

fn token_of<'s>(state: &'s PoolState, principal: &Principal) -> Option<&'s AccessToken> {
    let Principal::Token { token, .. } = principal else { return None };
    state.access_tokens.get(token)
}

/// Returns whether a call grants persistent access, and not even a confirmation would let the principal make it.
#[must_use]
pub fn is_barred(state: &PoolState, principal: &Principal, path: &str) -> bool {
    CALLS.contains(&path) && token_of(state, principal).is_some_and(|token| token.restricted)
}

/// Checks that the sender of a request may grant persistent access.
///
/// # Errors
/// The principal is an unconfirmed session or a restricted token.
pub fn check_grant(state: &PoolState, principal: &Principal, headers: &HeaderMap) -> Result<(), Status> {
    let token = token_of(state, principal).filter(|token| !token.may_grant(&browser_of(headers), pool_ms()));
    let (reason, object, remedy, message) = match token {
        None => return Ok(()),
        Some(token) if token.is_session() => (
            "CERTIFICATE_NEEDED",
            "the session".to_owned(),
            "confirm your login, or use `poolctl`, which authenticates with your certificate",
            "a session needs a recent confirmation to grant lasting access",
        ),
        Some(token) => (
            "TOKEN_RESTRICTED",
            format!("access token {}", token.id),
            "use a certificate, or a token that was created without --restricted",
            "a restricted token can't grant lasting access",
        ),
    };
    Err(detailed(Code::PermissionDenied, reason, &object, remedy, message))
}
