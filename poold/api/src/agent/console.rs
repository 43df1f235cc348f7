//! Serial consoles, screens and statistics of the VM processes on this host.

use super::{ConsoleStream, ScreenStream};
use poold_host::supervisor::{Machine, MachineError, ProcessView, SavedConsole, Supervisor};
use poold_host::time_series::{Traffic, traffic_of};
use proto::{
    ProcessState, VmId,
    limits::CONSOLE_RING_BYTES,
    v1::{
        AgentConsole, AgentConsoleType, AgentExecCall, AgentKeptConsole, AgentScreen, AgentScreenInput,
        ChangeGuestRequest, ContainerOutput, MachineStats, MachineTypeRequest, NicStats, ScreenInputResponse,
    },
};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// Polling interval for a followed console, short enough to be imperceptible.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);

/// How long a request waits for the output of an exiting process to be saved.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Chunks of live output queued for a slow reader; later output stays in the VM process's ring buffer.
const QUEUED_CHUNKS: usize = 16;

/// Returns all console output buffered by the VM's process, oldest byte first.
///
/// # Errors
/// The VM has no process on this host, or the process does not answer.
pub async fn log(supervisor: &Supervisor, vm: VmId) -> Result<AgentConsole, Status> {
    let machine = machine_of(supervisor, vm)?;
    let mut log: Option<AgentConsole> = None;
    let mut offset = 0;
    loop {
        let piece = read(&machine, offset).await?;
        offset = piece.offset + piece.data.len() as u64;
        let ended = piece.data.is_empty();
        match &mut log {
            // Append contiguous output. After a gap, discard what was read so far: the ring buffer has overwritten the
            // output in between.
            Some(log) if log.offset + log.data.len() as u64 == piece.offset => log.data.extend(piece.data),
            _ => log = Some(piece),
        }
        match log {
            Some(log) if ended || log.data.len() >= CONSOLE_RING_BYTES => return Ok(log),
            _ => {}
        }
    }
}

/// Returns the console output saved from the VM's last exited process on this host; empty if there is none.
///
/// # Errors
/// The saved output can't be read from disk.
pub async fn kept(supervisor: &Supervisor, vm: VmId) -> Result<AgentKeptConsole, Status> {
    // The pool reports a VM as stopped just before its process is removed and its output is saved.
    let is_ending = |process: &ProcessView| {
        process.key.is_of(vm)
            && process.status.as_ref().is_some_and(|status| status.state == ProcessState::Stopped)
    };
    let (mut changed, deadline) = (supervisor.changed(), Instant::now() + SAVE_TIMEOUT);
    while supervisor.processes().iter().any(is_ending)
        || supervisor.gone_processes().iter().any(|(key, _)| key.is_of(vm))
    {
        if !matches!(timeout_at(deadline, changed.changed()).await, Ok(Ok(()))) {
            break;
        }
    }
    let supervisor = supervisor.clone();
    let read = tokio::task::spawn_blocking(move || supervisor.kept_console(vm)).await;
    let kept = read.map_err(|error| Status::unavailable(error.to_string()))?;
    let kept = kept.map_err(|error| {
        Status::unavailable(format!("can't read the last console output of {vm}: {error}"))
    })?;
    let message = |kept: SavedConsole| AgentKeptConsole {
        data: kept.data,
        offset: kept.offset,
        epoch: kept.key.epoch.0,
        container: kept.container,
    };
    Ok(kept.map(message).unwrap_or_default())
}

/// Streams new console output until the process exits or the reader disconnects. The first chunk is empty and carries
/// the start offset.
///
/// # Errors
/// The VM has no process on this host, or the process does not answer.
pub async fn follow(supervisor: &Supervisor, vm: VmId) -> Result<ConsoleStream, Status> {
    let machine = machine_of(supervisor, vm)?;
    let status = machine.status().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut offset = status.console_bytes;
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS);
    tokio::spawn(async move {
        if sender.send(Ok(AgentConsole { data: Vec::new(), offset })).await.is_err() {
            return;
        }
        while let Ok(piece) = read(&machine, offset).await {
            offset = piece.offset + piece.data.len() as u64;
            if piece.data.is_empty() {
                tokio::select! {
                    () = tokio::time::sleep(FOLLOW_INTERVAL) => {}
                    () = sender.closed() => return,
                }
            } else if sender.send(Ok(piece)).await.is_err() {
                return;
            }
        }
    });
    Ok(Box::pin(ReceiverStream::new(receiver)))
}

