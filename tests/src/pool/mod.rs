//! A test pool of real `poold` daemons, and its builder.

mod logs;
mod needs;

pub use needs::kvm_is_missing;

use anyhow::{Context, Result};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use crate::disks::{Disk, DiskKind};
use crate::fabric::{Fabric, Network};
use crate::host::{FAULT_SOCKET, HostLocation};
use crate::leftovers::{self, Run, runs_dir};
use crate::output::{self, Output};
use crate::wait::{wait_for, wait_until};
use crate::{Accelerator, Binaries, Ethernet, Host};

/// Timeout for one `poolctl` or `poold` command. It exceeds all of the programs' own timeouts.
const COMMAND_DEADLINE: Duration = Duration::from_secs(180);
/// Timeout for a started host to come up. It covers election, join and log replay on two busy cores.
const HOST_UP_DEADLINE: Duration = Duration::from_secs(120);

/// Timing profile of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timing {
    /// Shortened timeouts, for tests that wait for many lease periods.
    Fast,
    /// The timeouts of a production pool.
    Default,
}

impl Timing {
    /// Returns the profile's name as used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Default => "default",
        }
    }
}

/// Memory verification mode for live migrations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryVerification {
    /// Verifies all memory while the VM is paused, so that a lost write is detected on any page.
    Full,
    /// Uses the same memory verification as a production pool does by default.
    Default,
}

/// Whether the daemons accept injected faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Injection {
    /// Fault injection is disabled, as in production.
    None,
    /// Faults can be injected through a socket; see [`Host::inject`].
    Faults,
}

/// Configuration of a test pool.
#[derive(Debug, Clone)]
pub struct PoolBuilder {
    name: String,
    hosts: usize,
    spares: usize,
    network: Network,
    ethernet: Option<Ethernet>,
    timing: Timing,
    vm_memory_bytes: Option<u64>,
    feature_level: Option<u32>,
    disk: Option<(DiskKind, u64)>,
    memory_verification: MemoryVerification,
    injection: Injection,
    qemu: Option<Accelerator>,
    is_emulated: bool,
    has_guest_files: bool,
    root: PathBuf,
    binaries: Option<Binaries>,
}

impl PoolBuilder {
    /// Sets the pool's name (default: `lab`).
    #[must_use]
    pub fn name(mut self, name: &str) -> Self {
        self.name = name.to_owned();
        self
    }

    /// Sets the number of hosts (default: 3).
    #[must_use]
    pub fn hosts(mut self, hosts: usize) -> Self {
        self.hosts = hosts;
        self
    }

    /// Sets the number of spare hosts, which are prepared but not joined (default: 0).
    #[must_use]
    pub fn spares(mut self, spares: usize) -> Self {
        self.spares = spares;
        self
    }

    /// Sets the kind of network between the hosts (default: loopback).
    #[must_use]
    pub fn network(mut self, network: Network) -> Self {
        self.network = network;
        self
    }

    /// Puts the hosts into network namespaces that are connected by links with these properties.
    #[must_use]
    pub fn ethernet(mut self, ethernet: Ethernet) -> Self {
        self.ethernet = Some(ethernet);
        self.network(Network::Namespaces)
    }

    /// Sets the timing profile (default: production timing).
    #[must_use]
    pub fn timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    /// Sets the memory available to VMs on each host, in bytes (default: detected by the daemon).
    #[must_use]
    pub fn vm_memory_bytes(mut self, bytes: u64) -> Self {
        self.vm_memory_bytes = Some(bytes);
        self
    }

    /// Sets the highest feature level that the daemons support (default: the newest).
    #[must_use]
    pub fn feature_level(mut self, level: u32) -> Self {
        self.feature_level = Some(level);
        self
    }

    /// Gives each host a dedicated disk of this kind and size (default: no size limit). Needs root.
    #[must_use]
    pub fn disk(mut self, kind: DiskKind, bytes: u64) -> Self {
        self.disk = Some((kind, bytes));
        self
    }

    /// Sets the memory verification mode for live migrations (default: full).
    #[must_use]
    pub fn memory_verification(mut self, proof: MemoryVerification) -> Self {
        self.memory_verification = proof;
        self
    }

