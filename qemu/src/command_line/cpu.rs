//! Translates the pool's CPU features into QEMU's `-cpu` option.
//!
//! The base model is `qemu64`, as for Proxmox's x86-64-v2 and -v3 models. Only flags of QEMU 7.2 are used, so that every
//! supported QEMU builds the same CPU. Newer features stay hidden.

use super::Machine;
use types::CpuFeatures;
use types::cpu::ARCH_CAPABILITIES_RSBA;
use types::pc::{Accelerator, GuestOs};

/// QEMU's flags as `bit:name`, for each word of [`types::cpu::WORDS`]. Those of `qemu64` are left out.
const FLAGS: [&str; types::cpu::CPU_WORDS] = [
    "1:pclmulqdq 9:ssse3 12:fma 17:pcid 19:sse4.1 20:sse4.2 21:x2apic 22:movbe 23:popcnt 24:tsc-deadline 25:aes \
     26:xsave 28:avx 29:f16c 30:rdrand",
    "1:vme 27:ss",
    "2:arat",
    "0:fsgsbase 1:tsc-adjust 3:bmi1 5:avx2 7:smep 8:bmi2 9:erms 10:invpcid 16:avx512f 17:avx512dq 18:rdseed 19:adx \
     20:smap 21:avx512ifma 23:clflushopt 24:clwb 28:avx512cd 29:sha-ni 30:avx512bw 31:avx512vl",
    "1:avx512vbmi 2:umip 3:pku 6:avx512vbmi2 8:gfni 9:vaes 10:vpclmulqdq 11:avx512vnni 12:avx512bitalg \
     14:avx512-vpopcntdq 16:la57 22:rdpid 25:cldemote 27:movdiri 28:movdir64b",
    "4:fsrm 8:avx512-vp2intersect 10:md-clear 14:serialize 23:avx512-fp16 26:spec-ctrl 27:stibp 31:ssbd",
    "4:avx-vnni 5:avx512-bf16",
    // QEMU derives the XSAVE components from the features.
    "",
    "0:xsaveopt 1:xsavec 2:xgetbv1 3:xsaves",
    "4:cr8legacy 5:abm 6:sse4a 7:misalignsse 8:3dnowprefetch 9:osvw 11:xop 16:fma4 21:tbm",
    "22:mmxext 25:fxsr-opt 26:pdpe1gb 27:rdtscp",
    "0:clzero 2:xsaveerptr 9:wbnoinvd 12:ibpb 14:ibrs 15:amd-stibp 24:amd-ssbd 25:virt-ssbd 26:amd-no-ssb",
    "7:kvm-pv-unhalt 9:kvm-pv-tlb-flush 11:kvm-pv-ipi 12:kvm-poll-control 13:kvm-pv-sched-yield 14:kvm-asyncpf-int",
];

/// The flags that `qemu64` has with KVM although a host may lack them, by word.
const DEFAULT_FLAGS: [(usize, &str); 4] = [
    (0, "0:pni 13:cx16 21:x2apic"),
    (1, "2:de 7:mce 11:sep 12:mtrr 14:mca 16:pat 17:pse36"),
    (9, "0:lahf-lm"),
    (12, "1:kvm-nopiodelay 4:kvm-asyncpf 5:kvm-steal-time 6:kvm-pv-eoi"),
];

/// The flags of the register `ARCH_CAPABILITIES`.
const ARCH_CAPABILITIES: &str =
    "0:rdctl-no 1:ibrs-all 3:skip-l1dfl-vmentry 4:ssb-no 5:mds-no 6:pschange-mc-no 8:taa-no";

/// Hyper-V enlightenments. An idle Windows wastes CPU time without `stimer`. `reenlightenment` and `passthrough` are
/// left out, because they restrict migration.
const HYPER_V: &str = "hv-relaxed=on,hv-vapic=on,hv-spinlocks=0x1fff,hv-vpindex=on,hv-runtime=on,hv-time=on,hv-synic=on,\
    hv-stimer=on,hv-stimer-direct=on,hv-tlbflush=on,hv-ipi=on,hv-frequencies=on,hv-reset=on";

/// The emulated CPU, which does not depend on the host: x86-64-v2 with AES and RDRAND. Linux takes PCLMULQDQ for granted
/// where there is AES.
const EMULATED: &str = "qemu64,svm=off,ssse3=on,sse4.1=on,sse4.2=on,popcnt=on,aes=on,pclmulqdq=on,rdrand=on";

fn names(flags: &'static str, word: u64) -> impl Iterator<Item = &'static str> {
    flags.split_whitespace().filter_map(move |flag| {
        let (bit, name) = flag.split_once(':')?;
        (word >> bit.parse::<u32>().ok()? & 1 == 1).then_some(name)
    })
}

/// Returns the model and flags for known features.
pub(super) fn model(features: &CpuFeatures) -> String {
    let words = FLAGS.into_iter().zip(features.words);
    let mut flags: Vec<_> = words.flat_map(|(flags, word)| names(flags, word.into())).collect();
    if features.later.arch_capabilities != 0 {
        flags.push("arch-capabilities");
        flags.extend(names(ARCH_CAPABILITIES, features.later.arch_capabilities));
    }
    let lacking =
        DEFAULT_FLAGS.into_iter().flat_map(|(at, flags)| names(flags, (!features.words[at]).into()));
    let base = lacking.fold("qemu64".to_owned(), |model, flag| format!("{model},{flag}=off"));
    flags.iter().fold(base, |model, flag| format!("{model},{flag}=on"))
}

/// Returns the value of `-cpu`.
pub(super) fn option(machine: &Machine, accelerator: Accelerator) -> String {
    let features = &machine.cpu;
    let cpu = match accelerator {
        Accelerator::Tcg => return EMULATED.to_owned(),
        Accelerator::Kvm if features.is_unknown() => "host,vmx=off,svm=off,pmu=off".to_owned(),
        Accelerator::Kvm => {
            // KVM offers RSBA only on an affected host, and `enforce` would keep the guest from all others.
            let has_rsba = machine.cpu_identity.is_some()
                && features.later.arch_capabilities & ARCH_CAPABILITIES_RSBA != 0;
            let check = if has_rsba { "rsba=on" } else { "enforce=on" };
            let identity = machine.cpu_identity.as_ref().map(|it| format!(",{}", it.properties()));
            format!(
                "{},phys-bits={},{check}{}",
                model(features),
                features.address_bits,
                identity.unwrap_or_default()
            )
        }
    };
    if machine.os == GuestOs::Windows { format!("{cpu},{HYPER_V}") } else { cpu }
}
