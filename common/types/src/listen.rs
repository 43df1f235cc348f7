//! Listen addresses of NBD servers, as operators write them: `unix:PATH` or `IP:PORT`.

use serde::{Deserialize, Serialize};
use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    str::FromStr,
};

/// Longest path of a Unix socket in bytes, as limited by `sockaddr_un`.
pub const UNIX_PATH_BYTES_MAX: usize = 107;

/// First unprivileged port. Lower ports belong to system services, which could not start while a volume is served
/// there.
pub const UNPRIVILEGED_PORT_MIN: u16 = 1024;

/// The address on which an NBD server listens.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ListenAddress {
    /// A unix socket at this absolute path.
    Unix(PathBuf),
    /// A TCP address; port 0 lets the system choose a port.
    Tcp(SocketAddr),
}

/// The error for a text that is not a listen address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseListenError {
    /// The text is neither `unix:PATH` nor `IP:PORT`.
    #[error("`{text}` is neither unix:PATH nor IP:PORT")]
    Form {
        /// The text that failed to parse as a listen address.
        text: String,
    },
    /// The path is not valid for a Unix socket.
    #[error(
        "the path of a unix socket must be absolute, printable and of at most {UNIX_PATH_BYTES_MAX} bytes, not `{path}`"
    )]
    Path {
        /// The invalid socket path.
        path: String,
    },
}

impl FromStr for ListenAddress {
    type Err = ParseListenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Some(path) = text.strip_prefix("unix:") {
            let fits = path.len() <= UNIX_PATH_BYTES_MAX && !path.chars().any(char::is_control);
            return if fits && path.starts_with('/') && !path.ends_with('/') {
                Ok(Self::Unix(PathBuf::from(path)))
            } else {
                Err(ParseListenError::Path { path: path.to_owned() })
            };
        }
        text.parse().map(Self::Tcp).map_err(|_| ParseListenError::Form { text: text.to_owned() })
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
            Self::Tcp(address) => address.fmt(f),
        }
    }
}

impl ListenAddress {
    /// Returns the NBD URI of the named export at this address.
    #[must_use]
    pub fn nbd_uri(&self, export: &str) -> String {
        match self {
            Self::Unix(path) => {
                let mut query = String::new();
                for byte in path.display().to_string().bytes() {
                    // Percent-encode all but the characters that a query allows and no client interprets.
                    if byte.is_ascii_alphanumeric() || b"/._-~:".contains(&byte) {
                        query.push(char::from(byte));
                    } else {
                        query.push_str(&format!("%{byte:02X}"));
                    }
                }
                format!("nbd+unix:///{export}?socket={query}")
            }
            Self::Tcp(address) => format!("nbd://{address}/{export}"),
        }
    }
}

/// Returns an export's URI for use from other machines. A wildcard address (`0.0.0.0`, `[::]`) would lead each client
/// to itself, so it is replaced by the first of the host's `own` addresses that reaches the listener.
#[must_use]
pub fn uri_from_elsewhere(uri: &str, own: impl IntoIterator<Item = IpAddr>) -> String {
    let Some((address, export)) = uri.strip_prefix("nbd://").and_then(|rest| rest.split_once('/')) else {
        return uri.to_owned();
    };
    let listen = address.parse::<SocketAddr>().ok().filter(|listen| listen.ip().is_unspecified());
    // An IPv6 wildcard accepts both address families, an IPv4 wildcard only its own.
    let leads_to =
        |ip: &IpAddr, listen: SocketAddr| !ip.is_unspecified() && (ip.is_ipv4() || listen.is_ipv6());
    let found = listen.and_then(|listen| {
        let ip = own.into_iter().find(|ip| leads_to(ip, listen))?;
        Some(SocketAddr::new(ip, listen.port()))
    });
    found.map_or_else(|| uri.to_owned(), |address| ListenAddress::Tcp(address).nbd_uri(export))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_are_read_and_printed() {
        for text in ["unix:/run/nbd.sock", "127.0.0.1:10809", "[::1]:0"] {
            assert_eq!(text.parse::<ListenAddress>().unwrap().to_string(), text);
        }
        let long = format!("unix:/{}", "x".repeat(UNIX_PATH_BYTES_MAX));
        for bad in ["", "unix:", "unix:nbd.sock", "unix:/run/", "unix:/a\n", "localhost:1", "1.2.3.4", &long]
        {
            assert!(bad.parse::<ListenAddress>().is_err(), "{bad}");
        }
    }

    #[test]
    fn uris_name_the_export_and_escape_the_path() {
        let unix: ListenAddress = "unix:/run/a b&c.sock".parse().unwrap();
        assert_eq!(unix.nbd_uri("data"), "nbd+unix:///data?socket=/run/a%20b%26c.sock");
        let tcp: ListenAddress = "[::1]:10809".parse().unwrap();
        assert_eq!(tcp.nbd_uri("data"), "nbd://[::1]:10809/data");
    }

    #[test]
    fn a_uri_names_an_address_that_other_machines_reach() {
        let own: Vec<IpAddr> = ["::", "fd00::1", "10.0.0.7"].map(|ip| ip.parse().unwrap()).into();
        let seen = |uri: &str| uri_from_elsewhere(uri, own.iter().copied());
        assert_eq!(seen("nbd://0.0.0.0:10809/data"), "nbd://10.0.0.7:10809/data");
        assert_eq!(seen("nbd://[::]:10809/data"), "nbd://[fd00::1]:10809/data");
        assert_eq!(uri_from_elsewhere("nbd://[::]:1/a", [own[2]]), "nbd://10.0.0.7:1/a");
        for as_it_is in [
            "nbd://127.0.0.1:10809/data",
            "nbd://[::1]:0/0.0.0.0",
            "nbd+unix:///data?socket=/run/0.0.0.0",
            "",
        ] {
            assert_eq!(seen(as_it_is), as_it_is);
        }
        assert_eq!(uri_from_elsewhere("nbd://0.0.0.0:1/a", [own[1]]), "nbd://0.0.0.0:1/a", "none is known");
    }
}
