//! Inspects how a disk boots before a VM or a template is created from it.

use super::exports::{VolumeTransfers, broken};
use super::machine_choice::{Choice, depends_on_disk};
use crate::{images::firmware::hosts_with_qemu, supervisor::Machine};
use pool_state::{
    PoolState,
    state::{NewTemplate, Vm},
};
use poold_core::{
    auth::Principal,
    convert::spec,
    status::{detailed, found},
};
use proto::{
    VolumeId,
    v1::{BootInspection, CreateVmRequest},
};
use std::{sync::Arc, time::Duration};
use tonic::{Code, Status};

/// Timeout for the volume process to close a volume after a boot check. Later operations on the volume would have to
/// wait for the close anyway.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time after which a VM is created without the inspection of its disk, such as when no replica answers.
const CHOICE_TIMEOUT: Duration = Duration::from_secs(30);

impl VolumeTransfers {
    /// Adds the q35 settings that the first disk needs to the request for a new VM. Returns notes for the user.
    ///
    /// # Errors
    /// The request is invalid, or this host is a witness and can't open the disk.
    pub async fn choose_machine(
        &self,
        principal: &Principal,
        state: &PoolState,
        request: &mut CreateVmRequest,
    ) -> Result<Vec<String>, Status> {
        let (named, spec) =
            (request.spec.clone().unwrap_or_default(), spec::from_create_request(state, request)?);
        let is_open = request.disk_size_bytes == 0
            && depends_on_disk(&named, &spec)
            && hosts_with_qemu(state).next().is_some();
        let Some(disk) = spec.disks.first().filter(|_| is_open) else { return Ok(Vec::new()) };
        if self.context.witness {
            return Err(Status::unavailable(
                "a witness can't inspect the disk of a new VM; use another host",
            ));
        }
        let inspected =
            tokio::time::timeout(CHOICE_TIMEOUT, self.inspect(principal, disk.volume, &spec.cmdline)).await;
        let boot = match inspected.unwrap_or_else(|_| Err(Status::deadline_exceeded("the read timed out"))) {
            Ok(boot) => boot,
            Err(status) => {
                return Ok(vec![format!(
                    "its machine was chosen without reading its disk: {}",
                    status.message()
                )]);
            }
        };
        let Some(choice) = Choice::new(&named, &spec, None, &boot) else { return Ok(Vec::new()) };
        request.spec = Some(choice.applied_to(named));
        Ok(choice.notes)
    }

    /// Checks that a template's VMs will boot from the disk of its source VM. A running VM has proved that already. A
    /// disk that can't be inspected, because it is open elsewhere, is accepted.
    ///
    /// # Errors
    /// Fails if the disk is not bootable.
    pub async fn check_vm_boots(
        &self,
        principal: &Principal,
        vm: &Vm,
        template: &NewTemplate,
    ) -> Result<(), Status> {
        let has_booted = vm.placement.is_some() || vm.is_stored();
        // Inspect only single-disk VMs: with several disks, `/boot` may not be on the first.
        let only =
            vm.spec.volumes().next().filter(|_| vm.spec.disks.len() == 1 && vm.spec.container.is_none());
        let Some(disk) =
            only.filter(|_| !has_booted && template.spec.kernel.is_none() && template.spec.pc.is_none())
        else {
            return Ok(());
        };
        match self.inspect(principal, disk, &template.spec.cmdline).await {
            Ok(boot) => check_boots(template, &boot),
            Err(error) => {
                tracing::warn!(volume = %disk, %error, "can't inspect whether the volume boots");
                Ok(())
            }
        }
    }

    async fn inspect(
        &self,
        principal: &Principal,
        volume: VolumeId,
        cmdline: &str,
    ) -> Result<BootInspection, Status> {
        let inspect = |machine: Machine| async move {
            machine.volume_inspect(cmdline).await.map_err(|error| broken(&error))
        };
        self.read_unused(principal, volume, inspect).await
    }

    /// Opens an unused volume in a transfer session, and calls `read` with its process.
    pub(super) async fn read_unused<T, Read: Future<Output = Result<T, Status>>>(
        &self,
        principal: &Principal,
        volume: VolumeId,
        read: impl FnOnce(Machine) -> Read,
    ) -> Result<T, Status> {
        let transfer_session = self.context.transfer_sessions.begin();
        let (_, state) = self
            .context
            .change(principal, None, self.begin_session_command(volume, &transfer_session))
            .await?;
        let object = format!("volume {}", found(state.volume(volume))?.name);
        let looked = match self.wait_until_open(volume, transfer_session.key(), None).await {
            Ok(machine) => read(machine).await,
            Err(status) => Err(status),
        };
        let result = looked.as_ref().map(drop).map_err(Clone::clone);
        self.end_session(&object, (volume, transfer_session), &result).await?;
        let mut states = self.context.consensus.watch();
        let is_closed =
            |state: &Arc<PoolState>| state.volumes.get(&volume).is_none_or(|volume| volume.service.is_none());
        // Wait for the volume to close. A timeout is harmless, because the volume's next user waits for that too.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, states.wait_for(is_closed)).await;
        looked
    }
}

/// Checks that a template's VMs can boot from this disk, unless the template has its own kernel or firmware.
pub(super) fn check_boots(template: &NewTemplate, boot: &BootInspection) -> Result<(), Status> {
    if boot.boots || template.spec.kernel.is_some() || template.spec.pc.is_some() {
        return Ok(());
    }
    let object = format!("template {}", template.name);
    let cause = format!("no VM can boot from this disk: {}", boot.found);
    Err(detailed(Code::FailedPrecondition, "DISK_NOT_BOOTABLE", &object, &boot.remedy, &cause))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pool_state::spec::VmSpec;
    use poold_core::status::reason;
    use proto::ImageId;

    #[test]
    fn a_disk_that_does_not_boot_is_refused_unless_the_template_has_a_kernel() {
        let boot = BootInspection {
            boots: false,
            found: "it is empty".into(),
            remedy: "fill it".into(),
            ..Default::default()
        };
        let template = |kernel| {
            let spec = VmSpec { kernel, ..VmSpec::default() };
            NewTemplate { name: "golden".into(), user: String::new(), spec, source: None, automatic: false }
        };
        let refused = check_boots(&template(None), &boot).unwrap_err();
        assert_eq!(
            (refused.code(), reason(&refused).as_str()),
            (Code::FailedPrecondition, "DISK_NOT_BOOTABLE")
        );
        assert!(refused.message().contains("it is empty"), "{refused}");
        check_boots(&template(Some(ImageId(7))), &boot).unwrap();
        check_boots(&template(None), &BootInspection { boots: true, ..boot }).unwrap();
    }
}
