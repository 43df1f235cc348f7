//! Tests the guest CPU model against CPUID recordings of real servers, for every host, CPU profile and pair of hosts in
//! a cluster.

mod checker;
mod emulated;
mod hosts;

use super::model::CpuModel;
use checker::Processor;
use hosts::Host;
use kvm_host::cpuid::{Topology, cpuid_of, host_features, missing_features};
use std::collections::BTreeSet;
use types::cpu::ARCH_CAPABILITIES_KNOWN;
use types::cpu::Register::{Eax, Ebx, Ecx, Edx};
use types::{CpuFeatures, CpuProfile, LaterFeatures, MachineVersion};

const NEWEST: MachineVersion = MachineVersion::CONSISTENT_CPU;

/// Features in the recordings that guests don't get with the `host` profile, and the reason for each.
const HIDDEN: [(&str, &str); 6] = [
    ("cmp-legacy", "it announces several cores, and this guest has one; QEMU omits it, too"),
    ("amx-tile amx-bf16 amx-int8 amx-fp16 xfd", "the state of AMX is not saved"),
    ("avx10", "its leaf is not shown; AVX10.1 has the instructions of AVX-512, which are"),
    ("dtes64 ds perfctr-core", "performance counters do not migrate"),
    ("tsx-ldtrk", "it controls transactions, which these hosts have turned off"),
    ("TSX_CTRL", "its MSR does not migrate; KVM aborts transactions for guests without RTM"),
];

/// Returns the CPU features that a host reports to a pool whose guests boot with machine version `version`.
fn reported(host: &Host, version: MachineVersion) -> CpuFeatures {
    let features = host_features(&host.cpuid(), true, host.arch_capabilities & ARCH_CAPABILITIES_KNOWN);
    match version {
        NEWEST => features,
        MachineVersion::AGENT => features.without_mitigations(),
        _ => CpuFeatures { later: LaterFeatures::default(), ..features.without_mitigations() },
    }
}

/// Returns the CPU features that the pool chooses for a guest on `host`, in a cluster with `other`.
fn chosen(host: &Host, other: &Host, profile: CpuProfile, version: MachineVersion) -> CpuFeatures {
    let here = reported(host, version);
    let common = here.common(&reported(other, version));
    if version == NEWEST {
        profile.resolve_consistent(&here, &common, None)
    } else {
        profile.resolve(&here, &common)
    }
}

fn vcpu(host: &Host, wanted: CpuFeatures, version: MachineVersion, index: u32, vcpus: u32) -> Processor {
    let (topology, told) = (Topology { vcpus, has_deadline_timer: true }, host.arch_capabilities);
    let model =
        CpuModel::new(host.cpuid(), told & ARCH_CAPABILITIES_KNOWN, wanted, topology, version).unwrap();
    Processor {
        entries: model.cpuid(index).as_slice().to_vec(),
        arch_capabilities: model.arch_capabilities(),
    }
}

/// Returns the only vCPU of a guest in a single-host cluster.
fn alone(host: &Host, profile: CpuProfile, version: MachineVersion) -> Processor {
    vcpu(host, chosen(host, host, profile, version), version, 0, 1)
}

/// Returns the only vCPU of a guest in a single-host cluster, as release 0.2 built it.
fn released(host: &Host, profile: CpuProfile) -> Processor {
    let shown = chosen(host, host, profile, MachineVersion::AGENT);
    let cpuid = cpuid_of(&host.cpuid(), Topology { vcpus: 1, has_deadline_timer: true }, 0, &shown);
    Processor { entries: cpuid.as_slice().to_vec(), arch_capabilities: shown.later.arch_capabilities }
}

fn named(name: &str) -> Host {
    hosts::listed().into_iter().find(|host| host.name == name).unwrap()
}

fn each_cluster(hosts: &[Host], mut visit: impl FnMut(&Host, &Host, CpuProfile, &str)) {
    for host in hosts {
        for other in hosts {
            for profile in CpuProfile::ALL {
                visit(host, other, profile, &format!("{profile} on {} beside {}", host.name, other.name));
            }
        }
    }
}

