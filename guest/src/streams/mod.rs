//! The byte streams between the container and the host.

mod buffer;
pub mod log;
pub mod port;
pub mod session;
