//! CPU features, as hosts report them and as guests see them: CPUID feature words, and named profiles that select the
//! features of a guest.
//!
//! A guest keeps the features that it saw at boot, so it can migrate to any host whose [`CpuFeatures`] include them,
//! regardless of the profile's name.
//!
//! Release 0.1 stored exactly the words of [`WORDS`]. Newer features are in [`LaterFeatures`] and [`Mitigations`], which
//! are empty in the records of older releases.
//!
//! Hosts report their words unfiltered, so that guests of older machine versions still find their features. `model` selects the features
//! of a guest that boots with machine version 3.

mod model;

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The register of a CPUID leaf that holds a feature word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Register {
    Eax,
    Ebx,
    Ecx,
    Edx,
}

/// The location of a feature word in CPUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Word {
    /// The CPUID leaf.
    pub leaf: u32,
    /// The subleaf index; 0 for leaves without subleaves.
    pub index: u32,
    pub register: Register,
}

/// Number of feature words in [`WORDS`].
pub const CPU_WORDS: usize = 13;

const fn word(leaf: u32, index: u32, register: Register) -> Word {
    Word { leaf, index, register }
}

/// Location of each word of [`CpuFeatures`]. The last holds the paravirtual features of the host's KVM.
pub const WORDS: [Word; CPU_WORDS] = [
    word(0x1, 0, Register::Ecx),
    word(0x1, 0, Register::Edx),
    word(0x6, 0, Register::Eax),
    word(0x7, 0, Register::Ebx),
    word(0x7, 0, Register::Ecx),
    word(0x7, 0, Register::Edx),
    word(0x7, 1, Register::Eax),
    word(0xd, 0, Register::Eax),
    word(0xd, 1, Register::Eax),
    word(0x8000_0001, 0, Register::Ecx),
    word(0x8000_0001, 0, Register::Edx),
    word(0x8000_0008, 0, Register::Ebx),
    word(0x4000_0001, 0, Register::Eax),
];

/// Number of feature words added after release 0.1.
pub const LATER_WORDS_COUNT: usize = 2;

/// Location of each word of [`LaterFeatures`]: newer instructions, and the supervisor XSAVE components (`IA32_XSS`).
pub const LATER_WORDS: [Word; LATER_WORDS_COUNT] = [word(0x7, 1, Register::Edx), word(0xd, 1, Register::Ecx)];

/// Number of feature words added with feature level 6.
pub const MITIGATION_WORDS_COUNT: usize = 3;

/// CPUID leaf, subleaf and register of each word of [`Mitigations`]: first Intel's additional speculation controls,
/// then AMD's.
pub const MITIGATION_WORDS: [Word; MITIGATION_WORDS_COUNT] =
    [word(0x7, 2, Register::Edx), word(0x8000_0021, 0, Register::Eax), word(0x8000_0021, 0, Register::Ecx)];

/// The bits of [`MITIGATION_WORDS`] that hosts report and that may be exposed to guests. None of them depends on CPU
/// state that a live migration would lose.
pub const MITIGATIONS_KNOWN: [u32; MITIGATION_WORDS_COUNT] =
    [bits([0, 1, 2, 3, 4, 5]), bits([0, 1, 2, 5, 6, 8, 9, 27, 28, 29, 30]), bits([1, 2, 7])];

/// The user and supervisor CET (control-flow enforcement) state bits in the second word of [`LATER_WORDS`].
pub const CET_STATES: u32 = bits([11, 12]);

/// The shadow stack feature bit in the fifth word of [`WORDS`]. A guest may use shadow stacks only if its saved VM
/// state includes their registers.
pub const SHADOW_STACKS: u32 = bits([7]);

/// The CPU feature bits in [`LaterFeatures`] that the baseline CPU profiles do not define.
const NON_BASELINE_LATER: [u32; LATER_WORDS_COUNT] = [0, CET_STATES];

/// The `ARCH_CAPABILITIES` bits that guests may see: which vulnerabilities the CPU lacks, and how to mitigate the
/// others. The remaining bits imply registers that guests don't get.
pub const ARCH_CAPABILITIES_KNOWN: u64 =
    0x4000_0000_0000_0000 | (bits([0, 1, 2, 3, 4, 5, 6, 8, 13, 14, 15, 17, 19, 20, 24, 26, 27, 28]) as u64);

/// The RSBA bit: return instructions may use alternate branch predictors. Hosts report it from feature level 6.
pub const ARCH_CAPABILITIES_RSBA: u64 = 1 << 2;

