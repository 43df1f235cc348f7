//! Tests with disks that corrupt data or have less space than they preallocated.

use super::{VOLUME, snapshot};
use crate::hashed::HashedBlocks;
use crate::log::{Disk, FileDisk};
use crate::replica::op::{Op, OpKind};
use crate::replica::testing::{EPOCH, SEGMENT_BLOCKS, Store};
use crate::replica::{Changes, Checkpoints, Engine, Folder, Promises};
use crate::types::{ReplicaHistory, Tail, View};
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};
use std::ffi::{OsStr, c_void};
use std::fs::File;
use std::num::NonZeroUsize;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, VolumeId};

#[test]
fn a_scrub_finds_and_a_repair_mends_what_is_damaged_below_an_intact_copy_in_memory() {
    let mut store = Store::new();
    store.write(VOLUME, 3, 2, Some(7));
    store.disk.warm_up();
    assert_eq!(store.disk.damage(&[7; BLOCK_BYTES]), 2);
    assert_eq!([3, 4].map(|block| store.read(VOLUME, block)), [Some(7); 2], "out of memory");
    let damaged = |store: &Store| {
        let blocks = BlockIndex(0)..BlockIndex(9);
        store.engine.reader().verify(VOLUME, EPOCH, View::Live, blocks, 9).unwrap().unwrap().damaged
    };
    assert_eq!(damaged(&store), [3, 4].map(BlockIndex));
    let data = vec![7; 2 * BLOCK_BYTES].into();
    store.op(VOLUME, OpKind::Repair { first: BlockIndex(3), data });
    assert_eq!(damaged(&store), []);
}

/// Mounts a private file system on a loop device for the lifetime of this thread. Returns `None` if that is not
/// permitted.
pub(super) fn mounted(image: &Path, bytes: u64, dir: &Path) -> Option<()> {
    // SAFETY: the call accesses no memory; it only gives this thread its own mount namespace.
    let is_apart = unsafe { libc::unshare(libc::CLONE_NEWNS) } == 0;
    let run = |program: &str, args: &[&OsStr]| {
        let status = Command::new(program).args(args).stdout(Stdio::null()).stderr(Stdio::null()).status();
        status.ok().filter(ExitStatus::success).map(drop)
    };
    is_apart.then_some(())?;
    run("mount", &["--make-rprivate".as_ref(), "/".as_ref()])?;
    File::create(image).unwrap().set_len(bytes).unwrap();
    run("mkfs.ext4", &["-q".as_ref(), "-b4096".as_ref(), image.as_ref()])?;
    run("mount", &["-o".as_ref(), "loop".as_ref(), image.as_ref(), dir.as_ref()])
}

/// Skips a test for which [`mounted`] has returned `None`.
pub(super) fn skip_without_mounts() -> ! {
    skip::require(skip::Need::Root);
    skip::require_tools("mkfs.ext4");
    skip::skip(skip::Need::Machine("loop devices"))
}

/// Locks a file in the page cache, regardless of memory pressure.
struct InCache {
    start: NonNull<c_void>,
    bytes: NonZeroUsize,
}

impl InCache {
    fn of(file: &Path) -> Self {
        let file = File::open(file).unwrap();
        let bytes = NonZeroUsize::new(file.metadata().unwrap().len().try_into().unwrap()).unwrap();
        let flags = MapFlags::MAP_SHARED | MapFlags::MAP_LOCKED;
        // SAFETY: this creates a new mapping, which is never accessed.
        let start = unsafe { mmap(None, bytes, ProtFlags::PROT_READ, flags, &file, 0) }.unwrap();
        Self { start, bytes }
    }
}

impl Drop for InCache {
    fn drop(&mut self) {
        // SAFETY: `start` and `bytes` describe the mapping created in `of`.
        unsafe { munmap(self.start, self.bytes.get()) }.unwrap();
    }
}

#[test]
fn a_scrub_finds_what_has_changed_on_a_device_below_a_warm_page_cache() {
    let outside = tempfile::tempdir().unwrap();
    let (image, dir) = (outside.path().join("image"), outside.path().join("mounted"));
    std::fs::create_dir(&dir).unwrap();
    let at_device = move || {
        mounted(&image, 256 << 20, &dir)?;
        let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(&dir.join("segments"), None).unwrap());
        let folder = || Folder::open(&dir.join("small")).unwrap();
        let open =
            || Engine::open(disk.clone(), Promises::new(folder()), Checkpoints::new(folder())).unwrap();
        let mut engine: Engine<()> = open();
        let session =
            engine.attach(VOLUME, EPOCH, ReplicaHistory::Blank, &mut |(), _| {}).unwrap().unwrap().session;
        let (tail, first) = (Tail { epoch: EPOCH, sequence: Sequence(1) }, BlockIndex(3));
        let fill = *b"a block that nothing else looks like";
        let data: Vec<u8> = fill.iter().copied().cycle().take(BLOCK_BYTES).collect();
        let content = Some(HashedBlocks::new(VOLUME, first, data.clone().into()));
        for kind in [OpKind::Write { tail, first, count: 1, content }, OpKind::Flush] {
            engine.gather(Op { volume: VOLUME, session, kind, waiter: () }, &mut |(), _| {}).unwrap();
        }
        engine.commit(&mut |(), _| {}).unwrap();
        let blocks = || first..BlockIndex(first.0 + 1);
        let is_readable =
            || engine.reader().read(VOLUME, EPOCH, View::Live, blocks()).unwrap().iter().all(Result::is_ok);
        assert!(is_readable());
        let segments = std::fs::read_dir(dir.join("segments")).unwrap().map(|entry| entry.unwrap().path());
        let _in_cache: Vec<_> =
            segments.filter(|path| path.is_file()).map(|path| InCache::of(&path)).collect();
        let device = std::fs::OpenOptions::new().read(true).write(true).open(&image).unwrap();
        let mut block = vec![0; BLOCK_BYTES];
        let places = (0..device.metadata().unwrap().len()).step_by(BLOCK_BYTES);
        let changed = places.filter(|place| {
            device.read_exact_at(&mut block, *place).unwrap();
            let is_it = block == data;
            if is_it {
                device.write_all_at(b"A", *place).unwrap();
            }
            is_it
        });
        assert_eq!(changed.count(), 1);
        assert!(is_readable(), "the cache has not noticed");
        let verified = engine.reader().verify(VOLUME, EPOCH, View::Live, BlockIndex(0)..BlockIndex(9), 9);
        Some(verified.unwrap().unwrap().damaged)
    };
    // Use a separate thread, whose mounts disappear when it exits.
    let damaged = std::thread::spawn(at_device).join().unwrap();
    assert_eq!(damaged.unwrap_or_else(|| skip_without_mounts()), [BlockIndex(3)]);
}

