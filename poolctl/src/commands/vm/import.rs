//! The `poolctl vm import` command: creates VMs from another hypervisor's appliance.
//!
//! ```text
//!  .ova or .ovf ─▶ package (manifest, descriptor) ─▶ plan ─▶ one call with all disks ─▶ VMs, and a group if they start in order
//! ```
//! The import is atomic: if this program or its connection fails, the pool discards everything from the incomplete
//! call.

use super::warn_of_macs;
use crate::{
    client::{call, new_meta},
    commands::admin::upgrade::require_level,
    commands::volume::{DiskFile, upload_disks},
    failure::{Exit, Failure},
    input::spawn_reader,
    output::warning,
    progress::Upload,
    reference,
    session::Session,
};
use clap::{Args, ValueHint};
use ovf::{Network, OpenDisk, Options, Package, PackageError, Plan, TakenNames};
use proto::{
    Feature,
    limits::volume_bytes,
    v1::{
        self, ImportVolumeHeader, ListVmsRequest, ListVolumesRequest, NewDisk, NewVms,
        vm_service_client::VmServiceClient, volume_service_client::VolumeServiceClient,
    },
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// `poolctl vm import …`
#[derive(Debug, Args)]
pub struct ImportArguments {
    /// Appliance: an .ova file, or an .ovf file with its disks in the same directory
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,
    /// Name of the new VM. For several VMs: name of their group, and prefix for their names if these are taken
    /// [default: the name in the appliance]
    #[arg(long, value_parser = reference::name)]
    name: Option<String>,
    /// Map a network of the appliance to one of the pool, such as "VM Network=lan"; may be repeated. `lan` alone maps
    /// all other networks, and `NAME=` omits the NICs on that network
    #[arg(long = "net", value_name = "NAME=NETWORK")]
    nets: Vec<Network>,
    /// Number of replicas of the disks [default: the pool's replicas-default]
    #[arg(long, value_parser = reference::whole(1, u32::MAX))]
    replicas: Option<u32>,
    /// Use the q35 machine with the original disk controller (PVSCSI, LSI SAS) and NIC model (vmxnet3, e1000)
    #[arg(long)]
    keep_models: bool,
}

/// Runs `poolctl vm import`.
///
/// # Errors
/// Fails if the appliance is damaged or incomplete, or the pool rejects it. Nothing is created in that case.
pub async fn run(arguments: ImportArguments, session: &mut Session) -> Result<(), Failure> {
    let ImportArguments { file, name, nets, replicas, keep_models } = arguments;
    let path = file.clone();
    let package = Arc::new(read(&file, move || Package::open(&path)).await?);
    let options = Options { file: &file, name: name.as_deref(), nets: &nets, keep_models };
    let plan = |taken: &TakenNames| {
        Plan::new(package.appliance(), options, taken).map_err(|error| {
            Failure::new(Exit::Usage, "BAD_FILE", format!("file {}", file.display()), error.to_string())
                .with_remedy(error.remedy())
        })
    };
    // Validate the options before reading the disks or contacting the pool.
    plan(&TakenNames::default())?;
    if keep_models {
        require_level(session, Feature::Q35, "--keep-models").await?;
    }
    package.appliance().notes().iter().for_each(|note| warning(note));
    let shared = Arc::clone(&package);
    let mut opened = read(&file, move || open_disks(&shared)).await?.into_iter();
    let plan = plan(&taken_names(session).await?)?;
    let machines = &plan.machines;
    let (mut files, mut vms) = (Vec::new(), Vec::new());
    for machine in machines {
        let mut disks = Vec::new();
        for (disk, OpenDisk { source, size_bytes, path, .. }) in machine.disks.iter().zip(&mut opened) {
            disks.push(NewDisk { name: disk.name.clone(), size_bytes: volume_bytes(size_bytes) });
            files.push(DiskFile { path, source });
        }
        vms.push(machine.request(disks));
    }
    let (group, delay_s) =
        plan.group.as_ref().map_or_else(Default::default, |it| (it.name.clone(), it.delay_s));
    let header = ImportVolumeHeader {
        meta: new_meta(),
        replicas: replicas.unwrap_or(0),
        vms: Some(Box::new(NewVms { vms, group, delay_s })),
        ..ImportVolumeHeader::default()
    };
    let send = |channel, parts| async move { VmServiceClient::new(channel).import(parts).await };
    let made = upload_disks(session, header, files, send).await?;
    for (v1::ImportedVm { vm, boot }, machine) in made.vms.into_iter().zip(machines) {
        let vm = vm.unwrap_or_default();
        warn_of_macs(&vm, &machine.macs);
        vm.notes.iter().for_each(|note| warning(&format!("vm {}: {note}", vm.name)));
        if let Some(boot) = boot.filter(|boot| !boot.boots && !boot.needs_q35) {
            // For a VM with several disks, say that only the first was inspected: /boot may be on another disk.
            let alone = if machine.disks.len() > 1 { " from its first disk alone" } else { "" };
            warning(&format!("vm {} can't boot{alone}: {}; {}", vm.name, boot.found, boot.remedy));
        }
        let sentence = format!("vm {} imported; start it with `poolctl vm start {}`", vm.name, vm.name);
        session.output.changed(&vm, &sentence)?;
    }
    if let Some(group) = &plan.group {
        warning(&format!("to start the VMs in order, run `poolctl group start {}`", group.name));
    }
    Ok(())
}

/// Reads the appliance on a separate thread, so that a signal can still end the command.
async fn read<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> Result<T, PackageError> + Send + 'static,
) -> Result<T, Failure> {
    let result = spawn_reader(work).await.map_err(|panic| Failure::local("reading the appliance", panic))?;
    result.map_err(|error| {
        Failure::new(Exit::Failed, "BAD_FILE", format!("file {}", path.display()), error.to_string())
            .with_remedy(error.remedy(path))
    })
}

/// Verifies an appliance against its manifest, and opens all its disks in the order in which they will be imported.
fn open_disks(package: &Package) -> Result<Vec<OpenDisk>, PackageError> {
    let mut bar = None;
    let (disks, warnings) = package.open_disks(&mut |done, len| {
        bar.get_or_insert_with(|| Upload::checked(len)).sent(done);
        bar.take_if(|_| done == len);
    })?;
    warnings.iter().for_each(|text| warning(text));
    Ok(disks)
}

async fn taken_names(session: &Session) -> Result<TakenNames, Failure> {
    let vms = call!(session.client, VmServiceClient, list, ListVmsRequest::default()).await?.vms;
    let volumes =
        call!(session.client, VolumeServiceClient, list, ListVolumesRequest::default()).await?.volumes;
    Ok(TakenNames {
        vms: vms.into_iter().map(|vm| vm.name).collect(),
        volumes: volumes.into_iter().map(|volume| volume.name).collect(),
    })
}
