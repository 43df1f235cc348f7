//! Repositories and their sources. A repository outlives its source.

use super::require;
use crate::{
    apply::{Change, check_object_limit, find_mut, truncate_text},
    command::FoundRepository,
    limits::{BACKUP_REPOSITORIES_MAX, TEXT_BYTES_MAX},
    rejection::{ObjectKind, Rejection},
    state::{BackupRepository, BackupSource, BackupTask, ORIGINAL_POOL, PoolState, RepositoryKey, TaskState},
};
use types::{BackupTargetId, backup::BackupContent};

/// Number of digits of the pool's ID in a repository's path.
const POOL_DIGITS: usize = 8;

impl PoolState {
    /// Looks up a repository.
    ///
    /// # Errors
    /// Fails if it is unknown.
    pub fn backup_repository(&self, key: &RepositoryKey) -> Result<&BackupRepository, Rejection> {
        let unknown = || Rejection::NotFound { kind: ObjectKind::Repository, text: truncate_text(&key.path) };
        self.backup_repositories.get(key).ok_or_else(unknown)
    }

    /// Returns a source's repositories, at most one for each target.
    pub fn repositories_of(&self, source: BackupSource) -> impl Iterator<Item = &BackupRepository> {
        self.backup_sources
            .get(&source)
            .into_iter()
            .flatten()
            .filter_map(|key| self.backup_repositories.get(key))
    }

    pub(crate) fn repository_of(
        &self,
        source: BackupSource,
        target: BackupTargetId,
    ) -> Option<&BackupRepository> {
        self.repositories_of(source).find(|repository| repository.key.target == target)
    }

    /// Returns the name of a source.
    ///
    /// # Errors
    /// Fails if it does not exist.
    pub fn source_name(&self, source: BackupSource) -> Result<&str, Rejection> {
        Ok(match source {
            BackupSource::Vm(id) => &self.vm(id)?.name,
            BackupSource::Volume(id) => &self.volume(id)?.name,
            BackupSource::Pool => &self.settings.name,
            BackupSource::Template(id) => &self.template(id)?.name,
        })
    }

    /// Returns a source's kind and name, such as `vm web`.
    #[must_use]
    pub fn source_object(&self, source: BackupSource) -> String {
        self.source_name(source)
            .map_or_else(|_| source.to_string(), |name| format!("{} {name}", source.content().as_str()))
    }

    /// Returns the start of the paths of this pool's VMs and volumes. Their IDs follow, which even a recovered pool
    /// never reuses.
    fn path_prefix(&self) -> String {
        format!("vms/{}-", self.settings.pool_id.chars().take(POOL_DIGITS).collect::<String>())
    }

    /// Returns the path that a source's repository has on any target.
    #[must_use]
    pub fn backup_path(&self, source: BackupSource) -> String {
        let original = match source {
            BackupSource::Vm(id) => self.vms.get(&id).and_then(|it| it.backed_up_as).map(BackupSource::Vm),
            BackupSource::Volume(id) => {
                self.volumes.get(&id).and_then(|it| it.backed_up_as).map(BackupSource::Volume)
            }
            BackupSource::Template(_) => None,
            BackupSource::Pool => return source.to_string(),
        };
        format!("{}{}", self.path_prefix(), original.unwrap_or(source))
    }

    /// Returns a text that identifies the pool that wrote a repository, or `None` for this pool and its recovered copies.
    #[must_use]
    pub fn other_pool_of<'a>(&'a self, repository: &'a BackupRepository) -> Option<&'a str> {
        let RepositoryKey { target, path } = &repository.key;
        if repository.content == BackupContent::Pool {
            // Only a target's owner saves its state there.
            let owner = self.backup_targets.get(target)?.foreign_owner.as_deref();
            return owner.filter(|owner| *owner != ORIGINAL_POOL);
        }
        let (pool, _) = path.split_once('-')?;
        (!path.starts_with(&self.path_prefix())).then_some(pool)
    }

    /// Returns the ID in the path of one of this pool's repositories.
    pub(super) fn id_in<T: std::str::FromStr>(&self, path: &str) -> Option<T> {
        path.strip_prefix(&self.path_prefix())?.parse().ok()
    }

    /// Returns the object whose repositories have this path.
    #[must_use]
    pub fn source_at(&self, path: &str) -> Option<BackupSource> {
        if let Some(id) = self.id_in(path) {
            let vm = self.vms.values().find(|it| it.backed_up_as.unwrap_or(it.id) == id)?;
            Some(BackupSource::Vm(vm.id))
        } else if let Some(id) = self.id_in(path) {
            let volume = self.listed_volumes().find(|it| it.backed_up_as.unwrap_or(it.id) == id)?;
            Some(BackupSource::Volume(volume.id))
        } else {
            self.id_in(path).filter(|id| self.templates.contains(id)).map(BackupSource::Template)
        }
    }
}

