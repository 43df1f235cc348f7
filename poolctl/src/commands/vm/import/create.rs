//! Creates the VMs of an import in one call. If this program or its connection fails, the pool discards everything.

use super::{
    arguments::ImportArguments,
    origin::{Content, Origin, in_thread},
    plan::{self, VmPlan},
};
use crate::{
    client::{call, new_meta},
    commands::{
        vm::{pc::warn_of_notes, warn_of_macs},
        volume::{
            source::{DiskFile, PartSink, file_failure},
            upload_disks,
        },
    },
    failure::Failure,
    output::warning,
    progress::Upload,
    session::Session,
};
use ovf::{
    TakenNames,
    native::{WITHOUT_QEMU, files},
};
use proto::v1::{
    ImportVolumeHeader, ImportedVm, ListHostsRequest, ListVmsRequest, ListVolumesRequest, NewVms,
    host_service_client::HostServiceClient, vm_service_client::VmServiceClient,
    volume_service_client::VolumeServiceClient,
};
use std::collections::BTreeMap;

/// Imports the VMs of a source that is not in use.
pub async fn at_once(
    mut origin: Origin,
    arguments: &ImportArguments,
    session: &mut Session,
) -> Result<(), Failure> {
    let edited = VmPlan::read(&origin, arguments).await?;
    check(&origin, arguments)?;
    if edited.is_none() && !matches!(origin.content, Content::Package(_)) && !has_qemu(session).await? {
        warning(WITHOUT_QEMU);
        origin.appliance.machines[0].use_builtin_machine();
    }
    let (disks, origin) = in_thread(move || {
        origin.check_disks()?;
        if let Content::Remote(hypervisor) = &mut origin.content {
            hypervisor.check_is_off()?;
            hypervisor.check_stays_off()?;
        }
        Ok((origin.open_disks()?, origin))
    })
    .await?;
    let sizes = Vec::from_iter(disks.iter().filter_map(|disk| disk.stream.size));
    let mut named = request(&origin, (arguments, edited), &sizes, session).await?;
    named.interleaved = !matches!(origin.content, Content::Package(_));
    let group = named.group.clone();
    for ImportedVm { vm, boot } in
        send(named, arguments, |sink| send_content(origin, disks, sink), session).await?
    {
        let vm = vm.unwrap_or_default();
        if let Some(boot) = boot.filter(|boot| !boot.boots && !boot.needs_q35) {
            // For a VM with several disks, say that only the first was inspected: /boot may be on another disk.
            let alone = if vm.disks.len() > 1 { " from its first disk alone" } else { "" };
            warning(&format!("vm {} can't boot{alone}: {}; {}", vm.name, boot.found, boot.remedy));
        }
        let sentence = format!("vm {} imported; start it with `poolctl vm start {}`", vm.name, vm.name);
        session.output.changed(&vm, &sentence)?;
    }
    if !group.is_empty() {
        warning(&format!("to start the VMs in order, run `poolctl group start {group}`"));
    }
    Ok(())
}

async fn has_qemu(session: &Session) -> Result<bool, Failure> {
    let hosts = call!(session.client, HostServiceClient, list, ListHostsRequest::default()).await?.hosts;
    Ok(hosts.iter().flat_map(|host| &host.qemu).any(|qemu| !qemu.version.is_empty()))
}

/// Validates the options before the disks are read, and prints what the import omits or assumes.
pub fn check(origin: &Origin, arguments: &ImportArguments) -> Result<(), Failure> {
    plan::make(origin, arguments, &TakenNames::default())?;
    origin.appliance.notes().iter().for_each(|note| warning(note));
    Ok(())
}

/// Builds the request for disks of these sizes.
pub async fn request(
    origin: &Origin,
    (arguments, edited): (&ImportArguments, Option<VmPlan>),
    sizes: &[u64],
    session: &Session,
) -> Result<NewVms, Failure> {
    let vms = call!(session.client, VmServiceClient, list, ListVmsRequest::default()).await?.vms;
    let volumes =
        call!(session.client, VolumeServiceClient, list, ListVolumesRequest::default()).await?.volumes;
    let taken = TakenNames {
        vms: vms.into_iter().map(|vm| vm.name).collect(),
        volumes: volumes.into_iter().map(|volume| volume.name).collect(),
    };
    let plan = plan::make(origin, arguments, &taken)?;
    let mut named = plan.request(sizes.iter().copied());
    if let Some(edited) = edited {
        edited.apply(&mut named.vms[0]);
    }
    Ok(named)
}

/// Creates the VMs with the data that `read` sends.
pub async fn send(
    named: NewVms,
    arguments: &ImportArguments,
    read: impl FnOnce(&PartSink) -> Result<(), Failure> + Send + 'static,
    session: &mut Session,
) -> Result<Vec<ImportedVm>, Failure> {
    let (replicas, vms) = (arguments.replicas.unwrap_or(0), Some(Box::new(named.clone())));
    let header = ImportVolumeHeader { meta: new_meta(), replicas, vms, ..ImportVolumeHeader::default() };
    let call = |channel, parts| async move { VmServiceClient::new(channel).import(parts).await };
    let made = upload_disks(session, header, read, call).await?.vms;
    for (vm, wanted) in made.iter().flat_map(|it| &it.vm).zip(named.vms.iter().flat_map(|it| &it.vm)) {
        warn_of_macs(vm, &wanted.macs);
        warn_of_notes(vm);
    }
    Ok(made)
}

fn send_content(mut origin: Origin, disks: Vec<DiskFile>, sink: &PartSink) -> Result<(), Failure> {
    if matches!(origin.content, Content::Package(_)) {
        return sink.send_each(disks);
    }
    for (index, disk) in disks.into_iter().enumerate() {
        sink.send_disk(index, disk)?;
    }
    match &mut origin.content {
        Content::Archive(archive) => {
            let disks = origin.appliance.machines[0]
                .disks
                .iter()
                .enumerate()
                .filter(|(_, it)| !origin.mapped.contains_key(&it.key));
            let indices = BTreeMap::from_iter(
                disks.filter_map(|(index, it)| Some((files::device(it, archive).ok()?.0, index))),
            );
            let bar = Upload::new(archive.progress().1);
            while sink.is_open()
                && let Some(extents) = archive.read().map_err(|error| file_failure(&origin.path, &error))?
            {
                for (index, extent) in
                    extents.into_iter().filter_map(|(id, extent)| Some((*indices.get(&id)?, extent)))
                {
                    sink.send_extent(index, extent);
                }
                bar.sent(archive.progress().0);
            }
        }
        Content::Remote(hypervisor) => hypervisor.check_is_off()?,
        Content::Package(_) | Content::Folder => {}
    }
    sink.end(0);
    Ok(())
}
