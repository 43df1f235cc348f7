//! Tests of the QEMU engine, with the real QEMU under TCG.

mod devices;
mod firmware;
mod machine;
mod migration;
mod support;
mod suspend;
