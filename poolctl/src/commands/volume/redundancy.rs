//! `poolctl volume raise-replicas`, and warnings about volumes with too few replicas.

use crate::{
    client::{Client, call, new_meta},
    failure::{Exit, Failure},
    names::COMPARE_LIMIT,
    output::{hint, warning},
    session::Session,
};
use proto::v1::{
    PoolShowRequest, RaiseReplicasRequest, Volume, pool_service_client::PoolServiceClient,
    volume_service_client::VolumeServiceClient,
};

/// Raises the replica count of all volumes that are below the pool's default, and lists those volumes.
pub async fn raise(session: &mut Session) -> Result<(), Failure> {
    let request = RaiseReplicasRequest { meta: new_meta() };
    let answer = call!(session.client, VolumeServiceClient, raise_replicas, request).await?;
    if answer.volumes.is_empty() && session.output.is_human_readable() {
        return session.output.raw(b"no volume is below the default number of replicas\n");
    }
    session.output.list(answer.revision, &answer.volumes)?;
    if let Some(left) = answer.volumes.iter().find(|volume| volume.below_default) {
        let cause = "it was not raised, because its writes would wait for a replica that is not in sync";
        return Err(Failure::new(
            Exit::Blocked,
            "REPLICA_NOT_IN_SYNC",
            format!("volume {}", left.name),
            cause,
        )
        .with_remedy("run the command again when `poolctl volume health` lists nothing"));
    }
    hint("the replicas are added in the background; `poolctl volume health` shows the progress");
    Ok(())
}

/// Warns if some of these volumes are below the default number of replicas.
pub fn warn_of_below_default(volumes: &[Volume]) {
    let mut below = volumes.iter().filter(|volume| volume.below_default);
    let Some(first) = below.next() else { return };
    let subject = match below.count() {
        0 => format!("volume {} has", first.name),
        more => format!("volume {} and {more} more have", first.name),
    };
    warning(&format!(
        "warning: {subject} fewer replicas than the pool's default; run `poolctl volume raise-replicas`"
    ));
}

/// Warns if a new volume lacks replicas.
pub fn warn_of_new(volume: &Volume) {
    if volume.replicas.len() < volume.replicas_wanted as usize {
        warning(&format!("warning: volume {} is degraded: {}", volume.name, volume.pending));
    }
    warn_of_below_default(std::slice::from_ref(volume));
}

/// Warns if the volumes that a command has just created for a VM or template lack replicas.
pub async fn warn_of_shortage(client: &Client) {
    let pool = async { call!(client, PoolServiceClient, show, PoolShowRequest {}).await };
    if let Ok(Ok(pool)) = tokio::time::timeout(COMPARE_LIMIT, pool).await
        && !pool.replica_shortage.is_empty()
    {
        warning(&format!("warning: {}", pool.replica_shortage));
    }
}
