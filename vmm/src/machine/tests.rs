//! Tests of vCPU registers under this host's KVM.

use super::*;
use crate::cpu::reset::{MSR_MISC_ENABLE, MSR_MTRR_DEFAULT_TYPE, write_msr};
use std::sync::mpsc;
use types::ByteCount;

const VERSIONS: [MachineVersion; 3] =
    [MachineVersion::FIRST, MachineVersion::AGENT, MachineVersion::CONSISTENT_CPU];

/// Creates a machine whose vCPUs start with the fast-strings bit of IA32_MISC_ENABLE clear, as under hardware-assisted
/// KVM. Some other KVM implementations set that bit themselves.
fn machine(version: MachineVersion) -> Machine {
    let bare = MachineConfig::bare(ByteCount(8 << 20), mpsc::channel().0);
    skip::require(skip::Need::Kvm);
    let machine = Machine::new(MachineConfig { version, vcpus: 3, ..bare }).unwrap();
    for vcpu in &machine.vcpus {
        write_msr(&vcpu.fd(), MSR_MISC_ENABLE, 0x1800).unwrap();
    }
    machine
}

fn booted(version: MachineVersion) -> Machine {
    let machine = machine(version);
    machine.prepare_entry(boot::Entry::Linux64 { address: 0x10_0000 }).unwrap();
    machine
}

/// Creates a machine from another's saved state, as after a migration or a suspend.
fn restored(from: &Machine) -> Machine {
    let bytes = from.save().unwrap().encode().unwrap();
    let machine = machine(from.version);
    machine.load(&MachineState::decode(&bytes).unwrap()).unwrap();
    machine
}

fn msr_of_each(machine: &Machine, msr: u32) -> Vec<u64> {
    machine.vcpus.iter().map(|vcpu| read_msrs(&vcpu.fd(), &[msr]).unwrap()[0].data).collect()
}

#[test]
fn every_vcpu_of_every_version_boots_with_fast_strings_and_keeps_them() {
    for version in VERSIONS {
        let first = booted(version);
        assert_eq!(msr_of_each(&first, MSR_MISC_ENABLE), [0x1801; 3], "version {version}");
        assert_eq!(msr_of_each(&restored(&first), MSR_MISC_ENABLE), [0x1801; 3], "version {version}");
    }
}

#[test]
fn version_3_boots_with_write_back_memory_and_keeps_its_mtrrs_over_two_migrations() {
    assert_eq!(msr_of_each(&booted(MachineVersion::AGENT), MSR_MTRR_DEFAULT_TYPE), [0; 3]);
    let first = booted(MachineVersion::CONSISTENT_CPU);
    assert_eq!(msr_of_each(&first, MSR_MTRR_DEFAULT_TYPE), [0x806; 3]);
    write_msr(&first.vcpus[1].fd(), 0x200, 0xc000_0000).unwrap();
    write_msr(&first.vcpus[2].fd(), MSR_MTRR_DEFAULT_TYPE, 0).unwrap();
    let third = restored(&restored(&first));
    assert_eq!(msr_of_each(&third, MSR_MTRR_DEFAULT_TYPE), [0x806, 0x806, 0]);
    assert_eq!(msr_of_each(&third, 0x200), [0, 0xc000_0000, 0]);
    assert_eq!(*third.cpuids(), *first.cpuids());
}

#[test]
fn a_restored_guest_keeps_a_processor_that_a_new_boot_would_correct() {
    let first = machine(MachineVersion::AGENT);
    // Simulate a guest booted by an older release, whose CPUID had the FSRM flag set but ERMS clear.
    for entry in first.cpuids().iter_mut().flatten().filter(|entry| (entry.function, entry.index) == (7, 0)) {
        (entry.ebx, entry.edx) = (entry.ebx & !(1 << 9), entry.edx | 1 << 4);
    }
    let third = restored(&restored(&first));
    assert_eq!(*third.cpuids(), *first.cpuids());
    assert_ne!(*third.cpuids(), *machine(MachineVersion::AGENT).cpuids());
    assert_eq!(msr_of_each(&third, MSR_MISC_ENABLE), [0x1800; 3]);
}

#[test]
fn kvm_provides_the_reset_values_that_the_machine_does_not_set() {
    let machine = booted(MachineVersion::CONSISTENT_CPU);
    assert_eq!(msr_of_each(&machine, 0x277), [0x0007_0406_0007_0406; 3], "PAT");
    for msr in [0x174, 0x175, 0x176, 0xc000_0081, 0xc000_0082, 0xc000_0083, 0xc000_0084, 0xc000_0102] {
        assert_eq!(msr_of_each(&machine, msr), [0; 3], "{msr:#x}");
    }
    let first = machine.vcpus[0].fd();
    let xsave = first.get_xsave().unwrap().region;
    assert_eq!((xsave[0] & 0xffff, xsave[6]), (0x37f, 0x1f80), "FCW and MXCSR");
    assert_eq!(first.get_lapic().unwrap().regs[0x351] & 7, 7, "LINT0 is ExtINT");
}

#[test]
fn version_3_has_a_brand_string() {
    let machine = machine(MachineVersion::CONSISTENT_CPU);
    let brand = machine.cpuids()[0].iter().find(|entry| entry.function == 0x8000_0002).map(|entry| entry.eax);
    assert_eq!(brand, Some(std::arch::x86_64::__cpuid(0x8000_0002).eax));
}
