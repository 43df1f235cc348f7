//! Finds repositories in the pool state, and backups on their targets.

use super::reference;
use crate::views::found;
use backup_protocol::{BackupContent, BackupId, DISK_PREFIX, Listed, Part, Request};
use futures::{StreamExt as _, future::join_all, stream};
use pool_state::{
    PoolState,
    state::{BackupRepository, BackupSource, RepositoryKey},
};
use poold_core::status::{ambiguous, detailed, sentence};
use poold_host::backup::{Targets, expiry, settings::Manifest};
use proto::{BackupTargetId, VolumeId, units::suggestions::did_you_mean};
use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};
use tonic::{Code, Status};

/// Number of repositories that are read at once.
const LIST_CONCURRENCY: usize = 4;

/// A backup on a target.
pub(super) struct Found {
    pub(super) repository: Arc<BackupRepository>,
    pub(super) backup: Listed,
    pub(super) kept: Vec<&'static str>,
    /// The disk that was asked for, if this is the backup of its VM.
    pub(super) disk: Option<Part>,
}

/// The backups of a source.
#[derive(Default)]
pub(super) struct Catalogue {
    /// Newest first.
    pub(super) backups: Vec<Found>,
    /// Why the list may be incomplete.
    pub(super) problems: Vec<String>,
    /// The backups of the source itself whose description is damaged.
    pub(super) unreadable: Vec<(RepositoryKey, BackupId)>,
}

/// Finds a volume in the backups of VMs.
enum DiskSearch<'a> {
    /// By its name at the time, or by the identity of the volume that has the name now.
    Volume {
        name: &'a str,
        identity: Option<String>,
    },
    Folder {
        repository: &'a str,
        folder: &'a str,
    },
}

impl<'a> DiskSearch<'a> {
    /// Returns `None` if the source, whose `own` repositories are given, is no volume that a VM's backup may have.
    fn of(state: &PoolState, source: &'a str, own: &[BackupRepository]) -> Option<Self> {
        let ((content, name), live) = (reference::source(source), live_source(state, source).ok());
        let content = content.or(own.first().map(|it| it.content)).or(live.map(BackupSource::content));
        let search = match name.rsplit_once('/') {
            _ if content.is_some_and(|it| it != BackupContent::Volume) => return None,
            Some((repository, folder)) => Self::Folder { repository, folder },
            None => Self::Volume { name, identity: live.map(|it| state.backup_path(it)) },
        };
        let is_possible = search.repositories(state).next().is_some();
        is_possible.then_some(search)
    }

    fn repositories<'s>(&self, state: &'s PoolState) -> impl Iterator<Item = &'s BackupRepository> {
        state.backup_repositories.values().filter(move |it| {
            it.content == BackupContent::Vm
                && match self {
                    Self::Folder { repository, .. } => it.key.path == *repository,
                    Self::Volume { name, identity } => it.volumes.as_ref().is_none_or(|all| {
                        all.contains(*name) || identity.as_ref().is_some_and(|it| all.contains(it))
                    }),
                }
        })
    }

    fn disk_in(&self, backup: &Listed) -> Option<Part> {
        let disks = || backup.description.parts.iter().filter(|part| part.folder.starts_with(DISK_PREFIX));
        match self {
            Self::Folder { folder, .. } => disks().find(|it| it.folder == *folder),
            Self::Volume { name, identity } => disks()
                .find(|it| Some(&it.identity) == identity.as_ref())
                .or_else(|| disks().find(|it| it.name == *name)),
        }
        .cloned()
    }
}

impl Found {
    /// Refuses a disk's backup for a request that would act on its whole VM.
    pub(super) fn whole(self, text: &str) -> Result<Self, Status> {
        if self.disk.is_none() {
            return Ok(self);
        }
        let (vm, id) = (&self.repository.name, self.backup.id);
        let (cause, remedy) =
            (format!("it is part of a backup of vm {vm}"), format!("to act on that, write vm/{vm}@{id}"));
        Err(detailed(Code::FailedPrecondition, "BACKUP_OF_VM", &format!("backup {text}"), &remedy, &cause))
    }

    pub(super) async fn manifest(&self, targets: &Targets) -> Result<Manifest, Status> {
        let key = &self.repository.key;
        let request = Request::Manifest { repository: key.path.clone(), backup: self.backup.id };
        Manifest::parse(targets.ask(key.target, &request).await?)
    }
}

