//! The guest's memory, in files that QEMU maps, and the numbers by which a migration knows its pages.
//!
//! ```text
//!  │ the larger shared block │ │ the smaller one │ │ copy of QEMU's other blocks │
//! ```
//! The shared blocks are the memory at boot and the region for hot-plug. They come in the order in which QEMU sends them.
//! The other blocks, mostly video memory and ROMs, are private to QEMU, so both ends of a migration keep a copy of them.
//! An unused page follows each area, so that no run of data spans two.

use guest_memory::{Memory, MemoryError};
use migrate::{PAGE_BYTES, VmError};
use proto::pc::Accelerator;
use proto::{ByteCount, PageIndex};
use qemu::command_line::{HOTPLUG_RAM_ID, Machine, RAM_ID};
use qemu::ram_records::Head;
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

const PAGE: u64 = PAGE_BYTES as u64;

/// Size of the copy of QEMU's private blocks, in pages. They take 17 MiB, or 21 MiB with UEFI.
const PRIVATE_PAGES: u64 = (32 << 20) / PAGE;

/// An area of a migration's pages.
#[derive(Clone)]
pub(super) struct Area {
    /// The name of a shared block; `None` for the copy of the private ones.
    pub(super) name: Option<&'static str>,
    pub(super) first: u64,
    pub(super) memory: Arc<Memory>,
}

impl Area {
    /// Returns the part of `pages` that lies in this area, counted from its start.
    pub(super) fn part_of(&self, pages: &Range<PageIndex>) -> Option<Range<PageIndex>> {
        let local =
            |page: PageIndex| PageIndex(page.0.saturating_sub(self.first).min(self.memory.page_count()));
        Some(local(pages.start)..local(pages.end)).filter(|part| part.start < part.end)
    }

    fn global(&self, part: Range<PageIndex>) -> Range<PageIndex> {
        PageIndex(self.first + part.start.0)..PageIndex(self.first + part.end.0)
    }
}

/// Returns the name and the pages of each shared block, and the first page of the copy of the private ones.
fn plan(machine: &Machine, accelerator: Accelerator) -> (Vec<(&'static str, Range<u64>)>, u64) {
    let mut sizes =
        vec![(RAM_ID, machine.ram_bytes(accelerator)), (HOTPLUG_RAM_ID, machine.hotplug_memory.0)];
    sizes.retain(|(_, bytes)| *bytes > 0);
    sizes.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let (mut blocks, mut next) = (Vec::new(), 0);
    for (name, bytes) in sizes {
        blocks.push((name, next..next + bytes / PAGE));
        // An aligned area keeps the huge pages of its file within one stream's chunk.
        next = (next + bytes / PAGE + 1).next_multiple_of(migrate::encode::CHUNK_PAGES);
    }
    (blocks, next)
}

/// Returns the number of a migration's pages, and those of them that a host retains for a return migration.
pub(in crate::engine) fn migrated_pages(machine: &Machine, accelerator: Accelerator) -> (u64, Range<u64>) {
    let (blocks, private) = plan(machine, accelerator);
    let ram = blocks.into_iter().find(|(name, _)| *name == RAM_ID);
    (private + PRIVATE_PAGES, ram.map(|(_, pages)| pages).unwrap_or_default())
}

/// The blocks that this process shares with QEMU.
pub(super) struct SharedMemory {
    pub(super) areas: Vec<Area>,
    private_first: u64,
}

impl SharedMemory {
    /// Allocates the guest's memory, unless `retained` holds the memory at boot.
    pub(super) fn new(
        machine: &Machine,
        accelerator: Accelerator,
        mut retained: Option<File>,
    ) -> Result<Self, MemoryError> {
        let (blocks, private_first) = plan(machine, accelerator);
        let area = |(name, pages): (&'static str, Range<u64>)| {
            let size = ByteCount((pages.end - pages.start) * PAGE);
            let memory = match retained.take_if(|_| name == RAM_ID) {
                Some(file) => Memory::adopt(file, size)?,
                None => Memory::with_pages(size, machine.pages)?,
            };
            Ok(Area { name: Some(name), first: pages.start, memory: Arc::new(memory) })
        };
        Ok(Self { areas: blocks.into_iter().map(area).collect::<Result<_, MemoryError>>()?, private_first })
    }

    pub(super) fn block(&self, name: &str) -> Option<&Memory> {
        self.areas.iter().find(|area| area.name == Some(name)).map(|area| &*area.memory)
    }

    /// Returns the host memory that the guest occupies.
    pub(super) fn resident(&self) -> ByteCount {
        ByteCount(self.areas.iter().filter_map(|area| area.memory.allocated_size().ok()).map(|it| it.0).sum())
    }
}

/// The pages of one migration.
pub(super) struct PageSpace {
    /// The shared blocks, and last the copy of the private ones.
    pub(super) areas: Vec<Area>,
}

impl PageSpace {
    pub(super) fn new(shared: &SharedMemory) -> Result<Self, MemoryError> {
        let memory = Arc::new(Memory::new(ByteCount(PRIVATE_PAGES * PAGE))?);
        let private = Area { name: None, first: shared.private_first, memory };
        Ok(Self { areas: shared.areas.iter().cloned().chain([private]).collect() })
    }

    pub(super) fn private(&self) -> &Area {
        self.areas.last().expect("it always exists")
    }

    pub(super) fn page_count(&self) -> u64 {
        self.private().first + PRIVATE_PAGES
    }

    /// Returns the position of a page's area, and its number there. The area's memory rejects an unused page.
    pub(super) fn locate(&self, page: PageIndex) -> (usize, PageIndex) {
        let position = self.areas.partition_point(|area| area.first <= page.0) - 1;
        (position, PageIndex(page.0 - self.areas[position].first))
    }

    /// Returns the parts of `pages` that belong to an area.
    pub(super) fn used_parts(&self, pages: Range<PageIndex>) -> impl Iterator<Item = Range<PageIndex>> {
        self.areas.iter().filter_map(move |area| area.part_of(&pages).map(|part| area.global(part)))
    }

    /// Returns the parts of `pages` that are backed by host memory.
    pub(super) fn resident(&self, pages: &Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, MemoryError> {
        let mut found = Vec::new();
        for area in &self.areas {
            let Some(part) = area.part_of(pages) else { continue };
            found.extend(area.memory.resident(part)?.into_iter().map(|part| area.global(part)));
        }
        Ok(found)
    }

    /// Returns the first page of each block of a stream.
    ///
    /// # Errors
    /// The stream's blocks are not those of this VM.
    pub(super) fn place_blocks(&self, head: &Head) -> Result<Vec<u64>, VmError> {
        let (mut firsts, mut next_private, mut shared_pages) = (Vec::new(), self.private().first, 0);
        for block in &head.blocks {
            // The name of a device's block begins with the device's address.
            let own_name = block.name.rsplit(|byte| *byte == b'/').next();
            let is_same = |area: &&Area| {
                area.name.is_some_and(|name| Some(name.as_bytes()) == own_name)
                    && area.memory.page_count() == block.pages
            };
            if let Some(area) = self.areas.iter().find(is_same) {
                firsts.push(area.first);
                shared_pages += block.pages;
            } else {
                firsts.push(next_private);
                next_private += block.pages;
            }
        }
        let all_pages: u64 = self.areas.iter().map(|area| area.memory.page_count()).sum();
        if next_private > self.page_count() || shared_pages + PRIVATE_PAGES != all_pages {
            return Err(VmError::new("find its memory", "QEMU has other RAM blocks than expected"));
        }
        Ok(firsts)
    }
}
