//! The addresses at which operators may serve volumes over NBD. The server runs as root, so its address needs a limit.

use serde::{Deserialize, Serialize};
use std::{fmt, path::Path, str::FromStr};
use types::{
    ListenAddress,
    listen::{UNIX_PATH_BYTES_MAX, UNPRIVILEGED_PORT_MIN},
};

/// The addresses at which users with the role `operator` may serve NBD. Admins are not restricted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum NbdPolicy {
    /// Users with the role `operator` may serve NBD at any address.
    #[default]
    Any,
    /// Operators may serve NBD only in the given socket directory and TCP port range.
    Only {
        /// Directory for Unix sockets, without a trailing slash; `None` forbids Unix sockets.
        folder: Option<String>,
        /// First and last allowed TCP port; `None` forbids TCP.
        ports: Option<(u16, u16)>,
    },
}

/// The error for a text that is not an NBD policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "write an absolute directory path, a range of ports from {UNPRIVILEGED_PORT_MIN} on, or both, such as \
     /run/pool-nbd,10809-10899; or `any` or `none`"
)]
pub struct ParseNbdPolicyError;

impl NbdPolicy {
    /// Returns whether the policy allows an operator to serve NBD at this address. A Unix socket must be directly in
    /// the permitted directory, because a subdirectory could be a symbolic link.
    #[must_use]
    pub fn permits(&self, listen: &ListenAddress) -> bool {
        let Self::Only { folder, ports } = self else { return true };
        match listen {
            ListenAddress::Unix(path) => {
                path.file_name().is_some()
                    && folder.as_deref().is_some_and(|it| path.parent() == Some(Path::new(it)))
            }
            ListenAddress::Tcp(address) => {
                ports.is_some_and(|(first, last)| (first..=last).contains(&address.port()))
            }
        }
    }
}

impl FromStr for NbdPolicy {
    type Err = ParseNbdPolicyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (mut folder, mut ports) = (None, None);
        match text {
            "any" => return Ok(Self::Any),
            "none" => return Ok(Self::Only { folder, ports }),
            _ => {}
        }
        for part in text.split(',').map(str::trim) {
            let is_repeated = if part.starts_with('/') {
                folder.replace(parse_directory(part).ok_or(ParseNbdPolicyError)?).is_some()
            } else {
                ports.replace(parse_ports(part).ok_or(ParseNbdPolicyError)?).is_some()
            };
            if is_repeated {
                return Err(ParseNbdPolicyError);
            }
        }
        Ok(Self::Only { folder, ports })
    }
}

fn parse_directory(text: &str) -> Option<String> {
    let folder = text.trim_end_matches('/');
    // The directory's path must leave space for a slash and a socket name of at least one byte within the length limit
    // of a Unix socket path.
    let fits = (2..=UNIX_PATH_BYTES_MAX - 2).contains(&folder.len());
    let is_plain = !folder.chars().any(char::is_control) && !folder.split('/').any(|part| part == "..");
    (fits && is_plain).then(|| folder.to_owned())
}

fn parse_ports(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (first.parse().ok()?, last.parse().ok()?);
    (UNPRIVILEGED_PORT_MIN <= first && first <= last).then_some((first, last))
}

impl fmt::Display for NbdPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("any"),
            Self::Only { folder: None, ports: None } => f.write_str("none"),
            Self::Only { folder, ports } => {
                let ports = ports.map(|(first, last)| format!("{first}-{last}"));
                f.write_str(&folder.iter().cloned().chain(ports).collect::<Vec<_>>().join(","))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_are_parsed_and_printed() {
        for text in ["any", "none", "/run/nbd", "10809-10899", "/run/nbd,10809-10809"] {
            assert_eq!(text.parse::<NbdPolicy>().unwrap().to_string(), text);
        }
        assert_eq!("10809, /run/nbd/".parse::<NbdPolicy>().unwrap().to_string(), "/run/nbd,10809-10809");
        for bad in ["", "/", "run", "/a,/b", "/a/../etc", "22-2000", "3000-2000", "1024-70000", "/a,", "/a\0"]
        {
            assert_eq!(bad.parse::<NbdPolicy>(), Err(ParseNbdPolicyError), "{bad}");
        }
    }

    #[test]
    fn only_addresses_in_the_folder_and_the_range_are_permitted() {
        let permits = |policy: &str, listen: &str| {
            policy.parse::<NbdPolicy>().unwrap().permits(&listen.parse().unwrap())
        };
        let both = "/run/nbd,10809-10899";
        for listen in ["unix:/run/nbd/a.sock", "unix:/run//nbd/a", "0.0.0.0:10809", "[::1]:10899"] {
            assert!(permits(both, listen) && permits("any", listen) && !permits("none", listen), "{listen}");
        }
        for listen in [
            "unix:/run/nbd/../a",
            "unix:/run/nbd/..",
            "unix:/run/nbd/link/a",
            "unix:/run/nbd2/a",
            "unix:/run/nbd",
            "127.0.0.1:0",
            "127.0.0.1:10900",
        ] {
            assert!(!permits(both, listen), "{listen}");
        }
        assert!(!permits("/run/nbd", "127.0.0.1:10809") && !permits("10809", "unix:/run/nbd/a"));
    }
}
