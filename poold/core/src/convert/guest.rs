//! Validates guest settings such as the host name, user, SSH keys and cloud-init data. A guest silently ignores invalid
//! settings, so the daemon refuses them for every client. Each error message includes its remedy.

use crate::status::detailed;
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use pool_state::spec::{GuestSeed, NetworkConfig, PasswordHash, SeedChange, UserKeys};
use proto::v1::{GuestPassword, GuestSshKeys, VmSeedChange, change_vm_guest_request::Change};
use ring::digest::{SHA256, digest};
use seed::KeyError;
use std::fmt::Display;
use tonic::{Code, Status};

fn refused(reason: &str, field: &str, cause: &dyn Display) -> Status {
    detailed(Code::InvalidArgument, reason, field, "", &cause.to_string())
}

/// Validates a guest's host name.
///
/// # Errors
/// The name is not a valid host name, so the guest would use a different one.
pub fn host_name(name: String) -> Result<String, Status> {
    seed::check_host_name(&name).map_err(|error| refused("BAD_HOST_NAME", "hostname", &error))?;
    Ok(name)
}

/// Validates the login user of a new guest; an empty name selects the image's default user.
///
/// # Errors
/// Linux would reject the name, so cloud-init would create no user.
pub fn user(name: String) -> Result<String, Status> {
    if !name.is_empty() {
        seed::check_user_name(&name).map_err(|error| refused("BAD_GUEST_USER", "user", &error))?;
    }
    Ok(name)
}

/// Validates SSH public keys and returns them as `authorized_keys` lines. The list may be empty.
///
/// # Errors
/// An item is not an SSH public key, or there are too many keys.
pub fn ssh_keys(keys: &[String]) -> Result<Vec<String>, Status> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    seed::ssh_keys(keys.join("\n").as_bytes()).map_err(|error| refused("BAD_SSH_KEY", "ssh_keys", &error))
}

/// Validates a single SSH public key and returns it as an `authorized_keys` line.
///
/// # Errors
/// The text is not exactly one public key. The error does not quote it, since it may be part of a private key.
pub fn ssh_key(text: &str) -> Result<String, Status> {
    let bad = |cause: &dyn Display| refused("BAD_SSH_KEY", "key", cause);
    match seed::ssh_keys(text.as_bytes()).as_deref() {
        Ok([key]) => Ok(key.clone()),
        Ok(_) | Err(KeyError::TooMany { .. }) => {
            Err(bad(&"this is more than one key: add them one at a time"))
        }
        Err(KeyError::NoKey { .. }) => {
            Err(bad(&"this is not an SSH public key: give the content of the `.pub` file"))
        }
        Err(error) => Err(bad(error)),
    }
}

/// Returns the fingerprint of a validated SSH key, as `ssh-keygen -l` prints it.
#[must_use]
pub fn ssh_fingerprint(key: &str) -> String {
    let hash = digest(&SHA256, &seed::key_blob(key).unwrap_or_default());
    format!("SHA256:{}", STANDARD_NO_PAD.encode(hash))
}

/// Hashes the password of a new guest; empty input means none. The salt is derived from `request`, a text that
/// identifies the request, so that concurrent attempts propose the same command.
///
/// # Errors
/// The password would not work at a login prompt.
pub fn password_hash(password: &str, request: &str) -> Result<Option<PasswordHash>, Status> {
    if password.is_empty() {
        return Ok(None);
    }
    let salt = blake3::derive_key("poold guest password salt", request.as_bytes());
    let hash = seed::hash_password(password, &std::array::from_fn(|index| salt[index]));
    Ok(Some(PasswordHash(hash.map_err(|error| refused("BAD_GUEST_PASSWORD", "password", &error))?)))
}

/// Validates and normalises cloud-init user data; empty input means none.
///
/// # Errors
/// cloud-init would ignore the data, or it is too large.
pub fn user_data(file: &[u8]) -> Result<Vec<u8>, Status> {
    if file.is_empty() {
        return Ok(Vec::new());
    }
    seed::user_data(file).map_err(|error| refused("BAD_USER_DATA", "user_data", &error))
}

/// Validates and normalises a cloud-init network configuration; empty input means none.
///
/// # Errors
/// cloud-init would reject the configuration.
pub fn network_config(file: &[u8]) -> Result<Vec<u8>, Status> {
    if file.is_empty() {
        return Ok(Vec::new());
    }
    let text = seed::network_config(file);
    text.map(String::into_bytes).map_err(|error| refused("BAD_NETWORK_CONFIG", "network_config", &error))
}

