//! The gRPC service `BackupService`.

use super::{
    check_pool_state_access,
    lookup::{self, Catalogue},
    messages,
    reference::Selector,
    restore, selection,
};
use crate::{
    rpc::pagination,
    views::{self, found},
};
use backup_protocol::{self as protocol, FileQuery};
use futures::{StreamExt as _, TryStreamExt as _, future, stream::BoxStream};
use pool_state::{
    PoolState,
    command::BackupCommand,
    limits::VERIFY_SLICES,
    state::{BackupSource, BackupWork, RepositoryKey},
};
use poold_core::{
    auth::{Principal, require_user},
    status::{detail, detailed, sentence},
};
use poold_host::backup::{Targets, descriptor};
use proto::{
    BackupTargetId,
    v1::{self, RequestMeta, backup_service_server::BackupService},
};
use std::collections::BTreeSet;
use tonic::{Code, Request, Response, Status};

/// gRPC service `BackupService`.
pub struct BackupApi(pub Targets);

type Answer<T> = Result<Response<T>, Status>;

/// Returns the only target that the pool can write to, or else the only one to which plans back a source up.
fn default_target(state: &PoolState, source: BackupSource) -> Result<BackupTargetId, Status> {
    let mut owned: Vec<_> =
        state.backup_targets.values().filter(|target| target.foreign_owner.is_none()).collect();
    let plans = Vec::from_iter(state.backup_plans.values().filter(|plan| state.plan_selects(plan, source)));
    let is_planned = |id| plans.iter().any(|plan| plan.target == Some(id));
    if owned.iter().any(|target| is_planned(target.id)) {
        owned.retain(|target| is_planned(target.id));
    }
    let (cause, remedy) = match owned[..] {
        [only] => return Ok(only.id),
        [] => ("the pool has none that it can write to", "use `poolctl backup target add` or `take-over`"),
        _ => ("the pool has several", "name one with --target"),
    };
    Err(detailed(Code::FailedPrecondition, "BACKUP_TARGET_NEEDED", "backup target", remedy, cause))
}

impl BackupApi {
    /// Returns the task that an earlier attempt of a request has started. `latest` may name another backup by now.
    async fn begun(&self, meta: Option<&RequestMeta>) -> Result<Option<v1::Task>, Status> {
        let state = self.0.context.read().await?;
        views::answered(&state, meta).map(|outcome| views::task_begun(&state, outcome)).transpose()
    }

    /// Tries a target again if no host is known to reach it, since the operator may just have repaired it.
    async fn refresh_reach(&self, id: BackupTargetId) {
        let state = self.0.context.consensus.local();
        if let Some(target) = state.backup_targets.get(&id)
            && self.0.hosts().iter().all(|host| target.hosts.get(host) != Some(&None))
        {
            self.0.probe_everywhere(target).await;
        }
    }

    async fn start(
        &self,
        principal: &Principal,
        meta: Option<RequestMeta>,
        repository: &RepositoryKey,
        work: BackupWork,
    ) -> Result<v1::Task, Status> {
        if let Some(task) = self.begun(meta.as_ref()).await? {
            return Ok(task);
        }

        let command = BackupCommand::StartJob { repository: repository.clone(), work };
        let (outcome, state) = self.0.context.change(principal, meta, command.into()).await?;
        views::task_begun(&state, outcome)
    }

    /// Starts a job on each repository of a source, or on all if `source` is empty.
    async fn start_each(
        &self,
        (principal, meta): (Principal, Option<RequestMeta>),
        source: &str,
        on: &str,
        work: BackupWork,
    ) -> Answer<v1::BackupTasks> {
        let state = self.0.context.read().await?;
        let repositories = match (source, lookup::target(&state, on)?) {
            ("", on) => state
                .backup_repositories
                .values()
                .filter(|it| on.is_none_or(|on| it.key.target == on))
                .cloned()
                .collect(),
            _ => lookup::repositories(&self.0, source, on).await?,
        };
        if repositories.is_empty() {
            return Err(lookup::no_backups(&state, if source.is_empty() { "the pool" } else { source }));
        }
        for target in repositories.iter().map(|it| it.key.target).collect::<BTreeSet<_>>() {
            self.refresh_reach(target).await;
        }
        let mut started = v1::BackupTasks::default();
        for repository in &repositories {
            let RepositoryKey { target, path } = &repository.key;
            let id = meta.as_ref().map(|meta| &meta.request_id).filter(|id| !id.is_empty());
            let meta = id.map(|id| RequestMeta {
                request_id: blake3::hash(format!("{id} {target} {path}").as_bytes()).to_string(),
            });
            match self.start(&principal, meta, &repository.key, work.clone()).await {
                Ok(task) => started.tasks.push(task),
                Err(status) if repositories.len() == 1 || status.code() != Code::FailedPrecondition => {
                    return Err(status);
                }
                Err(status) => started.skipped.push(format!("{}: {}", repository.name, sentence(&status))),
            }
        }
        Ok(Response::new(started))
    }

