//! Finds an image in the output of `docker save` or in an OCI archive. Members are read in place.

use crate::blob::{Blob, decompressed};
use crate::config::{self, clean_path};
use crate::digest::Digest;
use crate::error::{ImageError, Result};
use crate::layer::{Kind, Reader};
use crate::limits::{BYTES_MAX, INDEX_DEPTH_MAX, LAYERS_MAX, LINKS_MAX};
use crate::manifest::{Descriptor, Document, nullable, parse, select_platform};
use crate::reference::Reference;
use crate::space::{BUFFER_BYTES, Space};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufReader, Read as _};
use std::path::Path;
use types::container::ContainerImage;

/// Bounds on the index in memory. An image has at most four members for each layer, all with short names.
const MEMBERS_MAX: usize = 50_000;
const NAME_BYTES_MAX: usize = 512;

/// An image's settings, and its layers with the digests of their uncompressed content.
pub struct Image {
    pub settings: ContainerImage,
    pub layers: Vec<(Blob, Digest)>,
}

/// An entry of Docker's `manifest.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    #[serde(default, deserialize_with = "nullable")]
    repo_tags: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    layers: Vec<String>,
}

enum Member {
    File(Blob),
    /// Docker stores a repeated layer as a link.
    Link(String),
}

pub struct Archive(BTreeMap<String, Member>);

impl Archive {
    /// Lists an archive's members. A compressed archive is first decompressed to a temporary file in `work`.
    pub fn open(mut file: Blob, work: &Path) -> Result<Self> {
        if let format @ Some(_) = file.compression()? {
            let path = work.join("archive");
            let (plain, content) = (File::create_new(&path)?, decompressed(format, file)?);
            plain.set_len(Space::new(work).copy(content.take(BYTES_MAX + 1), &plain, 0)?)?;
            file = Blob::open(&path)?;
            fs::remove_file(path)?;
        }
        if file.size() > BYTES_MAX {
            return Err(ImageError::TooLarge);
        }
        let mut reader = Reader::new(BufReader::with_capacity(BUFFER_BYTES, file.clone()), BYTES_MAX);
        let mut members = BTreeMap::new();
        for _ in 0..MEMBERS_MAX {
            let Some(entry) = reader.next_entry()? else { return Ok(Self(members)) };
            let (name, target) = (entry.path.to_string_lossy(), entry.target.to_string_lossy());
            let member = match entry.kind {
                _ if name.len() + target.len() > NAME_BYTES_MAX => continue,
                Kind::File => Member::File(file.at(reader.offset..reader.offset.saturating_add(entry.bytes))),
                Kind::Symlink if !target.starts_with('/') => Member::Link(format!("{name}/../{target}")),
                Kind::Symlink | Kind::HardLink => Member::Link(target.into_owned()),
                Kind::Folder | Kind::Fifo | Kind::Device => continue,
            };
            members.insert(clean_path(&name), member);
        }
        Err(ImageError::NotAnImage)
    }

    /// Returns the image named `wanted`, or the only one.
    pub fn image(&self, wanted: &str) -> Result<Image> {
        match (self.member("manifest.json"), self.member("index.json")) {
            (Ok(manifest), index) => match (self.docker_image(manifest, wanted), index) {
                // Docker's own list has only one platform of each image.
                (Err(error @ ImageError::Platform { .. }), Ok(index)) => {
                    self.oci_image(index, wanted).or(Err(error))
                }
                (image, _) => image,
            },
            (_, Ok(index)) => self.oci_image(index, wanted),
            _ => Err(ImageError::NotAnImage),
        }
    }

