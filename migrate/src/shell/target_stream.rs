//! Receives a hypervisor's stream and relays it to the target's hypervisor.

use super::{
    LinkEvents,
    copier::{TargetContext, TargetCopier},
    endpoint, run_relay,
    stripes::StripeReader,
    target_link::{Inlet, StreamInlet},
};
use crate::{
    machine::VmError,
    stream::{StreamTarget, into_async},
    target::{TargetCommand, TargetEvent, TargetFailure},
    wire::{Pieces, STREAM_ROUND},
};
use quinn::{Connection, RecvStream};
use sockets::StreamReader;
use std::{
    io::{self, IoSlice},
    sync::Arc,
};
use tokio::{
    io::AsyncWriteExt as _,
    net::UnixStream,
    sync::{mpsc, oneshot},
    task::spawn_blocking,
};

/// Receives the stream, unless the source announces pages.
pub(super) struct StreamReceiver<V, P> {
    vm: Arc<V>,
    pages: P,
    takes_pages: bool,
    context: TargetContext,
    inlet: StreamInlet,
    streams: Option<mpsc::Receiver<(Vec<u8>, RecvStream)>>,
}

impl<V: StreamTarget, P> StreamReceiver<V, P> {
    pub(super) fn new(vm: Arc<V>, pages: P, context: TargetContext) -> Self {
        let (head, streams) = mpsc::channel(1);
        let inlet = StreamInlet { head, stripes: Arc::default() };
        Self { vm, pages, takes_pages: false, context, inlet, streams: Some(streams) }
    }

    fn receive(&mut self, connections: u8) {
        let Some(mut streams) = self.streams.take() else { return };
        let (vm, TargetContext { events, meter, .. }) = (self.vm.clone(), self.context.clone());
        let (senders, queues) = (0..connections).map(|_| mpsc::channel(1)).unzip();
        self.inlet.stripes.get_or_init(|| senders);
        let stripes = (connections > 1).then_some(StripeReader(queues));
        tokio::spawn(async move {
            let report = events.clone();
            let failure = |error: String| TargetEvent::Failed(TargetFailure::State { error });
            let relaying = async move {
                let Some((layout, stream)) = streams.recv().await else { return };
                drop(streams);
                let mut input = Input { first: StreamReader::new(stream), stripes };
                let event = match relay(vm, layout, &mut input, &events).await {
                    Ok(Some(event)) => event,
                    Ok(None) => return,
                    Err(error) => failure(error.to_string()),
                };
                let _ = events.send(event).await;
                // Dropping the streams now could fail the source's write before it learns the reason.
                events.closed().await;
            };
            if let Err(error) = run_relay(connections, &meter, relaying).await {
                let _ = report.send(failure(error.to_string())).await;
            }
        });
    }
}

/// The QUIC streams on which a hypervisor's stream arrives.
struct Input {
    first: StreamReader,
    stripes: Option<StripeReader>,
}

impl Input {
    /// Returns the next bytes, which are empty at the end, or `None` if the link has failed.
    async fn read(&mut self) -> Option<Pieces> {
        if let Some(stripes) = &mut self.stripes {
            return stripes.read().await;
        }
        match self.first.fill_to(1).await {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => None,
            _ => Some(std::mem::take(&mut self.first.received)),
        }
    }
}

async fn write_all(socket: &mut UnixStream, mut pieces: Pieces) -> io::Result<()> {
    while !pieces.is_empty() {
        let slices: Vec<_> = pieces.buffers().map(|piece| IoSlice::new(piece)).collect();
        let written = socket.write_vectored(&slices).await?;
        pieces.consume(written, drop);
    }
    Ok(())
}

impl<V: StreamTarget, P: TargetCopier> TargetCopier for StreamReceiver<V, P> {
    fn inlet(&self) -> Inlet {
        Inlet { stream: Some(self.inlet.clone()), ..self.pages.inlet() }
    }

    fn start_again(&mut self) -> oneshot::Receiver<()> {
        self.takes_pages = false;
        self.pages.start_again()
    }

    fn execute(&mut self, command: TargetCommand, connection: Option<&Connection>) {
        self.takes_pages |= matches!(command, TargetCommand::Launch(_));
        match command {
            command if self.takes_pages => self.pages.execute(command, connection),
            TargetCommand::Receive { connections, .. } => {
                if let Some(connection) = connection {
                    endpoint::size_receive_window(connection, connections);
                }
                self.receive(connections);
            }
            TargetCommand::LoadState(bytes) => {
                let vm = self.vm.clone();
                self.context.load_state(move || vm.load_state(&bytes));
            }
            // Only a source that sends pages causes other commands, and its first bulk stream fails the migration.
            _ => {}
        }
    }
}

/// Feeds `input` to the hypervisor. Returns `None` if the link fails, which the reader of the control stream reports.
async fn relay<V: StreamTarget>(
    vm: Arc<V>,
    layout: Vec<u8>,
    input: &mut Input,
    events: &LinkEvents<TargetEvent>,
) -> Result<Option<TargetEvent>, VmError> {
    let failed = |error: io::Error| VmError::new("receive its migration stream", error);
    let starting = vm.clone();
    let socket =
        spawn_blocking(move || starting.launch(&layout)).await.map_err(|error| failed(error.into()))??;
    let mut socket = into_async(socket).map_err(failed)?;
    let _ = events.send(TargetEvent::Launched).await;
    let written = loop {
        let Some(pieces) = input.read().await else { return Ok(None) };
        if pieces.is_empty() {
            break socket.shutdown().await;
        }
        if let Err(error) = write_all(&mut socket, pieces).await {
            break Err(error);
        }
    };
    // The hypervisor's error explains a failed write, so it comes first.
    spawn_blocking(move || vm.wait_loaded()).await.map_err(|error| failed(error.into()))??;
    written.map_err(failed)?;
    Ok(Some(TargetEvent::RoundApplied { round: STREAM_ROUND }))
}
