//! Converts objects in the pool state to messages of the public API.
//!
//! IDs are resolved to names here. A message carries the ID of a host or VM only if that object no longer exists.

mod backup;
pub mod host;
mod migration;
mod pc_notes;
pub(crate) mod progress;

use pool_state::explain::replica_gone_since;
use pool_state::{
    Outcome, PoolState,
    state::{self, Group, GroupRule, HostState, Image, Task, TaskKind, TaskState, Vm, Volume},
};
use poold_core::clock::unix_ms;
use poold_core::convert::{container_status, spec};
use poold_core::status;
use poold_core::status::Refusal;
use proto::{
    HostId, StoreId, VmId,
    v1::{self, RequestMeta},
};
use tonic::Status;

pub use migration::migration;
pub use poold_core::convert::spec::cpu_profile;
pub use poold_core::status::{found, unexpected};

/// Returns the recorded outcome of a request ID if the request is a retry.
pub fn answered(state: &PoolState, meta: Option<&RequestMeta>) -> Option<Outcome> {
    let request_id = meta.map(|meta| meta.request_id.as_str()).filter(|id| !id.is_empty())?;
    state.requests.get(request_id).map(|answer| answer.outcome).filter(|outcome| !state.hides(*outcome))
}

/// Returns the object that a request refers to, or the earlier response if the request is a retry whose first attempt
/// deleted or renamed that object. `answer` builds the response from the recorded outcome, and returns `None` if the
/// outcome belongs to a different command.
///
/// # Errors
/// The object was not found, or the reference is ambiguous.
pub fn to_change<T, A>(
    state: &PoolState,
    meta: Option<&RequestMeta>,
    object: Result<T, impl Refusal>,
    answer: impl FnOnce(Outcome) -> Option<A>,
) -> Result<Result<T, A>, Status> {
    let refusal = match object {
        Ok(object) => return Ok(Ok(object)),
        Err(refusal) => refusal,
    };
    let answer = answered(state, meta).and_then(answer);
    answer.map(Err).ok_or_else(|| status::rejected(&refusal))
}

/// Returns the object to delete, or `None` if an earlier attempt of this request has already deleted it.
///
/// # Errors
/// See [`to_change`].
pub fn to_delete<T>(
    state: &PoolState,
    meta: Option<&RequestMeta>,
    object: Result<T, impl Refusal>,
) -> Result<Option<T>, Status> {
    to_change(state, meta, object, Some).map(Result::ok)
}

/// Returns the object that a new task will operate on, or the task started by an earlier attempt of this request.
///
/// # Errors
/// See [`to_change`].
pub fn to_work_on<T>(
    state: &PoolState,
    meta: Option<&RequestMeta>,
    object: Result<T, impl Refusal>,
) -> Result<Result<T, v1::Task>, Status> {
    to_change(state, meta, object, |outcome| match outcome {
        Outcome::Task(id) => state.task(id).ok().map(|begun| task(state, begun)),
        _ => None,
    })
}

/// Builds the API message for the task that a command started, given the command's outcome.
pub fn task_begun(state: &PoolState, outcome: Outcome) -> Result<v1::Task, Status> {
    let Outcome::Task(id) = outcome else { return Err(unexpected(outcome)) };
    Ok(task(state, found(state.task(id))?))
}

fn vm_name(state: &PoolState, vm: VmId) -> String {
    state.vms.get(&vm).map_or_else(|| vm.to_string(), |vm| vm.name.clone())
}

