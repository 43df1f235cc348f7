//! Demand paging of guest memory with userfaultfd, for post-copy migration and resume: missing pages are fetched on
//! first access.
//!
//! ```text
//!  vCPU or device accesses a page ─▶ kernel: page absent ─▶ the faulting thread sleeps
//!                                        │ event
//!                                        ▼
//!                        handler thread: is the page in the missing set?
//!                          yes: report it to the fault sink    no: never written, so map a zero page
//!  place: the kernel copies the page in and wakes the faulting thread
//! ```
//! Invariants: a page leaves the missing set only after it is in place; otherwise the handler would treat it as a zero
//! page. The userfaultfd is never closed while a page is missing, not even on drop, because a waiting thread would then
//! see an empty page.
//!
//! The ioctls are defined here, following linux/userfaultfd.h and userfaultfd(2), because the `userfaultfd` crate needs
//! libclang.

use crate::error::MemoryError;
use crate::memory::{Memory, ReportsHeld};
use nix::errno::Errno;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use types::PageIndex;
use types::limits::BLOCK_BYTES;
use vm_memory::GuestMemoryRegion;
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};
use vmm_sys_util::ioctl::{ioctl_with_mut_ref, ioctl_with_ref};
use vmm_sys_util::{ioctl_ior_nr, ioctl_iowr_nr};

const UFFDIO: u32 = 0xAA;
const UFFD_API: u64 = 0xAA;
const UFFD_FEATURE_MISSING_SHMEM: u64 = 1 << 5;
const UFFDIO_REGISTER_MODE_MISSING: u64 = 1;
const UFFD_EVENT_PAGEFAULT: u8 = 0x12;

/// Size of one userfaultfd event, and the number of events to read at once, which is about the number of threads in a
/// VM.
const MESSAGE_BYTES: usize = 32;
const MESSAGES: usize = 64;

const PAGE: u64 = BLOCK_BYTES as u64;

#[repr(C)]
#[derive(Default)]
struct Api {
    api: u64,
    features: u64,
    ioctls: u64,
}

#[repr(C)]
struct AddressRange {
    start: u64,
    len: u64,
}

#[repr(C)]
struct Register {
    range: AddressRange,
    mode: u64,
    ioctls: u64,
}

#[repr(C)]
struct Copy {
    dst: u64,
    src: u64,
    len: u64,
    mode: u64,
    copy: i64,
}

#[repr(C)]
struct ZeroPage {
    range: AddressRange,
    mode: u64,
    zeropage: i64,
}

ioctl_iowr_nr!(UFFDIO_API, UFFDIO, 0x3f, Api);
ioctl_iowr_nr!(UFFDIO_REGISTER, UFFDIO, 0x00, Register);
ioctl_ior_nr!(UFFDIO_WAKE, UFFDIO, 0x02, AddressRange);
ioctl_iowr_nr!(UFFDIO_COPY, UFFDIO, 0x03, Copy);
ioctl_iowr_nr!(UFFDIO_ZEROPAGE, UFFDIO, 0x04, ZeroPage);

/// Callback for each fault on a missing page. It may be called more than once for the same page.
pub type FaultSink = Box<dyn Fn(PageIndex) + Send>;

/// One host mapping of a guest memory region.
#[derive(Debug, Clone, Copy)]
struct Mapping {
    address: u64,
    first: u64,
    pages: u64,
}

/// Another process's mapping of a whole memory file.
#[derive(Debug)]
pub struct ForeignMapping {
    /// A userfaultfd that the other process has created.
    pub uffd: OwnedFd,
    pub address: u64,
}

struct Shared {
    uffd: OwnedFd,
    mappings: Vec<Mapping>,
    /// Bitmap of the pages that haven't arrived yet.
    missing: Vec<AtomicU64>,
    left: AtomicU64,
    // Held so that the guest memory stays mapped for as long as it is registered with the userfaultfd.
    _memory: Arc<Memory>,
    /// Keeps free page reporting suspended during post-copy: a page that the guest frees could otherwise be filled
    /// again.
    _held: ReportsHeld,
}

/// Demand paging for the missing pages of one machine.
pub struct DemandPaging {
    shared: Arc<Shared>,
    end: EventFd,
    thread: Option<JoinHandle<()>>,
}

fn failed(source: io::Error) -> MemoryError {
    MemoryError::Demand(source)
}

/// Converts an ioctl's return value into a result.
fn checked(result: i32) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

