//! Implements [`TargetVm`] for QEMU. Pages go straight into the memory that it shares. Its stream has only the source's head,
//! the pages of its private blocks, and the device state.

use super::{Description, IncomingStream, SavedState};
use crate::engine::Engine;
use crate::engine::incoming_memory::IncomingMemory;
use crate::engine::qemu::QemuEngine;
use crate::engine::qemu::error::QemuError;
use crate::engine::qemu::memory::PageSpace;
use crate::engine::qemu::os::lock;
use crate::frame::fence::{self, SharedGate};
use bytes::Bytes;
use migrate::stream::StreamTarget as _;
use migrate::{FaultSink, PAGE_BYTES, PageBitmap, PageSupply, TargetVm, VmError, proof::is_zero};
use proto::PageIndex;
use qemu::command_line::HOTPLUG_RAM_ID;
use qemu::ram_records::{Head, Page, Section};
use std::io::Write as _;
use std::net::Shutdown;
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};

/// QEMU, once it waits for records.
struct Launched {
    socket: UnixStream,
    head: Head,
    /// The first page of each of the stream's blocks.
    firsts: Vec<u64>,
}

/// The target of one migration.
pub struct IncomingPages {
    engine: Arc<QemuEngine>,
    stream: Arc<IncomingStream>,
    gate: SharedGate<dyn Engine>,
    space: PageSpace,
    /// One for each area of `space`.
    memories: Vec<IncomingMemory>,
    launched: OnceLock<Result<Launched, String>>,
    /// The pages of the private blocks' copy that QEMU does not have yet.
    unfed: Mutex<PageBitmap>,
}

impl IncomingPages {
    /// # Errors
    /// The copy of QEMU's private blocks can't be allocated.
    pub fn new(stream: Arc<IncomingStream>, gate: SharedGate<dyn Engine>) -> Result<Arc<Self>, QemuError> {
        let engine = stream.engine.clone();
        let space = PageSpace::new(&engine.memory)?;
        let memories = space.areas.iter().map(|area| IncomingMemory::new(area.memory.clone())).collect();
        // QEMU loads its own ROMs, so it also needs the pages that stay zero.
        let mut unfed = PageBitmap::new(space.private().memory.page_count());
        unfed.fill();
        let (launched, unfed) = (OnceLock::new(), Mutex::new(unfed));
        Ok(Arc::new(Self { engine, stream, gate, space, memories, launched, unfed }))
    }

    fn start(&self, description: &[u8]) -> Result<Launched, VmError> {
        let invalid = || VmError::new("start", QemuError::SavedState);
        let description: Description = rmp_serde::from_slice(description).map_err(|_| invalid())?;
        let head = Head::read(&mut &description.head[..]).ok().flatten().ok_or_else(invalid)?;
        let firsts = self.space.place_blocks(&head)?;
        self.engine.may_post_copy.store(description.may_post_copy, Ordering::SeqCst);
        let socket = self.stream.launch_with(&description.layout, &description.head)?;
        Ok(Launched { socket, head, firsts })
    }

    fn await_launch(&self) -> Result<&Launched, VmError> {
        self.launched.wait().as_ref().map_err(|cause| VmError::new("start", cause.clone()))
    }

    fn write(&self, mut socket: &UnixStream, bytes: &[u8]) -> Result<(), VmError> {
        socket.write_all(bytes).map_err(|error| self.stream.failed(&error))
    }

    /// Sends QEMU the pages of its private blocks that have changed.
    fn feed(&self, section: Section) -> Result<(), VmError> {
        let (Launched { socket, head, firsts }, private) = (self.await_launch()?, self.space.private());
        let unfed = std::mem::replace(&mut *lock(&self.unfed), PageBitmap::new(private.memory.page_count()));
        let (mut out, mut content) = (Vec::new(), [0; PAGE_BYTES]);
        head.begin_section(&mut out, section);
        for (block, first) in firsts.iter().enumerate() {
            let Some(first) = first.checked_sub(private.first) else { continue };
            for index in
                (0..head.blocks[block].pages).filter(|index| unfed.contains(PageIndex(first + index)))
            {
                // During post-copy this waits for a missing page, as a guest's access does.
                self.read_pages(PageIndex(private.first + first + index), &mut content)?;
                head.write_page(
                    &mut out,
                    Page { block, index, content: (!is_zero(&content)).then_some(&content) },
                );
            }
        }
        head.end_section(&mut out);
        self.write(socket, &out)
    }

