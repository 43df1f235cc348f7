//! Builds the VM's status and statistics for the daemon.

use crate::engine::VcpuStats;
use crate::frame::Run as _;
use crate::frame::clock::boot_time;
use crate::frame::fence::holds_of;
use crate::frame::gate::Hold;
use crate::guest_agent::{AgentView, GuestAgent};
use crate::request::Refusal;
use crate::vm::Process;
use crate::vm::guest::addresses_of;
use crate::vm::machine::Vm;
use crate::vm::migration::record;
use crate::vm::migration::role::{MigrationRole, Stage};
use crate::vm::suspend::MemoryVolumeJob;
use migrate::Handover;
use migrate::{SourcePhase, TargetPhase};
use proto::{MacAddress, v1};
use proto::{Sequence, VolumeId};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum number of boot notes reported, and maximum size of each in bytes. They quote untrusted content of the
/// guest's disk.
const BOOT_NOTES_MAX: usize = 8;
const BOOT_NOTE_BYTES_MAX: usize = 300;

impl Process {
    pub(crate) fn describe_machine(&self, status: &mut v1::MachineStatus) {
        status.console_bytes = self.console.end();
        status.can_hand_over = true;
        status.keeps_peers = true;
        status.migration = self.part.as_ref().map(migration_state);
        status.memory = self.stored.as_ref().map(MemoryVolumeJob::status);
        if let Some(vm) = &self.vm {
            status.vm_id = vm.spec.vm.0;
            status.certificate_sha256 = vm.identity.fingerprint().0.to_vec();
            status.container = vm.container.as_ref().and_then(|container| container.status());
            if let Some(engine) = &vm.engine {
                let guest = engine.status();
                status.seed = guest.seed_reads.map(|reads| v1::SeedStatus { reads });
                let full = engine.disks_without_space().into_iter();
                status.full_volumes =
                    full.filter_map(|place| vm.volume_at(place)).map(|volume| volume.0).collect();
                let agent = vm.agent.as_ref().map(GuestAgent::view);
                let named = agent.as_ref().map(|agent| agent.nics.as_slice()).unwrap_or_default();
                // Report the guest's observed IP addresses, but only for NICs whose address the pool does not assign.
                let unmanaged =
                    |mac| vm.spec.nics.iter().any(|nic| nic.mac == mac && nic.addressing.is_none());
                let nics = guest.addresses.into_iter().filter(|nic| unmanaged(nic.mac));
                let nics = nics.map(|nic| nic_status(nic.mac, &addresses_of(&nic, named)));
                status.nics = nics.filter(|nic| !nic.addresses.is_empty()).collect();
                status.agent = agent.map(agent_status);
                status.memory_bytes = guest.memory.0;
                status.reboot_state = guest.reboot_state.unwrap_or_default();
                status.cards = vm.plugged_nics().iter().map(|mac| mac.0.to_vec()).collect();
                let name = |path: Option<PathBuf>| Some(path?.file_name()?.to_str()?.to_owned());
                status.cdroms =
                    engine.cdroms().into_iter().map(|path| name(path).unwrap_or_default()).collect();
                let notes = guest.boot_notes.iter().take(BOOT_NOTES_MAX);
                status.boot_notes = notes.map(|note| visible(note)).collect();
            }
        }
    }

    /// Returns the VM's cumulative CPU and memory statistics.
    pub(crate) fn stats(&self) -> Result<v1::MachineStats, Refusal> {
        let engine = self.vm("Stats")?.engine.as_ref().ok_or_else(|| self.wrong_state("Stats"))?;
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let vcpu = |vcpu: VcpuStats| v1::VcpuStats { cpu_us: micros(vcpu.cpu), faults: vcpu.faults };
        let stats = engine.stats();
        Ok(v1::MachineStats {
            read_at_us: boot_time().0 / 1000,
            vcpus: stats.vcpus.into_iter().map(vcpu).collect(),
            memory_bytes: stats.memory.0,
            memory_resident_bytes: stats.resident.0,
            status: None,
            // Leave the NIC statistics empty, because the daemon collects them itself.
            nics: Vec::new(),
            filters: self.vm("Stats")?.filter_stats(),
        })
    }
}

