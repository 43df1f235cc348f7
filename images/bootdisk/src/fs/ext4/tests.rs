//! Tests of the ext reader: file systems with the features of each mke2fs generation, and journals written by jbd2 and
//! debugfs.

use super::*;
use crate::fs::system::OpenFileSystem;
use crate::reader::DiskReader;
use crate::testing::{FILES, PatchedImage, Root, crash, run};
use crate::volumes::volumes;
use crate::{FileSystem, PathKind};
use std::cell::RefCell;
use std::fs;
use std::path::Path;

/// mke2fs options for ext2, ext3 of 2010, ext4 from 2012 to 2023, and some non-default features.
const MADE: [(&str, &[&str]); 13] = [
    ("ext2", &["-t", "ext2"]),
    ("ext3", &["-t", "ext3", "-O", "^metadata_csum,^64bit"]),
    ("ext4 of 2012", &["-t", "ext4", "-O", "^metadata_csum,^64bit,uninit_bg"]),
    ("ext4 of 2016", &["-t", "ext4", "-O", "^metadata_csum,64bit"]),
    ("ext4 of 2018", &["-t", "ext4", "-O", "metadata_csum,64bit,^metadata_csum_seed"]),
    ("ext4 of 2023", &["-t", "ext4", "-O", "metadata_csum,metadata_csum_seed,64bit,orphan_file"]),
    ("checksums, 32 bits", &["-t", "ext4", "-O", "metadata_csum,^64bit"]),
    (
        "ext4 of 2018 for a /boot",
        &["-t", "ext4", "-I", "128", "-O", "metadata_csum,64bit,^metadata_csum_seed"],
    ),
    ("small blocks", &["-t", "ext4", "-b", "1024"]),
    ("groups far away", &["-t", "ext4", "-b", "1024", "-O", "meta_bg,^resize_inode", "-g", "512"]),
    ("what doesn't matter", &["-t", "ext4", "-O", "mmp,ea_inode,large_dir,casefold,sparse_super2"]),
    ("bigalloc", &["-t", "ext4", "-O", "bigalloc"]),
    ("fast commits", &["-t", "ext4", "-O", "fast_commit"]),
];

fn open(image: &Path) -> OpenFileSystem<Ext4Reader> {
    let disk = Rc::new(RefCell::new(DiskReader::new(PatchedImage::new(image, Vec::new()))));
    let volume = volumes(&disk).unwrap().found.remove(0);
    OpenFileSystem::open(&VolumeReader::new(&disk, volume)).unwrap_or_else(|error| panic!("{error:?}"))
}

fn root() -> Root {
    Root::new()
        .file("boot/vmlinuz-1", &"kernel 1 ".repeat(30_000))
        .file("boot/grub/grubenv", &"#".repeat(1024))
}

fn make(features: &[&str]) -> tempfile::NamedTempFile {
    root().make(32, &[&["mke2fs", "-q", "-F", "-d", FILES], features].concat())
}

#[test]
fn file_systems_of_all_ages_are_read() {
    for (name, features) in MADE {
        let image = make(features);
        let system = open(image.path());
        let kernel = system.read("/boot/vmlinuz-1", 1 << 20).unwrap();
        assert_eq!(kernel.as_deref(), Some("kernel 1 ".repeat(30_000).as_bytes()), "{name}");
        assert_eq!(system.names("/boot").unwrap().len(), 2, "{name}");
        assert_eq!(system.find("/boot/grub").unwrap(), Some(PathKind::Directory), "{name}");
        // Ask debugfs for the expected disk location of GRUB's environment block.
        let block = run(&["debugfs", "-R", "blocks /boot/grub/grubenv", image.path().to_str().unwrap()]);
        let bytes = if name.starts_with("small") || name.starts_with("groups") {
            1024
        } else {
            block_bytes(image.path())
        };
        let expected = block.trim().parse::<u64>().unwrap() * bytes;
        assert_eq!(system.overwrite_offset("/boot/grub/grubenv").unwrap(), Some(expected), "{name}");
    }
}

fn block_bytes(image: &Path) -> u64 {
    let shown = run(&["dumpe2fs", "-h", image.to_str().unwrap()]);
    let line = shown.lines().find_map(|line| line.strip_prefix("Block size:")).unwrap();
    line.trim().parse().unwrap()
}

