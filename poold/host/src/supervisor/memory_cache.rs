//! Cache of the memory of VMs that have migrated away, so that a return migration transfers only the changed pages.
//!
//! A memory image is the memory file of the exited source process, held open here and passed to the VM's next process.
//! It occupies host memory, so images are evicted, oldest first, when the host needs that memory for VMs. A restart of
//! the daemon empties the cache.

use super::{Machine, MachineError};
use proto::{ByteCount, MigrationId, VmId};
use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::MetadataExt as _,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Cached memory images may use at most 1/`SHARE` of the memory that the host offers to VMs, which leaves enough for
/// incoming VMs.
const SHARE: u64 = 4;

/// Cached memory images may use at most 1/`FREE_SHARE` of the free VM memory, to leave space for the next VM.
const FREE_SHARE: u64 = 2;

/// Unit of `st_blocks` in `stat`.
const STAT_BLOCK_BYTES: u64 = 512;

/// Returns how much host memory the cached memory images of migrated VMs may use.
#[must_use]
pub fn budget(total: ByteCount, free: ByteCount) -> ByteCount {
    ByteCount((total.0 / SHARE).min(free.0 / FREE_SHARE))
}

/// The cached memory image of one VM.
#[derive(Debug)]
pub struct CachedMemory {
    /// The guest memory file.
    pub memory: File,
    /// File with the hashes of the pages in `memory`.
    pub index: File,
}

impl CachedMemory {
    /// Returns the bytes of host memory that the cached guest memory and its index occupy.
    fn bytes(&self) -> u64 {
        let of = |file: &File| file.metadata().map_or(0, |data| data.blocks() * STAT_BLOCK_BYTES);
        of(&self.memory) + of(&self.index)
    }

    /// Opens the guest memory file and its page index from the source process of a finished migration. Returns `None`
    /// if the process offers no such files.
    async fn of(machine: &Machine, pid: i32, migration: MigrationId) -> Result<Option<Self>, KeepError> {
        let files = machine.keep_memory(migration).await?;
        if files.memory_fd == 0 || files.index_fd == 0 {
            return Ok(None);
        }
        // The pid can't have been reused: the process has just responded, and only this daemon stops it.
        let open = |fd: u32| File::options().read(true).write(true).open(format!("/proc/{pid}/fd/{fd}"));
        Ok(Some(Self { memory: open(files.memory_fd)?, index: open(files.index_fd)? }))
    }
}

/// Failure to cache a VM's memory.
#[derive(Debug, thiserror::Error)]
pub enum KeepError {
    /// A call to the VM process that holds the memory has failed.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// The files that hold the source VM process's memory image can't be opened.
    #[error("files of the process can't be opened: {0}")]
    Open(#[from] io::Error),
}

/// The cached memory images of this host.
#[derive(Debug, Default)]
pub struct MemoryCache {
    /// The cached images, oldest first.
    images: Mutex<Vec<(VmId, CachedMemory)>>,
    /// Per-VM locks that make a request for a VM's cached memory image wait while that image is being created.
    creation_locks: Mutex<BTreeMap<VmId, ImageLock>>,
}

/// Lock held while a VM's cached memory image is created, which takes one second per 2 GiB. If that VM migrates back at
/// once, it waits for the lock; other VMs are not delayed.
type ImageLock = Arc<tokio::sync::Mutex<()>>;

impl MemoryCache {
    /// Caches the memory of a VM that has migrated away.
    ///
    /// # Errors
    /// See [`KeepError`]; nothing is cached then.
    pub async fn keep(
        &self,
        vm: VmId,
        machine: &Machine,
        pid: i32,
        migration: MigrationId,
    ) -> Result<(), KeepError> {
        let creation_locks = self.image_lock(vm);
        let _creating = creation_locks.lock().await;
        if let Some(image) = CachedMemory::of(machine, pid, migration).await? {
            self.put(vm, image);
        }
        Ok(())
    }

    fn put(&self, vm: VmId, image: CachedMemory) {
        let mut images = self.images();
        images.retain(|(of, _)| *of != vm);
        tracing::debug!(%vm, bytes = image.bytes(), "cached the VM's memory for a return migration");
        images.push((vm, image));
    }

