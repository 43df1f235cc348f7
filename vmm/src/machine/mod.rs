//! The virtual machine, which combines the KVM VM, guest memory, vCPUs and devices.
//!
//! ```text
//!  new ──boot──▶ ┐
//!                ├─▶ stopped ⇄ running        save: stopped and drained ──▶ MachineState
//!  new ──load──▶ ┘
//! ```
//! See [`signals`] for ACPI events that are sent to the guest, and [`hotplug`] for device and memory hot-plug.
//!
//! Invariant: after `pause` no vCPU executes guest code; after `drain` no device writes guest memory or its disk.

mod hotplug;
mod signals;
#[cfg(test)]
mod tests;

use crate::activity::VcpuActivity;
use crate::boot::acpi::Hardware;
use crate::boot::{self, BootConfig};
use crate::bus::{Bus, POWER_BUTTON_IRQ, SERIAL_IRQ};
use crate::config::MachineConfig;
use crate::cpu::{model::CpuModel, reset};
use crate::devices::{self, Connector, interrupt};
use crate::dirty;
use crate::error::{MachineError, kvm, system};
use crate::host;
use crate::msr_access::read_msrs;
use crate::msrs;
use crate::slots::MemorySlots;
use crate::state::{
    HostMsrs, MachineState, SerialRegisters, StateError, restore_chips, restore_vcpu, save_chips, save_vcpu,
    shadow_stack,
};
use crate::vcpu::{Vcpu, describe_registers, install_kick};
use crate::virtio::{GuestAddresses, SeedDisk, Worker};
use guest_io::{BlockBackend, PortLink};
use guest_memory::memory::Memory;
use guest_net::LinkState;
use kvm_bindings::{KVM_MEM_LOG_DIRTY_PAGES, KVM_PIT_SPEAKER_DUMMY, kvm_cpuid_entry2, kvm_pit_config};
use kvm_host::cpuid::missing_features;
use kvm_ioctls::VmFd;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use types::{CpuFeatures, MachineVersion, PageIndex, Sabotage};
use vm_memory::GuestMemoryRegion;
use vmm_sys_util::eventfd::EventFd;

/// Guest addresses of the pages that KVM needs on Intel, below the BIOS and outside guest memory.
const TSS_ADDRESS: usize = 0xfffb_d000;
const IDENTITY_MAP_ADDRESS: u64 = 0xfffb_c000;

/// Timeout for a vCPU to leave guest mode. A kick takes microseconds, so a timeout indicates a serious fault.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A KVM virtual machine. Dropping it terminates its vCPU threads.
pub struct Machine {
    // The vCPUs are declared first, so that their threads are joined before the resources that they use are dropped.
    vcpus: Vec<Vcpu>,
    _workers: Vec<Worker>,
    bus: Arc<Bus>,
    memory: Arc<Memory>,
    vm: Arc<VmFd>,
    slots: Arc<MemorySlots>,
    connector: Connector,
    /// Names of the machine's disks by position, including hot-plugged disks.
    disk_names: Mutex<BTreeMap<u8, String>>,
    version: MachineVersion,
    /// The cloud-init seed disk and the VM's SMBIOS UUID, if the VM has a seed.
    seed: Option<(Arc<SeedDisk>, [u8; 16])>,
    agent: Option<Arc<PortLink>>,
    power_button: EventFd,
    /// The CPUID that each vCPU has had since the guest booted.
    cpuids: Mutex<Vec<Vec<kvm_cpuid_entry2>>>,
    msrs: HostMsrs,
    logging: AtomicBool,
    /// Buffer for the dirty log of one slot.
    dirty_words: Mutex<Vec<u64>>,
    boot_notes: OnceLock<Vec<String>>,
}