/// Resolves a target's name; an empty one means all targets.
pub(super) fn target(state: &PoolState, name: &str) -> Result<Option<BackupTargetId>, Status> {
    (!name.is_empty()).then(|| Ok(found(state.resolve_backup_target(name))?.id)).transpose()
}

/// Resolves a source to the pool state, or to a VM, volume or template that exists.
pub(super) fn live_source(state: &PoolState, text: &str) -> Result<BackupSource, Status> {
    let (content, name) = reference::source(text);
    match content {
        Some(BackupContent::Pool) => Ok(BackupSource::Pool),
        Some(BackupContent::Vm) => Ok(BackupSource::Vm(found(state.resolve_vm(name))?.id)),
        Some(BackupContent::Volume) => Ok(BackupSource::Volume(found(state.resolve_volume(name))?.id)),
        Some(BackupContent::Template) => Ok(BackupSource::Template(found(state.resolve_template(name))?.id)),
        None => {
            let namesakes = namesakes(state, name);
            check_kind(name, namesakes.iter().map(|source| source.content()))?;
            let by_path = || {
                state.backup_repositories.values().filter(|it| it.key.path == text).find_map(|it| it.source)
            };
            let source = namesakes.first().copied().or_else(by_path);
            source.map_or_else(|| Ok(BackupSource::Vm(found(state.resolve_vm(name))?.id)), Ok)
        }
    }
}

/// Refuses a name without a kind if it means objects of several `kinds`.
fn check_kind(name: &str, kinds: impl IntoIterator<Item = BackupContent>) -> Result<(), Status> {
    let candidates: BTreeSet<_> = kinds.into_iter().map(|kind| format!("{}/{name}", kind.as_str())).collect();
    if candidates.len() <= 1 {
        return Ok(());
    }
    Err(ambiguous(name, "objects of several kinds have this name", candidates))
}

/// Returns the objects that have this name. A VM stands for its own disk, since its backups include that.
fn namesakes(state: &PoolState, name: &str) -> Vec<BackupSource> {
    let vm = state.resolve_vm(name).ok();
    let is_disk =
        |volume: VolumeId| vm.is_some_and(|vm| vm.spec.disks.iter().any(|disk| disk.volume == volume));
    let volume = state.resolve_volume(name).ok().filter(|volume| !is_disk(volume.id));
    let sources = [
        vm.map(|vm| BackupSource::Vm(vm.id)),
        volume.map(|volume| BackupSource::Volume(volume.id)),
        state.resolve_template(name).ok().map(|template| BackupSource::Template(template.id)),
    ];
    sources.into_iter().flatten().collect()
}

/// Returns the repositories of a source, which include those of earlier VMs of its name.
fn matching(
    state: &PoolState,
    source: &str,
    target: Option<BackupTargetId>,
) -> Result<Vec<BackupRepository>, Status> {
    let ((content, name), live) = (reference::source(source), live_source(state, source).ok());
    let is_meant = |it: &&BackupRepository| {
        let is_named = it.name == name && it.content != BackupContent::Pool;
        target.is_none_or(|target| it.key.target == target)
            && content.is_none_or(|content| it.content == content)
            && (is_named || it.key.path == name || (live.is_some() && it.source == live))
    };
    let all: Vec<_> = state.backup_repositories.values().filter(is_meant).cloned().collect();
    if content.is_none() {
        let existing = namesakes(state, name).into_iter().map(BackupSource::content);
        check_kind(name, all.iter().map(|repository| repository.content).chain(existing))?;
    }
    Ok(all)
}

/// Returns the repositories of a source. The list is empty for an object that was never backed up by itself.
pub(super) async fn repositories(
    targets: &Targets,
    source: &str,
    on: &str,
) -> Result<Vec<BackupRepository>, Status> {
    let state = targets.context.fresh().await;
    let on = target(&state, on)?;
    let known = matching(&state, source, on)?;
    if !known.is_empty() || live_source(&state, source).is_ok() {
        return Ok(known);
    }
    // The owner of a target may have created the repository since the last scan.
    let foreign = state
        .backup_targets
        .values()
        .filter(|it| it.foreign_owner.is_some() && on.is_none_or(|on| on == it.id));
    let scans = join_all(foreign.map(|target| targets.scan(target.id))).await;
    let known = matching(&targets.context.consensus.local(), source, on)?;
    if known.is_empty() && DiskSearch::of(&targets.context.consensus.local(), source, &[]).is_none() {
        return Err(scans.into_iter().find_map(Result::err).unwrap_or_else(|| no_backups(&state, source)));
    }
    Ok(known)
}

