//! `CreateVolume`, which takes several requests to the pool.
//!
//! ```text
//!  no source ─────────────────────▶ create ─┐
//!  snapshot ──────────────────────▶ clone ──┼─▶ set parameters ─▶ resize ─▶ label with its own name
//!  volume ──▶ temporary snapshot ─▶ clone ──┘
//! ```
//!
//! The last step publishes the volume to the other calls. Until then, a repeated call resumes, and a failure that the
//! caller takes as final deletes the volume.

use super::parameters::Parameters;
use super::pool::{Pool, meta};
use super::snapshots;
use super::volumes::{self, ID_LABEL};
use crate::arguments::{Capability, SizeRange, missing, required};
use crate::wire::{self, content_source::Source};
use proto::SnapshotId;
use proto::v1::{self, Volume, set_metadata_request::Object};
use tonic::{Code, Result, Status};

/// Label that records a volume's source, which may be gone when the call is repeated.
const SOURCE_LABEL: &str = "csi.poold/source";

/// Value of [`ID_LABEL`] with which an empty volume starts.
const UNFINISHED: &str = "unfinished";

/// Size of an empty volume whose request names none.
const BYTES_DEFAULT: u64 = 1 << 30;

enum Content {
    Empty,
    Snapshot(String),
    Volume(String),
}

impl Content {
    fn label(&self) -> String {
        match self {
            Self::Empty => "none".into(),
            Self::Snapshot(id) => format!("snapshot.{id}"),
            Self::Volume(id) => format!("volume.{id}"),
        }
    }
}

/// A validated request.
struct Provisioning {
    pool: Pool,
    id: String,
    name: String,
    range: SizeRange,
    /// The size that the file system needs.
    bytes_min: u64,
    parameters: Parameters,
    content: Content,
}

pub async fn create(pool: Pool, id: String, request: wire::CreateVolumeRequest) -> Result<wire::VolumeEntry> {
    if !request.mutable_parameters.is_empty() {
        return Err(Status::invalid_argument("volume attributes are not supported; use a storage class"));
    }
    let provisioning = Provisioning {
        pool,
        id,
        name: request.name,
        range: SizeRange::parse(request.capacity_range)?,
        bytes_min: Capability::bytes_min(&request.volume_capabilities, Code::InvalidArgument)?,
        parameters: Parameters::parse(&request.parameters)?,
        content: match request.volume_content_source.as_ref().map(|it| &it.source) {
            None => Content::Empty,
            Some(Some(Source::Snapshot(it))) => Content::Snapshot(required("snapshot_id", &it.snapshot_id)?),
            Some(Some(Source::Volume(it))) => Content::Volume(required("volume_id", &it.volume_id)?),
            Some(None) => return Err(missing("the type of volume_content_source")),
        },
    };
    let result = provisioning.run().await;
    match result.as_ref().map_err(Status::code) {
        Err(Code::Unavailable | Code::Aborted | Code::AlreadyExists) => {}
        _ => provisioning.clean_up().await?,
    }
    Ok(volumes::entry(result?, request.volume_content_source))
}

impl Provisioning {
    fn temporary_snapshot(&self) -> String {
        format!("for-{}", self.id)
    }

    async fn run(&self) -> Result<Volume> {
        match volumes::named(&self.pool, &self.id).await? {
            None => self.begin().await?,
            Some(volume) if self.is_unfinished(&volume) => self.pool.settle(&self.id).await?,
            Some(volume) if self.is_satisfied_by(&volume) => return Ok(volume),
            Some(_) => {
                let text = format!("volume {} exists with another size, source or parameters", self.id);
                return Err(Status::already_exists(text));
            }
        }
        self.finish().await
    }

    fn is_satisfied_by(&self, volume: &Volume) -> bool {
        volumes::is_live(volume)
            && self.range.contains(volume.size_bytes)
            && volume.size_bytes >= self.bytes_min
            && self.parameters.describe(volume)
            && volume.labels.get(SOURCE_LABEL) == Some(&self.content.label())
    }