/// Sends input to the VM's console. Returns the offset of the first byte not yet accepted.
///
/// # Errors
/// The VM has no process on this host, or the process accepts no input in its current state.
pub async fn type_in(supervisor: &Supervisor, request: AgentConsoleType) -> Result<u64, Status> {
    let AgentConsoleType { vm_id, session, offset, data } = request;
    let machine = machine_of(supervisor, VmId(vm_id))?;
    let typed = machine.console_type(MachineTypeRequest { session, offset, data }).await;
    // Report a retryable error: a VM that is starting or migrating will accept input shortly, here or on another host.
    typed.map_err(|error| Status::unavailable(error.to_string()))
}

/// Connects a viewer to the VM's screen.
///
/// # Errors
/// The VM does not run on this host now, or its screen has too many connections.
pub async fn screen(supervisor: &Supervisor, open: AgentScreen) -> Result<ScreenStream, Status> {
    let machine =
        machine_of(supervisor, VmId(open.vm_id)).map_err(|status| Status::unavailable(status.message()))?;
    match machine.screen(open.request.unwrap_or_default()).await {
        Ok(output) => Ok(Box::pin(output)),
        Err(MachineError::Refused { cause, .. }) => Err(Status::resource_exhausted(cause)),
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

/// Sends a viewer's input to the VM's screen.
///
/// # Errors
/// The session is not open on this host, or the VM's process does not answer.
pub async fn screen_input(
    supervisor: &Supervisor,
    input: AgentScreenInput,
) -> Result<ScreenInputResponse, Status> {
    let sent =
        machine_of(supervisor, VmId(input.vm_id))?.screen_input(input.request.unwrap_or_default()).await;
    sent.map_err(|error| match error {
        MachineError::Refused { cause, .. } => Status::not_found(cause),
        error => Status::unavailable(error.to_string()),
    })
}

/// Returns the VM's cumulative statistics, including its NIC traffic.
///
/// # Errors
/// The VM has no process on this host, or the process has not built the VM yet or does not answer.
pub async fn stats(supervisor: &Supervisor, vm: VmId) -> Result<MachineStats, Status> {
    let key = process_of(supervisor, vm)?.key;
    let machine = machine_of(supervisor, vm)?;
    let stats = machine.stats().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let nic = |traffic: Traffic| NicStats {
        received_bytes: traffic.received_bytes,
        received_packets: traffic.received_packets,
        sent_bytes: traffic.sent_bytes,
        sent_packets: traffic.sent_packets,
        ..NicStats::default()
    };
    Ok(MachineStats { nics: traffic_of(key).into_iter().map(nic).collect(), ..stats })
}

/// Asks the VM's guest agent to apply a change.
///
/// # Errors
/// The VM has no process on this host, or the guest agent fails.
pub async fn change_guest(
    supervisor: &Supervisor,
    vm: VmId,
    request: ChangeGuestRequest,
) -> Result<(), Status> {
    let changed = machine_of(supervisor, vm)?.change_guest(request).await;
    changed.map(drop).map_err(|error| match error {
        // If the VM process refused the change, pass its message on unchanged, since it already tells the operator what
        // to do.
        MachineError::Refused { cause, .. } => Status::failed_precondition(cause),
        error => Status::unavailable(error.to_string()),
    })
}

/// Passes a call to a container's agent.
///
/// # Errors
/// The container does not run on this host now, or its agent refuses the call.
pub async fn exec(supervisor: &Supervisor, request: AgentExecCall) -> Result<ContainerOutput, Status> {
    let machine = machine_of(supervisor, VmId(request.vm_id))
        .map_err(|status| Status::unavailable(status.message()))?;
    machine.exec(request.call.unwrap_or_default()).await
}

async fn read(machine: &Machine, offset: u64) -> Result<AgentConsole, Status> {
    let piece = machine.console_read(offset).await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(AgentConsole { data: piece.data, offset: piece.offset })
}

/// Selects the VM process that serves the console: the newest one that is not the target of a migration.
pub fn process_of(supervisor: &Supervisor, vm: VmId) -> Result<ProcessView, Status> {
    let mut processes = supervisor.processes();
    processes.retain(|process| process.key.is_of(vm));
    let is_incoming = |process: &ProcessView| {
        process.status.as_ref().is_some_and(|status| status.state == ProcessState::Incoming)
    };
    // Pick the process with the highest epoch, skipping a migration target unless the VM has no other process.
    let chosen = processes.iter().rev().find(|process| !is_incoming(process)).or(processes.last());
    chosen.cloned().ok_or_else(|| Status::failed_precondition(format!("{vm} has no process on this host")))
}

fn machine_of(supervisor: &Supervisor, vm: VmId) -> Result<Machine, Status> {
    let process = process_of(supervisor, vm)?;
    // The process may have exited since `process_of` found it.
    supervisor
        .machine(process.key)
        .ok_or_else(|| Status::failed_precondition(format!("{} has just exited", process.key)))
}
