//! The CPU model of machine version 3: the features that a guest may be shown, and the dependencies between them.
//!
//! Masking feature words can produce a processor that no vendor has built, and guest kernels are not written for those: Linux 6.1 hangs
//! on FSRM without ERMS. [`CpuFeatures::consistent`] therefore keeps only known features, and of those only the ones whose dependencies
//! are met. The dependencies cover those in Linux (`arch/x86/kernel/cpu/cpuid-deps.c`) and QEMU (`feature_dependencies`).
//!
//! `apply` uses these tables from feature level 6 on. After the release of that level, a change needs a new level and machine version.

use super::{
    CET_STATES, CPU_WORDS, CpuFeatures, CpuLevel, CpuProfile, LATER_WORDS_COUNT, LEVEL_2, LEVEL_3,
    MITIGATION_WORDS_COUNT, MITIGATIONS_KNOWN, SHADOW_STACKS, bits,
};

/// Total number of CPU feature words: those in [`WORDS`](super::WORDS), the additional words, and the mitigation words.
const COUNT: usize = CPU_WORDS + LATER_WORDS_COUNT + MITIGATION_WORDS_COUNT;

const ECX_1: usize = 0;
const EDX_1: usize = 1;
const EAX_6: usize = 2;
const EBX_7: usize = 3;
const ECX_7: usize = 4;
const EDX_7: usize = 5;
const EAX_7_1: usize = 6;
const USER_STATE: usize = 7;
const XSAVE_FORMS: usize = 8;
const ECX_EXTENDED: usize = 9;
const EDX_EXTENDED: usize = 10;
const EBX_SIZES: usize = 11;
const KVM: usize = 12;
const EDX_7_1: usize = 13;
const KERNEL_STATE: usize = 14;
const EDX_7_2: usize = 15;
const EAX_AMD_2: usize = 16;
const ECX_AMD_2: usize = 17;

/// Features that a guest may be shown. Any other bit is hidden, because it may come with registers or leaves that do not migrate:
///
/// | hidden | reason |
/// |---|---|
/// | AMX, XFD, APX | their state is not saved; Cloud Hypervisor also hides AMX by default |
/// | SGX, processor trace, AVX10 | their leaves are not shown |
/// | PDCM, debug store, last branch records, `perfctr_core` | performance counters are hidden |
/// | VMX, SVM | nested state is not saved |
/// | WAITPKG | a guest could put a core of the host to sleep; Firecracker hides it, too |
/// | OSXSAVE, OSPKE | KVM derives them from CR4 |
/// | HTT, TOPOEXT, AMD's copies of leaf 1, `FDP_EXCPTN_ONLY`, `ZERO_FCS_FDS` | the machine sets them by vendor and topology |
const KNOWN: [u32; COUNT] = {
    let mut known = [0; COUNT];
    known[ECX_1] = bits([0, 1, 9, 12, 13, 17, 19, 20, 21, 22, 23, 24, 25, 26, 28, 29, 30, 31]);
    known[EDX_1] = super::EDX_1 | bits([27]);
    known[EAX_6] = bits([2]);
    known[EBX_7] = bits([0, 1, 3, 4, 5, 7, 8, 9, 10, 11, 14, 18, 19, 20, 23, 24, 29]) | AVX512.mask;
    known[EBX_7] |= AVX512_EXTENSIONS.mask;
    known[ECX_7] = bits([1, 2, 3, 6, 7, 8, 9, 10, 11, 12, 14, 16, 22, 24, 25, 27, 28]);
    known[EDX_7] = bits([2, 3, 4, 8, 14, 16, 23]) | EDX_7_PROTECTIONS;
    known[EAX_7_1] = bits([0, 1, 2, 4, 5, 7, 10, 11, 12, 19, 23, 26]);
    known[USER_STATE] = bits([0, 1, 2, 3, 4, 5, 6, 7, 9]);
    known[XSAVE_FORMS] = bits([0, 1, 2, 3]);
    known[ECX_EXTENDED] = bits([0, 4, 5, 6, 7, 8, 9, 11, 16, 21]);
    known[EDX_EXTENDED] = bits([11, 20, 22, 25, 26, 27, 29, 30, 31]);
    known[EBX_SIZES] = bits([0, 9]) | EBX_SIZES_PROTECTIONS;
    known[KVM] = bits([0, 1, 3, 4, 5, 6, 7, 9, 10, 11, 12, 13, 14, 24]);
    known[EDX_7_1] = bits([4, 5, 10, 14]);
    known[KERNEL_STATE] = CET_STATES;
    known[EDX_7_2] = MITIGATIONS_KNOWN[0];
    known[EAX_AMD_2] = MITIGATIONS_KNOWN[1];
    known[ECX_AMD_2] = MITIGATIONS_KNOWN[2];
    known
};

