//! HTTP proxy support: selects the proxy for a download and writes the requests to it.
//!
//! https goes through a `CONNECT` tunnel. Plain http uses a `GET` with the absolute URL, since proxies usually allow
//! tunnels to port 443 only. Both requests are written here, so a sandboxed process neither sees the
//! credentials nor chooses another server.
//!
//! Invariant: credentials appear in no error and in no `Display` or `Debug` output.
//!
//! Not supported: SOCKS, TLS to the proxy, and authentication other than Basic.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io;
use std::net::IpAddr;
use std::str::FromStr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use url::{Host, Position, Url};

/// Maximum size of a proxy's response to `CONNECT`: a status line and a few headers.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The `User-Agent` header for servers and proxies.
pub(crate) const USER_AGENT: &str = concat!("poolctl/", env!("CARGO_PKG_VERSION"));

/// An invalid proxy address. The message omits the address, since it may contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{setting} is not the address of an HTTP proxy: write http://HOST:PORT or http://USER:PASSWORD@HOST:PORT"
)]
pub struct ProxyError {
    setting: String,
}

/// The address of a proxy, with its credentials.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Proxy {
    pub(crate) host: Host,
    pub(crate) port: u16,
    /// `USER:PASSWORD`, percent-encoded.
    credentials: Option<String>,
}

impl FromStr for Proxy {
    type Err = ProxyError;

    fn from_str(text: &str) -> Result<Self, ProxyError> {
        let invalid = || ProxyError { setting: "`proxy`".to_owned() };
        let text = text.trim();
        let rest = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
            Some(_) => return Err(invalid()),
            None => text,
        };
        // Split off the credentials before parsing: a URL parser would take the part of a password before `#` or `/`
        // for the host.
        let (credentials, address) = rest.rsplit_once('@').map_or((None, rest), |(who, at)| (Some(who), at));
        let url = Url::parse(&format!("http://{address}")).map_err(|_| invalid())?;
        let host = url.host().filter(|_| &url[Position::BeforePath..] == "/").ok_or_else(invalid)?;
        let port = url.port_or_known_default().ok_or_else(invalid)?;
        Ok(Self { host: host.to_owned(), port, credentials: credentials.map(str::to_owned) })
    }
}

impl TryFrom<String> for Proxy {
    type Error = ProxyError;

    fn try_from(text: String) -> Result<Self, ProxyError> {
        text.parse()
    }
}

/// Formats the proxy with its credentials, for the configuration file.
impl From<Proxy> for String {
    fn from(proxy: Proxy) -> Self {
        let credentials = proxy.credentials.as_ref().map(|who| format!("{who}@")).unwrap_or_default();
        format!("http://{credentials}{proxy}")
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Proxy {
    /// Returns the value of the `Proxy-Authorization` header, if the proxy has credentials.
    #[must_use]
    pub fn authorization(&self) -> Option<String> {
        let who = self.credentials.as_deref()?;
        let mut plain: Vec<u8> = percent_decode_str(who).collect();
        if !who.contains(':') {
            plain.push(b':');
        }
        Some(format!("Basic {}", STANDARD.encode(plain)))
    }

    /// Returns the headers common to all proxy requests, followed by the terminating empty line.
    fn last_headers(&self) -> String {
        let authorization = self.authorization().map(|value| format!("Proxy-Authorization: {value}\r\n"));
        format!("User-Agent: {USER_AGENT}\r\n{}\r\n", authorization.unwrap_or_default())
    }

    /// Requests a file from byte `from`. The proxy closes the connection after its response, so the connection can't
    /// carry a second request.
    pub(crate) async fn get(&self, stream: &mut TcpStream, url: &Url, from: u64) -> io::Result<()> {
        let (host, place) = (
            &url[Position::BeforeHost..Position::AfterPort],
            &url[Position::BeforePath..Position::AfterQuery],
        );
        let range = if from > 0 { format!("range: bytes={from}-\r\n") } else { String::new() };
        let request = format!(
            "GET http://{host}{place} HTTP/1.1\r\nHost: {host}\r\nAccept-Encoding: identity\r\nConnection: close\r\n{range}{}",
            self.last_headers()
        );
        stream.write_all(request.as_bytes()).await
    }

    /// Sends a `CONNECT` request and returns the response status. Reads nothing beyond the response header.
    pub(crate) async fn tunnel(
        &self,
        stream: &mut TcpStream,
        host: &Host<&str>,
        port: u16,
    ) -> io::Result<u16> {
        let request =
            format!("CONNECT {host}:{port} HTTP/1.1\r\nHost: {host}:{port}\r\n{}", self.last_headers());
        stream.write_all(request.as_bytes()).await?;
        let not_http = || io::Error::new(io::ErrorKind::InvalidData, "its response is not HTTP");
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
            if head.len() == HEAD_BYTES_MAX {
                return Err(not_http());
            }
            head.push(stream.read_u8().await?);
        }
        let head = String::from_utf8_lossy(&head);
        let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.split_whitespace().nth(1));
        status.and_then(|status| status.parse().ok()).ok_or_else(not_http)
    }
}

