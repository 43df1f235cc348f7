//! Life cycle of a placed VM: reports that it runs or has ended, restarts with back-off, and HA recovery after its host
//! went down.
//!
//! Each report names its epoch. Reports about older epochs are rejected, so hosts can safely repeat them.

use crate::replay::OldRule;
use crate::state::Host;
use crate::{
    apply::{Applied, Change, placement::search::check_up, truncate_text},
    command::{RestartCause, StopReason},
    limits::{RESTART_STABLE_MS, RESTARTS_MAX},
    outcome::Outcome,
    rejection::{Rejection, VmRejection},
    state::{
        Desired, EventKind, HaPolicy, HostState, MigrationOutcome, PoolState, SeedUse, StartCause, TaskKind,
        TaskState, Vm, Volume,
    },
    workload::{Retry, RetryLimit},
};
use types::{Epoch, HostId, VmId, VolumeId};

impl PoolState {
    /// Checks that a VM is not placed on a host that is down, where "already running" would be a wrong answer to a start.
    ///
    /// # Errors
    /// The VM may still run there, or waits for its recovery.
    pub fn check_host_is_not_down(&self, vm: &Vm) -> Result<(), Rejection> {
        if let Some(target) = self.lost_target(vm) {
            return Err(Rejection::MayStillRun { vm: vm.name.clone(), host: target.name.clone() });
        }
        let host = vm.placement.and_then(|host| self.hosts.get(&host));
        let is_down = |host: &&Host| host.state == HostState::Lost && self.guest_lease(vm).is_none();
        let Some(host) = host.filter(is_down) else { return Ok(()) };
        let name = vm.name.clone();
        Err(match vm.ha() {
            HaPolicy::None => Rejection::MayStillRun { vm: name, host: host.name.clone() },
            HaPolicy::Restart => VmRejection::AwaitsRecovery { vm: name, host: host.name.clone() }.into(),
        })
    }

    /// Returns a disk of the VM that can't be opened now because no host that is up has an in-sync replica of it.
    #[must_use]
    pub(crate) fn missing_disk(&self, vm: &Vm) -> Option<&Volume> {
        let proves = !self.replays(OldRule::UnprovedReplicas);
        let is_missing = |volume: &&Volume| match proves {
            true => self.why_unavailable(volume).is_some(),
            false => !self.is_within_reach(volume),
        };
        self.disks_of(vm).find(is_missing)
    }

    /// Returns a disk of the VM whose in-sync replicas have all lost power, and of which at least one replica is
    /// reachable again.
    #[must_use]
    pub(crate) fn disk_after_power_loss(&self, vm: &Vm) -> Option<&Volume> {
        let lives = |volume: &Volume| volume.isr.iter().any(|member| self.is_current(member));
        let proves = !self.replays(OldRule::UnprovedReplicas);
        let has_lost_it = |volume: &&Volume| match proves {
            true => self.needs_reopen_after_power_loss(volume),
            false => self.is_within_reach(volume) && !lives(volume),
        };
        self.disks_of(vm).find(has_lost_it)
    }

    /// Returns whether a volume has an in-sync replica on a store that is up.
    fn is_within_reach(&self, volume: &Volume) -> bool {
        volume.isr.iter().any(|member| self.store(member.store).is_some_and(|store| store.is_up()))
    }
}

