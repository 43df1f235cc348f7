//! Imports VMs with their disks from a client's stream, all or nothing.
//!
//! ```text
//!  header ─▶ dry run on a copy of the state ─▶ each disk is filled and stays in its transfer session
//!                                              ├─ all received ─▶ one entry per VM, which ends its disks' sessions ─▶ their group
//!                                              └─ client, daemon or host fails ─▶ the sessions end, and the disks are deleted
//! ```
//! A failed import therefore needs no manual cleanup and can simply be repeated.

use crate::images::firmware;
use crate::transfers::exports::VolumeTransfers;
use crate::transfers::imports::{header_of, misplaced_part, next_message};
use crate::transfers::machine_choice::{Choice, flags};
use crate::transfers::passes::import_record;
use crate::transfers::secure_boot;
use crate::transfers::writer::Writers;
use futures::Stream;
use pool_state::{
    Command, Outcome, PoolState,
    command::{CreateGroup, CreateVm, GroupCommand, ImportedDisk, VmCommand, VolumeCommand},
    state::{GroupRule, GroupStrength},
};
use poold_core::scope;
use poold_core::{
    auth::Principal,
    clock::pool_ms,
    convert::{metadata, spec},
    status::{found, unexpected},
    transfer_sessions::TransferGuard,
};
use proto::{
    ByteCount, TaskId, VmId, VolumeId,
    v1::{
        BootInspection, ImportVolumeHeader, ImportVolumePart, NewDisk, NewVm, NewVms, RequestMeta,
        import_volume_part::Part,
    },
};
use std::sync::Arc;
use tonic::{Status, Streaming};

/// A VM that an import has created.
pub struct ImportedVm {
    pub vm: VmId,
    /// The inspection of the first disk.
    pub boot: Option<BootInspection>,
    /// Explanations of the machine that the VM got.
    pub notes: Vec<String>,
}

/// The result of a VM import.
pub struct ImportedVms {
    /// The new VMs in request order.
    pub vms: Vec<ImportedVm>,
    /// A version of the pool state that already contains the imported VMs.
    pub state: Arc<PoolState>,
}

impl VolumeTransfers {
    /// Imports VMs from a client's stream.
    ///
    /// # Errors
    /// Fails if the client disconnects or the pool refuses a step. Nothing is left behind then.
    pub async fn import_vms(
        &self,
        principal: &Principal,
        mut parts: Streaming<ImportVolumePart>,
    ) -> Result<ImportedVms, Status> {
        let mut header = header_of(&mut parts).await?;
        let named = header.vms.take();
        let named = named.ok_or_else(|| Status::invalid_argument("the header names no VMs"))?;
        // Run in a separate task: the request's future is dropped with its connection, but the import must still record
        // why it ended.
        let (copies, principal) = (self.clone(), principal.clone());
        let work = scope::spawn(async move { copies.import_all(&principal, header, *named, parts).await });
        work.await.map_err(|panic| Status::internal(panic.to_string()))?
    }

    /// Checks that the pool would accept these VMs, without changing anything (dry run).
    ///
    /// # Errors
    /// Fails with the rejection that the import would get.
    pub async fn check_vms(&self, named: &NewVms) -> Result<(), Status> {
        dry_run(&*self.context.read().await?, named, None).map(drop)
    }

    /// Imports the firmware that the VMs ask for, and then does the dry run.
    async fn prepare(
        &self,
        principal: &Principal,
        named: &NewVms,
        replicas: Option<u32>,
    ) -> Result<Vec<CreateVm>, Status> {
        let state = self.context.read().await?;
        for request in named.vms.iter().filter_map(|new| new.vm.as_ref()) {
            firmware::ensure(&self.context, principal, &spec::from_create_request(&state, request)?).await?;
        }
        dry_run(&self.context.consensus.local(), named, replicas)
    }

    /// Imports VMs from a stream of their disks' data. The future must run to completion, so that it can clean up after
    /// a failure.
    ///
    /// # Errors
    /// Fails if the stream breaks off or the pool refuses a step. Nothing is left behind then.
    pub async fn import_all(
        &self,
        principal: &Principal,
        header: ImportVolumeHeader,
        named: NewVms,
        parts: impl Stream<Item = Result<ImportVolumePart, Status>> + Send + Unpin,
    ) -> Result<ImportedVms, Status> {
        let replicas = (header.replicas > 0).then_some(header.replicas);
        let creates = self.prepare(principal, &named, replicas).await?;
        let (lent, made) = (Vec::new(), Vec::new());
        let mut import =
            Import { copies: self, principal, meta: header.meta, replicas, pending: lent, created: made };
        let done = import.run(named, creates, parts).await;
        if let Err(status) = &done {
            import.roll_back(status).await;
        }
        done
    }
}

