//! Server side of one owner's connection to a replica.

use super::Shared;
use super::work::{BlocksRead, Owner, ReadQuery, Work, of_mark, of_result};
use crate::frames::{FRAMES_MAX, Frame, FrameReader, FrameWriter, WriteChunks};
use crate::incoming::Incoming;
use crate::replica::{Attached, OpKind, ReadMode, Watermark};
use crate::types::AttachRefused;
use crate::wire::LEASE_RENEWAL;
use crate::wire::{Answer, Request, RequestId, Response, VERSION_6_OFFER, VERSION_7_OFFER, WIRE_VERSION};
use bytes::Bytes;
use std::io;
use std::sync::{Arc, PoisonError};
use std::time::Instant;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use types::limits::BLOCK_BYTES;
use types::{AttachmentSecret, Epoch, VolumeId};

/// Maximum number of responses queued per connection. A full queue applies backpressure to a volume owner that doesn't
/// read them.
const ANSWERS_MAX: usize = 64;

/// Maximum number of requests per connection that run concurrently with the write stream.
const CONCURRENT_MAX: usize = 32;

/// Maximum number of unconfirmed copies per connection. An owner sends fewer, so delaying them blocks no later write.
const COPIES_MAX: usize = 256;

/// A response that is queued for sending.
enum Outgoing {
    Response(Response, Bytes),
    /// A read response whose block checksums are verified just before it is sent.
    Blocks(RequestId, BlocksRead),
}

impl Outgoing {
    fn frame(self) -> (Response, Bytes) {
        match self {
            Self::Response(response, data) => (response, data),
            Self::Blocks(id, blocks) => {
                let (answer, data) = blocks.answer();
                (Response::Answer { id, answer }, data)
            }
        }
    }
}

/// State of one owner's connection to the replica server.
pub(super) struct Connection {
    shared: Arc<Shared>,
    owner: Option<Owner>,
    /// Whether reads bypass the page cache, because the owner's attachment declares that each block is read only once.
    is_read_once: bool,
    marks: Arc<watch::Sender<Watermark>>,
    concurrent_permits: Arc<Semaphore>,
    copy_permits: Arc<Semaphore>,
    copied_bytes: u64,
    /// Cancels the connection's concurrent requests when the connection ends.
    end: CancellationToken,
    _end_on_drop: DropGuard,
}