/// Compares two file system images. Returns the numbers of the blocks that differ, in debugfs syntax, and their new
/// content.
fn changes(before: &[u8], after: &[u8], block_bytes: usize) -> (String, Vec<u8>) {
    let pairs = before.chunks(block_bytes).zip(after.chunks(block_bytes)).enumerate();
    let changed: Vec<_> = pairs.filter(|(_, (before, after))| before != after).collect();
    let blocks: Vec<String> = changed.iter().map(|(block, _)| block.to_string()).collect();
    (blocks.join(","), changed.iter().flat_map(|(_, (_, after))| after.iter().copied()).collect())
}

/// Writes two successive transactions to the journal without applying either. One data block starts with the journal's
/// magic number. With `is_torn`, the second transaction has no commit block.
fn write_journal(image: &Path, checksums: &[&str], is_torn: bool) {
    let first = fs::read(image).unwrap();
    let folder = tempfile::tempdir_in(image.parent().unwrap()).unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let bytes = usize::try_from(block_bytes(image)).unwrap();
    fs::write(path("two"), "kernel 2 ".repeat(20_000)).unwrap();
    fs::write(path("three"), [journal::MAGIC.as_slice(), b"kernel 3 "].concat()).unwrap();
    let copy = path("copy");
    fs::copy(image, &copy).unwrap();
    let mut last = first;
    let mut script = format!("jo {}\n", checksums.join(" "));
    for (name, is_last) in [("two", false), ("three", true)] {
        run(&["debugfs", "-w", "-R", &format!("write {} /boot/vmlinuz-{name}", path(name)), &copy]);
        let next = fs::read(&copy).unwrap();
        let (blocks, content) = changes(&last, &next, bytes);
        fs::write(path(&format!("{name}.blocks")), content).unwrap();
        let torn = if is_torn && is_last { "-c " } else { "" };
        script += &format!("jw {torn}-b {blocks} {}\n", path(&format!("{name}.blocks")));
        last = next;
    }
    fs::write(path("script"), script + "jc\n").unwrap();
    run(&["debugfs", "-w", "-f", &path("script"), image.to_str().unwrap()]);
}

#[test]
fn journals_with_all_kinds_of_checksums_are_replayed() {
    skip::require_tools("mke2fs debugfs");
    // Run the cases in parallel, since they mostly wait for disk I/O.
    std::thread::scope(|scope| {
        for (name, features) in MADE.iter().filter(|(name, _)| *name != "ext2") {
            let checksums: &[&[&str]] = match *name {
                // The journal's checksum version depends on the file system; with metadata checksums, both 2 and 3 are
                // possible.
                name if name.contains("checksums") || name.contains("2018") => {
                    &[&["-c", "-v", "2"], &["-c", "-v", "3"]]
                }
                _ => &[&[], &["-c", "-v", "3"]],
            };
            for checksums in checksums {
                scope.spawn(|| journal_is_replayed(name, features, checksums));
            }
        }
    });
}

fn journal_is_replayed(name: &str, features: &[&str], checksums: &[&str]) {
    let image = make(features);
    write_journal(image.path(), checksums, false);
    let system = open(image.path());
    let read =
        |path| system.read(path, 1 << 20).unwrap_or_else(|error| panic!("{name} {checksums:?}: {error}"));
    assert_eq!(read("/boot/vmlinuz-1"), Some("kernel 1 ".repeat(30_000).into_bytes()), "{name}");
    assert_eq!(
        read("/boot/vmlinuz-two"),
        Some("kernel 2 ".repeat(20_000).into_bytes()),
        "{name} {checksums:?}"
    );
    let escaped = [journal::MAGIC.as_slice(), b"kernel 3 "].concat();
    assert_eq!(read("/boot/vmlinuz-three"), Some(escaped), "{name} {checksums:?}");
    // A journaled block can't be overwritten in place, because Linux would undo the write when it replays the journal.
    assert_eq!(system.overwrite_offset("/boot/vmlinuz-three").unwrap(), None, "{name}");
}

#[test]
fn a_transaction_without_its_end_is_left_out() {
    let image = make(MADE[5].1);
    write_journal(image.path(), &["-c", "-v", "3"], true);
    let system = open(image.path());
    assert!(system.find("/boot/vmlinuz-two").unwrap().is_some());
    assert_eq!(system.find("/boot/vmlinuz-three").unwrap(), None);
}

