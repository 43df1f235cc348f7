//! Tests of the program `pool-csi` through its socket.

mod attachments;
mod client;
mod cluster;
mod kubernetes;
mod node;
mod volumes;