impl Change<'_> {
    pub(super) fn repository_mut(&mut self, key: &RepositoryKey) -> Result<&mut BackupRepository, Rejection> {
        find_mut(&mut self.state.backup_repositories, key, ObjectKind::Repository)
    }

    /// Returns a source's repository on a target, and adds it if there is none.
    pub(super) fn repository_for(
        &mut self,
        source: BackupSource,
        target: BackupTargetId,
    ) -> Result<RepositoryKey, Rejection> {
        if let Some(known) = self.state.repository_of(source, target) {
            return Ok(known.key.clone());
        }
        let key = RepositoryKey { target, path: self.state.backup_path(source) };
        if !self.state.backup_repositories.contains(&key) {
            self.add_repository(BackupRepository::new(
                key.clone(),
                source.content(),
                String::new(),
                self.time_ms,
            ))?;
        }
        self.set_source(&key, Some(source))?;
        Ok(key)
    }

    fn add_repository(&mut self, repository: BackupRepository) -> Result<(), Rejection> {
        check_object_limit(
            ObjectKind::Repository,
            self.state.backup_repositories.len(),
            BACKUP_REPOSITORIES_MAX,
        )?;
        self.state.backup_repositories.insert(repository.key.clone(), repository);
        Ok(())
    }

    /// Changes a repository's source, and ends the backups of the previous one.
    pub(super) fn set_source(
        &mut self,
        key: &RepositoryKey,
        source: Option<BackupSource>,
    ) -> Result<(), Rejection> {
        self.end_jobs(
            |job| job.repository == *key && job.work.kind() == BackupTask::Run,
            &TaskState::Cancelled,
        )?;
        self.release_base(key)?;
        let repository = self.repository_mut(key)?;
        repository.failures.retain(|(kind, _)| !matches!(kind, BackupTask::Run | BackupTask::Test));
        repository.unlisted_changes = 0;
        let before = std::mem::replace(&mut repository.source, source);
        for changed in before.into_iter().chain(source) {
            let mut keys = self.source_keys(changed);
            keys.retain(|other| other != key);
            keys.extend((source == Some(changed)).then(|| key.clone()));
            self.state.backup_sources.remove(&changed);
            if !keys.is_empty() {
                self.state.backup_sources.insert(changed, keys);
            }
        }
        source.map_or(Ok(()), |source| self.rename_in_backups(source))
    }

    pub(super) fn source_keys(&self, source: BackupSource) -> Vec<RepositoryKey> {
        self.state.backup_sources.get(&source).cloned().unwrap_or_default()
    }

    /// Gives a source's repositories its current name.
    pub(crate) fn rename_in_backups(&mut self, source: BackupSource) -> Result<(), Rejection> {
        for key in self.source_keys(source) {
            self.repository_mut(&key)?.name = self.state.source_name(source)?.to_owned();
        }
        Ok(())
    }

    /// Removes a VM or volume that is being deleted from its repositories and plans.
    pub(crate) fn forget_backup_source(&mut self, source: BackupSource) -> Result<(), Rejection> {
        if let BackupSource::Vm(vm) = source {
            self.state.temporary_vms.remove(&vm);
        }
        self.remember_in_plans(source)?;
        self.replace_in_plans(source, None)?;
        self.source_keys(source).iter().try_for_each(|key| self.set_source(key, None))
    }

    pub(super) fn report_repository(
        &mut self,
        target: BackupTargetId,
        found: &FoundRepository,
    ) -> Result<(), Rejection> {
        let is_read_only = self.state.backup_target(target)?.foreign_owner.is_some();
        require(found.path.len() <= TEXT_BYTES_MAX, "repository", "its path is too long")?;
        let key = RepositoryKey { target, path: found.path.clone() };
        match self.state.backup_repositories.get(&key) {
            // A scan may be older than the last job, and must not hide missing backups.
            Some(_) if !is_read_only => return Ok(()),
            Some(_) => {}
            None if found.backups.is_empty() && found.stored_bytes == 0 => return Ok(()),
            None => {
                self.add_repository(BackupRepository::new(
                    key.clone(),
                    found.content,
                    String::new(),
                    self.time_ms,
                ))?;
                let fits = |source: &BackupSource| {
                    source.content() == found.content && self.state.repository_of(*source, target).is_none()
                };
                self.set_source(&key, self.state.source_at(&found.path).filter(fits))?;
            }
        }
        let repository = self.repository_mut(&key)?;
        if repository.source.is_none() {
            repository.name = truncate_text(&found.name);
        }
        repository.backups.clone_from(&found.backups);
        repository.missing.clear();
        repository.damaged.retain(|backup| found.backups.contains(backup));
        (repository.last_ms, repository.stored_bytes) = (found.last_ms, found.stored_bytes);
        Ok(())
    }

    /// Ends all jobs of a recovered pool, and forgets what it knew about the content of snapshots and targets.
    pub(crate) fn reset_backups(&mut self, end: &TaskState) -> Result<(), Rejection> {
        // A replacement may have been completed and used since the recovered state, so its VM is kept.
        for job in self.state.backup_jobs.clone().values().filter_map(|job| job.replacement.as_ref()) {
            self.state.temporary_vms.remove(&job.new);
        }
        self.end_jobs(|_| true, end)?;
        for key in self.state.backup_repositories.clone().keys() {
            self.release_base(key)?;
            let repository = self.repository_mut(key)?;
            repository.backups.clear();
            repository.volumes = None;
            repository.missing.clear();
            // The verification lists the backups again.
            repository.upkeep.verify_ms = 0;
        }
        self.state.volumes.clone().keys().try_for_each(|volume| self.release_held_snapshots(*volume))
    }
}
