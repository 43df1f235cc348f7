//! Snapshots of VMs: `poolctl vm snapshot`, `snapshots`, `revert` and `delete-snapshot`.

use super::{cloud_init::has_removed_keys, power::Wait, tell};
use crate::{
    batch,
    cells::{timestamp, words},
    client::{call, new_meta},
    commands::{labels::Labeled, monitoring::task::end_of_pool_task},
    failure::Failure,
    output::{Object, warning},
    reference,
    session::Session,
    wait,
};
use clap::Args;
use proto::{
    TaskId, VmSnapshotId,
    labels::Selector,
    v1::{
        self, ListVmSnapshotsRequest, RevertVmRequest, SnapshotVmRequest, VmRef, VmSnapshotChangeRequest,
        vm_service_client::VmServiceClient,
    },
};

/// Arguments of `poolctl vm snapshot`.
#[derive(Debug, Args)]
pub struct SnapshotArguments {
    /// Name or ID of the VM
    #[arg(value_parser = reference::name)]
    vm: String,
    /// Name of the new snapshot
    #[arg(required_unless_present = "selector", value_parser = reference::name)]
    name: Option<String>,
    /// Take a snapshot of each VM with matching labels, such as env=prod; then give only the snapshot's name
    #[arg(short = 'l', long, conflicts_with = "name", value_parser = reference::selector)]
    selector: Option<Selector>,
    /// Text about the snapshot
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Do not freeze the file systems of the guest
    #[arg(long, conflicts_with = "memory")]
    no_freeze: bool,
    /// Include the memory of the running VM, so that it can resume from the snapshot
    #[arg(long)]
    pub memory: bool,
    /// Print the task and return without waiting
    #[arg(long = "async")]
    detach: bool,
}

/// Creates a snapshot of each selected VM.
///
/// # Errors
/// Fails if the pool rejects a request or a snapshot task fails.
pub async fn run(arguments: SnapshotArguments, session: &mut Session) -> Result<(), Failure> {
    let vms = match &arguments.selector {
        Some(selector) => Labeled::Vm.select(selector, session).await?,
        None => vec![arguments.vm.clone()],
    };
    batch::each(session, vms, async |session, vm| create(session, vm, &arguments).await).await
}

async fn create(session: &mut Session, vm: String, arguments: &SnapshotArguments) -> Result<(), Failure> {
    let SnapshotArguments { no_freeze, memory, detach, .. } = *arguments;
    // With a selector, the only positional argument is the snapshot's name.
    let name = arguments.name.as_ref().unwrap_or(&arguments.vm).clone();
    let reference = format!("{vm}@{name}");
    let request = SnapshotVmRequest {
        meta: new_meta(),
        vm: vm.clone(),
        name: name.clone(),
        no_freeze,
        memory,
        description: arguments.description.clone().unwrap_or_default(),
    };
    let task = call!(session.client, VmServiceClient, snapshot, request).await?;
    if ["list", "ls"].contains(&name.as_str()) {
        warning(&format!(
            "note: this creates a snapshot named {name}; `poolctl vm snapshots {vm}` lists them, and `poolctl vm delete-snapshot {reference}` deletes this one"
        ));
    }
    if detach {
        return end_of_pool_task(session, task, &reference, "creating snapshot", true).await;
    }
    let id = task.id;
    wait::task(&session.client, TaskId(id), &format!("vm {vm}"), "creating the snapshot").await?;
    let request = ListVmSnapshotsRequest { vm, ..Default::default() };
    let all = call!(session.client, VmServiceClient, list_snapshots, request).await?;
    // If the new snapshot has already been deleted, report only its id and name.
    let taken = all.snapshots.into_iter().find(|snapshot| snapshot.id == id);
    let snapshot = taken.unwrap_or_else(|| v1::VmSnapshot { id, name, ..Default::default() });
    if !snapshot.not_frozen.is_empty() {
        warning(&format!(
            "warning: the file systems of the guest were not frozen ({}); the snapshot is only crash-consistent",
            snapshot.not_frozen
        ));
    }
    session.output.changed(&snapshot, &format!("snapshot {reference} created"))
}