    /// Returns the repository and the work that a deletion means.
    async fn to_delete(&self, text: &str, on: &str) -> Result<(RepositoryKey, BackupWork), Status> {
        let refused = |reason, cause: &str, remedy: &str| {
            detailed(Code::FailedPrecondition, reason, &format!("backup {text}"), remedy, cause)
        };
        let pinned = |id| {
            refused("BACKUP_PINNED", &format!("backup {id} is pinned"), "run `poolctl backup unpin` first")
        };
        let Some((source, which @ ("all" | "missing"))) = text.split_once('@') else {
            if let (source, selector @ Selector::Id(_)) = Selector::parse(text)? {
                let unreadable = lookup::catalogue(&self.0, source, on).await?.unreadable;
                if let Some((key, id)) = unreadable.into_iter().find(|(_, id)| selector.matches(*id, 0)) {
                    return Ok((key, BackupWork::Delete { backups: vec![id] }));
                }
            }
            let found = selection::backup(&self.0, text, on).await?.whole(text)?;
            let id = found.backup.id;
            return if found.backup.pinned {
                Err(pinned(id))
            } else {
                Ok((found.repository.key.clone(), BackupWork::Delete { backups: vec![id] }))
            };
        };
        let repository = match &lookup::repositories(&self.0, source, on).await?[..] {
            [] => return Err(lookup::no_backups(&self.0.context.consensus.local(), source)),
            [only] => only.clone(),
            several => {
                let state = self.0.context.consensus.local();
                let candidates = several.iter().map(|repository| {
                    let RepositoryKey { target, path } = &repository.key;
                    format!("`{path}@{which} --target {}`", state.backup_target_name(*target))
                });
                let remedy = format!("write {}", Vec::from_iter(candidates).join(" or "));
                return Err(refused("BACKUP_AMBIGUOUS", "several repositories have this name", &remedy));
            }
        };
        let listing = self.0.list(&repository.key).await?;
        let mut ids = lookup::expected(&self.0.context.consensus.local(), &repository);
        ids.retain(|id| listing.backups.iter().all(|it| it.id != *id) && !listing.unreadable.contains(id));
        if which == "missing" && proto::Sabotage::UnknownIsAbsent.is_on() {
            return Ok((repository.key, BackupWork::Delete { backups: listing.unreadable }));
        }
        if which == "missing" {
            return Ok((repository.key, BackupWork::Forget { backups: ids }));
        }
        ids.extend(listing.unreadable);
        for backup in &listing.backups {
            if backup.pinned {
                return Err(pinned(backup.id));
            }
            ids.push(backup.id);
        }
        Ok((repository.key, BackupWork::Delete { backups: ids }))
    }
}

#[tonic::async_trait]
impl BackupService for BackupApi {
    type FilesStream = BoxStream<'static, Result<v1::BackupFilesPart, Status>>;

    async fn run(&self, request: Request<v1::RunBackupRequest>) -> Answer<v1::Task> {
        let (principal, (headers, _, request)) = (require_user(&request)?, request.into_parts());
        let state = self.0.context.read().await?;
        let source = lookup::live_source(&state, &request.source)?;
        if source == BackupSource::Pool {
            check_pool_state_access(&state, &principal, &headers)?;
        }
        let target =
            lookup::target(&state, &request.target)?.map_or_else(|| default_target(&state, source), Ok)?;
        self.refresh_reach(target).await;
        let command =
            BackupCommand::Run { source, target, read_all: request.full, freeze: !request.no_freeze };
        let (outcome, state) = self.0.context.change(&principal, request.meta, command.into()).await?;
        views::task_begun(&state, outcome).map(Response::new)
    }