/// Converts an API message to a change of a VM's cloud-init settings, which currently are `present`. Returns `None` if
/// the message changes nothing.
///
/// # Errors
/// Fails if the guest would ignore one of the settings, or if SSH keys are given but their user is unknown.
pub fn seed_change(
    present: Option<&GuestSeed>,
    message: Option<&VmSeedChange>,
) -> Result<Option<SeedChange>, Status> {
    let Some(message) = message else { return Ok(None) };
    let keys = ssh_keys(&message.ssh_keys)?;
    let user = match present {
        Some(seed) if message.user.is_empty() => seed.user.clone(),
        _ => user(message.user.clone())?,
    };
    // SSH keys need a user. Don't check that for a VM without cloud-init settings, so that `apply` rejects the change
    // with a better reason.
    if present.is_some() && !keys.is_empty() && user.is_empty() {
        return Err(unknown_user());
    }
    let network = message.network_config.as_deref().map(network_config).transpose()?;
    let network = network
        .map(|text| if text.is_empty() { NetworkConfig::Dhcp } else { NetworkConfig::Custom(text.into()) });
    let change = SeedChange { keys: (!keys.is_empty()).then_some(UserKeys { user, keys }), network };
    Ok((change != SeedChange::default()).then_some(change))
}

/// Returns the error for a request to replace SSH keys when the pool does not know the name of the guest's default
/// user.
#[must_use]
pub fn unknown_user() -> Status {
    let cause = "the template names no user, so the pool does not know whose SSH keys to replace: name the user with --user";
    refused("BAD_GUEST_USER", "user", &cause)
}

/// Validates a password or SSH key change for a running guest. User names are not checked, since only the guest knows
/// its users.
///
/// # Errors
/// The password hash or an SSH key is malformed.
pub fn login(change: Change) -> Result<Change, Status> {
    match change {
        Change::Password(GuestPassword { user, password, is_hash }) => {
            if is_hash {
                seed::check_password_hash(&password)
                    .map_err(|error| refused("BAD_PASSWORD_HASH", "password", &error))?;
            }
            Ok(Change::Password(GuestPassword { user, password, is_hash }))
        }
        Change::SshKeys(GuestSshKeys { user, keys, replace }) => {
            Ok(Change::SshKeys(GuestSshKeys { user, keys: ssh_keys(&keys)?, replace }))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::reason;

    const KEY: &str =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKgDhdIvwMSouSOMjBTAGeK2ABQxfYA9c2QfEZ6unlA9 me@here";

    #[test]
    fn what_a_guest_would_ignore_is_refused_with_its_field_cause_and_remedy() {
        let change = Change::Password(GuestPassword {
            user: "ann".to_owned(),
            password: "hunter2".to_owned(),
            is_hash: true,
        });
        let refusals = [
            (host_name("web_1".to_owned()).map(drop), "BAD_HOST_NAME", "use letters"),
            (user("Ann".to_owned()).map(drop), "BAD_GUEST_USER", "use lowercase letters"),
            (ssh_keys(&[KEY.to_owned(), "hello".to_owned()]).map(drop), "BAD_SSH_KEY", "`hello`"),
            (user_data(b"packages: [nginx]").map(drop), "BAD_USER_DATA", "#cloud-config"),
            (network_config(b"ethernets: {}").map(drop), "BAD_NETWORK_CONFIG", "version: 2"),
            (login(change).map(drop), "BAD_PASSWORD_HASH", "openssl passwd"),
        ];
        for (refused, code, remedy) in refusals {
            let refused = refused.expect_err(code);
            assert_eq!((refused.code(), reason(&refused).as_str()), (Code::InvalidArgument, code));
            assert!(refused.message().contains(remedy), "{refused}");
        }
    }

    #[test]
    fn what_is_left_out_stays_so_and_files_of_windows_become_text_that_guests_read() {
        assert_eq!(user(String::new()).unwrap(), "");
        assert!(user_data(b"").unwrap().is_empty() && network_config(b"").unwrap().is_empty());
        assert!(ssh_keys(&[]).unwrap().is_empty());
        assert_eq!(user_data(b"\xef\xbb\xbf#cloud-config\n").unwrap(), b"#cloud-config\n");
        assert_eq!(ssh_keys(&[format!("{KEY}\r\n")]).unwrap(), [KEY]);
    }
}
