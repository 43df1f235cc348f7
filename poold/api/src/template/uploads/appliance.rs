//! Imports VMs that are uploaded from a browser, with the same parsing and planning code as `poolctl vm import`.
//!
//! The daemon parses the archive's headers and the descriptor. A sandboxed process decompresses, and reads the manifest and the disks.

use futures::StreamExt as _;
use ovf::{
    Appliance, Inspection, Network, Options, PackageError, Plan, PlannedVm, TakenNames,
    native::WITHOUT_QEMU,
    upload::{Description, describe, describe_decompressed},
};
use pool_state::PoolState;
use poold_core::{
    auth::Principal,
    status::{detailed, found},
};
use poold_host::transfers::{CompleteUpload, Downloads, ImportedVm, ImportedVms, Uploads, VolumeTransfers};
use proto::{
    ByteCount,
    v1::{
        ApplianceOptions, ApplianceSummary, ApplianceVm, FileRange, ImportAppliancePart,
        ImportApplianceRequest, ImportVolumeHeader, ReadApplianceRequest, ReadApplianceResponse,
    },
};
use std::{fs::File, path::Path, pin::pin};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

fn refused(file: &str, remedy: &str, cause: &str) -> Status {
    detailed(
        Code::InvalidArgument,
        "BAD_FILE",
        &format!("file {file}"),
        remedy,
        &format!("{file} can't be imported: {cause}"),
    )
}

/// Runs an appliance parser on the blocking pool and maps its error to a gRPC status.
async fn reading<T: Send + 'static>(
    file: &str,
    work: impl FnOnce() -> Result<T, PackageError> + Send + 'static,
) -> Result<T, Status> {
    let result =
        tokio::task::spawn_blocking(work).await.map_err(|panic| Status::internal(panic.to_string()))?;
    result.map_err(|error| refused(file, &error.remedy(Path::new(file)), &error.to_string()))
}

/// Returns the appliance of a description. The start of a compressed file reaches the sandbox as an upload of its own.
async fn complete(
    copies: &VolumeTransfers,
    uploads: &Uploads,
    file: &str,
    description: Description,
) -> Result<Appliance, Status> {
    let (packing, head) = match description {
        Description::Complete(appliance) => return Ok(appliance),
        Description::Compressed(packing, head) => (packing, head),
    };
    let (id, uploads, launch) =
        (format!("head-{:016x}", rand::random::<u64>()), uploads.clone(), copies.supervisor.launch());
    let decompress = move || {
        let upload = uploads.add(&id, head.len() as u64, 0, &head).and_then(|_| uploads.lock_complete(&id));
        let upload = upload.map_err(|error| super::refused(&id, &error))?;
        let head = Downloads { launch, folder: upload.folder().to_owned() }.decompress_head(&upload);
        upload.remove();
        head
    };
    let head = reading(file, move || Ok(decompress())).await??;
    reading(file, move || describe_decompressed(packing, head)).await
}

/// Adapts the VM of a native descriptor to what the pool can run.
fn fit_to_pool(state: &PoolState, appliance: &mut Appliance) -> Result<(), Status> {
    for machine in appliance.machines.iter_mut().filter(|machine| machine.native.is_some()) {
        if state.hosts.values().all(|host| host.qemu.version.is_empty()) {
            machine.use_builtin_machine();
            appliance.assumptions.push(WITHOUT_QEMU.to_owned());
        }
    }
    Ok(())
}

/// Inspects an appliance from excerpts of its file. Returns a summary, or the next byte range that is needed.
pub async fn read(
    copies: &VolumeTransfers,
    uploads: &Uploads,
    request: ReadApplianceRequest,
) -> Result<ReadApplianceResponse, Status> {
    let ReadApplianceRequest { file, size_bytes, excerpts, options } = request;
    if size_bytes > catalogue::IMAGE_BYTES_MAX {
        let cause = format!("uploads are limited to {}", ByteCount(catalogue::IMAGE_BYTES_MAX));
        return Err(refused(&file, "use `poolctl vm import`", &cause));
    }
    let excerpts = excerpts.into_iter().map(|excerpt| (excerpt.offset, excerpt.data)).collect();
    let mut appliance = match reading(&file, move || ovf::inspect(size_bytes, excerpts)).await? {
        Inspection::Done(description) => complete(copies, uploads, &file, description).await?,
        Inspection::Needs(range) => {
            let length = u32::try_from(range.end - range.start).unwrap_or(u32::MAX);
            return Ok(ReadApplianceResponse {
                needs: Some(FileRange { offset: range.start, length }),
                summary: None,
            });
        }
    };
    fit_to_pool(&copies.context.consensus.local(), &mut appliance)?;
    let summary = summary(&appliance, &file);
    if let Some(options) = options {
        // A q35 VM would need its firmware image, which only the import itself creates.
        let options = ApplianceOptions { keep_models: false, ..options };
        appliance.machines.iter_mut().for_each(ovf::Machine::use_builtin_machine);
        let plan = plan(&*copies.context.read().await?, &appliance, &file, options)?;
        let disks = plan.machines.iter().flat_map(|machine| &machine.disks);
        copies.check_vms(&plan.request(disks.map(|it| it.disk.capacity_bytes.unwrap_or(0)))).await?;
    }
    Ok(ReadApplianceResponse { needs: None, summary: Some(summary) })
}

