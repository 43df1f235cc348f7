//! The virtual CPU model of a machine, which depends on its machine version.
//!
//! Versions 1 and 2 get the CPUID of [`cpuid_of`], without the features that can't work. Version 3 adds the steps below, which follow
//! Firecracker (`cpu_config/x86_64/cpuid`), Cloud Hypervisor (`arch/src/x86_64/mod.rs`) and QEMU (`target/i386`).
//!
//! | leaf | version 3 |
//! |---|---|
//! | feature words | known features whose dependencies are met: [`CpuFeatures::consistent`] |
//! | 1 | a CLFLUSH line of 64 bytes |
//! | 4, 0x8000001d | each vCPU has its own L1 and L2 caches, and all share the L3 cache |
//! | 7 | subleaf 2; on Intel always the two flags that announce removed x87 behaviour, which no host can restore |
//! | 0xd | sizes of the components that are shown |
//! | 0x80000001 | on AMD the copies of leaf 1, and TOPOEXT |
//! | 0x80000002 to 0x80000006 | the host's brand string and cache sizes, which KVM leaves empty |
//! | 0x80000008 | 57 bits of linear address only with LA57; the core count only on AMD |
//! | 0x8000001e | the guest's own topology |
//! | 0x80000021 | AMD's further mitigations |
//!
//! Steps of those VMMs that are not adopted:
//!
//! | step | reason |
//! |---|---|
//! | ask the kernel for AMX (Firecracker) | its state exceeds the 4 KiB of the saved XSAVE area |
//! | show the invariant TSC (Firecracker, Cloud Hypervisor) | QEMU refuses to migrate such a guest unless its rate is fixed; guests use kvmclock |
//! | leaf 0x40000010 with the TSC rate (Cloud Hypervisor, QEMU) | kvmclock has the rate |
//! | a generic brand string (Firecracker) | family and model identify the host's processor anyway |
//! | ERMS and FSRM from the host where KVM omits them (QEMU) | they only make copies faster |
//! | leaves 0x80000019 and 0x8000001a (Firecracker, Cloud Hypervisor) | tuning hints that QEMU omits, too |
//! | extended MSI destinations (Cloud Hypervisor) | a machine has at most 255 vCPUs |
//! | Hyper-V leaves, threads, several sockets | guests are Linux, and vCPUs are not pinned |
//!
//! Registers and KVM capabilities: [`reset`](super::reset).

use crate::error::{MachineError, kvm};
use kvm_bindings::{CpuId, KVM_MAX_CPUID_ENTRIES, kvm_cpuid_entry2};
use kvm_host::cpuid::{
    AMD_COPIES_OF_LEAF_1, AMD_VENDORS, EBX_REMOVED_X87, ECX_TOPOEXT, INTEL_VENDOR, LEAF_AMD_FEATURES,
    LEAF_AMD_POWER, LEAF_AMD_SIZES, LEAF_EXTENDED, LEAF_FEATURES, LEAF_INTEL_CACHES, LEAF_MORE_FEATURES,
    LEAF_STATE, LEAF_VENDOR, LEGACY_STATE_BYTES, Topology, cpuid_of, host_arch_capabilities, host_features,
};
use kvm_ioctls::{Cap, Kvm};
use std::arch::x86_64::__cpuid;
use std::ops::RangeInclusive;
use types::{CpuFeatures, LaterFeatures, MachineVersion, Mitigations};

const LEAF_KVM: u32 = 0x4000_0000;
const LEAF_KVM_FEATURES: u32 = 0x4000_0001;
const LEAVES_BRAND_AND_CACHES: RangeInclusive<u32> = 0x8000_0002..=0x8000_0006;
const LEAF_AMD_CACHES: u32 = 0x8000_001d;
const LEAF_AMD_TOPOLOGY: u32 = 0x8000_001e;
const LEAF_AMD_FEATURES_2: u32 = 0x8000_0021;

/// Feature bits: XSAVE (leaf 1 ECX), LA57 (leaf 7 ECX) and XSAVEC (leaf 0xd.1 EAX).
const ECX_XSAVE: u32 = 1 << 26;
const ECX_LA57: u32 = 1 << 16;
const EAX_XSAVEC: u32 = 1 << 1;

/// Flags of an XSAVE component: supervisor state, and XFD support.
const COMPONENT_SUPERVISOR: u32 = 1;
const COMPONENT_XFD: u32 = 1 << 2;

/// Bit masks in a CPUID cache leaf: the cache type (0 ends the list of caches), and the number of vCPUs that share the
/// cache, minus one.
const CACHE_TYPE: u32 = 0x1f;
const CACHE_SHARING: u32 = 0xfff << 14;

