//! Backup targets: their settings, their owner and the hosts that reach them.

use super::require;
use crate::{
    apply::{Change, check_name, check_object_limit, find_mut, truncate_text},
    command::NewTarget,
    limits::{BACKUP_TARGETS_MAX, PEM_BYTES_MAX, TEXT_BYTES_MAX},
    rejection::{BackupRejection, ObjectKind, Rejection},
    state::{
        BackupJob, BackupTarget, BackupTask, EventKind, Host, HostMaintenance, PoolState, RepositoryKey,
        TargetClaim, TaskState,
    },
};
use types::{
    BackupTargetId, HostId,
    backup::{Location, S3Credentials, is_valid_key},
};

/// Returns whether a host is being drained or has been, so that it may be switched off.
pub(super) fn is_drained(host: &Host) -> bool {
    matches!(host.duty, HostMaintenance::Draining { .. } | HostMaintenance::Maintenance)
}

fn check_location(name: &str, location: &Location) -> Result<(), Rejection> {
    let is_short = |text: &String| text.len() <= TEXT_BYTES_MAX;
    let fits = match location {
        Location::Folder { path } => is_short(path),
        Location::S3 {
            url,
            credentials: S3Credentials { access_key_id, secret_access_key, region, ca_pem },
        } => {
            [url, access_key_id, &secret_access_key.0, region].into_iter().all(is_short)
                && ca_pem.len() <= PEM_BYTES_MAX
        }
    };
    let rule = format!(
        "its location and credentials are limited to {TEXT_BYTES_MAX} bytes each, its CAs to {PEM_BYTES_MAX}"
    );
    require(fits, &format!("backup target {name}"), &rule)
}

impl PoolState {
    /// Returns a target's name, or its ID if it is unknown.
    #[must_use]
    pub fn backup_target_name(&self, id: BackupTargetId) -> String {
        self.backup_targets.get(&id).map_or_else(|| id.to_string(), |target| target.name.clone())
    }

    /// Returns one running backup's share of a target's bandwidth in bytes per second; 0 means unlimited.
    #[must_use]
    pub fn backup_rate(&self, target: BackupTargetId) -> u64 {
        let uploads = |job: &&BackupJob| {
            job.repository.target == target
                && job.host.is_some()
                && matches!(job.work.kind(), BackupTask::Run | BackupTask::Copy)
        };
        let runs = self.backup_jobs.values().filter(uploads).count().max(1) as u64;
        self.backup_targets.get(&target).map_or(0, |target| target.bytes_per_s_max.div_ceil(runs))
    }

    /// Returns the hosts that get a target's jobs. Drained hosts, and then those that have not tried the target, are the
    /// last resort.
    pub(crate) fn hosts_for_target(&self, id: BackupTargetId) -> Result<Vec<HostId>, Rejection> {
        let target = self.backup_target(id)?;
        let up = || self.members().filter(|host| host.is_up() && !host.is_witness());
        let rank = |host: &Host| match target.hosts.get(&host.id) {
            Some(Some(_)) => None,
            tried => Some((tried.is_none(), is_drained(host))),
        };
        let Some(best) = up().filter_map(rank).min() else {
            let cause = |host: &Host| {
                Some(format!(" (host {}: {})", host.name, target.hosts.get(&host.id)?.as_ref()?))
            };
            let cause = up().find_map(cause).unwrap_or_default();
            return Err(BackupRejection::Unreachable { target: target.name.clone(), cause }.into());
        };
        Ok(up().filter(|host| rank(host) == Some(best)).map(|host| host.id).collect())
    }

    pub(super) fn check_target_owned(&self, id: BackupTargetId) -> Result<(), Rejection> {
        let target = self.backup_target(id)?;
        let Some(owner) = target.foreign_owner.clone() else { return Ok(()) };
        Err(BackupRejection::ReadOnly { target: target.name.clone(), owner }.into())
    }

    fn repositories_on(&self, target: BackupTargetId) -> Vec<RepositoryKey> {
        self.backup_repositories.keys().filter(|key| key.target == target).cloned().collect()
    }
}

