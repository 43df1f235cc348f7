//! Unified kernel images (UKI, UAPI.5): kernel, initrd and command line as sections of one UEFI executable, which boot
//! loaders list as type 2 entries (UAPI.1). The VMM has no UEFI firmware, so the sections are extracted.

use crate::grub::or_none;
use crate::loader::{default_of, strip_boot_counter};
use crate::numbers::u32_at;
use crate::pattern::glob_matches;
use crate::versions::compare;
use crate::{DiskBootError, FileSystem, INITRD_ALIGNMENT, INITRD_BYTES_MAX, KERNEL_BYTES_MAX, new_memfd};
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::FileExt as _;

/// Directory in which boot loaders look for unified kernel images.
const IMAGES_DIR: &str = "/EFI/Linux";

/// UEFI's default boot path, which holds a boot loader or a unified kernel image.
const FALLBACK: &str = "/EFI/BOOT/BOOTX64.EFI";

/// Maximum number of unified kernel images tried, since each must be copied to be identified. A system usually keeps
/// two or three.
const IMAGES_MAX: usize = 16;

/// Maximum number of PE sections examined in a unified kernel image, which typically has about ten.
const SECTIONS_MAX: u16 = 96;

/// Sizes in bytes of the PE/COFF headers and of a section table entry.
const DOS_HEADER: usize = 64;
const COFF_HEADER: usize = 24;
const SECTION_HEADER: usize = 40;

/// Maximum size of the `.cmdline` section. Linux accepts only 2 KiB, but some sections are padded.
const CMDLINE_BYTES_MAX: u64 = 64 << 10;

/// Number of bytes copied at a time from a section of a unified kernel image.
const COPY_BYTES: usize = 1 << 20;

/// In-memory copies of the kernel and initrd of a unified kernel image.
#[derive(Debug)]
pub struct Parts {
    pub kernel: File,
    pub initrd: Option<File>,
}

/// An unpacked unified kernel image.
pub struct Unified {
    pub path: String,
    pub parts: Parts,
    pub cmdline: String,
}

