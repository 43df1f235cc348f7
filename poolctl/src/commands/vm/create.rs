//! The `poolctl vm create` command: creates a VM from volumes or from a template.

use super::{
    disks::take_sizes,
    from,
    from::FromArguments,
    nics::{self, NewNics},
    pc,
    settings::Settings,
    warn_of_macs,
};
use crate::{
    client::{ATTEMPT_LIMIT, call, new_meta},
    commands::labels::NewMetadata,
    failure::{Exit, Failure},
    output::warning,
    reference,
    session::Session,
    sizes,
};
use clap::Args;
use proto::{
    ByteCount, MacAddress,
    units::name,
    v1::{self, CreateVmRequest, vm_service_client::VmServiceClient},
};
use std::path::Path;

/// Timeout for a creation in which the pool reads the first disk to choose the machine.
pub const INSPECTION_LIMIT: std::time::Duration = std::time::Duration::from_secs(45);

/// Arguments of `poolctl vm create`.
#[derive(Debug, Args)]
#[command(after_help = nics::OPTIONS_HELP)]
pub struct CreateArguments {
    /// Name of the new VM
    #[arg(value_parser = reference::name)]
    pub name: String,
    #[command(flatten)]
    pub from: FromArguments,
    /// Number of vCPUs [default with --from: the template's]
    #[arg(long, required_unless_present = "from", value_parser = reference::whole(1, u32::MAX))]
    pub vcpus: Option<u32>,
    /// Memory, such as 2GiB [default with --from: the template's]
    #[arg(long, required_unless_present = "from", value_parser = reference::size)]
    pub memory: Option<ByteCount>,
    /// Volume to attach as a disk (vda, vdb, …), or the size of a new one, such as 10GiB; may be repeated or a
    /// comma-separated list
    #[arg(long = "disk", value_name = "VOLUME|SIZE", value_parser = reference::name, value_delimiter = ',')]
    pub disks: Vec<String>,
    /// Network to attach a NIC to, with its options; may be repeated or a comma-separated list
    #[arg(long = "net", value_name = "NETWORK[,OPTIONS]", value_parser = nics::new_nics)]
    pub nets: Vec<NewNics>,
    /// MAC address of each NIC, in the order of --net; may be repeated or a comma-separated list [default: chosen by
    /// the pool]
    #[arg(long = "mac", value_name = "MAC", requires = "nets", value_delimiter = ',')]
    pub macs: Vec<MacAddress>,
    /// Kernel image [default: the kernel in /boot of the first disk]
    #[arg(long, value_name = "IMAGE", value_parser = reference::name)]
    pub kernel: Option<String>,
    /// Initrd image
    #[arg(long, value_name = "IMAGE", requires = "kernel", value_parser = reference::name)]
    pub initrd: Option<String>,
    /// Use 2 MiB huge pages for guest memory; hosts reserve them with `sysctl vm.nr_hugepages`
    #[arg(long)]
    pub hugepages: bool,
    #[command(flatten)]
    pub metadata: NewMetadata,
    #[command(flatten)]
    pub settings: Settings,
}

/// Runs `poolctl vm create`.
///
/// # Errors
/// Fails if the arguments are inconsistent or the pool rejects the request.
pub async fn run(arguments: CreateArguments, session: &mut Session) -> Result<(), Failure> {
    let CreateArguments {
        name,
        from,
        vcpus,
        memory,
        mut disks,
        nets,
        macs,
        kernel,
        initrd,
        hugepages,
        metadata,
        settings,
    } = arguments;
    let nics = with_macs(nics::all(nets), &macs)?;
    let memory_bytes = memory.map(|memory| sizes::whole("memory", memory));
    let mut spec = v1::VmSpec { nics, ..settings.into() };
    let metadata = metadata.check()?.map(v1::Metadata::from);
    let new_disk_bytes = take_sizes(&mut disks, session).await?;
    if let Some(template) = &from.from {
        let spec = v1::VmSpec {
            vcpus,
            memory_bytes,
            disks,
            kernel,
            initrd,
            huge_pages: hugepages.then_some(true),
            ..spec
        };
        let base = v1::CreateVmFromTemplateRequest {
            name,
            template: template.clone(),
            spec: Some(spec),
            metadata,
            new_disk_bytes,
            ..Default::default()
        };
        return from::run(base, from, session).await;
    }
    let plain = spec.nics.iter().take_while(|nic| nic.options.is_none()).count();
    let (nets, macs): (Vec<String>, Vec<String>) =
        spec.nics.drain(..plain).map(|nic| (nic.network, nic.mac)).unzip();
    let request = CreateVmRequest {
        meta: new_meta(),
        name,
        // The defaults are never used, because clap requires `--vcpus` and `--memory` when no template is given.
        vcpus: vcpus.unwrap_or_default(),
        memory_bytes: memory_bytes.unwrap_or_default(),
        disks,
        kernel: kernel.unwrap_or_default(),
        initrd: initrd.unwrap_or_default(),
        // These settings have their own fields in the request.
        cmdline: spec.cmdline.take().unwrap_or_default(),
        ha: spec.ha.take().unwrap_or_default(),
        ha_priority: spec.ha_priority.take().unwrap_or_default(),
        nets,
        macs,
        cpu_profile: spec.cpu_profile.take().unwrap_or_default(),
        cluster: spec.cluster.take().unwrap_or_default(),
        huge_pages: hugepages,
        spec: Some(spec),
        disk_size_bytes: from.disk_size.map_or(0, |size| sizes::whole("disk size", size)),
        metadata,
        new_disk_bytes,
    };
    send(request, session).await
}

