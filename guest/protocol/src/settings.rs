//! The settings that the agent reads from the seed disk at boot.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use types::MacAddress;
use types::container::{ContainerKind, Process, RestartPolicy};

/// All settings of one container.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub kind: ContainerKind,
    /// The user's settings, merged with the image's defaults.
    pub process: Process,
    pub restart: RestartPolicy,
    /// The host name, optionally with a domain.
    pub host_name: String,
    /// When this changes, a whole system gets a new machine ID and new SSH host keys.
    pub instance_id: String,
    /// Serial number of the root disk; see [`Mount::serial`].
    pub root_serial: String,
    pub mounts: Vec<Mount>,
    /// The files of `/run/secrets`, by name.
    pub secrets: BTreeMap<String, Content>,
    pub files: Vec<File>,
    /// The NICs at boot. The default route of an earlier NIC takes precedence.
    pub nics: Vec<MacAddress>,
    /// The NICs that the container configures itself. All others use DHCP.
    pub manual_nics: Vec<MacAddress>,
    /// Lines of `/etc/hosts` for other VMs, each `ADDRESS NAME…`.
    pub hosts: String,
    /// Time between the stop signal and `SIGKILL`. `None` selects 10 s for an application and no limit for a whole system.
    pub stop_timeout_ms: Option<u64>,
    pub login: Login,
}

/// A volume and its mount point.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Mount {
    /// The disk's serial number, which `guest_io::serials` derives from the names of all disks. Only 20 bytes count.
    pub serial: String,
    pub path: String,
    pub read_only: bool,
    /// Whether the pool created the volume and has never seen it mounted. No other volume is formatted.
    pub is_new: bool,
    /// For the copy of a client's [folder](crate::folder), the digest of the files that it should have.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub folder_digest: String,
}

/// A file that is written into the container at each boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    pub path: String,
    pub content: Content,
    /// Permission bits.
    pub mode: u32,
}

/// The login of a whole system, which is set up once for each instance.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Login {
    /// The user, who is created if necessary; `None` selects root.
    pub user: Option<String>,
    /// Lines of `authorized_keys`.
    pub ssh_keys: Vec<String>,
    /// The password in the format of `/etc/shadow`.
    pub password_hash: Option<String>,
    pub key_resets: Vec<KeyReset>,
}

/// Replaces a user's `authorized_keys`, once for each instance and revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReset {
    pub user: String,
    pub ssh_keys: Vec<String>,
    pub revision: u64,
}

/// Confidential bytes: Base64 in JSON, and hidden from `Debug`.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Content(pub Vec<u8>);

impl Settings {
    /// Encodes the settings for the seed disk.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("all keys are strings")
    }
}

/// Omits the environment, the files and the login, which may hold passwords.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings")
            .field("kind", &self.kind)
            .field("host_name", &self.host_name)
            .field("mounts", &self.mounts)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl From<Content> for String {
    fn from(content: Content) -> Self {
        BASE64_STANDARD.encode(content.0)
    }
}

impl TryFrom<String> for Content {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_reach_the_agent_but_no_log() {
        let mut settings = Settings::default();
        settings.secrets.insert("key".to_owned(), Content(b"sesame\xff".to_vec()));
        settings.process.env.insert("PASSWORD".to_owned(), "sesame".to_owned());
        settings.login.password_hash = Some("sesame".to_owned());
        assert_eq!(serde_json::from_slice::<Settings>(&settings.to_json()).unwrap(), settings);
        assert!(!format!("{settings:?}").contains("sesame"));
        assert_eq!(format!("{:?}", settings.secrets), r#"{"key": (hidden)}"#);
    }
}
