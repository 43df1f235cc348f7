//! The sockets of the data paths, built for few system calls and few wakeups.
//!
//! - [`QuietStream`]: a connected stream.
//! - [`endpoint`]: a QUIC endpoint whose packets span several Ethernet frames, and that can yield to other traffic on
//!   its link ([`Pacing`]).
//! - [`StreamReader`]: reads a QUIC stream without copying it.
//! - [`SocketReserve`]: UDP sockets with large buffers, for a process that drops its privileges.
//!
//! A task wakes for incoming data, but for writability only while a send is blocked:
//! ```text
//!  tokio's:   send ─▶ peer reads ─▶ "writable" event ─▶ the thread wakes, finds nothing to do, sleeps
//!  these:     send ─▶ peer reads                        send would block ─▶ a duplicate descriptor waits for writability, once
//! ```
//! With small sequential requests, spurious wakeups cost more CPU time than the requests themselves, and they occur
//! just when the peer needs the CPU to process the data.

mod endpoint;
mod fragment;
mod inbox;
mod pacer;
mod paths;
mod pieces;
mod reserve;
mod route;
mod stream;
mod timer;
mod udp;
mod writable;

pub use endpoint::{Spawn, endpoint, mtu_discovery};
pub use pacer::Pacing;
pub use paths::Path;
pub use pieces::{Pieces, StreamReader};
pub use reserve::{SocketReserve, udp_socket};
pub use route::{UDP_HEADER_BYTES, ip_header_bytes, route_mtu, socket_option};
pub use stream::QuietStream;