/// Builds the API message for a VM. Its top-level fields describe the running VM, and `spec` holds the desired
/// settings.
pub fn vm(state: &PoolState, vm: &Vm) -> v1::Vm {
    let machine = spec::message(state, vm.running_spec());
    v1::Vm {
        id: vm.id.0,
        notes: pc_notes::of(state, vm).into_iter().chain(oversized_disks(state, vm)).collect(),
        name: vm.name.clone(),
        labels: vm.metadata.labels.clone(),
        replaced: vm.is_replaced(),
        warm_import: vm.import.clone().map(|it| v1::VmImport {
            source: it.source,
            disks: it.disks,
            checkpoint: it.checkpoint,
            last_pass_ms: it.last_pass_ms,
        }),
        description: vm.metadata.description.clone(),
        protected: vm.metadata.protected,
        state: state.vm_state(vm).as_str().to_owned(),
        host: vm.placement.map(|host| state.host_name(host)).unwrap_or_default(),
        epoch: vm.epoch.0,
        vcpus: machine.vcpus(),
        memory_bytes: machine.memory_bytes(),
        boot_memory_bytes: vm.boot_memory().0,
        kernel: machine.kernel().to_owned(),
        initrd: machine.initrd().to_owned(),
        cmdline: machine.cmdline().to_owned(),
        ha: vm.ha().as_str().to_owned(),
        problem: pool_state::explain::problem(state, vm, unix_ms())
            .or_else(|| vm.unenforced_policy().map(str::to_owned))
            .or_else(|| pool_state::explain::recent_recovery(vm, unix_ms()))
            .unwrap_or_default(),
        revision: state.revision,
        created_ms: vm.created_ms,
        since_ms: if vm.is_reported_running() { vm.running_since_ms } else { 0 },
        power_was_cut: vm.power_was_cut,
        ha_priority: vm.spec.priority.into(),
        home: vm.home.map(|home| state.host_name(home)).unwrap_or_default(),
        cpu_profile: state.cpu_profile(vm.running_spec()).to_string(),
        cluster: machine.cluster().to_owned(),
        huge_pages: machine.huge_pages(),
        machine: machine.machine().to_owned(),
        pc: machine.pc,
        disks: machine.disks,
        nics: machine.nics,
        rule_sets: state.rule_sets_of(vm).map(|set| set.name.clone()).collect(),
        spec: Some(spec::message(state, &vm.spec)),
        pending: vm.pending().map(|setting| setting.as_str().to_owned()).collect(),
        pending_on_guest: vm
            .pending()
            .filter(|it| vm.waits_for_guest(*it))
            .map(|it| it.as_str().to_owned())
            .collect(),
        seed: if vm.running_spec().has_cloud_init() { vm.seed_use.as_str() } else { "" }.to_owned(),
        container: container_status::message(state, vm),
        undo_until_ms: vm.container.undo_at(unix_ms()).map(|undo| undo.until_ms),
        // Only the VM's process knows `boot_notes` and `guest`; `guest_info::add_all` fills them in.
        boot_notes: Vec::new(),
        guest: None,
        backup: backup::of_vm(state, vm.id),
        own_disks: state.own_disks(vm).map(|disk| disk.name.clone()).collect(),
    }
}

/// Builds the API message for a group.
pub fn group(state: &PoolState, group: &Group) -> v1::Group {
    v1::Group {
        id: group.id.0,
        name: group.name.clone(),
        rule: group.rule.as_str().to_owned(),
        strength: group.strength.as_str().to_owned(),
        vms: group.vms.iter().map(|vm| vm_name(state, *vm)).collect(),
        hosts: group.hosts.iter().map(|host| state.host_name(*host)).collect(),
        revision: state.revision,
        created_ms: group.created_ms,
        delay_s: if let GroupRule::InOrder { delay_s } = group.rule { delay_s } else { 0 },
    }
}

/// Converts the planner's verdicts on candidate hosts for a VM to API messages.
pub fn verdicts(state: &PoolState, hosts: Vec<pool_state::explain::Verdict>) -> Vec<v1::HostVerdict> {
    let verdict = |verdict: pool_state::explain::Verdict| v1::HostVerdict {
        host: state.host_name(verdict.host),
        fits: verdict.rank.is_some(),
        reasons: verdict.reasons,
        rank: verdict.rank.unwrap_or(0),
    };
    hosts.into_iter().map(verdict).collect()
}

/// Builds the explanation of a VM's state and placement.
pub fn explanation(state: &PoolState, vm: &Vm) -> v1::VmExplanation {
    let pool_state::explain::Explanation { reasons, hosts } = pool_state::explain::explain(state, vm);
    v1::VmExplanation {
        vm: vm.name.clone(),
        state: state.vm_state(vm).as_str().to_owned(),
        host: vm.placement.map(|host| state.host_name(host)).unwrap_or_default(),
        reasons,
        hosts: verdicts(state, hosts),
        revision: state.revision,
    }
}

