//! What a change is called in the audit log.

use crate::command::{
    ClusterCommand, GroupCommand, HostCommand, ImageCommand, MigrationCommand, NetworkCommand, PoolCommand,
    TemplateCommand, UnclaimedCommand, UserCommand, VmCommand, VolumeCommand,
};
use crate::{
    command::{Command, Govern},
    features::Feature,
    state::{AuditRecord, PoolState},
};
use types::{HostId, SnapshotId, TaskId, VmId, VolumeId};

/// Principals whose changes are recorded; those of hosts are reports, which the events show.
pub(super) const USER_PREFIX: &str = "user-";

impl PoolState {
    /// What a change is called, e.g. `vm.start`, and what it is about, as this state knows it; none for reports of hosts.
    #[must_use]
    pub fn describe(&self, command: &Command) -> Option<(&'static str, String)> {
        describe(self, command)
    }
}

/// Whether somebody asked for it, and no host reports it.
pub(super) fn is_of_user(entry: &crate::Entry) -> bool {
    entry.principal.starts_with(USER_PREFIX)
}

/// The record of an accepted change, named by the state before it. None for reports of hosts.
pub(super) fn record(before: &PoolState, index: u64, entry: &crate::Entry) -> Option<AuditRecord> {
    // Root at a host may make an administrator; hosts by themselves never change users.
    let is_of_root =
        matches!(entry.command, Command::User(_)) && before.has_feature(Feature::CertificateEnds);
    if !is_of_user(entry) && !is_of_root {
        return None;
    }
    let (action, object) = describe(before, &entry.command)?;
    Some(AuditRecord {
        revision: index,
        time_ms: entry.time_ms,
        principal: entry.principal.clone(),
        request_id: entry.request_id.clone().unwrap_or_default(),
        action: action.to_owned(),
        object,
    })
}

fn vm(state: &PoolState, id: VmId) -> String {
    state.vms.get(&id).map_or_else(|| id.to_string(), |vm| format!("vm {}", vm.name))
}

fn host(state: &PoolState, id: HostId) -> String {
    format!("host {}", state.host_name(id))
}

fn volume(state: &PoolState, id: VolumeId) -> String {
    state.volumes.get(&id).map_or_else(|| id.to_string(), |volume| format!("volume {}", volume.name))
}

fn snapshot(state: &PoolState, id: SnapshotId) -> String {
    format!("snapshot {}", state.snapshot_name(id))
}

fn task(state: &PoolState, id: TaskId) -> String {
    let of = state.tasks.get(&id).map(|task| format!(" ({} of {})", task.kind.as_str(), task.object));
    format!("task {id}{}", of.unwrap_or_default())
}

