//! Host maintenance: labels, cordon, drain, exit maintenance (restore) and confirm dead.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, check_length, check_range, truncate_text},
    limits::{LABEL_VALUE_BYTES_MAX, LABELS_MAX, PLANNED_WORK_MS},
    outcome::Outcome,
    rejection::{ClusterRejection, Field, Rejection},
    state::{
        EventKind, HaPolicy, Host, HostMaintenance, HostState, PoolState, TaskKind, TaskState, Vm, ZONE_LABEL,
    },
};
use std::collections::BTreeMap;
use types::{HostId, TaskId, VmId, limits::is_valid_name};

impl PoolState {
    /// Returns the VMs that were drained from `host` and are due to migrate back to it.
    pub fn vms_at_home_on(&self, host: HostId) -> impl Iterator<Item = &Vm> {
        self.vms.values().filter(move |vm| vm.home == Some(host))
    }

    /// Normalises a host's labels for storage by trimming white space around their values.
    ///
    /// # Errors
    /// Fails on a likely typing mistake that would leave the host without a zone, or would make replicas in one zone
    /// appear to be spread over several.
    pub fn normalise_labels(
        &self,
        host: HostId,
        labels: &BTreeMap<String, Option<String>>,
    ) -> Result<BTreeMap<String, Option<String>>, ClusterRejection> {
        let tidy = |(label, value): (&String, &Option<String>)| {
            let value = value.as_deref().map(|value| self.normalise_label(host, label, value)).transpose()?;
            Ok((label.clone(), value))
        };
        labels.iter().map(tidy).collect()
    }

    fn normalise_label(&self, id: HostId, label: &str, value: &str) -> Result<String, ClusterRejection> {
        let value = value.trim_matches(is_blank);
        if value.is_empty() {
            return Err(ClusterRejection::EmptyLabel { label: truncate_text(label) });
        }
        if label != ZONE_LABEL && label.eq_ignore_ascii_case(ZONE_LABEL) {
            return Err(ClusterRejection::NotTheZone { label: truncate_text(label) });
        }
        if has_another_label(label, value) {
            return Err(ClusterRejection::JoinedLabels {
                label: truncate_text(label),
                value: truncate_text(value),
            });
        }
        let in_zones = || self.members().filter(|host| host.id != id && !host.zone().is_empty());
        let is_known = || in_zones().any(|host| host.zone() == value);
        let is_alike = |host: &&Host| folded(host.zone()).eq(folded(value));
        if label == ZONE_LABEL
            && !is_known()
            && let Some(host) = in_zones().find(is_alike)
        {
            let (zone, other) = (truncate_text(value), host.zone().to_owned());
            return Err(ClusterRejection::ZoneAlike { zone, other, host: host.name.clone() });
        }
        Ok(value.to_owned())
    }
}

/// Returns whether a character is white space, a control character or otherwise invisible.
fn is_blank(letter: char) -> bool {
    let is_invisible = matches!(
        letter,
        '\u{ad}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{2064}'
            | '\u{feff}'
    );
    letter.is_whitespace() || letter.is_control() || is_invisible
}

/// Returns a zone name in the form used for comparison: lower case, without blank characters.
fn folded(zone: &str) -> impl Iterator<Item = char> {
    zone.chars().filter(|letter| !is_blank(*letter)).flat_map(char::to_lowercase)
}

/// Returns whether a label and its value look like several labels joined by mistake, one of them the zone, as in
/// `zone=a,rack=b`.
fn has_another_label(label: &str, value: &str) -> bool {
    let parts = value.split([',', ';', ' ']).skip(1);
    let mut others = parts.filter_map(|part| part.split_once('=')).map(|(name, _)| name.trim());
    others
        .any(|name| is_valid_name(name) && [label, name].iter().any(|it| it.eq_ignore_ascii_case(ZONE_LABEL)))
}