/// The proxy settings of a host. Unset fields fall back to environment variables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxySettings {
    /// Overrides `$http_proxy` and `$https_proxy`.
    pub proxy: Option<Proxy>,
    /// Overrides `$no_proxy`.
    pub no_proxy: Option<String>,
}

impl ProxySettings {
    /// Completes the settings from the environment of this process.
    ///
    /// # Errors
    /// Fails if an environment variable holds an invalid proxy address.
    pub fn proxies(&self) -> Result<Proxies, ProxyError> {
        self.with(|name| std::env::var(name).ok())
    }

    pub fn with(&self, environment: impl Fn(&str) -> Option<String>) -> Result<Proxies, ProxyError> {
        let variable = |name: &str| {
            let mut names = [name.to_owned(), name.to_uppercase()].into_iter();
            names.find_map(|name| environment(&name).filter(|value| !value.trim().is_empty()).zip(Some(name)))
        };
        let proxy = |name| match (&self.proxy, variable(name)) {
            (None, Some((value, name))) => {
                value.parse().map(Some).map_err(|_| ProxyError { setting: format!("${name}") })
            }
            (proxy, _) => Ok(proxy.clone()),
        };
        let direct = self.no_proxy.clone().or_else(|| Some(variable("no_proxy")?.0)).unwrap_or_default();
        Ok(Proxies { http: proxy("http_proxy")?, https: proxy("https_proxy")?, direct })
    }
}

/// The effective proxy configuration. The default uses no proxy.
#[derive(Debug, Clone, Default)]
pub struct Proxies {
    http: Option<Proxy>,
    https: Option<Proxy>,
    /// The `no_proxy` list of servers that are reached directly.
    direct: String,
}

impl Proxies {
    /// Returns the proxy for a URL, or `None` for a direct connection.
    pub(crate) fn of(&self, url: &Url) -> Option<&Proxy> {
        let (host, port) = (url.host()?, url.port_or_known_default()?);
        let mut entries = self.direct.split([',', ' ']).filter(|entry| !entry.is_empty());
        if entries.any(|entry| covers(entry, &host, port)) {
            return None;
        }
        if url.scheme() == "http" { self.http.as_ref() } else { self.https.as_ref() }
    }
}

/// Returns whether a `no_proxy` entry matches a server. An entry is `*`, a domain (including subdomains), an address or
/// a subnet, with an optional port.
fn covers(entry: &str, host: &Host<&str>, port: u16) -> bool {
    let with_port = entry.strip_suffix(&format!(":{port}")).filter(|_| entry.parse::<IpAddr>().is_err());
    let entry = with_port.unwrap_or(entry);
    let address = match *host {
        _ if entry == "*" => return true,
        Host::Domain(name) => {
            let domain = entry.trim_start_matches('*').trim_matches('.').to_lowercase();
            let rest = name.trim_end_matches('.').strip_suffix(&domain);
            return rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
        }
        Host::Ipv4(address) => IpAddr::V4(address),
        Host::Ipv6(address) => IpAddr::V6(address),
    };
    let (network, prefix) = entry.split_once('/').map_or((entry, None), |(net, bits)| (net, Some(bits)));
    let (difference, bits) = match (network.trim_matches(['[', ']']).parse(), address) {
        (Ok(IpAddr::V4(network)), IpAddr::V4(address)) => {
            ((network.to_bits() ^ address.to_bits()).leading_zeros(), 32)
        }
        (Ok(IpAddr::V6(network)), IpAddr::V6(address)) => {
            ((network.to_bits() ^ address.to_bits()).leading_zeros(), 128)
        }
        _ => return false,
    };
    prefix.map_or(Ok(bits), str::parse).is_ok_and(|prefix: u32| difference >= prefix)
}