/// Builds the API message for an audit record.
pub fn audit(record: &state::AuditRecord) -> v1::AuditRecord {
    v1::AuditRecord {
        detail: record.detail.clone(),
        revision: record.revision,
        time_ms: record.time_ms,
        principal: record.principal.clone(),
        request_id: record.request_id.clone(),
        action: record.action.clone(),
        object: record.object.clone(),
    }
}

/// Builds the API message for a volume. A replica is `gone` while its store is not up, and `syncing` unless the store's
/// current incarnation is in the in-sync set.
pub fn volume(state: &PoolState, volume: &Volume) -> v1::Volume {
    let replica = |id: &StoreId| {
        let up = state.store(*id).is_some_and(|store| store.is_up());
        let current = volume.isr_member(*id).is_some_and(|member| state.is_current(member));
        let word = match (up, current) {
            (true, true) => "in-sync",
            (true, false) => "syncing",
            (false, _) => "gone",
        };
        v1::Replica {
            host: state.host_name(state.host_of_store(*id)),
            state: word.to_owned(),
            disk: state.store_name(*id),
            since_ms: replica_gone_since(state, volume, *id).unwrap_or(0),
            ..v1::Replica::default()
        }
    };
    let damage = state.damage_of(volume).map(damage);
    v1::Volume {
        id: volume.id.0,
        name: volume.name.clone(),
        labels: volume.metadata.labels.clone(),
        replaced: volume.is_replaced(),
        serial: volume.serial().to_owned(),
        description: volume.metadata.description.clone(),
        protected: volume.metadata.protected,
        size_bytes: volume.size.0,
        epoch: volume.epoch.0,
        created_ms: volume.created_ms,
        owner: match volume.owner {
            Some(owner) => owner_text(state, volume, owner),
            // If the volume is a template's disk, show the template as its owner: the volume is in use although no
            // process has it open.
            None => {
                let template = state.template_disks.get(&volume.id);
                template.map(|name| format!("template {name}")).unwrap_or_default()
            }
        },
        replicas: volume.replicas.iter().map(replica).collect(),
        attached_to: attached_to(state, volume),
        vm_state: volume
            .attached_to
            .and_then(|vm| state.vms.get(&vm))
            .map_or("", |vm| state.vm_state(vm).as_str())
            .to_owned(),
        isr_version: volume.isr_version.0,
        revision: state.revision,
        nbd: volume.service.as_ref().and_then(|service| nbd(state, volume, service)),
        health: health(state, volume, damage.as_ref()).to_owned(),
        damage,
        replicas_wanted: volume.replicas_wanted,
        pending: pending(state, volume),
        outgrows: outgrows(state, volume),
        content: content(state, volume).to_owned(),
        // Compare with the configured default replica count first: it is cheap, and for most volumes avoids the host
        // scan in `default_replicas`.
        backup_held_bytes: None,
        below_default: volume.is_below(state.settings.replicas_default)
            && volume.is_below(state.default_replicas()),
        origin: volume.origin.map(|origin| state.snapshot_name(origin)).unwrap_or_default(),
        snapshots: state
            .snapshots_of(volume.id)
            .filter(|it| !it.purpose.is_held())
            .map(|snapshot| snapshot.name.clone())
            .collect(),
        operations_per_s_max: volume.limits.operations_per_s.unwrap_or(0),
        bytes_per_s_max: volume.limits.bytes_per_s.unwrap_or(0),
        last_scrub: volume.last_scrub.map(|scrub| v1::VolumeScrub {
            task: scrub.task.0,
            checked: scrub.counts.checked,
            damaged: scrub.counts.damaged,
            repaired: scrub.counts.repaired,
            ended_ms: scrub.ended_ms,
            permille: 1000,
        }),
        ..v1::Volume::default()
    }
}

fn content(state: &PoolState, volume: &Volume) -> &'static str {
    if state.template_disks.contains(&volume.id) {
        "template"
    } else if state.holds_memory(volume) {
        "memory"
    } else if state.vm_with_firmware_in(volume).is_some()
        || (volume.was_firmware && volume.attached_to.is_none())
    {
        "firmware"
    } else {
        "data"
    }
}

