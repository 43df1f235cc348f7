//! Authorization and validation for changes to a user's password and second factor (TOTP).

use crate::access::check_grant;
use crate::admin::passwords::{self, PASSWORD_BYTES_MAX, step_of_code, verify_password};
use crate::admin::rate_limit::Attempts;
use pool_state::PoolState;
use pool_state::command::Secret;
use pool_state::state::Role;
use poold_core::auth::Principal;
use poold_core::clock::unix_ms;
use poold_core::status::{detailed, found};
use proto::limits::api::{PASSWORD_CHARS_MAX, PASSWORD_CHARS_MIN};
use std::time::Instant;
use tonic::codegen::http::HeaderMap;
use tonic::{Code, Status};

/// Allowed length of a TOTP secret in bytes, as authenticator apps accept for SHA-1 (RFC 4226: at least 16).
const SECRET_BYTES: std::ops::RangeInclusive<usize> = 16..=64;

fn refused(code: Code, reason: &str, name: &str, remedy: &str, message: &str) -> Status {
    detailed(code, reason, &format!("user {name}"), remedy, message)
}

/// Resolves and authorizes the user whose login is to be changed: the caller, or any user if the caller is an admin.
/// `role` is the role of the caller's token or session. `attempts` rate-limits wrong entries of the caller's current
/// password.
///
/// # Errors
/// The user does not exist, the caller is not allowed to change that login, or the caller's current password is wrong.
pub async fn target_user(
    state: &PoolState,
    (principal, role, headers): (&Principal, Option<Role>, &HeaderMap),
    wanted: &str,
    current_password: String,
    attempts: &Attempts<String>,
) -> Result<String, Status> {
    let own = match principal {
        Principal::Host(_) => None,
        Principal::User(name) | Principal::Token { user: name, .. } => Some(name),
    };
    let name = match (wanted, own) {
        ("", None) => return Err(Status::invalid_argument("name the user")),
        ("", Some(own)) => own.clone(),
        (wanted, _) => wanted.to_owned(),
    };
    let name = found(state.resolve_user(&name))?.name;
    found(state.local_user(&name))?;
    let Some(own) = own else { return Ok(name) };
    if let Principal::Token { token, .. } = principal {
        // An access token expires and has a limited role; a password set with it would escape both limits.
        if !state.access_tokens.get(token).is_some_and(|token| token.is_session()) {
            let remedy = "use a certificate, or log in to the web console";
            return Err(refused(
                Code::PermissionDenied,
                "TOKEN_ONLY",
                own,
                remedy,
                "an access token can't change logins",
            ));
        }
        if state.user(own).is_ok_and(|user| user.oidc.is_some()) {
            // A provider's user has no password to enter.
            check_grant(state, principal, headers)?;
        } else {
            check_current_password(state, own, current_password, attempts).await?;
        }
    }
    let role = role.or_else(|| state.user(own).ok()?.role);
    if name != *own && role != Some(Role::Admin) {
        let remedy = "ask an admin of the pool to do it";
        return Err(refused(
            Code::PermissionDenied,
            "ROLE_TOO_LOW",
            own,
            remedy,
            "this requires the role admin",
        ));
    }
    Ok(name)
}

/// Requires the caller's password, so that an unattended browser can't be used to take over the account.
async fn check_current_password(
    state: &PoolState,
    own: &String,
    password: String,
    attempts: &Attempts<String>,
) -> Result<(), Status> {
    if !attempts.may_try(own, Instant::now()) {
        let message = "too many wrong passwords within a minute";
        return Err(refused(Code::PermissionDenied, "TOO_MANY_ATTEMPTS", own, "wait a minute", message));
    }
    let hash = state.user(own).ok().and_then(|user| user.login).map(|login| login.password_hash);
    if password.len() > PASSWORD_BYTES_MAX || !verify_password(password, hash).await {
        let message = "your current password is wrong";
        return Err(refused(Code::PermissionDenied, "WRONG_PASSWORD", own, "enter it again", message));
    }
    attempts.was_right(own);
    Ok(())
}

/// Validates and hashes a new password. An empty password returns `None`, which removes the user's password.
///
/// # Errors
/// The password is too short or too long.
pub async fn hash_of(name: &str, password: String, salt: [u8; 16]) -> Result<Option<Secret<String>>, Status> {
    let length = password.chars().count();
    if length == 0 {
        return Ok(None);
    }
    if !(PASSWORD_CHARS_MIN..=PASSWORD_CHARS_MAX).contains(&length) {
        let remedy = "choose another one; a few words are easy to remember";
        let message = format!(
            "a password must have {PASSWORD_CHARS_MIN} to {PASSWORD_CHARS_MAX} characters, not {length}"
        );
        return Err(refused(Code::InvalidArgument, "BAD_PASSWORD", name, remedy, &message));
    }
    let hash = passwords::hash(password, salt).await;
    hash.map(|hash| Some(Secret(hash))).ok_or_else(|| Status::internal("the password can't be hashed"))
}

/// A TOTP secret, and the TOTP time step of the one-time code with which the secret was verified.
pub type VerifiedTotp = (Option<Secret<Vec<u8>>>, u64);

/// Verifies a code against a new TOTP secret. An empty secret removes the second factor.
///
/// # Errors
/// The secret has an invalid length, or the code does not match it.
pub fn verify_totp(name: &str, secret: Vec<u8>, code: &str) -> Result<VerifiedTotp, Status> {
    if secret.is_empty() {
        return Ok((None, 0));
    }
    if !SECRET_BYTES.contains(&secret.len()) {
        let (min, max) = SECRET_BYTES.into_inner();
        let message = format!("the secret of a second factor must have {min} to {max} bytes");
        return Err(refused(Code::InvalidArgument, "BAD_SECRET", name, "generate a new secret", &message));
    }
    let step = step_of_code(&secret, code, unix_ms() / 1000).ok_or_else(|| {
        let remedy = "enter the code that the app shows now; check the clock of the phone and of the host";
        refused(Code::InvalidArgument, "WRONG_CODE", name, remedy, "the code does not match this secret")
    })?;
    Ok((Some(Secret(secret)), step))
}
