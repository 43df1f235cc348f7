//! Commands for containers and their secrets. A container is created like any VM from a template.

use crate::{
    spec::{ContainerSpec, NewMount, SeedText},
    state::{ContainerStatus, GuestPackage},
};
use serde::{Deserialize, Serialize};
use types::{Epoch, HostId, TemplateId, VmId, labels::Labels};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerCommand {
    /// Changes a container's image or settings, and restarts it if it runs. Returns `Outcome::Task`.
    Update(Box<UpdateContainer>),
    /// Updates a container to the root disk and settings from before its last update. Returns `Outcome::Task`.
    Undo {
        vm: VmId,
    },
    /// Reports a change of a container's process.
    ReportStatus {
        vm: VmId,
        epoch: Epoch,
        status: ContainerStatus,
    },
    /// Stores a secret. A replaced secret keeps the labels that `labels` does not change.
    CreateSecret {
        name: String,
        content: SeedText,
        labels: Labels,
        replace: bool,
    },
    DeleteSecret {
        name: String,
    },
    /// Reports a newer guest package, which all containers get at their next boot.
    SetGuest {
        package: GuestPackage,
    },
    /// Reports whether a host's memory is nearly used up.
    SetLowMemory {
        host: HostId,
        is_low: bool,
    },
    /// Deletes expired root disks, pulled images and guest files. Proposed by the leader.
    CollectGarbage,
}

/// Arguments of [`ContainerCommand::Update`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateContainer {
    pub vm: VmId,
    /// The template and version of the new root disk; `None` keeps the present one.
    pub image: Option<(TemplateId, u32)>,
    /// The new settings, whose image and guest files are ignored; `None` keeps the present ones.
    pub settings: Option<ContainerSpec>,
    pub new_mounts: Vec<NewMount>,
    /// The content of new files.
    pub texts: Vec<SeedText>,
}
