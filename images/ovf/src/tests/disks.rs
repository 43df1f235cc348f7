//! Tests of OVF disk order and sizes, value ranges and properties.

use crate::{Appliance, Machine, OvfError, parse};

/// Builds an `Item` element from attributes and fields such as `Parent=3 AddressOnParent=0`.
fn item(attributes: &str, kind: u32, fields: &str) -> String {
    let field = |(name, value)| format!("<{name}>{value}</{name}>");
    let fields: String = fields.split(' ').filter_map(|it| it.split_once('=')).map(field).collect();
    format!("<Item {attributes}><ResourceType>{kind}</ResourceType>{fields}</Item>")
}

fn disk(id: &str, fields: &str) -> String {
    item("", 17, &format!("HostResource=ovf:/disk/{id} {fields}"))
}

/// Returns OVF XML that declares a `Disk` element and its `File` for each letter in `ids`.
fn declared(ids: &str) -> String {
    ids.chars()
        .map(|id| format!("<File id='f{id}' href='{id}'/><Disk diskId='{id}' fileRef='f{id}'/>"))
        .collect()
}

/// Parses a descriptor with the sections `head`, followed by a machine with 2 vCPUs and 512 MiB.
fn read_with(head: &str, sections: &str, items: &str) -> Result<Appliance, OvfError> {
    let cpu = item("", 3, "InstanceID=1 VirtualQuantity=2");
    let memory = item("", 4, "InstanceID=2 VirtualQuantity=512 AllocationUnits=byte*2^20");
    let hardware = format!("<VirtualHardwareSection>{cpu}{memory}{items}</VirtualHardwareSection>");
    parse(&format!("<Envelope>{head}<VirtualSystem id='vm'>{sections}{hardware}</VirtualSystem></Envelope>"))
}

fn machine(head: &str, sections: &str, items: &[String]) -> Machine {
    read_with(head, sections, &items.concat()).unwrap().machines.remove(0)
}

fn order(machine: &Machine) -> String {
    machine.disks.iter().filter_map(|disk| disk.file.as_deref()).collect()
}

fn refusal(head: &str, items: &str) -> String {
    read_with(head, "", items).unwrap_err().to_string()
}

#[test]
fn disks_are_ordered_by_bus_and_unit_and_the_boot_disk_comes_first() {
    let items = [
        item("", 5, "InstanceID=ide Address=0"),
        item("", 6, "InstanceID=second Address=1"),
        item("", 6, "InstanceID=first Address=0"),
        disk("c", "Parent=second AddressOnParent=0 InstanceID=7"),
        disk("d", "Parent=ide AddressOnParent=0"),
        disk("b", "Parent=first AddressOnParent=10"),
        disk("a", "Parent=first AddressOnParent=2"),
    ];
    let head = declared("abcd");
    assert_eq!(order(&machine(&head, "", &items)), "abcd");
    assert_eq!(order(&machine(&head, "<BootOrderSection type='disk' instanceId='7'/>", &items)), "cabd");
    for mark in ["boot='True'", "isBootable='true'"] {
        let head = head.replace("diskId='d'", &format!("diskId='d' {mark}"));
        assert_eq!(order(&machine(&head, "", &items)), "dabc");
    }
}

#[test]
fn disks_of_xen_ovirt_and_hyper_v_are_found() {
    let xen = [
        item("", 19, "InstanceID=b Connection=b,device=1"),
        item("", 19, "HostResource=ovf:/disk/a AddressOnParent=0"),
    ];
    let ovirt = [
        item("", 17, "HostResource=group/b Address={bus=0,unit=1}"),
        item("", 17, "HostResource=group/a Address={unit=0}"),
    ];
    let drive = |id, unit| {
        item("", 17, &format!("InstanceID=drive{unit} AddressOnParent={unit}"))
            + &item("", 31, &format!("HostResource=ovf:/disk/{id} Parent=drive{unit}"))
    };
    // Also handle OVF descriptors that repeat an instance ID by mistake, or that attach a disk as an NVDIMM.
    let edited = [disk("a", "InstanceID=5"), disk("b", "InstanceID=5")];
    let nvdimm = [disk("a", ""), item("", 20, "HostResource=ovf:/disk/b")];
    for items in [xen, ovirt, [drive("b", 1), drive("a", 0)], edited, nvdimm] {
        assert_eq!(order(&machine(&declared("ab"), "", &items)), "ab", "{items:?}");
    }
    let empty =
        machine("", "", &[item("", 31, "AllocationUnits=byte*2^30 Reservation=100 VirtualQuantity=1")]);
    assert_eq!(empty.disks[0].capacity_bytes, Some(100 << 30));
}

