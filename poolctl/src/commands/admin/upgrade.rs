//! The `poolctl upgrade status` command.

use crate::{
    client::call,
    failure::Failure,
    output::{Format, Object},
    session::Session,
};
use clap::Subcommand;
use proto::v1::{
    self, ListHostsRequest, PoolShowRequest, host_service_client::HostServiceClient,
    pool_service_client::PoolServiceClient,
};
use serde::Serialize;

/// `poolctl upgrade …`
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the pool's feature level and the version of each host
    Status,
}

/// Runs `poolctl upgrade status`.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: UpgradeCommand, session: &mut Session) -> Result<(), Failure> {
    let UpgradeCommand::Status = command;
    let pool = call!(session.client, PoolServiceClient, show, PoolShowRequest {}).await?;
    let list = call!(session.client, HostServiceClient, list, ListHostsRequest::default()).await?;
    let hosts: Vec<VersionView> = list.hosts.into_iter().map(VersionView::from).collect();
    match session.output.format() {
        Format::Table | Format::Wide => {
            let text = format!("the pool is at feature level {}\n\n", pool.feature_level);
            session.output.raw(text.as_bytes())?;
            session.output.list(list.revision, &hosts)
        }
        Format::Json | Format::Yaml | Format::Name => session.output.show(&UpgradeView::new(&pool, hosts)),
    }
}

/// The version of a host's daemon.
#[derive(Debug, Serialize)]
pub struct VersionView {
    host: String,
    version: String,
    feature_level: u32,
    state: String,
}

impl From<v1::Host> for VersionView {
    fn from(host: v1::Host) -> Self {
        let v1::Host { name: host, version, feature_level, state, .. } = host;
        Self { host, version, feature_level, state }
    }
}

impl Object for VersionView {
    const KIND: &'static str = "HostVersion";
    const COLUMNS: &'static [&'static str] = &["HOST", "STATE", "VERSION", "SUPPORTS LEVEL"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.host.clone()
    }

    fn cells(&self) -> Vec<String> {
        let version = if self.version.is_empty() { "unknown" } else { &self.version };
        vec![self.host.clone(), self.state.clone(), version.to_owned(), self.feature_level.to_string()]
    }
}

/// JSON and YAML output of `poolctl upgrade status`.
#[derive(Debug, Serialize)]
pub struct UpgradeView {
    pool: String,
    feature_level: u32,
    feature_level_supported: u32,
    hosts: Vec<VersionView>,
}

impl UpgradeView {
    /// Builds the upgrade status from a pool and its hosts' versions.
    #[must_use]
    pub fn new(pool: &v1::Pool, hosts: Vec<VersionView>) -> Self {
        Self {
            pool: pool.name.clone(),
            feature_level: pool.feature_level,
            feature_level_supported: pool.feature_level_supported,
            hosts,
        }
    }
}

impl Object for UpgradeView {
    const KIND: &'static str = "Upgrade";
    const COLUMNS: &'static [&'static str] = &["POOL", "LEVEL", "SUPPORTED"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.pool.clone()
    }

    fn cells(&self) -> Vec<String> {
        let (level, supported) = (self.feature_level, self.feature_level_supported);
        vec![self.pool.clone(), level.to_string(), supported.to_string()]
    }
}
