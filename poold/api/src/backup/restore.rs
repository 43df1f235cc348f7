//! Checks a request to restore a backup, so that it is refused before any data is read.

use super::lookup::Found;
use crate::views::found;
use backup_protocol::{BackupContent, DISK_PREFIX, Part};
use pool_state::{
    PoolState,
    state::{BackupSource, BackupTarget, ORIGINAL_POOL, RestoreOptions},
};
use poold_core::status::detailed;
use poold_host::backup::settings::{Manifest, Translated};
use proto::{ByteCount, v1::RestoreBackupRequest};
use tonic::{Code, Status};

fn invalid(request: &RestoreBackupRequest, cause: &str, remedy: &str) -> Status {
    detailed(Code::InvalidArgument, "BAD_RESTORE", &format!("backup {}", request.backup), remedy, cause)
}

/// Returns the disk to restore as a volume, or `None` for the whole VM.
fn single_disk<'m>(
    manifest: &'m Manifest,
    request: &RestoreBackupRequest,
) -> Result<Option<&'m Part>, Status> {
    let is_named = |disk: &&Part| {
        [disk.folder.trim_start_matches(DISK_PREFIX), &disk.folder, &disk.name, ""]
            .contains(&request.disk.as_str())
    };
    match manifest.description.content {
        BackupContent::Pool => {
            let remedy =
                "restore it with restic and `poold recover --from`, as the manual's page on backups shows";
            Err(invalid(request, "a running pool can't load a pool state", remedy))
        }
        BackupContent::Vm | BackupContent::Template if request.disk.is_empty() => Ok(None),
        BackupContent::Vm | BackupContent::Volume | BackupContent::Template => {
            manifest.disks().find(is_named).map(Some).ok_or_else(|| {
                invalid(
                    request,
                    &format!("it has no disk `{}`", request.disk),
                    "`poolctl backup show` lists its disks",
                )
            })
        }
    }
}

/// Returns the name for a request that has none. A renamed VM goes by its present name, so that `replace` does not hit
/// another VM that has taken the old one.
pub(super) fn default_name(
    state: &PoolState,
    found: &Found,
    manifest: &Manifest,
    request: &RestoreBackupRequest,
) -> Result<String, Status> {
    let Some(disk) = single_disk(manifest, request)? else { return Ok(found.repository.name.clone()) };
    let present = state
        .source_at(&manifest.identity(disk, &found.repository.key.path).path)
        .filter(|_| request.replace);
    Ok(present.and_then(|it| state.source_name(it).ok()).unwrap_or(&disk.name).to_owned())
}

/// Returns the options of the restore, and notes for the user.
pub(super) fn plan(
    state: &PoolState,
    backup: &Found,
    manifest: &Manifest,
    request: &RestoreBackupRequest,
) -> Result<(RestoreOptions, Vec<String>), Status> {
    let (disk, name) = (single_disk(manifest, request)?, &request.name);
    let content = manifest.description.content;
    let gives_way = |source| request.replace || (request.replace_lost && state.has_no_data(source));
    let vm = state
        .resolve_vm(name)
        .ok()
        .filter(|it| it.name == *name && disk.is_none() && content == BackupContent::Vm);
    let volume = state.resolve_volume(name).ok().filter(|it| it.name == *name && disk.is_some());
    let is_original = match disk {
        Some(disk) => {
            disk.name == *name
                && state.source_at(&manifest.identity(disk, &backup.repository.key.path).path).is_none()
        }
        None => [&backup.repository.name, &manifest.description.name].contains(&name),
    };
    let mut options = RestoreOptions {
        name: name.clone(),
        folder: disk.map(|disk| disk.folder.clone()),
        replace: vm.map(|it| it.id).filter(|id| gives_way(BackupSource::Vm(*id))),
        replace_volume: volume.map(|it| it.id).filter(|id| gives_way(BackupSource::Volume(*id))),
        networks: request.networks.clone().into_iter().collect(),
        replicas: (request.replicas > 0).then_some(request.replicas),
        is_original: is_original && !proto::Sabotage::IdentityLost.is_on(),
        discard_lost: request.replace_lost,
        skip_damaged: request.skip_damaged,
    };
    if let Some(disk) = disk {
        if !request.networks.is_empty() {
            return Err(invalid(request, "--net applies only to a VM", "omit it"));
        }
        found(state.check_restore(content, &options, None, &[ByteCount(disk.size_bytes)]))?;
        let note = (options.replace_volume.is_some() && !state.replaces_lost(&options)).then(|| {
            format!("the present volume will be kept as {name}-old, with a number if that is taken")
        });
        return Ok((options, Vec::from_iter(note)));
    }
    let warnings = guard_addresses(state, backup, manifest, &mut options);
    let Translated { vm, mut notes } = manifest.settings.translate(state, &options)?;
    notes.extend(warnings);
    if options.replace.is_some() && !state.replaces_lost(&options) {
        notes.push(format!(
            "the present VM will be stopped, and kept as {name}-old, with a number if that is taken"
        ));
    }
    let sizes: Vec<_> = manifest.disks().map(|disk| ByteCount(disk.size_bytes)).collect();
    found(state.check_restore(content, &options, Some(&vm), &sizes))?;
    Ok((options, notes))
}

/// Keeps a rehearsal off the networks of the pool that owns the target, and returns a note for each of them.
fn guard_addresses(
    state: &PoolState,
    backup: &Found,
    manifest: &Manifest,
    options: &mut RestoreOptions,
) -> Vec<String> {
    let Ok(BackupTarget { name: target, foreign_owner: Some(owner), .. }) =
        state.backup_target(backup.repository.key.target)
    else {
        return Vec::new();
    };
    let mut notes = Vec::new();
    for name in manifest.settings.networks() {
        if options.networks.contains_key(name)
            || state.resolve_network(name).is_ok_and(|it| !it.link.is_lan())
        {
            continue;
        }
        notes.push(if owner == ORIGINAL_POOL {
options.networks.insert(name.clone(), String::new());
format!("this counts as a rehearsal until target {target} is taken over, so the VM gets no NIC on {name}; `--net {name}=NETWORK` gives it one")
} else {
format!("the VM has the MAC and IP addresses of its original in pool {owner}; if that still runs, use `--net {name}=` or another network")
});
    }
    notes
}
