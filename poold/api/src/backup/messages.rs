//! API messages of targets, repositories, backups and files.

use super::lookup::Found;
use backup_protocol::{BackupContent, DISK_PREFIX, Event, FileEntry, FileType, Listed, Location};
use pool_state::{
    PoolState,
    state::{BackupRepository, BackupSource, BackupTarget},
};
use proto::v1;

pub(super) fn target(state: &PoolState, target: &BackupTarget) -> v1::BackupTarget {
    let repositories = || state.backup_repositories.values().filter(|it| it.key.target == target.id);
    let hosts = state.members().filter(|host| !host.is_witness()).map(|host| v1::BackupTargetAtHost {
        host: host.name.clone(),
        problem: match target.hosts.get(&host.id) {
            _ if !host.is_up() => "the host is down".to_owned(),
            Some(problem) => problem.clone().unwrap_or_default(),
            None => "the host has not tried it yet".to_owned(),
        },
    });
    // The view of a limited role lacks that repository, but still has its key.
    let mut pool_keys =
        state.backup_sources.get(&pool_state::state::BackupSource::Pool).into_iter().flatten();
    let has_pool_backup = pool_keys.any(|key| {
        key.target == target.id && state.backup_repositories.get(key).is_none_or(|it| it.last_ms > 0)
    });
    let storage = match target.location {
        Location::Folder { .. } => "folder",
        Location::S3 { .. } => "s3",
    };
    v1::BackupTarget {
        id: target.id.0,
        name: target.name.clone(),
        storage: storage.to_owned(),
        location: target.location.to_string(),
        read_only: target.foreign_owner.is_some(),
        owner: target.foreign_owner.as_ref().unwrap_or(&state.settings.name).clone(),
        bytes_per_s_max: target.bytes_per_s_max,
        hosts: hosts.collect(),
        repositories: repositories().count() as u32,
        stored_bytes: repositories().map(|it| it.stored_bytes).fold(0, u64::saturating_add),
        created_ms: target.created_ms,
        has_pool_backup,
    }
}

pub(super) fn repository(state: &PoolState, repository: &BackupRepository) -> v1::BackupRepository {
    v1::BackupRepository {
        target: state.backup_target_name(repository.key.target),
        path: repository.key.path.clone(),
        content: repository.content.as_str().to_owned(),
        name: repository.name.clone(),
        orphaned: repository.source.is_none(),
        deleted: repository.source.is_none() && repository.last_labels.is_some(),
        backups: repository.backups.len() as u32,
        stored_bytes: repository.stored_bytes,
        last_ms: repository.last_ms,
        verified_ms: repository.verified_ms,
        tested_ms: repository.tested_ms,
        problem: repository.problem().unwrap_or_default(),
        damage: repository.damage().unwrap_or_default(),
    }
}

pub(super) fn backup(state: &PoolState, Found { repository, backup, kept, disk }: Found) -> v1::Backup {
    let Listed { id, mut description, read_bytes, added_bytes, pinned } = backup;
    // Clients name a backup by its repository and ID, which must not stand for the whole VM.
    let (mut path, mut vm) = (repository.key.path.clone(), String::new());
    if let Some(disk) = disk {
        path = format!("{path}/{}", disk.folder);
        vm = std::mem::replace(&mut description.name, disk.name.clone());
        (description.content, description.parts) = (BackupContent::Volume, vec![disk]);
    }
    let disks = description.parts.into_iter().filter(|part| part.folder.starts_with(DISK_PREFIX));
    v1::Backup {
        id: id.to_string(),
        target: state.backup_target_name(repository.key.target),
        repository: path,
        vm,
        content: description.content.as_str().to_owned(),
        name: description.name,
        created_ms: description.created_ms,
        plan: description.plan,
        frozen: description.not_frozen.is_none(),
        not_frozen: description.not_frozen.unwrap_or_default(),
        disks: disks
            .map(|it| v1::BackupDisk { folder: it.folder, volume: it.name, size_bytes: it.size_bytes })
            .collect(),
        read_bytes,
        added_bytes,
        pinned,
        kept: kept.into_iter().map(str::to_owned).collect(),
        damaged: repository.damaged.contains(&id),
        networks: Vec::new(),
    }
}

pub(super) fn unprotected(state: &PoolState, source: BackupSource) -> Option<v1::UnprotectedObject> {
    let (name, lost) = (state.source_name(source).ok()?, state.is_lost(source));
    (lost || !state.is_planned(source)).then(|| v1::UnprotectedObject {
        content: source.content().as_str().to_owned(),
        name: name.to_owned(),
        lost,
        last_ms: state.repositories_of(source).map(|it| it.last_ms).max().unwrap_or(0),
    })
}

/// Converts an event of a `Files` request, unless it is of no interest to the client.
pub(super) fn files_part((event, data): (Event, Vec<u8>)) -> Option<v1::BackupFilesPart> {
    let none = v1::BackupFilesPart::default();
    match event {
        Event::File(entry) => Some(v1::BackupFilesPart { file: Some(file(entry)), ..none }),
        Event::Data { .. } => Some(v1::BackupFilesPart { data, ..none }),
        Event::Done(_) => Some(v1::BackupFilesPart { end: true, ..none }),
        _ => None,
    }
}

fn file(FileEntry { path, file_type, size_bytes, detail, problem, mode }: FileEntry) -> v1::BackupFile {
    let file_type = match file_type {
        FileType::File => "file",
        FileType::Directory => "directory",
        FileType::Symlink => "symlink",
        FileType::Other => "other",
        FileType::FileSystem => "filesystem",
    };
    v1::BackupFile { path, file_type: file_type.to_owned(), size_bytes, detail, problem, mode }
}