fn oversized_disks(state: &PoolState, vm: &Vm) -> impl Iterator<Item = String> {
    vm.spec.disk_volumes().filter_map(|id| state.volumes.get(&id)).filter_map(|disk| {
        let why = Some(outgrows(state, disk)).filter(|why| !why.is_empty())?;
        Some(format!("warning: disk {}: {why}; add larger disks before it is full", disk.name))
    })
}

/// Returns a warning that names the replicas' disks that are smaller than the volume; empty if there are none.
fn outgrows(state: &PoolState, volume: &Volume) -> String {
    let small = volume.replicas.iter().filter(|store| state.outgrows(volume.size, **store));
    let disk = |store: &StoreId| {
        let capacity = state.store(*store)?.space()?.capacity;
        Some(format!("{} ({capacity})", state.store_name(*store)))
    };
    let disks: Vec<String> = small.filter_map(disk).collect();
    if disks.is_empty() {
        return String::new();
    }
    let size = volume.size;
    format!("it can never hold {size}, since it has replicas on smaller disks: {}", disks.join(", "))
}

/// Describes the pending change of a volume's replicas; empty if there is none.
fn pending(state: &PoolState, volume: &Volume) -> String {
    if let Some(moving) = volume.moving {
        return format!(
            "the replica on {} moves to {}",
            state.store_name(moving.from),
            state.store_name(moving.to)
        );
    }
    let (present, wanted) = (state.staying_replicas(volume).len(), volume.replicas_wanted as usize);
    let some = |count: usize| format!("{count} replica{}", if count == 1 { "" } else { "s" });
    if present > wanted {
        return format!("{} will be removed when {} are in sync", some(present - wanted), some(wanted));
    }
    if present == wanted {
        return String::new();
    }
    let missing = some(wanted - present);
    match state.next_replica_store(volume, None) {
        Some(_) => format!("{missing} will be added, one after the other"),
        None => match pool_state::redundancy::awaited_hosts(state, volume) {
            Some(hosts) => format!("{missing} missing while {hosts}"),
            None => format!("{missing} missing: no host can take one"),
        },
    }
}

/// Builds the API message for a volume snapshot.
pub fn snapshot(state: &PoolState, snapshot: &state::Snapshot) -> v1::Snapshot {
    let volume = state.volumes.get(&snapshot.volume);
    v1::Snapshot {
        id: snapshot.id.0,
        name: snapshot.name.clone(),
        volume: volume.map(|volume| volume.name.clone()).unwrap_or_default(),
        size_bytes: snapshot.size.0,
        created_ms: snapshot.created_ms,
        state: snapshot.state.as_str().to_owned(),
    }
}

fn health(state: &PoolState, volume: &Volume, damage: Option<&v1::VolumeDamage>) -> &'static str {
    let serving = state.serving_members(volume).count();
    let behind = volume.replicas.iter().filter(|host| state.is_behind(volume, **host)).count();
    match (serving, behind) {
        (0, _) => "unavailable",
        // Report `damaged` only in place of `healthy`: the other released values describe the replicas and take
        // precedence.
        (serving, _) if serving >= volume.replicas_wanted as usize => {
            if damage.is_some() {
                "damaged"
            } else {
                "healthy"
            }
        }
        (serving, behind) if serving + behind >= volume.replicas_wanted as usize => "syncing",
        _ => "degraded",
    }
}

/// Names the VM or VM snapshot that a volume belongs to, even while the volume is not open; empty if there is none.
fn attached_to(state: &PoolState, volume: &Volume) -> String {
    if let Some(vm) = volume.attached_to {
        return format!("vm {}", vm_name(state, vm));
    }
    let holder = state.snapshot_with_memory_in(volume.id);
    holder.map(|it| format!("snapshot {}", state.vm_snapshot_name(it.id))).unwrap_or_default()
}

fn damage(damage: state::Damage) -> v1::VolumeDamage {
    let range = |range: &state::BlockRange| v1::ByteRange { offset: range.offset(), length: range.bytes() };
    v1::VolumeDamage {
        blocks: damage.blocks,
        partial: damage.is_partial,
        ranges: damage.ranges.iter().map(range).collect(),
        snapshots: damage.snapshots,
        summary: damage.text,
    }
}

