//! Decides which model-specific registers (MSRs) belong to a guest and migrate with it. The others describe the host or
//! its hardware counters; they are not migrated, and guest access is denied where KVM supports that.
//!
//! | MSR | migrates |
//! |---|---|
//! | present on every x86-64 CPU | always |
//! | tied to a CPU feature | if the guest has the feature; hosts without it don't know the MSR |
//! | unknown to this module | if it differs from a new vCPU's value; an unused MSR need not exist on the target |
//!
//! A host that has a guest's features therefore accepts all of its MSRs, whatever else its CPU or kernel offers. Older
//! releases send more MSRs, which the target drops.

use kvm_bindings::{kvm_cpuid_entry2, kvm_msr_entry};
use kvm_host::cpuid::{MSR_ARCH_CAPABILITIES, word_of};
use kvm_ioctls::{Cap, MsrFilterDefaultAction, MsrFilterRange, MsrFilterRangeFlags, VmFd};
use std::ops::RangeInclusive;
use types::cpu::Register::{self, Eax, Ebx, Ecx, Edx};
use types::cpu::Word;

/// MSRs of the time stamp counter and of the local APIC's TSC deadline.
pub(crate) const MSR_TSC: u32 = 0x10;
pub(crate) const MSR_TSC_DEADLINE: u32 = 0x6e0;

/// Performance counter MSRs of both vendors. They are hidden in CPUID and denied, or a guest that probes them would see
/// different hardware after a migration.
const REFUSED: [RangeInclusive<u32>; 8] = [
    0xc1..=0xc8,
    0x186..=0x18d,
    0x309..=0x30c,
    0x38d..=0x391,
    0x4c1..=0x4c8,
    0xc000_0300..=0xc000_0303,
    0xc001_0000..=0xc001_0007,
    0xc001_0200..=0xc001_020b,
];

/// Host-specific MSRs: system management, firmware locks, microcode, TSX control (hidden from guests), performance
/// counter capabilities, last branch records, tracing, nested virtualisation, and KVM's Hyper-V emulation.
const HOST_SPECIFIC: [RangeInclusive<u32>; 18] = [
    0x34..=0x34,
    0x3a..=0x3a,
    0x8b..=0x8b,
    0x9e..=0x9e,
    0xcf..=0xcf,
    0x122..=0x122,
    0x1c8..=0x1c9,
    0x1db..=0x1de,
    0x345..=0x345,
    0x3f1..=0x3f7,
    0x480..=0x493,
    0x4d0..=0x4d0,
    0x560..=0x587,
    0x600..=0x600,
    0x14ce..=0x14cf,
    0x4000_0000..=0x4000_ffff,
    0xc000_0104..=0xc000_0104,
    0xc001_0117..=0xc001_0117,
];

/// KVM's wall clock MSRs, which are commands rather than state: each write makes KVM store this host's clock origin in
/// guest memory. Restoring them on the target would modify memory that has already been migrated.
const WALL_CLOCK: [RangeInclusive<u32>; 2] = [0x11..=0x11, 0x4b56_4d00..=0x4b56_4d00];

/// MSRs that every x86-64 CPU or every KVM has: TSC, APIC base, SYSENTER, PAT, platform information, EFER, the SYSCALL
/// MSRs and segment bases.
const ALWAYS: [RangeInclusive<u32>; 9] = [
    MSR_TSC..=MSR_TSC,
    0x1b..=0x1b,
    0xce..=0xce,
    0x140..=0x140,
    0x174..=0x176,
    0x1a0..=0x1a0,
    0x277..=0x277,
    0xc000_0080..=0xc000_0084,
    0xc000_0100..=0xc000_0102,
];

/// The CPUID position of a feature flag: leaf, subleaf, register, bit.
type FeatureBit = (u32, u32, Register, u32);

