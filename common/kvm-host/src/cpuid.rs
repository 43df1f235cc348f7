//! Builds the guest's CPUID: the features that the pool chose for the VM, minus those that can't migrate, plus a
//! virtual topology.
//!
//! Unknown leaves are hidden, because leaves that a newer kernel adds to KVM's list may differ between hosts.
//! Performance counters, nested virtualisation and the invariant TSC are hidden for the same reason.
//!
//! On Intel, `ARCH_CAPABILITIES` (the CPU's report of its vulnerabilities) is exposed as far as all hosts agree;
//! without it, guests enable mitigations that no host needs. On AMD it is hidden: KVM only emulates the MSR, and some
//! guests then don't recognise the CPU as AMD.
//!
//! This file holds the logic common to all machine versions. The VMM adds the corrections of version 3.

use kvm_bindings::{CpuId, KVM_MAX_CPUID_ENTRIES, Msrs, kvm_cpuid_entry2, kvm_msr_entry};
use kvm_ioctls::{Cap, Kvm};
use types::cpu::{
    ARCH_CAPABILITIES_KNOWN, CET_STATES, LATER_WORDS, MITIGATION_WORDS, MITIGATIONS_KNOWN, Register,
    SHADOW_STACKS, WORDS, Word,
};
use types::{CpuFeatures, HostCpu, LaterFeatures, Mitigations};

/// The MSR in which a CPU reports which vulnerabilities affect it.
pub const MSR_ARCH_CAPABILITIES: u32 = 0x10a;

pub const LEAF_VENDOR: u32 = 0x0;
pub const LEAF_FEATURES: u32 = 0x1;
const LEAF_POWER: u32 = 0x6;
pub const LEAF_MORE_FEATURES: u32 = 0x7;
pub const LEAF_STATE: u32 = 0xd;
pub const LEAF_INTEL_CACHES: u32 = 0x4;
const LEAF_TOPOLOGY: u32 = 0xb;
const LEAF_TOPOLOGY_V2: u32 = 0x1f;
pub const LEAF_AMD_FEATURES: u32 = 0x8000_0001;
pub const LEAF_AMD_POWER: u32 = 0x8000_0007;
pub const LEAF_AMD_SIZES: u32 = 0x8000_0008;
pub const LEAF_EXTENDED: u32 = 0x8000_0000;
#[cfg(test)]
const LEAF_AMD_SVM: u32 = 0x8000_000a;

/// Returns whether a CPUID leaf is exposed to guests: identity, features, caches, topology and KVM's own leaves.
fn is_exposed(entry: &kvm_cpuid_entry2) -> bool {
    match entry.function {
        // Expose only subleaves 0 and 1 of the extended features leaf, because only newer host kernels report higher
        // ones.
        LEAF_MORE_FEATURES => entry.index <= 1,
        LEAF_VENDOR..=0x2 | LEAF_INTEL_CACHES | LEAF_POWER | LEAF_STATE => true,
        0x4000_0000..=0x4000_0001 | LEAF_EXTENDED..=LEAF_AMD_SIZES => true,
        _ => false,
    }
}

/// First four bytes of the vendor IDs whose CPUs report multiple cores with `CMP_LEGACY`: "AuthenticAMD" and
/// "HygonGenuine".
pub const AMD_VENDORS: [u32; 2] = [u32::from_le_bytes(*b"Auth"), u32::from_le_bytes(*b"Hygo")];

/// First four bytes of Intel's vendor ID, "GenuineIntel".
pub const INTEL_VENDOR: u32 = u32::from_le_bytes(*b"Genu");

/// Leaf 1 bits: nested virtualisation (whose state is not saved), TSC deadline timer, hypervisor present, and multiple
/// logical CPUs.
const ECX_VMX: u32 = 1 << 5;
const ECX_TSC_DEADLINE: u32 = 1 << 24;
const ECX_HYPERVISOR: u32 = 1 << 31;
const EDX_HTT: u32 = 1 << 28;
/// CPUID leaf 7 bits: `ARCH_CAPABILITIES` MSR present, and indirect branch tracking.
const EDX_ARCH_CAPABILITIES: u32 = 1 << 29;
const EDX_IBT: u32 = 1 << 20;
/// Leaf 0x8000_0001 bits: legacy multi-core flag, nested virtualisation, and AMD's topology leaves, which would expose
/// host cores.
const ECX_CMP_LEGACY: u32 = 1 << 1;
const ECX_SVM: u32 = 1 << 2;
pub const ECX_TOPOEXT: u32 = 1 << 22;
/// Bits of leaf 0x8000_0001 EDX that mirror leaf 1 EDX on AMD.
pub const AMD_COPIES_OF_LEAF_1: u32 = 0x0183_f3ff;
/// Leaf 7 EBX bits: the x87 data pointer is updated only on exceptions, and x87 CS and DS are saved as zero.
pub const EBX_REMOVED_X87: u32 = 1 << 6 | 1 << 13;
/// Leaf 0x8000_0007 bit: invariant TSC. It is hidden because another host may have a different TSC rate.
const EDX_INVARIANT_TSC: u32 = 1 << 8;

