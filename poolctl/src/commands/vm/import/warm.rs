//! The steps of a warm import: passes, the test clone and the cutover.

use super::{
    arguments::ImportArguments,
    create,
    origin::{Content, Origin, in_thread},
    pass::Pass,
    plan::VmPlan,
    remote::Tracker,
};
use crate::{
    client::{call, new_meta},
    commands::{
        vm::power::{self, StartOrder, Wait},
        volume::source::{DiskFile, refusal},
    },
    failure::{Exit, Failure},
    output::warning,
    session::Session,
    wait,
};
use proto::{
    ByteCount, TaskId,
    limits::volume_bytes,
    v1::{
        self, Vm, VmImport, vm_service_client::VmServiceClient, volume_service_client::VolumeServiceClient,
    },
};
use std::path::Path;

/// Prefix of the snapshot that ends a pass.
const SNAPSHOT_PREFIX: &str = "import-pass-";

/// The way in which a pass finds the changes.
enum Method {
    Tracked(Tracker),
    Compared(Vec<DiskFile>),
}

/// A source that is ready for a pass.
struct Source {
    origin: Origin,
    method: Method,
    sizes: Vec<u64>,
    is_last: bool,
}

impl Source {
    fn open(mut origin: Origin, is_last: bool) -> Result<Self, Failure> {
        origin.check_disks()?;
        let tracker = match (&mut origin.content, &origin.appliance.machines[..]) {
            (Content::Archive(_), _) | (_, [_, _, ..]) => {
                return Err(refusal(
                    &origin.path,
                    "backups and appliances with several VMs are imported in one pass",
                    "omit --warm",
                ));
            }
            (Content::Remote(hypervisor), [machine]) => {
                match hypervisor.check_stays_off() {
                    Err(failure) if !is_last => {
                        warning(&format!("{failure}; before the cutover, {}", failure.remedy))
                    }
                    result => result?,
                }
                hypervisor.is_running()?.then(|| Tracker::attach(hypervisor, &machine.disks)).transpose()?
            }
            (Content::Folder, _) if is_last => {
                check_vmware_is_final(&origin)?;
                None
            }
            _ => None,
        };
        let (sizes, method) = match tracker {
            Some(_) if origin.mapped.values().any(|image| !image.is_empty()) => {
                return Err(refusal(
                    &origin.path,
                    "the disks of a running VM are read through its QEMU",
                    "use --disk only to omit disks",
                ));
            }
            Some(tracker) => (tracker.sizes(), Method::Tracked(tracker)),
            None => {
                let disks = origin.open_disks()?;
                (disks.iter().filter_map(|disk| disk.stream.size).collect(), Method::Compared(disks))
            }
        };
        Ok(Self { origin, method, sizes, is_last })
    }