fn describe(state: &PoolState, command: &Command) -> Option<(&'static str, String)> {
    let pool = || format!("pool {}", state.settings.name);
    Some(match command {
        Command::Pool(PoolCommand::InitPool(init)) => ("pool.create", format!("pool {}", init.name)),
        Command::Pool(PoolCommand::SetBrake) => return None,
        Command::Pool(PoolCommand::HaResume) => ("ha.resume", pool()),
        Command::Pool(PoolCommand::HaDisarm) => ("ha.disarm", pool()),
        Command::Pool(PoolCommand::HaArm) => ("ha.arm", pool()),
        Command::Pool(PoolCommand::StartBalance) => ("balance.run", pool()),
        Command::Pool(PoolCommand::CreateToken { .. }) => ("token.create", "a join token".to_owned()),
        Command::Pool(PoolCommand::RevokeToken { token }) => ("token.revoke", token.to_string()),
        Command::Host(HostCommand::JoinHost(join)) => ("host.join", format!("host {}", join.facts.name)),
        Command::Host(HostCommand::RemoveHost { host: id, .. })
        | Command::Host(HostCommand::RetireHost { host: id, .. }) => ("host.remove", host(state, *id)),
        Command::Host(HostCommand::SetHostLabels { host: id, .. }) => ("host.label", host(state, *id)),
        Command::Host(HostCommand::CordonHost { host: id }) => ("host.cordon", host(state, *id)),
        Command::Host(HostCommand::UncordonHost { host: id }) => ("host.uncordon", host(state, *id)),
        Command::Host(HostCommand::DrainHost { host: id }) => ("host.drain", host(state, *id)),
        Command::Host(HostCommand::RestoreHost { host: id }) => ("host.restore", host(state, *id)),
        Command::Host(HostCommand::ConfirmDead { host: id }) => ("host.confirm-dead", host(state, *id)),
        Command::Image(ImageCommand::CreateImage { name, .. }) => ("image.create", format!("image {name}")),
        Command::Image(ImageCommand::DeleteImage { image }) => {
            let name = state.images.get(image).map_or_else(|| image.to_string(), |image| image.name.clone());
            ("image.delete", format!("image {name}"))
        }
        Command::Volume(VolumeCommand::CreateVolume { name, .. }) => {
            ("volume.create", format!("volume {name}"))
        }
        Command::Volume(VolumeCommand::ResizeVolume { volume: id, .. }) => {
            ("volume.resize", volume(state, *id))
        }
        Command::Volume(VolumeCommand::LimitVolume { volume: id, .. }) => ("volume.set", volume(state, *id)),
        Command::Volume(VolumeCommand::SetVolume(set)) => ("volume.set", volume(state, set.volume)),
        Command::Volume(VolumeCommand::RaiseReplicas) => ("volume.raise-replicas", "volumes".to_owned()),
        Command::Volume(VolumeCommand::DeleteVolume { volume: id }) => ("volume.delete", volume(state, *id)),
        Command::Volume(VolumeCommand::ImportVolume { name, .. }) => {
            ("volume.import", format!("volume {name}"))
        }
        Command::Volume(VolumeCommand::ExportVolume { volume: id, .. }) => {
            ("volume.export", volume(state, *id))
        }
        Command::Volume(VolumeCommand::TakeSnapshot { volume: id, name }) => {
            ("snapshot.create", format!("{}@{name}", volume(state, *id)))
        }
        Command::Volume(VolumeCommand::DeleteSnapshot { snapshot: id }) => {
            ("snapshot.delete", snapshot(state, *id))
        }
        Command::Volume(VolumeCommand::RevertVolume { snapshot: id }) => {
            ("volume.revert", snapshot(state, *id))
        }
        Command::Volume(VolumeCommand::CloneVolume { name, .. }) => {
            ("volume.clone", format!("volume {name}"))
        }
        Command::Volume(VolumeCommand::CopySnapshot { name, .. }) => {
            ("volume.clone", format!("volume {name}"))
        }
        Command::Volume(VolumeCommand::ScrubVolume { volume: id, .. }) => {
            ("volume.scrub", volume(state, *id))
        }
        Command::Volume(VolumeCommand::ServeVolume { volume: id, .. }) => ("volume.nbd", volume(state, *id)),
        Command::Volume(VolumeCommand::RecoverVolume(choice)) => {
            ("volume.recover", volume(state, choice.copy.volume))
        }
        Command::Unclaimed(UnclaimedCommand::RestoreVolume(restore)) => {
            ("lost-found.restore", format!("volume {}", restore.name))
        }
        Command::Unclaimed(UnclaimedCommand::DeleteUnclaimed { volume, store }) => {
            ("lost-found.delete", format!("{volume} at host {}", state.store_name(*store)))
        }
        Command::Volume(VolumeCommand::StopServingVolume { volume: id }) => {
            ("volume.nbd-stop", volume(state, *id))
        }
        _ => return describe_rest(state, command),
    })
}

