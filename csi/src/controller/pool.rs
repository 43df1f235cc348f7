//! The client of the pool's API, which fails over between hosts.
//!
//! Unlike `poolctl`, it never accepts the stale answer of a host without quorum: the driver would report a volume as
//! deleted or detached that is not.

use anyhow::{Context as _, anyhow, ensure};
use prost::Message;
use proto::units::{endpoint, text};
use proto::v1::{self, ErrorDetail, RequestMeta, Task, TaskRef};
use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Request, Response, Result, Status, client::Grpc};

/// Largest configuration file; a Kubernetes secret holds no more.
const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// Largest response; it fits a list of as many volumes as a pool can have.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Time after which a silent host is given up.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(5);

/// Time for which a request is retried: enough for two silent hosts and an election.
const RETRY_LIMIT: Duration = Duration::from_secs(15);

/// Time for which a call waits for a task or a hot-plug. The sidecars then repeat the call.
pub const WAIT_LIMIT: Duration = Duration::from_secs(30);

/// Pauses before the next poll or retry; the longer the wait has lasted, the longer the pause.
pub async fn pause(since: Instant) {
    let time = (since.elapsed() / 4).clamp(Duration::from_millis(20), Duration::from_secs(1));
    tokio::time::sleep(time).await;
}

/// Returns a new request ID, with which the pool applies a retried change once.
pub fn meta() -> Option<RequestMeta> {
    Some(RequestMeta { request_id: uuid::Uuid::new_v4().to_string() })
}

/// Metadata key for the pool's reason code. The status details can't keep it, since Go clients decode them as another
/// message.
const REASON_KEY: &str = "pool-reason";

pub fn has_reason(status: &Status, reason: &str) -> bool {
    status.metadata().get(REASON_KEY).is_some_and(|it| it == reason)
}

/// Converts `NOT_FOUND` to `None`.
pub fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(status) if status.code() == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[derive(serde::Deserialize)]
struct Config {
    addresses: Vec<String>,
    ca_pem: String,
    token: String,
}

/// The connections for one version of the configuration file.
struct Hosts {
    file: Vec<u8>,
    authorization: AsciiMetadataValue,
    channels: Vec<(String, Channel)>,
    current: AtomicUsize,
}

impl Hosts {
    fn parse(file: Vec<u8>) -> anyhow::Result<Self> {
        // The whole error would quote the file, and with it the token.
        let config: Config = toml::from_str(&text::decode(file.clone())?).map_err(|error| {
            anyhow!("{}; create the file with `poolctl user token create --out`", error.message())
        })?;
        ensure!(!config.addresses.is_empty(), "`addresses` is empty");
        ensure!(config.ca_pem.contains("BEGIN CERTIFICATE"), "`ca_pem` is not a certificate");
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(config.ca_pem));
        let mut channels = Vec::new();
        for address in config.addresses {
            let host = Endpoint::from_shared(format!("https://{}", endpoint::parse(&address)?))?
                .tls_config(tls.clone().domain_name("poold.pool").timeout(ATTEMPT_LIMIT))?
                .connect_timeout(ATTEMPT_LIMIT)
                .http2_keep_alive_interval(ATTEMPT_LIMIT);
            channels.push((address, host.connect_lazy()));
        }
        let authorization = format!("Bearer {}", config.token).parse().context("`token` is not a token")?;
        Ok(Self { file, authorization, channels, current: AtomicUsize::new(0) })
    }
}

#[derive(Clone)]
pub struct Pool {
    config: PathBuf,
    hosts: Arc<Mutex<Option<Arc<Hosts>>>>,
}

impl Pool {
    /// Validates the configuration file, without connecting.
    pub fn open(config: PathBuf) -> anyhow::Result<Self> {
        let pool = Self { config, hosts: Arc::default() };
        pool.hosts()?;
        Ok(pool)
    }

    /// Reads the file each time, because kubelet replaces it when the token is renewed.
    fn hosts(&self) -> anyhow::Result<Arc<Hosts>> {
        let object = || format!("configuration {}", self.config.display());
        let file = proto::files::read(&self.config, CONFIG_BYTES_MAX).with_context(object)?;
        let mut known = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        match &*known {
            Some(hosts) if hosts.file == file => Ok(hosts.clone()),
            _ => Ok(known.insert(Arc::new(Hosts::parse(file).with_context(object)?)).clone()),
        }
    }

