//! The transmission phase of an NBD connection: requests run concurrently and may complete in any order.

use super::handshake::{Negotiated, negotiate};
use super::wire::{
    COMMAND_FLAG_FUA, COMMAND_FLAG_NO_HOLE, COMMAND_FLAG_REQ_ONE, CommandKind, Outcome, REQUEST_BYTES,
    REQUEST_BYTES_MAX, Request, encode_reply,
};
use super::{Export, ExportError, SessionError, Zeroing};
use crate::frames::{ChunkQueue, write_vectored};
use crate::incoming::{Buffered, Incoming};
use crate::log::disk::{aligned, freeze_buffer};
use bytes::{Bytes, BytesMut};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;

/// Time limit for a client to complete the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of concurrent requests per connection; exceeds the queue depth of any client.
const REQUESTS_MAX: usize = 256;

/// Maximum bytes of request data held per connection: two maximum-size requests.
const DATA_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX as usize;

/// Maximum number of extents in a block status reply; the client requests the rest separately.
const EXTENTS_MAX: usize = 1024;

/// Maximum number of replies sent in one batch.
const REPLY_BATCH_MAX: usize = 64;

type Replies = mpsc::Sender<Reply>;

/// An NBD reply that is queued for sending.
struct Reply {
    head: Bytes,
    data: Bytes,
    /// The request's share of the connection's limit on in-flight data, held until the reply is sent. Applies
    /// backpressure to a client that doesn't read.
    _permit: Option<OwnedSemaphorePermit>,
}

/// Serves one NBD client until it disconnects.
///
/// # Errors
/// Fails if the connection breaks or the client violates the protocol. Requests that were already accepted still
/// complete.
pub async fn serve<S>(stream: S, name: &str, export: Arc<dyn Export>) -> Result<(), SessionError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut stream = stream;
    let agreed =
        tokio::time::timeout(HANDSHAKE_TIMEOUT, negotiate(&mut stream, name, export.size_bytes())).await;
    let Some(agreed) = agreed.map_err(|_| SessionError::Timeout)?? else { return Ok(()) };
    let (reader, writer) = tokio::io::split(stream);
    let (replies, queue) = mpsc::channel(REQUESTS_MAX);
    let writing = tokio::spawn(write_replies(writer, queue));
    let session = Session { agreed, export, replies, window: Arc::new(Semaphore::new(DATA_BYTES_MAX)) };
    let ended = session.run(Buffered::new(reader)).await;
    // The session has ended and closed the reply queue. Wait until the writer has sent the remaining replies or lost
    // the connection.
    if let Ok(Err(error)) = writing.await {
        tracing::debug!(%error, "failed to send NBD replies");
    }
    ended
}

async fn write_replies<W: AsyncWrite + Unpin>(
    mut writer: W,
    mut queue: mpsc::Receiver<Reply>,
) -> std::io::Result<()> {
    let mut replies = Vec::with_capacity(REPLY_BATCH_MAX);
    let mut chunks = ChunkQueue::default();
    while queue.recv_many(&mut replies, REPLY_BATCH_MAX).await > 0 {
        for Reply { head, data, .. } in &replies {
            chunks.push(head);
            chunks.push(data);
        }
        write_vectored(&mut writer, chunks.chunks()).await?;
        writer.flush().await?;
        chunks.clear();
        replies.clear();
    }
    writer.shutdown().await
}

struct Session {
    agreed: Negotiated,
    export: Arc<dyn Export>,
    replies: Replies,
    window: Arc<Semaphore>,
}

impl Session {
    async fn run(self, mut incoming: impl Incoming) -> Result<(), SessionError> {
        let mut at_work = JoinSet::new();
        let mut ended = Ok(());
        loop {
            match self.next(&mut incoming).await {
                Ok(None) => break,
                Ok(Some(work)) => {
                    while at_work.len() >= REQUESTS_MAX {
                        at_work.join_next().await;
                    }
                    at_work.spawn(work.run(self.export.clone(), self.agreed, self.replies.clone()));
                }
                Err(error) => {
                    ended = Err(error);
                    break;
                }
            }
            while at_work.try_join_next().is_some() {}
        }
        while at_work.join_next().await.is_some() {}
        ended
    }

