//! Snapshot, clone and revert operations, ordered with a volume's writes, and export of snapshot content.

use crate::volumes::content::{PART_BYTES, PIECES_MAX, next_part};
use crate::volumes::export_range::{self, OnDamage};
use crate::volumes::pacing::PACER;
use futures::{Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use proto::limits::CHUNK_BYTES;
use proto::v1::{
    ByteRange, ListRangesRequest, ListRangesResponse, ReadRangeRequest, ReadRangeResponse, VolumeOperated,
    VolumePiece, VolumePosition, volume_operate_request::Op, volume_operated::Outcome,
};
use proto::{Epoch, Sequence, SnapshotId, VolumeId};
use std::ops::Range;
use storage::owner::{VolumeError, VolumeHandle};
use storage::{Tail, View};
use tonic::Status;

/// Maps a volume error to a gRPC status.
fn status(error: &VolumeError) -> Status {
    let text = error.to_string();
    match error {
        VolumeError::UnknownSnapshot { .. } => Status::not_found(text),
        VolumeError::OutOfRange { .. } => Status::invalid_argument(text),
        VolumeError::Damaged { .. } => Status::data_loss(text),
        _ => Status::aborted(text),
    }
}

/// Returns whether retrying the operation would fail again. A full disk counts as final, so that the operator learns of
/// it immediately.
fn is_final(error: &VolumeError) -> bool {
    matches!(
        error,
        VolumeError::UnknownSnapshot { .. }
            | VolumeError::TooManySnapshots { .. }
            | VolumeError::NotEmpty
            | VolumeError::OutOfRange { .. }
            | VolumeError::NoSpace
    )
}

/// Takes, deletes, reverts to or clones a volume snapshot. On success, the operation is durable on every in-sync
/// replica. A permanent failure is returned as a refusal in the reply, not as an error.
///
/// # Errors
/// The request names no operation, or the operation failed and may be retried.
pub async fn operate(volume: &VolumeHandle, op: Option<Op>) -> Result<VolumeOperated, Status> {
    let at = match op {
        Some(Op::TakeSnapshotId(id)) => volume.snapshot(SnapshotId(id)).await,
        Some(Op::DeleteSnapshotId(id)) => volume.delete_snapshot(SnapshotId(id)).await,
        Some(Op::RevertSnapshotId(id)) => volume.revert(SnapshotId(id)).await,
        Some(Op::Clone(of)) => {
            let at = of.at.unwrap_or_default();
            let at = Tail { epoch: Epoch(at.epoch), sequence: Sequence(at.sequence) };
            volume.clone_of(VolumeId(of.origin_volume_id), SnapshotId(of.snapshot_id), at).await
        }
        None => return Err(Status::invalid_argument("the request names no operation")),
    };
    let outcome = match at {
        Ok(at) => Outcome::At(VolumePosition { epoch: at.epoch.0, sequence: at.sequence.0 }),
        Err(error) if is_final(&error) => Outcome::Refused(error.to_string()),
        Err(error) => return Err(status(&error)),
    };
    Ok(VolumeOperated { outcome: Some(outcome) })
}

/// Streams a snapshot's content in order: all non-zero data or, with `since`, the changes since that snapshot.
pub fn read(
    volume: VolumeHandle,
    snapshot: SnapshotId,
    since: Option<SnapshotId>,
    on_damage: OnDamage,
) -> impl Stream<Item = Result<VolumePiece, Status>> + Send + 'static {
    let reader = volume.clone();
    let ranges = stream::unfold((volume, Some(0), PART_BYTES), move |(volume, next, part)| async move {
        let from = next?;
        let listed = match some_ranges(&volume, View::Snapshot(snapshot), since, (from, part)).await {
            // A damaged block map page prevents listing the allocated ranges. Treat the whole requested range as data;
            // reading it then reveals which blocks are affected.
            Err(VolumeError::Damaged { .. }) if on_damage == OnDamage::Skip => {
                let end = volume.size_bytes().min(from + part);
                Ok((std::iter::once(from..end).collect(), (end < volume.size_bytes()).then_some(end)))
            }
            listed => listed,
        };
        match listed {
            Ok((ranges, next)) => {
                let part = next_part(part, &ranges);
                Some((Ok(ranges), (volume, next, part)))
            }
            Err(error) => Some((Err(status(&error)), (volume, None, part))),
        }
    });
    let pieces = ranges.flat_map(|ranges| match ranges {
        Ok(ranges) => stream::iter(ranges.into_iter().flat_map(split).map(Ok).collect::<Vec<_>>()),
        Err(status) => stream::iter(vec![Err(status)]),
    });
    let read = move |piece: Result<Range<u64>, Status>| {
        let volume = reader.clone();
        async move {
            let read = |offset, len: u32| {
                volume
                    .read_view(View::Snapshot(snapshot), offset, len as usize)
                    .map_err(|error| status(&error))
            };
            let mut pieces = export_range::read(piece?, on_damage, read).await?;
            // Drop all-zero pieces. If the block map is damaged, reads continue to the volume's end, which may lie
            // beyond the snapshot's end.
            if on_damage == OnDamage::Skip && since.is_none() {
                pieces.retain(|piece| piece.damaged || piece.data.iter().any(|byte| *byte != 0));
            }
            Ok::<_, Status>(stream::iter(pieces.into_iter().map(Ok)))
        }
    };
    pieces.map(read).buffered(PIECES_MAX).try_flatten()
}

