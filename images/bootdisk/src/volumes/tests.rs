//! Tests of volume discovery: LVM disks created by LVM's own tools, and md superblocks that `mdadm --examine` accepts.

use super::*;
use crate::FileSystem;
use crate::browse::GuestDisks;
use crate::fs::DiskContents;
use crate::testing::{FILES, PatchedImage, Root, file, run};
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

fn volume(pieces: Vec<Segment>) -> Volume {
    let bytes = pieces.iter().map(|piece| piece.bytes).sum();
    Volume {
        name: String::new(),
        device: String::new(),
        grub: Vec::new(),
        aliases: Vec::new(),
        bytes,
        partition: None,
        segments: pieces,
    }
}

#[test]
fn pieces_follow_each_other_and_stripes_take_turns() {
    let linear = Segment { bytes: 100, stripe_bytes: 100, disk_offsets: vec![1000] };
    let striped = Segment { bytes: 80, stripe_bytes: 20, disk_offsets: vec![5000, 7000] };
    let volume = volume(vec![linear, striped]);
    assert_eq!(volume.locate(0), Some((1000, 100)));
    assert_eq!(volume.locate(99), Some((1099, 1)));
    assert_eq!(volume.locate(100), Some((5000, 20)));
    assert_eq!(volume.locate(125), Some((7005, 15)));
    assert_eq!(volume.locate(140), Some((5020, 20)));
    assert_eq!(volume.locate(179), Some((7039, 1)));
    assert_eq!(volume.locate(180), None);
    assert_eq!(volume.part(10, 50).unwrap().locate(0), Some((1010, 50)));
    assert_eq!(volume.part(90, 50), None);
    assert_eq!(volume.part(u64::MAX, 2), None);
}

const MIB: u64 = 1 << 20;

/// Returns the readable file systems of a disk image, and descriptions of its unreadable volumes.
fn systems(image: &Path) -> (Vec<Rc<dyn FileSystem>>, Vec<String>) {
    let disk = Rc::new(RefCell::new(DiskReader::new(PatchedImage::new(image, Vec::new()))));
    let systems = DiskContents::of(&disk).unwrap();
    (systems.found, systems.others.iter().map(ToString::to_string).collect())
}

fn read(system: &Rc<dyn FileSystem>) -> String {
    system.text("/etc/hostname").unwrap().unwrap()
}

fn ext4(name: &str, mib: usize) -> Vec<u8> {
    let root = Root::new().file("etc/hostname", name).file("fill", &name.repeat(100_000));
    fs::read(root.make(mib, &["mke2fs", "-q", "-F", "-t", "ext4", "-d", FILES]).path()).unwrap()
}

/// An LVM volume group on two loop devices over one file. No volume is activated, so the kernel needs no LVM support.
struct Group {
    image: tempfile::NamedTempFile,
    loops: Vec<String>,
    settings: tempfile::TempDir,
}

impl Group {
    /// Size of each LVM physical volume in bytes. The first one starts 1 MiB into the disk image.
    const PHYSICAL: u64 = 64 * MIB;

    fn new() -> Self {
        let image = file();
        image.as_file().set_len(2 * Self::PHYSICAL + 2 * MIB).unwrap();
        // Create a partition for each physical volume.
        let path = image.path().to_str().unwrap().to_owned();
        let parts = format!("start=2048, size=131072\\nstart={}, size=131072\\n", 2048 + 131_072);
        run(&["sh", "-c", &format!("printf 'label: gpt\\n{parts}' | sfdisk -q {path}")]);
        let attach = |index: u64| {
            let (at, size) = ((MIB + index * Self::PHYSICAL).to_string(), Self::PHYSICAL.to_string());
            run(&["losetup", "-f", "--show", "-o", &at, "--sizelimit", &size, &path]).trim().to_owned()
        };
        let group = Self { image, loops: vec![attach(0), attach(1)], settings: tempfile::tempdir().unwrap() };
        let [first, second] = [&group.loops[0], &group.loops[1]];
        group.run(&["pvcreate", first, second]);
        group.run(&["vgcreate", "my-vg", first, second]);
        group
    }

    fn run(&self, command: &[&str]) {
        let filter: String = self.loops.iter().map(|device| format!("\"a|^{device}$|\",")).collect();
        let config = format!(
            "devices{{filter=[{filter}\"r|.*|\"]}} activation{{udev_sync=0 udev_rules=0}} global{{use_lvmpolld=0}}"
        );
        let folder = format!("LVM_SYSTEM_DIR={}", self.settings.path().display());
        let (verb, rest) = command.split_first().unwrap();
        run(&[&["env", &folder, "lvm", verb, "--config", &config, "--driverloaded", "n"], rest].concat());
    }

