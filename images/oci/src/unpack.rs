//! Turns a pulled image or an archive into a file system.

use crate::archive::{Archive, Image};
use crate::blob::{Blob, decompressed};
use crate::digest::{Digest, Hashing};
use crate::error::Result;
use crate::layer::Tree;
use crate::manifest::{Document, PULLED_MANIFEST, parse};
use crate::space::BUFFER_BYTES;
use crate::{config, ext4, system};
use catalogue::confined::UnpackOrder;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use types::container::{ContainerImage, ContainerKind};

/// The compressed bytes that have been downloaded or unpacked, for another thread to report.
#[derive(Debug, Default)]
pub struct Progress {
    pub done_bytes: AtomicU64,
    pub total_bytes: AtomicU64,
}

struct Counting<'a>(Blob, &'a Progress);

impl Read for Counting<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        self.1.done_bytes.fetch_add(len as u64, Relaxed);
        Ok(len)
    }
}

/// Unpacks the image in the folder `input`, and returns its settings and its file system. The caller must be able to
/// give files to any owner, and removes the folder `work` afterwards.
pub fn unpack(
    order: &UnpackOrder,
    input: &Path,
    work: &Path,
    progress: &Progress,
) -> Result<(ContainerImage, File)> {
    let folder = work.join("root");
    let (image, tree) = match order {
        UnpackOrder::Pulled => apply_image(pulled(input)?, &folder, progress),
        UnpackOrder::Archive { file, image } => {
            let image = Archive::open(Blob::open(&input.join(file))?, work)?.image(image)?;
            apply_image(image, &folder, progress)
        }
        UnpackOrder::Root { file } => apply_root(Blob::open(&input.join(file))?, &folder, progress),
    }?;
    let root = match image.kind {
        ContainerKind::Application => folder.clone(),
        ContainerKind::System => system::find_root(&folder)?,
    };
    let disk = ext4::make(&tree, &root, &work.join("disk"))?;
    // The import may need this space for a replica.
    fs::remove_dir_all(folder)?;
    Ok((image, disk))
}

fn pulled(folder: &Path) -> Result<Image> {
    let open = |name: &str| Blob::open(&folder.join(name));
    let manifest = parse::<Document>("manifest", &open(PULLED_MANIFEST)?.document()?)?.into_manifest()?;
    let (settings, digests) = config::read(&open(manifest.config.hex())?.document()?, manifest.layers.len())?;
    let layers =
        manifest.layers.iter().zip(digests).map(|(layer, digest)| Ok((open(layer.digest.hex())?, digest)));
    Ok(Image { settings, layers: layers.collect::<Result<_>>()? })
}

fn apply_image(image: Image, folder: &Path, progress: &Progress) -> Result<(ContainerImage, Tree)> {
    let mut tree = Tree::create(folder, ContainerKind::Application)?;
    let bytes = image.layers.iter().map(|(blob, _)| blob.size()).fold(0, u64::saturating_add);
    progress.total_bytes.store(bytes, Relaxed);
    for (index, (blob, digest)) in image.layers.into_iter().enumerate() {
        let applied = apply(&mut tree, blob, progress).and_then(|found| digest.verify(&found));
        applied.map_err(|error| error.in_layer(index))?;
    }
    Ok((image.settings, tree))
}

fn apply_root(archive: Blob, folder: &Path, progress: &Progress) -> Result<(ContainerImage, Tree)> {
    let kind = ContainerKind::System;
    let mut tree = Tree::create(folder, kind)?;
    progress.total_bytes.store(archive.size(), Relaxed);
    let digest = apply(&mut tree, archive, progress)?.to_string();
    Ok((ContainerImage { kind, digest, ..ContainerImage::default() }, tree))
}

/// Applies a layer, and returns the digest of its uncompressed content.
fn apply(tree: &mut Tree, layer: Blob, progress: &Progress) -> Result<Digest> {
    let mut content = Hashing::new(decompressed(layer.compression()?, Counting(layer, progress))?);
    tree.apply(BufReader::with_capacity(BUFFER_BYTES, &mut content))?;
    Ok(content.finish())
}
