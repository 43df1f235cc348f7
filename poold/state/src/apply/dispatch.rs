//! Which function does what: every command of every family, without a wildcard.

use super::{Applied, Change};
use crate::{
    command::{
        AlertCommand, Command, DiskCommand, GroupCommand, HostCommand, ImageCommand, MigrationCommand,
        NetworkCommand, PoolCommand, TemplateCommand, UserCommand, VmCommand, VolumeCommand,
    },
    rejection::Rejection,
};

impl Change<'_> {
    pub(super) fn dispatch(&mut self, command: &Command) -> Applied {
        if let Command::Pool(PoolCommand::InitPool(init)) = command {
            return self.init_pool(init);
        }
        if !self.state.settings.is_initialised() {
            return Err(Rejection::PoolNotInitialised);
        }
        self.state.check_level(command)?;
        match command {
            Command::Pool(command) => self.dispatch_pool(command),
            Command::Host(command) => self.dispatch_host(command),
            Command::Image(command) => self.dispatch_image(command),
            Command::Volume(command) => self.dispatch_volume(command),
            Command::Vm(command) => self.dispatch_vm(command),
            Command::Migration(command) => self.dispatch_migration(command),
            Command::Group(command) => self.dispatch_group(command),
            Command::Network(command) => self.dispatch_network(command),
            Command::User(command) => self.dispatch_user(command),
            Command::Govern(change) => self.govern(change),
            Command::Cluster(change) => self.change_cluster(change),
            Command::Disk(command) => self.dispatch_disk(command),
            Command::Unclaimed(command) => self.dispatch_unclaimed(command),
            Command::Template(command) => self.dispatch_template(command),
            Command::Alert(AlertCommand::SetAlerts { alerts }) => self.set_alerts(alerts),
        }
    }

    fn dispatch_template(&mut self, command: &TemplateCommand) -> Applied {
        match command {
            TemplateCommand::ImportTemplate { volume, key, template } => {
                self.import_template(*volume, *key, template)
            }
            TemplateCommand::TemplateFromVm { vm, template } => self.template_from_vm(*vm, template),
            TemplateCommand::CreateFromTemplate { template, version, vm, texts } => {
                self.keep_texts(texts)?;
                self.create_from_template(*template, *version, vm)
            }
            TemplateCommand::StepMaking { task } => self.step_making(*task),
            TemplateCommand::DeleteTemplate { template, version } => {
                self.delete_template(*template, *version)
            }
            TemplateCommand::SetTemplate { template, updates } => self.set_template(*template, *updates),
            TemplateCommand::UpdateTemplate { template, step } => self.update_template(*template, step),
            TemplateCommand::CopyTemplate { template, version } => self.copy_template(*template, *version),
            TemplateCommand::DropTemplateCopy { template, version } => {
                self.drop_template_copy(*template, *version)
            }
            TemplateCommand::DropTemplateDisk { volume } => self.drop_template_disk(*volume),
        }
    }

    fn dispatch_disk(&mut self, command: &DiskCommand) -> Applied {
        match command {
            DiskCommand::AddDisk { host, path } => self.add_disk(*host, path),
            DiskCommand::DiskServes(report) => self.disk_serves(report),
            DiskCommand::SetDiskSpace { disk, space } => self.set_disk_space(*disk, *space),
            DiskCommand::DiskFailed { disk, problem } => self.disk_failed(*disk, problem),
            DiskCommand::RemoveDisk { disk, copies } => self.remove_disk(*disk, *copies),
            DiskCommand::UseDisk { disk } => self.use_disk(*disk),
        }
    }

    fn dispatch_pool(&mut self, command: &PoolCommand) -> Applied {
        match command {
            PoolCommand::InitPool(_) => Err(Rejection::PoolAlreadyInitialised),
            PoolCommand::CreateToken { secret_hash, ttl_ms } => self.create_token(*secret_hash, *ttl_ms),
            PoolCommand::RevokeToken { token } => self.revoke_token(*token),
            PoolCommand::SetBrake => self.set_brake(),
            PoolCommand::HaResume => self.ha_resume(),
            PoolCommand::HaDisarm => self.ha_disarm(),
            PoolCommand::HaArm => self.ha_arm(),
            PoolCommand::StartBalance => self.start_balance(),
            PoolCommand::FinishTask { task } => self.finish_task(*task),
            PoolCommand::FailTask { task, problem } => self.fail_task(*task, problem),
            PoolCommand::CancelTask { task } => self.cancel_task(*task),
            PoolCommand::ExpireTask { task } => self.expire_task(*task),
        }
    }

    fn dispatch_host(&mut self, command: &HostCommand) -> Applied {
        match command {
            HostCommand::JoinHost(join) => self.join_host(join),
            HostCommand::UpdateHost(update) => self.update_host(update),
            HostCommand::HostLost { host } => self.host_lost(*host),
            HostCommand::HostReturned { host } => self.host_returned(*host),
            HostCommand::RemoveHost { host, mode } => self.remove_host(*host, *mode),
            HostCommand::RetireHost { host, copies } => self.retire_host(*host, *copies),
            HostCommand::SetHostStore { host, store } => self.set_host_store(*host, *store),
            HostCommand::SetHostCpu { host, cpu } => self.set_host_cpu(*host, cpu),
            HostCommand::SetHostCpus { host, cpus } => self.set_host_cpus(*host, *cpus),
            HostCommand::SetHostHugeMemory { host, memory } => self.set_host_huge_memory(*host, *memory),
            HostCommand::SetHostLabels { host, labels } => self.set_host_labels(*host, labels),
            HostCommand::CordonHost { host } => self.cordon_host(*host),
            HostCommand::UncordonHost { host } => self.uncordon_host(*host),
            HostCommand::DrainHost { host } => self.drain_host(*host),
            HostCommand::RestoreHost { host } => self.restore_host(*host),
            HostCommand::ConfirmDead { host } => self.confirm_dead(*host),
            HostCommand::HostSilent { host, silent_ms } => self.host_silent(*host, *silent_ms),
            HostCommand::HostHeard { host } => self.host_heard(*host),
            HostCommand::SetWitness { host } => self.set_witness(*host),
            HostCommand::CountStart { host, start, attempt } => self.count_start(*host, *start, *attempt),
            HostCommand::SetHostAddresses { host, addresses } => self.set_host_addresses(*host, addresses),
        }
    }

    fn dispatch_image(&mut self, command: &ImageCommand) -> Applied {
        match command {
            ImageCommand::CreateImage { name, blake3, size, holders } => {
                self.create_image(name, *blake3, *size, holders)
            }
            ImageCommand::AddImageHolder { image, host } => self.add_image_holder(*image, *host),
            ImageCommand::DeleteImage { image } => self.delete_image(*image),
        }
    }

    fn dispatch_volume(&mut self, command: &VolumeCommand) -> Applied {
        match command {
            VolumeCommand::CreateVolume { name, size, replicas } => {
                self.create_volume(name, *size, *replicas)
            }
            VolumeCommand::DeleteVolume { volume } => self.delete_volume(*volume),
            VolumeCommand::RecordVolumeStart { volume, start } => self.record_volume_start(*volume, *start),
            VolumeCommand::RemoveFromIsr(change) => self.remove_from_isr(change),
            VolumeCommand::AddToIsr(change) => self.add_to_isr(change),
            VolumeCommand::ResizeVolume { volume, size } => self.resize_volume(*volume, *size),
            VolumeCommand::LimitVolume { volume, limits } => self.limit_volume(*volume, *limits),
            VolumeCommand::ServeVolume { volume, host, listen } => self.serve_volume(*volume, *host, listen),
            VolumeCommand::StopServingVolume { volume } => self.stop_serving_volume(*volume),
            VolumeCommand::VolumeServing { volume, epoch, uri } => self.volume_serving(*volume, *epoch, uri),
            VolumeCommand::VolumeServiceEnded { volume, epoch, end } => {
                self.volume_service_ended(*volume, *epoch, end)
            }
            VolumeCommand::ImportVolume { name, size, replicas, host, key } => {
                self.import_volume(name, *size, *replicas, (*host, *key))
            }
            VolumeCommand::ExportVolume { volume, host, key } => self.export_volume(*volume, *host, *key),
            VolumeCommand::EndLoan { volume, key, end } => self.end_loan_by_key(*volume, *key, end),
            VolumeCommand::TakeSnapshot { volume, name } => self.snapshot_volume(*volume, name),
            VolumeCommand::DeleteSnapshot { snapshot } => self.delete_snapshot(*snapshot),
            VolumeCommand::RevertVolume { snapshot } => self.revert_volume(*snapshot),
            VolumeCommand::CloneVolume { snapshot, name } => self.clone_volume(*snapshot, name),
            VolumeCommand::CopySnapshot { snapshot, name, replicas } => {
                self.copy_snapshot(*snapshot, name, *replicas)
            }
            VolumeCommand::ScrubVolume { volume, replica, bytes_per_s } => {
                self.scrub_volume(*volume, *replica, *bytes_per_s)
            }
            VolumeCommand::VolumeScrubbed { volume, epoch, task, end } => {
                self.volume_scrubbed((*volume, *epoch), *task, end)
            }
            VolumeCommand::VolumeWorkDone { volume, epoch, work, at } => {
                self.volume_work_done((*volume, *epoch), *work, *at)
            }
            VolumeCommand::VolumeWorkFailed { volume, epoch, work, problem } => {
                self.volume_work_failed((*volume, *epoch), *work, problem)
            }
            VolumeCommand::PlaceReplica { volume, store, replaces } => {
                self.place_replica(*volume, *store, *replaces)
            }
            VolumeCommand::DropReplica { volume, store } => self.drop_replica(*volume, *store),
            VolumeCommand::WorkOnVolume { volume, host } => self.work_on_volume(*volume, *host),
            VolumeCommand::FinishVolumeWork { volume } => self.finish_volume_work(*volume),
            VolumeCommand::SetVolume(set) => self.set_volume(set),
            VolumeCommand::RaiseReplicas => self.raise_replicas(),
            VolumeCommand::RecoverVolume(choice) => self.recover_volume(choice),
            VolumeCommand::ReportCopies(report) => self.report_copies(report),
            VolumeCommand::GiveReportUp { store } => self.give_report_up(*store),
            VolumeCommand::RecordDamage(report) => self.record_damage(report),
        }
    }

    fn dispatch_vm(&mut self, command: &VmCommand) -> Applied {
        match command {
            VmCommand::CreateVm(create) => self.create_vm(create),
            VmCommand::CloneVm { vm, name, disks } => self.clone_vm(*vm, name, *disks),
            VmCommand::StepVmClone { task } => self.step_vm_clone(*task),
            VmCommand::SetVm(set) => self.set_vm(set),
            VmCommand::DeleteVm { vm } => self.delete_vm(*vm),
            VmCommand::DeleteVmWithDisks { vm } => self.delete_vm_with_disks(*vm),
            VmCommand::StartVm { vm, host } => self.start_vm(*vm, *host),
            VmCommand::StopVm { vm, mode } => self.stop_vm(*vm, *mode),
            VmCommand::StopVmWithin { vm, seconds } => self.stop_vm_within(*vm, *seconds),
            VmCommand::RebootVm { vm, mode } => self.reboot_vm(*vm, *mode),
            VmCommand::PauseVm { vm } => self.pause_vm(*vm),
            VmCommand::ResumeVm { vm } => self.resume_vm(*vm),
            VmCommand::VmRunning { vm, epoch } => self.vm_running(*vm, *epoch),
            VmCommand::VmStopped { vm, epoch, reason } => self.vm_stopped(*vm, *epoch, *reason),
            VmCommand::VmFailed { vm, epoch, problem } => self.vm_failed(*vm, *epoch, problem),
            VmCommand::RestartVm { vm, expect_epoch, cause } => self.restart_vm(*vm, *expect_epoch, cause),
            VmCommand::VmShortOfSpace { vm, epoch, volumes } => self.vm_short_of_space(*vm, *epoch, volumes),
            VmCommand::VmSeedRead { vm, epoch } => self.vm_seed_read(*vm, *epoch),
            VmCommand::SnapshotVm { vm, name, freeze } => self.snapshot_vm(*vm, name, *freeze),
            VmCommand::StepVmSnapshot { task } => self.step_vm_snapshot(*task),
            VmCommand::VmSnapshotTaken(taken) => self.vm_snapshot_taken(taken),
            VmCommand::DeleteVmSnapshot { snapshot } => self.delete_vm_snapshot(*snapshot),
            VmCommand::RevertVm { snapshot, only_common } => self.revert_vm(*snapshot, *only_common),
            VmCommand::CloneVmSnapshot { snapshot, name, disks } => {
                self.clone_vm_snapshot(*snapshot, name, *disks)
            }
            VmCommand::VmStaysFrozen { vm, epoch } => self.vm_stays_frozen(*vm, *epoch),
            VmCommand::StartVmInTurn { vm } => self.start_vm_in_turn(*vm),
            VmCommand::StopVmInTurn { vm } => self.stop_vm_in_turn(*vm),
            VmCommand::VmAnswers { vm, epoch } => self.vm_answers(*vm, *epoch),
            VmCommand::SuspendVm { vm } => self.suspend_vm(*vm),
            VmCommand::WakeVm { vm, host, discard } => self.wake_vm(*vm, *host, *discard),
            VmCommand::SnapshotVmWithMemory { vm, name } => self.snapshot_vm_with_memory(*vm, name),
            VmCommand::VmMemoryMoved(report) => self.vm_memory_moved(report),
            VmCommand::PlugVmDisk { vm, epoch, volume } => self.plug_vm_disk(*vm, *epoch, *volume),
            VmCommand::VmDiskReleased { vm, epoch, volume } => self.vm_disk_released(*vm, *epoch, *volume),
            VmCommand::PlugVmNic { vm, epoch, mac } => self.plug_vm_nic(*vm, *epoch, *mac),
            VmCommand::VmNicReleased { vm, epoch, mac } => self.vm_nic_released(*vm, *epoch, *mac),
            VmCommand::VmMemory { vm, epoch, memory } => self.vm_memory(*vm, *epoch, *memory),
            VmCommand::PullVmDevices { vm } => self.pull_vm_devices(*vm),
            VmCommand::ChangeVmLogin { vm } => self.change_vm_login(*vm),
            VmCommand::ImportVm { vm, disks } => self.import_vm(vm, disks),
            VmCommand::CloneVmWithSeed { source, name, disks, seed } => {
                self.clone_vm_with_seed(*source, name, *disks, seed)
            }
            VmCommand::RecordVmKeys { vm, keys, replace } => self.record_vm_keys(*vm, keys, *replace),
            VmCommand::RecoverVm { vm, expect_epoch, host } => self.recover_vm(*vm, *expect_epoch, *host),
        }
    }

    fn dispatch_migration(&mut self, command: &MigrationCommand) -> Applied {
        match command {
            MigrationCommand::MoveVm { vm, target, cause } => self.move_vm(*vm, *target, *cause),
            MigrationCommand::StartMigration { vm, target, options } => {
                self.start_migration(*vm, *target, *options)
            }
            MigrationCommand::MigrationSourceReady { migration, fingerprint } => {
                self.migration_source_ready(*migration, *fingerprint)
            }
            MigrationCommand::MigrationPrepared { migration, endpoint } => {
                self.migration_prepared(*migration, endpoint)
            }
            MigrationCommand::MigrationCopying { migration } => self.migration_copying(*migration),
            MigrationCommand::MigrationPaused { migration } => self.migration_paused(*migration),
            MigrationCommand::MigrationCommit { migration, last_sequences } => {
                self.migration_commit(*migration, last_sequences)
            }
            MigrationCommand::MigrationReclaim { migration } => self.reclaim(*migration),
            MigrationCommand::MigrationAbort { migration, reason } => {
                self.migration_abort(*migration, reason)
            }
            MigrationCommand::MigrationDone { migration, record } => {
                self.migration_done(*migration, record.as_deref())
            }
            MigrationCommand::BeginMigration { migration } => self.begin_queued(*migration),
            MigrationCommand::CancelMigration { migration } => self.cancel_migration(*migration),
        }
    }

    fn dispatch_group(&mut self, command: &GroupCommand) -> Applied {
        match command {
            GroupCommand::CreateGroup(create) => self.create_group(create),
            GroupCommand::ChangeGroup(change) => self.change_group(change),
            GroupCommand::DeleteGroup { group } => self.delete_group(*group),
            GroupCommand::SetGroup(set) => self.set_group(set),
        }
    }

    fn dispatch_network(&mut self, command: &NetworkCommand) -> Applied {
        match command {
            NetworkCommand::CreateNetwork(create) => self.create_network(create),
            NetworkCommand::DeleteNetwork { network } => self.delete_network(*network),
            NetworkCommand::SetNetwork(set) => self.set_network(set),
            NetworkCommand::HostNetwork { host, network } => self.host_network(*host, network),
            NetworkCommand::AddressInUse { vm, epoch, network, found } => {
                self.address_in_use((*vm, *epoch), *network, found)
            }
        }
    }

    fn dispatch_user(&mut self, command: &UserCommand) -> Applied {
        match command {
            UserCommand::CreateUser { name, role, key_hash } => self.create_user(name, *role, *key_hash),
            UserCommand::SetUserRole { name, role } => self.set_user_role(name, *role),
            UserCommand::RotateUser { name, key_hash } => self.rotate_user(name, *key_hash),
            UserCommand::DeleteUser { name } => self.delete_user(name),
            UserCommand::UserCertificate { name, ends_ms } => self.user_certificate(name, *ends_ms),
            UserCommand::SetPassword { name, hash, keep } => {
                self.set_password(name, hash.as_ref().map(|hash| hash.0.as_str()), *keep)
            }
            UserCommand::SetTotp { name, secret, step } => {
                self.set_totp(name, secret.as_ref().map(|secret| secret.0.as_slice()), *step)
            }
            UserCommand::OpenSession { name, nonce, step } => self.open_session(name, *nonce, *step),
            UserCommand::UseSession { session } => self.use_session(*session),
        }
    }
}
