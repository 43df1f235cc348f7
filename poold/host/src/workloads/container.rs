//! Builds the settings of a container's agent from the pool state.

use super::files::ImageFiles;
use guest_io::serials::serials;
use guest_protocol::{Content, File, KeyReset, Login, Mount, Settings, boot::CMDLINE};
use pool_state::{
    PoolState,
    spec::{self, ContainerSpec, GuestSeed, SeedText},
    state::Vm,
};
use proto::v1::{MachineConfig, MachineContainer};

/// The part of a shutdown timeout that the agent keeps for unmounting the volumes after it has killed the process.
const UNMOUNT_MS: u64 = 3_000;

/// Makes the configuration of a VM boot its container, if it has one.
pub(super) fn complete(state: &PoolState, vm: &Vm, files: &ImageFiles, config: &mut MachineConfig) {
    let spec = vm.running_spec();
    let Some((container, guest)) = spec.container.as_deref().zip(spec.guest()) else { return };
    let names: Vec<&str> = config.volumes.iter().map(|volume| volume.name.as_str()).collect();
    let serials = serials(&names);
    let mount = |mount: &spec::Mount| {
        let position = config.volumes.iter().position(|volume| volume.volume_id == mount.volume.0)?;
        Some(Mount {
            serial: serials[position].clone(),
            path: mount.path.clone(),
            read_only: mount.read_only,
            is_new: state.is_empty_volume(mount.volume),
            folder_digest: mount.folder_digest.clone(),
        })
    };
    let mut mounts: Vec<Mount> = container.mounts.iter().filter_map(mount).collect();
    // A folder is mounted before those inside it.
    mounts.sort_by(|one, other| one.path.cmp(&other.path));
    let root_serial = serials.first().cloned().unwrap_or_default();
    let settings = Settings { root_serial, mounts, ..without_disks(state, vm, container) }.to_json();
    config.container = Some(MachineContainer { tools_path: files.path(Some(guest.tools)), settings });
    config.kernel_path = files.path(Some(guest.kernel));
    config.initrd_path = files.path(Some(guest.initrd));
    config.cmdline = format!("{CMDLINE} {}", spec.cmdline).trim_end().to_owned();
    config.seed = None;
}

fn without_disks(state: &PoolState, vm: &Vm, container: &ContainerSpec) -> Settings {
    let spec = vm.running_spec();
    let content = |text: &SeedText| Content(text.bytes().to_vec());
    let secret = |name: &String| {
        Some((container.secret_file(name).clone(), content(&state.secrets.get(name)?.content)))
    };
    let file = |file: &spec::ContainerFile| File {
        path: file.path.clone(),
        content: file.content.and_then(|hash| state.seed_texts.get(&hash)).map(content).unwrap_or_default(),
        mode: file.mode,
    };
    let timeout_ms = spec.stop_timeout_s.map(|seconds| u64::from(seconds) * 1000);
    Settings {
        kind: container.image.kind,
        process: container.effective_process(),
        restart: container.restart,
        host_name: spec.hostname.as_ref().unwrap_or(&vm.name).clone(),
        instance_id: spec
            .seed
            .as_ref()
            .map_or_else(|| state.identity_of(vm.id), |seed| seed.instance_id.clone()),
        secrets: container.secrets.iter().filter_map(secret).collect(),
        files: container.files.iter().map(file).collect(),
        nics: spec.plugged_nics().filter_map(|(_, nic)| nic.mac).collect(),
        manual_nics: spec.nics.iter().filter(|nic| nic.options.manual_ip).filter_map(|nic| nic.mac).collect(),
        hosts: state.container_hosts(vm),
        stop_timeout_ms: timeout_ms.map(|ms| ms - UNMOUNT_MS.min(ms / 2)),
        login: spec.seed.as_deref().cloned().map(login).unwrap_or_default(),
        ..Settings::default()
    }
}

fn login(seed: GuestSeed) -> Login {
    let resets = seed.replaced_keys.into_iter().filter(|it| it.reset > 0);
    Login {
        user: Some(seed.user).filter(|user| !user.is_empty()),
        ssh_keys: seed.ssh_keys,
        password_hash: seed.password_hash.map(|hash| hash.0),
        key_resets: resets
            .map(|it| KeyReset { user: it.user, ssh_keys: it.keys, revision: it.reset })
            .collect(),
    }
}