fn nic_status(mac: MacAddress, addresses: &[IpAddr]) -> v1::NicStatus {
    v1::NicStatus { mac: mac.0.to_vec(), addresses: addresses.iter().map(ToString::to_string).collect() }
}

fn agent_status(agent: AgentView) -> v1::GuestAgentStatus {
    v1::GuestAgentStatus {
        state: agent.state.word().to_owned(),
        version: agent.version,
        system: agent.system,
        host_name: agent.host_name,
        is_stuck: agent.is_stuck,
        clock_problem: agent.clock_problem.map(|problem| problem.to_string()).unwrap_or_default(),
    }
}

/// Truncates a text and replaces its control characters, so that it can't disturb a terminal.
fn visible(text: &str) -> String {
    let cut = &text[..text.floor_char_boundary(BOOT_NOTE_BYTES_MAX)];
    cut.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

impl Vm {
    /// Returns the reasons for which the vCPUs are paused, or `None` while another thread holds the pause gate's lock.
    pub(crate) fn holds(&self) -> Option<BTreeSet<Hold>> {
        holds_of(&self.gate)
    }
}

fn switchover_state(handover: Option<&Handover>, drained: &[(VolumeId, Sequence)]) -> v1::MigrationState {
    let last = handover.map_or(drained, |it| &it.volumes.last_sequences).iter();
    v1::MigrationState {
        handover: handover.map_or("", |it| it.phase.word()).to_owned(),
        last_sequences: last
            .map(|(volume, last)| v1::VolumeSequence { volume_id: volume.0, sequence: last.0 })
            .collect(),
        ..v1::MigrationState::default()
    }
}

fn migration_state(part: &MigrationRole) -> v1::MigrationState {
    match part {
        MigrationRole::Outgoing(outgoing) => {
            let progress = outgoing.progress.borrow();
            let error = match &progress.phase {
                SourcePhase::Aborted { cause } => cause.to_string(),
                SourcePhase::Lost { cause, error } => {
                    format!("{cause}; the VM then failed to resume: {error}")
                }
                _ => String::new(),
            };

            v1::MigrationState {
                migration_id: outgoing.migration.0,
                phase: progress.phase.name().to_owned(),
                error,
                record: Some(record::record(&progress.stats)),

                role: "source".to_owned(),
                ..switchover_state(progress.handover.as_ref(), outgoing.last_sequences(&progress.phase))
            }
        }
        MigrationRole::Incoming(incoming) => {
            let phase = incoming.phase.borrow();
            let (phase, error) = match (&incoming.stage, &*phase) {
                (Stage::Receiving, TargetPhase::Failed { failure }) => ("failed", failure.to_string()),
                (Stage::Receiving, phase) => (phase.name(), String::new()),
                (Stage::Resumed | Stage::AwaitingVolumes, TargetPhase::Failed { failure }) => {
                    ("failed", failure.to_string())
                }
                (Stage::Resuming | Stage::AwaitingVolumes, _) => ("ready", String::new()),
                // Keep reporting "activating" after the VM resumes, until the target knows whether post-copy pages are
                // still missing.
                (Stage::Activating, _) | (Stage::Resumed, TargetPhase::Ready { .. }) => {
                    ("activating", String::new())
                }
                (Stage::Resumed, phase) => (phase.name(), String::new()),
                (Stage::Failed { error }, _) => ("failed", error.clone()),
            };
            v1::MigrationState {
                migration_id: incoming.migration.0,
                phase: phase.to_owned(),
                error,
                role: "target".to_owned(),
                ..switchover_state(incoming.handover.borrow().as_ref(), &[])
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use migrate::TargetFailure;
    use proto::{PageIndex, process::MEMORY_DIFFERS};

    #[test]
    fn a_memory_that_differs_is_told_in_the_words_that_raise_an_alert() {
        let failure = TargetFailure::MemoryDiffers { first: PageIndex(0), end: PageIndex(512) };
        assert!(failure.to_string().contains(MEMORY_DIFFERS), "{failure}");
    }

    #[test]
    fn a_note_that_quotes_a_disk_is_short_and_plain() {
        let shown = visible(&format!("root=\u{1b}[2J{}", "ü".repeat(400)));
        assert!(shown.starts_with("root= [2Jü") && shown.len() <= BOOT_NOTE_BYTES_MAX, "{shown}");
    }
}
