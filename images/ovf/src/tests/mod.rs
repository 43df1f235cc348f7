//! Tests of parsing OVF descriptors as the various virtualization products export them.

mod disks;

use crate::{Appliance, Disk, Hardware, MACHINES_MAX, Machine, Nic, OvfError, Start, parse, write};

const HEAD: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
 xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData"
 xmlns:vmw="http://www.vmware.com/schema/ovf" xmlns:vbox="http://www.virtualbox.org/ovf/machine">
<References><File ovf:href="a.vmdk" ovf:id="file1"/><File ovf:href="a.nvram" ovf:id="file2"/></References>
<DiskSection>
 <Disk ovf:capacity="50" ovf:capacityAllocationUnits="byte * 2^30" ovf:diskId="vmdisk1" ovf:fileRef="file1"/>
 <Disk ovf:capacity="4096" ovf:diskId="empty"/>
</DiskSection>"#;

const CPU: &str =
    "<Item><rasd:ResourceType>3</rasd:ResourceType><rasd:VirtualQuantity>2</rasd:VirtualQuantity></Item>";
const MEMORY: &str = "<Item><rasd:AllocationUnits>byte * 2^20</rasd:AllocationUnits><rasd:ResourceType>4</rasd:ResourceType>\
    <rasd:VirtualQuantity>1024</rasd:VirtualQuantity></Item>";

fn system(id: &str, items: &str) -> String {
    format!(
        "<VirtualSystem ovf:id=\"{id}\"><VirtualHardwareSection>{CPU}{MEMORY}{items}</VirtualHardwareSection></VirtualSystem>"
    )
}

/// Parses a test descriptor. The disk `vmdisk1` has a file only if `body` refers to it.
fn read(body: &str) -> Result<Appliance, OvfError> {
    let head =
        if body.contains("vmdisk1") { HEAD.to_owned() } else { HEAD.replace(" ovf:fileRef=\"file1\"", "") };
    parse(&format!("{head}{body}</Envelope>"))
}

fn disk(resource: &str) -> String {
    format!(
        "<Item><rasd:HostResource>{resource}</rasd:HostResource><rasd:ResourceType>17</rasd:ResourceType></Item>"
    )
}

#[test]
fn a_machine_of_vmware_has_its_disks_networks_and_firmware() {
    let nic = "<Item><rasd:Address>00:50:56:00:00:01</rasd:Address><rasd:Connection>VM Network</rasd:Connection>\
        <rasd:ResourceType>10</rasd:ResourceType></Item><Item><rasd:ResourceType>14</rasd:ResourceType></Item>\
        <vmw:Config vmw:key=\"firmware\" vmw:value=\"efi\"/>";
    let items = [disk("ovf:/disk/vmdisk1"), disk("/disk/empty"), nic.to_owned()].concat();
    let appliance = read(&system("web", &items)).unwrap();
    let [machine] = &appliance.machines[..] else { panic!("{appliance:?}") };
    assert_eq!((machine.name.as_str(), machine.vcpus, machine.memory_bytes), ("web", 2, 1 << 30));
    let disks = [
        Disk { file: Some("a.vmdk".into()), capacity_bytes: Some(50 << 30), ..Disk::default() },
        Disk { file: None, capacity_bytes: Some(4096), ..Disk::default() },
    ];
    assert_eq!(machine.disks, disks);
    assert_eq!(
        (machine.nics[0].network.as_str(), machine.nics[0].mac.as_deref()),
        ("VM Network", Some("00:50:56:00:00:01"))
    );
    assert!(
        machine.platform.firmware == Some(types::pc::Firmware::Uefi) && machine.others == ["floppy drive"]
    );
    assert_eq!(appliance.unused, ["a.nvram"]);
}

