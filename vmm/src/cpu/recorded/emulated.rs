//! Boots Debian's kernel under QEMU's emulation with the features that guests get on the recorded hosts.
//!
//! QEMU omits features that it can't emulate, such as AVX-512, XSAVES, shadow stacks and most mitigations, and has its
//! own MSRs. The test therefore shows that the remaining flags work together, but says nothing about KVM.

use super::checker::Processor;
use super::{NEWEST, chosen, each_cluster, hosts, named, released, vcpu};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tests::Running;
use types::{CpuProfile, MachineVersion};

/// Kernel message that shows a successful boot. The test guest has no root disk, so it can't get any further.
const BOOTED: &str = "Unable to mount root fs";

/// Boot timeout, far above the boot time on a busy host.
const BOOT_TIME_MAX: Duration = Duration::from_secs(180);

fn setting(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set: run `cargo xtask lab --processors`"))
}

fn qemu() -> Command {
    let mut command = Command::new(setting("PROCESSORS_QEMU"));
    command.args(["-accel", "tcg", "-nodefaults", "-display", "none", "-no-reboot", "-m", "256"]);
    command.args(["-L", "/usr/share/seabios", "-L", "/usr/share/qemu"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

/// Returns the CPU flags that this QEMU can emulate.
fn emulated_flags() -> BTreeSet<String> {
    let mut child = qemu().args(["-machine", "none", "-qmp", "stdio"]).spawn().unwrap();
    let commands = r#"{"execute": "qmp_capabilities"}
        {"execute": "query-cpu-model-expansion", "arguments": {"type": "full", "model": {"name": "max"}}}
        {"execute": "quit"}"#;
    let mut input = child.stdin.take().unwrap();
    writeln!(input, "{commands}").unwrap();
    let output = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    let model: serde_json::Value =
        output.lines().find(|line| line.contains("props")).unwrap().parse().unwrap();
    let properties = model["return"]["model"]["props"].as_object().unwrap();
    properties.iter().filter(|(_, value)| **value == true).map(|(name, _)| name.clone()).collect()
}

/// Builds QEMU's `-cpu` value in two parts: vendor with flags, and family with model.
fn cpu_option(guest: &Processor, emulated: &BTreeSet<String>) -> (String, String) {
    let vendor = if guest.is_amd() { "AuthenticAMD" } else { "GenuineIntel" };
    let mut flags = guest.flags();
    // Add XSAVEOPT, because QEMU's emulation refuses CR4.OSXSAVE if CPUID leaf 0xd.1 is empty (`cr4_reserved_bits`), as
    // it is with x86-64-v3. KVM checks leaf 1 instead.
    if flags.contains("xsave") {
        flags.insert("xsaveopt".to_owned());
    }
    let flags: Vec<_> = flags.intersection(emulated).map(|flag| format!("{flag}=on")).collect();
    let signature = guest.leaf(1, 0)[0];
    let family = (signature >> 8 & 0xf) + (signature >> 20 & 0xff);
    let model = signature >> 4 & 0xf | signature >> 12 & 0xf0;
    let identity =
        format!("family={family},model={model},stepping={},level=13,xlevel=0x80000008", signature & 0xf);
    (format!("base,vendor={vendor},{}", flags.join(",")), identity)
}

/// Boots the kernel and returns the boot time, or the console output if the boot fails or exceeds `limit`.
fn boot((flags, identity): (&str, &str), limit: Duration) -> Result<Duration, String> {
    let mut command = qemu();
    command.args(["-cpu", &format!("{flags},{identity}"), "-kernel", &setting("PROCESSORS_KERNEL")]);
    command.args(["-serial", "stdio", "-append", "console=ttyS0 panic=-1 cryptomgr.notests"]);
    let began = Instant::now();
    let mut running = Running(command.spawn().unwrap());
    let (output, (sender, lines)) = (BufReader::new(running.stdout.take().unwrap()), mpsc::channel());
    std::thread::spawn(move || {
        output.split(b'\n').map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let mut console = String::new();
    while let Ok(line) = lines.recv_timeout(limit.saturating_sub(began.elapsed())) {
        let line = String::from_utf8_lossy(&line);
        console.extend([&line, "\n"]);
        if line.contains(BOOTED) {
            return Ok(began.elapsed());
        }
        if line.contains("Call Trace") {
            break;
        }
    }
    Err(console)
}

#[test]
#[ignore = "minutes, with a kernel and a QEMU that are fetched: `cargo xtask test --long`"]
#[expect(clippy::print_stdout, reason = "progress of a long test")]
fn debian_boots_with_every_feature_set_and_hangs_with_that_of_version_0_2() {
    let emulated = emulated_flags();
    assert!(emulated.contains("fsrm") && emulated.contains("avx2"), "this QEMU is too old: {emulated:?}");
    let mut sets = BTreeMap::new();
    for version in [NEWEST, MachineVersion::AGENT] {
        each_cluster(&hosts::listed(), |host, other, profile, case| {
            let guest = vcpu(host, chosen(host, other, profile, version), version, 0, 1);
            let (flags, identity) = cpu_option(&guest, &emulated);
            sets.entry(flags).or_insert_with(|| (identity, format!("{case}, version {version}")));
        });
    }
    let mut slowest = Duration::ZERO;
    for (number, (flags, (identity, case))) in sets.iter().enumerate() {
        let took =
            boot((flags, identity), BOOT_TIME_MAX).unwrap_or_else(|text| panic!("{case}: {flags}\n{text}"));
        println!("{} of {}: {case}: {took:.1?}", number + 1, sets.len());
        slowest = slowest.max(took);
    }
    let (flags, identity) = cpu_option(&released(&named("AMD Genoa 6.1"), CpuProfile::Level3), &emulated);
    assert!(
        sets.contains_key(&flags.replace("fsrm=on,", "")),
        "FSRM is the only difference to a set that boots"
    );
    let console = boot((&flags, &identity), 3 * slowest).expect_err("FSRM without ERMS stops this kernel");
    assert!(console.contains("Linux version 6.1"), "the control did not start: {console}");
    println!("the control ends with: {}", console.lines().last().unwrap_or_default());
}
