//! Cloud-init settings of a guest. The seed disk is regenerated from them at each boot and is not stored.

use crate::{
    form::is_default,
    limits::{LOGIN_BYTES_MAX, PASSWORD_HASH_BYTES_MAX, REPLACED_KEYS_BYTES_MAX, SEED_TEXT_BYTES_MAX},
    rejection::{Field, Rejection, check_range},
    spec::content_hash::ContentHash,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;

/// A guest's cloud-init settings. Its host name and NICs come from the VM's settings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GuestSeed {
    /// The cloud-init instance ID; a new value tells a cloned guest to initialise itself again. Empty in a command for
    /// a new VM, where `apply` assigns it.
    pub instance_id: String,
    /// The login user; empty for the default user of the guest's operating system.
    pub user: String,
    /// SSH public keys, each as a line of `authorized_keys`.
    pub ssh_keys: Vec<String>,
    /// Hash of the cloud-init user data, which the pool state stores once for all VMs that use it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub user_data: Option<ContentHash>,
    /// Hash of a custom cloud-init network configuration; `None` means DHCP.
    #[serde(default, skip_serializing_if = "is_default")]
    pub network_config: Option<ContentHash>,
    /// The NICs or the network configuration changed after the first boot, so cloud-init must rewrite the guest's configuration. It stays
    /// set, because a revert can bring the old configuration back.
    #[serde(default, skip_serializing_if = "is_default")]
    pub network_changed: bool,
    /// Users whose SSH keys were replaced. Older copies of the disk still hold the removed keys.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaced_keys: Vec<ReplacedKeys>,
    /// The password that the login user gets at the first boot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub password_hash: Option<PasswordHash>,
    /// Whether the guest is a clone, whose users keep the passwords and SSH keys that are on its disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keeps_passwords: bool,
}

/// A password hash in the format of `/etc/shadow`. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PasswordHash(pub String);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(…)")
    }
}

/// The SSH keys of a guest user after a replacement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedKeys {
    pub user: String,
    /// The SSH keys that replaced the user's old ones, plus any that the guest agent has added since.
    pub keys: Vec<String>,
    /// Index of the Raft entry that replaced the user's SSH keys.
    pub replaced: u64,
    /// Raft index of the last change that may have left SSH keys other than `keys` on the guest's disk; 0 if there was
    /// none. The guest resets its keys once whenever this value changes.
    pub reset: u64,
}

/// New cloud-init settings for an existing VM or its clone.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SeedChange {
    /// Replaces all SSH keys of a user.
    pub keys: Option<UserKeys>,
    /// If set, replaces the guest's cloud-init network configuration.
    pub network: Option<NetworkConfig>,
}

/// SSH keys of a guest user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserKeys {
    pub user: String,
    /// Lines of `authorized_keys`.
    pub keys: Vec<String>,
}

/// How a guest configures its NICs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkConfig {
    /// DHCP on every NIC.
    Dhcp,
    /// A custom cloud-init network configuration.
    Custom(SeedText),
}

impl GuestSeed {
    /// Checks the seed's size limits. Its syntax is validated before a command is proposed.
    ///
    /// # Errors
    /// Fails for the first field that exceeds its limit.
    pub fn check(&self) -> Result<(), Rejection> {
        let keys: usize = self.ssh_keys.iter().map(String::len).sum();
        check_range(Field::Login, self.user.len() as u64, 0, LOGIN_BYTES_MAX)?;
        check_range(Field::SshKeys, keys as u64, 0, SEED_TEXT_BYTES_MAX)?;
        if let Some(PasswordHash(hash)) = &self.password_hash {
            check_range(Field::PasswordHash, hash.len() as u64, 1, PASSWORD_HASH_BYTES_MAX as u64)?;
        }
        // Include the user names in the size limit for replaced SSH keys, so that the limit also bounds the number of
        // users.
        let texts = self.replaced_keys.iter().flat_map(|it| it.keys.iter().chain([&it.user]));
        check_range(Field::SshKeys, texts.map(|text| text.len() as u64).sum(), 0, REPLACED_KEYS_BYTES_MAX)
    }