/// Lists the snapshots of one VM or of all VMs.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn list(session: &mut Session, vm: Option<String>) -> Result<(), Failure> {
    let request = ListVmSnapshotsRequest { vm: vm.unwrap_or_default(), ..Default::default() };
    let answer = call!(session.client, VmServiceClient, list_snapshots, request).await?;
    session.output.list(answer.revision, &answer.snapshots)
}

/// Deletes VM snapshots.
///
/// # Errors
/// Fails if the pool is unreachable or rejects a request.
pub async fn delete(session: &mut Session, snapshots: Vec<String>) -> Result<(), Failure> {
    let delete = async |session: &mut Session, snapshot: String| {
        let request = VmSnapshotChangeRequest { meta: new_meta(), snapshot: snapshot.clone() };
        let deleted = call!(session.client, VmServiceClient, delete_snapshot, request).await?;
        session.output.changed(&deleted, &format!("snapshot {snapshot} deleted"))
    };
    batch::each(session, snapshots, delete).await
}

/// Reverts a VM to a snapshot.
///
/// # Errors
/// Fails if the pool rejects the request or a disk can't be reverted.
pub async fn revert(
    session: &mut Session,
    snapshot: String,
    only_common_disks: bool,
    then: Wait,
) -> Result<(), Failure> {
    let request = RevertVmRequest { meta: new_meta(), snapshot: snapshot.clone(), only_common_disks };
    let task = call!(session.client, VmServiceClient, revert, request).await?;
    let what = format!("reverting to {snapshot}");
    if then == Wait::Task {
        return end_of_pool_task(session, task, &snapshot, &what, true).await;
    }
    let vm = task.objects.iter().find_map(|object| object.strip_prefix("vm ")).unwrap_or_default().to_owned();
    wait::task(&session.client, TaskId(task.id), &format!("vm {vm}"), &what).await?;
    warning(&format!("the previous state is kept for up to a week: see `poolctl vm snapshots {vm}`"));
    let vm = call!(session.client, VmServiceClient, show, VmRef { r#ref: vm }).await?;
    if vm.state == "suspended" {
        warning(&format!(
            "note: `poolctl vm resume {name}` resumes from the snapshot's memory, and `--discard-memory` boots instead. A \
             guest without a driver for VM generation IDs, such as Linux before 5.18, may repeat random numbers that it has \
             already used: reboot it before it generates keys or passwords",
            name = vm.name
        ));
        if vm.pending.iter().any(|setting| setting == "seed") && has_removed_keys(&vm) {
            warning(
                "warning: SSH keys that were removed after the snapshot work again until the guest reboots",
            );
        }
    }
    tell(session, vm)
}

impl Object for v1::VmSnapshot {
    const KIND: &'static str = "VmSnapshot";
    const COLUMNS: &'static [&'static str] = &["VM", "NAME", "STATE", "FROZEN", "CREATED"];
    const WIDE: &'static [&'static str] =
        &["ID", "DISKS", "MEMORY", "NOT FROZEN", "DELETED AT", "DESCRIPTION"];
    const WHEN_SET: &'static [&'static str] = &["DESCRIPTION"];

    fn name(&self) -> String {
        format!("{}@{}", self.vm, self.name)
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.vm.clone(),
            self.name.clone(),
            self.state.clone(),
            if self.frozen { "yes" } else { "no" }.to_owned(),
            timestamp(self.created_ms),
            VmSnapshotId(self.id).to_string(),
            words(&self.disks),
            if self.memory { "yes" } else { "no" }.to_owned(),
            self.not_frozen.clone(),
            timestamp(self.delete_ms),
            crate::cells::printable(&self.description),
        ]
    }
}