    fn is_unfinished(&self, volume: &Volume) -> bool {
        let Some(label) = volume.labels.get(ID_LABEL).filter(|it| **it != self.id) else { return false };
        // A clone starts with the labels of its origin, and forgets the name of a snapshot that is deleted.
        match &self.content {
            Content::Empty => label == UNFINISHED,
            Content::Volume(source) => label == source,
            Content::Snapshot(source) => {
                label != UNFINISHED && volume.origin.split_once('@').is_none_or(|(_, name)| name == source)
            }
        }
    }

    async fn begin(&self) -> Result<()> {
        let snapshot = match &self.content {
            Content::Empty => return self.create_empty().await,
            Content::Volume(id) => snapshots::take(&self.pool, id, &self.temporary_snapshot()).await?,
            Content::Snapshot(id) => snapshots::find(&self.pool, id)
                .await?
                .ok_or_else(|| Status::not_found(format!("the cluster has no snapshot {id}")))?,
        };
        let (snapshot, name) = (SnapshotId(snapshot.id).to_string(), self.id.clone());
        let request = v1::CloneVolumeRequest { meta: meta(), snapshot, name, ..Default::default() };
        self.pool.run("VolumeService/CloneSnapshot", request).await
    }

    async fn create_empty(&self) -> Result<()> {
        let labels = [(ID_LABEL.into(), UNFINISHED.into())].into();
        let request = v1::CreateVolumeRequest {
            meta: meta(),
            name: self.id.clone(),
            size_bytes: self.range.or_near(BYTES_DEFAULT).at_least(self.bytes_min)?,
            replicas: self.parameters.replicas.unwrap_or_default(),
            metadata: Some(v1::Metadata { labels, ..Default::default() }),
        };
        self.pool.call::<Volume>("VolumeService/Create", request).await.map(drop)
    }

    async fn finish(&self) -> Result<Volume> {
        let settings = v1::SetVolumeRequest {
            meta: meta(),
            volume: self.id.clone(),
            operations_per_s_max: Some(self.parameters.operations_per_s_max),
            bytes_per_s_max: Some(self.parameters.bytes_per_s_max),
            replicas: self.parameters.replicas,
            name: None,
        };
        let volume: Volume = match self.pool.call("VolumeService/Set", settings).await {
            // CSI reserves this code for the size.
            Err(status) if status.code() == Code::OutOfRange => {
                Err(Status::invalid_argument(status.message()))
            }
            other => other,
        }?;
        let size = self.range.at_least(volume.size_bytes.max(self.bytes_min))?;
        let volume = volumes::grow(&self.pool, volume, size).await?;
        let claim = self.parameters.claim.as_ref().unwrap_or(&self.name).replace(char::is_control, " ");
        let metadata = v1::SetMetadataRequest {
            meta: meta(),
            object: Some(Object::Volume(self.id.clone())),
            labels: [(ID_LABEL.into(), self.id.clone()), (SOURCE_LABEL.into(), self.content.label())].into(),
            description: Some(format!("Kubernetes: {claim:.250}")),
            ..Default::default()
        };
        self.pool.call::<v1::Metadata>("MetadataService/Set", metadata).await?;
        Ok(volume)
    }

    /// Deletes the volume if it is unfinished, and the temporary snapshot.
    async fn clean_up(&self) -> Result<()> {
        if volumes::named(&self.pool, &self.id).await?.is_some_and(|it| self.is_unfinished(&it)) {
            volumes::remove(&self.pool, &self.id).await?;
        }
        if let Content::Volume(_) = self.content {
            snapshots::remove(&self.pool, snapshots::named(&self.pool, &self.temporary_snapshot()).await?)
                .await?;
            volumes::collect_tombstones(&self.pool).await?;
        }
        Ok(())
    }
}
