//! The initial configuration of a host that founds, joins or recovers a pool.

use crate::config::{HostConfig, TimingName};
use proto::HostId;
use std::net::SocketAddr;

impl HostConfig {
    /// Creates a new host's configuration, with all optional settings unset.
    #[must_use]
    pub fn new(
        pool_id: String,
        (host, host_name): (HostId, &str),
        listen: SocketAddr,
        vm_memory_bytes: u64,
        timing: TimingName,
    ) -> Self {
        Self {
            pool_id,
            host_id: host.0,
            host_name: host_name.to_owned(),
            listen,
            vm_memory_bytes,
            timing,
            feature_level_max: None,
            metrics: None,
            metrics_token_file: None,
            log_format: None,
            log_filter: None,
            prove_memory: None,
            storage_address: None,
            migration_address: None,
            migration_ports: None,
            replica_threads: None,
            proxy: None,
            no_proxy: None,
            evacuation_seconds: None,
            witness: false,
            event_command: Vec::new(),
            guest_dir: None,
            qemu: None,
            swtpm: None,
            qemu_accelerator: None,
        }
    }
}