/// MSRs that depend on CPU features. Each MSR range exists if the CPU has at least one of the features listed with it.
const FEATURE_MSRS: [(RangeInclusive<u32>, &[FeatureBit]); 19] = [
    // The paravirtual clock's legacy MSR number.
    (0x12..=0x12, &[(KVM, 0, Eax, 0)]),
    (0x3b..=0x3b, &[(7, 0, Ebx, 1)]),
    // `IA32_SPEC_CTRL` (speculation control), which any of these Intel or AMD feature flags provides.
    (
        0x48..=0x48,
        &[
            (7, 0, Edx, 26),
            (7, 0, Edx, 27),
            (7, 0, Edx, 31),
            (AMD, 0, Ebx, 14),
            (AMD, 0, Ebx, 15),
            (AMD, 0, Ebx, 24),
        ],
    ),
    // Time limit of `UMWAIT` and `TPAUSE`.
    (0xe1..=0xe1, &[(7, 0, Ecx, 5)]),
    (MSR_ARCH_CAPABILITIES..=MSR_ARCH_CAPABILITIES, &[(7, 0, Edx, 29)]),
    // Extended feature disable (XFD), for allocating AMX tile state on demand.
    (0x1c4..=0x1c5, &[(0xd, 1, Eax, 4)]),
    // Control-flow enforcement: configuration MSRs, then shadow stack pointers.
    (0x6a0..=0x6a2, &[(7, 0, Ecx, 7), (7, 0, Edx, 20)]),
    (0x6a4..=0x6a8, &[(7, 0, Ecx, 7)]),
    (MSR_TSC_DEADLINE..=MSR_TSC_DEADLINE, &[(1, 0, Ecx, 24)]),
    // MPX pointer bounds configuration.
    (0xd90..=0xd90, &[(7, 0, Ebx, 14)]),
    // Mask of the supervisor XSAVE state (`IA32_XSS`).
    (0xda0..=0xda0, &[(0xd, 1, Eax, 3)]),
    // KVM's paravirtual MSRs: clock, asynchronous page faults, steal time, end of interrupt, poll control, and
    // migration.
    (0x4b56_4d01..=0x4b56_4d01, &[(KVM, 0, Eax, 3)]),
    (0x4b56_4d02..=0x4b56_4d02, &[(KVM, 0, Eax, 4)]),
    (0x4b56_4d03..=0x4b56_4d03, &[(KVM, 0, Eax, 5)]),
    (0x4b56_4d04..=0x4b56_4d04, &[(KVM, 0, Eax, 6)]),
    (0x4b56_4d05..=0x4b56_4d05, &[(KVM, 0, Eax, 12)]),
    (0x4b56_4d06..=0x4b56_4d07, &[(KVM, 0, Eax, 14)]),
    // `TSC_AUX`: the CPU number that RDTSCP and RDPID return.
    (0xc000_0103..=0xc000_0103, &[(0x8000_0001, 0, Edx, 27), (7, 0, Ecx, 22)]),
    // AMD's virtual speculation control, which KVM emulates.
    (0xc001_011f..=0xc001_011f, &[(AMD, 0, Ebx, 25)]),
];

/// CPUID leaves of KVM's paravirtual features and of AMD's mitigations.
const KVM: u32 = 0x4000_0001;
const AMD: u32 = 0x8000_0008;

/// Size of an MSR filter bitmap, which is enough for the largest denied range.
const BITMAP_BYTES: usize = 4;

/// Whether an MSR migrates with its guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MsrPolicy {
    /// The MSR's value is always migrated with the guest.
    Migrate,
    Skip,
    /// The MSR is migrated only if its value differs from that of a new vCPU.
    MigrateIfChanged,
}

fn is_in(ranges: &[RangeInclusive<u32>], msr: u32) -> bool {
    ranges.iter().any(|range| range.contains(&msr))
}

/// Returns the migration policy of an MSR for a guest with this CPUID.
pub(crate) fn msr_policy(msr: u32, cpuid: &[kvm_cpuid_entry2]) -> MsrPolicy {
    if is_in(&REFUSED, msr) || is_in(&HOST_SPECIFIC, msr) || is_in(&WALL_CLOCK, msr) {
        return MsrPolicy::Skip;
    }
    if is_in(&ALWAYS, msr) {
        return MsrPolicy::Migrate;
    }
    match FEATURE_MSRS.iter().find(|(range, _)| range.contains(&msr)) {
        Some((_, features)) if features.iter().any(|feature| has(cpuid, feature)) => MsrPolicy::Migrate,
        Some(_) => MsrPolicy::Skip,
        None => MsrPolicy::MigrateIfChanged,
    }
}

/// Returns whether a guest's CPUID has a feature.
pub(crate) fn has(cpuid: &[kvm_cpuid_entry2], &(leaf, index, register, bit): &FeatureBit) -> bool {
    word_of(cpuid, Word { leaf, index, register }) >> bit & 1 == 1
}

