//! Asynchronous file reads: through io_uring where the kernel permits it, otherwise through a thread pool.
//!
//! ```text
//!  read(file, offset, len, done) ─▶ queue ─▶ one thread with a ring: many reads at the device at once ─▶ done(result)
//!                                      └───▶ or some threads that read one block each
//! ```
//! Reads that hit the page cache complete during submission, and misses don't block the ring. The backend is chosen at
//! startup.

use super::aligned::aligned;
use bytes::BytesMut;
use io_uring::{IoUring, opcode, squeue, types};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Maximum number of reads in flight, chosen to exceed a device's parallelism.
const DEPTH: usize = 128;

/// Number of read threads used when io_uring is unavailable: enough to keep a device busy.
const THREADS: usize = 16;

/// Number of ring entries: enough for all reads in flight plus the wakeup poll.
const ENTRIES: u32 = 2 * DEPTH as u32;

/// Completion batching: under load, the ring's thread wakes once `1 / BATCH_DIVISOR` of the reads in flight are
/// complete, or after `BATCH_TIMEOUT`.
const BATCH_DIVISOR: usize = 6;
const BATCH_TIMEOUT: types::Timespec = types::Timespec::new().nsec(100_000);

/// Delay before resubmitting reads when the kernel is out of resources.
const PAUSE: Duration = Duration::from_millis(1);

/// The `user_data` value that identifies the completion of the wakeup poll.
const WAKE: u64 = u64::MAX;

/// Completion callback of a read. It runs on an I/O thread and must not block.
pub type ReadDone = Box<dyn FnOnce(io::Result<BytesMut>) + Send>;

/// A queued asynchronous read.
pub struct ReadRequest {
    pub file: Arc<File>,
    /// Byte offset in `file` at which the read starts.
    pub offset: u64,
    /// Number of bytes to read from `file`, starting at `offset`.
    pub len: usize,
    /// Callback that receives the data that was read, or the I/O error.
    pub done: ReadDone,
}

impl ReadRequest {
    fn read_blocking(self) {
        let mut buffer = aligned(self.len);
        buffer.resize(self.len, 0);
        let result = self.file.read_exact_at(&mut buffer, self.offset).map(|()| buffer);
        (self.done)(result);
    }
}

/// A queue of asynchronous reads. Dropping it stops its threads.
pub struct ReadQueue {
    shared: Arc<Shared>,
    /// Pipe that wakes the io_uring thread; `None` with the thread pool.
    wake: Option<PipeWriter>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the threads of the fallback pool when a read is queued.
    arrived: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<ReadRequest>,
    /// Whether the io_uring thread needs a wakeup to check the queue again.
    asleep: bool,
    closed: bool,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReadQueue {
    /// Creates a read queue that uses io_uring if available, and a thread pool otherwise.
    ///
    /// # Errors
    /// Fails if a thread can't be started.
    pub fn new() -> io::Result<Self> {
        match IoUring::new(ENTRIES) {
            Ok(ring) => Self::with_ring(ring, enter),
            Err(error) => {
                tracing::info!(%error, "io_uring is unavailable; using a thread pool for block reads");
                Self::with_threads()
            }
        }
    }

    fn with_ring(ring: IoUring, enter: impl Enter) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let (woken, wake) = io::pipe()?;
        let reader = RingReader { ring, enter, shared: shared.clone(), woken, slots: Slots::default() };
        std::thread::Builder::new().name("block reads".to_owned()).spawn(move || reader.run())?;
        Ok(Self { shared, wake: Some(wake) })
    }

    fn with_threads() -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        for _ in 0..THREADS {
            let shared = shared.clone();
            std::thread::Builder::new().name("block reads".to_owned()).spawn(move || run_thread(&shared))?;
        }
        Ok(Self { shared, wake: None })
    }

    /// Queues a disk read, and wakes a reader thread if necessary.
    pub fn read(&self, request: ReadRequest) {
        let mut state = self.shared.state();
        state.waiting.push_back(request);
        let was_asleep = std::mem::take(&mut state.asleep);
        drop(state);
        match &self.wake {
            Some(wake) if was_asleep => self.ring_wake(wake),
            Some(_) => {}
            None => self.shared.arrived.notify_one(),
        }
    }

    fn ring_wake(&self, mut wake: &PipeWriter) {
        // Wake the io_uring thread through its pipe. If that thread has unexpectedly exited, do the waiting reads
        // synchronously.
        if let Err(error) = wake.write_all(&[1]) {
            tracing::error!(%error, "the block read thread has exited");
            self.shared.state().waiting.drain(..).for_each(ReadRequest::read_blocking);
        }
    }
}