/// The `ARCH_CAPABILITIES` bits that indicate a vulnerability rather than a protection (`RSBA`, `RRSBA`). A guest must
/// see them if any host that it may run on has them.
const ARCH_CAPABILITIES_WEAK: u64 = ARCH_CAPABILITIES_RSBA | 1 << 19;

/// The CPUID bits that baseline CPU profiles don't define, in the order of [`WORDS`]: kernel protections, page sizes,
/// timers and KVM features. A guest sees such a bit if all hosts have it.
const NON_BASELINE: [u32; CPU_WORDS] =
    [0, 0, u32::MAX, bits([7, 20]), bits([2]), u32::MAX, 0, 0, 0, 0, bits([26]), u32::MAX, u32::MAX];

/// Well-known feature bits as word, bit and name in /proc/cpuinfo. Later words are numbered after those of [`WORDS`].
const NAMES: [(usize, u32, &str); 54] = [
    (0, 0, "pni"),
    (0, 1, "pclmulqdq"),
    (0, 9, "ssse3"),
    (0, 12, "fma"),
    (0, 13, "cx16"),
    (0, 19, "sse4_1"),
    (0, 20, "sse4_2"),
    (0, 21, "x2apic"),
    (0, 22, "movbe"),
    (0, 23, "popcnt"),
    (0, 24, "tsc_deadline_timer"),
    (0, 25, "aes"),
    (0, 26, "xsave"),
    (0, 28, "avx"),
    (0, 29, "f16c"),
    (0, 30, "rdrand"),
    (1, 25, "sse"),
    (1, 26, "sse2"),
    (3, 0, "fsgsbase"),
    (3, 3, "bmi1"),
    (3, 5, "avx2"),
    (3, 7, "smep"),
    (3, 8, "bmi2"),
    (3, 9, "erms"),
    (3, 10, "invpcid"),
    (3, 16, "avx512f"),
    (3, 18, "rdseed"),
    (3, 19, "adx"),
    (3, 20, "smap"),
    (3, 29, "sha_ni"),
    (4, 2, "umip"),
    (4, 3, "pku"),
    (4, 7, "shstk"),
    (4, 16, "la57"),
    (5, 20, "ibt"),
    (6, 4, "avx_vnni"),
    (6, 5, "avx512_bf16"),
    (9, 5, "abm"),
    (10, 26, "pdpe1gb"),
    (10, 27, "rdtscp"),
    (13, 4, "avx_vnni_int8"),
    (13, 5, "avx_ne_convert"),
    (13, 10, "avx_vnni_int16"),
    (13, 14, "prefetchiti"),
    (14, 11, "cet_u"),
    (14, 12, "cet_s"),
    (15, 2, "rrsba_ctrl"),
    (15, 4, "bhi_ctrl"),
    (16, 5, "verw_clear"),
    (16, 8, "autoibrs"),
    (16, 27, "sbpb"),
    (16, 29, "srso_no"),
    (17, 1, "tsa_sq_no"),
    (17, 2, "tsa_l1_no"),
];

/// A set of CPU features: the feature bit words in the order of [`WORDS`], and the physical address width.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct CpuFeatures {
    /// The CPU feature words, in the order of [`WORDS`].
    pub words: [u32; CPU_WORDS],
    /// Physical address width in bits.
    pub address_bits: u8,
    /// CPU features that were added after poold 0.1.
    #[serde(default, skip_serializing_if = "LaterFeatures::is_none")]
    pub later: LaterFeatures,
    /// Speculation controls, added with feature level 6.
    #[serde(default, skip_serializing_if = "Mitigations::is_none")]
    pub mitigations: Mitigations,
}

/// CPU feature bits for additional speculation controls, and bits that declare a CPU unaffected by a vulnerability. All
/// zero means none or unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Mitigations {
    /// The CPU feature bits of the mitigations, as 32-bit words in the order of [`MITIGATION_WORDS`].
    pub words: [u32; MITIGATION_WORDS_COUNT],
}

impl Mitigations {
    /// Decodes the mitigation feature words of an API message; an empty list means no mitigations. Returns `None` if
    /// the number of words is wrong.
    #[must_use]
    pub fn from_words(words: &[u32]) -> Option<Self> {
        if words.is_empty() { Some(Self::default()) } else { Some(Self { words: words.try_into().ok()? }) }
    }

