//! Manifests and indexes. OCI's and Docker's have the same fields.

use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::limits::{BYTES_MAX, LAYERS_MAX};
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use std::collections::BTreeMap;

/// The file in which a pull leaves the manifest. Each blob beside it is named by the digits of its digest.
pub const PULLED_MANIFEST: &str = "manifest";

pub fn parse<T: DeserializeOwned>(what: &'static str, json: &[u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|source| ImageError::Json { what, source })
}

/// Reads `null`, which Go writes for empty lists and maps, as the default.
pub fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// A pointer to a blob or a manifest.
#[derive(Deserialize)]
pub struct Descriptor {
    #[serde(default, rename = "mediaType")]
    media_type: String,
    pub digest: Digest,
    pub size: u64,
    #[serde(default, deserialize_with = "nullable")]
    platform: Platform,
    #[serde(default, deserialize_with = "nullable")]
    pub annotations: BTreeMap<String, String>,
}

impl Descriptor {
    /// Returns whether this points to a statement about an image, such as its provenance.
    pub fn is_attestation(&self) -> bool {
        let marks = ["vnd.docker.reference.type", "io.containerd.manifest.subject"];
        self.platform.os == "unknown" || marks.iter().any(|mark| self.annotations.contains_key(*mark))
    }
}

/// The system and processor of an image. An empty field matches any.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

impl Platform {
    pub fn is_supported(&self) -> bool {
        matches!((self.os.as_str(), self.architecture.as_str()), ("linux" | "", "amd64" | "x86_64" | ""))
    }

    pub fn name(&self) -> String {
        format!("{}/{}", self.os, self.architecture)
    }
}

/// A manifest or an index, as it is stored.
#[derive(Deserialize)]
pub struct Document {
    pub manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

/// The blobs of one image.
pub struct Manifest {
    pub config: Digest,
    pub layers: Vec<Descriptor>,
    /// Size of the compressed layers.
    pub bytes: u64,
}

impl Document {
    pub fn into_manifest(self) -> Result<Manifest> {
        let (config, layers) = (self.config.ok_or(ImageError::NoConfig)?, self.layers.unwrap_or_default());
        let is_artifact = !config.media_type.is_empty()
            && !config.media_type.contains(".image.")
            && config.media_type != "application/octet-stream";
        let encrypted = layers.iter().find(|layer| layer.media_type.ends_with("+encrypted"));
        if let Some(blob) = is_artifact.then_some(&config).or(encrypted) {
            return Err(ImageError::MediaType { media_type: blob.media_type.clone() });
        }
        if layers.len() > LAYERS_MAX {
            return Err(ImageError::TooManyLayers);
        }
        match layers.iter().map(|layer| layer.size).fold(0, u64::saturating_add) {
            bytes @ ..=BYTES_MAX => Ok(Manifest { config: config.digest, layers, bytes }),
            _ => Err(ImageError::TooLarge),
        }
    }
}

/// Selects an index's entry for linux/amd64. The lowest variant is preferred, since it runs on every host.
pub fn select_platform(entries: &[Descriptor]) -> Result<Digest> {
    let images = || entries.iter().filter(|entry| !entry.is_attestation());
    let supported = images().filter(|entry| entry.platform.is_supported());
    let best =
        supported.min_by_key(|entry| (entry.platform.architecture.is_empty(), &entry.platform.variant));
    best.map(|entry| entry.digest.clone()).ok_or_else(|| ImageError::Platform {
        found: images().map(|entry| entry.platform.name()).collect::<Vec<_>>().join(", "),
    })
}
