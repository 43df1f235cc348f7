//! `--skip-damaged`: the report of the blocks that an export has replaced with zeros.

use crate::{
    failure::{Exit, Failure},
    output::warning,
};
use proto::{limits::BLOCK_BYTES, v1::VolumePiece};
use std::ops::Range;

/// Reports the blocks of one volume that were skipped. Each range is printed as soon as it is complete, so memory use
/// stays bounded.
#[derive(Debug, Default)]
pub struct Skipped {
    /// The latest range of skipped blocks. It is not printed yet, because the next data received may extend it.
    open: Option<Range<u64>>,
    blocks: u64,
}

impl Skipped {
    /// Records the skipped blocks in an exported piece of `volume`. Pieces must arrive in ascending order.
    pub fn note(&mut self, volume: &str, piece: &VolumePiece) {
        if let Some(range) = self.add(piece) {
            warning(&line(volume, &range));
        }
    }

    /// Records the next piece of the volume's content. If the piece ends a range of damaged bytes, returns that range.
    fn add(&mut self, piece: &VolumePiece) -> Option<Range<u64>> {
        if !piece.damaged {
            return self.open.take();
        }
        let bytes = piece.data.len() as u64;
        let end = piece.offset.saturating_add(bytes);
        self.blocks += bytes.div_ceil(BLOCK_BYTES as u64);
        match &mut self.open {
            Some(open) if open.end == piece.offset => {
                open.end = end;
                None
            }
            open => open.replace(piece.offset..end),
        }
    }

    /// Prints a warning for the damaged range not yet reported, if any, and returns the total number of skipped blocks.
    pub fn finish(self, volume: &str) -> u64 {
        if let Some(range) = &self.open {
            warning(&line(volume, range));
        }
        self.blocks
    }
}

fn line(volume: &str, range: &Range<u64>) -> String {
    format!("warning: volume {volume}: skipped damaged bytes {}-{}", range.start, range.end.saturating_sub(1))
}

/// Turns an otherwise complete export of `object` into a failure if it skipped any blocks.
///
/// # Errors
/// Fails if `blocks` is not zero.
pub fn check_none_skipped(object: &str, blocks: u64) -> Result<(), Failure> {
    if blocks == 0 {
        return Ok(());
    }
    let blocks = format!("{blocks} damaged block{} of 4 KiB", if blocks == 1 { "" } else { "s" });
    let cause = format!("the export was written, with zeros in place of {blocks}");
    Err(Failure::new(Exit::Failed, "BLOCKS_SKIPPED", object, cause)
        .with_remedy("check the file systems in the export, and restore the affected files from a backup"))
}

/// Adds the volume's name and a remedy to the failure of an export that hit a damaged block.
pub fn damaged(failure: Failure, volume: &str) -> Failure {
    let remedy = "add --skip-damaged to export everything else, with zeros in place of damaged blocks";
    Failure { object: format!("volume {volume}"), ..failure }.with_remedy(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_blocks_are_listed_as_one_range() {
        let mut skipped = Skipped::default();
        let mut add = |block: u64, damaged| {
            skipped.add(&VolumePiece {
                offset: block * 4096,
                data: vec![0; 4096].into(),
                damaged,
                ..Default::default()
            })
        };
        let ranges = [add(0, false), add(1, true), add(2, true), add(7, true), add(8, false), add(9, true)];
        assert_eq!(ranges, [None, None, None, Some(4096..12_288), Some(28_672..32_768), None]);
        assert_eq!((skipped.open, skipped.blocks), (Some(36_864..40_960), 4));
        assert_eq!(check_none_skipped("volume d", 0), Ok(()));
        assert_eq!(check_none_skipped("volume d", 4).unwrap_err().exit, Exit::Failed);
    }
}
