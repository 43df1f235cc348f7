//! The calls that a role may make if it is limited to a selector. Any other call, including a new one, is refused.

use pool_state::{PoolState, Rejection, rejection::MetadataRejection};
use poold_core::status::rejected;
use proto::labels::{Labels, format_pairs};
use std::sync::Arc;
use tonic::Status;

/// Services, each with some of its methods separated by spaces.
type Calls = &'static [(&'static str, &'static str)];

/// Calls on the caller's own objects, and reads of the infrastructure that all users share.
const ALLOWED: Calls = &[
    ("AlertService", "List"),
    ("BackupService", "Run ListRepositories List Show Restore Test Verify Files"),
    ("BackupTargetService", "List"),
    ("ClusterService", "List Show"),
    ("ContainerImageService", "Pull Import"),
    ("ConsoleService", "Log Previous Follow Type Screen ScreenInput"),
    ("ContainerService", "Update"),
    ("DryRunService", "Run"),
    ("EventService", "List Watch"),
    ("ExecService", "Logs Start Read Write Close"),
    ("FiguresService", "History"),
    ("FirewallService", "Create List Show Set Delete Explain"),
    ("GroupService", "List Show"),
    ("HostService", "List Show Watch"),
    ("ImageService", "List"),
    ("LiveService", "Watch"),
    ("MetadataService", "Set ShowSets UpdateSet"),
    ("MigrationService", "Start List Show Watch Cancel Plan"),
    ("NetworkService", "Create List Show Set Delete"),
    ("PoolService", "Show"),
    ("SecretService", "Create Compare List Delete"),
    ("SnapshotService", "Create List Show Delete"),
    ("SshKeyService", "List"),
    ("TaskService", "List Show Watch Cancel"),
    ("TemplateService", "Import Create List Show Delete CreateVm"),
    ("UploadService", "Import ReadAppliance ImportAppliance"),
    ("UserService", "WhoAmI"),
    ("VmService", "Create Import DescribeAppliance CloneVm Set ChangeGuest Delete DeleteWithDisks"),
    ("VmService", "Start Stop Reboot Pause Resume Suspend Wake UpdateImport"),
    ("VmService", "List Show Where Explain Stats PlanCreate Snapshot ListSnapshots DeleteSnapshot Revert"),
    ("VolumeService", "Create Import CloneSnapshot Set Resize Revert Delete Trash ListTrash Untrash Purge"),
    ("VolumeService", "List Show Explain Scrub Export ServeNbd StopNbd"),
];

/// Calls on the caller's own account. A token with a narrower scope than its user may not make them.
const ACCOUNT: Calls = &[
    ("ConfirmationService", "Confirm"),
    ("SessionService", "Logout List End"),
    ("SshKeyService", "Add Delete"),
    ("UserService", "Renew SetPassword SetTotp"),
];

/// Streams of one object's data. Unlike watches, they don't consult the caller's view for each message.
const DATA_STREAMS: Calls = &[
    ("BackupService", "Files"),
    ("ConsoleService", "Follow Screen"),
    ("VmService", "UpdateImport"),
    ("VolumeService", "Export"),
];

fn lists(calls: Calls, path: &str) -> bool {
    let Some((service, method)) = path.strip_prefix("/pool.v1.").and_then(|call| call.split_once('/')) else {
        return false;
    };
    calls.iter().any(|(name, methods)| *name == service && methods.split(' ').any(|it| it == method))
}

/// Refuses a gRPC call that the principal's selector does not allow.
pub fn check_scope(state: &PoolState, principal: &str, path: &str) -> Result<(), Status> {
    let scope = state.scope_of(principal);
    let is_narrower =
        || principal.rsplit_once("/token-").is_some_and(|(user, _)| state.scope_of(user) != scope);
    if scope.is_empty() || lists(ALLOWED, path) || (lists(ACCOUNT, path) && !is_narrower()) {
        return Ok(());
    }
    Err(rejected(&Rejection::from(MetadataRejection::OutsideScope {
        object: principal.to_owned(),
        selector: format_pairs(&scope),
    })))
}

/// The scope with which a call was admitted.
#[derive(Debug, Clone)]
pub(super) struct AdmittedScope {
    pub(super) labels: Labels,
    /// For a limited caller's data stream, the state at the last check.
    checked: Option<Arc<PoolState>>,
}

impl AdmittedScope {
    pub(super) fn new(state: &Arc<PoolState>, principal: &str, path: &str) -> Self {
        let labels = state.scope_of(principal);
        Self { checked: (!labels.is_empty() && lists(DATA_STREAMS, path)).then(|| state.clone()), labels }
    }

    /// Fails if the scope has changed, or if a data stream's object may have left it. The client may then call again.
    pub(super) fn recheck(&mut self, state: &Arc<PoolState>, principal: &str) -> Result<(), Status> {
        let before = self.checked.as_mut().map(|checked| std::mem::replace(checked, state.clone()));
        if state.scope_of(principal) != self.labels
            || before.is_some_and(|it| state.has_left_scope(&it, &self.labels))
        {
            return Err(Status::unavailable(
                "the set of objects that you may access has changed: call again",
            ));
        }
        Ok(())
    }
}
