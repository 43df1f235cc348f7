//! The block store of one host: a thread that runs the engine, plus concurrent readers.
//!
//! The thread drains its queue into as few batches as possible (group commit), reports the watermarks, and syncs once
//! for all requests. A watermark is the only form of acknowledgement, and background work runs after it is sent. A
//! small write to an idle store is done by the submitting thread (see `worker`).

use super::checkpoint::Checkpoints;
use super::engine::Engine;
use super::files::Folder;
use super::gc::burst::{BURST_WINDOW, BurstDetector};
use super::op::{Attached, Op, OpError, OpKind};
use super::promise::Promises;
use super::read::reader::Reader;
use super::state::Session;
pub use super::worker::WatermarkSink;
use super::worker::fair_queue::FairQueue;
use super::worker::{Completer, Done, InlineWrite, OpWaiter, Worker};
use crate::log::{Disk, LogError};
use crate::types::ReplicaHistory;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};
use types::{Epoch, VolumeId};

/// Maximum number of messages queued for the store thread. One message carries at most the operations that arrived in
/// one read from a connection.
pub const MESSAGES_MAX: usize = 256;

/// Time for which the store must be idle before it starts background work. Without this delay, a guest that issues one
/// request at a time would wait for background work on every request.
const QUIET: Duration = Duration::from_millis(5);

/// The store can't be opened, or has failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// A file of the store can't be opened or read.
    #[error("block store {}: {cause}", dir.display())]
    Open { dir: PathBuf, cause: String },
    /// A write or sync failed, so the store acknowledges no further writes.
    #[error("the block store has failed: {cause}")]
    Failed { cause: String },
    /// The server's address can't be bound, or its certificate can't be created.
    #[error("the block store can't be served at {address}: {cause}")]
    Serve { address: String, cause: String },
}

/// A submitted operation whose result can be awaited.
pub struct PendingOp(oneshot::Receiver<Result<(), OpError>>);

impl PendingOp {
    /// Waits for the operation to complete.
    ///
    /// # Errors
    /// Returns the operation's error, or `Failed` if the store has stopped.
    pub async fn wait(self) -> Result<(), OpError> {
        self.0.await.map_err(|_| ended())?
    }
}

fn ended() -> OpError {
    OpError::Failed { cause: "the store's thread has exited".to_owned() }
}

enum Message {
    Ops(VolumeId, Vec<Op<OpWaiter>>),
    Attach {
        volume: VolumeId,
        epoch: Epoch,
        history: ReplicaHistory,
        done: Done<Attached>,
    },
    Delete {
        volume: VolumeId,
        done: Done<()>,
    },
    UpgradeFormat,
    CheckSpace,
    /// Wakes the store's thread because background work is due or the engine has failed.
    Wake,
    Close,
}

/// A cloneable handle to the block store. It dereferences to a [`Reader`] for reads.
#[derive(Clone)]
pub struct Store {
    messages: mpsc::Sender<Message>,
    worker: Arc<Worker>,
    reader: Reader,
    failed: watch::Receiver<Option<StoreError>>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
}

impl Deref for Store {
    type Target = Reader;

    fn deref(&self) -> &Reader {
        &self.reader
    }
}

impl Store {
    /// Loads the last checkpoint, replays the log after it, and starts the store's thread.
    ///
    /// # Errors
    /// A file can't be read, or another process has the store open.
    pub fn open(dir: &Path, disk: Arc<dyn Disk>) -> Result<Self, StoreError> {
        let open = |cause: String| StoreError::Open { dir: dir.to_owned(), cause };
        let lock = lock(dir).map_err(|error| open(error.to_string()))?;
        let folder = |name| Folder::open(&dir.join(name)).map_err(|error| open(error.to_string()));
        let (promises, checkpoints) = (folder("promises")?, folder("checkpoints")?);
        let engine = Engine::open(disk, Promises::new(promises), Checkpoints::new(checkpoints));
        let engine = engine.map_err(|error| open(error.to_string()))?;
        let reader = engine.reader().clone();
        let (messages, queue) = mpsc::channel(MESSAGES_MAX);
        let (report, failed) = watch::channel(None);
        let worker = Arc::new(Worker::new(engine));
        let of_thread = worker.clone();
        let thread = std::thread::Builder::new()
            .name("store".to_owned())
            .spawn(move || {
                let result = run(&of_thread, queue);
                of_thread.close();
                if let Err(error) = result {
                    tracing::error!(%error, "the block store has failed");
                    report.send_replace(Some(StoreError::Failed { cause: error.to_string() }));
                }
                // Hold the directory lock for as long as the thread may write.
                drop(lock);
            })
            .map_err(|error| open(error.to_string()))?;
        Ok(Self { messages, worker, reader, failed, thread: Arc::new(Mutex::new(Some(thread))) })
    }

