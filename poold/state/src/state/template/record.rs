//! Templates, their volumes, and the provisioning of templates and of VMs from them.
//!
//! ```text
//!  import or VM ──▶ provisioning ──▶ template version ──▶ provisioning ──▶ running VM
//!                     └── failed, cancelled, timed out ─────────┴──▶ nothing
//! ```
//! Each arrow is a separate Raft log entry, because an entry creates only one object of a kind. The leader derives each
//! entry from the state alone, so the next leader continues after any failure. A template's disks are volumes with one
//! snapshot, of which VMs get linked clones. The leader deletes such a volume when no version or provisioning needs it;
//! blocks shared with a clone stay in the stores as long as the clone exists.

use crate::form::is_default;
use crate::spec::NewMount;
use crate::state::metadata::Metadata;
use crate::state::{ContainerUpdate, VmSpec};
use serde::{Deserialize, Serialize};
use types::{ByteCount, HostId, SnapshotId, TaskId, TemplateId, VolumeId};

/// A versioned set of disks and settings from which VMs are created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// Log index of the entry that created the template.
    pub id: TemplateId,
    /// Name, unique among templates.
    pub name: String,
    /// The template's versions, oldest first; never empty.
    pub versions: Vec<TemplateVersion>,
    /// Unix time of the leader's next check for a newer image; `None` if updates are manual.
    #[serde(default, skip_serializing_if = "is_default")]
    pub update_at_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Metadata,
    /// For an image that was pulled on demand, the Unix time from which it is deleted unless a container has it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub expires_ms: Option<u64>,
}

/// An immutable version of a template.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateVersion {
    /// Version number, starting at 1 and never reused within a template.
    pub number: u32,
    /// Unix time at which the version was created.
    pub created_ms: u64,
    /// The login user of VMs created from the template; empty if unknown.
    pub user: String,
    /// Default settings of new VMs, without disks and NICs.
    pub spec: VmSpec,
    /// The snapshots that new VMs' disks are cloned from, in device order.
    pub disks: Vec<SnapshotId>,
    /// Full copies of the template's disks on other hosts. Each entry is one set of snapshots that parallels `disks`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub copies: Vec<Vec<SnapshotId>>,
    /// Unix time before which the template version is not copied again, because the last attempt failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub copy_not_before_ms: u64,
    /// Where the template version's image came from, if a host downloaded it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub source: Option<Box<TemplateSource>>,
}

/// The distributor's image that a template was created from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateSource {
    /// The operating system's name in the image catalogue.
    pub system: String,
    /// The image's catalogue entry, if it came from the operator's own catalogue. If empty, the daemon's built-in entry
    /// is used, so that corrections in newer releases take effect.
    pub entry: String,
    /// The checksum that the distributor published for the template's image.
    pub checksum: String,
}

impl TemplateVersion {
    /// Returns the template version's sets of disk snapshots: the original set, then each copy of it. A VM's disks are
    /// all cloned from one set.
    pub fn sets(&self) -> impl Iterator<Item = &[SnapshotId]> {
        std::iter::once(&self.disks).chain(&self.copies).map(Vec::as_slice)
    }
}

impl Template {
    /// Returns the template's newest version.
    ///
    /// # Panics
    /// Never panics in a valid state, because a template without versions is deleted.
    #[must_use]
    pub fn newest(&self) -> &TemplateVersion {
        self.versions.last().expect("a template has a version")
    }

    /// Returns the version with the given number.
    #[must_use]
    pub fn version(&self, number: u32) -> Option<&TemplateVersion> {
        self.versions.iter().find(|version| version.number == number)
    }
}

/// The provisioning of a template or a VM, while it is in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Making")]
pub struct Provisioning {
    pub task: TaskId,
    /// The template, VM or template copy that is being provisioned.
    pub product: Product,
    /// Provisioning progress of each disk, in device order.
    pub disks: Vec<DiskProvisioning>,
    /// The number that a restored template version had.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub version: Option<u32>,
}

/// The object that a provisioning task creates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Product {
    /// A new template, or a new version of an existing one.
    Template(Box<NewTemplate>),
    /// The provisioning task creates a VM from a template.
    Vm(Box<NewVm>),
    /// A copy of a template's disks that places them on additional hosts.
    Copy(Box<TemplateCopy>),
    /// The new root disk and volumes of an existing container.
    Update(Box<ContainerUpdate>),
}

