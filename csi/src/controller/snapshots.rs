//! Snapshots. The ID of one is its name in the pool, which the driver keeps unique across volumes.

use super::pool::{Pool, meta, optional};
use super::volumes::{self, ID_LABEL};
use super::{ids, parameters};
use crate::arguments::required;
use crate::wire::{self, Empty};
use proto::SnapshotId;
use proto::v1::{self, Snapshot};
use std::collections::BTreeMap;
use tonic::{Result, Status};

/// Returns the snapshots of the driver's volumes, with the volume's ID in place of a tombstone's name.
async fn all(pool: &Pool) -> Result<Vec<Snapshot>> {
    let listed: v1::ListSnapshotsResponse = pool.call("SnapshotService/List", ()).await?;
    let mut ids = BTreeMap::new();
    for volume in volumes::labelled(pool).await? {
        if volumes::is_live(&volume) || volumes::is_tombstone(&volume) {
            // The volume may have become a tombstone between the two lists, so both names count.
            let id = &volume.labels[ID_LABEL];
            ids.extend([(id.clone(), id.clone()), (volume.name, id.clone())]);
        }
    }
    let own = |it: Snapshot| Some(Snapshot { volume: ids.get(&it.volume)?.clone(), ..it });
    Ok(listed.snapshots.into_iter().filter_map(own).collect())
}

pub async fn named(pool: &Pool, name: &str) -> Result<Option<Snapshot>> {
    Ok(all(pool).await?.into_iter().find(|it| it.name == name))
}

/// Returns a snapshot that `CreateSnapshot` has taken.
pub async fn find(pool: &Pool, id: &str) -> Result<Option<Snapshot>> {
    if ids::is_derived(id) { named(pool, id).await } else { Ok(None) }
}

/// Takes a snapshot unless it exists, and returns it once it is ready.
pub async fn take(pool: &Pool, volume: &str, name: &str) -> Result<Snapshot> {
    match named(pool, name).await? {
        Some(found) if found.volume != volume => {
            return Err(Status::already_exists(format!("snapshot {name} is one of volume {}", found.volume)));
        }
        Some(found) if found.state == "ready" => return Ok(found),
        Some(_) => pool.settle(volume).await?,
        None => {
            let volume = volumes::get(pool, volume).await?.name;
            let request = v1::CreateSnapshotRequest { meta: meta(), volume, name: name.into() };
            pool.run("SnapshotService/Create", request).await?;
        }
    }
    let ready = named(pool, name).await?.filter(|it| it.state == "ready");
    ready.ok_or_else(|| Status::aborted(format!("an earlier snapshot {name} is being deleted")))
}

/// Deletes a snapshot, if there is one.
pub async fn remove(pool: &Pool, snapshot: Option<Snapshot>) -> Result<()> {
    let Some(snapshot) = snapshot else { return Ok(()) };
    let request = v1::SnapshotChangeRequest { meta: meta(), snapshot: SnapshotId(snapshot.id).to_string() };
    optional(pool.run("SnapshotService/Delete", request).await).map(drop)
}

fn entry(snapshot: Snapshot) -> wire::SnapshotEntry {
    let ms = snapshot.created_ms.cast_signed();
    let snapshot = wire::Snapshot {
        size_bytes: snapshot.size_bytes.cast_signed(),
        snapshot_id: snapshot.name,
        source_volume_id: snapshot.volume,
        creation_time: Some(wire::Timestamp { seconds: ms / 1000, nanos: (ms % 1000) as i32 * 1_000_000 }),
        ready_to_use: true,
    };
    wire::SnapshotEntry { snapshot: Some(snapshot) }
}

pub async fn create(
    pool: Pool,
    id: String,
    request: wire::CreateSnapshotRequest,
) -> Result<wire::SnapshotEntry> {
    if let Some((key, _)) = parameters::of_class(&request.parameters).next() {
        return Err(Status::invalid_argument(format!("parameter {key:.64}: snapshots have no parameters")));
    }
    take(&pool, &required("source_volume_id", &request.source_volume_id)?, &id).await.map(entry)
}

pub async fn delete(pool: Pool, id: String) -> Result<Empty> {
    remove(&pool, find(&pool, &id).await?).await?;
    volumes::collect_tombstones(&pool).await
}

pub async fn list(pool: &Pool, request: wire::ListSnapshotsRequest) -> Result<wire::SnapshotList> {
    let matches = |filter: &str, value: &str| filter.is_empty() || filter == value;
    let mut all = all(pool).await?;
    all.retain(|it| it.state == "ready" && ids::is_derived(&it.name));
    all.retain(|it| {
        matches(&request.snapshot_id, &it.name) && matches(&request.source_volume_id, &it.volume)
    });
    let (page, next_token) = ids::page(all, |it| &it.name, request.max_entries, &request.starting_token)?;
    Ok(wire::SnapshotList { entries: page.into_iter().map(entry).collect(), next_token })
}
