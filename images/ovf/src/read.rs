//! Parses an OVF descriptor into an [`Appliance`], including the dialects of VMware, VirtualBox, oVirt, Xen and
//! Nutanix.

use crate::{
    Appliance, DISKS_MAX, Disk, MACHINES_MAX, Machine, Nic, OvfError, Platform, Start,
    items::{self, Item, Kind, attribute, is_named, is_section, is_true, sanitized, setting, text_of},
    properties::Properties,
    references::References,
    units::{bytes_of, size},
};
use roxmltree::{Document, Node, ParsingOptions};
use std::collections::BTreeSet;

/// Maximum number of XML nodes (elements, texts and comments) in a descriptor.
const NODES_MAX: u32 = 200_000;

/// Maximum number of attributes per element and of namespace prefixes per descriptor. Parse time is quadratic in both;
/// oVirt writes 25 attributes.
const ATTRIBUTES_MAX: usize = 256;
const PREFIXES_MAX: usize = 64;

/// Maximum number of white space bytes around an XML attribute value. It is limited because every lookup trims the
/// value again.
const PADDING_BYTES_MAX: usize = 1024;

/// Parses the text of an OVF descriptor.
///
/// # Errors
/// Fails if the text is not a valid descriptor or lacks a setting that a machine needs.
pub fn parse(text: &str) -> Result<Appliance, OvfError> {
    let document = document(text)?;
    let root = document.root_element();
    for node in root.descendants() {
        if node.attributes().any(|it| it.value().len() - it.value().trim().len() > PADDING_BYTES_MAX) {
            return Err(OvfError::TooComplex("white space around a value"));
        }
        match node.tag_name().name() {
            "EncryptedData" | "EncryptionMethod" => return Err(OvfError::Unsupported("encrypted content")),
            "SharedDisk" => return Err(OvfError::Unsupported("a disk that several virtual machines share")),
            _ => {}
        }
    }
    let systems: Vec<Node<'_, '_>> = root.descendants().filter(is_system).collect();
    match systems.len() {
        0 => return Err(OvfError::NoMachine),
        1..=MACHINES_MAX => {}
        many => return Err(OvfError::TooMany(many)),
    }
    let mut envelope = Envelope::of(root)?;
    let machines: Vec<Machine> =
        systems.into_iter().map(|system| envelope.machine(system)).collect::<Result<_, _>>()?;
    let (files, unused) = envelope.references.finish(&machines)?;
    Ok(Appliance { machines, files, unused, assumptions: envelope.assumptions })
}

/// Parses XML within the limits.
pub(crate) fn document(text: &str) -> Result<Document<'_>, OvfError> {
    // Trim the byte order mark and blank lines that editors add, and the NUL padding of some archivers.
    let text =
        text.trim_matches(|letter: char| letter.is_whitespace() || matches!(letter, '\u{feff}' | '\0'));
    check_complexity(text)?;
    let options = ParsingOptions { nodes_limit: NODES_MAX, ..ParsingOptions::default() };
    Document::parse_with_options(text, options)
        .map_err(|error| OvfError::NotXml(sanitized(&error.to_string())))
}

fn check_complexity(text: &str) -> Result<(), OvfError> {
    // Count attributes without parsing the XML: no `<` occurs within a tag, and each attribute has a quote after its
    // `=`.
    let attributes =
        |tag: &str| tag.split('=').filter(|rest| rest.trim_start().starts_with(['"', '\''])).count();
    if text.split('<').any(|tag| attributes(tag) > ATTRIBUTES_MAX) {
        return Err(OvfError::TooComplex("attributes in one element"));
    }
    let prefixes: BTreeSet<&str> =
        text.split("xmlns:").skip(1).filter_map(|rest| rest.split('=').next()).collect();
    if prefixes.len() > PREFIXES_MAX { Err(OvfError::TooComplex("namespaces")) } else { Ok(()) }
}