impl Change<'_> {
    pub(crate) fn vm_running(&mut self, id: VmId, epoch: Epoch) -> Applied {
        let vm = self.placed_at(id, epoch)?;
        if vm.is_reported_running() {
            return Ok(Outcome::Vm(id));
        }
        if vm.memory_to_load().is_some() {
            // Don't accept that the VM is running until its saved memory is marked as used; otherwise the VM could
            // resume from that memory twice.
            return Err(VmRejection::MemoryBusy { vm: vm.name.clone() }.into());
        }
        self.set_running(id)?;
        // Normally the source host reports the end of a committed migration, with its statistics. If the source is
        // down, finish the migration here without them.
        if let Some(intent) = self.state.vm(id)?.intent {
            let migration = self.state.migration(intent.migration)?;
            let has_source = self.state.host(migration.source)?.is_up() || self.state.is_filling(migration);
            if migration.is_committed() && !has_source {
                self.finish_migration(intent.migration, None)?;
            } else if migration.is_committed() && migration.options.policy.is_post_copy() {
                self.set_post_copy_deadline(intent.migration)?;
            } else if migration.is_committed() {
                self.set_final_step_deadline(intent.migration)?;
            }
        }
        Ok(Outcome::Vm(id))
    }

    /// Records that the VM runs at its current epoch and completes its start task.
    pub(crate) fn set_running(&mut self, id: VmId) -> Result<(), Rejection> {
        let time_ms = self.time_ms;
        let vm = self.vm_mut(id)?;
        vm.running_epoch = Some(vm.epoch);
        if !vm.start_cause.is_live() {
            vm.running_since_ms = time_ms;
            if vm.seed_use == SeedUse::Unknown && vm.running_spec().has_cloud_init() {
                vm.seed_use = SeedUse::Unread;
            }
        }
        vm.problem = None;
        let starting = vm.desired != Desired::Stopped;
        if starting {
            self.end_vm_task(id, |_| TaskState::Done);
        }
        let message = "is running".to_owned();
        self.vm_event(EventKind::VmRunning, id, message);
        self.report_skipped_predecessor(id)
    }

    pub(crate) fn vm_short_of_space(&mut self, id: VmId, epoch: Epoch, volumes: &[VolumeId]) -> Applied {
        let vm = self.placed_at(id, epoch)?;
        let full = vm.disks_among(volumes);
        if full == vm.short_of_space {
            return Ok(Outcome::Vm(id));
        }
        self.vm_mut(id)?.short_of_space.clone_from(&full);
        let disks = full.iter().filter_map(|volume| self.state.volumes.get(volume));
        let disks = disks.map(|volume| volume.name.as_str()).collect::<Vec<_>>().join(", ");
        if disks.is_empty() {
            let message = "storage space is available again: its guest has resumed";
            self.vm_event(EventKind::VmRunning, id, message.into());
        } else {
            let text = format!("its guest is paused: there is no space for its writes to {disks}");
            self.vm_event(EventKind::VmFailed, id, truncate_text(&text));
        }
        Ok(Outcome::Vm(id))
    }

    pub(crate) fn vm_seed_read(&mut self, id: VmId, epoch: Epoch) -> Applied {
        self.placed_at(id, epoch)?;
        self.vm_mut(id)?.seed_use = SeedUse::Read;
        Ok(Outcome::Vm(id))
    }

    pub(crate) fn vm_stopped(&mut self, id: VmId, epoch: Epoch, reason: StopReason) -> Applied {
        let vm = self.placed_at(id, epoch)?;
        let wanted = vm.desired == Desired::Stopped;
        let problem = match reason {
            _ if wanted => None,
            // No operator waits for a recovery, so a container that can't start must raise an alert.
            StopReason::Poweroff if vm.start_cause == StartCause::Recovery => {
                vm.container.status.start_failure()
            }
            StopReason::Requested | StopReason::Poweroff | StopReason::PowerCut => None,
            StopReason::Crash => Some("the guest crashed".to_owned()),
            StopReason::ProcessDied => Some("its process died".to_owned()),
        };
        self.end_run(id, problem)?;
        // Don't record a power cut for a VM that was still resuming: it keeps its saved memory, so nothing was lost.
        if reason == StopReason::PowerCut && !self.state.vm(id)?.is_suspended() {
            self.vm_mut(id)?.power_was_cut = true;
            let message = "its guest did not shut down in time, and its power was cut".to_owned();
            self.vm_event(EventKind::VmStopped, id, message);
        }
        Ok(Outcome::Vm(id))
    }

    pub(crate) fn vm_failed(&mut self, id: VmId, epoch: Epoch, problem: &str) -> Applied {
        let vm = self.placed_at(id, epoch)?;
        let problem = (vm.desired != Desired::Stopped).then(|| truncate_text(problem));
        self.end_run(id, problem)?;
        Ok(Outcome::Vm(id))
    }

    /// Marks a VM as stopped after its process has ended: clears its placement, and ends any migration or task of the
    /// VM.
    fn end_run(&mut self, id: VmId, problem: Option<String>) -> Result<(), Rejection> {
        self.end_migration_of_stopped_vm(id)?;
        self.release(id)?;
        let vm = self.vm_mut(id)?;
        vm.desired = Desired::Stopped;
        vm.failures = 0;
        vm.not_before_ms = 0;
        vm.problem.clone_from(&problem);
        let cause = problem.clone().unwrap_or_else(|| "the VM ended while it was starting".to_owned());
        self.end_vm_task(id, |kind| match kind {
            TaskKind::VmStop => TaskState::Done,
            _ => TaskState::Failed { problem: cause },
        });
        match problem {
            Some(problem) => self.vm_event(EventKind::VmFailed, id, problem),
            None => self.vm_event(EventKind::VmStopped, id, "stopped".into()),
        }
        Ok(())
    }

    /// Ends the migration, if any, of a VM whose current process has ended.
    fn end_migration_of_stopped_vm(&mut self, id: VmId) -> Result<(), Rejection> {
        let Some(intent) = self.state.vm(id)?.intent else { return Ok(()) };
        let reason = "the VM's process ended".to_owned();
        self.abandon_migration(intent.migration, MigrationOutcome::Failed, reason)
    }

    pub(crate) fn restart_vm(&mut self, id: VmId, epoch: Epoch, cause: &RestartCause) -> Applied {
        let vm = self.placed_at(id, epoch)?;
        let name = || vm.name.clone();
        if vm.desired == Desired::Stopped {
            return Err(Rejection::VmIsStopping { vm: name() });
        }
        if vm.ha() == HaPolicy::None && !cause.is_wanted() {
            return Err(Rejection::NotHighlyAvailable { vm: name() });
        }
        let host = vm.placement.ok_or_else(|| self.state.without_host(vm))?;
        check_up(self.state.host(host)?)?;
        // Limit the number of restarts only if the VM itself is probably at fault. That is not so in three cases. If
        // its process died, the host has a problem that will be fixed eventually, and the back-off bounds the effort
        // until then. If its disks are on hosts that are down, it can start once they return. If it was started by a
        // migration, that is the more likely cause, so it gets a fresh boot first.
        let is_judged = *cause != RestartCause::ProcessDied
            && !vm.start_cause.is_live()
            && self.state.missing_disk(vm).is_none();
        let patience = if is_judged { RetryLimit::Limited } else { RetryLimit::Unlimited };
        let failures = failures_after(vm, cause, self.time_ms);
        let Some(retry) = self.retry(failures, patience) else {
            let problem = format!("{}; given up after {RESTARTS_MAX} restarts in a row", describe(cause));
            self.end_run(id, Some(truncate_text(&problem)))?;
            return Ok(Outcome::Vm(id));
        };
        self.end_migration_of_stopped_vm(id)?;
        let reboots = match cause {
            RestartCause::GuestReboot if !self.state.replays(OldRule::UncountedReboots) => {
                reboots_after(self.state.vm(id)?, self.time_ms)
            }
            _ => 0,
        };
        let vm = self.vm_mut(id)?;
        vm.reboots = reboots;
        vm.failures = retry.failures;
        vm.not_before_ms = retry.not_before_ms;
        // Restart a paused VM as running: the paused guest's memory was lost with its process, so there is nothing to
        // keep paused.
        vm.desired = Desired::Running;
        vm.problem = (!cause.is_wanted()).then(|| truncate_text(&describe(cause)));
        let beginning = self.epoch_start_kind(id, StartCause::Restart)?;
        self.place(id, host, &beginning)?;
        Ok(Outcome::Vm(id))
    }

    pub(crate) fn recover_vm(&mut self, id: VmId, epoch: Epoch, host: HostId) -> Applied {
        let vm = self.placed_at(id, epoch)?;
        let name = || vm.name.clone();
        let Some(old) = vm.placement else { return Err(self.state.without_host(vm)) };
        let lost = self.state.host(old)?;
        if lost.state != HostState::Lost {
            return Err(Rejection::HostNotLost { host: lost.name.clone(), state: lost.state });
        }
        if self.state.settings.ha_braked {
            return Err(Rejection::RecoveryOnHold);
        }
        if self.state.settings.ha_disarmed {
            return Err(Rejection::Disarmed);
        }
        if vm.ha() == HaPolicy::None {
            return Err(Rejection::NotHighlyAvailable { vm: name() });
        }
        if vm.desired == Desired::Stopped {
            return Err(Rejection::VmIsStopping { vm: name() });
        }
        self.state.check_fenced(vm, old)?;
        self.state.check_no_guest_lease(vm)?;
        self.state.check_fits(vm, host)?;
        self.fail_post_copy(id)?;
        let vm = self.vm_mut(id)?;
        vm.desired = Desired::Running;
        vm.failures = 0;
        vm.not_before_ms = 0;
        let beginning = self.epoch_start_kind(id, StartCause::Recovery)?;
        self.place(id, host, &beginning)?;
        Ok(Outcome::Vm(id))
    }

    /// Returns when the process of a VM or volume may be restarted, or `None` if the pool gives up.
    pub(crate) fn retry(&self, failures: u32, patience: RetryLimit) -> Option<Retry> {
        Retry::after(&self.state.settings.timing, self.time_ms, failures, patience)
    }

    /// Returns the VM if it is placed and at `epoch`; rejects stale reports otherwise.
    pub(crate) fn placed_at(&self, id: VmId, epoch: Epoch) -> Result<&Vm, Rejection> {
        let vm = self.state.vm(id)?;
        if vm.epoch != epoch {
            return Err(Rejection::StaleEpoch { vm: vm.name.clone(), expected: epoch, actual: vm.epoch });
        }
        if vm.placement.is_none() {
            return Err(self.state.without_host(vm));
        }
        Ok(vm)
    }
}