    /// Returns the mitigation bits as 32-bit words for an API message; empty if there are no mitigations.
    #[must_use]
    pub fn to_words(&self) -> Vec<u32> {
        if self.is_none() { Vec::new() } else { self.words.to_vec() }
    }

    /// Returns whether no mitigation bit is set.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// CPU features added after release 0.1. All zero means none or unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct LaterFeatures {
    /// The CPUID feature words, in the order of [`LATER_WORDS`].
    pub words: [u32; LATER_WORDS_COUNT],
    /// The CPU's `ARCH_CAPABILITIES` register; 0 hides it from guests.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub arch_capabilities: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde gives a reference")]
fn is_zero(value: &u64) -> bool {
    *value == 0
}

impl LaterFeatures {
    /// Decodes the words of an API message, where an empty list means no features. Returns `None` for a wrong number of
    /// words.
    #[must_use]
    pub fn from_words(words: &[u32], arch_capabilities: u64) -> Option<Self> {
        let words = if words.is_empty() { [0; LATER_WORDS_COUNT] } else { words.try_into().ok()? };
        Some(Self { words, arch_capabilities })
    }

    /// Returns whether no feature bit is set.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the CPU features that both sets have. Bits that indicate a vulnerability are kept if either set has
    /// them. `ARCH_CAPABILITIES` is hidden if either set lacks it.
    fn common(&self, other: &Self) -> Self {
        let mut words = self.words;
        words.iter_mut().zip(other.words).for_each(|(word, other)| *word &= other);
        let (one, two) = (self.arch_capabilities, other.arch_capabilities);
        let known = one & two | (one | two) & ARCH_CAPABILITIES_WEAK;
        Self { words, arch_capabilities: if one == 0 || two == 0 { 0 } else { known } }
    }
}

/// Returns the indexes of a word's set bits, lowest first.
fn set_bits(word: u64) -> impl Iterator<Item = u32> {
    (0..u64::BITS).filter(move |bit| word >> bit & 1 == 1)
}

impl CpuFeatures {
    /// Decodes CPU features from the feature words of an API message. Returns `None` if the number of words is wrong or
    /// `address_bits` is invalid.
    #[must_use]
    pub fn from_words(words: &[u32], address_bits: u32) -> Option<Self> {
        let (words, address_bits) = (words.try_into().ok()?, u8::try_from(address_bits).ok()?);
        Some(Self { words, address_bits, ..Self::default() })
    }

    /// Returns these CPU features without the mitigation bits, as hosts report them below feature level 6.
    #[must_use]
    pub fn without_mitigations(&self) -> Self {
        let arch_capabilities = self.later.arch_capabilities & !ARCH_CAPABILITIES_RSBA;
        let later = LaterFeatures { arch_capabilities, ..self.later };
        Self { later, mitigations: Mitigations::default(), ..*self }
    }

    fn all_words(&self) -> impl Iterator<Item = u32> {
        self.words.into_iter().chain(self.later.words).chain(self.mitigations.words)
    }

    /// Returns whether this CPU feature set is empty, which means that the features have not been reported.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the features that both sets have.
    #[must_use]
    pub fn common(&self, other: &Self) -> Self {
        let mut words = self.words;
        words.iter_mut().zip(other.words).for_each(|(word, other)| *word &= other);
        let (address_bits, later) =
            (self.address_bits.min(other.address_bits), self.later.common(&other.later));
        let mut mitigations = self.mitigations;
        mitigations.words.iter_mut().zip(other.mitigations.words).for_each(|(word, other)| *word &= other);
        Self { words, address_bits, later, mitigations }
    }

