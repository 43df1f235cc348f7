//! Converts a container's settings to and from API messages.

use super::names::volume_name;
use crate::status::{found, rejected};
use pool_state::{
    PoolState, Rejection,
    features::Feature,
    limits::{CONTAINER_FILES_BYTES_MAX, CONTAINER_FILES_MAX, SEED_TEXT_BYTES_MAX, VM_DISKS_MAX},
    rejection::{ContainerRejection, require_setting},
    spec::{
        CONTAINER_DISK_DEFAULT, ContainerFile, ContainerSpec, Mount, NewMount, RESERVATION_DEFAULT, SeedText,
        VmSpec, normalized_path,
    },
};
use proto::{
    ByteCount,
    container::{ContainerImage, ContainerKind, HealthCheck, Process, RestartPolicy},
    defaults::CONTAINER_FILE_MODE_DEFAULT,
    limits::is_valid_name,
    v1,
};
use ring::digest::{SHA256, digest};
use tonic::Status;

const RESTART_POLICIES: [(&str, RestartPolicy); 3] =
    [("always", RestartPolicy::Always), ("on-failure", RestartPolicy::OnFailure), ("no", RestartPolicy::No)];

/// The volumes and file contents that a request's settings need and the pool does not have yet.
#[derive(Debug, Default)]
pub struct Additions {
    pub new_mounts: Vec<NewMount>,
    pub texts: Vec<SeedText>,
}

/// Replaces a container's settings with those of a request, if it has any. `object` names the owner of `spec`.
///
/// # Errors
/// The spec is not that of a container, or a setting is invalid.
pub fn change(
    state: &PoolState,
    object: String,
    spec: &mut VmSpec,
    named: Option<v1::ContainerSpec>,
) -> Result<Additions, Status> {
    let mut additions = Additions::default();
    let Some(named) = named else { return Ok(additions) };
    let v1::ContainerSpec { image: _, process, restart, mounts, secrets, files, memory_reservation_bytes } =
        named;
    let present =
        spec.container.as_deref().ok_or_else(|| rejected(&ContainerRejection::NotAContainer { object }))?;
    let policy = RESTART_POLICIES.iter().find(|(word, _)| *word == restart || restart.is_empty());
    found(require_setting(policy.is_some(), || {
        "the restart policy must be always, on-failure or no".into()
    }))?;
    // A default that a client sends back stays a default.
    let reservation = ByteCount(memory_reservation_bytes);
    let is_default = [ByteCount(0), RESERVATION_DEFAULT.min(spec.memory)].contains(&reservation);
    let secrets: std::collections::BTreeSet<_> =
        secrets.iter().map(|it| it.split_once(':').unwrap_or((it, it))).collect();
    let container = ContainerSpec {
        image: present.image.clone(),
        process: parse_process(process.unwrap_or_default()),
        restart: policy.map(|(_, policy)| *policy).unwrap_or_default(),
        mounts: found(parse_mounts(state, mounts, &mut additions.new_mounts))?,
        secrets: secrets.iter().map(|(name, _)| (*name).to_owned()).collect(),
        secret_files: secrets
            .iter()
            .filter(|(name, file)| name != file)
            .map(|&(name, file)| (name.to_owned(), file.to_owned()))
            .collect(),
        files: found(parse_files(&present.files, files, &mut additions.texts))?,
        reservation: (!is_default).then_some(reservation),
        guest: present.guest,
    };
    // Settings that exceed the limits might not fit into a log entry.
    found(container.check(&additions.new_mounts))?;
    found(require_setting(secrets.len() == container.secrets.len(), || {
        "a secret can have only one file".into()
    }))?;
    spec.set_container(container);
    Ok(additions)
}

fn parse_mounts(
    state: &PoolState,
    named: Vec<v1::ContainerMount>,
    new: &mut Vec<NewMount>,
) -> Result<Vec<Mount>, Rejection> {
    let mut mounts = Vec::new();
    // One too many is enough for the rejection.
    for v1::ContainerMount { volume: name, path, read_only, size_bytes, folder_digest } in
        named.into_iter().take(VM_DISKS_MAX)
    {
        require_setting(!name.contains('/') && !name.starts_with(['.', '~']), || {
            "it can't mount a folder of a host, since it moves between hosts; name a volume, or use --file"
                .into()
        })?;
        if !name.is_empty() && !is_valid_name(&name) {
            return Err(Rejection::BadName { name: format!("{name:.80}") });
        }
        if !folder_digest.is_empty() {
            state.check_feature(Feature::FolderVolumes)?;
            require_setting(blake3::Hash::from_hex(&folder_digest).is_ok() && !read_only, || {
                "the copy of a folder must be writable, and have a digest of 64 hexadecimal digits".into()
            })?;
        }
        let path = normalized_path(&path);
        let size = if size_bytes == 0 { CONTAINER_DISK_DEFAULT } else { ByteCount(size_bytes) };
        let existing = state.volumes_named(&name).next();
        match existing {
            Some(volume) => mounts.push(Mount { volume: volume.id, path, read_only, folder_digest }),
            None => new.push(NewMount { name: non_empty(name), size, path, read_only, folder_digest }),
        }
    }
    Ok(mounts)
}

