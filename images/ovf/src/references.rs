//! The disks and files that an OVF descriptor declares, and the references between them: device ─▶ disk ─▶ file, and
//! disk ─▶ parent disk.

use crate::{
    Disk, DiskFile, LAYERS_MAX, Machine, OvfError,
    items::{Item, attribute, is_named, is_true, sanitized, text},
    properties::Properties,
    units::{bytes_of, size},
};
use roxmltree::Node;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum length of a file path in bytes, as on Linux.
const PATH_BYTES_MAX: usize = 4096;

/// Maps substrings of OVF disk format URIs to format names, for the image formats that have a header.
const FORMATS: [(&str, &str); 6] = [
    ("streamoptimized", "vmdk"),
    ("sparse", "vmdk"),
    ("vmdk.html#compressed", "vmdk"),
    ("qcow", "qcow2"),
    ("vhd", "vhd"),
    ("vdi", "vdi"),
];

/// Index of all disks and files in a descriptor.
pub struct References<'a, 'input> {
    root: Node<'a, 'input>,
    /// `File` elements by ID and also by name, because oVirt refers to files by name.
    files: BTreeMap<&'a str, Node<'a, 'input>>,
    disks: BTreeMap<&'a str, Node<'a, 'input>>,
    /// The disk files that have been referenced so far while reading the OVF descriptor.
    used: BTreeMap<String, DiskFile>,
}

fn bad(disk: &str, problem: impl Into<String>) -> OvfError {
    OvfError::BadDisk { disk: sanitized(disk), problem: problem.into() }
}

/// Looks up a reference such as `ovf:/disk/ID`, `/disk/ID`, `GROUP/ID` or `ID`.
fn find<'a, 'input>(all: &BTreeMap<&'a str, Node<'a, 'input>>, reference: &str) -> Option<Node<'a, 'input>> {
    let id = ["/disk/", "/file/"].iter().find_map(|kind| reference.split_once(kind)).map(|(_, id)| id);
    let last = reference.rsplit('/').next();
    [Some(reference), id, last].into_iter().flatten().find_map(|id| all.get(id).copied())
}

impl<'a, 'input> References<'a, 'input> {
    /// Indexes the descriptor's `Disk` and `File` elements.
    ///
    /// # Errors
    /// Fails if an ID is defined twice with different files.
    pub fn of(root: Node<'a, 'input>) -> Result<Self, OvfError> {
        let (mut files, mut disks) = (BTreeMap::new(), BTreeMap::new());
        for node in root.descendants() {
            let (all, id, target) = match node.tag_name().name() {
                "File" if attribute(node, "href").is_some() => (&mut files, "id", "href"),
                "Disk" => (&mut disks, "diskId", "fileRef"),
                _ => continue,
            };
            let Some(id) = attribute(node, id) else { continue };
            if all.insert(id, node).is_some_and(|other| attribute(other, target) != attribute(node, target)) {
                return Err(bad(id, "is defined twice, with different files"));
            }
        }
        for file in root.descendants().filter(|node| is_named(node, "File")) {
            if let Some(name) = attribute(file, "href") {
                files.entry(name).or_insert(file);
            }
        }
        Ok(Self { root, files, disks, used: BTreeMap::new() })
    }

    /// Returns the OVF `Disk` element of a hardware item. Xen may link the two by a shared ID instead of a reference.
    fn element(&self, item: &Item<'a>) -> Option<Node<'a, 'input>> {
        match item.text("hostresource") {
            Some(resource) if resource.contains("/file/") => None,
            Some(resource) => find(&self.disks, resource),
            None => self.disks.get(item.text("instanceid")?).copied(),
        }
    }

    /// Returns whether a device's disk has the boot flag that oVirt and Xen write.
    pub fn is_bootable(&self, item: &Item<'a>) -> bool {
        self.element(item)
            .is_some_and(|disk| is_true(attribute(disk, "boot").or(attribute(disk, "isBootable"))))
    }

    /// Resolves an OVF hardware item to the disk that it refers to, and records that disk's files as used.
    ///
    /// # Errors
    /// Fails if a reference is dangling or a size is invalid.
    pub fn disk(
        &mut self,
        machine: &str,
        item: &Item<'a>,
        properties: &Properties<'a>,
    ) -> Result<Disk, OvfError> {
        if let Some(disk) = self.element(item) {
            return self.declared(disk, properties);
        }
        let Some(resource) = item.text("hostresource") else {
            let missing = || OvfError::Missing {
                machine: machine.to_owned(),
                what: "file and no size for one of its disks",
            };
            return Ok(Disk {
                file: None,
                capacity_bytes: Some(own_capacity(item, properties).ok_or_else(missing)?),
                ..Disk::default()
            });
        };
        let unknown = || OvfError::NoSuchDisk { machine: machine.to_owned(), disk: sanitized(resource) };
        let file = find(&self.files, resource).ok_or_else(unknown)?;
        Ok(Disk {
            file: Some(self.add(resource, file, None, None)?),
            capacity_bytes: None,
            ..Disk::default()
        })
    }

