//! Control messages between source and target, encoded with postcard.

use super::{CONNECTIONS_MAX, CONTROL_BYTES_MAX, VOLUMES_MAX, WireError, batch::Round};
use crate::{
    bitmap::PageBitmap,
    handover::ClosedVolumes,
    proof::{GROUPS_MAX, MemoryProof, Sample},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use types::{MigrationId, PageIndex, Sequence, VmId, VolumeId};

/// How a migration transfers the pages that are still dirty when the VM is paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FinalTransfer {
    /// The remaining dirty pages are sent at once, while the VM is paused (pure pre-copy).
    Now,
    /// The remaining pages are sent by post-copy, on faults and in the background, while the VM runs on the target.
    OnDemand,
}

/// Whether the target has retained memory of the VM from an earlier migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kept {
    /// The target has retained no memory image of the VM.
    Nothing,
    /// The target has retained an image of the VM's memory and will send that image's index to the source.
    Image,
}

/// Maximum number of bitmap words in one [`PageWords`] message. A word encodes to at most ten bytes, so the message
/// stays within its size limit.
pub const PAGE_WORDS_MAX: usize = 16 << 10;

/// One part of a page set, as words of a [`PageBitmap`]. Parts that contain no page are not sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageWords {
    /// Index in the whole page bitmap of the first of `words`.
    pub first_word: u64,
    /// Consecutive words of the page bitmap, starting at `first_word`; at most [`PAGE_WORDS_MAX`].
    pub words: Vec<u64>,
    /// Whether this is the last part of the page bitmap.
    pub is_last: bool,
}

impl PageWords {
    /// Splits a page bitmap into parts that each fit one message; there is always at least one part.
    #[must_use]
    pub fn of(pages: &PageBitmap) -> Vec<Self> {
        let mut messages: Vec<_> = (0..pages.words().len())
            .step_by(PAGE_WORDS_MAX)
            .filter_map(|start| {
                let mut words = pages
                    .used_chunks(start..start + PAGE_WORDS_MAX)
                    .flatten()
                    .filter(|at| pages.words()[*at] != 0);
                let first = words.next()?;
                let words = pages.words()[first..=words.last().unwrap_or(first)].to_vec();
                Some(Self { first_word: first as u64, words, is_last: false })
            })
            .collect();
        match messages.last_mut() {
            Some(last) => last.is_last = true,
            None => messages.push(Self { first_word: 0, words: Vec::new(), is_last: true }),
        }
        messages
    }

    /// Merges this message's bitmap words into `pages`, ignoring words beyond the bitmap's end.
    pub fn add_to(&self, pages: &mut PageBitmap) {
        if let Ok(first_word) = usize::try_from(self.first_word) {
            pages.merge(first_word, &self.words);
        }
    }
}

/// Control message from the source to the target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToTarget {
    /// Opens a migration; the first message that the source sends.
    Hello {
        /// Number of the negotiated [`super::WireVersion`].
        version: u16,
        /// Id of the migration, which must match the id that the target expects.
        migration: MigrationId,
        /// ID of the migrating VM. It must match the VM that the target expects.
        vm: VmId,
        /// Size of guest memory in pages.
        page_count: u64,
        /// Number of bulk streams that the source will open.
        streams: u8,
        /// Number of connections that carry the bulk streams, including the one on which this message is sent.
        connections: u8,
        /// The sample of pages that memory verification will hash in a later [`ToTarget::Proof`]; `None` if memory is
        /// not verified.
        proof: Option<Sample>,
    },
    /// The source has paused the VM. It will send only the pages of round `last_round` and the VM state.
    Stopped {
        /// Number of the final round, which sends the remaining dirty pages.
        last_round: Round,
        /// Last write sequence number that the source issued, for each volume.
        last_sequences: Vec<(VolumeId, Sequence)>,
        /// Selects how the remaining dirty pages are sent: while the VM is paused, or by post-copy.
        rest: FinalTransfer,
    },
    /// Hash of the source's memory, for verification.
    Proof(MemoryProof),
    /// Pages that post-copy will deliver. The target's copies of them are stale.
    Missing(PageWords),
    /// First message after the source has reconnected during post-copy.
    Rejoin {
        /// ID of the migration being rejoined; the target checks that it is the expected one.
        migration: MigrationId,
        /// Id of the VM that is being migrated. It must match the id that the target expects.
        vm: VmId,
    },
    /// The source will never run the guest again, so the target may. Since version 7.
    Release,
    /// Follows `Release`; `None` if the target must recover the volumes at new epochs. Since version 7.
    Volumes(Option<ClosedVolumes>),
    /// Precedes `Hello` if a hypervisor's memory is sent as pages, and has the output of
    /// [`describe`](crate::SourceVm::describe). Since version 8.
    Launch(Vec<u8>),
}

