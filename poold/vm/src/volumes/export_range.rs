//! Reads a range for an export, and narrows a failed read down to the damaged blocks.

use bytes::Bytes;
use proto::limits::BLOCK_BYTES;
use proto::v1::VolumePiece;
use std::ops::Range;
use tonic::{Code, Status};

/// How an export treats blocks that no replica can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDamage {
    /// The export fails at the first damaged block.
    Fail,
    /// Damaged blocks are exported as zero-filled pieces that are marked as damaged.
    Skip,
}

/// Reads a byte range of a volume, no larger than one export message, and returns it as intact and damaged pieces. The
/// `read` callback must fail with `DataLoss` if its range contains a damaged block.
///
/// # Errors
/// A read fails for another reason, or a block is damaged and may not be skipped.
pub async fn read<F: Future<Output = Result<Bytes, Status>>>(
    range: Range<u64>,
    on_damage: OnDamage,
    read: impl Fn(u64, u32) -> F,
) -> Result<Vec<VolumePiece>, Status> {
    let len = |range: Range<u64>| {
        u32::try_from(range.end - range.start)
            .map_err(|_| Status::internal("a chunk exceeds the limit of 1 MiB"))
    };
    match read(range.start, len(range.clone())?).await {
        Ok(data) => return Ok(vec![VolumePiece { offset: range.start, data, ..Default::default() }]),
        Err(status) if status.code() == Code::DataLoss => {}
        Err(status) => return Err(status),
    }
    let mut runs: Vec<(u64, Vec<u8>, bool)> = Vec::new();
    let mut offset = range.start;
    while offset < range.end {
        let end = (offset + 1).next_multiple_of(BLOCK_BYTES as u64).min(range.end);
        let len = len(offset..end)?;
        let (data, damaged) = match read(offset, len).await {
            Ok(data) => (data.to_vec(), false),
            Err(status) if status.code() != Code::DataLoss => return Err(status),
            Err(_) if on_damage == OnDamage::Skip => (vec![0; len as usize], true),
            Err(_) => {
                return Err(Status::data_loss(format!(
                    "the block at byte {offset} is damaged on every in-sync replica"
                )));
            }
        };
        match runs.last_mut() {
            Some((_, run, is_damaged)) if *is_damaged == damaged => run.extend(data),
            _ => runs.push((offset, data, damaged)),
        }
        offset = end;
    }
    let piece = |(offset, data, damaged)| VolumePiece {
        offset,
        data: Bytes::from(data),
        damaged,
        ..Default::default()
    };
    Ok(runs.into_iter().map(piece).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads from a fake volume that is filled with ones, except for the damaged blocks 2, 3 and 255.
    async fn volume(offset: u64, len: u32) -> Result<Bytes, Status> {
        let blocks = offset / 4096..(offset + u64::from(len)).div_ceil(4096);
        if [2, 3, 255].iter().any(|block| blocks.contains(block)) {
            return Err(Status::data_loss("damaged"));
        }
        Ok(vec![1; len as usize].into())
    }

    #[tokio::test]
    async fn only_the_damaged_blocks_of_a_range_become_zeros() {
        let pieces = read(0..1 << 20, OnDamage::Skip, volume).await.unwrap();
        let found: Vec<_> =
            pieces.iter().map(|it| (it.offset / 4096, it.data.len() / 4096, it.damaged)).collect();
        assert_eq!(found, [(0, 2, false), (2, 2, true), (4, 251, false), (255, 1, true)]);
        assert!(pieces.iter().all(|piece| piece.data.iter().all(|byte| *byte == u8::from(!piece.damaged))));
    }

    #[tokio::test]
    async fn without_skipping_the_first_damaged_block_is_named_and_other_errors_are_never_skipped() {
        let failed = read(0..1 << 20, OnDamage::Fail, volume).await.unwrap_err();
        assert!(failed.code() == Code::DataLoss && failed.message().contains("byte 8192 "), "{failed}");
        let fenced = read(0..4096, OnDamage::Skip, async |_, _| Err(Status::aborted("fenced"))).await;
        assert_eq!(fenced.unwrap_err().code(), Code::Aborted);
    }
}
