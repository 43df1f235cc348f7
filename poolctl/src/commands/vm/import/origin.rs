//! Opens the source of an import, whatever its kind, and its disks.

use super::remote::Hypervisor;
use crate::{
    commands::volume::source::{DiskFile, Image, file_failure, open_file, refusal},
    failure::{Exit, Failure},
    input::{self, spawn_reader},
    output::warning,
    progress::Upload,
};
use images::{DiskStream, Folder as _, Format, LocalFolder, Pipe, Vma};
use ovf::{
    Appliance, Disk, OpenDisk, Package, PackageError, TEXT_BYTES_MAX,
    native::{Dialect, files},
};
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
};

/// Formats that are only recognised: their first bytes, what they are, and the remedy.
const UNSUPPORTED: [(&[u8], &str, &str); 3] = [
    (b"\x89LZO", "it is compressed by lzop", "run `lzop -dc FILE | poolctl vm import -`"),
    (b"ova.xml\0", "it is an XCP-ng export (xva)", "export the VM as OVA, or its disks as VHD"),
    (
        b"\x14\x20\x28\x01",
        "it is a Hyper-V configuration (vmcx)",
        "merge the checkpoints, and import each vhdx file with `poolctl volume import`",
    ),
];

/// The place of the disks that the user has not mapped.
pub enum Content {
    Package(Box<Package>),
    Folder,
    Archive(Box<Vma>),
    Remote(Box<Hypervisor>),
}

/// An open source.
pub struct Origin {
    pub path: PathBuf,
    pub appliance: Appliance,
    pub content: Content,
    /// The values of `--disk`.
    pub mapped: BTreeMap<String, String>,
}

/// Runs blocking work on a separate thread, so that a signal can still end the command.
pub async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    spawn_reader(work).await.map_err(|panic| Failure::local("reading the source", panic))?
}

fn package_failure(path: &Path, error: impl Into<PackageError>) -> Failure {
    let error = error.into();
    refusal(path, &error, error.remedy(path))
}

fn read(path: &Path) -> Result<(Appliance, Content), Failure> {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let name = if stem.starts_with(char::is_alphabetic) { stem.into_owned() } else { format!("vm{stem}") };
    let remedy =
        "change that on the platform or in the descriptor, or import the disks with `poolctl volume import`";
    let invalid = |error| refusal(path, error, remedy);
    let parse = |dialect: Dialect, text: &[u8]| dialect.parse(text, &name).map_err(invalid);
    if let Some(address) = path.to_str().filter(|it| it.starts_with("ssh://")) {
        let mut hypervisor = Box::new(Hypervisor::connect(address)?);
        let (dialect, text) = hypervisor.describe()?;
        let mut appliance = parse(dialect, text.as_bytes())?;
        files::add_firewall(&mut appliance, hypervisor.firewall()?.as_bytes());
        return Ok((appliance, Content::Remote(hypervisor)));
    }
    let file = input::open_once(path).map_err(|error| package_failure(path, error))?;
    let pipe = Pipe::open(file, None).map_err(|error| file_failure(path, &error))?;
    if let Some((_, cause, remedy)) = UNSUPPORTED.iter().find(|(magic, ..)| pipe.head().starts_with(magic)) {
        return Err(refusal(path, cause, *remedy));
    }
    if pipe.head().starts_with(Vma::MAGIC) {
        let archive = Box::new(Vma::open(pipe).map_err(|error| file_failure(path, &error))?);
        return Ok((files::describe_backup(&archive, &name).map_err(invalid)?, Content::Archive(archive)));
    }
    let is_conf = path.extension().is_some_and(|it| it == "conf") && !pipe.head().is_empty();
    let Some(dialect) = Dialect::of(pipe.head()).or(is_conf.then_some(Dialect::Proxmox)) else {
        let package = Box::new(Package::open(path).map_err(|error| package_failure(path, error))?);
        return Ok((package.appliance().clone(), Content::Package(package)));
    };
    let mut appliance = parse(dialect, &read_text(pipe).map_err(|error| package_failure(path, error))?)?;
    if dialect == Dialect::Proxmox {
        let beside = path.with_extension("fw");
        // On Proxmox itself, the descriptors are in a directory of their node.
        let rules = match (path.canonicalize(), beside.file_name()) {
            (Ok(real), Some(name)) if real.starts_with("/etc/pve") => {
                Path::new("/etc/pve/firewall").join(name)
            }
            _ => beside,
        };
        if rules.is_file() {
            let text =
                File::open(&rules).and_then(read_text).map_err(|error| package_failure(&rules, error))?;
            files::add_firewall(&mut appliance, &text);
        }
    }
    Ok((appliance, Content::Folder))
}

/// Reads one byte more than a descriptor may have, so that its parser notices the excess.
fn read_text(source: impl Read) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    source.take(TEXT_BYTES_MAX as u64 + 1).read_to_end(&mut text).map(|_| text)
}

