//! Interoperability tests: reads images written by qemu-img and by compressors, and has qemu-img read this crate's
//! images.

use super::*;
use std::{
    fs::{self, File},
    io::Write as _,
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

/// Size of the test disk, which has scattered data and ends with a partial block.
const SIZE: usize = (5 << 20) + 1536;

fn qemu_img(arguments: &[&str]) {
    // QEMU times its key derivation, and gives up if the kernel has charged it no tick of CPU time.
    const TIMING_FAILED: &str = "Unable to get accurate CPU usage";
    let mut attempts = (0..20).map(|_| skip::command("qemu-img").args(arguments).output().unwrap());
    let done = attempts.find(|done| !String::from_utf8_lossy(&done.stderr).contains(TIMING_FAILED));
    let done = done.expect(TIMING_FAILED);
    assert!(done.status.success(), "qemu-img {arguments:?}: {}", String::from_utf8_lossy(&done.stderr));
}

/// Generates sparse, compressible content for the test disk.
fn content(seed: u32) -> Vec<u8> {
    let mut disk = vec![0; SIZE];
    let mut state = seed;
    for place in [0..70_000, 1 << 20..(1 << 20) + 4096, 3 << 20..(3 << 20) + 300_000, SIZE - 700..SIZE] {
        for byte in &mut disk[place] {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            *byte = (state >> 24) as u8 & 0x1f;
        }
    }
    disk
}

struct Lab {
    root: TempDir,
    disk: Vec<u8>,
}

impl Lab {
    fn new() -> Self {
        let (root, disk) = (tempfile::tempdir().unwrap(), content(1));
        fs::write(root.path().join("raw"), &disk).unwrap();
        Self { root, disk }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    /// Converts the test disk to an image with qemu-img.
    fn convert(&self, name: &str, options: &[&str]) -> PathBuf {
        let (from, to) = (self.text("raw"), self.text(name));
        qemu_img(&[&["convert", "-f", "raw"], options, &[&from, &to]].concat());
        self.path(name)
    }
}

fn open(path: &Path, format: Option<Format>) -> Result<Source, ImageError> {
    Source::open(open_image(path)?, format, &LocalFolder::of(path), &mut |_| {})
}

/// Reads an image as an import does. Returns the disk's content and the number of bytes that were returned as data.
fn read(path: &Path) -> Result<(Vec<u8>, usize), ImageError> {
    let mut source = open(path, None)?;
    let mut disk = vec![0; usize::try_from(source.size()).unwrap().next_multiple_of(4096)];
    let (mut buffer, mut data) = (vec![7; 1 << 20], 0);
    loop {
        match source.next(&mut buffer)? {
            Step::Data { offset, len } => {
                assert!(offset.is_multiple_of(4096), "a part begins within a block, at {offset}");
                let offset = usize::try_from(offset).unwrap();
                disk[offset..offset + len].copy_from_slice(&buffer[..len]);
                data += len;
            }
            Step::Zeros { .. } => {}
            Step::End => break,
        }
    }
    assert!(disk.split_off(usize::try_from(source.size()).unwrap()).iter().all(|byte| *byte == 0));
    Ok((disk, data))
}

/// Writes the given byte ranges of `disk` to an image file one by one, as a volume export does.
fn write(draft: Draft, disk: &[u8], pieces: &[Range<usize>]) {
    let mut target = draft.start(disk.len() as u64).unwrap();
    for piece in pieces {
        target.write(piece.start as u64, &disk[piece.clone()]).unwrap();
    }
    target.finish().unwrap();
}

#[test]
fn every_kind_of_qcow2_file_reads_as_its_disk() {
    let lab = Lab::new();
    for (number, options) in [
        &[][..],
        &["-c"],
        &["-o", "compat=0.10"],
        &["-c", "-o", "compat=0.10"],
        &["-o", "cluster_size=512"],
        &["-c", "-o", "cluster_size=512"],
        &["-o", "cluster_size=2M"],
        &["-c", "-o", "cluster_size=2M"],
        &["-o", "extended_l2=on"],
        &["-c", "-o", "extended_l2=on,cluster_size=16k"],
        &["-c", "-o", "compression_type=zstd"],
        &["-o", "preallocation=metadata"],
        &["-o", "preallocation=full"],
    ]
    .into_iter()
    .enumerate()
    {
        let image = lab.convert(&format!("{number}"), &[&["-O", "qcow2"], options].concat());
        let (disk, data) = read(&image).unwrap();
        assert!(disk == [&lab.disk[..], &vec![0; disk.len() - SIZE]].concat(), "{options:?}");
        assert!(data <= SIZE + 4096, "{options:?}");
    }
}

#[test]
fn a_qcow2_file_whose_writer_was_killed_is_read() {
    let lab = Lab::new();
    let image = lab.convert("image", &["-O", "qcow2", "-o", "lazy_refcounts=on"]);
    let file = File::options().write(true).open(&image).unwrap();
    // Set the dirty bit and erase the reference count table from the header.
    std::os::unix::fs::FileExt::write_all_at(&file, &1_u64.to_be_bytes(), 72).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[0; 12], 48).unwrap();
    assert!(read(&image).unwrap().0[..SIZE] == lab.disk);
}

#[test]
fn compressed_files_read_as_what_they_hold() {
    let lab = Lab::new();
    let qcow2 = fs::read(lab.convert("image", &["-O", "qcow2"])).unwrap();
    for (name, pack) in PACKERS {
        let path = lab.path(name);
        let halves = [pack(&lab.disk[..SIZE / 2]), pack(&lab.disk[SIZE / 2..])].concat();
        for (what, file) in [
            ("raw", pack(&lab.disk)),
            ("two members", halves.clone()),
            ("padded with zeros", [&halves[..], &[0; 1024]].concat()),
            ("qcow2", pack(&qcow2)),
        ] {
            fs::write(&path, file).unwrap();
            let (disk, _) = read(&path).unwrap_or_else(|error| panic!("{what} by {name}: {error}"));
            assert!(disk[..SIZE] == lab.disk, "{what} by {name}");
        }
        let cases: [(&str, Vec<u8>); 4] = [
            ("cut off", halves[..halves.len() - 20].to_vec()),
            ("garbage behind it", [&halves[..], b"garbage"].concat()),
            ("packed twice", pack(&halves)),
            ("nothing inside", pack(&[])),
        ];
        for (what, file) in cases {
            fs::write(&path, file).unwrap();
            let error = read(&path).err().unwrap_or_else(|| panic!("{what} by {name} is read"));
            match what {
                "cut off" => assert!(matches!(error, ImageError::CutOff { .. }), "{name}: {error}"),
                "garbage behind it" => {
                    assert!(matches!(error, ImageError::Damaged { .. }), "{name}: {error}")
                }
                "packed twice" => assert!(matches!(error, ImageError::PackedTwice { .. }), "{name}: {error}"),
                _ => assert!(matches!(error, ImageError::Empty), "{name}: {error}"),
            }
        }
    }
}

type Packer = fn(&[u8]) -> Vec<u8>;

const PACKERS: [(&str, Packer); 4] = [
    ("gzip", |data| {
        let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packer.write_all(data).unwrap();
        packer.finish().unwrap()
    }),
    ("xz", |data| {
        let mut packer = liblzma::write::XzEncoder::new(Vec::new(), 0);
        packer.write_all(data).unwrap();
        packer.finish().unwrap()
    }),
    ("zstd", |data| zstd::encode_all(data, 1).unwrap()),
    ("bzip2", |data| {
        let mut packer = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
        packer.write_all(data).unwrap();
        packer.finish().unwrap()
    }),
];

#[test]
fn disks_of_vmware_in_one_file_read_as_they_are_also_in_an_archive() {
    let lab = Lab::new();
    for format in ["monolithicSparse", "streamOptimized"] {
        let image = lab.convert(format, &["-O", "vmdk", "-o", &format!("subformat={format}")]);
        let whole = fs::read(&image).unwrap();
        let packed = lab.path("packed.gz");
        fs::write(&packed, PACKERS[0].1(&whole)).unwrap();
        for path in [&image, &packed] {
            let (disk, data) = read(path).unwrap();
            assert!(disk[..SIZE] == lab.disk && data < SIZE, "{format}: {data} bytes");
        }
        let archive = lab.path("appliance.ova");
        let mut tar = Command::new("tar");
        tar.arg("-cf").arg(&archive).arg("-C").arg(lab.root.path()).args(["raw", format]);
        assert!(tar.status().unwrap().success());
        let archive = File::open(&archive).unwrap();
        let members = members(&archive);
        assert_eq!(members.len(), 2);
        for member in &members {
            let mut source =
                Source::open_member(&archive, member, &LocalFolder::of(&image), &mut |_| {}).unwrap();
            let mut buffer = vec![0; 4096];
            assert_eq!(source.next(&mut buffer).unwrap(), Step::Data { offset: 0, len: 4096 });
            assert!(buffer == lab.disk[..4096]);
        }
        // The disk's last grain is only partly used, but takes a whole grain in the file. Cutting off its unused part
        // must not affect the disk's content.
        let last_grain = whole.len() - (64 << 10);
        fs::write(&image, &whole[..last_grain + 1536]).unwrap();
        assert!(read(&image).unwrap().0[..SIZE] == lab.disk, "{format} without what is behind the disk");
        for len in [600, whole.len() / 2, last_grain, last_grain + 400] {
            fs::write(&image, &whole[..len]).unwrap();
            let refused = open(&image, None).err().unwrap_or_else(|| panic!("{len} bytes of {format}"));
            assert!(matches!(refused, ImageError::CutOff { .. }), "{refused}");
        }
    }
}

/// QEMU rewrites the descriptor in place with a random `CID`. After a shorter one, the old text's end follows a NUL.
#[test]
fn stale_bytes_after_a_complete_vmdk_descriptor_are_ignored() {
    let lab = Lab::new();
    let path = lab.convert("disk.vmdk", &["-O", "vmdk", "-o", "subformat=monolithicFlat"]);
    let written = fs::read_to_string(&path).unwrap();
    let text = written.split('\0').next().unwrap();
    for stale in ["", "\n", "\"\n", "83647\"\n", "\nRW 8 ZERO\n"] {
        fs::write(&path, format!("{text}\0{stale}\0\0")).unwrap();
        assert!(read(&path).unwrap().0 == lab.disk, "{stale:?}");
    }
    fs::write(&path, text.replace("# The Disk Data Base", "\0\0\0")).unwrap();
    assert!(read(&path).unwrap_err().to_string().contains("invalid line"));
}

#[test]
fn disks_of_virtualbox_and_hyper_v_read_as_they_are_also_compressed_and_in_an_archive() {
    let lab = Lab::new();
    let formats: [&[&str]; 6] = [
        &["vdi"],
        &["vhdx"],
        &["vhdx", "-o", "block_size=1M"],
        &["vhdx", "-o", "subformat=fixed"],
        &["vpc", "-o", "subformat=dynamic,force_size=on"],
        &["vpc", "-o", "subformat=fixed,force_size=on"],
    ];
    for format in formats {
        let image = lab.convert("image", &[&["-O"], format].concat());
        let whole = fs::read(&image).unwrap();
        let packed = lab.path("image.gz");
        fs::write(&packed, PACKERS[0].1(&whole)).unwrap();
        let archive = lab.path("appliance.ova");
        let mut tar = Command::new("tar");
        tar.arg("-cf").arg(&archive).arg("-C").arg(lab.root.path()).args(["image", "image.gz"]);
        assert!(tar.status().unwrap().success());
        for path in [&image, &packed] {
            let (disk, _) = read(path).unwrap_or_else(|error| panic!("{format:?}: {error}"));
            assert!(disk[..SIZE] == lab.disk && disk[SIZE..].iter().all(|byte| *byte == 0), "{format:?}");
        }
        let archive = File::open(&archive).unwrap();
        for member in members(&archive) {
            let folder = LocalFolder::of(&image);
            let mut source = Source::open_member(&archive, &member, &folder, &mut |_| {}).unwrap();
            let mut buffer = vec![0; 4096];
            assert_eq!(source.next(&mut buffer).unwrap(), Step::Data { offset: 0, len: 4096 });
            assert!(buffer == lab.disk[..4096], "{format:?} in an archive");
        }
        for len in [600, whole.len() / 4] {
            fs::write(&image, &whole[..len]).unwrap();
            // A truncated fixed vhd has lost its footer, so it is indistinguishable from a raw disk.
            match open(&image, None) {
                Err(ImageError::CutOff { .. } | ImageError::Damaged { .. }) => {}
                Ok(_) if format.contains(&"subformat=fixed,force_size=on") => {}
                other => panic!("{len} bytes of {format:?}: {:?}", other.err()),
            }
        }
    }
}

/// Simulates a writer that crashed while the block allocation table was only in the log.
#[test]
fn what_a_disk_of_hyper_v_has_in_its_log_only_is_read() {
    let lab = Lab::new();
    let mut file = fs::read(lab.convert("image", &["-O", "vhdx"])).unwrap();
    vhdx::tests::move_table_to_log(&mut file);
    fs::write(lab.path("image"), &file).unwrap();
    assert!(read(&lab.path("image")).unwrap().0[..SIZE] == lab.disk);
    // With the VHDX log erased, the block table is lost, so opening the image must fail instead of returning wrong
    // data.
    file[vhdx::tests::LOG_AT..][..1 << 20].fill(0);
    fs::write(lab.path("image"), &file).unwrap();
    assert!(matches!(open(&lab.path("image"), None), Err(ImageError::Damaged { .. })));
}

#[test]
fn images_of_others_are_refused_with_a_command_that_makes_the_right_disk() {
    let lab = Lab::new();
    let formats: [&[&str]; 2] = [&["qed"], &["qcow"]];
    for (number, format) in formats.into_iter().enumerate() {
        let image = lab.convert(&format!("a disk-{number}"), &[&["-O"], format].concat());
        for path in [image.clone(), lab.path("a disk.gz")] {
            let error = read(&path).err().unwrap_or_else(|| panic!("{format:?} is read"));
            assert!(error.is_format_error(), "{format:?}: {error}");
            let command = error.remedy(&path);
            let done = Command::new("sh").arg("-ec").arg(&command).status().unwrap();
            assert!(done.success(), "{command}");
            let converted = lab.path(&format!("a disk-{number}.qcow2"));
            let converted = if converted.exists() { converted } else { lab.path("a disk.qcow2") };
            assert!(read(&converted).unwrap().0[..SIZE] == lab.disk, "{command}");
            fs::remove_file(converted).unwrap();
            // Skip the gzip-compressed case for a split VMDK, which consists of several files.
            if format.last() == Some(&"subformat=twoGbMaxExtentSparse") {
                break;
            }
            fs::write(lab.path("a disk.gz"), PACKERS[0].1(&fs::read(&image).unwrap())).unwrap();
            let _ = fs::remove_file(lab.path("a disk"));
        }
        fs::write(lab.path("a disk.gz"), []).unwrap();
    }
}

#[test]
fn what_names_other_files_or_is_encrypted_is_refused_and_the_command_given_makes_it_readable() {
    let lab = Lab::new();
    fs::write(lab.path("PASSPHRASE_FILE"), "geheim").unwrap();
    lab.convert("base.qcow2", &["-O", "qcow2"]);
    let base = lab.text("base.qcow2");
    let secret = format!("secret,id=key,file={}", lab.text("PASSPHRASE_FILE"));
    qemu_img(&["create", "-q", "-f", "qcow2", "-F", "qcow2", "-b", &base, &lab.text("on top")]);
    lab.convert("elsewhere", &["-O", "qcow2", "-o", &format!("data_file={}", lab.text("data"))]);
    let luks = "encrypt.format=luks,encrypt.key-secret=key,encrypt.iter-time=10";
    lab.convert("a, encrypted", &["--object", &secret, "-O", "qcow2", "-o", luks]);
    for name in ["on top", "elsewhere", "a, encrypted"] {
        let path = lab.path(name);
        let error = read(&path).err().unwrap_or_else(|| panic!("{name} is read"));
        let command = error.remedy(&path);
        let done = Command::new("sh").arg("-ec").arg(&command).current_dir(lab.root.path()).status().unwrap();
        assert!(done.success(), "{command}");
        assert!(read(&path.with_extension("qcow2")).unwrap().0[..SIZE] == lab.disk, "{name}");
    }
}

#[test]
fn an_image_that_was_cut_off_is_refused_before_it_is_read() {
    let lab = Lab::new();
    for options in [&["-O", "qcow2"][..], &["-c", "-O", "qcow2"]] {
        let image = lab.convert("image", options);
        let whole = fs::read(&image).unwrap();
        for len in [10, 100, whole.len() / 4, whole.len() / 2, whole.len() - (64 << 10)] {
            fs::write(&image, &whole[..len]).unwrap();
            let refused =
                open(&image, None).err().unwrap_or_else(|| panic!("{len} of {} bytes", whole.len()));
            assert!(matches!(refused, ImageError::CutOff { .. }), "{len}: {refused}");
        }
    }
    fs::write(
        lab.path("image"),
        b"QFI\xfb\0\0\0\x03 and then nothing that makes sense, but long enough".repeat(100),
    )
    .unwrap();
    assert!(open(&lab.path("image"), None).is_err());
    assert!(open(&lab.path("image"), Some(Format::Raw)).is_ok());
    assert!(matches!(open(&lab.path("raw"), Some(Format::Qcow2)), Err(ImageError::NotQcow2)));
    assert!(open_image(lab.root.path()).is_err());
}

#[test]
fn an_image_that_is_written_to_while_it_is_read_is_refused() {
    let lab = Lab::new();
    let packed = PACKERS[0].1(&lab.disk);
    type Change = fn(&File);
    let changes: [(&str, Change); 3] = [
        ("longer", |file| file.set_len(file.metadata().unwrap().len() + 1).unwrap()),
        ("shorter", |file| file.set_len(4096).unwrap()),
        ("written over", |file| std::os::unix::fs::FileExt::write_all_at(file, &[1], 5000).unwrap()),
    ];
    for (what, change) in changes {
        for content in [&lab.disk, &packed] {
            fs::write(lab.path("disk"), content).unwrap();
            let file = File::options().write(true).open(lab.path("disk")).unwrap();
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
            let mut source = open(&lab.path("disk"), None).unwrap();
            let mut buffer = vec![0; 1 << 20];
            source.next(&mut buffer).unwrap();
            change(&file);
            let ended = loop {
                match source.next(&mut buffer) {
                    Ok(Step::End) => break None,
                    Ok(_) => {}
                    Err(error) => break Some(error),
                }
            };
            assert!(matches!(ended, Some(ImageError::Changed)), "{what}: {ended:?}");
        }
    }
}

#[test]
fn holes_of_a_file_are_not_read() {
    let lab = Lab::new();
    let file = File::create(lab.path("huge")).unwrap();
    file.set_len(8 << 40).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[1; 4096], 7 << 40).unwrap();
    let mut source = open(&lab.path("huge"), None).unwrap();
    let (mut buffer, mut data) = (vec![0; 1 << 20], Vec::new());
    loop {
        match source.next(&mut buffer).unwrap() {
            Step::Data { offset, .. } => data.push(offset),
            Step::Zeros { .. } => {}
            Step::End => break,
        }
    }
    assert_eq!(data, [7 << 40]);
}

