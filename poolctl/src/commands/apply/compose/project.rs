//! A Compose file with its name, folder and variables, and the errors that reading it has found.

use super::{
    dotenv,
    variables::{Values, Variables},
};
use crate::{
    commands::apply::{
        input::{self, ComposeFile, Node},
        manifest::Manifest,
        place::Place,
        schema::Kind,
    },
    failure::Failure,
};
use clap::{Args, ValueHint};
use proto::{
    files,
    units::{duration, name, text},
};
use serde::Serialize;
use serde_json::json;
use std::{
    cell::RefCell,
    fmt::Display,
    io,
    path::{Component, Path, PathBuf},
};

/// The key that holds settings of the pool.
pub const EXTENSION: &str = "x-poold";

/// The options for Compose files.
#[derive(Debug, Clone, Default, Args)]
pub struct ComposeOptions {
    /// Name of the Compose project, instead of the file's `name` or that of its directory
    #[arg(short = 'p', long, value_name = "NAME")]
    pub project_name: Option<String>,
    /// Also apply the Compose services of this profile; may be repeated
    #[arg(long = "profile", value_name = "NAME")]
    pub profiles: Vec<String>,
    /// File with the variables of a Compose file, instead of .env; may be repeated
    #[arg(long = "env-file", value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub env_files: Vec<PathBuf>,
}

pub struct Project {
    pub name: String,
    pub folder: PathBuf,
    /// The document, with its variables replaced.
    pub root: Node,
    pub variables: Variables,
    place: Place,
    errors: RefCell<Vec<(usize, Failure)>>,
}

/// A network, volume, secret or config at the top level.
pub struct Definition<'a> {
    pub node: &'a Node,
    /// Its name in the pool.
    pub name: String,
    pub is_external: bool,
}

/// Marks a result whose error the project has recorded.
pub struct Refused;
pub type Mapped<T = ()> = Result<T, Refused>;

impl Project {
    pub fn open(
        file: &ComposeFile,
        options: &ComposeOptions,
        environment: Values,
    ) -> Result<Self, Vec<Failure>> {
        let path = std::path::absolute(&file.path).map_err(|error| vec![file.place.invalid(error)])?;
        let mut project = Self {
            name: String::new(),
            folder: normalized(&path.join("..")),
            root: file.root.clone(),
            variables: Variables::default(),
            place: file.place.clone(),
            errors: RefCell::default(),
        };
        project.variables.values = environment;
        let default =
            Some(project.folder.join(".env")).filter(|it| options.env_files.is_empty() && it.is_file());
        let mut values = Values::new();
        for path in options.env_files.iter().chain(&default) {
            project.read_variables(&file.root, path, &mut values).ok();
        }
        values.append(&mut project.variables.values);
        project.variables.values = values;
        project.name = project.derive_name(options).unwrap_or_default();
        project.variables.values.insert("COMPOSE_PROJECT_NAME".to_owned(), project.name.clone());
        project.root = file.root.with_texts(&mut |node, text| project.interpolate(node, text));
        let errors = project.take_errors();
        if errors.is_empty() { Ok(project) } else { Err(errors) }
    }

