//! Checks a request to restore a backup, so that it is refused before any data is read.

use super::lookup::Found;
use crate::views::found;
use backup_protocol::{BackupContent, DISK_PREFIX, Part};
use pool_state::{PoolState, state::RestoreOptions};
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
        BackupContent::Vm if request.disk.is_empty() => Ok(None),
        BackupContent::Vm | BackupContent::Volume => {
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
    found: &Found,
    manifest: &Manifest,
    request: &RestoreBackupRequest,
) -> Result<String, Status> {
    Ok(single_disk(manifest, request)?.map_or(&found.repository.name, |disk| &disk.name).clone())
}

/// Returns the options of the restore, and notes for the user.
pub(super) fn plan(
    state: &PoolState,
    manifest: &Manifest,
    request: &RestoreBackupRequest,
) -> Result<(RestoreOptions, Vec<String>), Status> {
    let (disk, name) = (single_disk(manifest, request)?, &request.name);
    let options = RestoreOptions {
        name: name.clone(),
        folder: disk.map(|disk| disk.folder.clone()),
        replace: state
            .vms
            .values()
            .find(|vm| request.replace && vm.name == *name && name != pool_state::scope::HIDDEN)
            .map(|vm| vm.id),
        networks: request.networks.clone().into_iter().collect(),
        replicas: (request.replicas > 0).then_some(request.replicas),
    };
    if let Some(disk) = disk {
        if request.replace || !request.networks.is_empty() {
            return Err(invalid(
                request,
                "--replace and --net apply only to a VM",
                "give the new volume a free name with --name",
            ));
        }
        found(state.check_restore(&options, None, &[ByteCount(disk.size_bytes)]))?;
        return Ok((options, Vec::new()));
    }
    let Translated { vm, mut notes } = manifest.settings.translate(state, &options)?;
    if options.replace.is_some() {
        notes.push(format!(
            "the present VM will be stopped, and kept as {name}-old, with a number if that is taken"
        ));
    }
    let sizes: Vec<_> = manifest.disks().map(|disk| ByteCount(disk.size_bytes)).collect();
    found(state.check_restore(&options, Some(&vm), &sizes))?;
    Ok((options, notes))
}