#[test]
fn what_is_written_reads_the_same_here_and_by_qemu() {
    let lab = Lab::new();
    let disk = [&lab.disk[..], &[0; 4096 - 1536]].concat();
    let pieces: Vec<_> =
        (0..disk.len()).step_by(1 << 20).map(|at| at..disk.len().min(at + (1 << 20))).collect();
    for (name, format) in [("new.raw", Format::Raw), ("new.qcow2", Format::Qcow2)] {
        let path = lab.path(name);
        write(Draft::whole(&path, format).unwrap(), &disk, &pieces);
        assert!(read(&path).unwrap().0 == disk, "{name}");
        qemu_img(&["compare", "-q", &lab.text("raw"), &lab.text(name)]);
        assert!(matches!(Draft::whole(&path, format), Err(ImageError::Exists)));
        let blocks = std::os::unix::fs::MetadataExt::blocks(&fs::metadata(&path).unwrap());
        assert!(blocks * 512 < 1 << 20, "{name} has no holes");
    }
    qemu_img(&["check", "-q", &lab.text("new.qcow2")]);
}

#[test]
fn increments_are_read_on_top_of_their_base_wherever_both_are_moved() {
    let lab = Lab::new();
    let whole = 0..SIZE.next_multiple_of(4096);
    let disk = |seed| [&content(seed)[..], &[0; 4096 - 1536]].concat();
    let (mon, mut tue) = (disk(1), disk(1));
    tue[1 << 20..(1 << 20) + 4096].fill(0);
    tue[(2 << 20) + 4096..(2 << 20) + 12288].fill(9);
    let (mut wed, first) = (tue.clone(), 0..4096);
    wed[first.clone()].fill(8);
    let changes = [1 << 20..(1 << 20) + 4096, (2 << 20) + 4096..(2 << 20) + 12288];
    for base in ["mon.raw", "mon.qcow2"] {
        let folder = lab.path(&format!("of {base}"));
        fs::create_dir(&folder).unwrap();
        let path = |name: &str| folder.join(name);
        write(
            Draft::whole(&path(base), format_of(&path(base)).unwrap()).unwrap(),
            &mon,
            std::slice::from_ref(&whole),
        );
        let on = |name: &str, below: &str| {
            Draft::on_top(&path(name), Base::open(&path(below), &path(name)).unwrap()).unwrap()
        };
        write(on("tue: 2.qcow2", base), &tue, &changes);
        write(on("wed.qcow2", "tue: 2.qcow2"), &wed, std::slice::from_ref(&first));
        let moved = lab.path(&format!("moved {base}"));
        fs::rename(&folder, &moved).unwrap();
        let source = open(&moved.join("wed.qcow2"), None).unwrap();
        assert_eq!(source.bases(), ["tue: 2.qcow2", base]);
        for (name, expected) in [("tue: 2.qcow2", &tue), ("wed.qcow2", &wed)] {
            assert!(read(&moved.join(name)).unwrap().0 == *expected, "{name} on {base}");
            let flat = moved.join("flat");
            qemu_img(&["convert", "-O", "raw", moved.join(name).to_str().unwrap(), flat.to_str().unwrap()]);
            assert!(fs::read(flat).unwrap() == *expected, "{name} on {base} as qemu reads it");
        }
        // A base image rewritten by `qemu-img convert` is still accepted; a different disk under the base's name is
        // not.
        let kept = moved.join("kept");
        fs::rename(moved.join(base), &kept).unwrap();
        let missing = open(&moved.join("wed.qcow2"), None).err().unwrap();
        assert!(missing.to_string().contains(base), "{missing}");
        let format = base.split('.').next_back().unwrap();
        let again = moved.join(base);
        qemu_img(&["convert", "-O", format, kept.to_str().unwrap(), again.to_str().unwrap()]);
        assert!(read(&moved.join("wed.qcow2")).unwrap().0 == wed, "on a converted {base}");
        fs::remove_file(&again).unwrap();
        write(
            Draft::whole(&again, format_of(&again).unwrap()).unwrap(),
            &disk(2),
            std::slice::from_ref(&whole),
        );
        assert!(matches!(open(&moved.join("wed.qcow2"), None), Err(ImageError::Base { .. })));
    }
}

