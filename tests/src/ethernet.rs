//! Properties of the emulated Ethernet between hosts in network namespaces: MTU, link rate, loss and socket limits.

use anyhow::Result;
use std::path::Path;

use crate::fabric::{Fabric, ip, nft};
use crate::preload;

/// Queue length of a rate-limited link, as the time that the link needs to drain it.
const QUEUE: &str = "8ms";

/// Caps socket buffer sizes as `net.core.rmem_max` and `wmem_max` do, which are global to the machine. As in the
/// kernel, the cap does not apply to `SO_RCVBUFFORCE` and `SO_SNDBUFFORCE`.
const CAPPED_SETSOCKOPT: &str = r"
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int setsockopt(int socket, int level, int name, const void *value, socklen_t length) {
    static const int cap = CAP;
    int is_size = level == SOL_SOCKET && (name == SO_RCVBUF || name == SO_SNDBUF) && length == sizeof cap;
    return syscall(SYS_setsockopt, socket, level, name, is_size && *(const int *)value > cap ? &cap : value, length);
}
";

/// The link between each host and the switch.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Ethernet {
    pub mtu: u16,
    /// Link rate in each direction; `None` is as fast as the CPUs.
    pub mbit_per_s: Option<u64>,
    /// Percentage of the packets to each host that are lost.
    pub loss_percent: f64,
    /// Largest socket buffer that the hosts grant to an unprivileged process.
    pub socket_buffer_bytes: u32,
}

impl Default for Ethernet {
    /// Returns the MTU and the socket buffer limit that distributions have by default.
    fn default() -> Self {
        Self { mtu: 1500, mbit_per_s: None, loss_percent: 0.0, socket_buffer_bytes: 208 << 10 }
    }
}

impl Ethernet {
    /// Configures both ends of the link of host `index`.
    pub(crate) fn configure(&self, fabric: &Fabric, index: usize) -> Result<()> {
        let (host, switch) = fabric.namespaces(index)?;
        let (port, mtu) = (format!("p{}", index + 1), self.mtu.to_string());
        ip(&["-n", &host, "link", "set", "eth0", "mtu", &mtu])?;
        ip(&["-n", &switch, "link", "set", &port, "mtu", &mtu])?;
        if let Some(rate) = self.mbit_per_s {
            fabric.limit(index, Some(rate * 1000), QUEUE)?;
        }
        if self.loss_percent > 0.0 {
            // veth passes up to 64 KiB as one unit. Segment it at the switch, so that single packets are lost.
            ip(&["-n", &switch, "link", "set", &port, "gso_max_segs", "1"])?;
            let rule = format!("numgen random mod 1000000 < {:.0} drop", self.loss_percent * 1e4);
            let chain = "type filter hook prerouting priority 0;";
            nft(&host, &format!("table ip loss {{\nchain in {{\n{chain}\niifname eth0 {rule}\n}}\n}}\n"))?;
        }
        Ok(())
    }

    /// Returns the environment variable that applies the socket buffer limit to a daemon and its VM processes.
    pub(crate) fn environment(&self, run: &Path) -> Result<(String, String)> {
        let code = CAPPED_SETSOCKOPT.replace("CAP", &self.socket_buffer_bytes.to_string());
        preload::library("socket-buffers", &code, run)
    }
}