/// Index of the feature word that holds the `ARCH_CAPABILITIES` flag. The MSR's value is stored separately.
const MORE_EDX_WORD: usize = 5;

/// XSAVE constants: the index of the user state components in `words`, the index of the supervisor state components in
/// `later.words`, and the size of the legacy XSAVE area including its header.
const STATE_WORD: usize = 7;
const KERNEL_STATE_WORD: usize = 1;
pub const LEGACY_STATE_BYTES: u32 = 576;

/// Level types (thread and core) in the CPUID topology leaf.
const LEVEL_THREAD: u32 = 1 << 8;
const LEVEL_CORE: u32 = 2 << 8;

/// The guest's CPU topology: one socket, and one thread per core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Topology {
    pub vcpus: u32,
    /// Whether KVM supports the local APIC's TSC deadline timer.
    pub has_deadline_timer: bool,
}

impl Topology {
    /// Returns the number of APIC ID bits needed for the core number.
    pub fn core_bits(self) -> u32 {
        self.vcpus.next_power_of_two().trailing_zeros()
    }
}

/// Migration format version that a host reports. Release 0.1 migrates only between hosts that report the same value,
/// and expects this one. Later releases negotiate the format per migration, so the value never changes.
const REPORTED_MIGRATION_FORMAT: u32 = 4;

