//! Converts between the names and IDs of the images and volumes in VM settings. An empty name stands for no image.

use crate::status::found;
use pool_state::PoolState;
use proto::{ImageId, VolumeId};
use tonic::Status;

pub(super) fn image(state: &PoolState, text: &str) -> Result<Option<ImageId>, Status> {
    match text {
        "" => Ok(None),
        text => found(state.resolve_image(text)).map(|image| Some(image.id)),
    }
}

pub(super) fn volume_name(state: &PoolState, volume: VolumeId) -> String {
    state.volumes.get(&volume).map_or_else(|| volume.to_string(), |volume| volume.name.clone())
}

pub(super) fn image_name(state: &PoolState, image: Option<ImageId>) -> String {
    let Some(image) = image else { return String::new() };
    state.images.get(&image).map_or_else(|| image.to_string(), |image| image.name.clone())
}
