//! Replication of images between hosts, and the task that keeps this host's store in sync with the pool state.

use super::{ImageError, ImageStore};
use futures::{StreamExt as _, stream::FuturesUnordered};
use pool_state::{
    Command, PoolState,
    command::ImageCommand,
    state::{ContentHash, Host, HostState, Image},
};
use poold_core::consensus::HostClients;
use poold_core::context::NodeContext;
use poold_core::polling;
use proto::{
    HostId,
    limits::CHUNK_BYTES,
    v1::{AgentImageChunk, AgentImageRequest, agent_service_client::AgentServiceClient},
};
use std::{collections::BTreeSet, io, time::Duration};
use tokio::{io::AsyncReadExt as _, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Streaming, transport::Channel};

/// Number of hosts that must hold an image durably before it is committed, if that many are up, so that it survives the
/// loss of one.
pub const DURABLE_COPIES: usize = 2;

/// How long an image import keeps waiting for more hosts to store the image once `DURABLE_COPIES` hosts have it. The
/// remaining hosts fetch it later.
const EXTRA_COPIES_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for one image transfer to or from a host: 64 GiB at 20 MiB/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);

/// Number of chunks that are read ahead while sending an image.
const CHUNKS_AHEAD: usize = 4;

/// Interval between sync passes while the pool state does not change; also the retry delay after a failed fetch.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// Failure to transfer an image between hosts.
#[derive(Debug, thiserror::Error)]
pub enum ImageTransferError {
    /// The local image store has failed.
    #[error(transparent)]
    Store(#[from] ImageError),
    /// The peer host is unreachable or has refused the request.
    #[error("{host}: {source}")]
    Host {
        host: HostId,
        /// gRPC status of the failed call to the peer host.
        source: tonic::Status,
    },
    /// The peer's stream does not start with a valid image header.
    #[error("{host} sent an image stream without a header")]
    NoHeader {
        /// The peer host whose image stream had no header.
        host: HostId,
    },
    /// The kernel or initrd image could not be replicated to the required number of hosts.
    #[error(
        "image {digest} is stored on {copies} of {needed} required hosts; last error: {last}; try again when more hosts are reachable"
    )]
    TooFewCopies {
        digest: ContentHash,
        /// Number of hosts that hold the image.
        copies: usize,
        /// Number of hosts that must hold the image.
        needed: usize,
        /// The last error that occurred while sending the image to another host.
        last: String,
    },
}

/// Copies a local image to the other hosts that are up. Returns all holders, this host first.
///
/// # Errors
/// Fails if fewer than min([`DURABLE_COPIES`], hosts up) hosts hold the image.
pub async fn push(
    store: &ImageStore,
    clients: &HostClients,
    state: &PoolState,
    me: HostId,
    digest: ContentHash,
) -> Result<Vec<HostId>, ImageTransferError> {
    let takes = |host: &&Host| host.is_up() && host.id != me && !host.is_witness();
    let others: Vec<HostId> = state.hosts.values().filter(takes).map(|host| host.id).collect();
    let needed = DURABLE_COPIES.min(others.len() + 1);
    let mut copies: FuturesUnordered<_> = others
        .into_iter()
        .map(|host| async move { push_to(store, clients, host, digest).await.map(|()| host) })
        .collect();
    let mut holders = vec![me];
    let mut last = "no other host is up".to_owned();
    loop {
        let enough = holders.len() >= needed;
        let limit = if enough { EXTRA_COPIES_TIMEOUT } else { TRANSFER_TIMEOUT };
        match tokio::time::timeout(limit, copies.next()).await {
            Ok(Some(Ok(host))) => holders.push(host),
            Ok(Some(Err(error))) => {
                tracing::warn!(%digest, %error, "pushing an image to a host failed");
                last = error.to_string();
            }
            Ok(None) | Err(_) if enough => return Ok(holders),
            Ok(None) | Err(_) => {
                return Err(ImageTransferError::TooFewCopies { digest, copies: holders.len(), needed, last });
            }
        }
    }
}

/// Stores a small image on this host and pushes it to the others. Returns its digest and its holders.
///
/// # Errors
/// Fails like [`push`], or if this host can't store the image.
pub async fn store_and_push(
    context: &NodeContext,
    store: &ImageStore,
    data: &[u8],
) -> Result<(ContentHash, Vec<HostId>), ImageTransferError> {
    let mut writer = store.begin(data.len() as u64).await?;
    writer.write(data).await?;
    let digest = writer.finish(None).await?;
    let holders = push(store, &context.clients, &context.consensus.local(), context.host, digest).await?;
    Ok((digest, holders))
}

async fn push_to(
    store: &ImageStore,
    clients: &HostClients,
    host: HostId,
    digest: ContentHash,
) -> Result<(), ImageTransferError> {
    let at = |source| ImageTransferError::Host { host, source };
    let mut client = peer(clients, host).map_err(at)?;
    let chunks = chunks(store, digest).await?;
    // Ignore read errors: they truncate the stream, and the receiving host then rejects the image for its wrong size.
    let chunks = chunks.filter_map(|chunk| async move { chunk.ok() });
    client.store_image(chunks).await.map_err(at)?;
    Ok(())
}

