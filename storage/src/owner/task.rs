//! The task that drives an [`Owner`]: converts events into inputs and executes the outputs.

use super::config::{
    ActivateError, ActivationStart, Continuation, ResyncStatus, VolumeConfig, VolumeError, VolumeStatus,
};
use super::core::{
    BlockQuery, Command, CommandId, Generation, Input, Output, Owner, QueryResult, Reply, TICK,
};
use super::faults::VolumeFaults;
use super::link::{FrameSender, LinkEvent, LinkEventKind, LinkTask};
use super::meter::Traffic;
use crate::frames::{FRAMES_MAX, Frame};
use crate::hashed::HashedBlocks;
use crate::types::{Tail, View, VolumeOp};
use crate::wire::Request;
use crate::{
    LeaseGrant,
    wire::{self, Response},
};
use bytes::Bytes;
use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior};
use types::Epoch;
use types::{BlockIndex, Sequence, StoreId};

/// Capacity of the link event queue; allows several events per connection.
const EVENTS_MAX: usize = 256;

type Answer<T, E> = oneshot::Sender<Result<T, E>>;

/// Takes a granted lease, with the time at which it was requested.
pub type OnLease = Box<dyn Fn(u64, LeaseGrant) + Send + Sync>;
type ResyncSender = watch::Sender<(Vec<ResyncStatus>, VolumeFaults)>;

/// A request from a volume handle to the task that runs the volume's owner. A `permit` counts the request against the
/// limit on reads or writes in flight until it completes.
pub enum Message {
    Activate {
        config: VolumeConfig,
        start: ActivationStart,
        answer: Answer<Sequence, ActivateError>,
    },
    ProlongActivation,
    Update {
        config: VolumeConfig,
    },
    Read {
        view: View,
        first: BlockIndex,
        count: u32,
        answer: Answer<Bytes, VolumeError>,
        permit: OwnedSemaphorePermit,
    },
    Write {
        first: BlockIndex,
        count: u32,
        content: Option<HashedBlocks>,
        answer: Answer<(), VolumeError>,
        permit: OwnedSemaphorePermit,
    },
    Op {
        op: VolumeOp,
        answer: Answer<Tail, VolumeError>,
    },
    Query {
        look: BlockQuery,
        answer: Answer<QueryResult, VolumeError>,
    },
    Repair {
        store: StoreId,
        first: BlockIndex,
        data: Bytes,
        answer: Answer<(), VolumeError>,
    },
    Flush {
        answer: Answer<(), VolumeError>,
    },
    Drain {
        answer: Answer<Sequence, VolumeError>,
    },
    HandOver {
        answer: Answer<Continuation, VolumeError>,
    },
    Resume,
    RenewLease {
        process: Epoch,
        sent_ns: u64,
        granted: OnLease,
    },
    Unreadable {
        answer: Answer<Vec<BlockIndex>, VolumeError>,
    },
    Close {
        closed: oneshot::Sender<()>,
    },
}

/// The channel on which a caller awaits the result of its volume command.
enum Waiter {
    Activate(Answer<Sequence, ActivateError>),
    Read(Answer<Bytes, VolumeError>),
    Done(Answer<(), VolumeError>),
    Op(Answer<Tail, VolumeError>),
    Query(Answer<QueryResult, VolumeError>),
    Drain(Answer<Sequence, VolumeError>),
    HandOver(Answer<Continuation, VolumeError>),
}

impl Waiter {
    /// Delivers a reply. Send errors are ignored, because the waiter may have been cancelled.
    fn complete(self, reply: Reply) {
        match (self, reply) {
            (Self::Activate(answer), Reply::Activated(result)) => _ = answer.send(result),
            (Self::Read(answer), Reply::Read(result)) => _ = answer.send(result),
            (Self::Done(answer), Reply::Done(result)) => _ = answer.send(result),
            (Self::Op(answer), Reply::Operated(result)) => _ = answer.send(result),
            (Self::Query(answer), Reply::Queried(result)) => _ = answer.send(result),
            (Self::Drain(answer), Reply::Drained(result)) => _ = answer.send(result),
            (Self::HandOver(answer), Reply::HandedOver(result)) => _ = answer.send(result),
            (_, reply) => unreachable!("{reply:?} answers another command"),
        }
    }
}

