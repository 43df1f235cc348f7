//! The settings of backup plans, and the sources that they select.

use super::require;
use crate::{
    apply::{Change, check_name, check_object_limit, find_mut, truncate_text},
    command::PlanSettings,
    limits::{
        BACKUP_PLAN_MEMBERS_MAX, BACKUP_PLANS_MAX, BACKUP_TARGETS_PER_SOURCE_MAX, BACKUPS_PER_REPOSITORY_MAX,
        PLAN_SNAPSHOTS_MAX,
    },
    rejection::{BackupRejection, ObjectKind, Rejection},
    state::{
        BackupJob, BackupPlan, BackupSource, EventKind, JobOrigin, Metadata, PoolState, Schedule, Selection,
        TaskState, Volume, backup::plan::DAY_MS,
    },
};
use std::{collections::BTreeSet, ops::RangeInclusive};
use types::{BackupPlanId, VmId};

/// The intervals that a schedule may have.
const INTERVAL_MS: RangeInclusive<u64> = 60_000..=366 * DAY_MS;

impl PoolState {
    /// Returns whether a plan selects a source now.
    #[must_use]
    pub fn plan_selects(&self, plan: &BackupPlan, source: BackupSource) -> bool {
        let Selection { all, vms, groups, volumes, except, selector, everything } = &plan.selection;
        let matches = |metadata: &Metadata| !selector.is_empty() && selector.matches(&metadata.labels);
        match source {
            BackupSource::Vm(id) => {
                let in_group = || {
                    groups
                        .iter()
                        .filter_map(|group| self.groups.get(group))
                        .any(|group| group.vms.contains(&id))
                };
                (vms.contains(&id)
                    || (!except.contains(&id)
                        && (*all || in_group() || self.vms.get(&id).is_some_and(|vm| matches(&vm.metadata)))))
                    && !self.temporary_vms.contains(&id)
                    && !self.is_importing(id)
                    && self.vms.get(&id).is_some_and(|vm| {
                        plan.target.is_some() || vm.running_spec().volumes().next().is_some()
                    })
            }
            BackupSource::Volume(id) => self.volumes.get(&id).is_some_and(|volume| {
                volumes.contains(&id)
                    || ((*everything || matches(&volume.metadata))
                        && self.is_backed_up_alone(plan, volume)
                        && !self.is_old_root(volume))
            }),
            // A pulled image can be pulled again.
            BackupSource::Template(id) => {
                *everything
                    && plan.target.is_some()
                    && self.templates.get(&id).is_some_and(|it| it.expires_ms.is_none())
            }
            BackupSource::Pool => false,
        }
    }

    /// Returns the sources that a plan selects now.
    #[must_use]
    pub fn plan_sources(&self, plan: &BackupPlan) -> Vec<BackupSource> {
        let Selection { all, vms, groups, volumes, selector, everything, .. } = &plan.selection;
        let volumes: Vec<_> = if selector.is_empty() && !everything {
            volumes.iter().collect()
        } else {
            self.volumes.keys().collect()
        };
        let of_groups = groups.iter().filter_map(|group| self.groups.get(group)).flat_map(|group| &group.vms);
        let vms: BTreeSet<&VmId> = if *all || !selector.is_empty() {
            self.vms.keys().collect()
        } else {
            vms.iter().chain(of_groups).collect()
        };
        let sources = vms
            .into_iter()
            .copied()
            .map(BackupSource::Vm)
            .chain(volumes.into_iter().copied().map(BackupSource::Volume))
            .chain(self.templates.keys().copied().map(BackupSource::Template));
        sources.filter(|source| self.plan_selects(plan, *source)).collect()
    }

    /// Checks that no plan needs an object that is about to be removed.
    pub(crate) fn check_no_plan_uses(
        &self,
        object: String,
        uses: impl Fn(&BackupPlan) -> bool,
    ) -> Result<(), Rejection> {
        let Some(plan) = self.backup_plans.values().find(|plan| uses(plan)) else { return Ok(()) };
        Err(BackupRejection::UsedByPlan { object, plan: plan.name.clone() }.into())
    }

    fn check_targets_per_source(&self, plan: &BackupPlan) -> Result<(), Rejection> {
        for source in self.plan_sources(plan) {
            let others =
                self.backup_plans.values().filter(|other| other.id != plan.id && other.target != plan.target);
            let targets: BTreeSet<_> = others
                .filter(|it| !it.paused && self.plan_selects(it, source))
                .filter_map(|it| it.target)
                .collect();
            let rule = format!("plans can back it up to at most {BACKUP_TARGETS_PER_SOURCE_MAX} targets");
            require(targets.len() < BACKUP_TARGETS_PER_SOURCE_MAX, &self.source_object(source), &rule)?;
        }
        Ok(())
    }

