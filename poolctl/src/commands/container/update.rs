//! The `poolctl container update` command.

use super::{
    lifecycle::find,
    options::{Health, Options, Resources, usage},
    pull::Policy,
    source::Source,
    startup, values,
};
use crate::{
    cells::printable,
    client::{Client, call, new_meta},
    commands::vm::{
        container::{is_same_image, settings_of},
        power::begin_reboot,
    },
    failure::{Exit, Failure},
    reference,
    session::Session,
    wait,
};
use clap::{Args, ValueEnum};
use proto::{
    TaskId,
    v1::{self, container_service_client::ContainerServiceClient, vm_service_client::VmServiceClient},
};
use std::path::Path;

/// Arguments of `poolctl container update`.
#[derive(Debug, Args)]
pub struct UpdateArguments {
    /// Name or ID of the container
    #[arg(value_parser = reference::name)]
    container: String,
    /// New image; files outside of volumes are replaced
    #[arg(long, value_name = "IMAGE|TEMPLATE", value_parser = reference::name)]
    image: Option<String>,
    /// When to ask the registry; `always` without --image updates to the newest image of the same tag [default: missing]
    #[arg(long, value_enum, value_name = "WHEN")]
    pull: Option<Policy>,
    /// Return to the root disk and settings from before the last update, within 7 days; volumes, memory and vCPUs stay
    #[arg(long, conflicts_with_all = ["image", "pull", "Options", "Health", "Resources", "Removals"])]
    undo: bool,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    health: Health,
    #[command(flatten)]
    resources: Resources,
    #[command(flatten)]
    removals: Removals,
}

