//! `poold-vm`: the process that runs one VM, serves one volume that no VM uses, or performs one image download
//! ([`download`]).
//!
//! ```text
//!  daemon ──gRPC, unix socket──▶ frame: requests, phases, lease, stop
//!                                  ├─ vm: lifecycle, devices, migration, suspend ─┬─ engine: runs the guest
//!                                  │                                              └─ guest_agent, container
//!                                  ├─ nbd_export: serves a volume without a VM
//!                                  └─ volumes: the owner's side of the replicated store
//! ```
//! Before any of this runs, the process enters a sandbox: see [`confine`].
//!
//! Invariants: the process outlives the daemon and needs it only for leases and decisions; a process directory is used
//! once, so an epoch never runs twice; the process ends when its VM does.

mod confine;
mod container;
mod directory;
mod download;
mod engine;
mod frame;
mod guest_agent;
mod nbd_export;
mod request;
mod vm;
mod volumes;

use anyhow::Context as _;
use clap::Parser;
use confine::{ConfineArguments, SandboxPaths};
use directory::Directory;
use engine::qemu::{Keeper, QemuArguments};
use frame::service::{MachineService, REQUESTS_MAX};
use frame::{Run as _, Workload};
use guest_io::ConsoleRing;
use guest_memory::memory_file::make_early;
use nbd_export::VolumeProcess;
use proto::StopMode;
use proto::limits::GRPC_MESSAGE_BYTES_MAX;
use proto::v1::machine_server::MachineServer;
use request::{GuestShutdownTimeout, Request};
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnixListenerStream;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use vm::migration::retained_memory::RetainedMemory;
use vm::{Process, StartupResources, TapInbox, devices::nics};

/// Worker threads of the async runtime that handles requests. vCPUs, volumes and migrations have their own threads.
const WORKER_THREADS: usize = 2;

/// The HTTP/2 window and maximum frame size for the daemon. A message that arrives in several frames is copied again.
const WINDOW_BYTES: u32 = 4 << 20;

/// Time allowed for sending the last replies at exit. Streams that are still open afterwards are cut.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(300);

/// Runs one virtual machine for the daemon `poold`, which starts it. Not meant to be started by hand.
#[derive(Debug, Parser)]
#[command(name = "poold-vm", version)]
struct Arguments {
    /// Working directory of this process; each process needs a new one.
    #[arg(long)]
    dir: PathBuf,
    /// Sandbox settings.
    #[command(flatten)]
    confine: ConfineArguments,
    #[command(flatten)]
    qemu: QemuArguments,
    /// File descriptor of an open tap device for the next NIC; may be repeated.
    #[arg(long = "tap", value_name = "FD")]
    taps: Vec<RawFd>,
    /// Serve a volume instead of a VM.
    #[arg(long)]
    volume: bool,
    /// Download an image instead, talking to the daemon over standard input.
    #[arg(long, conflicts_with = "volume")]
    download: bool,
    /// With --download: unpack a container image, using this directory for temporary files.
    #[arg(long, value_name = "DIR", requires = "download")]
    unpack: Option<PathBuf>,
    /// File descriptor of the VM's memory image that this host has retained.
    #[arg(long, requires = "kept_index_fd")]
    kept_memory_fd: Option<RawFd>,
    /// File descriptor of the page hash index of the retained memory image.
    #[arg(long, requires = "kept_memory_fd")]
    kept_index_fd: Option<RawFd>,
}