/// The bits of leaf 7 EDX that protect a kernel: `MD_CLEAR`, IBT, IBRS, STIBP, `FLUSH_L1D`, SSBD. The others are instructions.
const EDX_7_PROTECTIONS: u32 = bits([10, 20, 26, 27, 28, 31]);

/// The bits of leaf 0x8000_0008 EBX that protect a kernel: saved x87 pointers, and AMD's speculation controls.
const EBX_SIZES_PROTECTIONS: u32 = bits([2, 12, 14, 15, 17, 19, 24, 25, 26, 28, 29, 30]);

/// A set of CPU feature flags, given as a bit mask within one CPUID feature word.
#[derive(Clone, Copy)]
struct Flags {
    word: usize,
    mask: u32,
}

const fn flags<const BITS: usize>(word: usize, numbers: [u32; BITS]) -> Flags {
    Flags { word, mask: bits(numbers) }
}

const FXSR: Flags = flags(EDX_1, [24]);
const SSE2: Flags = flags(EDX_1, [26]);
const XSAVE: Flags = flags(ECX_1, [26]);
const AVX: Flags = flags(ECX_1, [28]);
const AVX2: Flags = flags(EBX_7, [5]);
const ERMS: Flags = flags(EBX_7, [9]);
const MPX: Flags = flags(EBX_7, [14]);
const AVX512: Flags = flags(EBX_7, [16]);
/// The AVX-512 extensions DQ, IFMA, PF, ER, CD, BW and VL.
const AVX512_EXTENSIONS: Flags = flags(EBX_7, [17, 21, 26, 27, 28, 30, 31]);
const PKU: Flags = flags(ECX_7, [3]);
const SHSTK: Flags = Flags { word: ECX_7, mask: SHADOW_STACKS };
const IBT: Flags = flags(EDX_7, [20]);
const MD_CLEAR: Flags = flags(EDX_7, [10]);
const SPEC_CTRL: Flags = flags(EDX_7, [26]);
const XSAVES: Flags = flags(XSAVE_FORMS, [3]);
const AVX_STATE: Flags = flags(USER_STATE, [2]);
const MPX_STATE: Flags = flags(USER_STATE, [3, 4]);
const AVX512_STATE: Flags = flags(USER_STATE, [5, 6, 7]);
const PKU_STATE: Flags = flags(USER_STATE, [9]);
const CET_STATE: Flags = Flags { word: KERNEL_STATE, mask: CET_STATES };

/// All of AMX: instructions, tile configuration and data, and XFD, which only serves the tile data.
const AMX: [Flags; 5] = [
    flags(EDX_7, [22, 24, 25]),
    flags(EAX_7_1, [21]),
    flags(EDX_7_1, [8]),
    flags(USER_STATE, [17, 18]),
    flags(XSAVE_FORMS, [4]),
];

