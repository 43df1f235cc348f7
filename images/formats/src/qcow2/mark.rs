//! The export mark: a qcow2 header extension, written by `volume export`, that ties an incremental image to its base
//! image.
//!
//! An untrusted image can name any file as its backing file, and an import would copy that file into the pool. A
//! backing file is therefore read only if it is the base that the image's mark describes. An exported base is
//! recognised by its own mark; a raw or converted base by a sample of its content and a hash of all of it. This check
//! also detects a base that was replaced by another export.
//!
//! ```text
//!  extension "pool":  this file 16 │ its base 16 │ sample of the base's content 16 │ the snapshot that it shows 16 │ hash of the base 16
//! ```

use super::extensions::{extensions, first_cluster};
use crate::bytes::big;
use std::{fs::File, io, os::unix::fs::FileExt as _};

/// Type code of poold's qcow2 header extension, `pool` in ASCII. Readers skip types that they don't know.
pub(super) const MARK_TYPE: u64 = 0x706f_6f6c;

/// 128-bit identifier of an export, a snapshot or disk content. All zeros means unknown.
pub type Identity = [u8; 16];

/// Derives an `Identity` by hashing `name`, which must be globally unique and never reused.
#[must_use]
pub fn identity(name: &str) -> Identity {
    let mut identity = Identity::default();
    identity.copy_from_slice(&blake3::hash(name.as_bytes()).as_bytes()[..16]);
    identity
}

/// Header extension that identifies an export, its snapshot and its base.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Mark {
    /// Identity of the exported qcow2 file that contains this header extension.
    pub own: Identity,
    /// Identity of the export that this incremental export is based on.
    pub base: Identity,
    /// Hash of a sample of the base export's content.
    pub base_sample: Identity,
    /// Identity of the exported snapshot. Older exports record none.
    pub snapshot: Identity,
    /// Hash of the whole content of the base image; set only if the export compared that image with the snapshot it
    /// came from. Release 0.2 writes none.
    pub base_digest: Identity,
}

impl Mark {
    /// Parses the data of the `pool` qcow2 header extension. Trailing bytes belong to a later version and are ignored.
    pub(super) fn parse(data: &[u8]) -> Option<Self> {
        let field = |at: usize| data.get(at..at + 16)?.try_into().ok();
        let (snapshot, base_digest) = (field(48).unwrap_or_default(), field(64).unwrap_or_default());
        Some(Self { own: field(0)?, base: field(16)?, base_sample: field(32)?, snapshot, base_digest })
    }

    /// Returns whether this incremental export was written on top of `base`. Compares export identities if both are
    /// known, and content samples otherwise.
    pub fn matches_base<E>(
        &self,
        base: Option<&Self>,
        sample: impl FnOnce() -> Result<Identity, E>,
    ) -> Result<bool, E> {
        match base {
            Some(base) if self.base != Identity::default() => Ok(base.own == self.base),
            _ => Ok(self.base_sample != Identity::default() && self.base_sample == sample()?),
        }
    }

    /// Writes this mark as a header extension into an unmarked qcow2 file, before the end-of-extensions marker.
    ///
    /// # Errors
    /// Fails on an I/O error or if the header cluster is full, which can't happen for files written by this crate.
    pub fn write(&self, file: &File) -> io::Result<()> {
        let mut cluster = first_cluster(file)?;
        let no_end = || io::Error::other("the header of the new image has no end marker");
        let end = extensions(&cluster).last().filter(|it| it.kind == 0).ok_or_else(no_end)?.at;
        let name = usize::try_from(big(&cluster, 8, 8)).map_err(io::Error::other)?;
        let name_len = usize::try_from(big(&cluster, 16, 4)).map_err(io::Error::other)?;
        let behind = if name == 0 { end + 8 } else { name + name_len };
        let data = [self.own, self.base, self.base_sample, self.snapshot, self.base_digest].concat();
        let mut extension = Vec::new();
        extension.extend((MARK_TYPE as u32).to_be_bytes());
        extension.extend((data.len() as u32).to_be_bytes());
        extension.extend(data);
        let moved = extension.len();
        if behind + moved > cluster.len() {
            return Err(io::Error::other("the header of the new image does not fit into its cluster"));
        }
        cluster.copy_within(end..behind, end + moved);
        cluster[end..end + moved].copy_from_slice(&extension);
        if name != 0 {
            cluster[8..16].copy_from_slice(&((name + moved) as u64).to_be_bytes());
        }
        file.write_all_at(&cluster[..behind + moved], 0)
    }
}