    fn declared(&mut self, disk: Node<'a, 'input>, properties: &Properties<'a>) -> Result<Disk, OvfError> {
        let id = attribute(disk, "diskId").unwrap_or_default();
        let mut chain = vec![disk];
        while let Some(parent) = chain.last().and_then(|child| attribute(*child, "parentRef")) {
            let unknown =
                || bad(id, format!("has the parent `{}`, which the descriptor lacks", sanitized(parent)));
            chain.push(find(&self.disks, parent).ok_or_else(unknown)?);
            if chain.len() > LAYERS_MAX {
                return Err(bad(
                    id,
                    format!("is its own parent, or has a chain of more than {LAYERS_MAX} disks"),
                ));
            }
        }
        // Resolve the chain from the base disk up. A disk without a file has the same content as its parent.
        let (mut file, mut capacity_bytes) = (None, None);
        for layer in chain.into_iter().rev() {
            let id = attribute(layer, "diskId").unwrap_or_default();
            capacity_bytes = capacity(id, layer, properties)?.max(capacity_bytes);
            let Some(reference) = attribute(layer, "fileRef") else { continue };
            let unknown =
                || bad(id, format!("has the file `{}`, which the descriptor lacks", sanitized(reference)));
            let own = find(&self.files, reference).ok_or_else(unknown)?;
            file = Some(self.add(id, own, attribute(layer, "format"), file)?);
        }
        if file.is_none() && capacity_bytes.is_none() {
            return Err(bad(id, "has neither a file nor a capacity"));
        }
        Ok(Disk { file, capacity_bytes, ..Disk::default() })
    }

    /// Adds the OVF file element `file`, which backs `disk`, to the list of disk files. Returns the file's name.
    fn add(
        &mut self,
        disk: &str,
        file: Node<'_, '_>,
        format: Option<&str>,
        parent: Option<String>,
    ) -> Result<String, OvfError> {
        let name = attribute(file, "href").filter(|name| name.len() <= PATH_BYTES_MAX);
        let name = name.ok_or_else(|| bad(disk, "has a file whose name is too long"))?;
        // Treat a length of 0 or -1 as unknown: tools that export an appliance as a stream write these before they know
        // it.
        let length = |key: &str| {
            let Some(text) = attribute(file, key) else { return Ok(None) };
            let invalid =
                |_| bad(disk, format!("has a file whose {key} `{}` is not a number", sanitized(text)));
            Ok(u64::try_from(text.parse::<i64>().map_err(invalid)?).ok().filter(|bytes| *bytes > 0))
        };
        let format = format.map(sanitized).unwrap_or_default().to_ascii_lowercase();
        let declared = DiskFile {
            size_bytes: length("size")?,
            chunk_bytes: length("chunkSize")?,
            is_compressed: attribute(file, "compression")
                .is_some_and(|it| !it.eq_ignore_ascii_case("identity")),
            format: FORMATS.iter().find(|(word, _)| format.contains(word)).map(|(_, name)| *name),
            parent,
        };
        // Each disk file may have only one parent, which also prevents cycles in the chains of files.
        if self.used.entry(name.to_owned()).or_insert_with(|| declared.clone()).parent != declared.parent {
            return Err(bad(disk, "shares its file with a disk that has another parent"));
        }
        Ok(name.to_owned())
    }

    /// Returns the files of all resolved disks, and the names of all other files.
    ///
    /// # Errors
    /// Fails if a machine has no disk with content while a disk that may belong to it is attached to no device.
    pub fn finish(self, machines: &[Machine]) -> Result<(BTreeMap<String, DiskFile>, Vec<String>), OvfError> {
        // Treat unattached disks as an error only if some VM has no disk with content. Otherwise they are harmless
        // leftovers, as in VMware's vCenter appliance, and are only reported as unused.
        if machines.iter().any(|machine| machine.disks.iter().all(|disk| disk.file.is_none())) {
            self.check_attached()?;
        }
        let names = self.files.values().filter_map(|file| attribute(*file, "href"));
        let unused: BTreeSet<&str> = names.filter(|name| !self.used.contains_key(*name)).collect();
        Ok((self.used, unused.into_iter().map(sanitized).collect()))
    }

    /// Checks that every disk in the OVF descriptor that has a file is attached to a device in at least one deployment
    /// configuration.
    fn check_attached(&self) -> Result<(), OvfError> {
        let mut attached = BTreeSet::new();
        for node in self.root.descendants() {
            let reference = match node.tag_name().name() {
                "HostResource" => text(node),
                "Disk" => attribute(node, "parentRef"),
                _ => None,
            };
            attached.extend(
                reference.and_then(|it| find(&self.disks, it)).and_then(|it| attribute(it, "diskId")),
            );
        }
        for (id, disk) in self.disks.iter().filter(|(id, _)| !attached.contains(*id)) {
            let file = attribute(*disk, "fileRef").and_then(|it| attribute(find(&self.files, it)?, "href"));
            if let Some(file) = file.filter(|file| !self.used.contains_key(*file)) {
                let problem = format!(
                    "(file `{}`) is attached to no virtual machine, and would be lost",
                    sanitized(file)
                );
                return Err(bad(id, problem));
            }
        }
        Ok(())
    }
}

/// Returns the capacity of a `Disk` element in bytes.
fn capacity<'a>(id: &str, disk: Node<'a, '_>, properties: &Properties<'a>) -> Result<Option<u64>, OvfError> {
    let Some(number) = attribute(disk, "capacity").map(|text| properties.resolve(text)) else {
        return Ok(None);
    };
    let unit = attribute(disk, "capacityAllocationUnits");
    let invalid = || {
        bad(
            id,
            format!(
                "has the capacity `{}` in `{}`, which is not a size",
                sanitized(number),
                sanitized(unit.unwrap_or("byte"))
            ),
        )
    };
    size(number, unit, 1).map(Some).ok_or_else(invalid)
}

/// Returns the size of an empty disk that has no `Disk` element, as OVF 2.0 allows.
fn own_capacity<'a>(item: &Item<'a>, properties: &Properties<'a>) -> Option<u64> {
    let fields = [
        ("virtualquantity", "virtualquantityunits"),
        ("reservation", "allocationunits"),
        ("virtualquantity", "allocationunits"),
    ];
    fields.into_iter().find_map(|(number, unit)| {
        size(properties.resolve(item.text(number)?), None, bytes_of(item.text(unit)?)?)
    })
}