    fn derive_name(&self, options: &ComposeOptions) -> Mapped<String> {
        let candidates = [
            options.project_name.clone(),
            self.variables.values.get("COMPOSE_PROJECT_NAME").cloned(),
            self.root.get("name").and_then(|node| Some(self.interpolate(node, node.text()?))),
            self.folder.file_name().map(|name| name.to_string_lossy().into_owned()),
        ];
        let mut name =
            candidates.into_iter().flatten().find(|it| !it.is_empty()).unwrap_or_default().to_lowercase();
        name.retain(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
        let name = name.trim_start_matches(['-', '_']);
        name::check(name).map_err(|error| {
            self.refuse(&self.root, format!("project `{name}`: {error}"), "name it with --project-name")
        })?;
        Ok(name.to_owned())
    }

    fn interpolate(&self, node: &Node, text: &str) -> String {
        let result = self.variables.interpolate(text, &Values::new());
        for name in self.variables.unset.take() {
            self.warn(node, format!("the variable {name} is not set, and counts as empty"));
        }
        result.map_err(|error| self.invalid(node, error)).unwrap_or_default()
    }

    /// Returns the errors in the order of their lines.
    pub fn take_errors(&self) -> Vec<Failure> {
        let mut errors = self.errors.take();
        errors.sort_by_key(|(line, _)| *line);
        errors.into_iter().map(|(_, error)| error).collect()
    }

    fn record(&self, node: &Node, failure: Failure) -> Refused {
        let mut errors = self.errors.borrow_mut();
        if errors.len() <= input::ERRORS_MAX && errors.iter().all(|(_, other)| *other != failure) {
            errors.push((node.line, failure));
        }
        Refused
    }

    pub fn refuse(&self, node: &Node, cause: impl Display, remedy: &str) -> Refused {
        self.record(node, self.place.at(node.line).invalid(cause).with_remedy(remedy))
    }

    /// Refuses a node with a cause that implies its remedy.
    pub fn invalid(&self, node: &Node, cause: impl Display) -> Refused {
        self.refuse(node, cause, "")
    }

    pub fn warn(&self, node: &Node, text: impl Display) {
        self.place.at(node.line).warn(text);
    }

    pub fn text<'a>(&self, node: &'a Node) -> Mapped<&'a str> {
        node.text().ok_or_else(|| self.invalid(node, "write a single value, not a list or a mapping"))
    }

    /// Returns the text of a key, which is empty if the key is absent or refused.
    pub fn text_of<'a>(&self, node: &'a Node, key: &str) -> &'a str {
        node.get(key).and_then(|value| self.text(value).ok()).unwrap_or_default()
    }

    pub fn flag(&self, node: &Node, key: &str) -> Option<bool> {
        let value = node.get(key)?;
        match &*self.text(value).ok()?.to_ascii_lowercase() {
            "true" | "yes" | "y" | "on" => Some(true),
            "false" | "no" | "n" | "off" => Some(false),
            _ => {
                self.invalid(value, format!("`{key}` is neither true nor false"));
                None
            }
        }
    }

    pub fn duration_ms(&self, node: &Node) -> Mapped<String> {
        let text = self.text(node)?;
        let parsed = duration::parse(if text == "0" { "0s" } else { text });
        parsed.map(|it| format!("{}ms", it.as_millis())).map_err(|error| self.invalid(node, error))
    }

    /// Reads a mapping, or a list of `KEY=VALUE` and `KEY`.
    pub fn pairs<'a>(&self, node: &'a Node) -> Mapped<Vec<(&'a str, Option<&'a str>)>> {
        let Some(entries) = node.entries() else {
            let split =
                |text: &'a str| text.split_once('=').map_or((text, None), |(key, value)| (key, Some(value)));
            return node.items().iter().map(|item| self.text(item).map(split)).collect();
        };
        let value = |node: &'a Node| {
            Ok(match (self.text(node)?, node.is_plain()) {
                ("" | "~" | "null" | "Null" | "NULL", true) => None,
                ("True" | "TRUE", true) => Some("true"),
                ("False" | "FALSE", true) => Some("false"),
                (text, _) => Some(text),
            })
        };
        entries.iter().map(|(key, node)| Ok((&**key, value(node)?))).collect()
    }

    /// Reads a key that has a list of names, or a mapping from names to their options.
    pub fn named<'a>(&self, node: &'a Node, key: &str) -> Vec<(&'a str, &'a Node)> {
        match node.get(key).and_then(Node::entries) {
            Some(entries) => entries.iter().map(|(name, options)| (&**name, options)).collect(),
            None => node.list(key).iter().filter_map(|item| Some((self.text(item).ok()?, item))).collect(),
        }
    }

    /// Looks up an entry of a section such as `volumes`, to which `user` refers.
    pub fn definition(&self, section: &str, key: &str, user: &Node) -> Mapped<Definition<'_>> {
        let node = self.root.get(section).and_then(|all| all.entries()?.get(key)).ok_or_else(|| {
            self.refuse(
                user,
                format!("`{key}` is not defined"),
                &format!("add it to the top-level `{section}`"),
            )
        })?;
        let legacy = node.get("external").filter(|it| it.entries().is_some());
        let is_external = legacy.is_some() || self.flag(node, "external") == Some(true);
        let name = match self.text_of(legacy.unwrap_or(node), "name") {
            "" if is_external => key.to_owned(),
            // `docker compose config` prints the default name, and its output must mean the same objects.
            name if is_external || !name.is_empty() && name != format!("{}_{key}", self.name) => {
                name.to_owned()
            }
            _ => format!("{}-{key}", self.name),
        };
        Ok(Definition { node, name, is_external })
    }

    pub fn path(&self, text: &str) -> PathBuf {
        normalized(&self.folder.join(text))
    }

    pub fn read(&self, node: &Node, path: &Path, bytes_max: u64) -> Mapped<Vec<u8>> {
        let read = || {
            self.variables.count(0).map_err(io::Error::other)?;
            let bytes = files::read(path, bytes_max)?;
            self.variables.count(bytes.len()).map(|()| bytes).map_err(io::Error::other)
        };
        read().map_err(|error| self.invalid(node, format!("can't read {}: {error}", path.display())))
    }

    pub fn read_text(&self, node: &Node, path: &Path) -> Mapped<String> {
        text::decode(self.read(node, path, files::TEXT_BYTES_MAX)?)
            .map_err(|error| self.invalid(node, format!("{}: {error}", path.display())))
    }

    pub fn read_variables(&self, node: &Node, path: &Path, values: &mut Values) -> Mapped {
        let start = Place { file: input::name_of(path), line: 1 };
        dotenv::parse(start, &self.read_text(node, path)?, &self.variables, values)
            .map_err(|error| self.record(node, error))
    }

    pub fn manifest(&self, kind: Kind, name: &str, node: &Node) -> Manifest {
        if let Err(error) = name::check(name) {
            self.refuse(node, format!("{} `{name}`: {error}", kind.word()), name::RULE);
        }
        Manifest::new(kind, name, self.place.at(node.line))
    }

    /// Validates and sets a field, as if an ordinary file had it in the line of `node`.
    pub fn set(&self, manifest: &mut Manifest, key: &str, node: &Node, value: impl Serialize) {
        self.set_node(manifest, key, &Node::from_json(&json!(value), node.line));
    }

    /// Overrides settings with those of the node's `x-poold`.
    pub fn extend(&self, manifest: &mut Manifest, node: &Node) {
        let Some(extension) = node.get(EXTENSION) else { return };
        match extension.entries() {
            Some(entries) => entries.iter().for_each(|(key, value)| self.set_node(manifest, key, value)),
            None => {
                self.invalid(extension, "write a mapping, such as {key: value}");
            }
        }
    }

    fn set_node(&self, manifest: &mut Manifest, key: &str, value: &Node) {
        let mut part = Manifest::new(manifest.kind, &manifest.name, manifest.place.clone());
        if let Err(error) = input::field(&mut part, key, value) {
            self.record(value, error);
        }
        manifest.settings.0.extend(part.settings.0);
        manifest.lines.extend(part.lines);
    }
}

/// Resolves `..` in an absolute path that need not exist.
fn normalized(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            result.pop();
        } else {
            result.push(part);
        }
    }
    result
}
