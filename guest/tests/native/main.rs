//! The real agent in namespaces, with loop devices as disks and a socket pair as its port. The tests need root.

mod harness;
mod host;
mod process;
mod streams;
mod system;
mod volumes;
