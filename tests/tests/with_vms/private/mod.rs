//! Tests of NIC options, private networks, the firewall and applications of several containers. Guests are emulated q35
//! VMs, except in `cargo xtask lab networks`. Networks are encrypted if the kernel has WireGuard.

mod appliances;
mod applications;
mod containers;
mod forwards;
mod objects;
mod routers;
mod streams;
mod support;
mod tunnels;