/// A command that was passed to the volume owner and awaits its reply.
struct PendingCommand {
    waiter: Waiter,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The link task and current connection for one replica.
struct Route {
    task: AbortHandle,
    /// The current connection to the replica; `None` while disconnected.
    connection: Option<(Generation, FrameSender)>,
}

/// The task that runs the owner of one volume.
pub struct VolumeTask {
    owner: Owner,
    messages: mpsc::Receiver<Message>,
    events: mpsc::Sender<LinkEvent>,
    inbox: mpsc::Receiver<LinkEvent>,
    published: watch::Sender<VolumeStatus>,
    resyncs: ResyncSender,
    generations: Arc<AtomicU64>,
    traffic: Arc<Traffic>,
    routes: HashMap<StoreId, Route>,
    tasks: JoinSet<()>,
    pending: HashMap<CommandId, PendingCommand>,
    next_command: u64,
    opened: Instant,
    on_lease: Option<OnLease>,
}

impl VolumeTask {
    /// Creates the async task that drives the owner of a volume that is not active yet.
    pub fn new(
        owner: Owner,
        messages: mpsc::Receiver<Message>,
        (published, resyncs): (watch::Sender<VolumeStatus>, ResyncSender),
        traffic: Arc<Traffic>,
    ) -> Self {
        let (events, inbox) = mpsc::channel(EVENTS_MAX);
        Self {
            owner,
            messages,
            events,
            inbox,
            published,
            resyncs,
            generations: Arc::default(),
            traffic,
            routes: HashMap::new(),
            tasks: JoinSet::new(),
            pending: HashMap::new(),
            next_command: 0,
            opened: Instant::now(),
            on_lease: None,
        }
    }

    /// Runs until the volume is closed or all handles are dropped.
    pub async fn run(mut self, config: VolumeConfig) {
        self.command(Command::Update { config }, None);
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut messages = Vec::with_capacity(FRAMES_MAX);
        loop {
            tokio::select! {
                count = self.messages.recv_many(&mut messages, FRAMES_MAX) => {
                    if count == 0 {
                        return self.command(Command::Close, None);
                    }
                    if let ControlFlow::Break(closed) = self.take_messages(messages.drain(..)) {
                        // Confirm the close. Ignore a send error, since the caller may have stopped waiting.
                        let _ = closed.send(());
                        return;
                    }
                }
                Some(event) = self.inbox.recv() => self.event(event),
                _ = ticks.tick() => {
                    self.apply(Input::Tick);
                    self.publish_resyncs();
                }
            }
        }
    }

    /// Processes a batch of messages from the volume's handles. Returns `Break` if one of them closed the volume.
    fn take_messages(&mut self, messages: impl Iterator<Item = Message>) -> ControlFlow<oneshot::Sender<()>> {
        let mut commands = Vec::with_capacity(FRAMES_MAX);
        for message in messages {
            if let Message::Close { closed } = message {
                self.apply_all(commands);
                self.command(Command::Close, None);
                return ControlFlow::Break(closed);
            }
            if let Message::Unreadable { answer } = message {
                // Ignore a failed send: the caller may have stopped waiting for the answer.
                let _ = answer.send(Ok(self.owner.unreadable_blocks()));
                continue;
            }
            if let Message::RenewLease { process, sent_ns, granted } = message {
                self.on_lease = Some(granted);
                for (_, frames) in self.routes.values().filter_map(|route| route.connection.as_ref()) {
                    frames.send(Request::RenewLease { process, sent_ns }, Bytes::new());
                }
                continue;
            }
            commands.push(self.message(message));
        }
        self.apply_all(commands);
        ControlFlow::Continue(())
    }