#[derive(Debug, Args)]
struct Removals {
    /// Environment variable to remove; may be repeated or a comma-separated list
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    remove_env: Vec<String>,
    /// Volume to unmount, keeping its data; may be repeated or a comma-separated list
    #[arg(long, value_name = "VOLUME", value_delimiter = ',')]
    remove_volume: Vec<String>,
    /// Secret to remove from the container; may be repeated or a comma-separated list
    #[arg(long, value_name = "SECRET", value_delimiter = ',')]
    remove_secret: Vec<String>,
    /// File that is no longer written at boot; may be repeated
    #[arg(long, value_name = "PATH", value_parser = values::path)]
    remove_file: Vec<String>,
    /// Setting that returns to the image's default; may be repeated or a comma-separated list
    #[arg(long, value_enum, value_name = "SETTING", value_delimiter = ',')]
    reset: Vec<Reset>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Reset {
    Command,
    Entrypoint,
    Env,
    User,
    Workdir,
    StopSignal,
    Health,
}

impl Removals {
    fn apply(&self, spec: &mut v1::ContainerSpec) -> Result<(), Failure> {
        remove(&mut spec.mounts, &self.remove_volume, "--remove-volume", |mount| &mount.volume)?;
        let with_file =
            |name| spec.secrets.iter().find(|it| it.starts_with(&format!("{name}:"))).unwrap_or(name).clone();
        let secrets: Vec<String> = self.remove_secret.iter().map(with_file).collect();
        remove(&mut spec.secrets, &secrets, "--remove-secret", |secret| secret)?;
        remove(&mut spec.files, &self.remove_file, "--remove-file", |file| &file.path)?;
        let process = spec.process.get_or_insert_default();
        let mut env = std::mem::take(&mut process.env).into_iter().collect();
        remove(&mut env, &self.remove_env, "--remove-env", |(name, _)| name)?;
        process.env.extend(env);
        for setting in &self.reset {
            match setting {
                Reset::Command => process.command = None,
                Reset::Entrypoint => process.entrypoint = None,
                Reset::Env => process.env.clear(),
                Reset::User => process.user.clear(),
                Reset::Workdir => process.workdir.clear(),
                Reset::StopSignal => process.stop_signal.clear(),
                Reset::Health => process.health = None,
            }
        }
        Ok(())
    }
}

fn remove<T>(
    items: &mut Vec<T>,
    names: &[String],
    option: &str,
    key: fn(&T) -> &String,
) -> Result<(), Failure> {
    let present: Vec<&str> = items.iter().map(|item| key(item).as_str()).collect();
    if let Some(name) = names.iter().find(|name| !present.contains(&name.as_str())) {
        let cause = format!("`{name}` is not among the container's own settings: [{}]", present.join(", "));
        return Err(Failure::new(Exit::NotFound, "SETTING_NOT_FOUND", option, printable(&cause)));
    }
    items.retain(|item| !names.contains(key(item)));
    Ok(())
}

impl UpdateArguments {
    /// Builds the request, with only the parts that differ from `current`. Pulls the image if necessary.
    async fn request(
        &self,
        mut current: v1::ContainerSpec,
        session: &Session,
    ) -> Result<v1::UpdateContainerRequest, Failure> {
        let mut request = v1::UpdateContainerRequest { undo: self.undo, ..Default::default() };
        current.process.get_or_insert_default();
        let (mut wanted, mut image) = (current.clone(), current.image.clone().unwrap_or_default());
        self.removals.apply(&mut wanted)?;
        self.options.apply(&mut wanted).await?;
        if let Some(reference) = self.image.clone().or(self.pull.map(|_| image.reference.clone())) {
            if reference.is_empty() {
                return Err(usage("--image", "an image or a template must be named"));
            }
            let Source { template, image: new } =
                Source::resolve(&reference, self.pull.unwrap_or(Policy::Missing), session).await?;
            if !is_same_image(&new, &image) {
                (request.template, image) = (template, new);
            }
        }
        self.health.apply(&mut wanted, &image)?;
        let has = |spec: &v1::ContainerSpec, path: &str| {
            spec.mounts.iter().any(|it| Path::new(path).starts_with(&it.path))
        };
        if let Some(path) = image.volumes.iter().find(|path| has(&current, path) && !has(&wanted, path)) {
            return Err(usage("--remove-volume", printable(&format!("the image needs a volume at {path}")))
                .with_remedy("mount another one there with --volume"));
        }
        request.container = (wanted != current).then_some(wanted);
        Ok(request)
    }
}

pub async fn run(arguments: UpdateArguments, session: &mut Session) -> Result<(), Failure> {
    let vm = find(&arguments.container, &session.client).await?;
    let (name, current) = (&vm.name, settings_of(&vm).cloned().unwrap_or_default());
    let request = arguments.request(current, session).await?;
    let is_update = request != v1::UpdateContainerRequest::default();
    let v1::VmSpec { vcpus, memory_bytes, .. } = vm.spec.clone().unwrap_or_default();
    let before = v1::VmSpec { vcpus, memory_bytes, ..Default::default() };
    let after = arguments.resources.over(before.clone());
    if !is_update && before == after {
        return session.output.changed(&vm, &format!("container {name} is unchanged"));
    }
    let client = &session.client;
    if before != after {
        resize(name, &after, client).await?;
    }
    let task = if is_update {
        let request = v1::UpdateContainerRequest { meta: new_meta(), vm: name.clone(), ..request };
        call!(client, ContainerServiceClient, update, request).await.map(Some)
    } else if vm.host.is_empty() {
        Ok(None)
    } else {
        begin_reboot(name.clone(), false, client).await.map(Some)
    };
    if task.is_err() && before != after {
        resize(name, &before, client).await?;
    }
    if let Some(task) = task? {
        wait::task(client, TaskId(task.id), &format!("container {name}"), &format!("updating {name}"))
            .await?;
    }
    if arguments.undo && vm.host.is_empty() && has_failed(&vm) {
        return super::lifecycle::start(vec![vm.name], session).await;
    }
    if vm.host.is_empty() {
        let sentence = format!("container {name} updated; start it with `poolctl container start {name}`");
        return session.output.changed(&find(name, client).await?, &sentence);
    }
    let remedy = match is_update && !arguments.undo {
        true => format!("return to the previous version with `poolctl container update {name} --undo`"),
        false => format!("poolctl container logs {name}"),
    };
    startup::report(name, &remedy, session).await
}

/// Returns whether a container is off although nobody stopped it. These exit codes mean that its command can't start.
fn has_failed(vm: &v1::Vm) -> bool {
    vm.state == "failed"
        || vm
            .container
            .as_ref()
            .is_some_and(|it| matches!(it.exit_code, Some(125..=127)) && !it.problem.is_empty())
}

async fn resize(name: &str, spec: &v1::VmSpec, client: &Client) -> Result<(), Failure> {
    let (vm, spec) = (name.to_owned(), Some(spec.clone()));
    let request = v1::SetVmRequest { meta: new_meta(), vm, spec, ..Default::default() };
    call!(client, VmServiceClient, set, request).await.map(drop)
}
