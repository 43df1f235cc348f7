//! Maps secrets to those of the pool, and configs to the files of a container.

use super::{
    binds::File,
    keys,
    project::{Definition, Mapped, Project},
};
use crate::commands::{
    apply::{input::Node, manifest::Manifest, schema::Kind},
    container::values::CONTENT_BYTES_MAX,
};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Secrets {
    /// The secrets of the project that are in use, by name.
    pub manifests: BTreeMap<String, Manifest>,
}

impl Secrets {
    pub fn grant(&mut self, project: &Project, service: &Node, vm: &mut Manifest) {
        let entries: Vec<_> =
            service.list("secrets").iter().filter_map(|node| self.entry(project, node).ok()).collect();
        project.set(vm, "container.secrets", service.or_self("secrets"), entries);
    }

    /// Returns NAME:FILE, and adds the secret's manifest at its first use.
    fn entry(&mut self, project: &Project, user: &Node) -> Mapped<String> {
        keys::SECRET_USE.check(project, user);
        let (source, target) = source_and_target(project, user)?;
        let file = target.strip_prefix("/run/secrets/").unwrap_or(target);
        if file.contains('/') {
            project.refuse(
                user.or_self("target"),
                "a secret's `target` must be in /run/secrets",
                "write a file name, or use `configs`",
            );
        }
        let Definition { node, name, is_external } = project.definition("secrets", source, user)?;
        if !is_external && !self.manifests.contains_key(&name) {
            let mut secret = project.manifest(Kind::Secret, &name, node);
            secret.settings.set("content", "(hidden)");
            secret.secret = content(project, node)?;
            self.manifests.insert(name.clone(), secret);
        }
        Ok(format!("{name}:{file}"))
    }
}

pub fn config(project: &Project, user: &Node) -> Mapped<File> {
    keys::CONFIG_USE.check(project, user);
    let (source, target) = source_and_target(project, user)?;
    let Definition { node, is_external, .. } = project.definition("configs", source, user)?;
    if is_external {
        return Err(project.refuse(
            node,
            "an `external` config is not supported",
            "give its `file` or `content`",
        ));
    }
    let content = String::from_utf8(content(project, node)?)
        .map_err(|_| project.refuse(node, "a config must be UTF-8 text", "make it a secret"))?;
    let mode = match user.get("mode") {
        Some(mode) if mode.is_plain() => project.text(mode)?.to_owned(),
        Some(mode) => format!("0{}", project.text(mode)?.trim_start_matches("0o")),
        None => "0444".to_owned(),
    };
    Ok(File { path: format!("/{}", target.trim_start_matches('/')), mode, content })
}

fn source_and_target<'a>(project: &Project, user: &'a Node) -> Mapped<(&'a str, &'a str)> {
    let source = user.or_self("source");
    Ok((project.text(source)?, project.text(user.get("target").unwrap_or(source))?))
}

fn content(project: &Project, node: &Node) -> Mapped<Vec<u8>> {
    keys::CONTENT.check_mapping(project, node);
    let text = match ["file", "environment", "content"].map(|key| node.get(key)) {
        [Some(file), None, None] => {
            return project.read(file, &project.path(project.text(file)?), CONTENT_BYTES_MAX);
        }
        [None, Some(variable), None] => {
            let name = project.text(variable)?;
            let unset = || {
                project.refuse(
                    variable,
                    format!("the variable {name} is not set"),
                    "set it in the environment or in .env",
                )
            };
            project.variables.values.get(name).ok_or_else(unset)?.as_str()
        }
        [None, None, Some(content)] => project.text(content)?,
        _ => return Err(project.invalid(node, "write exactly one of `file`, `environment` and `content`")),
    };
    if text.len() as u64 > CONTENT_BYTES_MAX {
        return Err(
            project.invalid(node, format!("the content can have at most {} KiB", CONTENT_BYTES_MAX >> 10))
        );
    }
    project.variables.count(text.len()).map_err(|error| project.invalid(node, error))?;
    Ok(text.into())
}