/// Dry-runs the import on a copy of the state, so that it is refused before any disk is sent. Returns the VM
/// definitions without their new disks.
fn dry_run(state: &PoolState, named: &NewVms, replicas: Option<u32>) -> Result<Vec<CreateVm>, Status> {
    let (mut draft, mut vms, mut creates) = (state.clone(), Vec::new(), Vec::new());
    let mut rehearse = |command: Command| {
        let (next, outcome) = found(draft.rehearse(command, pool_ms()))?;
        draft = next;
        Ok::<Outcome, Status>(outcome)
    };
    for new in &named.vms {
        let request = new.vm.clone().unwrap_or_default();
        if !request.new_disk_bytes.is_empty() {
            return Err(Status::invalid_argument(
                "an import creates no empty disks; add them to the VM afterwards",
            ));
        }
        let create =
            CreateVm { name: request.name.clone(), spec: spec::from_create_request(state, &request)? };
        let mut whole = create.clone();
        let mut volumes = Vec::new();
        for NewDisk { name, size_bytes, is_firmware, .. } in &new.disks {
            let (name, size) = (name.clone(), ByteCount(*size_bytes));
            let outcome = rehearse(VolumeCommand::CreateVolume { name, size, replicas }.into())?;
            let Outcome::Volume(volume) = outcome else { return Err(unexpected(outcome)) };
            if !is_firmware {
                whole.spec.disks.insert(volumes.len().min(whole.spec.disks.len()), volume.into());
            }
            volumes.push(volume);
        }
        let outcome = rehearse(creation(whole, new, &volumes, Vec::new())?)?;
        let Outcome::Vm(vm) = outcome else { return Err(unexpected(outcome)) };
        vms.push(vm);
        creates.push(create);
    }
    if let Some(group) = group_of(named, vms) {
        rehearse(group)?;
    }
    Ok(creates)
}

/// Returns the command that creates a VM. `volumes` are those of its new disks.
fn creation(
    mut create: CreateVm,
    new: &NewVm,
    volumes: &[VolumeId],
    disks: Vec<ImportedDisk>,
) -> Result<Command, Status> {
    for (disk, volume) in
        new.disks.iter().zip(volumes).filter(|(it, _)| it.is_firmware || !it.model.is_empty())
    {
        let invalid = |problem: &dyn std::fmt::Display| {
            Status::invalid_argument(format!("disk {}: {problem}", disk.name))
        };
        let pc = create.spec.pc.as_mut().ok_or_else(|| invalid(&"its settings need the q35 machine"))?;
        if disk.is_firmware {
            pc.firmware_volume = Some(*volume);
        } else {
            pc.disk_models.insert(*volume, disk.model.parse().map_err(|error| invalid(&error))?);
        }
    }
    let vm = Box::new(create);
    let command = match new.warm_import.clone() {
        Some(import) => VmCommand::BeginWarmImport { vm, disks, import: import_record(import)? },
        None => VmCommand::ImportVm { vm, disks },
    };
    Ok(Command::from(command)
        .with_metadata(metadata::requested(new.vm.as_ref().and_then(|it| it.metadata.clone()))))
}

/// Returns the command that creates the VMs' start order group, if one was requested.
fn group_of(named: &NewVms, vms: Vec<VmId>) -> Option<Command> {
    let create = CreateGroup {
        name: named.group.clone(),
        rule: GroupRule::InOrder { delay_s: named.delay_s },
        strength: GroupStrength::Must,
        vms,
        hosts: Vec::new(),
    };
    (!named.group.is_empty()).then(|| GroupCommand::CreateGroup(create).into())
}

/// An imported disk that stays in this daemon's transfer session until its VM is created.
struct PendingDisk {
    name: String,
    volume: VolumeId,
    transfer_session: TransferGuard,
}

/// A VM that the import has created, with its imported disks and its new firmware volume.
struct CreatedVm {
    vm: VmId,
    disks: Vec<VolumeId>,
}

impl CreatedVm {
    /// Returns the commands that delete the VM and its imported disks. Its other volumes existed before, and are kept.
    fn undo(self) -> Vec<Command> {
        let mut commands = vec![Command::from(VmCommand::DeleteVm { vm: self.vm })];
        let disks = self.disks.into_iter();
        commands.extend(disks.map(|volume| Command::from(VolumeCommand::DeleteVolume { volume })));
        commands
    }
}

/// The state of a running VM import.
struct Import<'a> {
    copies: &'a VolumeTransfers,
    principal: &'a Principal,
    /// Metadata of the client's request, which is attached to the import's first Raft entry.
    meta: Option<RequestMeta>,
    replicas: Option<u32>,
    /// The imported disks whose VM has not been created yet, in request order.
    pending: Vec<PendingDisk>,
    created: Vec<CreatedVm>,
}