    /// Returns whether a volume that matches a plan's selector holds a user's data that the plan has not dealt with as part of a VM.
    fn is_backed_up_alone(&self, plan: &BackupPlan, volume: &Volume) -> bool {
        let goes_with = |vm| {
            plan.selection.except.contains(&vm)
                || self.temporary_vms.contains(&vm)
                || self.is_importing(vm)
                || self.plan_selects(plan, BackupSource::Vm(vm))
        };
        self.has_user_data(volume) && !volume.attached_to.is_some_and(goes_with)
    }

    pub(super) fn has_user_data(&self, volume: &Volume) -> bool {
        !(self.template_disks.contains(&volume.id)
            || self.holds_memory(volume)
            || self.vm_with_firmware_in(volume).is_some()
            || volume.is_being_filled()
            || volume.trashed.is_some())
    }

    /// Returns whether an active plan backs a source up to a target that this pool may write to.
    #[must_use]
    pub fn is_planned(&self, source: BackupSource) -> bool {
        let is_active = |plan: &&BackupPlan| {
            !plan.paused && plan.target.is_some_and(|it| self.check_target_owned(it).is_ok())
        };
        self.backup_plans.values().filter(is_active).any(|plan| self.plan_selects(plan, source))
    }

    /// Returns the VMs, the volumes without a VM and the templates that hold users' data.
    pub fn user_sources(&self) -> impl Iterator<Item = BackupSource> {
        let vms = self
            .vms
            .keys()
            .filter(|id| !self.temporary_vms.contains(id) && !self.is_importing(**id))
            .copied()
            .map(BackupSource::Vm);
        let volumes = self
            .volumes
            .values()
            .filter(|it| it.attached_to.is_none() && self.has_user_data(it) && !self.is_old_root(it));
        let templates = self.templates.values().filter(|it| it.expires_ms.is_none());
        vms.chain(volumes.map(|it| BackupSource::Volume(it.id)))
            .chain(templates.map(|it| BackupSource::Template(it.id)))
    }
}

