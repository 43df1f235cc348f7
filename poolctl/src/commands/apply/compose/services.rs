//! Turns the services of each project into containers.

use super::{
    dependencies, keys,
    mounts::Volumes,
    networks::Networks,
    process,
    project::{ComposeOptions, Mapped, Project},
    resources,
    secrets::Secrets,
    variables::Values,
};
use crate::commands::apply::{
    input::{ComposeFile, Input, Node},
    manifest::Manifest,
    schema::{IMAGE, Kind},
};
use proto::{
    labels::{self, Labels},
    limits::is_host_name,
};

/// Adds the manifests, the errors and the project name of a Compose file to the input.
pub fn expand(file: &ComposeFile, options: &ComposeOptions, environment: Values, input: &mut Input) {
    let project = match Project::open(file, options, environment) {
        Ok(project) => project,
        Err(errors) => return input.errors.extend(errors),
    };
    if input.projects.contains(&project.name) {
        let cause = format!("project {} has a second file, but files are not merged", project.name);
        project.refuse(&project.root, cause, "docker compose -f A -f B config | poolctl apply -f -");
    } else {
        let own = |manifest| Manifest { project: Some(project.name.clone()), ..manifest };
        input.manifests.extend(manifests(&project, options).into_iter().flatten().map(own));
        input.projects.push(project.name.clone());
    }
    input.errors.extend(project.take_errors());
}

fn manifests(project: &Project, options: &ComposeOptions) -> Mapped<Vec<Manifest>> {
    keys::TOP.check(project, &project.root);
    let services = dependencies::active(project, &options.profiles)?;
    let mut order = dependencies::order(project, &services);
    let (mut networks, mut volumes, mut secrets) =
        (Networks::new(project, &services), Volumes::default(), Secrets::default());
    let mut containers = Vec::new();
    for (key, service) in services {
        keys::SERVICE.check_mapping(project, service);
        let mut vm =
            project.manifest(Kind::Vm, &dependencies::container_name(project, key, service), service);
        vm.service = order.remove(key);
        project.set(&mut vm, "power", service, "running");
        image(project, service, &mut vm).ok();
        hostname(project, service, &mut vm);
        valid_labels(project, service, &mut vm).ok();
        process::map(project, service, &mut vm);
        resources::map(project, service, &mut vm);
        networks.connect(project, key, service, &mut vm);
        volumes.mount(project, service, &mut vm);
        secrets.grant(project, service, &mut vm);
        project.extend(&mut vm, service);
        containers.push(vm);
    }
    let shared = networks.manifests.into_values().chain(secrets.manifests.into_values());
    Ok(shared.chain(volumes.manifests).chain(containers).collect())
}

fn image(project: &Project, service: &Node, vm: &mut Manifest) -> Mapped {
    let platform = project.text_of(service, "platform");
    if !matches!(platform, "" | "linux" | "linux/x86_64") && !platform.starts_with("linux/amd64") {
        project.refuse(
            service.or_self("platform"),
            format!("`platform` {platform} is not supported"),
            "use an image for linux/amd64",
        );
    }
    let image = project.text_of(service, "image");
    match (image, service.get("build")) {
        ("", Some(build)) => {
            let remedy = "build the image, push it or use `poolctl container import`, and name it as `image`";
            return Err(project.refuse(build, "`build` is not supported", remedy));
        }
        ("", None) => return Err(project.invalid(service, "the service needs an `image`")),
        (_, Some(build)) => {
            project.warn(build, format!("`build` has no effect; the pool or a registry must have {image}"))
        }
        (_, None) => {}
    }
    project.set(vm, IMAGE, service.or_self("image"), image);
    Ok(())
}

fn hostname(project: &Project, service: &Node, vm: &mut Manifest) {
    let node = service.or_self("hostname");
    match project.text_of(service, "hostname") {
        "" => {}
        name if is_host_name(name) => project.set(vm, "hostname", node, name),
        name => project
            .warn(node, format!("the container keeps its host name, since `{name}` is not a valid one")),
    }
}

fn valid_labels(project: &Project, service: &Node, vm: &mut Manifest) -> Mapped {
    let Some(node) = service.get("labels") else { return Ok(()) };
    let (mut valid, mut skipped) = (Labels::new(), Vec::new());
    for (key, value) in project.pairs(node)? {
        let value = value.unwrap_or_default();
        valid.insert(key.to_owned(), value.to_owned());
        if labels::check_label(key, value).is_err() || labels::check_labels(&valid).is_err() {
            valid.remove(key);
            skipped.push(key);
        }
    }
    if !skipped.is_empty() {
        project.warn(
            node,
            format!("these labels are not valid in the pool, and are skipped: {}", skipped.join(", ")),
        );
    }
    project.set(vm, "labels", node, valid);
    Ok(())
}
