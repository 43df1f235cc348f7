//! Tests of layered images: delta disks, and incremental images whose base image carries no identity mark.

use crate::{Base, Comparison, Draft, ImageError, LocalFolder, Source, Step, VmdkStream, open_image};
use flate2::{Compression, write::GzEncoder};
use std::{fs, io::Write as _, path::Path, process::Command};

const SIZE: usize = 8 << 20;

/// Offset of a block that the content sample of a `SIZE`-byte disk does not cover.
const UNSAMPLED: usize = (5 << 20) + 4096;

fn disk(blocks: &[(usize, u8)]) -> Vec<u8> {
    let mut disk = vec![0; SIZE];
    for (offset, byte) in blocks {
        disk[*offset..offset + 4096].fill(*byte);
    }
    disk
}

fn open(path: &Path) -> Result<Source, ImageError> {
    Source::open(open_image(path)?, None, &LocalFolder::of(path), &mut |_| {})
}

fn content(mut source: Source) -> Vec<u8> {
    let (mut disk, mut buffer) = (vec![0; source.size() as usize], vec![0; 1 << 20]);
    loop {
        match source.next(&mut buffer).unwrap() {
            Step::Data { offset, len } => disk[offset as usize..][..len].copy_from_slice(&buffer[..len]),
            Step::Zeros { .. } => {}
            Step::End => return disk,
        }
    }
}

/// Compares the base image at `path` with a snapshot given as 4 KiB blocks, each an offset and a fill byte.
fn compared(path: &Path, snapshot: &[(usize, u8)]) -> Result<Base, ImageError> {
    let mut comparison = Comparison::new(Base::open(path, &path.with_file_name("top.qcow2"))?);
    for (offset, byte) in snapshot {
        comparison.piece(*offset as u64, &[*byte; 4096])?;
    }
    comparison.finish()
}

#[test]
fn a_base_that_differs_from_its_snapshot_anywhere_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let (path, snapshot) = (root.path().join("base.raw"), [(0, 1), (UNSAMPLED, 2)]);
    fs::write(&path, disk(&snapshot)).unwrap();
    compared(&path, &snapshot).unwrap();
    // Change one byte of the base image: inside a range where the snapshot has data, between two such ranges, and after
    // the last.
    for at in [UNSAMPLED + 9, 3 << 20, SIZE - 1] {
        let mut other = disk(&snapshot);
        other[at] = 7;
        fs::write(&path, other).unwrap();
        let refused = compared(&path, &snapshot).err();
        assert!(matches!(refused, Some(ImageError::OtherContent { offset }) if offset == at as u64), "{at}");
    }
    fs::write(&path, &disk(&snapshot)[..4 << 20]).unwrap();
    assert!(
        matches!(compared(&path, &snapshot), Err(ImageError::OtherContent { .. })),
        "a base that was cut off"
    );
}

#[test]
fn a_restore_finds_any_change_to_a_compared_base_and_still_reads_older_increments() {
    let root = tempfile::tempdir().unwrap();
    let (path, snapshot) = (root.path().join("base.raw"), [(0, 1), (UNSAMPLED, 2)]);
    let (new, old) = (root.path().join("new.qcow2"), root.path().join("old.qcow2"));
    fs::write(&path, disk(&snapshot)).unwrap();
    // Release 0.2 did not compare the base image with the snapshot, so its incremental exports have no hash of the
    // base.
    for (top, base) in [(&new, compared(&path, &snapshot)), (&old, Base::open(&path, &old))] {
        let mut target = Draft::on_top(top, base.unwrap()).unwrap().start(SIZE as u64).unwrap();
        target.write(4096, &[3; 4096]).unwrap();
        target.finish().unwrap();
        assert!(content(open(top).unwrap()) == disk(&[(0, 1), (4096, 3), (UNSAMPLED, 2)]));
    }
    fs::write(&path, disk(&[(0, 1), (UNSAMPLED, 9)])).unwrap();
    assert!(matches!(open(&new), Err(ImageError::Base { .. })));
}

fn delta(path: &Path, parent: Source) -> Result<Source, ImageError> {
    let file = open_image(path)?;
    Source::open_delta((&file, 0, file.metadata()?.len()), parent, &LocalFolder::of(path))
}

#[test]
fn a_delta_disk_shows_its_parent_except_where_it_has_data_or_zeros() {
    let root = tempfile::tempdir().unwrap();
    let run = |line: &str| {
        skip::require_tools(line);
        assert!(Command::new("sh").args(["-c", line]).current_dir(root.path()).status().unwrap().success());
    };
    fs::write(root.path().join("base.raw"), disk(&[(0, 1), (1 << 20, 1), (2 << 20, 1)])).unwrap();
    run("qemu-img convert -O vmdk base.raw base.vmdk \
         && qemu-img create -q -f vmdk -o zeroed_grain=on -b base.vmdk -F vmdk delta.vmdk \
         && qemu-io -c 'write -q -P 2 4k 4k' -c 'write -q -z 1M 64k' delta.vmdk && gzip -k base.raw delta.vmdk");
    for (base, top) in [("base.vmdk", "delta.vmdk"), ("base.raw.gz", "delta.vmdk.gz")] {
        let source = delta(&root.path().join(top), open(&root.path().join(base)).unwrap()).unwrap();
        assert!(content(source) == disk(&[(0, 1), (4096, 2), (2 << 20, 1)]), "{top} on {base}");
    }
}

#[test]
fn a_delta_disk_that_cannot_be_merged_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let (base, top) = (root.path().join("base.raw"), root.path().join("top"));
    fs::write(&base, disk(&[(0, 1)])).unwrap();
    let small = VmdkStream::begin(Vec::new(), 1 << 20).unwrap().finish().unwrap();
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(&disk(&[(0, 2)])).unwrap();
    for file in [small, disk(&[(0, 2)]), packed.finish().unwrap()] {
        fs::write(&top, file).unwrap();
        assert!(matches!(delta(&top, open(&base).unwrap()), Err(ImageError::Delta { .. })));
    }
}