    fn message(&mut self, message: Message) -> Input {
        let (command, waiter, permit) = match message {
            Message::Activate { config, start, answer } => {
                (Command::Activate { config, start }, Waiter::Activate(answer), None)
            }
            Message::Read { view, first, count, answer, permit } => {
                (Command::Read { view, first, count }, Waiter::Read(answer), Some(permit))
            }
            Message::Op { op, answer } => (Command::Op { op }, Waiter::Op(answer), None),
            Message::Query { look, answer } => (Command::Query { look }, Waiter::Query(answer), None),
            Message::Repair { store, first, data, answer } => {
                (Command::Repair { store, first, data }, Waiter::Done(answer), None)
            }
            Message::Write { first, count, content, answer, permit } => {
                (Command::Write { first, count, content }, Waiter::Done(answer), Some(permit))
            }
            Message::Flush { answer } => (Command::Flush, Waiter::Done(answer), None),
            Message::Drain { answer } => (Command::Drain, Waiter::Drain(answer), None),
            Message::HandOver { answer } => (Command::HandOver, Waiter::HandOver(answer), None),
            Message::Update { config } => return self.input(Command::Update { config }, None),
            Message::ProlongActivation => return self.input(Command::ProlongActivation, None),
            Message::Resume => return self.input(Command::Resume, None),
            Message::Close { .. } | Message::Unreadable { .. } | Message::RenewLease { .. } => {
                unreachable!("the caller handles these")
            }
        };
        self.input(command, Some(PendingCommand { waiter, _permit: permit }))
    }

    fn input(&mut self, command: Command, waits: Option<PendingCommand>) -> Input {
        let id = CommandId(self.next_command);
        self.next_command += 1;
        if let Some(waits) = waits {
            self.pending.insert(id, waits);
        }
        Input::Command { id, command }
    }

    fn command(&mut self, command: Command, waits: Option<PendingCommand>) {
        let input = self.input(command, waits);
        self.apply(input);
    }

    fn event(&mut self, event: LinkEvent) {
        let LinkEvent { store, generation, kind } = event;
        let Some(route) = self.routes.get_mut(&store) else { return };
        match kind {
            LinkEventKind::Up { incarnation, frames } => {
                route.connection = Some((generation, frames));
                self.apply(Input::Connected { store, generation, incarnation });
            }
            LinkEventKind::Down => {
                route.connection.take_if(|(current, _)| *current == generation);
                self.apply(Input::Disconnected { store, generation });
            }
            LinkEventKind::Frames(frames) => {
                for frame in &frames {
                    if let Response::Answer { answer: wire::Answer::Lease { sent_ns, grant }, .. } =
                        frame.header
                        && let Some(granted) = &self.on_lease
                    {
                        granted(sent_ns, grant);
                    }
                }
                let received = frames.into_iter().map(|Frame { header: response, data }| Input::Received {
                    store,
                    generation,
                    response,
                    data,
                });
                self.apply_all(received);
            }
        }
    }

    fn apply(&mut self, input: Input) {
        self.apply_all([input]);
    }

    fn apply_all(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let outputs = self.owner.handle(self.opened.elapsed(), inputs);
        // Publish the owner's status before sending replies, so that a caller that gets a reply never reads an older
        // status.
        let status = self.owner.status();
        self.published.send_if_modified(|old| std::mem::replace(old, status) != status);
        outputs.into_iter().for_each(|output| self.perform(output));
    }

    /// Publishes the volume's resync progress and faults. Called only on timer ticks, because it is too expensive to
    /// run after every input.
    fn publish_resyncs(&self) {
        let now = (self.owner.resyncs(), self.owner.faults());
        self.resyncs.send_if_modified(|before| {
            let is_new = *before != now;
            *before = now;
            is_new
        });
    }

    fn perform(&mut self, output: Output) {
        match output {
            Output::Connect { store, route } => {
                let sent = self.traffic.to(store);
                let link = LinkTask::new(store, route, self.events.clone(), self.generations.clone(), sent);
                let task = self.tasks.spawn(link.run());
                let replaced = self.routes.insert(store, Route { task, connection: None });
                replaced.into_iter().for_each(|route| route.task.abort());
                while self.tasks.try_join_next().is_some() {}
            }
            Output::Disconnect { store } => {
                self.routes.remove(&store).into_iter().for_each(|route| route.task.abort());
            }
            Output::Drop { store, generation } => {
                if let Some(route) = self.routes.get_mut(&store) {
                    route.connection.take_if(|(current, _)| *current == generation);
                }
            }
            Output::Send { store, generation, request, data } => self.send(store, generation, request, data),
            Output::Reply { id, reply } => {
                if let Some(under_way) = self.pending.remove(&id) {
                    under_way.waiter.complete(reply);
                }
            }
        }
    }

    fn send(&self, store: StoreId, generation: Generation, request: Request, data: Bytes) {
        let connection = self.routes.get(&store).and_then(|route| route.connection.as_ref());
        if let Some((_, frames)) = connection.filter(|(current, _)| *current == generation) {
            frames.send(request, data);
        }
    }
}
