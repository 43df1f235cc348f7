//! A VM on a Proxmox or libvirt host, reached through the user's `ssh`. The pool never sees the credentials.

mod events;
mod hypervisor;
mod shell;
mod tracker;

pub use hypervisor::Hypervisor;
pub use tracker::Tracker;
