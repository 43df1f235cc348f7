//! Finds the blobs that snapshots use, including the snapshots of other programs.

use crate::error::{Result, unless_damaged};
use crate::format::{BlobKind, Handle, Id, SnapshotFile};
use crate::parallel::{READERS, read_ahead};
use crate::repository::{FileKind, Index, Repository};
use backup_protocol::BackupId;
use std::collections::{HashMap, HashSet};

/// The state of a backup or a tree, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Complete,
    LacksData,
    /// The snapshot file or a tree can't be read, so not all used blobs are known.
    Unreadable,
}

#[derive(Default)]
pub struct Usage {
    pub blobs: HashSet<Handle>,
    /// The backups that are not complete.
    pub damaged: Vec<(BackupId, Health)>,
    trees: HashMap<Id, Health>,
}

impl Usage {
    pub fn of(repository: &Repository, index: &Index, snapshots: &[Id]) -> Result<Self> {
        let mut usage = Self::default();
        let read =
            |id: &Id| unless_damaged(repository.read_document::<SnapshotFile>(FileKind::Snapshot, *id));
        read_ahead(READERS, snapshots, read, |id, snapshot| {
            let health = match snapshot {
                Some(snapshot) => usage.walk(repository, index, &[snapshot.tree])?,
                None => Health::Unreadable,
            };
            if health != Health::Complete {
                usage.damaged.push((id.backup(), health));
            }
            Ok(())
        })?;
        Ok(usage)
    }

    /// Visits the trees that are not known yet, and returns the worst state of all.
    fn walk(&mut self, repository: &Repository, index: &Index, trees: &[Id]) -> Result<Health> {
        let new: Vec<_> = trees.iter().filter(|id| !self.trees.contains_key(id)).copied().collect();
        let read = |id: &Id| unless_damaged(index.read_tree(repository, *id));
        read_ahead(READERS, &new, read, |&id, tree| {
            let mut health = Health::Unreadable;
            if let Some(tree) = tree {
                let subtrees: Vec<_> = tree.nodes.iter().filter_map(|node| node.subtree).collect();
                health = self.walk(repository, index, &subtrees)?;
                for chunk in tree.nodes.into_iter().filter_map(|node| node.content).flatten() {
                    self.blobs.insert((BlobKind::Data, chunk));
                    if !index.has((BlobKind::Data, chunk)) {
                        health = health.max(Health::LacksData);
                    }
                }
            }
            self.blobs.insert((BlobKind::Tree, id));
            self.trees.insert(id, health);
            Ok(())
        })?;
        Ok(trees.iter().map(|id| self.trees[id]).max().unwrap_or(Health::Complete))
    }
}