    /// Returns whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.images().is_empty()
    }

    /// Takes a VM's retained memory image out of the cache, so that the caller can modify it. Waits if the image is
    /// still being created.
    pub async fn take(&self, vm: VmId) -> Option<CachedMemory> {
        drop(self.image_lock(vm).lock().await);
        self.take_made(vm)
    }

    fn image_lock(&self, vm: VmId) -> ImageLock {
        // Ignore mutex poisoning: the map of per-VM locks stays consistent even after a panic.
        let mut creation_locks = self.creation_locks.lock().unwrap_or_else(PoisonError::into_inner);
        creation_locks.retain(|_, used| Arc::strong_count(used) > 1);
        creation_locks.entry(vm).or_default().clone()
    }

    fn take_made(&self, vm: VmId) -> Option<CachedMemory> {
        let mut images = self.images();
        let at = images.iter().position(|(of, _)| *of == vm)?;
        Some(images.remove(at).1)
    }

    /// Evicts the images of deleted VMs, then the oldest ones until the cache fits the budget.
    pub fn trim(&self, budget: ByteCount, exists: impl Fn(VmId) -> bool) {
        let mut images = self.images();
        images.retain(|(vm, _)| exists(*vm));
        let mut bytes: u64 = images.iter().map(|(_, image)| image.bytes()).sum();
        while bytes > budget.0 && !images.is_empty() {
            let (vm, image) = images.remove(0);
            bytes -= image.bytes().min(bytes);
            tracing::debug!(%vm, "evicted the VM's cached memory");
        }
    }

    fn images(&self) -> MutexGuard<'_, Vec<(VmId, CachedMemory)>> {
        // Ignore mutex poisoning: the image list changes only by single insertions and removals, so it stays
        // consistent.
        self.images.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    fn image(bytes: usize) -> CachedMemory {
        let mut memory = tempfile::tempfile().unwrap();
        memory.write_all(&vec![1; bytes]).unwrap();
        memory.sync_all().unwrap();
        CachedMemory { memory, index: tempfile::tempfile().unwrap() }
    }

    #[tokio::test]
    async fn a_machine_that_comes_back_at_once_waits_for_its_image_and_for_no_other() {
        let images = MemoryCache::default();
        images.put(VmId(5), image(1 << 20));
        let of_vm = images.image_lock(VmId(4));
        let creation_locks = of_vm.lock().await;
        let mut taking = std::pin::pin!(images.take(VmId(4)));
        assert!(futures::poll!(taking.as_mut()).is_pending());
        let other = std::pin::pin!(images.take(VmId(5)));
        assert!(
            matches!(futures::poll!(other), std::task::Poll::Ready(Some(_))),
            "it has nothing to wait for"
        );
        images.put(VmId(4), image(1 << 20));
        drop(creation_locks);
        assert!(taking.await.is_some());
        drop(of_vm);
        drop(images.image_lock(VmId(6)));
        assert_eq!(images.creation_locks.lock().unwrap().len(), 1, "what nobody uses is forgotten");
    }

    #[test]
    fn the_oldest_images_go_first_and_a_new_one_replaces_that_of_its_vm() {
        let images = MemoryCache::default();
        for vm in [1, 2, 3, 2] {
            images.put(VmId(vm), image(1 << 20));
        }
        let kept = |images: &MemoryCache| images.images().iter().map(|(vm, _)| vm.0).collect::<Vec<_>>();
        assert_eq!(kept(&images), [1, 3, 2]);
        images.trim(ByteCount(5 << 19), |_| true);
        assert_eq!(kept(&images), [3, 2]);
        images.trim(ByteCount(u64::MAX), |vm| vm != VmId(3));
        assert_eq!(kept(&images), [2]);
        assert!(images.take_made(VmId(2)).is_some() && images.take_made(VmId(2)).is_none());
    }

    #[test]
    fn images_never_take_what_machines_need() {
        let gib = |number: u64| ByteCount(number << 30);
        assert_eq!(budget(gib(64), gib(60)), gib(16));
        assert_eq!(budget(gib(64), gib(2)), gib(1));
        assert_eq!(budget(gib(64), gib(0)), gib(0));
    }
}