impl Origin {
    /// Reads the source's settings, and applies the values of `--disk`.
    pub async fn open(path: PathBuf, mappings: Vec<String>) -> Result<Self, Failure> {
        let source = path.clone();
        let (mut appliance, content) = in_thread(move || read(&source)).await?;
        let (machine, mut mapped) = (&mut appliance.machines[0], BTreeMap::new());
        let keys = Vec::from_iter(machine.disks.iter().map(|it| it.key.clone()).filter(|it| !it.is_empty()));
        for mapping in &mappings {
            let pair = mapping
                .split_once('=')
                .filter(|(key, _)| keys.iter().any(|it| it == key) && !mapped.contains_key(*key));
            let Some((key, image)) = pair else {
                let remedy = format!(
                    "write DISK=IMAGE, once for each disk; the source names these: [{}]",
                    keys.join(", ")
                );
                return Err(Failure::new(
                    Exit::Usage,
                    "USAGE",
                    "--disk",
                    format!("{mapping:?} maps no disk"),
                )
                .with_remedy(remedy));
            };
            if image.is_empty() {
                machine.disks.retain(|disk| disk.key != key);
                machine.others.push(format!("disk {key}"));
            }
            mapped.insert(key.to_owned(), image.to_owned());
        }
        Ok(Self { path, appliance, content, mapped })
    }

    /// Returns the disks of the first VM, which is the only one unless the source is an appliance.
    pub fn disks(&self) -> &[Disk] {
        &self.appliance.machines[0].disks
    }

    /// Returns the reasons why disks need a `--disk` option.
    pub fn obstacles(&self) -> Vec<Failure> {
        let unmapped = self.disks().iter().filter(|disk| !self.mapped.contains_key(&disk.key));
        let folder = LocalFolder::of(&self.path);
        let obstacles = match &self.content {
            Content::Archive(archive) => files::obstacles(unmapped, |disk| files::device(disk, archive)),
            Content::Folder => {
                files::obstacles(unmapped, |disk| files::locate(disk, |name| folder.open_within(name)))
            }
            Content::Remote(_) => files::obstacles(unmapped, |disk| Ok(disk.key.clone())),
            Content::Package(_) => return Vec::new(),
        };
        let mut failures = Vec::from_iter(obstacles.into_iter().map(|(Disk { key, .. }, cause)| {
            let remedy =
                format!("name its content with `--disk {key}=IMAGE`, or omit it with `--disk {key}=`");
            refusal(&self.path, format!("disk {key}: {cause}"), remedy)
        }));
        let count = self.disks().iter().filter(|disk| !disk.is_firmware).count();
        if !(1..=ovf::DISKS_MAX).contains(&count) {
            let remedy = if count == 0 {
                "check that it is complete, or use `poolctl vm create`"
            } else {
                "omit some with `--disk DISK=`"
            };
            failures.insert(
                0,
                refusal(
                    &self.path,
                    format!("it has {count} disks, and an import takes 1 to {}", ovf::DISKS_MAX),
                    remedy,
                ),
            );
        }
        failures
    }

    /// Fails with the first of the [obstacles](Self::obstacles).
    pub fn check_disks(&self) -> Result<(), Failure> {
        self.obstacles().into_iter().next().map_or(Ok(()), Err)
    }

    /// Opens all disks in the order of the plan. Those in an archive are empty here, since they can only be read together.
    pub fn open_disks(&mut self) -> Result<Vec<DiskFile>, Failure> {
        let Self { path, appliance, content, mapped } = self;
        if let Content::Package(package) = content {
            return open_package(package).map_err(|error| package_failure(path, error));
        }
        let open = |disk: &Disk| match (mapped.get(&disk.key).map(Path::new), &mut *content) {
            (Some(image), _) => {
                let is_device = image.metadata().is_ok_and(|it| it.file_type().is_block_device());
                let format = (is_device && disk.format.as_deref() == Some("raw")).then_some(Format::Raw);
                Image::at(image, format)
                    .open(false)
                    .map_err(|error| refusal(image, &error, error.remedy(image)))
            }
            (None, Content::Archive(archive)) => {
                let size = files::device(disk, archive).map_or(0, |(_, size)| size);
                Ok(DiskFile { path: path.clone(), stream: DiskStream::empty(size) })
            }
            (None, Content::Remote(hypervisor)) => hypervisor.open_stopped(disk),
            (None, _) => open_beside(path, disk),
        };
        appliance.machines[0].disks.iter().map(open).collect()
    }
}

/// Opens a disk in the directory of its descriptor.
fn open_beside(descriptor: &Path, disk: &Disk) -> Result<DiskFile, Failure> {
    let path = |name: &str| descriptor.with_file_name(name);
    let read = |file, name: &str, format| open_file(file, &path(name), format);
    let (name, source) = files::open(disk, &LocalFolder::of(descriptor), read).map_err(|error| {
        refusal(descriptor, format!("disk {}: {error}", disk.key), error.remedy(&path(files::name_of(disk))))
    })?;
    Ok(DiskFile::new(path(&name), source))
}

/// Verifies an appliance against its manifest, and opens its disks.
fn open_package(package: &Package) -> Result<Vec<DiskFile>, PackageError> {
    let mut bar = None;
    let (disks, warnings) = package.open_disks(&mut |done, len| {
        bar.get_or_insert_with(|| Upload::checked(len)).sent(done);
        bar.take_if(|_| done == len);
    })?;
    warnings.iter().for_each(|text| warning(text));
    let convert = |OpenDisk { source, size_bytes, path, .. }| {
        let mut disk = match source {
            Some(source) => DiskFile::new(path, source),
            None => DiskFile { path, stream: DiskStream::empty(0) },
        };
        disk.stream.size = Some(size_bytes);
        disk
    };
    Ok(disks.into_iter().map(convert).collect())
}
