//! Tests of the readers for Proxmox, VMware and libvirt.

use super::*;
use crate::Machine;
use proptest::{prelude::*, sample::Index};

const PROXMOX: &str = include_str!("../../../../tests/imports/100.conf");
const VMX: &str = include_str!("../../../../tests/imports/web.vmx");
const LIBVIRT: &str = include_str!("../../../../tests/imports/web.xml");

fn read(bytes: impl AsRef<[u8]>) -> Result<Machine, OvfError> {
    let dialect = Dialect::of(bytes.as_ref()).ok_or(OvfError::NoMachine)?;
    Ok(dialect.parse(bytes.as_ref(), "unnamed")?.machines.remove(0))
}

fn keys(text: &str) -> Vec<String> {
    read(text).unwrap().disks.into_iter().map(|disk| disk.key).collect()
}

#[test]
fn the_boot_disk_comes_first_and_removed_disks_are_left_out() {
    assert_eq!(keys(PROXMOX), ["scsi0", "virtio1", "efidisk0"]);
    assert_eq!(keys(&PROXMOX.replace("ide2;", "ide2;virtio1;")), ["virtio1", "scsi0", "efidisk0"]);
    assert_eq!(keys(VMX), ["scsi0:2", "scsi0:10"]);
    assert_eq!(
        keys(&LIBVIRT.replace("order='1'", "order='2'").replace("bus='virtio'/>", "/><boot order='1'/>")),
        ["vda", "sda", "nvram"]
    );
    assert_eq!(read(PROXMOX).unwrap().others, ["option firewall of net0", "setting cpu", "snapshots"]);
}

#[test]
fn encodings_and_line_ends_make_no_difference() {
    for text in [PROXMOX, VMX, LIBVIRT] {
        let windows = format!("\u{feff}{}", text.replace('\n', " \r\n"));
        assert_eq!(read(&windows).unwrap(), read(text).unwrap());
        assert_eq!(read(Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes))), read(text));
    }
}

#[test]
fn host_devices_and_oversized_descriptors_are_refused() {
    for (text, cause) in [
        (format!("hostpci0: 01:00\n{PROXMOX}"), "passed through"),
        (format!("vmstate: local:state\n{PROXMOX}"), "suspended"),
        (format!("rootfs: local:subvol\narch: amd64\n{PROXMOX}"), "LXC"),
        (format!("{VMX}pciPassthru0.present = \"TRUE\""), "passed through"),
        (format!("{VMX}scsi0:4.present = \"TR"), "not a valid setting"),
        (LIBVIRT.replace("<devices>", "<devices><hostdev/>"), "passed through"),
        (LIBVIRT.replace("vda", "sda"), "twice"),
        (format!("<domain>{}{}</domain>", "<a>".repeat(50_000), "</a>".repeat(50_000)), "too many"),
        (format!("<!DOCTYPE domain [<!ENTITY a SYSTEM 'file'>]>{LIBVIRT}"), "not valid XML"),
    ] {
        let error = read(text).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

proptest! {
    #[test]
    fn all_dialects_agree_on_generated_vms(
        vcpus in 1..64_u64, mib in 1..1_u64 << 20, units in prop::collection::btree_set(0..26_u8, 1..8), file in "[a-zä%][a-zä% ]{0,9}",
    ) {
        let disks = |line: &dyn Fn(u8) -> String| units.iter().rev().map(|unit| line(*unit)).collect::<String>();
        let texts = [
            format!("cores: {vcpus}\nmemory: {mib}\n{}", disks(&|at| format!("scsi{at}: size=1G,file={file}{at}\n"))),
            format!("numvcpus = {vcpus}\nMEMSIZE=\"{mib}\"\n{}", disks(&|at| format!("scsi0:{at}.present=true\nscsi0:{at}.fileName=\"{file}{at}\"\n"))),
            format!("<domain><vcpu>{vcpus}</vcpu><memory>{}</memory><devices>{}</devices></domain>", mib << 10,
                disks(&|at| format!("<disk><source file='{file}{at}'/><target dev='sd{}'/></disk>", char::from(b'a' + at)))),
        ];
        for machine in texts.map(|text| read(text).unwrap()) {
            prop_assert_eq!((machine.vcpus, machine.memory_bytes), (vcpus, mib << 20));
            let files = Vec::from_iter(units.iter().map(|at| format!("{file}{at}")));
            prop_assert_eq!(Vec::from_iter(machine.disks.into_iter().filter_map(|it| it.file)), files);
        }
    }

    #[test]
    fn a_mutated_descriptor_is_refused_or_gives_printable_settings(
        edits in prop::collection::vec((any::<Index>(), 0..9_usize, "[0-9]{0,22}|[=:,\"|%<>\n\u{1b}é-]{1,3}"), 1..4),
    ) {
        for text in [PROXMOX, VMX, LIBVIRT] {
            let mut bytes = text.as_bytes().to_vec();
            for (at, len, new) in &edits {
                let at = at.index(bytes.len() - len);
                bytes.splice(at..at + len, new.bytes());
            }
            let Ok(Machine { name, others, vcpus, memory_bytes, .. }) = read(bytes) else { continue };
            prop_assert!(vcpus > 0 && memory_bytes > 0 && !(name + &others.concat()).contains(char::is_control));
        }
    }
}

#[test]
fn only_a_firewall_that_filters_more_than_spoofing_counts() {
    let has_firewall = |machine: Machine| machine.native.unwrap().has_firewall;
    for (rules, expected) in [
        ("[OPTIONS]\n\nenable: 1\n\n[RULES]\nIN SSH(ACCEPT)\n", true),
        ("\u{feff}[options]\r\npolicy_in: DROP\r\nenable:1 # on\r\n", true),
        ("[OPTIONS]\nenable: 0\n", false),
        ("[RULES]\nIN SSH(ACCEPT) # enable: 1\n", false),
    ] {
        let mut appliance = Dialect::Proxmox.parse(PROXMOX.as_bytes(), "unnamed").unwrap();
        files::add_firewall(&mut appliance, rules.as_bytes());
        assert_eq!(has_firewall(appliance.machines.remove(0)), expected, "{rules}");
    }
    for (filter, expected) in [("clean-traffic", false), ("no-mac-spoofing", false), ("only-ssh", true)] {
        let domain = LIBVIRT.replace("</interface>", &format!("<filterref filter='{filter}'/></interface>"));
        assert_eq!(has_firewall(read(domain).unwrap()), expected, "{filter}");
    }
}
