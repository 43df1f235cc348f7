//! Downloads an image's blobs into a folder, and resumes those that an earlier attempt has left there.

use super::client::Client;
use super::error::PullError;
use crate::config;
use crate::digest::Digest;
use crate::error::ImageError;
use crate::limits::INDEX_DEPTH_MAX;
use crate::manifest::{Descriptor, Document, PULLED_MANIFEST, parse, select_platform};
use crate::space::Space;
use crate::unpack::Progress;
use catalogue::confined::PullOrder;
use pool_http::{Http, HttpError};
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Pauses between consecutive attempts without progress, unless the registry asks for longer ones.
const PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(1)];

/// Downloads an image into `folder`, and returns the digest of its reference, or `None` if that is the known one.
pub async fn pull(
    http: &Http,
    order: &PullOrder,
    folder: &Path,
    progress: &Progress,
) -> Result<Option<String>, PullError> {
    let client = Client::new(http, order)?;
    let mut pull = Pull { client, folder, space: Space::new(folder), progress, complete_bytes: 0 };
    let pulled = pull.image(&order.known_digest).await;
    // Neither an invalid image nor one that fills the disk is worth resuming.
    if let Err(PullError::Image(_) | PullError::Size { .. } | PullError::Io(_)) = pulled {
        pull.keep_only(&[])?;
    }
    pulled
}

struct Pull<'a> {
    client: Client<'a>,
    folder: &'a Path,
    space: Space,
    progress: &'a Progress,
    /// Size of the layers that have been verified.
    complete_bytes: u64,
}

impl Pull<'_> {
    async fn image(&mut self, known_digest: &str) -> Result<Option<String>, PullError> {
        let reference = self.client.reference.clone();
        let path = format!("manifests/{}", reference.version);
        if !known_digest.is_empty() && self.client.has_digest(&path, known_digest).await? {
            return Ok(None);
        }
        let top = self.document(&path, reference.digest().as_ref()).await?;
        let digest = Digest::of(&top[..])?.to_string();
        if digest == known_digest {
            return Ok(None);
        }
        let json = self.platform_manifest(top).await?;
        let manifest = parse::<Document>("manifest", &json)?.into_manifest()?;
        let config = self.document(&format!("blobs/{}", manifest.config), Some(&manifest.config)).await?;
        // Refuse an image for another processor before its layers are downloaded.
        config::read(&config, manifest.layers.len())?;
        self.space.require(manifest.bytes.saturating_sub(self.keep_only(&manifest.layers)?))?;
        self.progress.total_bytes.store(manifest.bytes, Relaxed);
        for (index, layer) in manifest.layers.iter().enumerate() {
            self.layer(layer).await.map_err(|error| match error {
                PullError::Image(error) => error.in_layer(index).into(),
                other => other,
            })?;
            self.complete_bytes += layer.size;
        }
        self.open(manifest.config.hex())?.write_all(&config)?;
        self.open(PULLED_MANIFEST)?.write_all(&json)?;
        Ok(Some(digest))
    }

    async fn platform_manifest(&mut self, mut json: Vec<u8>) -> Result<Vec<u8>, PullError> {
        for _ in 0..=INDEX_DEPTH_MAX {
            let Some(entries) = parse::<Document>("manifest", &json)?.manifests else { return Ok(json) };
            let digest = select_platform(&entries)?;
            json = self.document(&format!("manifests/{digest}"), Some(&digest)).await?;
        }
        Err(ImageError::TooManyIndexes.into())
    }

    async fn document(&mut self, path: &str, digest: Option<&Digest>) -> Result<Vec<u8>, PullError> {
        let mut pauses = PAUSES.iter();
        let content = loop {
            match (self.client.document(path).await, pauses.next()) {
                (Err(error), Some(pause)) => tokio::time::sleep(error.pause(*pause).ok_or(error)?).await,
                (content, _) => break content?,
            }
        };
        if let Some(digest) = digest {
            digest.verify(&Digest::of(&content[..])?)?;
        }
        Ok(content)
    }

    /// Removes all files but those of `layers`, and returns the size of the remaining ones.
    fn keep_only(&self, layers: &[Descriptor]) -> io::Result<u64> {
        let mut bytes = 0;
        for file in fs::read_dir(self.folder)? {
            let file = file?;
            if layers.iter().any(|layer| file.file_name() == layer.digest.hex()) {
                bytes += file.metadata()?.len();
            } else if !file.file_type()?.is_dir() {
                fs::remove_file(file.path())?;
            }
        }
        Ok(bytes)
    }

    fn open(&self, name: &str) -> io::Result<File> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.folder.join(name))?;
        // The process that unpacks the image has another user.
        file.set_permissions(Permissions::from_mode(0o644))?;
        Ok(file)
    }

    async fn layer(&mut self, layer: &Descriptor) -> Result<(), PullError> {
        loop {
            let file = self.open(layer.digest.hex())?;
            let is_resumed = file.metadata()?.len() > 0;
            self.fill(layer, &file).await?;
            match layer.digest.verify(&Digest::of(&file)?) {
                // A power failure may have damaged the earlier part.
                Err(_) if is_resumed => file.set_len(0)?,
                verified => return Ok(verified?),
            }
        }
    }

    async fn fill(&mut self, layer: &Descriptor, file: &File) -> Result<(), PullError> {
        let (mut pauses, mut have) = (PAUSES.iter(), file.metadata()?.len());
        while have < layer.size {
            let Err(error) = self.fill_from(layer, file, have).await else { break };
            let before = std::mem::replace(&mut have, file.metadata()?.len());
            if have > before {
                pauses = PAUSES.iter();
            }
            let is_stalled = have == before && matches!(error, PullError::Http(HttpError::Silent { .. }));
            match pauses.next() {
                Some(pause) if !is_stalled => tokio::time::sleep(error.pause(*pause).ok_or(error)?).await,
                _ => return Err(error),
            }
        }
        Ok(())
    }

    async fn fill_from(&mut self, layer: &Descriptor, file: &File, from: u64) -> Result<(), PullError> {
        let mut response = self.client.get(&format!("blobs/{}", layer.digest), from).await?;
        let wrong_size = || PullError::Size { digest: layer.digest.to_string(), bytes: layer.size };
        if response.len.is_some_and(|len| len != layer.size) {
            return Err(wrong_size());
        }
        let mut offset = response.from;
        while let Some(piece) = response.next().await? {
            if offset + piece.len() as u64 > layer.size {
                return Err(wrong_size());
            }
            self.space.claim(piece.len() as u64)?;
            file.write_all_at(&piece, offset)?;
            offset += piece.len() as u64;
            self.progress.done_bytes.store(self.complete_bytes + offset, Relaxed);
        }
        if offset < layer.size {
            return Err(
                HttpError::Short { url: response.url.to_string(), sent: offset, len: layer.size }.into()
            );
        }
        Ok(())
    }
}