    /// Returns the memory that holds `count` pages that are about to change, and the number of the first in it.
    fn changing(&self, first: PageIndex, count: u64) -> Result<(&IncomingMemory, PageIndex), VmError> {
        let (area, local) = self.space.locate(first);
        match self.space.areas[area].name {
            // QEMU discards this region when it starts.
            Some(HOTPLUG_RAM_ID) => _ = self.await_launch()?,
            Some(_) => {}
            None => {
                let mut unfed = lock(&self.unfed);
                (local.0..(local.0 + count).min(unfed.page_count()))
                    .for_each(|page| unfed.insert(PageIndex(page)));
            }
        }
        Ok((&self.memories[area], local))
    }
}

impl TargetVm for IncomingPages {
    fn page_count(&self) -> u64 {
        self.space.page_count()
    }

    fn launch(&self, description: &[u8]) -> Result<(), VmError> {
        self.launched.get_or_init(|| self.start(description).map_err(|error| error.cause.to_string()));
        self.await_launch().map(drop)
    }

    fn prefault(&self, pages: Range<PageIndex>) {
        for (area, memory) in self.space.areas.iter().zip(&self.memories) {
            area.part_of(&pages).into_iter().for_each(|part| memory.prefault(part));
        }
    }

    fn write_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError> {
        let (memory, first) = self.changing(first, (data.len() / PAGE_BYTES) as u64)?;
        memory.write_pages(first, data)
    }

    fn write_pieces(&self, first: PageIndex, pieces: &[Bytes]) -> Result<(), VmError> {
        let bytes: usize = pieces.iter().map(Bytes::len).sum();
        let (memory, first) = self.changing(first, (bytes / PAGE_BYTES) as u64)?;
        memory.write_pieces(first, pieces)
    }

    fn zero_pages(&self, range: Range<PageIndex>) -> Result<(), VmError> {
        let count = range.end.0 - range.start.0;
        let (memory, first) = self.changing(range.start, count)?;
        memory.zero_pages(first..PageIndex(first.0 + count))
    }

    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        let (area, first) = self.space.locate(first);
        self.memories[area].read_pages(first, out)
    }

    fn end_round(&self) -> Result<(), VmError> {
        self.feed(Section::Part)
    }

    fn begin_on_demand(&self, missing: &PageBitmap, faults: FaultSink) -> Result<(), VmError> {
        let (runs, faults) = (missing.runs(0..missing.words().len()), Arc::new(Mutex::new(faults)));
        for (area, memory) in self.space.areas.iter().zip(&self.memories) {
            let runs = Vec::from_iter(runs.iter().filter_map(|run| area.part_of(run)));
            for run in &runs {
                self.changing(PageIndex(area.first + run.start.0), run.end.0 - run.start.0)?;
            }
            let foreign = area.name.map(|_| self.engine.take_mapping(&area.memory)).transpose();
            let foreign = foreign.map_err(|error| VmError::new("wait for pages of its memory", error))?;
            let (faults, first) = (faults.clone(), area.first);
            memory.begin_on_demand(
                foreign,
                &runs,
                Box::new(move |page| lock(&faults)(PageIndex(first + page.0))),
            )?;
        }
        Ok(())
    }

    fn place_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError> {
        let (area, first) = self.space.locate(first);
        self.memories[area].place_pages(first, data)
    }

    fn end_on_demand(&self) {
        self.memories.iter().for_each(IncomingMemory::end_on_demand);
    }

    fn set_page_supply(&self, supply: PageSupply) -> Result<(), VmError> {
        self.engine.lacks_pages.store(supply == PageSupply::Broken, Ordering::SeqCst);
        crate::engine::follow_page_supply(&mut fence::lock(&self.gate), supply)
    }

    fn load_state(&self, state: &[u8]) -> Result<(), VmError> {
        let state: SavedState = rmp_serde::from_slice(state)
            .map_err(|_| VmError::new("restore its state", QemuError::SavedState))?;
        self.feed(Section::End)?;
        // QEMU reads the TPM's state and the UEFI variables from this process while it loads its devices.
        self.stream.load_state(&state.host)?;
        let socket = &self.await_launch()?.socket;
        self.write(socket, &state.devices)?;
        socket.shutdown(Shutdown::Write).map_err(|error| self.stream.failed(&error))?;
        self.stream.await_load()
    }
}