fn protocol(what: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

impl Connection {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let marks = Arc::new(watch::channel(Watermark::default()).0);
        let end = shared.shutdown.child_token();
        let beside = Arc::new(Semaphore::new(CONCURRENT_MAX));
        Self {
            shared,
            owner: None,
            is_read_once: false,
            marks,
            concurrent_permits: beside,
            copy_permits: Arc::new(Semaphore::new(COPIES_MAX)),
            copied_bytes: 0,
            _end_on_drop: end.clone().drop_guard(),
            end,
        }
    }

    /// Serves the connection until the owner disconnects or violates the protocol.
    pub(super) async fn run(mut self, read: impl Incoming + 'static, write: impl WriteChunks + 'static) {
        let (answers, outbox) = mpsc::channel(ANSWERS_MAX);
        let writer = send_all(FrameWriter::new(write), outbox, self.marks.subscribe());
        let mut read = FrameReader::new(read);
        // Stop sending responses when the request stream ends, because a disconnected owner reads none.
        let ended = tokio::select! {
            ended = self.converse(&mut read, &answers) => ended,
            ended = writer => ended,
        };
        if let Err(error) = ended
            && error.kind() == io::ErrorKind::InvalidData
        {
            self.shared.count_refusal();
            tracing::warn!(%error, "a peer of the block store violated the protocol");
        }
    }

    async fn converse(
        &mut self,
        read: &mut FrameReader<impl Incoming>,
        answers: &mpsc::Sender<Outgoing>,
    ) -> io::Result<()> {
        let hello: Frame<Request> = read.next().await?;
        let Request::Hello { version: WIRE_VERSION } = hello.header else {
            return Err(protocol("the greeting has an unsupported protocol version"));
        };
        let incarnation = self.shared.incarnation.clone();
        send(answers, Response::Welcome { version: WIRE_VERSION, incarnation }, Bytes::new()).await?;
        for id in [VERSION_6_OFFER, VERSION_7_OFFER] {
            send(answers, Response::Answer { id, answer: Answer::Done }, Bytes::new()).await?;
        }
        loop {
            let mut next = Some(read.next().await?);
            // Submit requests that arrived together as one batch, so that a write and its flush wake the store only
            // once.
            let mut stream = Vec::new();
            while let Some(Frame { header, data }) = next {
                match (header, self.owner) {
                    (Request::Attach { id, volume, epoch, secret }, None) => {
                        let answer = self.attach(volume, epoch, &secret).await;
                        if self.owner.is_some() {
                            read.trust();
                        }
                        send(answers, Response::Answer { id, answer }, Bytes::new()).await?;
                    }
                    (Request::RenewLease { process, sent_ns }, _) => {
                        self.renew_lease(process, sent_ns, answers)
                    }
                    (request, Some(owner)) => {
                        let owner = if owner.fits_known_size(&request) {
                            owner
                        } else {
                            self.refresh_attachment(owner).await
                        };
                        self.serve(owner, request, data, &mut stream, answers).await?;
                    }
                    (_, None) => return Err(protocol("a request before the attachment")),
                }
                next = if stream.len() < FRAMES_MAX { read.next_ready()? } else { None };
            }
            self.submit(&mut stream).await;
        }
    }

    /// Forwards the renewal of an attached owner without delaying its writes.
    fn renew_lease(&self, process: Epoch, sent_ns: u64, answers: &mpsc::Sender<Outgoing>) {
        let permit = self.concurrent_permits.clone().try_acquire_owned().ok();
        let Some((Owner { volume, session, .. }, permit)) = self.owner.zip(permit) else { return };
        let (authority, answers) = (self.shared.authority.clone(), answers.clone());
        self.shared.spawn(self.end.clone(), async move {
            if let Some(grant) = authority.renew_lease(volume, session.epoch, process).await {
                let response =
                    Response::Answer { id: LEASE_RENEWAL, answer: Answer::Lease { sent_ns, grant } };
                // The owner may have disconnected.
                let _ = send(&answers, response, Bytes::new()).await;
            }
            drop(permit);
        });
    }

    /// Submits the ordered operations that this connection has collected in `stream` to the store, as one batch.
    async fn submit(&self, stream: &mut Vec<OpKind>) {
        let Some(Owner { volume, session, .. }) = self.owner.filter(|_| !stream.is_empty()) else { return };
        self.shared.store.submit(volume, session, std::mem::take(stream), &self.marks).await;
    }

    async fn attach(&mut self, volume: VolumeId, epoch: Epoch, secret: &AttachmentSecret) -> Answer {
        let attachment = match self.shared.authority.attachment(volume, epoch).await {
            Ok(attachment) if attachment.epoch == epoch => attachment,
            Ok(attachment) => {
                return Answer::AttachRefused(AttachRefused::StaleEpoch { current: attachment.epoch });
            }
            Err(refused) => return Answer::AttachRefused(refused),
        };
        // Compare hashes, so that timing reveals nothing about the secret.
        if blake3::hash(&attachment.secret.0) != blake3::hash(&secret.0) {
            self.shared.count_refusal();
            return Answer::AttachRefused(AttachRefused::WrongSecret);
        }
        match self.shared.store.attach(volume, epoch, attachment.history).await {
            Ok(attached) => {
                let blocks = attachment.size.0 / BLOCK_BYTES as u64;
                self.owner = Some(Owner { volume, session: attached.session, blocks });
                self.is_read_once = attachment.is_read_once;
                self.shared.attachments.add(volume, epoch, &self.marks);
                let Attached { tail, incomplete, full, before, lineage, .. } = attached;
                Answer::Attached { tail, incomplete, full, before, lineage }
            }
            Err(error) => Answer::AttachRefused(error.into()),
        }
    }

    /// Fetches the owner's `Attachment` from the pool again, because the volume may have grown since the owner attached.
    async fn refresh_attachment(&mut self, mut owner: Owner) -> Owner {
        let attachment = self.shared.authority.attachment(owner.volume, owner.session.epoch).await;
        if let Ok(attachment) = attachment {
            owner.blocks = owner.blocks.max(attachment.size.0 / BLOCK_BYTES as u64);
            self.owner = Some(owner);
        }
        owner
    }

    async fn serve(
        &mut self,
        owner: Owner,
        request: Request,
        data: Bytes,
        stream: &mut Vec<OpKind>,
        answers: &mpsc::Sender<Outgoing>,
    ) -> io::Result<()> {
        let bytes = data.len() as u64;
        match owner.plan(request, data).map_err(protocol)? {
            Work::Stream(kind) => {
                stream.push(kind);
                Ok(())
            }
            Work::Op { id, kind: kind @ OpKind::Copy { .. } } => {
                self.submit(stream).await;
                let due = self.throttle(owner.volume, bytes);
                let done = self.shared.store.begin(owner.volume, owner.session, kind).await;
                let confirm = async move {
                    let result = done.wait().await;
                    // Even an expired timer waits for the next tick.
                    if due > Instant::now() {
                        tokio::time::sleep_until(due.into()).await;
                    }
                    (of_result(result), Bytes::new())
                };
                self.answer_concurrently(&self.copy_permits, answers, id, confirm).await
            }
            Work::Op { id, kind } => {
                self.submit(stream).await;
                let done = self.shared.store.begin(owner.volume, owner.session, kind).await;
                self.answer_concurrently(&self.concurrent_permits, answers, id, async {
                    (of_result(done.wait().await), Bytes::new())
                })
                .await
            }
            Work::ReadBlocks { id, view, blocks, detail } => {
                // Reserve a response slot before reading, so that an owner that doesn't consume responses triggers no
                // more disk reads.
                let place = answers.clone().reserve_owned().await;
                let place = place.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
                let detail =
                    if self.is_read_once && detail == ReadMode::Data { ReadMode::DataOnce } else { detail };
                owner.read_async(&self.shared.store, view, (blocks, detail), move |read| {
                    place.send(Outgoing::Blocks(id, read));
                });
                Ok(())
            }
            Work::Read { id, reading } => {
                let shared = self.shared.clone();
                self.answer_concurrently(&self.concurrent_permits, answers, id, async move {
                    read(&shared, owner, reading).await
                })
                .await
            }
            Work::Propose { id, proposal } => {
                let shared = self.shared.clone();
                let propose =
                    async move { (Answer::Proposed(shared.authority.propose(proposal).await), Bytes::new()) };
                self.answer_concurrently(&self.concurrent_permits, answers, id, propose).await
            }
        }
    }

    fn throttle(&mut self, volume: VolumeId, bytes: u64) -> Instant {
        self.copied_bytes += bytes;
        let terms = self.shared.authority.resync_terms(volume);
        let mut throttle = self.shared.throttle.lock().unwrap_or_else(PoisonError::into_inner);
        throttle.admit(volume, terms, [bytes, self.copied_bytes], Instant::now())
    }

    /// Runs a request concurrently with the write stream, so that reads and proposals don't delay writes.
    async fn answer_concurrently(
        &self,
        permits: &Arc<Semaphore>,
        answers: &mpsc::Sender<Outgoing>,
        id: RequestId,
        work: impl Future<Output = (Answer, Bytes)> + Send + 'static,
    ) -> io::Result<()> {
        let permit = permits.clone().acquire_owned().await.map_err(io::Error::other)?;
        let answers = answers.clone();
        self.shared.spawn(self.end.clone(), async move {
            let (answer, data) = work.await;
            // Ignore a send error: the owner may have disconnected.
            let _ = send(&answers, Response::Answer { id, answer }, data).await;
            drop(permit);
        });
        Ok(())
    }
}