impl Change<'_> {
    pub(crate) fn set_host_cpus(&mut self, id: HostId, cpus: u32) -> Applied {
        self.check_member(id)?;
        self.host_mut(id)?.cpus = cpus;
        Ok(Outcome::Host(id))
    }

    pub(crate) fn set_host_labels(
        &mut self,
        id: HostId,
        labels: &BTreeMap<String, Option<String>>,
    ) -> Applied {
        self.check_member(id)?;
        if !self.state.replays(OldRule::NoHostProblems)
            && let Some(problem) = labels.get(Host::PROBLEM_LABEL)
        {
            return self.set_host_problem(id, labels.len(), problem.as_deref());
        }
        let tidy = (!self.state.replays(OldRule::UncheckedCollisions))
            .then(|| self.state.normalise_labels(id, labels));
        let tidy = tidy.transpose()?;
        let host = self.host_mut(id)?;
        for (label, value) in tidy.as_ref().unwrap_or(labels) {
            if !is_valid_name(label) {
                return Err(Rejection::BadName { name: truncate_text(label) });
            }
            match value {
                Some(value) => {
                    check_length(Field::Label, value.as_bytes(), LABEL_VALUE_BYTES_MAX)?;
                    host.labels.insert(label.clone(), value.clone());
                }
                None => drop(host.labels.remove(label)),
            }
        }
        let words: Vec<String> =
            host.operator_labels().map(|(label, value)| format!("{label}={value}")).collect();
        check_range(Field::Labels, words.len() as u64, 0, LABELS_MAX as u64)?;
        self.maintenance_event(id, format!("its labels are now {{{}}}", words.join(", ")));
        Ok(Outcome::Host(id))
    }

    /// Records or clears the reason why a host can't run VMs. Only the host itself may report it.
    fn set_host_problem(&mut self, id: HostId, labels: usize, problem: Option<&str>) -> Applied {
        if self.principal != id.to_string() || labels != 1 {
            return Err(Rejection::BadName { name: Host::PROBLEM_LABEL.to_owned() });
        }
        let problem = problem.map(truncate_text);
        let host = self.host_mut(id)?;
        if host.problem() == problem.as_deref() {
            return Ok(Outcome::Host(id));
        }
        let message = match &problem {
            Some(problem) => format!("can't run VMs: {problem}"),
            None => "can run VMs again".to_owned(),
        };
        match problem {
            Some(problem) => drop(host.labels.insert(Host::PROBLEM_LABEL.to_owned(), problem)),
            None => drop(host.labels.remove(Host::PROBLEM_LABEL)),
        }
        self.maintenance_event(id, message);
        Ok(Outcome::Host(id))
    }

    pub(crate) fn cordon_host(&mut self, id: HostId) -> Applied {
        self.check_member(id)?;
        if self.state.host(id)?.duty == HostMaintenance::Active {
            self.set_maintenance_state(id, HostMaintenance::Cordoned)?;
        }
        Ok(Outcome::Host(id))
    }

    pub(crate) fn uncordon_host(&mut self, id: HostId) -> Applied {
        self.check_member(id)?;
        if let HostMaintenance::Draining { task } = self.state.host(id)?.duty {
            self.end_task(task, TaskState::Cancelled);
        }
        self.set_maintenance_state(id, HostMaintenance::Active)?;
        for vm in self.vms_drained_from(id) {
            self.vm_mut(vm)?.home = None;
        }
        Ok(Outcome::Host(id))
    }

    pub(crate) fn drain_host(&mut self, id: HostId) -> Applied {
        self.check_member(id)?;
        if let HostMaintenance::Draining { task } = self.state.host(id)?.duty {
            return Ok(Outcome::Task(task));
        }
        self.end_restores_of(id);
        let object = format!("host {}", self.state.host_name(id));
        let task = self.create_pool_task(TaskKind::HostDrain { host: id }, object, PLANNED_WORK_MS);
        self.set_maintenance_state(id, HostMaintenance::Draining { task })?;
        if self.host_is_drained(id) {
            self.finish_drain(id, task)?;
        }
        Ok(Outcome::Task(task))
    }

    pub(crate) fn restore_host(&mut self, id: HostId) -> Applied {
        self.check_member(id)?;
        if let HostMaintenance::Draining { task } = self.state.host(id)?.duty {
            self.end_task(task, TaskState::Cancelled);
        }
        self.end_restores_of(id);
        self.set_maintenance_state(id, HostMaintenance::Active)?;
        let object = format!("host {}", self.state.host_name(id));
        let task = self.create_pool_task(TaskKind::HostRestore { host: id }, object, PLANNED_WORK_MS);
        if self.vms_drained_from(id).is_empty() {
            self.end_task(task, TaskState::Done);
        }
        Ok(Outcome::Task(task))
    }

    /// Confirms that a host that is down is dead, which allows its VMs without HA to be started elsewhere. VMs with HA
    /// need this confirmation only if the host is unfenced.
    pub(crate) fn confirm_dead(&mut self, id: HostId) -> Applied {
        let host = self.state.host(id)?;
        if host.state != HostState::Lost {
            return Err(Rejection::HostNotLost { host: host.name.clone(), state: host.state });
        }
        let name = host.name.clone();
        // Revoking the guest leases ends their guests, but not those without a lease.
        if self.state.may_run_without_lease(id) {
            self.state.check_may_be_off(id)?;
        }
        let stranded: Vec<VmId> =
            self.state.vms_on(id).filter(|vm| vm.ha() == HaPolicy::None).map(|vm| vm.id).collect();
        let message = format!("confirmed as dead by {}", self.principal);
        self.maintenance_event(id, message);
        self.withdraw_migrations_to(id, |_| true)?;
        self.revoke_guest_leases(id);
        for vm in stranded {
            self.abandon_vm(vm, &format!("host {name} is dead; the VM may be started elsewhere"))?;
        }
        if self.state.unfenced.contains(&id) {
            self.state.unfenced.remove(&id);
            self.finish_stops_of_lost(id)?;
        }
        Ok(Outcome::Host(id))
    }

    /// Completes the drain of a host that has no VMs left and puts the host into maintenance.
    pub(crate) fn finish_drain(&mut self, id: HostId, task: TaskId) -> Result<(), Rejection> {
        self.end_task(task, TaskState::Done);
        self.set_maintenance_state(id, HostMaintenance::Maintenance)
    }

    /// Aborts the host's drain, if one is in progress, and sets its maintenance state to `duty`.
    pub(crate) fn abort_drain(
        &mut self,
        id: HostId,
        duty: HostMaintenance,
        end: TaskState,
    ) -> Result<(), Rejection> {
        let Some(host) = self.state.hosts.get(&id) else { return Ok(()) };
        if let HostMaintenance::Draining { task } = host.duty {
            self.end_task(task, end);
            self.set_maintenance_state(id, duty)?;
        }
        Ok(())
    }

    /// Returns whether a host has no VMs and takes part in no migration.
    pub(crate) fn host_is_drained(&self, id: HostId) -> bool {
        self.state.vms_on(id).next().is_none()
            && self.state.active_migrations_of(id) == 0
            && self.state.routers_have_left(id)
    }

    pub(crate) fn vms_drained_from(&self, host: HostId) -> Vec<VmId> {
        self.state.vms_at_home_on(host).map(|vm| vm.id).collect()
    }

    pub(crate) fn end_restores_of(&mut self, id: HostId) {
        let running = self.state.tasks.values().filter(|task| task.is_running());
        let restores = running.filter(|task| task.kind == TaskKind::HostRestore { host: id });
        let restores: Vec<TaskId> = restores.map(|task| task.id).collect();
        for task in restores {
            self.end_task(task, TaskState::Cancelled);
        }
    }

    pub(crate) fn set_maintenance_state(
        &mut self,
        id: HostId,
        duty: HostMaintenance,
    ) -> Result<(), Rejection> {
        let host = self.host_mut(id)?;
        if host.duty != duty {
            host.duty = duty;
            self.maintenance_event(id, format!("is {}", duty.description()));
        }
        Ok(())
    }

    fn maintenance_event(&mut self, id: HostId, message: String) {
        let object = format!("host {}", self.state.host_name(id));
        self.event(EventKind::HostMaintenanceChanged, object, message);
    }
}
