//! Checks a request to restore a backup, so that it is refused before any data is read.

use super::lookup::Found;
use crate::views::found;
use backup_protocol::{BackupContent, DISK_PREFIX, Part};
use pool_state::{
    Command, PoolState,
    command::RestoredVm,
    features::Feature,
    scope::HIDDEN,
    state::{BackupSource, BackupTarget, NicSpec, ORIGINAL_POOL, RestoreOptions, RuleSet},
};
use poold_core::{clock::pool_ms, status::detailed};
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

/// A restore that the pool would accept.
pub(super) struct Plan {
    pub options: RestoreOptions,
    /// The commands that create the private networks that the pool lacks.
    pub networks: Vec<Command>,
    /// Sentences for the user.
    pub notes: Vec<String>,
}

pub(super) fn plan(
    state: &PoolState,
    backup: &Found,
    manifest: &Manifest,
    request: &RestoreBackupRequest,
) -> Result<Plan, Status> {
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
    let options = RestoreOptions {
        name: name.clone(),
        folder: disk.map(|disk| disk.folder.clone()),
        replace: vm.map(|it| it.id).filter(|id| gives_way(BackupSource::Vm(*id))),
        replace_volume: volume.map(|it| it.id).filter(|id| gives_way(BackupSource::Volume(*id))),
        networks: request.networks.clone().into_iter().collect(),
        replicas: (request.replicas > 0).then_some(request.replicas),
        is_original: is_original && !proto::Sabotage::IdentityLost.is_on(),
        discard_lost: request.replace_lost,
        skip_damaged: request.skip_damaged,
        is_foreign: state.other_pool_of(&backup.repository).is_some()
            && state.has_feature(Feature::FaithfulCopies),
    };
    if let Some(disk) = disk {
        if !request.networks.is_empty() {
            return Err(invalid(request, "--net applies only to a VM", "omit it"));
        }
        found(state.check_restore(content, &options, None, &[ByteCount(disk.size_bytes)]))?;
        let note = (options.replace_volume.is_some() && !state.replaces_lost(&options)).then(|| {
            format!("the present volume will be kept as {name}-old, with a number if that is taken")
        });
        return Ok(Plan { options, networks: Vec::new(), notes: Vec::from_iter(note) });
    }
    let mut plan = Plan { options, networks: Vec::new(), notes: Vec::new() };
    plan.follow_renamed_networks(state, backup, manifest);
    let state = &plan.add_private_networks(state, manifest, request)?;
    plan.guard_addresses(state, backup, manifest, request);
    let Translated { vm, notes } = manifest.settings.translate(state, &plan.options)?;
    if vm.needs_level_8() {
        found(state.check_feature(Feature::FaithfulCopies))?;
    }
    plan.notes.extend(notes);
    plan.notes.extend(further_rule_sets(state, manifest, &vm));
    if plan.options.replace.is_some() && !state.replaces_lost(&plan.options) {
        plan.notes
            .push(format!("the present VM will be stopped, and kept as {}", state.free_vm_name(name, "old")));
    }
    let sizes: Vec<_> = manifest.disks().map(|disk| ByteCount(disk.size_bytes)).collect();
    found(state.check_restore(content, &plan.options, Some(&vm), &sizes))?;
    Ok(plan)
}

/// Returns a note for each rule set whose selector reaches the VM here, but did not reach its original.
fn further_rule_sets(state: &PoolState, manifest: &Manifest, vm: &RestoredVm) -> Vec<String> {
    let is_new =
        |set: &&RuleSet| vm.rule_sets.iter().all(|saved| saved.name != set.name || saved.rules != set.rules);
    let selecting = state
        .rule_sets
        .values()
        .filter(|set| vm.is_foreign && set.selects(&manifest.settings.metadata.labels));
    selecting
        .filter(is_new)
        .map(|set| format!("its labels also give it this pool's rule set {}", set.name))
        .collect()
}

impl Plan {
    /// Maps the networks that were renamed since this pool took the backup.
    fn follow_renamed_networks(&mut self, state: &PoolState, backup: &Found, manifest: &Manifest) {
        let own =
            manifest.settings.network_ids().filter(|_| state.other_pool_of(&backup.repository).is_none());
        for (id, name) in own {
            if let Some(renamed) = state.networks.get(id).filter(|it| it.name != *name && it.name != HIDDEN) {
                self.options.networks.entry(name.clone()).or_insert_with(|| renamed.name.clone());
            }
        }
    }

    /// Plans the private networks that the pool lacks, and returns the state with them.
    fn add_private_networks(
        &mut self,
        state: &PoolState,
        manifest: &Manifest,
        request: &RestoreBackupRequest,
    ) -> Result<PoolState, Status> {
        let mut state = state.clone();
        let saved = manifest.settings.surroundings.iter().flat_map(|it| &it.private_networks);
        for (name, saved) in saved.filter(|(name, _)| !self.options.networks.contains_key(*name)) {
            let refuse = |cause: &str| {
                invalid(request, cause, &format!("choose a network with `--net {name}=NETWORK`"))
            };
            match state.resolve_network(name) {
                Ok(present) if self.options.is_foreign && saved.is_more_closed_than(&state, present.id) => {
                    return Err(refuse(&format!(
                        "this pool's network {name} is more open than the VM's private one was"
                    )));
                }
                Ok(_) => {}
                Err(_) => {
                    let (creation, note) = saved.creation(&state, name);
                    let created = state.rehearse(Command::Network(creation.clone()), pool_ms());
                    (state, _) = created
                        .map_err(|cause| refuse(&format!("its network {name} can't be created: {cause}")))?;
                    self.networks.push(Command::Network(creation));
                    self.notes.push(note);
                }
            }
        }
        Ok(state)
    }

    /// Keeps a rehearsal off the networks of the pool that owns the target, and warns of the original's addresses.
    fn guard_addresses(
        &mut self,
        state: &PoolState,
        backup: &Found,
        manifest: &Manifest,
        request: &RestoreBackupRequest,
    ) {
        let Ok(BackupTarget { name: target, foreign_owner: Some(owner), .. }) =
            state.backup_target(backup.repository.key.target)
        else {
            return;
        };
        for (id, name) in manifest.settings.network_ids() {
            // A network that has only got a new name is still that of the original. A missing one counts as a LAN.
            let network = state.resolve_network(self.options.networks.get(name).unwrap_or(name)).ok();
            if request.networks.contains_key(name) || network.is_some_and(|it| !it.link.is_lan()) {
                continue;
            }
            let nics =
                manifest.settings.spec.iter().flat_map(|spec| &spec.nics).filter(|nic| nic.network == *id);
            let keeps_ip = nics
                .filter_map(|nic| nic.ip)
                .all(|ip| network.is_some_and(|it| state.is_address_free(&NicSpec::on(it.id), ip)));
            self.notes.push(if owner == ORIGINAL_POOL {
                self.options.networks.insert(name.clone(), String::new());
                format!(
                    "this counts as a rehearsal until target {target} is taken over, so the VM gets no NIC on {name}; \
                     `--net {name}=NETWORK` gives it one"
                )
            } else {
                let addresses = if keeps_ip { "the MAC and IP addresses" } else { "another IP address, but the MAC address" };
                format!(
                    "the VM has {addresses} of its original in pool {owner}; if that still runs, use `--net {name}=` or another network"
                )
            });
        }
    }
}
