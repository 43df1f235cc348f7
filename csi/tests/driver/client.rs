//! Starts the driver, and calls it with messages in JSON.

use anyhow::Result;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use tempfile::TempDir;
use test_clients::api::JsonCodec;
use tests::wait::{PATIENCE, wait_until};
use tests::{Pool, Running};
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, client::Grpc};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_pool-csi");
pub const MIB: u64 = 1 << 20;

static PROTOCOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(&include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"))[..]).unwrap()
});

/// Returns the capability of a `ReadWriteOnce` claim; `kind` is a file system or `block`.
pub fn capability(kind: &str) -> Value {
    let access = if kind == "block" { json!({"block": {}}) } else { json!({"mount": {"fsType": kind}}) };
    in_mode(&access, "SINGLE_NODE_MULTI_WRITER")
}

pub fn in_mode(capability: &Value, mode: &str) -> Value {
    with(capability, json!({"accessMode": {"mode": mode}}))
}

/// Returns a message with some of its fields replaced.
pub fn with(message: &Value, fields: Value) -> Value {
    [message, &fields].into_iter().flat_map(|it| it.as_object().unwrap().clone()).collect()
}

pub fn mebibytes(count: u64) -> Value {
    json!({"requiredBytes": count * MIB})
}

/// Reads a 64-bit number, which protobuf's JSON writes as a string.
pub fn number(value: &Value) -> u64 {
    text(value).parse().unwrap()
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

pub fn new_volume(name: &str) -> Value {
    json!({"name": name, "capacityRange": mebibytes(8), "volumeCapabilities": [capability("ext4")]})
}

/// Writes a configuration whose token is limited to `k8s=CLUSTER`, and returns its path.
pub fn issue_token(pool: &Pool, cluster: &str) -> Result<PathBuf> {
    let (new, config) = (pool.dir().join("new.toml"), pool.dir().join(format!("{cluster}.toml")));
    pool.run(&format!(
        "user token create admin --role operator --selector k8s={cluster} --out {}",
        new.display()
    ))?;
    std::fs::rename(new, &config)?;
    Ok(config)
}

pub struct Driver {
    command: Command,
    process: Running,
    channel: Channel,
    runtime: Runtime,
    _folder: TempDir,
}

impl Driver {
    pub fn start(mut command: Command) -> Result<Self> {
        let (folder, runtime) = (tempfile::tempdir()?, Runtime::new()?);
        let endpoint = format!("unix://{}/csi.sock", folder.path().display());
        command.env("CSI_ENDPOINT", &endpoint).stderr(std::fs::File::create(folder.path().join("log"))?);
        let channel = runtime.block_on(async { Endpoint::try_from(endpoint).map(|it| it.connect_lazy()) })?;
        let driver = Self { process: Running(command.spawn()?), command, channel, runtime, _folder: folder };
        driver.eventually("GetPluginInfo", &json!({}))?;
        Ok(driver)
    }

    pub fn controller(pool: &Pool, cluster: &str, flags: &[&str]) -> Result<Self> {
        let mut command = pool.operator_command(Path::new(PROGRAM));
        command.args(["controller", "--config"]).arg(issue_token(pool, cluster)?).args(flags);
        Self::start(command)
    }

    /// Kills the driver, and starts it again on the socket that it has left.
    pub fn restart(&mut self) -> Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        self.process = Running(self.command.spawn()?);
        self.eventually("GetPluginInfo", &json!({})).map(drop)
    }

    /// Makes several calls concurrently.
    pub fn call_all(&self, name: &str, messages: &[Value]) -> Vec<tonic::Result<Value>> {
        let method =
            PROTOCOL.services().find_map(|it| it.methods().find(|it| it.name() == name)).expect(name);
        let start = |message| {
            let request = Request::new(DynamicMessage::deserialize(method.input(), message).expect(name));
            let path = format!("/{}/{name}", method.parent_service().full_name()).parse().unwrap();
            let (mut client, codec) = (Grpc::new(self.channel.clone()), JsonCodec(method.output()));
            self.runtime.spawn(async move {
                client.ready().await.map_err(|error| tonic::Status::from_error(error.into()))?;
                Ok(client.unary(request, path, codec).await?.into_inner())
            })
        };
        let calls: Vec<_> = messages.iter().map(start).collect();
        calls.into_iter().map(|call| self.runtime.block_on(call).unwrap()).collect()
    }

    pub fn call(&self, name: &str, message: &Value) -> tonic::Result<Value> {
        self.call_all(name, std::slice::from_ref(message)).remove(0)
    }

    /// Repeats a call until it succeeds, as the sidecars do.
    pub fn eventually(&self, name: &str, message: &Value) -> Result<Value> {
        wait_until(PATIENCE, name, || Ok(Some(self.call(name, message)?)))
    }

    /// Makes a call twice at once, and then again. One of the first two may be aborted, and all answers must be equal.
    #[track_caller]
    pub fn ok(&self, name: &str, message: &Value) -> Value {
        let mut answers = self.call_all(name, &[message.clone(), message.clone()]);
        if let Some(at) =
            answers.iter().position(|it| it.as_ref().is_err_and(|it| it.code() == Code::Aborted))
        {
            drop(answers.remove(at));
        }
        answers.push(self.call(name, message));
        let agree = answers.iter().all(|it| it.is_ok() && it.as_ref().ok() == answers[0].as_ref().ok());
        assert!(agree, "{name} {message}: {answers:?}");
        answers.remove(0).unwrap()
    }

    /// Expects a call to fail with a code, and returns the error's text.
    #[track_caller]
    pub fn fails(&self, name: &str, message: &Value, code: Code) -> String {
        let status = self.call(name, message).expect_err(&format!("{name} {message}"));
        assert_eq!(status.code(), code, "{name} {message}: {status}");
        status.message().to_owned()
    }

    /// Expects a call to be invalid without any one of these fields.
    #[track_caller]
    pub fn requires(&self, name: &str, message: &Value, fields: &[&str]) {
        for field in fields {
            self.fails(name, &with(message, json!({*field: null})), Code::InvalidArgument);
        }
    }

    /// Creates a volume and returns its ID.
    #[track_caller]
    pub fn create(&self, request: &Value) -> String {
        text(&self.ok("CreateVolume", request)["volume"]["volumeId"])
    }

    #[track_caller]
    pub fn delete(&self, volume: &str) {
        self.ok("DeleteVolume", &json!({"volumeId": volume}));
    }
}
