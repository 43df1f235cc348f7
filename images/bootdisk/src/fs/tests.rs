//! Tests with XFS and btrfs as written by their tools and by Linux, and with corrupted file systems of all types.

use super::*;
use crate::Disk;
use crate::testing::{Corrupter, FILES, Image, PatchedImage, Repair, Root, crash, fat, prototype, run};
use nix::time::{ClockId, clock_gettime};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

fn open_image(image: Arc<dyn Disk>) -> Rc<dyn FileSystem> {
    let disk = Rc::new(RefCell::new(DiskReader::new(image)));
    let DiskContents { mut found, others } = DiskContents::of(&disk).unwrap();
    assert!(found.len() == 1, "{others:?}");
    found.remove(0)
}

fn open_file(image: &Path) -> Rc<dyn FileSystem> {
    open_image(PatchedImage::new(image, Vec::new()))
}

/// Shell script that fills a file system with test files. Its `sync` flushes the page cache but doesn't checkpoint the
/// file system's journal.
const FILL: &str = "mkdir -p boot/grub2 many; head -c 3000000 /dev/urandom > boot/vmlinuz-1\n\
                    yes 'compressible text' | head -c 5000000 > boot/initramfs-1\n\
                    for i in $(seq 1500); do echo $i > many/file-with-a-long-name-$i; done\n\
                    ln -s vmlinuz-1 boot/vmlinuz; ln -s /boot/../boot/grub2 boot/grub; ln -s loop loop\n\
                    head -c 1024 /dev/zero | tr '\\0' '#' > boot/grub2/grubenv; echo old > gone; sync -f .; rm gone\n\
                    sha256sum boot/vmlinuz-1 boot/initramfs-1 | cut -c1-64 > boot/sums; sync -f .\n";

/// Checks that the reader returns the same content that Linux wrote.
fn check(system: &dyn FileSystem, root: &str, name: &str) {
    let read = |path: &str| system.read(&format!("{root}{path}"), 1 << 24).unwrap().unwrap();
    let sums = String::from_utf8(read("/boot/sums")).unwrap();
    for (path, expected) in ["/boot/vmlinuz", "/boot/initramfs-1"].iter().zip(sums.lines()) {
        let copy = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(copy.path(), read(path)).unwrap();
        assert!(run(&["sha256sum", copy.path().to_str().unwrap()]).starts_with(expected), "{name}: {path}");
    }
    assert_eq!(system.names(&format!("{root}/many")).unwrap().len(), 1500, "{name}");
    assert_eq!(read("/many/file-with-a-long-name-777"), b"777\n", "{name}");
    assert_eq!(system.find(&format!("{root}/gone")).unwrap(), None, "{name}");
    assert_eq!(system.find(&format!("{root}/loop")).unwrap(), None, "{name}");
    assert_eq!(system.find(&format!("{root}/boot/vmlinuz/x")).unwrap(), None, "{name}");
}

#[test]
fn xfs_reads_as_linux_has_it_also_after_a_power_cut() {
    let made: [&[&str]; 3] = [&[], &["-b", "size=1024"], &["-i", "nrext64=1"]];
    for options in made {
        let name = format!("xfs {options:?}");
        let image = Root::new().make(64, &[&["mkfs.xfs", "-q", "-f", "-L", "system"], options].concat());
        let cut = crash(image.path(), "-o loop", FILL);
        let system = open_file(image.path());
        assert_eq!((system.kind(), system.label().as_deref()), ("XFS", Some("system")));
        let uuid = run(&["blkid", "-o", "value", "-s", "UUID", image.path().to_str().unwrap()]);
        assert_eq!(system.uuid().as_deref(), Some(uuid.trim()));
        check(&*system, "", &name);
        check_place(&*system, image.path(), &name);
        check(&*open_file(cut.path()), "", &format!("{name} after a power cut"));
    }
}

