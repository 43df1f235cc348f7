//! Chaos testing: injects faults into a pool of real processes under load, and checks the recorded observations against
//! invariants.
//!
//! ```text
//!  seed ─▶ plan ──▶ nemesis ──faults──▶ pool of poold in namespaces ◀──migrations, volumes── workload
//!                      │                        │                                               │
//!                      │            collector: /proc scan, consoles, VM status                  │
//!                      ▼                        ▼                                               ▼
//!                    recorder ◀────────── observations (timeline.jsonl) ────────────────────────┘
//!                      │
//!                      ▼
//!                   checkers (pure, one file per invariant) ─▶ report, exit code
//! ```
//!
//! Invariant: a checker is a pure function over [`observation::Observation`]s and knows nothing of processes, so a
//! simulator can feed it too. Each checker has a test in which it fails. The pool is deliberately observed only from
//! outside, without knowledge of the daemons' internals.

pub mod attach;
pub mod campaign;
pub mod case;
pub mod checkers;
pub mod collector;
pub mod disk_faults;
pub mod fault;
pub mod finale;
mod handover;
pub mod html_report;
pub mod lanes;
pub mod members;
pub mod mistake;
pub mod model;
pub mod model_campaign;
mod moments;
pub mod nbd;
pub mod nemesis;
pub mod observation;
pub mod pace;
pub mod people;
pub mod plan;
pub mod pressure;
mod redundant;
pub mod report;
mod routers;
pub mod scenario;
pub mod series;
mod soak;
pub mod stamps;
pub mod teeth;
mod waits;
pub mod workload;
