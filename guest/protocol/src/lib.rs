//! The settings of a container's agent, and its protocol with the VM process.
//!
//! - [`boot`]: the kernel command line, and the layouts of the initramfs, the tools image and the seed disk.
//! - [`Settings`]: the container that the agent runs.
//! - [`Frame`] and [`FrameReader`]: the byte stream on the agent's port, which may lose bytes.
//! - [`Request`] and [`Response`]: idempotent calls for status, logs and commands.
//!
//! An agent is as old as its boot, so changes are additive: both ends ignore unknown fields and channels, and an unknown
//! request is refused.

pub mod boot;
pub mod folder;
mod frame;
mod message;
mod settings;

pub use frame::{DATA_BYTES_MAX, Frame, FrameReader};
pub use message::{
    Chunk, Exec, Health, Output, ProcessState, Refusal, Request, Response, Status, TerminalSize, WAIT_MS_MAX,
};
pub use settings::{Content, File, KeyReset, Login, Mount, Settings};
