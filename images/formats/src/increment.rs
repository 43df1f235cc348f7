//! Reads incremental exports: qcow2 files that hold the changes since an earlier export, which is their backing file.
//!
//! ```text
//!  tue.qcow2 ──base──▶ mon.qcow2 ──base──▶ sun.raw        all in one directory, at any path
//! ```
//! Only the last component of a backing file name is used, and only if the increment has a mark that identifies its
//! base.

use crate::{
    ImageError,
    bytes::index,
    digest::digest,
    disk::Disk,
    folder::Folder,
    qcow2::{Header, Identity, Mark, Qcow2},
};
use std::{fs::File, path::Path};

/// Maximum length of a backing chain: enough for a year of daily exports, yet within the file descriptor limit.
const DEPTH_MAX: usize = 400;

/// Extent of the content sample that identifies a disk: its first bytes, which hold the ids and timestamps of
/// partitions and file systems, plus a number of evenly spaced blocks.
const SAMPLE_BEGIN_BYTES: u64 = 2 << 20;
const SAMPLE_BLOCKS: u64 = 256;

/// A qcow2 file together with its backing chain.
pub struct Chain {
    /// The disk content that results from merging all files in the backing chain.
    pub disk: Disk,
    /// Names of the backing files, topmost first.
    pub bases: Vec<String>,
}

/// How thoroughly the base images in a chain of incremental exports are verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verify {
    /// Checks only each image's `pool` header extension and samples of its content. This is enough before adding an
    /// incremental export to the chain.
    Samples,
    /// Check the hash of each base image's full content, in addition to the samples. Used when restoring from the
    /// chain.
    Content,
}

/// One qcow2 file in a backing chain.
struct Layer {
    file: File,
    header: Header,
}

/// Opens a qcow2 file together with its backing chain.
///
/// # Errors
/// Fails if a file in the chain is damaged or missing, or is not the file that was used at export time.
pub fn open(file: File, folder: &dyn Folder, verify: Verify) -> Result<Chain, ImageError> {
    let mut layers = vec![Layer { header: Header::read(&file)?, file }];
    let mut bases = Vec::new();
    // Follow the backing chain from the top file down to its base. The layers are then opened in the reverse order.
    let mut below = loop {
        let Some(Header { backing: Some(backing), mark, .. }) = layers.last().map(|layer| &layer.header)
        else {
            break None;
        };
        let name = Path::new(&backing.name).file_name().filter(|_| mark.is_some());
        let name = name.ok_or_else(|| ImageError::ForeignBase { name: backing.name.clone() })?;
        let name = name.to_string_lossy().into_owned();
        let wrong = |problem: String| ImageError::Base { name: name.clone(), problem };
        if bases.len() >= DEPTH_MAX {
            return Err(wrong(format!("the backing chain has more than {DEPTH_MAX} files")));
        }
        let file = folder.open_within(&name).map_err(|error| wrong(error.to_string()))?;
        // Use the backing format recorded at export time and never probe it: a guest can write any header into a raw
        // disk.
        match backing.format.as_str() {
            "raw" => {
                bases.push(name);
                break Some((Disk::raw(file)?, None));
            }
            "qcow2" => {
                let header = Header::read(&file).map_err(|error| wrong(error.to_string()))?;
                layers.push(Layer { file, header });
                bases.push(name);
            }
            other => return Err(wrong(format!("its format is {other:?}"))),
        }
    };
    while let Some(Layer { file, header }) = layers.pop() {
        let wrong = |depth: usize, problem: String| match bases.get(depth) {
            Some(name) => ImageError::Base { name: name.clone(), problem },
            None => ImageError::Damaged { problem },
        };
        if let (Some((disk, found)), Some(mark)) = (&mut below, &header.mark)
            && !is_base(mark, disk, found.as_ref(), verify)?
        {
            return Err(wrong(
                layers.len(),
                "it is not the one that the increment was exported on top of".to_owned(),
            ));
        }
        let mark = header.mark;
        let opened = Qcow2::open(file, header, below.take().map(|(disk, _)| disk));
        let opened = opened.map_err(|error| match layers.len() {
            0 => error,
            depth => wrong(depth - 1, error.to_string()),
        })?;
        below = Some((Disk::new(opened.size(), opened), mark));
    }
    let (disk, _) = below.ok_or(ImageError::Empty)?;
    Ok(Chain { disk, bases })
}

/// Returns whether `disk` is the base of the incremental export whose header extension is `increment`. `mark` is the
/// same header extension of `disk`, if it has one.
fn is_base(
    increment: &Mark,
    disk: &mut Disk,
    mark: Option<&Mark>,
    verify: Verify,
) -> Result<bool, ImageError> {
    let has_digest = verify == Verify::Content && increment.base_digest != Identity::default();
    Ok(increment.matches_base(mark, || sample(disk))?
        && (!has_digest || increment.base_digest == digest(disk)?))
}

/// Hashes a fixed sample of a disk's content. The result does not depend on the image format.
///
/// # Errors
/// The image can't be read.
pub fn sample(disk: &mut Disk) -> Result<Identity, ImageError> {
    let size = disk.size();
    let mut hasher = blake3::Hasher::new();
    hasher.update(&size.to_le_bytes());
    let mut buffer = vec![0; index(SAMPLE_BEGIN_BYTES)];
    disk.read(0, &mut buffer)?;
    hasher.update(&buffer);
    for number in 0..SAMPLE_BLOCKS {
        let block = &mut buffer[..4096];
        disk.read(size / SAMPLE_BLOCKS * number, block)?;
        hasher.update(block);
    }
    let mut identity = Identity::default();
    identity.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    Ok(identity)
}
