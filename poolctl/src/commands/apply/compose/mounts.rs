//! Maps the `volumes` and `configs` of a service to mounts and files.
//!
//! The pool creates a missing volume with its container. Only a volume with `x-poold` gets a manifest.

use super::{
    binds::{self, File, Mount, Substitute, USE_A_VOLUME},
    keys,
    project::{Definition, EXTENSION, Mapped, Project},
    secrets,
};
use crate::commands::{
    apply::{
        folder::Scan,
        input::Node,
        manifest::Manifest,
        schema::{FILES, Kind, MOUNTS},
    },
    container::values::{self, sha256},
};
use guest_protocol::folder::SINGLE_FILES_PATH;
use proto::limits::{
    NAME_BYTES_MAX,
    pool::{CONTAINER_FILES_BYTES_MAX, CONTAINER_FILES_MAX, VM_DISKS_MAX},
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, path::PathBuf};

const UNSHARE: &str = "give each mount its own volume, and exchange data over the network";
/// The options of the short syntax.
const OPTIONS: &str =
    "ro rw z Z cached delegated consistent nocopy shared slave private rshared rslave rprivate";

#[derive(Default)]
pub struct Volumes {
    pub manifests: Vec<Manifest>,
    /// The line that mounts each volume.
    mounted: BTreeMap<String, usize>,
    /// The local folders that have become volumes, each with its container.
    folders: Vec<(PathBuf, String)>,
}

/// The single files of one service.
#[derive(Default)]
struct Files {
    /// These become settings of the container.
    copies: Vec<File>,
    /// These share a volume. The key is the path in the container.
    writable: BTreeMap<String, PathBuf>,
}

impl Volumes {
    pub fn mount(&mut self, project: &Project, service: &Node, vm: &mut Manifest) {
        let (mut mounts, mut files) = (Vec::new(), Files::default());
        let (volumes, configs) = (service.list("volumes"), service.list("configs"));
        let place = service.get("volumes").unwrap_or(service.or_self("configs"));
        let are_few = volumes.len() + configs.len() < VM_DISKS_MAX + CONTAINER_FILES_MAX;
        if are_few {
            mounts.extend(volumes.iter().filter_map(|node| self.entry(project, node, vm, &mut files).ok()?));
            files.copies.extend(configs.iter().filter_map(|node| secrets::config(project, node).ok()));
        }
        let Files { copies: files, writable } = files;
        if !writable.is_empty() {
            mounts.extend(volume_of_files(project, place, writable, vm).ok());
        }
        if !are_few || mounts.len() >= VM_DISKS_MAX || !binds::fit(&files) {
            let (volumes, kib) = (VM_DISKS_MAX - 1, CONTAINER_FILES_BYTES_MAX >> 10);
            let cause = format!(
                "a container has at most {volumes} volumes, and {CONTAINER_FILES_MAX} files of {kib} KiB together"
            );
            project.refuse(place, cause, USE_A_VOLUME);
            return;
        }
        // A file that is mounted later hides one of a folder.
        let files: BTreeMap<_, _> = files.iter().map(|file| (PathBuf::from(&file.path), file)).collect();
        project.set(vm, MOUNTS, place, mounts);
        project.set(vm, FILES, place, Vec::from_iter(files.values()));
    }

    /// Returns the mount for an entry of `volumes`, or adds its files.
    fn entry(
        &mut self,
        project: &Project,
        node: &Node,
        vm: &mut Manifest,
        files: &mut Files,
    ) -> Mapped<Option<Value>> {
        let (kind, mount) = parse(project, node)?;
        let volume = match kind {
            "volume" if mount.source.is_empty() => derived_name(&vm.name, mount.target),
            "volume" => self.named(project, &mount, vm)?,
            "bind" => match binds::substitute(project, &mount)? {
                Substitute::Volume(folder, scan) => {
                    let volume = self.for_folder(project, &mount, folder, &vm.name)?;
                    vm.folders.extend(
                        scan.map(|scan| scan.into_folder(mount.source, mount.target, &volume).into()),
                    );
                    volume
                }
                Substitute::Files(copies) => {
                    files.copies.extend(copies);
                    return Ok(None);
                }
                Substitute::Writable(file) => {
                    let target = values::path(mount.target).map_err(|error| project.invalid(node, error))?;
                    files.writable.insert(target, file);
                    return Ok(None);
                }
            },
            "tmpfs" => {
                project.warn(node, "`tmpfs` has no effect, since these files stay on the root disk");
                return Ok(None);
            }
            other => {
                return Err(project.refuse(
                    node,
                    format!("the mount type `{other}` is not supported"),
                    "write `type: volume`",
                ));
            }
        };
        if let Some(line) = self.mounted.insert(volume.clone(), node.line) {
            return Err(project.refuse(
                node,
                format!("volume {volume} can't be shared, and line {line} mounts it too"),
                UNSHARE,
            ));
        }
        Ok(Some(json!({"volume": volume, "path": mount.target, "read_only": mount.is_read_only})))
    }

