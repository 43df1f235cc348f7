//! Host leases, which determine which hosts may run VMs and until when. A VM process whose lease expires fences itself.
//!
//! ```text
//!  client (each host) ──Renew──▶ service ──▶ leader task (LeaseTable) ──Propose──▶ HostLost, HostReturned, …
//!     │ deadline = send time + TTL granted        │ planner::plan ──Propose──▶ RecoverVm, ExpireTask, …
//!     ▼
//!  pass_task ──ExtendLease──▶ each VM process
//! ```
//! - [`client`]: renews this host's lease and forwards its deadline to the VM processes.
//! - [`clocks`]: agreement on wall-clock time, piggybacked on lease renewals.
//! - [`decisions`]: batches the leader's proposals.
//! - [`fencing`]: turns fencing off and on with the pool's recovery.
//! - [`leader`]: the Raft leader's side: granting leases, failure detection and planning.
//! - [`service`]: gRPC `LeaseService`.
//!
//! Invariants: a deadline counts from the *send* time of an answered renewal, on CLOCK_BOOTTIME; a process that has
//! fenced itself gets `placement_confirmed` only after a linearizable read has shown that its placement and epoch are
//! still current. All decisions are made in `pool_state::lease`; this module only handles clocks, connections and
//! processes.

mod client;
mod clocks;
mod decisions;
mod fencing;
mod held;
mod leader;
mod machine;
mod service;
mod workers;

pub use client::{LeaseClient, run_client};
pub use leader::{LeaderHandle, leader_tasks};
pub use service::LeaseApi;
pub use workers::WorkerProbe;