/// An additional copy of a template version's disks that is still being created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateCopy {
    pub template: TemplateId,
    /// Number of the template version being copied.
    pub version: u32,
    /// The template's name, stored here because the template may be deleted during the copy.
    pub name: String,
}

/// A template version that is being provisioned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTemplate {
    pub name: String,
    /// Name of the guest's login user; see [`TemplateVersion::user`].
    pub user: String,
    /// VM settings of the new template; see [`TemplateVersion::spec`].
    pub spec: VmSpec,
    /// Origin of the template's image; see [`TemplateVersion::source`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub source: Option<Box<TemplateSource>>,
    /// Whether this is an image that was pulled on demand; see [`Template::expires_ms`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub automatic: bool,
}

/// Maximum length of the template-name prefix in a template volume's name. It leaves space for a unique number and the
/// disk's position.
const NAME_PART_MAX: usize = 24;

/// Returns the name of a template's volume; `number` makes it unique.
#[must_use]
pub fn template_volume_name(template: &str, number: u64) -> String {
    // Truncate at a character boundary: the name is not validated yet, and a non-ASCII one is rejected only later.
    let part = &template[..template.floor_char_boundary(NAME_PART_MAX)];
    format!("{part}-template-{number}")
}

/// A VM that is being provisioned from a template.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewVm {
    pub name: String,
    /// The new VM's settings. Any disks listed here are attached after the disks cloned from the template.
    pub spec: VmSpec,
    /// Size of the VM's first disk; `None` keeps the template's size.
    pub disk_size: Option<ByteCount>,
    /// Whether the VM starts once it is created.
    pub then: AfterProvisioning,
    /// Sizes of the empty disks, which follow all other disks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub empty_disks: Vec<ByteCount>,
    /// The host on which the VM starts; `None` lets the pool choose.
    #[serde(default, skip_serializing_if = "is_default")]
    pub host: Option<HostId>,
    /// A container's mounts whose volumes are created with it, as its last disks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub new_mounts: Vec<NewMount>,
}

/// Whether a new VM starts once it is provisioned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "WhenMade")]
pub enum AfterProvisioning {
    /// The VM starts as soon as it is provisioned.
    Start,
    /// The new VM stays stopped after provisioning.
    Stay,
}

/// Progress of provisioning one disk of a VM or template. Each provisioning step sets one more field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename = "DiskMaking")]
pub struct DiskProvisioning {
    /// The VM disk to copy. A temporary snapshot of it is taken, and deleted at the end.
    #[serde(default, skip_serializing_if = "is_default")]
    pub source: Option<VolumeId>,
    /// The snapshot that the disk is cloned from; `None` for an import.
    #[serde(default, skip_serializing_if = "is_default")]
    pub origin: Option<SnapshotId>,
    /// The volume created for this disk, once it exists. Its content may still be incomplete.
    #[serde(default, skip_serializing_if = "is_default")]
    pub volume: Option<VolumeId>,
    /// If the disk is for a template, the snapshot taken of `volume`, which the template keeps.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kept: Option<SnapshotId>,
    /// The size of a disk that is created empty.
    #[serde(default, skip_serializing_if = "is_default")]
    pub empty: Option<ByteCount>,
}

impl Provisioning {
    /// Returns the mounts for which the last of the disks are created.
    pub(crate) fn new_mounts(&self) -> &[NewMount] {
        match &self.product {
            Product::Vm(vm) => &vm.new_mounts,
            Product::Update(update) => &update.new_mounts,
            Product::Template(_) | Product::Copy(_) => &[],
        }
    }

    /// Returns the name that the user chose for the disk at `position`.
    pub(crate) fn chosen_name(&self, position: usize) -> Option<&String> {
        let mounts = self.new_mounts();
        mounts.get((position + mounts.len()).checked_sub(self.disks.len())?)?.name.as_ref()
    }

    /// Returns the created volumes that the pool has named. Only they are deleted with their VM.
    pub(crate) fn own_volumes(&self) -> impl Iterator<Item = VolumeId> {
        let own = self.disks.iter().enumerate().filter(|(position, _)| self.chosen_name(*position).is_none());
        own.filter_map(|(_, disk)| disk.volume)
    }
}

impl DiskProvisioning {
    pub(crate) fn of_size(size: ByteCount) -> Self {
        Self { empty: Some(size), ..Self::default() }
    }
}
