//! Invariants of every pool state and (in `step`) of every state transition. Tests, simulations and fault injection
//! campaigns check them after each entry; production code does not.

use crate::{
    limits::{
        AUDIT_MAX, EPOCH_HISTORY_MAX, EVENTS_MAX, REFUSALS_MAX, REQUESTS_MAX, TEMPLATE_VERSIONS_MAX,
        VOLUME_DEPTH_MAX,
    },
    rejection::ObjectKind,
    state::{
        DiskMaintenance, Group, GroupRule, Holder, HostMaintenance, MigrationPhase, Network, PoolState,
        SnapshotState, TaskKind, TemplateVersion, Vm, Volume,
    },
};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use types::{
    ByteCount, Epoch, GroupId, HostId, MigrationId, NetworkId, SnapshotId, StoreId, TaskId, TemplateId, VmId,
    VolumeId,
};

mod backups;
mod private_networks;
mod step;

pub use step::check_step;

/// A violated invariant of the pool state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// A placed VM must own its volumes, and an unplaced one must not.
    #[error("{volume} of {vm} is not owned as the placement of the VM says")]
    OwnerDiffersFromPlacement { vm: VmId, volume: VolumeId },
    /// A VM may record the settings that it booted with only while it is placed or suspended, and only if they differ
    /// from its configured settings.
    #[error("{vm} keeps settings of a machine that has none, or the same")]
    SettingsOfNoMachine { vm: VmId },
    /// A q35 VM has a UUID, its images and, with UEFI or a TPM, its own firmware volume, which is not a disk.
    #[error("{vm} has incomplete q35 hardware")]
    IncompletePc { vm: VmId },
    /// A container has its root disk, the disks of its mounts, its secrets and the pool's guest files.
    #[error("{vm} is an incomplete container")]
    IncompleteContainer { vm: VmId },
    /// A volume and the VM that it is attached to must refer to each other.
    #[error("{volume} and {vm} do not name each other")]
    AttachmentDiffers { vm: VmId, volume: VolumeId },
    /// A volume must have an attachment secret if and only if it has an owner.
    #[error("{volume} has a secret without an owner, or the other way round")]
    SecretWithoutOwner { volume: VolumeId },
    /// A volume must be owned by its VM, or by its own process on a member host.
    #[error("{volume} is owned by neither its VM nor its own process")]
    WrongOwner { volume: VolumeId },
    /// A VM must be placed only on a member of the pool.
    #[error("{vm} is placed at {host}, which is no member")]
    PlacedAtNoMember { vm: VmId, host: HostId },
    /// The memory reserved on a host must not exceed its capacity.
    #[error("{host} has {memory} of memory and {reserved} are reserved")]
    OverCapacity {
        host: HostId,
        /// The amount of memory that the host provides for VMs.
        memory: ByteCount,
        /// The total memory that VMs have reserved on the host.
        reserved: ByteCount,
    },
    /// The incrementally updated index must equal an index rebuilt from the state.
    #[error("the index is not the one that follows from the state")]
    IndexDiffers,
    /// The in-sync set is a non-empty subset of distinct replicas.
    #[error("{volume} has an in-sync set that is empty, repeated, or not among its replicas")]
    BadIsr { volume: VolumeId },
    /// A volume's epoch history must ascend and end with the current epoch.
    #[error("{volume} has a history of epochs that does not ascend to its epoch")]
    BadHistory { volume: VolumeId },
    /// A VM's `intent` field must name a running migration of that VM, and every running migration must be named by its
    /// VM's `intent`.
    #[error("{migration} and its VM disagree about whether it runs")]
    IntentDiffers { migration: MigrationId },
    /// The placement of a migrating VM must match the phase of its migration.
    #[error("{migration} is in a phase that does not fit the placement of its VM")]
    PhaseDiffersFromPlacement { migration: MigrationId },
    /// A task is marked as running, but the operation that it tracks has ended, so nothing will complete the task.
    #[error("{task} runs, but nothing will end it")]
    OrphanedTask { task: TaskId },
    /// A bounded collection exceeds its limit.
    #[error("{collection} holds {count}, more than its bound")]
    OverBound {
        /// Name of the pool state's collection that exceeds its limit.
        collection: &'static str,
        /// Number of items in the collection that exceeds its limit.
        count: usize,
    },
    /// The epoch of a VM or volume decreased.
    #[error("the epoch of {object} went from {before} to {after}")]
    EpochWentBack {
        /// Id of the VM or volume.
        object: String,
        /// The object's epoch before it decreased.
        before: Epoch,
        /// The object's epoch after it decreased.
        after: Epoch,
    },
    /// A VM changed its host without a new epoch.
    #[error("{vm} moved without a new epoch")]
    MovedWithoutEpoch { vm: VmId },
    /// A volume kept its epoch although its owner changed or its VM got a new epoch.
    #[error("{volume} changed owner without a new epoch")]
    OwnerChangedWithoutEpoch { volume: VolumeId },
    /// Two replicas of a volume, neither of them being removed, are on the same host.
    #[error("{volume} has two replicas on one host")]
    SharedHost { volume: VolumeId },
    /// A volume's in-sync set or replicas changed without a new in-sync set version.
    #[error("the replicas of {volume} changed without a new version")]
    IsrChangedWithoutVersion { volume: VolumeId },
    /// A migration that had committed is no longer committed, although the VM's epoch has not advanced.
    #[error("{migration} was committed and is not any more")]
    CommitTakenBack { migration: MigrationId },
    /// A volume must list exactly its own snapshots, oldest first.
    #[error("the snapshots of {volume} are not those that it lists, or too many")]
    BadSnapshots { volume: VolumeId },
    /// A NIC's network must exist, and its MAC and IP addresses must be unique.
    #[error("a NIC of {vm} is on no network, or shares an address")]
    BadNic { vm: VmId },
    /// A template must have one to three versions, in order, stored on its own volumes.
    #[error("the versions of {template} are not in order, or not its own")]
    BadTemplate { template: TemplateId },
    /// A VM refers to cloud-init data that is missing from the pool state.
    #[error("a text for cloud-init is gone that a VM has")]
    TextLost,
    /// Names must be unique among the objects of one kind.
    #[error("two objects of kind {kind} are called {name}")]
    SameName {
        kind: ObjectKind,
        /// The duplicated name.
        name: String,
    },
    /// Two networks use the same link, so their frames would mix.
    #[error("{network} is carried by the same as another network")]
    SameLink {
        /// One of the two networks that share the link.
        network: NetworkId,
    },
    /// A group's members must exist and be unique, and only host affinity rules may list hosts.
    #[error("{group} has members that don't exist, are repeated, or have no meaning")]
    BadGroup { group: GroupId },
    /// Adding a replica must not block the guest's writes by raising the number of in-sync replicas that a write
    /// requires.
    #[error("writes to {volume} wait since a replica was added")]
    AddedReplicaStalls { volume: VolumeId },
    /// A backup job, a repository or a held snapshot breaks a rule.
    #[error("{object} must {rule}")]
    BadBackup { object: String, rule: &'static str },
    /// A network's router, exit or forwards break a rule.
    #[error("{network} must {rule}")]
    BadRouting { network: NetworkId, rule: &'static str },
}

/// Checks the invariants of a single state.
///
/// # Errors
/// The first violation found.
pub fn check(state: &PoolState) -> Result<(), Violation> {
    state.vms.values().try_for_each(|vm| check_vm(state, vm))?;
    state.volumes.values().try_for_each(|volume| check_volume(state, volume))?;
    check_capacity(state)?;
    check_nics(state)?;
    check_names(state)?;
    check_networks(state)?;
    state.groups.values().try_for_each(|group| check_group(state, group))?;
    check_migrations(state)?;
    check_tasks(state)?;
    check_listed(state)?;
    check_templates(state)?;
    check_bounds(state)?;
    backups::check(state)?;
    private_networks::check(state)?;
    // Bring the index up to date, in a copy of the state, before comparing it with a rebuilt one: a freshly decoded
    // state has no index yet.
    let caught_up = {
        let mut state = state.clone();
        state.update_index();
        state.index
    };
    if caught_up.agrees_with(&state.rebuilt_index()) { Ok(()) } else { Err(Violation::IndexDiffers) }
}

fn check_vm(state: &PoolState, vm: &Vm) -> Result<(), Violation> {
    if let Some(host) = vm.placement
        && !state.hosts.get(&host).is_some_and(crate::state::Host::is_member)
    {
        return Err(Violation::PlacedAtNoMember { vm: vm.id, host });
    }
    let has_machine = vm.placement.is_some() || vm.is_suspended();
    if vm.booted.is_some() && (!has_machine || vm.booted.as_deref() == Some(&vm.spec)) {
        return Err(Violation::SettingsOfNoMachine { vm: vm.id });
    }
    check_pc(state, vm)?;
    check_container(state, vm)?;
    for disk in vm.attached() {
        let volume = state.volumes.get(&disk);
        let volume = volume.filter(|volume| volume.attached_to == Some(vm.id));
        let volume = volume.ok_or(Violation::AttachmentDiffers { vm: vm.id, volume: disk })?;
        let owner = volume.owner.and_then(|owner| Some((owner.vm()?, owner.host)));
        // Only open disks must be owned by the VM; a disk added to a running VM might not be opened until the next
        // boot.
        let is_open = vm.open_volumes().any(|open| open == disk);
        if owner != vm.placement.filter(|_| is_open).map(|host| (vm.id, host)) {
            return Err(Violation::OwnerDiffersFromPlacement { vm: vm.id, volume: disk });
        }
    }
    if let Some(intent) = vm.intent {
        let migration = state.migrations.get(&intent.migration);
        if !migration.is_some_and(|migration| migration.is_running() && migration.vm == vm.id) {
            return Err(Violation::IntentDiffers { migration: intent.migration });
        }
    }
    Ok(())
}

fn check_pc(state: &PoolState, vm: &Vm) -> Result<(), Violation> {
    for spec in [&vm.spec, vm.running_spec()] {
        let Some(pc) = &spec.pc else { continue };
        let has_images =
            pc.firmware_image.is_some() && spec.images().all(|image| state.images.contains(&image));
        let has_volume = match pc.firmware_volume {
            Some(volume) => vm.firmware_volume == Some(volume) && !spec.disks.contains(&volume.into()),
            None => !pc.needs_firmware_volume(),
        };
        if !(has_images && has_volume && pc.uuid.is_some() && spec.pci.is_some()) {
            return Err(Violation::IncompletePc { vm: vm.id });
        }
    }
    Ok(())
}

fn check_container(state: &PoolState, vm: &Vm) -> Result<(), Violation> {
    let Some(container) = &vm.spec.container else { return Ok(()) };
    let has_parts = [&vm.spec, vm.running_spec()].into_iter().all(|spec| {
        spec.check_container().is_ok()
            && spec.root().is_some_and(|root| spec.mounts().all(|mount| mount.volume != root))
            && spec.images().all(|image| state.images.contains(&image))
    });
    let is_complete = has_parts
        && container.secrets.iter().all(|name| state.secrets.contains(name))
        && state.guest.is_some_and(|package| container.guest == Some(package.images))
        && vm.spec.root().is_some_and(|root| !vm.container.old_roots.contains_key(&root));
    if is_complete { Ok(()) } else { Err(Violation::IncompleteContainer { vm: vm.id }) }
}

fn check_nics(state: &PoolState) -> Result<(), Violation> {
    let (mut macs, mut addresses) = (BTreeMap::new(), BTreeMap::new());
    for vm in state.vms.values() {
        // No two VMs may share a MAC or IP address. A VM's desired and running NICs may share one while a NIC is being
        // changed.
        let (wanted, machine) = (&vm.spec.nics, &vm.running_spec().nics);
        let pairs = |at| (0..at).map(move |before| (before, at));
        let collide = (0..wanted.len()).flat_map(pairs).any(|(a, b)| wanted[a].collides_with(&wanted[b]));
        if collide || machine.iter().map(|nic| nic.mac).collect::<BTreeSet<_>>().len() < machine.len() {
            return Err(Violation::BadNic { vm: vm.id });
        }
        for nic in wanted.iter().chain(machine) {
            let fits = match (state.networks.get(&nic.network), nic.ip) {
                (None, _) => false,
                (Some(network), ip) => {
                    let subnet = network.addressing.as_ref().map(|addressing| addressing.subnet);
                    subnet.is_some() == ip.is_some()
                        && ip.is_none_or(|ip| subnet.is_some_and(|subnet| subnet.contains_host(ip)))
                        && ip.is_none_or(|ip| *addresses.entry((nic.network, ip)).or_insert(vm.id) == vm.id)
                        && (ip.is_none() || ip != network.addressing.as_ref().and_then(|it| it.gateway))
                }
            };
            if !fits || nic.mac.is_none_or(|mac| *macs.entry(mac).or_insert(vm.id) != vm.id) {
                return Err(Violation::BadNic { vm: vm.id });
            }
        }
    }
    Ok(())
}

fn check_names(state: &PoolState) -> Result<(), Violation> {
    let vms = state.vms.values().map(|vm| (ObjectKind::Vm, &vm.name));
    let volumes = state.volumes.values().map(|volume| (ObjectKind::Volume, &volume.name));
    let networks = state.networks.values().map(|network| (ObjectKind::Network, &network.name));
    let groups = state.groups.values().map(|group| (ObjectKind::Group, &group.name));
    let templates = state.templates.values().map(|template| (ObjectKind::Template, &template.name));
    let mut seen = HashSet::new();
    match vms
        .chain(volumes)
        .chain(networks)
        .chain(groups)
        .chain(templates)
        .find(|object| !seen.insert(*object))
    {
        Some((kind, name)) => Err(Violation::SameName { kind, name: name.clone() }),
        None => Ok(()),
    }
}

fn check_networks(state: &PoolState) -> Result<(), Violation> {
    let links: Vec<_> = state.networks.values().filter(|network| network.link.is_lan()).collect();
    let is_second =
        |(at, network): &(usize, &&Network)| links[..*at].iter().any(|other| other.link == network.link);
    match links.iter().enumerate().find(is_second) {
        Some((_, network)) => Err(Violation::SameLink { network: network.id }),
        None => Ok(()),
    }
}

fn check_group(state: &PoolState, group: &Group) -> Result<(), Violation> {
    let is_about_hosts = matches!(group.rule, GroupRule::OnHosts | GroupRule::NotOnHosts);
    let is_tidy = group.is_in_order() || group.vms.is_sorted_by(|a, b| a < b);
    let vms = is_tidy && group.vms.iter().all(|vm| state.vms.contains(vm));
    let is_member = |host: &HostId| state.hosts.get(host).is_some_and(crate::state::Host::is_member);
    let hosts = group.hosts.is_sorted_by(|a, b| a < b) && group.hosts.iter().all(is_member);
    let fits = vms && hosts && (is_about_hosts || group.hosts.is_empty());
    if fits { Ok(()) } else { Err(Violation::BadGroup { group: group.id }) }
}

fn check_volume(state: &PoolState, volume: &Volume) -> Result<(), Violation> {
    let id = volume.id;
    if let Some(vm) = volume.attached_to
        && !state.vms.get(&vm).is_some_and(|vm| vm.attached().contains(&id))
    {
        return Err(Violation::AttachmentDiffers { vm, volume: id });
    }
    if volume.owner.is_some() != volume.secret.is_some() {
        return Err(Violation::SecretWithoutOwner { volume: id });
    }
    check_owner(state, volume)?;
    check_snapshots(state, volume)?;
    let members: BTreeSet<StoreId> = volume.isr.iter().map(|member| member.store).collect();
    let replicas: BTreeSet<StoreId> = volume.replicas.iter().copied().collect();
    let distinct = members.len() == volume.isr.len() && replicas.len() == volume.replicas.len();
    let known = replicas.iter().all(|id| state.store(*id).is_some_and(|store| store.host.is_member()));
    let is_orphan = volume.moving.is_some_and(|it| {
        !replicas.is_superset(&[it.from, it.to].into())
            || !state.tasks.get(&it.task).is_some_and(|task| task.is_running())
    });
    if is_orphan || !distinct || !known || members.is_empty() || !members.is_subset(&replicas) {
        return Err(Violation::BadIsr { volume: id });
    }
    // Replicas that are not being removed must be on distinct hosts, so that one host failure costs at most one
    // replica.
    let stay = state.staying_replicas(volume);
    if state.hosts_of(&stay).len() != stay.len() {
        return Err(Violation::SharedHost { volume: id });
    }
    // Each store in `left_out` must be one of the volume's replicas but not in its in-sync set. No store that holds
    // lost-found data of the volume may be one of its replicas.
    let is_out = |store: &StoreId| replicas.contains(store) && !members.contains(store);
    if !volume.left_out.iter().all(|member| is_out(&member.store))
        || volume.unclaimed_at.iter().any(|store| replicas.contains(store))
    {
        return Err(Violation::BadIsr { volume: id });
    }
    let history = &volume.epoch_history;
    let ascends = history.windows(2).all(|pair| pair[0].epoch < pair[1].epoch && pair[0].start_seq.is_some());
    let ends = history.last().map_or(Epoch(0), |last| last.epoch) == volume.epoch;
    if ascends && ends { Ok(()) } else { Err(Violation::BadHistory { volume: id }) }
}

fn check_snapshots(state: &PoolState, volume: &Volume) -> Result<(), Violation> {
    let listed = |id| state.snapshots.get(id).is_some_and(|snapshot| snapshot.volume == volume.id);
    let fits = volume.snapshots.iter().all(listed) && volume.snapshots.is_sorted_by(|a, b| a < b);
    let bounded = volume.snapshots.len() <= VOLUME_DEPTH_MAX;
    if fits && bounded { Ok(()) } else { Err(Violation::BadSnapshots { volume: volume.id }) }
}

/// Checks that a volume is owned by its VM or by its own process, never by both.
fn check_owner(state: &PoolState, volume: &Volume) -> Result<(), Violation> {
    let service = volume.service.as_ref().map(|service| service.host);
    let fits = match volume.owner.map(|owner| (owner.holder, owner.host)) {
        None => service.is_none(),
        Some((Holder::Service, host)) => service == Some(host),
        Some((Holder::Vm(vm), _)) => service.is_none() && volume.attached_to == Some(vm),
    };
    let member = |host: HostId| state.hosts.get(&host).is_some_and(crate::state::Host::is_member);
    if fits && service.is_none_or(member) { Ok(()) } else { Err(Violation::WrongOwner { volume: volume.id }) }
}

/// Checks that every snapshot is listed by its volume.
fn check_listed(state: &PoolState) -> Result<(), Violation> {
    let listed: usize = state.volumes.values().map(|volume| volume.snapshots.len()).sum();
    let lost = || state.snapshots.values().find(|it| !state.volumes.contains(&it.volume));
    match lost().or_else(|| state.snapshots.values().next()) {
        Some(example) if listed != state.snapshots.len() => {
            Err(Violation::BadSnapshots { volume: example.volume })
        }
        _ => Ok(()),
    }
}

/// Checks that templates have ordered versions on their own unattached volumes, and that all referenced cloud-init
/// texts exist.
fn check_templates(state: &PoolState) -> Result<(), Violation> {
    for template in state.templates.values() {
        let numbers = template.versions.iter().map(|version| version.number);
        let is_own = |id: &SnapshotId| {
            // A template's disk snapshot may be missing without violating the invariant: it can be lost together with
            // all replicas of its volume.
            state.snapshots.get(id).is_none_or(|snapshot| state.template_disks.contains(&snapshot.volume))
        };
        let owns = template.versions.iter().flat_map(TemplateVersion::sets).flatten().all(is_own);
        let fits = (1..=TEMPLATE_VERSIONS_MAX).contains(&template.versions.len());
        if !fits || !owns || !numbers.is_sorted_by(|a, b| a < b) {
            return Err(Violation::BadTemplate { template: template.id });
        }
    }
    let attached = |id: &VolumeId| state.volumes.get(id).and_then(|volume| volume.attached_to);
    if !state.needed_texts().iter().all(|text| state.seed_texts.contains(text)) {
        return Err(Violation::TextLost);
    }
    match state.template_disks.keys().find_map(|id| Some((attached(id)?, *id))) {
        Some((vm, volume)) => Err(Violation::AttachmentDiffers { vm, volume }),
        None => Ok(()),
    }
}

fn check_capacity(state: &PoolState) -> Result<(), Violation> {
    for (id, reserved) in state.reserved_memory() {
        let memory = state.hosts.get(&id).map(|host| host.vm_memory).unwrap_or_default();
        if reserved > memory {
            return Err(Violation::OverCapacity { host: id, memory, reserved });
        }
    }
    Ok(())
}

fn check_migrations(state: &PoolState) -> Result<(), Violation> {
    for migration in state.migrations.values() {
        let id = migration.id;
        let vm = state.vms.get(&migration.vm);
        let locked = vm.is_some_and(|vm| vm.intent.is_some_and(|intent| intent.migration == id));
        if locked != migration.is_running() {
            return Err(Violation::IntentDiffers { migration: id });
        }
        let Some(vm) = vm.filter(|_| locked) else { continue };
        let expected = match migration.phase {
            MigrationPhase::Committed => (Some(migration.target), migration.to_epoch()),
            MigrationPhase::Done | MigrationPhase::Aborted | MigrationPhase::Reclaimed => {
                return Err(Violation::IntentDiffers { migration: id });
            }
            _ => (Some(migration.source), migration.from_epoch),
        };
        if (vm.placement, vm.epoch) != expected {
            return Err(Violation::PhaseDiffersFromPlacement { migration: id });
        }
    }
    Ok(())
}

fn check_tasks(state: &PoolState) -> Result<(), Violation> {
    for task in state.tasks.values().filter(|task| task.is_running()) {
        let goes_on = match task.kind {
            TaskKind::VmMigrate { migration } => state
                .migrations
                .get(&migration)
                .is_some_and(|migration| migration.is_running() && migration.task == task.id),
            TaskKind::VmStart | TaskKind::VmStop | TaskKind::VmReboot | TaskKind::VmSuspend => {
                let vm = task.vm.and_then(|vm| state.vms.get(&vm));
                vm.is_some_and(|vm| vm.task == Some(task.id) && vm.placement.is_some())
            }
            TaskKind::DiskRemove { disk, .. } => state
                .store(disk)
                .is_some_and(|store| store.duty() == DiskMaintenance::Leaving { task: task.id }),
            TaskKind::HostDrain { host } | TaskKind::HostRemove { host, .. } => {
                state.hosts.get(&host).is_some_and(|host| {
                    host.is_member() && host.duty == HostMaintenance::Draining { task: task.id }
                })
            }
            TaskKind::HostRestore { host } => {
                state.hosts.get(&host).is_some_and(crate::state::Host::is_member)
            }
            TaskKind::PoolBalance => true,
            TaskKind::Backup { .. } => state.backup_jobs.contains(&task.id),
            TaskKind::VolumeServe { volume } | TaskKind::VolumeClose { volume } => {
                let service = state.volumes.get(&volume).and_then(|volume| volume.service.as_ref());
                service.is_some_and(|service| service.task == Some(task.id))
            }
            TaskKind::SnapshotTake { snapshot } | TaskKind::SnapshotDelete { snapshot } => {
                let state = state.snapshots.get(&snapshot).map(|snapshot| snapshot.state);
                state == Some(SnapshotState::Taking { task: task.id })
                    || state == Some(SnapshotState::Deleting { task: Some(task.id) })
            }
            TaskKind::VolumeRewrite { volume, .. } => {
                let rewriting = state.volumes.get(&volume).and_then(|volume| volume.rewriting);
                rewriting.is_some_and(|rewriting| rewriting.task == task.id)
            }
            TaskKind::VolumeScrub { volume } => {
                let scrub = state.volumes.get(&volume).and_then(|volume| volume.scrub);
                scrub.is_some_and(|scrub| scrub.task == task.id)
            }
            // The planner ends a move whose replicas or volume are gone.
            TaskKind::VolumeMove { .. } => true,
            TaskKind::VmClone { .. } => state.clonings.contains(&task.id),
            TaskKind::VmSnapshot { snapshot } => {
                state.vm_snapshots.get(&snapshot).is_some_and(|snapshot| !snapshot.is_ready())
            }
            TaskKind::VmRevert { before } => {
                state.vm_snapshots.get(&before).is_some_and(|before| before.revert.is_some())
            }
            TaskKind::TemplateCreate | TaskKind::TemplateCopy => state.provisionings.contains(&task.id),
            TaskKind::VmCreate | TaskKind::ContainerUpdate => {
                let vm = task.vm.and_then(|vm| state.vms.get(&vm));
                let starts = vm.is_some_and(|vm| vm.task == Some(task.id) && vm.placement.is_some());
                starts != state.provisionings.contains(&task.id)
            }
            TaskKind::VolumeImport { volume }
            | TaskKind::VolumeExport { volume }
            | TaskKind::VolumeCopy { volume } => {
                let service = state.volumes.get(&volume).and_then(|volume| volume.service.as_ref());
                service
                    .and_then(|service| service.transfer_session)
                    .is_some_and(|transfer_session| transfer_session.task == task.id)
            }
        };
        if !goes_on || task.ended_ms.is_some() {
            return Err(Violation::OrphanedTask { task: task.id });
        }
    }
    let ended = |id: &TaskId| state.tasks.get(id).is_none_or(|task| !task.is_running());
    let services = state.volumes.values().filter_map(|volume| volume.service.as_ref()?.task);
    let clonings = state.clonings.values().map(|cloning| cloning.task);
    let clonings = clonings.chain(state.provisionings.values().map(|provisioning| provisioning.task));
    let scrubs = state.volumes.values().filter_map(|volume| Some(volume.scrub?.task));
    let waited = state.vms.values().filter_map(|vm| vm.task).chain(services).chain(clonings).chain(scrubs);
    match waited.into_iter().find(ended) {
        Some(task) => Err(Violation::OrphanedTask { task }),
        None => Ok(()),
    }
}

fn check_bounds(state: &PoolState) -> Result<(), Violation> {
    let longest = state.volumes.values().map(|volume| volume.epoch_history.len()).max().unwrap_or_default();
    let bounds = [
        ("events", state.events.iter().count(), EVENTS_MAX),
        ("requests", state.requests.len(), REQUESTS_MAX),
        ("refused requests", state.requests.refused_len(), REFUSALS_MAX),
        ("audit", state.audit.len(), AUDIT_MAX),
        ("epoch history", longest, EPOCH_HISTORY_MAX),
    ];
    match bounds.into_iter().find(|(_, count, max)| count > max) {
        Some((collection, count, _)) => Err(Violation::OverBound { collection, count }),
        None => Ok(()),
    }
}