/// Returns the unified kernel image that a boot loader would start from this file system, if any.
pub fn first(system: &dyn FileSystem) -> Result<Option<Unified>, DiskBootError> {
    let mut names = or_none(system.names(IMAGES_DIR).map(Some))?.unwrap_or_default();
    names.retain(|name| name.to_ascii_lowercase().ends_with(".efi"));
    let default = or_none(default_of(system, "/loader"))?;
    let rank = |name: &str| {
        let stem = name[..name.len() - ".efi".len()].to_lowercase();
        let (id, is_bad) = strip_boot_counter(&stem);
        let is_default =
            default.as_ref().is_some_and(|it| glob_matches(it, id) || glob_matches(it, &format!("{id}.efi")));
        (is_bad, !is_default)
    };
    // Compute each image name's rank once before sorting, because matching a long `default` pattern is expensive.
    let mut ranked: Vec<_> = names.iter().map(|name| (rank(name), name)).collect();
    ranked.sort_by(|a, b| a.0.cmp(&b.0).then_with(|| compare(b.1, a.1)));
    let images = ranked.iter().take(IMAGES_MAX).map(|(_, name)| format!("{IMAGES_DIR}/{name}"));
    for path in images.chain([FALLBACK.to_owned()]) {
        if or_none(system.find(&path))?.is_none() {
            continue;
        }
        let found = or_none(unpack(system, &path))?;
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Extracts kernel, initrd and command line. Returns `None` if the file is not a unified kernel image.
fn unpack(system: &dyn FileSystem, path: &str) -> Result<Option<Unified>, DiskBootError> {
    let memory = |source| DiskBootError::Memory { path: path.to_owned(), source };
    let mut image = new_memfd(path)?;
    let bytes = system.copy(path, KERNEL_BYTES_MAX + INITRD_BYTES_MAX, &mut image)?;
    let sections = sections(&image, bytes).map_err(memory)?;
    let named = |wanted: &str| sections.iter().find(|section| section.name == wanted);
    let Some(linux) = named(".linux") else { return Ok(None) };
    let mut kernel = new_memfd(path)?;
    linux.copy(&image, &mut kernel).map_err(memory)?;
    // Concatenate the microcode and initrd sections into one initrd. The kernel requires the microcode to come first.
    let mut initrd = None;
    for section in [".ucode", ".initrd"].into_iter().filter_map(named) {
        let mut copy = match initrd.take() {
            Some(copy) => copy,
            None => new_memfd(path)?,
        };
        section.copy(&image, &mut copy).map_err(memory)?;
        initrd = Some(copy);
    }
    let mut cmdline = Vec::new();
    if let Some(section) = named(".cmdline") {
        cmdline.resize(usize::try_from(section.bytes.min(CMDLINE_BYTES_MAX)).expect("some KiB"), 0);
        image.read_exact_at(&mut cmdline, section.start).map_err(memory)?;
    }
    let cmdline = String::from_utf8_lossy(&cmdline);
    let cmdline = cmdline.trim_matches(|letter: char| letter == '\0' || letter.is_whitespace()).to_owned();
    Ok(Some(Unified { path: path.to_owned(), parts: Parts { kernel, initrd }, cmdline }))
}

struct Section {
    name: String,
    start: u64,
    bytes: u64,
}

impl Section {
    fn end(&self) -> u64 {
        self.start + self.bytes
    }

    /// Appends this PE section's content from `image` to `copy`, starting at the next four-byte boundary.
    fn copy(&self, image: &File, copy: &mut File) -> io::Result<()> {
        let end = copy.seek(SeekFrom::End(0))?;
        copy.seek(SeekFrom::Start(end.next_multiple_of(INITRD_ALIGNMENT)))?;
        let (mut at, end) = (self.start, self.end());
        let mut piece = vec![0; COPY_BYTES];
        while at < end {
            let len = usize::try_from(end - at).map_or(COPY_BYTES, |rest| rest.min(COPY_BYTES));
            image.read_exact_at(&mut piece[..len], at)?;
            copy.write_all(&piece[..len])?;
            at += len as u64;
        }
        Ok(())
    }
}

/// Lists the sections of a PE file that is `bytes` long; empty if it is not a PE file. Drops overlapping and
/// out-of-bounds sections, so that the extracted data can't exceed the file's size. Ignores the sections of a unified
/// kernel image's additional profiles.
fn sections(image: &File, bytes: u64) -> io::Result<Vec<Section>> {
    let half = |bytes: &[u8], at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
    let mut found = Vec::new();
    if bytes < DOS_HEADER as u64 {
        return Ok(found);
    }
    let mut dos = [0; DOS_HEADER];
    image.read_exact_at(&mut dos, 0)?;
    let at = u64::from(u32_at(&dos, 60));
    if !dos.starts_with(b"MZ") || at + COFF_HEADER as u64 > bytes {
        return Ok(found);
    }
    let mut coff = [0; COFF_HEADER];
    image.read_exact_at(&mut coff, at)?;
    if !coff.starts_with(b"PE\0\0") {
        return Ok(found);
    }
    let table = at + COFF_HEADER as u64 + u64::from(half(&coff, 20));
    for index in 0..half(&coff, 6).min(SECTIONS_MAX) {
        let at = table + u64::from(index) * SECTION_HEADER as u64;
        if at + SECTION_HEADER as u64 > bytes {
            break;
        }
        let mut header = [0; SECTION_HEADER];
        image.read_exact_at(&mut header, at)?;
        let name = header[..8].split(|byte| *byte == 0).next().unwrap_or_default();
        let name = String::from_utf8_lossy(name).into_owned();
        if name == ".profile" {
            break;
        }
        // A PE section is padded in the file, so its length is the smaller of its virtual size and its raw size.
        let (used, stored) = (u64::from(u32_at(&header, 8)), u64::from(u32_at(&header, 16)));
        let section = Section { name, start: u32_at(&header, 20).into(), bytes: used.min(stored) };
        let is_apart = |other: &Section| section.end() <= other.start || other.end() <= section.start;
        if section.end() <= bytes && found.iter().all(is_apart) {
            found.push(section);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FILES, Image, Root, fat, gpt, program};
    use crate::{DiskBoot, find};

    const EFI: [u8; 16] =
        [0x28, 0x73, 0x2a, 0xc1, 0x1f, 0xf8, 0xd2, 0x11, 0xba, 0x4b, 0x00, 0xa0, 0xc9, 0x3e, 0xc9, 0x3b];

    /// Returns the boot result for a disk with these files on its EFI system partition, plus a root file system.
    fn booted(files: &[(&str, &[u8])]) -> DiskBoot {
        let root = Root::new().file("etc/fstab", "LABEL=r / ext4 defaults 0 1\n");
        let root = root.make(8, &["mke2fs", "-q", "-F", "-t", "ext4", "-d", FILES]);
        let root = std::fs::read(root.path()).unwrap();
        find(Image::new(gpt(&[(EFI, fat(files)), ([0x42; 16], root)])), "").unwrap()
    }

    fn content(file: &File) -> Vec<u8> {
        let mut content = vec![0; usize::try_from(file.metadata().unwrap().len()).unwrap()];
        file.read_exact_at(&mut content, 0).unwrap();
        content
    }

    fn image(kernel: &[u8]) -> Vec<u8> {
        program(&[
            (".osrel", b"ID=arch"),
            (".cmdline", b"quiet splash\n\0"),
            (".ucode", b"micro"),
            (".linux", kernel),
            (".initrd", b"the initrd"),
            (".profile", b"ID=rescue"),
            (".cmdline", b"single"),
        ])
    }

    #[test]
    fn the_newest_unified_image_that_has_not_failed_is_taken_apart() {
        let large = b"new kernel".repeat(200_000);
        let (old, new, failed) = (image(b"old"), image(&large), image(b"failed"));
        let files: [(&str, &[u8]); 4] = [
            ("EFI/Linux/arch-6.9.1.efi", &old),
            ("EFI/Linux/arch-6.10.2.efi", &new),
            ("EFI/Linux/arch-6.12.0+0-3.efi", &failed),
            ("EFI/BOOT/BOOTX64.EFI", b"MZ: a boot loader"),
        ];
        let found = booted(&files);
        assert_eq!(found.description, "/EFI/Linux/arch-6.10.2.efi of partition 1");
        assert_eq!(found.cmdline, "console=ttyS0 root=LABEL=r quiet splash");
        assert!(content(&found.kernel) == large);
        assert_eq!(content(&found.initrd.unwrap()), b"micro\0\0\0the initrd");
        let settings: (&str, &[u8]) = ("loader/loader.conf", b"timeout 3\ndefault Arch-6.9*\n");
        let found = booted(&[files.as_slice(), &[settings]].concat());
        assert_eq!(content(&found.kernel), b"old");
    }

    #[test]
    fn not_every_program_of_a_full_folder_is_copied() {
        let kernel = image(b"kernel");
        let others: Vec<String> = (1..=IMAGES_MAX).map(|at| format!("EFI/Linux/tool-{at}.efi")).collect();
        let mut files: Vec<(&str, &[u8])> = others.iter().map(|name| (name.as_str(), &b"MZ"[..])).collect();
        files.extend([("EFI/Linux/arch-6.9.1.efi", &kernel[..]), ("EFI/BOOT/BOOTX64.EFI", &kernel[..])]);
        assert_eq!(booted(&files).description, "/EFI/BOOT/BOOTX64.EFI of partition 1");
    }

    #[test]
    fn an_image_that_uefi_starts_by_itself_needs_no_loader() {
        assert_eq!(content(&booted(&[("EFI/BOOT/BOOTX64.EFI", &image(b"kernel"))]).kernel), b"kernel");
    }

    #[test]
    fn loader_entries_on_the_partition_of_uefi_are_read() {
        let found = booted(&[
            ("loader/entries/debian.conf", b"linux /Debian/6.1/linux\noptions root=LABEL=other\n"),
            ("debian/6.1/linux", b"kernel"),
        ]);
        assert_eq!(found.cmdline, "console=ttyS0 root=LABEL=other");
        assert_eq!(content(&found.kernel), b"kernel");
    }

    #[test]
    fn programs_that_are_cut_off_or_lead_elsewhere_have_no_sections() {
        let whole = image(b"kernel");
        let sections_of = |bytes: &[u8]| {
            let file = tempfile::tempfile().unwrap();
            file.write_all_at(bytes, 0).unwrap();
            sections(&file, bytes.len() as u64).unwrap().len()
        };
        assert_eq!(sections_of(&whole), 5, "those of the second profile don't count");
        for len in 0..whole.len().min(600) {
            sections_of(&whole[..len]);
        }
        let mut far = whole.clone();
        far[60..64].fill(0xff);
        assert_eq!(sections_of(&far), 0);
        // Give the image's second PE section the same file offset as its first.
        let mut shared = whole;
        let places = [0, 1].map(|index| DOS_HEADER + COFF_HEADER + index * SECTION_HEADER + 20);
        shared.copy_within(places[0]..places[0] + 4, places[1]);
        assert_eq!(sections_of(&shared), 4);
    }
}
