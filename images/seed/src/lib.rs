//! Builds a VM's seed disk, from which a new guest gets its host name, user, SSH keys and network configuration through
//! cloud-init's NoCloud data source.
//!
//! ```text
//!  user's files and flags ─────checks──▶ Seed ──image──▶ ISO 9660, labelled CIDATA ─┬─ meta-data       instance id, host name, SSH keys
//!                                                                                   ├─ user-data       the user's own, unchanged
//!                                                                                   ├─ vendor-data     user, password, root resize, boot hook
//!                                                                                   └─ network-config  DHCP on every NIC, or the user's own
//! ```
//! - [`ssh_keys`], [`user_data`], [`network_config`], [`check_host_name`], [`check_user_name`],
//!   [`check_password_hash`]: validate user input in the forms that users commonly have. Errors name the problem and a
//!   remedy.
//! - [`Seed`]: all settings of one guest. The disk is reproducible: equal settings yield identical bytes at any time
//!   and on any host.
//!
//! Generated files are JSON, a subset of YAML without implicit typing: `on`, `012` and `10:20:30` remain strings.
//!
//! Out of scope: interpreting the settings, which is up to the guest.

mod hook;
mod image;
mod iso;
mod keys;
mod names;
mod network;
mod password;
mod text;
mod user_data;
mod yaml;

pub use hook::KeyReset;
pub use image::{Extent, Image};
pub use keys::{KEYS_BYTES_MAX, KeyError, check_keys_size, key_blob, ssh_keys};
pub use names::{NameError, check_host_name, check_password_hash, check_user_name, host_name_of};
pub use network::{NETWORK_CONFIG_BYTES_MAX, NetworkConfigError, REWRITE_NETWORK_ARGUMENT, network_config};
pub use password::{PasswordError, SALT_BYTES, hash_password};
pub use user_data::{USER_DATA_BYTES_MAX, UserDataError, has_network_section, user_data};
pub use yaml::YamlError;

use iso::{File, Naming};
use serde_json::{Value, json};

/// Volume label by which cloud-init finds the seed disk.
const LABEL: &str = "CIDATA";

/// Name of the superuser, whose SSH login cloud-init disables by default.
const ROOT: &str = "root";

/// The cloud-init settings of one guest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seed {
    /// cloud-init instance id. When it changes, the guest repeats its first-boot setup and generates new SSH host keys.
    pub instance_id: String,
    /// The guest's host name, optionally with a domain.
    pub host_name: String,
    /// Login user, or `None` for the image's default user.
    pub user: Option<String>,
    /// SSH public keys, as lines of `authorized_keys`.
    pub ssh_keys: Vec<String>,
    /// The user's password hash in /etc/shadow format, or `None` to disable password login.
    pub password_hash: Option<String>,
    /// The cloud-init user data, passed to the guest unchanged.
    pub user_data: Vec<u8>,
    /// Custom network configuration, passed on unchanged. If `None`, one is generated from `nics`.
    pub network_config: Option<String>,
    /// MAC addresses of the guest's NICs, each of which uses DHCP.
    pub nics: Vec<types::MacAddress>,
    /// Whether the NICs or the network configuration changed after the first boot. If so, the kernel command line also
    /// needs [`REWRITE_NETWORK_ARGUMENT`].
    pub network_changed: bool,
    /// Guest users whose `authorized_keys` file may still hold SSH keys that have been removed from the VM's
    /// configuration.
    pub key_resets: Vec<KeyReset>,
    /// Whether the users keep the passwords and SSH keys that are on the disk, although cloud-init sets up a new instance.
    pub keeps_passwords: bool,
}

impl Seed {
    /// Builds the seed disk image.
    #[must_use]
    pub fn image(&self) -> Image {
        self.image_with(&[Naming::RockRidge])
    }

    /// Builds the seed disk image with the file names that Windows reads. Unlike the others, they have no permissions.
    #[must_use]
    pub fn windows_image(&self) -> Image {
        self.image_with(&[Naming::RockRidge, Naming::Joliet])
    }