#[test]
fn a_block_that_was_revoked_does_not_come_back() {
    let image = make(MADE[5].1);
    let path = image.path().to_str().unwrap();
    let block = run(&["debugfs", "-R", "blocks /boot/grub/grubenv", path]).trim().to_owned();
    let folder = tempfile::tempdir().unwrap();
    let (old, script) = (folder.path().join("old"), folder.path().join("script"));
    fs::write(&old, vec![b'o'; usize::try_from(block_bytes(image.path())).unwrap()]).unwrap();
    let write = |more: &str| {
        let content = format!("jo -c -v 3\njw -b {block} {}\n{more}jc\n", old.display());
        fs::write(&script, content).unwrap();
        run(&["debugfs", "-w", "-f", script.to_str().unwrap(), path]);
        open(image.path()).read("/boot/grub/grubenv", 4096).unwrap().unwrap()
    };
    assert_eq!(write(""), [b'o'; 1024]);
    assert_eq!(write(&format!("jw -r {block}\n")), [b'#'; 1024]);
}

/// Reads the images that Linux leaves after a power failure, in each journaling mode.
#[test]
fn after_a_power_cut_everything_is_there_that_was_synced() {
    let script = "mkdir new; for i in $(seq 300); do echo $i > new/file-with-a-long-name-$i; done\n\
                  head -c 3000000 /dev/urandom > boot/vmlinuz-2; rm boot/vmlinuz-1; ln -s vmlinuz-2 boot/vmlinuz\n\
                  sync -f .; sha256sum boot/vmlinuz-2 | cut -c1-64 > boot/sum; sync boot/sum";
    let modes = ["data=ordered", "data=journal", "journal_checksum", "journal_async_commit,data=writeback"];
    for (name, features) in MADE.iter().filter(|(name, _)| !matches!(*name, "ext2" | "what doesn't matter")) {
        for mode in modes {
            let image = make(features);
            let after = crash(image.path(), &format!("-t ext4 -o loop,{mode}"), script);
            let system = open(after.path());
            assert_eq!(system.names("/new").unwrap().len(), 300, "{name}, {mode}");
            assert_eq!(system.find("/boot/vmlinuz-1").unwrap(), None, "{name}, {mode}");
            let kernel = system.read("/boot/vmlinuz", 1 << 24).unwrap().unwrap();
            let copy = tempfile::NamedTempFile::new().unwrap();
            fs::write(copy.path(), kernel).unwrap();
            let sum = run(&["sha256sum", copy.path().to_str().unwrap()]);
            // Tolerate a missing `/boot/sum` with fast commits: it was written last, so it may exist only in an ext4
            // fast commit, which our ext4 reader ignores.
            if let Some(expected) = system.read("/boot/sum", 100).unwrap() {
                assert_eq!(sum.as_bytes()[..64], expected[..64], "{name}, {mode}");
            } else {
                assert_eq!(*name, "fast commits");
            }
        }
    }
}

#[test]
fn what_can_not_be_read_is_named() {
    let refused = |image: &Path| {
        let disk = Rc::new(RefCell::new(DiskReader::new(PatchedImage::new(image, Vec::new()))));
        let volume = volumes(&disk).unwrap().found.remove(0);
        match OpenFileSystem::<Ext4Reader>::open(&VolumeReader::new(&disk, volume)) {
            Err(OpenError::Other { cause }) => cause,
            other => panic!("{:?}", other.err()),
        }
    };
    let inline = make(&["-t", "ext4", "-O", "inline_data"]);
    assert!(refused(inline.path()).contains("inline_data"));
    let bare = make(&["-t", "ext2", "-O", "none"]);
    assert!(refused(bare.path()).contains("tune2fs -O filetype"));
    // A file system with an external journal is rejected only if the journal needs recovery.
    let image = make(&["-t", "ext4", "-O", "^has_journal,^metadata_csum"]);
    assert!(open(image.path()).find("/boot").unwrap().is_some());
    run(&["debugfs", "-w", "-R", "feature has_journal needs_recovery", image.path().to_str().unwrap()]);
    assert!(refused(image.path()).contains("another device"));
}