/// Filters a guest's MSRs down to those that migrate. `fresh` holds the values of a new vCPU on this host.
pub(crate) fn migrated_msrs(
    mut msrs: Vec<kvm_msr_entry>,
    cpuid: &[kvm_cpuid_entry2],
    fresh: &[kvm_msr_entry],
) -> Vec<kvm_msr_entry> {
    msrs.retain(|msr| match msr_policy(msr.index, cpuid) {
        MsrPolicy::Migrate => true,
        MsrPolicy::Skip => false,
        MsrPolicy::MigrateIfChanged => {
            !fresh.iter().any(|fresh| (fresh.index, fresh.data) == (msr.index, msr.data))
        }
    });
    msrs
}

/// Denies the guest access to the performance counter MSRs. Kernels without MSR filters (before 5.10) deny most of them
/// anyway.
///
/// # Errors
/// KVM supports MSR filters but rejects this one.
pub(crate) fn filter(vm: &VmFd) -> Result<(), kvm_ioctls::Error> {
    if !vm.check_extension(Cap::X86MsrFilter) {
        return Ok(());
    }
    let none = [0; BITMAP_BYTES];
    let ranges = REFUSED.map(|range| MsrFilterRange {
        flags: MsrFilterRangeFlags::READ | MsrFilterRangeFlags::WRITE,
        base: *range.start(),
        msr_count: range.end() - range.start() + 1,
        bitmap: &none,
    });
    vm.set_msr_filter(MsrFilterDefaultAction::ALLOW, &ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaf(function: u32, index: u32, words: [u32; 4]) -> kvm_cpuid_entry2 {
        let [eax, ebx, ecx, edx] = words;
        kvm_cpuid_entry2 { function, index, eax, ebx, ecx, edx, ..Default::default() }
    }

    #[test]
    fn what_every_guest_has_moves_and_what_is_the_hosts_stays() {
        // MSRs that are always migrated: TSC, APIC base, SYSENTER, PAT, EFER, STAR, GS base.
        for msr in [0x10, 0x1b, 0x174, 0x277, 0xc000_0080, 0xc000_0081, 0xc000_0102] {
            assert_eq!(msr_policy(msr, &[]), MsrPolicy::Migrate, "{msr:#x}");
        }
        let all = [leaf(7, 0, [u32::MAX; 4]), leaf(1, 0, [u32::MAX; 4])];
        for msr in
            [0xc1, 0x186, 0x38f, 0x345, 0x480, 0xc001_0004, 0xc001_0117, 0x11, 0x4b56_4d00, 0x4000_0073]
        {
            assert_eq!(msr_policy(msr, &all), MsrPolicy::Skip, "{msr:#x}");
        }
        assert!(REFUSED.iter().all(|range| (range.end() - range.start()) as usize / 8 < BITMAP_BYTES));
    }

    #[test]
    fn a_register_of_a_feature_moves_with_guests_that_were_shown_it() {
        let cases = [
            (0x48, leaf(0x8000_0008, 0, [0, 1 << 14, 0, 0])),
            (0x6a4, leaf(7, 0, [0, 0, 1 << 7, 0])),
            (0x6e0, leaf(1, 0, [0, 0, 1 << 24, 0])),
            (0x10a, leaf(7, 0, [0, 0, 0, 1 << 29])),
            (0x1c4, leaf(0xd, 1, [1 << 4, 0, 0, 0])),
            (0x4b56_4d01, leaf(0x4000_0001, 0, [1 << 3, 0, 0, 0])),
            (0xc000_0103, leaf(0x8000_0001, 0, [0, 0, 0, 1 << 27])),
        ];
        for (msr, shown) in cases {
            assert_eq!(
                (msr_policy(msr, &[shown]), msr_policy(msr, &[])),
                (MsrPolicy::Migrate, MsrPolicy::Skip),
                "{msr:#x}"
            );
        }
    }

    #[test]
    fn a_register_that_is_not_known_moves_only_when_it_was_used() {
        let msr = |index, data| kvm_msr_entry { index, data, ..Default::default() };
        let fresh = [msr(0x1fc, 7), msr(0xc001_0015, 1 << 24)];
        let now = vec![msr(0x10, 5), msr(0x1fc, 7), msr(0xc001_0015, 0), msr(0x9e, 0x3_0000)];
        let indices = migrated_msrs(now, &[], &fresh).into_iter().map(|msr| msr.index);
        assert_eq!(indices.collect::<Vec<_>>(), [0x10, 0xc001_0015]);
    }
}
