//! The audit log: maps each command to an action name and an object.

use crate::replay::OldRule;
use crate::{
    command::Command,
    scope::USER_PREFIX,
    state::request::client_id,
    state::{AuditRecord, PoolState},
};
use types::{HostId, SnapshotId, TaskId, VmId, VolumeId};

/// An audit action, such as `vm.start`, and the name of its object.
pub type Action = (&'static str, String);

/// Returns whether the entry is a user's request rather than a host's report.
pub(super) fn is_user_request(entry: &crate::Entry) -> bool {
    entry.principal.starts_with(USER_PREFIX)
}

/// Builds the audit record of an accepted change, using object names from the state before the change. Returns `None`
/// for a host's report.
pub(super) fn record(before: &PoolState, index: u64, entry: &crate::Entry) -> Option<AuditRecord> {
    // Also audit changes to user accounts that a host proposes. They come only from root on that host, e.g. to create
    // an administrator.
    let is_of_root = matches!(entry.command, Command::User(_)) && !before.replays(OldRule::UnauditedRoot);
    if !is_user_request(entry) && !is_of_root {
        return None;
    }
    let (action, object) = before.describe(&entry.command)?;
    Some(AuditRecord {
        revision: index,
        time_ms: entry.time_ms,
        principal: entry.principal.clone(),
        request_id: entry.request_id.as_deref().map_or("", client_id).to_owned(),
        action: action.to_owned(),
        detail: match &entry.command {
            Command::Vm(crate::command::VmCommand::ExecInContainer { command, .. }) => command.clone(),
            _ => String::new(),
        },
        object,
    })
}

pub(super) fn vm(state: &PoolState, id: VmId) -> String {
    state.vms.get(&id).map_or_else(|| id.to_string(), |vm| format!("vm {}", vm.name))
}

pub(super) fn host(state: &PoolState, id: HostId) -> String {
    format!("host {}", state.host_name(id))
}

pub(super) fn volume(state: &PoolState, id: VolumeId) -> String {
    state.volumes.get(&id).map_or_else(|| id.to_string(), |volume| format!("volume {}", volume.name))
}

pub(super) fn snapshot(state: &PoolState, id: SnapshotId) -> String {
    format!("snapshot {}", state.snapshot_name(id))
}

pub(super) fn task(state: &PoolState, id: TaskId) -> String {
    let of = state.tasks.get(&id).map(|task| format!(" ({} of {})", task.kind.as_str(), task.object));
    format!("task {id}{}", of.unwrap_or_default())
}
