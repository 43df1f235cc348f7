//! Parses a machine's virtual devices (CIM_ResourceAllocationSettingData): `Item` and, since OVF 2.0, `StorageItem` and
//! `EthernetPortItem`.

use roxmltree::Node;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of characters of descriptor text to quote in an error message.
const SHOWN_CHARS_MAX: usize = 80;

/// Maximum length in bytes of a field of an OVF hardware item. Longer fields are ignored because fields are searched
/// many times; in practice only descriptions are longer.
const FIELD_BYTES_MAX: usize = 4096;

/// Type of a virtual device in an OVF descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The machine's vCPUs.
    Cpu,
    Memory,
    Controller,
    Disk,
    Nic,
    /// A kind of device that the pool does not provide to VMs, with its name for messages.
    Other(&'static str),
}

/// A virtual device in a descriptor's hardware section.
pub struct Item<'a> {
    /// The device's fields, keyed by lowercase name.
    fields: BTreeMap<String, &'a str>,
    /// Whether the virtual device exists only in some of the OVF descriptor's deployment configurations.
    is_conditional: bool,
}

/// Sanitizes descriptor text for a message: removes control characters and truncates it.
pub fn sanitized(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(SHOWN_CHARS_MAX).collect()
}

/// Returns whether a node is an element with the given name, in any namespace.
pub fn is_named(node: &Node<'_, '_>, name: &str) -> bool {
    node.is_element() && node.tag_name().name() == name
}

/// Returns whether a node is the named section. Before OVF 1.0, a section's name was in `xsi:type`.
pub fn is_section(node: &Node<'_, '_>, name: &str) -> bool {
    let is_typed = || attribute(*node, "type").is_some_and(|kind| kind.contains(name));
    is_named(node, name) || (is_named(node, "Section") && is_typed())
}

/// Returns an element's trimmed text, or `None` if it is blank.
pub fn text<'a>(node: Node<'a, '_>) -> Option<&'a str> {
    let texts = node.children().filter(Node::is_text).filter_map(|child| child.text());
    texts.map(str::trim).find(|text| !text.is_empty())
}

/// Returns the text of the child element with the given name, ignoring namespace and case.
pub fn text_of<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    text(
        node.children()
            .find(|child| child.is_element() && child.tag_name().name().eq_ignore_ascii_case(name))?,
    )
}

/// Returns an attribute's trimmed value, ignoring its namespace, or `None` if it is blank.
pub fn attribute<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    let found = node.attributes().find(|attribute| attribute.name() == name)?;
    Some(found.value().trim()).filter(|value| !value.is_empty())
}

/// Parses an XML Schema boolean, also accepting the capitalized form that .NET and Python write.
pub fn is_true(value: Option<&str>) -> bool {
    value.is_some_and(|value| value == "1" || value.eq_ignore_ascii_case("true"))
}

/// Returns whether an OVF element applies to the selected deployment configuration.
pub fn applies(node: Node<'_, '_>, configuration: Option<&str>) -> bool {
    attribute(node, "configuration")
        .is_none_or(|all| all.split_whitespace().any(|one| Some(one) == configuration))
}