    /// Names the features of `self` that `host` lacks. Empty if a guest that saw `self` can run on `host`.
    #[must_use]
    pub fn missing_in(&self, host: &Self) -> Vec<String> {
        let mut missing = Vec::new();
        for (at, (wanted, there)) in self.all_words().zip(host.all_words()).enumerate() {
            missing.extend(set_bits(u64::from(wanted & !there)).map(|bit| name_of(at, bit)));
        }
        let (shown, there) = (self.later.arch_capabilities, host.later.arch_capabilities);
        let lacking = shown & !there & !ARCH_CAPABILITIES_WEAK;
        missing.extend(set_bits(lacking).map(|bit| format!("bit {bit} of ARCH_CAPABILITIES")));
        if self.address_bits > host.address_bits {
            missing.push(format!("{} bits of physical address", self.address_bits));
        }
        missing
    }
}

fn name_of(at: usize, bit: u32) -> String {
    let known = NAMES.iter().find(|(word, number, _)| (*word, *number) == (at, bit));
    known.map_or_else(
        || {
            let Word { leaf, index, register } = [&WORDS[..], &LATER_WORDS, &MITIGATION_WORDS].concat()[at];
            format!("bit {bit} of CPUID {leaf:#x}.{index} {register:?}").to_lowercase()
        },
        |(_, _, name)| (*name).to_owned(),
    )
}

/// The CPU capabilities that a host can offer to guests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct HostCpu {
    /// The features that the host can expose to guests.
    pub features: CpuFeatures,
    /// The host's TSC frequency in kHz; 0 if unknown.
    pub tsc_khz: u32,
    /// Whether the host supports TSC scaling, which lets a guest's TSC frequency differ from the host's.
    pub scales_tsc: bool,
    /// Legacy version number that release 0.1 compares before a migration; later releases all report the same value.
    /// Not a [`MachineVersion`](crate::MachineVersion).
    pub machine_version: u32,
}

/// Largest difference between TSC frequencies that KVM treats as equal, in parts per million.
const TSC_TOLERANCE_PPM: u64 = 250;

impl HostCpu {
    /// Returns whether a guest that ran on `self` keeps its TSC frequency on `target`.
    #[must_use]
    pub fn keeps_tsc_at(&self, target: &Self) -> bool {
        let (here, there) = (u64::from(self.tsc_khz), u64::from(target.tsc_khz));
        here == 0
            || there == 0
            || target.scales_tsc
            || here.abs_diff(there) * 1_000_000 <= here * TSC_TOLERANCE_PPM
    }
}

/// A named selection of the CPU features that a guest sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum CpuProfile {
    /// The CPU features that all hosts of the cluster have in common when the guest boots.
    #[default]
    HostCommon,
    /// x86-64-v2 (SSE4.2, POPCNT, CMPXCHG16B), supported by CPUs since 2009.
    Level2,
    /// x86-64-v3 (AVX2, BMI, FMA), supported by CPUs since 2013.
    Level3,
    /// All features of the host that the guest boots on; the guest can migrate only to hosts that have them too.
    Host,
    /// [`Self::Level2`] plus the AES instructions, without which encryption in guests is slow.
    Level2Aes,
}

impl CpuProfile {
    /// All CPU profiles.
    pub const ALL: [Self; 5] = [Self::HostCommon, Self::Level2, Self::Level2Aes, Self::Level3, Self::Host];

    /// Returns the profile's name as operators type it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::HostCommon => "host-common",
            Self::Level2 => "x86-64-v2",
            Self::Level2Aes => "x86-64-v2-aes",
            Self::Level3 => "x86-64-v3",
            Self::Host => "host",
        }
    }

    /// Returns the x86-64 level that the profile fixes, or `None` if it depends on the hosts.
    #[must_use]
    pub fn level(self) -> Option<CpuLevel> {
        match self {
            Self::HostCommon | Self::Host => None,
            Self::Level2 | Self::Level2Aes => Some(CpuLevel::V2),
            Self::Level3 => Some(CpuLevel::V3),
        }
    }

    /// Returns the CPU features of a guest that boots on `host` while the pool is below feature level 6. `common` is
    /// the set that all hosts of the cluster have. Replaying old Raft entries calls this function, so it must not
    /// change; see [`resolve_consistent`](Self::resolve_consistent).
    #[must_use]
    pub fn resolve(self, host: &CpuFeatures, common: &CpuFeatures) -> CpuFeatures {
        match self {
            Self::HostCommon => *common,
            Self::Host => *host,
            Self::Level2 => baseline(&LEVEL_2, common),
            Self::Level2Aes => baseline(&LEVEL_2_AES, common),
            Self::Level3 => baseline(&LEVEL_3, common),
        }
    }
}

impl fmt::Display for CpuProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The error for an unknown CPU profile name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no CPU profile `{0}`; there are host-common, x86-64-v2, x86-64-v2-aes, x86-64-v3 and host")]
pub struct ParseCpuProfileError(pub String);

impl FromStr for CpuProfile {
    type Err = ParseCpuProfileError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // Ignore case, because other products capitalise some of these CPU profile names.
        let found = Self::ALL.into_iter().find(|profile| profile.as_str().eq_ignore_ascii_case(text));
        found.ok_or_else(|| ParseCpuProfileError(text.to_owned()))
    }
}