fn main() -> ExitCode {
    let filter = std::env::var("RUST_LOG").ok().filter(|words| !words.is_empty());
    let filter: Option<Targets> = filter.and_then(|words| words.parse().ok());
    let filter = filter.unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO));
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false);
    tracing_subscriber::registry().with(filter).with(lines).init();
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    if let Some(work) = &arguments.unpack {
        return download::unpack(&arguments.dir, work);
    }
    if arguments.download {
        return download::run(&arguments.dir, &arguments.confine);
    }
    let kept = arguments.kept_memory_fd.zip(arguments.kept_index_fd);
    let kept = kept.map(|(memory, index)| RetainedMemory::inherit(memory, index)).transpose()?;
    let has_qemu = arguments.qemu.qemu.is_some();
    // QEMU needs a second file for hot-plugged memory.
    let mut memory_files = make_early(if arguments.volume { 0 } else { 1 + usize::from(has_qemu) })?;
    // Where no such files can be made, the retained memory is a memfd too, which QEMU's sandbox does not restrict.
    if let Some(kept) = kept.as_ref().filter(|_| !memory_files.is_empty()) {
        memory_files.push(kept.file().try_clone()?);
    }
    // SAFETY: no thread has been started yet.
    let keeper = has_qemu.then(|| unsafe { Keeper::fork(&arguments.dir, &arguments.qemu, &memory_files) });
    drop(memory_files);
    let keeper = keeper.transpose().context("start QEMU's keeper")?.map(Arc::new);
    storage::heap::tune_allocator();
    let views = if arguments.volume {
        // Don't sandbox a volume process: it runs no guest, and must listen on whatever address the operator chooses.
        SandboxPaths::unconfined(&arguments.dir)
    } else {
        engine::open_host_devices();
        migrate::SOCKETS.fill();
        storage::CLIENT_SOCKETS.fill();
        confine::enter(&arguments.dir, &arguments.confine).context("confine this process")?
    };
    let directory = Directory::claim(views.own())?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        // A volume's own thread limits a transfer, so a second worker would only add wake-ups.
        .worker_threads(if arguments.volume { 1 } else { WORKER_THREADS })
        .enable_all()
        .build()
        .context("start the runtime")?;
    let taps = nics::inherited(&arguments.taps)?;
    let console = ConsoleRing::default();
    if arguments.volume {
        let process = VolumeProcess::new(arguments.dir.clone());
        return runtime.block_on(serve(&directory, console, process));
    }
    let inbox = TapInbox::open(&views.own().join("taps.sock")).context("listen for taps")?;
    let process = Process::new(console.clone(), StartupResources { views, inbox, taps, kept, keeper });
    runtime.block_on(serve(&directory, console, process))
}

/// Returns a task that shuts the guest down cleanly on SIGTERM, which systemd sends when the host shuts down.
fn shut_down_at_signal(
    requests: mpsc::Sender<Request>,
) -> anyhow::Result<impl Future<Output = ()> + Send + use<>> {
    let mut signals = signal(SignalKind::terminate()).context("listen for signals")?;
    Ok(async move {
        while signals.recv().await.is_some() {
            tracing::info!("received SIGTERM: shutting down the guest");
            // Discard the reply to the stop request, because the process exits once the guest has stopped.
            let (reply, _) = oneshot::channel();
            if requests
                .send(Request::Stop(StopMode::Shutdown, GuestShutdownTimeout::default(), reply))
                .await
                .is_err()
            {
                return;
            }
        }
    })
}

/// Serves the control socket until the workload has ended, then exits the process.
async fn serve(
    directory: &Directory,
    console: ConsoleRing,
    mut process: impl Workload,
) -> anyhow::Result<()> {
    let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
    tokio::spawn(shut_down_at_signal(requests.clone())?);
    let service = MachineService::new(requests, process.status(), console.clone());
    let socket = directory.listen()?;
    let (over, is_over) = oneshot::channel::<()>();
    let server = tonic::transport::Server::builder()
        .max_frame_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .add_service(MachineServer::new(service).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX))
        .serve_with_incoming_shutdown(UnixListenerStream::new(socket), async {
            // Shut the server down when the sender fires or is dropped.
            let _ = is_over.await;
        });
    let mut server = tokio::spawn(server);
    tracing::info!(pid = std::process::id(), "serving");
    tokio::select! {
        () = process.run(inbox) => {}
        ended = &mut server => {
            ended.context("the control service panicked")?.context("serve the control socket")?;
            anyhow::bail!("the control service exited unexpectedly");
        }
    }
    drop(over);
    if tokio::time::timeout(GOODBYE_TIMEOUT, server).await.is_err() {
        tracing::debug!("a client was still connected at exit");
    }
    if let Err(error) = directory.save_console(&console) {
        tracing::warn!(%error, "can't save the guest's last console output");
    }
    // Exit without running destructors, so that a hung vCPU or device can't keep the process alive.
    std::process::exit(0)
}