/// Control message from the target to the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToSource {
    /// The target accepts the migration offered in `Hello`, so the source may start sending pages.
    Welcome {
        /// UDP ports for the additional connections.
        ports: Vec<u16>,
        /// Whether the target has retained a memory image of this VM and will send the index of its page hashes.
        kept: Kept,
    },
    /// The target refuses the migration that the source's `Hello` offered.
    Refused(Refusal),
    /// Every page of a pre-copy round has been written to the target's memory.
    RoundReceived {
        /// Number of the completed pre-copy round.
        round: Round,
    },
    /// The target has restored the vCPU and device state.
    StateLoaded,
    /// The target has received all guest memory and the VM state. Memory verification has passed too, if the source
    /// announced it.
    Ready,
    /// The migration has failed on the target.
    Failed {
        /// Description of the target's failure, to show to the operator.
        reason: String,
    },
    /// Requests a post-copy page on which the VM has faulted.
    Need {
        /// The guest page that the faulting VM is waiting for.
        page: PageIndex,
    },
    /// Answer to the source's `Rejoin`: the post-copy pages that the target is still missing.
    Missing(PageWords),
    /// Every post-copy page has arrived, so the source is no longer needed.
    Complete,
    /// The migration target's CPU time and page waits so far, for statistics only.
    Spent {
        /// CPU time of the migration engine on the target, in microseconds.
        cpu_us: u64,
        /// Number of post-copy page faults that had to wait for a page from the source.
        waits: u64,
        /// Total time spent waiting for missing post-copy pages, in microseconds. Each wait lasts from the kernel's
        /// page fault notification until the page is installed.
        waited_us: u64,
    },
    /// Reports that the VM has resumed on the target.
    Resumed {
        /// Time taken to activate the VM's volumes, in microseconds.
        activate_us: u64,
        /// Time taken to start the vCPUs, in microseconds.
        resume_us: u64,
    },
    /// The target's hypervisor waits for its stream, so its launch can't add to the downtime. Since version 6.
    Launched,
    /// The pool has armed the migration, and the target's host is healthy. Since version 7.
    Offer,
    /// Confirms `Volumes`, so that the source may close the link. Since version 7.
    VolumesReceived,
}

/// Reasons why a target refuses a source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The target does not support the source's wire version.
    #[error("the target uses version {version} of the migration protocol; upgrade the older host")]
    Version {
        /// Newest wire version that the target supports.
        version: u16,
    },
    /// The target expects a different migration or VM.
    #[error("the target expects {vm} in {migration}")]
    OtherMigration {
        /// ID of the migration that the target was prepared for.
        migration: MigrationId,
        /// VM that the migration target expects to receive.
        vm: VmId,
    },
    /// The target's VM has a different memory size.
    #[error("the target's VM has {page_count} pages of memory")]
    PageCount {
        /// Size of the target's guest memory in pages.
        page_count: u64,
    },
    /// The migration source asked for zero or too many bulk streams or connections, or for more connections than
    /// streams.
    #[error("{streams} bulk streams on {connections} connections are not supported")]
    Streams {
        /// Number of bulk streams that the source asked for.
        streams: u8,
        /// Number of connections that the migration source requested.
        connections: u8,
    },
}

/// Encodes a control message with its length prefix.
///
/// # Panics
/// The message exceeds the size limit, which the bounds on its lists rule out.
#[must_use]
pub fn encode<M: Serialize>(message: &M) -> Vec<u8> {
    let body = postcard::to_vec(message).expect("control messages always serialise");
    assert!(body.len() <= CONTROL_BYTES_MAX, "a control message of {} bytes", body.len());
    let mut out = Vec::with_capacity(4 + body.len());
    out.extend_from_slice(&u32::try_from(body.len()).expect("checked above").to_le_bytes());
    out.extend_from_slice(&body);
    out
}