impl Change<'_> {
    pub(super) fn add_target(&mut self, new: &NewTarget) -> Result<(), Rejection> {
        let NewTarget { name, location, key, uuid, foreign_owner, bytes_per_s_max, hosts } = new.clone();
        let targets = &self.state.backup_targets;
        check_name(ObjectKind::BackupTarget, &name, targets.values().map(|it| it.name.as_str()))?;
        check_object_limit(ObjectKind::BackupTarget, targets.len(), BACKUP_TARGETS_MAX)?;
        check_location(&name, &location)?;
        require(is_valid_key(&key.0), &format!("backup target {name}"), "a key has 64 hexadecimal digits")?;
        let uuid = truncate_text(&uuid);
        if let Some(known) = targets.values().find(|known| known.uuid == uuid) {
            return Err(BackupRejection::TargetKnown { target: known.name.clone() }.into());
        }
        let id = BackupTargetId(self.index);
        let target = BackupTarget {
            id,
            name,
            location,
            key,
            uuid,
            foreign_owner: foreign_owner.as_deref().map(truncate_text),
            bytes_per_s_max,
            hosts: hosts
                .into_iter()
                .map(|(host, problem)| (host, problem.as_deref().map(truncate_text)))
                .collect(),
            created_ms: self.time_ms,
            was_taken: false,
            claim: None,
        };
        self.state.backup_targets.insert(id, target);
        self.target_event(id, format!("added by {}", self.principal));

        Ok(())
    }

    pub(super) fn set_target(
        &mut self,
        id: BackupTargetId,
        rate: Option<u64>,
        new: Option<&S3Credentials>,
    ) -> Result<(), Rejection> {
        let target = self.target_mut(id)?;
        target.bytes_per_s_max = rate.unwrap_or(target.bytes_per_s_max);
        if let (Location::S3 { credentials, .. }, Some(new)) = (&mut target.location, new) {
            credentials.clone_from(new);
            target.hosts.retain(|_, problem| problem.is_none());
        } else {
            require(new.is_none(), &format!("backup target {}", target.name), "a folder has no credentials")?;
        }
        check_location(&target.name, &target.location)?;
        self.target_event(id, format!("changed by {}", self.principal));
        Ok(())
    }

    pub(super) fn remove_target(&mut self, id: BackupTargetId) -> Result<(), Rejection> {
        let object = format!("backup target {}", self.state.backup_target(id)?.name);
        self.state.check_no_plan_uses(object, |plan| plan.targets().any(|target| target == id))?;
        self.end_jobs(|job| job.repository.target == id, &TaskState::Cancelled)?;
        for key in self.state.repositories_on(id) {
            self.set_source(&key, None)?;
            self.state.backup_repositories.remove(&key);
        }
        self.target_event(id, format!("removed by {}; its files are kept", self.principal));
        self.state.backup_targets.remove(&id);
        Ok(())
    }

    pub(super) fn move_target(&mut self, id: BackupTargetId, location: &Location) -> Result<(), Rejection> {
        let target = self.target_mut(id)?;
        check_location(&target.name, location)?;
        target.location = location.clone();
        target.hosts.clear();
        self.target_event(id, format!("moved to {location} by {}", self.principal));
        for key in self.state.repositories_on(id) {
            // The verification finds out whether the new location has everything.
            self.repository_mut(&key)?.upkeep.verify_ms = 0;
            let jobs = self.state.backup_jobs.clone();
            let mut affected = jobs.values().filter(|job| job.repository == key || job.copies_from(&key));
            affected.try_for_each(|job| self.set_job_host(job.task, None))?;
        }
        Ok(())
    }

    pub(super) fn take_over_target(
        &mut self,
        id: BackupTargetId,
        claim: Option<u64>,
    ) -> Result<(), Rejection> {
        let taken_ms = self.time_ms;
        let target = self.target_mut(id)?;
        target.claim = claim.map(|revision| TargetClaim { revision, taken_ms }).or(target.claim);
        (target.foreign_owner, target.was_taken) = (None, false);
        self.target_event(id, format!("taken over by {}", self.principal));
        Ok(())
    }

    pub(super) fn report_reach(
        &mut self,
        id: BackupTargetId,
        host: HostId,
        problem: Option<&str>,
    ) -> Result<(), Rejection> {
        let name = self.state.host(host)?.name.clone();
        let members: Vec<HostId> = self.state.members().map(|host| host.id).collect();
        let hosts = &mut self.target_mut(id)?.hosts;
        let before = hosts.insert(host, problem.map(truncate_text)).flatten();
        hosts.retain(|host, _| members.contains(host));
        match (before, problem) {
            (None, Some(problem)) => self.target_event(id, format!("host {name} can't reach it: {problem}")),
            (Some(_), None) => self.target_event(id, format!("host {name} reaches it again")),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn report_foreign_owner(&mut self, id: BackupTargetId, owner: &str) -> Result<(), Rejection> {
        let target = self.target_mut(id)?;
        if target.foreign_owner.replace(truncate_text(owner)).is_some() {
            return Ok(());
        }
        target.was_taken = true;
        let problem = truncate_text(&format!("backup target {} was taken over by pool {owner}", target.name));
        self.end_jobs(
            |job| job.repository.target == id && job.work.writes(),
            &TaskState::Failed { problem },
        )?;
        self.target_event(id, format!("taken over by pool {owner}, and read-only now"));
        self.state.repositories_on(id).iter().try_for_each(|key| self.release_base(key))
    }

    fn target_mut(&mut self, id: BackupTargetId) -> Result<&mut BackupTarget, Rejection> {
        find_mut(&mut self.state.backup_targets, &id, ObjectKind::BackupTarget)
    }

    fn target_event(&mut self, id: BackupTargetId, message: String) {
        let object = format!("backup target {}", self.state.backup_target_name(id));
        self.event(EventKind::Backup, object, truncate_text(&message));
    }
}
