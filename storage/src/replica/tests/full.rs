//! Tests of deleting volumes on a real file system that has no space for another segment.

use super::disk::{mounted, skip_without_mounts};
use crate::hashed::HashedBlocks;
use crate::log::disk::write_beside_store;
use crate::log::{Disk, FileDisk};
use crate::replica::op::{Op, OpCompletion, OpKind};
use crate::replica::testing::EPOCH;
use crate::replica::{Checkpoints, Engine, Folder, Promises};
use crate::types::{ReplicaHistory, Tail, View};
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, VolumeId};

const LARGE: VolumeId = VolumeId(1);
const SMALL: VolumeId = VolumeId(2);

fn open(dir: &Path) -> Engine<()> {
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(&dir.join("segments"), None).unwrap());
    let folder = || Folder::open(&dir.join("small")).unwrap();
    Engine::open(disk, Promises::new(folder()), Checkpoints::new(folder())).unwrap()
}

/// Appends blocks to a volume.
fn write(engine: &mut Engine<()>, volume: VolumeId, count: u32) {
    let attached = engine.attach(volume, EPOCH, ReplicaHistory::Blank, &mut |(), _| {}).unwrap().unwrap();
    let tail = Tail { epoch: EPOCH, sequence: Sequence(attached.tail.sequence.0 + 1) };
    let first = BlockIndex(attached.tail.sequence.0 * 256);
    let content = Some(HashedBlocks::new(volume, first, vec![7; count as usize * BLOCK_BYTES].into()));
    let kind = OpKind::Write { tail, first, count, content };
    let mut tell =
        |(), completion| assert!(matches!(completion, OpCompletion::Mark(mark) if mark.refused.is_none()));
    engine.gather(Op { volume, session: attached.session, kind, waiter: () }, &mut tell).unwrap();
    engine.commit(&mut tell).unwrap();
}

fn available(dir: &Path) -> u64 {
    let stat = nix::sys::statvfs::statvfs(dir).unwrap();
    stat.blocks_available() * stat.fragment_size()
}

/// Fills three log segments with volume `LARGE`, without a checkpoint. The first segment also holds one block of volume
/// `SMALL`.
fn fill_log(dir: &Path) {
    let mut engine = open(dir);
    write(&mut engine, SMALL, 1);
    while engine.segments().len() < 3 || engine.log.blocks_left() > 0 {
        let left = if engine.segments().len() < 3 { 256 } else { engine.log.blocks_left() };
        // Never leave exactly one block free in the segment: no write could fill it, because a batch header alone takes
        // one block.
        let count = if left > 258 {
            256
        } else if left > 130 {
            128
        } else {
            left - 1
        };
        write(&mut engine, LARGE, count as u32);
    }
}

/// Fills the file system as another program would, leaving about `leave` bytes.
fn fill_file_system(dir: &Path, leave: u64) {
    let file = File::options().append(true).create(true).open(dir.join("other")).unwrap();
    let mut len = i64::try_from(file.metadata().unwrap().len()).unwrap();
    for step in [16 << 20, 1 << 20, 4096] {
        while available(dir) >= leave && nix::fcntl::posix_fallocate(&file, len, step).is_ok() {
            len += step;
        }
    }
    file.sync_all().unwrap();
}

fn deleting_frees_space(prepare: impl FnOnce(&Path) + Send) {
    let outside = tempfile::tempdir().unwrap();
    let (image, dir) = (outside.path().join("image"), outside.path().join("mounted"));
    fs::create_dir(&dir).unwrap();
    let test = || {
        mounted(&image, 600 << 20, &dir)?;
        fill_log(&dir);
        prepare(&dir);
        let mut engine = open(&dir);
        let epoch = EPOCH.next();
        let attached = engine.attach(SMALL, epoch, ReplicaHistory::Blank, &mut |(), _| {}).unwrap();
        assert!(attached.unwrap().full, "the promise is stored");
        engine
            .delete(LARGE, (), &mut |(), completion| {
                assert!(matches!(completion, OpCompletion::Done(Ok(()))), "{completion:?}")
            })
            .unwrap();
        while engine.is_busy() {
            engine.commit(&mut |(), _| {}).unwrap();
        }
        assert_eq!(engine.segments().len(), 1);
        drop(engine);
        let engine = open(&dir);
        assert!(available(&dir) > 0 && engine.reader().disk().available().unwrap() > 128 << 20);
        assert_eq!(engine.reader().volumes(), [SMALL]);
        let read = engine.reader().read(SMALL, epoch, View::Live, BlockIndex(0)..BlockIndex(1)).unwrap();
        assert_eq!(read[0].as_ref().unwrap().data.as_deref(), Some(&[7; BLOCK_BYTES][..]));
        Some(())
    };
    // Run the test on a separate thread, so that its mounts disappear when that thread exits.
    std::thread::scope(|scope| scope.spawn(test).join().unwrap()).unwrap_or_else(|| skip_without_mounts());
}

#[test]
fn deleting_frees_space_after_another_program_took_the_last_block() {
    deleting_frees_space(|dir| {
        fill_file_system(dir, 0);
        let write_label = || fs::write(dir.join("label"), [1; 64 << 10]);
        assert!(write_label().is_err());
        write_beside_store(dir, write_label).unwrap();
        fill_file_system(dir, 0);
    });
}

#[test]
fn deleting_frees_space_in_a_store_that_an_older_release_filled_without_a_reserve() {
    deleting_frees_space(|dir| {
        for file in fs::read_dir(dir.join("segments")).unwrap().map(|entry| entry.unwrap().path()) {
            if file.extension().is_none_or(|extension| extension != "seg") {
                fs::remove_file(file).unwrap();
            }
        }
        fill_file_system(dir, 24 << 20);
    });
}