#[test]
fn fat_is_read_whatever_the_case_of_names() {
    let large: Vec<u8> = (0..300_000_u32).map(|at| (at / 7) as u8).collect();
    let image = fat(&[("EFI/debian/grub.cfg", b"x"), ("EFI/debian/a long name.efi", &large)]);
    let system = open_image(Image::new(image.clone()));
    assert_eq!((system.kind(), system.label().as_deref()), ("FAT", Some("ESP")));
    assert_eq!(system.uuid().as_deref(), Some("1234-ABCD"));
    assert_eq!(system.text("/efi/DEBIAN/Grub.cfg").unwrap().as_deref(), Some("x"));
    assert_eq!(system.names("/EFI/debian").unwrap(), ["grub.cfg", "a long name.efi"]);
    assert!(system.read("/EFI/debian/A Long Name.efi", 1 << 20).unwrap() == Some(large));
    assert_eq!(system.find("/EFI/fedora").unwrap(), None);
    let place = system.overwrite_offset("/EFI/debian/grub.cfg").unwrap().unwrap();
    assert_eq!(image[usize::try_from(place).unwrap()], b'x');
}

/// Tests reading an XFS file system that has no checksums. Current Linux can't mount one, but old guests still have
/// them.
#[test]
fn an_xfs_without_checksums_is_read() {
    let root = Root::new().file("boot/vmlinuz-1", &"kernel".repeat(100_000)).file("etc/hostname", "old");
    let list = prototype(&root);
    let command = ["mkfs.xfs", "-q", "-f", "-m", "crc=0", "-p", list.path().to_str().unwrap()];
    let image = root.make(64, &command);
    let system = open_file(image.path());
    assert_eq!(system.read("/boot/vmlinuz-1", 1 << 20).unwrap(), Some("kernel".repeat(100_000).into_bytes()));
    assert_eq!(system.text("/etc/hostname").unwrap().as_deref(), Some("old"));
}

/// Overwrites a file at its reported disk offset, and checks that Linux sees the change.
fn check_place(system: &dyn FileSystem, image: &Path, name: &str) {
    use std::os::unix::fs::FileExt as _;
    let place = system.overwrite_offset("/boot/grub/grubenv").unwrap().unwrap_or_else(|| panic!("{name}"));
    let file = std::fs::File::options().write(true).open(image).unwrap();
    file.write_all_at(b"changed", place).unwrap();
    crash(image, "-o loop", "grep -q ^changed### boot/grub2/grubenv");
}

#[test]
fn btrfs_reads_as_linux_has_it_with_subvolumes_and_compression() {
    for (options, mount) in [
        (&["-M"][..], ""),
        (&[], ",compress-force=zlib"),
        (&[], ",compress-force=lzo"),
        (&["-d", "dup"], ",compress-force=zstd"),
    ] {
        let name = format!("btrfs {options:?}{mount}");
        let image = Root::new().make(256, &[&["mkfs.btrfs", "-q", "-L", "system"], options].concat());
        let script = format!(
            "btrfs -q subvolume create @ >/dev/null; mkdir @/.snapshots @/.snapshots/1\n\
             btrfs -q subvolume create @/.snapshots/1/snapshot >/dev/null; cd @/.snapshots/1/snapshot\n{FILL}\
             btrfs subvolume set-default .; sync -f ."
        );
        let cut = crash(image.path(), &format!("-o loop{mount}"), &script);
        for image in [image.path(), cut.path()] {
            let system = open_file(image);
            assert_eq!((system.kind(), system.label().as_deref()), ("btrfs", Some("system")));
            let root = system.default_subvolume().unwrap();
            assert_eq!(root, "/@/.snapshots/1/snapshot", "{name}");
            check(&*system, &root, &name);
            assert_eq!(system.overwrite_offset(&format!("{root}/boot/grub2/grubenv")).unwrap(), None);
        }
        let uuid = run(&["blkid", "-o", "value", "-s", "UUID", image.path().to_str().unwrap()]);
        assert_eq!(open_file(image.path()).uuid().as_deref(), Some(uuid.trim()));
    }
}

/// Recomputes the checksum of a btrfs node or superblock, so that the corruption reaches the code behind the checksum
/// check.
fn btrfs_checksum(block: &mut [u8]) {
    let sum = !crate::crc::CASTAGNOLI.update(!0, &block[32..]);
    block[..4].copy_from_slice(&sum.to_le_bytes());
}

