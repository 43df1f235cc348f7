//! Resumes an interrupted resync pass from the [`Bookmark`] that the target keeps in its log.
//!
//! ```text
//!  block 0 ├── only what was written after `upto` ──┤ cursor ├── everything that the pass covers ──┤ end
//! ```
//! The bookmark is in the log behind the copies and writes that it describes, so it needs no sync. It holds for any owner,
//! as far as `upto` is still in the volume's history.

use super::{Recipient, Resync, Stage, SyncRequest, SyncRequestKind};
use crate::limits::BLOCKS_MAX;
use crate::owner::lineage::plan_resume;
use crate::owner::rules::common_prefix;
use crate::types::{Bookmark, EpochStart, Lineage, Tail};
use crate::wire::{Request, RequestId};
use bytes::Bytes;
use types::{BlockIndex, Sequence};

/// Number of copied blocks between two bookmarks.
const BOOKMARK_BLOCKS: u64 = if cfg!(test) { 1 } else { 512 };

impl Resync {
    /// Has the resync of an incomplete replica, which has all writes up to `held`, begin by reading its bookmark.
    pub fn locate(&mut self, held: Sequence) {
        self.stage = Stage::Locating { asked: false, held };
    }

    /// Replaces the plan with one that keeps the target's progress, if that is still of use.
    pub fn resume(&mut self, bookmark: Bookmark, history: &[EpochStart], have: &Lineage, want: &Lineage) {
        let Stage::Locating { held, .. } = self.stage else { return };
        let valid = common_prefix(bookmark.upto, history).filter(|_| bookmark.cursor.0 <= BLOCKS_MAX);
        let Some((upto, plan)) = valid.and_then(|valid| plan_resume(held, valid, have, want)) else { return };
        tracing::info!(volume = %self.volume, block = %bookmark.cursor, "resuming a resync");
        *self = Self {
            resumed: Some(Bookmark { upto, ..bookmark }),
            ..Self::new(self.volume, self.cut, plan, self.begun)
        };
    }

    /// Returns the bookmark of an earlier attempt, if that has copied `block`.
    pub(super) fn kept_at(&self, block: BlockIndex) -> Option<Bookmark> {
        self.resumed.filter(|kept| block < kept.cursor)
    }

    /// Returns the request that records the progress, if one is due. `issued` is the owner's last write.
    pub fn next_bookmark(&mut self, issued: Tail) -> Option<SyncRequest> {
        if !matches!(self.stage, Stage::Copying) || self.copied < self.bookmarked + BOOKMARK_BLOCKS {
            return None;
        }
        self.bookmarked = self.copied;
        let unlisted = (!self.changed.done).then_some(self.changed.from);
        let cursor = self
            .copies
            .lowest()
            .into_iter()
            .chain(unlisted)
            .min()
            .filter(|it| self.kept_at(*it).is_none())?;
        let (upto, written) = match self.pass.tail {
            Some(snapshot) => (Tail { epoch: issued.epoch, ..snapshot }, Sequence(0)),
            None => (issued, issued.sequence),
        };
        let request = Request::SetBookmark { id: RequestId(0), bookmark: Bookmark { cursor, upto }, written };
        Some(SyncRequest {
            recipient: Recipient::Target,
            ask: SyncRequestKind::SetBookmark,
            request,
            data: Bytes::new(),
        })
    }
}