impl Import<'_> {
    async fn change(&mut self, command: Command) -> Result<(Outcome, Arc<PoolState>), Status> {
        let meta = self.meta.take();
        self.copies.begin_transfer(self.principal, meta, command).await
    }

    async fn run(
        &mut self,
        named: NewVms,
        creates: Vec<CreateVm>,
        mut parts: impl Stream<Item = Result<ImportVolumePart, Status>> + Send + Unpin,
    ) -> Result<ImportedVms, Status> {
        let mut boots =
            if named.interleaved { self.fill_together(&named, &mut parts).await? } else { Vec::new() };
        for vm in named.vms.iter().skip(boots.len()) {
            let mut first = None;
            for (position, disk) in vm.disks.iter().enumerate() {
                let boot = self.fill(disk, &mut parts).await?;
                if position == 0 {
                    first = boot;
                }
            }
            boots.push(first);
        }
        // All disk data has arrived, so create the VMs and their group. This is quick and needs nothing more from the
        // client.
        let mut vms = Vec::new();
        for ((mut create, new), boot) in creates.into_iter().zip(&named.vms).zip(boots) {
            let new = &self.with_imported_secure_boot(&mut create, new.clone()).await?;
            let notes = self.choose_machine(&mut create, new, &boot.clone().unwrap_or_default()).await?;
            vms.push(ImportedVm { vm: self.make(create, new).await?, boot, notes });
        }
        if let Some(group) = group_of(&named, vms.iter().map(|made| made.vm).collect()) {
            self.change(group).await?;
        }
        Ok(ImportedVms { vms, state: self.copies.context.consensus.local() })
    }

    /// Corrects the Secure Boot setting of the next VM to that of its imported UEFI variables.
    async fn with_imported_secure_boot(
        &self,
        create: &mut CreateVm,
        mut new: NewVm,
    ) -> Result<NewVm, Status> {
        let mut disks = new.disks.iter().zip(&self.pending);
        let Some((_, store)) = disks.find(|(disk, _)| disk.is_firmware) else { return Ok(new) };
        let machine = self.copies.wait_until_open(store.volume, store.transfer_session.key(), None).await?;
        let Some(has_keys) = secure_boot::has_keys(&machine, store.volume).await? else { return Ok(new) };
        let request = new.vm.get_or_insert_default();
        request.spec.get_or_insert_default().pc.get_or_insert_default().secure_boot = Some(has_keys);
        let context = &self.copies.context;
        create.spec = spec::from_create_request(&context.consensus.local(), request)?;
        firmware::ensure(context, self.principal, &create.spec).await?;
        Ok(new)
    }

    /// Gives a VM the q35 settings that its first disk needs, and returns notes for the user. If the pool can't have
    /// such a VM, it is imported as it was requested, so that the transfer is not lost.
    async fn choose_machine(
        &self,
        create: &mut CreateVm,
        new: &NewVm,
        boot: &BootInspection,
    ) -> Result<Vec<String>, Status> {
        let (context, mut request) = (&self.copies.context, new.vm.clone().unwrap_or_default());
        let named = request.spec.take().unwrap_or_default();
        let Some(mut choice) = Choice::new(&named, &create.spec, new.origin.as_ref(), boot) else {
            return Ok(Vec::new());
        };
        request.spec = Some(choice.applied_to(named));
        let state = context.consensus.local();
        let mut spec = spec::from_create_request(&state, &request)?;
        let is_taken = |uuid: &mut [u8; 16]| {
            state.vms.values().any(|vm| vm.spec.pc.as_ref().is_some_and(|pc| pc.uuid == Some(*uuid)))
        };
        if spec.pc.as_mut().and_then(|pc| pc.uuid.take_if(is_taken)).is_some() {
            choice.notes.push("it gets a new UUID, since another VM has the original one".to_owned());
        }
        let chosen = CreateVm { name: request.name, spec };
        let accepted = firmware::ensure(context, self.principal, &chosen.spec).await.and_then(|()| {
            let command = VmCommand::ImportVm { vm: Box::new(chosen.clone()), disks: Vec::new() };
            found(context.consensus.local().rehearse(command.into(), pool_ms()))
        });
        if let Err(status) = accepted {
            let remedy =
                format!("correct that, and run `poolctl vm set {} {}`", create.name, flags(&choice.pc));
            return Ok(vec![format!("it can't boot yet ({}): {}; {remedy}", boot.found, status.message())]);
        }
        *create = chosen;
        Ok(choice.notes)
    }

    /// Creates the volume for one disk of an appliance, and fills it from the upload stream up to the next end marker.
    async fn fill(
        &mut self,
        disk: &NewDisk,
        parts: impl Stream<Item = Result<ImportVolumePart, Status>> + Send + Unpin,
    ) -> Result<Option<BootInspection>, Status> {
        let ImportedDisk { volume, key } = self.create_volume(disk).await?;
        let progress = self.copies.context.progress.begin(TaskId(volume.0), disk.size_bytes);
        self.copies.fill((volume, key), parts, (progress, None), "").await
    }

    /// Fills all disks from interleaved pieces, and returns the inspection of each VM's first disk.
    async fn fill_together(
        &mut self,
        named: &NewVms,
        mut parts: impl Stream<Item = Result<ImportVolumePart, Status>> + Send + Unpin,
    ) -> Result<Vec<Option<BootInspection>>, Status> {
        let (mut writers, mut firsts, mut boots) = (Writers::default(), Vec::new(), Vec::new());
        for vm in &named.vms {
            firsts.push((!vm.disks.is_empty()).then_some(self.pending.len()));
            for disk in &vm.disks {
                let disk = self.create_volume(disk).await?;
                writers.add(self.copies, disk, TaskId(disk.volume.0)).await?;
            }
        }
        loop {
            match next_message(&mut parts).await?.part {
                Some(Part::Piece(piece)) => writers.write(piece).await?,
                Some(Part::End(_)) => break writers.flush().await?,
                Some(Part::Header(_)) | None => return Err(misplaced_part()),
            }
        }
        for first in firsts {
            boots.push(match first {
                Some(disk) => writers.get(disk)?.machine.volume_inspect("").await.ok(),
                None => None,
            });
        }
        Ok(boots)
    }

    async fn create_volume(&mut self, disk: &NewDisk) -> Result<ImportedDisk, Status> {
        let context = &self.copies.context;
        let (transfer_session, name) = (context.transfer_sessions.begin(), disk.name.clone());
        let (size, replicas, host, key) =
            (ByteCount(disk.size_bytes), self.replicas, context.host, transfer_session.key());
        let import = VolumeCommand::ImportVolume { name, size, replicas, host, key };
        let (outcome, _) = self.change(import.into()).await?;
        let Outcome::Volume(volume) = outcome else { return Err(unexpected(outcome)) };
        self.pending.push(PendingDisk { name: disk.name.clone(), volume, transfer_session });
        Ok(ImportedDisk { volume, key })
    }

    /// Creates an imported VM and attaches its pending disks.
    async fn make(&mut self, create: CreateVm, new: &NewVm) -> Result<VmId, Status> {
        let disks = new.disks.len();
        let volumes: Vec<_> = self.pending.iter().take(disks).map(|disk| disk.volume).collect();
        let own = self.pending.iter().take(disks);
        let own =
            own.map(|disk| ImportedDisk { volume: disk.volume, key: disk.transfer_session.key() }).collect();
        let (outcome, state) = self.change(creation(create, new, &volumes, own)?).await?;
        let Outcome::Vm(vm) = outcome else { return Err(unexpected(outcome)) };
        let firmware = state.vms.get(&vm).and_then(|vm| state.volumes.get(&vm.firmware_volume?));
        let firmware = firmware
            .filter(|volume| volume.created_with == Some(vm) && !volumes.contains(&volume.id))
            .map(|volume| volume.id);
        let disks = self.pending.drain(..disks).map(|disk| disk.volume).chain(firmware).collect();
        self.created.push(CreatedVm { vm, disks });
        Ok(vm)
    }

    /// Rolls back a failed import.
    async fn roll_back(self, cause: &Status) {
        let failed = Err(cause.clone());
        for PendingDisk { name, volume, transfer_session } in self.pending {
            // Ignore errors in ending the transfer session: its guard is dropped either way, so the reconciler will end
            // it.
            let _ =
                self.copies.end_session(&format!("volume {name}"), (volume, transfer_session), &failed).await;
        }
        // Delete the VMs that the import has already created. An import can fail that late if the pool changed after
        // the dry run, e.g. if a group of the same name was created.
        for command in self.created.into_iter().flat_map(CreatedVm::undo) {
            if let Err(error) = self.copies.context.change(self.principal, None, command).await {
                tracing::warn!(%error, "can't roll back a failed import completely");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_that_failed_takes_away_its_own_disks_alone() {
        let (vm, came) = (VmId(9), VolumeId(7));
        let undone = CreatedVm { vm, disks: vec![came] }.undo();
        let own: [Command; 2] =
            [VmCommand::DeleteVm { vm }.into(), VolumeCommand::DeleteVolume { volume: came }.into()];
        assert_eq!(undone, own, "whatever else the VM has was there before");
    }
}