    /// Returns whether the seed may set the password of `user`. The image's default user can have any name.
    #[must_use]
    pub fn may_set_password_of(&self, user: &str) -> bool {
        self.password_hash.is_some() && (self.user.is_empty() || self.user == user)
    }

    /// Records that the Raft log entry at `index` replaced all SSH keys of a guest user.
    pub fn replace_keys(&mut self, UserKeys { user, keys }: &UserKeys, index: u64) -> &mut ReplacedKeys {
        if *user == self.user {
            self.ssh_keys.clone_from(keys);
        } else if self.user.is_empty() {
            // The seed's keys belong to the guest's default user, whose name is unknown here and may be `user`. So
            // remove the replaced keys from the seed's keys too.
            self.ssh_keys.retain(|key| keys.contains(key));
        }
        let position = self.replaced_keys.iter().position(|it| it.user == *user).unwrap_or_else(|| {
            let new = ReplacedKeys { user: user.clone(), keys: Vec::new(), replaced: 0, reset: 0 };
            self.replaced_keys.push(new);
            self.replaced_keys.len() - 1
        });
        let record = &mut self.replaced_keys[position];
        record.keys.clone_from(keys);
        record.replaced = index;
        record
    }

    /// Adds SSH keys to a guest user's pending key reset, if there is one, so that the reset doesn't remove them.
    pub(crate) fn add_keys(&mut self, UserKeys { user, keys }: &UserKeys) {
        let Some(record) = self.replaced_keys.iter_mut().find(|it| it.user == *user) else { return };
        for key in keys {
            if !record.keys.contains(key) {
                record.keys.push(key.clone());
            }
        }
    }

    /// Records that log entry `index` reverted the disk to its content as of log entry `then`, so that SSH keys
    /// replaced in between are reset.
    pub(crate) fn revert_keys(&mut self, then: u64, index: u64) {
        for record in self.replaced_keys.iter_mut().filter(|it| it.replaced > then) {
            record.reset = index;
        }
    }

    /// Makes a restored guest repeat the replacements of SSH keys that came after its backup.
    pub(crate) fn replace_keys_as_in(&mut self, later: &Self, index: u64) {
        for ReplacedKeys { user, keys, replaced, .. } in later.replaced_keys.clone() {
            if self.replaced_keys.iter().all(|known| known.replaced != replaced) {
                self.replace_keys(&UserKeys { user, keys }, index).reset = index;
            }
        }
    }

    /// Returns the content hashes of the user data and network configuration that this cloud-init seed uses.
    pub fn texts(&self) -> impl Iterator<Item = ContentHash> {
        self.user_data.into_iter().chain(self.network_config)
    }

    /// Returns the cloud-init seed for a clone created by the Raft entry at `index`. `network_changed` is cleared,
    /// because a new instance always writes its network configuration. Replaced SSH keys are always reset: the disk may
    /// predate the replacement, and user data that adds keys runs again.
    #[must_use]
    pub fn of_copy(&self, index: u64) -> Self {
        let mut copy = Self { instance_id: String::new(), network_changed: false, ..self.clone() };
        for record in &mut copy.replaced_keys {
            record.reset = index;
        }
        copy
    }
}

/// The content of a cloud-init file, possibly gzip-compressed. It may contain passwords, so `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct SeedText(Vec<u8>);

impl SeedText {
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the content hash by which VMs refer to this cloud-init text.
    #[must_use]
    pub fn hash(&self) -> ContentHash {
        ContentHash(*blake3::hash(&self.0).as_bytes())
    }
}

impl From<Vec<u8>> for SeedText {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl fmt::Debug for SeedText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SeedText({} bytes)", self.0.len())
    }
}

/// Serialises the cloud-init text as a byte string; a list of integers would take up to twice the space.
impl Serialize for SeedText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for SeedText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;

        impl de::Visitor<'_> for Bytes {
            type Value = SeedText;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<SeedText, E> {
                Ok(SeedText(bytes.to_vec()))
            }

            fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<SeedText, E> {
                Ok(SeedText(bytes))
            }
        }

        deserializer.deserialize_byte_buf(Bytes)
    }
}
