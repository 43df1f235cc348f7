//! Builds a VM whose guest has booted elsewhere, on the engine that its configuration selects.

use super::builtin::{self, incoming::IncomingVm};
use super::qemu::{
    self,
    migration::{IncomingPages, IncomingStream},
};
use super::suspend::load::{Loading, Restore, Restoring};
use super::{Engine, EngineConfig, EngineError};
use crate::frame::fence::SharedGate;
use crate::frame::gate::Hold;
use migrate::{Identity, SpawnError, TargetConfig, TargetHandle, TargetTask};
use std::fs::File;
use std::io;
use std::sync::Arc;
use storage::owner::VolumeConfig;

/// Reasons why a migration's target can't be prepared.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error(transparent)]
    Spawn(#[from] SpawnError),
}

/// Builds the target of a migration, installs it in the run gate with its vCPUs held, and listens for the source. Blocks.
pub fn listen(
    mut config: EngineConfig,
    retained_memory: Option<File>,
    gate: SharedGate<dyn Engine>,
    identity: Identity,
    target: TargetConfig,
) -> Result<(Arc<dyn Engine>, TargetHandle), ListenError> {
    if let Some(qemu) = config.qemu.take() {
        let (engine, vm) = IncomingStream::build(config, qemu, retained_memory, &gate, Hold::Incoming)?;
        let pages = IncomingPages::new(vm.clone(), gate).map_err(EngineError::from)?;
        return Ok((engine, TargetTask::listen_shared(identity, target, pages, vm)?));
    }
    let (engine, vm) = IncomingVm::build(config, retained_memory, gate)?;
    Ok((engine, TargetTask::listen(identity, target, Arc::new(vm))?))
}

/// Starts restoring a suspended VM from its memory volume. Must be called within the async runtime.
pub fn restore(mut vm: Restore, memory: VolumeConfig) -> io::Result<(Loading, Restoring)> {
    match vm.config.qemu.take() {
        Some(config) => Ok(qemu::suspend::restore(vm, config, memory)),
        None => builtin::suspend::load::restore(vm, memory),
    }
}
