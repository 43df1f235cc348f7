//! Reads single files from the disks of a backup, without mounting them.
//!
//! ```text
//!  calling thread ◀── reads, events ── confined thread: walk ──▶ namespace ──▶ bootdisk
//!                                                   guest_root ──┘
//! ```
//! Invariants:
//! - Every entry of a tree is sent completely or with a problem; none is left out.
//! - A parent precedes its children, and no name is empty, `.` or `..`, or contains a slash.
//! - The disks are untrusted: entries, depth and bytes are bounded.
//!
//! Deliberately absent: owners, times, extended attributes and hard links.

mod confined;
mod error;
mod guest_root;
mod namespace;
mod walk;

pub use confined::serve;
pub use error::LostData;