    /// Sets whether faults can be injected into the daemons (default: no).
    #[must_use]
    pub fn injection(mut self, injection: Injection) -> Self {
        self.injection = injection;
        self
    }

    /// Lets the hosts run q35 VMs (default: no, so that no daemon spends time on probing QEMU).
    #[must_use]
    pub fn qemu(mut self, accelerator: Accelerator) -> Self {
        self.qemu = Some(accelerator);
        self
    }

    /// Gives the hosts the guest files that containers need (default: no).
    #[must_use]
    pub fn containers(mut self) -> Self {
        self.has_guest_files = true;
        self
    }

    /// Sets the parent directory of the run (default: [`runs_dir`]). Keep it short, because Unix sockets are
    /// created below it.
    #[must_use]
    pub fn data_root(mut self, root: &Path) -> Self {
        root.clone_into(&mut self.root);
        self
    }

    /// Uses prebuilt binaries instead of building them.
    #[must_use]
    pub fn binaries(mut self, binaries: Binaries) -> Self {
        self.binaries = Some(binaries);
        self
    }

    /// Creates the pool and waits until every host is up.
    ///
    /// # Errors
    /// Fails if a setup step fails; everything created so far is then removed.
    pub fn start(self) -> Result<Pool> {
        self.check_needs()?;
        let binaries = match &self.binaries {
            Some(binaries) => binaries.clone(),
            None => Binaries::build()?,
        };
        let run = Run::new(&self.root)?;
        let fabric = Fabric::new(self.network, &run.tag).inspect_err(|_| leftovers::remove_run(&run.dir))?;
        // Create the `Pool` before its hosts, so that its `Drop` cleans up if a later step fails.
        let (hosts, spares) = (self.hosts, self.spares);
        let mut pool = Pool { settings: self, binaries, run, fabric, hosts: Vec::new(), config: None };
        for _ in 0..hosts {
            pool.add_host()?;
        }
        for _ in 0..spares {
            pool.prepare_host()?;
        }
        pool.wait_hosts_up()?;
        if pool.settings.qemu.is_some() && hosts > 0 {
            pool.wait_qemu()?;
        }
        Ok(pool)
    }
}

/// A running test pool. Dropping it kills its processes and removes its files.
#[derive(Debug)]
pub struct Pool {
    settings: PoolBuilder,
    binaries: Binaries,
    run: Run,
    pub(crate) fabric: Fabric,
    hosts: Vec<Host>,
    /// Path of the `poolctl` configuration, if the pool is external.
    config: Option<PathBuf>,
}

impl Pool {
    /// Returns a builder for a test pool with the default settings: three hosts on loopback addresses.
    #[must_use]
    pub fn builder() -> PoolBuilder {
        PoolBuilder {
            name: "lab".to_owned(),
            hosts: 3,
            spares: 0,
            network: Network::Loopback,
            ethernet: None,
            timing: Timing::Default,
            vm_memory_bytes: None,
            feature_level: None,
            disk: None,
            memory_verification: MemoryVerification::Full,
            injection: Injection::None,
            qemu: None,
            is_emulated: false,
            has_guest_files: false,
            root: runs_dir(),
            binaries: None,
        }
    }

    /// Attaches to an external pool through its `poolctl` configuration. The harness can't control that pool's hosts.
    ///
    /// # Errors
    /// Fails if the pool does not respond.
    pub fn attach(config: &Path) -> Result<Self> {
        let settings = Self::builder();
        let binaries = Binaries::build()?;
        let run = Run::new(&settings.root)?;
        let (hosts, config) = (Vec::new(), Some(std::path::absolute(config)?));
        let mut pool = Self { settings, binaries, run, fabric: Fabric::External, hosts, config };
        let names = pool.items(&["host", "list"])?;
        let names = names.iter().filter_map(|host| Some((host["name"].as_str()?, host["address"].as_str()?)));
        for (index, (name, address)) in names.enumerate() {
            let address = address.parse().with_context(|| format!("{name} has the address `{address}`"))?;
            pool.hosts.push(Host {
                index,
                name: name.to_owned(),
                data_dir: pool.run.dir.join(name),
                disk: None,
                log_path: pool.run.dir.join(format!("{name}.log")),
                address,
                serve: Vec::new(),
                environment: None,
                daemon: Mutex::new(None),
                location: HostLocation::External,
            });
        }
        Ok(pool)
    }