/// Returns a VM's number of consecutive failures, counting the restart for `cause` unless it is a reboot. The count is
/// reset once the VM has been up for `RESTART_STABLE_MS`. Migrations, successful or not, don't interrupt that uptime.
fn failures_after(vm: &Vm, cause: &RestartCause, now_ms: u64) -> u32 {
    let was_up = vm.is_reported_running() || vm.start_cause.is_live();
    let stable = was_up && now_ms.saturating_sub(vm.running_since_ms) >= RESTART_STABLE_MS;
    let before = if stable { 0 } else { vm.failures };
    if cause.is_wanted() { before } else { before.saturating_add(1) }
}

/// Returns the number of consecutive boots, including this one, after which the guest rebooted within
/// `RESTART_STABLE_MS`.
fn reboots_after(vm: &Vm, now_ms: u64) -> u32 {
    let is_quick = now_ms.saturating_sub(vm.running_since_ms) < RESTART_STABLE_MS;
    if is_quick { vm.reboots.saturating_add(1) } else { 0 }
}

fn describe(cause: &RestartCause) -> String {
    match cause {
        RestartCause::GuestReboot => "the guest rebooted".into(),
        RestartCause::Requested => "an operator rebooted it".into(),
        RestartCause::GuestCrash => "the guest crashed".into(),
        RestartCause::ProcessDied => "its process died".into(),
        RestartCause::Failed { problem } => problem.clone(),
    }
}
