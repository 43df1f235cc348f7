//! Runs a real HTTP proxy (tinyproxy) for tests.

use crate::wait::{PATIENCE, wait_for};
use anyhow::{Context as _, Result};
use std::fs;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Stdio};
use tempfile::TempDir;

/// The password of the proxy's user `ann`.
pub const PASSWORD: &str = "s3cret";

/// A tinyproxy process that requires a password. Dropping it kills the process.
#[derive(Debug)]
pub struct Tinyproxy {
    /// Listen address of the proxy.
    pub address: SocketAddr,
    process: Child,
    folder: TempDir,
}

impl Tinyproxy {
    /// Starts the proxy on a free port, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// Fails if tinyproxy is not installed or does not start listening.
    pub fn start(ip: IpAddr) -> Result<Self> {
        let address = TcpListener::bind((ip, 0))?.local_addr()?;
        let folder = tempfile::tempdir()?;
        let (settings, log) = (folder.path().join("settings"), folder.path().join("log"));
        let (port, log) = (address.port(), log.display());
        let text = format!(
            "Listen {ip}\nPort {port}\nBasicAuth ann {PASSWORD}\nLogFile \"{log}\"\nLogLevel Connect\n"
        );
        fs::write(&settings, text)?;
        let mut command = skip::command("tinyproxy");
        command.args(["-d", "-c"]).arg(settings).stdout(Stdio::null());
        let process = command.spawn().context("start tinyproxy (Debian's package tinyproxy-bin)")?;
        let proxy = Self { address, process, folder };
        wait_for(PATIENCE, "tinyproxy listens", || Ok(TcpStream::connect(address).is_ok()))?;
        Ok(proxy)
    }

    /// Returns the proxy's URL with the user name and the given password.
    #[must_use]
    pub fn url(&self, password: &str) -> String {
        format!("http://ann:{password}@{}", self.address)
    }

    /// Returns the request lines that the proxy has received.
    ///
    /// # Errors
    /// Fails if the proxy's log can't be read.
    pub fn requests(&self) -> Result<Vec<String>> {
        let log = fs::read_to_string(self.folder.path().join("log"))?;
        let request = |line: &str| Some(line.split_once("Request (")?.1.split_once("): ")?.1.to_owned());
        Ok(log.lines().filter_map(request).collect())
    }
}

impl Drop for Tinyproxy {
    fn drop(&mut self) {
        // Ignore errors: the proxy may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
