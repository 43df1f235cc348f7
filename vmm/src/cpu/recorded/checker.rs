//! Checks that a CPUID describes a plausible CPU. The checker shares no table with the product: its rules use flag
//! names and derive from the vendor manuals and Linux's boot-time checks.

use kvm_bindings::kvm_cpuid_entry2;
use std::collections::BTreeSet;

/// Flag names by leaf, subleaf and register (0 is EAX), as QEMU spells them. `N:` skips to bit N, and `-` is an unnamed
/// bit.
#[rustfmt::skip]
const NAMES: [(u32, u32, usize, &str); 15] = [
    (1, 0, 2, "pni pclmulqdq dtes64 monitor ds-cpl vmx smx est tm2 ssse3 12: fma cx16 xtpr pdcm - pcid dca sse4.1 \
        sse4.2 x2apic movbe popcnt tsc-deadline aes xsave osxsave avx f16c rdrand hypervisor"),
    (1, 0, 3, "fpu vme de pse tsc msr pae mce cx8 apic - sep mtrr pge mca cmov pat pse36 - clflush - ds acpi mmx \
        fxsr sse sse2 ss ht"),
    (6, 0, 0, "2: arat"),
    (7, 0, 1, "fsgsbase tsc-adjust sgx bmi1 hle avx2 fdp-excptn-only smep bmi2 erms invpcid rtm - zero-fcs-fds mpx \
        - avx512f avx512dq rdseed adx smap avx512ifma - clflushopt clwb intel-pt avx512pf avx512er avx512cd \
        sha-ni avx512bw avx512vl"),
    (7, 0, 2, "- avx512vbmi umip pku ospke waitpkg avx512vbmi2 shstk gfni vaes vpclmulqdq avx512vnni \
        avx512bitalg - avx512-vpopcntdq - la57 22: rdpid - bus-lock-detect cldemote - movdiri movdir64b - sgxlc"),
    (7, 0, 3, "4: fsrm 8: avx512-vp2intersect - md-clear 14: serialize - tsx-ldtrk 19: arch-lbr ibt - amx-bf16 \
        avx512-fp16 amx-tile amx-int8 spec-ctrl stibp flush-l1d arch-capabilities - ssbd"),
    (7, 1, 0, "4: avx-vnni avx512-bf16 10: fzrm fsrs fsrc 17: fred lkgs 21: amx-fp16"),
    (7, 1, 3, "8: amx-complex 14: prefetchiti 19: avx10 - apx"),
    (7, 2, 3, "intel-psfd ipred-ctrl rrsba-ctrl ddpd-u bhi-ctrl mcdt-no"),
    (0xd, 1, 0, "xsaveopt xsavec xgetbv1 xsaves xfd"),
    (0x8000_0001, 0, 2, "lahf-lm cmp-legacy svm - cr8legacy abm sse4a misalignsse 3dnowprefetch osvw 22: topoext \
        perfctr-core"),
    (0x8000_0001, 0, 3, "11: syscall 20: nx - mmxext 25: fxsr-opt pdpe1gb rdtscp - lm"),
    (0x8000_0008, 0, 1, "clzero - xsaveerptr 9: wbnoinvd 12: ibpb - ibrs amd-stibp - stibp-always-on - ibrs-same-mode \
        24: amd-ssbd virt-ssbd amd-no-ssb - amd-psfd - ibpb-ret"),
    (0x8000_0021, 0, 0, "no-nested-data-bp fs-gs-base-ns lfence-always-serializing 5: verw-clear null-sel-clr-base \
        - auto-ibrs no-smm-ctl-msr 27: sbpb ibpb-brtype srso-no"),
    (0x8000_0021, 0, 2, "- tsa-sq-no tsa-l1-no"),
];

/// Feature dependencies: each flag on the left requires all flags on the right.
const NEEDS: [(&str, &str); 22] = [
    ("lm", "fpu tsc msr pae cx8 apic pge cmov pat mtrr mmx fxsr sse sse2 syscall nx"),
    ("pni ssse3 sse4.1 sse4.2 aes pclmulqdq sha-ni gfni", "sse2"),
    ("xsaveopt xsavec xgetbv1 xsaves avx pku mpx", "xsave"),
    ("xsaves", "xsavec"),
    ("fma f16c avx2 vaes vpclmulqdq", "avx"),
    ("vaes", "aes"),
    ("vpclmulqdq", "pclmulqdq"),
    ("avx512f avx-vnni", "avx2"),
    ("avx512dq avx512ifma avx512cd avx512bw avx512vl avx512vbmi avx512-vpopcntdq avx10", "avx512f"),
    ("avx512vbmi2 avx512vnni avx512bitalg avx512-bf16 avx512-vp2intersect", "avx512vl"),
    ("avx512-fp16", "avx512bw"),
    ("fsrm fzrm fsrs fsrc", "erms"),
    ("tsx-ldtrk", "rtm"),
    ("shstk ibt xfd", "xsaves"),
    ("amx-bf16 amx-int8 amx-fp16 amx-complex", "amx-tile"),
    ("amx-tile", "xfd"),
    ("sgxlc", "sgx"),
    ("fred", "lkgs"),
    ("intel-psfd ipred-ctrl rrsba-ctrl ddpd-u bhi-ctrl", "spec-ctrl"),
    ("auto-ibrs", "ibrs"),
    ("sbpb ibpb-brtype ibpb-ret", "ibpb"),
    ("stibp-always-on", "amd-stibp"),
];

