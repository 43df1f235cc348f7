//! Snapshots of VMs: `poolctl vm snapshot`, `snapshots`, `revert` and `delete-snapshot`.

use super::{cloud_init::has_removed_keys, power::Wait, tell};
use crate::{
    batch,
    cells::{utc, words},
    client::{call, new_meta},
    commands::monitoring::task::end_of_pool_task,
    failure::Failure,
    output::{Object, warning},
    session::Session,
    wait,
};
use proto::{
    TaskId, VmSnapshotId,
    v1::{
        self, ListVmSnapshotsRequest, RevertVmRequest, SnapshotVmRequest, VmRef, VmSnapshotChangeRequest,
        vm_service_client::VmServiceClient,
    },
};

/// Selects what a VM snapshot captures: only the disks, or also the memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotContent {
    /// Snapshot only the disks, with the guest's file systems frozen if possible.
    Disks,
    DisksUnfrozen,
    WithMemory,
}

/// Creates a snapshot of a VM.
///
/// # Errors
/// Fails if the pool rejects the request or the snapshot task fails.
pub async fn create(
    session: &mut Session,
    (vm, name): (String, String),
    parts: SnapshotContent,
    then: Wait,
) -> Result<(), Failure> {
    let reference = format!("{vm}@{name}");
    let (no_freeze, memory) = (parts == SnapshotContent::DisksUnfrozen, parts == SnapshotContent::WithMemory);
    let request =
        SnapshotVmRequest { meta: new_meta(), vm: vm.clone(), name: name.clone(), no_freeze, memory };
    let task = call!(session.client, VmServiceClient, snapshot, request).await?;
    if then == Wait::Task {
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
        if vm.pending.iter().any(|setting| setting == "seed") && has_removed_keys(&vm, 0) {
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
    const WIDE: &'static [&'static str] = &["ID", "DISKS", "MEMORY", "NOT FROZEN", "DELETED AT"];

    fn name(&self) -> String {
        format!("{}@{}", self.vm, self.name)
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.vm.clone(),
            self.name.clone(),
            self.state.clone(),
            if self.frozen { "yes" } else { "no" }.to_owned(),
            utc(self.created_ms),
            VmSnapshotId(self.id).to_string(),
            words(&self.disks),
            if self.memory { "yes" } else { "no" }.to_owned(),
            self.not_frozen.clone(),
            utc(self.delete_ms),
        ]
    }
}
