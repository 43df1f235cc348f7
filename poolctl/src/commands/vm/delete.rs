//! The `poolctl vm delete` command: deletes stopped VMs and optionally their disks.

use crate::{
    batch,
    client::{call, new_meta},
    commands::labels::{Labeled, VmSelection, confirm_deletion},
    failure::Failure,
    output::warning,
    session::Session,
};
use clap::Args;
use proto::v1::{Vm, VmChangeRequest, vm_service_client::VmServiceClient};

/// Arguments of `vm delete`.
#[derive(Debug, Args)]
pub struct DeleteArguments {
    #[command(flatten)]
    selection: VmSelection,
    /// Also delete the disks that were created with the VM, and the VM's snapshots of them; separately attached disks
    /// are kept
    #[arg(long)]
    disks: bool,
    /// Delete by selector without a confirmation prompt
    #[arg(long)]
    yes: bool,
}

/// Deletes VMs and reports which disks were deleted and which were kept.
pub async fn run(arguments: DeleteArguments, session: &mut Session) -> Result<(), Failure> {
    let DeleteArguments { selection, disks, yes } = arguments;
    let vms = selection.names(session).await?;
    if selection.selector.is_some() && !yes {
        confirm_deletion(Labeled::Vm, &vms, if disks { ", including disks" } else { "" }).await?;
    }
    let delete = async |session: &mut Session, vm: String| {
        let request = VmChangeRequest { meta: new_meta(), vm };
        let vm = match disks {
            true => call!(session.client, VmServiceClient, delete_with_disks, request).await?,
            false => call!(session.client, VmServiceClient, delete, request).await?,
        };
        let deleted = if disks { vm.own_disks.as_slice() } else { &[] };
        let sentence = match deleted {
            [] => format!("vm {} deleted", vm.name),
            deleted => format!("vm {} deleted with {}", vm.name, volumes(deleted)),
        };
        session.output.changed(&vm, &sentence)?;
        warn_of_kept(&vm, deleted, if disks { ", since not recorded as created with the VM" } else { "" });
        Ok(())
    };
    batch::each(session, vms, delete).await
}

/// Names the disks of a deleted VM that still exist.
pub fn warn_of_kept(vm: &Vm, deleted: &[String], why: &str) {
    let kept = kept_disks(vm, deleted);
    if !kept.is_empty() {
        warning(&format!(
            "kept{why}: {}; delete with `poolctl volume delete {}`",
            volumes(&kept),
            kept.join(" ")
        ));
    }
}

fn kept_disks(vm: &Vm, deleted: &[String]) -> Vec<String> {
    let firmware = vm.pc.as_ref().map(|pc| &pc.firmware_volume).filter(|name| !name.is_empty());
    vm.disks.iter().chain(firmware).filter(|disk| !deleted.contains(disk)).cloned().collect()
}

fn volumes(names: &[String]) -> String {
    format!("{} {}", if names.len() == 1 { "volume" } else { "volumes" }, names.join(", "))
}