/// The x86-64 microarchitecture level that a guest system was compiled for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum CpuLevel {
    /// x86-64-v2: SSE4.2, POPCNT, CMPXCHG16B.
    #[serde(rename = "x86-64-v2")]
    V2,
    /// x86-64-v3: AVX2, BMI, FMA.
    #[serde(rename = "x86-64-v3")]
    V3,
}

impl CpuLevel {
    /// Returns the CPU profile that corresponds to this x86-64 level.
    #[must_use]
    pub fn profile(self) -> CpuProfile {
        match self {
            Self::V2 => CpuProfile::Level2,
            Self::V3 => CpuProfile::Level3,
        }
    }
}

impl fmt::Display for CpuLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.profile().fmt(f)
    }
}

/// The error for an unknown CPU level name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no CPU level `{0}`; use x86-64-v2 or x86-64-v3")]
pub struct ParseCpuLevelError(pub String);

impl FromStr for CpuLevel {
    type Err = ParseCpuLevelError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut levels = [Self::V2, Self::V3].into_iter();
        let found = levels.find(|level| level.profile().as_str().eq_ignore_ascii_case(text));
        found.ok_or_else(|| ParseCpuLevelError(text.to_owned()))
    }
}

/// Returns the features of an x86-64 level's CPU profile: exactly that level's instruction set, plus the features that
/// are not defined by any level and that all hosts have.
fn baseline(level: &[u32; CPU_WORDS], common: &CpuFeatures) -> CpuFeatures {
    let mut words = common.words;
    for (at, word) in words.iter_mut().enumerate() {
        *word = level[at] & !NON_BASELINE[at] | *word & NON_BASELINE[at];
    }
    let mut later = common.later;
    later.words.iter_mut().zip(NON_BASELINE_LATER).for_each(|(word, around)| *word &= around);
    if later.words[1] & CET_STATES != 0 {
        words[4] |= common.words[4] & SHADOW_STACKS;
    }
    CpuFeatures { words, later, ..*common }
}

const fn bits<const COUNT: usize>(bits: [u32; COUNT]) -> u32 {
    let (mut word, mut at) = (0, 0);
    while at < COUNT {
        word |= 1 << bits[at];
        at += 1;
    }
    word
}

/// Leaf 1 EDX bits of every x86-64 CPU, from FPU to SSE2, which guest kernels take for granted.
const EDX_1: u32 = bits([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 11, 12, 13, 14, 15, 16, 17, 19, 23, 24, 25, 26]);
/// Leaf 0x8000_0001 EDX bits of every level: SYSCALL, NX, RDTSCP and long mode.
const EDX_EXTENDED: u32 = bits([11, 20, 27, 29]);
/// Leaf 1 ECX bits of x86-64-v2: SSE3, SSSE3, CMPXCHG16B, SSE4.1, SSE4.2 and POPCNT; plus x2APIC, the TSC deadline
/// timer and the hypervisor bit, which KVM emulates.
const ECX_1_LEVEL_2: u32 = bits([0, 9, 13, 19, 20, 21, 23, 24, 31]);
/// Leaf 0x8000_0001 ECX bits of x86-64-v2: LAHF and SAHF.
const ECX_EXTENDED_LEVEL_2: u32 = bits([0]);

const LEVEL_2: [u32; CPU_WORDS] =
    [ECX_1_LEVEL_2, EDX_1, 0, 0, 0, 0, 0, 0, 0, ECX_EXTENDED_LEVEL_2, EDX_EXTENDED, 0, 0];

/// The feature words of x86-64-v2 plus the AES instructions.
const LEVEL_2_AES: [u32; CPU_WORDS] = {
    let mut words = LEVEL_2;
    words[0] |= bits([25]);
    words
};

/// The feature words of x86-64-v3, which adds FMA, MOVBE, XSAVE, AVX, F16C, BMI1, AVX2, BMI2, LZCNT, and the x87, SSE
/// and AVX state.
const LEVEL_3: [u32; CPU_WORDS] = [
    ECX_1_LEVEL_2 | bits([12, 22, 26, 28, 29]),
    EDX_1,
    0,
    bits([3, 5, 8]),
    0,
    0,
    0,
    bits([0, 1, 2]),
    0,
    ECX_EXTENDED_LEVEL_2 | bits([5]),
    EDX_EXTENDED,
    0,
    0,
];

#[cfg(test)]
mod tests;