fn parse_files(
    present: &[ContainerFile],
    named: Vec<v1::ContainerFile>,
    texts: &mut Vec<SeedText>,
) -> Result<Vec<ContainerFile>, Rejection> {
    let sizes = || named.iter().map(|file| file.content.len() as u64);
    let (each, all) = (ByteCount(SEED_TEXT_BYTES_MAX), ByteCount(CONTAINER_FILES_BYTES_MAX));
    require_setting(sizes().all(|size| size <= each.0) && sizes().sum::<u64>() <= all.0, || {
        format!("its files can have at most {each} each and {all} together; larger data belongs on a volume")
    })?;
    let parse = |file: v1::ContainerFile| {
        let (path, mode) = (
            normalized_path(&file.path),
            if file.mode == 0 { CONTAINER_FILE_MODE_DEFAULT } else { file.mode },
        );
        let sha256 = hex::encode(digest(&SHA256, &file.content));
        if file.content.is_empty() && file.sha256 != sha256 {
            if let Some(kept) = present.iter().find(|kept| kept.path == path) {
                return Ok(ContainerFile { mode, ..kept.clone() });
            }
            require_setting(file.sha256.is_empty(), || {
                format!("the content of the new file {path:.80} is missing")
            })?;
        }
        let text = (!file.content.is_empty()).then(|| SeedText::from(file.content));
        let content = text.as_ref().map(SeedText::hash);
        texts.extend(text);
        Ok(ContainerFile { path, content, sha256, mode })
    };
    named.into_iter().take(CONTAINER_FILES_MAX + 1).map(parse).collect()
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn parse_process(named: v1::ContainerProcess) -> Process {
    let default = HealthCheck::default();
    let health = |it: v1::ContainerHealthCheck| HealthCheck {
        command: it.command,
        interval_ms: if it.interval_ms == 0 { default.interval_ms } else { it.interval_ms },
        timeout_ms: if it.timeout_ms == 0 { default.timeout_ms } else { it.timeout_ms },
        start_period_ms: it.start_period_ms,
        retries: if it.retries == 0 { default.retries } else { it.retries },
    };
    Process {
        entrypoint: named.entrypoint.map(|it| it.words),
        command: named.command.map(|it| it.words),
        env: named.env,
        user: non_empty(named.user),
        workdir: non_empty(named.workdir),
        stop_signal: non_empty(named.stop_signal),
        health: named.health.map(health),
    }
}

fn process_message(process: &Process) -> v1::ContainerProcess {
    let Process { entrypoint, command, env, user, workdir, stop_signal, health } = process.clone();
    let health = health.map(|HealthCheck { command, interval_ms, timeout_ms, start_period_ms, retries }| {
        v1::ContainerHealthCheck { command, interval_ms, timeout_ms, start_period_ms, retries }
    });
    v1::ContainerProcess {
        entrypoint: entrypoint.map(|words| v1::ContainerArguments { words }),
        command: command.map(|words| v1::ContainerArguments { words }),
        env,
        user: user.unwrap_or_default(),
        workdir: workdir.unwrap_or_default(),
        stop_signal: stop_signal.unwrap_or_default(),
        health,
    }
}

fn image_message(image: &ContainerImage, template: String) -> v1::ContainerImage {
    let kind = match image.kind {
        ContainerKind::Application => "application",
        ContainerKind::System => "system",
    };
    v1::ContainerImage {
        kind: kind.to_owned(),
        reference: image.reference.clone(),
        digest: image.digest.clone(),
        defaults: Some(process_message(&image.defaults)),
        volumes: image.volumes.clone(),
        template,
    }
}

/// Returns the name of the template from which a container's root disk was cloned.
fn template_name(state: &PoolState, spec: &VmSpec) -> Option<String> {
    let origin = state.snapshots.get(&state.volumes.get(&spec.root()?)?.origin?)?;
    let name = state.template_disks.get(&origin.volume)?;
    // The caller's view may hide the template.
    state.templates.values().any(|template| template.name == *name).then(|| name.clone())
}

/// Converts a container's settings to their API message, without the content of files.
pub(super) fn message(state: &PoolState, spec: &VmSpec, container: &ContainerSpec) -> v1::ContainerSpec {
    let mount = |Mount { volume, path, read_only, folder_digest }| v1::ContainerMount {
        volume: volume_name(state, volume),
        path,
        read_only,
        size_bytes: 0,
        folder_digest,
    };
    let file = |ContainerFile { path, sha256, mode, .. }| v1::ContainerFile {
        path,
        content: Vec::new(),
        mode,
        sha256,
    };
    let policy = RESTART_POLICIES.iter().filter(|(_, policy)| *policy == container.restart);
    v1::ContainerSpec {
        image: Some(image_message(&container.image, template_name(state, spec).unwrap_or_default())),
        process: Some(process_message(&container.process)),
        restart: policy.map(|(word, _)| *word).collect(),
        mounts: container.mounts.iter().cloned().map(mount).collect(),
        secrets: container
            .secrets
            .iter()
            .map(|name| {
                container.secret_files.get(name).map_or_else(|| name.clone(), |file| format!("{name}:{file}"))
            })
            .collect(),
        files: container.files.iter().cloned().map(file).collect(),
        memory_reservation_bytes: container.reserved(spec.memory).0,
    }
}