/// The virtual CPU that a machine presents to its guest.
pub(crate) struct CpuModel {
    /// The features that the host's KVM supports.
    host: CpuId,
    shown: CpuFeatures,
    topology: Topology,
    version: MachineVersion,
}

impl CpuModel {
    /// Builds the CPU model with the `wanted` features on this host.
    ///
    /// # Errors
    /// A KVM call fails, or the host lacks a wanted feature.
    pub(crate) fn of_host(
        kvm_fd: &Kvm,
        wanted: CpuFeatures,
        vcpus: u32,
        version: MachineVersion,
    ) -> Result<Self, MachineError> {
        let mut host =
            kvm_fd.get_supported_cpuid(KVM_MAX_CPUID_ENTRIES).map_err(kvm("report its supported CPUID"))?;
        if version >= MachineVersion::CONSISTENT_CPU {
            fill_brand_and_caches(host.as_mut_slice());
        }
        let topology = Topology { vcpus, has_deadline_timer: kvm_fd.check_extension(Cap::TscDeadlineTimer) };
        let arch_capabilities = host_arch_capabilities(kvm_fd, &host);
        Self::new(host, arch_capabilities, wanted, topology, version)
    }

    pub(super) fn new(
        host: CpuId,
        arch_capabilities: u64,
        mut wanted: CpuFeatures,
        topology: Topology,
        version: MachineVersion,
    ) -> Result<Self, MachineError> {
        let here = host_features(&host, topology.has_deadline_timer, arch_capabilities);
        if wanted.is_unknown() {
            // If no CPU features are given, use this host's. Omit the feature words added in later releases, which the
            // caller may not know and other hosts may lack.
            wanted =
                CpuFeatures { later: LaterFeatures::default(), mitigations: Mitigations::default(), ..here };
        }
        let missing = wanted.missing_in(&here);
        if !missing.is_empty() {
            return Err(MachineError::Cpu { missing });
        }
        let shown =
            if version >= MachineVersion::CONSISTENT_CPU { wanted.consistent() } else { wanted.usable() };
        Ok(Self { host, shown, topology, version })
    }

    /// Returns the value of `IA32_ARCH_CAPABILITIES`, or 0 if the guest doesn't have this MSR.
    pub(crate) fn arch_capabilities(&self) -> u64 {
        self.shown.later.arch_capabilities
    }

    /// Builds the CPUID of the vCPU with this index.
    pub(crate) fn cpuid(&self, index: u32) -> CpuId {
        let base = cpuid_of(&self.host, self.topology, index, &self.shown);
        if self.version < MachineVersion::CONSISTENT_CPU {
            return base;
        }
        let mut entries = base.as_slice().to_vec();
        entries.extend(self.additional_leaves(index));
        let complete = entries.clone();
        for entry in &mut entries {
            self.correct(entry, &complete);
        }
        CpuId::from_entries(&entries).expect("a subset of the host's leaves, and a few of the topology")
    }

    fn vendor(&self) -> u32 {
        leaf(self.host.as_slice(), LEAF_VENDOR, 0).ebx
    }

    fn is_amd(&self) -> bool {
        AMD_VENDORS.contains(&self.vendor())
    }

    /// Returns the CPUID leaves that machine version 3 adds.
    fn additional_leaves(&self, index: u32) -> Vec<kvm_cpuid_entry2> {
        let host = self.host.as_slice();
        let empty = |function| kvm_cpuid_entry2 { function, ..Default::default() };
        let [intel, amd_eax, amd_ecx] = self.shown.mitigations.words;
        let mut leaves = Vec::new();
        if intel != 0 {
            let flags = kvm_bindings::KVM_CPUID_FLAG_SIGNIFCANT_INDEX;
            leaves.push(kvm_cpuid_entry2 { index: 2, flags, edx: intel, ..empty(LEAF_MORE_FEATURES) });
        }
        if self.is_amd() && leaf(host, LEAF_AMD_CACHES, 0).eax & CACHE_TYPE != 0 {
            leaves.extend(host.iter().filter(|entry| entry.function == LEAF_AMD_CACHES));
            // AMD's topology leaf holds the APIC ID and core ID, with one thread per core and one node.
            leaves.push(kvm_cpuid_entry2 { eax: index, ebx: index & 0xff, ..empty(LEAF_AMD_TOPOLOGY) });
        }
        if amd_eax | amd_ecx != 0 {
            leaves.push(kvm_cpuid_entry2 { eax: amd_eax, ecx: amd_ecx, ..empty(LEAF_AMD_FEATURES_2) });
        }
        leaves
    }

