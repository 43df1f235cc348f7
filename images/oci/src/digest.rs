//! SHA-256 digests, which identify the parts of an image.

use crate::error::{ImageError, Result};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Deserializer, de::Error as _};
use std::fmt;
use std::io::{self, Read};

/// A digest, as 64 lower-case hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Digest(String);

impl Digest {
    /// Parses `sha256:HEX`.
    pub fn parse(text: &str) -> Option<Self> {
        Self::from_hex(text.strip_prefix("sha256:")?)
    }

    pub fn from_hex(hex: &str) -> Option<Self> {
        let is_valid = hex.len() == 64 && hex.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        is_valid.then(|| Self(hex.to_owned()))
    }

    pub fn of(content: impl Read) -> io::Result<Self> {
        let mut content = Hashing::new(content);
        io::copy(&mut content, &mut io::sink())?;
        Ok(content.finish())
    }

    pub fn hex(&self) -> &str {
        &self.0
    }

    /// Fails unless `found` is this digest.
    pub fn verify(&self, found: &Self) -> Result<()> {
        if self == found {
            return Ok(());
        }
        Err(ImageError::Digest { wanted: self.to_string(), found: found.to_string() })
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.0)
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).ok_or_else(|| D::Error::custom(format!("`{text:.80}` is not a SHA-256 digest")))
    }
}

/// A reader that hashes the bytes that pass through it.
pub struct Hashing<R> {
    input: R,
    hash: Context,
}

impl<R> Hashing<R> {
    pub fn new(input: R) -> Self {
        Self { input, hash: Context::new(&SHA256) }
    }

    pub fn finish(self) -> Digest {
        Digest(hex::encode(self.hash.finish()))
    }
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.input.read(buffer)?;
        self.hash.update(&buffer[..len]);
        Ok(len)
    }
}
