//! Validates the arguments that several calls share.

use crate::wire::{CapacityRange, VolumeCapability, access_mode::Mode, volume_capability::AccessType};
use proto::limits::{BLOCK_BYTES, VOLUME_BYTES_MIN};
use tonic::{Code, Result, Status};

/// Longest name, ID or path: Linux's `PATH_MAX`.
const TEXT_BYTES_MAX: usize = 4096;

/// Returns the value of a mandatory field.
pub fn required(field: &str, value: &str) -> Result<String> {
    match value.len() {
        0 => Err(missing(field)),
        1..=TEXT_BYTES_MAX => Ok(value.to_owned()),
        _ => Err(Status::invalid_argument(format!("{field} is longer than {TEXT_BYTES_MAX} bytes"))),
    }
}

pub fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("{field} is required"))
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FileSystem {
    #[default]
    Ext4,
    Xfs,
}

impl FileSystem {
    pub fn named(name: &str) -> Option<Self> {
        [Self::Ext4, Self::Xfs].into_iter().find(|it| it.name().eq_ignore_ascii_case(name))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

/// The form in which a workload gets a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Block,
    /// `None` accepts the file system that the volume already has.
    Mount(Option<FileSystem>),
}

impl Access {
    /// Returns the size below which `mkfs` fails or omits the journal.
    pub fn bytes_min(self) -> u64 {
        match self {
            Self::Block => VOLUME_BYTES_MIN,
            Self::Mount(None | Some(FileSystem::Ext4)) => 8 << 20,
            Self::Mount(Some(FileSystem::Xfs)) => 300 << 20,
        }
    }
}

/// A volume capability that the driver supports.
pub struct Capability {
    pub access: Access,
    /// Mount options, which include `ro` if the access mode is read-only.
    pub options: Vec<String>,
    /// Whether several workloads of one node may use the volume.
    pub is_shared: bool,
}

impl Capability {
    /// A well-formed capability that the driver lacks fails with the code `unsupported`, which differs between calls.
    pub fn parse(given: Option<&VolumeCapability>, unsupported: Code) -> Result<Self> {
        let given = given.ok_or_else(|| missing("volume_capability"))?;
        let mut options = Vec::new();
        let access = match given.access_type.as_ref().ok_or_else(|| missing("access_type"))? {
            AccessType::Block(_) => Access::Block,
            AccessType::Mount(mount) => {
                let file_system = FileSystem::named(&mount.fs_type);
                if file_system.is_none() && !mount.fs_type.is_empty() {
                    let text = format!("file system {:.64} is not supported; use ext4 or xfs", mount.fs_type);
                    return Err(Status::new(unsupported, text));
                }
                options.extend(mount.mount_flags.iter().flat_map(|it| it.split(',')).map(str::to_owned));
                Access::Mount(file_system)
            }
        };
        let mode = given.access_mode.unwrap_or_default().mode();
        match mode {
            Mode::Unknown => return Err(missing("access_mode")),
            Mode::MultiNodeReaderOnly | Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter => {
                let text = "a volume can be attached to only one node; use ReadWriteOnce or ReadWriteOncePod";
                return Err(Status::new(unsupported, text));
            }
            Mode::SingleNodeReaderOnly => options.push("ro".into()),
            Mode::SingleNodeWriter | Mode::SingleNodeSingleWriter | Mode::SingleNodeMultiWriter => {}
        }
        Ok(Self { access, options, is_shared: mode == Mode::SingleNodeMultiWriter })
    }

    /// Validates a mandatory list of capabilities, and returns the smallest volume size that serves all of them.
    pub fn bytes_min(all: &[VolumeCapability], unsupported: Code) -> Result<u64> {
        let sizes = all.iter().map(|it| Ok(Self::parse(Some(it), unsupported)?.access.bytes_min()));
        sizes.collect::<Result<Vec<_>>>()?.into_iter().max().ok_or_else(|| missing("volume_capabilities"))
    }

    pub fn has(&self, option: &str) -> bool {
        self.options.iter().any(|it| it == option)
    }
}

/// The volume sizes that a caller accepts.
#[derive(Debug, Clone, Copy)]
pub struct SizeRange {
    pub bytes_min: u64,
    bytes_max: u64,
}

impl SizeRange {
    pub fn parse(given: Option<CapacityRange>) -> Result<Self> {
        let CapacityRange { required_bytes, limit_bytes } = given.unwrap_or_default();
        let limit = if limit_bytes == 0 { i64::MAX } else { limit_bytes };
        if !(0..=limit).contains(&required_bytes) {
            let text = format!("{required_bytes} to {limit_bytes} bytes is not a capacity range");
            return Err(Status::invalid_argument(text));
        }
        Ok(Self { bytes_min: required_bytes.cast_unsigned(), bytes_max: limit.cast_unsigned() })
    }

    pub fn contains(self, bytes: u64) -> bool {
        (self.bytes_min..=self.bytes_max).contains(&bytes)
    }

    /// Returns the smallest acceptable size in whole blocks that is at least `bytes`.
    pub fn at_least(self, bytes: u64) -> Result<u64> {
        let size = self.bytes_min.max(bytes).next_multiple_of(BLOCK_BYTES as u64);
        if size > self.bytes_max {
            let text = format!("the volume needs {size} bytes, but the limit is {}", self.bytes_max);
            return Err(Status::out_of_range(text));
        }
        Ok(size)
    }

    /// Supplies a minimum, as near to `bytes` as the limit allows, if the caller has named none.
    pub fn or_near(self, bytes: u64) -> Self {
        let bytes_min = bytes.min(self.bytes_max - self.bytes_max % BLOCK_BYTES as u64);
        if self.bytes_min == 0 { Self { bytes_min, ..self } } else { self }
    }
}