impl Drop for ReadQueue {
    fn drop(&mut self) {
        self.shared.state().closed = true;
        self.shared.arrived.notify_all();
        if let Some(wake) = &self.wake {
            self.ring_wake(wake);
        }
    }
}

fn run_thread(shared: &Shared) {
    loop {
        let mut state = shared.state();
        let request = loop {
            if let Some(request) = state.waiting.pop_front() {
                break request;
            }
            if state.closed {
                return;
            }
            state = shared.arrived.wait(state).unwrap_or_else(PoisonError::into_inner);
        };
        drop(state);
        request.read_blocking();
    }
}

/// Submits the queued entries to the kernel and waits for the given number of completions.
trait Enter: FnMut(&mut IoUring, usize) -> io::Result<usize> + Send + 'static {}

impl<F: FnMut(&mut IoUring, usize) -> io::Result<usize> + Send + 'static> Enter for F {}

fn enter(ring: &mut IoUring, enough: usize) -> io::Result<usize> {
    if enough == 1 {
        return ring.submit_and_wait(1);
    }
    let args = types::SubmitArgs::new().timespec(&BATCH_TIMEOUT);
    ring.submitter().submit_with_args(enough, &args)
}

/// Classifies an io_uring error by how to handle it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RingError {
    /// The wait for completions was interrupted or timed out; the ring is still usable.
    Benign,
    /// The kernel is out of memory or completion queue space. Submitted entries stay queued and are retried.
    OutOfResources,
    /// The io_uring instance was misused and can't serve any more reads.
    Broken,
}

impl RingError {
    fn of(error: &io::Error) -> Self {
        match error.raw_os_error() {
            Some(libc::EINTR | libc::ETIME) => Self::Benign,
            Some(libc::EAGAIN | libc::EBUSY | libc::ENOMEM) => Self::OutOfResources,
            _ => Self::Broken,
        }
    }
}

/// A read that has been submitted to the kernel.
struct InFlightRead {
    request: ReadRequest,
    buffer: BytesMut,
}

/// The io_uring reads in flight, indexed by their `user_data`.
#[derive(Default)]
struct Slots {
    slots: Vec<Option<InFlightRead>>,
    free: Vec<usize>,
    used: usize,
}

impl Drop for Slots {
    /// Aborts the process if reads are still in flight, because the kernel may still write to the buffers being freed.
    fn drop(&mut self) {
        if self.used > 0 {
            std::process::abort();
        }
    }
}

struct RingReader<E> {
    ring: IoUring,
    enter: E,
    shared: Arc<Shared>,
    woken: PipeReader,
    slots: Slots,
}

impl<E: Enter> RingReader<E> {
    fn run(mut self) {
        self.wait_for_wake();
        loop {
            let Some(requests) = self.take() else { return };
            requests.into_iter().for_each(|request| self.submit(request));
            // Wait for several completions at once: a wakeup costs more than handling one completion.
            let can_wait = self.ring.params().is_feature_ext_arg();
            let enough = if can_wait { (self.slots.used / BATCH_DIVISOR).max(1) } else { 1 };
            let entered = (self.enter)(&mut self.ring, enough);
            // Reap completions before handling an `io_uring_enter` error, which may only mean that the completion queue
            // is full.
            self.complete();
            match entered.as_ref().map_err(RingError::of) {
                Ok(_) | Err(RingError::Benign) => {}
                Err(RingError::OutOfResources) => std::thread::sleep(PAUSE),
                Err(RingError::Broken) => {
                    tracing::error!(?entered, "io_uring failed");
                    std::process::abort();
                }
            }
        }
    }

    /// Takes as many queued reads as fit in the ring. Returns `None` once the queue is closed and drained.
    fn take(&self) -> Option<Vec<ReadRequest>> {
        let mut state = self.shared.state();
        let room = DEPTH - self.slots.used;
        let count = state.waiting.len().min(room);
        let requests = state.waiting.drain(..count).collect();
        state.asleep = state.waiting.is_empty();
        let is_over = state.closed && state.waiting.is_empty() && count == 0 && self.slots.used == 0;
        (!is_over).then_some(requests)
    }

