//! The operator's configuration file: the pool's addresses and the operator's credentials.
//!
//! The file is `--config FILE`, else `$POOLCTL_CONFIG`, else `~/.config/poolctl/config.toml`. Only `poolctl user renew`
//! modifies it. Addresses learned from the pool are cached in a separate file beside it ([`HostsFile`]), because any
//! configured host may be down next time.

mod new_file;

pub use new_file::NewFile;

use crate::failure::{Exit, Failure};
use proto::units::{endpoint, text};
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use std::{
    collections::HashSet,
    ffi::OsString,
    io::Write as _,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// Maximum size of a configuration file. Three PEM blocks and a list of addresses are far smaller.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// Maximum number of host addresses cached in the configuration file; more than any pool has hosts.
const ADDRESSES_MAX: usize = 256;

/// Contents of the configuration file.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Addresses of the pool's hosts.
    #[serde(deserialize_with = "addresses")]
    pub addresses: Vec<SocketAddr>,
    /// Certificate of the pool's CA.
    pub ca_pem: String,
    /// The operator's certificate; empty when a token takes its place.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cert_pem: String,
    /// Private key of the operator's certificate.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key_pem: String,
    /// Access token, used instead of a certificate.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token: String,
}

impl std::fmt::Debug for Config {
    /// Formats the configuration without its credentials, so that they can't end up in a log.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

/// The `addresses` setting: a single address or a list.
#[derive(Deserialize)]
#[serde(untagged, expecting = "write addresses = [\"IP:PORT\"]")]
enum Addresses {
    One(String),
    More(Vec<String>),
}

fn addresses<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SocketAddr>, D::Error> {
    let texts = match Addresses::deserialize(deserializer)? {
        Addresses::One(text) => vec![text],
        Addresses::More(texts) => texts,
    };
    texts.iter().map(|text| endpoint::parse(text).map_err(D::Error::custom)).collect()
}

/// Returns the configuration path: `--config`, else a non-empty `$POOLCTL_CONFIG`, else the default in the home
/// directory.
///
/// # Errors
/// Fails if no path was given and there is no home directory.
pub fn path(given: Option<PathBuf>, variable: Option<OsString>) -> Result<PathBuf, Failure> {
    let variable = variable.filter(|value| !value.is_empty()).map(PathBuf::from);
    if let Some(path) = given.or(variable) {
        return Ok(path);
    }
    let home = std::env::home_dir().ok_or_else(|| {
        Failure::new(Exit::Usage, "NO_CONFIG", "configuration", "there is no home directory")
            .with_remedy("pass --config FILE")
    })?;
    Ok(home.join(".config/poolctl/config.toml"))
}

/// Returns the 1-based line number of a byte offset in `text`.
pub fn line_of(text: &str, place: usize) -> usize {
    text.bytes().take(place).filter(|byte| *byte == b'\n').count() + 1
}

/// Returns whether the text is a daemon's configuration. That file is next to `admin.toml` and is easily passed by
/// mistake.
fn is_daemon_config(text: &str) -> bool {
    let table = text.parse::<toml::Table>().unwrap_or_default();
    ["host_id", "host_name", "listen"].iter().any(|key| table.contains_key(*key))
}

impl Config {
    /// Saves newly issued credentials. If writing fails, they are passed to `print`, because the pool keeps no copy.
    ///
    /// # Errors
    /// Fails if the file can't be written.
    pub fn save(
        &self,
        mut file: NewFile,
        object: &str,
        print: impl FnOnce(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let text = toml::to_string(self).map_err(|error| Failure::local(object, error))?;
        let written = file.write_all(text.as_bytes()).and_then(|()| file.finish());
        written.or_else(|error| {
            print(text.as_bytes())?;
            let cause = format!("{error}; the new configuration is valid and was printed instead");
            Err(Failure::local(object, cause).with_remedy(
                "save the printed lines to a file that only you can read, and pass it with --config",
            ))
        })
    }

    /// Reads and validates a configuration file.
    ///
    /// # Errors
    /// Fails if the file can't be read or is invalid. Only the latter is a usage error.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let object = format!("configuration {}", path.display());
        let refuse = |cause: String| Failure::new(Exit::Usage, "BAD_CONFIG", object.as_str(), cause);
        let remedy = "pass --config FILE; `poold init` writes one to DIR/admin.toml";
        let unread = |error: std::io::Error| Failure {
            exit: Exit::Failed,
            ..refuse(error.to_string()).with_remedy(remedy)
        };
        let metadata = std::fs::metadata(path).map_err(unread)?;
        let of_user = |folder: &Path| format!("pass --config {}", folder.join("admin.toml").display());
        if metadata.is_dir() {
            return Err(refuse("it is a directory".to_owned()).with_remedy(of_user(path)));
        }
        let bytes = proto::files::read(path, CONFIG_BYTES_MAX).map_err(|error| match error.kind() {
            std::io::ErrorKind::FileTooLarge => refuse(format!("too large for a configuration: {error}")),
            _ => unread(error),
        })?;
        let text = text::decode(bytes).map_err(|error| refuse(error.to_string()))?;
        let config: Self = toml::from_str(&text).map_err(|error| {
            if is_daemon_config(&text) {
                let folder = path.parent().unwrap_or(Path::new("."));
                return refuse("this is the configuration of a host, not of a user".to_owned())
                    .with_remedy(of_user(folder));
            }
            // Report no line number for a missing field, because the error's span covers the whole file.
            let span = error.span().filter(|_| !error.message().starts_with("missing field"));
            let line = span.map(|span| line_of(&text, span.start));
            let place = line.map(|line| format!("line {line}: ")).unwrap_or_default();
            let is_of_addresses = line
                .and_then(|line| text.lines().nth(line - 1))
                .is_some_and(|line| line.trim_start().starts_with("addresses"));
            let remedy = if is_of_addresses {
                "write each address in straight quotes: addresses = [\"192.0.2.1:7443\", \"192.0.2.2:7443\"]"
            } else {
                remedy
            };
            refuse(format!("{place}{}", error.message())).with_remedy(remedy)
        })?;
        if config.addresses.is_empty() {
            return Err(refuse("`addresses` is empty".to_owned()));
        }
        if config.token.is_empty() && (config.cert_pem.is_empty() || config.key_pem.is_empty()) {
            return Err(refuse("it has neither `cert_pem` and `key_pem` nor `token`".to_owned()));
        }
        Ok(config)
    }
}

/// Cache of host addresses learned from the pool, starting with the host that answered last.
///
/// Incorrect contents are harmless, because every host must present a certificate from the pool's CA.
#[derive(Debug, Clone)]
pub struct HostsFile {
    path: PathBuf,
}

#[derive(Debug, Serialize, Deserialize)]
struct HostsContents {
    addresses: Vec<SocketAddr>,
}

impl HostsFile {
    /// Returns the cache file for a configuration: `admin.toml` → `admin.hosts`.
    #[must_use]
    pub fn beside(config: &Path) -> Self {
        Self { path: config.with_extension("hosts") }
    }