    fn member<'a>(&'a self, mut name: &'a str) -> Result<Blob> {
        for _ in 0..LINKS_MAX {
            match self.0.get(&clean_path(name)) {
                Some(Member::File(blob)) => return Ok(blob.clone()),
                Some(Member::Link(target)) => name = target,
                None => return Err(ImageError::MissingFile { name: name.to_owned() }),
            }
        }
        Err(ImageError::LinkLoop)
    }

    /// Reads a document, and verifies it if its name is a digest.
    fn document(&self, name: &str) -> Result<Vec<u8>> {
        let content = self.member(name)?.document()?;
        if let Some(digest) =
            name.trim_end_matches(".json").rsplit(['/', ':']).next().and_then(Digest::from_hex)
        {
            digest.verify(&Digest::of(&content[..])?)?;
        }
        Ok(content)
    }

    fn docker_image(&self, manifest: Blob, wanted: &str) -> Result<Image> {
        let images: Vec<Saved> = parse("manifest.json", &manifest.document()?)?;
        let (image, reference) =
            select(images.iter().map(|it| (it.repo_tags.clone(), it)).collect(), wanted)?;
        self.assemble(reference, &image.config, &image.layers)
    }

    fn oci_image(&self, index: Blob, wanted: &str) -> Result<Image> {
        let index: Document = parse("index.json", &index.document()?)?;
        // Entries with the same names are the platforms of one image.
        let mut images = BTreeMap::<Vec<String>, Vec<Descriptor>>::new();
        for entry in index.manifests.into_iter().flatten().filter(|entry| !entry.is_attestation()) {
            let keys = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];
            let names = keys.iter().filter_map(|key| entry.annotations.get(*key).cloned()).collect();
            images.entry(names).or_default().push(entry);
        }
        let (mut entries, reference) = select(images.into_iter().collect(), wanted)?;
        let path = |digest: &Digest| format!("blobs/sha256/{}", digest.hex());
        for _ in 0..INDEX_DEPTH_MAX {
            let document: Document = parse("manifest", &self.document(&path(&select_platform(&entries)?))?)?;
            let Some(nested) = document.manifests else {
                let manifest = document.into_manifest()?;
                let layers: Vec<_> = manifest.layers.iter().map(|layer| path(&layer.digest)).collect();
                return self.assemble(reference, &path(&manifest.config), &layers);
            };
            entries = nested;
        }
        Err(ImageError::TooManyIndexes)
    }

    fn assemble(&self, reference: String, config: &str, layers: &[String]) -> Result<Image> {
        if layers.len() > LAYERS_MAX {
            return Err(ImageError::TooManyLayers);
        }
        let (settings, digests) = config::read(&self.document(config)?, layers.len())?;
        let mut image = Image { settings: ContainerImage { reference, ..settings }, layers: Vec::new() };
        for (index, (name, uncompressed)) in layers.iter().zip(digests).enumerate() {
            let blob = self.member(name)?;
            if let Some(digest) = name.strip_prefix("blobs/sha256/").and_then(Digest::from_hex) {
                digest.verify(&Digest::of(blob.clone())?).map_err(|error| error.in_layer(index))?;
            }
            image.layers.push((blob, uncompressed));
        }
        Ok(image)
    }
}

/// Selects an image by one of its names, and returns it with its reference. A single image without a reference gets
/// the wanted one.
fn select<T>(mut images: Vec<(Vec<String>, T)>, wanted: &str) -> Result<(T, String)> {
    let complete = |name: &str| name.parse::<Reference>().ok().map(|it| it.to_string());
    // A name in an OCI archive may be just a tag.
    let reference = |name: &String| complete(name).filter(|_| name.contains([':', '/']));
    let is_wanted =
        |name: &&String| *name == wanted || reference(name).is_some_and(|it| Some(it) == complete(wanted));
    let named = images.iter().enumerate().find_map(|(index, (names, _))| {
        Some((index, reference(names.iter().find(is_wanted)?).or(names.iter().find_map(reference))))
    });
    let (index, reference) = match (named, &images[..]) {
        (Some(found), _) => found,
        (None, []) => return Err(ImageError::NotAnImage),
        (None, [(names, _)]) if wanted.is_empty() => (0, names.iter().find_map(reference)),
        (None, [(names, _)]) if names.iter().find_map(reference).is_none() && complete(wanted).is_some() => {
            (0, complete(wanted))
        }
        _ => {
            let names: Vec<_> =
                images.iter().map(|(names, _)| names.first().map_or("(no name)", |it| it)).collect();
            return Err(ImageError::Selection { names: names.join(", ") });
        }
    };
    Ok((images.swap_remove(index).1, reference.unwrap_or_default()))
}