#[test]
fn an_increment_is_not_written_on_top_of_the_export_of_another_snapshot() {
    let lab = Lab::new();
    let (mon, top) = (lab.path("mon.qcow2"), lab.path("top.qcow2"));
    let snapshot = identity("monday");
    let target = Draft::whole(&mon, Format::Qcow2).unwrap().with_snapshot(snapshot).start(1 << 20).unwrap();
    target.finish().unwrap();
    let base = Base::open(&mon, &top).unwrap();
    base.check(snapshot).unwrap();
    assert!(matches!(base.check(identity("tuesday")), Err(ImageError::OtherSnapshot)));
    let target =
        Draft::on_top(&top, base).unwrap().with_snapshot(identity("tuesday")).start(1 << 20).unwrap();
    target.finish().unwrap();
    assert!(Base::open(&top, &mon).unwrap().check(snapshot).is_err());
    // A raw base image reports no snapshot id, because the format can't record one. Such a base has to be verified by
    // its content.
    assert_eq!(Base::open(&lab.path("raw"), &top).unwrap().snapshot(), None);
}

#[test]
fn an_increment_of_a_huge_disk_keeps_what_its_clusters_have_from_the_base() {
    let lab = Lab::new();
    let size = 20 << 40;
    let (base, top) = (lab.path("base.qcow2"), lab.path("top.qcow2"));
    let mut target = Draft::whole(&base, Format::Qcow2).unwrap().start(size).unwrap();
    let (low, high) = (3 << 30, size - 8192);
    for at in [low, high] {
        target.write(at, &[1; 8192]).unwrap();
    }
    target.finish().unwrap();
    let mut target = Draft::on_top(&top, Base::open(&base, &top).unwrap()).unwrap().start(size).unwrap();
    target.write(low + 4096, &[2; 4096]).unwrap();
    target.write(high, &[0; 4096]).unwrap();
    target.finish().unwrap();
    for at in [low, high] {
        let expected = if at == low { [[1; 4096], [2; 4096]] } else { [[0; 4096], [1; 4096]] }.concat();
        let mut source =
            increment::open(open_image(&top).unwrap(), &LocalFolder::of(&top), increment::Verify::Content)
                .unwrap();
        let mut found = vec![7; 8192];
        source.disk.read(at, &mut found).unwrap();
        assert!(found == expected, "at {at}");
        let mut command = skip::command("qemu-io");
        command.args(["-r", "-f", "qcow2"]).arg(&top);
        for (half, pattern) in [(at, expected[0]), (at + 4096, expected[4096])] {
            command.args(["-c", &format!("read -P {pattern} {half} 4096")]);
        }
        let output = command.output().unwrap();
        assert!(output.status.success(), "at {at}: {}", String::from_utf8_lossy(&output.stdout));
    }
    assert!(fs::metadata(&top).unwrap().len() < 64 << 20);
}

#[test]
fn a_disk_that_is_written_for_vmware_is_read_by_qemu_and_by_us() {
    let lab = Lab::new();
    // The large disk has several grain tables, of which the middle one is empty.
    for (name, size) in [("small", SIZE), ("large", 100 << 20)] {
        let mut disk = lab.disk.clone();
        disk.resize(size, 0);
        disk[size - 4096..].fill(7);
        fs::write(lab.path("disk"), &disk).unwrap();
        let (image, pieces) = (lab.path(&format!("{name}.vmdk")), runs(&disk));
        let mut stream = VmdkStream::begin(File::create(&image).unwrap(), size as u64).unwrap();
        for piece in pieces {
            stream.write(piece.start as u64, &disk[piece]).unwrap();
        }
        assert!(stream.write(0, &[1]).is_err(), "pieces come in order");
        stream.finish().unwrap();
        qemu_img(&[
            "compare",
            "-f",
            "vmdk",
            "-F",
            "raw",
            &lab.text(&format!("{name}.vmdk")),
            &lab.text("disk"),
        ]);
        assert!(read(&image).unwrap().0[..size] == disk, "{name}");
    }
}