#[test]
fn every_profile_in_every_cluster_is_a_processor_that_could_exist_and_can_migrate() {
    for hosts in [hosts::listed(), hosts::recorded()] {
        each_cluster(&hosts, |host, other, profile, case| {
            let wanted = chosen(host, other, profile, NEWEST);
            let guest = vcpu(host, wanted, NEWEST, 2, 3);
            assert_eq!(guest.faults(2, 3), [""; 0], "{case}");
            if profile == CpuProfile::Host || host.is_amd() != other.is_amd() {
                return;
            }
            let target = reported(other, NEWEST);
            assert_eq!(wanted.missing_in(&target), [""; 0], "{case}");
            assert_eq!(missing_features(&guest.entries, &target), [""; 0], "{case}");
            // Check that the guest would see the same CPU features and XSAVE layout on the migration target.
            let there = vcpu(other, wanted, NEWEST, 2, 3);
            assert_eq!(guest.flags(), there.flags(), "{case}");
            assert!((0..32).all(|at| guest.leaf(0xd, at) == there.leaf(0xd, at)), "{case}");
            // The guest must see the RRSBA vulnerability bit if either host has it, and an immunity bit only if both
            // hosts have it.
            let (one, two, rrsba) = (host.arch_capabilities, other.arch_capabilities, 1 << 19);
            assert_eq!(guest.arch_capabilities & rrsba, (one | two) & rrsba, "{case}");
            assert_eq!(guest.arch_capabilities & !rrsba & !(one & two), 0, "{case}");
        });
    }
}

#[test]
fn older_machine_versions_boot_with_a_subset_that_has_no_contradictions() {
    for version in [MachineVersion::FIRST, MachineVersion::AGENT] {
        each_cluster(&hosts::listed(), |host, other, profile, case| {
            let wanted = chosen(host, other, profile, version);
            let guest = vcpu(host, wanted, version, 0, 1);
            assert_eq!(guest.contradictions(), [""; 0], "{case}, version {version}");
            assert_eq!(missing_features(&guest.entries, &wanted), [""; 0], "{case}, version {version}");
        });
    }
}

#[test]
fn a_guest_that_version_0_2_booted_still_fits_its_host_at_level_6() {
    for host in hosts::listed() {
        let now = reported(&host, NEWEST);
        for profile in CpuProfile::ALL {
            assert_eq!(chosen(&host, &host, profile, MachineVersion::AGENT).missing_in(&now), [""; 0]);
            assert_eq!(missing_features(&released(&host, profile).entries, &now), [""; 0], "{}", host.name);
        }
    }
}

#[test]
fn the_checker_finds_the_faults_of_version_0_2() {
    let cases = [
        ("AMD Genoa 6.1", CpuProfile::Level3, "fsrm without erms"),
        ("Intel Ice Lake 6.1", CpuProfile::Level2, "fsrm without erms"),
        ("Intel Sapphire Rapids 6.1", CpuProfile::HostCommon, "XSAVE state 0x20000 does not fit amx-tile"),
        ("Intel Sapphire Rapids 6.18", CpuProfile::Level2, "avx512-fp16 without avx512bw"),
        ("AMD Milan 6.18", CpuProfile::Level3, "shstk without xsaves"),
        ("AMD Milan 6.1", CpuProfile::Host, "perfctr-core without its registers"),
        ("Intel Granite Rapids 6.18", CpuProfile::Host, "avx10 without its leaf"),
        ("Intel Ice Lake 6.1", CpuProfile::Level3, "linear address bits"),
    ];
    for (name, profile, fault) in cases {
        let faults = released(&named(name), profile).faults(0, 1);
        assert!(faults.iter().any(|found| found == fault), "{profile} on {name}: {faults:?}");
    }
}

#[test]
fn each_difference_from_the_recordings_is_intended() {
    let mut hidden = BTreeSet::new();
    for (recorded, listed) in hosts::recorded().into_iter().zip(hosts::listed()) {
        let ours = alone(&listed, CpuProfile::Host, NEWEST);
        let theirs = Processor { entries: recorded.entries, arch_capabilities: recorded.arch_capabilities };
        assert_eq!(ours.flags().difference(&theirs.flags()).count(), 0, "{}", listed.name);
        hidden.extend(theirs.flags().difference(&ours.flags()).cloned());
        match theirs.arch_capabilities ^ ours.arch_capabilities {
            0 => {}
            0x80 => drop(hidden.insert("TSX_CTRL".to_owned())),
            other => panic!("{}: ARCH_CAPABILITIES differs in {other:#x}", listed.name),
        }
        for (leaf, register) in [(1, 0), (0x4000_0001, 0), (0x8000_0008, 0)] {
            assert_eq!(ours.leaf(leaf, 0)[register], theirs.leaf(leaf, 0)[register], "{}", listed.name);
        }
    }
    let intended = HIDDEN.iter().flat_map(|(flags, _)| flags.split(' ')).map(str::to_owned);
    assert_eq!(hidden, intended.collect());
}

