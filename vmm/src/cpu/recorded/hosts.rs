//! CPUID recordings of six server generations, each on Linux 6.1 and 6.18, as a Firecracker guest sees them. They are
//! published in Firecracker's `tests/data/cpu_template_helper`.

use kvm_bindings::{CpuId, kvm_cpuid_entry2};
use kvm_host::cpuid::register;
use types::cpu::Register::{self, Eax, Ebx, Ecx, Edx};

/// The CPUID leaf, subleaf and register that each column of `RECORDED` holds. One more column, the last, holds the
/// `ARCH_CAPABILITIES` MSR.
#[rustfmt::skip]
const COLUMNS: [(u32, u32, Register); 21] = [
    (0, 0, Eax), (1, 0, Eax), (1, 0, Ecx), (1, 0, Edx), (7, 0, Eax), (7, 0, Ebx), (7, 0, Ecx), (7, 0, Edx),
    (7, 1, Eax), (7, 1, Edx), (7, 2, Edx),
    (0xd, 0, Eax), (0xd, 1, Eax), (0xd, 1, Ecx), (0x8000_0000, 0, Eax), (0x8000_0001, 0, Ecx),
    (0x8000_0001, 0, Edx), (0x8000_0008, 0, Eax), (0x8000_0008, 0, Ebx), (0x8000_0021, 0, Eax),
    (0x8000_0021, 0, Ecx),
];

const RECORDED: [(&str, &str); 12] = [
    (
        "AMD Genoa 6.18",
        "10 a10f11 f7fa3203 78bfbff 1 f1bf07ab 415fce 9c000010 20 0 0 \
         2e7 f 1800 80000022 c003f3 2fd3fbff 343934 530ad205 18000367 6 0",
    ),
    (
        "AMD Genoa 6.1",
        "10 a10f11 f7fa3203 78bfbff 1 f1bf07ab 415f4e 8c000010 20 0 0 \
         2e7 f 0 80000021 c003f3 2fd3fbff 3934 1302d205 265 0 0",
    ),
    (
        "AMD Milan 6.18",
        "10 a00f11 f7fa3203 78bfbff 0 219c05ab 40068c 88000000 0 0 0 \
         207 f 1800 80000022 c003f3 2fd3fbff 303030 130ad205 18000265 6 0",
    ),
    (
        "AMD Milan 6.1",
        "10 a00f11 f7fa3203 78bfbff 0 219c05ab 40060c 8c000000 0 0 0 \
         207 f 0 80000021 c003f3 2fd3fbff 3030 1302d205 265 0 0",
    ),
    (
        "Intel Cascade Lake 6.18",
        "16 50657 f7fa3203 f8bfbff 0 d19f67eb 80c bc000400 0 0 0 \
         2ff f 0 80000008 121 2c100800 2e302e 100d000 0 0 c0aa0eb",
    ),
    (
        "Intel Cascade Lake 6.1",
        "16 50657 f7fa3203 f8bfbff 0 d19f67eb 80c ac000400 0 0 0 \
         2ff f 0 80000008 121 2c100800 302e 100d000 0 0 c0aa0eb",
    ),
    (
        "Intel Granite Rapids 6.18",
        "24 a06d1 f7fa3207 fabfbff 2 f1bf27eb 1b415fce bfd14410 201c30 84000 3f \
         602e7 1f 1800 80000008 121 2c100800 343934 4100d200 0 0 400000000d08e0eb",
    ),
    (
        "Intel Granite Rapids 6.1",
        "1f a06d1 f7fa3203 f8bfbff 2 f1bf27eb 1b415f4e afc14410 30 0 3f \
         602e7 1f 0 80000008 121 2c100800 3934 100d200 0 0 400000000d08e0eb",
    ),
    (
        "Intel Ice Lake 6.18",
        "1b 606a6 f7fa3207 fabfbff 2 f1bf27eb 415f4e bc000410 0 0 1 \
         2e7 f 0 80000008 121 2c100800 2e392e 100d200 0 0 c02a0eb",
    ),
    (
        "Intel Ice Lake 6.1",
        "1b 606a6 f7fa3207 fabfbff 2 f1bf27eb 415f4e ac000410 0 0 1 \
         2e7 f 0 80000008 121 2c100800 392e 100d200 0 0 c02a0eb",
    ),
    (
        "Intel Sapphire Rapids 6.18",
        "20 806f8 f7fa3207 fabfbff 2 f1bf27eb 1b415fce bfd14410 1c30 0 17 \
         602e7 1f 1800 80000008 121 2c100800 2e392e 100d200 0 0 400000000c08e0eb",
    ),
    (
        "Intel Sapphire Rapids 6.1",
        "1f 806f8 f7fa3203 f8bfbff 2 f1bf27eb 1b415f4e afc14410 30 0 17 \
         602e7 1f 0 80000008 121 2c100800 392e 100d200 0 0 400000000c08e0eb",
    ),
];

/// XSAVE components: number, size, offset on Intel, offset on AMD, flags.
const COMPONENTS: [(u32, u32, u32, u32, u32); 11] = [
    (2, 0x100, 0x240, 0x240, 0),
    (3, 0x40, 0x3c0, 0, 0),
    (4, 0x40, 0x400, 0, 0),
    (5, 0x40, 0x440, 0x340, 0),
    (6, 0x200, 0x480, 0x380, 0),
    (7, 0x400, 0x680, 0x580, 0),
    (9, 8, 0xa80, 0x980, 0),
    (11, 0x10, 0, 0, 1),
    (12, 0x18, 0, 0, 1),
    (17, 0x40, 0xac0, 0, 2),
    (18, 0x2000, 0xb00, 0, 6),
];