fn summary(appliance: &Appliance, file: &str) -> ApplianceSummary {
    let vms = appliance.machines.iter().map(|machine| ApplianceVm {
        name: machine.name.clone(),
        vcpus: machine.vcpus,
        memory_bytes: machine.memory_bytes,
        disks: u32::try_from(machine.disks.iter().filter(|disk| !disk.is_firmware).count())
            .unwrap_or(u32::MAX),
        has_macs: machine.nics.iter().any(|nic| nic.mac.is_some()),
    });
    ApplianceSummary {
        vms: vms.collect(),
        networks: appliance.networks(),
        ordered: appliance.is_ordered(),
        default_name: appliance.default_name(Path::new(file)).unwrap_or_default(),
        notes: appliance.notes(),
        has_firewall: appliance.has_firewall(),
    }
}

fn plan(
    state: &PoolState,
    appliance: &Appliance,
    file: &str,
    options: ApplianceOptions,
) -> Result<Plan, Status> {
    let ApplianceOptions { name, networks, keep_models, firewall } = options;
    let nets: Vec<Network> =
        networks.into_iter().map(|(theirs, ours)| Network { theirs: Some(theirs), ours }).collect();
    let taken = TakenNames {
        vms: state.vms.values().map(|vm| vm.name.clone()).collect(),
        volumes: state.volumes.values().map(|volume| volume.name.clone()).collect(),
    };
    let options = Options {
        file: Path::new(file),
        name: Some(name.as_str()).filter(|name| !name.is_empty()),
        nets: &nets,
        keep_models,
        firewall: firewall.as_ref().map(|sets| sets.names.as_slice()),
    };
    Plan::new(appliance, options, &taken).map_err(|error| {
        refused(
            file,
            "choose a name, a network for each one in the file, and a firewall if it has one",
            &error.to_string(),
        )
    })
}

/// Creates the VMs of an uploaded appliance. If `cancelled` completes before the last disk is imported, only the upload
/// remains.
pub async fn import(
    copies: &VolumeTransfers,
    uploads: &Uploads,
    principal: &Principal,
    (request, upload): (ImportApplianceRequest, CompleteUpload),
    cancelled: impl Future<Output = ()> + Send,
) -> Result<ImportAppliancePart, Status> {
    let ImportApplianceRequest { meta, file, options, upload: _ } = request;
    let path = upload.folder().join(upload.file());
    let description = reading(&file, move || describe(&File::open(&path)?, path.metadata()?.len())).await?;
    let mut appliance = complete(copies, uploads, &file, description).await?;
    let downloads = Downloads { launch: copies.supervisor.launch(), folder: upload.folder().to_owned() };
    let (mut reader, mut cancelled) = (downloads.read_appliance(&upload)?, pin!(cancelled));
    let (disk_bytes, mut warnings) = tokio::select! {
        opened = reader.appliance() => opened?,
        () = &mut cancelled => return Err(Status::cancelled("the client has disconnected")),
    };
    if disk_bytes.len() != appliance.machines.iter().map(|machine| machine.disks.len()).sum::<usize>() {
        return Err(Status::internal(
            "poold and poold-vm find different disks; install the same version of both",
        ));
    }
    let state = copies.context.read().await?;
    // This can drop only the last disk, which has the UEFI variables.
    fit_to_pool(&state, &mut appliance)?;
    let plan = plan(&state, &appliance, &file, options.unwrap_or_default())?;
    let parts = ReceiverStream::new(reader.parts(disk_bytes.len())).take_until(cancelled);
    let (header, named) =
        (ImportVolumeHeader { meta, ..Default::default() }, plan.request(disk_bytes.into_iter()));
    let ImportedVms { vms, state } = copies.import_all(principal, header, named, parts).await?;
    for (ImportedVm { vm, boot, notes }, PlannedVm { name, macs, disks, .. }) in
        vms.into_iter().zip(&plan.machines)
    {
        let nics = &found(state.vm(vm))?.spec.nics;
        let is_kept = |mac: &str| nics.iter().any(|nic| nic.mac == mac.parse().ok());
        for mac in macs.iter().filter(|mac| !mac.is_empty() && !is_kept(mac)) {
            warnings.push(format!("vm {name} gets a new MAC address, since the pool can't assign it {mac}"));
        }
        warnings.extend(notes.iter().map(|note| format!("vm {name}: {note}")));
        if let Some(boot) = boot.filter(|boot| !boot.boots && !boot.needs_q35) {
            let alone = if disks.len() > 1 { " from its first disk alone" } else { "" };
            warnings.push(format!("vm {name} can't boot{alone}: {}; {}", boot.found, boot.remedy));
        }
    }
    drop(tokio::task::spawn_blocking(move || upload.remove()));
    Ok(ImportAppliancePart { vms: plan.machines.into_iter().map(|machine| machine.name).collect(), warnings })
}