    fn image_with(&self, namings: &[Naming]) -> Image {
        let meta_data = document(&self.meta_data());
        let vendor_data = format!("#cloud-config-archive\n{}", document(&self.vendor_data()));
        let network_config = match &self.network_config {
            Some(own) => own.clone(),
            None => document(&network::of_nics(&self.nics)),
        };
        let file = |name, identifier, content| File { name, identifier, content };
        iso::write(
            LABEL,
            &[
                file("meta-data", "META_DATA.;1", meta_data.as_bytes()),
                file("network-config", "NETWORK_CONFIG.;1", network_config.as_bytes()),
                file("user-data", "USER_DATA.;1", &self.user_data),
                file("vendor-data", "VENDOR_DATA.;1", vendor_data.as_bytes()),
            ],
            namings,
        )
    }

    /// Returns the machine UUID that the guest's firmware reports; see [`machine_uuid`].
    #[must_use]
    pub fn machine_uuid(&self) -> [u8; 16] {
        machine_uuid(&self.instance_id)
    }

    /// Builds `meta-data`. The SSH keys go here, so that the login user gets them even if user data defines its own
    /// list of users.
    fn meta_data(&self) -> Value {
        json!({
            "instance-id": self.instance_id,
            "local-hostname": self.host_name,
            "public-keys": self.ssh_keys,
        })
    }

    /// Builds `vendor-data`. The scripts are separate parts, because `bootcmd` or `runcmd` in user data would override
    /// the same keys here.
    fn vendor_data(&self) -> Value {
        let config = format!("#cloud-config\n{}", document(&self.vendor_config()));
        json!([
            { "type": "text/cloud-config", "filename": "poold.yaml", "content": config },
            { "type": "text/cloud-boothook", "filename": hook::NAME, "content": hook::every_boot(self) },
            { "type": "text/x-shellscript", "filename": "poold-first-boot", "content": hook::first_boot() },
        ])
    }

    fn vendor_config(&self) -> Value {
        let mut data = json!({
            "growpart": { "mode": "auto", "devices": ["/"] },
            "resize_rootfs": true,
        });
        let mut user = serde_json::Map::new();
        if let Some(name) = &self.user {
            user.insert("name".to_owned(), name.as_str().into());
            // Name the primary group, or `useradd` fails if the image already has a group with the user's name, such as
            // Ubuntu's `admin`. cloud-init creates the group if it is missing.
            user.insert("primary_group".to_owned(), name.as_str().into());
        }
        match self.password_hash.as_deref() {
            Some(hash) if self.user.is_some() => {
                user.insert("hashed_passwd".to_owned(), hash.into());
                user.insert("lock_passwd".to_owned(), false.into());
            }
            // cloud-init's schema allows no `user` without a name.
            Some(hash) => (data["password"], data["chpasswd"]) = (hash.into(), json!({ "expire": false })),
            None => {}
        }
        if !user.is_empty() {
            data["user"] = user.into();
        }
        if self.user.as_deref() == Some(ROOT) {
            data["disable_root"] = false.into();
        }
        data
    }
}

/// Derives the machine UUID from an instance id, so that it changes exactly when the instance does. Software such as
/// Kubernetes identifies machines by it, and systemd uses it as the machine ID of a guest that has none.
#[must_use]
pub fn machine_uuid(instance_id: &str) -> [u8; 16] {
    let hash = blake3::hash(instance_id.as_bytes());
    let mut uuid: [u8; 16] = std::array::from_fn(|index| hash.as_bytes()[index]);
    // Mark the UUID as version 8, the custom format (RFC 9562, 5.8).
    uuid[6] = uuid[6] & 0x0f | 0x80;
    uuid[8] = uuid[8] & 0x3f | 0x80;
    uuid
}

/// Formats a cloud-init document as indented JSON.
fn document(value: &Value) -> String {
    format!("{value:#}\n")
}