    /// Returns the cached addresses, or an empty list if the file is missing or damaged.
    #[must_use]
    pub fn read(&self) -> Vec<SocketAddr> {
        let text = proto::files::read_text(&self.path).unwrap_or_default();
        let contents = toml::from_str::<HostsContents>(&text);
        contents.map(|contents| contents.addresses).unwrap_or_default()
    }

    /// Saves the addresses of the pool's hosts if they have changed. Write errors are ignored, since they only make the
    /// next failover slower.
    pub fn write(&self, addresses: &[SocketAddr]) {
        if addresses.is_empty() || addresses == self.read() {
            return;
        }
        let kept = addresses.iter().copied().take(ADDRESSES_MAX).collect();
        let Ok(text) = toml::to_string(&HostsContents { addresses: kept }) else { return };
        // Use a per-process temporary name, so that concurrent commands don't write to the same file.
        let new = self.path.with_extension(format!("hosts.{}", std::process::id()));
        let written = std::fs::File::create(&new).and_then(|mut file| file.write_all(text.as_bytes()));
        if written.and_then(|()| std::fs::rename(&new, &self.path)).is_err() {
            std::fs::remove_file(&new).ok();
        }
    }
}

/// Merges the host addresses learned from the pool with the configured ones, in that order and without duplicates.
#[must_use]
pub fn merge(learned: Vec<SocketAddr>, configured: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut seen = HashSet::new();
    let mut all: Vec<SocketAddr> = learned
        .into_iter()
        .chain(configured.iter().copied())
        .filter(|address| seen.insert(*address))
        .collect();
    all.truncate(ADDRESSES_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str =
        "addresses = [\"127.0.0.1:7443\"]\nca_pem = \"ca\"\ncert_pem = \"cert\"\nkey_pem = \"secret\"\n";

    fn read(text: &str) -> Result<Config, Failure> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.toml");
        std::fs::write(&path, text).unwrap();
        Config::read(&path)
    }

    #[test]
    fn a_good_file_is_read_and_its_key_is_never_printed() {
        let config = read(GOOD).unwrap();
        assert_eq!(config.addresses, ["127.0.0.1:7443".parse().unwrap()]);
        assert!(!format!("{config:?}").contains("secret"));
    }

    #[test]
    fn a_bad_file_is_a_usage_error_that_names_the_file() {
        for bad in [
            "",
            "addresses = []",
            &GOOD.replace("127.0.0.1:7443", "nowhere"),
            &format!("{GOOD}x = 1\n"),
            &GOOD.replace("key_pem", "token")[..60],
        ] {
            let failure = read(bad).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage, "{bad}");
            assert!(failure.object.contains("admin.toml"), "{failure}");
        }
        assert_eq!(Config::read(Path::new("/nonexistent/x.toml")).unwrap_err().exit, Exit::Failed);
    }

