//! The data of a backup's parts. A snapshot is read through whichever process owns its volume at the moment, so a run
//! continues when the VM migrates, stops or restarts.

use super::reader::BackupReader;
use crate::{supervisor::owner_of, transfers::VolumeTransfers};
use backup_protocol::{PIECE_BYTES, Part, Pieces, ReadOptions};
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use pool_state::{PoolState, state::BackedUpDisk};
use proto::{
    HostId, SnapshotId, VolumeId,
    limits::CHUNK_BYTES,
    v1::{ListRangesRequest, ReadRangeRequest, agent_service_client::AgentServiceClient},
};
use std::{
    fs::File,
    ops::Range,
    os::unix::fs::FileExt as _,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status, transport::Channel};

/// Timeout of one call to a volume's owner.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a run waits for a volume to get an owner again, as after the loss of a host.
const OWNER_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause between attempts to reach the owner.
const OWNER_POLL: Duration = Duration::from_millis(50);
/// Timeout for [`held_bytes`], for which an operator waits.
const HELD_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of pieces that are read at once, each a chunk at a time. More would delay the guest's own requests.
const PIECES_AHEAD: usize = 2;

/// A part of a backup, and where its data comes from.
pub(super) struct Source {
    pub(super) part: Part,
    pub(super) content: Content,
}

pub(super) enum Content {
    Snapshot(Box<VolumeReader>, SnapshotId),
    File(Arc<File>),
    Memory(Bytes),
    /// The part of the same folder in another backup.
    Backup(Arc<tokio::sync::Mutex<BackupReader>>),
}

impl Source {
    /// Reads pieces in order, and yields the index and the chunks of each.
    pub(super) fn read(&self, pieces: Pieces) -> BoxStream<'_, Result<(u32, Vec<Bytes>), Status>> {
        if let Content::Backup(reader) = &self.content {
            let next = move |wanted: Option<Pieces>| async move {
                let mut reader = reader.lock().await;
                if wanted.is_some() {
                    reader.begin(&self.part, ReadOptions { pieces: wanted, skip_damaged: false });
                }
                let piece = reader.next_piece().await?;
                Ok(piece.map(|(offset, data)| (((offset / PIECE_BYTES) as u32, vec![data.into()]), None)))
            };
            return stream::try_unfold(Some(pieces), next).boxed();
        }
        let read = move |index| async move {
            let (piece, mut chunks) = (self.part.piece(index), Vec::new());
            for start in piece.clone().step_by(CHUNK_BYTES) {
                chunks.push(self.chunk(start..piece.end.min(start + CHUNK_BYTES as u64)).await?);
            }
            Ok((index, chunks))
        };
        stream::iter(pieces.into_iter().flatten()).map(read).buffered(PIECES_AHEAD).boxed()
    }

    async fn chunk(&self, range: Range<u64>) -> Result<Bytes, Status> {
        let length = (range.end - range.start) as usize;
        let read = match &self.content {
            Content::Snapshot(reader, snapshot) => reader.read(*snapshot, range.start, length as u32).await,
            Content::Memory(bytes) => Ok(bytes.slice(range.start as usize..range.end as usize)),
            Content::Backup(_) => unreachable!("a backup is read in whole pieces"),
            Content::File(file) => {
                let (file, mut data) = (file.clone(), vec![0; length]);
                let read = move || file.read_exact_at(&mut data, range.start).map(|()| Bytes::from(data));
                let read = tokio::task::spawn_blocking(read).await.unwrap_or_else(|panic| Err(panic.into()));
                read.map_err(|error| Status::aborted(error.to_string()))
            }
        };
        read.map_err(|status| unreadable(&self.part, &status))
    }
}

/// Names the part in the error of a read.
pub(super) fn unreadable(part: &Part, status: &Status) -> Status {
    let mut text = format!("can't read {}: {}", part.name, status.message());
    if status.code() == Code::DataLoss {
        text = format!("{text}; see `poolctl volume explain {}`", part.name);
    }
    Status::new(status.code(), text)
}

/// A client for the current owner of a volume.
pub(super) struct VolumeReader {
    transfers: VolumeTransfers,
    volume: VolumeId,
    /// The connection to the host that last owned the volume.
    remote: Mutex<Option<(HostId, AgentServiceClient<Channel>)>>,
}

enum Owner {
    Local(crate::supervisor::Machine),
    Remote(AgentServiceClient<Channel>),
}

/// The written or changed parts of a volume.
#[derive(Default)]
pub(super) struct Ranges {
    pub(super) pieces: Pieces,
    exact_bytes: u64,
}

impl VolumeReader {
    pub(super) fn new(transfers: &VolumeTransfers, volume: VolumeId) -> Self {
        Self { transfers: transfers.clone(), volume, remote: Mutex::default() }
    }

