//! Test restores. The pool starts the restored VM, and deletes it when the attempt ends in any way.

use super::job::Job;
use backup_protocol::BackupId;
use pool_state::{
    command::BackupCommand,
    state::{ContainerPhase, ContainerStatus, Desired, RestoreOptions},
};
use proto::{HostId, VmId, v1::AgentVmRequest};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Status;

/// Time for the guest to boot, which includes its own timeouts for the absent network.
const BOOT_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const LOGIN_PROMPT: &str = " login: ";

impl Job<'_> {
    pub(super) async fn test(&mut self, backup: Option<BackupId>) -> Result<(), Status> {
        let newest = self.list().await?.backups.first().map(|newest| newest.id);
        let backup = backup.or(newest).ok_or_else(|| Status::not_found("the repository has no backup"))?;
        let manifest = self.manifest(backup).await?;
        let options = RestoreOptions {
            name: format!("backup-test-{}", self.record.task.0),
            networks: manifest.settings.networks().map(|name| (name.clone(), String::new())).collect(),
            replicas: Some(1),
            ..RestoreOptions::default()
        };
        self.restore(backup, &options).await?;
        let booted = timeout(BOOT_TIMEOUT, self.wait_for_boot()).await.unwrap_or_else(|_| {
            let minutes = BOOT_TIMEOUT.as_secs() / 60;
            Err(format!("is unconfirmed: it showed neither a guest agent nor a login prompt on its serial console within {minutes} minutes"))
        });
        booted.map_err(|cause| {
            Status::failed_precondition(format!(
                "the VM of backup {backup} {cause}; restore it and look at its console"
            ))
        })?;
        self.report(BackupCommand::Tested { attempt: self.record.current() }).await
    }

    async fn wait_for_boot(&self) -> Result<(), String> {
        loop {
            let state = self.state();
            let vm = state.backup_jobs.get(&self.record.task).and_then(|job| state.vms.get(&job.test_vm?));
            let vm = vm.ok_or("was deleted")?;
            // A container's agent comes from the pool, so only the start of its command says anything about the backup.
            let status = vm.spec.container.as_ref().map(|_| &vm.container.status);
            if let Some(problem) = status.and_then(ContainerStatus::start_failure) {
                return Err(format!("did not start ({problem})"));
            }
            if status.is_some_and(|it| it.mounted && it.phase != ContainerPhase::Starting) {
                return Ok(());
            }
            match vm.placement {
                Some(host) if status.is_none() && self.has_booted(host, vm.id).await == Some(true) => {
                    return Ok(());
                }
                None if vm.desired == Desired::Stopped || vm.problem.is_some() => {
                    return Err(format!(
                        "stopped ({})",
                        vm.problem.as_deref().unwrap_or("it was powered off")
                    ));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns `None` if the VM's process does not answer yet.
    async fn has_booted(&self, host: HostId, vm: VmId) -> Option<bool> {
        let (mut client, request) =
            (self.runner.context().clients.agent(host).ok()?, AgentVmRequest { vm_id: vm.0 });
        let status = client.vm_stats(request).await.ok()?.into_inner().status?;
        let console = client.console_log(request).await.ok()?.into_inner().data;
        Some(
            status.agent.is_some_and(|agent| agent.state == "connected")
                || String::from_utf8_lossy(&console).contains(LOGIN_PROMPT),
        )
    }
}