    /// Calls a method, such as `VmService/Set`, on the first host that has the pool's current state.
    pub async fn call<R: Message + Default + 'static>(
        &self,
        method: &str,
        message: impl Message + Clone + 'static,
    ) -> Result<R> {
        let hosts = self.hosts().map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        let is_stale = |headers: &MetadataMap| headers.contains_key(proto::AGE_HEADER);
        let start = Instant::now();
        loop {
            let index = hosts.current.load(Relaxed);
            let (address, channel) = &hosts.channels[index];
            let mut request = Request::new(message.clone());
            request.metadata_mut().insert("authorization", hosts.authorization.clone());
            let cause = match tokio::time::timeout(ATTEMPT_LIMIT, attempt(channel, method, request)).await {
                Ok(Ok(response)) if !is_stale(response.metadata()) => return Ok(response.into_inner()),
                Ok(Err(status)) if status.code() == Code::Unavailable || status.source().is_some() => {
                    let root = std::iter::successors(status.source(), |&it| it.source()).last();
                    root.map_or_else(|| status.message().to_owned(), ToString::to_string)
                }
                Ok(Err(status)) if !is_stale(status.metadata()) => return Err(translate(&status)),
                Ok(_) => "no quorum".to_owned(),
                Err(_) => format!("no answer within {ATTEMPT_LIMIT:?}"),
            };
            // A concurrent call may already have chosen another host.
            hosts.current.compare_exchange(index, (index + 1) % hosts.channels.len(), Relaxed, Relaxed).ok();
            if start.elapsed() >= RETRY_LIMIT {
                return Err(Status::unavailable(format!("the pool is unavailable ({address}: {cause})")));
            }
            pause(start).await;
        }
    }

    /// Returns the token's selector, which identifies the cluster.
    pub async fn selector(&self) -> Result<String> {
        Ok(self.call::<v1::User>("UserService/WhoAmI", ()).await?.selector)
    }

    /// Calls a method that starts a task, and waits for the task.
    pub async fn run(&self, method: &str, message: impl Message + Clone + 'static) -> Result<()> {
        self.wait_for(self.call(method, message).await?).await
    }

    /// Waits for the snapshot and clone tasks that an interrupted call has left running on a volume.
    pub async fn settle(&self, volume: &str) -> Result<()> {
        let object = format!("volume {volume}");
        for task in self.call::<v1::ListTasksResponse>("TaskService/List", ()).await?.tasks {
            let is_ours = task.kind.contains("snapshot") || task.kind.contains("clone");
            if is_ours && task.state == "running" && task.objects.contains(&object) {
                self.wait_for(task).await?;
            }
        }
        Ok(())
    }

    async fn wait_for(&self, mut task: Task) -> Result<()> {
        let start = Instant::now();
        while task.state == "running" && start.elapsed() < WAIT_LIMIT {
            pause(start).await;
            task = self.call("TaskService/Show", TaskRef { id: task.id }).await?;
        }
        let Task { id, kind, state, error, obstacle, .. } = task;
        let text = format!("task-{id} ({kind}) of the pool: {state}. {error}{obstacle}");
        match state.as_str() {
            "done" => Ok(()),
            "running" => Err(Status::unavailable(text)),
            _ => Err(Status::internal(text)),
        }
    }
}

async fn attempt<R: Message + Default + 'static>(
    channel: &Channel,
    method: &str,
    request: Request<impl Message + 'static>,
) -> Result<Response<R>> {
    let mut client = Grpc::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let path = format!("/pool.v1.{method}").parse().expect("method names are valid in a path");
    client.unary(request, path, tonic_prost::ProstCodec::default()).await
}

/// Gives a rejection of the pool the code that CSI has for its cause.
fn translate(status: &Status) -> Status {
    let ErrorDetail { reason, remedy, .. } = ErrorDetail::decode(status.details()).unwrap_or_default();
    let code = match reason.as_str() {
        "NAME_TAKEN" => Code::AlreadyExists,
        "OUT_OF_RANGE" => Code::OutOfRange,
        "HOST_STORE_FULL" | "NO_HOST_HAS_SPACE" | "NOT_ENOUGH_HOSTS" | "TOO_MANY_OBJECTS"
        | "TOO_MANY_SNAPSHOTS" => Code::ResourceExhausted,
        "SNAPSHOT_IN_PROGRESS" | "SNAPSHOT_NOT_READY" | "VOLUME_REWRITING" | "VM_SETTINGS_CHANGED" => {
            Code::Aborted
        }
        "VOLUME_UNAVAILABLE" => Code::Unavailable,
        _ => status.code(),
    };
    let separator = if remedy.is_empty() { "" } else { "; " };
    let mut translated = Status::new(code, format!("{}{separator}{remedy}", status.message()));
    if let Ok(reason) = reason.parse() {
        translated.metadata_mut().insert(REASON_KEY, reason);
    }
    translated
}
