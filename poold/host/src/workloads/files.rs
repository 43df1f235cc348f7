//! Places a VM's images in the directory of its process, the only one that the sandbox can see.

use super::error::ActionError;
use crate::{
    images::{ImageError, ImageStore},
    supervisor::{ProcessKey, launch},
};
use pool_state::{
    PoolState,
    spec::{GuestImages, VmSpec},
};
use proto::ImageId;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    path::{Path, PathBuf},
};

/// Start of the file names of images in a process's directory.
const PREFIX: &str = "image-";

fn file_name(image: ImageId) -> String {
    format!("{PREFIX}{}", image.0)
}

/// The paths of a VM's images, in the host's image store or in the directory of the VM's process.
#[derive(Debug, Clone, Default)]
pub struct ImageFiles(BTreeMap<ImageId, PathBuf>);

impl ImageFiles {
    /// Finds the images that a VM needs to boot. All except CDs and guest files are verified against their digests.
    pub async fn for_boot(store: &ImageStore, state: &PoolState, spec: &VmSpec) -> Result<Self, ActionError> {
        let mut files = Self::of_cdroms(store, state, spec)?;
        files.add_unverified(store, state, spec.guest().into_iter().flat_map(GuestImages::all))?;
        for image in spec.images() {
            if let Entry::Vacant(file) = files.0.entry(image) {
                file.insert(store.verify(state.image(image)?.blake3).await?);
            }
        }
        Ok(files)
    }

    /// Finds the images that a VM needs after a migration or a suspend.
    pub async fn for_restore(
        store: &ImageStore,
        state: &PoolState,
        spec: &VmSpec,
    ) -> Result<Self, ActionError> {
        if spec.resumes_with_images() {
            Self::for_boot(store, state, spec).await
        } else {
            Ok(Self::default())
        }
    }

    /// Finds a VM's CDs. They were verified when the host stored them; hashing gigabytes again would delay each start.
    pub fn of_cdroms(store: &ImageStore, state: &PoolState, spec: &VmSpec) -> Result<Self, ActionError> {
        let mut files = Self::default();
        files.add_unverified(store, state, spec.pc.iter().flat_map(|pc| pc.media()))?;
        Ok(files)
    }

    fn add_unverified(
        &mut self,
        store: &ImageStore,
        state: &PoolState,
        images: impl Iterator<Item = ImageId>,
    ) -> Result<(), ActionError> {
        for image in images {
            let digest = state.image(image)?.blake3;
            if !store.contains(digest) {
                return Err(ImageError::Missing { digest }.into());
            }
            self.0.insert(image, store.path(digest));
        }
        Ok(())
    }

    /// Links the images into a process's directory, and returns their paths there.
    pub async fn give(mut self, key: ProcessKey, directory: PathBuf) -> Result<Self, ActionError> {
        let given = tokio::task::spawn_blocking(move || {
            for (image, path) in &mut self.0 {
                *path = launch::give_file(&directory, &file_name(*image), path)?;
            }
            Ok(self)
        });
        let given = given.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        given.map_err(|source| ActionError::GiveFiles { key, source })
    }

    /// Returns the path of an image, or an empty text if there is none.
    pub fn path(&self, image: Option<ImageId>) -> String {
        image.and_then(|image| self.0.get(&image)).map(|path| path.display().to_string()).unwrap_or_default()
    }

    /// Returns the path of the image in each CD drive.
    pub fn cdrom_paths(&self, spec: &VmSpec) -> Vec<String> {
        spec.pc.iter().flat_map(|pc| &pc.cdroms).map(|drive| self.path(*drive)).collect()
    }
}

/// Removes the links of ejected CDs from a process's directory, so that deleting their images frees the space.
pub async fn remove_ejected(directory: &Path, spec: &VmSpec) -> io::Result<()> {
    let needed: Vec<String> = spec.images().map(file_name).collect();
    let mut entries = tokio::fs::read_dir(directory).await?;
    while let Some(entry) = entries.next_entry().await? {
        if entry
            .file_name()
            .into_string()
            .is_ok_and(|name| name.starts_with(PREFIX) && !needed.contains(&name))
        {
            tokio::fs::remove_file(entry.path()).await?;
        }
    }
    Ok(())
}
