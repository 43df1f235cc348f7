//! Commands for labels, descriptions and protection.

use super::{backups::BackupCommand, templates::TemplateCommand, vms::VmCommand, volumes::VolumeCommand};
use crate::state::{Labelled, Metadata, SetMember};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MetadataCommand {
    /// Changes an object's metadata.
    SetMetadata { object: Labelled, change: MetadataChange },
    /// Runs a command whose new object has this metadata from its first instant.
    CreateWith { metadata: Metadata, creation: Box<Creation> },
    /// Changes the objects that a named set of `apply` files owns.
    UpdateSet { name: String, add: Vec<SetMember>, remove: Vec<SetMember> },
}

/// A change of metadata; absent fields stay unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataChange {
    /// `None` removes the label.
    pub labels: BTreeMap<String, Option<String>>,
    pub description: Option<String>,
    pub protected: Option<bool>,
}

/// The command families that create objects with metadata. Unlike `Command`, it can't nest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Creation {
    Vm(VmCommand),
    Volume(VolumeCommand),
    Template(TemplateCommand),
    Backup(BackupCommand),
}
