//! Host-side network functions of a guest's NIC, independent of the device model and the hypervisor.
//!
//! ```text
//!  guest ── frame ──▶ guard ─┬─ pass ──▶ firewall ──▶ snooping ──▶ tap
//!                            ├─ DHCP request ──▶ dhcp ──▶ reply to the guest
//!                            └─ drop
//! ```
//! - [`guard`]: the anti-spoofing filter for frames that a guest sends.
//! - [`firewall`]: rules and connection tracking, in both directions.
//! - [`filter`]: a NIC's guard, firewall, rate limit and counters, which the VM's process shares with its engine.
//! - [`dhcp`]: the DHCP server for addresses that the pool assigns.
//! - [`snooping`]: learns a guest's addresses on networks that have their own DHCP server.
//! - [`multicast`]: makes a guest that has moved repeat its memberships.
//! - [`frame`]: parses and builds Ethernet frames.
//!
//! The crate performs no I/O. Frames are untrusted input: no content causes a panic.

mod config;
pub mod dhcp;
pub mod drops;
pub mod filter;
pub mod firewall;
pub mod frame;
pub mod guard;
pub mod multicast;
pub mod snooping;

pub use config::{LinkState, NetConfig};
pub use dhcp::Addressing;
pub use filter::{NicFilter, NicPolicy};
pub use guard::Ipv6Use;