pub(super) fn no_backups(state: &PoolState, source: &str) -> Status {
    let (_, name) = reference::source(source);
    let others = state.backup_repositories.values().map(|repository| repository.name.as_str());
    let remedy = &did_you_mean(name, others.filter(|other| *other != name)).unwrap_or_else(|| {
        "`poolctl backup list` shows what has backups of its own; for a disk, name its VM".to_owned()
    });
    detailed(Code::NotFound, "BACKUP_NOT_FOUND", &format!("backups of {source}"), remedy, "there are none")
}

/// Reads the backups of a source from its targets.
pub(super) async fn catalogue(targets: &Targets, source: &str, on: &str) -> Result<Catalogue, Status> {
    let read = |repository: BackupRepository| async move {
        (targets.list(&repository.key).await, Arc::new(repository))
    };
    let mut all = repositories(targets, source, on).await?;
    let state = targets.context.consensus.local();
    let (search, on) = (DiskSearch::of(&state, source, &all), target(&state, on)?);
    let is_known = !all.is_empty() || live_source(&state, source).is_ok();
    let of_vms = search.iter().flat_map(|search| search.repositories(&state));
    all.extend(of_vms.filter(|it| on.is_none_or(|on| it.key.target == on)).cloned());
    let mut listings = stream::iter(all).map(read).buffered(LIST_CONCURRENCY);
    let (mut problems, mut dated, mut unreadable) = (Vec::new(), Vec::new(), Vec::new());
    while let Some((listing, repository)) = listings.next().await {
        let state = targets.context.consensus.local();
        let mut report = |text| {
            problems.push(format!("target {}: {text}", state.backup_target_name(repository.key.target)))
        };
        let Ok(listing) = listing.map_err(|status| report(sentence(&status))) else { continue };
        let is_listed = |id: &BackupId| listing.backups.iter().any(|backup| backup.id == *id);
        let mut lost = expected(&state, &repository);
        lost.retain(|id| !is_listed(id) && !listing.unreadable.contains(id));
        for (ids, what) in [(&lost, "missing"), (&listing.unreadable, "unreadable")] {
            ids.iter().for_each(|id| report(format!("backup {id} is {what}")));
        }
        let search = search.as_ref().filter(|_| repository.content == BackupContent::Vm);
        unreadable.extend(
            listing.unreadable.iter().filter(|_| search.is_none()).map(|id| (repository.key.clone(), *id)),
        );
        let (reasons, mut order_ms) = (expiry::reasons(&state, &repository, &listing.backups), 0);
        // A repository's own order holds even if a clock was set back.
        for (backup, kept) in listing.backups.into_iter().zip(reasons).rev() {
            order_ms = backup.description.created_ms.max(u64::saturating_add(order_ms, 1));
            let disk = match search.map(|it| it.disk_in(&backup)) {
                Some(None) => continue,
                disk => disk.flatten(),
            };
            dated.push((order_ms, Found { repository: repository.clone(), backup, kept, disk }));
        }
    }
    if !is_known && dated.is_empty() && problems.is_empty() {
        return Err(no_backups(&state, source));
    }
    dated.sort_by_key(|(order_ms, _)| Reverse(*order_ms));
    Ok(Catalogue { backups: dated.into_iter().map(|(_, found)| found).collect(), problems, unreadable })
}

/// Returns the backups that an owned target had to list both `before` it was read, and now.
pub(super) fn expected(state: &PoolState, before: &BackupRepository) -> Vec<BackupId> {
    let is_owned = state.backup_targets.get(&before.key.target).is_some_and(|it| it.foreign_owner.is_none());
    let now = state.backup_repositories.get(&before.key).filter(|_| is_owned);
    now.into_iter().flat_map(|now| &now.backups).copied().filter(|id| before.backups.contains(id)).collect()
}
