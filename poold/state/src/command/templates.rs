//! Commands for templates and for creating VMs from them.

use crate::state::{NewTemplate, NewVm, Registry, SeedText, TransferKey};
use serde::{Deserialize, Serialize};
use types::{TaskId, TemplateId, VmId, VolumeId};

/// A command that creates, changes, uses or deletes a template.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TemplateCommand {
    /// Ends a volume import and creates a template from the volume. Returns `Outcome::Task`.
    ImportTemplate {
        /// The fully imported volume.
        volume: VolumeId,
        /// Key of the import's transfer session.
        key: TransferKey,
        /// Settings of the new template.
        template: Box<NewTemplate>,
    },
    /// Creates a template from the current content of a VM's disks. Returns `Outcome::Task`.
    TemplateFromVm {
        vm: VmId,
        /// Settings of the new template.
        template: Box<NewTemplate>,
    },
    /// Creates a VM from a template. Returns `Outcome::Task`.
    CreateFromTemplate {
        template: TemplateId,
        /// The template version from which to create the VM.
        version: u32,
        /// Name and settings of the new VM.
        vm: Box<NewVm>,
        /// The cloud-init texts that the VM's settings refer to.
        texts: Vec<SeedText>,
    },
    /// Performs the next step of a provisioning task. Proposed by the leader. Returns `Outcome::Task`.
    #[serde(rename = "StepMaking")]
    StepProvisioning { task: TaskId },
    /// Deletes a template or one of its versions. VMs created from it are not affected.
    DeleteTemplate {
        template: TemplateId,
        /// The template version to delete; `None` deletes all versions.
        version: Option<u32>,
    },
    /// Changes settings of a template.
    SetTemplate {
        template: TemplateId,
        /// Whether the pool updates the template automatically.
        updates: Updates,
    },
    /// Records a step of a scheduled template update, which the leader carries out.
    UpdateTemplate { template: TemplateId, step: UpdateStep },
    /// Copies a template version to more hosts. Proposed by the leader. Returns `Outcome::Task`.
    CopyTemplate {
        template: TemplateId,
        /// The template's version number.
        version: u32,
    },
    /// Drops a template copy that a shrunken pool no longer needs. Proposed by the leader.
    DropTemplateCopy {
        template: TemplateId,
        /// The template's version number.
        version: u32,
    },
    /// Deletes a volume that no template needs any more. Proposed by the leader.
    DropTemplateDisk { volume: VolumeId },
    /// Adds a container registry, or replaces its settings.
    AddRegistry { registry: Box<Registry> },
    /// Deletes a container registry. Its images stay.
    DeleteRegistry { host: String },
}

/// Whether the pool checks automatically for newer images of a template.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Updates {
    /// Update the template only at an operator's request.
    Never,
    /// Check for a newer template image once a week.
    Weekly,
}

/// A step of an automatic template update, which the leader performs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdateStep {
    /// The leader has started to check whether the distributor has published a newer image for the template.
    Begun,
    /// The template's newest version matches the distributor's current image.
    Current,
    /// The template's update failed, because the distributor's image could not be fetched.
    Failed {
        /// Why the image could not be fetched, including the download address.
        problem: String,
    },
}
