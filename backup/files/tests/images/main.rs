//! Reads files from images that mkfs and the kernel have written. These tests need root.

mod support;

use backup_protocol::{Event, FileType};
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use support::{Guest, query};

/// Commands that format `raw` and mount it at `m`.
const EXT2: &str = "mke2fs -qF -t ext2 -b 1024 raw; mount raw m";
const EXT4: &str = "mke2fs -qF -t ext4 raw; mount raw m";
const XFS: &str = "mkfs.xfs -q raw; mount raw m";
const BTRFS: &str = "mkfs.btrfs -q raw; mount -o compress=zstd,commit=300 raw m";

/// Runs a script in a new file system, and copies the disk while it is mounted.
fn running(format: &str, size: &str, script: &str) -> Guest {
    Guest::new(&format!("mkdir m; truncate -s {size} raw; {format}; cd m; {script}\ncp ../raw ../disk0"))
}

/// Returns a btrfs disk whose last change is only in its fsync log. A `sync` of any program on this machine commits the
/// log before it is copied; the disk is then made again.
fn btrfs_with_log() -> Guest {
    const LOG_ROOT_OFFSET: u64 = 0x1_0060;
    let has_log = |guest: &Guest| {
        let mut address = [0; 8];
        File::open(guest.path("disk0")).unwrap().read_exact_at(&mut address, LOG_ROOT_OFFSET).unwrap();
        address != [0; 8]
    };
    let make = |_| running(BTRFS, "128M", "echo old > file; sync -f .; echo new >> file; sync file");
    (0..50).map(make).find(has_log).expect("btrfs keeps no fsync log")
}

#[test]
fn trees_are_read_as_the_kernel_wrote_them() {
    let script = r#"mkdir -p t/many t/empty; cd t; seq 200000 > text; chmod 640 text; touch many/{1..600}
        for n in {1..9}; do echo $n | dd of=sparse bs=1M seek=$n; done; truncate -s 10000001 sparse
        fallocate -l 1M reserved || true; sync reserved; echo x | dd of=reserved bs=64K seek=3 conv=notrunc
        echo y | dd of=reserved bs=1M seek=2
        echo latin > $'caf\xe9'; touch $'a\nb'; mkfifo fifo; ln -s /t up; ln -s $(printf %0200d 0) long
        cp text sparse reserved ../..; sync -f ."#;
    for format in [EXT2, EXT4, XFS, BTRFS] {
        let guest = running(format, "128M", &format!("{script}; cd ..; sync -f ."));
        let tree = guest.ask("get /t").unwrap();
        assert_eq!(tree.len(), 611, "{format}");
        assert!(
            tree.values()
                .all(|(entry, data)| entry.problem.is_empty() && entry.size_bytes == data.len() as u64)
        );
        for name in ["text", "sparse", "reserved"] {
            assert!(tree[name].1 == fs::read(guest.path(name)).unwrap(), "{format}: {name}");
        }
        assert_eq!((tree["text"].0.mode, tree["fifo"].0.file_type), (0o640, FileType::Other));
        assert_eq!((&*tree["up"].0.detail, tree["a\nb"].0.file_type), ("/t", FileType::File));
        assert_eq!(guest.ask("get /t/long").unwrap()[""].0.detail, "0".repeat(200));
        assert_eq!(guest.text("/../t/up/empty/../caf%E9"), "latin");
        assert_eq!(guest.names("ls /t/up").len(), 11);
        guest.refuses("get /t/text/below", "does not exist");
    }
}

#[test]
fn the_last_fsync_is_replayed_or_named_as_missing() {
    let script = "echo old > file; sync -f .; echo newer > file; touch added; sync file added";
    for format in [EXT4, XFS] {
        assert_eq!(running(format, "128M", script).text("/file"), "newer");
    }
    let guest = btrfs_with_log();
    assert!(guest.ask("get /file").unwrap()["/dev/vda"].0.problem.contains("may be missing"));
    guest.refuses("get /absent", "may be missing");

    // The name is only in the log, too far from its head to pass for a torn write.
    let guest = running(
        XFS,
        "128M",
        "mkdir a b; for name in a/LoggedName b/{1..20}; do touch $name; sync $name; done",
    );
    guest.run("at=$(LC_ALL=C grep -obam1 LoggedName disk0 | head -1); echo | dd of=disk0 bs=1 seek=${at%:*} conv=notrunc");
    guest.refuses("ls /", "log can't be replayed");

    let external = "truncate -s 64M log; mkfs.xfs -q -l logdev=log raw";
    running(external, "128M", "").refuses("ls /", "log on another device");
}