/// XSAVE component masks, each with the flags that require it.
const STATES: [(u32, &str); 8] = [
    (0b11, "xsave"),
    (1 << 2, "avx"),
    (0b11 << 3, "mpx"),
    (0b111 << 5, "avx512f"),
    (1 << 9, "pku"),
    (0b11 << 11, "shstk ibt"),
    (0b11 << 17, "amx-tile"),
    (1 << 19, "apx"),
];

/// CPU flags that need an additional CPUID leaf, each paired with that leaf's number.
const LEAVES: [(&str, u32); 5] =
    [("sgx", 0x12), ("intel-pt", 0x14), ("amx-tile", 0x1d), ("avx10", 0x24), ("topoext", 0x8000_001d)];

/// CPU feature flags that need registers which the VMM rejects or doesn't migrate.
const UNSUPPORTED: &str = "vmx svm pdcm ds dtes64 arch-lbr perfctr-core monitor fred apx";

/// The CPUID and `ARCH_CAPABILITIES` of one vCPU.
#[derive(Clone)]
pub struct Processor {
    pub entries: Vec<kvm_cpuid_entry2>,
    pub arch_capabilities: u64,
}

impl Processor {
    /// Returns the result of the CPUID instruction, which is zero beyond the last leaf or subleaf.
    pub fn leaf(&self, function: u32, index: u32) -> [u32; 4] {
        let raw = |function, index| {
            let found = self.entries.iter().find(|entry| (entry.function, entry.index) == (function, index));
            found.map_or([0; 4], |entry| [entry.eax, entry.ebx, entry.ecx, entry.edx])
        };
        let is_beyond = function > raw(function & 0xffff_0000, 0)[0] || function == 7 && index > raw(7, 0)[0];
        if is_beyond { [0; 4] } else { raw(function, index) }
    }

    pub fn is_amd(&self) -> bool {
        self.leaf(0, 0)[1] == u32::from_le_bytes(*b"Auth")
    }

    /// Returns the CPU's feature flags. An unnamed bit is identified by leaf, subleaf, register and bit number.
    pub fn flags(&self) -> BTreeSet<String> {
        let mut flags = BTreeSet::new();
        for (leaf, index, register, list) in NAMES {
            let mut word = self.leaf(leaf, index)[register];
            if (leaf, register) == (0x8000_0001, 3) && self.is_amd() {
                word &= !COPIES;
            }
            let (mut names, mut bit) = (["-"; 32], 0);
            for name in list.split_whitespace() {
                match name.strip_suffix(':') {
                    Some(next) => bit = next.parse().unwrap(),
                    None => (names[bit], bit) = (name, bit + 1),
                }
            }
            flags.extend((0..32).filter(|bit| word >> bit & 1 == 1).map(|bit| match names[bit] {
                "-" => format!("{leaf:x}.{index}.{register}.{bit}"),
                name => name.to_owned(),
            }));
        }
        flags
    }

    /// Returns the inconsistencies in the CPU's features, such as a feature without its prerequisite. Each may keep a
    /// guest from booting.
    pub fn contradictions(&self) -> Vec<String> {
        let flags = self.flags();
        let mut faults = Vec::new();
        for (users, needed) in NEEDS {
            for user in users.split(' ').filter(|user| flags.contains(*user)) {
                let missing = needed.split(' ').filter(|needed| !flags.contains(*needed));
                faults.extend(missing.map(|needed| format!("{user} without {needed}")));
            }
        }
        let states = self.leaf(0xd, 0)[0] | self.leaf(0xd, 1)[2];
        for (mask, users) in STATES {
            let wanted = if users.split(' ').any(|user| flags.contains(user)) { mask } else { 0 };
            if states & mask != wanted {
                faults.push(format!("XSAVE state {:#x} does not fit {users}", states & mask));
            }
        }
        faults
    }

