//! Errors in applying received pages to the target VM's memory.

use crate::{
    machine::VmError,
    wire::{WireError, batch::Round},
};
use types::PageIndex;

/// Reasons why a batch of pages can't be applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The page batch is malformed according to the migration wire format.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// An operation on the target VM failed.
    #[error(transparent)]
    Vm(#[from] VmError),
    /// A frame names pages outside of guest memory.
    #[error("the page range (first {first}, count {count}) is outside of the VM's {page_count} pages")]
    OutOfRange {
        /// Index of the first guest page that the frame covers.
        first: PageIndex,
        /// Number of pages in the frame.
        count: u64,
        /// Size of guest memory in pages.
        page_count: u64,
    },
    /// A compressed block does not decompress to the announced number of pages.
    #[error("the compressed block that starts at page {first} can't be decompressed")]
    Block {
        /// First guest page in the compressed block.
        first: PageIndex,
    },
    /// A delta is based on a version of the page that the target does not hold.
    #[error("the delta for page {page} is based on round {base}, but the target holds round {held}", base = base.0, held = held.0)]
    Base {
        /// Page that the delta applies to.
        page: PageIndex,
        /// Migration round in which the delta's base version of the page was sent.
        base: Round,
        /// Pre-copy round in which the target's current version of the page was sent.
        held: Round,
    },
    /// The migration source marked a page as unchanged, but the target's retained memory image lacks the page or has
    /// already overwritten it.
    #[error("page {page} is not in the memory image that the target retained")]
    NotKept {
        /// The page that the source expected to find in the target's retained memory image.
        page: PageIndex,
    },
    /// A post-copy page arrived as a delta or reference instead of in full.
    #[error("post-copy page {page} arrived as a delta or reference instead of in full")]
    NotWhole {
        /// The page that arrived as a delta or reference.
        page: PageIndex,
    },
    /// A duplicate-page reference points to a page whose content does not match the hash.
    #[error("page {page} refers to page {source_page}, which has different content on the target")]
    Reference {
        /// The duplicate page, which was sent as a reference to `source_page`.
        page: PageIndex,
        /// The referenced page, which should have the same content as `page`.
        source_page: PageIndex,
    },
    /// A page stream's pre-copy round numbers are not consecutive, or a frame belongs to a round that has already
    /// ended.
    #[error("a frame of round {found} after the end of round {ended}", found = found.0, ended = ended.0)]
    RoundOrder {
        /// Pre-copy round that the out-of-order frame belongs to.
        found: Round,
        /// The last pre-copy round that had already ended on the frame's stream.
        ended: Round,
    },
    /// A stream delivered a different number of pages than it announced.
    #[error("round {round} announced {announced} pages but delivered {received}", round = round.0)]
    PageTotal {
        /// Migration round in which the announced and received page counts differ.
        round: Round,
        /// Page count that the stream's `RoundEnd` frame announced.
        announced: u64,
        /// Number of pages that the bulk stream actually delivered in this migration round.
        received: u64,
    },
    /// The first round, which must cover all of guest memory, omitted a page.
    #[error("the first round did not deliver page {first}")]
    Missing {
        /// The first guest page that the first pre-copy round failed to deliver.
        first: PageIndex,
    },
    /// A batch arrived on a stream that the handshake did not announce.
    #[error("batch on unknown stream {stream}")]
    Stream {
        /// Index of the unannounced stream on which the page batch arrived.
        stream: u8,
    },
}
