//! Main loop and request handling common to VM and volume processes.

use super::clock::boot_time;
use super::lease::{BootTime, Fencing, LeaseState, Placement};
use super::state::{Event, reported};
use super::workload::Workload;
use crate::request::{GuestShutdownTimeout, Refusal, Reply, Request};
use crate::volumes::attachment::Attachment;
use proto::{ProcessPhase, StopMode, v1};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Interval for refreshing the status, because volume and client statistics change without an event.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);

/// The life cycle of a VM or volume process, implemented once for every [`Workload`].
pub trait Run: Workload {
    /// Handles requests and events until the process may exit.
    async fn run(&mut self, mut requests: mpsc::Receiver<Request>) {
        let mut renewal = tokio::time::interval(STATUS_INTERVAL);
        renewal.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !self.frame().is_over {
            tokio::select! {
                request = requests.recv() => match request {
                    Some(request) => self.request(request),
                    None => break,
                },
                Some(event) = self.frame_mut().inbox.recv() => self.event(event),
                _ = renewal.tick() => if self.frame().phase() == ProcessPhase::Live {
                    super::guest_lease::renew(self);
                },
            }
            self.follow_up();
            self.publish();
        }
    }

    fn request(&mut self, request: Request) {
        match request {
            Request::Configure(config, reply) => {
                let done = self.configure(*config);
                self.answer(reply, done);
            }
            Request::Start(reply) => self.start(reply),
            Request::Stop(mode, time, reply) => self.stop(mode, time, reply),
            Request::ExtendLease(request, reply) => {
                let done = self.extend_lease(&request);
                self.answer(reply, done);
            }
            Request::UpdateVolumes(volumes, reply) => self.take_volumes(&volumes, reply),
            // Ignore a failure to send the reply: it means that the caller has disconnected, and it will repeat its
            // request.
            Request::OpenVolume(volume, reply) => drop(reply.send(self.open_volume(volume))),
            Request::OpenContent(reply) => drop(reply.send(self.open_content())),
            Request::Vm(request) => self.vm_request(request),
        }
    }

    /// Handles an event that is common to all kinds of process.
    fn handle_common_event(&mut self, event: Event<Self::Started>) {
        match event {
            Event::Answered(reply, done) => self.answer(reply, done),
            Event::Started(started) => self.on_start_finished(started),
            Event::Quiesced => self.end(),
            // Nothing to do: this event only wakes the main loop, which republishes the process's status after every
            // event.
            Event::LeaseChanged => {}
        }
    }

    fn configure(&mut self, config: v1::MachineConfig) -> Result<(), Refusal> {
        if let Some(known) = self.configured() {
            let other = Refusal::Configured { subject: known.key.subject, epoch: known.config.epoch };
            return if *known.config == config { Ok(()) } else { Err(other) };
        }
        if self.frame().phase() != ProcessPhase::Empty {
            return Err(self.wrong_state("Configure"));
        }
        self.configure_first(config)?;
        self.frame_mut().enter(ProcessPhase::Configured);
        if let Some(known) = self.configured() {
            tracing::info!(process = %known.key, "configured");
            self.forward(known.fence.watch(), || Event::LeaseChanged.into());
        }
        Ok(())
    }

    fn start(&mut self, reply: Reply) {
        match self.frame().phase() {
            ProcessPhase::Configured => {}
            // A repeated `Start` means that the daemon missed the first reply, so answer it like the original request.
            ProcessPhase::Starting => return self.frame_mut().start_waiters.push(reply),
            ProcessPhase::Live => return self.answer(reply, Ok(())),
            _ => return self.answer(reply, Err(self.wrong_state("Start"))),
        }
        match self.begin_start() {
            Ok(work) => {
                self.frame_mut().start_waiters.push(reply);
                self.frame_mut().enter(ProcessPhase::Starting);
                self.spawn(async move { Event::Started(work.await).into() });
            }
            Err(refusal) => self.answer(reply, Err(refusal)),
        }
    }

    fn on_start_finished(&mut self, started: Result<Self::Started, String>) {
        let done = match started {
            Ok(started) => {
                self.started(started);
                match self.frame().phase() {
                    ProcessPhase::Starting => {
                        tracing::info!("started");
                        self.frame_mut().enter(ProcessPhase::Live);
                        Ok(())
                    }
                    // Report success even if the guest has already shut down by the time the start's result is handled.
                    ProcessPhase::Stopped => Ok(()),
                    _ => Err(self.wrong_state("Start")),
                }
            }
            Err(cause) => {
                tracing::error!(cause, "startup failed");
                self.frame_mut().fail(cause.clone());
                Err(Refusal::Failed { action: "Start", cause })
            }
        };
        let starters = std::mem::take(&mut self.frame_mut().start_waiters);
        self.answer_all(starters, &done);
    }

    fn extend_lease(&self, request: &v1::ExtendLeaseRequest) -> Result<(), Refusal> {
        let known = self.configured().ok_or_else(|| self.wrong_state("ExtendLease"))?;
        let placement = if request.placement_confirmed { Placement::Confirmed } else { Placement::Unknown };
        let deadline = BootTime(request.deadline_boottime_ns);
        if deadline <= boot_time() {
            tracing::warn!("received a lease deadline that has already passed");
        }
        known.fence.extend(
            deadline,
            request.lease_ms,
            placement,
            Fencing { revision: request.revision, is_off: request.unfenced },
        );
        Ok(())
    }