#[test]
fn a_machine_of_virtualbox_has_items_of_their_own_kinds() {
    let items = "<StorageItem><x:HostResource xmlns:x=\"other\">/disk/vmdisk1</x:HostResource><x:ResourceType xmlns:x=\"other\">17\
        </x:ResourceType></StorageItem><EthernetPortItem><rasd:Connection>NAT</rasd:Connection><rasd:ResourceType>10</rasd:ResourceType>\
        </EthernetPortItem>";
    let own = "<vbox:Machine><Network><Adapter enabled=\"false\" MACAddress=\"080027000003\"/><Adapter enabled=\"true\" \
        MACAddress=\"080027000004\"/></Network></vbox:Machine></VirtualSystem>";
    let text = system("ubuntu", items).replace("</VirtualSystem>", own);
    let machine = read(&text).unwrap().machines.remove(0);
    assert_eq!(machine.nics[0].mac.as_deref(), Some("08:00:27:00:00:04"));
    assert_eq!(machine.disks[0].file.as_deref(), Some("a.vmdk"));
    assert_eq!(
        (machine.nics[0].network.as_str(), machine.platform.firmware == Some(types::pc::Firmware::Uefi)),
        ("NAT", false)
    );
}

#[test]
fn only_the_default_configuration_counts() {
    let options = "<DeploymentOptionSection><Configuration ovf:id=\"small\"/><Configuration ovf:id=\"large\" ovf:default=\"true\"/>\
        </DeploymentOptionSection>";
    let nic = |configurations: &str| {
        format!(
            "<Item ovf:configuration=\"{configurations}\"><rasd:Connection>{configurations}</rasd:Connection>\
             <rasd:ResourceType>10</rasd:ResourceType></Item>"
        )
    };
    let items = [nic("small"), nic("small large")].concat();
    let machine = read(&format!("{options}{}", system("a", &items))).unwrap().machines.remove(0);
    assert_eq!(machine.nics.iter().map(|nic| nic.network.as_str()).collect::<Vec<_>>(), ["small large"]);
}

#[test]
fn machines_have_their_turns() {
    let startup = "<StartupSection><Item ovf:id=\"db\" ovf:order=\"1\" ovf:startDelay=\"120\"/><Item ovf:id=\"log\" ovf:order=\"0\"/>\
        </StartupSection>";
    let systems = ["db", "log", "web"].map(|id| system(id, "")).concat();
    let body = format!("<VirtualSystemCollection>{startup}{systems}</VirtualSystemCollection>");
    let starts: Vec<_> = read(&body).unwrap().machines.iter().map(|machine| machine.start).collect();
    assert_eq!(starts, [Some(Start { order: 1, delay_s: 120 }), None, None]);
}

#[test]
fn a_section_may_say_by_its_type_what_it_is() {
    let old = "<Content ovf:id=\"out\" xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xsi:type=\"ovf:VirtualSystem_Type\">\
        <Name>old</Name><Section xsi:type=\"ovf:VirtualHardwareSection_Type\"><Item><rasd:ResourceType>3</rasd:ResourceType>\
        <rasd:num_of_sockets>2</rasd:num_of_sockets><rasd:cpu_per_socket>4</rasd:cpu_per_socket></Item>";
    let machine = read(&format!("{old}{MEMORY}</Section></Content>")).unwrap().machines.remove(0);
    assert_eq!((machine.name.as_str(), machine.vcpus), ("old", 8));
}

#[test]
fn what_is_no_descriptor_is_refused_with_its_reason() {
    assert!(matches!(parse("KDMV"), Err(OvfError::NotXml(_))));
    let bomb = "<!DOCTYPE a [<!ENTITY b \"bb\">]><Envelope>&b;</Envelope>";
    assert!(matches!(parse(bomb), Err(OvfError::NotXml(_))));
    assert_eq!(read(""), Err(OvfError::NoMachine));
    assert_eq!(read(&system("a", "").repeat(MACHINES_MAX + 1)), Err(OvfError::TooMany(MACHINES_MAX + 1)));
    let missing = read("<VirtualSystem ovf:id=\"a\"/>");
    assert_eq!(missing, Err(OvfError::Missing { machine: "a".into(), what: "hardware" }));
    let unknown = read(&system("a", &disk("ovf:/disk/none")));
    assert_eq!(unknown, Err(OvfError::NoSuchDisk { machine: "a".into(), disk: "ovf:/disk/none".into() }));
    let bad = read(&system("a", &MEMORY.replace("1024", "much")));
    assert!(bad.unwrap_err().to_string().contains("`much byte * 2^20`"));
}