/// Lists the next written or changed ranges.
///
/// # Errors
/// The request is invalid, or the block map can't be read.
pub async fn list_ranges(
    volume: &VolumeHandle,
    request: ListRangesRequest,
) -> Result<ListRangesResponse, Status> {
    let ListRangesRequest { snapshot_id, since_snapshot_id, offset, granularity, .. } = request;
    if !(1..=PART_BYTES).contains(&granularity) || offset > volume.size_bytes() {
        return Err(Status::invalid_argument("the offset or the granularity is out of range"));
    }
    let snapshot = |id| (id != 0).then_some(SnapshotId(id));
    let view = snapshot(snapshot_id).map_or(View::Live, View::Snapshot);
    let listed = some_ranges(volume, view, snapshot(since_snapshot_id), (offset, PART_BYTES)).await;
    let (exact, next_offset) = listed.map_err(|error| status(&error))?;
    let mut response = ListRangesResponse { next_offset, ..ListRangesResponse::default() };
    for range in exact.into_iter().filter(|range| !range.is_empty()) {
        response.exact_bytes += range.end - range.start;
        let (start, end) = (range.start - range.start % granularity, range.end.next_multiple_of(granularity));
        match response.ranges.last_mut() {
            Some(last) if last.offset + last.length >= start => last.length = end - last.offset,
            _ => response.ranges.push(ByteRange { offset: start, length: end - start }),
        }
    }
    Ok(response)
}

/// Reads a range of a snapshot.
///
/// # Errors
/// The range is too long, or can't be read.
pub async fn read_range(
    volume: &VolumeHandle,
    request: ReadRangeRequest,
) -> Result<ReadRangeResponse, Status> {
    let (view, length) = (View::Snapshot(SnapshotId(request.snapshot_id)), request.length as usize);
    if length > CHUNK_BYTES {
        return Err(Status::invalid_argument("a chunk exceeds the limit of 1 MiB"));
    }
    let range = request.offset..request.offset.saturating_add(length as u64);
    let data = PACER
        .read(range, |offset, length| volume.read_view(view, offset, length))
        .await
        .map_err(|error| status(&error))?;
    Ok(ReadRangeResponse { data })
}

/// Returns the next allocated or changed ranges of a view, starting at byte `from`, and the offset at which to
/// continue.
async fn some_ranges(
    volume: &VolumeHandle,
    view: View,
    since: Option<SnapshotId>,
    (from, part): (u64, u64),
) -> Result<(Vec<Range<u64>>, Option<u64>), VolumeError> {
    if let Some(since) = since {
        let changed = volume.changed(view, since, from).await?;
        return Ok((changed.ranges, changed.next));
    }
    let size = volume.size_bytes();
    let len = part.min(size - from);
    let ranges = volume.allocated(view, from, len).await?;
    let next = from + len;
    Ok((ranges, (next < size).then_some(next)))
}

/// Splits a range into message-sized pieces.
fn split(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = range.end;
    range.step_by(CHUNK_BYTES).map(move |start| start..end.min(start + CHUNK_BYTES as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_split_into_pieces_without_gaps() {
        let pieces: Vec<_> = split(4096..(2 << 20) + 8192).collect();
        assert_eq!(pieces.first().map(|piece| piece.start), Some(4096));
        assert_eq!(pieces.last().map(|piece| piece.end), Some((2 << 20) + 8192));
        assert!(pieces.windows(2).all(|pair| pair[0].end == pair[1].start));
        assert!(pieces.iter().all(|piece| piece.end - piece.start <= CHUNK_BYTES as u64));
    }
}
