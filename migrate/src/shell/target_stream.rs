//! Receives a hypervisor's stream and relays it to the target's hypervisor.

use super::{
    LinkEvents, RELAY_BYTES,
    copier::{TargetContext, TargetCopier},
    endpoint,
    target_link::Inlet,
};
use crate::{
    machine::VmError,
    stream::{StreamTarget, into_async},
    target::{TargetCommand, TargetEvent, TargetFailure},
    wire::STREAM_ROUND,
};
use quinn::{Connection, RecvStream};
use std::sync::Arc;
use tokio::{io::AsyncWriteExt as _, sync::mpsc, task::spawn_blocking};

pub(super) struct StreamReceiver<V> {
    vm: Arc<V>,
    context: TargetContext,
    inlet: mpsc::Sender<(Vec<u8>, RecvStream)>,
    streams: Option<mpsc::Receiver<(Vec<u8>, RecvStream)>>,
}

impl<V: StreamTarget> StreamReceiver<V> {
    pub(super) fn new(vm: Arc<V>, context: TargetContext) -> Self {
        let (inlet, streams) = mpsc::channel(1);
        Self { vm, context, inlet, streams: Some(streams) }
    }

    fn receive(&mut self) {
        let Some(mut streams) = self.streams.take() else { return };
        let (vm, events) = (self.vm.clone(), self.context.events.clone());
        tokio::spawn(async move {
            let Some((layout, mut stream)) = streams.recv().await else { return };
            drop(streams);
            let event = match relay(vm, layout, &mut stream, &events).await {
                Ok(Some(event)) => event,
                Ok(None) => return,
                Err(error) => TargetEvent::Failed(TargetFailure::State { error: error.to_string() }),
            };
            let _ = events.send(event).await;
            // Dropping the stream now could fail the source's write before it learns the reason.
            events.closed().await;
        });
    }
}

impl<V: StreamTarget> TargetCopier for StreamReceiver<V> {
    fn inlet(&self) -> Inlet {
        Inlet::Stream(self.inlet.clone())
    }

    fn execute(&mut self, command: TargetCommand, connection: Option<&Connection>) {
        match command {
            TargetCommand::Receive { .. } => {
                connection.into_iter().for_each(endpoint::size_receive_window);
                self.receive();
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

/// Feeds `stream` to the hypervisor. Returns `None` if the link fails, which the reader of the control stream reports.
async fn relay<V: StreamTarget>(
    vm: Arc<V>,
    layout: Vec<u8>,
    stream: &mut RecvStream,
    events: &LinkEvents<TargetEvent>,
) -> Result<Option<TargetEvent>, VmError> {
    let failed = |error: std::io::Error| VmError::new("receive its migration stream", error);
    let starting = vm.clone();
    let socket =
        spawn_blocking(move || starting.launch(&layout)).await.map_err(|error| failed(error.into()))??;
    let mut socket = into_async(socket).map_err(failed)?;
    let _ = events.send(TargetEvent::Launched).await;
    let mut buffer = vec![0; RELAY_BYTES];
    let written = loop {
        let Ok(read) = stream.read(&mut buffer).await else { return Ok(None) };
        let Some(bytes) = read else { break socket.shutdown().await };
        if let Err(error) = socket.write_all(&buffer[..bytes]).await {
            break Err(error);
        }
    };
    // The hypervisor's error explains a failed write, so it comes first.
    spawn_blocking(move || vm.wait_loaded()).await.map_err(|error| failed(error.into()))??;
    written.map_err(failed)?;
    Ok(Some(TargetEvent::RoundApplied { round: STREAM_ROUND }))
}
