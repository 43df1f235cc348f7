//! Recorded command lines, and the CPU flags against the real QEMU.

use super::*;
use serde_json::Value;
use std::io::Write as _;
use std::process::Stdio;
use types::cpu::{CPU_WORDS, WORDS};
use types::pc::{MACHINE_TYPE_DEFAULT, NicModel};
use types::{CpuProfile, MacAddress};

fn disk(position: u8, model: DiskModel) -> (Disk, RawFd) {
    let disk = Disk::new(position, model, &format!("disk,{position}"), 80 << 30);
    (Disk { boot_index: Some(100 + u32::from(position)), ..disk }, 20 + RawFd::from(position))
}

fn nic(model: NicModel, rom: Option<RawFd>) -> NicBackend {
    let (mac, mtu) = (MacAddress([2, 0, 0, 0, 0, 1]), 9000.try_into().ok());
    NicBackend { nic: Nic { position: 0, model, mac, mtu, boot_index: rom.map(|_| 300) }, tap: 12, rom }
}

fn windows() -> (Machine, Backends) {
    let host = CpuFeatures { address_bits: 46, ..CpuFeatures::default() };
    let machine = Machine {
        machine_type: MACHINE_TYPE_DEFAULT.to_owned(),
        vcpus: 4,
        cpu: CpuProfile::Level2Aes.resolve(&host, &host),
        memory: ByteCount(8 << 30),
        hotplug_memory: ByteCount(0),
        pages: MemoryPages::Small,
        os: GuestOs::Windows,
        secure_boot: true,
        display: DisplayProtocol::Vnc,
        boot: vec![BootDevice::Disk, BootDevice::Cdrom],
        uuid: [1; 16],
        generation: [2; 16],
        timezone: Some("Europe/Berlin".to_owned()),
        disk_profile: DiskProfile::Legacy,
    };
    let backends = Backends {
        qmp: 3,
        serial: 4,
        agent: 5,
        firmware: FirmwareFds::Uefi { code: 6, variables: 7 },
        vga_bios: 8,
        tpm: Some(9),
        kernel: None,
        disks: vec![disk(0, DiskModel::Sata)],
        cdroms: vec![Some(10), None],
        seed: Some(11),
        nics: vec![nic(NicModel::E1000e, None)],
    };
    (machine, backends)
}

/// A difference from the record usually changes the hardware of running and suspended VMs.
fn assert_recorded(name: &str, arguments: &[String]) {
    let text = arguments.join(" ").replace(" -", "\n-") + "\n";
    let path = format!("{}/recorded/{name}.args", env!("CARGO_MANIFEST_DIR"));
    assert_eq!(text, std::fs::read_to_string(path).unwrap(), "a released command line must not change");
}

#[test]
fn a_windows_guest_gets_the_recorded_machine() {
    let (machine, backends) = windows();
    assert_recorded("windows", &arguments(&machine, &backends, Accelerator::Kvm, Start::Boot));
}

#[test]
fn a_guest_with_every_other_device_gets_the_recorded_machine() {
    let (machine, backends) = windows();
    let machine = Machine {
        cpu: CpuFeatures { words: [u32::MAX; CPU_WORDS], ..machine.cpu },
        hotplug_memory: ByteCount(1 << 30),
        os: GuestOs::Linux,
        secure_boot: false,
        display: DisplayProtocol::Spice,
        timezone: None,
        ..machine
    };
    let backends = Backends {
        firmware: FirmwareFds::Bios(6),
        tpm: None,
        kernel: Some(Kernel { image: 7, initrd: Some(9), cmdline: "console=ttyS0,115200".to_owned() }),
        disks: vec![disk(0, DiskModel::Virtio), disk(1, DiskModel::Pvscsi), disk(15, DiskModel::LsiSas)],
        nics: vec![nic(NicModel::Virtio, Some(13))],
        ..backends
    };
    assert_recorded("linux", &arguments(&machine, &backends, Accelerator::Kvm, Start::Incoming));
}

#[test]
fn modern_disks_get_the_recorded_options() {
    let (machine, backends) = windows();
    let machine = Machine { vcpus: 16, ..machine };
    let backends = Backends { disks: vec![disk(0, DiskModel::Virtio), disk(1, DiskModel::Sata)], ..backends };
    let [legacy, mut modern] = [DiskProfile::Legacy, DiskProfile::Modern].map(|disk_profile| {
        arguments(&Machine { disk_profile, ..machine.clone() }, &backends, Accelerator::Kvm, Start::Boot)
    });
    modern.retain(|argument| !legacy.contains(argument));
    assert_recorded("modern-disks", &[modern.join("\n")]);
}

/// Returns the CPUID words that QEMU derives from our flags for `mask`, including those that it can't emulate.
fn words_of_qemu(mask: u32) -> [u64; CPU_WORDS] {
    let model = cpu::model(&CpuFeatures { words: [mask; CPU_WORDS], ..CpuFeatures::default() });
    let mut command = skip::command("qemu-system-x86_64");
    command.args(["-S", "-nodefaults", "-display", "none", "-qmp", "stdio", "-cpu", &model]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut qemu = command.spawn().expect("install qemu-system-x86");
    let path = "/machine/unattached/device[0]";
    let get = |property| json!({ "execute": "qom-get", "arguments": { "path": path, "property": property } });
    let (first, last) = (json!({ "execute": "qmp_capabilities" }), json!({ "execute": "quit" }));
    let mut input = qemu.stdin.take().unwrap();
    writeln!(input, "{first}{}{}{last}", get("feature-words"), get("filtered-features")).unwrap();
    let output = qemu.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let replies = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let reported: Vec<Value> =
        replies.filter_map(|reply| reply.unwrap()["return"].as_array().cloned()).flatten().collect();
    WORDS.map(|word| {
        let is_word = |it: &&Value| {
            it["cpuid-input-eax"] == word.leaf
                && it["cpuid-input-ecx"].as_u64().unwrap_or(0) == u64::from(word.index)
                && it["cpuid-register"] == format!("{:?}", word.register).to_uppercase()
        };
        reported.iter().filter(is_word).fold(0, |bits, it| bits | it["features"].as_u64().unwrap())
    })
}

#[test]
fn qemu_sets_the_bit_that_each_cpu_flag_stands_for() {
    let (base, all) = (words_of_qemu(0), words_of_qemu(u32::MAX));
    // Each bit position has its own pattern across these masks.
    for mask in [0xaaaa_aaaa, 0xcccc_cccc, 0xf0f0_f0f0, 0xff00_ff00, 0xffff_0000] {
        let words = words_of_qemu(mask);
        // QEMU derives the XSAVE words from others, and has KVM's word only with KVM.
        for at in (0..CPU_WORDS).filter(|at| ![0xd, 0x4000_0001].contains(&WORDS[*at].leaf)) {
            assert_ne!(all[at], base[at], "{:?}", WORDS[at]);
            assert_eq!(words[at], base[at] | all[at] & u64::from(mask), "{:?}, mask {mask:#x}", WORDS[at]);
        }
    }
}
