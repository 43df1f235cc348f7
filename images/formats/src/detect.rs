//! Detects a file's format from its content. The file name is ignored, because downloads can be named arbitrarily.
//!
//! Unsupported formats are detected too, because they would otherwise be imported as raw disks full of garbage.

use crate::{
    bytes::{big, little},
    compression::CompressionFormat,
    tar,
};

/// Number of leading bytes to inspect for signatures, partition tables and superblocks.
pub const HEAD_BYTES: usize = 256 << 10;

/// Number of trailing bytes to inspect: the size of a vhd footer.
pub const TAIL_BYTES: usize = 512;

/// A text file shorter than this is never treated as a disk image.
const SHORT_TEXT_BYTES: u64 = 4096;

/// The first and last bytes of a file, used for format detection.
#[derive(Debug, Clone, Default)]
pub struct HeadAndTail {
    /// Length of the whole file content in bytes, not only of `head` and `tail`.
    pub len: u64,
    /// The first [`HEAD_BYTES`] bytes of the file.
    pub head: Vec<u8>,
    /// The last [`TAIL_BYTES`] bytes of the image file, or the whole file if it is shorter.
    pub tail: Vec<u8>,
}

/// The detected file format of a disk image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DetectedFormat {
    /// No known signature: the file is a raw disk.
    Raw,
    /// A qcow2 image, version 2 or 3.
    Qcow2,
    /// A single-file image in another hypervisor's format.
    Disk(DiskKind),
    /// A compressed file. The inner format is detected after decompression.
    Packed(CompressionFormat),
    /// A file format that is recognized but not supported.
    Foreign(Foreign),
}

/// Supported image formats of other hypervisors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskKind {
    /// VMware disk image.
    Vmdk,
    /// VirtualBox disk image.
    Vdi,
    /// Disk image of Virtual PC, older Hyper-V or XenServer.
    Vhd,
    /// Hyper-V disk image.
    Vhdx,
}

/// A recognized format that can't be imported directly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Foreign {
    /// Description of the file format, worded to complete the message "it is …".
    pub name: &'static str,
    /// How to convert the file into an importable disk image.
    pub conversion: Conversion,
    /// Names of the disk images in an archive, if known.
    pub disks: Vec<String>,
}

