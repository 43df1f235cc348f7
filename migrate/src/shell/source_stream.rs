//! Sends a hypervisor's stream: a thread controls the hypervisor, and a task relays the bytes.

use super::{
    LinkEvents,
    copier::{JobResult, SourceContext, SourceCopier},
    cpu::CpuMeter,
    endpoint, run_relay,
    source_link::{self, Dial, Link},
    source_relay::{Relay, RelayPhase},
    stripes::StripeWriter,
};
use crate::{
    encode::RoundTotals,
    machine::VmError,
    source::{SourceCommand, SourceEvent, StreamRound},
    stats::PageCounts,
    stream::{StreamProgress, StreamSource},
    wire::{Kept, StreamKind},
};
use quinn::Connection;
use std::{
    io,
    num::NonZeroU64,
    os::unix::net::UnixStream,
    sync::{Arc, atomic::Ordering, mpsc},
    time::Duration,
};
use tokio::sync::{oneshot, watch};

/// Interval between progress queries, and thus the longest delay of a command during pre-copy.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Upper bound on one round's share of an untrusted counter, so that sums over rounds don't overflow.
const ROUND_COUNT_MAX: u64 = 1 << 44;

pub(super) struct StreamSender<V> {
    vm: Arc<V>,
    /// Unbounded, because the state machine issues at most a few commands for each result of the controller.
    commands: mpsc::Sender<SourceCommand>,
    phase: watch::Sender<RelayPhase>,
    relay: Option<Relay>,
    meter: Arc<CpuMeter>,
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
        let meter = context.meter.clone();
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
        Ok(Self { vm, commands, phase, relay, meter })
    }
}

impl<V: StreamSource> SourceCopier for StreamSender<V> {
    fn open_bulk(&mut self, link: &Link, dials: Vec<Dial>, _: Kept, events: LinkEvents<SourceEvent>) {
        let Some(relay) = self.relay.take() else { return };
        let (connection, more, meter) =
            (link.connection.clone(), link.extra_connections.clone(), self.meter.clone());
        tokio::spawn(async move {
            let (mut stripes, connections) = (None, dials.len() as u8 + 1);
            if connections > 1 {
                let streams = (StreamKind::Stripe, connections);
                match source_link::open_bulk(connection.clone(), dials, streams, (&more, &meter), &events)
                    .await
                {
                    Ok(queues) => {
                        stripes = Some(StripeWriter::new(queues, endpoint::window_bytes(&connection)))
                    }
                    Err(error) => {
                        return drop(events.send(SourceEvent::LinkLost { error: error.to_string() }).await);
                    }
                }
            }
            let _ = events.send(SourceEvent::BulkOpened).await;
            let first = connection.clone();
            let relaying = async move {
                tokio::select! {
                    result = relay.run(&first, stripes) => result,
                    _ = first.closed() => Ok(()),
                }
            };
            // The reader of the control stream reports a closed connection, after the target's last message.
            if let Err(error) = run_relay(connections, &meter, relaying).await.flatten()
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
                Ok(SourceCommand::SaveState) => Ok(Some(JobResult::State(self.vm.save_state()))),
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
