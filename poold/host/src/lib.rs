//! The host agent of the daemon. It carries out the pool's decisions; apart from the gate of a
//! network's router, all safety-critical decisions are made in `pool_state`.
//!
//! ```text
//!  state ─▶ workloads ─▶ supervisor   processes of VMs and volumes
//!               ├─ network            bridges, NAT, taps
//!               ├─ transfers          content of volumes
//!               └─ lease              alive or fenced
//!  replica: block store server        images: files that VMs boot from        time_series: load metrics
//!  backup: jobs on backup targets
//! ```

pub mod backup;
pub mod check;
pub mod containers;
pub mod evacuation;
pub mod facts;
pub mod health;
pub mod images;
pub mod lease;
mod medium;
pub mod network;
pub mod replica;
pub mod retention;
pub mod supervisor;
pub mod time_series;
pub mod transfers;
pub mod workloads;
