//! The calls for containers.

use crate::{
    client::{call, new_meta},
    commands::{
        apply::{
            schema::{CONTENTS, FILES, FOLDER_DIGEST, IMAGE, MOUNTS, SECRETS},
            settings::Settings,
            step::{Action, Step},
        },
        container::{pull::Policy, source::Source},
        vm::power::begin_reboot,
    },
    failure::Failure,
    session::Session,
};
use proto::v1::{
    self, container_service_client::ContainerServiceClient, secret_service_client::SecretServiceClient,
};
use serde::de::DeserializeOwned;
use serde_json::Value;

fn field<T: DeserializeOwned + Default>(record: &Value, key: &str) -> T {
    T::deserialize(&record[key]).unwrap_or_default()
}

pub fn spec(wanted: &Settings) -> v1::ContainerSpec {
    let arguments = |key| wanted.given(key).map(|words| v1::ContainerArguments { words });
    let health = wanted.value("container.process.health");
    let process = v1::ContainerProcess {
        entrypoint: arguments("container.process.entrypoint"),
        command: arguments("container.process.command"),
        env: wanted.get("container.process.env"),
        user: wanted.get("container.process.user"),
        workdir: wanted.get("container.process.workdir"),
        stop_signal: wanted.get("container.process.stop_signal"),
        health: health.is_object().then(|| v1::ContainerHealthCheck {
            command: field(health, "command"),
            interval_ms: field(health, "interval_ms"),
            timeout_ms: field(health, "timeout_ms"),
            start_period_ms: field(health, "start_period_ms"),
            retries: field(health, "retries"),
        }),
    };
    let mount = |mount| v1::ContainerMount {
        volume: field(mount, "volume"),
        path: field(mount, "path"),
        read_only: field(mount, "read_only"),
        size_bytes: field(mount, "size_bytes"),
        folder_digest: field(mount, FOLDER_DIGEST),
    };
    let file = |file| {
        let path: String = field(file, "path");
        let content = field::<String>(wanted.value(CONTENTS), &path).into();
        v1::ContainerFile { path, content, mode: field(file, "mode"), sha256: field(file, "sha256") }
    };
    v1::ContainerSpec {
        image: None,
        process: Some(process),
        restart: wanted.get("container.restart"),
        mounts: wanted.items(MOUNTS).iter().map(mount).collect(),
        secrets: wanted.get("container.secrets"),
        files: wanted.items(FILES).iter().map(file).collect(),
        memory_reservation_bytes: wanted.get("container.memory_reservation_bytes"),
    }
}

/// Returns the template of a new image, which is pulled if necessary.
pub async fn template(wanted: &Settings, session: &Session) -> Result<Option<String>, Failure> {
    let Some(image) = wanted.given::<String>(IMAGE) else { return Ok(None) };
    Ok(Some(Source::resolve(&image, Policy::Missing, session).await?.template))
}

/// Starts an update if the step changes a container's settings, or a restart for its secrets.
pub async fn update(step: &Step, wanted: &Settings, session: &Session) -> Result<Option<v1::Task>, Failure> {
    if step.changed().contains(&SECRETS) {
        return begin_reboot(step.name.clone(), false, &session.client).await.map(Some);
    }
    if !step.changes_container() {
        return Ok(None);
    }
    let request = v1::UpdateContainerRequest {
        meta: new_meta(),
        vm: step.name.clone(),
        template: template(wanted, session).await?.unwrap_or_default(),
        container: Some(spec(&step.current.with(wanted))),
        undo: false,
    };
    call!(session.client, ContainerServiceClient, update, request).await.map(Some)
}

pub async fn store_secret(step: &Step, session: &Session) -> Result<(), Failure> {
    let request = v1::CreateSecretRequest {
        meta: new_meta(),
        name: step.name.clone(),
        content: step.manifest.as_ref().map(|it| it.secret.clone()).unwrap_or_default(),
        replace: step.action == Action::Change,
        metadata: None,
    };
    call!(session.client, SecretServiceClient, create, request).await.map(drop)
}
