//! Creates the pool's firmware images from the packages of a host.
//!
//! The host that serves the request may be a witness or lack QEMU. It therefore asks a host with QEMU to collect and
//! replicate the files, and only proposes the image.

use pool_state::{
    Command, Outcome, PoolState,
    command::ImageCommand,
    spec::VmSpec,
    state::{ContentHash, FirmwareSupport, Host},
};
use poold_core::{
    auth::Principal,
    context::NodeContext,
    status::{detailed, found, unexpected},
};
use proto::{
    ByteCount, HostId, ImageId,
    v1::{AgentFirmware, AgentFirmwareRequest, ImportFirmwareRequest},
};
use qemu::{
    firmware::FirmwareFile,
    host::{CollectError, collect_firmware, replace_variables, warnings},
};
use std::{path::Path, time::Duration};
use tonic::{Code, Status};

/// Timeout for a host to collect and replicate about 10 MiB.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of a firmware import.
pub struct Imported {
    pub image: ImageId,
    pub warnings: Vec<String>,
    /// Whether the pool had the image already.
    pub unchanged: bool,
}

/// Reads this host's firmware packages. Returns the image's bytes, and its description without digest and holders.
///
/// # Errors
/// A package is missing, or the request's variable store does not fit.
pub async fn collect(request: AgentFirmwareRequest) -> Result<(Vec<u8>, AgentFirmware), Status> {
    let work = move || -> Result<_, CollectError> {
        let mut image = collect_firmware(Path::new("/"))?;
        if let Some(store) = request.variables {
            replace_variables(&mut image, store.into())?;
        }
        let data = image.encode();
        let described = AgentFirmware {
            size_bytes: data.len() as u64,
            uefi: image.get(FirmwareFile::UefiCode).is_ok(),
            secure_boot: image.get(FirmwareFile::SecureBootCode).is_ok(),
            warnings: warnings(&image),
            ..AgentFirmware::default()
        };
        Ok((data, described))
    };
    let done =
        tokio::task::spawn_blocking(work).await.map_err(|panic| Status::internal(panic.to_string()))?;
    done.map_err(|error| Status::failed_precondition(error.to_string()))
}

/// Returns the hosts that are up and can run q35 VMs.
pub fn hosts_with_qemu(state: &PoolState) -> impl Iterator<Item = &Host> {
    state.members().filter(|host| host.is_up() && !host.qemu.version.is_empty())
}

/// Imports a firmware image if a VM with this spec needs one and the pool has none that suits it.
///
/// # Errors
/// No host has the firmware files.
pub async fn ensure(context: &NodeContext, principal: &Principal, spec: &VmSpec) -> Result<(), Status> {
    let state = context.consensus.local();
    let is_needed = spec.pc.as_ref().is_some_and(|pc| state.default_firmware(pc).is_none());
    if !is_needed || poold_core::dry_run::is_running() {
        return Ok(());
    }
    // Finish even if the client's attempt times out, so that its next attempt finds the image.
    let (context, principal) = (context.clone(), principal.clone());
    let work =
        tokio::spawn(async move { import(&context, &principal, ImportFirmwareRequest::default()).await });
    let imported = work.await.map_err(|panic| Status::internal(panic.to_string()))??;
    for warning in imported.warnings {
        tracing::warn!(image = %imported.image, "firmware was imported, but {warning}");
    }
    Ok(())
}

/// Imports a firmware image. Idempotent: the default name is derived from the content.
///
/// # Errors
/// No host has the firmware files, or the pool rejects the image.
pub async fn import(
    context: &NodeContext,
    principal: &Principal,
    request: ImportFirmwareRequest,
) -> Result<Imported, Status> {
    let ImportFirmwareRequest { meta, name, host, variables } = request;
    let state = context.read().await?;
    let hosts = match host.as_str() {
        "" => hosts_with_qemu(&state).collect(),
        host => vec![found(state.resolve_host(host))?],
    };
    let AgentFirmware { blake3, size_bytes, holders, uefi, secure_boot, warnings } =
        collect_best(context, &hosts, AgentFirmwareRequest { variables }).await?;
    let name = if name.is_empty() { format!("firmware-{blake3:.8}") } else { name };
    let blake3: ContentHash = blake3.parse().map_err(|error| Status::internal(format!("{error}")))?;
    let existing = |state: &PoolState| {
        let image = state.images.values().find(|image| image.name == name && image.blake3 == blake3)?;
        Some(Imported { image: image.id, warnings: warnings.clone(), unchanged: true })
    };
    if let Some(imported) = existing(&state) {
        return Ok(imported);
    }
    let create = ImageCommand::CreateFirmwareImage {
        name: name.clone(),
        blake3,
        size: ByteCount(size_bytes),
        holders: holders.into_iter().map(HostId).collect(),
        support: FirmwareSupport { uefi, secure_boot },
    };
    match context.change(principal, meta, Command::Image(create)).await {
        Ok((Outcome::Image(image), _)) => Ok(Imported { image, warnings, unchanged: false }),
        Ok((outcome, _)) => Err(unexpected(outcome)),
        // A concurrent request may have imported the same files.
        Err(status) => existing(&*context.read().await?).ok_or(status),
    }
}

/// Asks the hosts in turn until one has all firmware files. Otherwise returns the most complete image.
async fn collect_best(
    context: &NodeContext,
    hosts: &[&Host],
    request: AgentFirmwareRequest,
) -> Result<AgentFirmware, Status> {
    let refused = |cause: &str, remedy: &str| {
        detailed(Code::FailedPrecondition, "FIRMWARE_NOT_IMPORTED", "firmware", remedy, cause)
    };
    let mut failure = refused(
        "no host that is up has QEMU",
        "install qemu-system-x86, ovmf and swtpm on the hosts; `poolctl host show` has each host's state",
    );
    let mut partial = Vec::new();
    for host in hosts.iter().filter(|host| !host.is_witness()) {
        let call = async {
            let client = context.clients.transfer(host.id);
            let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
            client.collect_firmware(request.clone()).await.map(tonic::Response::into_inner)
        };
        let answer = tokio::time::timeout(COLLECT_TIMEOUT, call).await;
        match answer.unwrap_or_else(|_| Err(Status::unavailable("it did not answer in time"))) {
            Ok(firmware) if firmware.uefi && firmware.secure_boot => return Ok(firmware),
            Ok(firmware) => partial.push(firmware),
            Err(status) => failure = refused(&format!("host {}: {}", host.name, status.message()), ""),
        }
    }
    partial.into_iter().max_by_key(|firmware| (firmware.secure_boot, firmware.uefi)).ok_or(failure)
}