fn owner_text(state: &PoolState, volume: &Volume, owner: state::VolumeOwner) -> String {
    let host = state.host_name(owner.host);
    match owner.vm() {
        Some(vm) => format!("vm {}", vm_name(state, vm)),
        None if volume.service.as_ref().is_some_and(|service| service.nbd.is_some()) => format!("nbd {host}"),
        None => format!("pool {host}"),
    }
}

fn nbd(state: &PoolState, volume: &Volume, service: &state::VolumeService) -> Option<v1::VolumeNbd> {
    let nbd = service.nbd.as_ref()?;
    let up = state.hosts.get(&service.host).is_some_and(|host| host.state == HostState::Up);
    let word = match service.wanted {
        _ if !up => "lost",
        state::ServiceWanted::Closed => "stopping",
        state::ServiceWanted::Open if service.serves_at(volume.epoch) => "serving",
        state::ServiceWanted::Open => "starting",
    };
    Some(v1::VolumeNbd {
        host: state.host_name(service.host),
        listen: nbd.listen.to_string(),
        uri: nbd.uri.clone().unwrap_or_default(),
        state: word.to_owned(),
        problem: service.problem.clone().unwrap_or_default(),
    })
}

/// Builds the API message for an image.
pub fn image(state: &PoolState, image: &Image) -> v1::Image {
    let kinds = image
        .firmware
        .as_ref()
        .map(|has| [("bios", true), ("uefi", has.uefi), ("secure-boot", has.secure_boot)]);
    v1::Image {
        id: image.id.0,
        name: image.name.clone(),
        blake3: image.blake3.to_string(),
        size_bytes: image.size.0,
        hosts: image.holders.iter().map(|host| state.host_name(*host)).collect(),
        created_ms: image.created_ms,
        is_cd: None,
        firmware: kinds
            .into_iter()
            .flatten()
            .filter(|(_, has)| *has)
            .map(|(kind, _)| kind.to_owned())
            .collect(),
    }
}

/// Builds the API message for a task from the pool state alone, without progress from hosts.
pub fn task(state: &PoolState, task: &Task) -> v1::Task {
    waiting_task(state, task, state.obstacle_of_task(task))
}