impl DemandPaging {
    /// Discards the content of the `missing` pages and starts the fault handler. From then on, a thread that accesses
    /// one of these pages sleeps until it is placed.
    ///
    /// # Errors
    /// The process can't use userfaultfd, which needs a capability or `vm.unprivileged_userfaultfd`.
    pub fn begin(
        memory: Arc<Memory>,
        missing: &[Range<PageIndex>],
        faults: FaultSink,
    ) -> Result<Self, MemoryError> {
        let mappings = memory.regions().map(|(region, first)| Mapping {
            address: region.as_ptr() as u64,
            first: first.0,
            pages: region.len() / PAGE,
        });
        let mappings = mappings.collect();
        Self::begin_on(memory, crate::userfaultfd::create().map_err(failed)?, mappings, missing, faults)
    }

    /// Like [`Self::begin`], for the threads of another process. This process must not read the missing pages, because
    /// that would fill them with zeros.
    ///
    /// # Errors
    /// The descriptor is no new userfaultfd, or its process has no such mapping.
    pub fn begin_foreign(
        memory: Arc<Memory>,
        ForeignMapping { uffd, address }: ForeignMapping,
        missing: &[Range<PageIndex>],
        faults: FaultSink,
    ) -> Result<Self, MemoryError> {
        let mappings = vec![Mapping { address, first: 0, pages: memory.page_count() }];
        Self::begin_on(memory, uffd, mappings, missing, faults)
    }

    fn begin_on(
        memory: Arc<Memory>,
        uffd: OwnedFd,
        mappings: Vec<Mapping>,
        missing: &[Range<PageIndex>],
        faults: FaultSink,
    ) -> Result<Self, MemoryError> {
        if memory.pages().is_huge() {
            return Err(MemoryError::HugeOnDemand);
        }
        let mut api = Api { api: UFFD_API, features: UFFD_FEATURE_MISSING_SHMEM, ioctls: 0 };
        // SAFETY: `uffd` is a valid descriptor, and `api` has the layout that the ioctl expects.
        checked(unsafe { ioctl_with_mut_ref(&uffd, UFFDIO_API(), &mut api) }).map_err(failed)?;
        let words = (0..memory.page_count().div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
        for mapping in &mappings {
            let range = AddressRange { start: mapping.address, len: mapping.pages * PAGE };
            let mut register = Register { range, mode: UFFDIO_REGISTER_MODE_MISSING, ioctls: 0 };
            // SAFETY: `uffd` is a valid descriptor, and `register` has the layout that the ioctl expects.
            let result = unsafe { ioctl_with_mut_ref(&uffd, UFFDIO_REGISTER(), &mut register) };
            checked(result).map_err(failed)?;
        }
        let shared = Arc::new(Shared {
            uffd,
            mappings,
            missing: words,
            left: AtomicU64::new(0),
            _memory: memory.clone(),
            _held: memory.hold_reports(),
        });
        for run in missing {
            memory.zero_pages(run.clone())?;
            // Fail if the kernel zeroed a page but kept it resident: it would not fault, so the guest would read zeros.
            if let Some(stays) = memory.resident(run.clone())?.first() {
                return Err(MemoryError::StillResident { page: stays.start });
            }
            shared.mark_missing(run.start.0..run.end.0);
        }
        let end = EventFd::new(EFD_NONBLOCK).map_err(failed)?;
        let (of_thread, ended) = (shared.clone(), end.try_clone().map_err(failed)?);
        let work = move || {
            if let Err(error) = of_thread.run(&ended, &faults) {
                tracing::error!(%error, "the page fault handler failed; missing pages now arrive only by background transfer");
            }
        };
        let thread = std::thread::Builder::new().name("demand".to_owned()).spawn(work).map_err(failed)?;
        Ok(Self { shared, end, thread: Some(thread) })
    }

    /// Installs whole pages and wakes the threads that wait for them.
    ///
    /// # Errors
    /// A page is outside guest memory, or the kernel rejects it, e.g. because it is already present.
    pub fn place(&self, first: PageIndex, data: &[u8]) -> Result<(), MemoryError> {
        for (page, content) in (first.0..).zip(data.chunks_exact(BLOCK_BYTES)) {
            self.shared.place(page, content)?;
        }
        Ok(())
    }

    /// Installs pages that may already have arrived by another path. Pages already present keep their content, and
    /// their waiters are woken.
    ///
    /// # Errors
    /// A page is outside guest memory, or an ioctl fails.
    pub fn fill(&self, first: PageIndex, data: &[u8]) -> Result<(), MemoryError> {
        self.shared.fill(first.0, data)
    }

    /// Marks guest pages as never written, so that threads waiting for them, and later accesses, get zero pages
    /// immediately.
    ///
    /// # Errors
    /// A page is outside guest memory, or an ioctl fails.
    pub fn leave_empty(&self, pages: Range<PageIndex>) -> Result<(), MemoryError> {
        self.shared.leave_empty(pages.start.0..pages.end.0)
    }

    /// Returns the number of pages that are still missing.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.shared.left.load(Ordering::SeqCst)
    }
}