    /// Writes a logical volume's content in 64 KiB chunks. `place` maps each chunk to a physical volume and an offset
    /// from its first extent.
    fn write(&self, content: &[u8], place: impl Fn(u64) -> (u64, u64)) {
        for (chunk, bytes) in (0..).zip(content.chunks(64 << 10)) {
            let (physical, at) = place(chunk * (64 << 10));
            let start = MIB + physical * Self::PHYSICAL + MIB;
            self.image.as_file().write_all_at(bytes, start + at).unwrap();
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for device in &self.loops {
            run(&["losetup", "-d", device]);
        }
    }
}

#[test]
fn linear_and_striped_logical_volumes_are_read() {
    let group = Group::new();
    let create = |more: &[&str]| group.run(&[&["lvcreate", "-qq", "-an", "-Zn", "-Wn"], more].concat());
    let first = group.loops[0].clone();
    create(&["-L", "16M", "-n", "striped", "-i", "2", "-I", "64k", "my-vg"]);
    create(&["-L", "16M", "-n", "li-near", "my-vg", &first]);
    // Write each file system where LVM has placed its logical volume. The striped one takes the first 8 MiB of each
    // physical volume; the linear one takes the next 16 MiB of the first.
    group.write(&ext4("striped", 16), |at| {
        let turn = at / (64 << 10);
        (turn % 2, turn / 2 * (64 << 10))
    });
    group.write(&ext4("linear", 16), |at| (0, 8 * MIB + at));
    let (found, others) = systems(group.image.path());
    let named = |name: &str| found.iter().find(|system| system.place() == name).unwrap();
    assert_eq!(read(named("logical volume my-vg/striped")), "striped");
    let linear = named("logical volume my-vg/li-near");
    assert_eq!(read(linear), "linear");
    assert_eq!(
        (linear.device().as_str(), linear.grub_names()[0].as_str()),
        ("/dev/mapper/my--vg-li--near", "lvm/my--vg-li--near")
    );
    assert_eq!(found.len(), 2);
    assert_eq!(others, Vec::<String>::new());
    let guest = GuestDisks::open(vec![PatchedImage::new(group.image.path(), Vec::new())]).unwrap();
    assert_eq!(guest.readable.iter().filter(|system| system.is_device("/dev/my-vg/li-near")).count(), 1);
    // Delete the second partition, which leaves the striped logical volume incomplete.
    let table = group.image.path().to_str().unwrap();
    run(&["sfdisk", "-q", "--delete", table, "2"]);
    let (found, others) = systems(group.image.path());
    assert_eq!(found.len(), 1);
    assert!(
        others.iter().any(|other| other.contains("striped") && other.contains("another disk")),
        "{others:?}"
    );
}

/// Builds a physical volume as in LVM's `layout.h`, with the first extent at the offset that old versions used. The
/// metadata text wraps around the end of its area.
fn physical(id: char, metadata: Option<&str>, content: &[u8]) -> Vec<u8> {
    const AREA: usize = 4096;
    const AREA_BYTES: usize = 8192;
    const TEXT: usize = 8000;
    const FIRST_EXTENT: usize = 192 << 10;
    let mut disk = vec![0; FIRST_EXTENT];
    let mut put = |at: usize, bytes: &[u8]| disk[at..at + bytes.len()].copy_from_slice(bytes);
    let number = |number: usize| (number as u64).to_le_bytes();
    put(512, b"LABELONE");
    put(512 + 20, &32_u32.to_le_bytes());
    put(512 + 24, b"LVM2 001");
    put(512 + 32, id.to_string().repeat(32).as_bytes());
    put(512 + 72, &number(FIRST_EXTENT));
    if let Some(text) = metadata {
        put(512 + 104, &number(AREA));
        put(512 + 112, &number(AREA_BYTES));
        put(AREA + 4, b" LVM2 x[5A%r0N*>");
        put(AREA + 40, &number(TEXT));
        put(AREA + 48, &number(text.len()));
        put(AREA + 56, &crate::crc::IEEE.update(0xf597_a6cf, text.as_bytes()).to_le_bytes());
        let (head, rest) = text.as_bytes().split_at(AREA_BYTES - TEXT);
        put(AREA + TEXT, head);
        put(AREA + 512, rest);
    }
    disk.extend(content);
    disk
}

/// Builds the metadata of a volume group whose volume `root` occupies 16 MiB of physical volume `a`.
fn group(name: &str, sequence: u32, flags: &str) -> String {
    format!(
        "{name} {{\nid = \"group\"\nseqno = {sequence}\nextent_size = 128\nphysical_volumes {{\n\
         pv0 {{\nid = \"{}\"\nflags = [{flags}]\npe_start = 384\n}}\n}}\n\
         logical_volumes {{\nroot {{\nid = \"root\"\nstatus = [\"READ\", \"VISIBLE\"]\nsegment1 {{\nstart_extent = 0\n\
         extent_count = 256\ntype = \"striped\"\nstripes = [\"pv0\", 0]\n}}\n}}\n}}\n}}\n",
        "a".repeat(32)
    )
}

#[test]
fn metadata_of_lvm_may_be_old_renamed_or_elsewhere() {
    let disk = |parts: &[Vec<u8>]| {
        let parts: Vec<_> = parts.iter().map(|part| ([0x42; 16], part.clone())).collect();
        let image = file();
        fs::write(image.path(), crate::testing::gpt(&parts)).unwrap();
        image
    };
    let content = ext4("old", 16);
    let (old, new) = (group("old", 7, ""), group("new", 8, ""));
    let (found, others) = systems(disk(&[physical('a', Some(&old), &content)]).path());
    assert_eq!((read(&found[0]).as_str(), found[0].place().as_str()), ("old", "logical volume old/root"));
    assert_eq!(others, Vec::<String>::new());
    // With two versions of the LVM metadata, the newer one applies, including its volume group name. A physical volume
    // that it doesn't list is reported as unreadable.
    let image = disk(&[physical('a', Some(&old), &content), physical('b', Some(&new), &[])]);
    let (found, others) = systems(image.path());
    assert_eq!(found[0].place(), "logical volume new/root");
    assert!(others.len() == 1 && others[0].contains("partition 2: it is for LVM"), "{others:?}");
    let (found, others) = systems(disk(&[physical('a', None, &content)]).path());
    assert!(found.is_empty() && others[0].contains("other disks"), "{others:?}");
    // An LVM physical volume flagged `MISSING` must not be used, because it lacks the writes made while it was absent.
    let missing = group("old", 7, "\"MISSING\"");
    let (found, others) = systems(disk(&[physical('a', Some(&missing), &content)]).path());
    assert!(found.is_empty() && others[0].contains("was missing"), "{others:?}");
}

/// Builds the superblock of a member of a two-disk array, as in `md_p.h`.
fn member(minor: u32, level: i32) -> (u64, Vec<u8>, u64) {
    let size = 20 * MIB;
    let (at, data) = match minor {
        0 => (size - 8192, 0),
        1 => (0, MIB),
        _ => (4096, MIB),
    };
    let mut superblock = vec![0; 1024];
    let mut put = |at: usize, bytes: &[u8]| superblock[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, &0xa92b_4efc_u32.to_le_bytes());
    put(4, &1_u32.to_le_bytes());
    put(16, &[0xab; 16]);
    put(32, b"host:boot");
    put(72, &level.to_le_bytes());
    put(80, &(16 * MIB / 512).to_le_bytes());
    put(92, &2_u32.to_le_bytes());
    put(128, &(data / 512).to_le_bytes());
    put(136, &(16 * MIB / 512).to_le_bytes());
    put(144, &(at / 512).to_le_bytes());
    put(160, &1_u32.to_le_bytes());
    put(220, &2_u32.to_le_bytes());
    put(258, &1_u16.to_le_bytes());
    (at, superblock, data)
}

fn disk_with(parts: &[(u64, &[u8])]) -> tempfile::NamedTempFile {
    let image = file();
    image.as_file().set_len(20 * MIB).unwrap();
    for (at, bytes) in parts {
        image.as_file().write_all_at(bytes, *at).unwrap();
    }
    image
}

#[test]
fn a_mirror_is_read_from_one_member() {
    let content = ext4("mirrored", 16);
    for minor in [0, 1, 2] {
        let (at, superblock, data) = member(minor, 1);
        let image = disk_with(&[(data, &content), (at, &superblock)]);
        let (found, others) = systems(image.path());
        assert_eq!(others, Vec::<String>::new(), "version 1.{minor}");
        assert_eq!((read(&found[0]).as_str(), found[0].device().as_str()), ("mirrored", "/dev/md/boot"));
        let (at, striped, data) = member(minor, 0);
        let (found, others) = systems(disk_with(&[(data, &content), (at, &striped)]).path());
        assert!(found.is_empty() && others[0].contains("level 0"), "{others:?}");
    }
    // Repeat the test with a version 0.90 md superblock, whose fields are addressed as 32-bit words.
    let at = 20 * MIB - 64 * 1024;
    let mut old = vec![0; 4096];
    let mut put = |word: usize, value: u32| old[word * 4..][..4].copy_from_slice(&value.to_le_bytes());
    for (word, value) in [(0, 0xa92b_4efc), (2, 90), (7, 1), (8, 16 * 1024), (11, 5), (992 + 4, 6)] {
        put(word, value);
    }
    let (found, _) = systems(disk_with(&[(0, &content), (at, &old)]).path());
    assert_eq!((read(&found[0]).as_str(), found[0].device().as_str()), ("mirrored", "/dev/md5"));
    old[(992 + 4) * 4] = 0;
    let (found, others) = systems(disk_with(&[(0, &content), (at, &old)]).path());
    assert!(found.is_empty() && others[0].contains("spare or faulty"), "{others:?}");
}

#[test]
fn a_mirror_is_browsed_once_and_not_from_an_outdated_member() {
    let images = [(1, "old"), (2, "new"), (2, "new")].map(|(events, label)| {
        let (at, mut superblock, data) = member(2, 1);
        superblock[200] = events;
        let content = fs::read(Root::new().make(2, &["mke2fs", "-qF", "-L", label])).unwrap();
        disk_with(&[(data, &content), (at, &superblock)])
    });
    let disks = images.iter().map(|image| PatchedImage::new(image.path(), Vec::new()) as _);
    let found = GuestDisks::open(disks.collect()).unwrap().readable;
    assert!(found.len() == 1 && found[0].is_device("LABEL=new"));
    assert!(found[0].is_device("/dev/disk/by-id/md-uuid-abababab:abababab:abababab:abababab"));
}
