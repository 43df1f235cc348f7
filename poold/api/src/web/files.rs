//! The web console's static files, embedded from `web/dist` at build time.
//!
//! A debug build reads the directory on each request, so the console can be changed without rebuilding the daemon.

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use rust_embed::RustEmbed;
use std::collections::HashMap;
use std::io::Write as _;
use std::sync::{Mutex, PoisonError};

#[derive(RustEmbed)]
#[folder = "../../web/dist"]
#[allow_missing = true]
struct Dist;

/// Maximum number of cached gzip-compressed files: enough for one build of the console, plus leftovers during
/// development.
const GZIP_CACHE_MAX: usize = 128;

/// HTML page served if the daemon was built without the web console.
pub const MISSING: &str = "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>No web console</title><h1>This \
host has no web console</h1><p>Its poold was built without one: the directory <code>web/dist</code> was empty. Build the \
console with <code>cargo xtask web</code>, then poold, or install a released package.</p><p>The pool itself is not \
affected: <code>poolctl</code> works as usual.</p>";

/// A static file of the web console.
pub struct File {
    /// The file's uncompressed content.
    pub content: Bytes,
    /// The MIME type for the `content-type` header.
    pub kind: &'static str,
    /// The ETag, derived from a hash of the content.
    pub tag: String,
    hash: [u8; 32],
}

/// Looks up a file by its path relative to `web/dist`, without a leading slash.
#[must_use]
pub fn file(path: &str) -> Option<File> {
    let found = Dist::get(path)?;
    let hash = found.metadata.sha256_hash();
    let content = match found.data {
        std::borrow::Cow::Borrowed(data) => Bytes::from_static(data),
        std::borrow::Cow::Owned(data) => Bytes::from(data),
    };
    Some(File::new(path, content, hash))
}

impl File {
    /// Creates a file from its path, its content and the hash of the content.
    pub(super) fn new(path: &str, content: Bytes, hash: [u8; 32]) -> Self {
        let tag = hash[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        Self { content, kind: kind_of(path), tag, hash }
    }

    /// Returns the gzip-compressed content, or `None` for file types that don't benefit from compression.
    #[must_use]
    pub fn gzipped(&self) -> Option<Bytes> {
        static PACKED: Mutex<Option<HashMap<[u8; 32], Bytes>>> = Mutex::new(None);
        let is_text =
            self.kind.starts_with("text/") || self.kind.contains("json") || self.kind.contains("svg");
        if !is_text {
            return None;
        }
        let mut packed = PACKED.lock().unwrap_or_else(PoisonError::into_inner);
        let packed = packed.get_or_insert_default();
        if let Some(known) = packed.get(&self.hash) {
            return Some(known.clone());
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&self.content).ok()?;
        let content = Bytes::from(encoder.finish().ok()?);
        if packed.len() >= GZIP_CACHE_MAX {
            packed.clear();
        }
        packed.insert(self.hash, content.clone());
        Some(content)
    }
}

/// Returns the MIME type for a path; the `nosniff` header makes browsers rely on it.
fn kind_of(path: &str) -> &'static str {
    match path.rsplit_once('.').map_or("", |(_, ending)| ending) {
        "html" => "text/html; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "txt" => "text/plain; charset=utf-8",
        "json" | "map" => "application/json",
        "webmanifest" => "application/manifest+json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        "wasm" => "application/wasm",
        _ => "application/octet-stream",
    }
}