    fn submit(&mut self, request: ReadRequest) {
        let number = self.slots.free.pop().unwrap_or_else(|| {
            self.slots.slots.push(None);
            self.slots.slots.len() - 1
        });
        let mut buffer = aligned(request.len);
        let len = u32::try_from(request.len).expect("a read is at most a frame");
        let entry = opcode::Read::new(types::Fd(request.file.as_raw_fd()), buffer.as_mut_ptr(), len)
            .offset(request.offset)
            .build()
            .user_data(number as u64);
        self.slots.slots[number] = Some(InFlightRead { request, buffer });
        self.slots.used += 1;
        self.push(&entry);
    }

    fn wait_for_wake(&mut self) {
        let poll = opcode::PollAdd::new(types::Fd(self.woken.as_raw_fd()), libc::POLLIN as u32);
        self.push(&poll.build().user_data(WAKE));
    }

    fn push(&mut self, entry: &squeue::Entry) {
        // SAFETY: `slots` keeps the file and the buffer alive until the completion is reaped; the pipe lives as long as
        // `self`.
        let pushed = unsafe { self.ring.submission().push(entry) };
        pushed.expect("the ring has twice as many entries as there are reads");
    }

    fn complete(&mut self) {
        let completed: Vec<(u64, i32)> =
            self.ring.completion().map(|entry| (entry.user_data(), entry.result())).collect();
        for (number, result) in completed {
            if number == WAKE {
                let mut bytes = [0; 64];
                // Drain the wakeup pipe. Its bytes carry no data; they only signal that the request queue has changed.
                if let Err(error) = self.woken.read(&mut bytes) {
                    tracing::error!(%error, "the block read thread can't read its wakeup pipe");
                }
                self.wait_for_wake();
                continue;
            }
            let slot = self.slots.slots.get_mut(number as usize).and_then(Option::take);
            let Some(InFlightRead { request, mut buffer }) = slot else { continue };
            self.slots.free.push(number as usize);
            self.slots.used -= 1;
            if usize::try_from(result) == Ok(request.len) {
                // SAFETY: the kernel has initialised `request.len` bytes, and the buffer was allocated with that
                // capacity.
                unsafe { buffer.set_len(request.len) };
                (request.done)(Ok(buffer));
            } else {
                // The read was interrupted, short or failed. Retry it synchronously to get a definite result.
                request.read_blocking();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    fn check(queue: &ReadQueue) {
        let mut file = tempfile::tempfile().unwrap();
        let content: Vec<u8> = (0..1_u32 << 16).flat_map(u32::to_le_bytes).collect();
        file.write_all(&content).unwrap();
        let file = Arc::new(file);
        let (tell, completion) = channel();
        let read = |offset: u64, len: usize| {
            let tell = tell.clone();
            let done: ReadDone = Box::new(move |result| tell.send((offset, len, result)).unwrap());
            queue.read(ReadRequest { file: file.clone(), offset, len, done });
        };
        let count = 3 * DEPTH;
        (0..count).for_each(|index| read(index as u64 * 8, 4096));
        for (offset, len, result) in completion.iter().take(count) {
            assert_eq!(result.unwrap(), content[offset as usize..][..len]);
        }
        read(content.len() as u64 - 8, 4096);
        assert_eq!(completion.recv().unwrap().2.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        read(0, content.len());
        assert_eq!(completion.recv().unwrap().2.unwrap(), content);
    }

    #[test]
    fn threads_read_what_is_asked() {
        check(&ReadQueue::with_threads().unwrap());
    }

    #[test]
    fn a_ring_reads_what_is_asked_and_the_choice_works() {
        check(&ReadQueue::new().unwrap());
        if let Ok(ring) = IoUring::new(ENTRIES) {
            check(&ReadQueue::with_ring(ring, enter).unwrap());
        }
    }

    #[test]
    fn reads_wait_for_a_kernel_that_is_short_of_something() {
        // Skip the test without io_uring: the fallback thread pool can't get the errors that are injected here.
        let Ok(ring) = IoUring::new(ENTRIES) else { skip::skip(skip::Need::Machine("io_uring")) };
        let mut errors = [libc::EAGAIN, libc::EBUSY, libc::ENOMEM, libc::EINTR].into_iter().cycle();
        let mut calls = 0;
        let refusing = move |ring: &mut IoUring, enough: usize| {
            calls += 1;
            match calls % 3 {
                0 => enter(ring, enough),
                _ => Err(io::Error::from_raw_os_error(errors.next().unwrap())),
            }
        };
        check(&ReadQueue::with_ring(ring, refusing).unwrap());
    }
}
