//! The host name, the loopback interface, and one BusyBox DHCP client for each NIC that is not manual.

use crate::child::{self, Place};
use crate::inside::names::Lease;
use crate::sys;
use crate::wait::Wait;
use anyhow::{Context as _, Result};
use guest_protocol::Settings;
use nix::errno::Errno;
use nix::unistd::{Pid, sethostname};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

/// The container starts without an address after this time.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Route metric of the first NIC. It lets the routes that a whole system configures itself take precedence.
const METRIC_MIN: usize = 2048;

const SCRIPT: &str = "./dhcp.sh";

pub struct Network {
    host_name: String,
    /// All NICs since the boot, in the order of their route metrics.
    macs: Vec<String>,
    /// The NICs that are left to the container.
    manual_macs: Vec<String>,
    /// The clients by route metric.
    clients: BTreeMap<usize, Client>,
    /// The pipe on which the script reports leases.
    reports: (File, File),
    /// The end of the wait for addresses, while a NIC has none.
    deadline: Option<Instant>,
}

struct Client {
    pid: Pid,
    interface: String,
    lease: Option<Lease>,
}

impl Network {
    pub fn start(settings: &Settings) -> Result<Self> {
        let host_name = settings.host_name.split('.').next().unwrap_or_default().to_owned();
        sys::tolerate(sethostname(&host_name).context("can't set the host name"));
        set_up("lo")?;
        fs::write(SCRIPT, include_str!("dhcp.sh"))?;
        fs::set_permissions(SCRIPT, Permissions::from_mode(0o755))?;
        let macs = settings.nics.iter().map(ToString::to_string).collect();
        let mut network = Self {
            host_name,
            macs,
            manual_macs: settings.manual_nics.iter().map(ToString::to_string).collect(),
            clients: BTreeMap::new(),
            reports: sys::output_pipe()?,
            deadline: None,
        };
        network.scan();
        Ok(network)
    }

    /// Starts a client for each NIC that has none, and ends those of unplugged NICs.
    pub fn scan(&mut self) {
        let mut previous = std::mem::take(&mut self.clients);
        for interface in sys::names("sys/class/net") {
            if fs::metadata(format!("sys/class/net/{interface}/device")).is_err() {
                continue;
            }
            let mac = sys::text(format!("sys/class/net/{interface}/address"));
            if self.manual_macs.contains(&mac) {
                continue;
            }
            if !self.macs.contains(&mac) {
                self.macs.push(mac.clone());
            }
            let metric = METRIC_MIN + self.macs.iter().take_while(|other| **other != mac).count();
            let client = previous.remove(&metric).or_else(|| sys::tolerate(self.spawn(interface, metric)));
            self.clients.extend(client.map(|client| (metric, client)));
        }
        previous.values().for_each(|client| child::kill_group(client.pid));
    }

    fn spawn(&mut self, interface: String, metric: usize) -> Result<Client> {
        set_up(&interface)?;
        fs::write(format!("lease-{metric}"), "")?;
        let mut command = Command::new("tools/bin/busybox");
        command.args([
            "udhcpc",
            "-f",
            "-t5",
            "-T1",
            "-A5",
            "-Omtu",
            "-Osearch",
            "-Ostaticroutes",
            "-s",
            SCRIPT,
        ]);
        command.args(["-i", &interface, "-x", &format!("hostname:{}", self.host_name)]);
        command.env_clear().env("metric", metric.to_string());
        let stdio = [None, Some(&self.reports.1), None];
        let pid = child::spawn(Place::Agent, stdio, None, |_| Err(command.exec().into()))?;
        self.deadline = Some(Instant::now() + ADDRESS_TIMEOUT);
        Ok(Client { pid, interface, lease: None })
    }

    pub fn reaped(&mut self, pid: Pid) {
        self.clients.retain(|_, client| client.pid != pid);
    }

    pub fn watch<'a>(&'a self, wait: &mut Wait<'a>) {
        wait.readable(&self.reports.0);
        wait.until(self.deadline);
    }

    pub fn advance(&mut self, now: Instant) {
        // Each line is one atomic write, and the read ends with `WouldBlock`.
        let mut lines = Vec::new();
        let _ = self.reports.0.read_to_end(&mut lines);
        for line in String::from_utf8_lossy(&lines).lines() {
            if let [metric, address, servers, domains] = line.split('|').collect::<Vec<_>>()[..]
                && let Some(client) = metric.parse().ok().and_then(|metric| self.clients.get_mut(&metric))
            {
                let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
                let lease = |address| Lease { address, servers: words(servers), domains: words(domains) };
                client.lease = address.parse().ok().map(lease);
            }
        }
        self.deadline = self.deadline.filter(|deadline| now < *deadline && self.unconfigured().is_some());
    }

    fn unconfigured(&self) -> Option<&Client> {
        self.clients.values().find(|client| client.lease.is_none())
    }

    /// Returns whether the container should still wait for an address.
    pub fn is_pending(&self) -> bool {
        self.deadline.is_some()
    }

    pub fn leases(&self) -> Vec<Lease> {
        self.clients.values().filter_map(|client| client.lease.clone()).collect()
    }

    pub fn problem(&self) -> Option<String> {
        let client = self.unconfigured().filter(|_| !self.is_pending())?;
        Some(format!(
            "{} got no address by DHCP: check its network's DHCP server or address range",
            client.interface
        ))
    }
}

fn set_up(interface: &str) -> Result<()> {
    let ifr_name =
        std::array::from_fn(|index| *interface.as_bytes().get(index).unwrap_or(&0) as libc::c_char);
    let ifru_flags = (libc::IFF_UP | libc::IFF_MULTICAST) as libc::c_short;
    let request = libc::ifreq { ifr_name, ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_flags } };
    let socket = UnixDatagram::unbound()?;
    // SAFETY: the call reads one `ifreq`.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) };
    Errno::result(result).map(drop).with_context(|| format!("can't enable {interface}"))
}