/// Builds the API message for a task with the given obstacle. A migration task reports the migration's phase; a start
/// or stop task reports the VM's state.
pub fn waiting_task(state: &PoolState, task: &Task, obstacle: Option<String>) -> v1::Task {
    let waits = || obstacle.as_ref().map(|obstacle| format!(" ({obstacle})")).unwrap_or_default();
    let phase = match task.kind {
        TaskKind::VmMigrate { migration } => {
            state.migrations.get(&migration).map_or("", |migration| migration.phase.as_str()).to_owned()
        }
        // Except for migrations, a task's phase describes the current state of its object, so a finished task has no
        // phase.
        _ if !task.is_running() => String::new(),
        TaskKind::VmStart | TaskKind::VmStop | TaskKind::VmReboot | TaskKind::VmSuspend => {
            let vm = task.vm.and_then(|vm| state.vms.get(&vm));
            vm.map_or("", |vm| state.vm_state(vm).as_str()).to_owned()
        }
        TaskKind::HostDrain { host } => left_to_migrate(state, state.vms_on(host).collect(), None),
        TaskKind::HostRemove { host, .. } => {
            let vms = left_to_migrate(state, state.vms_on(host).collect(), None);
            let is_of_vms = obstacle.as_ref().is_some_and(|obstacle| vms.contains(obstacle));
            let waits = if is_of_vms { String::new() } else { waits() };
            format!("replicas left: {}{waits}; {vms}", state.replicas_at(host))
        }
        TaskKind::DiskRemove { disk, .. } => {
            format!("replicas left: {}{}", state.replicas_on(disk), waits())
        }
        TaskKind::HostRestore { host } => {
            left_to_migrate(state, state.vms_at_home_on(host).collect(), Some(host))
        }
        TaskKind::VmClone { .. } => state.clonings.get(&task.id).map_or(String::new(), |cloning| {
            let made = cloning.disks.iter().filter(|disk| disk.volume().is_some()).count();
            format!("{made} of {} disks cloned", cloning.disks.len())
        }),
        TaskKind::VmSnapshot { snapshot } => {
            state.vm_snapshots.get(&snapshot).map_or(String::new(), |snapshot| {
                format!("{} of {} disk snapshots requested", snapshot.parts().count(), snapshot.disks.len())
            })
        }
        TaskKind::VmRevert { before } => match state.vm_snapshots.get(&before) {
            Some(before) if before.is_ready() => "reverting disks".to_owned(),
            _ => "snapshotting the current state".to_owned(),
        },
        TaskKind::TemplateCreate
        | TaskKind::TemplateCopy
        | TaskKind::VmCreate
        | TaskKind::ContainerUpdate => match task.vm.and_then(|vm| state.vms.get(&vm)) {
            Some(vm) => state.vm_state(vm).as_str().to_owned(),
            None => state.provisionings.get(&task.id).map_or(String::new(), |provisioning| {
                let made = provisioning.disks.iter().filter(|disk| disk.volume.is_some()).count();
                format!("{made} of {} disks cloned", provisioning.disks.len())
            }),
        },
        TaskKind::Backup { .. } => {
            obstacle.clone().unwrap_or_else(|| backup::phase(state, task.id).to_owned())
        }
        TaskKind::PoolBalance if state.balancing.task == Some(task.id) => "automatic".to_owned(),
        TaskKind::PoolBalance => format!("migrations left: {}", pool_state::balance::plan(state).len()),
        TaskKind::VolumeMove { to, .. } => format!("copying to {}", state.store_name(to)),
        TaskKind::VolumeImport { .. }
        | TaskKind::VolumeExport { .. }
        | TaskKind::VolumeCopy { .. }
        | TaskKind::SnapshotTake { .. }
        | TaskKind::SnapshotDelete { .. }
        | TaskKind::VolumeScrub { .. }
        | TaskKind::VolumeRewrite { .. } => obstacle.clone().unwrap_or_default(),
        TaskKind::VolumeServe { volume } | TaskKind::VolumeClose { volume } => {
            let volume = state.volumes.get(&volume);
            let problem = volume.and_then(|volume| volume.service.as_ref()?.problem.clone());
            problem.unwrap_or_default()
        }
    };
    let error = match &task.state {
        TaskState::Failed { problem } => problem.clone(),
        TaskState::Running | TaskState::Done | TaskState::Cancelled => String::new(),
    };
    v1::Task {
        id: task.id.0,
        kind: task.kind.as_str().to_owned(),
        state: task.state.as_str().to_owned(),
        phase,
        objects: vec![task.object.clone()],
        error,
        created_ms: task.created_ms,
        ended_ms: task.ended_ms.unwrap_or(0),
        principal: task.principal.clone(),
        request_id: task.request_id.clone(),
        notes: task.notes.clone(),
        deadline_ms: task.deadline_ms,
        executor: task.executor.map(|host| state.host_name(host)).unwrap_or_default(),
        progress: None,
        obstacle: obstacle.unwrap_or_default(),
    }
}

/// Describes how many VMs a task still has to migrate, and the first obstacle.
fn left_to_migrate(state: &PoolState, vms: Vec<&Vm>, target: Option<HostId>) -> String {
    let moving = vms.iter().filter(|vm| vm.intent.is_some()).count();
    let stuck = vms.iter().filter(|vm| vm.intent.is_none());
    let problem = stuck.filter_map(|vm| state.migration_blockers(vm.id, target).into_iter().next()).next();
    let problem = problem.map(|problem| format!("; {problem}")).unwrap_or_default();
    format!("{} {} left, {moving} migrating{problem}", vms.len(), if vms.len() == 1 { "VM" } else { "VMs" })
}

/// Builds the API message for an event.
pub fn event(event: &state::Event) -> v1::Event {
    v1::Event {
        revision: event.revision,
        ordinal: event.ordinal,
        time_ms: event.time_ms,
        kind: event.kind.as_str().to_owned(),
        object: event.object.clone(),
        message: event.message.clone(),
        user: event.user.clone(),
        changes: event.changes.clone(),
    }
}

/// Puts the explanations of a VM's creation before its other notes.
pub fn with_notes(mut vm: v1::Vm, notes: Vec<String>) -> v1::Vm {
    vm.notes.splice(..0, notes);
    vm
}