/// Method for converting an unsupported file into an importable disk image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conversion {
    /// Convert with qemu-img, which detects the format itself.
    Convert,
    /// Convert with qemu-img, passing the given source format explicitly.
    ConvertAs(&'static str),
    /// Command that extracts the archive.
    Unpack(&'static str),
    /// The file must be decompressed with the given command, which writes to standard output.
    Decompress(&'static str),
    /// No single command converts this image format, so the user is shown these instructions.
    Instructions(&'static str),
}

impl From<(&'static str, Conversion)> for Foreign {
    fn from((name, way): (&'static str, Conversion)) -> Self {
        Self { name, conversion: way, disks: Vec::new() }
    }
}

/// Advice to the operator who imports a snapshot (delta) file, which holds only part of a disk.
pub const MERGE: Conversion = Conversion::Instructions(
    "merge it with its parent disk on the source system (delete the snapshot there), and export it again",
);

/// Signatures of unsupported formats: offset, magic bytes, description and conversion.
const SIGNATURES: [(usize, &[u8], &str, Conversion); 28] = [
    (0, b"QFI\xfb\0\0\0\x01", "a qcow image of version 1", Conversion::Convert),
    (0, b"COWD", "a VMware disk (vmdk)", Conversion::Convert),
    (0, b"\xbe\xba\xfe\xca\0\0\0\0", "a VMware snapshot (vmdk)", MERGE),
    (0, b"QED\0", "a QED image", Conversion::Convert),
    (0, b"WithoutFreeSpace", "a Parallels disk", Conversion::Convert),
    (0, b"WithouFreSpacExt", "a Parallels disk", Conversion::Convert),
    (0, b"Bochs Virtual HD Image", "a Bochs disk", Conversion::Convert),
    (0, b"#!/bin/sh\n#V2.0 Format\n", "a cloop image", Conversion::Convert),
    (0, b"\x3a\xff\x26\xed", "an Android sparse image", Conversion::Instructions("unpack it with simg2img")),
    (0, b"VMA\0", "a Proxmox backup (vma)", Conversion::Instructions("import it with `poolctl vm import`")),
    (
        0,
        b"MSWIM\0\0\0",
        "a Windows image (wim), which contains files, not a disk",
        Conversion::Instructions("install from it in a VM"),
    ),
    (
        0,
        b"EVF\x09\x0d\x0a\xff\0",
        "an EnCase image (ewf)",
        Conversion::Instructions("unpack it with ewfexport"),
    ),
    (0, b"PK\x03\x04", "a zip archive", Conversion::Unpack("unzip")),
    (
        0,
        b"PK\x07\x08",
        "a part of a split zip archive",
        Conversion::Instructions(
            "join its parts with `zip -s 0 NAME.zip --out WHOLE.zip`, and unpack the result",
        ),
    ),
    (0, b"PK\x05\x06", "an empty zip archive", Conversion::Instructions("download it again")),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7-Zip archive", Conversion::Unpack("7z x")),
    (0, b"Rar!\x1a\x07", "a RAR archive", Conversion::Unpack("unrar x")),
    (0, b"MSCF\0\0\0\0", "a cabinet file", Conversion::Unpack("cabextract")),
    (0, b"\x04\x22\x4d\x18", "a file compressed by lz4", Conversion::Decompress("lz4 -dc")),
    (0, b"\x02\x21\x4c\x18", "a file compressed by lz4", Conversion::Decompress("lz4 -dc")),
    (0, b"LZIP\x01", "a file compressed by lzip", Conversion::Decompress("lzip -dc")),
    (0, b"\x89LZO\0\r\n\x1a\n", "a file compressed by lzop", Conversion::Decompress("lzop -dc")),
    (0, b"\x1f\x9d", "a file compressed by compress", Conversion::Decompress("gzip -dc")),
    (0, b"LRZI", "a file compressed by lrzip", Conversion::Decompress("lrzcat")),
    (0, b"070701", "a cpio archive", Conversion::Unpack("cpio -idF")),
    (0, b"070702", "a cpio archive", Conversion::Unpack("cpio -idF")),
    (0, b"070707", "a cpio archive", Conversion::Unpack("cpio -idF")),
    (0, b"!<arch>\n", "a Debian package or another ar archive", Conversion::Unpack("ar x")),
];

/// Disk type in a vhd footer that denotes a differencing disk.
const VHD_SNAPSHOT: u64 = 4;

/// Returns the footer of a vhd file. A fixed-size vhd has no header and is identified only by its last sector. Virtual
/// PC before 2004 wrote a 511-byte footer.
pub fn vhd_footer<'a>(head: &'a [u8], tail: &'a [u8]) -> Option<&'a [u8]> {
    let places = [tail, tail.get(1..).unwrap_or_default(), head];
    places.into_iter().find(|place| place.starts_with(b"conectix"))
}

impl HeadAndTail {
    /// Detects an image file's format from its first and last bytes.
    pub fn detect(&self) -> DetectedFormat {
        if self.head.starts_with(b"QFI\xfb") && big(&self.head, 4, 4) != 1 {
            return DetectedFormat::Qcow2;
        }
        if let Some(packing) = CompressionFormat::of(&self.head) {
            return DetectedFormat::Packed(packing);
        }
        if let Some(kind) = self.kind() {
            return DetectedFormat::Disk(kind);
        }
        let signature = SIGNATURES.iter().find(|(at, magic, ..)| {
            self.head.get(*at..at + magic.len()).is_some_and(|found| found == *magic)
        });
        let foreign = signature
            .map(|(_, _, name, way)| Foreign::from((*name, *way)))
            .or_else(|| self.vmdk())
            .or_else(|| self.vhd())
            .or_else(|| self.dmg())
            .or_else(|| self.lzma())
            .or_else(|| self.tar())
            .or_else(|| self.text());
        foreign.map_or(DetectedFormat::Raw, DetectedFormat::Foreign)
    }

    /// Detects a supported format of another hypervisor. A dependency on a parent file may be found only when the image
    /// is opened.
    fn kind(&self) -> Option<DiskKind> {
        if self.head.starts_with(b"KDMV") {
            return self
                .vmdk()
                .is_some_and(|foreign| foreign.conversion == Conversion::Convert)
                .then_some(DiskKind::Vmdk);
        }
        if self.head.starts_with(b"vhdxfile") {
            return Some(DiskKind::Vhdx);
        }
        if self.head.get(0x40..0x44).is_some_and(|magic| magic == b"\x7f\x10\xda\xbe") {
            return Some(DiskKind::Vdi);
        }
        let footer = vhd_footer(&self.head, &self.tail)?;
        (big(footer, 60, 4) != VHD_SNAPSHOT).then_some(DiskKind::Vhd)
    }

    /// Detects a VMware disk: a single sparse file, or a text descriptor that lists its extents.
    fn vmdk(&self) -> Option<Foreign> {
        let (descriptor, is_text) = if self.head.starts_with(b"KDMV") {
            let at = crate::bytes::index(little(&self.head, 28, 8)).saturating_mul(512);
            // A sparse file with no embedded descriptor is one extent of a split disk. An empty descriptor counts too,
            // because some tools reserve its space in each extent but store it in a separate file.
            if at == 0 || self.head.get(at) == Some(&0) {
                let words = "import the small .vmdk file that names this one, with all its parts beside it";
                return Some(
                    ("a part of a split VMware disk (vmdk)", Conversion::Instructions(words)).into(),
                );
            }
            (self.head.get(at..).unwrap_or_default(), false)
        } else {
            (&self.head[..], true)
        };
        let descriptor = &descriptor[..descriptor.len().min(20 << 10)];
        let descriptor = String::from_utf8_lossy(descriptor).to_lowercase();
        if is_text && !(descriptor.starts_with('#') && descriptor.contains("# disk descriptorfile")) {
            return None;
        }
        let parent = descriptor.split("parentcid=").nth(1);
        if parent.is_some_and(|parent| !parent.starts_with("ffffffff")) {
            return Some(("a VMware snapshot (vmdk), which holds only what has changed", MERGE).into());
        }
        let name = if is_text {
            "the descriptor of a VMware disk (vmdk), without its data"
        } else {
            "a VMware disk (vmdk)"
        };
        Some((name, Conversion::Convert).into())
    }

    /// Detects a differencing vhd (older Hyper-V), which needs its parent file.
    fn vhd(&self) -> Option<Foreign> {
        let footer = vhd_footer(&self.head, &self.tail)?;
        let snapshot = ("a Hyper-V snapshot (vhd), which holds only what has changed", MERGE);
        (big(footer, 60, 4) == VHD_SNAPSHOT).then(|| snapshot.into())
    }

    fn dmg(&self) -> Option<Foreign> {
        self.tail
            .starts_with(b"koly\0\0\0\x04")
            .then(|| ("an Apple disk image (dmg)", Conversion::ConvertAs("dmg")).into())
    }

    /// Detects the legacy lzma format, which has no signature, by its header fields: the default properties byte, a
    /// dictionary size of 2^n or 1.5 * 2^n, a plausible or unknown content length, and a zero byte.
    fn lzma(&self) -> Option<Foreign> {
        let header = self.head.get(..14).filter(|it| it[0] == 0x5d && it[13] == 0)?;
        let (dictionary, len) = (little(header, 1, 4), little(header, 5, 8));
        let rest = dictionary & dictionary.saturating_sub(1);
        let is_size = dictionary >= 4096 && (rest == 0 || dictionary == rest | rest >> 1);
        let is_lzma = is_size && (len == u64::MAX || (1..1 << 38).contains(&len));
        is_lzma.then(|| ("a file compressed by lzma", Conversion::Decompress("xz --format=lzma -dc")).into())
    }

    fn tar(&self) -> Option<Foreign> {
        let first = tar::member(&self.head)?;
        if first.name == "ova.xml" {
            return Some(
                (
                    "an XCP-ng export (xva)",
                    Conversion::Instructions("export the VM as OVA, or its disks as VHD"),
                )
                    .into(),
            );
        }
        let name = match first.name.to_lowercase().ends_with(".ovf") {
            true => "an appliance (ova)",
            false => "a tar archive",
        };
        Some((name, Conversion::Unpack("tar -xkf")).into())
    }

    /// Detects text files, such as a web server's error page or an OVF descriptor.
    fn text(&self) -> Option<Foreign> {
        let head = &self.head[..self.head.len().min(4096)];
        let text = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head).trim_ascii_start();
        let begin = String::from_utf8_lossy(&text[..text.len().min(1024)]).to_lowercase();
        let again =
            Conversion::Instructions("download it again, and compare its checksum with the publisher's");
        if begin.starts_with("<!doctype html") || begin.starts_with("<html") {
            return Some(("a web page", again).into());
        }
        if begin.starts_with("<?xml") || begin.starts_with("<envelope") {
            let is_ovf = begin.contains("envelope");
            let words = "import the disks that it names";
            return Some(match is_ovf {
                true => ("an OVF descriptor, without its disks", Conversion::Instructions(words)).into(),
                false => ("an XML text", again).into(),
            });
        }
        let is_printed = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
        let is_note = (1..SHORT_TEXT_BYTES).contains(&self.len)
            && std::str::from_utf8(head).is_ok()
            && head.iter().all(is_printed);
        is_note.then(|| ("a short text", again).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look(content: &[u8]) -> DetectedFormat {
        let tail = content[content.len().saturating_sub(TAIL_BYTES)..].to_vec();
        HeadAndTail { len: content.len() as u64, head: content.to_vec(), tail }.detect()
    }

    /// Detects the format of a 64 KiB disk that holds `bytes` at offset `at`.
    fn with(at: usize, bytes: &[u8]) -> DetectedFormat {
        let mut disk = vec![0; 64 << 10];
        disk[at..at + bytes.len()].copy_from_slice(bytes);
        look(&disk)
    }

    fn way(found: DetectedFormat) -> Conversion {
        match found {
            DetectedFormat::Foreign(foreign) => foreign.conversion,
            other => panic!("taken for {other:?}"),
        }
    }

    #[test]
    fn every_format_is_known_by_its_signature() {
        for (at, magic, name, expected) in SIGNATURES {
            assert_eq!(with(at, magic), DetectedFormat::Foreign((name, expected).into()));
        }
        assert_eq!(with(0, b"QFI\xfb\0\0\0\x03"), DetectedFormat::Qcow2);
        assert_eq!(with(0, b"\x1f\x8b\x08"), DetectedFormat::Packed(CompressionFormat::Gzip));
        assert_eq!(with(0, b"vhdxfile"), DetectedFormat::Disk(DiskKind::Vhdx));
        assert_eq!(with(0x40, b"\x7f\x10\xda\xbe"), DetectedFormat::Disk(DiskKind::Vdi));
    }

    #[test]
    fn lzma_is_known_whatever_its_dictionary_and_length() {
        let known = [0xff; 8];
        for (dictionary, len) in [
            (1_u32 << 16, known),
            (3 << 20, known),
            (1 << 23, known),
            (1 << 26, known),
            (1 << 24, 9_000_000_u64.to_le_bytes()),
        ] {
            let header = [&[0x5d][..], &dictionary.to_le_bytes(), &len, &[0]].concat();
            assert!(matches!(way(with(0, &header)), Conversion::Decompress(_)), "{dictionary:#x}");
        }
        assert_eq!(with(0, b"\x5d"), DetectedFormat::Raw);
        assert_eq!(with(0, b"\x5d\x90\x90\x90\x90\xff\xff\xff\xff\xff\xff\xff\xff\0"), DetectedFormat::Raw);
    }

    #[test]
    fn a_disk_that_holds_something_is_raw() {
        assert_eq!(with(0, &[]), DetectedFormat::Raw);
        // Files that start with a boot sector or a LUKS header, and ISO images, must all be detected as raw disks.
        assert_eq!(with(0, b"\xeb\x63\x90"), DetectedFormat::Raw);
        assert_eq!(with(0, b"LUKS\xba\xbe\0\x02"), DetectedFormat::Raw);
        assert_eq!(with(0x8001, b"CD001"), DetectedFormat::Raw);
        assert_eq!(look(&b"a line of text\n".repeat(1000)), DetectedFormat::Raw);
    }

    #[test]
    fn a_fixed_vhd_is_known_by_its_last_sector_and_a_difference_is_not_to_be_converted() {
        let mut footer = b"conectix".to_vec();
        footer.resize(60, 0);
        footer.extend([0, 0, 0, 2]);
        assert_eq!(with((64 << 10) - 512, &footer), DetectedFormat::Disk(DiskKind::Vhd));
        assert_eq!(with((64 << 10) - 511, &footer), DetectedFormat::Disk(DiskKind::Vhd));
        footer[63] = 4;
        assert_eq!(way(with(0, &footer)), MERGE);
        assert_eq!(with(4096, &footer), DetectedFormat::Raw);
    }

    #[test]
    fn descriptors_and_parts_of_vmware_are_told_from_disks() {
        let text = |parent: &str| format!("# Disk DescriptorFile\nversion=1\nCID=1\nparentCID={parent}\n");
        assert_eq!(way(look(text("ffffffff").as_bytes())), Conversion::Convert);
        assert_eq!(way(look(text("0172e8a4").as_bytes())), MERGE);
        let mut disk = b"KDMV".to_vec();
        disk.resize(4096, 0);
        assert!(matches!(way(look(&disk)), Conversion::Instructions(_)), "a part without a descriptor");
        disk[28] = 1;
        assert!(matches!(way(look(&disk)), Conversion::Instructions(_)), "a part with room for a descriptor");
        disk.splice(512..512, text("ffffffff").bytes());
        assert_eq!(look(&disk), DetectedFormat::Disk(DiskKind::Vmdk));
        disk.splice(512..512, text("0172e8a4").bytes());
        assert_eq!(way(look(&disk)), MERGE);
    }

    #[test]
    fn what_a_server_says_instead_of_a_file_is_no_disk() {
        for text in [
            "\n<!DOCTYPE html><html>",
            "404: Not Found",
            "{\"error\": \"gone\"}",
            "<?xml version='1.0'?><Error/>",
        ] {
            assert!(matches!(way(look(text.as_bytes())), Conversion::Instructions(_)), "{text}");
        }
    }
}
