//! Reads the XML of a libvirt domain.

use super::draft::{Draft, ENTRIES_MAX, HOST_DISK, OTHER_ARCHITECTURE, PASSTHROUGH, SHARED_DISK};
use crate::{Disk, OvfError, read::document};
use roxmltree::Node;

/// Elements that are imported, or that every VM of a pool has.
const HANDLED: &str = "clock currentMemory description devices features genid memory metadata name on_crash on_poweroff \
    on_reboot os pm resource seclabel sysinfo title uuid vcpu \
    audio channel console controller emulator graphics input memballoon rng serial video";

#[derive(Clone, Copy)]
struct Element<'a>(Node<'a, 'a>);

impl<'a> Element<'a> {
    fn name(self) -> &'a str {
        self.0.tag_name().name()
    }

    fn children(self) -> impl Iterator<Item = Self> {
        self.0.children().filter(Node::is_element).map(Self)
    }

    /// Returns the element at a path such as `os/loader`.
    fn at(self, path: &str) -> Option<Self> {
        path.split_terminator('/')
            .try_fold(self, |parent, name| parent.children().find(|it| it.name() == name))
    }

    /// Returns the text at a path, or the attribute at one such as `source@file`.
    fn get(self, path: &str) -> Option<&'a str> {
        let value = match path.split_once('@') {
            Some((path, name)) => self.at(path)?.0.attribute(name),
            None => self
                .at(path)?
                .0
                .children()
                .filter(Node::is_text)
                .filter_map(|it| it.text())
                .find(|it| !it.trim().is_empty()),
        };
        value.map(str::trim).filter(|it| !it.is_empty())
    }

    fn first(self, paths: &[&str]) -> Option<&'a str> {
        paths.iter().find_map(|path| self.get(path))
    }

    /// Returns the child of `path` with this `name` attribute.
    fn entry(self, path: &str, name: &str) -> Option<Self> {
        self.at(path)?.children().find(|it| it.get("@name") == Some(name))
    }

    fn number(self, path: &str) -> Option<u32> {
        let text = self.get(path)?;
        text.strip_prefix("0x").map_or_else(|| text.parse(), |digits| u32::from_str_radix(digits, 16)).ok()
    }
}