impl Drop for DemandPaging {
    fn drop(&mut self) {
        if self.left() > 0 {
            // Keep the fault handler thread and its userfaultfd, so that threads that wait for a missing page stay
            // blocked until the process exits.
            tracing::warn!(pages = self.left(), "guest pages are permanently missing; the VM can't continue");
            return;
        }
        if self.end.write(1).is_ok()
            && let Some(thread) = self.thread.take()
        {
            // Ignore a panic of the handler thread; its message was already printed.
            let _ = thread.join();
        }
    }
}

/// Iterates over the bitmap words that cover a page range, with the mask of the range in each word.
fn words(pages: Range<u64>) -> impl Iterator<Item = (usize, u64)> {
    let mut next = pages.start;
    std::iter::from_fn(move || {
        let word = next / 64;
        let (from, count) = (next % 64, pages.end.saturating_sub(next).min(64 - next % 64));
        next += count;
        (count > 0).then(|| (word as usize, (u64::MAX >> (64 - count)) << from))
    })
}

impl Shared {
    fn address(&self, page: u64) -> Option<u64> {
        self.locate(page).map(|(address, _)| address)
    }

    /// Returns a page's host address, and the number of pages from it to the end of its mapping.
    fn locate(&self, page: u64) -> Option<(u64, u64)> {
        let mapping = self.mappings.iter().find(|map| (map.first..map.first + map.pages).contains(&page))?;
        let skipped = page - mapping.first;
        Some((mapping.address + skipped * PAGE, mapping.pages - skipped))
    }

    /// Marks guest pages as missing.
    fn mark_missing(&self, pages: Range<u64>) {
        for (word, bits) in words(pages) {
            let before = self.missing[word].fetch_or(bits, Ordering::SeqCst);
            self.left.fetch_add((bits & !before).count_ones().into(), Ordering::SeqCst);
        }
    }

    /// Marks pages as present, so that they no longer count as missing for demand paging.
    fn mark_present(&self, pages: Range<u64>) {
        for (word, bits) in words(pages) {
            let Some(missing) = self.missing.get(word) else { return };
            let before = missing.fetch_and(!bits, Ordering::SeqCst);
            self.left.fetch_sub((bits & before).count_ones().into(), Ordering::SeqCst);
        }
    }

    fn page(&self, address: u64) -> Option<u64> {
        let inside = |map: &&Mapping| (map.address..map.address + map.pages * PAGE).contains(&address);
        let mapping = self.mappings.iter().find(inside)?;
        Some(mapping.first + (address - mapping.address) / PAGE)
    }

    fn is_missing(&self, page: u64) -> bool {
        self.missing[(page / 64) as usize].load(Ordering::SeqCst) & (1 << (page % 64)) != 0
    }

    fn place(&self, page: u64, content: &[u8]) -> Result<(), MemoryError> {
        let dst = self.address(page).ok_or_else(|| self.out_of_range(page))?;
        loop {
            let mut copy = Copy { dst, src: content.as_ptr() as u64, len: PAGE, mode: 0, copy: 0 };
            // SAFETY: `content` is one page long. The destination is a page of a mapping that `_memory` keeps alive,
            // and the kernel fills it only if it is absent.
            match checked(unsafe { ioctl_with_mut_ref(&self.uffd, UFFDIO_COPY(), &mut copy) }) {
                Ok(()) => break,
                // Retry on EAGAIN, which userfaultfd returns while the address space is being changed.
                Err(error) if error.raw_os_error() == Some(libc::EAGAIN) => {}
                Err(error) => return Err(failed(error)),
            }
        }
        self.mark_present(page..page + 1);
        Ok(())
    }

    fn out_of_range(&self, page: u64) -> MemoryError {
        let pages = self.missing.len() as u64 * 64;
        MemoryError::OutOfRange { first: PageIndex(page), count: 1, pages }
    }