#[derive(Clone)]
pub struct Host {
    pub name: &'static str,
    pub entries: Vec<kvm_cpuid_entry2>,
    pub arch_capabilities: u64,
}

/// Returns the test fixtures of real hosts' CPUs, each with the CPUID that Firecracker presents to guests on that host.
pub fn recorded() -> Vec<Host> {
    RECORDED.into_iter().map(|(name, words)| Host::parse(name, words)).collect()
}

/// Returns the recorded hosts, with the CPUID that KVM would report to this VMM.
pub fn listed() -> Vec<Host> {
    recorded().into_iter().map(Host::without_firecracker).collect()
}

impl Host {
    fn parse(name: &'static str, words: &str) -> Self {
        let words: Vec<u64> = words.split(' ').map(|word| u64::from_str_radix(word, 16).unwrap()).collect();
        let mut host = Self { name, entries: Vec::new(), arch_capabilities: words[COLUMNS.len()] };
        for ((leaf, index, at), word) in COLUMNS.into_iter().zip(words).filter(|(_, word)| *word != 0) {
            *host.word(leaf, index, at) = u32::try_from(word).unwrap();
        }
        // Add an entry for every CPUID leaf up to the maximum, because KVM lists empty leaves too.
        for first in [0, 0x8000_0000] {
            for leaf in first..=*host.word(first, 0, Eax) {
                host.word(leaf, 0, Eax);
            }
        }
        let is_amd = host.is_amd();
        let vendor = if is_amd { [b"Auth", b"enti", b"cAMD"] } else { [b"Genu", b"ineI", b"ntel"] };
        for (at, text) in [Ebx, Edx, Ecx].into_iter().zip(vendor) {
            *host.word(0, 0, at) = u32::from_le_bytes(*text);
        }
        *host.word(6, 0, Eax) = 4;
        *host.word(0x4000_0000, 0, Eax) = 0x4000_0001;
        *host.word(0x4000_0001, 0, Eax) = 0x100_7efb;
        *host.word(0x8000_0007, 0, Edx) = 0x100;
        for (index, cache) in (0..).zip([0x121, 0x122, 0x143, 0x163, 0]) {
            *host.word(if is_amd { 0x8000_001d } else { 4 }, index, Eax) = cache;
        }
        let states = *host.word(0xd, 0, Eax) | *host.word(0xd, 1, Ecx);
        for (index, size, intel, amd, flags) in COMPONENTS.into_iter().filter(|it| states >> it.0 & 1 == 1) {
            let offset = if is_amd { amd } else { intel };
            let (eax, ebx, ecx) = (size, offset, flags);
            host.entries.push(kvm_cpuid_entry2 { function: 0xd, index, eax, ebx, ecx, ..Default::default() });
            let total = host.word(0xd, 0, Ecx);
            *total = (offset + size).max(*total);
        }
        host
    }

    /// Undoes Firecracker's CPUID changes, and adds features that KVM offers under other host settings.
    fn without_firecracker(mut self) -> Self {
        // Hide the AMX XSAVE components, as KVM does for a process that hasn't requested AMX: tile data (18) before
        // Linux 6.4, and also tile configuration (17) from 6.4 on.
        let hidden: &[u32] = if self.name.ends_with("6.1") { &[18] } else { &[17, 18] };
        for component in hidden {
            *self.word(0xd, 0, Eax) &= !(1 << component);
            self.entries.retain(|entry| (entry.function, entry.index) != (0xd, *component));
        }
        if self.is_amd() {
            // Add the CPUID bits for SVM and for the `ARCH_CAPABILITIES` MSR, which KVM emulates on AMD.
            *self.word(0x8000_0001, 0, Ecx) |= 1 << 2;
            *self.word(7, 0, Edx) |= 1 << 29;
        } else {
            // Add these Intel features, one CPUID register per line: VMX and PDCM; SGX and processor trace; WAITPKG and
            // SGX launch control.
            *self.word(1, 0, Ecx) |= 1 << 5 | 1 << 15;
            *self.word(7, 0, Ebx) = *self.word(7, 0, Ebx) & !(1 << 6 | 1 << 13) | 1 << 2 | 1 << 25;
            *self.word(7, 0, Ecx) |= 1 << 5 | 1 << 30;
        }
        for cache in
            self.entries.iter_mut().filter(|it| [4, 0x8000_001d].contains(&it.function) && it.eax != 0)
        {
            // Set the cache sharing fields for a host with two threads per core and 128 threads per package.
            cache.eax |= if cache.index == 3 { 127 << 14 } else { 1 << 14 };
        }
        self
    }

    pub fn is_amd(&self) -> bool {
        self.name.starts_with("AMD")
    }

    pub fn cpuid(&self) -> CpuId {
        CpuId::from_entries(&self.entries).unwrap()
    }

    /// Returns a mutable reference to a CPUID register, adding its leaf if it is missing.
    pub fn word(&mut self, function: u32, index: u32, at: Register) -> &mut u32 {
        let found = self.entries.iter().position(|entry| (entry.function, entry.index) == (function, index));
        let position = found.unwrap_or_else(|| {
            self.entries.push(kvm_cpuid_entry2 { function, index, ..Default::default() });
            self.entries.len() - 1
        });
        register(&mut self.entries[position], at)
    }
}