/// Creates a VM without a template, and tells the user about choices that the pool has made.
async fn send(request: CreateVmRequest, session: &mut Session) -> Result<(), Failure> {
    let macs = request.macs.clone();
    let newer = request.spec.clone().unwrap_or_default();
    let limit =
        if request.kernel.is_empty() && !request.disks.is_empty() { INSPECTION_LIMIT } else { ATTEMPT_LIMIT };
    let made = call!(session.client, VmServiceClient, create, request, within limit).await;
    let vm = made.map_err(|failure| import_first(failure, |path| path.is_file()))?;
    warn_of_macs(&vm, &macs);
    pc::warn_of_notes(&vm);
    if let Some(reason) = pc::why_q35(&newer, &vm) {
        warning(&reason);
    }
    if vm.disks.is_empty() && vm.kernel.is_empty() && vm.pc.is_none() {
        warning(&format!(
            "warning: vm {} has neither a disk nor a kernel to boot from; delete it and create it again with --disk or --kernel",
            vm.name
        ));
    }
    let sentence = format!("vm {} created; start it with `poolctl vm start {}`", vm.name, vm.name);
    session.output.changed(&vm, &sentence)
}

/// Assigns the `--mac` addresses to the NICs by position.
fn with_macs(mut nics: Vec<v1::Nic>, macs: &[MacAddress]) -> Result<Vec<v1::Nic>, Failure> {
    let usage = |cause: &str, remedy: &str| {
        Failure::new(Exit::Usage, "USAGE", "command line", cause).with_remedy(remedy)
    };
    if macs.len() > nics.len() {
        return Err(usage("there are more MAC addresses than networks", "give a --net for each --mac"));
    }
    for (nic, mac) in nics.iter_mut().zip(macs) {
        if !nic.mac.is_empty() {
            return Err(usage("a NIC has two MAC addresses", "use either --mac or --net NETWORK,mac=MAC"));
        }
        nic.mac = mac.to_string();
    }
    Ok(nics)
}

/// If an image or volume was not found but a local file of that name exists, changes the remedy to importing the file.
pub(super) fn import_first(failure: Failure, is_file: impl Fn(&Path) -> bool) -> Failure {
    let commands = [("IMAGE_NOT_FOUND", "image "), ("VOLUME_NOT_FOUND", "volume ")];
    let meant = commands.iter().find(|(reason, _)| *reason == failure.reason).and_then(|(_, kind)| {
        let path = Path::new(failure.object.strip_prefix(kind)?);
        let name = path.file_stem().filter(|_| is_file(path))?.to_str()?;
        let name = name::suggest_valid(name).unwrap_or_else(|| name.to_owned());
        Some(format!(
            "import the file with `poolctl {kind}import {name} {}`, then use the name {name}",
            images::quoted(path)
        ))
    });
    match meant {
        Some(remedy) => failure.with_remedy(remedy),
        None => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_named_like_an_image_is_to_be_imported() {
        let failure = |reason: &str, object: &str| {
            let failure = Failure::new(Exit::NotFound, reason, object, "there is none").with_remedy("list");
            import_first(failure, |path| path != Path::new("gone")).remedy
        };
        assert_eq!(
            failure("IMAGE_NOT_FOUND", "image ./vmlinux"),
            "import the file with `poolctl image import vmlinux ./vmlinux`, then use the name vmlinux"
        );
        assert_eq!(
            failure("VOLUME_NOT_FOUND", "volume my disk.qcow2"),
            "import the file with `poolctl volume import my-disk 'my disk.qcow2'`, then use the name my-disk"
        );
        assert_eq!(failure("IMAGE_NOT_FOUND", "image gone"), "list");
        assert_eq!(failure("VM_NOT_FOUND", "vm ./vmlinux"), "list");
    }
}
