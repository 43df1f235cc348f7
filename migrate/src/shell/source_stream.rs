//! Sends a hypervisor's stream: a thread controls the hypervisor, and a task relays the bytes.

use super::{
    LinkEvents, RELAY_BYTES,
    copier::{JobResult, SourceContext, SourceCopier},
    source_link::{Dial, Link, write_head},
};
use crate::{
    encode::RoundTotals,
    machine::VmError,
    moment::Moment,
    rate::TokenBucket,
    source::{SourceCommand, SourceEvent, StreamRound},
    stats::PageCounts,
    stream::{StreamProgress, StreamSource, into_async},
    wire::{Kept, StreamKind},
};
use bytes::BytesMut;
use quinn::Connection;
use std::{
    io,
    num::NonZeroU64,
    os::unix::net::UnixStream,
    sync::{Arc, atomic::Ordering, mpsc},
    time::{Duration, Instant},
};
use tokio::{
    io::AsyncReadExt as _,
    sync::{oneshot, watch},
};

/// Interval between progress queries, and thus the longest delay of a command during pre-copy.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Bytes that bypass the bandwidth limit after the pause. They cover the socket's buffer and the device state, which the
/// hypervisor leaves out of its downtime estimate.
const UNLIMITED_BYTES: u64 = 2 << 20;

/// Upper bound on one round's share of an untrusted counter, so that sums over rounds don't overflow.
const ROUND_COUNT_MAX: u64 = 1 << 44;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RelayPhase {
    PreCopy,
    Paused,
    /// The source has announced the pause, so the target may see the end of the stream and confirm it.
    Announced,
}

pub(super) struct StreamSender<V> {
    vm: Arc<V>,
    /// Unbounded, because the state machine issues at most a few commands for each result of the controller.
    commands: mpsc::Sender<SourceCommand>,
    phase: watch::Sender<RelayPhase>,
    relay: Option<Relay>,
}

impl<V: StreamSource> StreamSender<V> {
    /// Starts the controller thread, which ends when the sender is dropped.
    pub(super) fn spawn(
        vm: Arc<V>,
        bytes_per_s: Option<NonZeroU64>,
        context: SourceContext,
    ) -> io::Result<Self> {
        let (commands, queued) = mpsc::channel();
        let (described, layout) = oneshot::channel();
        let (started, socket) = oneshot::channel();
        let phase = watch::Sender::new(RelayPhase::PreCopy);
        let relay = Some(Relay { layout, socket, phase: phase.subscribe(), bytes_per_s });
        let controller = Controller {
            vm: vm.clone(),
            context,
            described: Some(described),
            started: Some(started),
            reported: StreamProgress::default(),
            step: Step::Idle,
        };
        std::thread::Builder::new()
            .name("migrate-stream".to_owned())
            .spawn(move || controller.run(&queued))?;
        Ok(Self { vm, commands, phase, relay })
    }
}

impl<V: StreamSource> SourceCopier for StreamSender<V> {
    fn open_bulk(&mut self, link: &Link, _: Vec<Dial>, _: Kept, events: LinkEvents<SourceEvent>) {
        let Some(relay) = self.relay.take() else { return };
        let connection = link.connection.clone();
        tokio::spawn(async move {
            let _ = events.send(SourceEvent::BulkOpened).await;
            // The reader of the control stream reports a closed connection, after the target's last message.
            if let Err(error) = relay.run(&connection).await
                && connection.close_reason().is_none()
            {
                let error = VmError::new("send its migration stream", error).to_string();
                let _ = events.send(SourceEvent::VmFailed { error }).await;
            }
        });
    }

    fn execute(&mut self, command: SourceCommand, _: Option<&Connection>) {
        match command {
            SourceCommand::CancelWork => self.vm.interrupt(),
            SourceCommand::Pause(_) => _ = self.phase.send_replace(RelayPhase::Paused),
            SourceCommand::SendRound { .. } => _ = self.phase.send_replace(RelayPhase::Announced),
            _ => {}
        }
        if self.commands.send(command).is_err() {
            tracing::error!("the migration's stream controller thread has exited");
        }
    }
}

struct Relay {
    layout: oneshot::Receiver<Vec<u8>>,
    socket: oneshot::Receiver<UnixStream>,
    phase: watch::Receiver<RelayPhase>,
    bytes_per_s: Option<NonZeroU64>,
}