fn is_system(node: &Node<'_, '_>) -> bool {
    let is_typed = || attribute(*node, "type").is_some_and(|kind| kind.ends_with("VirtualSystem_Type"));
    is_named(node, "VirtualSystem") || (is_named(node, "Content") && is_typed())
}

/// The parts of an OVF descriptor that all of its virtual machines share.
struct Envelope<'a, 'input> {
    references: References<'a, 'input>,
    startup: Vec<Node<'a, 'input>>,
    configuration: Option<&'a str>,
    assumptions: Vec<String>,
}

impl<'a, 'input> Envelope<'a, 'input> {
    fn of(root: Node<'a, 'input>) -> Result<Self, OvfError> {
        let configurations = || root.descendants().filter(|node| is_named(node, "Configuration"));
        let default = configurations().find(|node| is_true(attribute(*node, "default")));
        let startup = root.descendants().filter(|node| is_section(node, "StartupSection"));
        Ok(Self {
            references: References::of(root)?,
            assumptions: Vec::new(),
            startup: startup
                .flat_map(|section| section.children())
                .filter(|node| is_named(node, "Item"))
                .collect(),
            configuration: default.or_else(|| configurations().next()).and_then(|node| attribute(node, "id")),
        })
    }

    fn machine(&mut self, system: Node<'a, 'input>) -> Result<Machine, OvfError> {
        let id = attribute(system, "id").unwrap_or_default();
        let name = sanitized(text_of(system, "Name").unwrap_or(id));
        let missing = |what| OvfError::Missing { machine: name.clone(), what };
        let bad =
            |what, text: &str| OvfError::BadValue { machine: name.clone(), what, text: sanitized(text) };
        // There is one hardware section per hypervisor family. They differ only in details, so use the first.
        let hardware = system.children().find(|node| is_section(node, "VirtualHardwareSection"));
        let hardware = hardware.ok_or_else(|| missing("hardware"))?;
        let items = items::items(hardware, self.configuration);
        let properties = Properties::of(system, self.configuration);
        let (mut vcpus, mut memory_bytes, mut others) = (None, None, BTreeSet::new());
        for item in &items {
            let quantity = item.text("virtualquantity").map(|text| properties.resolve(text));
            match (item.kind(), quantity) {
                (Kind::Cpu, Some(text)) => {
                    vcpus = Some(text.parse().map_err(|_| bad("number of processors", text))?)
                }
                (Kind::Cpu, None) => vcpus = ovirt_vcpus(item).or(vcpus),
                (Kind::Memory, Some(text)) => {
                    let own = item.text("virtualquantityunits").filter(|unit| bytes_of(unit).is_some());
                    let unit = item.text("allocationunits").or(own);
                    let invalid =
                        || bad("memory size", format!("{text} {}", unit.unwrap_or_default()).trim_end());
                    memory_bytes = Some(size(text, unit, 1 << 20).ok_or_else(invalid)?);
                }
                // The examples in the OVF 2.0 standard give the memory size only as a reservation.
                (Kind::Memory, None) => {
                    let reserved = item
                        .text("reservation")
                        .and_then(|it| size(it, item.text("allocationunits"), 1 << 20));
                    memory_bytes = memory_bytes.or(reserved);
                }
                (Kind::Other(device), _) => drop(others.insert(device)),
                (Kind::Controller | Kind::Disk | Kind::Nic, _) => {}
            }
        }
        if system
            .descendants()
            .any(|it| is_named(&it, "Property") && is_true(attribute(it, "userConfigurable")))
        {
            others.insert("first-boot settings (OVF properties)");
        }
        let mut assume = |setting: &str, text: &str, value: u64| {
            self.assumptions.push(format!("virtual machine {name} declares no {setting}, and gets {text}"));
            value
        };
        Ok(Machine {
            // OVF requires neither a vCPU count nor a memory size, so fall back to defaults.
            vcpus: nutanix_vcpus(hardware).or(vcpus).unwrap_or_else(|| assume("processors", "1 vCPU", 1)),
            memory_bytes: memory_bytes.unwrap_or_else(|| assume("memory", "1 GiB", 1 << 30)),
            platform: Platform::read(system, hardware, &items),
            disks: self.disks(&name, system, &items, &properties)?,
            nics: nics(system, &items),
            others: others.into_iter().map(str::to_owned).collect(),
            native: None,
            start: self.start(id),
            name,
        })
    }

