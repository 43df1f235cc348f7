//! A pool for containers, with a network `lan` that clients can reach.

use crate::build::{self, Profile};
use crate::install::install;
use crate::machine;
use anyhow::{Context as _, Result, ensure};
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};
use tests::containers::Image;
use tests::{Accelerator, Binaries, Network, Pool, links, output, wait_until};

/// Timeout for one step. In the lab, all hosts and guests share one emulated CPU.
pub const PATIENCE: Duration = Duration::from_secs(900);

/// Timeout for a connection attempt. TCP's own retries back off, and would notice a new server late.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A running pool and its clients' network.
pub struct Testbed {
    pub pool: Pool,
    /// The clients' network namespace.
    pub namespace: String,
    /// Whether this machine's KVM can't run Linux, so that containers run on q35 with an emulated CPU.
    is_emulated: bool,
    began: Instant,
}

impl Testbed {
    /// Starts a pool, runs `work` with it, and prints its logs if that fails.
    pub fn with<T>(hosts: usize, work: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let testbed = Self::start(hosts)?;
        work(&testbed).inspect_err(|_| testbed.pool.print_logs())
    }

    fn start(hosts: usize) -> Result<Self> {
        let mut builder = Pool::builder().hosts(hosts).network(Network::Namespaces).containers();
        if !build::is_prebuilt() {
            machine::prepare_lab()?;
            install(&["umoci skopeo"])?;
        }
        let missing = machine::linux_guests_are_missing()?;
        if let Some(why) = &missing {
            println!("{why}: containers run on the q35 machine, with an emulated CPU");
            install(&[skip::tools::Q35])?;
            builder = builder.qemu(Accelerator::Tcg);
        }
        let pool = builder.binaries(Binaries::in_dir(&build::programs(Profile::Dev)?)?).start()?;
        pool.connect_guests()?;
        pool.run("net create lan --bridge guest0 --subnet 10.7.0.0/24")?;
        let (_, namespace) = pool.namespaces(0)?;
        Ok(Self { pool, namespace, is_emulated: missing.is_some(), began: Instant::now() })
    }

    /// Prints a message with the time since the pool's start.
    pub fn say(&self, message: &str) {
        println!("{:5.0} s  {message}", self.began.elapsed().as_secs_f64());
    }

    /// Prints a `poolctl` command line in shell syntax, and returns its command.
    pub fn command(&self, line: &str) -> Result<Command> {
        self.say(&format!("$ poolctl {line}"));
        let mut command = self.pool.poolctl_command(&[]);
        command.args(shlex::split(line).context("the command line has an open quote")?);
        Ok(command)
    }

    /// Runs a `poolctl` command line, and returns its output.
    pub fn poolctl(&self, line: &str) -> Result<String> {
        Ok(output::run(&mut self.command(line)?, PATIENCE)?.ok()?.stdout)
    }

    /// Runs a shell script in a container, and returns its trimmed output.
    pub fn exec(&self, name: &str, script: &str) -> Result<String> {
        Ok(self.poolctl(&format!("container exec {name} -- sh -c '{script}'"))?.trim().to_owned())
    }

    /// Returns the options that select the network and the machine of a new container.
    pub fn options(&self) -> &'static str {
        if self.is_emulated { "--net lan --machine q35" } else { "--net lan" }
    }

    /// Imports an image, runs a container of it, and returns the container's address.
    pub fn run(&self, name: &str, image: Image, options: &str) -> Result<Ipv4Addr> {
        self.poolctl(&format!("container import {:?}", image.docker_archive()?))?;
        self.poolctl(&format!("container run {name} {}:test {} {options}", image.name(), self.options()))?;
        self.address(name)
    }

    /// Returns the address of a VM in `lan`.
    pub fn address(&self, name: &str) -> Result<Ipv4Addr> {
        let vm = self.pool.vm(name)?;
        vm["nics"][0]["ip"]
            .as_str()
            .and_then(|ip| ip.parse().ok())
            .with_context(|| format!("no address in {vm}"))
    }

    /// Opens a TCP connection from the clients' network.
    pub fn connect(&self, address: Ipv4Addr, port: u16) -> Result<TcpStream> {
        let connect = || Ok(TcpStream::connect_timeout(&(address, port).into(), CONNECT_TIMEOUT)?);
        let stream = links::within(&self.namespace, connect)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(stream)
    }

    /// Waits for a web server, and returns its start page.
    pub fn page(&self, address: Ipv4Addr) -> Result<String> {
        // `nginx -t` listens for a moment, and resets its connections.
        let response = wait_until(PATIENCE, "the web server responds", || {
            let mut stream = self.connect(address, 80)?;
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
            Ok(Some(io::read_to_string(stream)?))
        })?;
        ensure!(response.starts_with("HTTP/1.1 200"), "{address} responded with {response:?}");
        Ok(response.split_once("\r\n\r\n").context("the response has no body")?.1.trim().to_owned())
    }

    /// Kills the host of a container, and waits until the container is placed on another one.
    pub fn kill_host_of(&self, name: &str) -> Result<()> {
        wait_until(PATIENCE, "all replicas are in sync", || {
            Ok(self.pool.items(&["volume", "list"])?.iter().all(|it| it["health"] == "healthy").then_some(()))
        })?;
        let host = self.pool.vm_host(name)?;
        self.say(&format!("kill -9 of all processes on {host}"));
        self.pool.host_named(&host)?.kill9_host()?;
        let next = wait_until(PATIENCE, "the container is on another host", || {
            Ok(Some(self.pool.vm_host(name)?).filter(|next| *next != host))
        })?;
        self.say(&format!("{name} restarts on {next}"));
        Ok(())
    }
}
