//! The per-host parts of `poolctl host check`. `poold_api::check` coordinates a whole check.
//!
//! - [`inspect`]: tests of KVM, UDP buffers, disks, clock and firewall. [`system`]: system information for bug reports,
//!   and the kernel image.
//! - [`guest`]: the programs that the temporary VM runs. [`RunName`]: the name of that VM and its images.

mod finding;
pub mod guest;
pub mod inspect;
mod name;
pub mod system;

pub use finding::{Grade, Topic};
pub use name::RunName;