    /// Lists what is written in the first `size_bytes` of a snapshot or of the current content, or what has changed
    /// there `since` another snapshot.
    pub(super) async fn list(
        &self,
        snapshot: Option<SnapshotId>,
        since: Option<SnapshotId>,
        size_bytes: u64,
    ) -> Result<Ranges, Status> {
        let [snapshot_id, since_snapshot_id] = [snapshot, since].map(|id| id.map_or(0, |id| id.0));
        let (mut listed, mut next) = (Ranges::default(), Some(0));
        while let Some(offset) = next.filter(|offset| *offset < size_bytes) {
            let (volume_id, granularity) = (self.volume.0, PIECE_BYTES);
            let request =
                ListRangesRequest { volume_id, snapshot_id, since_snapshot_id, offset, granularity };
            let call = |owner| match owner {
                Owner::Local(machine) => async move { machine.list_ranges(request).await }.boxed(),
                Owner::Remote(mut agent) => async move { agent.list_ranges(request).await }.boxed(),
            };
            let response = self.at_owner(call).await?;
            for range in response.ranges {
                add_pieces(
                    &mut listed.pieces,
                    range.offset..range.offset.saturating_add(range.length).min(size_bytes),
                );
            }
            listed.exact_bytes = listed.exact_bytes.saturating_add(response.exact_bytes);
            next = response.next_offset;
            if next.is_some_and(|next| next <= offset) {
                return Err(Status::internal("the list of ranges does not advance"));
            }
        }
        Ok(listed)
    }

    async fn read(&self, snapshot: SnapshotId, offset: u64, length: u32) -> Result<Bytes, Status> {
        let request = ReadRangeRequest { volume_id: self.volume.0, snapshot_id: snapshot.0, offset, length };
        let call = |owner| match owner {
            Owner::Local(machine) => async move { machine.read_range(request).await }.boxed(),
            Owner::Remote(mut agent) => async move { agent.read_range(request).await }.boxed(),
        };
        Ok(self.at_owner(call).await?.data)
    }

    /// Repeats a call until an owner answers it.
    async fn at_owner<T>(
        &self,
        call: impl Fn(Owner) -> BoxFuture<'static, Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        let end = Instant::now() + OWNER_TIMEOUT;
        loop {
            let status = match timeout(CALL_TIMEOUT, async { call(self.owner()?).await }).await {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::aborted("its replicas don't answer"),
            };
            match status.code() {
                Code::DataLoss | Code::InvalidArgument => return Err(status),
                code if code == Code::NotFound || Instant::now() >= end => {
                    return Err(Status::aborted(status.message()));
                }
                _ => sleep(OWNER_POLL).await,
            }
        }
    }

    fn owner(&self) -> Result<Owner, Status> {
        let context = &self.transfers.context;
        let owner = context.consensus.local().volumes.get(&self.volume).and_then(|volume| volume.owner);
        let host = owner.ok_or_else(|| Status::aborted("no host has opened it"))?.host;
        if host == context.host {
            return owner_of(&self.transfers.supervisor, self.volume).map(Owner::Local);
        }
        let mut remote = self.remote.lock().unwrap_or_else(PoisonError::into_inner);
        let agent = match remote.take().filter(|(at, _)| *at == host) {
            Some((_, agent)) => agent,
            None => context.clients.transfer(host).map_err(|error| Status::unavailable(error.to_string()))?,
        };
        *remote = Some((host, agent.clone()));
        Ok(Owner::Remote(agent))
    }
}

/// Appends the pieces that a byte range touches. Ranges must come in ascending order.
pub(super) fn add_pieces(pieces: &mut Pieces, bytes: Range<u64>) {
    if bytes.is_empty() {
        return;
    }
    let (start, end) = ((bytes.start / PIECE_BYTES) as u32, bytes.end.div_ceil(PIECE_BYTES) as u32);
    match pieces.last_mut() {
        Some(last) if last.end >= start => last.end = last.end.max(end),
        _ => pieces.push(start..end),
    }
}

/// Returns how much of an open volume has changed since each snapshot that is kept for its next backups.
pub async fn held_bytes(transfers: &VolumeTransfers, state: &PoolState, id: VolumeId) -> Option<u64> {
    let size = state.volumes.get(&id).filter(|volume| volume.owner.is_some())?.size;
    let bases = state.backup_repositories.values().filter_map(|repository| repository.base.as_ref());
    let held: Vec<&BackedUpDisk> =
        bases.flat_map(|base| &base.disks).filter(|disk| disk.volume == id).collect();
    let (reader, mut total) = (VolumeReader::new(transfers, id), None);
    for disk in held {
        let changed =
            timeout(HELD_TIMEOUT, reader.list(None, Some(disk.snapshot), size.0)).await.ok()?.ok()?;
        *total.get_or_insert(0) += changed.exact_bytes.min(size.0);
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_ranges_become_disjoint_ranges_of_pieces() {
        let (mut pieces, piece) = (Vec::new(), PIECE_BYTES);
        for bytes in [
            0..1,
            4096..piece + 1,
            3 * piece + 5..3 * piece + 5,
            5 * piece..6 * piece,
            6 * piece..6 * piece + 1,
        ] {
            add_pieces(&mut pieces, bytes);
        }
        assert_eq!(pieces, [0..2, 5..7]);
    }
}
