//! OpenID providers on loopback: npm's `oidc-provider`, and a mock that issues bad tokens.
//!
//! Both are Node scripts in `tests/oidc`. They print their issuer, and answer each login request with one line.

use crate::artefact_cache::CacheEntry;
use crate::binaries::workspace_dir;
use crate::output;
use crate::running::Running;
use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

/// The console's origin as the provider knows it. Nothing connects to it.
pub const ORIGIN: &str = "https://pool.test:7443";
/// The secret of the client `pool`, with characters that need escaping.
pub const SECRET: &str = "s3cret+/ &~=";

const LOCK_FILE: &str = include_str!("../../oidc/package-lock.json");

/// Timeout for the installation, so that a machine without network access does not stall the check.
const INSTALL_LIMIT: Duration = Duration::from_secs(120);

/// Installs the real provider on first use, and returns its directory.
fn install() -> Result<PathBuf> {
    let cache = std::env::home_dir().unwrap_or_default().join(".cache/poold-ci/oidc");
    CacheEntry::of("packages", &LOCK_FILE).make(&cache, |folder| {
        fs::write(folder.join("package.json"), include_str!("../../oidc/package.json"))?;
        fs::write(folder.join("package-lock.json"), LOCK_FILE)?;
        let arguments = ["ci", "--ignore-scripts", "--no-audit", "--no-fund"];
        output::run(Command::new("npm").args(arguments).current_dir(folder), INSTALL_LIMIT)?.ok().map(drop)
    })
}

/// A running provider, which is killed on drop.
pub struct OidcProvider {
    pub issuer: String,
    process: Running,
    answers: Lines<BufReader<ChildStdout>>,
}

impl OidcProvider {
    /// Starts the real provider with the `cert.pem` and `key.pem` in `folder`, or skips the test without Node.
    pub fn real(folder: &Path) -> Result<Self> {
        let mut node = node("real.mjs");
        node.current_dir(folder).env("NODE_EXTRA_CA_CERTS", "cert.pem");
        Self::start(node.arg(install()?).args([&format!("{ORIGIN}/oidc/callback"), SECRET]))
    }

    /// Starts the mock, or skips the test without Node.
    pub fn mock() -> Result<Self> {
        Self::start(&mut node("mock.mjs"))
    }

    fn start(node: &mut Command) -> Result<Self> {
        let mut process = Running(node.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let mut answers = BufReader::new(process.stdout.take().context("stdout is not piped")?).lines();
        Ok(Self { issuer: answers.next().context("the provider did not start")??, process, answers })
    }

    /// Logs in at `url` as the user with these claims, and returns the query string of the callback.
    pub fn log_in(&mut self, url: &str, claims: &Value) -> Result<String> {
        let requests = self.process.stdin.as_mut().context("stdin is not piped")?;
        writeln!(requests, "{}", json!({ "url": url, "claims": claims }))?;
        Ok(self.answers.next().context("the provider has exited")??)
    }
}

fn node(script: &str) -> Command {
    let mut node = skip::command("node");
    node.arg(workspace_dir().join("tests/oidc").join(script));
    node
}