/// Fills the first segment until only a small batch still fits.
fn nearly_full_segment() -> Store {
    let mut store = Store::new();
    let end = (SEGMENT_BLOCKS - 12) * BLOCK_BYTES;
    while store.engine.log.end().offset < end as u64 {
        store.write(VOLUME, 0, 1, Some(1));
    }
    store.op(VOLUME, OpKind::Flush);
    store
}

#[test]
fn a_disk_that_promised_space_and_has_none_is_full_and_loses_nothing() {
    const BLOCKS: u32 = 6;
    // Let the disk run out of space after 0, 1, 2, … blocks of a write or a snapshot operation. In the last iteration
    // the operation fits completely.
    for room in 0..=u64::from(BLOCKS) + 1 {
        for is_snapshot in [false, true] {
            let mut store = nearly_full_segment();
            store.disk.writable_blocks.store(room, Ordering::Relaxed);
            let tail = store.next_tail(VOLUME);
            let first = BlockIndex(1);
            let content = HashedBlocks::new(VOLUME, first, vec![2; BLOCKS as usize * BLOCK_BYTES].into());
            let refused = store.try_op(
                VOLUME,
                match is_snapshot {
                    true => OpKind::Op { tail, op: snapshot(9) },
                    false => OpKind::Write { tail, first, count: BLOCKS, content: Some(content) },
                },
            );
            store.disk.writable_blocks.store(u64::MAX, Ordering::Relaxed);
            match refused {
                Err(refused) => {
                    assert!(refused.contains("full: true"), "{refused}");
                    *store.sequences.get_mut(&VOLUME).unwrap() -= 1;
                }
                Ok(()) => assert!(room > u64::from(!is_snapshot) * u64::from(BLOCKS), "{room}"),
            }
            // Now that the disk has space again, write enough for the log to continue into its next segment.
            store.write(VOLUME, 20, 16, Some(3));
            store.write(VOLUME, 40, 1, Some(4));
            store.op(VOLUME, OpKind::Flush);
            store.reopen();
            assert!(!store.attach(VOLUME).incomplete);
            let found = [0, 20, 35, 40].map(|block| store.read(VOLUME, block));
            assert_eq!(found, [Some(1), Some(3), Some(3), Some(4)], "{room} {is_snapshot}");
        }
    }
}

#[test]
fn a_replica_that_was_deleted_lists_nothing_as_all_that_a_volume_holds() {
    let mut store = Store::new();
    store.write(VOLUME, 3, 2, Some(7));
    let changed = |store: &Store| {
        let (view, written, range) = (View::Live, Sequence(1)..=Sequence(9), BlockIndex(0)..BlockIndex(9));
        let changes = Changes { view, since: None, written, range, limit: 9 };
        store.engine.reader().changed(VOLUME, &changes)
    };
    assert_eq!(changed(&store).unwrap(), [3, 4].map(BlockIndex));
    store.engine.delete(VOLUME, (), &mut |(), _| {}).unwrap();
    assert!(changed(&store).is_err(), "whoever copies from it would have an empty volume");
}

#[test]
fn a_store_that_has_nothing_of_a_volume_that_was_opened_says_so_for_good() {
    let (blank, lost) = (VolumeId(2), VolumeId(3));
    let mut store = Store::new();
    let mut attach = |volume, history| {
        let attached = store.engine.attach(volume, EPOCH, history, &mut |(), _| {}).unwrap().unwrap();
        (attached.tail, attached.incomplete)
    };
    assert_eq!(attach(blank, ReplicaHistory::Blank), (Tail::default(), false));
    assert_eq!(attach(blank, ReplicaHistory::Opened), (Tail::default(), false), "it has promised");
    assert_eq!(attach(lost, ReplicaHistory::Opened), (Tail::default(), true));
    store.reopen();
    assert_eq!([blank, lost].map(|volume| store.attach(volume).incomplete), [false, true]);
    // A full resync makes the lost replica complete again, and it stays complete across a restart.
    store.op(lost, OpKind::Truncate { cut: Tail::default() });
    let tail = store.next_tail(lost);
    store.op(lost, OpKind::Complete { tail });
    store.reopen();
    assert!(!store.attach(lost).incomplete);
}