/// The changes of VMs, tasks, groups and users.
fn describe_rest(state: &PoolState, command: &Command) -> Option<(&'static str, String)> {
    let group = |id: &types::GroupId| {
        state.groups.get(id).map_or_else(|| id.to_string(), |group| format!("group {}", group.name))
    };
    let network = |id: &types::NetworkId| {
        state.networks.get(id).map_or_else(|| id.to_string(), |network| format!("network {}", network.name))
    };
    let user = |name: &str| format!("user {name}");
    Some(match command {
        Command::Vm(VmCommand::CloneVm { name, .. }) => ("vm.clone", format!("vm {name}")),
        Command::Vm(VmCommand::CloneVmSnapshot { name, .. } | VmCommand::CloneVmWithSeed { name, .. }) => {
            ("vm.clone", format!("vm {name}"))
        }
        Command::Vm(
            VmCommand::SnapshotVm { vm: id, name, .. } | VmCommand::SnapshotVmWithMemory { vm: id, name },
        ) => ("vm.snapshot", format!("{}@{name}", vm(state, *id))),
        Command::Vm(VmCommand::DeleteVmSnapshot { snapshot }) => {
            ("vm.delete-snapshot", format!("snapshot {}", state.vm_snapshot_name(*snapshot)))
        }
        Command::Vm(VmCommand::RevertVm { snapshot, .. }) => {
            ("vm.revert", format!("snapshot {}", state.vm_snapshot_name(*snapshot)))
        }
        Command::Vm(VmCommand::CreateVm(create)) => ("vm.create", format!("vm {}", create.name)),
        Command::Vm(VmCommand::ImportVm { vm, .. }) => ("vm.import", format!("vm {}", vm.name)),
        Command::Vm(VmCommand::SetVm(set)) => ("vm.set", vm(state, set.vm)),
        Command::Vm(VmCommand::PullVmDevices { vm: id }) => ("vm.pull", vm(state, *id)),
        Command::Vm(VmCommand::ChangeVmLogin { vm: id }) => ("vm.login", vm(state, *id)),
        Command::Vm(VmCommand::DeleteVm { vm: id }) => ("vm.delete", vm(state, *id)),
        Command::Vm(VmCommand::DeleteVmWithDisks { vm: id }) => ("vm.delete-with-disks", vm(state, *id)),
        Command::Vm(VmCommand::StartVm { vm: id, .. } | VmCommand::StartVmInTurn { vm: id }) => {
            ("vm.start", vm(state, *id))
        }
        Command::Vm(
            VmCommand::StopVm { vm: id, .. }
            | VmCommand::StopVmWithin { vm: id, .. }
            | VmCommand::StopVmInTurn { vm: id },
        ) => ("vm.stop", vm(state, *id)),
        Command::Vm(VmCommand::RebootVm { vm: id, .. }) => ("vm.reboot", vm(state, *id)),
        Command::Vm(VmCommand::PauseVm { vm: id }) => ("vm.pause", vm(state, *id)),
        Command::Vm(VmCommand::SuspendVm { vm: id }) => ("vm.suspend", vm(state, *id)),
        Command::Vm(VmCommand::ResumeVm { vm: id } | VmCommand::WakeVm { vm: id, .. }) => {
            ("vm.resume", vm(state, *id))
        }
        Command::Migration(MigrationCommand::StartMigration { vm: id, .. }) => ("vm.migrate", vm(state, *id)),
        Command::Migration(MigrationCommand::CancelMigration { migration }) => {
            ("migration.cancel", migration.to_string())
        }
        Command::Pool(PoolCommand::CancelTask { task: id }) => ("task.cancel", task(state, *id)),
        Command::Group(GroupCommand::CreateGroup(create)) => {
            ("group.create", format!("group {}", create.name))
        }
        Command::Group(GroupCommand::ChangeGroup(change)) => ("group.change", group(&change.group)),
        Command::Group(GroupCommand::DeleteGroup { group: id }) => ("group.delete", group(id)),
        Command::Group(GroupCommand::SetGroup(set)) => ("group.set", group(&set.group)),
        Command::Network(NetworkCommand::CreateNetwork(create)) => {
            ("network.create", format!("network {}", create.name))
        }
        Command::Network(NetworkCommand::DeleteNetwork { network: id }) => ("network.delete", network(id)),
        Command::Network(NetworkCommand::SetNetwork(set)) => ("network.set", network(&set.network)),
        Command::User(UserCommand::CreateUser { name, .. }) => ("user.create", user(name)),
        Command::User(UserCommand::SetUserRole { name, .. }) => ("user.role", user(name)),
        Command::User(UserCommand::RotateUser { name, .. }) => ("user.rotate", user(name)),
        Command::User(UserCommand::DeleteUser { name }) => ("user.delete", user(name)),
        Command::User(UserCommand::SetPassword { name, .. }) => ("user.password", user(name)),
        Command::User(UserCommand::SetTotp { name, .. }) => ("user.totp", user(name)),
        Command::User(UserCommand::OpenSession { name, .. }) => ("user.login", user(name)),
        Command::Template(change) => return describe_template(state, change),
        Command::Govern(change) => return describe_governance(state, change),
        Command::Cluster(change) => return Some(describe_cluster(state, change)),
        // Reports; a user does not make them.
        _ => return None,
    })
}

