//! Rejections concerning templates.

use super::RejectionClass;
use serde::{Deserialize, Serialize};
use types::ByteCount;

/// The reason why a template can't be used or changed as requested. String fields hold object names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum TemplateRejection {
    /// The template has no version with this number.
    #[error("template {template} has no version {version}")]
    NoVersion { template: String, version: u32 },
    /// The volume belongs to a template and must stay unchanged, so that new VMs start from its content.
    #[error("volume {volume} belongs to template {template}")]
    DiskOfTemplate { volume: String, template: String },
    /// The boot image is in use, because a template's VMs boot from it.
    #[error("image {image} is used by template {template}")]
    BootsFrom { image: String, template: String },
    /// A template can't be created from a VM that has no disk.
    #[error("vm {vm} has no disk")]
    VmWithoutDisk { vm: String },
    /// A snapshot of the template was lost together with the replicas of its volume.
    #[error("a disk of template {template}@{version} was lost")]
    DiskLost { template: String, version: u32 },
    /// None of the hosts with a copy of the template can be reached.
    #[error("no host with the disks of template {template}@{version} can be reached: {hosts}")]
    OutOfReach {
        template: String,
        version: u32,
        /// Names of the hosts that store the template's disks.
        hosts: String,
    },
    /// A request to copy a template to another host is rejected: the template has enough copies, or no host can take
    /// one.
    #[error("template {template} is not to be copied now")]
    CopyNotDue { template: String },
    /// A check for a newer image is already running or was done recently.
    #[error("template {template} is not to be updated now")]
    UpdateNotDue { template: String },
    /// The template is not from the catalogue, so the pool has no source for newer images.
    #[error("the newest version of template {template} is not from the catalogue")]
    NotFetched { template: String },
    /// The cloud-init texts of all VMs would exceed their total size limit.
    #[error("the user data of all VMs takes {max} already, which is the limit")]
    TextsFull { max: ByteCount },
    /// The command refers to a cloud-init text, such as user data, without including the text itself.
    #[error("a text for cloud-init is missing")]
    TextMissing,
    /// The volume can't be deleted as an unused template disk: it is still needed, or is not a template's disk.
    #[error("volume {volume} is not to be deleted")]
    DiskNeeded { volume: String },
    /// A VM's disk can't be smaller than the template disk that it is created from.
    #[error("the disk of template {template}@{version} has {size}, and a VM's can't be smaller: {wanted}")]
    DiskWouldShrink {
        template: String,
        version: u32,
        /// Size of the template's first disk.
        size: ByteCount,
        /// The size requested for the first disk, which is smaller than the template's.
        wanted: ByteCount,
    },
}

impl TemplateRejection {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::NoVersion { .. } => "TEMPLATE_VERSION_NOT_FOUND",
            Self::DiskOfTemplate { .. } => "VOLUME_OF_TEMPLATE",
            Self::BootsFrom { .. } => "IMAGE_IN_USE",
            Self::VmWithoutDisk { .. } => "VM_WITHOUT_DISK",
            Self::DiskLost { .. } => "TEMPLATE_DISK_LOST",
            Self::DiskNeeded { .. } => "VOLUME_OF_TEMPLATE",
            Self::OutOfReach { .. } => "TEMPLATE_OUT_OF_REACH",
            Self::CopyNotDue { .. } => "TEMPLATE_COPY_NOT_DUE",
            Self::UpdateNotDue { .. } => "TEMPLATE_UPDATE_NOT_DUE",
            Self::NotFetched { .. } => "TEMPLATE_NOT_FETCHED",
            Self::TextsFull { .. } => "USER_DATA_FULL",
            Self::TextMissing => "USER_DATA_MISSING",
            Self::DiskWouldShrink { .. } => "VOLUME_WOULD_SHRINK",
        }
    }

    /// Returns the class of the rejection.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::NoVersion { .. } => RejectionClass::NotFound,
            Self::DiskOfTemplate { .. }
            | Self::BootsFrom { .. }
            | Self::VmWithoutDisk { .. }
            | Self::DiskLost { .. }
            | Self::TextsFull { .. }
            | Self::TextMissing
            | Self::OutOfReach { .. }
            | Self::CopyNotDue { .. }
            | Self::UpdateNotDue { .. }
            | Self::NotFetched { .. }
            | Self::DiskWouldShrink { .. }
            | Self::DiskNeeded { .. } => RejectionClass::Precondition,
        }
    }

    /// Returns the kind and name of the object that the rejection is about, such as `volume data`.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::NoVersion { template, version }
            | Self::DiskLost { template, version }
            | Self::DiskWouldShrink { template, version, .. }
            | Self::OutOfReach { template, version, .. } => format!("template {template}@{version}"),
            Self::CopyNotDue { template }
            | Self::UpdateNotDue { template }
            | Self::NotFetched { template } => format!("template {template}"),
            Self::DiskOfTemplate { volume, .. } | Self::DiskNeeded { volume } => format!("volume {volume}"),
            Self::BootsFrom { image, .. } => format!("image {image}"),
            Self::VmWithoutDisk { vm } => format!("vm {vm}"),
            Self::TextsFull { .. } | Self::TextMissing => "user data".to_owned(),
        }
    }

    /// Returns advice on how to resolve the rejection, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::NoVersion { template, .. } => {
                format!("`poolctl template show {template}` lists its versions")
            }
            Self::DiskOfTemplate { template, .. } => format!(
                "create a VM with `poolctl vm create NAME --from {template}`, or delete the template with `poolctl template delete {template}`"
            ),
            Self::BootsFrom { template, .. } => {
                format!("delete the template first: `poolctl template delete {template}`")
            }
            Self::VmWithoutDisk { .. } => "choose a VM with a disk".to_owned(),
            Self::DiskLost { template, .. } => {
                format!("delete the template with `poolctl template delete {template}` and import it again")
            }
            Self::TextsFull { .. } => {
                "let the user data load its larger part with `#include URL`, or delete VMs that are no longer needed".to_owned()
            }
            Self::TextMissing => "create the VM again".to_owned(),
            Self::DiskWouldShrink { size, .. } => {
                format!("choose {size} or more, or name no size to get that of the template")
            }
            Self::DiskNeeded { .. } => "see `poolctl template list`".to_owned(),
            Self::OutOfReach { hosts, .. } => {
                format!("start one of the hosts {hosts}, or wait until it is back; `poolctl host list` shows them")
            }
            Self::CopyNotDue { .. } | Self::UpdateNotDue { .. } => {
                "no action is needed; the pool does this automatically when it is due".to_owned()
            }
            Self::NotFetched { template } => format!(
                "import an image of the catalogue with `poolctl template import {template} --system SYSTEM`; `poolctl template catalogue` \
                 lists them"
            ),
        }
    }
}
