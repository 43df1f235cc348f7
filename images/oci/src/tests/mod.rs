//! Tests of layers, archives and pulls, without the sandbox.

mod archives;
mod fuzz;
mod layers;
mod pulls;

use crate::digest::Digest;
use crate::error::Result;
use crate::layer::Tree;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;
use tar::{EntryType, Header};
use tempfile::TempDir;
use types::container::ContainerKind;

/// Returns a header. Its names are not checked, and its owner is the test's user.
fn header(kind: EntryType, path: &str, target: &str, bytes: u64) -> Vec<u8> {
    let mut header = Header::new_gnu();
    header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
    header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
    header.set_entry_type(kind);
    header.set_size(bytes);
    header.set_mode(0o755);
    header.set_uid(nix::unistd::geteuid().as_raw().into());
    header.set_gid(nix::unistd::getegid().as_raw().into());
    header.set_cksum();
    header.as_bytes().to_vec()
}

fn member(kind: EntryType, path: &str, content: &[u8]) -> Vec<u8> {
    let mut bytes = [&header(kind, path, "", content.len() as u64), content].concat();
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}

/// Builds a layer from words: `folder/`, `file`, `file=content`, `symlink>target`, `hardlink~target` and `device!`.
fn layer(words: &str) -> Vec<u8> {
    let entry = |word: &str| {
        let (path, rest) = word.split_at(word.find(['=', '>', '~', '!']).unwrap_or(word.len()));
        match rest.split_at(rest.len().min(1)) {
            (">", target) => header(EntryType::Symlink, path, target, 0),
            ("~", target) => header(EntryType::Link, path, target, 0),
            ("!", _) => header(EntryType::Char, path, "", 0),
            _ if path.ends_with('/') => header(EntryType::Directory, path, "", 0),
            (_, content) => member(EntryType::Regular, path, content.as_bytes()),
        }
    };
    words.split_whitespace().flat_map(entry).collect()
}

/// Lists a folder in the notation of [`layer`].
fn listing(root: &Path, prefix: &str) -> Vec<String> {
    let mut words = Vec::new();
    for child in fs::read_dir(root).unwrap().map(Result::unwrap) {
        let (path, name) = (child.path(), format!("{prefix}{}", child.file_name().display()));
        if let Ok(target) = fs::read_link(&path) {
            words.push(format!("{name}>{}", target.display()));
        } else if path.is_dir() {
            words.extend(listing(&path, &format!("{name}/")));
            words.push(format!("{name}/"));
        } else {
            words.push(format!("{name}={}", fs::read_to_string(path).unwrap()).trim_end_matches('=').into());
        }
    }
    words.sort();
    words
}

fn apply(root: &Path, layers: impl IntoIterator<Item = Vec<u8>>) -> Result<()> {
    let mut tree = Tree::create(root, ContainerKind::Application)?;
    layers.into_iter().try_for_each(|layer| tree.apply(&layer[..]))
}

fn folder() -> TempDir {
    tempfile::tempdir().unwrap()
}

/// Runs a script, and returns its output.
fn shell(folder: &Path, script: &str) -> Vec<u8> {
    skip::require_tools(script);
    let output = Command::new("sh").args(["-ec", script]).current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn digest(content: &[u8]) -> String {
    Digest::of(content).unwrap().to_string()
}

fn bytes(json: &Value) -> Vec<u8> {
    json.to_string().into_bytes()
}

fn descriptor(content: &[u8]) -> Value {
    json!({"digest": digest(content), "size": content.len()})
}

fn config(architecture: &str, layers: &[&[u8]]) -> Vec<u8> {
    let digests: Vec<_> = layers.iter().map(|layer| digest(layer)).collect();
    bytes(&json!({"os": "linux", "architecture": architecture, "rootfs": {"diff_ids": digests}}))
}

/// Returns an index in which only the last entry is `manifest`.
fn index(architecture: &str, manifest: &[u8]) -> Vec<u8> {
    let entry = |os: &str, architecture: &str, content: &[u8]| json!({"digest": digest(content), "size": 1, "platform": {"os": os, "architecture": architecture}});
    let entries = [
        entry("unknown", "unknown", b""),
        entry("windows", "amd64", b""),
        entry("linux", architecture, manifest),
    ];
    bytes(&json!({"manifests": entries}))
}

#[track_caller]
fn assert_refused<T>(result: Result<T, impl ToString>, cause: &str) {
    let message = result.err().map_or("no error".to_owned(), |error| error.to_string());
    assert!(message.contains(cause), "expected `{cause}`, but got: {message}");
}