impl Machine {
    /// Builds a paused machine, without touching its memory.
    ///
    /// # Errors
    /// A KVM ioctl or system call fails.
    pub fn new(mut config: MachineConfig) -> Result<Self, MachineError> {
        let newest = MachineVersion::NEWEST;
        if !(MachineVersion::FIRST..=newest).contains(&config.version) {
            return Err(MachineError::UnknownVersion { wanted: config.version, newest });
        }
        install_kick().map_err(|error| MachineError::System {
            action: "install the kick signal",
            source: io::Error::from_raw_os_error(error.errno()),
        })?;
        let kvm_fd = host::kvm().map_err(kvm("open /dev/kvm"))?;
        let vm = Arc::new(kvm_fd.create_vm().map_err(kvm("create a machine"))?);
        vm.set_tss_address(TSS_ADDRESS).map_err(kvm("set the TSS address"))?;
        vm.set_identity_map_address(IDENTITY_MAP_ADDRESS).map_err(kvm("set the identity map"))?;
        vm.create_irq_chip().map_err(kvm("create interrupt controllers"))?;
        let pit = kvm_pit_config { flags: KVM_PIT_SPEAKER_DUMMY, ..Default::default() };
        vm.create_pit2(pit).map_err(kvm("create the timer"))?;
        dirty::enable_manual_protect(&vm).map_err(system("enable manual dirty log protection"))?;
        let memory = Arc::new(match config.memory_file.take() {
            Some(file) => Memory::adopt_with_hotplug_region(file, config.memory, config.memory_max)?,
            None => Memory::with_hotplug_region(config.memory, config.memory_max, config.pages)?,
        });
        let slots = Arc::new(MemorySlots::new(vm.clone(), memory.clone())?);
        let msrs = kvm_fd.get_msr_index_list().map_err(kvm("list the supported MSRs"))?;
        msrs::filter(&vm).map_err(kvm("filter MSRs"))?;
        reset::enable_notify_exits(&vm)?;
        let cpu = CpuModel::of_host(kvm_fd, config.cpu, config.vcpus, config.version)?;
        let seed = config
            .seed
            .take()
            .map(|seed| (Arc::new(SeedDisk::new(seed.disk).with_base(seed.base)), seed.uuid));
        let agent = (config.version >= MachineVersion::AGENT).then(PortLink::new);
        let seed_disk = seed.as_ref().map(|(disk, _)| disk);
        let (workers, devices, connector) =
            devices::build(&vm, &memory, &config, seed_disk, agent.as_ref(), &slots)?;
        let serial = interrupt(&vm, SERIAL_IRQ)?;
        let mut machine = Self {
            vcpus: Vec::new(),
            _workers: workers,
            bus: Arc::new(Bus::new(config.console.clone(), serial, devices)),
            memory,
            power_button: interrupt(&vm, POWER_BUTTON_IRQ)?,
            vm,
            slots,
            connector,
            disk_names: Mutex::new(devices::disk_names(&config)),
            version: config.version,
            seed,
            agent,
            cpuids: Mutex::default(),
            msrs: HostMsrs { indices: reset::saved_msrs(msrs.as_slice(), config.version), fresh: Vec::new() },
            logging: AtomicBool::new(false),
            dirty_words: Mutex::default(),
            boot_notes: OnceLock::new(),
        };
        machine.add_vcpus(&config, &cpu)?;
        Ok(machine)
    }

    fn add_vcpus(&mut self, config: &MachineConfig, cpu: &CpuModel) -> Result<(), MachineError> {
        let mut cpuids = Vec::new();
        for index in 0..config.vcpus {
            let fd = self.vm.create_vcpu(u64::from(index)).map_err(kvm("create a vCPU"))?;
            let cpuid = cpu.cpuid(index);
            fd.set_cpuid2(&cpuid).map_err(kvm("set the CPUID"))?;
            reset::set_arch_capabilities(&fd, cpu.arch_capabilities())?;
            if index == 0 {
                self.msrs.fresh = read_msrs(&fd, &self.msrs.indices)?;
            }
            cpuids.push(cpuid.as_slice().to_vec());
            let (bus, deadline) = (self.bus.clone(), config.lease_deadline_ns.clone());
            let vcpu = Vcpu::spawn(index, fd, bus, deadline, config.exits.clone());
            self.vcpus.push(vcpu.map_err(system("start a vCPU thread"))?);
        }
        *self.cpuids() = cpuids;
        Ok(())
    }

    fn cpuids(&self) -> MutexGuard<'_, Vec<Vec<kvm_cpuid_entry2>>> {
        self.cpuids.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Loads a kernel into fresh memory and sets the first vCPU to its entry point.
    ///
    /// # Errors
    /// The kernel can't be loaded.
    pub fn boot(&self, config: &BootConfig) -> Result<(), MachineError> {
        self.prepare_entry(boot::load(&self.memory, config)?)
    }