    /// Returns the hosts in join order, followed by the spare hosts.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns the spare hosts, which were not initial pool members, whether or not they have joined since.
    #[must_use]
    pub fn spares(&self) -> &[Host] {
        &self.hosts[self.settings.hosts.min(self.hosts.len())..]
    }

    /// Returns the host with this zero-based index.
    ///
    /// # Panics
    /// Panics if the index is out of range.
    #[must_use]
    pub fn host(&self, index: usize) -> &Host {
        &self.hosts[index]
    }

    /// Returns the host with this name.
    ///
    /// # Errors
    /// Fails if the pool has no such host.
    pub fn host_named(&self, name: &str) -> Result<&Host> {
        self.hosts
            .iter()
            .find(|host| host.name == name)
            .with_context(|| format!("the pool has no host `{name}`"))
    }

    /// Returns a host whose name is not in `names`.
    ///
    /// # Errors
    /// Fails if the pool has no other host.
    pub fn host_besides(&self, names: &[&str]) -> Result<&Host> {
        let other = self.hosts.iter().find(|host| !names.contains(&host.name.as_str()));
        other.with_context(|| format!("the pool has no host besides {names:?}"))
    }

    /// Returns the run directory, which holds the data directories (`h1/`, …) and logs (`h1.log`, …).
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.run.dir
    }

    /// Returns the path of the administrator's `poolctl` configuration.
    #[must_use]
    pub fn admin_config(&self) -> PathBuf {
        self.config.clone().unwrap_or_else(|| self.run.dir.join("admin.toml"))
    }

    /// Runs `poolctl` and returns its output, whatever the exit code.
    ///
    /// # Errors
    /// Fails if `poolctl` can't be started or times out.
    pub fn poolctl(&self, arguments: &[&str]) -> Result<Output> {
        output::run(&mut self.poolctl_command(arguments), COMMAND_DEADLINE)
    }

    /// Builds a `poolctl` command without running it, e.g. to run it on a terminal.
    #[must_use]
    pub fn poolctl_command(&self, arguments: &[&str]) -> std::process::Command {
        self.poolctl_command_as(&self.admin_config(), arguments)
    }

    /// Builds a `poolctl` command that uses the given configuration file.
    #[must_use]
    pub fn poolctl_command_as(&self, config: &Path, arguments: &[&str]) -> std::process::Command {
        let mut command = self.fabric.at_operator(&self.binaries.poolctl);
        command.arg("--config").arg(config).args(arguments);
        command
    }

    /// Builds a command that runs `program` in the operator's network.
    #[must_use]
    pub fn operator_command(&self, program: &Path) -> std::process::Command {
        self.fabric.at_operator(program)
    }

    /// Runs `poolctl` in a host's network, to act as a second client machine.
    ///
    /// # Errors
    /// Fails if `poolctl` can't be started or times out.
    pub fn poolctl_at(&self, host: usize, arguments: &[&str]) -> Result<Output> {
        let mut command = self.fabric.at_host(host, &self.binaries.poolctl);
        command.arg("--config").arg(self.admin_config()).args(arguments);
        output::run(&mut command, COMMAND_DEADLINE)
    }

    /// Runs `poolctl … -o json` and returns the parsed output.
    ///
    /// # Errors
    /// Fails if the exit code is not 0 or the output is not valid JSON.
    pub fn json(&self, arguments: &[&str]) -> Result<Value> {
        self.poolctl(&[arguments, &["-o", "json"]].concat())?.ok()?.json()
    }

    /// Runs a `poolctl` list command and returns the `items` of its JSON output.
    ///
    /// # Errors
    /// Fails in the same cases as [`Pool::json`].
    pub fn items(&self, arguments: &[&str]) -> Result<Vec<Value>> {
        let list = self.json(arguments)?;
        list["items"]
            .as_array()
            .cloned()
            .with_context(|| format!("`items` of {arguments:?} is no list: {list}"))
    }

    /// Runs a `poold` command on a host, e.g. `poold join`.
    ///
    /// # Errors
    /// Fails if `poold` can't be started or times out.
    pub fn poold_at(&self, host: usize, arguments: &[&str]) -> Result<Output> {
        output::run(&mut self.poold_command(host, arguments), COMMAND_DEADLINE)
    }

    /// Builds a `poold` command for a host without running it, e.g. so that a test can interrupt it.
    #[must_use]
    pub fn poold_command(&self, host: usize, arguments: &[&str]) -> std::process::Command {
        let mut command = self.fabric.at_host(host, &self.binaries.poold);
        command.args(arguments).envs(self.hosts.get(host).and_then(|host| host.environment.clone()));
        command
    }

    /// Creates the data directory and address for an additional host, without joining it to the pool.
    ///
    /// # Errors
    /// Fails if the network or disk setup fails.
    pub fn prepare_host(&mut self) -> Result<&Host> {
        let index = self.hosts.len();
        let mut address = self.fabric.add_host(index)?;
        if self.settings.network == Network::NamespacesIpv6 {
            address = self.fabric.add_ipv6(index)?;
        }
        let ethernet = self.settings.ethernet;
        ethernet.iter().try_for_each(|ethernet| ethernet.configure(&self.fabric, index))?;
        let name = format!("h{}", index + 1);
        let data_dir = self.run.dir.join(&name);
        fs::create_dir_all(&data_dir)?;
        let mount = |(kind, bytes)| Disk::mount(kind, bytes, &self.run.dir, &data_dir);
        let disk = self.settings.disk.map(mount).transpose()?;
        let mut serve = self.fabric.at_host(index, &self.binaries.poold);
        serve.arg("serve").arg("--data").arg(&data_dir);
        if self.settings.memory_verification == MemoryVerification::Full {
            serve.args(["--prove-memory", "full"]);
        }
        if self.settings.injection == Injection::Faults {
            serve.arg("--fault-socket").arg(data_dir.join(FAULT_SOCKET));
        }
        let words = std::iter::once(serve.get_program()).chain(serve.get_args());
        self.hosts.push(Host {
            index,
            log_path: self.run.dir.join(format!("{name}.log")),
            serve: words.map(ToOwned::to_owned).collect(),
            environment: match ethernet {
                Some(ethernet) => Some(ethernet.environment(&self.run.dir)?),
                None => crate::preload::kvm_placeholder(&self.run.dir)?,
            },
            name,
            data_dir,
            disk,
            address,
            daemon: Mutex::new(None),
            location: HostLocation::Local,
        });
        Ok(&self.hosts[index])
    }

    /// Adds a host and starts its daemon. The first host creates the pool; later hosts join it.
    ///
    /// # Errors
    /// Fails if `poold init` or `poold join` fails.
    pub fn add_host(&mut self) -> Result<&Host> {
        let index = self.prepare_host()?.index;
        if index == 0 {
            self.init_first()?;
        } else {
            let token = self.create_token(&[])?;
            self.join(index, &token)?.ok()?;
        }
        let host = &self.hosts[index];
        host.start_daemon()?;
        if index == 0 {
            wait_for(HOST_UP_DEADLINE, "the first host leads", || {
                Ok(self.json(&["pool", "status"])?["leader"] == host.name.as_str())
            })
            .with_context(|| format!("log of {}:\n{}", host.name, host.log_tail()))?;
        }
        Ok(host)
    }

    /// Creates a join token.
    ///
    /// # Errors
    /// Fails if `poolctl` fails.
    pub fn create_token(&self, arguments: &[&str]) -> Result<String> {
        let created = self.json(&[&["host", "token", "create"], arguments].concat())?;
        created["token"].as_str().map(ToOwned::to_owned).with_context(|| format!("no token in {created}"))
    }

    /// Runs `poold join` on a prepared host.
    ///
    /// # Errors
    /// Fails if `poold` can't be run. A non-zero exit code is not an error.
    pub fn join(&self, index: usize, token: &str) -> Result<Output> {
        let output = output::run(&mut self.join_command(index, token), COMMAND_DEADLINE)?;
        if output.code == 0 {
            self.configure_guests(&self.hosts[index])?;
        }
        Ok(output)
    }

    /// Builds the `poold join` command for a prepared host without running it.
    #[must_use]
    pub fn join_command(&self, index: usize, token: &str) -> std::process::Command {
        let host = &self.hosts[index];
        let (data, listen) = (host.data_dir.to_string_lossy().into_owned(), host.address.to_string());
        let memory = self.host_arguments();
        let mut arguments = vec!["join", "--data", &data, "--host-name", &host.name, "--listen", &listen];
        arguments.extend(memory.iter().map(String::as_str));
        arguments.push(token);
        self.poold_command(index, &arguments)
    }

    /// Waits until every host that has joined is up.
    ///
    /// # Errors
    /// Fails on timeout; the error includes the log of the host that is not up.
    pub fn wait_hosts_up(&self) -> Result<()> {
        for host in self.hosts.iter().filter(|host| host.is_member()) {
            self.wait_host_state(&host.name, "up", HOST_UP_DEADLINE)
                .with_context(|| format!("log of {}:\n{}", host.name, host.log_tail()))?;
        }
        Ok(())
    }

    /// Waits until `host show` reports the given state.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn wait_host_state(&self, name: &str, state: &str, deadline: Duration) -> Result<()> {
        wait_for(deadline, &format!("host {name} is {state}"), || {
            Ok(self.json(&["host", "show", name])?["state"] == state)
        })
    }

    /// Waits for a Raft leader and returns that host.
    ///
    /// # Errors
    /// Fails if no leader is elected in time.
    pub fn leader(&self) -> Result<&Host> {
        let name = wait_until(HOST_UP_DEADLINE, "the pool has a leader", || {
            let status = self.json(&["pool", "status"])?;
            Ok(status["leader"].as_str().filter(|name| !name.is_empty()).map(ToOwned::to_owned))
        })?;
        self.host_named(&name)
    }

    fn init_first(&self) -> Result<()> {
        let host = &self.hosts[0];
        let (data, listen) = (host.data_dir.to_string_lossy().into_owned(), host.address.to_string());
        let memory = self.host_arguments();
        let mut arguments =
            vec!["init", "--data", &data, "--name", &self.settings.name, "--host-name", &host.name];
        arguments.extend(["--listen", &listen, "--timing", self.settings.timing.name()]);
        arguments.extend(memory.iter().map(String::as_str));
        self.poold_at(0, &arguments)?.ok()?;
        // Keep a copy of `admin.toml`, as an operator should, because the first host may be reinstalled.
        fs::copy(host.data_dir.join("admin.toml"), self.admin_config()).context("keep admin.toml")?;
        self.configure_guests(host)
    }

    fn host_arguments(&self) -> Vec<String> {
        let bytes = self.settings.vm_memory_bytes.map(|bytes| ["--vm-memory".to_owned(), bytes.to_string()]);
        let level =
            self.settings.feature_level.map(|level| ["--feature-level".to_owned(), level.to_string()]);
        bytes.into_iter().chain(level).flatten().collect()
    }

    /// Returns the memory available to VMs on each host, in bytes, if the builder set it.
    #[must_use]
    pub fn vm_memory_bytes(&self) -> Option<u64> {
        self.settings.vm_memory_bytes
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // A test that returns an error does not panic, so each test keeps the logs of its latest pool.
        match std::thread::current().name().filter(|thread| *thread != "main") {
            _ if std::thread::panicking() => self.save_logs(&self.run.tag),
            Some(test) => self.save_logs(test),
            None => {}
        }
        leftovers::thaw_below(&self.run.dir);
        for host in &self.hosts {
            host.kill9_daemon().ok();
        }
        self.fabric.remove();
        leftovers::remove_run(&self.run.dir);
    }
}
