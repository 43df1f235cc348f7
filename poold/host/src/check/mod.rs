//! The parts of `poolctl host check` that concern one host. `poold_api::check` runs a whole check.
//!
//! - [`inspect`]: KVM, UDP buffers, disks, clock and firewall. [`system`]: the facts for a bug report, and the kernel's file.
//! - [`guest`]: the programs that the temporary VM runs. [`RunName`]: the name of that VM and its images.

mod finding;
pub mod guest;
pub mod inspect;
mod name;
mod speed;
pub mod system;

pub use finding::{Grade, Topic};
pub use name::RunName;