    /// Like [`Self::boot`], with the kernel from the disk's own `/boot`. Blocks until the disk has been read and the
    /// boot loader's writes are applied, so a one-time boot entry is consumed before the guest runs.
    ///
    /// # Errors
    /// The disk has no bootable kernel, or the kernel can't be read or loaded.
    pub fn boot_disk(&self, disk: Arc<dyn BlockBackend>, cmdline: &str) -> Result<(), MachineError> {
        self.boot_disks(&[disk], cmdline)
    }

    /// Like [`Self::boot_disk`], with all disks of the machine in order. `/boot` may be on a different disk than the
    /// root file system.
    ///
    /// # Errors
    /// The disks have no bootable kernel, or the kernel can't be read or loaded.
    pub fn boot_disks(&self, disks: &[Arc<dyn BlockBackend>], cmdline: &str) -> Result<(), MachineError> {
        let read = |disk: &Arc<dyn BlockBackend>| -> Arc<dyn bootdisk::Disk> {
            Arc::new(bootdisk::GuestDisk(disk.clone()))
        };
        let mut found = bootdisk::find_among(&disks.iter().map(read).collect::<Vec<_>>(), cmdline)?;
        tracing::info!(kernel = found.description, cmdline = found.cmdline, "booting from disk");
        for note in &found.notes {
            tracing::info!(note, "booting from disk");
        }
        // Ignore the result: the boot notes can't be set already, because a machine boots only once.
        let _ = self.boot_notes.set(std::mem::take(&mut found.notes));
        let writes = std::mem::take(&mut found.writes);
        let entry = boot::load_disk(&self.memory, found)?;
        // Like GRUB, continue booting if the disk can't be written.
        if let Err(cause) = boot::write_back(disks, writes) {
            tracing::warn!(
                cause,
                "the boot menu's environment was not written: an entry that boots once may boot again"
            );
        }
        self.prepare_entry(entry)
    }

    fn prepare_entry(&self, entry: boot::Entry) -> Result<(), MachineError> {
        let windows = u32::try_from(self.bus.mmio_device_count()).expect("a few devices");
        let has_slots = self.bus.pci_bus().is_some();
        let vcpus = u32::try_from(self.vcpus.len()).expect("their number was given as u32");
        let hardware = Hardware { vcpus, virtio_devices: windows, has_slots };
        boot::acpi::write_tables(&self.memory, hardware)?;
        if let Some((_, uuid)) = self.seed {
            boot::smbios::write_tables(&self.memory, uuid)?;
        }
        for vcpu in &self.vcpus {
            reset::set_boot_msrs(&vcpu.fd(), self.version)?;
        }
        if let Some(first) = self.vcpus.first() {
            let fd = first.fd();
            let sregs = fd.get_sregs().map_err(kvm("read the system registers"))?;
            let (regs, sregs) = boot::enter(&self.memory, entry, sregs)?;
            fd.set_sregs(&sregs).map_err(kvm("set the system registers"))?;
            fd.set_regs(&regs).map_err(kvm("set the registers"))?;
        }
        Ok(())
    }