impl Relay {
    async fn run(mut self, connection: &Connection) -> io::Result<()> {
        // The controller reports why it has no layout or no socket.
        let Ok(layout) = self.layout.await else { return Ok(()) };
        let mut stream = connection.open_uni().await?;
        write_head(&mut stream, StreamKind::Hypervisor, layout).await?;
        let Ok(socket) = self.socket.await else { return Ok(stream.reset(0_u8.into())?) };
        let mut socket = into_async(socket)?;
        let mut bucket = self.bytes_per_s.map(|limit| TokenBucket::new(limit, Moment::default()));
        let (origin, mut unlimited, mut buffer) = (Instant::now(), UNLIMITED_BYTES, BytesMut::new());
        loop {
            if buffer.capacity() == 0 {
                buffer.reserve(RELAY_BYTES);
            }
            let bytes = socket.read_buf(&mut buffer).await? as u64;
            if bytes == 0 {
                break;
            }
            stream.write_chunk(buffer.split().freeze()).await?;
            if *self.phase.borrow_and_update() != RelayPhase::PreCopy && unlimited > 0 {
                unlimited = unlimited.saturating_sub(bytes);
            } else if let Some(bucket) = &mut bucket {
                let wait = bucket.take(Moment(origin.elapsed()), bytes);
                if !wait.is_zero() {
                    let _ = tokio::time::timeout(wait, self.phase.changed()).await;
                }
            }
        }
        let _ = self.phase.wait_for(|phase| *phase == RelayPhase::Announced).await;
        Ok(stream.finish()?)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Idle,
    /// Pre-copy is running, and its progress is polled between commands.
    Copying,
    /// The stream is complete; these are the totals of its last round.
    Finished(RoundTotals),
}

/// Makes all blocking calls to the hypervisor, in order.
struct Controller<V> {
    vm: Arc<V>,
    context: SourceContext,
    described: Option<oneshot::Sender<Vec<u8>>>,
    started: Option<oneshot::Sender<UnixStream>>,
    /// Progress at the end of the previous round.
    reported: StreamProgress,
    step: Step,
}

impl<V: StreamSource> Controller<V> {
    fn run(mut self, commands: &mpsc::Receiver<SourceCommand>) {
        let _counted = self.context.meter.count();
        loop {
            let command = match self.step {
                Step::Copying => commands.try_recv(),
                _ => commands.recv().map_err(mpsc::TryRecvError::from),
            };
            let done = match command {
                Ok(SourceCommand::SaveState(_)) => Ok(Some(JobResult::State(self.vm.save_state()))),
                Ok(command) => self.execute(command).map(|event| event.map(JobResult::Event)),
                Err(mpsc::TryRecvError::Empty) => self.poll().map(|event| event.map(JobResult::Event)),
                Err(mpsc::TryRecvError::Disconnected) => return,
            };
            let done = done.unwrap_or_else(|error| {
                self.step = Step::Idle;
                Some(JobResult::Event(SourceEvent::VmFailed { error: error.to_string() }))
            });
            if done.is_some_and(|done| self.context.results.blocking_send(done).is_err()) {
                return;
            }
        }
    }

    fn execute(&mut self, command: SourceCommand) -> Result<Option<SourceEvent>, VmError> {
        Ok(match (command, self.step) {
            (SourceCommand::StartTracking, _) => {
                let layout = self.vm.layout()?;
                if let Some(described) = self.described.take() {
                    let _ = described.send(layout);
                }
                None
            }
            (SourceCommand::LimitStream(limits), _) => {
                match self.started.take() {
                    Some(started) => {
                        self.vm.expect_pause(self.vm.page_count())?;
                        drop(started.send(self.vm.start(limits)?));
                    }
                    None => self.vm.set_limits(limits)?,
                }
                self.step = Step::Copying;
                None
            }
            (SourceCommand::Pause(mode), _) => {
                let finished = self.vm.finish(mode)?;
                self.step = Step::Finished(self.end_round(finished.progress));
                self.context.shared.pages_remaining.store(0, Ordering::Relaxed);
                Some(SourceEvent::StreamFinished(finished))
            }
            (SourceCommand::SendRound { .. }, Step::Finished(totals)) => Some(SourceEvent::RoundSent(totals)),
            (SourceCommand::Resume, _) => {
                self.step = Step::Idle;
                let failed = |error: VmError| SourceEvent::ResumeFailed { error: error.to_string() };
                Some(self.vm.resume().map_or_else(failed, |()| SourceEvent::VmResumed))
            }
            (SourceCommand::StopTracking, _) => Some(SourceEvent::TrackingStopped),
            _ => None,
        })
    }

    fn poll(&mut self) -> Result<Option<SourceEvent>, VmError> {
        let progress = self.vm.progress(POLL_INTERVAL)?;
        let StreamProgress { throttle_percent, has_converged, .. } = progress;
        let dirty_pages = progress.pages_remaining.min(self.vm.page_count());
        self.context.shared.pages_remaining.store(dirty_pages, Ordering::Relaxed);
        // The hypervisor reports no remaining pages until it has begun to send.
        if progress.bytes > 0 && !has_converged {
            self.vm.expect_pause(dirty_pages)?;
        }
        if progress.rounds == self.reported.rounds && !has_converged {
            return Ok(None);
        }
        // Every round is answered with a command, which must not wait for a poll.
        self.step = Step::Idle;
        let totals = self.end_round(progress);
        Ok(Some(SourceEvent::StreamRound(StreamRound {
            totals,
            dirty_pages,
            throttle_percent,
            has_converged,
        })))
    }

    fn end_round(&mut self, now: StreamProgress) -> RoundTotals {
        let before = std::mem::replace(&mut self.reported, now);
        let since = |now: u64, before: u64| now.saturating_sub(before).min(ROUND_COUNT_MAX);
        let (zero, raw) =
            (since(now.zero_pages, before.zero_pages), since(now.data_pages, before.data_pages));
        RoundTotals {
            pages: PageCounts { zero, raw, ..PageCounts::default() },
            bytes: since(now.bytes, before.bytes),
        }
    }
}
