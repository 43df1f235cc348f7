//! The error type of guest memory operations.

use std::io;
use types::{ByteCount, PageIndex};

/// An error in allocating or accessing guest memory.
#[derive(Debug, thiserror::Error)]
pub enum MemoryError {
    /// The guest memory size is not a positive multiple of the page size, or differs from the size of its backing file.
    #[error(
        "guest memory of {size} is not a whole number of 4 KiB pages, or differs from the size of its file"
    )]
    BadSize { size: ByteCount },
    /// The kernel failed to allocate the guest's memory.
    #[error("{size} of guest memory can't be allocated")]
    Allocate {
        size: ByteCount,
        #[source]
        source: io::Error,
    },
    /// The host has too few free huge pages.
    #[error(
        "{size} of guest memory in huge pages can't be allocated, because this host has only {free} of them free: check the \
         sysctl vm.nr_hugepages"
    )]
    HugePages {
        size: ByteCount,
        free: ByteCount,
        #[source]
        source: io::Error,
    },
    /// Mapping or accessing guest memory failed.
    #[error("guest memory can't be mapped: {cause}")]
    Map { cause: String },
    /// A page range extends beyond guest memory.
    #[error("the range at page {first} with length {count} extends beyond guest memory of {pages} pages")]
    OutOfRange { first: PageIndex, count: u64, pages: u64 },
    /// Demand paging is unavailable with huge pages, because the kernel installs only whole huge pages.
    #[error("guest memory in huge pages can't be fetched on demand; choose a policy other than post-copy")]
    HugeOnDemand,
    /// A page is still resident after it was discarded, so a guest access would not trigger demand paging.
    #[error(
        "page {page} of guest memory is still resident after it was discarded, so it can't be fetched on demand"
    )]
    StillResident { page: PageIndex },
    /// A userfaultfd operation for demand paging failed.
    #[error("pages of guest memory can't be fetched on demand")]
    Demand(#[source] io::Error),
    /// Writing to the file that backs guest memory failed.
    #[error("guest memory can't be filled")]
    Fill(#[source] io::Error),
    /// Querying the file that backs guest memory failed.
    #[error("the memory file can't be examined")]
    Examine(#[source] io::Error),
}
