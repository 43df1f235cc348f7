//! Maps the limits and the kernel parameters of a service.

use super::{
    keys::{self, Keys},
    project::{Mapped, Project},
};
use crate::commands::apply::{input::Node, manifest::Manifest};
use proto::{ByteCount, defaults::CONTAINER_MEMORY_DEFAULT, limits::pool::CONTAINER_MEMORY_BYTES_MIN};

const MIB: u64 = 1 << 20;

fn section<'a>(project: &Project, parent: Option<&'a Node>, key: &str, keys: &Keys) -> Option<&'a Node> {
    parent?.get(key).inspect(|node| keys.check_mapping(project, node))
}

pub fn map(project: &Project, service: &Node, vm: &mut Manifest) {
    let deploy = section(project, Some(service), "deploy", &keys::DEPLOY);
    let resources = section(project, deploy, "resources", &keys::RESOURCES);
    let limits = section(project, resources, "limits", &keys::LIMITS);
    let reservations = section(project, resources, "reservations", &keys::RESERVATIONS);
    if let Some(node) = deploy.and_then(|it| it.get("replicas")).or(service.get("scale")) {
        match node.text() {
            Some("0") => project.set(vm, "power", node, "stopped"),
            Some("1") => {}
            _ => {
                project.refuse(
                    node,
                    "`replicas` above 1 are not supported",
                    "define several services with a common alias",
                );
            }
        }
    }
    if let Some(node) =
        limits.and_then(|it| it.get("cpus")).or(service.get("cpus")).or(service.get("cpu_count"))
    {
        project.set(vm, "vcpus", node, cpus(project, node).ok().filter(|count| *count > 0));
    }
    if let Some(node) = reservations.and_then(|it| it.get("memory")).or(service.get("mem_reservation"))
        && let Ok(bytes @ 1..) = memory(project, node)
    {
        project.set(vm, "container.memory_reservation", node, bytes);
        project.set(vm, "memory", node, (bytes > CONTAINER_MEMORY_DEFAULT.0).then_some(bytes));
    }
    if let Some(node) = limits.and_then(|it| it.get("memory")).or(service.get("mem_limit")) {
        project.set(vm, "memory", node, memory(project, node).ok().filter(|bytes| *bytes > 0));
    }
    if let Some(node) = service.get("sysctls") {
        let parameter = |(key, value): (&str, Option<&str>)| match value.unwrap_or_default() {
            value if value.contains(char::is_whitespace) => format!("sysctl.{key}=\"{value}\""),
            value => format!("sysctl.{key}={value}"),
        };
        let parameters: Vec<_> = project.pairs(node).unwrap_or_default().into_iter().map(parameter).collect();
        project.set(vm, "cmdline", node, parameters.join(" "));
    }
}

/// Parses a number, multiplies it and rounds up.
fn scaled(text: &str, factor: f64) -> Option<u64> {
    let product = (text.trim().parse::<f64>().ok()? * factor).ceil();
    (0.0..=f64::from(u32::MAX)).contains(&product).then_some(product as u64)
}

fn cpus(project: &Project, node: &Node) -> Mapped<u64> {
    scaled(project.text(node)?, 1.0)
        .ok_or_else(|| project.invalid(node, "write a number of CPUs, such as 1.5"))
}

/// Reads a size, rounded up to whole MiB. All of Docker's units are binary, and 0 means no limit.
fn memory(project: &Project, node: &Node) -> Mapped<u64> {
    let text = project.text(node)?.to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = unit.strip_suffix("ib").or(unit.strip_suffix('b')).unwrap_or(unit);
    let exponent = ["", "k", "m", "g", "t"].into_iter().zip(-2..).find(|it| it.0 == unit);
    let mib = exponent.and_then(|(_, exponent)| scaled(number, 1024_f64.powi(exponent)));
    match MIB
        * mib.ok_or_else(|| project.invalid(node, format!("`{text}` is not a size such as 512m or 2g")))?
    {
        1..CONTAINER_MEMORY_BYTES_MIN => {
            project.warn(
                node,
                format!(
                    "the memory is raised to {}, since it includes a kernel",
                    ByteCount(CONTAINER_MEMORY_BYTES_MIN)
                ),
            );
            Ok(CONTAINER_MEMORY_BYTES_MIN)
        }
        bytes => Ok(bytes),
    }
}
