//! Runs real S3 servers (Garage and MinIO) on loopback.

use crate::fabric::free_loopback_network;
use crate::process::ProcessId;
use crate::running::Running;
use crate::wait::{PATIENCE, wait_for};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

const BUCKET: &str = "backups";
const REGION: &str = "test-1";
/// Garage requires keys of this form.
const ACCESS_KEY_ID: &str = "GK0123456789abcdef01234567";
const SECRET: &str = "5ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2e75ec2";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Product {
    Garage,
    Minio,
}

/// An S3 server with one empty bucket. Dropping it kills the process and removes its data.
#[derive(Debug)]
pub struct S3Server {
    process: Option<Running>,
    product: Product,
    program: PathBuf,
    scheme: &'static str,
    address: SocketAddr,
    folder: TempDir,
}

impl S3Server {
    /// Starts Garage, or skips the test if it is not installed. Panics if it does not start.
    #[must_use]
    pub fn garage() -> Self {
        Self::start(Product::Garage, skip::program("garage")).expect("start Garage")
    }

    /// Like [`Self::garage`], for MinIO.
    #[must_use]
    pub fn minio() -> Self {
        Self::start(Product::Minio, skip::program("minio")).expect("start MinIO")
    }

    /// Returns the bucket's URL, to which `/PREFIX` may be appended.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}://{}/{BUCKET}", self.scheme, self.address)
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    #[must_use]
    pub fn access_key_id(&self) -> &'static str {
        ACCESS_KEY_ID
    }

    #[must_use]
    pub fn secret_access_key(&self) -> &'static str {
        SECRET
    }

    #[must_use]
    pub fn region(&self) -> &'static str {
        REGION
    }

    /// Returns the directory with the contents of objects, except for the smallest.
    #[must_use]
    pub fn data_directory(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Returns the server's process, unless it has been killed.
    pub fn process(&self) -> Result<ProcessId> {
        let process = self.process.as_ref().and_then(|child| ProcessId::of(child.id().cast_signed()));
        process.context("the S3 server is not running")
    }

    /// Stops the process, so that connections stay open without an answer.
    pub fn pause(&self) -> Result<()> {
        self.process()?.signal(Signal::SIGSTOP)
    }

    /// Continues after [`Self::pause`].
    pub fn resume(&self) -> Result<()> {
        self.process()?.signal(Signal::SIGCONT)
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Kills the server if it runs, starts it with the same address and data, and waits until it serves the bucket.
    pub fn restart(&mut self) -> Result<()> {
        self.spawn()?;
        self.wait_ready()
    }

    /// Limits the size of Garage's bucket, or lifts the limit.
    pub fn set_quota(&self, bytes: Option<u64>) -> Result<()> {
        let size = bytes.map_or("none".to_owned(), |bytes| bytes.to_string());
        self.administer(&format!("bucket set-quotas {BUCKET} --max-size {size}")).map(drop)
    }

    /// Restarts MinIO with https.
    pub fn enable_tls(&mut self, certificate_pem: &str, key_pem: &str) -> Result<()> {
        ensure!(self.product == Product::Minio, "Garage has no TLS");
        fs::write(self.folder.path().join("certs/public.crt"), certificate_pem)?;
        fs::write(self.folder.path().join("certs/private.key"), key_pem)?;
        self.scheme = "https";
        self.restart()
    }

    fn start(product: Product, program: PathBuf) -> Result<Self> {
        // On an address of its own, no other socket takes the port while the server is down.
        let ip = Ipv4Addr::from_bits(free_loopback_network()? + 254);
        let listeners = [TcpListener::bind((ip, 0))?, TcpListener::bind((ip, 0))?];
        let [address, rpc] = listeners.map(|listener| listener.local_addr());
        let folder = tempfile::tempdir()?;
        let mut server = Self { process: None, product, program, scheme: "http", address: address?, folder };
        match product {
            Product::Garage => server.set_up_garage(rpc?)?,
            Product::Minio => {
                fs::create_dir_all(server.data_directory().join(BUCKET))?;
                server.spawn()?;
            }
        }
        server.wait_ready()?;
        Ok(server)
    }

    fn set_up_garage(&mut self, rpc: SocketAddr) -> Result<()> {
        let settings = format!(
            "metadata_dir = 'meta'\ndata_dir = 'data'\ndb_engine = 'sqlite'\nreplication_factor = 1\n\
             compression_level = 'none'\nrpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{SECRET}'\n\
             [s3_api]\ns3_region = '{REGION}'\napi_bind_addr = '{}'\n",
            self.address
        );
        fs::write(self.folder.path().join("garage.toml"), settings)?;
        self.spawn()?;
        wait_for(PATIENCE, "Garage answers", || self.administer("status").map(|_| true))?;
        let node = self.administer("node id --quiet")?;
        let node = node.split('@').next().unwrap_or_default();
        self.administer(&format!("layout assign --zone test --capacity 1T {node}"))?;
        self.administer("layout apply --version 1")?;
        self.administer(&format!("key import --yes {ACCESS_KEY_ID} {SECRET}"))?;
        self.administer(&format!("bucket create {BUCKET}"))?;
        self.administer(&format!("bucket allow --read --write {BUCKET} --key {ACCESS_KEY_ID}")).map(drop)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.env_clear().current_dir(&self.folder).env("HOME", self.folder.path());
        match self.product {
            Product::Garage => command.env("GARAGE_CONFIG_FILE", "garage.toml"),
            Product::Minio => command.envs([
                ("MINIO_ROOT_USER", ACCESS_KEY_ID),
                ("MINIO_ROOT_PASSWORD", SECRET),
                ("MINIO_SITE_REGION", REGION),
                ("MINIO_BROWSER", "off"),
                ("MINIO_UPDATE", "off"),
            ]),
        };
        command
    }

    fn administer(&self, arguments: &str) -> Result<String> {
        ensure!(self.product == Product::Garage, "only Garage supports `{arguments}`");
        let output = self.command().args(arguments.split(' ')).output()?;
        ensure!(output.status.success(), "garage {arguments}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn spawn(&mut self) -> Result<()> {
        self.kill();
        let log = File::create(self.folder.path().join("log"))?;
        let mut command = self.command();
        command.arg("server").stdout(log.try_clone()?).stderr(log);
        if self.product == Product::Minio {
            command
                .args(["--certs-dir", "certs", "--address", &self.address.to_string()])
                .arg(self.data_directory());
        }
        self.process = Some(Running(command.spawn()?));
        Ok(())
    }

    fn wait_ready(&self) -> Result<()> {
        let line = match self.product {
            Product::Garage => "S3 API server listening",
            Product::Minio => "Docs: ",
        };
        wait_for(PATIENCE, "the S3 server is ready", || {
            let log = fs::read_to_string(self.folder.path().join("log"))?;
            ensure!(log.contains(line), "its log is: {log}");
            Ok(std::net::TcpStream::connect(self.address).is_ok())
        })
    }

    /// Adds the bucket as the target `offsite` of a pool, behind a throttle. The key is `offsite.key` in the pool's folder.
    ///
    /// # Errors
    /// The pool refuses the target.
    pub fn add_to(&self, pool: &crate::Pool) -> Result<super::throttle::Throttle> {
        let (throttle, dir) = (super::throttle::Throttle::start(self.address())?, pool.dir().display());
        let (id, secret, region) = (self.access_key_id(), self.secret_access_key(), self.region());
        std::fs::write(
            pool.dir().join("s3.toml"),
            format!("access_key_id = '{id}'\nsecret_access_key = '{secret}'\nregion = '{region}'"),
        )?;
        let url = self.url().replace(&self.address().to_string(), &throttle.address.to_string());
        pool.run(&format!(
            "backup target add offsite --s3 {url} --credentials {dir}/s3.toml --key-out {dir}/offsite.key"
        ))?;
        Ok(throttle)
    }
}
