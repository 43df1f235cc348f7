//! Simulated suspend and resume: guest memory is saved to a volume and restored on any host.
//!
//! Checked: saved memory is used only once, and with the disk state that it was saved with (I8).

use super::host::{Key, Process};
use super::world::{Event, World};
use pool_state::{
    PoolState,
    reconcile::ObservedMemory,
    state::{StoredDisk, Vm},
};
use types::{ProcessState, VolumeId, process::MemoryPhase};

/// Interval at which a simulated VM process that is saving its memory checks whether the VM's disk is flushed.
const DRAIN_MS: u64 = 50;

impl Process {
    /// Starts loading memory from a volume, or saving memory to it.
    pub fn begin_memory(&mut self, volume: VolumeId, phase: MemoryPhase) {
        self.memory = Some(ObservedMemory { volume, phase, error: String::new(), disks: Vec::new() });
        self.held_by_memory = phase == MemoryPhase::Loading;
    }

    fn memory_in(&mut self, phase: MemoryPhase) -> Option<&mut ObservedMemory> {
        let is_alive = self.state == Some(ProcessState::Running);
        self.memory.as_mut().filter(|memory| is_alive && memory.phase == phase)
    }
}

impl World {
    pub fn save_memory(&mut self, host: usize, state: &PoolState, key: Key) {
        let Some(volume) = state.vms.get(&key.0).and_then(Vm::memory_volume) else { return };
        let (boot, delay) = (self.hosts[host].boot, self.rng.range(100, 2_000));
        let Some(process) = self.hosts[host].processes.get_mut(&key) else { return };
        let is_known = process.memory.as_ref().is_some_and(|memory| memory.volume == volume);
        if !is_known && process.state == Some(ProcessState::Running) {
            process.begin_memory(volume, MemoryPhase::Saving);
            self.after(delay, Event::Saved { host, boot, key });
        }
    }

    /// Simulates the end of saving a VM's memory: pauses the guest, and marks the memory as saved once the guest's disk
    /// is flushed.
    pub fn saved(&mut self, host: usize, key: Key) {
        let (boot, fails) = (self.hosts[host].boot, self.rng.percent(10));
        let Some(process) = self.hosts[host].processes.get_mut(&key) else { return };
        let Some(memory) = process.memory_in(MemoryPhase::Saving) else { return };
        if fails {
            memory.error = "no space".to_owned();
            return self.end_save(host, key);
        }
        process.held_by_memory = true;
        let disk = self.flush(host, key);
        if disk.is_none() && !self.is_diskless(key.0) {
            return self.after(DRAIN_MS, Event::Saved { host, boot, key });
        }
        let process = self.hosts[host].processes.get_mut(&key);
        if let Some(memory) = process.and_then(|process| process.memory_in(MemoryPhase::Saving)) {
            (memory.phase, memory.disks) = (MemoryPhase::Saved, disk.into_iter().collect());
        }
    }

    /// Abandons a memory save and resumes the guest.
    pub fn end_save(&mut self, host: usize, key: Key) {
        let Some(process) = self.hosts[host].processes.get_mut(&key) else { return };
        if let Some(memory) = &mut process.memory {
            memory.phase = MemoryPhase::Abandoned;
            process.held_by_memory = false;
        }
    }

    /// Completes the simulated load of a VM's saved memory, and checks that the disk is unchanged since the save (I8).
    pub fn loaded(&mut self, host: usize, key: Key) {
        let found: Vec<StoredDisk> = self.disk_of(host, key).into_iter().collect();
        let Some(process) = self.hosts[host].processes.get_mut(&key) else { return };
        let Some(memory) = process.memory_in(MemoryPhase::Loading) else { return };
        memory.phase = MemoryPhase::Loaded;
        let vm = self.committed.vms.get(&key.0).filter(|vm| vm.epoch == key.1);
        let known = vm.and_then(Vm::memory_to_load).map(|memory| memory.disks.clone());
        if let Some(known) = known
            && known != found
        {
            self.violate(format!("I8: the memory of {} knows {known:?}, and meets {found:?}", key.0));
        }
    }

    pub fn use_memory(&mut self, host: usize, key: Key) {
        let Some(process) = self.hosts[host].processes.get_mut(&key) else { return };
        let Some(memory) = process.memory_in(MemoryPhase::Loaded) else { return };
        memory.phase = MemoryPhase::Complete;
        let volume = memory.volume;
        process.held_by_memory = false;
        if !self.disks.use_up(volume) {
            self.violate(format!("I8: the memory of {} is used again", key.0));
        }
    }
}
