//! Test harness that runs pools of real `poold` daemons on one machine, for the end-to-end tests, chaos testing and the
//! demo.
//!
//! ```text
//!  test ──▶ Pool ──▶ Host 1..n ──▶ poold (child process) ──▶ poold-vm (own session, found by scanning /proc)
//!            │         └ data directory, address, log
//!            ├─▶ poolctl (exit code, JSON)      tests check the output that an operator sees
//!            └─▶ Fabric: loopback addresses, or one network namespace per host on a bridge
//! ```
//!
//! Invariants:
//! - A test waits for a condition with a deadline ([`wait_until`], the only place that polls).
//! - A process's start time is checked before every signal, so a reused pid is never signalled.
//! - Dropping a pool removes all of its processes, mounts and files. A run that was killed is cleaned up by the next
//!   run ([`leftovers`]).
//!
//! The harness deliberately has no mocks, no async code and no client library: the command line is the interface under
//! test.

pub mod artefact_cache;
pub mod binaries;
pub mod clock;
pub mod console;
pub mod containers;
pub mod contents;
pub mod cuts;
pub mod debian;
pub mod disks;
mod ethernet;
pub mod examples;
pub mod fabric;
pub mod guest;
pub mod host;
pub mod huge_pages;
pub mod hypervisor;
pub mod lab;
pub mod leftovers;
pub mod links;
pub mod metrics;
pub mod nbd;
pub mod output;
pub mod pool;
pub mod pool_disks;
pub mod preload;
pub mod process;
pub mod receivers;
mod redundancy;
pub mod routers;
pub mod running;
mod servers;
pub mod turn;
pub mod vms;
pub mod wait;

pub use binaries::{Binaries, build_probe};
pub use console::Follower;
pub use disks::DiskKind;
pub use ethernet::Ethernet;
pub use fabric::{Network, Traffic};
pub use guest::memory::GuestMemory;
pub use host::{Accelerator, Host};
pub use output::Output;
pub use pool::{Injection, MemoryVerification, Pool, PoolBuilder, Timing, kvm_is_missing};
pub use process::{ProcessId, VmProcess};
pub use redundancy::Link;
pub use running::Running;
pub use servers::{oidc, proxy, registry, s3, throttle, web};
pub use skip;
pub use turn::{alone, in_turn};
pub use vms::VmSpec;
pub use wait::wait_until;
