//! The network paths in a daemon's request for a migration.

use crate::request::Refusal;
use migrate::Path;
use proto::v1;

pub fn parse(paths: &[v1::MigrationPath]) -> Result<Vec<Path>, Refusal> {
    let ip = |text: &str| {
        text.parse().map_err(|_| Refusal::Invalid {
            field: "paths",
            problem: format!("`{text}` is not an IP address"),
        })
    };
    paths.iter().map(|path| Ok(Path { local: ip(&path.local)?, remote: ip(&path.remote)? })).collect()
}