    /// Attaches an owner; the promise of its epoch is durable on return. `history` is the pool's knowledge of this
    /// replica.
    ///
    /// # Errors
    /// A newer epoch was promised, or the store has failed.
    pub async fn attach(
        &self,
        volume: VolumeId,
        epoch: Epoch,
        history: ReplicaHistory,
    ) -> Result<Attached, OpError> {
        self.ask(|done| Message::Attach { volume, epoch, history, done }).await
    }

    /// Submits operations in order; they are acknowledged through the watermark `sink`. A small write to an idle store
    /// is done on the calling thread.
    pub async fn submit(&self, volume: VolumeId, session: Session, kinds: Vec<OpKind>, sink: &WatermarkSink) {
        let op = |kind| Op { volume, session, kind, waiter: OpWaiter::Sink(sink.clone()) };
        match self.worker.write_inline(kinds.into_iter().map(op).collect()) {
            InlineWrite::Written { call: false } => {}
            // Wake the store's thread. If its queue is full, the thread is running anyway and needs no wakeup.
            InlineWrite::Written { call: true } => drop(self.messages.try_send(Message::Wake)),
            InlineWrite::Declined(ops) => self.send(Message::Ops(volume, ops)).await,
        }
    }

    /// Submits a replica operation and returns a handle to await its result. Operations run in submission order.
    pub async fn begin(&self, volume: VolumeId, session: Session, kind: OpKind) -> PendingOp {
        let (done, answer) = oneshot::channel();
        let op = Op { volume, session, kind, waiter: OpWaiter::Done(done) };
        self.send(Message::Ops(volume, vec![op])).await;
        PendingOp(answer)
    }

    /// Deletes a volume's replica.
    ///
    /// # Errors
    /// Fails if the store has failed, or if there is no space for the deletion record.
    pub async fn delete(&self, volume: VolumeId) -> Result<(), OpError> {
        self.ask(|done| Message::Delete { volume, done }).await
    }

    /// Queues the switch to the formats of feature level 7.
    pub async fn upgrade_format(&self) {
        self.send(Message::UpgradeFormat).await;
    }

    /// Has an idle store notice that other files need the space of its garbage.
    pub async fn check_space(&self) {
        self.send(Message::CheckSpace).await;
    }

    async fn ask<T>(&self, message: impl FnOnce(Done<T>) -> Message) -> Result<T, OpError> {
        let (done, answer) = oneshot::channel();
        self.send(message(done)).await;
        answer.await.map_err(|_| ended())?
    }

    async fn send(&self, message: Message) {
        self.worker.count_message();
        if self.messages.send(message).await.is_err() {
            tracing::debug!("dropped an operation: the store has shut down");
        }
    }

    #[cfg(test)]
    pub(super) fn worker(&self) -> &Worker {
        &self.worker
    }

    /// Stops and joins the store's thread. Nothing is written afterwards, and the directory may be reopened.
    pub async fn close(&self) {
        self.send(Message::Close).await;
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(thread) = thread else { return };
        // Join on the blocking pool, since the thread's last batch may be waiting for the disk.
        let joined = tokio::task::spawn_blocking(move || thread.join()).await;
        if !matches!(joined, Ok(Ok(()))) {
            tracing::error!("the store's thread has panicked");
        }
    }

    /// Resolves when the store has failed.
    pub async fn failed(&self) -> StoreError {
        let mut failed = self.failed.clone();
        match failed.wait_for(Option::is_some).await {
            Ok(error) => error.clone().expect("waited for"),
            Err(_) => StoreError::Failed { cause: "the store's thread has exited".to_owned() },
        }
    }
}

/// How the store's thread waits for its next message.
#[derive(Clone, Copy)]
enum Wait {
    /// Waits until a message arrives, with no timeout.
    Message,
    /// Waits for a message for at most the given time, then does background work.
    Timeout(Duration),
}

/// The messages that wait for the store's thread.
struct Inbox {
    channel: mpsc::Receiver<Message>,
    ops: FairQueue<Message>,
    /// A message that may affect several volumes. It runs after all earlier operations, and before all later ones.
    barrier: Option<Message>,
}

impl Inbox {
    fn add(&mut self, now: Instant, message: Message) {
        match &message {
            Message::Ops(volume, ops) => {
                self.ops.push(now, *volume, ops.iter().map(|op| op.kind.data_bytes()).sum(), message)
            }
            Message::Wake => {}
            _ => self.barrier = Some(message),
        }
    }

    /// Returns the next message of the current batch.
    fn next(&mut self, now: Instant) -> Option<Message> {
        while self.barrier.is_none()
            && self.ops.len() < MESSAGES_MAX
            && let Ok(message) = self.channel.try_recv()
        {
            self.add(now, message);
        }
        if self.ops.len() == 0 { self.barrier.take() } else { self.ops.pop(now) }
    }