fn describe_template(state: &PoolState, change: &TemplateCommand) -> Option<(&'static str, String)> {
    Some(match change {
        TemplateCommand::ImportTemplate { template, .. } => {
            ("template.import", format!("template {}", template.name))
        }
        TemplateCommand::TemplateFromVm { template, .. } => {
            ("template.create", format!("template {}", template.name))
        }
        TemplateCommand::CreateFromTemplate { vm, .. } => ("vm.create", format!("vm {}", vm.name)),
        TemplateCommand::DeleteTemplate { template, version } => {
            let name = state.templates.get(template).map(|template| template.name.clone());
            let version = version.map(|version| format!("@{version}")).unwrap_or_default();
            let name = name.unwrap_or_else(|| template.to_string());
            ("template.delete", format!("template {name}{version}"))
        }
        TemplateCommand::SetTemplate { template, .. } => {
            let name = state.templates.get(template).map(|template| template.name.clone());
            ("template.set", format!("template {}", name.unwrap_or_else(|| template.to_string())))
        }
        TemplateCommand::StepMaking { .. }
        | TemplateCommand::UpdateTemplate { .. }
        | TemplateCommand::CopyTemplate { .. }
        | TemplateCommand::DropTemplateCopy { .. }
        | TemplateCommand::DropTemplateDisk { .. } => return None,
    })
}

fn describe_cluster(state: &PoolState, change: &ClusterCommand) -> (&'static str, String) {
    match change {
        ClusterCommand::CreateCluster { name, .. } => ("cluster.create", format!("cluster {name}")),
        ClusterCommand::DeleteCluster { cluster } => {
            ("cluster.delete", format!("cluster {}", state.cluster_name(Some(*cluster))))
        }
        ClusterCommand::SetHostCluster { host: id, .. } => ("cluster.add", host(state, *id)),
        ClusterCommand::SetVmCluster { vm: id, .. } => ("cluster.add", vm(state, *id)),
    }
}

fn describe_governance(state: &PoolState, change: &Govern) -> Option<(&'static str, String)> {
    let pool = || format!("pool {}", state.settings.name);
    Some(match change {
        Govern::SetPool(_) => ("pool.set", pool()),
        Govern::RotateCa(_) => ("ca.rotate", pool()),
        Govern::FinishCaRotation => ("ca.finish", pool()),
        Govern::CreateAccessToken { user, .. } => ("token.access", format!("user {user}")),
        Govern::DeleteAccessToken { token } => ("token.revoke", token.to_string()),
        Govern::RevokeWithGrants { token } => ("token.revoke-cascade", token.to_string()),
        Govern::NoteBackup => ("pool.backup", pool()),
        Govern::CreateKeyToken { host: id, .. } => ("host.rekey", host(state, *id)),
        Govern::ReplaceHostKey { host: id, .. } => ("host.key", host(state, *id)),
        Govern::SetHostVersion { .. }
        | Govern::RaiseFeatureLevel { .. }
        | Govern::HostTrusts { .. }
        | Govern::WarnOfEnd { .. }
        | Govern::RefuseRequest => return None,
    })
}
