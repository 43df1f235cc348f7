//! Reads a source that is a single file, as a browser uploads it: an OVA, a Proxmox backup, or a tar archive of a
//! [native](crate::native) descriptor and its disks.

use crate::{
    Appliance, DISKS_MAX, Disk, OpenDisk, OvfError, Package, PackageError,
    contents::{Contents, has_extension, index_members, read_whole},
    native::{Dialect, files},
};
use images::{
    CompressionFormat, DiskStream, Extent, Folder, ImageError, LocalFolder, Member, Pipe, Source, Vma, join,
    members, open_image,
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, btree_map::Entry},
    fs::File,
    io::{self, Cursor},
    iter,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

/// Length of the start of a backup in which its header is expected.
const HEAD_BYTES: u64 = 1 << 20;

const DIALECTS: [(&str, Dialect); 3] =
    [("conf", Dialect::Proxmox), ("vmx", Dialect::Vmx), ("xml", Dialect::Libvirt)];

/// The name of a VM whose descriptor has none.
const DEFAULT_NAME: &str = "imported";

/// The result of parsing an upload's headers.
#[derive(Debug, PartialEq, Eq)]
pub enum Description {
    /// All files are present. Their content is not checked.
    Complete(Appliance),
    /// The first bytes of a compressed file. Decompress them in a sandbox, and continue with [`describe_decompressed`].
    Compressed(CompressionFormat, Vec<u8>),
}

/// A disk of an upload.
pub struct UploadedDisk {
    pub size_bytes: u64,
    /// The content, in any order.
    pub extents: Box<dyn Iterator<Item = Result<Extent, ImageError>>>,
}

impl UploadedDisk {
    fn new(size_bytes: u64, source: Option<Source>) -> Self {
        Self { size_bytes, extents: Box::new(source.into_iter().flat_map(DiskStream::from)) }
    }
}

/// Reads the descriptor of an upload of `len` bytes.
///
/// # Errors
/// Fails if the file has no valid descriptor or lacks a disk.
pub fn describe(file: &impl FileExt, len: u64) -> Result<Description, PackageError> {
    let head = |bytes: u64| {
        read_whole(
            file,
            &Member { name: String::new(), start: 0, len: len.min(bytes), is_sparse: false },
            "header",
        )
    };
    let (magic, members) = (head(512)?, members(file));
    if members.is_empty() {
        if let Some(packing) = CompressionFormat::of(&magic) {
            return Ok(Description::Compressed(packing, head(HEAD_BYTES)?));
        }
        if magic.starts_with(Vma::MAGIC) {
            return describe_header(head(HEAD_BYTES)?).map(Description::Complete);
        }
    }
    Ok(Description::Complete(match describe_native(file, &index_members(members, len)?)? {
        Some(appliance) => appliance,
        None => Contents::read(file, len, None)?.appliance,
    }))
}

/// Reads the descriptor of a compressed upload from its first decompressed bytes.
///
/// # Errors
/// Fails unless it is a Proxmox backup with all disks.
pub fn describe_decompressed(packing: CompressionFormat, head: Vec<u8>) -> Result<Appliance, PackageError> {
    if head.starts_with(Vma::MAGIC) { describe_header(head) } else { Err(PackageError::Packed(packing)) }
}

fn describe_header(head: Vec<u8>) -> Result<Appliance, PackageError> {
    describe_backup(&Pipe::uncompressed(Cursor::new(head)).and_then(Vma::open).map_err(PackageError::Backup)?)
}

fn describe_backup(backup: &Vma) -> Result<Appliance, PackageError> {
    with_all_disks(files::describe_backup(backup, DEFAULT_NAME)?, |disk| files::device(disk, backup))
}

/// Returns `None` unless an archive has one native descriptor and no OVF descriptor.
fn describe_native(
    file: &impl FileExt,
    members: &BTreeMap<String, Member>,
) -> Result<Option<Appliance>, PackageError> {
    let named = |extension| members.values().filter(move |member| has_extension(member, extension));
    let mut found =
        DIALECTS.into_iter().flat_map(|(extension, dialect)| named(extension).zip(iter::repeat(dialect)));
    let (Some((descriptor, dialect)), None) = (found.next(), named("ovf").next()) else { return Ok(None) };
    if found.next().is_some() {
        return Err(OvfError::Unsupported("more than one descriptor").into());
    }
    let mut appliance = dialect.parse(&read_whole(file, descriptor, "descriptor")?, DEFAULT_NAME)?;
    if let Some(rules) = named("fw").next().filter(|_| dialect == Dialect::Proxmox) {
        files::add_firewall(&mut appliance, &read_whole(file, rules, "firewall file")?);
    }
    with_all_disks(appliance, |disk| files::locate(disk, |name| member(members, name))).map(Some)
}