/// Streams an image as messages: the first carries digest and size, the others carry data.
///
/// # Errors
/// Fails if the image is missing or unreadable.
pub async fn chunks(
    store: &ImageStore,
    digest: ContentHash,
) -> Result<ReceiverStream<Result<AgentImageChunk, io::Error>>, ImageError> {
    let (mut file, size_bytes) = store.read(digest).await?;
    let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
    tokio::spawn(async move {
        let header = AgentImageChunk { blake3: digest.to_string(), size_bytes, data: Vec::new() };
        let mut next = Ok(header);
        // Send chunks until the image ends or the receiver is dropped.
        while sender.send(next).await.is_ok() {
            let mut data = Vec::with_capacity(CHUNK_BYTES);
            next = match (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut data).await {
                Ok(0) => return,
                Ok(_) => Ok(AgentImageChunk { data, ..AgentImageChunk::default() }),
                Err(error) => Err(error),
            };
        }
    });
    Ok(ReceiverStream::new(receiver))
}

/// Receives an image from a message stream, stores it durably and returns its size.
///
/// # Errors
/// Fails if the stream breaks or is malformed, or if the store fails. No partial file remains.
pub async fn receive(
    store: &ImageStore,
    host: HostId,
    mut stream: Streaming<AgentImageChunk>,
) -> Result<u64, ImageTransferError> {
    let at = |source| ImageTransferError::Host { host, source };
    let header = stream.message().await.map_err(at)?.ok_or(ImageTransferError::NoHeader { host })?;
    let digest: ContentHash = header.blake3.parse().map_err(|_| ImageTransferError::NoHeader { host })?;
    store.expect_reference(digest);
    if store.contains(digest) {
        return Ok(header.size_bytes);
    }
    let mut writer = store.begin(header.size_bytes).await?;
    while let Some(chunk) = stream.message().await.map_err(at)? {
        writer.write(&chunk.data).await?;
    }
    writer.finish(Some(digest)).await?;
    Ok(header.size_bytes)
}

/// Keeps the image store in sync with the pool state until the node stops: fetches missing images, registers this host
/// as their holder, and garbage-collects unreferenced ones.
pub async fn sync_task(context: NodeContext, store: ImageStore) {
    if !context.caught_up().await {
        return;
    }
    let mut changes = context.consensus.watch();
    let mut named = BTreeSet::new();
    loop {
        let state = changes.borrow_and_update().clone();
        let named_before = std::mem::replace(&mut named, names(&state));
        named_before.difference(&named).for_each(|&digest| store.mark_unreferenced(digest));
        for image in state.images.values() {
            if let Err(error) = sync_image(&context, &store, &state, image).await {
                tracing::warn!(image = image.name, %error, "image not fetched yet");
            }
        }
        remove_garbage(&store, &context.consensus.local()).await;
        let known = images_seen(&state);
        let changed = async {
            // Ignore state changes that don't concern images, which is most of them.
            while changes.changed().await.is_ok() {
                if images_seen(&changes.borrow()) != known {
                    return;
                }
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = changed => {}
            () = polling::next(SYNC_INTERVAL) => {}
            () = context.shutdown.cancelled() => return,
        }
    }
}

fn names(state: &PoolState) -> BTreeSet<ContentHash> {
    state.images.values().map(|image| image.blake3).collect()
}

fn images_seen(state: &PoolState) -> Vec<(proto::ImageId, usize)> {
    state.images.values().map(|image| (image.id, image.holders.len())).collect()
}

async fn sync_image(
    context: &NodeContext,
    store: &ImageStore,
    state: &PoolState,
    image: &Image,
) -> Result<(), ImageTransferError> {
    let here = store.contains(image.blake3);
    if !here {
        fetch(context, store, state, image).await?;
    }
    if !image.holders.contains(&context.host) {
        store.verify(image.blake3).await?;
        let command = Command::Image(ImageCommand::AddImageHolder { image: image.id, host: context.host });
        context.report(command).await;
    }
    Ok(())
}

async fn fetch(
    context: &NodeContext,
    store: &ImageStore,
    state: &PoolState,
    image: &Image,
) -> Result<(), ImageTransferError> {
    let is_up = |host: &HostId| state.hosts.get(host).is_some_and(|host| host.state == HostState::Up);
    let holders = image.holders.iter().filter(|host| **host != context.host && is_up(host));
    let mut last = ImageTransferError::Store(ImageError::Missing { digest: image.blake3 });
    for &host in holders {
        let fetched = tokio::time::timeout(TRANSFER_TIMEOUT, fetch_from(context, store, host, image.blake3));
        match fetched.await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => last = error,
            Err(_) => tracing::warn!(%host, image = image.name, "fetching an image timed out"),
        }
    }
    Err(last)
}

async fn fetch_from(
    context: &NodeContext,
    store: &ImageStore,
    host: HostId,
    digest: ContentHash,
) -> Result<(), ImageTransferError> {
    let at = |source| ImageTransferError::Host { host, source };
    let mut client = peer(&context.clients, host).map_err(at)?;
    let request = AgentImageRequest { blake3: digest.to_string() };
    let stream = client.fetch_image(request).await.map_err(at)?.into_inner();
    receive(store, host, stream).await?;
    Ok(())
}

async fn remove_garbage(store: &ImageStore, state: &PoolState) {
    let Ok(here) = store.list() else { return };
    for digest in here {
        let named = state.images.values().any(|image| image.blake3 == digest);
        if named || !store.is_garbage(digest) {
            continue;
        }
        match store.remove(digest).await {
            Ok(()) => tracing::info!(%digest, "removed an unreferenced image"),
            Err(error) => tracing::warn!(%digest, %error, "can't remove an unreferenced image"),
        }
    }
}

fn peer(clients: &HostClients, host: HostId) -> Result<AgentServiceClient<Channel>, tonic::Status> {
    clients.transfer(host).map_err(|error| tonic::Status::unavailable(error.to_string()))
}
