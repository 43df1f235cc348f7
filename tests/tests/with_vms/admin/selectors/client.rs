//! A gRPC client that makes any call by its name, with messages in JSON.

use anyhow::{Context as _, Result};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use proto::v1::ErrorDetail;
use serde_json::Value;
use std::{path::Path, sync::LazyLock};
use test_clients::api::JsonCodec;
use tests::wait::PATIENCE;
use tokio::{runtime::Runtime, time::timeout};
use tonic::{Request, Status, Streaming, client::Grpc, transport::Channel};

static API: LazyLock<DescriptorPool> = LazyLock::new(|| DescriptorPool::decode(proto::DESCRIPTORS).unwrap());

/// Returns every method of the API with its name, such as `VmService/Start`.
pub fn methods() -> Vec<(String, MethodDescriptor)> {
    let all = API.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    all.map(|method| (format!("{}/{}", method.parent_service().name(), method.name()), method)).collect()
}

/// Formats everything that a caller learns from an error.
fn describe(status: Status) -> anyhow::Error {
    let ErrorDetail { reason, object, remedy } = ErrorDetail::decode(status.details()).unwrap_or_default();
    anyhow::anyhow!("{:?} {reason}: {object}: {}; {remedy}", status.code(), status.message())
}

pub struct Client {
    channel: Channel,
    runtime: Runtime,
}

impl Client {
    pub fn connect(config: &Path) -> Result<Self> {
        let runtime = Runtime::new()?;
        let channel = runtime
            .block_on(test_clients::api::connect(&config.to_string_lossy()))?
            .pop()
            .context("a host")?;
        Ok(Self { channel, runtime })
    }

    /// Sends one or more JSON messages, and returns the response stream.
    pub fn open(&self, call: &str, messages: &str) -> Result<Streaming<Value>> {
        let (_, method) = methods().into_iter().find(|(name, _)| name == call).expect(call);
        let messages = serde_json::Deserializer::from_str(messages).into_iter::<Value>();
        let messages: Vec<_> = messages
            .map(|it| DynamicMessage::deserialize(method.input(), it.expect(call)).expect(call))
            .collect();
        self.runtime.block_on(async {
            let mut grpc = Grpc::new(self.channel.clone());
            grpc.ready().await?;
            let (request, path) =
                (Request::new(futures::stream::iter(messages)), format!("/pool.v1.{call}").parse()?);
            let response =
                timeout(PATIENCE, grpc.streaming(request, path, JsonCodec(method.output()))).await?;
            Ok(response.map_err(describe)?.into_inner())
        })
    }

    /// Reads messages until one satisfies `is_last`, and returns all of them.
    pub fn read(
        &self,
        stream: &mut Streaming<Value>,
        is_last: impl Fn(&Value) -> bool,
    ) -> Result<Vec<Value>> {
        let read = async {
            let mut messages = Vec::new();
            while !messages.last().is_some_and(&is_last) {
                messages.push(stream.message().await.map_err(describe)?.context("the stream has ended")?);
            }
            Ok(messages)
        };
        self.runtime.block_on(async { timeout(PATIENCE, read).await })?
    }

    /// Returns the first message of a call's response. A finite stream is read to its end, because an abandoned export
    /// fails its task.
    pub fn call(&self, call: &str, messages: &str) -> Result<Value> {
        let mut stream = self.open(call, messages)?;
        let first = self.read(&mut stream, |_| true)?.remove(0);
        if !["/Watch", "/Follow", "/Screen"].iter().any(|endless| call.ends_with(endless)) {
            self.runtime.block_on(async { timeout(PATIENCE, stream.trailers()).await })?.map_err(describe)?;
        }
        Ok(first)
    }

    /// Returns the first message or the error as text.
    pub fn answer(&self, call: &str, messages: &str) -> String {
        self.call(call, messages).map_or_else(|error| error.to_string(), |message| format!("OK {message}"))
    }
}