pub fn read(text: &str, draft: &mut Draft) -> Result<(), OvfError> {
    let document = document(text)?;
    let domain = Some(Element(document.root_element()))
        .filter(|it| it.name() == "domain")
        .ok_or(OvfError::NoMachine)?;
    if document.descendants().filter(Node::is_element).count() > ENTRIES_MAX {
        return Err(OvfError::TooComplex("elements"));
    }
    if domain.get("os/type@arch").is_some_and(|it| !["x86_64", "i686"].contains(&it)) {
        return Err(OTHER_ARCHITECTURE);
    }
    if domain.get("os/type").is_some_and(|it| it != "hvm") {
        return Err(OvfError::Unsupported("a container or a paravirtualised guest"));
    }
    draft.set_name(domain.get("name"));
    draft.set_uuid(domain.first(&["hwuuid", "uuid"]));
    draft.machine.memory_bytes = memory(domain, draft)?;
    draft.machine.vcpus =
        draft.number("number of processors", domain.first(&["vcpu@current", "vcpu"]).unwrap_or("1"), 1)?;
    draft.settings.description =
        ["title", "description"].map(|it| domain.get(it).unwrap_or_default()).join("\n");
    draft.settings.serial_number =
        domain.entry("sysinfo/system", "serial").and_then(|it| it.get("")).map(str::to_owned);
    let os = domain.get("metadata/libosinfo/os@id");
    draft.machine.platform.is_windows =
        os.map_or(domain.at("features/hyperv").is_some(), |it| it.contains("microsoft.com/win"));
    draft.settings.is_linux = os.is_some_and(|id| {
        !["microsoft", "bsd", "solaris", "dos", "haiku", "unknown"].iter().any(|it| id.contains(it))
    });
    firmware(domain, draft);
    if domain.get("os/kernel").is_some() {
        draft.omit("kernel of the host");
    }
    if domain.get("clock@offset").is_some_and(|it| it != "utc") {
        draft.omit("time zone");
    }
    let devices = Vec::from_iter(domain.at("devices").into_iter().flat_map(Element::children));
    let is_q35 = domain.get("os/type@machine").is_some_and(|it| it.contains("q35"));
    let mut disks = Vec::new();
    for element in domain.children().chain(devices.iter().copied()) {
        match (element.name(), element.get("@device")) {
            ("disk", Some("cdrom" | "floppy")) if element.at("source").is_none() => {}
            ("disk", Some("cdrom" | "floppy")) => {
                draft.omit(&format!("medium in {}", element.get("target@dev").unwrap_or("a drive")))
            }
            ("disk", _) => disks.push(element),
            ("interface", _) => nic(element, is_q35, draft)?,
            ("hostdev", _) => return Err(PASSTHROUGH),
            ("tpm", _) => draft.settings.has_tpm = true,
            ("memory", _) if element.get("@model").is_some() => draft.omit("memory module"),
            (name, _) if HANDLED.split(' ').any(|it| it == name) => {}
            (name, _) => draft.omit(&format!("<{name}>")),
        }
    }
    // libvirt groups the disks by bus, and sorts each group by name.
    let buses = Vec::from_iter(disks.iter().map(|it| bus(*it)));
    disks.sort_by_cached_key(|it| {
        (buses.iter().position(|other| *other == bus(*it)), it.get("target@dev").map(|dev| (dev.len(), dev)))
    });
    let boot = disks.iter().filter_map(|it| it.number("boot@order").zip(it.get("target@dev"))).min();
    draft.boot_disk = boot.map(|(_, key)| key.to_owned());
    disks.into_iter().try_for_each(|element| disk(element, &devices, draft))
}

fn memory(domain: Element<'_>, draft: &Draft) -> Result<u64, OvfError> {
    let unit = domain.get("memory@unit").unwrap_or("k").to_lowercase();
    let power = unit.chars().next().and_then(|prefix| "bkmgt".find(prefix));
    let bytes = match (power, unit.get(1..)) {
        (Some(0), Some("yte" | "ytes")) => 1,
        (Some(power), Some("" | "ib")) => 1 << (10 * power),
        (Some(power), Some("b")) => 1000_u64.pow(power as u32),
        _ => return Err(draft.invalid("unit", &unit)),
    };
    draft.number("memory size", domain.get("memory").ok_or_else(|| draft.missing("memory size"))?, bytes)
}

fn firmware(domain: Element<'_>, draft: &mut Draft) {
    let is_uefi = domain.get("os@firmware") == Some("efi")
        || domain.get("os/loader@type") == Some("pflash")
        || domain.get("os/loader").is_some_and(|it| it.to_lowercase().contains("ovmf"));
    // Distributions mark the variable stores that have Microsoft's keys in the file name.
    let by_name = || {
        domain
            .first(&["os/nvram@template", "os/loader"])
            .is_some_and(|it| it.contains(".ms.") || it.contains(".secboot."))
    };
    let has_keys = domain
        .entry("os/firmware", "enrolled-keys")
        .map_or_else(by_name, |it| it.get("@enabled") == Some("yes"));
    draft.set_firmware(is_uefi, has_keys);
    if let Some(file) =
        domain.first(&["os/nvram", "os/nvram/source@file", "os/nvram/source@dev"]).filter(|_| is_uefi)
    {
        let (file, format) =
            (Some(file.to_owned()), Some(domain.get("os/nvram@format").unwrap_or("raw").to_owned()));
        draft.machine.disks.push(Disk {
            file,
            format,
            key: "nvram".to_owned(),
            is_firmware: true,
            ..Disk::default()
        });
    }
}

fn bus(disk: Element<'_>) -> &str {
    disk.get("target@bus").unwrap_or_else(|| match disk.get("target@dev").and_then(|it| it.get(..2)) {
        Some("vd") => "virtio",
        Some("sd") => "scsi",
        _ => "ide",
    })
}