/// Returns the devices of a hardware section for one deployment configuration.
///
/// Elements with the same `InstanceID` describe one device, and later fields replace earlier ones. Elements that give
/// the minimum or maximum of a range are ignored.
pub fn items<'a>(hardware: Node<'a, '_>, configuration: Option<&str>) -> Vec<Item<'a>> {
    let is_item =
        |node: &Node<'_, '_>| matches!(node.tag_name().name(), "Item" | "StorageItem" | "EthernetPortItem");
    let is_normal =
        |node: &Node<'_, '_>| attribute(*node, "bound").is_none_or(|it| it.eq_ignore_ascii_case("normal"));
    let (mut items, mut positions) = (Vec::<Item<'a>>::new(), BTreeMap::new());
    for node in hardware.children().filter(is_item).filter(is_normal).filter(|it| applies(*it, configuration))
    {
        let item = Item::of(node);
        let id = item.text("instanceid");
        let same = id.and_then(|id| positions.get(id)).and_then(|at: &usize| items.get_mut(*at));
        match same {
            Some(same) if same.is_refined_by(&item) => same.fields.extend(item.fields),
            _ => {
                positions.extend(id.map(|id| (id, items.len())));
                items.push(item);
            }
        }
    }
    items
}

impl<'a> Item<'a> {
    fn of(node: Node<'a, '_>) -> Self {
        let field = |child: Node<'a, '_>| Some((child.tag_name().name().to_ascii_lowercase(), text(child)?));
        // If a field such as `Connection` is repeated, its first value wins.
        let fields = node
            .children()
            .rev()
            .filter_map(field)
            .filter(|(_, text)| text.len() <= FIELD_BYTES_MAX)
            .collect();
        Self { fields, is_conditional: attribute(node, "configuration").is_some() }
    }

    /// Returns whether a later OVF item with the same ID describes the same device as this one. Hand-edited descriptors
    /// repeat IDs by mistake, which must not cause a disk to be dropped.
    fn is_refined_by(&self, later: &Self) -> bool {
        let types = self.text("resourcetype").zip(later.text("resourcetype"));
        let is_single = matches!(self.kind(), Kind::Cpu | Kind::Memory);
        types.is_none_or(|(own, other)| own == other)
            && (is_single || self.is_conditional || later.is_conditional)
    }

    /// Returns the text of one of this OVF item's fields; `name` must be in lower case.
    pub fn text(&self, name: &str) -> Option<&'a str> {
        self.fields.get(name).copied()
    }

    /// Returns the field with the given lowercase name, parsed as a number.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    /// Returns the device's type.
    pub fn kind(&self) -> Kind {
        let has_disk = self.text("hostresource").is_some_and(|resource| resource.contains("/disk/"));
        match self.number("resourcetype") {
            Some(3) => Kind::Cpu,
            Some(4) => Kind::Memory,
            Some(10) => Kind::Nic,
            Some(14) => Kind::Other("floppy drive"),
            Some(15 | 16) => Kind::Other("CD-ROM drive"),
            // Resource types: disk drive, storage extent (Xen), logical disk (OVF 2.0) and storage volume.
            Some(17 | 19 | 31 | 32) => Kind::Disk,
            // Any other device backed by a disk, such as a VMware NVDIMM, is imported as a disk so that its content is
            // kept.
            _ if has_disk => Kind::Disk,
            // oVirt gives its graphics adapter resource type 20, which otherwise means a storage controller.
            Some(20) if self.text("type") == Some("video") => Kind::Other("graphics adapter"),
            Some(5..=8 | 20) => Kind::Controller,
            Some(21) => Kind::Other("serial port"),
            Some(22) => Kind::Other("parallel port"),
            Some(23) => Kind::Other("USB controller"),
            Some(24) => Kind::Other("graphics adapter"),
            Some(35) => Kind::Other("sound device"),
            _ => Kind::Other("vendor-specific device"),
        }
    }

    /// Returns the device's unit number on its controller. Besides `AddressOnParent`, it may be in the OVF field
    /// `Connection` (Xen) or `Address` (oVirt).
    pub fn unit(&self) -> Option<u64> {
        let setting = |field, key: &str| {
            let mut settings = self.text(field)?.split([',', '{', '}']);
            settings.find_map(|setting| setting.trim().strip_prefix(key)?.parse().ok())
        };
        self.number("addressonparent")
            .or_else(|| setting("connection", "device="))
            .or_else(|| setting("address", "unit="))
    }
}

/// Returns an appliance VM's disks in the order in which its guest enumerates them: by bus and unit. OVF defines no
/// order between controller types, so they are ordered by their first disk in the descriptor.
pub fn disks<'i, 'a>(items: &'i [Item<'a>]) -> Vec<&'i Item<'a>> {
    let by_id: BTreeMap<&str, (usize, &Item<'_>)> = items
        .iter()
        .enumerate()
        .filter_map(|(at, item)| Some((item.text("instanceid")?, (at, item))))
        .collect();
    let parent = |item: &Item<'_>| by_id.get(item.text("parent")?).copied();
    let all = || items.iter().filter(|item| item.kind() == Kind::Disk);
    // Hyper-V and Xen put a drive item between the controller and a disk or ISO image.
    let drives: BTreeSet<&str> = all().filter_map(|disk| disk.text("parent")).collect();
    let is_drive = |item: &Item<'_>| {
        item.kind() == Kind::Disk
            && item.text("hostresource").is_none()
            && item.text("instanceid").is_some_and(|id| drives.contains(id))
    };
    let is_medium = |item: &Item<'_>| {
        parent(item).is_some_and(|(_, it)| matches!(it.number("resourcetype"), Some(14..=16)))
    };
    let mut types = BTreeMap::new();
    let mut disks = Vec::new();
    for disk in all().filter(|disk| !is_drive(disk) && !is_medium(disk)) {
        let drive = parent(disk).map(|(_, it)| it).filter(|it| is_drive(it)).unwrap_or(disk);
        let controller = parent(drive);
        // OVF resource type 20 covers SATA, NVMe and other controllers, so use the subtype to distinguish them.
        let kind = controller.map(|(_, it)| {
            let kind = it.number("resourcetype");
            (kind, it.text("resourcesubtype").filter(|_| kind == Some(20)))
        });
        let next = types.len();
        let rank = *types.entry(kind).or_insert(next);
        let bus = controller.map(|(at, it)| (it.number("address").or(it.number("busnumber")), at));
        disks.push(((rank, bus, drive.unit().unwrap_or(u64::MAX)), disk));
    }
    disks.sort_by_key(|(position, _)| *position);
    disks.into_iter().map(|(_, disk)| disk).collect()
}

/// Returns a vendor setting of the form `<Config key="…" value="…"/>`.
pub fn setting<'a>(parent: Node<'a, '_>, key: &str) -> Option<&'a str> {
    let is_it = |node: &Node<'_, '_>| {
        node.tag_name().name().ends_with("Config") && attribute(*node, "key") == Some(key)
    };
    attribute(parent.descendants().find(is_it)?, "value")
}