    fn named(&mut self, project: &Project, mount: &Mount, vm: &mut Manifest) -> Mapped<String> {
        let Definition { node, name, is_external } =
            project.definition("volumes", mount.source, mount.node)?;
        keys::VOLUME.check_mapping(project, node);
        if !matches!(project.text_of(node, "driver"), "" | "local") {
            project.refuse(
                node.or_self("driver"),
                "a volume `driver` is not supported",
                "remove it to get a volume of the pool",
            );
        }
        if is_external {
            vm.service.get_or_insert_default().external_volumes.push(name.clone());
        } else if node.get(EXTENSION).is_some() && !self.mounted.contains_key(&name) {
            let mut volume = project.manifest(Kind::Volume, &name, node);
            project.extend(&mut volume, node);
            self.manifests.push(volume);
        }
        Ok(name)
    }

    fn for_folder(
        &mut self,
        project: &Project,
        mount: &Mount,
        folder: PathBuf,
        container: &str,
    ) -> Mapped<String> {
        let &Mount { node, source, .. } = mount;
        let mut others = self.folders.iter().filter(|(_, user)| user != container);
        if let Some((_, user)) = others.find(|(other, _)| *other == folder) {
            return Err(project.refuse(
                node,
                format!("the folder {source} can't be shared with {user}"),
                "mount it with `:ro` if no service writes there; otherwise give each service its own folder",
            ));
        }
        if let Some((other, _)) = self
            .folders
            .iter()
            .find(|(other, _)| *other != folder && (other.starts_with(&folder) || folder.starts_with(other)))
        {
            project.warn(
                node,
                format!("{source} and {} become separate volumes that share no files", other.display()),
            );
        }
        let relative = folder.strip_prefix(&project.folder).map_or(source.into(), |it| it.to_string_lossy());
        let name = derived_name(&format!("{}-dir", project.name), &relative);
        project.warn(node, format!("the folder {source} becomes the volume {name}"));
        self.folders.push((folder, container.to_owned()));
        Ok(name)
    }
}

/// Returns the mount of the volume that keeps what a container writes to its single files.
fn volume_of_files(
    project: &Project,
    node: &Node,
    files: BTreeMap<String, PathBuf>,
    vm: &mut Manifest,
) -> Mapped<Value> {
    let scan = Scan::of_files(files).map_err(|problem| project.refuse(node, problem, USE_A_VOLUME))?;
    let volume = derived_name(&vm.name, SINGLE_FILES_PATH);
    vm.folders.push(scan.into_folder("the list of mounted files", SINGLE_FILES_PATH, &volume).into());
    Ok(json!({"volume": volume, "path": SINGLE_FILES_PATH, "read_only": false}))
}

/// Returns the type and the fields of a mount in either syntax.
fn parse<'a>(project: &Project, node: &'a Node) -> Mapped<(&'a str, Mount<'a>)> {
    let Some(text) = node.text() else {
        keys::MOUNT.check_mapping(project, node);
        if let Some(options) = node.get("volume") {
            keys::MOUNT_OPTIONS.check_mapping(project, options);
        }
        let [kind, source, target] = ["type", "source", "target"].map(|key| project.text_of(node, key));
        return Ok((
            kind,
            Mount { node, source, target, is_read_only: project.flag(node, "read_only") == Some(true) },
        ));
    };
    let is_known = |option: &str| OPTIONS.split(' ').any(|it| it == option);
    let (source, target, options) = match text.splitn(4, ':').collect::<Vec<_>>()[..] {
        [target] => ("", target, ""),
        [source, target] if !source.is_empty() => (source, target, ""),
        [source, target, options] if !source.is_empty() && options.split(',').all(is_known) => {
            (source, target, options)
        }
        _ => {
            return Err(project.refuse(
                node,
                format!("`{text}` is not a mount"),
                "write SOURCE:TARGET or SOURCE:TARGET:ro",
            ));
        }
    };
    let kind = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
    Ok((kind, Mount { node, source, target, is_read_only: options.split(',').any(|it| it == "ro") }))
}

/// Returns a volume's name for a path. A digest stands for what does not fit.
fn derived_name(prefix: &str, path: &str) -> String {
    const DIGITS: usize = 8;
    let words = path.split(|it: char| !it.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let name = [prefix].into_iter().chain(words).collect::<Vec<_>>().join("-");
    if name.len() <= NAME_BYTES_MAX && path.is_ascii() {
        return name;
    }
    let digest = sha256(format!("{prefix}/{path}").as_bytes());
    format!("{name:.0$}-{digest:.DIGITS$}", NAME_BYTES_MAX - DIGITS - 1)
}