fn disk(element: Element<'_>, devices: &[Element<'_>], draft: &mut Draft) -> Result<(), OvfError> {
    let key = element.get("target@dev").ok_or_else(|| draft.missing("target for a disk"))?;
    let joined = |first, separator, second| {
        Some(format!("{}{separator}{}", element.get(first)?, element.get(second).unwrap_or_default()))
    };
    let file = element
        .first(&["source@file", "source@dev"])
        .map(str::to_owned)
        .or_else(|| joined("source@pool", ":", "source@volume"))
        .or_else(|| joined("source@protocol", "://", "source@name"));
    let has = |path| element.at(path).is_some();
    let obstacles = [
        (has("shareable"), SHARED_DISK),
        (element.get("@device") == Some("lun"), HOST_DISK),
        (has("encryption") || has("source/encryption"), "the host encrypts it"),
        (file.is_none() || has("source/slices"), "it is not a whole file or block device"),
        (
            element.number("blockio@logical_block_size").is_some_and(|it| it != 512),
            "its sectors don't have 512 bytes",
        ),
    ];
    for option in ["serial", "wwn", "readonly", "transient", "iotune"].into_iter().filter(|it| has(it)) {
        draft.omit(&format!("option {option} of {key}"));
    }
    let index = element.number("address@controller").unwrap_or(0);
    let is_own = |it: &&Element<'_>| {
        it.name() == "controller"
            && it.get("@type") == Some("scsi")
            && it.number("@index").unwrap_or(0) == index
    };
    let controller = match bus(element) {
        "scsi" => devices.iter().find(is_own).and_then(|it| it.get("@model")).unwrap_or("lsilogic"),
        other => other,
    };
    let disk = Disk {
        file: Some(file.unwrap_or_default()),
        key: key.to_owned(),
        device_id: element.get("alias@name").unwrap_or(key).to_owned(),
        format: element.get("driver@type").map(str::to_owned),
        obstacle: obstacles.into_iter().find(|(applies, _)| *applies).map(|(_, reason)| reason),
        ..Disk::default()
    };
    draft.add_disk(disk, controller);
    Ok(())
}

fn nic(element: Element<'_>, is_q35: bool, draft: &mut Draft) -> Result<(), OvfError> {
    if matches!(element.get("@type"), Some("hostdev" | "vdpa")) {
        return Err(PASSTHROUGH);
    }
    let bridge = element.first(&["source@network", "source@bridge", "source@dev", "@type"]).unwrap_or("user");
    let tag = element.first(&["source@portgroup", "vlan/tag@id"]);
    let network = tag.map_or_else(|| bridge.to_owned(), |tag| format!("{bridge}.{tag}"));
    if element.get("link@state") == Some("down") {
        draft.omit(&format!("disconnected NIC on {network}"));
        return Ok(());
    }
    // The pool's address guard does the work of the standard filters against spoofing.
    let is_guard = |filter: &str| {
        filter == "clean-traffic" || filter.starts_with("no-") && filter.ends_with("-spoofing")
    };
    draft.settings.has_firewall |= element.get("filterref@filter").is_some_and(|filter| !is_guard(filter));
    let options = ["filterref", "bandwidth", "mtu"].into_iter().filter(|it| element.at(it).is_some());
    for option in options.chain(element.get("vlan@trunk").map(|_| "trunk")) {
        draft.omit(&format!("option {option} of the NIC on {network}"));
    }
    let name = match (is_q35, element.number("address@bus"), element.number("address@slot")) {
        _ if element.at("acpi").is_some() || element.number("address@function") > Some(0) => String::new(),
        (false, Some(0), Some(slot)) => format!("ens{slot}"),
        (true, Some(bus), Some(0)) => format!("enp{bus}s0"),
        _ => String::new(),
    };
    draft.add_nic(&network, element.get("model@type").unwrap_or("rtl8139"), element.get("mac@address"), name)
}