/// Feature dependencies: the flags on the left need all bits of at least one entry on the right.
const DEPENDENCIES: &[(Flags, &[Flags])] = &[
    (FXSR, &[flags(EDX_1, [0])]),
    // CMOV, MMX, SSE and FXSR_OPT need FXSR; MMXEXT and 3DNow! need MMX.
    (flags(EDX_1, [15, 23, 25]), &[FXSR]),
    (flags(EDX_EXTENDED, [25]), &[FXSR]),
    (flags(EDX_EXTENDED, [22, 30, 31]), &[flags(EDX_1, [23])]),
    (SSE2, &[flags(EDX_1, [25])]),
    // SSE3, PCLMULQDQ, SSSE3, SSE4.1, SSE4.2, AES, SHA and GFNI need SSE2.
    (flags(ECX_1, [0, 1, 9, 19, 20, 25]), &[SSE2]),
    (flags(EBX_7, [29]), &[SSE2]),
    (flags(ECX_7, [8]), &[SSE2]),
    // x2APIC and the deadline timer need the APIC.
    (flags(ECX_1, [21, 24]), &[flags(EDX_1, [9])]),
    // A CPU feature and its XSAVE state components require each other.
    (XSAVE, &[FXSR]),
    (XSAVE, &[flags(USER_STATE, [0, 1])]),
    (Flags { word: USER_STATE, mask: u32::MAX }, &[XSAVE]),
    (Flags { word: XSAVE_FORMS, mask: u32::MAX }, &[XSAVE]),
    (Flags { word: KERNEL_STATE, mask: u32::MAX }, &[XSAVES]),
    (AVX, &[AVX_STATE]),
    (AVX_STATE, &[AVX]),
    (MPX, &[MPX_STATE]),
    (MPX_STATE, &[MPX]),
    (AVX512, &[AVX512_STATE]),
    (AVX512_STATE, &[AVX512]),
    (PKU, &[PKU_STATE]),
    (PKU_STATE, &[PKU]),
    (SHSTK, &[CET_STATE]),
    (IBT, &[CET_STATE]),
    (CET_STATE, &[SHSTK, IBT]),
    // XSAVES needs XSAVEC, whose compacted format it writes.
    (XSAVES, &[flags(XSAVE_FORMS, [1])]),
    // FMA, F16C, VAES, VPCLMULQDQ, XOP and FMA4 need AVX.
    (flags(ECX_1, [12, 29]), &[AVX]),
    (flags(ECX_7, [9, 10]), &[AVX]),
    (flags(ECX_EXTENDED, [11, 16]), &[AVX]),
    (flags(ECX_7, [9]), &[flags(ECX_1, [25])]),
    (flags(ECX_7, [10]), &[flags(ECX_1, [1])]),
    (AVX2, &[AVX]),
    // SHA512, SM3, SM4, AVX-VNNI, AVX-IFMA, AVX-VNNI-INT8, AVX-NE-CONVERT and AVX-VNNI-INT16 need AVX2.
    (flags(EAX_7_1, [0, 1, 2, 4, 23]), &[AVX2]),
    (flags(EDX_7_1, [4, 5, 10]), &[AVX2]),
    (AVX512, &[AVX2]),
    (AVX512_EXTENSIONS, &[AVX512]),
    // VBMI, VPOPCNTDQ, 4VNNIW and 4FMAPS need AVX-512F.
    (flags(ECX_7, [1, 14]), &[AVX512]),
    (flags(EDX_7, [2, 3]), &[AVX512]),
    // VBMI2, VNNI, BITALG, VP2INTERSECT and BF16 need AVX-512VL; FP16 needs AVX-512BW.
    (flags(ECX_7, [6, 11, 12]), &[flags(EBX_7, [31])]),
    (flags(EDX_7, [8]), &[flags(EBX_7, [31])]),
    (flags(EAX_7_1, [5]), &[flags(EBX_7, [31])]),
    (flags(EDX_7, [23]), &[flags(EBX_7, [30])]),
    // FSRM, FZRM, FSRS and FSRC need ERMS. With FSRM alone, `memmove` of Linux 6.1 loses its length check.
    (flags(EDX_7, [4]), &[ERMS]),
    (flags(EAX_7_1, [10, 11, 12]), &[ERMS]),
    // The CPU feature TSXLDTRK (TSX load address tracking) requires RTM.
    (flags(EDX_7, [16]), &[flags(EBX_7, [11])]),
    // The additional control bits of the IA32_SPEC_CTRL MSR require the SPEC_CTRL feature, which provides that MSR.
    (flags(EDX_7_2, [0, 1, 2, 3, 4]), &[SPEC_CTRL]),
    // Automatic IBRS needs IBRS; SBPB, IBPB_BRTYPE and IBPB_RET need IBPB; "always on" needs STIBP.
    (flags(EAX_AMD_2, [8]), &[flags(EBX_SIZES, [14])]),
    (flags(EAX_AMD_2, [27, 28]), &[flags(EBX_SIZES, [12])]),
    (flags(EBX_SIZES, [30]), &[flags(EBX_SIZES, [12])]),
    (flags(EBX_SIZES, [17]), &[flags(EBX_SIZES, [15])]),
    // The extensions of KVM's asynchronous page faults require that feature itself, and its paravirtual TLB flush
    // requires steal time.
    (flags(KVM, [10, 14]), &[flags(KVM, [4])]),
    (flags(KVM, [9]), &[flags(KVM, [5])]),
];