/// Redacts proxy credentials in a configuration file or in a message that quotes one, including comments and invalid
/// lines.
#[must_use]
pub fn hide_credentials(text: &str) -> String {
    let hide = |line: &str| {
        let (before, after) = line.rsplit_once('@')?;
        let value = before.find('=').filter(|at| before[..*at].to_lowercase().contains("proxy"));
        let start = before.find("://").map(|at| at + "://".len()).or(value.map(|at| at + 1))?;
        Some(format!("{}(hidden)@{after}", &before[..start]))
    };
    text.split_inclusive('\n').map(|line| hide(line).unwrap_or_else(|| line.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(settings: &ProxySettings, environment: &[(&str, &str)], url: &str) -> Option<String> {
        let variable = |name: &str| Some(environment.iter().find(|(key, _)| *key == name)?.1.to_owned());
        settings.with(variable).unwrap().of(&url.parse().unwrap()).map(ToString::to_string)
    }

    #[test]
    fn the_configuration_wins_over_the_environment() {
        let environment =
            [("http_proxy", "a:1"), ("HTTP_PROXY", "b:2"), ("HTTPS_PROXY", "http://c/"), ("NO_PROXY", "lan")];
        let none = ProxySettings::default();
        assert_eq!(chosen(&none, &environment, "http://x.example/").unwrap(), "a:1");
        assert_eq!(chosen(&none, &environment, "https://x.example/").unwrap(), "c:80");
        assert_eq!(chosen(&none, &environment, "https://x.lan/"), None);
        assert_eq!(chosen(&none, &[("https_proxy", "")], "https://x.example/"), None);
        let set =
            ProxySettings { proxy: Some("[fd00::1]:3128".parse().unwrap()), no_proxy: Some(String::new()) };
        assert_eq!(chosen(&set, &environment, "https://x.lan/").unwrap(), "[fd00::1]:3128");
    }

    #[test]
    fn no_proxy_takes_domains_addresses_and_subnets() {
        let cases = [
            ("*", "a.example", true),
            ("x, .Example", "a.example", true),
            ("*.example", "b.a.example.", true),
            ("a.example", "ba.example", false),
            ("a.example:8080", "a.example:8080", true),
            ("a.example:8080", "a.example", false),
            (".,", "a.example", false),
            ("192.0.2.0/24", "192.0.2.7", true),
            ("192.0.2.0/24", "192.0.3.7", false),
            ("192.0.2.7/33,192.0.2.7/x,2.7", "192.0.2.7", false),
            ("192.0.2.7:80", "192.0.2.7", true),
            ("2001:db8::/32", "[2001:db8::7]", true),
            ("2001:db8::7:80", "[2001:db8::7:80]", true),
        ];
        for (list, server, is_direct) in cases {
            let environment = [("http_proxy", "p:1"), ("no_proxy", list)];
            let proxy = chosen(&ProxySettings::default(), &environment, &format!("http://{server}/"));
            assert_eq!(proxy.is_none(), is_direct, "{list}: {server}");
        }
    }

    #[test]
    fn credentials_are_sent_and_stored_but_never_shown() {
        let written = "http://ann:12#s3cret/%40@x@proxy.example:3128";
        let proxy: Proxy = written.parse().unwrap();
        assert!(proxy.last_headers().contains(&STANDARD.encode("ann:12#s3cret/@@x")));
        assert_eq!(format!("{proxy} {proxy:?}"), "proxy.example:3128 proxy.example:3128");
        assert_eq!(String::from(proxy), written);
        for bad in [
            "socks5://ann:s3cret@p:1",
            "https://ann:s3cret@p",
            "ann:s3cret@p:x",
            "ann:s3cret@",
            "p:1/s3cret.pac",
        ] {
            let error = ProxySettings::default().with(|_| Some(bad.to_owned())).unwrap_err().to_string();
            assert!(error.starts_with("$http_proxy is not") && !error.contains("s3cret"), "{error}");
        }
        let file = format!(
            "proxy = \"{written}\"\n#Proxy = ann:s3cret@p\nevent_command = [\"/a\", \"ops@example.org\"]"
        );
        assert_eq!(
            hide_credentials(&file),
            "proxy = \"http://(hidden)@proxy.example:3128\"\n#Proxy =(hidden)@p\nevent_command = [\"/a\", \"ops@example.org\"]"
        );
    }
}
