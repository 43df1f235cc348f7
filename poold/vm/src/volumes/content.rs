//! Imports and exports a volume's content as a stream of chunks, with several in flight and zero ranges skipped.

use crate::request::Content;
use crate::volumes::export_range::{self, OnDamage};
use futures::{Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use proto::limits::CHUNK_BYTES;
use proto::v1::VolumePiece;
use std::ops::Range;
use storage::nbd::{Export, ExportError, Extent, ExtentKind, Zeroing};
use tonic::Status;

/// Maximum number of `VolumePiece` chunks in flight: enough to keep the disks busy, and at most 8 MiB.
pub(super) const PIECES_MAX: usize = 8;

/// Initial size of the volume range whose extents are queried at once, which bounds the length of the extent list.
pub(super) const PART_BYTES: u64 = 1 << 30;

/// Upper limit on the range covered by one extent query; the range doubles while queries find only holes. At this size,
/// the extent list takes 50 MiB if every other block is written.
const PART_BYTES_MAX: u64 = 16 << 30;

/// Returns the size of the next volume range to query for extents. The size doubles after a range without extents, to
/// skip holes quickly.
pub(super) fn next_part(part: u64, found: &[Range<u64>]) -> u64 {
    if found.is_empty() { (part * 2).min(PART_BYTES_MAX) } else { PART_BYTES }
}

fn failed(action: &str, offset: u64, error: ExportError) -> Status {
    let text = format!("{action} the volume at byte {offset}: {error}");
    if error == ExportError::NoSpace { Status::resource_exhausted(text) } else { Status::aborted(text) }
}

/// Maps a read error to a gRPC status. An I/O error means that the data is damaged on every in-sync replica.
fn read_error_status(offset: u64, error: ExportError) -> Status {
    match error {
        ExportError::Io => Status::data_loss(format!(
            "the volume is damaged on every in-sync replica, from byte {offset} on"
        )),
        error => failed("read", offset, error),
    }
}

/// Writes a stream of data pieces to the volume, then flushes it.
///
/// # Errors
/// Fails if the stream breaks, a piece is misaligned or outside of the volume, or a write fails.
pub async fn write(
    content: &Content,
    pieces: impl Stream<Item = Result<VolumePiece, Status>>,
) -> Result<(), Status> {
    let (volume, _heap) = (&content.0, storage::heap::BulkTransfer::begin());
    let write = |piece: VolumePiece| async move {
        let (offset, len) =
            (piece.offset, if piece.data.is_empty() { piece.zero_bytes() } else { piece.data.len() as u64 });
        let whole = offset.is_multiple_of(512) && len.is_multiple_of(512) && piece.data.len() <= CHUNK_BYTES;
        if !whole || offset.checked_add(len).is_none_or(|end| end > volume.size_bytes()) {
            return Err(Status::invalid_argument(format!(
                "{len} bytes at {offset} are not a valid range of the volume"
            )));
        }
        let written = match piece.data.is_empty() {
            true if len == 0 => Ok(()),
            true => volume.write_zeroes(offset, len, Zeroing::MayFree).await,
            false => volume.write(offset, piece.data).await,
        };
        written.map_err(|error| failed("write", offset, error))
    };
    pieces.try_for_each_concurrent(PIECES_MAX, write).await?;
    volume.flush().await.map_err(|error| failed("flush", 0, error))
}

/// Streams all non-zero data in order. Unallocated ranges are not read, since a volume may be far larger than its data.
pub fn read(
    content: Content,
    on_damage: OnDamage,
) -> impl Stream<Item = Result<VolumePiece, Status>> + Send + 'static {
    let size = content.0.size_bytes();
    let volume = content.0.clone();
    let written = stream::try_unfold((0, PART_BYTES), move |(offset, part)| {
        let volume = content.0.clone();
        async move {
            if offset >= size {
                return Ok::<_, Status>(None);
            }
            let len = part.min(size - offset);
            let pieces = written(&*volume, offset, len, on_damage).await?;
            let next = next_part(part, &pieces);
            Ok(Some((pieces, (offset + len, next))))
        }
    });
    let pieces = written.map_ok(|pieces| stream::iter(pieces.into_iter().map(Ok))).try_flatten();
    let read = move |piece: Result<Range<u64>, Status>| {
        let volume = volume.clone();
        async move {
            let read =
                |offset, len| volume.read(offset, len).map_err(move |error| read_error_status(offset, error));
            let mut pieces = export_range::read(piece?, on_damage, read).await?;
            pieces.retain(|piece| piece.damaged || piece.data.iter().any(|byte| *byte != 0));
            Ok::<_, Status>(stream::iter(pieces.into_iter().map(Ok)))
        }
    };
    pieces.map(read).buffered(PIECES_MAX).try_flatten()
}