#[test]
fn missing_processors_and_memory_get_defaults_and_a_note() {
    let appliance = read("<VirtualSystem ovf:id=\"a\"><VirtualHardwareSection/></VirtualSystem>").unwrap();
    assert_eq!((appliance.machines[0].vcpus, appliance.machines[0].memory_bytes), (1, 1 << 30));
    assert_eq!(appliance.notes()[1], "virtual machine a declares no memory, and gets 1 GiB");
}

#[test]
fn what_is_written_reads_the_same() {
    let disk =
        |name: &str, bytes| Disk { file: Some(name.into()), capacity_bytes: Some(bytes), ..Disk::default() };
    let nic = |network: &str| Nic { network: network.into(), mac: None, ..Nic::default() };
    let machine = Machine {
        name: "a <b> & \"c\"".into(),
        vcpus: 4,
        memory_bytes: 3 << 30,
        platform: crate::Platform::default(),
        disks: vec![disk("one.vmdk", 5 << 20), disk("two.vmdk", 4096), disk("three.vmdk", 1 << 40)],
        nics: vec![nic("lan"), Nic { mac: Some("0a:00:00:00:00:07".into()), ..nic("dmz") }, nic("lan")],
        others: vec![],
        native: None,
        start: None,
    };
    let drivers =
        [(Hardware::Vmware, "VirtualSCSI", "VmxNet3"), (Hardware::VirtualBox, "VirtioSCSI", "virtio-net")];
    for (hardware, scsi, nic) in drivers {
        let text = write(&machine, hardware);
        let read = parse(&text).unwrap();
        let platform =
            crate::Platform { nic_model: read.machines[0].platform.nic_model, ..Default::default() };
        assert_eq!((read.machines, read.unused), (vec![Machine { platform, ..machine.clone() }], vec![]));
        let document = roxmltree::Document::parse(&text).unwrap();
        let all = |name: &str| -> Vec<&str> {
            document
                .descendants()
                .filter(|it| it.tag_name().name() == name)
                .filter_map(|it| it.text())
                .collect()
        };
        // Check that the descriptor names only devices for which Debian's cloud kernels have drivers.
        assert_eq!(all("ResourceSubType"), ["PIIX4", scsi, nic, nic, nic]);
        assert_eq!(
            (all("Parent"), &all("AddressOnParent")[..3]),
            (vec!["3", "3", "4"], &["0", "1", "0"][..])
        );
        // Capacity units must be written as `byte * 2^N`, the only form that Proxmox reads.
        assert_eq!(text.matches("capacityAllocationUnits=\"byte * 2^").count(), 3);
    }
}

#[test]
fn sixteen_disks_are_written_in_order_and_not_at_the_unit_of_the_controller() {
    let disk =
        |number| Disk { file: Some(format!("{number}.vmdk")), capacity_bytes: Some(4096), ..Disk::default() };
    let machine =
        Machine { disks: (0..16).map(disk).collect(), ..read(&system("a", "")).unwrap().machines.remove(0) };
    let text = write(&machine, Hardware::Vmware);
    assert_eq!(parse(&text).unwrap().machines, [machine]);
    assert!(!text.contains("AddressOnParent>7<") && text.contains("AddressOnParent>14<"));
}

#[test]
fn xml_that_takes_quadratic_time_is_refused_before_it_is_parsed() {
    let attributes: String = (0..1000).map(|number| format!(" a{number} = ''")).collect();
    assert!(matches!(read(&format!("<a{attributes}/>")), Err(OvfError::TooComplex(_))));
    let namespaces: String = (0..1000).map(|number| format!("<a xmlns:n{number}='a'>")).collect();
    assert!(matches!(read(&namespaces), Err(OvfError::TooComplex(_))));
}