/// KVM is unavailable on this host, or its CPUID query failed.
#[derive(Debug, thiserror::Error)]
#[error("KVM does not report its supported CPUID: {0}")]
pub struct HostCpuError(#[from] kvm_ioctls::Error);

/// Queries KVM for the CPU features that this host can offer to guests.
///
/// # Errors
/// KVM is unavailable.
pub fn host_cpu() -> Result<HostCpu, HostCpuError> {
    let kvm = Kvm::new()?;
    let cpuid = kvm.get_supported_cpuid(KVM_MAX_CPUID_ENTRIES)?;
    let features = host_features(
        &cpuid,
        kvm.check_extension(Cap::TscDeadlineTimer),
        host_arch_capabilities(&kvm, &cpuid),
    );
    // Create a throwaway VM, because older kernels report the TSC rate only for a vCPU.
    let rate = kvm.create_vm().and_then(|vm| vm.create_vcpu(0)?.get_tsc_khz());
    let scales_tsc = kvm.check_extension(Cap::TscControl);
    Ok(HostCpu {
        features,
        tsc_khz: rate.unwrap_or(0),
        scales_tsc,
        machine_version: REPORTED_MIGRATION_FORMAT,
    })
}

/// Returns the `ARCH_CAPABILITIES` value that guests of this host may see, or 0 if the MSR is hidden.
pub fn host_arch_capabilities(kvm: &Kvm, host: &CpuId) -> u64 {
    let leaf = |leaf| host.as_slice().iter().find(|entry| (entry.function, entry.index) == (leaf, 0));
    let is_intel = leaf(LEAF_VENDOR).is_some_and(|entry| entry.ebx == INTEL_VENDOR);
    let tells = leaf(LEAF_MORE_FEATURES).is_some_and(|entry| entry.edx & EDX_ARCH_CAPABILITIES != 0);
    if !is_intel || !tells {
        return 0;
    }
    let wanted = kvm_msr_entry { index: MSR_ARCH_CAPABILITIES, ..Default::default() };
    let Ok(mut msrs) = Msrs::from_entries(&[wanted]) else { return 0 };
    match kvm.get_msrs(&mut msrs) {
        Ok(1) => msrs.as_slice()[0].data & ARCH_CAPABILITIES_KNOWN,
        // Report no capabilities if the read fails. Kernels before 4.17 can't read the `ARCH_CAPABILITIES` MSR without
        // a vCPU.
        Ok(_) | Err(_) => 0,
    }
}

/// Returns the features that this host can expose, including those that only guests booted by older releases have.
pub fn host_features(host: &CpuId, has_deadline_timer: bool, arch_capabilities: u64) -> CpuFeatures {
    let features = features_of(&adapted(host, Topology { vcpus: 1, has_deadline_timer }, 0));
    let later = LaterFeatures { arch_capabilities, ..features.later };
    CpuFeatures { later, mitigations: mitigations_of(host.as_slice()), ..features }
}

fn mitigations_of(entries: &[kvm_cpuid_entry2]) -> Mitigations {
    Mitigations {
        words: std::array::from_fn(|at| word_of(entries, MITIGATION_WORDS[at]) & MITIGATIONS_KNOWN[at]),
    }
}

/// Returns one register of a CPUID leaf, or 0 if the leaf is absent.
pub fn word_of(entries: &[kvm_cpuid_entry2], place: Word) -> u32 {
    let found = entries.iter().find(|entry| (entry.function, entry.index) == (place.leaf, place.index));
    found.map_or(0, |entry| *register(&mut { *entry }, place.register))
}

/// Extracts the feature set from a guest's CPUID. The value of `ARCH_CAPABILITIES` is not part of CPUID and is left at
/// 0.
pub fn features_of(entries: &[kvm_cpuid_entry2]) -> CpuFeatures {
    let of = |place| word_of(entries, place);
    let sizes = entries.iter().find(|entry| entry.function == LEAF_AMD_SIZES);
    let mut words = WORDS.map(of);
    words[MORE_EDX_WORD] &= !EDX_ARCH_CAPABILITIES;
    CpuFeatures {
        words,
        // A CPU without the address size leaf (`LEAF_AMD_SIZES`) has 36 physical address bits.
        address_bits: sizes.map_or(36, |entry| entry.eax.to_le_bytes()[0]),
        later: LaterFeatures { words: LATER_WORDS.map(of), arch_capabilities: 0 },
        mitigations: mitigations_of(entries),
    }
}

/// Returns the features in a guest's CPUID that a host lacks.
pub fn missing_features(seen: &[kvm_cpuid_entry2], host: &CpuFeatures) -> Vec<String> {
    let mut seen = features_of(seen);
    for (word, place) in seen.words.iter_mut().zip(WORDS) {
        *word &= !set_by_machine(place);
    }
    seen.missing_in(host)
}

/// Returns one register of a CPUID entry.
pub fn register(entry: &mut kvm_cpuid_entry2, register: Register) -> &mut u32 {
    match register {
        Register::Eax => &mut entry.eax,
        Register::Ebx => &mut entry.ebx,
        Register::Ecx => &mut entry.ecx,
        Register::Edx => &mut entry.edx,
    }
}

/// Builds the CPUID of one vCPU with the feature set `shown`.
pub fn cpuid_of(host: &CpuId, topology: Topology, index: u32, shown: &CpuFeatures) -> CpuId {
    let mut entries = adapted(host, topology, index);
    let later = shown.later.words.iter().zip(LATER_WORDS);
    for (word, place) in shown.words.iter().zip(WORDS).chain(later) {
        for entry in entries.iter_mut().filter(|e| (e.function, e.index) == (place.leaf, place.index)) {
            *register(entry, place.register) &= word | topology_bits(place.leaf, place.register);
        }
    }
    hide_incomplete_cet(&mut entries);
    for entry in entries.iter_mut().filter(|e| (e.function, e.index) == (LEAF_MORE_FEATURES, 0)) {
        if shown.later.arch_capabilities != 0 {
            entry.edx |= EDX_ARCH_CAPABILITIES;
        }
    }
    let state = shown.words[STATE_WORD] | shown.later.words[KERNEL_STATE_WORD];
    entries.retain(|e| e.function != LEAF_STATE || e.index < 2 || e.index < 32 && state >> e.index & 1 == 1);
    let state_bytes = entries
        .iter()
        .filter(|e| e.function == LEAF_STATE && e.index >= 2)
        .map(|e| e.eax.saturating_add(e.ebx));
    let state_bytes = state_bytes.max().unwrap_or(LEGACY_STATE_BYTES);
    let has = |leaf| host.as_slice().iter().any(|entry| entry.function == leaf);
    for leaf in [LEAF_TOPOLOGY, LEAF_TOPOLOGY_V2].into_iter().filter(|leaf| has(*leaf)) {
        entries.extend(topology_leaf(leaf, topology, index));
    }
    let last = |from: u32| {
        let leaves = entries.iter().map(|entry| entry.function);
        leaves.filter(|leaf| (from..from + 0x1000).contains(leaf)).max().unwrap_or(from)
    };
    let (last_basic, last_extended) = (last(LEAF_VENDOR), last(LEAF_EXTENDED));
    for entry in &mut entries {
        match (entry.function, entry.index) {
            (LEAF_VENDOR, _) => entry.eax = last_basic,
            (LEAF_EXTENDED, _) => entry.eax = last_extended,
            (LEAF_STATE, 0) => entry.ecx = entry.ecx.min(state_bytes),
            (LEAF_AMD_SIZES, _) if shown.address_bits != 0 => {
                let bits = (entry.eax & 0xff).min(u32::from(shown.address_bits));
                entry.eax = entry.eax & !0xff | bits;
            }
            _ => {}
        }
    }
    CpuId::from_entries(&entries).expect("as many entries as the host has, and at most four more")
}

/// Returns the bits of a CPUID register that the VMM itself sets, based on the CPU vendor and the guest's topology.
/// They need no host support.
fn set_by_machine(Word { leaf, index, register }: Word) -> u32 {
    let of_version_3 = match (leaf, index, register) {
        (LEAF_MORE_FEATURES, 0, Register::Ebx) => EBX_REMOVED_X87,
        (LEAF_AMD_FEATURES, _, Register::Ecx) => ECX_TOPOEXT,
        (LEAF_AMD_FEATURES, _, Register::Edx) => AMD_COPIES_OF_LEAF_1,
        _ => 0,
    };
    of_version_3 | topology_bits(leaf, register)
}

/// Returns the bits of a CPUID register that describe the vCPU topology. They are kept regardless of the guest's CPU
/// feature set.
fn topology_bits(leaf: u32, register: Register) -> u32 {
    match (leaf, register) {
        (LEAF_FEATURES, Register::Edx) => EDX_HTT,
        (LEAF_AMD_FEATURES, Register::Ecx) => ECX_CMP_LEGACY,
        _ => 0,
    }
}

/// Returns the host's CPUID entries that guests may see, with all non-migratable features removed.
fn adapted(host: &CpuId, topology: Topology, index: u32) -> Vec<kvm_cpuid_entry2> {
    let mut entries: Vec<_> = host.as_slice().iter().filter(|entry| is_exposed(entry)).copied().collect();
    let is_amd =
        entries.iter().any(|entry| entry.function == LEAF_VENDOR && AMD_VENDORS.contains(&entry.ebx));
    for entry in &mut entries {
        adapt(entry, topology, index, is_amd);
    }
    hide_incomplete_cet(&mut entries);
    entries
}

/// Hides control-flow enforcement (CET) if its XSAVE states are missing. A guest that sees CET without them disables
/// XSAVE entirely.
fn hide_incomplete_cet(entries: &mut [kvm_cpuid_entry2]) {
    let states = entries.iter().find(|entry| (entry.function, entry.index) == (LEAF_STATE, 1));
    if states.is_some_and(|entry| entry.ecx & CET_STATES == CET_STATES) {
        return;
    }
    for entry in entries.iter_mut().filter(|entry| (entry.function, entry.index) == (LEAF_MORE_FEATURES, 0)) {
        entry.ecx &= !SHADOW_STACKS;
        entry.edx &= !EDX_IBT;
    }
}

fn adapt(entry: &mut kvm_cpuid_entry2, topology: Topology, index: u32, is_amd: bool) {
    let several = topology.vcpus > 1;
    match entry.function {
        LEAF_FEATURES => {
            entry.ebx = entry.ebx & 0xffff | topology.vcpus.min(0xff) << 16 | index << 24;
            entry.ecx = entry.ecx & !(ECX_VMX | ECX_TSC_DEADLINE) | ECX_HYPERVISOR;
            if topology.has_deadline_timer {
                entry.ecx |= ECX_TSC_DEADLINE;
            }
            entry.edx = if several { entry.edx | EDX_HTT } else { entry.edx & !EDX_HTT };
        }
        // In Intel's cache leaf, report the cores per package (encoded as count minus one) and no caches shared between
        // them.
        LEAF_INTEL_CACHES if entry.eax & 0x1f != 0 => {
            entry.eax = entry.eax & 0x3fff | (topology.vcpus.min(64) - 1) << 26;
        }
        LEAF_AMD_FEATURES => {
            entry.ecx &= !(ECX_SVM | ECX_TOPOEXT | ECX_CMP_LEGACY);
            if several && is_amd {
                entry.ecx |= ECX_CMP_LEGACY;
            }
        }
        LEAF_POWER => (entry.ebx, entry.ecx, entry.edx) = (0, 0, 0),
        LEAF_MORE_FEATURES if entry.index == 0 => entry.edx &= !EDX_ARCH_CAPABILITIES,
        // Clear EBX and ECX of this CPUID subleaf, because CPU profiles don't cover them.
        LEAF_MORE_FEATURES => (entry.ebx, entry.ecx) = (0, 0),
        LEAF_STATE if entry.index == 1 => entry.edx = 0,
        LEAF_AMD_POWER => {
            (entry.eax, entry.ebx, entry.ecx, entry.edx) = (0, 0, 0, entry.edx & !EDX_INVARIANT_TSC)
        }
        LEAF_AMD_SIZES => entry.ecx = topology.core_bits() << 12 | (topology.vcpus - 1) & 0xff,
        _ => {}
    }
}

/// Builds the three subleaves of a topology leaf: thread level, core level and terminator.
fn topology_leaf(function: u32, topology: Topology, index: u32) -> [kvm_cpuid_entry2; 3] {
    let level = |level, shift, count, kind| kvm_cpuid_entry2 {
        function,
        index: level,
        flags: kvm_bindings::KVM_CPUID_FLAG_SIGNIFCANT_INDEX,
        eax: shift,
        ebx: count,
        ecx: level | kind,
        edx: index,
        ..Default::default()
    };
    [
        level(0, 0, 1, LEVEL_THREAD),
        level(1, topology.core_bits(), topology.vcpus, LEVEL_CORE),
        level(2, 0, 0, 0),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(function: u32) -> kvm_cpuid_entry2 {
        kvm_cpuid_entry2 {
            function,
            eax: u32::MAX,
            ebx: u32::MAX,
            ecx: u32::MAX,
            edx: u32::MAX,
            ..Default::default()
        }
    }

    fn shown(vcpus: u32, index: u32) -> impl Fn(u32) -> kvm_cpuid_entry2 {
        let leaves =
            [LEAF_FEATURES, LEAF_TOPOLOGY, LEAF_AMD_FEATURES, LEAF_AMD_POWER, LEAF_AMD_SIZES, LEAF_AMD_SVM];
        let host = CpuId::from_entries(&leaves.map(entry)).unwrap();
        let all = host_features(&host, true, 0);
        let guest = cpuid_of(&host, Topology { vcpus, has_deadline_timer: true }, index, &all);
        move |leaf| {
            let found = guest
                .as_slice()
                .iter()
                .rfind(|e| e.function == leaf && (leaf != LEAF_TOPOLOGY || e.index == 1));
            found.copied().unwrap_or_default()
        }
    }

    #[test]
    fn what_cannot_move_is_not_shown() {
        let guest = shown(2, 1);
        assert_eq!(guest(LEAF_FEATURES).ecx & ECX_VMX, 0);
        assert_eq!(guest(LEAF_AMD_FEATURES).ecx & (ECX_SVM | ECX_TOPOEXT), 0);
        assert_eq!(guest(LEAF_AMD_POWER).edx & EDX_INVARIANT_TSC, 0);
        assert_eq!(guest(LEAF_AMD_SVM), kvm_cpuid_entry2::default());
    }

    #[test]
    fn a_guest_sees_no_more_than_it_is_shown() {
        let leaves = [0, 1, 5, 6, 7, 0xa, 0xd, 0x14, 0x8000_0000, 0x8000_0001, 0x8000_0008, 0x8000_001f];
        let host = CpuId::from_entries(&leaves.map(entry)).unwrap();
        let all = host_features(&host, false, 0);
        let mut shown = all;
        shown.words[0] &= !(1 << 28);
        shown.address_bits = 40;
        let guest = cpuid_of(&host, Topology { vcpus: 2, has_deadline_timer: false }, 0, &shown);
        let leaf = |leaf| guest.as_slice().iter().find(|entry| entry.function == leaf).copied();
        assert_eq!(leaf(LEAF_FEATURES).unwrap().ecx, shown.words[0]);
        assert_ne!(leaf(LEAF_FEATURES).unwrap().ecx & ECX_HYPERVISOR, 0);
        assert_eq!(leaf(LEAF_AMD_SIZES).unwrap().eax & 0xff, 40);
        assert_eq!((leaf(0).unwrap().eax, leaf(LEAF_EXTENDED).unwrap().eax), (0xd, LEAF_AMD_SIZES));
        for hidden in [5, 0xa, 0x14, 0x8000_001f] {
            assert_eq!(leaf(hidden), None, "{hidden:#x}");
        }
        assert_eq!(leaf(LEAF_MORE_FEATURES).unwrap().edx & EDX_ARCH_CAPABILITIES, 0);
        assert_eq!(shown.missing_in(&all), Vec::<String>::new());
        assert_eq!(all.missing_in(&shown), ["avx", "255 bits of physical address"]);
    }

    /// Returns the CPUID of a host with every feature and XSAVE component.
    fn newest() -> CpuId {
        let part = |function, index| kvm_cpuid_entry2 { index, ..entry(function) };
        let states = (0..16).map(|index| part(LEAF_STATE, index));
        let features = [entry(0), entry(1), part(7, 0), part(7, 1)];
        CpuId::from_entries(&features.into_iter().chain(states).collect::<Vec<_>>()).unwrap()
    }

    fn found(cpuid: &CpuId, function: u32, index: u32) -> Option<kvm_cpuid_entry2> {
        cpuid.as_slice().iter().find(|entry| (entry.function, entry.index) == (function, index)).copied()
    }

    #[test]
    fn later_features_are_shown_as_the_pool_says_and_not_at_all_where_it_does_not_know_them() {
        let (host, one) = (newest(), Topology { vcpus: 1, has_deadline_timer: true });
        let all = host_features(&host, true, 1);
        let guest = cpuid_of(&host, one, 0, &all);
        let (more, further) = (found(&guest, 7, 0).unwrap(), found(&guest, 7, 1).unwrap());
        assert!(more.ecx & SHADOW_STACKS != 0 && more.edx & (EDX_IBT | EDX_ARCH_CAPABILITIES) != 0);
        assert_eq!((further.ebx, further.ecx, further.edx), (0, 0, u32::MAX));
        assert!(found(&guest, LEAF_STATE, 11).is_some(), "its state can be saved");
        assert_eq!(missing_features(guest.as_slice(), &all), Vec::<String>::new());

        let released = CpuFeatures { later: LaterFeatures::default(), ..all };
        let guest = cpuid_of(&host, one, 0, &released);
        let (more, further) = (found(&guest, 7, 0).unwrap(), found(&guest, 7, 1).unwrap());
        assert_eq!((more.ecx & SHADOW_STACKS, more.edx & (EDX_IBT | EDX_ARCH_CAPABILITIES)), (0, 0));
        assert_eq!(further.edx, 0);
        // A guest booted by release 0.1 is also checked against the CPU features added after 0.1.
        let mut old = cpuid_of(&host, Topology { vcpus: 2, ..one }, 0, &all).as_slice().to_vec();
        assert!(missing_features(&old, &released).contains(&"avx_vnni_int8".to_owned()));
        let mut less = all;
        less.later.words[0] = !(1 << 4);
        assert_eq!(missing_features(&old, &less), ["avx_vnni_int8"]);
        old.retain(|entry| (entry.function, entry.index) != (7, 1));
        assert_eq!(missing_features(&old, &less), Vec::<String>::new());
    }

    #[test]
    fn each_vcpu_has_its_place_in_one_socket() {
        let guest = shown(3, 2);
        assert_eq!(guest(LEAF_FEATURES).ebx >> 24, 2);
        assert_eq!(guest(LEAF_FEATURES).ebx >> 16 & 0xff, 3);
        assert_eq!((guest(LEAF_TOPOLOGY).eax, guest(LEAF_TOPOLOGY).ebx, guest(LEAF_TOPOLOGY).edx), (2, 3, 2));
        assert_eq!(guest(LEAF_AMD_SIZES).ecx, 2 << 12 | 2);
        assert_eq!(shown(1, 0)(LEAF_FEATURES).edx & EDX_HTT, 0);
    }
}