/// Bits of `ARCH_CAPABILITIES` that describe another feature: enhanced IBRS, and the further buffers that VERW clears.
const ARCH_CAPABILITIES_DEPENDENCIES: [(u64, Flags); 2] =
    [(1 << 1, SPEC_CTRL), (1 << 17 | 1 << 28, MD_CLEAR)];

type Words = [u32; COUNT];

fn has(words: &Words, flags: Flags) -> bool {
    words[flags.word] & flags.mask == flags.mask
}

impl CpuFeatures {
    fn flat(&self) -> Words {
        let mut words = [0; COUNT];
        words.iter_mut().zip(self.all_words()).for_each(|(to, from)| *to = from);
        words
    }

    fn with_flat(mut self, words: Words) -> Self {
        let all = self.words.iter_mut().chain(&mut self.later.words).chain(&mut self.mitigations.words);
        all.zip(words).for_each(|(to, from)| *to = from);
        self
    }

    /// Removes AMX and every CPU feature whose dependencies are missing.
    ///
    /// Removing features is safe for every machine version, because hosts of older releases restore the CPUID that a
    /// guest booted with.
    #[must_use]
    pub fn usable(&self) -> Self {
        let mut words = self.flat();
        for flags in AMX {
            words[flags.word] &= !flags.mask;
        }
        // Repeatedly remove CPU features whose dependencies are missing, until none is left to remove. This terminates
        // because every pass but the last clears a bit.
        loop {
            let before = words;
            for (flags, alternatives) in DEPENDENCIES {
                if !alternatives.iter().any(|needed| has(&words, *needed)) {
                    words[flags.word] &= !flags.mask;
                }
            }
            if words == before {
                break;
            }
        }
        let mut usable = self.with_flat(words);
        for (mask, needed) in ARCH_CAPABILITIES_DEPENDENCIES {
            if !has(&words, needed) {
                usable.later.arch_capabilities &= !mask;
            }
        }
        usable
    }

    /// Returns the largest subset of known features that a real processor could have.
    #[must_use]
    pub fn consistent(&self) -> Self {
        let mut words = self.flat();
        words.iter_mut().zip(KNOWN).for_each(|(word, known)| *word &= known);
        self.with_flat(words).usable()
    }
}

impl CpuProfile {
    /// Returns the CPU features of a guest that boots with machine version 3. `host` holds its host's features, and
    /// `common` those that all hosts of the cluster share.
    ///
    /// The result includes all features of `level`, the guest's minimum CPU level, even if the profile or the host
    /// lacks some.
    #[must_use]
    pub fn resolve_consistent(
        self,
        host: &CpuFeatures,
        common: &CpuFeatures,
        level: Option<CpuLevel>,
    ) -> CpuFeatures {
        let resolved = self.resolve(host, common);
        let mut words = resolved.flat();
        if self.level().is_some() {
            words[EDX_7] &= EDX_7_PROTECTIONS;
            words[EBX_SIZES] &= EBX_SIZES_PROTECTIONS;
            if has(&words, CET_STATE) {
                // Add XSAVEC and XSAVES, which are needed to save the CET state.
                words[XSAVE_FORMS] |= common.words[XSAVE_FORMS] & bits([1, 3]);
            }
        }
        let needed = match level {
            None => [0; CPU_WORDS],
            Some(CpuLevel::V2) => LEVEL_2,
            Some(CpuLevel::V3) => LEVEL_3,
        };
        words.iter_mut().zip(needed).for_each(|(word, needed)| *word |= needed);
        resolved.with_flat(words).consistent()
    }
}
