//! Retried imports and exports. A transfer session ends with its call, so a retry needs a new one.

use super::exports::{OWNER_TIMEOUT, VolumeTransfers};
use pool_state::state::TaskKind;
use pool_state::{Command, Outcome, PoolState, command::VolumeCommand};
use poold_core::auth::Principal;
use proto::{TaskId, v1::RequestMeta};
use std::sync::Arc;
use tonic::Status;

impl VolumeTransfers {
    /// Commits the first entry of a transfer, also if an abandoned attempt has used the same request ID.
    pub(super) async fn begin_transfer(
        &self,
        principal: &Principal,
        meta: Option<RequestMeta>,
        command: Command,
    ) -> Result<(Outcome, Arc<PoolState>), Status> {
        let request_id = meta.as_ref().map(|meta| meta.request_id.clone()).unwrap_or_default();
        match self.context.change(principal, meta, command.clone()).await {
            Err(_)
                if !request_id.is_empty()
                    && self.await_earlier_attempt(&request_id, &command).await == Some(true) =>
            {
                self.context.change(principal, None, command).await
            }
            begun => begun,
        }
    }

    /// Waits for the end of an earlier attempt, if there was one, and returns whether the transfer may be repeated.
    async fn await_earlier_attempt(&self, request_id: &str, command: &Command) -> Option<bool> {
        let Command::Volume(command) = command else { return None };
        let state = self.context.read().await.ok()?;
        let task = match state.requests.get(request_id)?.outcome {
            Outcome::Task(task) => task,
            Outcome::Volume(volume) => TaskId(volume.0),
            _ => return None,
        };
        let (volume, key, is_import) = match (state.tasks.get(&task)?.kind, command) {
            (TaskKind::VolumeImport { volume }, VolumeCommand::ImportVolume { key, .. }) => {
                (volume, key, true)
            }
            (TaskKind::VolumeExport { volume }, VolumeCommand::ExportVolume { volume: again, key, .. })
                if volume == *again =>
            {
                (volume, key, false)
            }
            _ => return None,
        };
        let session = state.volumes.get(&volume).and_then(|it| it.service.as_ref()?.transfer_session);
        if session.is_some_and(|it| it.key == *key) {
            return None;
        }
        let mut states = self.context.consensus.watch();
        let closed =
            states.wait_for(|state| state.volumes.get(&volume).is_none_or(|it| it.service.is_none()));
        let state = tokio::time::timeout(OWNER_TIMEOUT, closed).await.ok()?.ok()?;
        // Only a completed import leaves its volume behind.
        Some(!is_import || !state.volumes.contains(&volume))
    }
}