    /// Returns the guest's memory.
    #[must_use]
    pub fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }

    /// Returns how often the guest has read the settings on its seed disk since boot, or `None` without a seed disk.
    #[must_use]
    pub fn seed_reads(&self) -> Option<u64> {
        self.seed.as_ref().map(|(disk, _)| disk.reads())
    }

    /// Returns the host end of the guest agent's port, or `None` if the machine version has no such port.
    #[must_use]
    pub fn agent(&self) -> Option<&Arc<PortLink>> {
        self.agent.as_ref()
    }

    /// Returns the guest's IP addresses that each NIC has learned.
    #[must_use]
    pub fn learned_addresses(&self) -> Vec<GuestAddresses> {
        self.bus.devices().iter().filter_map(|device| device.learned_addresses()).collect()
    }

    /// Returns the deviations from the disk's boot configuration. The list is empty unless the guest booted from disk
    /// in this process.
    #[must_use]
    pub fn boot_notes(&self) -> &[String] {
        self.boot_notes.get().map_or(&[], Vec::as_slice)
    }

    /// Queues input for the serial console, and returns the number of bytes that fit.
    pub fn serial_input(&self, bytes: &[u8]) -> usize {
        self.bus.serial_input(bytes)
    }

    /// Resumes the devices and vCPUs.
    pub fn resume(&self) {
        for device in self.bus.devices() {
            device.resume();
        }
        self.vcpus.iter().for_each(Vcpu::run);
    }

    /// Sets the link state of all NICs.
    pub fn set_link(&self, state: LinkState) {
        self.bus.devices().iter().for_each(|device| device.set_link(state));
    }

    /// Re-reads the disks' capacities, and notifies the guest of resized disks.
    pub fn refresh_disk_sizes(&self) {
        self.bus.devices().iter().for_each(|device| device.refresh_size());
    }

    /// Returns the positions of the disks whose writes are stalled for lack of space. The guest is still waiting for
    /// those writes.
    #[must_use]
    pub fn disks_without_space(&self) -> Vec<usize> {
        self.bus.disks_without_space()
    }

    /// Retries the writes that are stalled for lack of space.
    pub fn retry_writes(&self) {
        self.bus.devices().iter().for_each(|device| device.retry());
    }

    /// Returns the CPU features that the guest has seen and `host` lacks. The guest can run on that host only if there
    /// are none.
    #[must_use]
    pub fn missing_cpu_features(&self, host: &CpuFeatures) -> Vec<String> {
        self.cpuids().first().map_or_else(Vec::new, |seen| missing_features(seen, host))
    }

    /// Announces each NIC's new location to its network. Does nothing while the link is down.
    pub fn announce(&self) {
        self.bus.devices().iter().for_each(|device| device.announce());
    }

    /// Describes the execution state of each paused vCPU, for diagnosing a hang.
    #[must_use]
    pub fn describe_vcpus(&self) -> Vec<String> {
        self.vcpus.iter().map(|vcpu| describe_registers(&vcpu.fd())).collect()
    }

    /// Asks all vCPUs to stop, without waiting. A vCPU that is blocked on a missing page stops once the page arrives.
    pub fn ask_to_pause(&self) {
        self.vcpus.iter().for_each(Vcpu::ask_to_stop);
    }

    /// Stops all vCPUs. Devices keep running.
    ///
    /// # Errors
    /// A vCPU doesn't stop within the timeout.
    pub fn pause(&self) -> Result<(), MachineError> {
        self.ask_to_pause();
        let deadline = Instant::now() + PAUSE_TIMEOUT;
        match self.vcpus.iter().position(|vcpu| !vcpu.wait_stopped(deadline)) {
            None => Ok(()),
            Some(vcpu) => Err(MachineError::Stuck { vcpu, timeout: PAUSE_TIMEOUT }),
        }
    }

    /// Returns the number of vCPUs.
    #[must_use]
    pub fn vcpu_count(&self) -> usize {
        self.vcpus.len()
    }

    /// Returns the cumulative page faults and CPU time of each vCPU.
    #[must_use]
    pub fn activity(&self) -> Vec<VcpuActivity> {
        self.vcpus.iter().map(Vcpu::activity).collect()
    }

    /// Throttles one running vCPU by keeping it out of guest mode until `until`. The other vCPUs keep running.
    pub fn throttle_vcpu(&self, vcpu: usize, until: Instant) {
        if let Some(vcpu) = self.vcpus.get(vcpu) {
            vcpu.throttle(until);
        }
    }

    /// Quiesces the devices and waits until no request is in flight. Returns `false` if the deadline passes first.
    #[must_use]
    pub fn drain(&self, deadline: Instant) -> bool {
        self.bus.devices().iter().for_each(|device| device.quiesce());
        self.bus.devices().iter().all(|device| device.drain(deadline))
    }

    /// Resumes the devices after `drain`, without starting the vCPUs.
    pub fn undrain(&self) {
        self.bus.devices().iter().for_each(|device| device.resume());
    }

    /// Saves the state of the machine, which must be paused and drained.
    ///
    /// # Errors
    /// KVM fails to return part of the state.
    pub fn save(&self) -> Result<MachineState, MachineError> {
        let cpuids = self.cpuids().clone();
        let each = || self.vcpus.iter().zip(&cpuids);
        let vcpus = each().map(|(vcpu, cpuid)| save_vcpu(&vcpu.fd(), &self.msrs, cpuid));
        let vcpus = vcpus.collect::<Result<_, _>>()?;
        let with_stacks = each().filter(|(_, cpuid)| shadow_stack::is_exposed(cpuid));
        let shadow_stacks = with_stacks.map(|(vcpu, _)| shadow_stack::read(&vcpu.fd()));
        let shadow_stacks = shadow_stacks.collect::<Result<_, _>>()?;
        let (serial, typed) = self.bus.serial_state();
        let (devices, pci) = self.bus.save_devices();
        Ok(MachineState {
            machine_version: self.version,
            vcpus,
            chips: save_chips(&self.vm)?,
            serial: SerialRegisters {
                baud_divisor_low: serial.baud_divisor_low,
                baud_divisor_high: serial.baud_divisor_high,
                interrupt_enable: serial.interrupt_enable,
                interrupt_identification: serial.interrupt_identification,
                line_control: serial.line_control,
                line_status: serial.line_status,
                modem_control: serial.modem_control,
                modem_status: serial.modem_status,
                scratch: serial.scratch,
                in_buffer: serial.in_buffer,
                typed,
            },
            console: self.bus.console().history(),
            cmos_index: self.bus.cmos().index(),
            devices,
            pci,
            heard: self.learned_addresses().into_iter().filter(|nic| !nic.addresses.is_empty()).collect(),
            shadow_stacks,
        })
    }

    /// Restores a saved state. Guest memory must be restored first. The machine stays paused and its devices quiesced.
    ///
    /// # Errors
    /// The state belongs to a differently configured machine, or this host can't restore it.
    pub fn load(&self, state: &MachineState) -> Result<(), MachineError> {
        let same = |what, here: usize, there: usize| {
            if here == there { Ok(()) } else { Err(StateError::Mismatch { what, here, there }) }
        };
        if state.machine_version != self.version {
            let (here, there) = (self.version, state.machine_version);
            return Err(StateError::OtherVersion { here, there }.into());
        }
        same("vCPUs", self.vcpus.len(), state.vcpus.len())?;
        for device in self.bus.devices() {
            device.quiesce();
        }
        for (vcpu, state) in self.vcpus.iter().zip(&state.vcpus) {
            restore_vcpu(&vcpu.fd(), &self.msrs, state)?;
        }
        if !state.shadow_stacks.is_empty() {
            same("shadow stacks", self.vcpus.len(), state.shadow_stacks.len())?;
        }
        for (vcpu, stack) in self.vcpus.iter().zip(&state.shadow_stacks) {
            shadow_stack::write(&vcpu.fd(), *stack)?;
        }
        *self.cpuids() = state.vcpus.iter().map(|vcpu| vcpu.cpuid.clone()).collect();
        restore_chips(&self.vm, &state.chips)?;
        let serial = vm_superio::SerialState {
            baud_divisor_low: state.serial.baud_divisor_low,
            baud_divisor_high: state.serial.baud_divisor_high,
            interrupt_enable: state.serial.interrupt_enable,
            interrupt_identification: state.serial.interrupt_identification,
            line_control: state.serial.line_control,
            line_status: state.serial.line_status,
            modem_control: state.serial.modem_control,
            modem_status: state.serial.modem_status,
            scratch: state.serial.scratch,
            in_buffer: state.serial.in_buffer.clone(),
        };
        let refused = |device: &str, cause| StateError::Device { device: device.to_owned(), cause };
        self.bus.restore_serial(&serial, &state.serial.typed).map_err(|cause| refused("serial", cause))?;
        self.bus.cmos().select(state.cmos_index);
        self.bus.console().restore(&state.console).map_err(|cause| refused("console", cause))?;
        self.bus.restore_devices(&state.devices, state.pci.as_ref())?;
        if let Some(pci) = &state.pci {
            self.restore_force_removed(pci)?;
        }
        for device in self.bus.devices() {
            state.heard.iter().for_each(|nic| device.restore_addresses(nic));
        }
        Ok(())
    }

    /// Starts dirty logging: every guest or device write to memory now sets a dirty bit. Initially all bits are set.
    ///
    /// # Errors
    /// KVM fails to update the memory slots.
    pub fn start_dirty_log(&self) -> Result<(), MachineError> {
        // Restart dirty logging: an incoming migration leaves it on, and KVM would then not set all dirty bits.
        self.stop_dirty_log()?;
        for (region, _) in self.memory.regions() {
            region.get_mmap().bitmap().reset();
        }
        self.slots.set_flags(KVM_MEM_LOG_DIRTY_PAGES)?;
        self.logging.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Starts dirty logging with all bits clear, for a VM that hasn't run yet. Every bit that is set later marks a
    /// write made after this call.
    ///
    /// # Errors
    /// KVM fails to update the memory slots or to clear the log.
    pub fn start_clean_dirty_log(&self) -> Result<(), MachineError> {
        self.start_dirty_log()?;
        let words = self.memory.page_count().div_ceil(dirty::CLEAR_GRANULE_PAGES);
        self.clear_dirty(PageIndex(0), &vec![u64::MAX; usize::try_from(words).expect("memory is mapped")])
    }

    /// Returns whether dirty logging is on.
    #[must_use]
    pub fn logs_dirty_pages(&self) -> bool {
        self.logging.load(Ordering::SeqCst)
    }

    /// Stops dirty logging. Idempotent.
    ///
    /// # Errors
    /// KVM fails to update the memory slots.
    pub fn stop_dirty_log(&self) -> Result<(), MachineError> {
        if self.logging.swap(false, Ordering::SeqCst) {
            self.slots.set_flags(0)?;
        }
        Ok(())
    }

    /// Passes each memory region's first page and dirty bitmap (64 pages per word) to `merge`. Doesn't clear any bits.
    ///
    /// # Errors
    /// KVM fails to return the dirty log.
    pub fn fetch_dirty(&self, mut merge: impl FnMut(PageIndex, &[u64])) -> Result<(), MachineError> {
        let mut buffer = self.dirty_words.lock().unwrap_or_else(PoisonError::into_inner);
        for (slot, (region, first)) in self.memory.regions().enumerate() {
            let len = usize::try_from(region.len()).expect("the region is mapped");
            let number = u32::try_from(slot).expect("a few slots");
            let count = len.div_ceil(64 * types::limits::BLOCK_BYTES);
            if buffer.len() < count {
                *buffer = vec![0; count];
            }
            let words = &mut buffer[..count];
            // A memory region that isn't mapped into the guest has no KVM dirty log. Only devices can write to it, and
            // their writes are added below.
            if self.slots.is_mapped(slot) {
                // SAFETY: the slot is this region, which `words` covers.
                unsafe { dirty::fetch(&self.vm, number, words) }.map_err(system("fetch the dirty log"))?;
            } else {
                words.fill(0);
            }
            region.get_mmap().bitmap().fetch(words);
            if Sabotage::DirtyBitsLost.is_on() && self.slots.is_mapped(slot) {
                self.lose_bits(first, words)?;
            }
            merge(first, words);
        }
        Ok(())
    }

    /// Fault injection: clears one bit in each dirty bitmap word that is neither all zeros nor all ones.
    fn lose_bits(&self, first: PageIndex, words: &mut [u64]) -> Result<(), MachineError> {
        for (index, word) in words.iter_mut().enumerate().filter(|(_, word)| ![0, u64::MAX].contains(*word)) {
            let lost = 1 << word.trailing_zeros();
            *word &= !lost;
            self.clear_dirty(PageIndex(first.0 + index as u64 * 64), &[lost])?;
        }
        Ok(())
    }

    /// Clears the dirty bits that are set in `words`, which starts at page `first` (a multiple of 64). Call it just
    /// before reading those pages.
    ///
    /// # Errors
    /// KVM fails to clear the log.
    pub fn clear_dirty(&self, first: PageIndex, words: &[u64]) -> Result<(), MachineError> {
        for (slot, (region, region_first)) in self.memory.regions().enumerate() {
            let pages = region.len() / types::limits::BLOCK_BYTES as u64;
            let region_end = region_first.0 + pages;
            let end = (first.0 + words.len() as u64 * 64).min(region_end);
            let start = first.0.max(region_first.0);
            if start >= end {
                continue;
            }
            let skip = usize::try_from((start - first.0) / 64).expect("within the slice");
            let count = u32::try_from(end - start).map_err(|error| MachineError::System {
                action: "clear the dirty log",
                source: io::Error::other(error),
            })?;
            let first_word = usize::try_from((start - region_first.0) / 64).expect("the region is mapped");
            let words = &words[skip..];
            region.get_mmap().bitmap().clear(first_word, words);
            if !self.slots.is_mapped(slot) {
                continue;
            }
            let slot = u32::try_from(slot).expect("a few slots");
            dirty::clear(&self.vm, slot, start - region_first.0, count, words)
                .map_err(system("clear the dirty log"))?;
        }
        Ok(())
    }
}