/// Decodes a control message from its body, without the length prefix.
///
/// # Errors
/// [`WireError::Control`] if the body is malformed, exceeds a list limit or has trailing bytes.
pub fn decode<M: DeserializeOwned + Bounded>(body: &[u8]) -> Result<M, WireError> {
    let message = postcard::from_bytes_exact::<M>(body).map_err(|_| WireError::Control)?;
    if message.is_bounded() { Ok(message) } else { Err(WireError::Control) }
}

/// A migration control message whose lists have length limits, which are checked after decoding.
pub trait Bounded {
    /// Returns whether every list in the message is within its limit.
    fn is_bounded(&self) -> bool;
}

impl Bounded for ToTarget {
    fn is_bounded(&self) -> bool {
        match self {
            Self::Hello { .. } | Self::Launch(_) => true,
            Self::Stopped { last_sequences, .. } => last_sequences.len() <= VOLUMES_MAX,
            Self::Proof(proof) => proof.groups.len() <= GROUPS_MAX,
            Self::Missing(pages) => pages.words.len() <= PAGE_WORDS_MAX,
            Self::Volumes(Some(volumes)) => volumes.last_sequences.len() <= VOLUMES_MAX,
            Self::Rejoin { .. } | Self::Release | Self::Volumes(None) => true,
        }
    }
}

impl Bounded for ToSource {
    fn is_bounded(&self) -> bool {
        match self {
            Self::Missing(pages) => pages.words.len() <= PAGE_WORDS_MAX,
            Self::Welcome { ports, .. } => ports.len() < usize::from(CONNECTIONS_MAX),
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn messages_come_back_and_leftovers_are_refused() {
        let last_sequences = vec![(VolumeId(4), Sequence(9))];
        let message = ToTarget::Stopped { last_round: Round(3), last_sequences, rest: FinalTransfer::Now };
        let mut bytes = encode(&message);
        assert_eq!(decode(&bytes[4..]), Ok(message));
        bytes.push(0);
        assert_eq!(decode::<ToTarget>(&bytes[4..]), Err(WireError::Control));
    }

    #[test]
    fn too_many_volumes_are_refused() {
        let last_sequences = vec![(VolumeId(1), Sequence(1)); VOLUMES_MAX + 1];
        let bytes =
            encode(&ToTarget::Stopped { last_round: Round(1), last_sequences, rest: FinalTransfer::Now });
        assert_eq!(decode::<ToTarget>(&bytes[4..]), Err(WireError::Control));
    }

    #[test]
    fn a_set_of_pages_comes_back_in_parts_of_bounded_size() {
        let mut pages = PageBitmap::new(5 * 64 * PAGE_WORDS_MAX as u64 + 7);
        for page in [3, 64 * PAGE_WORDS_MAX as u64 * 3 + 5, pages.page_count() - 1] {
            pages.insert(PageIndex(page));
        }
        for set in [pages.clone(), PageBitmap::new(pages.page_count())] {
            let messages = PageWords::of(&set);
            let mut back = PageBitmap::new(set.page_count());
            for (index, message) in messages.iter().enumerate() {
                let bytes = encode(&ToTarget::Missing(message.clone()));
                let Ok(ToTarget::Missing(part)) = decode(&bytes[4..]) else { panic!("{index}") };
                assert_eq!(part.is_last, index + 1 == messages.len());
                part.add_to(&mut back);
            }
            assert_eq!(back, set);
        }
        assert_eq!(PageWords::of(&pages).len(), 3);
        let full = PageWords { first_word: u64::MAX, words: vec![u64::MAX; PAGE_WORDS_MAX], is_last: true };
        full.add_to(&mut PageBitmap::new(64));
        assert!(encode(&ToSource::Missing(full.clone())).len() < CONTROL_BYTES_MAX);
        let words = vec![0; PAGE_WORDS_MAX + 1];
        let bytes = encode(&ToSource::Missing(PageWords { words, ..full }));
        assert_eq!(decode::<ToSource>(&bytes[4..]), Err(WireError::Control));
    }

    proptest! {
        #[test]
        fn any_bytes_decode_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = decode::<ToTarget>(&bytes);
            let _ = decode::<ToSource>(&bytes);
        }
    }
}
