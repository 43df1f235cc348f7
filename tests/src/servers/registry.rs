//! Runs a real container registry (Debian's `docker-registry`) for tests.

use super::web::{Answer, Web};
use crate::output;
use crate::running::Running;
use crate::wait::{PATIENCE, wait_until};
use anyhow::{Context as _, Result};
use serde_json::json;
use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// The password of the user `ann`.
pub const PASSWORD: &str = "pull-s3cret";
const HTPASSWD: &str = "ann:$2y$04$abcdefghijklmnopqrstuux3KuIUfQgn/gs82KDfUIOFywIh91I3W";

/// The request for a token to pull the repository `app`.
pub const TOKEN_PATH: &str = "/token?service=test&scope=repository%3Aapp%3Apull";

/// Makes a certificate for the address `$1`, and signs a token for the repository `app` with its key.
const CREDENTIALS: &str = r#"
openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=test -addext "subjectAltName=IP:$1"
encode() { basenc --base64url -w0 | tr -d =; }
header=$(printf '{"alg":"RS256","x5c":["%s"]}' "$(grep -v -e - cert.pem | tr -d '\n')" | encode)
access='[{"type":"repository","name":"app","actions":["pull","push"]}]'
claims=$(printf '{"iss":"test","aud":"test","exp":9999999999,"access":%s}' "$access" | encode)
printf %s "$header.$claims.$(printf %s "$header.$claims" | openssl dgst -sha256 -sign key.pem | encode)"
"#;

/// How clients reach a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Plain HTTP without a login.
    Open,
    /// TLS with a private certificate, and basic authentication.
    Password,
    /// Plain HTTP with bearer tokens, only for the repository `app`.
    Token,
}

/// A running registry, which is killed on drop.
pub struct Registry {
    pub address: SocketAddr,
    /// The token service, which answers [`TOKEN_PATH`].
    pub tokens: Web,
    login: String,
    _process: Running,
    folder: TempDir,
}

impl Registry {
    /// Starts a registry on a free port, in the network namespace of the calling thread.
    pub fn start(ip: IpAddr, access: Access) -> Result<Self> {
        let (folder, tokens) = (tempfile::tempdir()?, Web::new(TcpListener::bind((ip, 0))?));
        let credentials = || {
            let arguments = ["-ec", CREDENTIALS, "sh", &ip.to_string()];
            output::run(Command::new("sh").args(arguments).current_dir(&folder), PATIENCE)?.ok()
        };
        let storage = json!({"filesystem": {"rootdirectory": folder.path()}});
        let mut settings =
            json!({"version": "0.1", "storage": storage, "http": {"addr": SocketAddr::new(ip, 0)}});
        let login = match access {
            Access::Open => "--dest-no-creds".to_owned(),
            Access::Password => {
                credentials()?;
                fs::write(folder.path().join("htpasswd"), HTPASSWD)?;
                fs::write(folder.path().join("password"), PASSWORD)?;
                settings["http"]["tls"] = json!({"certificate": "cert.pem", "key": "key.pem"});
                settings["auth"]["htpasswd"] = json!({"realm": "test", "path": "htpasswd"});
                format!("--dest-creds=ann:{PASSWORD}")
            }
            Access::Token => {
                let (token, realm) = (credentials()?.stdout, format!("http://{}/token", tokens.address));
                tokens.answer(TOKEN_PATH, &[Answer::File(json!({"token": token}).to_string().into())]);
                settings["auth"]["token"] = json!({"realm": realm, "service": "test", "issuer": "test", "rootcertbundle": "cert.pem"});
                format!("--dest-registry-token={token}")
            }
        };
        fs::write(folder.path().join("settings"), settings.to_string())?;
        let (log, mut command) = (folder.path().join("log"), skip::command("docker-registry"));
        command
            .args(["serve", "settings"])
            .current_dir(&folder)
            .stdout(Stdio::null())
            .stderr(File::create(&log)?);
        let process = Running(command.spawn().context("start Debian's docker-registry")?);
        let listening = |log: &str| log.split_once("listening on ")?.1.split_once(['"', ','])?.0.parse().ok();
        let address =
            wait_until(PATIENCE, "the registry listens", || Ok(listening(&fs::read_to_string(&log)?)))?;
        Ok(Self { address, tokens, login, _process: process, folder })
    }

    /// Copies an image such as `oci:FOLDER:TAG` to `NAME:TAG` with `skopeo`, and returns its reference.
    pub fn push(&self, source: &str, name: &str, options: &[&str]) -> Result<String> {
        let (reference, mut skopeo) = (format!("{}/{name}", self.address), Command::new("skopeo"));
        skopeo.args(["--insecure-policy", "copy", "--dest-tls-verify=false", &self.login]).args(options);
        skopeo.args([source, &format!("docker://{reference}")]).env("NO_PROXY", "*");
        output::run(&mut skopeo, PATIENCE)?.ok().map(|_| reference)
    }

    /// Returns a file of the registry: `cert.pem` or `password`.
    #[must_use]
    pub fn file(&self, name: impl AsRef<Path>) -> PathBuf {
        self.folder.path().join(name)
    }
}
