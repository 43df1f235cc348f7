//! Finds, lists, expands and deletes the driver's volumes.
//!
//! A volume is the driver's if its label [`ID_LABEL`] holds its own name. That excludes the nodes' own disks, which the
//! token can also reach, and copies that have inherited the label.
//!
//! In CSI a snapshot outlives its volume, but in the pool it can't. A deleted volume that has snapshots is therefore
//! renamed, and stays as a *tombstone* until they are gone.

use super::ids::{self, ID_BYTES_MAX};
use super::parameters::Parameters;
use super::pool::{Pool, has_reason, meta, optional};
use crate::arguments::{Access, Capability, SizeRange, missing, required};
use crate::wire::{self, Empty};
use proto::v1::{self, Volume};
use tonic::{Code, Result, Status};

pub const ID_LABEL: &str = proto::labels::CLAIM_LABEL;

pub fn is_live(volume: &Volume) -> bool {
    volume.labels.get(ID_LABEL) == Some(&volume.name)
}

fn tombstone_name(volume: &Volume) -> Option<String> {
    Some(format!("{}-deleted-{}", volume.labels.get(ID_LABEL)?, volume.id))
}

pub fn is_tombstone(volume: &Volume) -> bool {
    tombstone_name(volume).as_ref() == Some(&volume.name)
}

/// Returns the volume with exactly this name, even if it is not the driver's.
pub async fn named(pool: &Pool, name: &str) -> Result<Option<Volume>> {
    match pool.call::<Volume>("VolumeService/Show", v1::VolumeRef { r#ref: name.into() }).await {
        // Hosts of 0.4 also match prefixes, and reject an ambiguous one.
        Err(status) if has_reason(&status, "AMBIGUOUS_REFERENCE") => Ok(None),
        shown => Ok(optional(shown)?.filter(|it| it.name == name)),
    }
}

pub async fn find(pool: &Pool, id: &str) -> Result<Option<Volume>> {
    Ok(named(pool, id).await?.filter(|it| is_live(it) && id.len() <= ID_BYTES_MAX))
}

pub async fn get(pool: &Pool, id: &str) -> Result<Volume> {
    find(pool, id).await?.ok_or_else(|| {
        Status::not_found(format!(
            "the cluster has no volume {id}; an existing volume needs the labels of the token's selector, the label \
             {ID_LABEL}=NAME, and a name of at most {ID_BYTES_MAX} characters"
        ))
    })
}

pub async fn labelled(pool: &Pool) -> Result<Vec<Volume>> {
    let request = v1::ListVolumesRequest { selector: ID_LABEL.into(), ..Default::default() };
    Ok(pool.call::<v1::ListVolumesResponse>("VolumeService/List", request).await?.volumes)
}

pub fn entry(volume: Volume, content_source: Option<wire::ContentSource>) -> wire::VolumeEntry {
    let capacity_bytes = volume.size_bytes.cast_signed();
    wire::VolumeEntry {
        volume: Some(wire::Volume { capacity_bytes, volume_id: volume.name, content_source }),
    }
}

pub async fn list(pool: &Pool, request: wire::ListVolumesRequest) -> Result<wire::VolumeList> {
    let all = labelled(pool).await?.into_iter().filter(is_live).collect();
    let (page, next_token) = ids::page(all, |it| &it.name, request.max_entries, &request.starting_token)?;
    Ok(wire::VolumeList { entries: page.into_iter().map(|it| entry(it, None)).collect(), next_token })
}

pub async fn validate(pool: &Pool, request: wire::ValidateRequest) -> Result<wire::ValidateResponse> {
    let wire::ValidateRequest { volume_id, volume_capabilities, parameters } = request;
    let bytes_min = match Capability::bytes_min(&volume_capabilities, Code::FailedPrecondition) {
        Err(status) if status.code() == Code::InvalidArgument => return Err(status),
        other => other,
    };
    let volume = get(pool, &required("volume_id", &volume_id)?).await?;
    let message = match (bytes_min, Parameters::parse(&parameters)) {
        (Err(status), _) | (_, Err(status)) => status.message().to_owned(),
        (Ok(bytes), _) if volume.size_bytes < bytes => format!("the file system needs {bytes} bytes"),
        (_, Ok(wanted)) if !parameters.is_empty() && !wanted.describe(&volume) => {
            "the volume has other parameters".to_owned()
        }
        _ => String::new(),
    };
    let confirmed = message.is_empty().then_some(wire::Confirmed { volume_capabilities, parameters });
    Ok(wire::ValidateResponse { confirmed, message })
}

/// Enlarges a volume, unless it already has this size.
pub async fn grow(pool: &Pool, volume: Volume, size_bytes: u64) -> Result<Volume> {
    if volume.size_bytes >= size_bytes {
        return Ok(volume);
    }
    let request = v1::ResizeVolumeRequest { meta: meta(), volume: volume.name, size_bytes };
    pool.call("VolumeService/Resize", request).await
}

pub async fn expand(pool: Pool, request: wire::ExpandRequest) -> Result<wire::ExpandResponse> {
    let range = SizeRange::parse(Some(request.capacity_range.ok_or_else(|| missing("capacity_range"))?))?;
    let capability = request.volume_capability.map(|it| Capability::parse(Some(&it), Code::InvalidArgument));
    let node_expansion_required = capability.transpose()?.is_none_or(|it| it.access != Access::Block);
    let volume = grow(&pool, get(&pool, &request.volume_id).await?, range.at_least(0)?).await?;
    Ok(wire::ExpandResponse { capacity_bytes: volume.size_bytes.cast_signed(), node_expansion_required })
}

/// Deletes a volume from the pool.
pub async fn remove(pool: &Pool, name: &str) -> Result<()> {
    let request = v1::DeleteVolumeRequest { meta: meta(), volume: name.into() };
    optional(pool.call::<Volume>("VolumeService/Delete", request).await).map(drop)
}

pub async fn delete(pool: Pool, id: String) -> Result<Empty> {
    if let Some(volume) = find(&pool, &id).await? {
        match remove(&pool, &id).await {
            Err(status) if has_reason(&status, "VOLUME_HAS_SNAPSHOTS") && !volume.protected => {
                let name = tombstone_name(&volume);
                let rename = v1::SetVolumeRequest { meta: meta(), volume: id, name, ..Default::default() };
                pool.call::<Volume>("VolumeService/Set", rename).await?;
            }
            other => other?,
        }
    }
    collect_tombstones(&pool).await
}

/// Deletes the tombstones that have no snapshots left.
pub async fn collect_tombstones(pool: &Pool) -> Result<Empty> {
    for volume in labelled(pool).await?.iter().filter(|it| is_tombstone(it) && it.snapshots.is_empty()) {
        match remove(pool, &volume.name).await {
            Err(status) if status.code() == Code::FailedPrecondition => {
                tracing::warn!(volume = volume.name, cause = status.message(), "a deleted volume is kept");
            }
            other => other?,
        }
    }
    Ok(Empty {})
}