    /// Returns every reason why this CPUID can't belong to vCPU `index` of a real CPU with `vcpus` cores.
    pub fn faults(&self, index: u32, vcpus: u32) -> Vec<String> {
        let flags = self.flags();
        let has = |flag: &str| flags.contains(flag);
        let mut faults = self.contradictions();
        let mut check = |holds: bool, rule: &str| faults.extend((!holds).then(|| rule.to_owned()));
        for (flag, leaf) in LEAVES {
            check(!has(flag) || self.leaf(leaf, 0) != [0; 4], &format!("{flag} without its leaf"));
        }
        for flag in UNSUPPORTED.split(' ') {
            check(!has(flag), &format!("{flag} without its registers"));
        }
        let places: BTreeSet<_> = self.entries.iter().map(|entry| (entry.function, entry.index)).collect();
        check(places.len() == self.entries.len(), "a leaf is listed twice");
        let reachable = |entry: &kvm_cpuid_entry2| {
            self.leaf(entry.function, entry.index) == [entry.eax, entry.ebx, entry.ecx, entry.edx]
        };
        check(self.entries.iter().all(reachable), "a leaf lies beyond the last one");

        let [physical, linear, mappable, _] = self.leaf(0x8000_0008, 0)[0].to_le_bytes();
        check((36..=52).contains(&physical) && mappable <= physical, "physical address bits");
        check(linear == if has("la57") { 57 } else { 48 }, "linear address bits");
        let copies = if self.is_amd() { self.leaf(1, 0)[3] & COPIES } else { 0 };
        check(self.leaf(0x8000_0001, 0)[3] & COPIES == copies, "copies of leaf 1");

        let shown = self.arch_capabilities;
        check(has("arch-capabilities") == (shown != 0), "ARCH_CAPABILITIES and its flag");
        check(!self.is_amd() || shown == 0, "ARCH_CAPABILITIES on AMD");
        check(self.is_amd() || self.leaf(0x8000_0021, 0) == [0; 4], "AMD's mitigations on Intel");
        check(shown & 1 << 1 == 0 || has("spec-ctrl"), "enhanced IBRS without IBRS");
        check(shown & (1 << 17 | 1 << 28) == 0 || has("md-clear"), "cleared buffers without VERW");
        // TSX_CTRL, MISC_PACKAGE_CTLS, DOITM, FB_CLEAR_CTRL, XAPIC_DISABLE and GDS_CTRL must be clear, since they
        // announce MSRs that are not migrated.
        check(
            shown & (1 << 7 | 1 << 10 | 1 << 12 | 1 << 18 | 1 << 21 | 1 << 25) == 0,
            "an MSR that does not migrate",
        );

        self.check_xsave(&mut check, has("xsave"), has("xsavec"));
        self.check_topology(&mut check, index, vcpus);
        check(has("ht") == (vcpus > 1), "HTT");
        check(has("cmp-legacy") == (vcpus > 1 && self.is_amd()), "CMP_LEGACY");
        faults
    }

    fn check_xsave(&self, check: &mut impl FnMut(bool, &str), has_xsave: bool, is_compacted: bool) {
        let ([user, enabled_size, total, upper], [_, compacted_size, kernel, kernel_upper]) =
            (self.leaf(0xd, 0), self.leaf(0xd, 1));
        let known = STATES.iter().fold(0, |all, (mask, _)| all | mask);
        check((user | kernel) & !known | upper | kernel_upper | user & kernel == 0, "unknown XSAVE state");
        let mut end = if has_xsave { 512 + 64 } else { 0 };
        check(enabled_size == end, "XSAVE size at reset");
        check(compacted_size == if is_compacted { end } else { 0 }, "compacted XSAVE size at reset");
        for component in 2..32 {
            let [size, offset, kind, _] = self.leaf(0xd, component);
            let holds = match (user >> component & 1, kernel >> component & 1) {
                (1, _) => {
                    size != 0 && offset >= std::mem::replace(&mut end, offset + size) && kind & 0b101 == 0
                }
                (_, 1) => size != 0 && offset == 0 && kind & 0b101 == 1,
                _ => size == 0,
            };
            check(holds, &format!("XSAVE component {component}"));
        }
        check(total == end, "XSAVE size");
        check(total <= 4096, "XSAVE state exceeds the saved area");
    }

    fn check_topology(&self, check: &mut impl FnMut(bool, &str), index: u32, vcpus: u32) {
        let [_, line, count, id] = self.leaf(1, 0)[1].to_le_bytes().map(u32::from);
        check(line == 8 && count >= vcpus && id == index, "topology in leaf 1");
        for leaf in [0xb, 0x1f].into_iter().filter(|leaf| *leaf <= self.leaf(0, 0)[0]) {
            let [shift, cores, kind, id] = self.leaf(leaf, 1);
            check(self.leaf(leaf, 0) == [0, 1, 0x100, index], "thread level");
            check(1 << shift >= vcpus && (cores, kind, id) == (vcpus, 0x201, index), "core level");
        }
        let caches = (0..).map(|at| self.leaf(if self.is_amd() { 0x8000_001d } else { 4 }, at)[0]);
        let sharing: Vec<u32> =
            caches.take_while(|cache| *cache != 0).map(|it| (it >> 14 & 0xfff) + 1).collect();
        check(sharing == [1, 1, 1, vcpus], "sharing of caches");
        let cores = self.leaf(0x8000_0008, 0)[2];
        if self.is_amd() {
            check((cores & 0xff) + 1 == vcpus && 1 << (cores >> 12 & 0xf) >= vcpus, "AMD's core count");
            check(self.leaf(0x8000_001e, 0) == [index, index, 0, 0], "AMD's topology");
        } else {
            check(cores == 0 && (self.leaf(4, 0)[0] >> 26) + 1 == vcpus.min(64), "Intel's core count");
        }
    }
}

/// The bits of leaf 1 EDX that AMD repeats in leaf 0x8000_0001: 0 to 9, 12 to 17, 23 and 24.
const COPIES: u32 = 0x3ff | 0x3f << 12 | 0b11 << 23;
