//! Builds the seed disk from the VM's settings. The same settings give the same disk at every boot; a
//! migration transfers the disk with which the guest booted.

use crate::confine::SandboxPaths;
use crate::request::{Refusal, check};
use guest_io::SeedState;
use guest_net::NetConfig;
use proto::{pc::GuestOs, v1};
use seed::{
    KEYS_BYTES_MAX, KeyReset, NETWORK_CONFIG_BYTES_MAX, REWRITE_NETWORK_ARGUMENT, Seed, USER_DATA_BYTES_MAX,
    host_name_of,
};
use std::{fs::File, io, sync::Arc};

/// Maximum size in bytes of the seed's short text fields, more than the pool itself accepts.
const TEXT_BYTES_MAX: usize = 1024;

/// Maximum size of a container's settings. They are part of the VM's saved state, with the console and the vCPUs.
const SETTINGS_BYTES_MAX: usize = 1536 << 10;

/// Builds the seed disk, if the VM has one.
///
/// # Errors
/// A field is missing or too large, or a container's tools image can't be opened.
pub fn of_config(
    config: &v1::MachineConfig,
    nics: &[NetConfig],
    views: &SandboxPaths,
) -> Result<Option<guest_io::Seed>, Refusal> {
    let Some(v1::MachineContainer { tools_path, settings }) = &config.container else {
        let is_windows = config.pc.as_ref().is_some_and(|pc| pc.os == GuestOs::Windows.as_str());
        return config.seed.as_ref().map(|seed| cloud_init(seed, nics, is_windows)).transpose();
    };
    check(settings.len() <= SETTINGS_BYTES_MAX, "container.settings", || {
        format!("{} bytes exceed the limit of {SETTINGS_BYTES_MAX}", settings.len())
    })?;
    let field = "container.tools_path";
    let unreadable =
        |error: io::Error| Refusal::Invalid { field, problem: format!("`{tools_path}`: {error}") };
    let tools = File::open(super::path(field, tools_path, views)?).map_err(unreadable)?;
    let (offset, extent) =
        guest_protocol::boot::settings_extent(tools.metadata().map_err(unreadable)?.len(), settings);
    Ok(Some(guest_io::Seed {
        disk: SeedState::new(offset + extent.len() as u64, offset, [(offset, extent)]),
        base: Some(Arc::new(tools)),
        uuid: seed::machine_uuid(&format!("{} {}", config.identity, config.vm_id)),
    }))
}

fn cloud_init(
    message: &v1::MachineSeed,
    nics: &[NetConfig],
    is_windows: bool,
) -> Result<guest_io::Seed, Refusal> {
    check(!message.instance_id.is_empty(), "seed.instance_id", || "is missing".to_owned())?;
    let resets = message.key_resets.iter().flat_map(|it| it.ssh_keys.iter().chain([&it.user]));
    let sizes = [
        ("seed.key_resets", resets.map(String::len).sum(), KEYS_BYTES_MAX),
        ("seed.instance_id", message.instance_id.len(), TEXT_BYTES_MAX),
        ("seed.host_name", message.host_name.len(), TEXT_BYTES_MAX),
        ("seed.user", message.user.len(), TEXT_BYTES_MAX),
        ("seed.password_hash", message.password_hash.len(), TEXT_BYTES_MAX),
        ("seed.ssh_keys", message.ssh_keys.iter().map(String::len).sum(), KEYS_BYTES_MAX),
        ("seed.user_data", message.user_data.len(), USER_DATA_BYTES_MAX),
        ("seed.network_config", message.network_config.len(), NETWORK_CONFIG_BYTES_MAX),
    ];
    for (field, bytes, max) in sizes {
        check(bytes <= max, field, || format!("{bytes} bytes exceed the limit of {max}"))?;
    }
    let given = |text: &String| (!text.is_empty()).then(|| text.clone());
    let reset = |it: &v1::MachineKeyReset| KeyReset {
        user: it.user.clone(),
        ssh_keys: it.ssh_keys.clone(),
        revision: it.revision,
    };
    let seed = Seed {
        instance_id: message.instance_id.clone(),
        // Sanitize the host name: the pool defaults it to the VM's name, which is not necessarily a valid host name.
        host_name: host_name_of(&message.host_name),
        user: given(&message.user),
        ssh_keys: message.ssh_keys.clone(),
        password_hash: given(&message.password_hash),
        user_data: message.user_data.clone(),
        network_config: given(&message.network_config),
        // List all NICs for configuration by DHCP, which is available on every network, including the pool's own.
        nics: nics.iter().map(|nic| nic.mac).collect(),
        network_changed: message.network_changed,
        keeps_passwords: message.keeps_passwords,
        key_resets: message.key_resets.iter().map(reset).collect(),
    };
    let image = if is_windows { seed.windows_image() } else { seed.image() };
    let extents = image.extents.into_iter().map(|extent| (extent.offset, extent.data));
    let disk = SeedState::new(image.bytes, image.settings_offset, extents);
    Ok(guest_io::Seed { disk, base: None, uuid: seed.machine_uuid() })
}

/// Appends the kernel argument for a changed cloud-init network configuration, if one is needed and fits in
/// `bytes_max`.
pub fn cmdline(mut line: String, message: Option<&v1::MachineSeed>, bytes_max: usize) -> String {
    let fits = line.len() + 1 + REWRITE_NETWORK_ARGUMENT.len() <= bytes_max;
    if message.is_some_and(|seed| seed.network_changed) && fits {
        line.push(' ');
        line.push_str(REWRITE_NETWORK_ARGUMENT);
    }
    line
}
