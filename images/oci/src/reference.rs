//! Image references, `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`, with Docker's defaults.

use crate::digest::Digest;
use std::{fmt, str::FromStr};
use url::Url;

const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_SERVER: &str = "registry-1.docker.io";
/// Limits of the OCI distribution specification.
const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;

/// The part of a reference that is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReferenceError {
    #[error(
        "a registry is HOST or HOST:PORT without a scheme or path, and a host without a dot needs a port"
    )]
    Host,
    #[error("an image's name has up to 255 lower-case letters and digits, separated by `/`, `.`, `_` or `-`")]
    Name,
    #[error("a tag has 1 to 128 letters, digits, `_`, `.` and `-`, and starts with neither `.` nor `-`")]
    Tag,
    #[error("a digest is `sha256:` and 64 lower-case hexadecimal digits")]
    Digest,
}

/// A complete reference. `nginx` is displayed as `docker.io/library/nginx:latest`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    pub registry: String,
    pub repository: String,
    /// The tag, or else the digest. As in Docker, a tag beside a digest is ignored.
    pub version: String,
}

fn is_host(part: &str) -> bool {
    part.contains(['.', ':']) || part == "localhost"
}

/// Returns the form that a registry's `HOST[:PORT]` has in complete references.
pub fn registry_host(text: &str) -> Result<String, ReferenceError> {
    let host = text.to_ascii_lowercase();
    let is_valid = is_host(&host)
        && host.len() <= NAME_BYTES_MAX
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte))
        && !host.starts_with(['.', '-'])
        && !host.ends_with(':')
        && Url::parse(&format!("https://{host}")).is_ok();
    match host.as_str() {
        "index.docker.io" | DOCKER_HUB_SERVER => Ok(DOCKER_HUB.to_owned()),
        _ if is_valid => Ok(host),
        _ => Err(ReferenceError::Host),
    }
}

fn is_path_component(part: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    let is_separator = |run: &str| matches!(run, "." | "_" | "__") || run.bytes().all(|byte| byte == b'-');
    part.starts_with(is_plain) && part.ends_with(is_plain) && part.split(is_plain).all(is_separator)
}

fn is_tag(tag: &str) -> bool {
    (1..=TAG_BYTES_MAX).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

impl Reference {
    /// Returns the `HOST[:PORT]` that serves the registry's API.
    #[must_use]
    pub fn server(&self) -> &str {
        if self.registry == DOCKER_HUB { DOCKER_HUB_SERVER } else { &self.registry }
    }

    pub(crate) fn digest(&self) -> Option<Digest> {
        Digest::parse(&self.version)
    }
}

impl FromStr for Reference {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        let text = text.strip_prefix("docker://").unwrap_or(text);
        let (registry, rest) = match text.split_once('/') {
            Some((host, rest)) if is_host(host) => (registry_host(host)?, rest),
            _ => (DOCKER_HUB.to_owned(), text),
        };
        let (rest, digest) = match rest.split_once('@') {
            Some((rest, digest)) => (rest, Some(Digest::parse(digest).ok_or(ReferenceError::Digest)?)),
            None => (rest, None),
        };
        let (path, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
        let is_official = registry == DOCKER_HUB && !path.contains('/');
        let repository = if is_official { format!("library/{path}") } else { path.to_owned() };
        if repository.len() > NAME_BYTES_MAX || !path.split('/').all(is_path_component) {
            return Err(ReferenceError::Name);
        }
        if !is_tag(tag) {
            return Err(ReferenceError::Tag);
        }
        Ok(Self { registry, repository, version: digest.map_or(tag.to_owned(), |it| it.to_string()) })
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.digest().is_some() { '@' } else { ':' };
        write!(f, "{}/{}{separator}{}", self.registry, self.repository, self.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_completed_as_in_docker() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        for (text, complete) in [
            ("nginx", "docker.io/library/nginx:latest"),
            ("localhost:5000", "docker.io/library/localhost:5000"),
            ("index.docker.io/nginx:1.27", "docker.io/library/nginx:1.27"),
            ("docker://ann/my__app--2:V1", "docker.io/ann/my__app--2:V1"),
            ("localhost/app", "localhost/app:latest"),
            ("Hub:5000/a/b/c", "hub:5000/a/b/c:latest"),
            ("[fd00::1]:5000/app:1", "[fd00::1]:5000/app:1"),
            (&format!("r.example/app:1@{digest}"), &format!("r.example/app@{digest}")),
        ] {
            assert_eq!(text.parse::<Reference>().unwrap().to_string(), complete);
            assert_eq!(complete.parse::<Reference>(), text.parse());
        }
    }

    #[test]
    fn the_invalid_part_is_named() {
        for (error, texts) in [
            (ReferenceError::Name, ["", "Nginx", "a/../b", "a?b"]),
            (ReferenceError::Host, ["https://r.example/a", "r:99999/a", "ann:pw@r.example/a", "./a"]),
            (ReferenceError::Tag, ["a:", "a:..", "a:b:c", "a:b c"]),
            (ReferenceError::Digest, ["a@", "a@1", "a@sha256:12", "a@md5:12"]),
        ] {
            assert_eq!(texts.map(|text| text.parse::<Reference>().err()), [Some(error); 4]);
        }
    }
}
