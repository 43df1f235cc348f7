//! The deletion of volumes, and their trash.

use crate::views::{self, found};
use pool_state::{Outcome, PoolState, command::VolumeCommand, scope::HIDDEN};
use poold_core::{
    auth::require_user,
    context::NodeContext,
    status::{ambiguous, detailed},
};
use proto::{
    VolumeId,
    units::{name::without_exact_mark, suggestions},
    v1::{DeleteVolumeRequest, TrashedVolume, UntrashVolumeRequest, Volume},
};
use tonic::{Code, Request, Status};

pub(super) async fn delete(
    context: &NodeContext,
    request: Request<DeleteVolumeRequest>,
    command: fn(VolumeId) -> VolumeCommand,
) -> Result<Volume, Status> {
    let (principal, DeleteVolumeRequest { meta, volume }) = (require_user(&request)?, request.into_inner());
    let before = context.read().await?;
    let Some(found) = views::to_delete(&before, meta.as_ref(), before.resolve_volume(&volume))? else {
        return Ok(Volume { name: volume, ..Volume::default() });
    };
    context.change(&principal, meta, command(found.id).into()).await?;
    Ok(views::volume(&before, found))
}

pub(super) fn list(state: &PoolState) -> Vec<TrashedVolume> {
    let trash = state
        .volumes
        .values()
        .filter(|it| it.name != HIDDEN)
        .filter_map(|it| Some((it, it.trashed.clone()?)));
    trash
        .map(|(volume, it)| TrashedVolume {
            id: volume.id.0,
            name: it.name,
            size_bytes: volume.size.0,
            until_ms: it.until_ms,
        })
        .collect()
}

fn find(state: &PoolState, text: &str) -> Result<TrashedVolume, Status> {
    let text = without_exact_mark(text);
    let all = list(state);
    let matches: Vec<_> = all
        .iter()
        .filter(|volume| volume.name == text || text.parse().ok() == Some(VolumeId(volume.id)))
        .collect();
    let object = format!("volume {text:.64}");
    match matches[..] {
        [only] => Ok(only.clone()),
        [] => {
            let remedy = suggestions::did_you_mean(text, all.iter().map(|volume| volume.name.as_str()))
                .unwrap_or_else(|| "see `poolctl volume trash list`".to_owned());
            Err(detailed(Code::NotFound, "VOLUME_NOT_FOUND", &object, &remedy, "it is not in the trash"))
        }
        _ => {
            let ids = matches.iter().map(|volume| VolumeId(volume.id).to_string());
            Err(ambiguous(&object, "several volumes in the trash had this name", ids))
        }
    }
}

pub(super) async fn restore(
    context: &NodeContext,
    request: Request<UntrashVolumeRequest>,
) -> Result<Volume, Status> {
    let (principal, UntrashVolumeRequest { meta, volume, name }) =
        (require_user(&request)?, request.into_inner());
    let state = context.read().await?;
    if let Some(Outcome::Volume(id)) = views::answered(&state, meta.as_ref()) {
        return Ok(views::volume(&state, found(state.volume(id))?));
    }
    let trashed = find(&state, &volume)?;
    let (volume, name) = (VolumeId(trashed.id), if name.is_empty() { trashed.name } else { name });
    let (_, state) =
        context.change(&principal, meta, VolumeCommand::UntrashVolume { volume, name }.into()).await?;
    Ok(views::volume(&state, found(state.volume(volume))?))
}

pub(super) async fn purge(
    context: &NodeContext,
    request: Request<DeleteVolumeRequest>,
) -> Result<TrashedVolume, Status> {
    let (principal, DeleteVolumeRequest { meta, volume }) = (require_user(&request)?, request.into_inner());
    let state = context.read().await?;
    if views::answered(&state, meta.as_ref()).is_some() {
        return Ok(TrashedVolume { name: volume, ..TrashedVolume::default() });
    }
    let trashed = find(&state, &volume)?;
    context
        .change(&principal, meta, VolumeCommand::PurgeVolume { volume: VolumeId(trashed.id) }.into())
        .await?;
    Ok(trashed)
}
