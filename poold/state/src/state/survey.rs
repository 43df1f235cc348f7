//! After a recovery of the pool: how far the copies in all stores got, until volumes go on with those that got furthest.
//!
//! ```text
//!  recovery ─▶ all stores are awaited ── ReportCopies ─▶ reported ── all that may have a copy ─▶ the volume goes on
//!                                     └─ away for too long ─▶ given up: only volumes that name the store wait for it
//! ```

use super::{PoolState, Position, Table};
use crate::form::is_default;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{ByteCount, Epoch, Incarnation, StoreId, VolumeId};

/// What stores have said since the last recovery. Nothing is kept once all volumes go on.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Survey {
    /// Those that the recovered pool began with, and whoever else has reported.
    pub stores: Table<StoreId, SurveyedStore>,
    /// Volumes that wait, and what was reported of them.
    pub volumes: Table<VolumeId, Vec<SurveyedCopy>>,
    /// Of those that were to go on with a copy that an operator had chosen: the first epoch that may have written to it. The recovered
    /// state does not know whether one has.
    #[serde(default, skip_serializing_if = "is_default")]
    pub chosen: Table<VolumeId, Epoch>,
}

/// What a recovery knows of volumes before any store has reported.
#[derive(Debug)]
pub(crate) struct Doubts<'a> {
    /// Those without any copy.
    pub(crate) lost: BTreeSet<VolumeId>,
    /// Those of which only copies are left that were not in sync.
    pub(crate) stale: BTreeSet<VolumeId>,
    /// As in [`Survey::chosen`].
    pub(crate) chosen: Table<VolumeId, Epoch>,
    /// A survey that has not come to its end.
    pub(crate) before: &'a Survey,
    /// The state while it still knew the incarnations of its stores.
    pub(crate) named: &'a PoolState,
}

/// A store in a survey.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SurveyedStore {
    /// Its incarnation when it had reported everything; none: it has not.
    pub incarnation: Option<Incarnation>,
    /// It was away for so long that only volumes which name it wait for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_given_up: bool,
    /// Its incarnation in the state from which the pool was recovered.
    #[serde(default, skip_serializing_if = "is_default")]
    pub known_as: Option<Incarnation>,
}

/// A copy in a survey.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SurveyedCopy {
    /// Where it is.
    pub store: StoreId,
    /// Incarnation of the store that reported it.
    pub incarnation: Incarnation,
    /// Its last write.
    pub last: Position,
    /// The highest epoch that it has accepted.
    pub promised: Epoch,
    /// How much of it is there.
    pub condition: CopyCondition,
    /// Size of the volume as the store remembers it; 0: it does not.
    pub size: ByteCount,
}

/// How much of a copy is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyCondition {
    /// Everything up to its last write.
    Whole,
    /// It was being brought up to date: some blocks are newer than others.
    Partial,
    /// A part of it is lost; in a survey also: its disk was taken out.
    Damaged,
}