impl Change<'_> {
    pub(super) fn create_plan(&mut self, name: &str, settings: &PlanSettings) -> Result<(), Rejection> {
        let plans = &self.state.backup_plans;
        check_name(ObjectKind::BackupPlan, name, plans.values().map(|plan| plan.name.as_str()))?;
        check_object_limit(ObjectKind::BackupPlan, plans.len(), BACKUP_PLANS_MAX)?;
        let id = BackupPlanId(self.index);
        let plan = self.checked_plan(id, name, settings)?;
        self.state.backup_plans.insert(id, plan);
        self.plan_event(id, &format!("created by {}", self.principal))
    }

    pub(super) fn set_plan(&mut self, id: BackupPlanId, settings: &PlanSettings) -> Result<(), Rejection> {
        let old = self.state.backup_plan(id)?.clone();
        let mut plan = self.checked_plan(id, &old.name, settings)?;
        if (&plan.schedule, &plan.timezone, plan.paused) == (&old.schedule, &old.timezone, old.paused) {
            plan.next_ms = old.next_ms;
            if (plan.target, &plan.selection) == (old.target, &old.selection) {
                plan.active_ms = old.active_ms;
            }
        }
        let goes_on =
            |source| !plan.paused && plan.target == old.target && self.state.plan_selects(&plan, source);
        let pending = old.pending.into_iter().filter(|source| goes_on(*source)).collect();
        let failures = old.failures.into_iter().filter(|(source, _)| goes_on(*source)).collect();
        self.state.backup_plans.insert(
            id,
            BackupPlan {
                last_ms: old.last_ms,
                label: old.label,
                pending,
                failures,
                former: old.former,
                ..plan
            },
        );
        self.drop_unplanned_jobs(id)?;
        self.plan_event(id, &format!("changed by {}", self.principal))
    }

    pub(super) fn delete_plan(&mut self, id: BackupPlanId) -> Result<(), Rejection> {
        self.plan_event(id, &format!("deleted by {}", self.principal))?;
        self.state.backup_plans.remove(&id);
        self.drop_unplanned_jobs(id)
    }

    /// Cancels the waiting jobs that a plan no longer wants. Running ones continue, but are not retried for ever.
    fn drop_unplanned_jobs(&mut self, id: BackupPlanId) -> Result<(), Rejection> {
        let state = self.state.clone();
        self.end_jobs(|job| state.is_unwanted_copy(job), &TaskState::Cancelled)?;
        let is_wanted = |job: &BackupJob| {
            state
                .backup_repository(&job.repository)
                .is_ok_and(|repository| state.plans_of(repository).any(|plan| plan.id == id))
        };
        let scheduled = state
            .backup_jobs
            .values()
            .filter(|job| job.plan() == Some(id) && job.origin == JobOrigin::Schedule);
        for job in scheduled.filter(|job| !is_wanted(job)) {
            match job.host {
                Some(_) => self.job_mut(job.task)?.origin = JobOrigin::Upkeep,
                None => self.end_job(job.task, TaskState::Cancelled)?,
            }
        }
        Ok(())
    }

    fn checked_plan(
        &self,
        id: BackupPlanId,
        name: &str,
        settings: &PlanSettings,
    ) -> Result<BackupPlan, Rejection> {
        let PlanSettings { target, selection, schedule, timezone, keep, test_days, paused, copy } =
            settings.clone();
        let object = &format!("backup plan {name}");
        self.check_selection(object, &selection)?;
        self.check_copy(object, settings)?;
        match &schedule {
            Schedule::Every { ms } => require(
                INTERVAL_MS.contains(ms),
                object,
                "its interval must be between 1 minute and 366 days",
            )?,
            Schedule::At { hour, minute, days } => {
                require(
                    *hour < 24 && *minute < 60 && days.iter().all(|day| *day < 7),
                    object,
                    "its time of day does not exist",
                )?;
            }
        }
        if let Some(target) = target {
            self.state.backup_target(target)?;
            let rule = format!("its retention must keep fewer than {BACKUPS_PER_REPOSITORY_MAX} backups");
            require(keep.total() < BACKUPS_PER_REPOSITORY_MAX as u64, object, &rule)?;
        } else {
            let rule = format!(
                "without a target it needs a retention that keeps 1 to {PLAN_SNAPSHOTS_MAX} snapshots"
            );
            require((1..=PLAN_SNAPSHOTS_MAX).contains(&keep.total()), object, &rule)?;
            require(test_days == 0, object, "test restores need a target")?;
        }
        let plan = BackupPlan {
            id,
            name: name.to_owned(),
            target,
            selection,
            schedule,
            timezone: truncate_text(&timezone),
            keep,
            test_days,
            paused,
            changed_index: self.index,
            active_ms: self.time_ms,
            next_ms: 0,
            last_ms: 0,
            pending: Vec::new(),
            label: String::new(),
            failures: Vec::new(),
            copy,
            former: Vec::new(),
        };
        if let Some(target) = target.filter(|_| !paused) {
            self.state.check_target_owned(target)?;
            self.state.check_targets_per_source(&plan)?;
        }
        Ok(plan)
    }

    fn check_copy(&self, object: &str, settings: &PlanSettings) -> Result<(), Rejection> {
        let Some(copy) = settings.copy else { return Ok(()) };
        self.state.backup_target(copy.target)?;
        require(
            settings.target.is_some_and(|it| it != copy.target),
            object,
            "copies need two different targets",
        )?;
        let rule = format!("it must keep fewer than {BACKUPS_PER_REPOSITORY_MAX} copies");
        require(copy.keep.total() < BACKUPS_PER_REPOSITORY_MAX as u64, object, &rule)?;
        if settings.paused { Ok(()) } else { self.state.check_target_owned(copy.target) }
    }

    fn check_selection(&self, object: &str, selection: &Selection) -> Result<(), Rejection> {
        let Selection { all, vms, groups, volumes, except, selector, everything } = selection;
        require(*all || !everything, object, "`everything` includes `all`")?;
        let named = vms.len() + groups.len() + volumes.len();
        require(
            *all || named > 0 || !selector.is_empty(),
            object,
            "it must select all VMs, or some VMs, groups or volumes",
        )?;
        let rule = format!("it can name at most {BACKUP_PLAN_MEMBERS_MAX} objects");
        require(named + except.len() <= BACKUP_PLAN_MEMBERS_MAX, object, &rule)?;
        require(vms.is_disjoint(except), object, "a VM can't be both selected and left out")?;
        groups.iter().try_for_each(|group| self.state.group(*group).map(drop))?;
        vms.union(except).try_for_each(|vm| self.check_source(BackupSource::Vm(*vm)))?;
        volumes.iter().try_for_each(|volume| self.check_source(BackupSource::Volume(*volume)))
    }

    /// Removes a source from all plans, and gives its place to `successor`.
    pub(super) fn replace_in_plans(
        &mut self,
        source: BackupSource,
        successor: Option<VmId>,
    ) -> Result<(), Rejection> {
        for id in self.state.backup_plans.clone().keys() {
            let plan = self.plan_mut(*id)?;
            plan.pending.retain(|other| *other != source);
            plan.failures.retain(|(other, _)| *other != source);
            let Selection { vms, except, volumes, .. } = &mut plan.selection;
            volumes.retain(|volume| BackupSource::Volume(*volume) != source);
            let BackupSource::Vm(vm) = source else { continue };
            if vms.remove(&vm) {
                vms.extend(successor);
            }
            // A replaced VM that was left out stays so.
            if except.remove(&vm)
                && let Some(successor) = successor
            {
                except.extend([vm, successor]);
            }
        }
        Ok(())
    }

    pub(super) fn plan_mut(&mut self, id: BackupPlanId) -> Result<&mut BackupPlan, Rejection> {
        find_mut(&mut self.state.backup_plans, &id, ObjectKind::BackupPlan)
    }

    pub(super) fn plan_event(&mut self, id: BackupPlanId, message: &str) -> Result<(), Rejection> {
        let object = format!("backup plan {}", self.state.backup_plan(id)?.name);
        self.event(EventKind::Backup, object, truncate_text(message));
        Ok(())
    }
}