fn with_all_disks<T: Ord>(
    appliance: Appliance,
    locate: impl Fn(&Disk) -> Result<T, String>,
) -> Result<Appliance, PackageError> {
    let (machine, disks) = (appliance.machines[0].name.clone(), &appliance.machines[0].disks);
    if let Some((disk, cause)) = files::obstacles(disks, locate).into_iter().next() {
        return Err(PackageError::Unmapped { key: disk.key.clone(), cause });
    }
    match disks.iter().filter(|disk| !disk.is_firmware).count() {
        0 => Err(OvfError::Missing { machine, what: "disk" }.into()),
        1..=DISKS_MAX => Ok(appliance),
        count => Err(OvfError::TooManyDisks { machine, count }.into()),
    }
}

fn member<'a>(members: &'a BTreeMap<String, Member>, name: &str) -> io::Result<&'a Member> {
    members
        .get(name)
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "it is not among the chosen files"))
}

/// Opens the disks of an upload in the order of its plan, and also returns warnings.
///
/// # Errors
/// Fails like [`describe`], or if an image is unsupported or damaged.
pub fn open_disks(path: &Path) -> Result<(Vec<UploadedDisk>, Vec<String>), PackageError> {
    let archive = open_image(path)?;
    let members = index_members(members(&archive), archive.metadata()?.len())?;
    if members.is_empty() {
        return Ok((open_backup_disks(path)?, Vec::new()));
    }
    let Some(appliance) = describe_native(&archive, &members)? else {
        let (disks, warnings) = Package::open_archive(path)?.open_disks(&mut |_, _| {})?;
        let convert = |OpenDisk { size_bytes, source, .. }| UploadedDisk::new(size_bytes, source);
        return Ok((disks.into_iter().map(convert).collect(), warnings));
    };
    let folder =
        ArchiveFolder { archive, members, parent: LocalFolder::of(path), copies: RefCell::default() };
    let open = |disk: &Disk| {
        let opened =
            files::open(disk, &folder, |file, _, format| Source::open(file, format, &folder, &mut |_| {}));
        let (_, source) =
            opened.map_err(|source| PackageError::Disk { name: files::name_of(disk).to_owned(), source })?;
        Ok(UploadedDisk::new(source.size(), Some(source)))
    };
    Ok((appliance.machines[0].disks.iter().map(open).collect::<Result<_, PackageError>>()?, Vec::new()))
}

/// Each disk reads the whole backup, since its clusters can be anywhere.
fn open_backup_disks(path: &Path) -> Result<Vec<UploadedDisk>, PackageError> {
    let open = |path: &Path| Vma::open(Pipe::open(open_image(path)?, None)?);
    let header = open(path).map_err(PackageError::Backup)?;
    let disk = |(id, size_bytes)| {
        let (path, mut backup) = (path.to_owned(), None::<Vma>);
        let mut read = move || match &mut backup {
            Some(backup) => backup.read(),
            none => none.insert(open(&path)?).read(),
        };
        let extents = iter::from_fn(move || read().transpose()).flat_map(move |read| match read {
            Ok(all) => all.into_iter().filter(|(of, _)| *of == id).map(|(_, extent)| Ok(extent)).collect(),
            Err(error) => vec![Err(error)],
        });
        UploadedDisk { size_bytes, extents: Box::new(extents) }
    };
    let appliance = describe_backup(&header)?;
    Ok(appliance.machines[0].disks.iter().flat_map(|it| files::device(it, &header)).map(disk).collect())
}

/// Presents the members of an archive as files, by copying each at most once.
struct ArchiveFolder {
    archive: File,
    members: BTreeMap<String, Member>,
    parent: LocalFolder,
    copies: RefCell<BTreeMap<u64, File>>,
}

impl Folder for ArchiveFolder {
    fn open_within(&self, name: &str) -> io::Result<File> {
        let &Member { start, len, .. } = member(&self.members, name)?;
        match self.copies.borrow_mut().entry(start) {
            Entry::Occupied(copy) => copy.get().try_clone(),
            Entry::Vacant(entry) => entry
                .insert(join(&[(&self.archive, start, len)], &self.parent).map_err(io::Error::other)?)
                .try_clone(),
        }
    }

    fn scratch(&self) -> io::Result<(File, PathBuf)> {
        self.parent.scratch()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, process::Command};

    #[test]
    fn a_descriptor_reads_its_raw_disk_unchanged_and_only_from_its_archive() {
        let root = tempfile::tempdir().unwrap();
        let (path, disk) = (root.path().join("upload"), [&b"QFI\xfb"[..], &[7; 4092]].concat());
        fs::write(root.path().join("a.raw"), &disk).unwrap();
        fs::write(root.path().join("1.conf"), "memory: 512\nscsi0: local:1/a.raw,size=4K\n").unwrap();
        let upload = |files: &[&str]| {
            assert!(
                Command::new("tar")
                    .args(["-cf", "upload"])
                    .args(files)
                    .current_dir(&root)
                    .status()
                    .unwrap()
                    .success()
            );
            open_disks(&path)
        };
        assert!(matches!(upload(&["1.conf"]), Err(PackageError::Unmapped { key, .. }) if key == "scsi0"));
        let extents = upload(&["1.conf", "a.raw"]).unwrap().0.into_iter().flat_map(|it| it.extents);
        assert_eq!(extents.collect::<Result<Vec<_>, _>>().unwrap(), [Extent::with_data(0, disk)]);
    }
}