#[test]
fn the_root_has_the_mounts_of_its_fstab() {
    let guest = Guest::new(
        r#"mkdir -p m data/www; echo page > data/www/index; truncate -s 128M disk0; mkfs.btrfs -q -L system disk0
        mount disk0 m; btrfs subvolume create m/@; btrfs subvolume create m/@home; echo note > m/@home/note
        mkdir m/@/{etc,home,proc}; touch m/@/home/hidden; ln -s '/my data/www' m/@home/link
        id=01234567-89ab-cdef-0123-456789abcdef
        echo "LABEL=system / btrfs subvol=@
            /my\040data/www /srv none bind
            /dev/sda /home/ btrfs noatime,subvol=/@home
            PARTUUID=$id /my\040data ext4
            UUID=1234-5678 /efi vfat
            proc /proc proc
            nas:/export /nas nfs" > m/@/etc/fstab; umount m
        truncate -s 8M disk1 disk2; echo "start=2048,size=8192,uuid=$id" | sfdisk -q --label gpt disk1
        mke2fs -qF -E offset=1048576 -d data disk1 4M"#,
    );
    let disk = || File::options().read(true).write(true).open(guest.path("disk2")).unwrap();
    fatfs::format_volume(disk(), fatfs::FormatVolumeOptions::new().volume_id(0x1234_5678)).unwrap();
    let fat = fatfs::FileSystem::new(disk(), fatfs::FsOptions::new()).unwrap();
    let long = "loader".repeat(5000);
    fat.root_dir()
        .create_dir("EFI")
        .unwrap()
        .create_file("Long näme")
        .unwrap()
        .write_all(long.as_bytes())
        .unwrap();
    fat.unmount().unwrap();

    assert_eq!(guest.names("ls"), ["/dev/vda", "/dev/vdb1", "/dev/vdc"]);
    assert_eq!(guest.names("ls /home"), ["", "link", "note"]);
    assert_eq!(guest.names("ls system:/"), ["", "@", "@home"]);
    for path in ["/home/link/index", "/srv/index", "vdb1:/www/index"] {
        assert_eq!(guest.text(path), "page");
    }
    assert!(guest.text("/efi/efi/long näme") == long);
    let mut tree = guest.ask("get /").unwrap();
    assert_eq!(tree["my data/www/index"].1, tree["srv/index"].1);
    tree.retain(|_, (entry, _)| !entry.problem.is_empty());
    assert_eq!(tree.keys().collect::<Vec<_>>(), ["nas"]);
    guest.refuses("ls /nas/file", "mounts nas:/export");
    guest.refuses("ls vdz:/", "it has /dev/vda, /dev/vdb1");
    guest.refuses("ls etc", "not an absolute path");
}

#[test]
fn unsupported_volumes_are_named_instead_of_showing_the_boot_partition() {
    let guest = Guest::new(
        r"printf '...NTFS    ' > disk1; printf 'LUKS\xba\xbe' > disk2; truncate -s 2M disk{0..2}; mke2fs -qF disk0",
    );
    guest.refuses("ls /", "/dev/vdb (NTFS is not supported)");
    guest.refuses("ls vdc:/", "encrypted with LUKS; restore the disk");
    assert!(guest.ask("ls").unwrap()["/dev/vdb"].0.problem.contains("attach it to a VM"));
}

#[test]
fn loops_bombs_and_damage_affect_only_their_entries() {
    let guest = Guest::new(
        r"mkdir -p t/a; echo fine | tee t/{good,bomb,broken,cleared,..Xescape,%E9,$'\xe9'}; ln -s self t/self
        mke2fs -qF -t ext4 -O ^metadata_csum -d t disk0 4M; LC_ALL=C sed -i 's|\.\.Xescape|../escape|' disk0
        printf 'ln a a/loop\nsif bomb size 0x10000000000\nsif broken block[0] 0\nclri cleared\n' | debugfs -w disk0",
    );
    let mut tree = guest.ask("get /").unwrap();
    assert!(["good", "..%2Fescape", "%E9"].iter().all(|name| tree[*name].1 == b"fine\n"));
    tree.retain(|_, (entry, _)| !entry.problem.is_empty());
    assert_eq!(tree.keys().collect::<Vec<_>>(), ["%E9 (duplicate)", "a/loop", "bomb", "broken", "cleared"]);
    guest.refuses("get /self/file", "does not exist");
    let gone =
        backup_files::serve(guest.disks(), &query("get /"), &mut |_, _| Err(std::io::Error::other("gone")));
    assert!(gone.unwrap_err().cause.contains("gone"));
}

#[test]
#[ignore = "reads thousands of damaged images: `cargo xtask test --long`"]
fn any_damaged_byte_yields_whole_files_or_problems() {
    for kind in ["ext2", "ext4 -O ^metadata_csum"] {
        let guest = Guest::new(&format!(
            "mkdir -p t/etc; echo x > t/etc/fstab; echo x | dd of=t/f bs=1K seek=300; ln -s f t/l; mke2fs -qF -t {kind} -d t disk0 1M"
        ));
        let disk = File::options().write(true).open(guest.path("disk0")).unwrap();
        for (at, byte) in
            (0..).zip(fs::read(guest.path("disk0")).unwrap()).filter(|(_, byte)| !matches!(byte, 0 | 0xff))
        {
            for value in [0, 0xff, byte ^ 1, byte] {
                disk.write_all_at(&[value], at).unwrap();
                for (entry, data) in guest.ask("get /").unwrap_or_default().values() {
                    assert!(!entry.problem.is_empty() || entry.size_bytes == data.len() as u64, "byte {at}");
                }
            }
        }
    }
}

#[test]
#[ignore = "creates 300,000 files: `cargo xtask test --long`"]
fn large_directories_and_files_are_complete() {
    for format in [&EXT4.replace("-qF", "-qF -N 110000"), XFS, BTRFS] {
        let script =
            "mkdir t; cd t; seq 100000 | xargs touch; echo end | dd of=big bs=1M seek=5120; cd ..; sync -f .";
        let guest = running(format, "1G", script);
        let (mut entries, mut bytes, mut has_end) = (0, 0, false);
        backup_files::serve(guest.disks(), &query("get /t"), &mut |event, data| {
            entries += u32::from(matches!(event, Event::File(entry) if entry.problem.is_empty()));
            bytes += data.len();
            has_end |= data == b"end\n";
            Ok(())
        })
        .unwrap();
        assert_eq!((entries, bytes, has_end), (100_002, (5 << 30) + 4, true), "{format}");
    }
}