#[test]
fn a_level_has_the_instructions_of_its_definition_and_the_protections_of_its_hosts() {
    let v2 = "cx16 lahf-lm popcnt pni sse4.1 sse4.2 ssse3";
    let v3 = "avx avx2 bmi1 bmi2 f16c fma abm movbe xsave";
    let beyond = "avx512f avx512-fp16 serialize fsrm clzero wbnoinvd rdrand";
    for host in hosts::listed() {
        let all = alone(&host, CpuProfile::Host, NEWEST).flags();
        let [two, three] =
            [CpuProfile::Level2, CpuProfile::Level3].map(|it| alone(&host, it, NEWEST).flags());
        assert!(v2.split(' ').all(|flag| two.contains(flag) && three.contains(flag)), "{}", host.name);
        assert!(v3.split(' ').all(|flag| !two.contains(flag) && three.contains(flag)), "{}", host.name);
        assert!(beyond.split(' ').all(|flag| !three.contains(flag)), "{}", host.name);
        for flag in
            "smep smap md-clear spec-ctrl ssbd bhi-ctrl ibpb auto-ibrs verw-clear tsa-sq-no sbpb".split(' ')
        {
            assert_eq!(two.contains(flag), all.contains(flag), "{flag} on {}", host.name);
        }
        assert_eq!(three.contains("shstk"), all.contains("shstk"), "{}", host.name);
    }
}

#[test]
fn the_topology_holds_for_any_number_of_vcpus() {
    for host in ["AMD Genoa 6.18", "Intel Granite Rapids 6.18"].map(named) {
        let wanted = chosen(&host, &host, CpuProfile::Host, NEWEST);
        for vcpus in [1, 2, 5, 64, 65, 255] {
            for index in [0, vcpus - 1] {
                assert_eq!(
                    vcpu(&host, wanted, NEWEST, index, vcpus).faults(index, vcpus),
                    [""; 0],
                    "{vcpus}"
                );
            }
        }
    }
}

#[test]
fn a_host_that_lacks_any_one_feature_still_gives_a_processor_that_could_exist() {
    let words =
        [(1, 0, Ecx), (7, 0, Ebx), (7, 0, Ecx), (7, 0, Edx), (0xd, 0, Eax), (0xd, 1, Eax), (0xd, 1, Ecx)];
    for host in ["AMD Genoa 6.18", "Intel Granite Rapids 6.18"].map(named) {
        for (leaf, index, register) in words.into_iter().chain([(0x8000_0008, 0, Ebx)]) {
            for bit in 0..32 {
                let mut other = host.clone();
                *other.word(leaf, index, register) &= !(1 << bit);
                let guest = vcpu(&host, chosen(&host, &other, CpuProfile::HostCommon, NEWEST), NEWEST, 0, 1);
                assert_eq!(
                    guest.faults(0, 1),
                    [""; 0],
                    "{leaf:#x}.{index} {register:?} {bit} of {}",
                    host.name
                );
            }
        }
    }
}

#[test]
fn features_of_future_processors_are_hidden() {
    let mut host = named("Intel Granite Rapids 6.18");
    let before = alone(&host, CpuProfile::Host, NEWEST);
    // Give the host features that guests must not see: FRED, LKGS, APX with its XSAVE state, and a CPUID bit that is
    // still undefined.
    *host.word(7, 1, Eax) |= 0b11 << 17;
    *host.word(7, 1, Edx) |= 1 << 21;
    *host.word(0xd, 0, Eax) |= 1 << 19;
    *host.word(0xd, 19, Eax) = 128;
    *host.word(7, 2, Edx) |= 1 << 30;
    assert_eq!(alone(&host, CpuProfile::Host, NEWEST).entries, before.entries);
}