    /// Copies pages in batches as large as the kernel accepts, skipping those already present.
    fn fill(&self, first: u64, content: &[u8]) -> Result<(), MemoryError> {
        let (mut page, mut rest) = (first, content);
        while !rest.is_empty() {
            let (dst, follow) = self.locate(page).ok_or_else(|| self.out_of_range(page))?;
            let len = (rest.len() as u64).min(follow.saturating_mul(PAGE));
            let mut copy = Copy { dst, src: rest.as_ptr() as u64, len, mode: 0, copy: 0 };
            // SAFETY: `rest` has at least `len` bytes. The destination is within a mapping that `_memory` keeps alive,
            // and the kernel fills only absent pages.
            let copied = checked(unsafe { ioctl_with_mut_ref(&self.uffd, UFFDIO_COPY(), &mut copy) });
            let pages = match copied {
                Ok(()) => len / PAGE,
                // `UFFDIO_COPY` copied only some pages, because it reached a page that is already present or was
                // interrupted.
                Err(_) if copy.copy > 0 => copy.copy.cast_unsigned() / PAGE,
                Err(error) if error.raw_os_error() == Some(libc::EAGAIN) => 0,
                Err(error) if error.raw_os_error() == Some(libc::EEXIST) => {
                    self.wake(dst, 1).map_err(failed)?;
                    1
                }
                Err(error) => return Err(failed(error)),
            };
            self.mark_present(page..page + pages);
            page += pages;
            rest = &rest[usize::try_from(pages * PAGE).expect("a part of the content")..];
        }
        Ok(())
    }

    fn leave_empty(&self, pages: Range<u64>) -> Result<(), MemoryError> {
        // Mark the pages as present before waking the threads that wait for them. Otherwise a woken thread would fault
        // again and keep waiting.
        self.mark_present(pages.clone());
        let mut page = pages.start;
        while page < pages.end {
            let (address, follow) = self.locate(page).ok_or_else(|| self.out_of_range(page))?;
            let count = follow.min(pages.end - page);
            self.wake(address, count).map_err(failed)?;
            page += count;
        }
        Ok(())
    }

    /// Wakes the threads that wait for these pages, so that they retry the access.
    fn wake(&self, start: u64, pages: u64) -> io::Result<()> {
        let range = AddressRange { start, len: pages * PAGE };
        // SAFETY: the ioctl only wakes waiting threads and changes no memory.
        checked(unsafe { ioctl_with_ref(&self.uffd, UFFDIO_WAKE(), &range) })
    }

    /// Maps a zero page for a page that was never written, as the kernel would without userfaultfd.
    fn zero(&self, page: u64) -> io::Result<()> {
        let Some(start) = self.address(page) else { return Ok(()) };
        loop {
            let range = AddressRange { start, len: PAGE };
            let mut zero = ZeroPage { range, mode: 0, zeropage: 0 };
            // SAFETY: the page is in a mapping that `_memory` keeps alive, and the kernel fills it only if it is
            // absent.
            match checked(unsafe { ioctl_with_mut_ref(&self.uffd, UFFDIO_ZEROPAGE(), &mut zero) }) {
                Ok(()) => return Ok(()),
                Err(error) if error.raw_os_error() == Some(libc::EAGAIN) => {}
                // Another thread has mapped the page meanwhile, so just wake the threads that faulted on it.
                Err(error) if error.raw_os_error() == Some(libc::EEXIST) => return self.wake(start, 1),
                Err(error) => return Err(error),
            }
        }
    }

