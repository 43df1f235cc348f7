//! The `poolctl container run` command.

use super::{
    docker_options::DockerOptions,
    options::{Health, Options, Resources},
    ports,
    pull::Policy,
    source::Source,
    startup,
};
use crate::{
    client::{call, new_meta},
    commands::{
        labels::NewMetadata,
        vm::{
            from::provision,
            nics::{self, NewNics},
            pc::Machine,
            settings::CommonSettings,
        },
    },
    failure::{Exit, Failure},
    output::hint,
    reference,
    session::Session,
    sizes,
};
use clap::Args;
use proto::{
    ByteCount,
    nic::Forward,
    v1::{self, vm_service_client::VmServiceClient},
};

/// Arguments of `poolctl container run`.
#[derive(Debug, Args)]
#[command(after_help = nics::OPTIONS_HELP)]
pub struct RunArguments {
    /// Name of the new container
    #[arg(value_parser = reference::name)]
    pub name: String,
    /// Image in a registry, such as nginx:1.27, a template, or a file from `docker save`
    #[arg(value_name = "IMAGE|TEMPLATE", value_parser = reference::name)]
    image: String,
    /// Network to attach a NIC to, with its options; may be repeated or a comma-separated list [default: none]
    #[arg(long = "net", alias = "network", value_name = "NETWORK[,OPTIONS]", value_parser = nics::new_nics)]
    nets: Vec<NewNics>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    health: Health,
    #[command(flatten)]
    resources: Resources,
    /// Size of the root disk, such as 20GiB
    #[arg(long, value_name = "SIZE", value_parser = reference::size)]
    disk_size: Option<ByteCount>,
    /// When to ask the registry for the image
    #[arg(long, value_enum, default_value = "missing", value_name = "WHEN")]
    pull: Policy,
    /// Host to start the container on [default: chosen by the pool]
    #[arg(long, conflicts_with = "no_start", value_parser = reference::name)]
    host: Option<String>,
    /// Create the container without starting it
    #[arg(long)]
    no_start: bool,
    /// Machine to run on [default: builtin]
    #[arg(long, value_enum)]
    machine: Option<Machine>,
    #[command(flatten)]
    metadata: NewMetadata,
    #[command(flatten)]
    settings: CommonSettings,
    /// Has no effect: a container always runs in the background
    #[arg(short = 'd', long = "detach")]
    _detach: bool,
    /// Port to forward from the outside address of its network; may be repeated. Without --net, the container joins the
    /// private network `default`
    #[arg(short = 'p', long = "port", alias = "publish", value_name = "[PUBLIC:]PORT[/udp]", value_parser = ports::parse)]
    ports: Vec<Forward>,
    #[command(flatten)]
    _docker: DockerOptions,
}

pub async fn run(arguments: RunArguments, session: &mut Session) -> Result<(), Failure> {
    let RunArguments { name, options, no_start, .. } = arguments;
    let mut container = v1::ContainerSpec::default();
    options.apply(&mut container).await?;
    let metadata = arguments.metadata.check()?.map(v1::Metadata::from);
    check_unused(&name, session).await?;
    let Source { template, image } = Source::resolve(&arguments.image, arguments.pull, session).await?;
    arguments.health.apply(&mut container, &image)?;
    let spec = v1::VmSpec {
        nics: ports::publish(nics::all(arguments.nets), &arguments.ports, session).await?,
        machine: arguments.machine.map(reference::word),
        container: Some(Box::new(container)),
        ..arguments.resources.over(arguments.settings.into())
    };
    let request = v1::CreateVmFromTemplateRequest {
        meta: new_meta(),
        name: name.clone(),
        template,
        spec: Some(spec),
        disk_size_bytes: arguments.disk_size.map_or(0, |size| sizes::whole("disk size", size)),
        no_start,
        host: arguments.host.unwrap_or_default(),
        metadata,
        ..Default::default()
    };
    let vm = provision(request, session).await?;
    if vm.nics.is_empty() {
        hint(&format!("note: {name} has no network; add one with `poolctl vm set {name} --add-net NETWORK`"));
    }
    if no_start {
        let sentence = format!("container {name} created; start it with `poolctl container start {name}`");
        return session.output.changed(&vm, &sentence);
    }
    let remedy = format!(
        "correct it with `poolctl container update {name}`, or delete it with `poolctl container rm --force {name}`"
    );
    startup::report(&name, &remedy, session).await?;
    ports::report(&vm, session).await
}

/// Rejects a name that is in use before the pull, which may take minutes.
async fn check_unused(name: &str, session: &Session) -> Result<(), Failure> {
    let found = call!(session.client, VmServiceClient, r#where, v1::VmRef { r#ref: name.to_owned() }).await;
    if found.is_ok_and(|vm| vm.name == name) {
        let cause = format!("a container or VM named {name} already exists");
        return Err(Failure::new(Exit::Blocked, "NAME_TAKEN", "", cause)
            .with_remedy(format!("choose another name, or use `poolctl container update {name}`")));
    }
    Ok(())
}
