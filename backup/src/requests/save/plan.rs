//! Decides which pieces are taken from the parent, and which are requested from the daemon.

use crate::error::{Error, Result};
use crate::format::Id;
use crate::layout::{CHUNK_BYTES, MANIFEST_FILE, Piece, PieceMap, contains, piece_bytes};
use crate::repository::{Index, is_name};
use backup_protocol::{NewBackup, PIECE_BYTES, Part, PartPieces, Pieces};
use std::collections::HashSet;

/// The largest volume, of 64 TiB, has this many pieces.
const PIECES_MAX: u64 = 1 << 24;

pub fn validate(backup: &NewBackup) -> Result<()> {
    if backup.pieces.len() != backup.description.parts.len() {
        return Err(Error::invalid("each part needs one list of pieces"));
    }
    let is_ordered = |pieces: &Pieces| pieces.iter().flat_map(|range| [range.start, range.end]).is_sorted();
    let mut names = HashSet::from([MANIFEST_FILE]);
    for (part, PartPieces { written, changed }) in backup.description.parts.iter().zip(&backup.pieces) {
        let count = part.size_bytes.div_ceil(PIECE_BYTES);
        let problem = if !is_name(&part.folder) || !names.insert(&part.folder) {
            "has an invalid or duplicate name"
        } else if count > PIECES_MAX {
            "is too large"
        } else if !is_ordered(written) || !changed.iter().all(is_ordered) {
            "has pieces that are not in order"
        } else if written.last().is_some_and(|range| u64::from(range.end) > count) {
            "has pieces beyond its end"
        } else {
            continue;
        };
        return Err(Error::invalid(format!("part {:?} {problem}", part.folder)));
    }
    Ok(())
}

pub fn numbers(pieces: &Pieces) -> impl Iterator<Item = u32> {
    pieces.iter().cloned().flatten()
}

fn is_unchanged(listed: &PartPieces, number: u32) -> bool {
    listed.changed.as_ref().is_some_and(|changed| !contains(changed, number))
}

pub struct PartPlan<'a> {
    pub part: &'a Part,
    pub wanted: Pieces,
    /// The pieces of the new backup so far.
    pub pieces: PieceMap,
    listed: &'a PartPieces,
    /// The parent's pieces, if the new ones are to be compared with them.
    reference: Option<PieceMap>,
}

impl<'a> PartPlan<'a> {
    pub fn full(part: &'a Part, listed: &'a PartPieces, reference: Option<PieceMap>) -> Self {
        Self { part, wanted: listed.written.clone(), pieces: PieceMap::new(), listed, reference }
    }

    pub fn incremental(part: &'a Part, listed: &'a PartPieces, mut parent: PieceMap, index: &Index) -> Self {
        parent.retain(|&number, piece| {
            contains(&listed.written, number)
                && is_unchanged(listed, number)
                && piece.size_bytes == piece_bytes(part, number)
                && piece.is_in(index)
        });
        let mut wanted = Pieces::new();
        for number in numbers(&listed.written).filter(|number| !parent.contains_key(number)) {
            match wanted.last_mut() {
                Some(last) if last.end == number => last.end += 1,
                _ => wanted.push(number..number + 1),
            }
        }
        Self { part, wanted, pieces: parent, listed, reference: None }
    }

    pub fn wanted_bytes(&self) -> u64 {
        numbers(&self.wanted).map(|number| piece_bytes(self.part, number)).sum()
    }

    /// Counts the pieces whose content has changed although the daemon did not say so. Resizing is not a change.
    pub fn unlisted_changes(&self) -> u64 {
        let Some(reference) = &self.reference else { return 0 };
        let differs = |number: &u32| match (reference.get(number), self.pieces.get(number)) {
            (Some(old), _) if old.size_bytes != piece_bytes(self.part, *number) => false,
            (Some(only), None) | (None, Some(only)) => !is_zero(only),
            (old, new) => old != new,
        };
        let all = reference.keys().chain(self.pieces.keys().filter(|number| !reference.contains_key(number)));
        all.filter(|number| is_unchanged(self.listed, **number) && differs(number)).count() as u64
    }
}

fn is_zero(piece: &Piece) -> bool {
    vec![0; piece.size_bytes as usize].chunks(CHUNK_BYTES).map(Id::of).eq(piece.chunks.iter().copied())
}