    #[test]
    fn an_address_that_is_none_is_named_with_its_line() {
        let config = read(&GOOD.replace("\"127.0.0.1:7443\"", "\" 192.0.2.1 \", \"::1\"")).unwrap();
        assert_eq!(config.addresses, ["192.0.2.1:7443".parse().unwrap(), "[::1]:7443".parse().unwrap()]);
        let failure = read(&format!("\n{}", GOOD.replace("127.0.0.1:7443", "db.example"))).unwrap_err();
        assert!(failure.cause.starts_with("line 2: `db.example` is not the address of a host"), "{failure}");
    }

    #[test]
    fn an_address_needs_no_list_and_one_without_quotes_is_told_to_need_them() {
        let read = |addresses: &str| read(&GOOD.replace("[\"127.0.0.1:7443\"]", addresses));
        assert_eq!(read("\"192.0.2.1\"").unwrap().addresses, ["192.0.2.1:7443".parse().unwrap()]);
        for bad in ["[192.0.2.1:7443]", "[“192.0.2.1:7443”]", "192.0.2.1", "7443"] {
            let failure = read(bad).unwrap_err();
            assert!(failure.remedy.contains("in straight quotes"), "{bad}: {failure}: {}", failure.remedy);
        }
    }

    #[test]
    fn what_is_missing_is_no_fault_of_the_first_line() {
        let failure = read("addresses = [\"192.0.2.1:7443\"]\n").unwrap_err();
        assert!(failure.cause.starts_with("missing field"), "{failure}");
        assert!(!failure.remedy.contains("quotes"), "{}", failure.remedy);
    }

    #[test]
    fn a_file_that_windows_saved_as_unicode_is_read_and_another_encoding_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.toml");
        let utf16: Vec<u8> = format!("\u{feff}{GOOD}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&path, utf16).unwrap();
        assert_eq!(Config::read(&path).unwrap().ca_pem, "ca");
        std::fs::write(&path, b"# Gr\xf6\xdfe\n").unwrap();
        assert!(Config::read(&path).unwrap_err().cause.contains("with the encoding UTF-8"));
    }

    #[test]
    fn the_configuration_of_a_host_is_told_from_that_of_a_user() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("poold.toml");
        std::fs::write(&path, "host_id = 1\nhost_name = \"h1\"\nlisten = \"127.0.0.1:7443\"\n").unwrap();
        for given in [&path, dir.path()] {
            let failure = Config::read(given).unwrap_err();
            assert!(failure.remedy.ends_with("/admin.toml"), "{failure}: {}", failure.remedy);
        }
    }

    #[test]
    fn an_empty_variable_is_like_none() {
        let found = |given: Option<&str>, variable: &str| {
            path(given.map(PathBuf::from), Some(variable.into())).unwrap().display().to_string()
        };
        assert_eq!(found(None, "/b"), "/b");
        assert_eq!(found(Some("/a"), "/b"), "/a");
        assert!(found(None, "").ends_with(".config/poolctl/config.toml"));
    }

    #[test]
    fn what_can_not_be_written_is_printed_and_not_lost() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ann.toml");
        let file = NewFile::create(&path).unwrap();
        std::fs::write(&path, "somebody was faster").unwrap();
        let mut printed = Vec::new();
        let saved = read(GOOD).unwrap().save(file, "ann.toml", |text| {
            printed.extend_from_slice(text);
            Ok(())
        });
        assert_eq!(saved.unwrap_err().exit, Exit::Failed);
        assert_eq!(read(std::str::from_utf8(&printed).unwrap()).unwrap().key_pem, "secret");
    }

    #[test]
    fn learned_addresses_survive_and_damage_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let hosts = HostsFile::beside(&dir.path().join("admin.toml"));
        assert!(hosts.read().is_empty());
        let addresses = ["10.0.0.1:1".parse().unwrap(), "10.0.0.2:1".parse().unwrap()];
        hosts.write(&addresses);
        assert_eq!(hosts.read(), addresses);
        assert!(dir.path().join("admin.hosts").exists());
        std::fs::write(dir.path().join("admin.hosts"), "}{").unwrap();
        assert!(hosts.read().is_empty());
        HostsFile::beside(Path::new("/nonexistent/admin.toml")).write(&addresses);
    }

    #[test]
    fn merged_addresses_keep_the_learned_order_and_hold_none_twice() {
        let [a, b, c]: [SocketAddr; 3] =
            [1, 2, 3].map(|port| SocketAddr::from((std::net::Ipv4Addr::LOCALHOST, port)));
        assert_eq!(merge(vec![b, a], &[a, c]), [b, a, c]);
    }
}
