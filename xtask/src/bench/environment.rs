//! The conditions under which all benchmarks run: the network between the hosts, free memory, and the build.

use super::memory::FreeMemory;
use crate::build::{self, Profile};
use ::tests::{Binaries, Ethernet, Pool, PoolBuilder};
use anyhow::Result;
use clap::Args;

/// Options that apply to every benchmark, and equally to poold and to the reference software.
#[derive(Debug, Clone, Copy, Args)]
#[command(next_help_heading = "Options of all benchmarks")]
pub struct Environment {
    /// MTU of the links between the hosts
    #[arg(long, global = true, default_value_t = Ethernet::default().mtu, value_parser = clap::value_parser!(u16).range(1280..))]
    mtu: u16,
    /// Rate of each host's link in Mbit/s [default: unlimited]
    #[arg(long, global = true, value_parser = clap::value_parser!(u64).range(1..=400_000))]
    pub mbit: Option<u64>,
    /// Percentage of packets that are lost, such as 0.1
    #[arg(long, global = true, default_value_t = 0.0, value_parser = percentage)]
    loss: f64,
    /// The hosts' net.core.rmem_max and wmem_max in bytes, up to this machine's own
    #[arg(long, global = true, default_value_t = Ethernet::default().socket_buffer_bytes)]
    socket_buffer: u32,
    /// Preparation of free memory before each run
    #[arg(long, global = true, value_enum, default_value_t = FreeMemory::AtHand)]
    pub memory: FreeMemory,
    /// Uses the unoptimised build: quick to build, but the results are not representative
    #[arg(long, global = true)]
    dev: bool,
}

impl Environment {
    /// Returns the build profile of the programs to measure.
    pub fn profile(&self) -> Profile {
        if self.dev { Profile::Dev } else { Profile::Release }
    }

    /// Builds the programs and returns a builder for a pool of them, with each host in its own network namespace.
    pub fn pool(&self) -> Result<PoolBuilder> {
        let binaries = Binaries::in_dir(&build::programs(self.profile())?)?;
        let ethernet = Ethernet {
            mtu: self.mtu,
            mbit_per_s: self.mbit,
            loss_percent: self.loss,
            socket_buffer_bytes: self.socket_buffer,
        };
        Ok(Pool::builder().name("bench").ethernet(ethernet).binaries(binaries))
    }
}

fn percentage(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|number| (0.0..100.0).contains(number))
        .ok_or("expected a number from 0 to below 100")
}