    /// Reads the next request with its data. Returns `None` when the client disconnects.
    async fn next(&self, incoming: &mut impl Incoming) -> Result<Option<Work>, SessionError> {
        while incoming.buffered_len() < REQUEST_BYTES {
            match incoming.fill().await {
                // Clients commonly close the connection without a disconnect request.
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(None),
                filled => filled?,
            }
        }
        let head = incoming.first(REQUEST_BYTES).first_chunk().expect("so many bytes are here");
        let request = Request::decode(head).ok_or(SessionError::Protocol("invalid request magic"))?;
        incoming.skip(REQUEST_BYTES);
        if request.kind == CommandKind::Disconnect {
            return Ok(None);
        }
        let carries = matches!(request.kind, CommandKind::Read | CommandKind::Write);
        if carries && request.len > REQUEST_BYTES_MAX {
            if request.kind == CommandKind::Write {
                return Err(SessionError::Protocol("a write exceeds the advertised maximum size"));
            }
            return Ok(Some(Work { request, data: Bytes::new(), permit: None }));
        }
        let share = if carries { request.len } else { 0 };
        let permit = self.window.clone().acquire_many_owned(share).await.ok();
        let mut data = BytesMut::new();
        if request.kind == CommandKind::Write {
            let len = request.len as usize;
            data = aligned(len);
            incoming.read(len, &mut data).await?;
        }
        Ok(Some(Work { request, data: freeze_buffer(data), permit }))
    }
}

struct Work {
    request: Request,
    data: Bytes,
    /// The request's share of the connection's limit on in-flight data, held until the reply is sent.
    permit: Option<OwnedSemaphorePermit>,
}

impl Work {
    async fn run(self, export: Arc<dyn Export>, agreed: Negotiated, replies: Replies) {
        let cookie = self.request.cookie;
        let outcome = match perform(self.request, self.data, &*export, agreed).await {
            Ok(outcome) => outcome,
            Err(error) => Outcome::Failed(error),
        };
        let (head, data) = encode_reply(agreed.style, cookie, outcome);
        // Ignore a send error: the connection may already be closed.
        let _ = replies.send(Reply { head, data, _permit: self.permit }).await;
    }
}

async fn perform(
    request: Request,
    data: Bytes,
    export: &dyn Export,
    agreed: Negotiated,
) -> Result<Outcome, ExportError> {
    let Request { offset, len, flags, kind, .. } = request;
    let length = u64::from(len);
    if !request.has_known_flags(agreed.style) {
        return Err(ExportError::Invalid);
    }
    if kind != CommandKind::Flush && !request.fits(export.size_bytes()) {
        let writes = matches!(kind, CommandKind::Write | CommandKind::WriteZeroes);
        return Err(if writes { ExportError::NoSpace } else { ExportError::Invalid });
    }
    match kind {
        CommandKind::Read if len > REQUEST_BYTES_MAX => return Err(ExportError::Invalid),
        CommandKind::Read => return Ok(Outcome::Data { offset, data: export.read(offset, len).await? }),
        CommandKind::Write => export.write(offset, data).await?,
        CommandKind::Trim => export.trim(offset, length).await?,
        CommandKind::WriteZeroes => {
            let keeps = flags & COMMAND_FLAG_NO_HOLE != 0;
            let zeroing = if keeps { Zeroing::KeepSpace } else { Zeroing::MayFree };
            export.write_zeroes(offset, length, zeroing).await?;
        }
        CommandKind::Flush => export.flush().await?,
        CommandKind::BlockStatus if agreed.block_status && len > 0 => {
            let mut extents = export.extents(offset, length).await?;
            extents.truncate(if flags & COMMAND_FLAG_REQ_ONE == 0 { EXTENTS_MAX } else { 1 });
            return Ok(Outcome::Extents(extents));
        }
        CommandKind::BlockStatus | CommandKind::Disconnect | CommandKind::Unknown => {
            return Err(ExportError::Invalid);
        }
    }
    if flags & COMMAND_FLAG_FUA != 0 {
        export.flush().await?;
    }
    Ok(Outcome::Done)
}
