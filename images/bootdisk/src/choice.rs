//! Selects the kernel that a disk boots: the boot menu's default entry, or else the newest kernel.

use crate::arguments::{names_root, words};
use crate::fstab::Root;
use crate::grub::{self, FileLocation, or_none};
use crate::{DiskBootError, FileSystem, extlinux, fstab, loader, newest, unified};

/// Directories that may hold GRUB's menu, relative to the root file system or to a separate `/boot`.
const GRUB_DIRS: [&str; 4] = ["/boot/grub2", "/boot/grub", "/grub2", "/grub"];

const EXTLINUX_MENUS: [&str; 10] = [
    "/boot/extlinux/extlinux.conf",
    "/boot/extlinux.conf",
    "/extlinux/extlinux.conf",
    "/extlinux.conf",
    "/boot/syslinux/extlinux.conf",
    "/boot/syslinux/syslinux.cfg",
    "/syslinux/extlinux.conf",
    "/syslinux/syslinux.cfg",
    "/boot/syslinux.cfg",
    "/syslinux.cfg",
];

const LOADER_DIRS: [&str; 2] = ["/loader", "/boot/loader"];

/// Equivalent of Fedora's `grub.cfg`, used for disks that keep their menu in a UEFI directory.
const FEDORA_MENU: &str = "load_env
if [ \"${env_block}\" ]; then
  load_env -f \"${env_block}\"
fi
if [ \"${next_entry}\" ]; then
  set default=\"${next_entry}\"; set next_entry=
  if [ \"${env_block}\" ]; then save_env -f \"${env_block}\" next_entry; else save_env next_entry; fi
else
  set default=\"${saved_entry}\"
fi
blscfg
";

/// The selected kernel with its initrds and arguments, and the writes that the boot loader would have made.
#[derive(Debug)]
pub struct Choice {
    pub kernel: FileLocation,
    /// Initrd parts, in load order.
    pub initrds: Vec<FileLocation>,
    pub arguments: String,
    /// Whether a boot menu selected the kernel. Otherwise it is the newest kernel, without arguments.
    pub is_from_menu: bool,
    /// Log messages that describe deviations from the disk's boot configuration.
    pub notes: Vec<String>,
    /// New contents of files that the boot loader rewrites. Each file keeps its size.
    pub writes: Vec<(FileLocation, Vec<u8>)>,
    /// The kernel and initrd extracted from the file, if it is a unified kernel image.
    pub(crate) unified: Option<unified::Parts>,
}

/// Returns the entry that the disk's boot loader would start without user input, or `None` if there is no kernel.
/// `more` holds the arguments that the caller will append.
///
/// # Errors
/// Fails if the disk can't be read, the menu doesn't terminate or names a missing initrd, or the root file system can't
/// be determined.
pub fn choose(all: &[&dyn FileSystem], more: &str) -> Result<Option<Choice>, DiskBootError> {
    let sorted = fstab::boot_first(all)?;
    let choice = match from_menus(&sorted)? {
        Some(choice) => Some(choice),
        None => without_menu(&sorted)?,
    };
    let Some(choice) = choice else { return Ok(None) };
    let mut choice = choice.reindex(&sorted, all);
    if !names_root(&choice.arguments) && !names_root(more) {
        choice.add_root(all)?;
    }
    Ok(Some(choice))
}

fn from_menus(systems: &[&dyn FileSystem]) -> Result<Option<Choice>, DiskBootError> {
    for (index, system) in systems.iter().enumerate() {
        for root in fstab::roots_of(*system)? {
            let choice = Menus { systems, index, root: &root }.choose()?;
            if choice.is_some() {
                return Ok(choice);
            }
        }
    }
    Ok(None)
}

fn without_menu(systems: &[&dyn FileSystem]) -> Result<Option<Choice>, DiskBootError> {
    for search in [unified_kernel, newest_kernel, installed_kernel] {
        let choice = search(systems)?;
        if choice.is_some() {
            return Ok(choice);
        }
    }
    Ok(None)
}

/// Looks for a unified kernel image on the EFI system partition. Such an image needs no menu.
fn unified_kernel(systems: &[&dyn FileSystem]) -> Result<Option<Choice>, DiskBootError> {
    for (index, system) in systems.iter().enumerate() {
        let Some(unified::Unified { path, parts, cmdline }) = unified::first(*system)? else { continue };
        // Treat the embedded command line as naming the root file system only if it has `roothash=`. Otherwise the
        // initrd expects to find the root through UEFI.
        let is_from_menu = words(&cmdline).any(|word| word.starts_with("roothash="));
        let choice = Choice::new(FileLocation { system: index, path });
        return Ok(Some(Choice { arguments: cmdline, is_from_menu, unified: Some(parts), ..choice }));
    }
    Ok(None)
}

fn newest_kernel(systems: &[&dyn FileSystem]) -> Result<Option<Choice>, DiskBootError> {
    for (index, system) in systems.iter().enumerate() {
        for root in fstab::roots_of(*system)? {
            if let Some((kernel, initrd)) = newest::kernel(*system, &root)? {
                let place = |path| FileLocation { system: index, path };
                let initrds = initrd.into_iter().map(place).collect();
                let choice = Choice { initrds, arguments: "ro".to_owned(), ..Choice::new(place(kernel)) };
                return Ok(Some(choice));
            }
        }
    }
    Ok(None)
}

/// Finds the newest kernel under `/usr/lib/modules`, for disks without a kernel in `/boot`. Such a kernel needs its
/// initrd to mount the root file system; the initrd may be on a separate `/boot`.
fn installed_kernel(systems: &[&dyn FileSystem]) -> Result<Option<Choice>, DiskBootError> {
    let mut without_initrd = None;
    for (index, system) in systems.iter().enumerate() {
        for root in fstab::roots_of(*system)? {
            for installed in newest::installed(*system, &root)? {
                let initrd = match &installed.initrd {
                    Some(path) => Some(FileLocation { system: index, path: path.clone() }),
                    None => initrd_of(&installed, systems)?,
                };
                let kernel = FileLocation { system: index, path: installed.kernel };
                if let Some(initrd) = initrd {
                    let (initrds, arguments) = (vec![initrd], "ro".to_owned());
                    return Ok(Some(Choice { initrds, arguments, ..Choice::new(kernel) }));
                }
                without_initrd.get_or_insert(kernel);
            }
        }
    }
    match without_initrd {
        Some(FileLocation { system, path: kernel }) => {
            Err(DiskBootError::NoInitrd { place: systems[system].place(), kernel })
        }
        None => Ok(None),
    }
}

fn initrd_of(
    installed: &newest::PackagedKernel,
    systems: &[&dyn FileSystem],
) -> Result<Option<FileLocation>, DiskBootError> {
    for (index, system) in systems.iter().enumerate() {
        for root in fstab::roots_of(*system)? {
            if let Some(path) = installed.initrd_in(*system, &root)? {
                return Ok(Some(FileLocation { system: index, path }));
            }
        }
    }
    Ok(None)
}

impl Choice {
    fn new(kernel: FileLocation) -> Self {
        let (initrds, arguments, is_from_menu) = (Vec::new(), String::new(), false);
        let (notes, writes) = (Vec::new(), Vec::new());
        Self { kernel, initrds, arguments, is_from_menu, notes, writes, unified: None }
    }

    /// Adds a `root=` argument for an entry that has none.
    fn add_root(&mut self, all: &[&dyn FileSystem]) -> Result<(), DiskBootError> {
        let system = all[self.kernel.system];
        let root = match fstab::root_of(system, all)? {
            Some(Root { arguments, place }) => {
                if self.is_from_menu {
                    let note =
                        format!("{arguments} is from /etc/fstab of {place}, as the boot menu names no root");
                    self.notes.push(note);
                }
                arguments
            }
            // Don't guess `root=` for an entry from the boot menu: its initrd may find the root file system by itself.
            None if self.is_from_menu => return Ok(()),
            None => {
                let uuid = fstab::guess_root(system, all)?.and_then(FileSystem::uuid);
                let kernel = self.kernel.path.clone();
                format!("root=UUID={}", uuid.ok_or(DiskBootError::NoRoot { place: system.place(), kernel })?)
            }
        };
        self.arguments = format!("{root} {}", self.arguments).trim_end().to_owned();
        Ok(())
    }

    /// Renumbers the file systems that the chosen boot files refer to, from indices into `sorted` to indices into
    /// `all`.
    fn reindex(mut self, sorted: &[&dyn FileSystem], all: &[&dyn FileSystem]) -> Self {
        let position = |system: usize| {
            let device = sorted[system].device();
            all.iter().position(|other| other.device() == device).expect("one of them")
        };
        let written = self.writes.iter_mut().map(|(place, _)| place);
        for place in std::iter::once(&mut self.kernel).chain(&mut self.initrds).chain(written) {
            place.system = position(place.system);
        }
        self
    }
}

/// Searches one root directory of a file system for boot menus.
struct Menus<'a> {
    systems: &'a [&'a dyn FileSystem],
    index: usize,
    root: &'a str,
}

impl Menus<'_> {
    fn choose(&self) -> Result<Option<Choice>, DiskBootError> {
        for folder in GRUB_DIRS {
            let menu = self.place(&format!("{folder}/grub.cfg"));
            if self.has(&menu)?
                && let Some(choice) = self.grub(&menu, None)?
            {
                return Ok(Some(choice));
            }
        }
        for path in EXTLINUX_MENUS {
            let menu = self.place(path);
            if self.has(&menu)?
                && let Some(choice) = self.extlinux(&menu)?
            {
                return Ok(Some(choice));
            }
        }
        self.loader_entries()
    }

    fn system(&self) -> &dyn FileSystem {
        self.systems[self.index]
    }

    fn place(&self, path: &str) -> FileLocation {
        FileLocation { system: self.index, path: format!("{}{path}", self.root) }
    }

    fn has(&self, place: &FileLocation) -> Result<bool, DiskBootError> {
        Ok(or_none(self.systems[place.system].find(&place.path))?.is_some())
    }

    fn grub(&self, menu: &FileLocation, text: Option<&str>) -> Result<Option<Choice>, DiskBootError> {
        let Some(booted) = grub::run(self.systems, menu, text)? else { return Ok(None) };
        let loaded = booted.loaded;
        // Fail if the menu entry's initrd is missing. GRUB would boot the kernel without it, and the kernel could then
        // not mount its root file system.
        if let Some(missing) = loaded.missing_initrd.filter(|_| loaded.initrds.is_empty()) {
            return Err(missing_file(self.systems[missing.system], missing.path));
        }
        Ok(Some(Choice {
            initrds: loaded.initrds,
            arguments: loaded.arguments,
            is_from_menu: true,
            writes: booted.environments.into_iter().collect(),
            ..Choice::new(loaded.kernel)
        }))
    }

    fn extlinux(&self, menu: &FileLocation) -> Result<Option<Choice>, DiskBootError> {
        for label in or_none(extlinux::menu(self.system(), &menu.path).map(Some))?.unwrap_or_default() {
            if let Some(choice) = self.simple_entry(&label.kernel, &label.initrds, label.arguments)? {
                return Ok(Some(choice));
            }
        }
        Ok(None)
    }

    /// Reads Boot Loader Specification entries that no menu has loaded, because GRUB's menu is unreachable or the disk
    /// uses another boot loader.
    fn loader_entries(&self) -> Result<Option<Choice>, DiskBootError> {
        for folder in LOADER_DIRS.map(|folder| self.place(folder)) {
            let names = or_none(self.system().names(&format!("{}/entries", folder.path)).map(Some))?;
            if names.unwrap_or_default().is_empty() {
                continue;
            }
            for grub in GRUB_DIRS.map(|folder| self.place(folder)) {
                if self.has(&grub)? {
                    let menu = FileLocation { path: format!("{}/grub.cfg", grub.path), ..grub };
                    return self.grub(&menu, Some(FEDORA_MENU));
                }
            }
            for entry in or_none(loader::menu(self.system(), &folder.path).map(Some))?.unwrap_or_default() {
                let options = entry.options.unwrap_or_default();
                if let Some(choice) = self.simple_entry(&entry.linux, &entry.initrds, options)? {
                    return Ok(Some(choice));
                }
            }
        }
        Ok(None)
    }

    /// Builds a boot choice from an extlinux or systemd-boot style menu entry. Returns `None` if the entry's kernel is
    /// missing.
    fn simple_entry(
        &self,
        kernel: &str,
        initrds: &[String],
        arguments: String,
    ) -> Result<Option<Choice>, DiskBootError> {
        let kernel = FileLocation { system: self.index, path: grub::clean(kernel) };
        if !self.has(&kernel)? {
            return Ok(None);
        }
        let mut places = Vec::new();
        for path in initrds {
            let place = FileLocation { system: self.index, path: grub::clean(path) };
            if !self.has(&place)? {
                return Err(missing_file(self.system(), place.path));
            }
            places.push(place);
        }
        Ok(Some(Choice { initrds: places, arguments, is_from_menu: true, ..Choice::new(kernel) }))
    }
}

fn missing_file(system: &dyn FileSystem, path: String) -> DiskBootError {
    let cause = "it is listed in the boot menu but does not exist".to_owned();
    DiskBootError::File { place: system.place(), path, cause }
}
