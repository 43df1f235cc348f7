//! The names of a repository's files, and a listing of them.

use crate::format::Id;
use backup_store::StoredFile;
use std::collections::BTreeMap;

/// The kinds of files that are named after their hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    Key,
    Snapshot,
    Index,
    Pack,
}

impl FileKind {
    pub fn folder(self) -> &'static str {
        match self {
            Self::Key => "keys",
            Self::Snapshot => "snapshots",
            Self::Index => "index",
            Self::Pack => "data",
        }
    }

    pub fn name(self, id: Id) -> String {
        let folder = self.folder();
        if self == Self::Pack { format!("{folder}/{:02x}/{id}", id.0[0]) } else { format!("{folder}/{id}") }
    }
}

/// The files that the target has listed, with their sizes in bytes.
pub struct Inventory(BTreeMap<String, u64>);

impl Inventory {
    pub(super) fn new(prefix: &str, files: Vec<StoredFile>) -> Self {
        let relative = |file: StoredFile| Some((file.path.strip_prefix(prefix)?.to_owned(), file.size_bytes));
        Self(files.into_iter().filter_map(relative).collect())
    }

    /// Returns the files of a kind, ordered by ID. Files with other names are ignored.
    pub fn ids(&self, kind: FileKind) -> Vec<Id> {
        let id = |name: &String| {
            Id::parse(name.strip_prefix(kind.folder())?.rsplit('/').next()?)
                .filter(|id| kind.name(*id) == *name)
        };
        self.0.keys().filter_map(id).collect()
    }

    pub fn size(&self, name: &str) -> Option<u64> {
        self.0.get(name).copied()
    }

    pub fn total_bytes(&self) -> u64 {
        self.0.values().fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }

    pub fn has_data(&self) -> bool {
        [FileKind::Snapshot, FileKind::Index, FileKind::Pack].iter().any(|kind| !self.ids(*kind).is_empty())
    }
}