    async fn check_sizes(&self, vm: &Vm, session: &Session) -> Result<(), Failure> {
        let mut stored = Vec::new();
        for name in &vm.disks {
            stored.push(
                call!(session.client, VolumeServiceClient, show, v1::VolumeRef { r#ref: name.clone() })
                    .await?
                    .size_bytes,
            );
        }
        let disks = self.origin.disks().iter().zip(&self.sizes).filter(|(disk, _)| !disk.is_firmware);
        if disks.map(|(_, size)| volume_bytes(*size)).eq(stored) {
            return Ok(());
        }
        let cause = format!("its disks differ in number or size from those of vm {}", vm.name);
        let remedy = format!(
            "repeat the --disk options, or begin again after `poolctl vm delete {} --disks`",
            vm.name
        );
        Err(refusal(&self.origin.path, cause, remedy))
    }

    /// Runs a pass, and returns the bytes that it has sent.
    async fn run(mut self, vm: &Vm, verify: bool, session: &Session) -> Result<u64, Failure> {
        self.check_sizes(vm, session).await?;
        let (mut from, stored) = (record(&self.origin), vm.warm_import.clone().unwrap_or_default());
        if let Method::Tracked(tracker) = &mut self.method {
            if (self.is_last || !verify) && tracker.resume(&stored.checkpoint) {
                from.checkpoint = stored.checkpoint;
            } else if stored.last_pass_ms > 0 && !verify {
                warning("the source has no record of the changes since the last pass; comparing all blocks");
            }
        }
        let begin = v1::BeginImportPass { vm: vm.name.clone(), from: Some(from), check_start: self.is_last };
        let pass = Pass::begin(begin, session).await?;
        let back = if self.is_last {
            "; while the VM is `importing`, you can start the source again instead"
        } else {
            ""
        };
        in_thread(move || self.copy(pass, verify)).await.map_err(|failure| {
            let first =
                if failure.remedy.is_empty() { String::new() } else { format!("{}; then ", failure.remedy) };
            failure
                .with_remedy(format!("{first}repeat the command, which keeps the data copied so far{back}"))
        })
    }

    fn copy(self, mut pass: Pass, verify: bool) -> Result<u64, Failure> {
        let Self { mut origin, method, sizes, is_last } = self;
        let disks = match (method, &mut origin.content) {
            (Method::Tracked(tracker), Content::Remote(hypervisor)) => {
                let is_complete = tracker.copy(hypervisor, &mut pass, is_last)?;
                if !is_last {
                    return pass.end();
                }
                if is_complete && !verify {
                    // No log covers the UEFI variables, which a guest may write as it shuts down.
                    let disks = origin.appliance.machines[0].disks.iter().enumerate();
                    for (index, firmware) in disks.filter(|(_, disk)| disk.is_firmware) {
                        pass.compare(index, hypervisor.open_stopped(firmware)?)?;
                    }
                    Vec::new()
                } else {
                    origin.open_disks()?
                }
            }
            (Method::Tracked(_), _) => origin.open_disks()?,
            (Method::Compared(disks), _) => disks,
        };
        for (index, disk) in disks.into_iter().enumerate() {
            if disk.stream.size != Some(sizes[index]) && !origin.disks()[index].is_firmware {
                return Err(refusal(&disk.path, "its size has changed", ""));
            }
            pass.compare(index, disk)?;
        }
        if let Content::Remote(hypervisor) = &mut origin.content {
            hypervisor.check_is_off()?;
        }
        pass.end()
    }
}

/// Checks that the files of a VMware VM have its last writes: it is off, and no snapshot has frozen a mapped disk.
fn check_vmware_is_final(origin: &Origin) -> Result<(), Failure> {
    let lock = origin.path.with_added_extension("lck");
    if lock.exists() {
        let cause = format!("the VM is in use, since {} exists", lock.display());
        return Err(refusal(&origin.path, cause, "shut the VM down, or remove a lock that a crash has left"));
    }
    for disk in origin.disks() {
        let (Some(file), Some(image)) = (&disk.file, origin.mapped.get(&disk.key)) else { continue };
        // A snapshot of `web.vmdk` sends all later writes to `web-000001.vmdk`.
        let parts = file.strip_suffix(".vmdk").and_then(|stem| stem.rsplit_once('-'));
        let is_delta = parts.is_some_and(|(_, count)| count.len() == 6 && count.parse::<u32>().is_ok());
        if is_delta && Path::new(image).file_name() != Path::new(file).file_name() {
            let cause = format!("disk {}: its latest writes are in the snapshot file {file}", disk.key);
            return Err(refusal(&origin.path, cause, "delete the VM's snapshots, which merges those writes"));
        }
    }
    Ok(())
}

/// Describes a source so that a later command finds it from any directory.
fn record(origin: &Origin) -> VmImport {
    let absolute = |text: &str| match std::path::absolute(text) {
        Ok(path) if !text.contains("://") => path.display().to_string(),
        _ => text.to_owned(),
    };
    let disks = origin.mapped.iter().map(|(key, image)| format!("{key}={}", absolute(image))).collect();
    VmImport { source: absolute(&origin.path.to_string_lossy()), disks, ..VmImport::default() }
}

async fn show(vm: &str, session: &Session) -> Result<Vm, Failure> {
    call!(session.client, VmServiceClient, show, v1::VmRef { r#ref: vm.to_owned() }).await
}

async fn show_importing(vm: &str, session: &Session) -> Result<(VmImport, Vm), Failure> {
    let vm = show(vm, session).await?;
    let failure = Failure::new(
        Exit::Blocked,
        "VM_NOT_IMPORTING",
        format!("vm {}", vm.name),
        format!("it is {}, not importing", vm.state),
    );
    Ok((vm.warm_import.clone().ok_or(failure.with_remedy("after a cutover, use `poolctl vm start`"))?, vm))
}

/// Returns the snapshots of the passes, oldest first.
async fn snapshots(vm: &str, session: &Session) -> Result<Vec<String>, Failure> {
    let request = v1::ListVmSnapshotsRequest { vm: vm.to_owned(), ..Default::default() };
    let mut all = call!(session.client, VmServiceClient, list_snapshots, request).await?.snapshots;
    all.retain(|it| it.name.starts_with(SNAPSHOT_PREFIX) && it.state == "ready");
    all.sort_by_key(|it| it.id);
    Ok(all.into_iter().map(|it| format!("{vm}@{}", it.name)).collect())
}

async fn delete_snapshots(snapshots: Vec<String>, session: &Session) -> Result<(), Failure> {
    for snapshot in snapshots {
        call!(
            session.client,
            VmServiceClient,
            delete_snapshot,
            v1::VmSnapshotChangeRequest { meta: new_meta(), snapshot }
        )
        .await?;
    }
    Ok(())
}

/// Runs a pass, and creates the VM for the first.
pub async fn copy(origin: Origin, arguments: &ImportArguments, session: &mut Session) -> Result<(), Failure> {
    let (edited, from) = (VmPlan::read(&origin, arguments).await?, record(&origin));
    let named = arguments.name.as_ref().or(edited.as_ref().map(|plan| &plan.name));
    let continues = |vm: &Vm| {
        vm.warm_import
            .as_ref()
            .is_some_and(|it| named.map_or(it.source == from.source, |name| *name == vm.name))
    };
    let existing = call!(session.client, VmServiceClient, list, v1::ListVmsRequest::default())
        .await?
        .vms
        .into_iter()
        .find(continues);
    if existing.is_none() {
        create::check(&origin, arguments)?;
    }
    let source = in_thread(move || Source::open(origin, false)).await?;
    let vm = match existing {
        Some(vm) => vm,
        None => {
            let mut request =
                create::request(&source.origin, (arguments, edited), &source.sizes, session).await?;
            (request.interleaved, request.vms[0].warm_import) = (true, Some(from));
            let made = create::send(
                request,
                arguments,
                |sink| {
                    sink.end(0);
                    Ok(())
                },
                session,
            )
            .await?;
            made.into_iter().find_map(|it| it.vm).unwrap_or_default()
        }
    };
    let sent = ByteCount(source.run(&vm, arguments.verify, session).await?);
    let (older, vm) = (snapshots(&vm.name, session).await?, show(&vm.name, session).await?);
    let name = format!("{SNAPSHOT_PREFIX}{}", vm.revision);
    let request = v1::SnapshotVmRequest { meta: new_meta(), vm: vm.name.clone(), name, ..Default::default() };
    let task = call!(session.client, VmServiceClient, snapshot, request).await?;
    wait::task(&session.client, TaskId(task.id), &format!("vm {}", vm.name), "creating the snapshot").await?;
    delete_snapshots(older, session).await?;
    let sentence = format!(
        "vm {0}: {sent} copied; try it with `poolctl vm import --test {0}`, and finish with `--cutover {0}`",
        vm.name
    );
    session.output.changed(&vm, &sentence)
}

/// Starts a linked clone of the last pass, without NICs.
pub async fn test(vm: &str, name: Option<String>, session: &mut Session) -> Result<(), Failure> {
    let (import, vm) = show_importing(vm, session).await?;
    let Some(snapshot) = snapshots(&vm.name, session).await?.pop() else {
        let failure =
            Failure::new(Exit::Blocked, "VM_IMPORTING", format!("vm {}", vm.name), "it has no complete pass");
        return Err(failure.with_remedy(format!("repeat `poolctl vm import --warm` for {}", import.source)));
    };
    let name = name.unwrap_or_else(|| format!("{}-test", vm.name));
    let request =
        v1::CloneVmRequest { meta: new_meta(), vm: snapshot, name: name.clone(), ..Default::default() };
    let task = call!(session.client, VmServiceClient, clone_vm, request).await?;
    wait::task(&session.client, TaskId(task.id), &format!("vm {name}"), "cloning").await?;
    let remove_nics = Vec::from_iter(show(&name, session).await?.nics.into_iter().map(|nic| nic.mac));
    if !remove_nics.is_empty() {
        call!(
            session.client,
            VmServiceClient,
            set,
            v1::SetVmRequest { meta: new_meta(), vm: name.clone(), remove_nics, ..Default::default() }
        )
        .await?;
    }
    warning(&format!(
        "open the clone with `poolctl vm console {name}`; afterwards, stop it and run `poolctl vm delete {name} --disks`"
    ));
    power::start(vec![name], None, (StartOrder::Ignore, Wait::unless(false)), session).await
}

/// Runs the last pass, and starts the VM.
pub async fn cut_over(vm: &str, arguments: &ImportArguments, session: &mut Session) -> Result<(), Failure> {
    let (import, vm) = show_importing(vm, session).await?;
    let path = arguments.sources.first().map_or(Path::new(&import.source), |path| path);
    let disks = if arguments.sources.is_empty() && arguments.disks.is_empty() {
        &import.disks
    } else {
        &arguments.disks
    };
    warning(&format!("cutting over from {}", path.display()));
    let origin = Origin::open(path.to_owned(), disks.clone()).await?;
    let sent =
        in_thread(move || Source::open(origin, true)).await?.run(&vm, arguments.verify, session).await?;
    warning(&format!("{} copied; the import is finished, and the source must stay off", ByteCount(sent)));
    let started =
        power::start(vec![vm.name.clone()], None, (StartOrder::Ignore, Wait::unless(false)), session).await;
    started.and(delete_snapshots(snapshots(&vm.name, session).await?, session).await)
}
