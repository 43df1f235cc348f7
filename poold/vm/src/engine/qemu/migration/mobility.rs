//! Chooses how a migration or a save takes the guest out of QEMU.

use super::outgoing::OutgoingStream;
use super::outgoing_pages::OutgoingPages;
use crate::engine::departure::{Departure, Mobility};
use crate::engine::qemu::QemuEngine;
use crate::engine::qemu::memory::PageSpace;
use crate::engine::suspend::save::Saver;
use guest_memory::Memory;
use migrate::{Identity, SourceConfig, SourceHandle, SourceTask, SpawnError};
use proto::CpuFeatures;
use qemu::command_line::RAM_ID;
use std::fs::File;
use std::io;
use std::sync::{Arc, atomic::Ordering};

impl Mobility for QemuEngine {
    fn migrate(
        self: Arc<Self>,
        departure: Departure,
        identity: Identity,
        config: SourceConfig,
    ) -> Result<SourceHandle, SpawnError> {
        let new_stream = || OutgoingStream::new(self.clone(), departure.clone());
        let pages = if self.needs_plain_stream.load(Ordering::SeqCst) {
            None
        } else {
            let space =
                PageSpace::new(&self.memory).map_err(|error| SpawnError::Thread(io::Error::other(error)))?;
            Some(OutgoingPages::new(self.clone(), new_stream(), space, config.policy))
        };
        SourceTask::spawn_shared(identity, config, pages, new_stream())
    }

    fn saver(self: Arc<Self>, departure: Departure) -> Arc<dyn Saver> {
        OutgoingStream::new(self, departure)
    }

    fn missing_cpu_features(&self, features: &CpuFeatures) -> Vec<String> {
        self.config.machine.cpu.missing_in(features)
    }

    fn post_copy_obstacle(&self) -> Option<&'static str> {
        let obstacle = "post-copy needs RAM records that this QEMU does not write; use must-finish";
        self.needs_plain_stream.load(Ordering::SeqCst).then_some(obstacle)
    }

    fn retainable_memory(&self) -> Option<&File> {
        self.memory.block(RAM_ID).filter(|memory| !memory.pages().is_huge()).map(Memory::file)
    }
}
