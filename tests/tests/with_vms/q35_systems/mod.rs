//! Third-party systems on q35 VMs, in pools of three hosts. The CPU is emulated, so each test takes minutes.

mod backup;
mod debian;
mod devices;
mod imported;
mod installer;
mod memtest;
mod secure_boot;
mod support;