    async fn list_repositories(
        &self,
        request: Request<v1::ListBackupRepositoriesRequest>,
    ) -> Answer<v1::ListBackupRepositoriesResponse> {
        require_user(&request)?;
        let state = self.0.context.fresh().await;
        let on = lookup::target(&state, &request.get_ref().target)?;
        let all = state.backup_repositories.values().filter(|it| on.is_none_or(|on| it.key.target == on));
        let repositories = all.map(|repository| messages::repository(&state, repository)).collect();
        let list = v1::ListBackupRepositoriesResponse {
            revision: state.revision,
            repositories,
            ..Default::default()
        };
        pagination::answer(request.get_ref(), list)
    }

    async fn list(&self, request: Request<v1::ListBackupsRequest>) -> Answer<v1::ListBackupsResponse> {
        require_user(&request)?;
        let request = request.into_inner();
        let Catalogue { backups, problems, .. } =
            lookup::catalogue(&self.0, &request.source, &request.target).await?;
        let state = self.0.context.consensus.local();
        let backups = backups.into_iter().map(|found| messages::backup(&state, found)).collect();
        pagination::answer(&request, v1::ListBackupsResponse { backups, problems, ..Default::default() })
    }

    async fn list_unprotected(
        &self,
        request: Request<v1::ListUnprotectedRequest>,
    ) -> Answer<v1::ListUnprotectedResponse> {
        require_user(&request)?;
        let state = self.0.context.fresh().await;
        let objects =
            state.user_sources().filter_map(|source| messages::unprotected(&state, source)).collect();
        pagination::answer(
            request.get_ref(),
            v1::ListUnprotectedResponse { revision: state.revision, objects, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<v1::BackupRef>) -> Answer<v1::Backup> {
        require_user(&request)?;
        let found = selection::backup(&self.0, &request.get_ref().backup, &request.get_ref().target).await?;
        let networks = found
            .manifest(&self.0)
            .await?
            .settings
            .networks()
            .filter(|_| found.disk.is_none())
            .cloned()
            .collect();
        Ok(Response::new(v1::Backup {
            networks,
            ..messages::backup(&self.0.context.consensus.local(), found)
        }))
    }

    async fn restore(&self, request: Request<v1::RestoreBackupRequest>) -> Answer<v1::RestoreBackupResponse> {
        let (principal, mut request) = (require_user(&request)?, request.into_inner());
        let found = selection::backup(&self.0, &request.backup, &request.target).await?;
        let manifest = found.manifest(&self.0).await?;
        if let Some(disk) = &found.disk {
            request.disk.clone_from(&disk.folder);
        }
        if request.name.is_empty() {
            request.name =
                restore::default_name(&self.0.context.consensus.local(), &found, &manifest, &request)?;
        }
        if let Some(task) = self.begun(request.meta.as_ref()).await? {
            return Ok(Response::new(v1::RestoreBackupResponse {
                task: Some(task),
                name: request.name,
                notes: Vec::new(),
            }));
        }
        let restore::Plan { options, networks, notes } =
            restore::plan(&self.0.context.consensus.local(), &found, &manifest, &request)?;
        if let Some(spec) = manifest.settings.spec.as_ref().filter(|_| options.folder.is_none()) {
            poold_host::images::guest::ensure(&self.0.context, spec).await?;
        }
        for creation in networks {
            self.0.context.change(&principal, None, creation).await?;
        }
        let kind = if options.folder.is_some() { "volume" } else { manifest.description.content.as_str() };
        let restored = std::iter::once(format!("is restored from backup {}", found.backup.id));
        let sentences = restored.chain(notes.iter().map(|note| format!("has a note: {note}")));
        poold_core::dry_run::note(&format!("{kind} {}", request.name), &Vec::from_iter(sentences));
        self.refresh_reach(found.repository.key.target).await;
        let work = BackupWork::Restore { backup: found.backup.id, options: Box::new(options) };
        let command = pool_state::Command::from(BackupCommand::StartJob {
            repository: found.repository.key.clone(),
            work,
        });
        // A single disk of a VM gets only the VM's labels.
        let saved = manifest.settings.metadata;
        let metadata = if request.disk.is_empty() { saved } else { saved.labels.into() };
        let (outcome, state) =
            self.0.context.change(&principal, request.meta, command.with_metadata(metadata)).await?;
        let task = views::task_begun(&state, outcome)?;
        Ok(Response::new(v1::RestoreBackupResponse { task: Some(task), name: request.name, notes }))
    }

    async fn test(&self, request: Request<v1::BackupRef>) -> Answer<v1::Task> {
        let (principal, request) = (require_user(&request)?, request.into_inner());
        let found =
            selection::backup(&self.0, &request.backup, &request.target).await?.whole(&request.backup)?;
        let work = BackupWork::Test { backup: Some(found.backup.id) };
        self.start(&principal, request.meta, &found.repository.key, work).await.map(Response::new)
    }

    async fn pin(&self, request: Request<v1::PinBackupRequest>) -> Answer<v1::Backup> {
        require_user(&request)?;
        let v1::PinBackupRequest { backup: text, target, pinned, .. } = request.into_inner();
        let found = selection::backup(&self.0, &text, &target).await?;
        let (key, backup) = (&found.repository.key, found.backup.id);
        self.0
            .ask(key.target, &protocol::Request::Pin { repository: key.path.clone(), backup, pinned })
            .await?;
        let found =
            selection::backup(&self.0, &format!("{}@{backup}", Selector::parse(&text)?.0), &target).await?;
        Ok(Response::new(messages::backup(&self.0.context.consensus.local(), found)))
    }

    async fn delete(&self, request: Request<v1::BackupRef>) -> Answer<v1::BackupTasks> {
        let (principal, request) = (require_user(&request)?, request.into_inner());
        let mut task = self.begun(request.meta.as_ref()).await?;
        if task.is_none() {
            let (repository, work) = self.to_delete(&request.backup, &request.target).await?;
            let backups =
                if let BackupWork::Delete { backups } = &work { backups.clone() } else { Vec::new() };
            task = Some(self.start(&principal, request.meta, &repository, work).await?);
            for id in backups {
                poold_core::dry_run::note(
                    &format!("backup {id}"),
                    &["is deleted from its target".to_owned()],
                );
            }
        }
        Ok(Response::new(v1::BackupTasks { tasks: task.into_iter().collect(), skipped: Vec::new() }))
    }

    async fn verify(&self, request: Request<v1::VerifyBackupsRequest>) -> Answer<v1::BackupTasks> {
        let principal = require_user(&request)?;
        let v1::VerifyBackupsRequest { meta, source, target, all } = request.into_inner();
        let slices = if all { 1 } else { VERIFY_SLICES };
        let work = BackupWork::Verify { slice: 0, slices };
        self.start_each((principal, meta), &source, &target, work).await
    }

    async fn prune(&self, request: Request<v1::PruneBackupsRequest>) -> Answer<v1::BackupTasks> {
        let (principal, request) = (require_user(&request)?, request.into_inner());
        self.start_each((principal, request.meta), &request.source, &request.target, BackupWork::Prune).await
    }

    async fn files(&self, request: Request<v1::BackupFilesRequest>) -> Answer<Self::FilesStream> {
        require_user(&request)?;
        let v1::BackupFilesRequest { backup, target, path, file_system, get } = request.into_inner();
        let object = format!("backup {backup}");
        let chosen = selection::backup(&self.0, &backup, &target).await?;
        let follows_mounts = chosen.disk.is_none() && file_system.is_empty() && !path.is_empty();
        let mounts = if follows_mounts { chosen.manifest(&self.0).await?.mounts() } else { Vec::new() };
        let lookup::Found { repository, backup, disk, .. } = chosen;
        let state = self.0.context.consensus.local();
        let target = found(state.backup_target(repository.key.target))?;
        let host = self.0.hosts_for(target).first().copied().unwrap_or(self.0.context.host);
        let query = FileQuery { path, file_system, get, disk: disk.map(|disk| disk.folder), mounts };
        let request =
            protocol::Request::Files { repository: repository.key.path.clone(), backup: backup.id, query };
        let events = self.0.events(host, &descriptor(&state, target), &request).await?;
        let events = events.map_err(move |status| {
            let v1::ErrorDetail { reason, remedy, .. } = detail(&status);
            detailed(status.code(), &reason, &object, &remedy, status.message())
        });
        Ok(Response::new(events.try_filter_map(|event| future::ok(messages::files_part(event))).boxed()))
    }
}