/// Runs a `ReadQuery` on a blocking thread, which shutdown waits for. A scrub may wait for the device hundreds of times
/// and a block listing may scan the whole map; on the server's own thread, that would stall all guests of the host.
async fn read(shared: &Shared, owner: Owner, reading: ReadQuery) -> (Answer, Bytes) {
    let store = shared.store.clone();
    let read = move || owner.read(&store, reading);
    let read = shared.tasks.spawn_blocking_on(read, shared.thread.handle()).await;
    read.unwrap_or_else(|error| (Answer::Failed { cause: error.to_string() }, Bytes::new()))
}

async fn send(answers: &mpsc::Sender<Outgoing>, response: Response, data: Bytes) -> io::Result<()> {
    answers
        .send(Outgoing::Response(response, data))
        .await
        .map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
}

/// Sends queued responses, and a watermark whenever it changes.
async fn send_all(
    mut write: FrameWriter<impl WriteChunks>,
    mut outbox: mpsc::Receiver<Outgoing>,
    mut marks: watch::Receiver<Watermark>,
) -> io::Result<()> {
    let mut answers = Vec::with_capacity(FRAMES_MAX);
    loop {
        let has_moved = tokio::select! {
            count = outbox.recv_many(&mut answers, FRAMES_MAX) => match count {
                0 => return Ok(()),
                _ => marks.has_changed().map_err(io::Error::other)?,
            },
            changed = marks.changed() => changed.map(|()| true).map_err(io::Error::other)?,
        };
        for (response, data) in answers.drain(..).map(Outgoing::frame) {
            write.push(&response, &data);
        }
        if has_moved {
            write.push(&of_mark(*marks.borrow_and_update()), &Bytes::new());
        }
        write.flush().await?;
    }
}