    fn run(&self, ended: &EventFd, faults: &FaultSink) -> io::Result<()> {
        let mut events = File::from(self.uffd.try_clone()?);
        let mut messages = [0; MESSAGES * MESSAGE_BYTES];
        loop {
            let poll = |fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
            let mut both = [poll(events.as_raw_fd()), poll(ended.as_raw_fd())];
            // SAFETY: `both` is an array of two `pollfd`s with valid descriptors.
            match Errno::result(unsafe { libc::poll(both.as_mut_ptr(), 2, -1) }) {
                Ok(_) => {}
                Err(Errno::EINTR) => continue,
                Err(errno) => return Err(errno.into()),
            }
            if both[1].revents != 0 {
                return Ok(());
            }
            let bytes = match events.read(&mut messages) {
                Ok(bytes) => bytes,
                // The page fault was resolved between the poll and the read.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(error) => return Err(error),
            };
            for message in messages[..bytes].chunks_exact(MESSAGE_BYTES) {
                let address: [u8; 8] = message[16..24].try_into().expect("cut to this length");
                let page = self.page(u64::from_ne_bytes(address));
                match page.filter(|_| message[0] == UFFD_EVENT_PAGEFAULT) {
                    Some(page) if self.is_missing(page) => faults(PageIndex(page)),
                    Some(page) => self.zero(page)?,
                    None => {}
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;
    use types::ByteCount;

    const PATIENCE: Duration = Duration::from_secs(20);

    fn read(memory: &Memory, page: u64) -> u8 {
        let mut content = [0; BLOCK_BYTES];
        memory.read_pages(PageIndex(page), &mut content).unwrap();
        content[9]
    }

    #[test]
    fn a_touched_page_is_waited_for_and_others_are_there_at_once() {
        // userfaultfd needs root.
        skip::require(skip::Need::Root);
        let memory = Arc::new(Memory::new(ByteCount(4 << 20)).unwrap());
        memory.write_pages(PageIndex(0), &[7; 40 * BLOCK_BYTES]).unwrap();
        let (told, faults) = mpsc::channel();
        let sink = Box::new(move |page| told.send(page).unwrap());
        let missing = [PageIndex(10)..PageIndex(12), PageIndex(900)..PageIndex(901)];
        let demand = DemandPaging::begin(memory.clone(), &missing, sink).unwrap();
        assert_eq!((read(&memory, 9), read(&memory, 12)), (7, 7));
        assert_eq!(read(&memory, 500), 0, "never written, and not missing");
        let (answers, answered) = mpsc::channel();
        for page in [11, 900] {
            let (memory, answers) = (memory.clone(), answers.clone());
            std::thread::spawn(move || answers.send((page, read(&memory, page))));
        }
        let mut told = [faults.recv_timeout(PATIENCE).unwrap().0, faults.recv_timeout(PATIENCE).unwrap().0];
        told.sort_unstable();
        assert_eq!(told, [11, 900]);
        assert!(answered.try_recv().is_err(), "nobody has brought them");
        demand.place(PageIndex(10), &[&[1; BLOCK_BYTES][..], &[2; BLOCK_BYTES][..]].concat()).unwrap();
        assert_eq!(answered.recv_timeout(PATIENCE).unwrap(), (11, 2));
        assert_eq!((read(&memory, 10), demand.left()), (1, 1));
        demand.place(PageIndex(900), &[3; BLOCK_BYTES]).unwrap();
        assert_eq!(answered.recv_timeout(PATIENCE).unwrap(), (900, 3));
        assert!(demand.place(PageIndex(10), &[9; BLOCK_BYTES]).is_err(), "what is there is not overwritten");
        assert!(demand.place(PageIndex(1 << 40), &[9; BLOCK_BYTES]).is_err());
        assert_eq!((read(&memory, 10), demand.left()), (1, 0));
        drop(demand);
        assert_eq!(read(&memory, 600), 0, "memory is as usual afterwards");
    }

    #[test]
    fn pages_that_come_twice_stay_as_they_came_first_and_empty_ones_are_not_waited_for() {
        // userfaultfd needs root.
        skip::require(skip::Need::Root);
        let memory = Arc::new(Memory::new(ByteCount(4 << 20)).unwrap());
        let (told, faults) = mpsc::channel();
        let sink = Box::new(move |page| told.send(page).unwrap());
        let demand = DemandPaging::begin(memory.clone(), &[PageIndex(0)..PageIndex(1024)], sink).unwrap();
        assert_eq!(demand.left(), 1024);
        demand.fill(PageIndex(70), &[1; BLOCK_BYTES]).unwrap();
        demand.fill(PageIndex(60), &[2; 20 * BLOCK_BYTES]).unwrap();
        assert_eq!([60, 69, 70, 71, 79].map(|page| read(&memory, page)), [2, 2, 1, 2, 2]);
        assert_eq!(demand.left(), 1004);
        demand.leave_empty(PageIndex(80)..PageIndex(1024)).unwrap();
        assert_eq!((read(&memory, 80), read(&memory, 1023), demand.left()), (0, 0, 60));
        assert!(faults.try_recv().is_err(), "nobody had to wait");
        assert!(demand.fill(PageIndex(1023), &[3; 2 * BLOCK_BYTES]).is_err(), "it ends outside of memory");
        demand.fill(PageIndex(0), &[4; 60 * BLOCK_BYTES]).unwrap();
        assert_eq!((read(&memory, 59), demand.left()), (4, 0));
    }

    #[test]
    fn a_range_of_pages_has_each_of_its_bits_once() {
        let bits = |pages| words(pages).collect::<Vec<_>>();
        assert!(bits(5..5).is_empty());
        assert_eq!(bits(1..4), [(0, 0b1110)]);
        assert_eq!(bits(63..129), [(0, 1 << 63), (1, u64::MAX), (2, 1)]);
    }
}
