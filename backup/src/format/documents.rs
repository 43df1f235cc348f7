//! The JSON documents of a repository, with the fields that restic requires or that are read here.

use super::{blob::Blob, id::Id};
use serde::{Deserialize, Serialize};

/// The directory bit of Go's file modes.
const MODE_DIRECTORY: u32 = 1 << 31;
/// The time of every node. It is fixed so that unchanged folders keep their IDs.
const NODE_TIME: &str = "2000-01-01T00:00:00Z";

/// The file `config`.
#[derive(Serialize, Deserialize)]
pub struct Config {
    version: u32,
    id: Id,
    chunker_polynomial: String,
}

/// A file in `index`.
#[derive(Serialize, Deserialize)]
pub struct IndexFile {
    pub packs: Vec<IndexedPack>,
}

#[derive(Serialize, Deserialize)]
pub struct IndexedPack {
    pub id: Id,
    pub blobs: Vec<Blob>,
}

/// A file in `snapshots`.
#[derive(Serialize, Deserialize)]
pub struct SnapshotFile {
    pub time: String,
    pub tree: Id,
    #[serde(skip_deserializing)]
    pub paths: Vec<String>,
    #[serde(skip_deserializing)]
    pub hostname: String,
    /// The summary of the backup, which restic ignores. It is null in the snapshots of other programs.
    #[serde(default)]
    pub poold: serde_json::Value,
}

/// A folder, with its nodes ordered by name.
#[derive(Serialize, Deserialize)]
pub struct Tree {
    pub nodes: Vec<Node>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    pub name: String,
    #[serde(rename = "type")]
    kind: String,
    mode: u32,
    mtime: String,
    pub size: u64,
    pub content: Option<Vec<Id>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subtree: Option<Id>,
}

impl Config {
    pub fn generate() -> Self {
        // Chunks have a fixed size here, but restic insists on an irreducible polynomial.
        Self { version: 2, id: Id(rand::random()), chunker_polynomial: "3da3358b4dc173".into() }
    }
}

impl Node {
    pub fn file(name: String, size: u64, chunks: Vec<Id>) -> Self {
        Self { size, content: Some(chunks), ..Self::new(name, "file", 0o600) }
    }

    pub fn folder(name: String, tree: Id) -> Self {
        Self { subtree: Some(tree), ..Self::new(name, "dir", MODE_DIRECTORY | 0o700) }
    }

    fn new(name: String, kind: &str, mode: u32) -> Self {
        Self { name, kind: kind.into(), mode, mtime: NODE_TIME.into(), ..Self::default() }
    }
}

pub fn to_json(document: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(document).expect("documents have only strings as keys")
}