/// Reads a few directories of a test file system, including those needed for booting, and the files in them. Returns
/// whether all reads succeeded.
fn visit(system: &dyn FileSystem) -> bool {
    let mut is_right = true;
    let root = system.default_subvolume().unwrap_or_default();
    for path in ["/", "/boot", "/boot/grub", "/etc", "/missing"] {
        let names = system.names(&format!("{root}{path}"));
        is_right &= names.is_ok();
        for name in names.unwrap_or_default().iter().take(20) {
            is_right &= system.read(&format!("{root}{path}/{name}"), 1 << 20).is_ok();
        }
    }
    is_right & system.overwrite_offset("/boot/grub/grubenv").is_ok()
}

/// Number of corrupted images per file system type in a regular test run.
const SEEDS: u64 = 300;

#[test]
fn no_file_system_harms_who_reads_it() {
    spoil(0..SEEDS);
}

#[test]
#[ignore = "takes minutes: `cargo xtask test --long`"]
fn no_file_system_harms_who_reads_it_at_length() {
    spoil(SEEDS..100 * SEEDS);
}

fn spoil(seeds: std::ops::Range<u64>) {
    let root =
        Root::new().file("boot/grub/grubenv", &"#".repeat(1024)).file("etc/fstab", "/dev/vda / auto\n");
    let root = (0..60)
        .fold(root, |root, index| root.file(&format!("boot/kernel-{index}"), &"kernel".repeat(index * 50)));
    let script = "mkdir -p boot/grub etc; head -c 1024 /dev/zero > boot/grub/grubenv; echo x > etc/fstab\n\
                  for i in $(seq 60); do yes kernel | head -c $((i*300)) > boot/kernel-$i; done; sync -f .";
    let bare = |mib, command: &[&str]| Root::new().make(mib, command);
    let xfs = bare(32, &["mkfs.xfs", "-q", "-f"]);
    let list = prototype(&root);
    let old_xfs = bare(32, &["mkfs.xfs", "-q", "-f", "-m", "crc=0", "-p", list.path().to_str().unwrap()]);
    let btrfs = bare(256, &["mkfs.btrfs", "-q"]);
    let dirty_xfs = crash(xfs.path(), "-o loop", script);
    crash(btrfs.path(), "-o loop,compress-force=zstd", script);
    let ext4 = root.make(16, &["mke2fs", "-q", "-F", "-t", "ext4", "-O", "^metadata_csum", "-d", FILES]);
    let dirty_ext4 = crash(
        ext4.path(),
        "-t ext4 -o loop,data=journal",
        "mkdir new; for i in $(seq 50); do echo $i > new/$i; done; sync -f .",
    );
    let kinds: [(&str, &Path, usize, Option<Repair>); 6] = [
        ("ext4", ext4.path(), 4096, None),
        ("ext4 with a journal", dirty_ext4.path(), 4096, None),
        ("XFS", xfs.path(), 4096, None),
        ("XFS with a log", dirty_xfs.path(), 4096, None),
        ("XFS without checksums", old_xfs.path(), 4096, None),
        ("btrfs", btrfs.path(), 16_384, Some(btrfs_checksum)),
    ];
    let cpu_time = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap());
    for (name, image, block_bytes, repair) in kinds {
        let spoiler = Corrupter::of_file(image, block_bytes, repair);
        let (mut right, mut refused, mut slowest) = (0, 0, Duration::ZERO);
        for seed in seeds.clone() {
            let start = cpu_time();
            let disk =
                Rc::new(RefCell::new(DiskReader::new(PatchedImage::new(image, spoiler.changes(seed)))));
            match DiskContents::of(&disk).map(|systems| systems.found) {
                Ok(found) if found.first().is_some_and(|system| visit(&**system)) => right += 1,
                Ok(_) | Err(_) => refused += 1,
            }
            slowest = slowest.max(cpu_time().saturating_sub(start));
            assert!(slowest < Duration::from_secs(10), "{name}: seed {seed} used {slowest:?} of CPU time");
        }
        assert!(
            right > 20 && refused > 0,
            "{name}: {right} were read, {refused} refused: the test looks at nothing"
        );
    }
}