    /// Returns a machine's disks. A VM boots from its first disk, so a disk that the descriptor marks as bootable is
    /// moved to the front.
    fn disks(
        &mut self,
        machine: &str,
        system: Node<'_, '_>,
        items: &[Item<'a>],
        properties: &Properties<'a>,
    ) -> Result<Vec<Disk>, OvfError> {
        let mut disks = items::disks(items);
        if disks.len() > DISKS_MAX {
            return Err(OvfError::TooManyDisks { machine: machine.to_owned(), count: disks.len() });
        }
        let order = system.children().filter(|node| is_named(node, "BootOrderSection"));
        let named = order
            .filter_map(|section| attribute(section, "instanceId"))
            .find_map(|id| disks.iter().position(|disk| disk.text("instanceid") == Some(id)));
        if let Some(boot) = named.or_else(|| disks.iter().position(|disk| self.references.is_bootable(disk)))
        {
            disks[..=boot].rotate_right(1);
        }
        disks.into_iter().map(|disk| self.references.disk(machine, disk, properties)).collect()
    }

    fn start(&self, machine: &str) -> Option<Start> {
        let item = self.startup.iter().find(|item| attribute(**item, "id") == Some(machine))?;
        let number = |name| attribute(*item, name).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        let order = number("order");
        // An OVF `order` of 0 means that the VM may start at any point.
        (order > 0).then(|| Start { order, delay_s: number("startDelay") })
    }
}

fn nics(system: Node<'_, '_>, items: &[Item<'_>]) -> Vec<Nic> {
    // VirtualBox stores MAC addresses only in its own section, one for each enabled adapter.
    let mut adapters =
        system.descendants().filter(|node| is_named(node, "Adapter") && is_true(attribute(*node, "enabled")));
    let nic = |item: &Item<'_>| {
        let of_virtualbox = adapters.next().and_then(|adapter| attribute(adapter, "MACAddress"));
        let addresses = [item.text("address"), item.text("macaddress"), of_virtualbox];
        let network = item.text("connection").unwrap_or_default().replace(char::is_control, "");
        Nic { network, mac: addresses.into_iter().flatten().find_map(mac), ..Nic::default() }
    };
    items.iter().filter(|item| item.kind() == Kind::Nic).map(nic).collect()
}

/// Normalizes a MAC address written with colons, dashes or no separator to the form with colons.
pub(crate) fn mac(text: &str) -> Option<String> {
    let digits = text.replace([':', '-'], "");
    let is_one = digits.len() == 12 && digits.bytes().all(|it| it.is_ascii_hexdigit());
    is_one.then(|| (0..12).step_by(2).map(|at| &digits[at..at + 2]).collect::<Vec<_>>().join(":"))
}

/// Computes the vCPU count from oVirt's CPU topology, which may be given without a quantity.
fn ovirt_vcpus(item: &Item<'_>) -> Option<u64> {
    let factor = |name| item.number(name).unwrap_or(1);
    item.number("num_of_sockets")?
        .checked_mul(factor("cpu_per_socket"))?
        .checked_mul(factor("threads_per_cpu"))
}

/// Computes the vCPU count from Nutanix's CPU topology settings, which take precedence over the OVF `VirtualQuantity`.
fn nutanix_vcpus(hardware: Node<'_, '_>) -> Option<u64> {
    let number = |key| setting(hardware, key)?.parse::<u64>().ok().filter(|number| *number > 0);
    let cores = number("num_sockets")?.checked_mul(number("num_vcpus_per_socket")?)?;
    cores.checked_mul(number("num_threads_per_core").unwrap_or(1))
}
