//! Calls that grant persistent access, such as new credentials. Sessions and restricted tokens may not make them, so
//! their access can't outlive them.

use pool_state::PoolState;
use poold_core::auth::Principal;
use poold_core::status::detailed;
use tonic::{Code, Status};

pub(super) const CALLS: &[&str] = &[
    "/pool.v1.HostService/CreateJoinToken",
    "/pool.v1.HostService/Rekey",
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

/// Refuses a call that grants persistent access if the principal may not grant it.
///
/// # Errors
/// The call grants persistent access, and the principal is a session or a restricted token.
pub fn check_grant(state: &PoolState, principal: &Principal, path: &str) -> Result<(), Status> {
    let Principal::Token { token, .. } = principal else { return Ok(()) };
    let token = state.access_tokens.get(token).filter(|token| !token.may_grant() && CALLS.contains(&path));
    let (reason, object, remedy, message) = match token {
        None => return Ok(()),
        Some(token) if token.is_session() => (
            "CERTIFICATE_NEEDED",
            "the session".to_owned(),
            "use `poolctl`, which authenticates with your certificate",
            "a password login is not enough for a call that grants lasting access",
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