#[test]
fn limits_of_ranges_are_no_settings() {
    let items = [
        item("bound='max'", 3, "InstanceID=1 VirtualQuantity=16"),
        item("bound='min'", 4, "InstanceID=2 VirtualQuantity=128"),
        item("bound='min'", 4, "InstanceID=2 Reservation=64"),
    ];
    let machine = machine("", "", &items);
    assert_eq!((machine.vcpus, machine.memory_bytes), (2, 512 << 20));
}

#[test]
fn a_configuration_changes_single_fields_of_a_device() {
    let head = declared("ab") + "<Configuration id='small'/><Configuration id='large' default='1'/>";
    let items = [
        item("configuration='large'", 4, "InstanceID=2 Reservation=64"),
        item("configuration='large'", 3, "InstanceID=1 VirtualQuantity=8"),
        disk("a", "InstanceID=5"),
        item("configuration='large'", 17, "InstanceID=5 HostResource=ovf:/disk/b"),
    ];
    let machine = machine(&head, "", &items);
    assert_eq!((machine.vcpus, machine.memory_bytes, order(&machine).as_str()), (8, 512 << 20, "b"));
}

#[test]
fn a_capacity_may_be_a_property() {
    let head = |key| {
        format!(
            "<Configuration id='large'/><Disk diskId='a' capacity='${{{key}}}' capacityAllocationUnits='byte * 2^30'/>"
        )
    };
    let product = "<ProductSection class='org' instance='1'><Property key='plain' value='5'/><Property key='same' value='${plain}'/>\
        <Property key='varied' value='1'><Value configuration='large' value='9'/><Value configuration='small' value='2'/></Property>\
        <Property key='cycle' value='${org.cycle.1}'/></ProductSection>";
    for (key, gib) in [("plain", 5), ("org.plain.1", 5), ("same", 5), ("varied", 9)] {
        assert_eq!(
            machine(&head(key), product, &[disk("a", "")]).disks[0].capacity_bytes,
            Some(gib << 30),
            "{key}"
        );
    }
    for key in ["unknown", "cycle"] {
        assert!(read_with(&head(key), product, &disk("a", "")).unwrap_err().to_string().contains(key));
    }
}

#[test]
fn a_disk_has_the_chain_of_its_parents() {
    let head = declared("ab").replace("diskId='b'", "diskId='b' parentRef='a'")
        + "<Disk diskId='c' parentRef='b' capacity='9'/>";
    let appliance = read_with(&head, "", &disk("c", "")).unwrap();
    assert_eq!(
        (order(&appliance.machines[0]).as_str(), appliance.files["b"].parent.as_deref()),
        ("b", Some("a"))
    );
    assert!(appliance.unused.is_empty());
    for (parent, words) in [("c", "its own parent"), ("none", "parent `none`")] {
        let head = head.replace("diskId='a'", &format!("diskId='a' parentRef='{parent}'"));
        assert!(refusal(&head, &disk("c", "")).contains(words));
    }
}

#[test]
fn a_descriptor_that_would_lose_a_disk_is_refused() {
    assert!(refusal(&declared("b"), "").contains("`b`) is attached to no virtual machine"));
    assert_eq!(read_with(&declared("ab"), "", &disk("a", "")).unwrap().unused, ["b"]);
    assert!(refusal(&declared("a"), &disk("a", "").repeat(17)).contains("17 disks"));
    assert!(refusal(&(declared("ab") + "<Disk diskId='a' fileRef='fb'/>"), &disk("a", "")).contains("twice"));
    assert!(refusal("", &item("", 17, "InstanceID=9")).contains("no file and no size"));
    assert!(refusal("<SharedDisk/>", "").contains("share"));
    assert!(refusal("<EncryptionMethod/>", "").contains("encrypted"));
}

#[test]
fn nutanix_has_its_topology_in_settings() {
    let settings = [("num_sockets", "2"), ("num_vcpus_per_socket", "4"), ("uefi_boot", "True")];
    let machine =
        machine("", "", &settings.map(|(key, value)| format!("<NtnxConfig key='{key}' value='{value}'/>")));
    assert_eq!((machine.vcpus, machine.platform.firmware == Some(types::pc::Firmware::Uefi)), (8, true));
}
