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
    NicBackend {
        nic: Nic { position: 0, model, mac, mtu, boot_index: rom.map(|_| 300), name: None },
        tap: 12,
        rom,
    }
}

fn windows() -> (Machine, Backends) {
    let host = CpuFeatures { address_bits: 46, ..CpuFeatures::default() };
    let machine = Machine {
        machine_type: MACHINE_TYPE_DEFAULT.to_owned(),
        vcpus: 4,
        cpu: CpuProfile::Level2Aes.resolve(&host, &host),
        cpu_identity: None,
        memory: ByteCount(8 << 30),
        hotplug_memory: ByteCount(0),
        pages: MemoryPages::Small,
        os: GuestOs::Windows,
        secure_boot: true,
        display: DisplayProtocol::Vnc,
        boot: vec![BootDevice::Disk, BootDevice::Cdrom],
        uuid: [1; 16],
        serial_number: None,
        generation: [2; 16],
        timezone: Some("Europe/Berlin".to_owned()),
        disk_profile: DiskProfile::Legacy,
    };
    let backends = Backends {
        qmp: 3,
        ram: 40,
        hotplug_ram: None,
        serial: 4,
        agent: 5,
        firmware: FirmwareFds::Uefi { code: 6, variables: 7 },
        vga_bios: 8,
        tpm: Some(9),
        kernel: None,
        disks: vec![disk(0, DiskModel::Sata)],
        cdroms: vec![Some(10), None],
        seed: Some(11),
        nic_buses: None,
        slot_table: None,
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
        hotplug_ram: Some(41),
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

/// Returns properties of the CPU that QEMU builds for a value of `-cpu`.
fn properties_of_qemu(model: &str, names: &[&str]) -> Vec<Value> {
    let mut command = skip::command("qemu-system-x86_64");
    command.args(["-S", "-nodefaults", "-display", "none", "-qmp", "stdio", "-cpu", model]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut qemu = command.spawn().expect("install qemu-system-x86");
    let path = "/machine/unattached/device[0]";
    let get = |property| json!({ "execute": "qom-get", "arguments": { "path": path, "property": property } });
    let (first, last) = (json!({ "execute": "qmp_capabilities" }), json!({ "execute": "quit" }));
    let mut input = qemu.stdin.take().unwrap();
    writeln!(input, "{first}{}{last}", names.iter().map(|name| get(name).to_string()).collect::<String>())
        .unwrap();
    let output = qemu.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let replies = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    replies.filter_map(|reply| reply.unwrap().get("return").cloned()).filter(|it| !it.is_object()).collect()
}

/// Returns the CPUID words that QEMU derives from our flags for `mask`, including those that it can't emulate.
fn words_of_qemu(mask: u32) -> [u64; CPU_WORDS] {
    let model = cpu::model(&CpuFeatures { words: [mask; CPU_WORDS], ..CpuFeatures::default() });
    let lists = properties_of_qemu(&model, &["feature-words", "filtered-features"]);
    let reported: Vec<Value> = lists.iter().flat_map(|list| list.as_array().unwrap().clone()).collect();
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

/// Returns the identity that QEMU gives a guest in a cluster with RSBA, for which it does not enforce the features.
fn identity_in_qemu(identity: CpuIdentity) -> Vec<String> {
    let mut machine = Machine { cpu_identity: Some(identity), os: GuestOs::Linux, ..windows().0 };
    machine.cpu.later.arch_capabilities = 1 << 2;
    let values = properties_of_qemu(
        &cpu::option(&machine, Accelerator::Kvm),
        &["vendor", "family", "model", "stepping", "model-id"],
    );
    values.iter().map(|it| it.to_string().trim_matches('"').to_owned()).collect()
}

#[test]
fn a_guest_gets_the_identity_that_linux_reports_for_the_host() {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap();
    let value = |key| {
        info.lines()
            .filter_map(|line| line.split_once(':'))
            .find(|it| it.0.trim() == key)
            .unwrap()
            .1
            .trim()
            .replace(',', "")
    };
    assert_eq!(
        identity_in_qemu(CpuIdentity::of_this_host()),
        ["vendor_id", "cpu family", "model", "stepping", "model name"].map(value)
    );
}

#[test]
fn an_extended_family_is_decoded_and_a_name_sets_no_property() {
    let genoa =
        CpuIdentity { vendor: "AuthenticAMD".into(), signature: 0x00a1_0f11, name: "EPYC,family=6".into() };
    assert_eq!(identity_in_qemu(genoa), ["AuthenticAMD", "25", "17", "1", "EPYCfamily=6"]);
}

#[test]
fn the_serial_number_names_the_seed_only_if_cloud_init_may_miss_it() {
    let (machine, backends) = windows();
    for (os, model, serial, expected) in [
        (GuestOs::Windows, DiskModel::Sata, "uuid", "01010101-0101-0101-0101-010101010101"),
        (GuestOs::Linux, DiskModel::Virtio, "a,sku=b", "a,,sku=b"),
        (GuestOs::Linux, DiskModel::VirtioScsi, "a", "a ds=nocloud-disk"),
    ] {
        let machine = Machine { os, serial_number: Some(serial.into()), ..machine.clone() };
        let backends = Backends { disks: vec![disk(0, model)], ..backends.clone() };
        let line = arguments(&machine, &backends, Accelerator::Kvm, Start::Boot);
        assert_eq!(
            Vec::from_iter(line.iter().filter_map(|it| it.strip_prefix("type=1,serial="))),
            [expected]
        );
    }
}

#[test]
fn only_the_offloads_that_a_machine_type_has_are_turned_off() {
    let count = |version| devices::without_newer_offloads(&format!("pc-q35-{version}")).len() / 2;
    assert_eq!(["7.2", "8.2", "10.0", "11.1", "rhel9.2.0"].map(count), [0, 3, 3, 7, 0]);
}
