//! Parser for the qcow2 header (QEMU, `docs/interop/qcow2.rst`), including the mark that `volume export` adds.
//!
//! ```text
//!  cluster 0:  fields │ extensions … │ mark │ end │ name of the backing file
//! ```

use super::{
    extensions::{CLUSTER_BITS, LEN_V2, LEN_V3, extensions, first_cluster},
    mark::{MARK_TYPE, Mark},
};
use crate::{
    ImageError,
    bytes::{big, index},
};
use std::{fs::File, io};

/// Maximum length of a backing file name.
const NAME_BYTES_MAX: usize = 1023;

/// Incompatible feature bits, which a reader must understand.
const DIRTY: u64 = 1;
const CORRUPT: u64 = 1 << 1;
const DATA_FILE: u64 = 1 << 2;
const COMPRESSION: u64 = 1 << 3;
const EXTENDED_L2: u64 = 1 << 4;

/// Type codes of qcow2 header extensions.
const BACKING_FORMAT: u64 = 0xe279_2aca;
const DATA_FILE_NAME: u64 = 0x4441_5441;

/// The qcow2 header fields that are needed for reading.
#[derive(Debug, Clone, Default)]
pub struct Header {
    /// qcow2 version: 2 or 3.
    pub version: u64,
    /// Base-2 logarithm of the cluster size.
    pub cluster_bits: u64,
    /// Virtual disk size in bytes.
    pub size: u64,
    /// Entry count and file offset of the L1 table.
    pub l1_entries: u64,
    pub l1_offset: u64,
    /// Whether compressed clusters use zstd instead of zlib.
    pub is_zstd: bool,
    /// Whether L2 entries are extended, with a state for each of a cluster's 32 subclusters.
    pub has_subclusters: bool,
    /// Backing file, which supplies the unallocated clusters.
    pub backing: Option<Backing>,
    /// Metadata that `volume export` adds to the qcow2 header, if present.
    pub mark: Option<Mark>,
}

/// Reference to a backing file in a qcow2 header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backing {
    /// Name of the backing file, as stored in the header.
    pub name: String,
    /// Format of the backing file; empty if the header records none.
    pub format: String,
}

impl Header {
    /// Reads and validates the header of a qcow2 file.
    ///
    /// # Errors
    /// Fails if the header is invalid or requires an unsupported feature.
    pub fn read(file: &File) -> Result<Self, ImageError> {
        let cut_off = || ImageError::CutOff { problem: "it ends within its header".to_owned() };
        let cluster = first_cluster(file).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => cut_off(),
            _ => error.into(),
        })?;
        let field = |at, len| big(&cluster, at, len);
        let damaged = |problem: String| Err(ImageError::Damaged { problem });
        let version = field(4, 4);
        if !matches!(version, 2 | 3) {
            return Err(ImageError::Unsupported { feature: format!("version {version}") });
        }
        if cluster.len() < if version == 2 { LEN_V2 } else { LEN_V3 } {
            return Err(cut_off());
        }
        let cluster_bits = field(20, 4);
        if !CLUSTER_BITS.contains(&cluster_bits) {
            return damaged(format!("its clusters have 2^{cluster_bits} bytes"));
        }
        let header_len = if version == 2 { LEN_V2 } else { index(field(100, 4)) };
        if version == 3 && !(LEN_V3..=1 << cluster_bits).contains(&header_len) {
            return damaged(format!("its header has {header_len} bytes"));
        }
        let features = if version == 2 { 0 } else { field(72, 8) };
        check_features(features, &cluster)?;
        if field(32, 4) != 0 {
            return Err(ImageError::Encrypted);
        }
        // The compression type field is valid only if its feature bit is set; otherwise the type is 0 (zlib).
        let compression = if features & COMPRESSION != 0 { field(LEN_V3, 1) } else { 0 };
        if compression > 1 {
            return Err(ImageError::Unsupported { feature: format!("compression of type {compression}") });
        }
        let extension = |kind: u64| extensions(&cluster).find(|it| it.kind == kind).map(|it| it.data);
        let has_subclusters = features & EXTENDED_L2 != 0;
        if has_subclusters && cluster_bits < 14 {
            return damaged("its clusters are too small for subclusters".to_owned());
        }
        Ok(Self {
            version,
            cluster_bits,
            size: field(24, 8),
            l1_entries: field(36, 4),
            l1_offset: field(40, 8),
            is_zstd: compression == 1,
            has_subclusters,
            backing: backing(&cluster, extension(BACKING_FORMAT))?,
            mark: extension(MARK_TYPE).and_then(Mark::parse),
        })
    }
}

/// Rejects unsupported feature bits. The dirty bit is accepted, because reading needs no reference counts.
fn check_features(features: u64, cluster: &[u8]) -> Result<(), ImageError> {
    if features & CORRUPT != 0 {
        return Err(ImageError::MarkedCorrupt);
    }
    if features & DATA_FILE != 0 {
        let name = extensions(cluster).find(|it| it.kind == DATA_FILE_NAME).map(|it| it.data);
        let name = String::from_utf8_lossy(name.unwrap_or_default()).into_owned();
        return Err(ImageError::DataElsewhere { name });
    }
    let unknown = features & !(DIRTY | COMPRESSION | EXTENDED_L2);
    if unknown != 0 {
        return Err(ImageError::Unsupported { feature: format!("the unknown features {unknown:#x}") });
    }
    Ok(())
}

fn backing(cluster: &[u8], format: Option<&[u8]>) -> Result<Option<Backing>, ImageError> {
    let (at, len) = (index(big(cluster, 8, 8)), index(big(cluster, 16, 4)));
    if at == 0 {
        return Ok(None);
    }
    let name = cluster.get(at..at.saturating_add(len)).filter(|name| name.len() <= NAME_BYTES_MAX);
    let name = name
        .ok_or_else(|| ImageError::Damaged { problem: "the name of its backing file is invalid".into() })?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(Some(Backing { name: text(name), format: text(format.unwrap_or_default()) }))
}