/// Returns the allocated ranges of a part of the volume, split into message-sized pieces.
async fn written(
    volume: &dyn Export,
    offset: u64,
    len: u64,
    on_damage: OnDamage,
) -> Result<Vec<Range<u64>>, Status> {
    let extents = match volume.extents(offset, len).await {
        // An I/O error means that a page of the block map is damaged. Treat the whole range as allocated; reading it
        // then identifies the affected blocks.
        Err(ExportError::Io) if on_damage == OnDamage::Skip => vec![Extent { len, kind: ExtentKind::Data }],
        extents => extents.map_err(|error| read_error_status(offset, error))?,
    };
    let (mut pieces, mut at) = (Vec::new(), offset);
    for Extent { len, kind } in extents {
        let end = at + len;
        while kind == ExtentKind::Data && at < end {
            let next = (at + 1).next_multiple_of(CHUNK_BYTES as u64).min(end);
            pieces.push(at..next);
            at = next;
        }
        at = end;
    }
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use std::sync::Arc;
    use storage::BoxFuture;
    use storage::nbd::Zeroing;

    /// A 64 TiB export with one small range of data. Reading anything else panics.
    struct Sparse;

    const DATA: Range<u64> = (40 << 40) + 4096..(40 << 40) + (2 << 20);

    impl Export for Sparse {
        fn size_bytes(&self) -> u64 {
            64 << 40
        }
        fn read(&self, offset: u64, len: u32) -> BoxFuture<'_, Result<Bytes, ExportError>> {
            assert!(DATA.contains(&offset) && offset + u64::from(len) <= DATA.end, "{len} bytes at {offset}");
            Box::pin(async move { Ok(Bytes::from(vec![1; len as usize])) })
        }
        fn write(&self, _: u64, _: Bytes) -> BoxFuture<'_, Result<(), ExportError>> {
            unreachable!("it is only read")
        }
        fn flush(&self) -> BoxFuture<'_, Result<(), ExportError>> {
            unreachable!("it is only read")
        }
        fn trim(&self, _: u64, _: u64) -> BoxFuture<'_, Result<(), ExportError>> {
            unreachable!("it is only read")
        }
        fn write_zeroes(&self, _: u64, _: u64, _: Zeroing) -> BoxFuture<'_, Result<(), ExportError>> {
            unreachable!("it is only read")
        }
        fn extents(&self, offset: u64, len: u64) -> BoxFuture<'_, Result<Vec<Extent>, ExportError>> {
            let end = offset + len;
            let data = DATA.start.clamp(offset, end)..DATA.end.clamp(offset, end);
            let extent = |range: Range<u64>, kind| Extent { len: range.end - range.start, kind };
            Box::pin(async move {
                Ok(vec![
                    extent(offset..data.start, ExtentKind::Hole),
                    extent(data.clone(), ExtentKind::Data),
                    extent(data.end..end, ExtentKind::Hole),
                ])
            })
        }
    }

    #[tokio::test]
    async fn holes_are_not_read_however_large_the_volume_is() {
        let pieces: Vec<_> = read(Content(Arc::new(Sparse)), OnDamage::Fail).try_collect().await.unwrap();
        let ranges: Vec<_> = pieces.iter().map(|it| it.offset..it.offset + it.data.len() as u64).collect();
        assert_eq!(ranges, [DATA.start..(40 << 40) + (1 << 20), (40 << 40) + (1 << 20)..DATA.end]);
    }
}