    fn take_volumes(&mut self, volumes: &[v1::VolumeAttachment], reply: Reply) {
        let volumes: Result<Vec<_>, _> = volumes.iter().map(Attachment::from_message).collect();
        let updated = volumes.and_then(|volumes| {
            self.update_volumes(volumes).ok_or_else(|| self.wrong_state("UpdateVolumes"))
        });
        match updated {
            Ok(updated) => self.answer_after(reply, async move {
                updated.await;
                Ok(())
            }),
            Err(refusal) => self.answer(reply, Err(refusal)),
        }
    }

    fn stop(&mut self, mode: StopMode, time: GuestShutdownTimeout, reply: Reply) {
        tracing::info!(?mode, "received a stop request");
        let was_asked = self.frame().is_stop_requested();
        self.frame_mut().stop_waiters.push(reply);
        match mode {
            StopMode::Kill => self.end(),
            _ if self.frame().phase().is_ending() => {}
            // Ignore a repeated shutdown request, which the daemon sends if it missed the reply.
            StopMode::Shutdown if was_asked => {}
            StopMode::Shutdown => {
                if !self.request_guest_shutdown(time) {
                    self.take_down();
                }
            }
            StopMode::PowerOff => self.take_down(),
        }
    }

    /// Powers the workload off, and exits the process once the workload's volumes are flushed and idle.
    fn take_down(&mut self) {
        let Some(rest) = self.quiesce() else { return self.end() };
        let next = match self.frame().phase() {
            ProcessPhase::Stopped | ProcessPhase::Failed => ProcessPhase::Ended,
            _ => ProcessPhase::Ending,
        };
        self.frame_mut().enter(next);
        self.spawn(async move {
            rest.await;
            Event::Quiesced.into()
        });
    }

    /// Ends the process immediately, without waiting for the workload or its volumes.
    fn end(&mut self) {
        if self.frame().phase() != ProcessPhase::Ended {
            self.frame_mut().enter(ProcessPhase::Ended);
        }
        self.clean_up();
        self.frame_mut().is_over = true;
        let stoppers = std::mem::take(&mut self.frame_mut().stop_waiters);
        self.answer_all(stoppers, &Ok(()));
    }

    fn wrong_state(&self, action: &'static str) -> Refusal {
        let subject = self.configured().map(|known| known.key.subject);
        Refusal::WrongState { subject, action, state: self.frame().phase().name() }
    }

    /// Publishes the status and returns a watch channel for it.
    fn status(&self) -> watch::Receiver<v1::MachineStatus> {
        self.publish();
        self.frame().status.subscribe()
    }

    /// Publishes the process's current status to its subscribers, if it has changed.
    fn publish(&self) {
        let mut status = self.frame().status_now();
        if let Some(known) = self.configured() {
            let lease = known.fence.state();
            status.state = match self.holds() {
                Some(holds) => reported(self.frame().phase(), lease, &holds).word().to_owned(),
                // While another thread has the run gate locked, keep the last published process state.
                None => self.frame().status.borrow().state.clone(),
            };
            status.epoch = known.key.epoch.0;
            // In this order, the deadline includes every extension that the process gave itself before that revision.
            status.fenced_revision = Some(known.fence.fenced_revision());
            status.lease_deadline_boottime_ns = deadline_ns(known.fence.state());
            status.volumes = known.volumes.status();
        }
        self.describe(&mut status);
        self.frame().status.send_if_modified(|published| {
            let is_new = *published != status;
            *published = status;
            is_new
        });
    }

    /// Replies to a request with the process's current status, or with the error if the request was refused.
    fn answer(&self, reply: Reply, done: Result<(), Refusal>) {
        if let Err(refusal) = &done {
            tracing::warn!(%refusal, "refused");
        }
        self.answer_quietly(reply, done);
    }

    /// Like [`Self::answer`], for a periodic request whose refusal is normal.
    fn answer_quietly(&self, reply: Reply, done: Result<(), Refusal>) {
        self.publish();
        // Ignore a send error: a daemon that has disconnected repeats its request.
        let _ = reply.send(done.map(|()| self.frame().status.borrow().clone()));
    }

    fn answer_all(&self, replies: Vec<Reply>, done: &Result<(), Refusal>) {
        for reply in replies {
            self.answer(reply, done.clone());
        }
    }

    /// Runs `work` in its own task and replies to the request when it has finished.
    fn answer_after(&self, reply: Reply, work: impl Future<Output = Result<(), Refusal>> + Send + 'static) {
        self.spawn(async move { Event::Answered(reply, work.await).into() });
    }

    /// Runs `work` in its own task and delivers its result as an event.
    fn spawn(&self, work: impl Future<Output = Self::Event> + Send + 'static) {
        let events = self.frame().events();
        tokio::spawn(async move {
            let event = work.await;
            // Ignore a failed send: the event channel closes only when the process ends.
            let _ = events.send(event).await;
        });
    }

    /// Queues the event that `event` builds each time `watched` changes, until the watch channel's sender is dropped.
    fn forward<T: Send + Sync + 'static>(&self, mut watched: watch::Receiver<T>, event: fn() -> Self::Event) {
        let events = self.frame().events();
        tokio::spawn(async move {
            while watched.changed().await.is_ok() {
                if events.send(event()).await.is_err() {
                    break;
                }
            }
        });
    }
}

impl<W: Workload> Run for W {}

fn deadline_ns(lease: LeaseState) -> u64 {
    match lease {
        LeaseState::Exempt | LeaseState::Unleased => 0,
        LeaseState::Held { deadline }
        | LeaseState::Stopping { deadline, .. }
        | LeaseState::Fenced { deadline } => deadline.0,
    }
}
