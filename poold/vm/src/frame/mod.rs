//! Framework shared by VM processes and volume processes: request handling, phases, lease and fencing.
//!
//! ```text
//!  daemon ──gRPC──▶ service ──Request──▶ Run::run ──▶ common to all processes: configure, start, extend the lease, stop
//!                      ▲                    │ └─────▶ Workload: specific to a VM or a volume
//!                      └── MachineStatus ◀──┘
//!                      lease ◀── fence ──▶ gate ──▶ vCPUs, or the clients of a volume
//! ```
//! - [`run`]: the main task of a process, which owns its state and handles requests and events one at a time.
//! - [`workload`]: the trait that each kind of process implements. [`state`]: the process's phase and reported status.
//! - [`lease`], [`fence`], [`gate`]: the lease deadline, the thread that enforces it, and the set of reasons that pause
//!   the vCPUs. [`io_gate`]: holds back I/O without a lease.
//! - [`service`]: the gRPC control socket. [`stop`]: shutdown of the volumes when a process ends.
//!
//! Invariants: the main task never waits for a volume, a peer, a device or the guest, so it can forward a lease
//! extension at any time. Such work runs in its own task and reports back with an event; nothing that the main task
//! calls is `async`. Only the gate decides whether the workload runs, never the phase.

pub mod clock;
pub mod fence;
pub mod gate;
mod guest_lease;
pub mod io_gate;
pub mod lease;
pub mod run;
mod screens;
pub mod service;
pub mod state;
pub mod stop;
pub mod workload;

pub use run::Run;
pub use state::{Event, Frame};
pub use workload::{Configured, Workload};
