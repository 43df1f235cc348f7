//! Final steps of a migration on the target: restoring the VM state, verifying memory and reporting readiness.

use super::{
    Finishing, Hypervisor, PostCopyFill, Ready, State, StateProgress, Target, TargetCommand, TargetFailure,
};
use crate::{
    machine::PageSupply,
    proof::MemoryProof,
    source::ResumedParts,
    wire::{FinalTransfer, ToSource},
};
use std::collections::BTreeSet;

impl Finishing {
    pub(super) fn load_waiting_state(&mut self) -> Option<TargetCommand> {
        let StateProgress::AwaitingPages(bytes) = &mut self.state else { return None };
        let command = TargetCommand::LoadState(std::mem::take(bytes));
        self.state = StateProgress::Loading;
        Some(command)
    }
}

impl Target {
    /// Restores the VM state as soon as it arrives. On the built-in machine this can overlap with the last pages, because
    /// it touches only vCPUs and devices, never guest memory.
    pub(super) fn on_state_received(&mut self, bytes: Vec<u8>) -> Vec<TargetCommand> {
        match &mut self.state {
            State::Finishing(finishing) if finishing.state == StateProgress::Missing => {
                finishing.state = StateProgress::AwaitingPages(bytes);
                let must_wait =
                    matches!(self.hypervisor, Hypervisor::SharedMemory { .. }) && !finishing.has_pages;
                if must_wait { Vec::new() } else { Vec::from_iter(finishing.load_waiting_state()) }
            }
            State::Receiving(receiving) if receiving.early_state.is_none() => {
                receiving.early_state = Some(bytes);
                Vec::new()
            }
            _ => self.out_of_turn("state"),
        }
    }

    pub(super) fn on_state_loaded(&mut self) -> Vec<TargetCommand> {
        let State::Finishing(finishing) = &mut self.state else { return Vec::new() };
        finishing.state = StateProgress::Loaded;
        let mut commands = vec![TargetCommand::Send(ToSource::StateLoaded)];
        commands.extend(self.check_ready());
        commands
    }

    pub(super) fn on_proof(&mut self, proof: MemoryProof) -> Vec<TargetCommand> {
        match &mut self.state {
            State::Finishing(finishing) if finishing.with_proof && finishing.theirs.is_none() => {
                finishing.theirs = Some(proof);
                self.check_ready()
            }
            _ => self.out_of_turn("proof"),
        }
    }

    pub(super) fn on_memory_hashed(&mut self, proof: MemoryProof) -> Vec<TargetCommand> {
        let State::Finishing(finishing) = &mut self.state else { return Vec::new() };
        finishing.ours = Some(proof);
        self.check_ready()
    }

    /// Compares the source's and the target's memory hashes once both are available, and enters `Ready` when everything
    /// needed to run the VM has arrived.
    pub(super) fn check_ready(&mut self) -> Vec<TargetCommand> {
        let State::Finishing(Finishing {
            has_pages,
            is_filled,
            state,
            with_proof,
            theirs,
            ours,
            last_sequences,
            rest,
            ..
        }) = &self.state
        else {
            return Vec::new();
        };
        let difference = match (theirs, ours) {
            (Some(theirs), Some(ours)) => theirs.first_difference(ours, self.settings.page_count),
            _ => None,
        };
        if let Some(pages) = difference {
            return self.fail(TargetFailure::MemoryDiffers { first: pages.start, end: pages.end });
        }
        let is_proved =
            !with_proof || *rest == FinalTransfer::OnDemand || (theirs.is_some() && ours.is_some());
        if !has_pages || *state != StateProgress::Loaded || !is_proved {
            return Vec::new();
        }
        let (memory_hash, last_sequences) = (ours.as_ref().map(|proof| proof.root), last_sequences.clone());
        let fill =
            PostCopyFill { supply: PageSupply::Flows, is_filled: *is_filled, faulted: BTreeSet::new() };
        let fill = (*rest == FinalTransfer::OnDemand).then_some(fill);
        self.enter(State::Ready(Ready { memory_hash, last_sequences, fill }));
        vec![TargetCommand::Send(ToSource::Ready)]
    }

    pub(super) fn on_resumed(&mut self, parts: ResumedParts) -> Vec<TargetCommand> {
        let State::Ready(Ready { fill, .. }) = &self.state else { return Vec::new() };
        match fill.clone() {
            None => {
                self.enter(State::Resumed);
                vec![TargetCommand::Send(resumed(parts))]
            }
            Some(fill) => self.begin_filling(fill, parts),
        }
    }
}

/// Builds the message that tells the migration source that the VM has resumed on the target.
pub(super) fn resumed(parts: ResumedParts) -> ToSource {
    let us = |duration: std::time::Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    ToSource::Resumed { activate_us: us(parts.activate), resume_us: us(parts.resume) }
}