    fn has_backlog(&self) -> bool {
        self.ops.len() > 0 || self.barrier.is_some()
    }
}

fn run(worker: &Worker, channel: mpsc::Receiver<Message>) -> Result<(), LogError> {
    let mut queue = Inbox { channel, ops: FairQueue::new(), barrier: None };
    let waits =
        tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(LogError::List)?;
    let (mut wait, mut bursts) = (Wait::Timeout(QUIET), BurstDetector::new(Instant::now()));
    loop {
        let received = match wait {
            _ if queue.has_backlog() => Ok(Some(Message::Wake)),
            Wait::Message => Ok(queue.channel.blocking_recv()),
            Wait::Timeout(time) => {
                waits.block_on(async { tokio::time::timeout(time, queue.channel.recv()).await })
            }
        };
        let Some(mut desk) = worker.lock_engine()? else { return Ok(()) };
        let owed = desk.mark_awake();
        let gc = &mut desk.engine.gc;
        gc.is_deferred = bursts.observe(Instant::now(), std::mem::take(&mut gc.written_blocks));
        let silence = match received {
            Ok(None) => return Ok(()),
            Ok(Some(first)) => {
                if work(worker, &mut desk.engine, first, &mut queue)? == Next::End {
                    return Ok(());
                }
                QUIET
            }
            // The wait timed out, but the store is not idle: connections have written to it directly, bypassing this
            // thread.
            Err(_silence) if owed.is_some() => QUIET,
            Err(_silence) => {
                let mut teller = Completer::default();
                desk.engine.commit(&mut |waiter, completion| teller.complete(waiter, completion))?;
                teller.send();
                desk.engine.tidy_layers_while(|| queue.channel.is_empty());
                Duration::ZERO
            }
        };
        if let Some(owed) = owed {
            desk.engine.upkeep(owed)?;
        }
        wait = if desk.engine.is_busy() {
            Wait::Timeout(silence)
        } else {
            desk.sleep();
            // Wake once more after a burst, to collect the garbage that it has left.
            if desk.engine.gc.is_deferred { Wait::Timeout(BURST_WINDOW) } else { Wait::Message }
        };
    }
}

/// Whether the block store's thread continues its loop or exits.
#[derive(PartialEq, Eq)]
enum Next {
    GoOn,
    End,
}

/// Runs one iteration of the store's thread: writes the queued operations as one log batch, notifies their waiters,
/// then does some background work.
fn work(
    worker: &Worker,
    engine: &mut Engine<OpWaiter>,
    first: Message,
    queue: &mut Inbox,
) -> Result<Next, LogError> {
    let mut teller = Completer::default();
    let tell = &mut |waiter, completion| teller.complete(waiter, completion);
    let now = Instant::now();
    queue.add(now, first);
    let (mut next, mut messages) = (queue.next(now), 0);
    while let Some(message) = next {
        messages += 1;
        match message {
            Message::Ops(_, ops) => {
                for op in ops {
                    engine.gather(op, tell)?;
                }
            }
            // Ignore a failed send of the attach result: the caller may have dropped its receiver.
            Message::Attach { volume, epoch, history, done } => {
                drop(done.send(engine.attach(volume, epoch, history, tell)?));
            }
            Message::Delete { volume, done } => engine.delete(volume, OpWaiter::Done(done), tell)?,
            Message::UpgradeFormat => engine.upgrade_format()?,
            Message::CheckSpace => engine.check_space(),
            Message::Wake => {}
            Message::Close => {
                engine.commit(tell)?;
                teller.send();
                // Write a checkpoint, so that the next start has nothing to replay.
                return engine.checkpoint().map(|()| Next::End);
            }
        }
        next = if engine.has_capacity() { queue.next(now) } else { None };
    }
    let share = engine.write(tell)?;
    teller.send();
    worker.count_done(messages);
    queue.ops.end_batch(now.elapsed());
    engine.upkeep(share)?;
    Ok(Next::GoOn)
}

/// Locks the store's directory, because two processes appending to one log would destroy it. `Flock` unlocks when it is
/// dropped, even if a child process between fork and exec has a copy of the descriptor.
fn lock(dir: &Path) -> io::Result<Flock<File>> {
    std::fs::create_dir_all(dir)?;
    let file = File::create(dir.join("lock"))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
        Errno::EWOULDBLOCK => io::Error::new(io::ErrorKind::ResourceBusy, "another process has it open"),
        errno => errno.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_descriptor_does_not_keep_the_store_locked() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock(dir.path()).unwrap();
        let _inherited = held.try_clone().unwrap();
        assert_eq!(lock(dir.path()).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        drop(held);
        lock(dir.path()).unwrap();
    }
}