    /// Adjusts a CPUID entry so that it is consistent with the vCPU's topology and with its other entries, `all`.
    fn correct(&self, entry: &mut kvm_cpuid_entry2, all: &[kvm_cpuid_entry2]) {
        match (entry.function, entry.index) {
            (LEAF_FEATURES, _) => entry.ebx = entry.ebx & !0xff00 | 8 << 8,
            (LEAF_INTEL_CACHES | LEAF_AMD_CACHES, _) if entry.eax & CACHE_TYPE != 0 => {
                let level = entry.eax >> 5 & 7;
                let others = if level >= 3 { self.topology.vcpus - 1 } else { 0 };
                entry.eax = entry.eax & !CACHE_SHARING | others << 14;
            }
            (LEAF_MORE_FEATURES, 0) => {
                let subleaves = all.iter().filter(|other| other.function == LEAF_MORE_FEATURES);
                entry.eax = subleaves.map(|other| other.index).max().unwrap_or(0);
                if self.vendor() == INTEL_VENDOR {
                    entry.ebx |= EBX_REMOVED_X87;
                }
            }
            (LEAF_STATE, _) => correct_xsave(entry, all),
            (LEAF_KVM, _) => entry.eax = LEAF_KVM_FEATURES,
            // Clear KVM's hints in EDX, such as "vCPUs are never preempted".
            (LEAF_KVM_FEATURES, _) => (entry.ebx, entry.ecx, entry.edx) = (0, 0, 0),
            (LEAF_EXTENDED, _) => {
                entry.eax = all.iter().map(|other| other.function).fold(LEAF_EXTENDED, u32::max)
            }
            (LEAF_AMD_FEATURES, _) if self.is_amd() => {
                entry.edx |= leaf(all, LEAF_FEATURES, 0).edx & AMD_COPIES_OF_LEAF_1;
                if all.iter().any(|other| other.function == LEAF_AMD_TOPOLOGY) {
                    entry.ecx |= ECX_TOPOEXT;
                }
            }
            (LEAF_AMD_POWER, _) => entry.edx = 0,
            (LEAF_AMD_SIZES, _) => {
                let physical = entry.eax & 0xff;
                let linear = if leaf(all, LEAF_MORE_FEATURES, 0).ecx & ECX_LA57 == 0 { 48 } else { 57 };
                let mappable = (entry.eax >> 16 & 0xff).min(physical);
                (entry.eax, entry.edx) = (mappable << 16 | linear << 8 | physical, 0);
                if !self.is_amd() {
                    entry.ecx = 0;
                }
            }
            _ => {}
        }
    }
}

/// Returns a CPUID entry, or an all-zero entry if it is absent.
fn leaf(entries: &[kvm_cpuid_entry2], function: u32, index: u32) -> kvm_cpuid_entry2 {
    entries
        .iter()
        .find(|entry| (entry.function, entry.index) == (function, index))
        .copied()
        .unwrap_or_default()
}

/// Sets the XSAVE area sizes in CPUID leaf 0xd. EBX gets the size at reset, when only x87 state is enabled; KVM updates
/// it as the guest enables more state components.
fn correct_xsave(entry: &mut kvm_cpuid_entry2, all: &[kvm_cpuid_entry2]) {
    if leaf(all, LEAF_FEATURES, 0).ecx & ECX_XSAVE == 0 {
        (entry.eax, entry.ebx, entry.ecx, entry.edx) = (0, 0, 0, 0);
        return;
    }
    match entry.index {
        0 => {
            let components = all.iter().filter(|other| other.function == LEAF_STATE && other.index >= 2);
            let user = components.filter(|component| component.ecx & COMPONENT_SUPERVISOR == 0);
            let ends = user.map(|component| component.ebx.saturating_add(component.eax));
            (entry.ebx, entry.ecx, entry.edx) =
                (LEGACY_STATE_BYTES, ends.fold(LEGACY_STATE_BYTES, u32::max), 0);
        }
        1 => entry.ebx = if entry.eax & EAX_XSAVEC == 0 { 0 } else { LEGACY_STATE_BYTES },
        _ => entry.ecx &= !COMPONENT_XFD,
    }
}

/// Fills the CPUID leaves for the brand string and the cache sizes from the host's processor, if KVM left them empty.
fn fill_brand_and_caches(entries: &mut [kvm_cpuid_entry2]) {
    let last = __cpuid(LEAF_EXTENDED).eax;
    for entry in entries {
        let is_empty = entry.eax | entry.ebx | entry.ecx | entry.edx == 0;
        if is_empty && LEAVES_BRAND_AND_CACHES.contains(&entry.function) && entry.function <= last {
            let real = __cpuid(entry.function);
            (entry.eax, entry.ebx, entry.ecx, entry.edx) = (real.eax, real.ebx, real.ecx, real.edx);
        }
    }
}
