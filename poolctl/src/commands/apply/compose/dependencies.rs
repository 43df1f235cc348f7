//! Selects the services by their profiles, and orders them by `depends_on` and `links`.

use super::{
    keys,
    project::{Mapped, Project},
};
use crate::commands::apply::{
    input::Node,
    manifest::{Condition, Service},
};
use std::collections::BTreeMap;

/// Maximum number of services, which is about the number of addresses in a default network.
const SERVICES_MAX: usize = 250;

pub type Services<'a> = BTreeMap<&'a str, &'a Node>;

pub fn container_name(project: &Project, key: &str, service: &Node) -> String {
    match project.text_of(service, "container_name") {
        "" => format!("{}-{key}", project.name),
        name => name.to_owned(),
    }
}

pub fn active<'a>(project: &'a Project, profiles: &[String]) -> Mapped<Services<'a>> {
    let variable = project.variables.values.get("COMPOSE_PROFILES").filter(|_| profiles.is_empty());
    let profiles: Vec<_> =
        profiles.iter().chain(variable).flat_map(|it| it.split(',')).map(str::trim).collect();
    let is_active = |(_, service): &(&str, &Node)| {
        let own = project.named(service, "profiles");
        own.is_empty() || profiles.contains(&"*") || own.iter().any(|(name, _)| profiles.contains(name))
    };
    let services: Services = project.named(&project.root, "services").into_iter().filter(is_active).collect();
    match services.len() {
        0 => {
            Err(project.refuse(&project.root, "there is no active service", "add one, or select a --profile"))
        }
        1..=SERVICES_MAX => Ok(services),
        _ => Err(project.refuse(
            &project.root,
            format!("there are more than {SERVICES_MAX} services"),
            "split the project",
        )),
    }
}

/// Returns each link's service, alias and node.
pub fn links<'a>(project: &Project, service: &'a Node) -> impl Iterator<Item = (&'a str, &'a str, &'a Node)> {
    project.named(service, "links").into_iter().map(|(text, node)| {
        let (target, alias) = text.split_once(':').unwrap_or((text, text));
        (target, alias, node)
    })
}

fn conditions<'a>(project: &Project, services: &Services, service: &'a Node) -> BTreeMap<&'a str, Condition> {
    let linked = links(project, service).map(|(target, _, node)| (target, node));
    let condition = |(name, node): (&'a str, &Node)| {
        keys::DEPENDENCY.check(project, node);
        if !services.contains_key(name) {
            if project.flag(node, "required") != Some(false) {
                project.refuse(
                    node,
                    format!("there is no active service `{name}`"),
                    "define it, or select its --profile",
                );
            }
            return None;
        }
        match project.text_of(node, "condition") {
            "" | "service_started" => Some((name, Condition::Started)),
            "service_healthy" => Some((name, Condition::Healthy)),
            "service_completed_successfully" => Some((name, Condition::Completed)),
            other => {
                let remedy = "write service_started, service_healthy or service_completed_successfully";
                project.refuse(node.or_self("condition"), format!("`{other}` is not a condition"), remedy);
                None
            }
        }
    };
    linked.chain(project.named(service, "depends_on")).filter_map(condition).collect()
}

/// Returns the dependencies and the depth of each service. It refuses cycles.
pub fn order<'a>(project: &Project, services: &Services<'a>) -> BTreeMap<&'a str, Service> {
    let mut waiting: Vec<_> =
        services.iter().map(|(key, node)| (*key, conditions(project, services, node))).collect();
    let mut ordered = BTreeMap::new();
    for depth in 0..services.len() {
        let ready: Vec<_> =
            waiting.extract_if(.., |(_, needs)| needs.keys().all(|it| ordered.contains_key(it))).collect();
        for (key, needs) in ready {
            let named = needs
                .into_iter()
                .map(|(key, condition)| (container_name(project, key, services[key]), condition));
            ordered.insert(key, Service { depends_on: named.collect(), depth, ..Service::default() });
        }
    }
    let stuck: Vec<_> = waiting.iter().map(|(key, _)| *key).collect();
    if let Some(first) = stuck.first() {
        let cause = format!("the dependencies of {} have a cycle", stuck.join(", "));
        project.refuse(services[first].or_self("depends_on"), cause, "remove one of them");
    }
    ordered
}
